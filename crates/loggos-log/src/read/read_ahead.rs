//! Read-ahead: sequential reads of a full segment are served from large chunks, several of which
//! are read at a time. This multiplies the disk's throughput.
//!
//! Owned by [`super::reads::Reader`]. Three consecutive reads are detected as a scan, so clients,
//! lagging peers and segment compaction all benefit without asking.
//!
//! Guarantee: it holds at most [`SCANS_MAX`] times [`CHUNKS_MAX`] chunks, and none for long. It
//! never affects results: each entry is verified like one that was read alone, and is reread
//! individually after any error. A bad block in a chunk must not make its neighbours count as
//! damaged.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{BlockBuf, Instant};
use loggos_io::{Disk, DiskEvent};

use super::footer_cache::LoadedFooter;
use super::scan_rate::ScanRate;
use super::scan_throttle::ScanThrottle;
use crate::index::segment::FooterState;
use crate::shared::{Op, Shared};
use crate::types::ReadHandle;

/// The most scans that read ahead. Further ones read entry by entry.
const SCANS_MAX: usize = 8;
/// The most chunks of one scan, read or in flight.
const CHUNKS_MAX: usize = 6;
/// How many single reads are remembered, to see whether the next one follows them.
const RECENT_MAX: usize = 32;
/// This many sequential reads are treated as a scan.
const READS_IN_A_ROW: u32 = 3;
/// Reads count as sequential across a gap of up to this size, which allows for sync entries and
/// small entries of other logs.
const GAP_BYTES_MAX: u64 = 4 * BLOCK_SIZE as u64;
/// The interval between checks for idle scans. A scan ends after a whole interval without a read.
const IDLE_MAX: Duration = Duration::from_millis(500);

/// The last read of a reader.
#[derive(Clone, Debug)]
struct LastRead {
    segment: u64,
    bytes: Range<u64>,
}

impl LastRead {
    /// Whether `next` follows this read sequentially. Rereading the same entry counts, because a
    /// reply may end in the middle of an entry.
    fn leads_to(&self, next: &LastRead) -> bool {
        self.segment == next.segment
            && (self.bytes.start..=self.bytes.end + GAP_BYTES_MAX).contains(&next.bytes.start)
    }
}

struct Chunk {
    /// Identifies the chunk when its read completes.
    id: u64,
    bytes: Range<u64>,
    is_read: bool,
    /// `None` while it is in flight, and once a read has taken it.
    buffer: Option<BlockBuf>,
}

struct Scan {
    last: LastRead,
    /// The scan's chunks, contiguous and in file order.
    chunks: VecDeque<Chunk>,
    /// Each of these entries gets a chunk to itself, so that it need not be copied.
    large: Vec<Range<u64>>,
    /// The reads waiting for this scan's chunks, in order.
    waiting: VecDeque<(ReadHandle, Range<u64>)>,
    /// The bytes served, for fair scheduling. The scan with the lowest count goes next, so that a
    /// scan of large entries does not starve one of small entries.
    share_bytes: u64,
    /// The offset where the scan began. It reads ahead by about the distance covered so far, so a
    /// short scan wastes little.
    start: u64,
    is_used: bool,
    /// A chunk could not be read.
    has_failed: bool,
}

impl Scan {
    /// Whether the first waiting read can complete.
    fn is_ready(&self) -> bool {
        let Some((_, wanted)) = self.waiting.front() else { return false };
        let mut read = self.chunks.iter().take_while(|chunk| chunk.is_read);
        self.has_failed || read.any(|chunk| wanted.end <= chunk.bytes.end)
    }

    /// Where the chunk that begins at `start` ends.
    fn chunk_end(&self, start: u64, chunk_bytes: usize) -> u64 {
        match self.large.get(self.large.partition_point(|entry| entry.start < start)) {
            Some(entry) if entry.start == start => entry.end,
            next => (start + chunk_bytes as u64).min(next.map_or(u64::MAX, |entry| entry.start)),
        }
    }

    /// The bytes of the `wanted` entry, or `None` if an earlier read has taken its chunk.
    fn take(&mut self, wanted: &Range<u64>, shared: &Shared) -> Option<BlockBuf> {
        let first = self.chunks.front_mut()?;
        if first.bytes == *wanted { first.buffer.take() } else { Some(self.copy(wanted, shared)) }
    }

