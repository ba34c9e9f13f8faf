//! How many spare segments appends must leave to the copies of compaction on a full disk.
//!
//! One is for the oldest segment, which may be entirely live. More are needed because copies may
//! take a little more space than they free, and that adds up over a long stretch of live segments.
//!
//! The copies of compaction by key can be much larger than their originals, because they may be
//! compressed less well. So it leaves a whole segment to segment compaction, which can then still
//! free the disk after a trim. A group with compacted logs keeps one more segment for that.

/// A log with fewer segments is never compacted to free space, so it keeps no headroom.
pub(super) const LONG_LOG_SEGMENTS: usize = 6;

/// The headroom of a log that has `used` segments.
pub(super) fn headroom(used: usize, has_compacted_logs: bool) -> u64 {
    if used < LONG_LOG_SEGMENTS {
        return 0;
    }
    let extra = extra_headroom(used);
    1 + extra + u64::from(has_compacted_logs && extra > 0)
}

/// The part of the headroom that makes up for copies which take more space than they free.
pub(super) fn extra_headroom(used: usize) -> u64 {
    (used as u64 + 24) / 32
}

/// The room that compaction by key must leave in a log of `used` segments. It includes the half
/// segment that only trims may use. A log without extra headroom cannot spare a whole segment.
pub(super) fn bytes_left_by_cleaning(used: usize, segment_bytes: u64) -> u64 {
    segment_bytes / 4 * if extra_headroom(used) > 0 { 7 } else { 3 }
}
