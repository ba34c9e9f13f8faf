//! The durable segmented log of one group.
//!
//! The node passes in accepted entries and promises in the order of the core's effects, calls
//! [`Log::submit`] at the end of each turn, and passes the disk's completions to
//! [`Log::on_disk_event`]. The log guarantees:
//!
//! - [`LogEvent::Durable`] is reported only for a contiguous prefix of the entries, and only once
//!   every byte of it survives a power loss.
//! - After any crash, [`Log::open`] finds every entry and every promise that was reported durable,
//!   or fails with the exact location of the damage. It truncates only what was never durable.
//! - After a failed or short write nothing is reported durable any more ([`LogFailure`]).
//!
//! A group's folder contains the promise file (`vote`), two checkpoints (`checkpoint-0` and
//! `checkpoint-1`, so that startup need not replay every slot), the files that reserve space for a
//! full disk (`reserve-*`), the corruption flag (`damaged`) and the truncation record (`cut`) if
//! there is one, and segments of fixed size (`segment-<16 hex digits>.log`). A segment has one
//! header block, entries (header, value, zeros up to the block), zeros, and at the end an index
//! footer, once everything in the segment is applied. The oldest segments are removed or recycled
//! once they are no longer needed ([`reclaim`]). Summary files (`summary-*`) index the full
//! segments ([`summary`]). `docs/formats.md` has the formats.
//!
//! [`Log`] only coordinates. Each part has a file of its own and does not know the others: they
//! share the index, the options and the durable watermark ([`shared`]).
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

// The mutants that `tools/hunt-mutants` patches in use this crate's macro.
#[cfg(feature = "mutants")]
#[allow(unused_imports, reason = "only a planted copy uses the macro")]
#[macro_use]
extern crate loggos_mutants;

mod error;
pub mod format;
mod identity;
mod index;
pub mod inspect;
mod options;
mod read;
mod recovery;
mod repair;
mod shared;
mod space;
mod summary;
#[cfg(test)]
mod tests;
mod types;
mod write;

use std::rc::Rc;
use std::time::Duration;

pub use error::{Damage, LogError, LogFailure, ReadError, RestoreError};
pub use format::checkpoint::CHECKPOINT_STATE_BYTES_MAX;
pub(crate) use format::slot_layouts::layout_bytes_worst;
pub use format::slot_layouts::{COMMAND_BYTES_MIN, ConfirmedSlots, decode_layout, encode_layout};
pub use format::slot_layouts::{encoded_layout_bytes, layout_bytes_max};
pub use identity::inventory::{ReplicaStage, StoredReplica};
pub use identity::{DataDir, FormatRequest, Identity, IdentityError, Member, Reachability};
pub(crate) use index::unrecorded::LateSlots;
pub use loggos_io::LogSync;
pub use options::LogOptions;
pub use options::{
    FILL_WRITE_BYTES_MAX, INDEX_CACHE_BYTES_DEFAULT, PREALLOCATE_BYTES_DEFAULT, RECYCLE_BYTES_MAX,
    ReadLimits, SCAN_BYTES_PER_S_DEFAULT, SCRUB_BYTES_PER_S, SECOND_WRITE_BYTES_MIN,
    SUMMARY_FEATURE_LEVEL, segment_bytes_min,
};
pub use read::reads::NotStored;
pub(crate) use recovery::opening::RestoreState;
pub(crate) use recovery::replay::ReplayVisitor;
pub use recovery::truncation::{TruncationKind, TruncationRecord};
pub use shared::group_of_token;
pub use space::capacity::{RESERVED_ENTRY_BYTES, RoomLeft, entry_cost};
pub use space::resource_retry::RESOURCE_RETRY_INTERVAL;
pub use space::room::{GroupRoom, RoomLevel};
pub use types::{AppendId, LayoutLookup, LogRecovered, LogStats, PromiseId, ReadEntry, ReadHandle};
pub use types::{Entry, LogEvent, PositionLookup, RecordParser};

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{Ballot, Extent, Instant, LogId, Position, Slot, SlotLayout, Span};
use loggos_io::tier::RecordBlock;
use loggos_io::{Disk, DiskEvent, FileId, Storage, Token};

