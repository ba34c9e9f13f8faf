//! `figures pairs`: the ratio between two builds or two sets of flags, with a confidence interval.

use std::path::PathBuf;

use clap::Args;

use crate::args::{PathArgs, seconds};
use crate::error::Error;
use crate::local::loggos::Loggos;
use crate::local::turns::{Order, alternate, ratios};
use crate::os::host::Stop;
use crate::report::markdown::{Table, maybe};
use crate::results::bench::BenchReport;
use crate::results::figures::median;

#[derive(Debug, Args)]
pub struct PairsArgs {
    /// The build that `--loggos` is compared with [default: the same build]
    baseline: Option<PathBuf>,
    /// Flags of `loggos bench` for both sides
    #[arg(long, value_name = "FLAGS", default_value = "", allow_hyphen_values = true)]
    load: String,
    /// Further flags for the baseline
    #[arg(long, value_name = "FLAGS", default_value = "", allow_hyphen_values = true)]
    baseline_flags: String,
    /// Further flags for `--loggos`
    #[arg(long, value_name = "FLAGS", default_value = "", allow_hyphen_values = true)]
    candidate_flags: String,
    /// The number of pairs; a confidence interval needs at least 6
    #[arg(long, value_name = "N", default_value_t = 7,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    turns: u32,
    /// The measured phase of a run in seconds; the warm-up lasts a third of that
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = seconds)]
    duration: f64,
    #[command(flatten)]
    paths: PathArgs,
}

type Figure = fn(&BenchReport) -> Option<f64>;

const FIGURES: [(&str, Figure); 5] = [
    ("appends/s", |of| Some(of.appends.per_s)),
    ("payload MB/s", |of| Some(of.appends.bytes_per_s / 1e6)),
    ("p50 us", |of| Some(of.appends.latency_us.p50)),
    ("p99 us", |of| Some(of.appends.latency_us.p99)),
    ("server CPU us per append", |of| {
        Some(of.resources.server_cpu_s? * 1e6 / of.appends.ok as f64)
    }),
];

/// Runs the pairs, and prints a row for each figure.
pub fn run(args: &PairsArgs, stop: &Stop) -> Result<(), Error> {
    let candidate = Loggos::new(&args.paths, stop)?;
    let other = args.baseline.as_deref().map(|program| candidate.other_build(program));
    let baseline = other.as_ref().unwrap_or(&candidate);
    let sides = [(baseline, &args.baseline_flags), (&candidate, &args.candidate_flags)];
    let phases = format!("--duration {} --warmup {}", args.duration, args.duration / 3.0);
    let reports = alternate(&sides, args.turns, Order::Reversing, |(build, flags)| {
        let bench = build.bench_embedded(&format!("{phases} {} {flags}", args.load))?;
        let report: BenchReport = bench.json()?;
        match report.appends.failed + report.appends.unknown {
            0 => Ok(report),
            lost => Err(Error::Failed(format!("{lost} appends of a run were not acknowledged"))),
        }
    })?;
    let mut table = Table::new(1, &["", "baseline", "candidate", "ratio", "95% from", "to"]);
    for (name, figure) in FIGURES {
        let values = |side: usize| reports[side].iter().map(figure).collect::<Option<Vec<_>>>();
        let Some((before, after)) = values(0).zip(values(1)) else { continue };
        let ratios = ratios(&after, &before);
        let (low, high) = median_interval(&ratios).unzip();
        let figures = [median(&before), median(&after), median(&ratios), low, high].map(maybe);
        table.row([name.to_owned()].into_iter().chain(figures));
    }
    println!("{}", table.to_text());
    Ok(())
}

/// An interval that contains the true median with a probability of at least 95%, whatever the
/// distribution: the number of values below the median is binomial. `None` if there are too few.
fn median_interval(values: &[f64]) -> Option<(f64, f64)> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let count = sorted.len();
    // The probabilities that exactly, and at most, `below` values are below the median.
    let (mut exactly, mut at_most) = (0.5_f64.powi(count as i32), 0.0);
    let mut interval = None;
    for below in 0..count / 2 {
        at_most += exactly;
        if 2.0 * at_most > 0.05 {
            break;
        }
        interval = Some((sorted[below], sorted[count - 1 - below]));
        exactly *= (count - below) as f64 / (below + 1) as f64;
    }
    interval
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_has_the_ranks_of_the_sign_test() {
        let ranks = |count: u8| median_interval(&Vec::from_iter((1..=count).rev().map(f64::from)));
        assert_eq!(ranks(5), None);
        assert_eq!(ranks(6), Some((1.0, 6.0)));
        assert_eq!(ranks(10), Some((2.0, 9.0)));
        assert_eq!(ranks(100), Some((40.0, 61.0)));
    }
}
