//! Measures other systems with the same hosts, cluster sizes, depths and record sizes as Loggos.
//!
//! Called by `figures hosts --peers`. The servers must be installed on the hosts; they run in the
//! session's folder, and stop when the session ends. The load comes from a copy of this tool on the
//! first load host (`figures drive`).

use super::cluster::{COMMAND_TIMEOUT, Deployment, HISTOGRAM, LOAD_OVERHEAD_MAX, Loaded};
use super::rehearsal::Rehearsal;
use super::remote::{Remote, background_script, copy_script, foreground_script};
use super::session::Session;
use crate::args::PeerName;
use crate::error::Error;
use crate::local::runs::{self};
use crate::matrix::Plan;
use crate::os::shell::quoted;
use crate::peers::drive::{Load, Usage};
use crate::peers::server::Server;
use crate::peers::system::{Driven, Installed, READY_TIMEOUT};
use crate::results::loads::closed_name;

/// The name of this tool in the folder of the load host.
const TOOL: &str = "./figures";
const LOG_END: &str = "tail -n 20 node.log";

fn servers<'a>(hosts: impl Iterator<Item = &'a str>, port: u16) -> Vec<Server> {
    hosts.map(|host| Server { host: host.to_owned(), ports: [port, port + 1, port + 2] }).collect()
}

fn start_script(peer: PeerName, index: usize, servers: &[Server]) -> String {
    let serve = peer.serve_script("node", index, servers);
    background_script("node", &format!("sh -c {}", quoted(&serve)))
}

fn drive_flags(peer: PeerName, load: &Load) -> String {
    format!(
        "drive {} --depth {} --record-bytes {} --warmup {} --duration {}",
        peer.name(),
        load.depth,
        load.record_bytes,
        load.warmup.as_secs_f64(),
        load.duration.as_secs_f64()
    )
}

fn drive_script(peer: PeerName, load: &Load, servers: &[Server]) -> String {
    let targets: Vec<String> = servers.iter().map(Server::for_clients).collect();
    let (flags, targets) = (drive_flags(peer, load), quoted(&targets.join(",")));
    foreground_script(&format!("{TOOL} {flags} --histogram {HISTOGRAM} --target {targets}"))
}

/// The closed loops of the plan.
fn loads(plan: &Plan, nodes: usize) -> Vec<Load> {
    let loads = plan.chosen(nodes).into_iter().filter_map(|run| match run.load {
        runs::Load::Depth(depth) => {
            Some(Load::new(depth, run.record_bytes, run.warmup_s, run.duration_s))
        }
        runs::Load::Connections(_) | runs::Load::Rate { .. } => None,
    });
    loads.collect()
}

/// Measures each of these systems that all members have; the others get a note.
pub fn measure(session: &Session<'_>, peers: &[PeerName], repeats: u32) -> Result<(), Error> {
    if !peers.is_empty() {
        let tool = std::env::current_exe().map_err(Error::system("finding this tool"))?;
        session.loaders()[0].copy_program(&tool, TOOL)?;
    }
    for &peer in peers {
        let Some(system) = find(session, peer)? else { continue };
        session.note(system.note());
        for repeat in 1..=repeats {
            for &nodes in session.plan.nodes.iter().filter(|nodes| **nodes <= peer.nodes_max()) {
                measure_cluster(session, &system, nodes, repeat)?;
            }
        }
    }
    Ok(())
}

fn find(session: &Session<'_>, peer: PeerName) -> Result<Option<Installed>, Error> {
    let mut found = None;
    for (host, number) in session.members().iter().zip(1..) {
        match Installed::new(peer, &host.run(&peer.probe_script(), COMMAND_TIMEOUT)?) {
            Ok(system) => found = Some(system),
            Err(why) => {
                eprintln!("{}: {why}", host.destination);
                session.note(format!("h{number}: {why}"));
                return Ok(None);
            }
        }
    }
    Ok(found)
}

/// One cluster serves all loads that are still missing.
fn measure_cluster(
    session: &Session<'_>,
    system: &Installed,
    nodes: usize,
    repeat: u32,
) -> Result<(), Error> {
    let peer = system.peer;
    let name = |load: &Load| closed_name(nodes, load.record_bytes, load.depth);
    let mut loads = loads(session.plan, nodes);
    loads.retain(|load| session.made_before(&peer.name(), &name(load), repeat).is_none());
    let Some(first) = loads.first() else { return Ok(()) };
    let (members, loader) = (&session.members()[..nodes], session.loaders()[0]);
    let servers = servers(members.iter().map(|host| host.address.as_str()), session.port);
    let cluster = Deployment::new(members, session.loaders(), session.port);
    cluster.start_servers(|index| start_script(peer, index, &servers))?;
    let drive = |load: &Load| -> Result<Driven, Error> {
        let at_most = READY_TIMEOUT + load.warmup + load.duration + LOAD_OVERHEAD_MAX;
        let printed = loader
            .run(&drive_script(peer, load, &servers), at_most)
            .inspect_err(|_| show_logs(members))?;
        serde_json::from_str(&printed)
            .map_err(|why| Error::Failed(format!("figures drive printed no report: {why}")))
    };
    drive(&Load::heat(first.duration))?;
    for load in &loads {
        session.keep(&peer.name(), name(load), repeat, || {
            let before = cluster.usage()?;
            let Driven { operations, sent, own_s, remarks } = drive(load)?;
            // The servers' time is of the whole load, and the report's of the measured phase.
            let share = operations.ok as f64 / sent.max(1) as f64;
            let usage = Usage { servers_s: (cluster.usage()?.cpu_s - before.cpu_s) * share, own_s };
            let report =
                system.report((nodes, session.host_report(nodes)), load, operations, usage);
            Ok(Loaded {
                command: format!("figures {}", drive_flags(peer, load)),
                report: serde_json::json!(report),
                remarks,
                histogram: cluster.histogram()?,
            })
        })?;
    }
    Ok(())
}

/// Shows the end of each server's log, which goes with the cluster.
fn show_logs(members: &[Remote]) {
    for host in members {
        if let Ok(said) = host.run(LOG_END, COMMAND_TIMEOUT) {
            eprintln!("{}: {said}", host.destination);
        }
    }
}

/// The commands of [`measure`].
pub fn rehearse(rehearsal: &mut Rehearsal<'_>, plan: &Plan, peers: &[PeerName]) {
    let cast = rehearsal.cast;
    if !peers.is_empty() {
        rehearsal.say(&cast.load[0], &copy_script(TOOL));
    }
    for &peer in peers {
        rehearsal.say_to(&cast.members, |_| peer.probe_script());
        for &nodes in plan.nodes.iter().filter(|nodes| **nodes <= peer.nodes_max()) {
            let (members, loads) = (&cast.members[..nodes], loads(plan, nodes));
            let Some(first) = loads.first() else { continue };
            let servers = servers(members.iter().map(|host| host.address.as_str()), rehearsal.port);
            rehearsal.title(&format!("{}, a cluster of {nodes}", peer.name()));
            rehearsal.say_to(members, |index| start_script(peer, index, &servers));
            for load in [Load::heat(first.duration)].iter().chain(&loads) {
                rehearsal.say(&cast.load[0], &drive_script(peer, load, &servers));
            }
            rehearsal.say_to(members, |_| LOG_END.to_owned());
            rehearsal.collect_and_remove(nodes);
        }
    }
}
