//! The slots that hold a log's local records, once some of them have been relocated.
//!
//! The records form a few *runs*, and within each the slots rise with the positions. A relocation
//! ([`super::relocation`]) takes records from the front of a run. The copies extend the previous
//! run if they can, and otherwise form a new one.
//!
//! A log is usually relocated in *laps*, each from its first local record and in position order. It
//! then has up to three runs:
//!
//! ```text
//!   first               next                  originals            tail
//!     | copies of this lap | copies of the last lap | where they were appended |
//! ```
//!
//! A lap may free nothing until it has copied the whole log, because later records can be in the
//! oldest slots. A full disk has no room for that, so from feature level 8 on, a relocation may
//! take any run. That leaves more runs, which the next complete lap merges again.
//!
//! Guarantee: no record of a run has its newest copy below the run's slot. That holds whichever
//! commands are chosen, in whatever order. Example: a leader proposes the records 0 to 9 in slot 7
//! and 10 to 19 in slot 8, and dies. Its successor fills slot 7 with a no-op. Slot 8 is chosen,
//! is not at the front of a run, and has no effect: the old slots stay.
//!
//! Guarantee: from a run's slot on, no slot has a record that a sweep ([`super::cleaning`]) has
//! removed from the run. So copies never extend a run that is older than the log's latest sweep.
//! The argument `sweep_slot` is the slot in which that sweep began.
//!
//! From a run's slot on, each record also has only one relocated copy, unless the log has reached
//! the limit on runs. The leader sees to that with [`Relocation::begins_run`]. If slots are lost
//! for good, an older copy would otherwise hide the loss, although a scan of the run misses it.

#[cfg(test)]
mod tests;

use std::ops::Range;

use loggos_base::{Position, Slot};

use super::relocation::Relocation;
use super::snapshot::{DecodeError, Decoder, Encoder};

/// The maximum number of runs of copies. A new lap may add one more, so that it can merge them.
const COPIES_MAX: usize = 200;
/// With more runs of copies than this, a log is fragmented.
const UNFRAGMENTED_MAX: usize = 6;
/// The size of [`Runs`] in a snapshot, and of each of its [`Runs::extra`] runs.
pub(super) const ENCODED_SIZE: usize = 40;
pub(super) const EXTRA_SIZE_MAX: usize = 17;

/// A range of a log's retained records in which later positions are never in earlier slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptRun {
    pub first: Position,
    /// The position just past the last record.
    pub end: Position,
    /// A lower bound on the slots of these records' newest copies.
    pub slot: Slot,
    /// Whether the records were never relocated, so later records of the log are in later slots.
    pub is_original: bool,
}

/// The order in which the runs of a log are relocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyOrder {
    /// In laps, which keep the log's records together.
    Positions,
    /// The run in the oldest slot first, so that every copy helps to free a segment.
    Slots,
}

/// The runs of a log. They are numbered in position order, and the originals come last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Runs {
    /// The first local position.
    first: Position,
    /// Where the latest relocation has ended. It is the front of a run, or the tail.
    next: Position,
    /// The end and the lowest slot of each run of copies. None is empty.
    copies: Vec<(Position, Slot)>,
    /// The lowest slot of the records that were never copied. `None` if there are none.
    originals_slot: Option<Slot>,
}

impl Runs {
    /// The state of a log that was never relocated, and has no retained record below `slot`.
    pub(super) fn new(first: Position, slot: Slot) -> Runs {
        Runs { first, next: first, copies: Vec::new(), originals_slot: Some(slot) }
    }

    /// The first position of a run.
    fn front(&self, index: usize) -> Position {
        index.checked_sub(1).map_or(self.first, |previous| self.copies[previous].0)
    }

    /// The first position that has never been copied.
    fn originals(&self) -> Position {
        self.front(self.copies.len())
    }

    /// The number of the run that holds this position.
    fn index_of(&self, position: Position) -> usize {
        self.copies.partition_point(|(end, _)| *end <= position)
    }

    /// The lowest slot of each run.
    fn slots(&self) -> impl Iterator<Item = Slot> {
        self.copies.iter().map(|(_, slot)| *slot).chain(self.originals_slot)
    }

    /// The lowest slot that may hold a local record. `None` if all records are in the tier.
    pub(super) fn first_slot(&self) -> Option<Slot> {
        self.slots().min()
    }

