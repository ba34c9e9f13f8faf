//! Merges the workers' per-second statistics into the progress line, the interval log and the
//! result.
//!
//! Used by `bench` for local workers and by `agents` for remote ones. The result is exactly the sum
//! of the workers' reports.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, SystemTime};

use rustix::time::ClockId;

use super::clock::{NANOS_PER_S, Nanos, cpu_time};
use super::histogram::{Interval, Latencies};
use super::report::{OperationsReport, PaceReport};
use super::run::{Live, Observer, RunResult};
use super::stats::{Counts, Phases, Snapshot, TallySnapshot};
use super::worker::{WorkerInterval, WorkerResult};
use super::workload::Workload;

/// The capacity of the channel that carries the workers' interval statistics.
pub(super) const INTERVALS_QUEUED_MAX: usize = 1024;
/// How long an interval is held for workers that have not sent theirs.
const INTERVAL_LATE_NS: u64 = 500_000_000;
/// The longest wait between checks for a phase change.
const WAKE_INTERVAL: Duration = Duration::from_millis(50);

/// Totals of one kind of operation.
#[derive(Debug, Default)]
pub(super) struct Total {
    counts: Counts,
    latencies: Latencies,
}

impl Total {
    /// Adds what one worker counted.
    pub(super) fn add(&mut self, part: &TallySnapshot) {
        self.counts.merge(&part.counts);
        if let Some(measured) = &part.measured {
            self.latencies.merge(measured);
        }
    }

    /// Builds the report for a measured phase of length `duration`.
    pub(super) fn report(&self, duration: Duration) -> OperationsReport {
        let seconds = duration.as_secs_f64().max(f64::MIN_POSITIVE);
        let Counts { ok, failed, unknown, answered_in_window: answered, .. } = self.counts;
        // More replies than operations mean that the cluster was catching up with the warm-up.
        // Under lasting overload there are fewer, and all of them show its capacity.
        let backlog = if answered > ok + failed + unknown { answered - ok } else { 0 };
        let rate =
            |sum: u64| sum as f64 / answered.max(1) as f64 * (answered - backlog) as f64 / seconds;
        OperationsReport {
            ok,
            failed,
            unknown,
            backlog,
            per_s: rate(answered),
            records_per_s: rate(self.counts.records_in_window),
            bytes_per_s: rate(self.counts.bytes_in_window),
            latency_us: self.latencies.report(),
        }
    }
}

/// The worker reports received so far for one interval.
#[derive(Debug, Default)]
struct Pending {
    workers: usize,
    appends: PendingKind,
    reads: PendingKind,
}

#[derive(Debug, Default)]
struct PendingKind {
    counts: Counts,
    /// All latencies, including warm-up operations. The progress line shows these.
    all: Latencies,
    measured: Latencies,
}

impl PendingKind {
    fn add(&mut self, part: &TallySnapshot) {
        self.counts.merge(&part.counts);
        for latencies in [&part.measured, &part.other].into_iter().flatten() {
            self.all.merge(latencies);
        }
        if let Some(measured) = &part.measured {
            self.measured.merge(measured);
        }
    }
}

/// Merges the workers' statistics.
pub(super) struct Collector<'a> {
    workload: &'a Workload,
    phases: Phases,
    worker_count: usize,
    pending: BTreeMap<Nanos, Pending>,
    last_end: Nanos,
    appends: Total,
    reads: Total,
    lag: Latencies,
    intervals: Vec<Interval>,
}

