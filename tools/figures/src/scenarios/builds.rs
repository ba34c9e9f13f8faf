//! `figures builds`: two builds of Loggos under the same loads, in turn.

use std::path::PathBuf;

use clap::Args;
use clap::builder::PossibleValuesParser;
use loggos_flags::Trimmed;
use serde_json::{Map, Value};

use crate::args::{PathArgs, seconds};
use crate::error::Error;
use crate::local::loggos::Loggos;
use crate::local::runs::remarks;
use crate::os::host::Stop;

/// The name of each load, and its flags of `loggos bench`.
const LOADS: [(&str, &str); 13] = [
    ("lone", "--connections 1 --inflight 1"),
    ("d16", "--inflight 4"),
    ("d64", "--inflight 16"),
    ("d256", ""),
    ("d256-fresh", "--preallocate-bytes 0"),
    ("d4096", "--inflight 1024"),
    ("records", "--inflight 1 --records-per-append 250"),
    ("b16384", "--record-bytes 16384"),
    ("b65536", "--record-bytes 65536 --inflight 16"),
    ("b65536-ahead", "--record-bytes 65536 --inflight 16 --preallocate-bytes 5000000000"),
    ("n5", "--local 5"),
    ("n1-d16", "--local 1 --inflight 4"),
    ("n1-d256", "--local 1"),
];

#[derive(Debug, Args)]
pub struct BuildsArgs {
    /// The earlier build; `--loggos` is the later one
    before: PathBuf,
    /// Run only these loads
    #[arg(long, value_name = "NAME,…", value_delimiter = ',',
          value_parser = Trimmed(PossibleValuesParser::new(LOADS.map(|(name, _)| name))))]
    only: Vec<String>,
    /// How many times each load runs with each build
    #[arg(long, value_name = "N", default_value_t = 2,
          value_parser = clap::value_parser!(u32).range(1..))]
    turns: u32,
    /// The measured phase of a run in seconds; the warm-up lasts a third of that
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = seconds)]
    duration: f64,
    #[command(flatten)]
    paths: PathArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Before,
    After,
}

/// Prints the whole report of each run as one line, with the fields `name`, `side` and `round`.
pub fn run(args: &BuildsArgs, stop: &Stop) -> Result<(), Error> {
    let after = Loggos::new(&args.paths, stop)?;
    let before = after.other_build(&args.before);
    let phases = format!("--duration {} --warmup {}", args.duration, args.duration / 3.0);
    for round in 1..=args.turns {
        for (name, flags, side) in turn(&args.only) {
            let (label, build) = match side {
                Side::Before => ("before", &before),
                Side::After => ("after", &after),
            };
            let bench = build.bench_embedded(&format!("{phases} --floor {flags}"))?;
            let (stdout, stderr) = bench.stdout_and_stderr()?;
            for remark in remarks(&stderr) {
                eprintln!("{name}, {label}, round {round}: {remark}");
            }
            let mut report: Map<String, Value> = serde_json::from_str(&stdout).map_err(|why| {
                Error::Failed(format!("{name}: the bench printed no report: {why}"))
            })?;
            report.insert("name".to_owned(), name.into());
            report.insert("side".to_owned(), label.into());
            report.insert("round".to_owned(), round.into());
            println!("{}", Value::Object(report));
        }
    }
    Ok(())
}

/// The runs of one turn, in order.
fn turn(only: &[String]) -> Vec<(&'static str, &'static str, Side)> {
    let mut runs = Vec::new();
    for (name, flags) in LOADS {
        if only.is_empty() || only.iter().any(|chosen| chosen == name) {
            // A load that varies the preallocation is compared to the same build's default.
            if !flags.contains("--preallocate-bytes") {
                runs.push((name, flags, Side::Before));
            }
            runs.push((name, flags, Side::After));
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_builds_alternate_and_only_the_later_one_varies_the_preallocation() {
        let runs = turn(&["d256-fresh".to_owned(), "lone".to_owned()]);
        let order: Vec<_> = runs.into_iter().map(|(name, _, side)| (name, side)).collect();
        let expected = [("lone", Side::Before), ("lone", Side::After), ("d256-fresh", Side::After)];
        assert_eq!(order, expected);
        assert_eq!(turn(&[]).len(), 24);
    }
}
