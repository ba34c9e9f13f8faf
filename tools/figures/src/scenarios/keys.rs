//! `figures keys`: the key spaces of three local replicas.

mod load;

use std::process::Command;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::args::{PathArgs, seconds, size};
use crate::error::Error;
use crate::local::cluster::{Cluster, Setup};
use crate::local::etcd::find_leader;
use crate::local::load::LoadReport;
use crate::local::loggos::Loggos;
use crate::local::turns::{Order, alternate, ratios};
use crate::os::host::Stop;
use crate::os::service::{Service, free_addresses};
use crate::report::lines::{emit, rounded};
use crate::results::figures::median;
use load::{FILL_VALUE_BYTES, Load, Measured, Protocol};

const NODES: u16 = 3;
const START_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Debug, Args)]
pub struct KeysArgs {
    #[command(subcommand)]
    part: Part,
    #[command(flatten)]
    paths: PathArgs,
    /// Bytes of log that each node preallocates [default: that of `loggos serve`]
    #[arg(long, global = true, value_name = "BYTES",
          value_parser = size)]
    preallocate_bytes: Option<u64>,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// Puts, gets and watches, compared with a three-member etcd cluster; etcd must be installed
    Speed {
        /// The length of a run in seconds
        #[arg(long, value_name = "SECONDS", default_value = "4", value_parser = seconds)]
        duration: f64,
        /// How many times each variant runs
        #[arg(long, value_name = "N", default_value_t = 3,
              value_parser = clap::value_parser!(u32).range(1..))]
        turns: u32,
    },
    /// With a large state: commits during checkpoints, the longest event loop turn, memory and a
    /// restart
    State {
        /// The number of keys, each with a value of 1 KiB
        #[arg(long, value_name = "N", default_value_t = 1 << 20,
              value_parser = clap::value_parser!(u64).range(1..))]
        keys: u64,
        /// The length of each load of commits in seconds
        #[arg(long, value_name = "SECONDS", default_value = "40", value_parser = seconds)]
        duration: f64,
    },
}

pub fn run(args: &KeysArgs, stop: &Stop) -> Result<(), Error> {
    let loggos = Loggos::new(&args.paths, stop)?;
    let (mut setup, grpc) = (Setup::default(), free_addresses(NODES.into())?);
    if let Some(bytes) = args.preallocate_bytes {
        setup.serve_flags = vec!["--preallocate-bytes".into(), bytes.to_string().into()];
    }
    for (id, address) in (1..).zip(&grpc) {
        setup.node_flags.insert(id, vec!["--etcd".into(), address.into()]);
    }
    let mut cluster = Cluster::start(&loggos, NODES, setup)?;
    match args.part {
        Part::Speed { duration, turns } => {
            speed(&cluster, &grpc, Duration::from_secs_f64(duration), turns)
        }
        Part::State { keys, duration } => state(&mut cluster, keys, duration),
    }
}

/// Starts etcd with its defaults. Returns its members and the address of its leader.
fn start_etcd(loggos: &Loggos) -> Result<(Vec<Service>, String), Error> {
    let addresses = free_addresses(2 * usize::from(NODES))?;
    let (clients, peers) = addresses.split_at(NODES.into());
    let members: Vec<_> = (0..).zip(peers).map(|(id, at)| format!("{id}=http://{at}")).collect();
    let mut services = Vec::new();
    for (id, (client, peer)) in clients.iter().zip(peers).enumerate() {
        let data = loggos.data().join(format!("etcd-{id}"));
        let mut etcd = Command::new("etcd");
        etcd.args(["--name", &id.to_string(), "--initial-cluster", &members.join(",")]);
        etcd.args(["listen", "advertise"].map(|to| format!("--{to}-client-urls=http://{client}")));
        etcd.args(
            ["listen", "initial-advertise"].map(|to| format!("--{to}-peer-urls=http://{peer}")),
        );
        etcd.arg("--data-dir").arg(&data);
        services.push(Service::start("etcd", &etcd, &data.with_extension("log"))?);
    }
    let runtime = load::runtime()?;
    let leader = loggos.stop.wait_for("etcd has a leader", START_TIMEOUT, || {
        services.iter_mut().try_for_each(Service::check)?;
        Ok(runtime.block_on(find_leader(clients)).ok())
    })?;
    Ok((services, leader))
}

fn speed(cluster: &Cluster, grpc: &[String], time: Duration, turns: u32) -> Result<(), Error> {
    let (_members, etcd) = start_etcd(&cluster.loggos)?;
    let loads = [
        ("put", Load::Put(time), 256),
        ("put", Load::Put(time), 1),
        ("get", Load::Get(time), 256),
        ("watch", Load::Watch(time), 1000),
    ];
    for (label, load, tasks) in loads {
        let leader = cluster.status()?.leader()?;
        let variants = [
            ("etcd", Protocol::Grpc, etcd.as_str()),
            ("native", Protocol::Native, cluster.address(leader)),
            ("grpc", Protocol::Grpc, &grpc[usize::from(leader) - 1]),
        ];
        let results = alternate(&variants, turns, Order::Fixed, |(_, protocol, address)| {
            load::run(*protocol, address, load, tasks, &cluster.loggos.stop)
        })?;
        for ((name, ..), runs) in variants.iter().zip(&results) {
            emit(&format!("{label} {tasks} {name}"), summary(runs, &results[0]));
        }
        cluster.ask("kv compact --timeout 60")?;
    }
    Ok(())
}