impl<'a> Collector<'a> {
    /// Creates a collector for `worker_count` local or remote workers.
    pub(super) fn new(
        workload: &'a Workload,
        phases: Phases,
        worker_count: usize,
    ) -> Collector<'a> {
        Collector {
            workload,
            phases,
            worker_count,
            pending: BTreeMap::new(),
            last_end: phases.start,
            appends: Total::default(),
            reads: Total::default(),
            lag: Latencies::new(),
            intervals: Vec::new(),
        }
    }

    /// Merges and shows intervals until every worker is done. Returns the CPU time of this process
    /// in the measured phase.
    pub(super) fn collect(
        &mut self,
        intervals: &Receiver<WorkerInterval>,
        observer: &mut dyn Observer,
    ) -> Duration {
        let Phases { measure_begin, measure_end, .. } = self.phases;
        let mut cpu_at_begin = None;
        let mut cpu = None;
        loop {
            let received = intervals.recv_timeout(WAKE_INTERVAL);
            let now = Nanos::now();
            if now >= measure_begin && cpu_at_begin.is_none() {
                cpu_at_begin = Some(cpu_time(ClockId::ProcessCPUTime));
                observer.measure_begins();
            }
            if now >= measure_end && cpu.is_none() {
                let begin = cpu_at_begin.expect("the measured phase begins before it ends");
                cpu = Some(cpu_time(ClockId::ProcessCPUTime).saturating_sub(begin));
                observer.measure_ends();
            }
            match received {
                Ok(interval) => self.on_interval(&interval),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            self.show(now, observer);
        }
        self.show(Nanos(u64::MAX), observer);
        if let (None, Some(begin)) = (cpu, cpu_at_begin) {
            // Stopped within the measured phase.
            cpu = Some(cpu_time(ClockId::ProcessCPUTime).saturating_sub(begin));
            observer.measure_ends();
        }
        cpu.unwrap_or_default()
    }

    /// Merges the workers' final statistics and returns the run's result.
    pub(super) fn finish(
        mut self,
        results: Vec<WorkerResult>,
        began: SystemTime,
        cpu: Duration,
    ) -> RunResult {
        let mut unsent = 0;
        let mut first_error = None;
        let mut workers_cpu = Duration::ZERO;
        let mut last = Pending::default();
        for result in results {
            self.add(&result.snapshot);
            last.appends.add(&result.snapshot.appends);
            last.reads.add(&result.snapshot.reads);
            unsent += result.unsent;
            workers_cpu += result.cpu;
            first_error = first_error.or(result.first_error);
        }
        // Replies that arrived after the measured phase get their own line in the interval log.
        let end = Nanos::now().max(self.last_end.plus(1));
        self.close(end, last);
        let elapsed = Duration::from_nanos(end.since(self.phases.measure_begin));
        let duration = self.workload.duration.min(elapsed);
        let has_reads = self.workload.append_percent < 100;
        let appends = self.appends.report(duration);
        let reads = has_reads.then(|| self.reads.report(duration));
        let answered_per_s = appends.per_s + reads.as_ref().map_or(0.0, |reads| reads.per_s);
        RunResult {
            pace: PaceReport::new(self.workload, answered_per_s, unsent, &self.lag),
            appends,
            reads,
            follow: None,
            intervals: self.intervals,
            began,
            measured: duration,
            first_error,
            cpu,
            workers_cpu,
            history_operations: 0,
            agents: None,
        }
    }

    fn add(&mut self, snapshot: &Snapshot) {
        self.appends.add(&snapshot.appends);
        self.reads.add(&snapshot.reads);
        if let Some(lag) = &snapshot.lag {
            self.lag.merge(lag);
        }
    }

    fn on_interval(&mut self, interval: &WorkerInterval) {
        self.add(&interval.snapshot);
        let pending = self.pending.entry(interval.end).or_default();
        pending.workers += 1;
        pending.appends.add(&interval.snapshot.appends);
        pending.reads.add(&interval.snapshot.reads);
    }

    /// Shows each interval once all workers have reported it or the wait for them has expired.
    fn show(&mut self, now: Nanos, observer: &mut dyn Observer) {
        while let Some(entry) = self.pending.first_entry() {
            let late = now >= entry.key().plus(INTERVAL_LATE_NS);
            if entry.get().workers < self.worker_count && !late {
                return;
            }
            let (end, pending) = entry.remove_entry();
            observer.live(&self.close(end, pending));
        }
    }

    fn close(&mut self, end: Nanos, pending: Pending) -> Live {
        // A late interval has no length of its own, so treat it as one second.
        let length_ns = match end.since(self.last_end) {
            0 => NANOS_PER_S,
            length => length,
        };
        self.last_end = self.last_end.max(end);
        let seconds = length_ns as f64 / NANOS_PER_S as f64;
        let begin = self.phases.measure_begin;
        for (tag, kind) in [("append", &pending.appends), ("read", &pending.reads)] {
            let answered = kind.counts.answered_in_window;
            if answered > 0 || kind.measured.count() > 0 {
                self.intervals.push(Interval {
                    tag,
                    answered,
                    start: Duration::from_nanos(end.since(begin).saturating_sub(length_ns)),
                    length: Duration::from_nanos(length_ns),
                    latencies: Box::new(kind.measured.clone()),
                });
            }
        }
        let appended = pending.appends.counts.answered as f64;
        let append_bytes = (self.workload.records_per_append * self.workload.record_bytes) as f64;
        let shown = if appended > 0.0 { &pending.appends.all } else { &pending.reads.all };
        let lost = |total: &Total| total.counts.failed + total.counts.unknown;
        Live {
            elapsed_s: (end.0 as f64 - begin.0 as f64) / NANOS_PER_S as f64,
            appends_per_s: appended / seconds,
            reads_per_s: pending.reads.counts.answered as f64 / seconds,
            bytes_per_s: appended * append_bytes / seconds,
            p50_us: shown.percentile_us(50.0),
            p99_us: shown.percentile_us(99.0),
            lost: lost(&self.appends) + lost(&self.reads),
        }
    }
}
