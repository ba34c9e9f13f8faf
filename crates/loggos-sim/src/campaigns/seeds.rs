//! Runs many seeds on several threads, until all have run or too many have failed.
//!
//! Called by `loggos sim`. Guarantee: a run depends only on the seed and the limits, however many
//! threads run; of several failing seeds the lowest one found is reported.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::spread::Spread;
use crate::checks::Violation;
use crate::parts::coverage::Coverage;
use crate::plan::Limits;
use crate::run::{Report, for_each_seed, run};

/// Totals over many runs.
#[derive(Debug, Default)]
pub struct Summary {
    pub runs: u64,
    pub coverage: Coverage,
    /// Virtual time in seconds.
    pub virtual_s: f64,
    pub events: u64,
    pub operations: u64,
    pub slots: u64,
    /// The number of runs for each cluster size.
    pub worlds: BTreeMap<usize, u64>,
    /// The sum of the trace hashes, which does not depend on the order in which seeds finish.
    pub trace_hash: u64,
    /// How long a healed quorum took to make progress.
    pub progress: Spread,
    /// Each run's longest stall of appends while a quorum was healthy.
    pub standstill: Spread,
    /// What each failing seed violates.
    pub violations: BTreeMap<u64, Violation>,
    /// The run of the lowest of these seeds.
    pub failure: Option<Report>,
}

impl Summary {
    pub fn add(&mut self, report: Report) {
        self.runs += 1;
        self.coverage.merge(&report.coverage);
        self.virtual_s += report.virtual_time.0 as f64 / 1e9;
        self.events += report.events;
        self.operations += report.operations as u64;
        self.slots += report.slots as u64;
        *self.worlds.entry(report.plan.nodes).or_default() += 1;
        self.trace_hash = self.trace_hash.wrapping_add(report.trace_hash);
        self.standstill.add(report.standstill, report.seed);
        if let Some(after) = report.progress_after {
            self.progress.add(after, report.seed);
        }
        if let Some(finding) = &report.violation {
            self.violations.insert(report.seed, finding.violation.clone());
        }
        let earlier = self.failure.as_ref().is_some_and(|failure| failure.seed < report.seed);
        if report.violation.is_some() && !earlier {
            self.failure = Some(report);
        }
    }
}

/// Runs the seeds from `first` on, `runs` of them, on `threads` threads; stops once
/// `violations_max` have failed. `tick` is called after each run.
pub fn run_seeds(
    first: u64,
    runs: u64,
    threads: usize,
    violations_max: usize,
    limits: &Limits,
    tick: &(dyn Fn(&Summary) + Sync),
) -> Summary {
    let summary = Mutex::new(Summary::default());
    for_each_seed(first, runs, threads, &|seed| {
        let report = run(seed, limits);
        let mut summary = summary.lock().expect("no worker panics while it adds");
        summary.add(report);
        tick(&summary);
        summary.violations.len() < violations_max
    });
    summary.into_inner().expect("no worker panics while it adds")
}
