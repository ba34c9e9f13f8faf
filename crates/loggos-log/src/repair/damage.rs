//! Damaged entries of applied slots, from the moment they are found until a copy from a peer is in
//! the log. Pure; owned by the `Repairer`.
//!
//! The scrub finds an entry that is corrupt or unreadable. That is not conclusive: an earlier
//! repair may have put the slot in a later entry, or the device error may be transient. The log
//! therefore performs a normal read of the slot, and only its failure proves that no entry holds
//! the value. Then the slot counts as missing, the node fetches it from a peer with its layout
//! (`node/catch_up/backfill.rs`), and appends it at the tail. Lookups find the newest entry first.
//!
//! A damaged index footer loses every slot of its segment in this way. The footer stays as it is,
//! and the next startup rebuilds it.
//!
//! Guarantee: nothing here changes what the log promises. Until the copy is durable, reads of the
//! slot fail, and clients ask another node. A crash at any moment leaves the damaged entry, which
//! the next scrub finds again, and perhaps a copy of it. A checkpoint that covers the slot saves
//! the next startup from replaying it, so the log asks for one.
//!
//! Startup scans a segment without an index footer entry by entry. It skips a damaged entry of a
//! chosen slot, but cannot continue past a header with more than one flipped bit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use loggos_base::{Slot, SlotLayout};

use crate::types::ReadHandle;

/// The read handle reserved for the log's own repair reads.
pub(crate) const REPAIR_HANDLE: ReadHandle = ReadHandle(u64::MAX);

/// The scrub pauses while this many slots wait for a repair.
const REPAIRS_MAX: usize = 4096;

/// The damage that was found since the log was opened.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// Slots with a damaged entry, which must be read to see whether another entry holds them.
    unread: VecDeque<Slot>,
    /// The slot whose check read is in flight.
    reading: Option<Slot>,
    /// Slots whose value no entry holds any more.
    lost: BTreeSet<Slot>,
    /// The lost slots that no peer could supply, with their layouts.
    unavailable: BTreeMap<Slot, Rc<SlotLayout>>,
    /// For each segment with a damaged footer, the slots that have not been copied yet.
    copying: BTreeMap<u64, BTreeSet<Slot>>,
    found: u64,
    found_footers: u64,
    found_copies: u64,
    repaired: u64,
}

impl Repairs {
    /// Whether the repair backlog has room for more damaged slots.
    pub(crate) fn has_room(&self) -> bool {
        self.unread.len() + self.lost.len() < REPAIRS_MAX
    }

    /// Records a damaged entry found by the scrub or a read. `slot` is `None` if the entry was
    /// already replaced or held no value.
    pub(crate) fn note_damaged(&mut self, slot: Option<Slot>) {
        let is_known = |slot: &Slot| {
            self.lost.contains(slot) || self.unread.contains(slot) || self.reading == Some(*slot)
        };
        if slot.as_ref().is_some_and(is_known) {
            return;
        }
        self.found += 1;
        self.unread.extend(slot);
    }

    /// Records a segment's damaged footer, and marks its `slots` as needing a copy from a peer.
    pub(crate) fn note_damaged_footer(&mut self, segment: u64, slots: Vec<Slot>) {
        self.found_footers += 1;
        self.lost.extend(&slots);
        self.copying.insert(segment, slots.into_iter().collect());
    }

    /// Whether slots of this segment wait for a copy because of its footer.
    pub(crate) fn is_copying(&self, segment: u64) -> bool {
        self.copying.contains_key(&segment)
    }

    /// Removes and returns a segment with a damaged footer whose slots have all been copied.
    pub(crate) fn next_copied_segment(&mut self) -> Option<u64> {
        let (&segment, _) = self.copying.iter().find(|(_, slots)| slots.is_empty())?;
        self.copying.remove(&segment);
        Some(segment)
    }

    /// A checkpoint or a copy of the promise is damaged. Its owner repairs it.
    pub(crate) fn note_damaged_copy(&mut self) {
        self.found_copies += 1;
    }

    /// Queues another local read of a lost slot that no peer has, in case the error was transient.
    pub(crate) fn read_again(&mut self, slot: Slot) {
        if self.lost.contains(&slot) && !self.unread.contains(&slot) {
            self.unread.push_back(slot);
        }
    }

