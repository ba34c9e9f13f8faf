//! `figures hosts --dry-run`: takes the steps of a real run on sessions that only list commands.

use std::sync::mpsc;

use loggos_bench::hosts::{Host, Session, Setup};

use super::cast::{Cast, Named};
use super::cluster::{Site, kill_leader};
use super::distance::with_distance;
use super::survey;
use crate::args::HostsArgs;
use crate::error::Error;
use crate::local::runs::Load;
use crate::matrix::Plan;
use crate::os::shell::quoted;
use crate::results::loads::label;

/// Returns every command that would run on a host, under a title for each step.
pub fn rehearse(args: &HostsArgs, cast: &Cast, plan: &Plan, setup: Setup) -> Result<String, Error> {
    let ((sender, commands), mut text) = (mpsc::channel::<Vec<String>>(), String::new());
    let mut end_step = |title: &str| {
        text += &format!("# {title}\n");
        for words in commands.try_iter() {
            let command = Vec::from_iter(words[1..].iter().map(|word| quoted(word))).join(" ");
            text += &format!("ssh {} {}\n", words[0], quoted(&command));
        }
    };
    let mut hosts = Vec::new();
    for Named { destination, address } in cast.all() {
        hosts.push(Host::new(Session::dry_run(&destination, sender.clone()), address, args.port)?);
    }
    end_step("a session on each host; it starts and kills all other commands in its directory");
    survey::measure(&mut hosts, &cast.names(), args.port)?;
    end_step("disks and links");
    let site = Site { cast, hosts: &hosts, setup };
    for run in plan.nodes.iter().flat_map(|&nodes| plan.chosen(nodes)) {
        site.load(&run)?;
        let is_open = matches!(run.load, Load::Rate { .. });
        end_step(
            &(run.name() + if is_open { "; its --rate follows from the runs before" } else { "" }),
        );
    }
    for &nodes in plan.nodes.iter().filter(|size| **size >= 3 && args.kills > 0) {
        let cluster = site.cluster(nodes, 1);
        cluster.found()?;
        kill_leader(&cluster)?;
        end_step(&format!("a failover of {nodes} nodes, if the first one leads"));
    }
    for &added in &args.rtt {
        with_distance(site.members(), added, || {
            plan.at_distance().try_for_each(|run| site.load(&run).map(drop))
        })?;
        end_step(&format!("{} between the members", label(added)));
    }
    #[cfg(feature = "peers")]
    for &peer in &args.peers {
        super::peers::rehearse(&site, plan, peer)?;
        end_step(&peer.name());
    }
    Ok(text)
}