    fn copy(&self, wanted: &Range<u64>, shared: &Shared) -> BlockBuf {
        let mut out = shared.options.pool.take_fitting((wanted.end - wanted.start) as usize);
        for Chunk { bytes, buffer, .. } in &self.chunks {
            let (start, end) = (bytes.start.max(wanted.start), bytes.end.min(wanted.end));
            if let Some(buffer) = buffer.as_ref().filter(|_| start < end) {
                let within =
                    |of: &Range<u64>| (start - of.start) as usize..(end - of.start) as usize;
                out[within(wanted)].copy_from_slice(&buffer[within(bytes)]);
            }
        }
        out
    }
}

#[derive(Default)]
pub(crate) struct ReadAhead {
    /// Recent reads outside any scan, each with the length of the sequential run that it ends.
    recent: VecDeque<(LastRead, u32)>,
    scans: Vec<Scan>,
    /// The chunks in flight, with their segments; also those of scans that have ended.
    in_flight: Vec<(u64, u64)>,
    chunks_started: u64,
    /// When to check for idle scans next.
    expire_at: Instant,
    /// A floor for each scan's `share_bytes`, so that a new or idle scan cannot monopolize the
    /// disk.
    share_bytes_min: u64,
    throttle: ScanThrottle,
    rate: ScanRate,
    /// Whether the log is being written. Read-ahead is then kept short, so that commits do not
    /// queue behind many chunks.
    is_yielding: bool,
}

impl ReadAhead {
    /// How many chunks were read since the log was opened.
    pub(crate) fn chunks_started(&self) -> u64 {
        self.chunks_started
    }

    /// Whether a read of this segment's file is in flight.
    pub(crate) fn is_reading(&self, segment: u64) -> bool {
        self.in_flight.iter().any(|(_, of)| *of == segment)
    }

