//! What a point records about logs that are compacted by key.
//!
//! A set keeps every version that it has saved, so a restored log can be larger than its source.
//! To bound that, a backup copies a log afresh once its saved records have doubled.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::limits::MIB;
use loggos_client::LogStatus;
use loggos_client::compaction::{CompactedLog, CompactionSettings};
use serde::{Deserialize, Serialize};

/// A log is copied afresh only if that shrinks its restored size by at least this much. A fresh
/// copy has a cost: it lacks older versions of keys, so `--until` cannot restore the log to a time
/// between the previous backup point and the one with the copy.
const SAVING_BYTES_MIN: u64 = 4 * MIB as u64;

/// All maps and sets are keyed by log id.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Compacted {
    pub settings: BTreeMap<u32, CompactionSettings>,
    /// The logs that are or were compacted, with their `cleaned` and `purged` positions after the
    /// copy. The source may have lost records that the set has.
    pub cleaned: BTreeMap<u32, (u64, u64)>,
    /// The logs for which the point has saved a gap, with the end of the last valid one, or 0.
    pub gaps: BTreeMap<u32, u64>,
    /// The logs that were copied again.
    pub restarts: BTreeMap<u32, Restart>,
    sizes: BTreeMap<u32, SavedSize>,
}

/// The start of a fresh copy of a log, which replaces the records that were saved before it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Restart {
    /// The index of the copy's first object.
    pub object: usize,
    /// The saved records below this position stay valid.
    pub position: u64,
}

/// The bytes that a restore would write to a compacted log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct SavedSize {
    /// As of the point that has last copied the whole log. `None` while that copy is running.
    initial: Option<u64>,
    total: u64,
}

impl Compacted {
    /// Begins the next point, given the logs that this point has `saved` and the `present`
    /// compacted logs. Also returns the logs that should be copied afresh.
    pub(crate) fn begin_next(
        &self,
        saved: &[LogStatus],
        present: &[CompactedLog],
    ) -> (Compacted, BTreeSet<u32>) {
        let size_of = |log: &LogStatus| SavedSize { initial: Some(log.bytes), total: log.bytes };
        let mut sizes = BTreeMap::from_iter(saved.iter().map(|log| (log.log, size_of(log))));
        sizes.extend(&self.sizes);
        let (mut compacted, mut outgrown) = (Compacted::default(), BTreeSet::new());
        for log in present {
            let size = sizes.get(&log.log).copied().unwrap_or_default();
            // The set stores cleaned records uncompressed, so the source's size may be too low.
            let needed = size.initial.unwrap_or(0).max(log.cleaned_bytes + log.uncleaned_bytes);
            outgrown.extend((size.total > 2 * needed + SAVING_BYTES_MIN).then_some(log.log));
            compacted.sizes.insert(log.log, size);
        }
        (compacted, outgrown)
    }

    pub(crate) fn note_saved(&mut self, log: u32, bytes: usize) {
        self.sizes.entry(log).and_modify(|size| size.total += bytes as u64);
    }

    pub(crate) fn restart(&mut self, log: u32, restart: Restart) {
        self.restarts.insert(log, restart);
        self.gaps.entry(log).and_modify(|end| *end = 0);
        self.sizes.entry(log).and_modify(|size| *size = SavedSize::default());
    }

    /// Ends the copy, whose final listing has these `logs`. The restart of any other log is
    /// dropped, so that `--until` can still restore that log from the earlier points.
    pub(crate) fn finish(&mut self, logs: &BTreeSet<u32>) {
        self.restarts.retain(|log, _| logs.contains(log));
        self.sizes.values_mut().for_each(|size| _ = size.initial.get_or_insert(size.total));
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Compacted::default()
    }

    /// Whether the point lacks versions of the log's keys from the time before it.
    pub(crate) fn lacks_history(&self, log: u32) -> bool {
        self.gaps.contains_key(&log) || self.restarts.contains_key(&log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_that_is_deleted_during_its_fresh_copy_keeps_its_earlier_records() {
        let mut compacted = Compacted::default();
        [1, 2]
            .into_iter()
            .for_each(|log| compacted.restart(log, Restart { object: 0, position: 0 }));
        compacted.finish(&BTreeSet::from([2]));
        assert_eq!([1, 2].map(|log| compacted.lacks_history(log)), [false, true]);
    }
}