    pub(super) fn get(&self, index: usize, tail: Position) -> Option<KeptRun> {
        let is_original = index == self.copies.len();
        let (end, slot) =
            if is_original { (tail, self.originals_slot?) } else { *self.copies.get(index)? };
        let first = self.front(index);
        (first < end).then_some(KeptRun { first, end, slot, is_original })
    }

    /// Whether copies from the front of a run would extend the previous run.
    fn extends_previous(&self, index: usize, sweep_slot: Slot) -> bool {
        index > 0 && self.copies[index - 1].1 > sweep_slot
    }

    /// Whether the limit on runs permits copies from the front of this run.
    fn may_copy(&self, index: usize, sweep_slot: Slot) -> bool {
        self.copies.len() < COPIES_MAX + usize::from(index == 0)
            || self.extends_previous(index, sweep_slot)
    }

    pub(super) fn may_begin_lap(&self) -> bool {
        self.may_copy(0, Slot::NONE)
    }

    /// The run that follows the latest copies.
    pub(super) fn rest_of_lap(&self, sweep_slot: Slot) -> Option<usize> {
        self.holding(self.next, sweep_slot)
    }

    /// The run that holds this position, if the limit on runs permits copies from it.
    pub(super) fn holding(&self, position: Position, sweep_slot: Slot) -> Option<usize> {
        Some(self.index_of(position)).filter(|index| self.may_copy(*index, sweep_slot))
    }

    /// The run with which a lap gets nearer to this position. A lap that has reached the originals
    /// may leave them out and begin again.
    pub(super) fn lap_towards(&self, position: Position, sweep_slot: Slot) -> Option<usize> {
        let begins_again = position < self.next && self.next == self.originals();
        self.holding(if begins_again { self.first } else { self.next }, sweep_slot)
    }

    /// The run to copy next in order to free the lowest slot.
    pub(super) fn next_to_copy(&self, order: CopyOrder, sweep_slot: Slot) -> usize {
        if order == CopyOrder::Slots
            && let Some((_, oldest)) = self.slots().zip(0..).min()
            && self.may_copy(oldest, sweep_slot)
        {
            return oldest;
        }
        // Below feature level 8, a lap that has copied nothing yet must take the first run.
        let has_begun = self.next > self.first || self.copies.len() > 1;
        let is_second_older = self.slots().nth(1).is_some_and(|slot| slot <= self.copies[0].1);
        usize::from(has_begun && is_second_older && self.extends_previous(1, sweep_slot))
    }

    pub(super) fn is_fragmented(&self) -> bool {
        self.copies.len() > UNFRAGMENTED_MAX
    }

    /// A run that the following ones can be merged into, once it has been copied. Any `choice`
    /// gives one, but never the first run, which is usually the largest.
    pub(super) fn fragment(&self, choice: usize, sweep_slot: Slot) -> Option<usize> {
        let choices = self.is_fragmented().then(|| self.copies.len() - 2)?;
        [1 + choice % choices, 1].into_iter().find(|index| self.may_copy(*index, sweep_slot))
    }

    /// Notes that the record at `position`, the front of a run, is in `slot` or a later one.
    fn raise(&mut self, position: Position, slot: Slot, tail: Position) {
        let index = self.index_of(position);
        match self.copies.get_mut(index) {
            Some((_, lowest)) => *lowest = slot.max(*lowest),
            None => {
                let rest = self.originals_slot.filter(|_| position < tail);
                self.originals_slot = rest.map(|lowest| lowest.max(slot));
            }
        }
    }

    /// Whether the next append must call [`Runs::note_append`].
    pub(super) fn awaits_append(&self) -> bool {
        self.originals_slot.is_none()
    }

    /// Called when records are appended in this slot.
    pub(super) fn note_append(&mut self, slot: Slot) {
        self.originals_slot.get_or_insert(slot);
    }

    /// Forgets the records below `first`.
    pub(super) fn skip_to(&mut self, first: Position) {
        (self.first, self.next) = (self.first.max(first), self.next.max(first));
        self.copies.drain(..self.index_of(first));
    }