    /// When [`ReadAhead::next_ready`] or [`ReadAhead::expire`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let is_ready = self.scans.iter().any(Scan::is_ready);
        let at = if is_ready { self.throttle.next_at() } else { self.expire_at };
        (!self.scans.is_empty()).then_some(at)
    }

    /// Updates the throttle with the total bytes appended since the log was opened.
    pub(crate) fn note_appended(&mut self, now: Instant, appended_bytes: u64) {
        self.throttle.note_appended(now, appended_bytes, self.scans.len());
        self.is_yielding = self.throttle.is_yielding(now);
    }

    pub(crate) fn note_commit_latency(&mut self, now: Instant, took: Duration) {
        if !self.scans.is_empty() {
            self.rate.note_latency(now, took);
        }
    }

    /// Ends the scans that nobody has used for a while.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.expire_at <= now {
            self.expire_at = now + IDLE_MAX;
            let goes_on =
                |scan: &mut Scan| std::mem::take(&mut scan.is_used) || !scan.waiting.is_empty();
            self.scans.retain_mut(goes_on);
        }
    }

    /// Takes over a read of these `bytes` of an open segment if it is part of a scan, and returns
    /// whether it did. The read then completes through [`ReadAhead::next_ready`].
    pub(crate) fn take<D: Disk>(
        &mut self,
        handle: ReadHandle,
        (segment, bytes): (u64, Range<u64>),
        footer: Option<&Rc<LoadedFooter>>,
        shared: &mut Shared,
        disk: &mut D,
    ) -> bool {
        // Read ahead only in segments with a footer, since the others still change. The size limit
        // leaves one chunk spare, because an entry may start at the very end of a chunk.
        let is_full =
            shared.index.segment(segment).is_some_and(|s| s.footer == FooterState::Written);
        let bytes_max = (CHUNKS_MAX - 1) * shared.options.reads.chunk_bytes;
        if !is_full || bytes.end - bytes.start > bytes_max as u64 {
            return false;
        }
        let read = LastRead { segment, bytes };
        let found = self.scans.iter().position(|scan| scan.last.leads_to(&read));
        let Some(at) = found.or_else(|| self.detect(&read)) else { return false };
        let scan = &mut self.scans[at];
        if let (None, Some(footer)) = (found, footer) {
            let chunk_bytes = shared.options.reads.chunk_bytes;
            scan.large = footer.entries_of_size(chunk_bytes / 4..chunk_bytes * 4);
        }
        scan.waiting.push_back((handle, read.bytes.clone()));
        (scan.last, scan.is_used) = (read, true);
        self.advance(at, shared, disk);
        true
    }

    /// Starts a scan if this read completes a sequential run, and returns the scan's index.
    fn detect(&mut self, read: &LastRead) -> Option<usize> {
        let before = self.recent.iter().position(|(last, _)| last.leads_to(read));
        let in_a_row = match before.and_then(|at| self.recent.remove(at)) {
            Some((last, count)) => count + u32::from(last.bytes != read.bytes),
            None => 1,
        };
        let has_room =
            self.scans.len() < SCANS_MAX && self.in_flight.len() < SCANS_MAX * CHUNKS_MAX;
        if in_a_row < READS_IN_A_ROW || !has_room {
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front((read.clone(), in_a_row));
            return None;
        }
        let (last, chunks, waiting) = (read.clone(), VecDeque::new(), VecDeque::new());
        self.scans.push(Scan {
            large: Vec::new(),
            start: read.bytes.start,
            last,
            chunks,
            waiting,
            share_bytes: 0,
            is_used: true,
            has_failed: false,
        });
        Some(self.scans.len() - 1)
    }

    /// Drops the chunks that a scan has passed, and starts the next ones. A read waits for the scan
    /// or has just ended, so the segment is open.
    fn advance<D: Disk>(&mut self, at: usize, shared: &mut Shared, disk: &mut D) {
        let scan = &mut self.scans[at];
        let segment = shared.index.segment(scan.last.segment).expect("a read uses it");
        let (file, tail) = (segment.file.expect("a read uses it"), segment.tail);
        if scan.waiting.is_empty() && (scan.has_failed || scan.last.bytes.end == tail) {
            self.scans.remove(at);
            return;
        }
        let from = scan.waiting.front().map_or(scan.last.bytes.start, |(_, bytes)| bytes.start);
        scan.chunks.retain(|chunk| from < chunk.bytes.end);
        let mut start = scan.chunks.back().map_or(from, |chunk| chunk.bytes.end);
        let near = scan.last.bytes.end + shared.options.reads.chunk_bytes as u64;
        let until = tail.min(if self.is_yielding { near } else { near + (from - scan.start) });
        while scan.chunks.len() < CHUNKS_MAX && start < until && !scan.has_failed {
            let size = (scan.chunk_end(start, shared.options.reads.chunk_bytes).min(tail) - start)
                as usize;
            self.chunks_started += 1;
            let (id, end) = (self.chunks_started, start + size as u64);
            disk.read(
                shared.start(Op::ReadChunk(id)),
                file,
                start,
                shared.options.pool.take_fitting(size),
                size,
            );
            self.in_flight.push((id, scan.last.segment));
            scan.chunks.push_back(Chunk { id, bytes: start..end, is_read: false, buffer: None });
            start = end;
        }
    }

    pub(crate) fn on_chunk(&mut self, id: u64, event: DiskEvent) {
        self.in_flight.retain(|(other, _)| *other != id);
        for scan in &mut self.scans {
            if let Some(chunk) = scan.chunks.iter_mut().find(|chunk| chunk.id == id) {
                let size = chunk.bytes.end - chunk.bytes.start;
                scan.has_failed |= !event.result.is_ok_and(|done| u64::from(done) == size);
                (chunk.is_read, chunk.buffer) = (true, event.buffer);
                return;
            }
        }
    }

    /// The next read that can complete, with its bytes. If the bytes are `None`, the caller must
    /// read the entry from disk itself.
    pub(crate) fn next_ready<D: Disk>(
        &mut self,
        now: Instant,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Option<(ReadHandle, Option<BlockBuf>)> {
        let ready = self.scans.iter().enumerate().filter(|(_, scan)| scan.is_ready());
        let (at, _) = ready.min_by_key(|(_, scan)| scan.share_bytes)?;
        if now < self.throttle.next_at() {
            return None;
        }
        let scan = &mut self.scans[at];
        let (handle, wanted) = scan.waiting.pop_front().expect("it is ready");
        let size = wanted.end - wanted.start;
        let bytes_per_s = match shared.options.reads.scan_bytes_per_s {
            0 => self.rate.bytes_per_s(),
            fixed => fixed,
        };
        self.throttle.note_served(now, size, bytes_per_s);
        self.share_bytes_min = self.share_bytes_min.max(scan.share_bytes);
        scan.share_bytes = self.share_bytes_min + size;
        let bytes = (!scan.has_failed).then(|| scan.take(&wanted, shared)).flatten();
        self.advance(at, shared, disk);
        Some((handle, bytes))
    }
}
