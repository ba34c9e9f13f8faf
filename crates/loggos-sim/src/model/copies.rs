//! The model's view of compaction: the slot with the newest copy of every single record.
//!
//! Owned by [`super::Model`]. A relocation takes effect if it continues where the log's previous
//! one ended. It may also restart at the first local record, if no older relocation reaches beyond
//! that end. From feature level 8 on, it may instead begin at the front of any run of records.
//!
//! Property: neither a command nor a state ever says that a kept record is in a later slot than its
//! newest copy. Nodes drop slots based on these claims.

use std::collections::BTreeMap;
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
    /// The end of each run of copies, and whether the run is newer than the latest sweep's start.
    ends: BTreeMap<Position, bool>,
    /// The slot in which the latest sweep began.
    sweep_slot: Slot,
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
    /// When `rest_from` is wrong for the record after the copies, or they extend the wrong run.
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
            [copies.first, self.last_end, self.end_max()].map(|at| at.max(kept.start));
        let counts = if copies.takes_any_run {
            from == kept.start || self.ends.contains_key(&from)
        } else {
            from == last_end || (from == kept.start && last_end == end_max)
        };
        if counts && from < end {
            let extends = from > kept.start && !copies.begins_run && self.ends[&from];
            let extends = extends && !(copies.takes_any_run && self.is_recopied(from, kept.start));
            if extends {
                self.check_extension(from..end.min(end_max), kept.start)?;
            }
            self.newest[from.0 as usize..end.0 as usize].fill(slot);
            self.ends.retain(|at, _| *at < from || *at > end || (*at == from && !extends));
            self.ends.insert(end, true);
        }
        if counts {
            self.last_end = end;
        }
        Ok(counts)
    }

    fn slot_of_run_ending_at(&self, end: Position, first: Position) -> Slot {
        let front = self.ends.range(..end).next_back().map_or(first, |(end, _)| *end);
        self.newest[front.max(first).0 as usize]
    }

    /// Whether the record at the front of a run has a copy that is as new as the previous run.
    fn is_recopied(&self, front: Position, first: Position) -> bool {
        self.was_relocated(front)
            && self.newest[front.0 as usize] >= self.slot_of_run_ending_at(front, first)
    }

    /// Checks that the earlier copies of these records are older than the run that they extend.
    fn check_extension(&self, records: Range<Position>, first: Position) -> Result<(), String> {
        let run_slot = self.slot_of_run_ending_at(records.start, first);
        if (records.start.0..records.end.0).any(|at| self.newest[at as usize] >= run_slot) {
            return Err(format!("one of {records:?} has two copies from slot {run_slot} on"));
        }
        Ok(())
    }

    pub(super) fn begin_sweep(&mut self, slot: Slot) {
        self.sweep_slot = slot;
        self.ends.values_mut().for_each(|is_new| *is_new = false);
    }

    /// Whether all of these records have been copied since the latest sweep began.
    pub(super) fn is_swept(&self, records: Range<Position>) -> bool {
        (records.start.0..records.end.0).all(|at| self.newest[at as usize] > self.sweep_slot)
    }

    /// The highest end position of any relocation.
    fn end_max(&self) -> Position {
        self.ends.keys().next_back().copied().unwrap_or_default()
    }

    pub(super) fn was_relocated(&self, position: Position) -> bool {
        position < self.end_max()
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