use index::cache_limit::CacheLimit;
use index::missing::MissingSlots;
use index::table::UnlocatedEntry;
use read::pending::ReadTarget;
use read::reads::Reader;
use recovery::opening::Opened;
use recovery::replay::StartupReplay;
use repair::copy_scrub::CopyScrubber;
use repair::repairer::{RepairContext, Repairer};
use repair::scrub::{ScrubError, Scrubber};
use shared::{Op, Shared};
use space::preallocate::{LogActivity, SegmentAllocator};
use space::reclaim::{Reclaimer, SegmentUsers};
use space::reserve::SpaceReserve;
use space::sparse::HoleFiller;
use summary::writer::SummaryWriter;
use write::checkpointer::Checkpointer;
use write::promise::PromiseWriter;
use write::writer::{Writer, finish_footer, start_footers};

/// The log of one group. See the crate documentation for its guarantees.
pub struct Log {
    shared: Shared,
    writer: Writer,
    promises: PromiseWriter,
    allocator: SegmentAllocator,
    reader: Reader,
    checkpointer: Checkpointer,
    summary_writer: SummaryWriter,
    scrubber: Scrubber,
    copy_scrubber: CopyScrubber,
    reclaimer: Reclaimer,
    reserve: SpaceReserve,
    hole_filler: HoleFiller,
    group_room: GroupRoom,
    missing: MissingSlots,
    /// The entries of missing slots that startup has found, for [`Log::locate_missing`].
    unlocated: Vec<UnlocatedEntry>,
    repairer: Repairer,
    replay: StartupReplay,
    /// Set once a write or flush has failed, or the scrub has found damage.
    failure: Option<LogFailure>,
    /// The statistics collected during startup.
    start_stats: LogStats,
}

impl Log {
    /// Creates a new log with an initial promise file and this many preallocated `segments`. The
    /// folder must be empty.
    pub fn format<S: Storage>(
        storage: &mut S,
        folder: &str,
        options: &LogOptions,
        segments: u64,
    ) -> Result<(), LogError> {
        write::create::create_log(storage, folder, options, segments)
    }

    /// Opens the log of a formatted folder as [`Log::open_from`] does, without a checkpoint.
    ///
    /// # Errors
    /// The same as for [`Log::open_from`].
    pub fn open<S: Storage>(
        storage: &mut S,
        folder: &str,
        options: LogOptions,
    ) -> Result<(Log, LogRecovered), LogError> {
        recovery::opening::open(storage, folder, options, None).map(Log::started)
    }

    /// Opens the log of a formatted folder: makes the files' content durable, verifies every entry
    /// that no index footer confirms, truncates a torn tail, reads the promise, and hands the
    /// newest checkpoint to `restore`. [`Log::replay`] follows.
    ///
    /// The other entries are verified while the log runs ([`LogEvent::Damaged`]). If there is a
    /// corruption flag, everything is verified here.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] when durable entries are damaged, unless they are at the end of the
    /// log, above its checkpoints, and the node has peers. Nothing has been changed then.
    pub fn open_from<S: Storage>(
        storage: &mut S,
        folder: &str,
        options: LogOptions,
        restore: &mut RestoreState<'_>,
    ) -> Result<(Log, LogRecovered), LogError> {
        recovery::opening::open(storage, folder, options, Some(restore)).map(Log::started)
    }

    fn started((opened, recovered): (Opened, LogRecovered)) -> (Log, LogRecovered) {
        let log = Log {
            reader: Reader::new(opened.shared.options.reads),
            shared: opened.shared,
            writer: opened.writer,
            promises: opened.promises,
            allocator: opened.allocator,
            checkpointer: opened.checkpointer,
            summary_writer: SummaryWriter::default(),
            scrubber: opened.scrubber,
            copy_scrubber: CopyScrubber::default(),
            reclaimer: opened.reclaimer,
            reserve: opened.reserve,
            hole_filler: HoleFiller::default(),
            group_room: GroupRoom::default(),
            missing: opened.missing,
            unlocated: opened.unlocated,
            repairer: Repairer::new(opened.repairs),
            replay: StartupReplay::new(opened.replay_through, opened.is_flagged),
            failure: None,
            start_stats: opened.stats,
        };
        (log, recovered)
    }

