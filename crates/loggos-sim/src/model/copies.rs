//! The model's view of compaction: the slot with the newest copy of every single record.
//!
//! Owned by [`super::Model`]. A relocation takes effect if it continues where the log's previous
//! one ended. It may also restart at the first local record, if no older relocation reaches beyond
//! that end.
//!
//! Property: neither a command nor a state ever says that a kept record is in a later slot than its
//! newest copy. Nodes drop slots based on these claims.

use std::ops::Range;

use loggos_base::{Position, Slot};

use super::batch::Relocate;

/// Where the records of one log are.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The slot of the newest copy, by position.
    newest: Vec<Slot>,
    /// The end position of the latest relocation.
    last_end: Position,
    /// The highest end position of any relocation.
    end_max: Position,
}

impl Copies {
    /// Records up to the `tail` are appended in this slot.
    pub(super) fn append(&mut self, slot: Slot, tail: Position) {
        self.newest.resize(tail.0 as usize, slot);
    }

    /// Applies the relocation in `slot` to a log that retains `kept`. Returns whether it takes
    /// effect.
    ///
    /// # Errors
    /// When `rest_from` is wrong for the record after the copies.
    pub(super) fn relocate(
        &mut self,
        slot: Slot,
        copies: &Relocate<'_>,
        kept: Range<Position>,
    ) -> Result<bool, String> {
        let end = copies.first.plus(copies.records.len() as u64);
        if kept.is_empty() || end < kept.start {
            return Ok(false);
        }
        self.check(end..end.plus(1), copies.rest_from)?;
        let [from, last_end, end_max] =
            [copies.first, self.last_end, self.end_max].map(|at| at.max(kept.start));
        let counts = from == last_end || (from == kept.start && last_end == end_max);
        if counts {
            self.newest[copies.first.0 as usize..end.0 as usize].fill(slot);
            (self.last_end, self.end_max) = (end, end_max.max(end));
        }
        Ok(counts)
    }

    /// A sweep begins again at the first record, wherever the previous relocation has ended.
    pub(super) fn restart(&mut self) {
        self.last_end = Position(0);
    }

    pub(super) fn was_relocated(&self, position: Position) -> bool {
        position < self.end_max
    }

    /// The lowest slot that the records from `first` on need.
    pub(super) fn lowest_slot(&self, first: Position) -> Option<Slot> {
        self.newest[first.0 as usize..].iter().min().copied()
    }

    /// Checks that none of these records, as far as they exist, is only in slots below `from`.
    pub(super) fn check(&self, records: Range<Position>, from: Slot) -> Result<(), String> {
        let slots = self.newest.get(records.start.0 as usize..records.end.0 as usize);
        match slots.unwrap_or_default().iter().find(|slot| **slot < from) {
            Some(slot) => Err(format!("one of {records:?} is in slot {slot}, not from {from} on")),
            None => Ok(()),
        }
    }
}
