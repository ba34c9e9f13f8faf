//! How many bytes the existing and the possible segments can still take.
//!
//! This is arithmetic on the local segments only. `room.rs` combines it with the space for
//! checkpoints and with the other members' room, and decides which entries are admitted.

use loggos_base::limits::{BLOCK_SIZE, KIB};

use super::preallocate::SegmentAllocator;
use crate::format::footer::{ROW_SIZE, TRAILER_SIZE};
use crate::layout_bytes_worst;
use crate::shared::Shared;

/// On a full disk, commands that free space are accepted while an entry of this size fits.
pub const RESERVED_ENTRY_BYTES: usize = 16 * KIB;

/// The bytes of a segment that an entry takes, with its part of the index footer.
pub fn entry_cost(entry_size: usize, layout_bytes_max: u32) -> u64 {
    (entry_size + ROW_SIZE) as u64 + u64::from(layout_bytes_max)
}

/// The space that remains in a log whose disk is full or nearly full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoomLeft {
    /// The total size of entries that is guaranteed to fit in the existing segments.
    pub bytes: u64,
    /// The part of `bytes` that is reserved for small entries.
    pub kept_bytes: u64,
    /// Entries of this total, and one more of any size, leave the reserve untouched.
    pub append_bytes: u64,
    /// An estimate that includes the segments for which the disk still has space.
    pub eventual_bytes: u64,
    /// The space available for catching up on slots that were chosen without this replica.
    pub learn_bytes: u64,
}

/// A view of the free space in a log's segments.
#[derive(Clone, Copy)]
pub(crate) struct Capacity<'a> {
    shared: &'a Shared,
    allocator: &'a SegmentAllocator,
}

impl<'a> Capacity<'a> {
    #[inline]
    pub(super) fn new(shared: &'a Shared, allocator: &'a SegmentAllocator) -> Capacity<'a> {
        Capacity { shared, allocator }
    }

    /// How many segments after the active one have all their disk space.
    pub(super) fn whole_spares(self) -> u64 {
        let last = self.allocator.last_secured_segment() - u64::from(self.shared.hole.is_some());
        last.saturating_sub(self.shared.index.active().number)
    }

    /// How many segments after the active one exist, or have space on the disk.
    pub(super) fn possible_spares(self) -> u64 {
        let active = self.shared.index.active().number;
        self.whole_spares().max(self.allocator.last_possible_segment().saturating_sub(active))
    }

    pub(super) fn active_bytes_left(self) -> u64 {
        let (index, active) = (&self.shared.index, self.shared.index.active());
        if active.number > self.allocator.last_secured_segment() {
            return 0;
        }
        let allocated = self.shared.writable_end(active.number).saturating_sub(active.tail);
        let layout_bytes_max = layout_bytes_worst(self.shared.options.entry_bytes_max);
        index.active_bytes_left(layout_bytes_max).min(allocated)
    }

    /// Whether an entry of this size fits the segments that exist.
    pub(crate) fn fits(self, size: usize, layout_bytes_max: u32) -> bool {
        let (index, last) = (&self.shared.index, self.allocator.last_segment());
        let active = index.active();
        if last > active.number && self.shared.hole.is_none() {
            return true;
        }
        let (segment, offset) = if index.active_fits(size, layout_bytes_max) {
            (active.number, active.tail)
        } else {
            (active.number + 1, BLOCK_SIZE as u64)
        };
        segment <= last && offset + size as u64 <= self.shared.writable_end(segment)
    }

    /// Whether the largest entry leaves the reserve and this many spare segments untouched.
    pub(super) fn has_more_than_reserve(self, headroom: u64) -> bool {
        let spares = self.possible_spares().saturating_sub(headroom);
        let size = self.shared.options.entry_bytes_max;
        spares > 1 || (spares == 1 && self.shared.index.active_fits(size, layout_bytes_worst(size)))
    }

    pub(super) fn has_reserve(self) -> bool {
        let size = RESERVED_ENTRY_BYTES.min(self.shared.options.entry_bytes_max);
        !self.allocator.is_full() || self.fits(size, layout_bytes_worst(size))
    }

    /// The remaining space, divided by the uses that it is open to.
    pub(super) fn room_left(self) -> RoomLeft {
        let (options, number) = (&self.shared.options, self.shared.index.active().number);
        let whole = options.segment_bytes - (BLOCK_SIZE + TRAILER_SIZE) as u64;
        let size = options.entry_bytes_max;
        let largest = entry_cost(size, layout_bytes_worst(size));
        // Moving on to a segment wastes less than one entry at the end of the previous one.
        let gain = whole.saturating_sub(largest);
        let (active, spares) = (self.active_bytes_left(), self.whole_spares());
        let next = match self.shared.hole {
            _ if spares > 0 => whole,
            Some(hole) if hole.segment > number => {
                hole.from.saturating_sub(BLOCK_SIZE as u64).min(whole)
            }
            _ => 0,
        };
        let bytes = (active + spares * gain).max(next);
        let segments = self.possible_spares();
        let usable = spares.min(segments.saturating_sub(self.allocator.headroom()));
        let before_reserve = usable.checked_sub(1).map_or(0, |others| active + others * gain);
        RoomLeft {
            bytes,
            kept_bytes: (options.segment_bytes / 16).min(gain),
            append_bytes: before_reserve.saturating_sub(largest),
            eventual_bytes: bytes
                .max(segments.saturating_mul(gain.max(whole / 2)).saturating_add(active)),
            learn_bytes: bytes.saturating_sub(whole / 4 * 3),
        }
    }
}
