//! Writes entries to the disk: queues them, gathers them into vectored writes, and acknowledges
//! them in order. Also writes the index footers of sealed segments.
//!
//! [`crate::Log`] gives each entry its location when it is appended. The entry's header is
//! encoded only when its write starts, so that the header can record what is durable at that
//! moment. Example of why: entry 7 is in flight, and 8 is queued; 7 completes and is acknowledged;
//! then 8 is written. Had the header of 8 been encoded while 8 was queued, it would say "6 is
//! durable", and later damage of 7 would look like a torn tail and be truncated.

use std::collections::VecDeque;
use std::rc::Rc;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{Ballot, Batch, BlockPool, Checksum, Instant, Slot};
use loggos_io::{Disk, DiskEvent, FileId, Sync, WritePart};

use super::promise::LogStart;
use crate::error::LogFailure;
use crate::format::footer;
use crate::format::headers::{
    BlockLocation, EntryHeader, EntryKind, SegmentHeader, segment_name, value_digest,
};
use crate::index::entry::IndexEntry;
use crate::index::missing::MissingSlots;
use crate::index::segment::FooterState;
use crate::options::{
    LogOptions, SECOND_WRITE_EQUAL_BYTES_MAX, WRITE_BYTES_MAX, WRITES_UNACKNOWLEDGED_MAX,
};
use crate::read::footer_cache::LoadedFooter;
use crate::shared::{Op, Shared, write_mode};
use crate::types::{AppendId, Entry};

/// An entry whose write has not started.
struct QueuedEntry {
    /// The append's id, or `None` for a sync entry that nobody waits for.
    id: Option<AppendId>,
    slot: Slot,
    ballot: Ballot,
    chosen: Slot,
    batch: Batch,
    layout_bytes_max: u32,
    segment: u64,
    offset: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteStage {
    Writing,
    Flushing,
    Done,
}

/// A write that has started and is not acknowledged yet.
struct EntryWrite {
    number: u64,
    file: FileId,
    segment: u64,
    bytes: u32,
    /// The size of the values, without headers and padding.
    value_bytes: usize,
    last_sequence: u64,
    /// The last append in it.
    id: Option<AppendId>,
    slot_max: Slot,
    stage: WriteStage,
}

/// The writer's counters since the log was opened.
#[derive(Clone, Copy, Default)]
pub(crate) struct WriteCounters {
    pub writes: u64,
    pub bytes: u64,
    pub entries: u64,
    pub sync_entries: u64,
    pub second_writes: u64,
    /// The highest durable slot.
    pub slot_max: Slot,
}

/// The entries that are queued or in flight.
pub(crate) struct Writer {
    queue: VecDeque<QueuedEntry>,
    queued_bytes: usize,
    /// The size of the queued values, without headers and padding.
    queued_value_bytes: usize,
    /// The writes in flight, in log order.
    writes: VecDeque<EntryWrite>,
    next_write: u64,
    next_id: u64,
    /// The sequence of the next entry to be written.
    next_sequence: u64,
    /// The checksum of the last header written.
    previous: Checksum,
    /// The chosen watermark of the last append, for sync entries.
    chosen: Slot,
    appended_bytes: u64,
    command_bytes: u64,
    /// An exponential moving average of the write size.
    write_bytes_mean: usize,
    second_write_bytes_min: usize,
    /// When the last append was acknowledged, if no later entry attests that it is durable.
    unattested_since: Option<Instant>,
    /// Whether the last entry found at startup is unattested. If so, the first turn starts the
    /// timer for a sync entry.
    unattested_at_start: bool,
    counters: WriteCounters,
}

impl Writer {
    /// Creates a writer whose first entry gets `next_sequence`, and links to the header checksum
    /// `previous`. `slot_max` is the highest slot in the log.
    pub(crate) fn new(
        next_sequence: u64,
        previous: Checksum,
        chosen: Slot,
        slot_max: Slot,
        options: &LogOptions,
        unattested: bool,
    ) -> Writer {
        Writer {
            queue: VecDeque::new(),
            queued_bytes: 0,
            queued_value_bytes: 0,
            writes: VecDeque::new(),
            next_write: 0,
            next_id: 1,
            next_sequence,
            previous,
            chosen,
            appended_bytes: 0,
            command_bytes: 0,
            write_bytes_mean: 0,
            second_write_bytes_min: options.second_write_bytes_min,
            unattested_since: None,
            unattested_at_start: unattested,
            counters: WriteCounters { slot_max, ..WriteCounters::default() },
        }
    }

    /// Whether no write is in flight or queued.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty() && self.queue.is_empty()
    }

