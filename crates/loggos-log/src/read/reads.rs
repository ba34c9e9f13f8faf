//! Reads by slot and by position while the log runs. A read finds its segment by the summaries,
//! then its entry by the footer (both are cached, or read from the disk), and verifies the entry
//! against its header, its location and its checksums. A read of records skips the footer and
//! the entry if the segment's record index lists them.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::sectors::entry_size;
use loggos_base::{Batch, BlockBuf, Instant, Slot, Span};
use loggos_io::tier::RecordBlock;
use loggos_io::{Disk, DiskError, DiskEvent, FileId, FileOptions};

use super::footer_cache::{FooterCache, LoadedFooter};
use super::footer_parts::FooterParts;
use super::pending::{PendingRead, ReadTarget};
use super::piece_read::PieceRead;
use super::read_ahead::ReadAhead;
use crate::error::{Damage, ReadError};
use crate::format::footer;
use crate::format::headers::{BlockLocation, EntryHeader, EntryKind};
use crate::format::summary_file::SummaryId;
use crate::index::cache_limit::CacheLimit;
use crate::index::entry::IndexEntry;
use crate::index::segment::FooterState;
use crate::index::table::{LocatedEntry, Lookup};
use crate::options::ReadLimits;
use crate::repair::damage::REPAIR_HANDLE;
use crate::shared::{Op, Shared};
use crate::space::resource_retry::{OPEN_ATTEMPTS_MAX, ResourceRetry};
use crate::summary::page_loader::{FinishedLoad, PageLoader};
use crate::summary::search::MissingPage;
use crate::types::{LogEvent, ReadEntry, ReadHandle};

/// A slot whose entry, or the index footer that lists it, could not be read.
pub(crate) struct FailedRead {
    pub segment: u64,
    pub slot: Slot,
    pub error: ReadError,
}

/// The most lookups of one read in one segment. It needs three: to open the file, to read the
/// footer, and to read the entry. More mean that reads evict each other's files and footers.
const LOOKUPS_MAX: u32 = 64;
/// A read that holds this many pages releases them as soon as it has ruled out another segment.
const PAGES_HELD_MAX: usize = 16;

/// Limits the read-ahead data that is verified per turn, because verification delays appends.
const READ_AHEAD_BYTES_PER_TURN: usize = 128 * KIB;

/// Why a read is rejected at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotStored {
    /// The slot is not in the log, or the position has not been applied.
    #[error("the log does not contain it")]
    Missing,
    /// Its write has not completed. The caller still has the value in memory.
    #[error("it is not durable yet")]
    NotDurable,
    /// The limit of reads in flight is reached: ask again later.
    #[error("too many reads are in flight")]
    Busy,
}

/// The reads in flight, and the footers and files that are kept for the next ones.
pub(crate) struct Reader {
    limits: ReadLimits,
    reads: HashMap<ReadHandle, PendingRead>,
    /// The client reads that share one disk read of an entry, by segment and offset.
    shared_entries: HashMap<(u64, u32), Vec<ReadHandle>>,
    /// The results of completed reads that fetched only the wanted records, not a whole entry.
    pub records: Vec<(ReadHandle, RecordBlock)>,
    footers: FooterCache,
    /// The footers that are partly read, by segment.
    partial_footers: HashMap<u64, FooterParts>,
    ahead: ReadAhead,
    pages: PageLoader,
    /// By segment: the reads that wait for its file to be opened, or its footer to be read.
    waiting: HashMap<u64, Vec<ReadHandle>>,
    /// The indexed segments whose file is open, the most recently used last.
    files: Vec<u64>,
    /// Segments that could not be opened because too many files are open. Their reads are in
    /// `waiting`.
    unopened: Vec<u64>,
    /// The number of failed attempts to open each segment.
    attempts: HashMap<u64, u32>,
    /// When to retry the `unopened` segments.
    reopen_at: Option<Instant>,
    retry: ResourceRetry,
    rejected_count: u64,
    closed_count: u64,
    /// The reads that a record index has served.
    pub indexed_count: u64,
}

impl Reader {
    pub(crate) fn new(limits: ReadLimits) -> Reader {
        let footer_bytes = CacheLimit::default_for(&limits).footer_bytes();
        Reader {
            limits,
            reads: HashMap::new(),
            records: Vec::new(),
            shared_entries: HashMap::new(),
            footers: FooterCache::new(limits.footers_cached_max, footer_bytes),
            partial_footers: HashMap::new(),
            pages: PageLoader::default(),
            ahead: ReadAhead::default(),
            waiting: HashMap::new(),
            files: Vec::new(),
            unopened: Vec::new(),
            attempts: HashMap::new(),
            reopen_at: None,
            retry: ResourceRetry::default(),
            rejected_count: 0,
            closed_count: 0,
            indexed_count: 0,
        }
    }