/// The medians of `runs`, and the throughput of each run over that of etcd in the same turn.
fn summary(runs: &[Measured], etcd: &[Measured]) -> Value {
    let middle = |of: fn(&Measured) -> f64| median(&runs.iter().map(of).collect::<Vec<_>>());
    let per_s = |runs: &[Measured]| runs.iter().map(|run| run.per_s).collect::<Vec<_>>();
    let over_etcd = ratios(&per_s(runs), &per_s(etcd)).into_iter().map(|ratio| rounded(ratio, 1));
    json!({
        "per_s": middle(|run| run.per_s),
        "p50_us": middle(|run| run.p50_us),
        "p99_us": middle(|run| run.p99_us),
        "max_us": middle(|run| run.max_us),
        "over_etcd": over_etcd.collect::<Vec<_>>(),
    })
}

fn state(cluster: &mut Cluster, keys: u64, duration_s: f64) -> Result<(), Error> {
    let (stop, state_bytes) = (cluster.loggos.stop.clone(), keys * FILL_VALUE_BYTES as u64);
    commits(cluster, "commits without keys", duration_s)?;
    let mut fill =
        json!(load::run(Protocol::Native, cluster.address(1), Load::Fill(keys), 256, &stop)?);
    fill["space"] = cluster.begin("kv space --timeout 60")?.json()?;
    emit("fill", fill);
    commits(cluster, "commits beside the keys", duration_s)?;
    // A replica takes its next checkpoint only after enough log has passed.
    while !all_have_checkpoint(cluster, state_bytes)? {
        let seconds = (duration_s / 20.0).max(0.1);
        cluster.ask(&format!("bench --record-bytes 65536 --inflight 8 --duration {seconds}"))?;
        commits(cluster, "commits beside the keys, later", duration_s)?;
    }

    let status = cluster.status()?;
    let turns = status.nodes().map(|node| {
        node.stages.iter().filter(|stage| stage["stage"] == "turn").collect::<Vec<_>>()
    });
    emit("turns", json!({ "of": turns.collect::<Vec<_>>() }));
    let follower = status.leader()? % NODES + 1;
    emit("memory", json!({ "bytes": cluster.process(follower)?.resident_bytes()? }));

    cluster.kill(follower)?;
    let began = Instant::now();
    cluster.serve(follower)?;
    let ask = cluster.command_at(follower, "status --json --timeout 0.2");
    stop.wait_for("the follower serves", START_TIMEOUT, || Ok(cluster.loggos.run(&ask).ok()))?;
    emit("restart", json!({ "seconds": began.elapsed().as_secs_f64() }));
    Ok(())
}

/// Measures commits while a retention trims the log, for which the replicas take checkpoints.
fn commits(cluster: &Cluster, what: &str, duration_s: f64) -> Result<(), Error> {
    cluster.ask(&format!("log create bench-0000 --retention-bytes {} --timeout 60", 64 << 20))?;
    let before = checkpoints(&cluster.log(1)?).count();
    let report: LoadReport =
        cluster.begin(&format!("bench --json --rate 20000 --duration {duration_s}"))?.json()?;
    let taken = checkpoints(&cluster.log(1)?).count() - before;
    emit(what, json!({ "latency_us": report.appends.latency_us, "checkpoints": taken }));
    Ok(())
}

fn all_have_checkpoint(cluster: &Cluster, bytes_min: u64) -> Result<bool, Error> {
    let logs = (1..=NODES).map(|id| cluster.log(id)).collect::<Result<Vec<_>, _>>()?;
    Ok(logs.iter().all(|log| checkpoints(log).any(|bytes| bytes >= bytes_min)))
}

/// The size in bytes of each checkpoint that a node has logged.
fn checkpoints(log: &str) -> impl Iterator<Item = u64> {
    log.lines().filter_map(|line| {
        let (_, fields) = line.split_once("checkpoint number")?;
        fields.split(' ').find_map(|field| field.strip_prefix("bytes=")?.parse().ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_are_found_in_the_log() {
        let log = "INFO checkpoint number=1 slot=7 bytes=512\nINFO trimmed bytes=9\n\
                   INFO checkpoint number=2 freed_bytes=3 bytes=1100000000 ms=4\n";
        assert_eq!(checkpoints(log).collect::<Vec<_>>(), [512, 1_100_000_000]);
    }

    #[test]
    fn the_summary_compares_each_turn_to_etcd() {
        let run = |per_s| Measured { per_s, p50_us: 1.0, p99_us: 2.0, max_us: 3.0 };
        let summary = summary(&[900.0, 500.0, 700.0].map(run), &[100.0, 200.0, 300.0].map(run));
        assert_eq!(summary["per_s"], 700.0);
        assert_eq!(summary["over_etcd"], json!([9.0, 2.5, 2.3]));
    }
}
