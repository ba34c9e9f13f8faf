//! Which applied slots the log holds, and how it gets those that it lacks: the part of [`Log`] that
//! `node/catch_up/snapshots.rs` and `node/catch_up/backfill.rs` use.
//!
//! Guarantee: a slot that a snapshot covers, or whose entry is damaged, counts as missing until its
//! value is appended again with the layout that it had, and then as unrecorded until a restart
//! would find it (`unrecorded.rs`). No repair removes or overwrites an entry.

use std::collections::BTreeMap;
use std::rc::Rc;

use loggos_base::{Ballot, Slot, SlotLayout};

use super::repairer::indexed_layout;
use crate::format::slot_layouts;
use crate::types::{AppendId, Entry, LayoutLookup};
use crate::{ConfirmedSlots, LateSlots, Log};

impl Log {
    /// Marks the slots up to `slot` as applied, once its snapshot is durable and installed. The
    /// slots that were not applied before become missing, except for the `confirmed` ones.
    ///
    /// # Panics
    /// When the slot is applied already.
    pub fn skip_through(&mut self, slot: Slot, confirmed: &ConfirmedSlots) {
        self.missing.add(self.shared.index.applied().next(), slot);
        for held in self.shared.index.skip_through(slot, confirmed) {
            self.missing.remove(held);
        }
        self.reclaimer.note_progress();
    }

    /// The log has given up the slots up to this one, because they had no retained records.
    pub fn removed_through(&self) -> Slot {
        self.promises.log_start().trimmed
    }

    /// Counts the removed slots from `first` on as missing. Call this only at startup, and only if
    /// there is no peer to fetch them from, because the log cannot take them back.
    pub fn count_removed_as_missing(&mut self, first: Slot) {
        if first <= self.removed_through() {
            self.missing.add_oldest(first, self.removed_through());
        }
    }

    /// The end of the contiguous range of applied slots that the log holds from `first`. `None` if
    /// it lacks `first`.
    pub fn held_from(&self, first: Slot) -> Option<Slot> {
        let applied = self.shared.index.applied();
        let missing = self.missing.first_from(first).map_or(applied.next(), |(slot, _)| slot);
        let is_held = first > self.removed_through() && first < missing;
        is_held.then(|| Slot(missing.0 - 1))
    }

    /// The first range of applied slots from `slot` on that the log lacks, because of a snapshot or
    /// damage.
    pub fn missing_from(&self, slot: Slot) -> Option<(Slot, Slot)> {
        self.missing.first_from(slot)
    }

    /// The ballot and layout of an applied slot, if its index is in memory.
    pub fn layout_of(&self, slot: Slot) -> LayoutLookup {
        let is_gone = slot <= self.removed_through() || self.missing.has(slot);
        if is_gone {
            LayoutLookup::Unknown
        } else {
            indexed_layout(slot, &self.shared, &self.reader)
        }
    }

    /// The ballot and layout of a slot whose entry is damaged. This may be the only replica that
    /// knows the slot is chosen, and the ballot lets its peers recognize their accepted value as
    /// the chosen one.
    pub fn layout_of_damaged(&self, slot: Slot) -> LayoutLookup {
        if self.repairer.repairs().is_lost(slot) {
            indexed_layout(slot, &self.shared, &self.reader)
        } else {
            LayoutLookup::Unknown
        }
    }

    /// The slots whose entries are damaged, and have not been repaired.
    pub fn damaged_slots(&self) -> impl Iterator<Item = Slot> {
        self.repairer.repairs().lost().iter().copied()
    }

    /// The damaged slots that no peer could supply, with their layouts.
    pub fn unavailable(&self) -> &BTreeMap<Slot, Rc<SlotLayout>> {
        self.repairer.repairs().unavailable()
    }

    /// Whether the log lacks this applied slot.
    pub fn lacks(&self, slot: Slot) -> bool {
        self.missing.has(slot)
    }

    /// Whether the log lacks this applied slot because a snapshot skipped it, rather than because
    /// of damage.
    pub fn never_held(&self, slot: Slot) -> bool {
        self.lacks(slot) && !self.repairer.repairs().is_lost(slot)
    }

    /// How many applied slots the log lacks from `slot` on.
    pub fn missing_count_from(&self, slot: Slot) -> u64 {
        self.missing.count_from(slot)
    }

    /// The slots that the log holds, and that a restart might not find until both checkpoints
    /// have been written again.
    pub fn unrecorded(&self) -> LateSlots {
        self.checkpointer.unrecorded.count()
    }

    /// Adds to the index the missing slots whose entries were written after the checkpoint, and
    /// returns their number. Call this once, right after [`Log::open_from`].
    ///
    /// `chosen` gives the layout of a slot, and a ballot at or above which every accepted value is
    /// the chosen one.
    pub fn locate_missing(
        &mut self,
        chosen: impl Fn(Slot) -> Option<(Ballot, Rc<SlotLayout>)>,
    ) -> u64 {
        let mut located = 0;
        // The newest first: an older entry of the same slot may be damaged.
        for entry in std::mem::take(&mut self.unlocated).into_iter().rev() {
            if let Some((ballot, layout)) = chosen(entry.slot)
                && (entry.is_chosen || entry.ballot >= ballot)
                && self.missing.has(entry.slot)
                && self.shared.index.locate(entry, layout)
            {
                self.missing.remove(entry.slot);
                located += 1;
            }
        }
        located
    }

    /// Appends the chosen value of a slot that the log lacks ([`Log::missing_from`]), with the
    /// layout that other replicas have recorded for it.
    ///
    /// # Errors
    /// The slot is not missing, or the layout is impossible. Nothing is appended then.
    pub fn append_missing(
        &mut self,
        entry: Entry<'_>,
        layout: Rc<SlotLayout>,
    ) -> Result<AppendId, String> {
        let (size, reserved) = (entry.batch.entry_size(), entry.layout_bytes_max);
        slot_layouts::fits(&layout, reserved)?;
        if size > self.shared.options.huge_entry_bytes_max() || !self.missing.remove(entry.slot) {
            return Err(format!("an entry of {size} bytes for slot {} is not wanted", entry.slot));
        }
        let location = self.next_location(size, reserved);
        if self.repairer.repairs().is_lost(entry.slot) {
            self.checkpointer.unrecorded.note_repaired();
        } else {
            self.checkpointer.unrecorded.note_fetched();
        }
        self.repairer.repairs_mut().note_appended(entry.slot);
        let value_size = entry.batch.value_size() as u32;
        let index = &mut self.shared.index;
        index.push_late(entry.slot, entry.ballot, value_size, reserved, layout);
        Ok(self.writer.append(entry, location))
    }

    /// Reports that no peer has this missing slot. If it was lost to damage, the log tries to read
    /// it again.
    pub fn note_unavailable(&mut self, slot: Slot) {
        self.repairer.repairs_mut().read_again(slot);
    }
}
