//! `figures hosts`: runs the matrix on the user's hosts over `ssh`, one cluster size at a time,
//! with separate load hosts.
//!
//! Each host receives the binary, and reports its hardware and its latency to the others. Each run
//! then gets a new cluster, as in `figures matrix`. The sessions and clusters are those of
//! `loggos bench --hosts`; this module adds failovers, distance and other systems.

mod cast;
mod cluster;
mod distance;
#[cfg(feature = "peers")]
mod peers;
mod rehearsal;
mod session;
mod survey;

use std::cell::RefCell;
use std::path::Path;

use loggos_bench::hosts::Setup;

use crate::args::HostsArgs;
use crate::error::Error;
use crate::local::runs::{Load, Settings};
use crate::matrix::{Plan, run_all, sweep_flags};
use crate::os::host::{self, MEASURED_S_MIN, Stop};
use crate::os::shell::quoted;
use crate::report as tables;
use crate::report::page;
use crate::results::loads::label;
use crate::results::record::{Kind, Meta, Results, read_meta, read_runs};
use cast::Cast;
use cluster::Site;
use rehearsal::rehearse;
use session::{Progress, Session};

/// How much log each node has filled with zeros ahead, as an idle node does by itself.
const PREALLOCATE_BYTES: u64 = 1 << 30;

/// Measures the clusters and writes the report.
pub fn run(args: &HostsArgs, stop: &Stop) -> Result<(), Error> {
    if !cfg!(feature = "peers") && !args.peers.is_empty() {
        return Err(Error::without_peers());
    }
    let cast = Cast::new(args, &|destination| {
        survey::address_of(args.ssh_config.as_deref(), destination)
    })?;
    let mut sweep = args.sweep.clone();
    sweep.nodes.clone_from(&cast.sizes);
    let plan = Plan::new(&sweep)?;
    let preallocate_bytes =
        args.preallocate_bytes.unwrap_or(if sweep.quick { 0 } else { PREALLOCATE_BYTES });
    let setup = Setup::new(args.port, preallocate_bytes);
    if args.dry_run {
        print!("{}", rehearse(args, &cast, &plan, setup)?);
        return Ok(());
    }
    let smoke = sweep.quick || plan.duration_s < MEASURED_S_MIN;
    let mut meta = begin(args, &cast, smoke)?;
    let mut hosts = survey::connect(&cast, args, stop)?;
    if let Some(&added) = args.rtt.first() {
        // A host that does not permit the delay is rejected now, not after an hour.
        distance::with_distance(&hosts[..cast.members.len()], added, || Ok(()))?;
    }
    let fleet = meta
        .fleet
        .take()
        .map_or_else(|| survey::measure(&mut hosts, &cast.names(), args.port), Ok)?;
    let results = open_results(args, smoke)?;
    let done = read_runs(&results.dir).unwrap_or_default();
    let session = Session {
        site: Site { cast: &cast, hosts: &hosts, setup },
        plan: &plan,
        meta: RefCell::new(meta),
        fleet: RefCell::new(fleet),
        results: &results,
        progress: Progress::new(count_runs(args, &plan).saturating_sub(done.len())),
        done,
    };
    session.write_meta()?;
    let ran = measure_all(&session, args, stop);
    session.write_meta()?;
    finish(args, &results, ran)
}

fn measure_all(session: &Session<'_>, args: &HostsArgs, stop: &Stop) -> Result<(), Error> {
    let command = command_line(args);
    if command != session.meta.borrow().command {
        session.note(format!("resumed as `{command}`"));
    }
    if args.load_hosts.is_empty() {
        session.note("the last of the hosts made the load, too".to_owned());
    }
    let measure = |settings: &Settings, repeat| session.measure(settings, repeat);
    run_all(session.plan, args.sweep.repeat, &measure, stop)?;
    session.kill_leaders(args.kills)?;
    session.measure_distances(&args.rtt)?;
    #[cfg(feature = "peers")]
    peers::measure(session, &args.peers, args.sweep.repeat)?;
    Ok(())
}

fn count_runs(args: &HostsArgs, plan: &Plan) -> usize {
    let systems = |settings: Settings| match settings.load {
        Load::Depth(_) => 1 + args.peers.len(),
        Load::Connections(_) | Load::Rate { .. } => 1,
    };
    let pass: usize = plan.nodes.iter().flat_map(|&nodes| plan.chosen(nodes)).map(systems).sum();
    pass * args.sweep.repeat as usize + plan.at_distance().count() * args.rtt.len()
}

