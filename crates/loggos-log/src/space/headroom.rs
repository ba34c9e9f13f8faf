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
//! those old slots are copied, so a group with compacted logs keeps room for them too. Slots that
//! the member has yet to fetch may use that room, since it could otherwise never finish.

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

/// The size of a log and of the room that it has, in segments.
#[derive(Clone, Copy)]
pub(super) struct SegmentCounts {
    pub(super) used: u64,
    /// How many more fit on the disk, including the spares.
    pub(super) free: u64,
    pub(super) spares: u64,
}

/// The further headroom for segments that are [`out_of_order`].
#[derive(Debug)]
pub(super) struct Reordering {
    /// A recent count of those segments, or 0 without compacted logs.
    pub(super) needed: u64,
    /// Either `needed` or 0, because room for only some of the segments would be useless.
    pub(super) granted: u64,
    /// The spares that the log had when it was opened, which may stem from an earlier grant. Later
    /// spares do not count, or each grant would justify a larger one.
    inherited: u64,
}

impl Reordering {
    pub(super) fn new(spares: u64) -> Reordering {
        Reordering { needed: 0, granted: 0, inherited: spares }
    }

    /// Decides whether to keep the room, in addition to the `base` [`headroom`].
    ///
    /// It is granted if inherited spares cover it, or if it takes at most a third of the disk and
    /// leaves a segment for appends besides the reserve. A grant lasts until more is needed,
    /// however the free space falls. A member that has spent its spares on catching up must stay
    /// full, or it would let appends use up the other members' disks too.
    pub(super) fn update(&mut self, counts: SegmentCounts, base: u64) {
        let SegmentCounts { used, free, spares } = counts;
        let affordable = free.saturating_sub(base + 2).min((used + free) / 3);
        self.inherited = self.inherited.min(spares);
        let is_granted = self.needed <= self.granted.max(self.inherited).max(affordable);
        self.granted = if is_granted { self.needed } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(reordering: &mut Reordering, needed: u64, used: u64, free: u64) -> u64 {
        reordering.needed = needed;
        reordering.update(SegmentCounts { used, free, spares: free }, 3);
        reordering.granted
    }

    #[test]
    fn room_for_reordering_is_kept_only_if_it_is_affordable() {
        let first = |used, free| update(&mut Reordering::new(0), 10, used, free);
        assert_eq!(first(15, 15), 10);
        assert_eq!(first(10, 19), 0, "it is over a third of the disk");
        assert_eq!(first(16, 14), 0, "it would stop the appends");
    }

    #[test]
    fn room_for_reordering_outlasts_the_free_space_and_a_restart() {
        let mut reordering = Reordering::new(0);
        assert_eq!(update(&mut reordering, 10, 15, 15), 10);
        assert_eq!(update(&mut reordering, 10, 28, 2), 10);
        assert_eq!(update(&mut reordering, 4, 28, 2), 4);
        assert_eq!(update(&mut Reordering::new(14), 10, 16, 14), 10);
    }
}