    pub(crate) fn footers(&self) -> &FooterCache {
        &self.footers
    }

    pub(crate) fn footers_mut(&mut self) -> &mut FooterCache {
        &mut self.footers
    }

    /// Whether more parts of this segment's footer are to come.
    pub(crate) fn is_loading_footer(&self, segment: u64) -> bool {
        self.partial_footers.contains_key(&segment)
    }

    /// Reads rejected because too many were in flight.
    pub(crate) fn rejected_count(&self) -> u64 {
        self.rejected_count
    }

    /// Files closed to make room for others.
    pub(crate) fn closed_count(&self) -> u64 {
        self.closed_count
    }

    /// Chunks that were read ahead.
    pub(crate) fn chunk_count(&self) -> u64 {
        self.ahead.chunks_started()
    }

    pub(crate) fn retry(&self) -> &ResourceRetry {
        &self.retry
    }

    // ---- open files -------------------------------------------------------------------------

    /// Caches a footer that was just written, for reads near the tail.
    pub(crate) fn keep_footer<D: Disk>(
        &mut self,
        segment: u64,
        footer: LoadedFooter,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        self.footers.insert(segment, Rc::new(footer));
        self.note_open_file(segment, shared, disk);
    }

    fn is_in_use(&self, segment: u64) -> bool {
        self.waiting.contains_key(&segment)
            || self.ahead.is_reading(segment)
            || self.reads.values().any(|read| read.is_reading(segment))
    }

    /// Registers a newly opened segment file, and closes the least recently used one if too many
    /// are open.
    fn note_open_file<D: Disk>(&mut self, segment: u64, shared: &mut Shared, disk: &mut D) {
        self.files.push(segment);
        if self.files.len() > self.limits.files_cached_max {
            // Files with an operation in flight stay open. There are at most as many as reads.
            self.close_unused(shared, disk);
        }
    }

    /// Closes the least recently used file that is not in use. Returns whether there was one.
    fn close_unused<D: Disk>(&mut self, shared: &mut Shared, disk: &mut D) -> bool {
        let unused = self.files.iter().position(|number| !self.is_in_use(*number));
        if let Some(at) = unused {
            let number = self.files.remove(at);
            let file = shared.index.segment_mut(number).and_then(|segment| segment.file.take());
            disk.close(file.expect("a file in the list is open"));
            self.closed_count += 1;
        }
        unused.is_some()
    }

    /// Forgets a segment that is about to be removed, and closes its file. Returns `false` while a
    /// read uses it.
    pub(crate) fn forget<D: Disk>(
        &mut self,
        number: u64,
        shared: &mut Shared,
        disk: &mut D,
    ) -> bool {
        if self.is_in_use(number) {
            return false;
        }
        // Restart all lookups from the newest segment, so that any heading for this one finds the
        // relocated copy instead.
        self.reads.values_mut().for_each(|read| read.upto = u64::MAX);
        self.footers.remove(number);
        self.files.retain(|open| *open != number);
        if let Some(file) = shared.index.segment_mut(number).and_then(|s| s.file.take()) {
            disk.close(file);
        }
        true
    }

    /// Too many files are open: closes one for the caller. Returns when the caller may retry: at
    /// once, or `later` when no file could be closed.
    pub(crate) fn release_file<D: Disk>(
        &mut self,
        now: Instant,
        later: Instant,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Instant {
        if self.close_unused(shared, disk) { now } else { later }
    }

    fn mark_used(&mut self, segment: u64) {
        if let Some(at) = self.files.iter().position(|number| *number == segment) {
            let number = self.files.remove(at);
            self.files.push(number);
        }
    }

    /// When the reader next has work to do, even if no I/O completes.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.reopen_deadline()
            .into_iter()
            .chain(self.ahead.deadline())
            .chain(self.pages.pause_until)
            .min()
    }

    /// When segments that could not be opened are tried again.
    fn reopen_deadline(&self) -> Option<Instant> {
        self.reopen_at.filter(|_| !self.unopened.is_empty())
    }