    /// Hands the batch of every chosen slot to `visitor`, from the one after the checkpoint (or 1)
    /// to the chosen watermark. The visitor applies the slot and returns its layout. To be called
    /// once, between [`Log::open`] and the first append. A corruption flag is removed at the end:
    /// everything is intact.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] when something is damaged, or a layout is not the recorded one;
    /// [`LogError::Refused`] when the visitor refuses a batch, or its layout needs more bytes than
    /// are reserved for it.
    pub fn replay<S: Storage>(
        &mut self,
        storage: &mut S,
        visitor: &mut ReplayVisitor<'_>,
    ) -> Result<(), LogError> {
        self.replay.run(storage, &mut self.shared, self.reader.footers_mut(), visitor)
    }

    /// Hands `visit` the layout of every applied slot that the log holds, in the order of the
    /// segments. Blocks, and reads every index footer.
    ///
    /// # Errors
    /// A footer is damaged or cannot be read. The other segments have still been visited.
    pub fn visit_layouts<S: Storage>(
        &mut self,
        storage: &mut S,
        visit: &mut dyn FnMut(Slot, &SlotLayout),
    ) -> Result<(), LogError> {
        recovery::replay::visit_layouts(storage, &mut self.shared, self.reader.footers_mut(), visit)
    }

    /// The ballot and the value's checksum of a slot that the replay has found damaged, if its
    /// header can be read.
    pub fn identify_value<S: Storage>(
        &mut self,
        storage: &mut S,
        slot: Slot,
    ) -> Option<(Ballot, loggos_base::Checksum)> {
        recovery::replay::identify_value(storage, &mut self.shared, self.reader.footers_mut(), slot)
    }

