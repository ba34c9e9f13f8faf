//! Remembers the highest timestamp of the consecutive records that this gateway has appended to
//! each partition. Every new batch stores that bound, which serves as the partition's time index.
//!
//! A bound covers only acknowledged appends, so it stays valid even if the log has other writers.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use loggos_protocol::LogId;
use loggos_protocol::kafka::TimeBound;

/// The maximum number of out-of-order acknowledgements to buffer after a gap in the offsets. Beyond
/// that, the gap is assumed to hold another writer's records, and a new bound starts after it.
const EARLY_MAX: usize = 16;
/// Once this many logs are tracked, all bounds are discarded.
const LOGS_MAX: usize = 256 * 1024;

#[derive(Debug)]
struct Partition {
    bound: TimeBound,
    /// Acknowledged appends that are not yet contiguous with `bound`, keyed by first offset.
    early: BTreeMap<u64, TimeBound>,
}

#[derive(Debug, Default)]
pub(crate) struct TimeBounds(Mutex<HashMap<LogId, Partition>>);

impl TimeBounds {
    fn lock(&self) -> MutexGuard<'_, HashMap<LogId, Partition>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn of(&self, log: LogId) -> TimeBound {
        self.lock().get(&log).map(|partition| partition.bound).unwrap_or_default()
    }

    /// Records an acknowledged append.
    pub(crate) fn note(&self, log: LogId, from: u64, records: u32, highest_ms: i64) {
        let (mut logs, appended) =
            (self.lock(), TimeBound { from, until: from + u64::from(records), highest_ms });
        if logs.len() > LOGS_MAX {
            logs.clear();
        }
        let Partition { bound, early } =
            logs.entry(log).or_insert(Partition { bound: appended, early: BTreeMap::new() });
        if from >= bound.until {
            early.insert(from, appended);
        }
        if early.len() > EARLY_MAX
            && from != bound.until
            && let Some((_, first)) = early.pop_first()
        {
            *bound = first;
        }
        while let Some(next) = early.remove(&bound.until) {
            (bound.until, bound.highest_ms) = (next.until, bound.highest_ms.max(next.highest_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_never_covers_the_records_of_others() {
        let (bounds, log) = (TimeBounds::default(), LogId(1));
        for (from, highest_ms) in [(0, 5), (20, 9), (10, 7), (0, 5), (31, 4)] {
            bounds.note(log, from, 10, highest_ms);
        }
        assert_eq!(bounds.of(log), TimeBound { from: 0, until: 30, highest_ms: 9 });
        (41..100).for_each(|from| bounds.note(log, from, 1, 2));
        assert_eq!(bounds.of(log), TimeBound { from: 31, until: 100, highest_ms: 4 });
    }
}
