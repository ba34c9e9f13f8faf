//! How much more the log can take: the part of [`Log`] that admission relies on.
//!
//! On a full disk, the last segment is the *reserve*. It is spent in this order, so that a trim
//! always finds room:
//!
//! | up to | may be used by |
//! |---|---|
//! | a quarter | slots that were chosen without this replica |
//! | half | copies of segment compaction |
//! | all but a sixteenth | large values that were already proposed |
//! | all of it | small values, such as trims |
//!
//! Before the reserve, a longer log has whole segments of *headroom* for copies (`headroom.rs`).
//!
//! Sizes are in the bytes of [`entry_cost`].

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::sectors::entry_size;

use super::capacity::{Capacity, RoomLeft, entry_cost};
use super::headroom::{LONG_LOG_SEGMENTS, bytes_left_by_cleaning, extra_headroom, headroom};
use crate::{Log, layout_bytes_worst};

/// The kinds of entry that a log has room for. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoomLevel {
    Nothing,
    /// Small commands that free space.
    Trims,
    /// The copies of segment compaction.
    Copies,
    #[default]
    Appends,
}

/// The disk space available across the group, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupRoom {
    /// The highest level that an accept quorum has.
    pub quorum: RoomLevel,
    pub has_full_member: bool,
    /// A huge append does not fit, although ordinary ones may.
    pub refuses_huge: bool,
    /// Whether the full members of an accept quorum still have room for compaction by key.
    pub has_cleaning_room: bool,
}

