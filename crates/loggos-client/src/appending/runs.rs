//! Decides which appends may be merged into a *run*: one request with one sequence number and one
//! result. The client library and the load generator both use it.
//!
//! A run succeeds or fails as a whole, so it may only contain appends that would have the same
//! outcome if they were sent one after the other. They have the same log and fence, and no
//! `if_tail`.
//!
//! Outcomes can still differ by record size, because a log may have a limit that the client does
//! not know. A rejected run cannot be split and resent, because later appends may already be in the
//! log, which would break the order. However, a log's limit never changes. Appends are therefore
//! merged if their records are no larger than one that the log has accepted. An append with a
//! larger record is merged only with appends whose largest record has the same size.
//!
//! A [`SpanningRun`] applies the same rule to each of its parts.

mod spanning;

use std::collections::BTreeMap;

use loggos_protocol::{FenceToken, Limits, LogId, Position, Records};

pub use spanning::{RunOffset, SpanningRun};

/// The largest record block of a run. A request's fixed cost is negligible at this size.
pub const RUN_BYTES_MAX: usize = 64 * 1024;
/// Accepted record sizes are cached for this many logs. The cache is cleared when it is full.
const LOGS_MAX: usize = 4096;

/// The properties of an append that decide which run it can join.
#[derive(Clone, Copy, Debug)]
pub struct AppendShape {
    log: LogId,
    fence: Option<FenceToken>,
    records: u32,
    bytes: usize,
    largest_record_bytes: usize,
    can_merge: bool,
}

impl AppendShape {
    /// Describes an append of the records in `block`.
    #[inline]
    pub fn new(
        log: LogId,
        if_tail: Option<Position>,
        fence: Option<FenceToken>,
        block: &[u8],
    ) -> AppendShape {
        let bytes = block.len();
        let can_merge = if_tail.is_none() && (1..=RUN_BYTES_MAX / 2).contains(&bytes);
        let mut shape =
            AppendShape { log, fence, records: 0, bytes, largest_record_bytes: 0, can_merge };
        for record in Records::new(if can_merge { block } else { &[] }) {
            match record {
                Ok(record) if record.parts().is_ok() => {
                    shape.records += 1;
                    shape.largest_record_bytes = shape.largest_record_bytes.max(record.size());
                }
                // The node will refuse this append.
                _ => shape.can_merge = false,
            }
        }
        shape
    }

    /// Keeps the append out of runs unless its block has as many `records` as it declares.
    pub fn expecting(self, records: u32) -> AppendShape {
        AppendShape { can_merge: self.can_merge && self.records == records, ..self }
    }

    /// Whether the append can share a run with any other.
    pub fn can_merge(&self) -> bool {
        self.can_merge
    }
}

/// What a client knows about the limits that its runs must stay within.
#[derive(Debug, Default)]
pub struct RunPlanner {
    /// The node's limits. Nothing is merged until they are known.
    bytes_max: usize,
    records_max: u32,
    /// The size of the largest record that each log has accepted.
    accepted_bytes: BTreeMap<LogId, usize>,
}

impl RunPlanner {
    /// Takes the limits from the handshake of a new connection.
    pub fn set_limits(&mut self, limits: &Limits) {
        self.bytes_max = RUN_BYTES_MAX.min(limits.append_bytes_max as usize);
        self.records_max = limits.append_records_max;
    }

    /// Begins a run with this append.
    pub fn begin(&self, first: AppendShape) -> Run {
        Run {
            total: first,
            bytes_max: self.bytes_max,
            records_max: self.records_max,
            accepted_bytes: self.accepted(first.log),
        }
    }

    fn accepted(&self, log: LogId) -> usize {
        self.accepted_bytes.get(&log).copied().unwrap_or(0)
    }

    /// Notes that the log accepted `run`, so that records up to the size of its largest one can be
    /// merged freely.
    pub fn on_appended(&mut self, run: &Run) {
        let AppendShape { log, largest_record_bytes, .. } = run.total;
        if largest_record_bytes > run.accepted_bytes {
            self.learn(log, largest_record_bytes);
        }
    }

