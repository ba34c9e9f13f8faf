//! How many spare segments appends must leave to the copies of compaction on a full disk.
//!
//! One is for the oldest segment, which may be entirely live. More are needed because copies may
//! take a little more space than they free, and that adds up over a long stretch of live segments.
//!
//! The copies of compaction by key can be much larger than their originals, because they may be
//! compressed less well. So it leaves a whole segment to segment compaction, which can then still
//! free the disk after a trim. A group with compacted logs keeps one more segment for that.
//!
//! A member that has caught up holds old slots *behind* newer ones. It frees nothing until all of
//! those old slots are copied, so a group with compacted logs keeps room for them too.

use loggos_base::Slot;

use crate::index::segment::Segment;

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
    // Copies add up to two segments to such a log. They must not raise the limit that they count
    // against, because no room was kept for the higher one.
    segment_bytes / 4 * if extra_headroom(used.saturating_sub(2)) > 0 { 7 } else { 3 }
}

/// Counts the segments that must be copied before an earlier segment, which has a newer slot, can
/// be removed. No slot below `keep_from` has retained records.
pub(super) fn out_of_order<'a>(
    segments: impl IntoIterator<Item = &'a Segment>,
    keep_from: Slot,
) -> u64 {
    let (mut count, mut newest) = (0, Slot::NONE);
    for (low, high) in segments.into_iter().filter_map(|segment| segment.slots) {
        count += u64::from((keep_from..newest).contains(&low));
        newest = newest.max(high);
    }
    count
}

/// The further headroom for `out_of_order` segments, on a disk with `used` and `free` segments.
/// `base` is the [`headroom`], and `kept` is the previous result, or the number of allocated spare
/// segments if that is higher.
///
/// Room for only some of them would be useless. It is first kept if it takes at most a third of the
/// disk, and leaves a segment for appends besides the reserve. It then stays, however the free
/// space falls: a member that has spent its spares on catching up must stay full, or it would let
/// appends use up the other members' disks too.
pub(super) fn reordering_headroom(
    out_of_order: u64,
    kept: u64,
    used: u64,
    free: u64,
    base: u64,
) -> u64 {
    let affordable = free.saturating_sub(base + 2).min((used + free) / 3);
    if out_of_order <= kept.max(affordable) { out_of_order } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_for_reordering_is_kept_only_if_it_is_affordable() {
        assert_eq!(reordering_headroom(10, 0, 15, 15, 3), 10);
        assert_eq!(reordering_headroom(10, 0, 10, 19, 3), 0, "it is over a third of the disk");
        assert_eq!(reordering_headroom(10, 0, 16, 14, 3), 0, "it would stop the appends");
    }

    #[test]
    fn room_for_reordering_outlasts_the_free_space() {
        assert_eq!(reordering_headroom(10, 10, 28, 2, 3), 10);
        assert_eq!(reordering_headroom(4, 10, 28, 2, 3), 4);
    }
}
