//! Keeps a retention from deleting restored records that the source still had.

use loggos_client::{LogStatus, Retention};

use crate::runs::Run;

/// The records that a restore writes to one log, as a retention measures them.
#[derive(Default)]
pub(super) struct Extent {
    pub newest_ms: u64,
    /// The position and timestamp of the first record.
    oldest: Option<(u64, u64)>,
    bytes: u64,
}

impl Extent {
    pub(super) fn add(&mut self, run: &Run) {
        self.oldest.get_or_insert((run.first, run.timestamp_ms));
        self.newest_ms = self.newest_ms.max(run.timestamp_ms);
        self.bytes += run.block.len() as u64;
    }

    /// The time from which `retention` deletes records of a log that ends at `tail`.
    pub(super) fn expiry_ms(&self, retention: Retention, tail: u64) -> Option<u64> {
        let (first, oldest_ms) = self.oldest?;
        if retention.records.is_some_and(|limit| tail - first > limit)
            || retention.bytes.is_some_and(|limit| self.bytes > limit)
        {
            return Some(0);
        }
        Some(oldest_ms.saturating_add(retention.age_s?.saturating_mul(1000)))
    }
}

/// The retention that keeps every record which either of these two keeps.
pub(super) fn most_generous(one: Retention, other: Retention) -> Retention {
    let higher = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
    Retention {
        age_s: higher(one.age_s, other.age_s),
        bytes: higher(one.bytes, other.bytes),
        records: higher(one.records, other.records),
    }
}

/// Raises a size limit for a log that was saved uncompressed, or before it was cleaned.
///
/// Such a log can be many times larger after a restore, so its limit grows by an upper bound on the
/// difference. A compacted log also needs room for the new records that make its next cleaning due,
/// which are `uncleaned_percent` of its size.
pub(super) fn with_growth(
    source: Retention,
    saved: &LogStatus,
    restored_bytes: u64,
    uncleaned_percent: Option<u8>,
) -> Retention {
    // The size of a trimmed log may include any amount of trimmed records.
    let saved_bytes_min = if saved.first == 0 { saved.bytes } else { 0 };
    let growth @ 1.. = restored_bytes.saturating_sub(saved_bytes_min) else { return source };
    let room = match uncleaned_percent {
        Some(percent @ 0..100) => growth.saturating_mul(100) / u64::from(100 - percent),
        _ => growth,
    };
    let bytes = source.bytes.map(|limit| limit.saturating_add(room).max(restored_bytes));
    Retention { bytes, ..source }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit of a restored log whose source had a limit of 1000 bytes.
    fn raised(first: u64, saved_bytes: u64, restored_bytes: u64, percent: Option<u8>) -> u64 {
        let source = Retention { bytes: Some(1000), ..Retention::default() };
        let saved = LogStatus { first, bytes: saved_bytes, ..LogStatus::default() };
        with_growth(source, &saved, restored_bytes, percent).bytes.unwrap()
    }

    #[test]
    fn a_size_limit_grows_with_its_partition() {
        for (saved, restored, limit) in
            [(400, 8000, 8600), (1100, 1110, 1110), (0, 8000, 9000), (1100, 1100, 1000)]
        {
            assert_eq!(raised(0, saved, restored, None), limit);
        }
    }

    #[test]
    fn a_size_limit_leaves_room_until_the_next_cleaning() {
        for (percent, limit) in [(0, 4000), (50, 7000), (90, 31_000), (100, 4000)] {
            assert_eq!(raised(0, 80, 3080, Some(percent)), limit);
            assert_eq!(raised(0, 80, 80, Some(percent)), 1000);
        }
    }

    #[test]
    fn trimmed_records_do_not_hide_growth() {
        assert_eq!(raised(800, 1800, 1400, None), 2400);
    }
}
