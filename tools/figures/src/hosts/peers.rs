//! Measures other systems with the same hosts, cluster sizes, depths and record sizes as Loggos.
//!
//! Called by `figures hosts --peers`. The servers must be installed on the hosts; they run in the
//! session's folder, and stop when the session ends. The load comes from a copy of this tool on the
//! first load host (`figures drive`).

use loggos_bench::hosts::{Deployment, Job, NODE_DATA};

use super::cluster::{HISTOGRAM, Loaded, Site, download};
use super::session::Session;
use crate::args::PeerName;
use crate::error::Error;
use crate::local::runs::{self};
use crate::matrix::Plan;
use crate::os::shell::quoted;
use crate::peers::drive::{Load, Usage};
use crate::peers::server::Server;
use crate::peers::system::{Driven, Installed};
use crate::results::loads::closed_name;

/// The name of this tool in the folder of the load host.
const TOOL: &str = "./figures";

/// Starts the servers. They stop when the result is dropped.
fn start<'a>(site: &'a Site<'_>, peer: PeerName, nodes: usize) -> Result<Deployment<'a>, Error> {
    let cluster = site.cluster(nodes, 1);
    for (index, host) in cluster.members.iter().enumerate() {
        host.session
            .start_script(Job::Server, &peer.serve_script(NODE_DATA, index, &servers(&cluster)))?;
    }
    Ok(cluster)
}

fn servers(cluster: &Deployment<'_>) -> Vec<Server> {
    let ports = [0, 1, 2].map(|offset| cluster.setup.port + offset);
    cluster.members.iter().map(|host| Server { host: host.address.clone(), ports }).collect()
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

/// Runs the load, and returns its report.
fn drive(cluster: &Deployment<'_>, peer: PeerName, load: &Load) -> Result<String, Error> {
    let targets: Vec<String> = servers(cluster).iter().map(Server::for_clients).collect();
    let (flags, targets) = (drive_flags(peer, load), quoted(&targets.join(",")));
    let script = format!("exec {TOOL} {flags} --histogram {HISTOGRAM} --target {targets}");
    Ok(cluster.explain(cluster.loaders[0].session.run_script(&script))?)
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
        session.site.hosts[session.site.cast.loaders()[0]].session.upload(&tool, TOOL)?;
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
    for (host, number) in session.site.members().iter().zip(1..) {
        match Installed::new(peer, &host.session.run_script(&peer.probe_script())?) {
            Ok(system) => found = Some(system),
            Err(why) => {
                eprintln!("{}: {why}", host.session.name);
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
    let cluster = start(&session.site, peer, nodes)?;
    let drive = |load: &Load| -> Result<Driven, Error> {
        let printed = drive(&cluster, peer, load)?;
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
                histogram: download(&cluster, HISTOGRAM)?,
            })
        })?;
    }
    Ok(())
}

/// Takes the steps of [`measure`] without reading their results.
pub fn rehearse(site: &Site<'_>, plan: &Plan, peer: PeerName) -> Result<(), Error> {
    for host in site.members() {
        host.session.run_script(&peer.probe_script())?;
    }
    for &nodes in plan.nodes.iter().filter(|nodes| **nodes <= peer.nodes_max()) {
        let loads = loads(plan, nodes);
        let Some(first) = loads.first() else { continue };
        let cluster = start(site, peer, nodes)?;
        drive(&cluster, peer, &Load::heat(first.duration))?;
        for load in &loads {
            drive(&cluster, peer, load)?;
            download(&cluster, HISTOGRAM)?;
        }
    }
    Ok(())
}
