//! Which applied slots the log holds, and how it gets those that it lacks or finds damaged: the
//! part of [`Log`] that `node/catch_up/snapshots.rs`, `node/catch_up/backfill.rs` and the scrubs
//! use.
//!
//! | damaged | repair |
//! |---|---|
//! | an entry | its slot comes from a peer, and is appended again |
//! | an index footer | so do all slots of its segment; then lookups pass the segment over |
//! | a segment's header, a copy of the promise, a checkpoint | written again, from memory |
//!
//! Guarantee: a slot that a snapshot covers, or whose entry is damaged, counts as missing until its
//! value is appended again with the layout that it had, and then as unrecorded until a restart
//! would find it (`unrecorded.rs`). No repair removes or overwrites an entry.

use std::collections::BTreeMap;
use std::rc::Rc;

use loggos_base::{Ballot, Instant, Slot, SlotLayout};
use loggos_io::{Disk, DiskEvent};
use tracing::{error, warn};

use super::copy_scrub::StoredCopy;
use super::corruption_flag;
use super::damage::REPAIR_HANDLE;
use super::scrub::{Finding, ScrubError};
use crate::error::{LogFailure, ReadError};
use crate::format::slot_layouts;
use crate::index::segment::FooterState;
use crate::index::table::Lookup;
use crate::read::pending::ReadTarget;
use crate::read::reads::{FailedRead, NotStored};
use crate::shared::Shared;
use crate::types::{AppendId, Entry, LayoutLookup, LogEvent};
use crate::{ConfirmedSlots, LateSlots, Log};

impl Log {
    // ---- held and missing slots -------------------------------------------------------------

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

    /// The end of the contiguous range of applied slots that the log holds from `first`. `None` if
    /// it lacks `first`.
    pub fn held_from(&self, first: Slot) -> Option<Slot> {
        let applied = self.shared.index.applied();
        let missing = self.missing.first_from(first).map_or(applied.next(), |(slot, _)| slot);
        let is_held = first > self.promises.log_start().trimmed && first < missing;
        is_held.then(|| Slot(missing.0 - 1))
    }

    /// The first range of applied slots from `slot` on that the log lacks, because of a snapshot or
    /// damage.
    pub fn missing_from(&self, slot: Slot) -> Option<(Slot, Slot)> {
        self.missing.first_from(slot)
    }

    /// The ballot and layout of an applied slot, if its index is in memory.
    pub fn layout_of(&self, slot: Slot) -> LayoutLookup {
        let is_gone = slot <= self.promises.log_start().trimmed || self.missing.has(slot);
        if is_gone { LayoutLookup::Unknown } else { self.indexed_layout(slot) }
    }

    /// Like [`Log::layout_of`], but also for a slot whose entry is damaged.
    pub(crate) fn indexed_layout(&self, slot: Slot) -> LayoutLookup {
        let footers = self.reader.footers();
        match self.shared.index.find_slot(slot, u64::MAX, u64::MAX, footers) {
            Lookup::NeedsFooter(_) | Lookup::NeedsPage(_) => LayoutLookup::OnDisk,
            Lookup::Found(found) => match found.entry.layout() {
                Some(layout) => LayoutLookup::Known(found.entry.ballot, layout),
                None => LayoutLookup::Unknown,
            },
            Lookup::NotDurable | Lookup::Missing => LayoutLookup::Unknown,
        }
    }

    /// The ballot and layout of a slot whose entry is damaged. This may be the only replica that
    /// knows the slot is chosen, and the ballot lets its peers recognize their accepted value as
    /// the chosen one.
    pub fn layout_of_damaged(&self, slot: Slot) -> LayoutLookup {
        if self.repairs.is_lost(slot) { self.indexed_layout(slot) } else { LayoutLookup::Unknown }
    }

    /// The damaged slots that no peer could supply, with their layouts.
    pub fn unavailable(&self) -> &BTreeMap<Slot, Rc<SlotLayout>> {
        self.repairs.unavailable()
    }

    /// Whether the log lacks this applied slot.
    pub fn lacks(&self, slot: Slot) -> bool {
        self.missing.has(slot)
    }

