//! Which applied slots the log holds, and how it gets those that it lacks: the part of [`Log`] that
//! `node/snapshots.rs` and `node/backfill.rs` use.
//!
//! Guarantee: a slot that a snapshot covers, or whose entry is damaged, counts as missing until its
//! value is appended again with the layout that it had.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::index::Lookup;
use super::types::{AppendId, Entry, LayoutLookup};
use super::{ConfirmedSlots, Log, slot_layouts};
use crate::base::{Slot, SlotLayout};

impl Log {
    /// The snapshot of this slot is durable, and the caller has its state: the slots up to there
    /// count as applied. The log lacks those that were not, but for the `confirmed` ones.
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

    /// The log holds every applied slot from `first` up to the returned one. `None`: it lacks
    /// `first`.
    pub fn held_from(&self, first: Slot) -> Option<Slot> {
        let applied = self.shared.index.applied();
        let missing = self.missing.first_from(first).map_or(applied.next(), |(slot, _)| slot);
        let is_held = first > self.promises.log_start().trimmed && first < missing;
        is_held.then(|| Slot(missing.0 - 1))
    }

    /// The first applied slots from `slot` on that the log lacks: since a snapshot covers them, or
    /// their entries are damaged.
    pub fn missing_from(&self, slot: Slot) -> Option<(Slot, Slot)> {
        self.missing.first_from(slot)
    }

    /// At which ballot the log holds an applied slot, and where its records are, as far as that is
    /// in memory.
    pub(crate) fn layout_of(&self, slot: Slot) -> LayoutLookup {
        let is_gone = slot <= self.promises.log_start().trimmed || self.missing.has(slot);
        if is_gone { LayoutLookup::Unknown } else { self.indexed_layout(slot) }
    }

    /// As [`Log::layout_of`], also where the entry is damaged.
    pub(super) fn indexed_layout(&self, slot: Slot) -> LayoutLookup {
        let footers = self.reader.footers();
        match self.shared.index.find_slot(slot, u64::MAX, u64::MAX, footers) {
            Lookup::NeedsFooter(_) => LayoutLookup::OnDisk,
            Lookup::Found(found) => match found.entry.layout() {
                Some(layout) => LayoutLookup::Known(found.entry.ballot, layout),
                None => LayoutLookup::Unknown,
            },
            Lookup::NotDurable | Lookup::Missing => LayoutLookup::Unknown,
        }
    }

    /// What the index says of a slot whose entry is damaged. This may be the only replica that
    /// knows the slot as chosen: by that ballot, its peers see that they have accepted the value.
    pub(crate) fn layout_of_damaged(&self, slot: Slot) -> LayoutLookup {
        if self.repairs.is_lost(slot) { self.indexed_layout(slot) } else { LayoutLookup::Unknown }
    }

    /// The damaged slots that no peer has sent although they were asked, with the positions of
    /// their records.
    pub(crate) fn unavailable(&self) -> &BTreeMap<Slot, Rc<SlotLayout>> {
        self.repairs.unavailable()
    }

    /// Whether it lacks this applied slot.
    pub(crate) fn lacks(&self, slot: Slot) -> bool {
        self.missing.has(slot)
    }

    /// How many such slots there are.
    pub fn missing_count_from(&self, slot: Slot) -> u64 {
        self.missing.count_from(slot)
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
        if size > self.shared.options.entry_bytes_max || !self.missing.remove(entry.slot) {
            return Err(format!("an entry of {size} bytes for slot {} is not wanted", entry.slot));
        }
        let location = self.next_location(size, reserved);
        self.repairs.note_appended(entry.slot);
        let value_size = entry.batch.value_size() as u32;
        let index = &mut self.shared.index;
        index.push_late(entry.slot, entry.ballot, value_size, reserved, layout);
        Ok(self.writer.append(entry, location))
    }
}
