//! `figures failover`: repeatedly kills (SIGKILL) the leader of a local cluster of each size under
//! an open-loop load, and reports the longest time without an acknowledged append.
//!
//! Each kill has its own load generator run, whose history records when each append returned. The
//! killed node restarts, and must catch up before the next kill.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::args::FailoverArgs;
use crate::error::Error;
use crate::local::cluster::{Cluster, Setup};
use crate::local::loggos::Loggos;
use crate::os::host::{self, Stop};
use crate::report::markdown::{Table, maybe, named, short};
use crate::results::figures::median;
use crate::results::record::Results;

/// Appends a second: close enough that the gaps between them are nothing beside a failover.
const RATE_PER_S: u32 = 4000;
/// How long one load lasts; the kill comes as soon as it flows.
pub const LOAD_S: f64 = 4.0;
/// Slots chosen under a load until it counts as flowing.
pub const FLOWING_SLOTS: u64 = 200;
/// How long the cluster may take to be whole.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// All kills in the cluster of one size.
#[derive(Clone, Debug, Serialize)]
struct ClusterKills {
    nodes: usize,
    kills: Vec<Failover>,
}

#[derive(Clone, Debug, Serialize)]
struct Failover {
    /// The node that led and was killed.
    node: u16,
    /// The longest time between two acknowledged appends that follow each other, in milliseconds.
    gap_ms: f64,
    acknowledged: usize,
    /// The load generator's connections have no session here and send nothing again.
    not_acknowledged: usize,
}

/// One line of the load generator's history, as far as it is used here.
#[derive(Debug, Deserialize)]
struct Operation {
    ok: Option<bool>,
    return_ns: Option<u64>,
}

pub fn run(args: &FailoverArgs, stop: &Stop) -> Result<(), Error> {
    let loggos = Loggos::new(&args.output.paths, stop)?;
    let started = host::now();
    let measured = args.nodes.iter().map(|nodes| measure(args, *nodes, &loggos));
    let sizes = measured.collect::<Result<Vec<_>, _>>()?;
    let smoke = args.kills < 20;
    let root = host::results_root(&args.output, smoke);
    let results = Results::create(&root, &args.output.host_name, "failover")?;
    let nodes: Vec<String> = args.nodes.iter().map(ToString::to_string).collect();
    let command = format!(
        "figures failover --nodes {} --kills {}{}",
        nodes.join(","),
        args.kills,
        host::path_flags(&args.output.paths)
    );
    let raw = json!({ "command": command, "commit": host::commit(), "started": started,
        "rate_per_s": RATE_PER_S, "sizes": sizes });
    write(&results.raw().join("failover.json"), &format!("{raw:#}\n"))?;
    results.pack()?;
    let text = readme(&command, &started, &sizes);
    write(&results.dir.join("README.md"), &text)?;
    println!("{text}\n{}", results.dir.display());
    Ok(())
}

/// Kills the leader of a fresh cluster of `nodes` as often as was asked for.
fn measure(args: &FailoverArgs, nodes: u16, loggos: &Loggos) -> Result<ClusterKills, Error> {
    let mut cluster = Cluster::start(loggos, nodes, Setup::default())?;
    let mut kills = Vec::new();
    for number in 1..=args.kills {
        let kill = kill_leader(&mut cluster, number)?;
        eprintln!(
            "{nodes} nodes, kill {number} of {}: node {}, {:.0} ms",
            args.kills, kill.node, kill.gap_ms
        );
        kills.push(kill);
    }
    Ok(ClusterKills { nodes: nodes.into(), kills })
}

fn write(path: &Path, text: &str) -> Result<(), Error> {
    std::fs::write(path, text).map_err(Error::at(path))
}

fn readme(command: &str, started: &str, sizes: &[ClusterKills]) -> String {
    let mut summary = Table::new(1, &["nodes", "kills", "median gap ms", "worst ms"]);
    let mut sections = String::new();
    for ClusterKills { nodes, kills } in sizes {
        let gaps: Vec<f64> = kills.iter().map(|kill| kill.gap_ms).collect();
        let (middle, worst) = (median(&gaps), gaps.iter().copied().reduce(f64::max));
        summary.row([nodes.to_string(), kills.len().to_string(), maybe(middle), maybe(worst)]);
        let mut table = Table::new(1, &["node killed", "longest gap ms", "acknowledged", "not"]);
        for kill in kills {
            let counts = [kill.acknowledged, kill.not_acknowledged].map(|count| count.to_string());
            table.row([kill.node.to_string(), short(kill.gap_ms)].into_iter().chain(counts));
        }
        sections.push_str(&format!("\n## {}\n\n{}", named(*nodes), table.to_text()));
    }
    format!(
        "# Failover\n\n`{command}`, begun {started}, commit {}. All nodes and the load generator \
         share one machine, everything at its default; {RATE_PER_S} appends of 256 B a second, \
         open loop. The leader is killed with SIGKILL under the load; the gap is the longest time \
         between two acknowledged appends that follow each other.\n\n{}{sections}",
        host::commit(),
        summary.to_text()
    )
}

/// The longest gap between returns, in nanoseconds, and how many returned well.
pub fn longest_gap(mut returned: Vec<u64>) -> (u64, usize) {
    returned.sort_unstable();
    let gaps = returned.array_windows().map(|&[a, b]| b - a);
    (gaps.max().unwrap_or(0), returned.len())
}