    /// Notes that the records below `first` have moved to the tier, and that the record at `first`
    /// is in slot `rest_from` or later.
    pub(super) fn evict(&mut self, (first, tail): (Position, Position), rest_from: Slot) {
        self.skip_to(first);
        self.raise(first, rest_from, tail);
    }

    /// Accepts the copies in `slot` if it is their turn. Otherwise returns `false` and changes
    /// nothing.
    pub(super) fn apply(
        &mut self,
        slot: Slot,
        relocation: &Relocation<'_>,
        tail: Position,
        sweep_slot: Slot,
    ) -> bool {
        // Ignore the records that were trimmed after the command was built.
        let (from, end) = (relocation.first.max(self.first), relocation.end());
        if end < from || end > tail || relocation.rest_from > slot {
            return false;
        }
        let index = self.index_of(from);
        let is_in_turn = if relocation.takes_any_run {
            from == self.front(index)
        } else {
            from == self.next || (from == self.first && self.next == self.originals())
        };
        if !is_in_turn || !self.may_copy(index, sweep_slot) {
            return false;
        }
        let emptied = index..self.index_of(end);
        // An earlier leader's relocation may have copied the same records after this one was built.
        let is_recopied = relocation.takes_any_run
            && index > 0
            && self.copies.get(index).is_some_and(|(_, own)| *own >= self.copies[index - 1].1);
        let begins_run = (relocation.begins_run || is_recopied) && self.copies.len() < COPIES_MAX;
        if !begins_run && self.extends_previous(index, sweep_slot) {
            self.copies.drain(emptied);
            self.copies[index - 1].0 = end;
        } else if from < end {
            self.copies.splice(emptied, [(end, slot)]);
        }
        self.next = end;
        self.raise(end, relocation.rest_from, tail);
        true
    }

    /// The runs of copies other than this lap's and the last lap's. They need feature level 8.
    pub(super) fn extra(&self) -> impl Iterator<Item = &(Position, Slot)> {
        self.copies.iter().rev().skip(1).rev().filter(|(end, _)| *end != self.next)
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        let slot_ending_at = |position| {
            self.copies.iter().find(|(end, _)| *end == position).map_or(0, |(_, slot)| slot.0)
        };
        out.put_u64(self.next.0);
        out.put_u64(self.originals().0);
        out.put_u64(slot_ending_at(self.next));
        out.put_u64(slot_ending_at(self.originals()));
        out.put_u64(self.originals_slot.unwrap_or_default().0);
        if let count @ 1.. = self.extra().count() {
            out.put_u8(count as u8);
        }
        for (end, slot) in self.extra() {
            out.put_u64(end.0);
            out.put_u64(slot.0);
        }
    }

    /// Decodes the output of [`Runs::encode`] for a log with these local records. `applied` is the
    /// state's last applied slot.
    pub(super) fn decode(
        from: &mut Decoder<'_>,
        Range { start: first, end: tail }: Range<Position>,
        applied: Slot,
        has_extra: bool,
    ) -> Result<Runs, DecodeError> {
        let (next, originals) = (Position(from.u64()?), Position(from.u64()?));
        let slots = [from.u64()?, from.u64()?, from.u64()?].map(Slot);
        let [lap_slot, last_lap_slot, originals_slot] = slots;
        let originals_slot = (originals_slot > Slot::NONE).then_some(originals_slot);
        let count = if has_extra { from.u8()? } else { 0 };
        let extra = (0..count).map(|_| Ok((Position(from.u64()?), Slot(from.u64()?))));
        let mut copies: Vec<_> = extra.collect::<Result<_, DecodeError>>()?;
        let is_extra_valid =
            copies.iter().all(|&(end, slot)| first < end && end < originals && slot <= applied);
        copies.extend((first < next).then_some((next, lap_slot)));
        copies.extend((next < originals).then_some((originals, last_lap_slot)));
        copies.sort_unstable();
        let is_possible = is_extra_valid
            && copies.len() <= COPIES_MAX + 1
            && copies.is_sorted_by(|one, later| one.0 < later.0)
            && [first, next, originals, tail].is_sorted()
            && originals_slot.is_some() == (originals < tail)
            && slots.iter().all(|slot| *slot <= applied);
        if !is_possible {
            return Err(DecodeError::Wrong("the relocated records of a log are out of order"));
        }
        Ok(Runs { first, next, copies, originals_slot })
    }
}