impl Log {
    #[inline]
    pub(crate) fn capacity(&self) -> Capacity<'_> {
        Capacity::new(&self.shared, &self.allocator)
    }

    /// Whether the largest entry would fit. False when the disk is full and only the reserve is
    /// left, or no space is left for checkpoints; true again when there is room.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.has_room_beyond(self.allocator.headroom())
    }

    #[inline]
    fn has_room_beyond(&self, headroom: u64) -> bool {
        let is_ample = !self.allocator.is_full() && headroom == 0;
        (is_ample || self.capacity().has_more_than_reserve(headroom))
            && !self.reserve.is_insufficient()
    }

    /// Whether both this log and an accept quorum have room for appends.
    #[inline]
    pub fn admits_appends(&self) -> bool {
        self.quorum_has_room() && self.has_room()
    }

    /// Whether an accept quorum has room for appends, with or without this log.
    #[inline]
    pub fn quorum_has_room(&self) -> bool {
        self.group_room.quorum == RoomLevel::Appends
    }

    /// Whether a small entry would fit here and on an accept quorum, even if the disks are full.
    pub fn has_reserve(&self) -> bool {
        self.group_room.quorum >= RoomLevel::Trims && self.capacity().has_reserve()
    }

    /// Whether relocated records may be appended here and on an accept quorum. They may use a part
    /// of the reserve, because one old record must not keep a disk full.
    pub fn has_room_for_copies(&self) -> bool {
        self.group_room.quorum >= RoomLevel::Copies && self.has_own_room_for_copies()
    }

    fn has_own_room_for_copies(&self) -> bool {
        if self.has_room() || self.capacity().whole_spares() > 0 {
            return true;
        }
        let options = &self.shared.options;
        let is_half_free = self.capacity().active_bytes_left() * 2 > options.segment_bytes;
        let fits = |left: RoomLeft| left.bytes >= left.kept_bytes + options.entry_bytes_max as u64;
        (is_half_free || self.shared.hole.is_some()) && self.room_left().is_none_or(fits)
    }

    /// Whether compaction by key may write, here and on an accept quorum. It stops before segment
    /// compaction does, so that a trim can still free the disk.
    pub fn has_cleaning_room(&self) -> bool {
        (self.group_room.quorum == RoomLevel::Appends || self.group_room.has_cleaning_room)
            && (self.has_room() || self.has_own_cleaning_room())
    }

    /// Whether the existing segments have room for compaction by key.
    pub fn has_own_cleaning_room(&self) -> bool {
        let (index, options) = (&self.shared.index, &self.shared.options);
        self.capacity().active_bytes_left() + self.spare_bytes()
            > bytes_left_by_cleaning(index.segments().len(), options.segment_bytes)
    }

    /// Whether the group is full, and this member cannot help to clean it before its out-of-order
    /// segments are copied. The leader cannot tell how much space that takes.
    pub fn lacks_room_to_reorder(&self) -> bool {
        self.allocator.reordering.needed > 0
            && self.group_room.quorum < RoomLevel::Appends
            && !self.has_room()
            && !self.has_own_cleaning_room()
    }

    /// Reports whether the group has logs that are or were compacted by key.
    #[inline]
    pub fn set_has_compacted_logs(&mut self, has_compacted_logs: bool) {
        self.allocator.has_compacted_logs = has_compacted_logs;
    }

    /// The part of a full disk's headroom that is not needed to copy whole segments.
    pub fn extra_headroom_bytes(&self) -> u64 {
        extra_headroom(self.shared.index.segments().len()) * self.shared.options.segment_bytes
    }

    /// How much space a full disk needs to have its headroom and its reserve again, if both are
    /// used up. A short log must first grow long enough to keep any headroom.
    pub fn bytes_to_restore_headroom(&self) -> u64 {
        let used = self.shared.index.segments().len();
        let growth = LONG_LOG_SEGMENTS.saturating_sub(used);
        let spares = headroom(used + growth, true) + self.allocator.reordering.needed;
        (growth as u64 + spares + 1) * self.shared.options.segment_bytes
    }

    /// Whether the segments are large enough for huge entries.
    pub fn takes_huge_entries(&self) -> bool {
        self.shared.options.huge_value_bytes_max().is_some()
    }

    /// Whether this log also has room for a copy of this size, which may be huge.
    pub fn has_room_for_copy(&self, value_bytes: usize) -> bool {
        let size = entry_size(value_bytes);
        let cost = entry_cost(size, layout_bytes_worst(BLOCK_SIZE));
        size <= self.shared.options.entry_bytes_max
            || self.room_left().is_none_or(|left| left.bytes >= left.kept_bytes + cost)
    }

    /// What this log has room for, regardless of the other members.
    pub fn room_level(&self) -> RoomLevel {
        if self.has_room() {
            RoomLevel::Appends
        } else if self.has_own_room_for_copies() {
            RoomLevel::Copies
        } else if self.capacity().has_reserve() {
            RoomLevel::Trims
        } else {
            RoomLevel::Nothing
        }
    }

    /// Whether any member's disk is full, so that work which frees space should not wait.
    pub fn is_space_short(&self) -> bool {
        self.group_room.has_full_member || self.group_room.refuses_huge || !self.has_room()
    }

    /// Whether any appends are being refused for lack of space.
    pub fn refuses_appends(&self) -> bool {
        self.group_room.refuses_huge || !self.admits_appends()
    }

    /// Reports the room of the group's members.
    pub fn set_group_room(&mut self, room: GroupRoom) {
        self.group_room = room;
    }

    /// Whether entries must be limited to the segments that exist. An entry that waits for a
    /// segment holds up every checkpoint, and so prevents the log from freeing one.
    #[inline]
    pub fn is_nearly_full(&self) -> bool {
        self.allocator.is_nearly_full() || self.reserve.is_short()
    }

    /// The remaining space. `None` unless the disk is nearly full.
    pub fn room_left(&self) -> Option<RoomLeft> {
        self.is_nearly_full().then(|| self.capacity().room_left())
    }

    /// Whether an entry of any size can be appended without touching the reserve of a full disk,
    /// and without waiting for a segment that may never exist.
    pub fn takes_any_entry(&self) -> bool {
        self.has_room() && self.fits_largest_entry()
    }

    /// Like [`Log::takes_any_entry`], for a slot that is missing from the log. It may use the
    /// spare segments that are kept for reordering.
    pub fn takes_missing_entry(&self) -> bool {
        let base = self.allocator.headroom().saturating_sub(self.allocator.reordering.granted);
        self.has_room_beyond(base) && self.fits_largest_entry()
    }

    fn fits_largest_entry(&self) -> bool {
        let size = self.shared.options.entry_bytes_max;
        let largest = entry_cost(size, layout_bytes_worst(size));
        self.room_left().is_none_or(|left| left.bytes >= largest)
    }

    /// The bytes of all entries that were appended since the log was opened.
    pub fn appended_bytes(&self) -> u64 {
        self.writer.appended_bytes()
    }

    /// Whether the group depends on this log's reserve, which is running out.
    #[inline]
    pub(crate) fn needs_last_blocks(&self) -> bool {
        let is_low = |left: RoomLeft| left.bytes < self.shared.options.segment_bytes / 4;
        self.group_room.quorum < RoomLevel::Appends
            && (self.room_left().is_some_and(is_low) || !self.capacity().has_reserve())
    }

    /// The size of the empty segments, which the file system does not count as free.
    pub fn spare_bytes(&self) -> u64 {
        self.capacity().whole_spares() * self.shared.options.segment_bytes
    }
}