    /// The next slot to read, if none is being read.
    pub(crate) fn next_unread(&self) -> Option<Slot> {
        self.unread.front().copied().filter(|_| self.reading.is_none())
    }

    /// Dequeues the next slot to check. `is_started` is false if it needed no read.
    pub(crate) fn begin_reading(&mut self, is_started: bool) {
        let slot = self.unread.pop_front();
        self.reading = slot.filter(|_| is_started);
    }

    /// Records the result of the check read. Returns its slot, and whether that was already marked
    /// as lost.
    pub(crate) fn end_reading(&mut self, is_lost: bool) -> (Slot, bool) {
        let slot = self.reading.take().expect("the log reads one slot at a time");
        let was_lost = if is_lost { !self.lost.insert(slot) } else { self.lost.remove(&slot) };
        self.unavailable.retain(|other, _| is_lost || *other != slot);
        // A successful read may have used the footer that seemed damaged, so its segment must not
        // be superseded.
        self.copying.retain(|_, slots| is_lost || !slots.contains(&slot));
        (slot, was_lost)
    }

    /// The slot was read again because no peer has it, and is still damaged.
    pub(crate) fn note_unavailable(&mut self, slot: Slot, layout: Rc<SlotLayout>) {
        self.unavailable.insert(slot, layout);
    }

    pub(crate) fn unavailable(&self) -> &BTreeMap<Slot, Rc<SlotLayout>> {
        &self.unavailable
    }

    /// Records that a new copy of the slot has been appended.
    pub(crate) fn note_appended(&mut self, slot: Slot) {
        self.unavailable.remove(&slot);
        self.copying.values_mut().for_each(|slots| _ = slots.remove(&slot));
        self.repaired += u64::from(self.lost.remove(&slot));
    }

    /// Abandons the repair of slots before `keep_from`, which hold no retained records.
    pub(crate) fn forget_before(&mut self, keep_from: Slot) {
        if self.lost.first().is_some_and(|slot| *slot < keep_from) {
            self.lost = self.lost.split_off(&keep_from);
            self.unavailable = self.unavailable.split_off(&keep_from);
            self.copying.values_mut().for_each(|slots| *slots = slots.split_off(&keep_from));
        }
    }

    /// Whether the log has lost the slot's value, and needs a copy from a peer.
    pub(crate) fn is_lost(&self, slot: Slot) -> bool {
        self.lost.contains(&slot)
    }

    pub(crate) fn lost(&self) -> &BTreeSet<Slot> {
        &self.lost
    }

    /// The highest slot that waits for a copy; 0 if none does.
    pub(crate) fn last_lost(&self) -> Slot {
        self.lost.last().copied().unwrap_or_default()
    }

    /// How many damaged entries were found.
    pub(crate) fn found(&self) -> u64 {
        self.found
    }

    /// How many damaged index footers were found.
    pub(crate) fn found_footers(&self) -> u64 {
        self.found_footers
    }

    /// How many damaged checkpoints and copies of the promise were found.
    pub(crate) fn found_copies(&self) -> u64 {
        self.found_copies
    }

    /// The number of slots that await a check or a repair.
    pub(crate) fn waiting(&self) -> u64 {
        (self.unread.len() + self.lost.len()) as u64 + u64::from(self.reading.is_some())
    }

    pub(crate) fn repaired(&self) -> u64 {
        self.repaired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_each_damaged_slot_once() {
        let mut repairs = Repairs::default();
        repairs.note_damaged(None);
        repairs.note_damaged(Some(Slot(7)));
        assert_eq!((repairs.next_unread(), repairs.waiting()), (Some(Slot(7)), 1));
        repairs.begin_reading(true);
        assert_eq!((repairs.next_unread(), repairs.waiting()), (None, 1), "it is being read");
        assert_eq!(repairs.end_reading(true), (Slot(7), false));
        assert_eq!((repairs.found(), repairs.waiting(), repairs.last_lost()), (2, 1, Slot(7)));
        // A client hits the same damage, and also an error in slot 3 that proves transient.
        repairs.note_damaged(Some(Slot(7)));
        repairs.note_damaged(Some(Slot(3)));
        repairs.begin_reading(true);
        assert_eq!(repairs.end_reading(false), (Slot(3), false));
        repairs.note_appended(Slot(7));
        repairs.note_appended(Slot(8));
        assert_eq!((repairs.found(), repairs.waiting(), repairs.repaired()), (3, 0, 1));
    }
}
