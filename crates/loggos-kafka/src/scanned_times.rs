//! Remembers the highest timestamp of the records that searches by time have scanned.
//!
//! A search that has timed out then continues where it was, instead of failing on every retry.
//! Records never change, and compaction only removes some, so an entry stays an upper bound.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use loggos_client::LogId;

/// Each range is one read of about a mebibyte. Beyond this many, all are forgotten.
const RANGES_MAX: usize = 256 * 1024;

/// The end and the highest timestamp of each range, by its log and its start.
#[derive(Debug, Default)]
pub(crate) struct ScannedTimes(Mutex<BTreeMap<(LogId, u64), (u64, i64)>>);

impl ScannedTimes {
    pub(crate) fn note(&self, log: LogId, offsets: Range<u64>, highest_ms: i64) {
        let mut ranges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if ranges.len() >= RANGES_MAX {
            ranges.clear();
        }
        ranges.insert((log, offsets.start), (offsets.end, highest_ms));
    }

    /// The highest timestamp in the scanned ranges that start within `offsets`.
    pub(crate) fn highest_ms(&self, log: LogId, offsets: Range<u64>) -> Option<i64> {
        let ranges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let later = ranges.range((log, offsets.start)..);
        later.take_while(|(key, _)| **key < (log, offsets.end)).map(|(_, range)| range.1).max()
    }

    /// The first offset from `offset` on that may have a timestamp of at least `least_ms`.
    pub(crate) fn skip(&self, log: LogId, mut offset: u64, least_ms: i64) -> u64 {
        let ranges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((_, &(end, highest_ms))) = ranges.range((log, 0)..=(log, offset)).next_back()
            && end > offset
            && highest_ms < least_ms
        {
            offset = end;
        }
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_adjoining_ranges_with_earlier_timestamps_are_skipped() {
        let scanned = ScannedTimes::default();
        for (offsets, highest_ms) in [(0..10, 5), (10..20, 9), (20..30, 7), (35..40, 1)] {
            scanned.note(LogId(1), offsets, highest_ms);
        }
        let skip = |(log, offset, least_ms)| scanned.skip(LogId(log), offset, least_ms);
        let searches = [(1, 0, 5), (1, 3, 9), (1, 0, 10), (1, 31, 10), (2, 0, 10)];
        assert_eq!(searches.map(skip), [0, 10, 30, 31, 0]);
        let highest = [0..10, 0..40, 15..40, 36..99].map(|of| scanned.highest_ms(LogId(1), of));
        assert_eq!(highest, [Some(5), Some(9), Some(7), None]);
    }
}