    /// Called when the replay hits `damage` that no survivor of `loggos recover` can repair. The
    /// node continues as if its log had been truncated there. Returns the truncation record once it
    /// is durable.
    ///
    /// No entry is removed, although other values may now be chosen for those slots. Until the
    /// record is cleared, every start must therefore call [`Log::limit_replay`]. Otherwise a crash
    /// after the damaged slot has been written again would bring the later entries back.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn end_replay_at<S: Storage>(
        &mut self,
        storage: &mut S,
        (slot, damage): (Slot, &Damage),
    ) -> Result<TruncationRecord, LogError> {
        let record = TruncationRecord::of_discard(slot, damage);
        recovery::truncation::write(storage, &self.shared.folder, &self.shared.options, &record)?;
        Ok(record)
    }

    /// Makes the replay end with the slot `last`.
    pub fn limit_replay(&mut self, last: Slot) {
        self.replay.limit(last);
    }

    /// Durably removes the truncation record. This blocks, which is acceptable because it happens
    /// at most once after a crash.
    ///
    /// # Errors
    /// The record may still exist. The process must stop, and the next startup checks again.
    pub fn clear_truncation<S: Storage>(&mut self, storage: &mut S) -> Result<(), LogError> {
        recovery::truncation::remove(storage, &self.shared.folder)
    }

    // ---- settings ---------------------------------------------------------------------------

    /// Reports the feature level that is in force, which decides what the log may write.
    pub fn set_feature_level(&mut self, level: u16) {
        self.checkpointer.permits_large_footers |= level >= options::LARGE_FOOTER_FEATURE_LEVEL;
        if level >= options::SUMMARY_FEATURE_LEVEL {
            self.scrubber.indexer.is_enabled = true;
            self.summary_writer.enable(&mut self.shared);
        }
    }

    /// Preallocates no spare segments while the log is almost empty.
    pub fn defer_spare_segments(&mut self) {
        self.allocator.defers_spares = true;
    }

    /// Adopts the options that are shares of the process's budgets.
    pub fn set_budgets(&mut self, new: &LogOptions) {
        let own = &mut self.shared.options;
        own.held_bytes_max = new.held_bytes_max;
        own.preallocate_bytes = new.preallocate_bytes;
        own.preallocate_pause = new.preallocate_pause;
        own.recycle_bytes_max = new.recycle_bytes_max;
        own.scrub_bytes_per_s = new.scrub_bytes_per_s;
    }

    /// Lets the log build record indexes. To be called before the first [`Log::submit`].
    pub fn set_record_parser(&mut self, parser: RecordParser) {
        self.scrubber.indexer.parser = Some(parser);
    }

    /// Limits the memory for cached index footers and summaries. One footer, and the pages that
    /// reads in flight hold, stay cached even above the limit.
    pub fn set_index_cache_bytes(&mut self, bytes: usize) {
        let limit = CacheLimit::new(bytes, &self.shared.options.reads);
        self.shared.cache_limit = limit;
        self.shared.index.page_out(limit.range_bytes());
        self.shared.index.summaries.pages.shrink_to(limit.page_bytes());
        self.reader.footers_mut().set_bytes_max(limit.footer_bytes());
    }

    // ---- appends and promises ---------------------------------------------------------------

    /// Gives the entry its location in the log and queues it. Does no I/O: see [`Log::submit`].
    ///
    /// # Panics
    /// When the slot is 0, the entry exceeds the size limit for huge entries, or its layout
    /// reservation exceeds [`layout_bytes_worst`].
    pub fn append(&mut self, entry: Entry<'_>) -> AppendId {
        let entry_bytes_max = self.shared.options.entry_bytes_max;
        let (size, reserved) = (entry.batch.entry_size(), entry.layout_bytes_max);
        let reserved_max = layout_bytes_worst(entry_bytes_max);
        assert!(entry.slot > Slot::NONE, "slots start at 1");
        assert!(reserved <= reserved_max, "a layout of {reserved} bytes is within its limit");
        assert!(
            size <= entry_bytes_max || size <= self.shared.options.huge_entry_bytes_max(),
            "an entry of {size} bytes fits a segment"
        );
        let slot_max = self.shared.index.slot_max();
        assert!(entry.chosen <= slot_max, "the log contains what is chosen");
        let location = self.next_location(size, reserved);
        let value_size = entry.batch.value_size() as u32;
        self.shared.index.push(entry.slot, entry.ballot, value_size, reserved);
        self.writer.append(entry, location)
    }

    /// The location (segment and offset) of the next entry of `size` bytes. Begins the next segment
    /// if the active one is full.
    fn next_location(&mut self, size: usize, layout_bytes_max: u32) -> (u64, u64) {
        let index = &mut self.shared.index;
        if !index.active_fits(size, layout_bytes_max) {
            let number = index.begin_next();
            index.active_mut().file = self.allocator.take(number);
        }
        let active = index.active();
        (active.number, active.tail)
    }

    /// Queues a promise. It becomes durable in both copies of the promise file.
    ///
    /// # Panics
    /// When the ballot is below an earlier one: a promise never goes down.
    pub fn promise(&mut self, ballot: Ballot) -> PromiseId {
        self.promises.queue(ballot)
    }

    /// Whether the write of a batch would start in this turn if it were appended now.
    pub fn is_free(&self) -> bool {
        self.is_free_for(0)
    }

    /// Like [`Log::is_free`], for a value of this size. Its write may overlap the one in flight if
    /// the value is large, or at least as large as that write.
    pub fn is_free_for(&self, bytes: usize) -> bool {
        self.failure.is_none() && self.writer.is_free_for(bytes)
    }

    // ---- turns ------------------------------------------------------------------------------

    /// Starts all I/O that is ready, including background work. Call this at the end of each turn.
    pub fn submit<D: Disk>(&mut self, now: Instant, disk: &mut D) {
        if self.failure.is_some() {
            return;
        }
        self.promises.start(&mut self.shared, disk);
        self.append_sync_entry(now);
        self.writer.start(&mut self.shared, disk);
        let growth = self.reserve.state_growth(self.checkpointer.bytes());
        let activity = LogActivity {
            appended_bytes: self.writer.appended_bytes(),
            is_writing: !self.writer.is_idle(),
            write_bytes_mean: self.writer.write_bytes_mean(),
            checkpoint_bytes: self.checkpointer.bytes(),
            state_growth_bytes: if self.allocator.has_compacted_logs { growth } else { 0 },
            keep_from: self.reclaimer.keep_from(),
            is_reserve_short: self.reserve.is_short(),
            has_damage: self.repairer.repairs().found() > 0,
            needs_last_blocks: self.needs_last_blocks(),
        };
        if self.shared.hole.is_some() {
            self.hole_filler.advance(now, activity.needs_last_blocks, &mut self.shared, disk);
        }
        self.checkpointer.make_room(&mut self.reserve, self.reclaimer.checkpoint_frees_segments());
        if !self.checkpointer.uses_reserve() {
            self.reserve.advance(now, activity.appended_bytes, &mut self.shared, disk);
        }
        let is_disk_full = self.allocator.is_full() || self.reserve.is_short();
        self.reclaimer.set_disk_full(is_disk_full);
        self.allocator.advance(now, activity, self.reclaimer.dead_mut(), &mut self.shared, disk);
        start_footers(&self.missing, activity.keep_from, &mut self.shared, disk);
        self.checkpointer.advance(now, &mut self.shared, disk);
        self.summary_writer.advance(now, is_disk_full, &mut self.scrubber, &mut self.shared, disk);
        if self.repairer.may_scrub(&self.shared) {
            self.scrubber.advance(now, &mut self.shared, disk);
        }
        let owners = (&self.promises, &self.checkpointer);
        self.copy_scrubber.advance(now, owners, &mut self.shared, disk);
        self.reader.reopen(now, &mut self.shared, disk);
        self.repairer.advance(&mut self.shared, &mut self.reader, disk);
        let users = SegmentUsers {
            promises: &mut self.promises,
            checkpointer: &self.checkpointer,
            writer: &self.writer,
            scrubber: &mut self.scrubber,
            reader: &mut self.reader,
        };
        self.reclaimer.advance(now, activity.appended_bytes, users, &mut self.shared, disk);
        if self.promises.is_moving_start() {
            self.promises.start(&mut self.shared, disk);
        }
        self.shared.note_submitted(now);
    }

    /// Starts only the writes of entries. [`Log::submit`] must follow within a moment.
    pub fn submit_entries<D: Disk>(&mut self, now: Instant, disk: &mut D) {
        if self.failure.is_none() {
            self.writer.start(&mut self.shared, disk);
            self.shared.note_submitted(now);
        }
    }

    /// How long this log has had disk operations pending without any of them completing.
    pub fn disk_silence(&self, now: Instant) -> Duration {
        self.shared.silent_since().map_or(Duration::ZERO, |since| now.since(since))
    }

    /// How many disk operations have been requested and have not completed.
    pub fn operations_in_flight(&self) -> usize {
        self.shared.in_flight_count()
    }

    /// When a sync entry is due.
    fn sync_entry_deadline(&self) -> Option<Instant> {
        let after = self.shared.options.sync_entry_after?;
        let since = self.writer.unattested_since()?;
        self.capacity().fits(BLOCK_SIZE, 0).then_some(since + after)
    }

    /// Appends a sync entry now, if it fits. Once that is durable, a restart knows that the applied
    /// slots are chosen.
    pub fn record_applied(&mut self) -> Option<AppendId> {
        self.capacity().fits(BLOCK_SIZE, 0).then(|| {
            let id = self.writer.next_append_id();
            self.push_sync_entry(Some(id));
            id
        })
    }

    /// Appends a sync entry if it is due.
    fn append_sync_entry(&mut self, now: Instant) {
        self.writer.note_first_turn(now);
        if self.sync_entry_deadline().is_some_and(|due| due <= now) {
            self.push_sync_entry(None);
        }
    }

    fn push_sync_entry(&mut self, id: Option<AppendId>) {
        let location = self.next_location(BLOCK_SIZE, 0);
        self.shared.index.push(Slot::NONE, Ballot::NONE, 0, 0);
        self.writer.append_sync_entry(id, self.shared.index.applied(), location);
    }

    /// When [`Log::submit`] must be called next, even if no I/O completes.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.failure.is_some() {
            return None;
        }
        let deadlines = [
            self.hole_filler.deadline().or_else(|| self.allocator.deadline()),
            self.reader.deadline(),
            self.sync_entry_deadline(),
            self.checkpointer.deadline(),
            self.summary_writer.deadline(),
            self.scrubber.deadline().filter(|_| self.repairer.may_scrub(&self.shared)),
            self.copy_scrubber.deadline(),
            self.reclaimer.deadline(),
            self.reserve.deadline(),
        ];
        Instant::earliest(deadlines)
    }

    /// Whether the completion belongs to [`Log::on_disk_event`] of this log.
    pub fn owns(&self, token: Token) -> bool {
        self.shared.owns(token)
    }

    /// Handles a disk completion, and appends the resulting events to `out`.
    ///
    /// # Errors
    /// A write or flush has failed or was short: fatal for the process. Every later call fails too,
    /// and nothing is reported durable any more.
    pub fn on_disk_event<D: Disk>(
        &mut self,
        now: Instant,
        disk: &mut D,
        event: DiskEvent,
        out: &mut Vec<LogEvent>,
    ) -> Result<(), LogFailure> {
        let op = self.shared.finish(event.token);
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let result = self.on_completion(now, disk, op, event, out);
        if let Err(failure) = &result {
            self.failure = Some(failure.clone());
        }
        result
    }

    fn on_completion<D: Disk>(
        &mut self,
        now: Instant,
        disk: &mut D,
        op: Op,
        event: DiskEvent,
        out: &mut Vec<LogEvent>,
    ) -> Result<(), LogFailure> {
        let (shared, reader) = (&mut self.shared, &mut self.reader);
        if !matches!(op, Op::Write(_) | Op::ReadEntry(_) | Op::ReadChunk(_)) {
            self.summary_writer.wake();
        }
        match op {
            Op::Write(number) => {
                let durable = self.writer.on_completion(now, number, event, shared, disk)?;
                out.extend(durable.map(LogEvent::Durable));
            }
            Op::Promise => {
                let durable = self.promises.on_completion(event, shared, disk)?;
                out.extend(durable.map(LogEvent::PromiseDurable));
            }
            Op::Preallocate => {
                let ready = self.allocator.on_step(now, event, shared, reader, disk)?;
                self.use_segment(now, ready, disk);
            }
            Op::FillHole => {
                self.hole_filler.on_step(now, event, shared)?;
                if shared.hole.is_none() {
                    self.allocator.note_whole();
                }
            }
            Op::Recycle(offset) => {
                self.allocator.on_recycling(now, (offset, event), &shared.options, disk)?;
            }
            Op::OpenSpare => {
                let ready = self.allocator.on_open(now, event, shared, reader, disk)?;
                self.use_segment(now, ready, disk);
            }
            Op::Footer(segment) => {
                let footer = finish_footer(segment, event, shared)?;
                reader.keep_footer(segment, footer, shared, disk);
                self.reclaimer.note_progress();
            }
            Op::Checkpoint => {
                let snapshot = self.checkpointer.on_step(now, event, shared, reader, disk)?;
                out.extend(snapshot.map(LogEvent::SnapshotDurable));
                if !self.has_unfinished_checkpoint() {
                    self.reclaimer.note_progress();
                }
            }
            Op::Summary => self.summary_writer.on_step(now, event, shared, disk)?,
            Op::LoadPage(load) => reader.on_page_step(now, load, event, shared, disk, out),
            Op::ReadPiece(handle, at) => {
                out.extend(reader.on_piece((handle, at), &event, shared, disk));
            }
            Op::Reserve => self.reserve.on_step(now, event, shared, disk)?,
            Op::Reclaim => self.reclaimer.on_step(now, event, shared)?,
            Op::CorruptionFlag => self.repairer.on_flag_step(event, shared, disk)?,
            Op::Scrub => self.on_scrub_step(now, event, disk, out)?,
            Op::ScrubCopy => {
                if let Some((copy, why)) =
                    self.copy_scrubber.on_completion(event, &self.promises, disk)
                {
                    let owners = (&mut self.promises, &mut self.checkpointer);
                    self.repairer.on_damaged_copy(copy, &why, owners, shared);
                }
            }
            Op::OpenFile(_) | Op::LoadFooter(_) | Op::ReadEntry(_) | Op::ReadChunk(_) => {
                let failed = reader.on_completion(now, op, event, shared, disk, out);
                let (repairer, mut at) = self.repairer_with_context();
                failed.into_iter().for_each(|read| repairer.on_failed_read(read, at.shared, disk));
                repairer.end_reading_damaged(&mut at, out);
                if let Op::LoadFooter(segment) = op
                    && !at.reader.is_loading_footer(segment)
                {
                    repairer.on_footer_read(segment, &mut at);
                }
            }
        }
        Ok(())
    }

    /// Handles a completion of the scrub of segments. Damage that cannot be repaired stops the log.
    fn on_scrub_step<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        disk: &mut D,
        out: &mut Vec<LogEvent>,
    ) -> Result<(), LogFailure> {
        let (repairer, mut at) = self.repairer_with_context();
        repairer.on_scrub_step(now, event, &mut at, disk).or_else(|error| match error {
            ScrubError::Damaged(damage) => {
                self.failure = Some(LogFailure { what: format!("damaged: {damage}") });
                out.push(LogEvent::Damaged(damage));
                Ok(())
            }
            ScrubError::Unreadable(failure) => Err(failure),
        })
    }

    fn repairer_with_context(&mut self) -> (&mut Repairer, RepairContext<'_>) {
        let Log { repairer, shared, reader, scrubber, missing, promises, .. } = self;
        (repairer, RepairContext { shared, reader, scrubber, missing, promises })
    }

    /// Puts a newly opened preallocated segment to use, and starts any writes that were waiting for
    /// it.
    fn use_segment<D: Disk>(&mut self, now: Instant, ready: Option<(u64, FileId)>, disk: &mut D) {
        let Some((number, file)) = ready else { return };
        match self.shared.index.segment_mut(number) {
            Some(segment) => segment.file = Some(file),
            None => self.allocator.keep(number, file),
        }
        self.writer.start(&mut self.shared, disk);
        self.allocator.open_next(now, &mut self.shared, disk);
    }

    // ---- applied slots and reads ------------------------------------------------------------

    /// Records the layout of an applied slot. To be called in slot order, once for each slot.
    ///
    /// # Panics
    /// When the slot is not the next one or was never appended, or the layout is invalid or needs
    /// more bytes than the entry's `layout_bytes_max`.
    pub fn set_layout(&mut self, slot: Slot, layout: Rc<SlotLayout>) {
        if self.checkpointer.covers(slot) {
            // The slot has come from a peer while a snapshot that covers it was being written.
            self.checkpointer.unrecorded.note_fetched();
        }
        self.shared.index.set_layout(slot, layout);
    }

    /// The slot that contains the record at `position` of `log`, as far as it is known in memory.
    pub fn slot_at(&self, log: LogId, position: Position) -> PositionLookup {
        self.shared.index.slot_at(log, position, self.reader.footers())
    }

    /// Reads the value of a durable slot. Ends in [`LogEvent::Read`].
    ///
    /// # Errors
    /// The slot is not in the log or not durable yet, or too many reads are in flight.
    pub fn read_slot<D: Disk>(
        &mut self,
        disk: &mut D,
        handle: ReadHandle,
        slot: Slot,
    ) -> Result<(), NotStored> {
        self.reader.start(handle, ReadTarget::Slot(slot), &mut self.shared, disk)
    }

    /// Reads the slot that contains the record at `position` of `log`. Ends in [`LogEvent::Read`].
    ///
    /// # Errors
    /// The position is not applied, its slot is not durable yet here, or too many reads are in
    /// flight.
    pub fn read_position<D: Disk>(
        &mut self,
        disk: &mut D,
        handle: ReadHandle,
        log: LogId,
        position: Position,
    ) -> Result<(), NotStored> {
        self.read_position_since(disk, handle, (log, position), Slot::NONE)
    }

    /// Like [`Log::read_position`], but ignores the copies in slots below `floor`.
    ///
    /// # Errors
    /// The same as for [`Log::read_position`].
    pub fn read_position_since<D: Disk>(
        &mut self,
        disk: &mut D,
        handle: ReadHandle,
        (log, position): (LogId, Position),
        floor: Slot,
    ) -> Result<(), NotStored> {
        let target = ReadTarget::Position(log, position, floor);
        self.reader.start(handle, target, &mut self.shared, disk)
    }

    /// Like [`Log::read_position`] for the first of the `wanted` records. If a record index lists
    /// that record, the read ends in [`Log::take_records`] instead.
    ///
    /// # Errors
    /// The same as for [`Log::read_position`].
    pub fn read_records<D: Disk>(
        &mut self,
        disk: &mut D,
        handle: ReadHandle,
        wanted: Span,
    ) -> Result<(), NotStored> {
        self.read_records_since(disk, handle, wanted, Slot::NONE)
    }

    /// Like [`Log::read_records`], but ignores the copies in slots below `floor`.
    ///
    /// # Errors
    /// The same as for [`Log::read_position`].
    pub fn read_records_since<D: Disk>(
        &mut self,
        disk: &mut D,
        handle: ReadHandle,
        wanted: Span,
        floor: Slot,
    ) -> Result<(), NotStored> {
        self.reader.start(handle, ReadTarget::Records(wanted, floor), &mut self.shared, disk)
    }

    /// Returns the next read that a record index has served. The block holds whole appends, so it
    /// may begin before the first wanted record. Call this in each turn until it returns `None`.
    #[inline]
    pub fn take_records(&mut self) -> Option<(ReadHandle, RecordBlock)> {
        self.reader.records.pop()
    }

    /// Completes the reads whose entries were read ahead, and appends their events to `out`. Call
    /// this in each turn.
    pub fn poll_reads<D: Disk>(&mut self, now: Instant, disk: &mut D, out: &mut Vec<LogEvent>) {
        self.reader.poll(now, self.writer.command_bytes(), &mut self.shared, disk, out);
    }

    /// Records the latency of a commit, or of this replica's part in one. Scans slow down if they
    /// increase it.
    pub fn note_commit_latency(&mut self, now: Instant, took: Duration) {
        self.reader.note_commit_latency(now, took);
    }

    // ---- status -----------------------------------------------------------------------------

    /// The directory's durable progress: its counts of entries, promises and losses.
    pub fn extent(&self, life: u64) -> Extent {
        let (promises, losses) = self.promises.totals();
        Extent { life, losses, promises, entries: self.shared.durable }
    }

    /// The highest slot whose entry is durable.
    pub fn durable_slot(&self) -> Slot {
        self.writer.counters().slot_max
    }

    /// The size of the segments before the active one.
    #[inline]
    pub fn sealed_bytes(&self) -> u64 {
        (self.shared.index.segments().len() as u64 - 1) * self.shared.options.segment_bytes
    }

    /// About how much memory the index of the full segments takes, with its caches. It looks at
    /// every segment.
    pub fn index_bytes(&self) -> usize {
        let index = &self.shared.index;
        let segments = index.segments().iter().map(|segment| {
            size_of_val(segment) + size_of_val(&*segment.applied) + segment.positions.bytes()
        });
        segments.sum::<usize>() + index.summaries.pages.bytes() + self.reader.footers().bytes()
    }

    /// Counters since the log was opened, and gauges. It looks at every segment.
    pub fn stats(&self) -> LogStats {
        let (index, last_segment) = (&self.shared.index, self.allocator.last_segment());
        let spare_segments = last_segment.saturating_sub(index.active().number);
        let others = [
            self.reader.retry(),
            self.checkpointer.retry(),
            self.summary_writer.retry(),
            self.scrubber.retry(),
            self.reclaimer.retry(),
        ];
        let retries = self.allocator.retries().into_iter().chain(others);
        let waits = retries.map(|retry| retry.counts());
        let (resource_waits, resource_waits_over) =
            waits.fold((0, 0), |(waits, over), counts| (waits + counts.0, over + counts.1));
        let (written, repairs) = (self.writer.counters(), self.repairer.repairs());
        LogStats {
            durable_writes: written.writes,
            bytes_written: written.bytes,
            entries: written.entries,
            sync_entries: written.sync_entries,
            second_writes: written.second_writes,
            durable_slot: written.slot_max,
            queued_entries: self.writer.queued_count() as u64,
            durable_entry: self.shared.durable,
            promises: self.promises.durable_count(),
            segments: index.segments().len() as u64 + spare_segments,
            spare_segments,
            unfilled_bytes: self.allocator.unfilled_bytes(),
            disk_full: self.allocator.full_count(),
            indexed_segments: index.indexed_count(),
            entries_in_memory: index.dense_count(),
            checkpoints: self.checkpointer.written(),
            removed_segments: self.reclaimer.removed(),
            dead_segments: self.reclaimer.dead_count(),
            recycled_segments: self.allocator.recycled(),
            needless_segments: self.reclaimer.needless(),
            held_segments: self.reclaimer.held(),
            checkpoint_bytes: self.checkpointer.bytes(),
            unverified_segments: self.scrubber.unverified(),
            verified_segments: self.scrubber.verified(),
            damaged_entries: repairs.found(),
            damaged_footers: repairs.found_footers(),
            damaged_copies: repairs.found_copies(),
            unrepaired_slots: repairs.waiting(),
            repaired_slots: repairs.repaired(),
            footers_evicted: self.reader.footers().evicted_count(),
            files_evicted: self.reader.closed_count(),
            reads_refused: self.reader.rejected_count(),
            chunks_read_ahead: self.reader.chunk_count(),
            indexed_reads: self.reader.indexed_count,
            resource_waits,
            resource_waits_over,
            ..self.start_stats
        }
    }
}