    /// Whether the log lacks this applied slot because a snapshot skipped it, rather than because
    /// of damage.
    pub fn never_held(&self, slot: Slot) -> bool {
        self.lacks(slot) && !self.repairs.is_lost(slot)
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
        if self.repairs.is_lost(entry.slot) {
            self.checkpointer.unrecorded.note_repaired();
        } else {
            self.checkpointer.unrecorded.note_fetched();
        }
        self.repairs.note_appended(entry.slot);
        let value_size = entry.batch.value_size() as u32;
        let index = &mut self.shared.index;
        index.push_late(entry.slot, entry.ballot, value_size, reserved, layout);
        Ok(self.writer.append(entry, location))
    }

    // ---- findings ---------------------------------------------------------------------------

    /// Handles a completion of the scrub of segments.
    ///
    /// # Errors
    /// A segment cannot be read, and no peer can help.
    pub(crate) fn on_scrub_step<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        disk: &mut D,
        out: &mut Vec<LogEvent>,
    ) -> Result<(), LogFailure> {
        let may_repair = self.shared.options.has_peers;
        let (shared, reader) = (&mut self.shared, &mut self.reader);
        let scrubbed = self.scrubber.on_completion(now, event, may_repair, shared, reader, disk);
        for finding in self.scrubber.take_findings() {
            match finding {
                Finding::Entry { slot, damage } => {
                    warn!(%damage, "found a damaged entry");
                    self.repairs.note_damaged(slot);
                }
                Finding::Footer { segment, slots } => self.repair_footer(segment, slots),
            }
        }
        scrubbed.or_else(|error| self.on_scrub_error(error, disk, out))
    }

    /// Handles a completion of the scrub of the promise and the checkpoints.
    pub(crate) fn on_copy_step<D: Disk>(&mut self, event: DiskEvent, disk: &mut D) {
        let Some((copy, why)) = self.copy_scrubber.on_completion(event, &self.promises, disk)
        else {
            return;
        };
        let file = self.shared.path(copy.file());
        warn!(file, why, "one of two copies is damaged, and is written again");
        self.repairs.note_damaged_copy();
        match copy {
            StoredCopy::Promise(index) => self.promises.note_damaged(index),
            StoredCopy::Checkpoint(index) => self.checkpointer.note_damaged(index),
        }
    }

    /// Stops the log after a fatal scrub error. First writes the corruption flag, so that the next
    /// startup verifies everything. The write blocks, so no more work is done on the damaged log.
    fn on_scrub_error<D: Disk>(
        &mut self,
        error: ScrubError,
        disk: &mut D,
        out: &mut Vec<LogEvent>,
    ) -> Result<(), LogFailure> {
        let what = match &error {
            ScrubError::Damaged(damage) => damage.to_string(),
            ScrubError::Unreadable(failure) => failure.what.clone(),
        };
        let Shared { folder, options, durable, .. } = &self.shared;
        if let Err(error) = corruption_flag::write(disk, folder, options, &what, *durable) {
            error!(
                folder,
                %error,
                "cannot write the corruption flag: start the node with --verify-at-start, or it \
                 serves over the damage until the scrub finds it again"
            );
        }
        match error {
            ScrubError::Damaged(damage) => {
                self.failure = Some(LogFailure { what: format!("damaged: {damage}") });
                out.push(LogEvent::Damaged(damage));
                Ok(())
            }
            ScrubError::Unreadable(failure) => Err(failure),
        }
    }

    // ---- repairs ----------------------------------------------------------------------------

    /// Advances the pending repairs. Call this in each turn.
    pub(crate) fn advance_repairs<D: Disk>(&mut self, disk: &mut D) {
        while let Some(number) = self.repairs.next_copied_segment() {
            self.shared.index.supersede(number);
        }
        self.read_damaged(disk);
    }

    /// Marks the `slots` of a segment with a damaged footer as missing. Their record positions were
    /// only in the footer, so they must all be fetched from peers again.
    fn repair_footer(&mut self, number: u64, mut slots: Vec<Slot>) {
        let (index, trimmed) = (&self.shared.index, self.promises.log_start().trimmed);
        if self.repairs.is_copying(number) || index.segment(number).is_some_and(|s| s.superseded) {
            return;
        }
        let needs_footer = |slot: Slot| index.dense(slot).is_none();
        slots.retain(|slot| trimmed < *slot && *slot <= index.applied() && needs_footer(*slot));
        let (segment, count) = (self.shared.segment_path(number), slots.len());
        warn!(segment, slots = count, "asking peers for the slots of a damaged index footer");
        slots.iter().for_each(|slot| _ = self.missing.insert(*slot));
        self.repairs.note_damaged_footer(number, slots);
    }

    /// Called after an attempt to load this segment's footer. If it failed, the scrub verifies the
    /// segment next.
    pub(crate) fn on_footer_read(&mut self, number: u64) {
        let has_failed = self.reader.footers().peek(number).is_none();
        self.shared.index.summaries.has_damaged_footer |= has_failed;
        if has_failed && self.shared.options.has_peers && !self.repairs.is_copying(number) {
            self.scrubber.verify_soon(number);
        }
    }

    /// Reads the next slot that has a damaged entry, to see whether the slot is really lost.
    fn read_damaged<D: Disk>(&mut self, disk: &mut D) {
        // A slot that the replay has not reached is learnt again first.
        let applied = self.shared.index.applied();
        let Some(slot) = self.repairs.next_unread().filter(|slot| *slot <= applied) else { return };
        let target = ReadTarget::Slot(slot);
        match self.reader.start(REPAIR_HANDLE, target, &mut self.shared, disk) {
            Ok(()) => self.repairs.begin_reading(true),
            Err(NotStored::Missing) => self.repairs.begin_reading(false),
            // The next turn tries again.
            Err(NotStored::Busy | NotStored::NotDurable) => {}
        }
    }

    /// Whether the scrub may continue. It pauses while too many repairs are pending.
    pub(crate) fn may_scrub(&self) -> bool {
        !self.shared.options.has_peers || self.repairs.has_room()
    }

    /// Handles the result of a repair read, if `out` has one, and removes it so that the caller
    /// never sees it.
    pub(crate) fn end_reading_damaged(&mut self, out: &mut Vec<LogEvent>) {
        let is_own =
            |event: &LogEvent| matches!(event, LogEvent::Read { handle: REPAIR_HANDLE, .. });
        let Some(at) = out.iter().position(is_own) else { return };
        let LogEvent::Read { result, .. } = out.remove(at) else { return };
        let (slot, was_lost) = self.repairs.end_reading(result.is_err());
        match result {
            Ok(_) if was_lost => _ = self.missing.remove(slot),
            Ok(_) => {}
            Err(error) => {
                if self.missing.insert(slot) {
                    let folder = &self.shared.folder;
                    warn!(%slot, %error, folder, "asking peers for a damaged slot");
                }
                // The read has brought the segment's index into memory.
                if was_lost && let LayoutLookup::Known(_, layout) = self.indexed_layout(slot) {
                    self.repairs.note_unavailable(slot, layout);
                }
            }
        }
    }

    /// Reports that no peer has this missing slot. If it was lost to damage, the log tries to read
    /// it again.
    pub fn note_unavailable(&mut self, slot: Slot) {
        self.repairs.read_again(slot);
    }

    /// Handles a failed read of an applied slot. With peers, the slot is queued for repair. Damage
    /// also sets the corruption flag if there are no peers, or if the segment has no footer, so
    /// that the next startup must scan past this entry.
    pub(crate) fn on_failed_read<D: Disk>(&mut self, failed: FailedRead, disk: &mut D) {
        let FailedRead { segment, slot, error } = failed;
        let found = self.shared.index.segment(segment);
        let is_indexed = found.is_some_and(|found| found.footer == FooterState::Written);
        let has_peers = self.shared.options.has_peers;
        if has_peers && self.repairs.has_room() {
            self.repairs.note_damaged(Some(slot));
        }
        if !(is_indexed && has_peers)
            && let ReadError::Damaged(damage) = error
        {
            self.corruption_flag.start(&damage, &mut self.shared, disk);
        }
    }
}