/// When appends returned well, in nanoseconds, and how many others there were, by the load
/// generator's history `name`.
pub fn read_history(history: impl BufRead, name: &str) -> Result<(Vec<u64>, usize), Error> {
    let (mut returned, mut others) = (Vec::new(), 0);
    for line in history.lines() {
        let line = line.map_err(Error::at(Path::new(name)))?;
        let operation: Operation =
            serde_json::from_str(&line).map_err(|why| Error::content(Path::new(name), why))?;
        match (operation.ok, operation.return_ns) {
            (Some(true), Some(at)) => returned.push(at),
            _ => others += 1,
        }
    }
    Ok((returned, others))
}

/// Polls `loggos status` until `holds` finds a value in its output.
fn await_status<T>(
    cluster: &Cluster,
    what: &str,
    holds: impl Fn(&Value) -> Option<T>,
) -> Result<T, Error> {
    cluster.loggos.stop.wait_for(what, WAIT_MAX, || {
        Ok(cluster.begin("status --json")?.json().ok().and_then(|status| holds(&status)))
    })
}

fn kill_leader(cluster: &mut Cluster, number: u32) -> Result<Failover, Error> {
    let addresses = cluster.targets();
    let (leader, before) =
        await_status(cluster, "a whole cluster", |status| whole(status, addresses.len()))?;
    let history = cluster.folder().join(format!("history{number}.jsonl"));
    let mut bench = cluster.loggos.command(&load_arguments(&addresses).join(" "));
    let load = cluster.loggos.start(bench.arg(&history))?;
    await_status(cluster, "flowing", |status| {
        status["chosen_max"].as_u64().filter(|chosen| *chosen > before + FLOWING_SLOTS)
    })?;
    cluster.kill(leader)?;
    load.output_unchecked()?;
    cluster.serve(leader)?;
    let file = File::open(&history).map_err(Error::at(&history))?;
    let name = history.display().to_string();
    let (returned, not_acknowledged) = read_history(BufReader::new(file), &name)?;
    std::fs::remove_file(&history).map_err(Error::at(&history))?;
    let (gap_ns, acknowledged) = longest_gap(returned);
    let gap_ms = gap_ns as f64 / 1e6;
    Ok(Failover { node: leader, gap_ms, acknowledged, not_acknowledged })
}

/// The arguments of `loggos` that load a cluster in which the leader is killed; the file for the
/// history comes last.
pub fn load_arguments(addresses: &[String]) -> Vec<String> {
    let (targets, rate) = (addresses.join(","), RATE_PER_S.to_string());
    let load = ["bench", "--target", &targets, "--connections", "4", "--inflight", "512"];
    let duration = LOAD_S.to_string();
    let phases = ["--rate", &rate, "--warmup", "0", "--duration", &duration, "--json"];
    let arguments = load.into_iter().chain(phases).chain(["--history"]);
    arguments.map(str::to_owned).collect()
}

/// Asks again and again until there is an answer, at most [`WAIT_MAX`] long.
pub fn wait_for<T>(what: &str, ask: impl Fn() -> Option<T>) -> Result<T, Error> {
    Stop::default().wait_for(what, WAIT_MAX, || Ok(ask()))
}

/// The leader and the last slot, when all `count` nodes answer and have everything.
pub fn whole(status: &Value, count: usize) -> Option<(u16, u64)> {
    let nodes = status["nodes"].as_array()?;
    let in_step = nodes.iter().all(|node| node["lag"].as_u64() == Some(0));
    let leader = u16::try_from(status["leader"].as_u64()?).ok()?;
    (in_step && nodes.len() == count).then_some((leader, status["chosen_max"].as_u64()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_is_between_neighbours_in_time() {
        assert_eq!(longest_gap(vec![50, 10, 20, 21]), (29, 4));
        assert_eq!(longest_gap(vec![7]), (0, 1));
    }

    #[test]
    fn a_cluster_is_whole_when_nobody_lags() {
        let status = |leader: Value, lag: Value| {
            let node = |lag: &Value| json!({ "lag": lag });
            json!({ "leader": leader, "chosen_max": 9,
                "nodes": [node(&json!(0)), node(&json!(0)), node(&lag)] })
        };
        assert_eq!(whole(&status(json!(2), json!(0)), 3), Some((2, 9)));
        assert_eq!(whole(&status(json!(2), json!(0)), 5), None);
        assert_eq!(whole(&status(json!(2), json!(1)), 3), None);
        assert_eq!(whole(&status(json!(2), Value::Null), 3), None);
        assert_eq!(whole(&status(Value::Null, json!(0)), 3), None);
    }

    #[test]
    fn the_readme_tells_median_and_worst() {
        let kill = |gap_ms| Failover { node: 1, gap_ms, acknowledged: 9, not_acknowledged: 1 };
        let three = ClusterKills { nodes: 3, kills: [100.0, 300.0, 200.0].map(kill).into() };
        let text = readme("c", "now", &[three, ClusterKills { nodes: 5, kills: vec![kill(7.0)] }]);
        let rows: Vec<&str> = text.lines().filter(|line| line.starts_with("| ")).collect();
        assert_eq!(rows[1].split_whitespace().collect::<String>(), "|3|3|200|300|", "{text}");
        assert_eq!(rows[2].split_whitespace().collect::<String>(), "|5|1|7.00|7.00|", "{text}");
        assert!(text.contains("## 5 nodes"), "{text}");
    }
}