    pub(crate) fn has_write_in_flight(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The sequence of the last entry that was appended, whether or not its write has started.
    pub(crate) fn last_sequence(&self) -> u64 {
        self.next_sequence - 1 + self.queue.len() as u64
    }

    /// Like [`Writer::appended_bytes`], without no-ops and sync entries.
    pub(crate) fn command_bytes(&self) -> u64 {
        self.command_bytes
    }

    /// Bytes of entries appended since the log was opened.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    pub(crate) fn write_bytes_mean(&self) -> usize {
        self.write_bytes_mean
    }

    pub(crate) fn queued_count(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn counters(&self) -> WriteCounters {
        self.counters
    }

    // ---- the queue --------------------------------------------------------------------------

    /// Whether a write would start now if `bytes` more bytes of values were queued.
    pub(crate) fn is_free_for(&self, bytes: usize) -> bool {
        let queued = self.queued_value_bytes + bytes;
        match self.writes.len() {
            0 => self.queued_bytes < WRITE_BYTES_MAX,
            count if count < WRITES_UNACKNOWLEDGED_MAX => {
                queued >= self.second_write_threshold() && self.queued_bytes < WRITE_BYTES_MAX
            }
            _ => false,
        }
    }

    /// How many bytes of values must be queued for a second write to overlap the one in flight.
    fn second_write_threshold(&self) -> usize {
        let first = self.writes.back().map_or(0, |write| write.value_bytes);
        if first <= SECOND_WRITE_EQUAL_BYTES_MAX {
            first.min(self.second_write_bytes_min)
        } else {
            self.second_write_bytes_min
        }
    }

    fn may_start(&self) -> bool {
        match self.writes.len() {
            0 => !self.queue.is_empty(),
            count if count < WRITES_UNACKNOWLEDGED_MAX => {
                self.queue.front().is_some_and(|head| head.batch.entry_size() < WRITE_BYTES_MAX)
                    && self.queued_value_bytes >= self.second_write_threshold()
            }
            _ => false,
        }
    }

    pub(crate) fn next_append_id(&mut self) -> AppendId {
        self.next_id += 1;
        AppendId(self.next_id - 1)
    }

    /// Queues an entry whose location is this segment and offset.
    pub(crate) fn append(&mut self, entry: Entry<'_>, (segment, offset): (u64, u64)) -> AppendId {
        let id = self.next_append_id();
        self.counters.entries += 1;
        self.chosen = self.chosen.max(entry.chosen);
        self.unattested_since = None;
        self.unattested_at_start = false;
        self.enqueue(QueuedEntry {
            id: Some(id),
            slot: entry.slot,
            ballot: entry.ballot,
            chosen: entry.chosen,
            batch: entry.batch.clone(),
            layout_bytes_max: entry.layout_bytes_max,
            segment,
            offset,
        });
        id
    }

    /// Queues a sync entry, which attests that every entry before it is durable. It also records
    /// the chosen watermark. `applied`: the last applied slot.
    pub(crate) fn append_sync_entry(
        &mut self,
        id: Option<AppendId>,
        applied: Slot,
        (segment, offset): (u64, u64),
    ) {
        self.unattested_since = None;
        self.counters.sync_entries += 1;
        self.enqueue(QueuedEntry {
            id,
            slot: Slot::NONE,
            ballot: Ballot::NONE,
            chosen: self.chosen.max(applied),
            batch: Batch::noop(),
            layout_bytes_max: 0,
            segment,
            offset,
        });
    }

    fn enqueue(&mut self, entry: QueuedEntry) {
        let size = entry.batch.entry_size();
        self.queued_bytes += size;
        self.queued_value_bytes += entry.batch.value_size();
        self.appended_bytes += size as u64;
        self.command_bytes += if entry.batch.value_size() > 0 { size as u64 } else { 0 };
        self.queue.push_back(entry);
    }

    /// When the last append became durable, if no later entry attests that yet.
    pub(crate) fn unattested_since(&self) -> Option<Instant> {
        self.unattested_since
    }

    /// Starts the sync entry timer if startup found an unattested last entry.
    pub(crate) fn note_first_turn(&mut self, now: Instant) {
        if std::mem::take(&mut self.unattested_at_start) {
            self.unattested_since = Some(now);
        }
    }

    // ---- writes -----------------------------------------------------------------------------

    /// Starts the writes that may start now.
    pub(crate) fn start<D: Disk>(&mut self, shared: &mut Shared, disk: &mut D) {
        while self.may_start() {
            let head = self.queue.front().expect("an entry is queued");
            let number = head.segment;
            if shared.hole.is_some()
                && head.offset + head.batch.entry_size() as u64 > shared.writable_end(number)
            {
                return;
            }
            let segment = shared.index.segment(number).expect("the entry's segment has begun");
            // Without a file the segment is still being preallocated, and its entries wait.
            let Some(file) = segment.file else { return };
            self.start_write(shared, disk, number, file);
        }
    }

    /// Starts one write with the queued entries of this segment.
    fn start_write<D: Disk>(
        &mut self,
        shared: &mut Shared,
        disk: &mut D,
        number: u64,
        file: FileId,
    ) {
        let location = shared.location(number);
        let mut offset = self.queue[0].offset;
        let mut parts = Vec::new();
        let mut bytes = 0;
        if offset == BLOCK_SIZE as u64 {
            // The segment's header is written together with the first entry.
            parts.push(self.segment_header(shared, location));
            (bytes, offset) = (BLOCK_SIZE, 0);
        }
        let (mut id, mut slot_max, mut chosen_max) = (None, Slot::NONE, Slot::NONE);
        let (mut value_bytes, headers) = (0, parts.len());
        let writable_end = shared.writable_end(number);
        while let Some(head) = self.queue.front() {
            let size = head.batch.entry_size();
            let fits = parts.len() < D::WRITE_PARTS_MAX
                && (bytes + size <= WRITE_BYTES_MAX || parts.len() == headers);
            if head.segment != number || !fits || head.offset + size as u64 > writable_end {
                break;
            }
            let entry = self.queue.pop_front().expect("the loop has seen it");
            assert_eq!(entry.offset, offset + bytes as u64, "queued entries are contiguous");
            id = entry.id.or(id);
            slot_max = slot_max.max(entry.slot);
            chosen_max = chosen_max.max(entry.chosen);
            parts.push(WritePart::Entry(self.encode_entry(&entry, location, shared)));
            self.queued_bytes -= size;
            self.queued_value_bytes -= entry.batch.value_size();
            value_bytes += entry.batch.value_size();
            bytes += size;
        }
        let segment = shared.index.segment_mut(number).expect("the entry's segment has begun");
        segment.last = self.previous;
        segment.chosen_max = segment.chosen_max.max(chosen_max);
        self.write_bytes_mean = (self.write_bytes_mean * 7 + bytes) / 8;
        self.counters.second_writes += u64::from(!self.writes.is_empty());
        let write = EntryWrite {
            number: self.next_write,
            file,
            segment: number,
            bytes: bytes as u32,
            value_bytes,
            last_sequence: self.next_sequence - 1,
            id,
            slot_max,
            stage: WriteStage::Writing,
        };
        self.next_write += 1;
        let (sync, _) = write_mode(shared.options.log_sync);
        disk.write(shared.start(Op::Write(write.number)), file, offset, parts, sync);
        self.writes.push_back(write);
    }

    fn segment_header(&self, shared: &Shared, location: BlockLocation) -> WritePart {
        let mut block = shared.buffer(BLOCK_SIZE);
        let header = SegmentHeader {
            location,
            segment_bytes: shared.options.segment_bytes,
            first_sequence: self.next_sequence,
            durable_sequence: shared.durable,
            previous: self.previous,
        };
        header.encode(&mut block);
        WritePart::Buffer(Rc::new(block), BLOCK_SIZE)
    }

    /// The entry with its header, which continues the chain.
    fn encode_entry(
        &mut self,
        entry: &QueuedEntry,
        location: BlockLocation,
        shared: &Shared,
    ) -> Batch {
        let may_be_recycled = shared.index.segment(LogStart::FIRST.segment).is_none();
        let header = EntryHeader {
            location,
            kind: if entry.slot > Slot::NONE { EntryKind::Value } else { EntryKind::Sync },
            offset: entry.offset,
            sequence: self.next_sequence,
            durable_sequence: shared.durable,
            slot: entry.slot,
            ballot: entry.ballot,
            chosen: entry.chosen,
            value_size: entry.batch.value_size() as u32,
            value_checksum: entry.batch.checksum(),
            value_digest: if may_be_recycled { value_digest(entry.batch.value()) } else { 0 },
            layout_bytes_max: entry.layout_bytes_max,
            previous: self.previous,
        };
        self.next_sequence += 1;
        let previous = &mut self.previous;
        entry.batch.write_header(&shared.options.pool, |bytes| *previous = header.encode(bytes))
    }

    /// Handles the completion of a write or its flush. Returns the last append that is durable now,
    /// if there is a new one.
    ///
    /// # Errors
    /// The write or flush has failed or was short.
    pub(crate) fn on_completion<D: Disk>(
        &mut self,
        now: Instant,
        number: u64,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<Option<AppendId>, LogFailure> {
        let write = self.writes.iter_mut().find(|write| write.number == number);
        let write = write.expect("the completion is of a write in flight");
        let segment = write.segment;
        let doing = || format!("writing {}", segment_name(segment));
        let done = event.result.map_err(|error| LogFailure::failed(&doing(), &error))?;
        let (_, needs_flush) = write_mode(shared.options.log_sync);
        match write.stage {
            WriteStage::Writing if done != write.bytes => {
                return Err(LogFailure::short(&doing(), done, write.bytes));
            }
            WriteStage::Writing if needs_flush => {
                write.stage = WriteStage::Flushing;
                disk.flush(shared.start(Op::Write(number)), write.file);
            }
            WriteStage::Writing | WriteStage::Flushing => write.stage = WriteStage::Done,
            WriteStage::Done => panic!("a write completes once"),
        }
        Ok(self.acknowledge(now, shared))
    }

    /// Acknowledges the contiguous completed prefix. A write that has overtaken an older one waits.
    fn acknowledge(&mut self, now: Instant, shared: &mut Shared) -> Option<AppendId> {
        let mut last_id = None;
        while self.writes.front().is_some_and(|write| write.stage == WriteStage::Done) {
            let write = self.writes.pop_front().expect("the loop has seen it");
            assert!(write.last_sequence > shared.durable, "the durable watermark only rises");
            shared.durable = write.last_sequence;
            self.counters.writes += 1;
            self.counters.bytes += u64::from(write.bytes);
            self.counters.slot_max = self.counters.slot_max.max(write.slot_max);
            last_id = write.id.or(last_id);
        }
        if last_id.is_some() && self.is_idle() {
            self.unattested_since = Some(now);
        }
        last_id
    }
}

// ---- index footers ------------------------------------------------------------------------------

/// Writes the footers of the sealed segments in which every entry is durable, and applied or
/// replaced. `missing`, `keep_from`: see [`Index::footer_candidate`].
///
/// [`Index::footer_candidate`]: crate::index::table::Index::footer_candidate
pub(crate) fn start_footers<D: Disk>(
    missing: &MissingSlots,
    keep_from: Slot,
    shared: &mut Shared,
    disk: &mut D,
) {
    let next = |shared: &Shared| shared.index.footer_candidate(shared.durable, missing, keep_from);
    while let Some(number) = next(shared) {
        let (location, segment_bytes) = (shared.location(number), shared.options.segment_bytes);
        if shared.writable_end(number) < segment_bytes {
            return;
        }
        let segment = shared.index.segment_mut(number).expect("the index names it");
        segment.footer = FooterState::Writing;
        let trailer = footer::Trailer {
            location,
            count: segment.count,
            layouts: footer::section_bytes(&segment.entries) as u32,
            first_sequence: segment.first_sequence,
            applied: segment.applied_max(),
            last: segment.last,
            chosen_max: segment.chosen_max,
        };
        let size = trailer.size();
        assert!(segment.tail + size as u64 <= segment_bytes, "the segment has room for its footer");
        segment.footer_bytes = size as u32;
        let parts = encode_footer(&trailer, &segment.entries, &shared.options.pool);
        let offset = segment.footer_offset(segment_bytes);
        let file = segment.file.expect("a segment whose index is in memory is open");
        disk.write(shared.start(Op::Footer(number)), file, offset, parts, Sync::Durable);
    }
}

/// A footer in as many buffers as it needs. Most fit one, and are encoded in place.
fn encode_footer(
    trailer: &footer::Trailer,
    entries: &[IndexEntry],
    pool: &BlockPool,
) -> Vec<WritePart> {
    let size = trailer.size();
    if size <= BUFFER_BYTES_MAX {
        let mut buffer = pool.take(size);
        footer::encode(trailer, entries, &mut buffer);
        return vec![WritePart::Buffer(Rc::new(buffer), size)];
    }
    let mut bytes = vec![0; size];
    footer::encode(trailer, entries, &mut bytes);
    let part = |bytes: &[u8]| {
        let mut buffer = pool.take(bytes.len());
        buffer[..bytes.len()].copy_from_slice(bytes);
        WritePart::Buffer(Rc::new(buffer), bytes.len())
    };
    bytes.chunks(BUFFER_BYTES_MAX).map(part).collect()
}

/// The write of a footer has completed: the segment's entries leave the index.
///
/// # Errors
/// The write has failed or was short.
pub(crate) fn finish_footer(
    number: u64,
    event: DiskEvent,
    shared: &mut Shared,
) -> Result<LoadedFooter, LogFailure> {
    let doing = format!("writing the footer of {}", segment_name(number));
    let done = event.result.map_err(|error| LogFailure::failed(&doing, &error))?;
    let segment = shared.index.segment(number).expect("the index names it");
    if done != segment.footer_bytes {
        return Err(LogFailure::short(&doing, done, segment.footer_bytes));
    }
    Ok(shared.index.footer_written(number))
}
