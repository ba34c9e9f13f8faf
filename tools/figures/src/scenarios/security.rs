//! `figures security`: the cost of TLS and access tokens, and of unauthenticated connections.

mod floods;
mod secured;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use loggos_flags::{SECOND, time_in};
use serde_json::json;

use crate::args::{PathArgs, seconds, size};
use crate::error::Error;
use crate::local::load::LoadReport;
use crate::local::loggos::Loggos;
use crate::local::turns::compare;
use crate::os::host::Stop;
use crate::report::markdown::Table;
use secured::{NODES, Secured};

const ROTATION_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct SecurityArgs {
    #[command(subcommand)]
    part: Part,
    #[command(flatten)]
    paths: PathArgs,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// Throughput and single-append latency with access tokens and with TLS, relative to plain text
    Speed(SpeedArgs),
    /// Replaces the certificates of all nodes every 5 s, at 500 appends a second
    Rotation {
        #[arg(value_parser = time_in::<u64>(SECOND, 1..=u64::MAX))]
        seconds: u64,
    },
    /// Latency of 10,000 appends a second while unauthenticated clients flood the leader
    #[command(name = "strangers")]
    Floods {
        /// The measured phase of each load in seconds
        #[arg(long, value_name = "SECONDS", default_value = "4", value_parser = seconds)]
        duration: f64,
        /// The rate of each load, in appends a second
        #[arg(long, value_name = "N", default_value_t = 10_000)]
        rate: u32,
    },
    /// The share of throughput for a token with one connection, competing with one that has sixteen
    Fairness {
        /// The measured phase in seconds
        #[arg(long, value_name = "SECONDS", default_value = "4", value_parser = seconds)]
        duration: f64,
    },
}

#[derive(Debug, Args)]
struct SpeedArgs {
    /// An older build of loggos, which is measured too, in plain text
    older: Option<PathBuf>,
    /// The measured phase of a run in seconds; the warm-up lasts a quarter of that
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    duration: f64,
    /// How many times each variant runs
    #[arg(long, value_name = "N", default_value_t = 7,
          value_parser = clap::value_parser!(u32).range(1..))]
    turns: u32,
    /// Bytes of log that each node preallocates; an eighth of that for lone appends
    #[arg(long, value_name = "BYTES", default_value_t = 512 << 20,
          value_parser = size)]
    preallocate_bytes: u64,
}

pub fn run(args: &SecurityArgs, stop: &Stop) -> Result<(), Error> {
    let loggos = Loggos::new(&args.paths, stop)?;
    match &args.part {
        Part::Speed(args) => speed(&loggos, args),
        Part::Rotation { seconds } => rotation(&Secured::start(&loggos)?, *seconds),
        Part::Floods { duration, rate } => floods::run(&Secured::start(&loggos)?, *duration, *rate),
        Part::Fairness { duration } => fairness(&Secured::start(&loggos)?, *duration),
    }
}

fn speed(loggos: &Loggos, args: &SpeedArgs) -> Result<(), Error> {
    let older = args.older.as_ref().map(|program| loggos.other_build(program));
    let mut variants = vec![
        ("plain", (loggos, "")),
        ("tokens", (loggos, "--local-tokens")),
        ("tls", (loggos, "--local-tls")),
    ];
    variants.extend(older.as_ref().map(|older| ("older", (older, ""))));
    let phases = format!("--duration {} --warmup {}", args.duration, args.duration / 4.0);
    let bench = |(build, flags): &(&Loggos, &str), load: &str| {
        let job = build.bench_embedded(&format!("{phases} {load} {flags}"))?;
        LoadReport::without_losses(job).map(|report| report.appends)
    };
    let deep = format!("--preallocate-bytes {}", args.preallocate_bytes);
    compare("256 in flight", "appends/s", &variants, args.turns, |variant| {
        Ok(bench(variant, &deep)?.per_s)
    })?;
    let lone_bytes = args.preallocate_bytes / 8;
    let lone = format!("--preallocate-bytes {lone_bytes} --connections 1 --inflight 1");
    compare("1 in flight", "p50 us", &variants, args.turns, |variant| {
        Ok(bench(variant, &lone)?.latency_us.p50)
    })
}

fn rotation(secured: &Secured, seconds: u64) -> Result<(), Error> {
    let cluster = &secured.cluster;
    let logs = || (1..=NODES).map(|id| cluster.log(id)).collect::<Result<Vec<_>, _>>();
    let before = logs()?;
    let load = secured.load(&format!("--rate 500 --duration {seconds}"), &secured.root_token())?;
    let began = Instant::now();
    let mut next = began;
    while began.elapsed().as_secs() < seconds {
        secured.renew_certificates()?;
        cluster.tail()?;
        next += ROTATION_INTERVAL;
        cluster.loggos.stop.sleep(next.saturating_duration_since(Instant::now()))?;
    }
    println!("{}\n", json!(load.json::<LoadReport>()?.appends));
    print!("{}", logged_since(&before, &logs()?).to_text());
    Ok(())
}

/// Counts the new lines in each node's log that report a reload, a connection or a warning.
fn logged_since(before: &[String], after: &[String]) -> Table {
    let header = ["node", "read again", "connect", "WARN"];
    let mut table = Table::new(1, &header);
    for (id, (before, after)) in (1..).zip(before.iter().zip(after)) {
        let new = || after.lines().skip(before.lines().count());
        let counts =
            header[1..].iter().map(|word| new().filter(|line| line.contains(word)).count());
        table.row([id].into_iter().chain(counts).map(|number| number.to_string()));
    }
    table
}

fn fairness(secured: &Secured, duration_s: f64) -> Result<(), Error> {
    let (greedy, modest) = (secured.create_token("greedy")?, secured.create_token("modest")?);
    let start = |token: &Path, connections: u32| {
        let load = format!("--record-bytes 16384 --inflight 1024 --connections {connections}");
        secured.load(&format!("--duration {duration_s} {load}"), token)
    };
    let (greedy, modest) = (start(&greedy, 16)?, start(&modest, 1)?);
    let greedy = LoadReport::without_losses(greedy)?.appends.per_s;
    let modest = LoadReport::without_losses(modest)?.appends.per_s;
    let share = modest / (greedy + modest);
    println!("16 connections: {greedy:.0}/s, 1 connection: {modest:.0}/s, a share of {share:.2}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_from_before_the_rotation_are_not_counted() {
        let before = "WARN cannot connect\n".to_owned();
        let after = format!("{before}INFO read again\nINFO read again\nWARN slow disk\n");
        let text = logged_since(&[before], &[after]).to_text().replace(' ', "");
        assert_eq!(text.lines().last(), Some("|1|2|0|1|"));
    }
}