    /// Notes that `log` has accepted a record of this size.
    pub(crate) fn learn(&mut self, log: LogId, record_bytes: usize) {
        if self.accepted_bytes.len() >= LOGS_MAX {
            self.accepted_bytes.clear();
        }
        let accepted = self.accepted_bytes.entry(log).or_default();
        *accepted = record_bytes.max(*accepted);
    }
}

/// Consecutive appends that are sent as one. The caller concatenates their record blocks.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// The shape of the first append, but with the record and byte counts of the whole run.
    total: AppendShape,
    bytes_max: usize,
    records_max: u32,
    accepted_bytes: usize,
}

impl Run {
    /// Adds the next append if it may join the run, and returns whether it did.
    #[inline]
    pub fn try_add(&mut self, next: AppendShape) -> bool {
        let total = &mut self.total;
        let size_class = |of: &AppendShape| of.largest_record_bytes.max(self.accepted_bytes);
        let joins = total.can_merge
            && next.can_merge
            && (total.log, total.fence) == (next.log, next.fence)
            && size_class(total) == size_class(&next)
            && total.bytes + next.bytes <= self.bytes_max
            && total.records + next.records <= self.records_max;
        if joins {
            total.bytes += next.bytes;
            total.records += next.records;
        }
        joins
    }

    /// The size of the run's record block.
    pub fn bytes(&self) -> usize {
        self.total.bytes
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::push_record;

    use super::*;

    fn block(sizes: &[usize]) -> Vec<u8> {
        let mut block = Vec::new();
        sizes.iter().for_each(|size| push_record(&mut block, &vec![7; *size]));
        block
    }

    fn plain(log: u32, sizes: &[usize]) -> AppendShape {
        AppendShape::new(LogId(log), None, None, &block(sizes))
    }

    fn planner(limits: Limits) -> RunPlanner {
        let mut planner = RunPlanner::default();
        planner.set_limits(&limits);
        planner
    }

    #[test]
    fn appends_that_may_end_differently_stay_apart() {
        let (planner, one) = (planner(Limits::default()), block(&[5]));
        let fenced = AppendShape::new(LogId(1), None, Some(FenceToken(3)), &one);
        let conditional = AppendShape::new(LogId(1), Some(Position(0)), None, &one);
        let malformed = AppendShape::new(LogId(1), None, None, &[&one[..], &[9]].concat());
        let merge = |first, next| planner.begin(first).try_add(next);
        for other in [fenced, conditional, malformed, plain(2, &[5]), plain(1, &[])] {
            assert!(!merge(plain(1, &[5]), other) && !merge(other, plain(1, &[5])), "{other:?}");
        }
        assert!(merge(fenced, fenced) && !merge(conditional, conditional));
    }

    #[test]
    fn sizes_mix_once_the_log_has_accepted_the_larger_one() {
        let mut planner = planner(Limits::default());
        let mut run = planner.begin(plain(1, &[2, 20]));
        assert!(run.try_add(plain(1, &[20])) && !run.try_add(plain(1, &[19])));
        planner.on_appended(&run);
        let mut run = planner.begin(plain(1, &[1]));
        assert!(run.try_add(plain(1, &[20])) && !run.try_add(plain(1, &[1, 21])));
        assert!(!planner.begin(plain(2, &[1])).try_add(plain(2, &[20])), "another log");
    }

    #[test]
    fn runs_stay_within_the_limits_of_the_node() {
        let length = |planner: RunPlanner| {
            let mut run = planner.begin(plain(1, &[60]));
            1 + (0..5000).take_while(|_| run.try_add(plain(1, &[60]))).count()
        };
        assert_eq!(length(RunPlanner::default()), 1);
        assert_eq!(length(planner(Limits::default())), RUN_BYTES_MAX / 64);
        assert_eq!(length(planner(Limits { append_bytes_max: 200, ..Limits::default() })), 3);
        assert_eq!(length(planner(Limits { append_records_max: 7, ..Limits::default() })), 7);
    }
}
