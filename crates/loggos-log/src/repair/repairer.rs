//! Chooses and starts the repair for the damage that a scrub or a read finds. Owned by
//! [`crate::Log`].
//!
//! | damaged | repair |
//! |---|---|
//! | an entry | its slot comes from a peer, and is appended again |
//! | an index footer | so do all slots of its segment; then lookups pass the segment over |
//! | a segment's header, a copy of the promise, a checkpoint | written again, from memory |
//!
//! Without peers, an entry cannot be repaired, so its damage sets the corruption flag instead.

use loggos_base::{Instant, Slot};
use loggos_io::{Disk, DiskEvent};
use tracing::{error, warn};

use super::copy_scrub::StoredCopy;
use super::corruption_flag::{self, CorruptionFlagWriter};
use super::damage::{REPAIR_HANDLE, Repairs};
use super::scrub::{Finding, ScrubError, Scrubber};
use crate::error::{LogFailure, ReadError};
use crate::index::missing::MissingSlots;
use crate::index::segment::FooterState;
use crate::index::table::Lookup;
use crate::read::pending::ReadTarget;
use crate::read::reads::{FailedRead, NotStored, Reader};
use crate::shared::Shared;
use crate::types::{LayoutLookup, LogEvent};
use crate::write::checkpointer::Checkpointer;
use crate::write::promise::PromiseWriter;

/// The parts of the log that a repair works with.
pub(crate) struct RepairContext<'a> {
    pub shared: &'a mut Shared,
    pub reader: &'a mut Reader,
    pub scrubber: &'a mut Scrubber,
    pub missing: &'a mut MissingSlots,
    pub promises: &'a PromiseWriter,
}

/// Turns findings of damage into repairs, or into the corruption flag.
pub(crate) struct Repairer {
    repairs: Repairs,
    corruption_flag: CorruptionFlagWriter,
}

impl Repairer {
    /// `repairs` holds the damage that startup has found.
    pub(crate) fn new(repairs: Repairs) -> Repairer {
        Repairer { repairs, corruption_flag: CorruptionFlagWriter::default() }
    }

    pub(crate) fn repairs(&self) -> &Repairs {
        &self.repairs
    }

    pub(crate) fn repairs_mut(&mut self) -> &mut Repairs {
        &mut self.repairs
    }

    // ---- findings ---------------------------------------------------------------------------

