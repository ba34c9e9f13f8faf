//! A worker's statistics, which it reports once a second.

use serde::{Deserialize, Serialize};

use super::clock::{NANOS_PER_S, Nanos};
use super::histogram::Latencies;
use super::workload::Workload;

/// When the parts of a run begin and end; the same for all workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Phases {
    /// The load starts (warm-up).
    pub start: Nanos,
    pub measure_begin: Nanos,
    /// The measured phase ends; nothing new is due from here on.
    pub measure_end: Nanos,
}

impl Phases {
    pub fn of(workload: &Workload, start: Nanos) -> Phases {
        let measure_begin = start.plus(workload.warmup.as_nanos() as u64);
        let measure_end = measure_begin.plus(workload.duration.as_nanos() as u64);
        Phases { start, measure_begin, measure_end }
    }

    /// Whether an operation that started at `time` belongs to the measured phase.
    pub(crate) fn measures(&self, time: Nanos) -> bool {
        self.measure_begin <= time && time < self.measure_end
    }

    /// The end of the reporting interval that contains `now`, or `None` after the measured phase.
    /// Intervals are whole seconds aligned to the start of that phase, and the last is cut at its
    /// end.
    pub(crate) fn interval_end(&self, now: Nanos) -> Option<Nanos> {
        if now >= self.measure_end {
            return None;
        }
        let end = match self.measure_begin.0.checked_sub(now.0) {
            Some(left) if left > 0 => self.measure_begin.0 - (left - 1) / NANOS_PER_S * NANOS_PER_S,
            _ => {
                let seconds = now.since(self.measure_begin) / NANOS_PER_S + 1;
                self.measure_begin.plus(seconds * NANOS_PER_S).0
            }
        };
        Some(Nanos(end.min(self.measure_end.0)))
    }
}

/// Counters of one kind of operation. See `report::OperationsReport` for what belongs where.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Counts {
    /// Operations that started in the measured phase and were acknowledged.
    pub ok: u64,
    /// Operations that started in the measured phase and certainly had no effect.
    pub failed: u64,
    /// Operations that started in the measured phase and have an unknown outcome.
    pub unknown: u64,
    /// All acknowledgements, whenever the operation started.
    pub answered: u64,
    /// Acknowledgements that came within the measured phase.
    pub answered_in_window: u64,
    /// Records acknowledged during the measured phase.
    pub records_in_window: u64,
    /// Bytes of these records.
    pub bytes_in_window: u64,
}

impl Counts {
    pub(crate) fn merge(&mut self, other: &Counts) {
        for (sum, more) in self.all_mut().into_iter().zip(other.all()) {
            *sum = sum.saturating_add(more);
        }
    }

    /// All counters, in a fixed order.
    pub(crate) fn all(&self) -> [u64; 7] {
        let Counts { ok, failed, unknown, answered, .. } = *self;
        let Counts { answered_in_window, records_in_window, bytes_in_window, .. } = *self;
        [ok, failed, unknown, answered, answered_in_window, records_in_window, bytes_in_window]
    }

    /// Mutable references to all counters, in the order of [`Counts::all`].
    fn all_mut(&mut self) -> [&mut u64; 7] {
        [
            &mut self.ok,
            &mut self.failed,
            &mut self.unknown,
            &mut self.answered,
            &mut self.answered_in_window,
            &mut self.records_in_window,
            &mut self.bytes_in_window,
        ]
    }
}

/// How an operation ended without an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// It certainly had no effect.
    Failed,
    /// It may have taken effect, or may yet.
    Unknown,
}

/// Counters and latencies of one kind of operation, on one worker.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    counts: Counts,
    measured: Latencies,
    /// The latencies of warm-up operations, used only for the progress line.
    other: Latencies,
}

/// The statistics of a [`Tally`] since its previous snapshot.
#[derive(Debug, Default)]
pub(crate) struct TallySnapshot {
    /// The number of operations with each outcome.
    pub counts: Counts,
    /// The latencies that count for the report, if any.
    pub measured: Option<Box<Latencies>>,
    /// The latencies that only the progress line shows.
    pub other: Option<Box<Latencies>>,
}

impl Tally {
    /// Counts an acknowledgement of `records` records of `bytes` bytes, read at `now`.
    #[inline]
    pub(crate) fn ok(
        &mut self,
        phases: &Phases,
        started: Nanos,
        now: Nanos,
        records: u64,
        bytes: u64,
    ) {
        let latency_ns = now.since(started);
        self.counts.answered += 1;
        if phases.measures(now) {
            self.counts.answered_in_window += 1;
            self.counts.records_in_window += records;
            self.counts.bytes_in_window += bytes;
        }
        if phases.measures(started) {
            self.counts.ok += 1;
            self.measured.record(latency_ns);
        } else {
            self.other.record(latency_ns);
        }
    }