    /// Retries failed file opens once their delay has passed.
    pub(crate) fn reopen<D: Disk>(&mut self, now: Instant, shared: &mut Shared, disk: &mut D) {
        if self.pages.pause_until.take_if(|until| *until <= now).is_some() {
            self.pages.start(shared, disk);
        }
        if self.reopen_deadline().is_none_or(|at| at > now) {
            return;
        }
        for number in std::mem::take(&mut self.unopened) {
            let path = shared.segment_path(number);
            disk.open_async(shared.start(Op::OpenFile(number)), &path, FileOptions::Read);
        }
    }

    // ---- reads ------------------------------------------------------------------------------

    fn lookup(&self, target: ReadTarget, upto: u64, shared: &Shared) -> Lookup {
        let (index, durable, footers) = (&shared.index, shared.durable, &self.footers);
        match target {
            ReadTarget::Slot(slot) => index.find_slot(slot, upto, durable, footers),
            ReadTarget::Position(log, at, floor) => {
                index.find_position(log, at, floor, upto, durable, footers)
            }
            ReadTarget::Records(Span { log, first, .. }, floor) => {
                index.find_position(log, first, floor, upto, durable, footers)
            }
        }
    }

    /// Starts a read, which ends in [`LogEvent::Read`].
    ///
    /// # Panics
    /// When the handle belongs to a read in flight.
    pub(crate) fn start<D: Disk>(
        &mut self,
        handle: ReadHandle,
        target: ReadTarget,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<(), NotStored> {
        match self.lookup(target, u64::MAX, shared) {
            Lookup::Missing => return Err(NotStored::Missing),
            Lookup::NotDurable => return Err(NotStored::NotDurable),
            _ if self.reads.len() >= self.limits.reads_max => {
                self.rejected_count += 1;
                return Err(NotStored::Busy);
            }
            Lookup::Found(_) | Lookup::NeedsFooter(_) | Lookup::NeedsPage(_) => {}
        }
        let older = self.reads.insert(handle, PendingRead::new(target));
        assert!(older.is_none(), "a read handle is in flight at most once");
        let ended = self.advance(handle, shared, disk);
        assert!(ended.is_none(), "the lookup above has found it");
        Ok(())
    }

    /// Starts the next operation of a read, or returns the error with which it ends.
    fn advance<D: Disk>(
        &mut self,
        handle: ReadHandle,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Option<ReadError> {
        let read = self.reads.get_mut(&handle).expect("the read is in flight");
        read.lookups += 1;
        if read.lookups > LOOKUPS_MAX {
            return Some(ReadError::Io("reads evict each other's index footers".into()));
        }
        let (target, upto) = (read.target, read.upto);
        let (number, entry) = match self.lookup(target, upto, shared) {
            Lookup::Found(entry) => (entry.segment, Some(entry)),
            Lookup::NeedsFooter(number) => (number, None),
            Lookup::NeedsPage(page) => {
                self.await_page(handle, page, shared, disk);
                return None;
            }
            Lookup::Missing | Lookup::NotDurable => return Some(ReadError::Missing),
        };
        let read = self.reads.get_mut(&handle).expect("the read is in flight");
        if number < upto {
            (read.upto, read.lookups) = (number, 0);
        }
        let pieces = match read.pieces_in(number, shared) {
            Ok(pieces) => pieces,
            Err(page) => {
                self.await_page(handle, page, shared, disk);
                return None;
            }
        };
        if let Some(waiting) = self.waiting.get_mut(&number) {
            // Another read has asked for the file or the footer.
            waiting.push(handle);
            return None;
        }
        let segment = shared.index.segment(number).expect("the index names it");
        let Some(file) = segment.file else {
            self.waiting.insert(number, vec![handle]);
            let path = shared.segment_path(number);
            disk.open_async(shared.start(Op::OpenFile(number)), &path, FileOptions::Read);
            return None;
        };
        if let Some(pieces) = pieces {
            read.pieces = Some(PieceRead::start(handle, (number, pieces), shared, disk));
            self.mark_used(number);
            return None;
        }
        let (op, offset, size) = match entry {
            Some(found) => {
                let size = entry_size(found.entry.value_size as usize);
                let offset = u64::from(found.entry.offset);
                let place = (number, found.entry.offset);
                read.entry = Some(found);
                if let ReadTarget::Records(..) = target {
                    let readers = self.shared_entries.entry(place).or_default();
                    readers.push(handle);
                    if readers.len() > 1 {
                        return None;
                    }
                }
                (Op::ReadEntry(handle), offset, size)
            }
            None => {
                self.waiting.insert(number, vec![handle]);
                let (offset, size) =
                    FooterParts::default().next_read(segment, shared.options.segment_bytes);
                (Op::LoadFooter(number), offset, size)
            }
        };
        self.mark_used(number);
        // A repair must see what the disk holds now.
        let may_scan = op == Op::ReadEntry(handle) && handle != REPAIR_HANDLE;
        if !may_scan
            || !self.ahead.take(
                handle,
                (number, offset..offset + size as u64),
                self.footers.peek(number),
                shared,
                disk,
            )
        {
            disk.read(shared.start(op), file, offset, shared.options.pool.take_fitting(size), size);
        }
        None
    }

    fn await_page<D: Disk>(
        &mut self,
        handle: ReadHandle,
        MissingPage { key, upto }: MissingPage,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        let read = self.reads.get_mut(&handle).expect("the read is in flight");
        // The read pins its pages and so cannot thrash on them. Do not count this lookup.
        read.lookups = read.lookups.saturating_sub(1);
        if read.pages.len() >= PAGES_HELD_MAX && upto < read.upto {
            read.pages.clear();
        }
        read.upto = upto;
        self.pages.request(key, handle);
        self.pages.start(shared, disk);
    }

    /// Handles a completion of the page load with this index, and adds the reads that have ended to
    /// `out`.
    pub(crate) fn on_page_step<D: Disk>(
        &mut self,
        now: Instant,
        load: usize,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
        out: &mut Vec<LogEvent>,
    ) {
        match &event.result {
            Err(error) if error.is_out_of_files() => {
                let later = self.retry.failed(now, &"reading old records", error);
                self.pages.pause_until = Some(self.release_file(now, later, shared, disk));
            }
            _ => _ = self.retry.succeeded(&"reading old records"),
        }
        let finished = self.pages.on_step(load, event, shared, disk);
        self.pages.start(shared, disk);
        let Some(FinishedLoad { reads, result }) = finished else { return };
        for handle in reads {
            let ended = result.clone().map_or_else(Some, |page| {
                self.reads.get_mut(&handle).expect("the read is in flight").pages.extend(page);
                self.advance(handle, shared, disk)
            });
            if let Some(error) = ended {
                self.reads.remove(&handle);
                out.push(LogEvent::Read { handle, result: Err(error) });
            }
        }
    }

    /// Handles the completion for a piece. If one has failed, the read continues with the whole
    /// entry, which shows whether the segment or only its record index is at fault.
    pub(crate) fn on_piece<D: Disk>(
        &mut self,
        (handle, at): (ReadHandle, u8),
        event: &DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Option<LogEvent> {
        let read = self.reads.get_mut(&handle).expect("the read is in flight");
        let pieces = read.pieces.take_if(|pieces| pieces.on_completion(at, event))?;
        let file = SummaryId::of(pieces.segment, 0);
        if let Some(block) = pieces.finish() {
            self.reads.remove(&handle);
            self.records.push((handle, block));
            self.indexed_count += 1;
            return None;
        }
        if shared.options.has_peers {
            shared.index.summaries.note_damaged(file, "the segment does not match it");
        } else {
            // Do not rebuild the record index: without peers, the scrub that does so would stop the
            // node if the entry is damaged.
            shared.index.summaries.discard_record_index(file.last);
        }
        let error = self.advance(handle, shared, disk)?;
        self.reads.remove(&handle);
        Some(LogEvent::Read { handle, result: Err(error) })
    }

    pub(crate) fn note_commit_latency(&mut self, now: Instant, took: Duration) {
        self.ahead.note_commit_latency(now, took);
    }

    /// Ends reads whose entries were read ahead, and adds them to `out`.
    pub(crate) fn poll<D: Disk>(
        &mut self,
        now: Instant,
        appended_bytes: u64,
        shared: &mut Shared,
        disk: &mut D,
        out: &mut Vec<LogEvent>,
    ) {
        self.ahead.note_appended(now, appended_bytes);
        let mut bytes = 0;
        while bytes < READ_AHEAD_BYTES_PER_TURN
            && let Some((handle, buffer)) = self.ahead.next_ready(now, shared, disk)
        {
            let found = self.reads[&handle].entry.as_ref().expect("its entry was located");
            let size = entry_size(found.entry.value_size as usize);
            bytes += size;
            if let Some(Ok(entry)) =
                buffer.map(|buffer| verify(&self.reads[&handle], buffer, size, shared))
            {
                self.end_entry_read(handle, &Ok(entry), out);
            } else {
                let file = shared.index.segment(found.segment).and_then(|segment| segment.file);
                let (file, offset) = (file.expect("this read uses it"), found.entry.offset.into());
                let token = shared.start(Op::ReadEntry(handle));
                disk.read(token, file, offset, shared.buffer(size), size);
            }
        }
        self.ahead.expire(now);
    }

    /// Handles a disk completion for the reader, and appends the finished reads to `out`. Returns
    /// the slots that could not be read.
    pub(crate) fn on_completion<D: Disk>(
        &mut self,
        now: Instant,
        op: Op,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
        out: &mut Vec<LogEvent>,
    ) -> Vec<FailedRead> {
        let mut failed = Vec::new();
        if let (Op::OpenFile(number), Err(error)) = (op, &event.result)
            && error.is_out_of_files()
            && self.postpone(now, number, error, shared, disk)
        {
            return failed;
        }
        let (number, loaded) = match op {
            Op::ReadEntry(handle) => {
                let result = self.finish_entry(handle, event, shared);
                let LocatedEntry { segment, entry } = self.end_entry_read(handle, &result, out);
                failed.extend(result.err().map(|error| FailedRead {
                    segment,
                    slot: entry.slot,
                    error,
                }));
                return failed;
            }
            Op::ReadChunk(id) => {
                self.ahead.on_chunk(id, event);
                return failed;
            }
            Op::OpenFile(number) => (number, self.finish_open(number, event, shared, disk)),
            Op::LoadFooter(number) => match self.add_footer_part(number, event, shared, disk) {
                Ok(()) if self.is_loading_footer(number) => return failed,
                loaded => (number, loaded),
            },
            _ => unreachable!("the operation is not one of a read"),
        };
        let waiting = self.waiting.remove(&number).expect("a read waits for it");
        for handle in waiting {
            let ended = match &loaded {
                Ok(()) => self.advance(handle, shared, disk),
                Err(error) => Some(error.clone()),
            };
            if let Some(error) = ended {
                let read = self.reads.remove(&handle).expect("the read is in flight");
                if let (Op::LoadFooter(segment), ReadTarget::Slot(slot)) = (op, read.target) {
                    failed.push(FailedRead { segment, slot, error: error.clone() });
                }
                out.push(LogEvent::Read { handle, result: Err(error) });
            }
        }
        failed
    }

    /// Ends the read of an entry, and the reads that have shared it.
    fn end_entry_read(
        &mut self,
        handle: ReadHandle,
        result: &Result<ReadEntry, ReadError>,
        out: &mut Vec<LogEvent>,
    ) -> LocatedEntry {
        let read = self.reads.remove(&handle).expect("the read is in flight");
        let found = read.entry.expect("it was located");
        let readers = match read.target {
            ReadTarget::Records(..) => {
                self.shared_entries.remove(&(found.segment, found.entry.offset))
            }
            _ => None,
        };
        for &handle in readers.as_deref().unwrap_or(&[handle]) {
            self.reads.remove(&handle);
            out.push(LogEvent::Read { handle, result: result.clone() });
        }
        found
    }

    /// Schedules a retry of an open that failed for lack of file descriptors, and closes an unused
    /// file if possible. Returns `false` once the attempts are used up.
    fn postpone<D: Disk>(
        &mut self,
        now: Instant,
        number: u64,
        error: &DiskError,
        shared: &mut Shared,
        disk: &mut D,
    ) -> bool {
        let attempts = self.attempts.entry(number).or_default();
        *attempts += 1;
        if *attempts >= OPEN_ATTEMPTS_MAX {
            return false;
        }
        let later = self.retry.failed(now, &"reading old records", error);
        self.reopen_at = Some(self.release_file(now, later, shared, disk));
        self.unopened.push(number);
        true
    }

    fn finish_open<D: Disk>(
        &mut self,
        number: u64,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<(), ReadError> {
        self.attempts.remove(&number);
        if event.result.is_ok() {
            self.retry.succeeded(&"reading old records");
        }
        let id = event.result.map_err(|error| ReadError::Io(error.to_string()))?;
        let segment = shared.index.segment_mut(number).expect("the index names it");
        assert_eq!(segment.footer, FooterState::Written, "others are open already");
        segment.file = Some(FileId(id));
        self.note_open_file(number, shared, disk);
        Ok(())
    }

    /// Takes a part of a footer. Reads the next part, or verifies and caches the whole footer.
    fn add_footer_part<D: Disk>(
        &mut self,
        number: u64,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<(), ReadError> {
        let mut parts = self.partial_footers.remove(&number).unwrap_or_default();
        let done = event.result.map_err(|error| ReadError::Io(error.to_string()))?;
        let buffer = event.buffer.expect("a read returns its buffer");
        let segment = shared.index.segment(number).expect("the index names it");
        let Some(bytes) = parts.add(&buffer[..done as usize], segment) else {
            let (offset, size) = parts.next_read(segment, shared.options.segment_bytes);
            let file = segment.file.expect("reads wait for it");
            disk.read(shared.start(Op::LoadFooter(number)), file, offset, buffer, size);
            self.partial_footers.insert(number, parts);
            return Ok(());
        };
        let (done, size) = (bytes.len(), segment.footer_bytes as usize);
        let decoded = if done == size {
            footer::decode(&bytes, &shared.location(number))
        } else {
            Err(format!("only {done} of {size} bytes could be read"))
        };
        let (_, entries) = decoded.map_err(|why| {
            let offset = segment.footer_offset(shared.options.segment_bytes);
            ReadError::Damaged(Damage::new(&shared.segment_path(number), offset, None, why))
        })?;
        self.footers.insert(number, Rc::new(LoadedFooter::new(entries)));
        Ok(())
    }

    fn finish_entry(
        &mut self,
        handle: ReadHandle,
        event: DiskEvent,
        shared: &Shared,
    ) -> Result<ReadEntry, ReadError> {
        let read = self.reads.get(&handle).expect("the read is in flight");
        let done = event.result.map_err(|error| ReadError::Io(error.to_string()))?;
        let buffer = event.buffer.expect("a read returns its buffer");
        verify(read, buffer, done as usize, shared)
    }
}

/// Verifies that the first `length` bytes of `buffer` hold the entry that the read located, and
/// returns that entry.
fn verify(
    read: &PendingRead,
    buffer: BlockBuf,
    length: usize,
    shared: &Shared,
) -> Result<ReadEntry, ReadError> {
    let LocatedEntry { segment, entry } = read.entry.as_ref().expect("its entry was located");
    let location = shared.location(*segment);
    // A batch read for a client is never written to a log again, so only its value must be intact.
    let check = if let ReadTarget::Records(..) = read.target {
        EntryHeader::has_value
    } else {
        EntryHeader::is_as_written
    };
    let batch = open_entry_with(buffer, length, &location, entry, check).map_err(|why| {
        let (name, offset) = (shared.segment_path(*segment), u64::from(entry.offset));
        ReadError::Damaged(Damage::new(&name, offset, Some(entry.slot), why))
    })?;
    let (slot, ballot, layout) = (entry.slot, entry.ballot, entry.layout());
    Ok(ReadEntry { slot, ballot, layout, batch })
}

/// Verifies the entry in the first `length` bytes of `buffer` and turns it into a batch, without
/// copying the value.
pub(crate) fn open_entry(
    buffer: BlockBuf,
    length: usize,
    location: &BlockLocation,
    entry: &IndexEntry,
) -> Result<Batch, String> {
    open_entry_with(buffer, length, location, entry, EntryHeader::is_as_written)
}

fn open_entry_with(
    buffer: BlockBuf,
    length: usize,
    location: &BlockLocation,
    entry: &IndexEntry,
    is_intact: fn(&EntryHeader, &[u8]) -> bool,
) -> Result<Batch, String> {
    let bytes = &buffer[..length];
    let (header, _) = EntryHeader::decode(bytes)?;
    header.check_at(location, u64::from(entry.offset))?;
    if header.kind != EntryKind::Value
        || (header.slot, header.ballot, header.value_size)
            != (entry.slot, entry.ballot, entry.value_size)
    {
        let (slot, ballot) = (header.slot, header.ballot);
        return Err(format!("the index lists another entry than slot {slot} at ballot {ballot}"));
    }
    let is_as_written = is_intact(&header, bytes);
    if !is_as_written {
        header.check_value(bytes)?;
    }
    match header.value_size as usize {
        0 => Ok(Batch::noop()),
        size if is_as_written => Ok(Batch::of_entry(buffer, size, header.value_checksum)),
        // The value is intact, but its sector checksums or padding are not. Rebuild them, since the
        // batch may be sent to a peer.
        size => Ok(Batch::seal(buffer, size)),
    }
}