/// Writes the report: what was measured before a failure is worth one, too.
fn finish(args: &HostsArgs, results: &Results, ran: Result<(), Error>) -> Result<(), Error> {
    let reported = match read_runs(&results.dir) {
        Ok(_) => tables::regenerate(&results.dir).and_then(|()| page::write(&results.root)),
        Err(_) => Ok(()),
    };
    results.pack()?;
    if ran.is_err() {
        // As it was typed: the command in the report leaves out ports and paths.
        let mut words: Vec<String> = std::env::args().skip(1).map(|word| quoted(&word)).collect();
        if args.resume.is_none() {
            words.push(format!("--resume {}", quoted(&results.dir.to_string_lossy())));
        }
        eprintln!("go on with: figures {}", words.join(" "));
    }
    ran.and(reported)?;
    tables::comparison::write(&results.dir)?;
    println!("{}", host::from_repository(&results.dir).join("README.md").display());
    Ok(())
}

/// What is known before the first run: with `--resume`, the hosts too.
fn begin(args: &HostsArgs, cast: &Cast, smoke: bool) -> Result<Meta, Error> {
    let command = command_line(args);
    let Some(dir) = &args.resume else {
        return Ok(Meta::of_now(Kind::Hosts, command, &args.output.host_name, smoke));
    };
    let meta = read_meta(dir)?;
    let known = meta.fleet.iter().flat_map(|fleet| &fleet.hosts).map(|host| &host.name);
    if known.ne(&cast.names()) {
        let dir = dir.display();
        return Err(Error::Usage(format!(
            "{dir} was not written by `figures hosts` with the same number of hosts"
        )));
    }
    Ok(Meta { smoke: smoke || meta.smoke, ..meta })
}

/// New results, or those to go on with.
fn open_results(args: &HostsArgs, smoke: bool) -> Result<Results, Error> {
    let Some(dir) = &args.resume else {
        let root = host::results_root(&args.output, smoke);
        return Results::create(&root, &args.output.host_name, "hosts");
    };
    let root = dir.parent().unwrap_or(Path::new(".")).to_owned();
    Ok(Results { dir: dir.clone(), root })
}

fn command_line(args: &HostsArgs) -> String {
    let mut line = format!("figures hosts --host-name {}", args.output.host_name);
    let lists = [
        ("hosts", args.hosts.clone()),
        ("load-hosts", args.load_hosts.clone()),
        ("preallocate-bytes", args.preallocate_bytes.iter().map(u64::to_string).collect()),
        ("rtt", args.rtt.iter().copied().map(label).collect()),
        ("peers", args.peers.iter().map(|peer| peer.name()).collect()),
    ];
    for (flag, values) in lists.iter().filter(|(_, values)| !values.is_empty()) {
        line.push_str(&format!(" --{flag} {}", values.join(",")));
    }
    line.push_str(&sweep_flags(&args.sweep));
    line.push_str(&format!(" --kills {}", args.kills));
    line.push_str(&host::path_flags(&args.output.paths));
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::tests::parse;

    fn cast_of(flags: &str) -> Result<Cast, Error> {
        Cast::new(&parse(flags), &|destination| Ok(destination.to_owned()))
    }

    #[test]
    fn the_first_hosts_are_the_members() {
        let cast = cast_of("--hosts a@h1=10.0.0.1,h2,h3,h4 --load-hosts h5,h6").unwrap();
        assert_eq!(cast.sizes, [1, 3]);
        assert_eq!(cast.members[0].address, "10.0.0.1");
        assert_eq!(cast.names(), ["h1", "h2", "h3", "h4", "load1", "load2"]);
        let cast = cast_of("--hosts h1,h2,h3 --sizes 2,3").unwrap();
        assert_eq!((cast.load[0].destination.as_str(), cast.all().len()), ("h3", 3));
        assert!(cast_of("--hosts h1,h2 --sizes 3").is_err());
    }

    #[test]
    fn load_hosts_may_be_members_or_not() {
        assert_eq!(cast_of("--hosts h1,h2,h3 --load-hosts h4,h1").unwrap().loaders(), [3, 0]);
    }

    #[test]
    fn a_rehearsal_has_the_chosen_runs_only() {
        let flags = "--hosts u@h1=h1,h2,h3 --sizes 3 --only n3-b256-d64 --kills 0";
        let (args, cast) = (parse::<HostsArgs>(flags), cast_of(flags).unwrap());
        let text =
            rehearse(&args, &cast, &Plan::new(&args.sweep).unwrap(), Setup::new(7400, 0)).unwrap();
        for part in ["ssh u@h1 ", "# n3-b256-d64", "--members 1=h1:7400,2=h2:7400"] {
            assert!(text.contains(part), "{part} is missing from\n{text}");
        }
        assert_eq!(text.matches("loggos init").count(), 1, "{text}");
    }
}