    /// Handles a completion of the scrub of segments.
    ///
    /// # Errors
    /// A segment is damaged or cannot be read, and no peer can help. The log must stop.
    pub(crate) fn on_scrub_step<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        at: &mut RepairContext<'_>,
        disk: &mut D,
    ) -> Result<(), ScrubError> {
        let may_repair = at.shared.options.has_peers;
        let scrubbed =
            at.scrubber.on_completion(now, event, may_repair, at.shared, at.reader, disk);
        for finding in at.scrubber.take_findings() {
            match finding {
                Finding::Entry { slot, damage } => {
                    warn!(%damage, "found a damaged entry");
                    self.repairs.note_damaged(slot);
                }
                Finding::Footer { segment, slots } => self.repair_footer(segment, slots, at),
            }
        }
        scrubbed.inspect_err(|error| flag_corruption(error, at.shared, disk))
    }

    /// Has a damaged checkpoint or copy of the promise written again.
    pub(crate) fn on_damaged_copy(
        &mut self,
        copy: StoredCopy,
        why: &str,
        (promises, checkpointer): (&mut PromiseWriter, &mut Checkpointer),
        shared: &Shared,
    ) {
        let file = shared.path(copy.file());
        warn!(file, why, "one of two copies is damaged, and is written again");
        self.repairs.note_damaged_copy();
        match copy {
            StoredCopy::Promise(index) => promises.note_damaged(index),
            StoredCopy::Checkpoint(index) => checkpointer.note_damaged(index),
        }
    }

    /// Handles a failed read of an applied slot. With peers, the slot is queued for repair. Damage
    /// also sets the corruption flag if there are no peers, or if the segment has no footer, so
    /// that the next startup must scan past this entry.
    pub(crate) fn on_failed_read<D: Disk>(
        &mut self,
        failed: FailedRead,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        let FailedRead { segment, slot, error } = failed;
        let found = shared.index.segment(segment);
        let is_indexed = found.is_some_and(|found| found.footer == FooterState::Written);
        let has_peers = shared.options.has_peers;
        if has_peers && self.repairs.has_room() {
            self.repairs.note_damaged(Some(slot));
        }
        if !(is_indexed && has_peers)
            && let ReadError::Damaged(damage) = error
        {
            self.corruption_flag.start(&damage, shared, disk);
        }
    }

    /// Handles a completion of the corruption flag's write.
    pub(crate) fn on_flag_step<D: Disk>(
        &mut self,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<(), LogFailure> {
        self.corruption_flag.on_step(event, shared, disk)
    }

    /// Called after an attempt to load this segment's footer. If it failed, the scrub verifies the
    /// segment next.
    pub(crate) fn on_footer_read(&self, number: u64, at: &mut RepairContext<'_>) {
        let has_failed = at.reader.footers().peek(number).is_none();
        at.shared.index.summaries.has_damaged_footer |= has_failed;
        if has_failed && at.shared.options.has_peers && !self.repairs.is_copying(number) {
            at.scrubber.verify_soon(number);
        }
    }

    /// Whether the scrub may continue. It pauses while too many repairs are pending.
    pub(crate) fn may_scrub(&self, shared: &Shared) -> bool {
        !shared.options.has_peers || self.repairs.has_room()
    }

    // ---- repairs ----------------------------------------------------------------------------

    /// Advances the pending repairs. Call this in each turn.
    pub(crate) fn advance<D: Disk>(
        &mut self,
        shared: &mut Shared,
        reader: &mut Reader,
        disk: &mut D,
    ) {
        while let Some(number) = self.repairs.next_copied_segment() {
            shared.index.supersede(number);
        }
        self.read_damaged(shared, reader, disk);
    }

    /// Reads the next slot that has a damaged entry, to see whether the slot is really lost.
    fn read_damaged<D: Disk>(&mut self, shared: &mut Shared, reader: &mut Reader, disk: &mut D) {
        // A slot that the replay has not reached is learnt again first.
        let applied = shared.index.applied();
        let Some(slot) = self.repairs.next_unread().filter(|slot| *slot <= applied) else { return };
        let target = ReadTarget::Slot(slot);
        match reader.start(REPAIR_HANDLE, target, shared, disk) {
            Ok(()) => self.repairs.begin_reading(true),
            Err(NotStored::Missing) => self.repairs.begin_reading(false),
            // The next turn tries again.
            Err(NotStored::Busy | NotStored::NotDurable) => {}
        }
    }

    /// Handles the result of a repair read, if `out` has one, and removes it so that the caller
    /// never sees it.
    pub(crate) fn end_reading_damaged(
        &mut self,
        at: &mut RepairContext<'_>,
        out: &mut Vec<LogEvent>,
    ) {
        let is_own =
            |event: &LogEvent| matches!(event, LogEvent::Read { handle: REPAIR_HANDLE, .. });
        let Some(own) = out.iter().position(is_own) else { return };
        let LogEvent::Read { result, .. } = out.remove(own) else { return };
        let (slot, was_lost) = self.repairs.end_reading(result.is_err());
        match result {
            Ok(_) if was_lost => _ = at.missing.remove(slot),
            Ok(_) => {}
            Err(error) => {
                if at.missing.insert(slot) {
                    let folder = &at.shared.folder;
                    warn!(%slot, %error, folder, "asking peers for a damaged slot");
                }
                // The read has brought the segment's index into memory.
                if was_lost
                    && let LayoutLookup::Known(_, layout) =
                        indexed_layout(slot, at.shared, at.reader)
                {
                    self.repairs.note_unavailable(slot, layout);
                }
            }
        }
    }

    /// Marks the `slots` of a segment with a damaged footer as missing. Their record positions were
    /// only in the footer, so they must all be fetched from peers again.
    fn repair_footer(&mut self, number: u64, mut slots: Vec<Slot>, at: &mut RepairContext<'_>) {
        let (index, trimmed) = (&at.shared.index, at.promises.log_start().trimmed);
        if self.repairs.is_copying(number) || index.segment(number).is_some_and(|s| s.superseded) {
            return;
        }
        let needs_footer = |slot: Slot| index.dense(slot).is_none();
        slots.retain(|slot| trimmed < *slot && *slot <= index.applied() && needs_footer(*slot));
        let (segment, count) = (at.shared.segment_path(number), slots.len());
        warn!(segment, slots = count, "asking peers for the slots of a damaged index footer");
        slots.iter().for_each(|slot| _ = at.missing.insert(*slot));
        self.repairs.note_damaged_footer(number, slots);
    }
}

/// The ballot and layout of a slot as the index has them, even if its entry is damaged.
pub(super) fn indexed_layout(slot: Slot, shared: &Shared, reader: &Reader) -> LayoutLookup {
    let footers = reader.footers();
    match shared.index.find_slot(slot, u64::MAX, u64::MAX, footers) {
        Lookup::NeedsFooter(_) | Lookup::NeedsPage(_) => LayoutLookup::OnDisk,
        Lookup::Found(found) => match found.entry.layout() {
            Some(layout) => LayoutLookup::Known(found.entry.ballot, layout),
            None => LayoutLookup::Unknown,
        },
        Lookup::NotDurable | Lookup::Missing => LayoutLookup::Unknown,
    }
}

/// Writes the corruption flag after a fatal scrub error, so that the next startup verifies
/// everything. The write blocks, so no more work is done on the damaged log.
fn flag_corruption<D: Disk>(error: &ScrubError, shared: &Shared, disk: &mut D) {
    let what = match error {
        ScrubError::Damaged(damage) => damage.to_string(),
        ScrubError::Unreadable(failure) => failure.what.clone(),
    };
    let Shared { folder, options, durable, .. } = shared;
    if let Err(error) = corruption_flag::write(disk, folder, options, &what, *durable) {
        error!(
            folder,
            %error,
            "cannot write the corruption flag: start the node with --verify-at-start, or it \
             serves over the damage until the scrub finds it again"
        );
    }
}