    /// Counts `count` operations that started at `started` and were lost.
    pub(crate) fn lost(&mut self, phases: &Phases, started: Nanos, loss: Loss, count: u64) {
        if !phases.measures(started) {
            return;
        }
        match loss {
            Loss::Failed => self.counts.failed += count,
            Loss::Unknown => self.counts.unknown += count,
        }
    }

    /// Takes a snapshot and resets the tally.
    pub(crate) fn take(&mut self) -> TallySnapshot {
        TallySnapshot {
            counts: std::mem::take(&mut self.counts),
            measured: self.measured.take(),
            other: self.other.take(),
        }
    }
}

/// One worker's counts of one interval.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub appends: TallySnapshot,
    pub reads: TallySnapshot,
    /// The delays from scheduled to actual send time in an open loop, if any.
    pub lag: Option<Box<Latencies>>,
}

impl Snapshot {
    /// Adds the counts and latencies of `other`.
    pub(crate) fn merge(&mut self, other: Snapshot) {
        self.appends.merge(other.appends);
        self.reads.merge(other.reads);
        merge_latencies(&mut self.lag, other.lag);
    }

    /// The total number of samples in all histograms.
    pub(crate) fn latency_count(&self) -> u64 {
        let Snapshot { appends, reads, lag } = self;
        let parts = [&appends.measured, &appends.other, &reads.measured, &reads.other, lag];
        let counts = parts.into_iter().flatten().map(|latencies| latencies.count());
        counts.fold(0, u64::saturating_add)
    }
}

impl TallySnapshot {
    fn merge(&mut self, other: TallySnapshot) {
        self.counts.merge(&other.counts);
        merge_latencies(&mut self.measured, other.measured);
        merge_latencies(&mut self.other, other.other);
    }
}

fn merge_latencies(to: &mut Option<Box<Latencies>>, from: Option<Box<Latencies>>) {
    match (to, from) {
        (Some(to), Some(from)) => to.merge(&from),
        (to, from @ Some(_)) => *to = from,
        (_, None) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PHASES: Phases =
        Phases { start: Nanos(0), measure_begin: Nanos(100), measure_end: Nanos(200) };

    #[test]
    fn intervals_are_seconds_around_the_measured_phase() {
        const S: u64 = NANOS_PER_S;
        let phases = Phases {
            start: Nanos(10 * S),
            measure_begin: Nanos(11 * S + S / 2),
            measure_end: Nanos(13 * S),
        };
        let mut ends = Vec::new();
        let mut now = phases.start;
        while let Some(end) = phases.interval_end(now) {
            ends.push(end.0);
            now = end;
        }
        assert_eq!(ends, [10 * S + S / 2, 11 * S + S / 2, 12 * S + S / 2, 13 * S]);
    }

    #[test]
    fn sums_keep_apart_what_is_counted_and_do_not_overflow() {
        let part = Counts {
            ok: 1,
            failed: 2,
            unknown: 3,
            answered: 4,
            answered_in_window: 5,
            records_in_window: 6,
            bytes_in_window: u64::MAX - 1,
        };
        let mut sum = part;
        sum.merge(&part);
        assert_eq!(sum.all(), [2, 4, 6, 8, 10, 12, u64::MAX]);
    }

    #[test]
    fn operations_belong_to_the_phase_they_started_in_and_rates_to_when_the_answer_came() {
        let mut tally = Tally::default();
        tally.ok(&PHASES, Nanos(90), Nanos(110), 2, 20); // Started in the warm-up.
        tally.ok(&PHASES, Nanos(150), Nanos(190), 2, 20);
        tally.ok(&PHASES, Nanos(199), Nanos(900), 2, 20); // Answered after the end.
        tally.lost(&PHASES, Nanos(99), Loss::Failed, 5);
        tally.lost(&PHASES, Nanos(100), Loss::Failed, 1);
        tally.lost(&PHASES, Nanos(199), Loss::Unknown, 3);
        tally.lost(&PHASES, Nanos(200), Loss::Unknown, 7);
        let taken = tally.take();
        let expected = Counts {
            ok: 2,
            failed: 1,
            unknown: 3,
            answered: 3,
            answered_in_window: 2,
            records_in_window: 4,
            bytes_in_window: 40,
        };
        assert_eq!(taken.counts, expected);
        // The stall at the end is in the latencies.
        assert_eq!(taken.measured.unwrap().report().max, 0.701);
        assert_eq!(taken.other.unwrap().count(), 1);
        assert_eq!(tally.take().counts, Counts::default());
    }
}
