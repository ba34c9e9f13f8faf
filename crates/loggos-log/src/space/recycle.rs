//! Recycling: the file of a dead segment becomes the next segment, and is not filled with zeros. A
//! disk overwrites blocks about 1.4 times as fast as it writes fresh ones, and discards nothing.
//!
//! `reclaim.rs` keeps such files while the log is busy ([`DeadSegments`]). `preallocate.rs` takes
//! one, and prepares it under a temporary name ([`Recycling`]):
//!
//! 1. it records what each sector holds ([`OldSectors`]). Large values are not read for that: their
//!    entries have the checksums;
//! 2. it writes that table after the segment, and zeros where recovery looks first: the segment's
//!    header, its first entry, the end of its footer.
//!
//! Guarantee: all of that is durable before the file has its new name. Every header names its
//! segment, and no number is used twice, so an old entry never continues the chain.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use loggos_base::Instant;
use loggos_base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE, KIB, MIB, block_align};
use loggos_base::sectors::value_checksums;
use loggos_io::{Disk, DiskEvent, FileId, Sync, WritePart};

use crate::error::LogFailure;
use crate::format::footer;
use crate::format::headers::{GENERATION_FIRST, segment_name};
use crate::format::old_sectors::OldSectors;
use crate::options::{FREE_SEGMENTS_MIN, LogOptions};
use crate::shared::{Op, Shared};

const BLOCK: u64 = BLOCK_SIZE as u64;

/// How often it is checked whether dead segments are worth keeping.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Dead segments are not kept if the log takes more than this many check intervals to fill a
/// segment.
const INTERVALS_PER_SEGMENT_MAX: u64 = 256;
/// At each check, a busy log removes one in this many of its excess files. Removals delay commits,
/// and a segment compaction can free hundreds of files at once.
const EXCESS_PARTS: u64 = 64;
/// A log that grows by less than this per interval removes all excess files at once. With small
/// segments, a trickle of commands would otherwise add files as fast as they are removed.
const PACED_BYTES_MIN: u64 = 256 * KIB as u64;
/// The most bytes of a footer in one read.
const FOOTER_READ_BYTES: usize = 256 * KIB;
/// The most reads of one step.
const READS_MAX: usize = 16;
/// The most bytes of one write.
const WRITE_BYTES_MAX: usize = MIB;

/// The files of segments that have left the log and wait to be recycled.
#[derive(Debug, Default)]
pub(crate) struct DeadSegments {
    numbers: VecDeque<u64>,
    /// One file is kept although space is short. A log that compacts a full disk needs each
    /// segment that it frees, and another group or program would take the space of a removed one.
    pub is_one_needed: bool,
    check_at: Instant,
    /// The bytes that had been appended at the last check.
    appended_bytes: u64,
}

impl DeadSegments {
    pub(crate) fn count(&self) -> u64 {
        self.numbers.len() as u64
    }

    /// Keeps the file for now, unless space is short. Returns whether it does.
    pub(crate) fn keep<D: Disk>(&mut self, number: u64, options: &LogOptions, disk: &D) -> bool {
        let is_needed = self.is_one_needed && self.numbers.is_empty();
        let has_room =
            options.recycle_bytes_max > 0 && (is_needed || has_free_space(options, disk));
        self.numbers.extend(has_room.then_some(number));
        has_room
    }

    pub(crate) fn take(&mut self) -> Option<u64> {
        self.numbers.pop_front()
    }

    /// When [`DeadSegments::release`] is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        (!self.numbers.is_empty()).then_some(self.check_at)
    }

    /// Returns the files that are to be removed: all if the log is nearly idle or space is short,
    /// else some of those over the bound. `appended_bytes` is the total since the log was opened.
    pub(crate) fn release<D: Disk>(
        &mut self,
        now: Instant,
        appended_bytes: u64,
        options: &LogOptions,
        disk: &D,
    ) -> VecDeque<u64> {
        if now < self.check_at {
            return VecDeque::new();
        }
        let grown = appended_bytes - std::mem::replace(&mut self.appended_bytes, appended_bytes);
        self.check_at = now + CHECK_INTERVAL;
        let is_busy = grown >= options.segment_bytes / INTERVALS_PER_SEGMENT_MAX;
        let keeps = self.numbers.is_empty() || (is_busy && has_free_space(options, disk));
        let excess = self.count().saturating_sub(options.recycle_bytes_max / options.segment_bytes);
        let parts = if grown >= PACED_BYTES_MIN { EXCESS_PARTS } else { 1 };
        let kept = if keeps { self.count() - excess.div_ceil(parts) } else { 0 };
        self.numbers.split_off(kept.max(self.count().min(self.is_one_needed.into())) as usize)
    }
}

/// Whether the disk has enough free space to keep dead segments. False if free space is unknown.
fn has_free_space<D: Disk>(options: &LogOptions, disk: &D) -> bool {
    disk.free_bytes().is_ok_and(|free| free / options.segment_bytes >= FREE_SEGMENTS_MIN)
}

/// A value that recycling skips, using the sector checksums in its entry instead.
#[derive(Clone, Debug)]
struct LargeValue {
    /// The offset of its entry.
    entry: u64,
    /// Where the checksums of its sectors are in the entry.
    checksums: Range<usize>,
}

impl LargeValue {
    /// The byte range of the blocks that contain only this value.
    fn blocks(&self) -> Range<u64> {
        self.entry + BLOCK..self.entry + self.checksums.start as u64 / BLOCK * BLOCK
    }
}

#[derive(Debug)]
enum Transfer {
    Footer,
    /// A read of old sectors. If it follows a skipped value, it starts with that value's checksums.
    Read(Option<LargeValue>),
    Write,
}

#[derive(Debug)]
pub(crate) enum RecyclingStep {
    /// More is to be read or written.
    Continue,
    /// The file is ready once it is flushed.
    Done,
    /// The file cannot be used, for this reason.
    Unusable(String),
}

/// The preparation of one dead segment's file.
#[derive(Debug)]
pub(crate) struct Recycling {
    /// The dead segment's old number.
    dead: u64,
    table: OldSectors,
    /// The beginning of the footer, as far as it has been read.
    footer: Vec<u8>,
    /// The footer's size, once its last block has been read.
    footer_bytes: Option<usize>,
    /// The large values that have not been reached yet. `None` until the footer is read.
    large_values: Option<VecDeque<LargeValue>>,
    /// The sectors before this offset are recorded, or being read.
    recorded: u64,
    is_writing: bool,
    /// The size and kind of each operation in flight, by offset.
    in_flight: BTreeMap<u64, (usize, Transfer)>,
    unusable: Option<String>,
}

impl Recycling {
    /// Whether an unusable file could be read, and failed only when its table was written.
    pub(crate) fn lacks_space(&self) -> bool {
        self.is_writing
    }

    /// Starts recycling the segment `dead`. With `has_damage`, all values are read, because their
    /// stored checksums may not match the disk.
    pub(crate) fn new(dead: u64, has_damage: bool, options: &LogOptions) -> Recycling {
        Recycling {
            dead,
            table: OldSectors::new(options.segment_bytes),
            footer: Vec::new(),
            footer_bytes: None,
            large_values: has_damage.then(VecDeque::new),
            recorded: 0,
            is_writing: false,
            in_flight: BTreeMap::new(),
            unusable: None,
        }
    }

    pub(crate) fn dead(&self) -> u64 {
        self.dead
    }

    /// How many bytes of the segment are recorded.
    pub(crate) fn recorded_bytes(&self) -> u64 {
        self.recorded
    }

    /// Starts the next step, which reads about `chunk` bytes, or all checksums of a huge value.
    pub(crate) fn start<D: Disk>(
        &mut self,
        file: FileId,
        chunk: usize,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        let segment_bytes = shared.options.segment_bytes;
        if self.recorded == segment_bytes {
            return self.write(file, shared, disk);
        }
        self.plan_reads(chunk as u64, segment_bytes);
        for (&offset, &(size, _)) in &self.in_flight {
            disk.read(shared.start(Op::Recycle(offset)), file, offset, shared.buffer(size), size);
        }
    }

    fn plan_reads(&mut self, chunk: u64, segment_bytes: u64) {
        let Some(values) = &mut self.large_values else {
            let missing = self.footer_bytes.unwrap_or(BLOCK_SIZE) - self.footer.len();
            let read = (missing.min(FOOTER_READ_BYTES), Transfer::Footer);
            self.in_flight.insert(segment_bytes - missing as u64, read);
            return;
        };
        let mut bytes = 0;
        while bytes < chunk && self.in_flight.len() < READS_MAX && self.recorded < segment_bytes {
            let skips = values.front().is_some_and(|value| value.blocks().start == self.recorded);
            let value = if skips { values.pop_front() } else { None };
            let start = value.as_ref().map_or(self.recorded, |value| value.blocks().end);
            let end = values.front().map_or(segment_bytes, |value| value.blocks().start);
            let needed = value.as_ref().map_or(0, |LargeValue { checksums, .. }| {
                block_align(checksums.start % BLOCK_SIZE + checksums.len())
            });
            let size = chunk.max(needed as u64).min(end - start);
            self.in_flight.insert(start, (size as usize, Transfer::Read(value)));
            (self.recorded, bytes) = (start + size, bytes + size);
        }
    }

    fn write<D: Disk>(&mut self, file: FileId, shared: &mut Shared, disk: &mut D) {
        self.is_writing = true;
        let (end, zeros) = (shared.options.segment_bytes, [0; 2 * BLOCK_SIZE]);
        let blank = [(0, &zeros[..]), (end - BLOCK, &zeros[..BLOCK_SIZE])];
        let table =
            (end..).step_by(WRITE_BYTES_MAX).zip(self.table.bytes().chunks(WRITE_BYTES_MAX));
        for (offset, bytes) in blank.into_iter().chain(table) {
            let mut buffer = shared.buffer(bytes.len());
            buffer[..bytes.len()].copy_from_slice(bytes);
            let parts = vec![WritePart::Buffer(Rc::new(buffer), bytes.len())];
            disk.write(shared.start(Op::Recycle(offset)), file, offset, parts, Sync::Cached);
            self.in_flight.insert(offset, (bytes.len(), Transfer::Write));
        }
    }

    /// Handles the completion of the read or write at `offset`. Returns `None` while the step has
    /// other operations in flight.
    ///
    /// # Errors
    /// A write has failed for a reason other than a lack of space.
    pub(crate) fn on_completion(
        &mut self,
        offset: u64,
        event: DiskEvent,
        options: &LogOptions,
    ) -> Result<Option<RecyclingStep>, LogFailure> {
        let (size, transfer) = self.in_flight.remove(&offset).expect("it was started");
        let bytes = event.buffer.as_ref().map_or(&[][..], |buffer| &buffer[..size]);
        match (event.result, transfer) {
            (Err(error), Transfer::Write) if !error.is_full() => {
                let doing = format!("recycling {}", segment_name(self.dead));
                return Err(LogFailure::failed(&doing, &error));
            }
            (Err(error), _) => self.unusable = Some(error.to_string()),
            (Ok(done), _) if done as usize != size => {
                self.unusable = Some(format!("{done} of {size} bytes were transferred"));
            }
            (Ok(_), Transfer::Footer) => self.add_to_footer(bytes, options),
            (Ok(_), Transfer::Read(value)) => self.record(offset, bytes, value),
            (Ok(_), Transfer::Write) => {}
        }
        Ok(self.in_flight.is_empty().then(|| match self.unusable.take() {
            Some(why) => RecyclingStep::Unusable(why),
            None if self.is_writing => RecyclingStep::Done,
            None => RecyclingStep::Continue,
        }))
    }

    /// Takes the segment's last block first, and then the footer from its beginning. A segment
    /// without an intact footer is read whole.
    fn add_to_footer(&mut self, bytes: &[u8], options: &LogOptions) {
        if self.footer_bytes.is_some() {
            self.footer.extend_from_slice(bytes);
        } else {
            let size = footer::stated_size(bytes).filter(|of| *of as u64 <= options.segment_bytes);
            self.footer_bytes = size;
            self.footer.reserve_exact(size.unwrap_or(0));
        }
        if self.footer_bytes.is_none_or(|size| size == self.footer.len()) {
            let footer = std::mem::take(&mut self.footer);
            self.large_values = Some(self.large_values(&footer, options).unwrap_or_default());
        }
    }

    /// The large values that a footer lists, if it is intact.
    fn large_values(&self, bytes: &[u8], options: &LogOptions) -> Option<VecDeque<LargeValue>> {
        let location = options.location(self.dead, GENERATION_FIRST);
        let (trailer, entries) = footer::decode_rows(bytes, &location).ok()?;
        footer::tail_of(&trailer, &entries, options.segment_bytes).ok()?;
        let large = entries.iter().filter_map(|entry| {
            let checksums = value_checksums(entry.value_size as usize)?;
            Some(LargeValue { entry: entry.offset.into(), checksums })
        });
        Some(large.collect())
    }

    fn record(&mut self, offset: u64, bytes: &[u8], value: Option<LargeValue>) {
        if let Some(LargeValue { entry, checksums }) = value {
            let checksums = &bytes[checksums.start % BLOCK_SIZE..][..checksums.len()];
            if !self.table.add_checksums(entry + ENTRY_HEADER_SIZE as u64, checksums) {
                self.unusable = Some("a sector of a value has the checksum of a header".to_owned());
            }
        }
        self.table.add(offset, bytes);
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::sectors::entry_size;
    use loggos_base::{
        Ballot, BlockPool, Checksum, GroupId, Incarnation, LogId, NodeId, Position, Slot,
        SlotLayout, Span,
    };

    use super::*;
    use crate::index::entry::{EntryState, IndexEntry};

    const ENTRIES: usize = 60;
    const VALUE_BYTES: usize = 96 * KIB;

    /// A segment whose footer lists large values, each with records of this many logs.
    fn segment(logs: u32, options: &LogOptions) -> Vec<u8> {
        let spans = (1..=logs).map(|log| Span { log: LogId(log), first: Position(0), records: 1 });
        let layout =
            Rc::new(SlotLayout { spans: spans.collect(), refused: vec![], timestamp_ms: 0 });
        let entries = Vec::from_iter((0..ENTRIES).map(|at| IndexEntry {
            slot: Slot(at as u64 + 1),
            ballot: Ballot { round: 1, node: NodeId(1) },
            first: Position(0),
            offset: (BLOCK_SIZE + at * entry_size(VALUE_BYTES)) as u32,
            value_size: VALUE_BYTES as u32,
            records: 0,
            state: EntryState::Applied,
            layout_bytes_max: 0,
            more: Some(layout.clone()),
        }));
        let trailer = footer::Trailer {
            location: options.location(1, GENERATION_FIRST),
            count: ENTRIES as u32,
            layouts: footer::section_bytes(&entries) as u32,
            first_sequence: 1,
            applied: Slot(ENTRIES as u64),
            last: Checksum(0),
            chosen_max: Slot::NONE,
        };
        let mut bytes = vec![0; options.segment_bytes as usize];
        let start = bytes.len() - trailer.size();
        footer::encode(&trailer, &entries, &mut bytes[start..]);
        bytes
    }

    fn skipped_values(segment: &[u8], options: &LogOptions) -> usize {
        let mut recycling = Recycling::new(1, false, options);
        while recycling.large_values.is_none() {
            recycling.plan_reads(BLOCK, options.segment_bytes);
            let (offset, (size, _)) = recycling.in_flight.pop_first().unwrap();
            assert!(size <= FOOTER_READ_BYTES);
            recycling.add_to_footer(&segment[offset as usize..][..size], options);
        }
        recycling.large_values.unwrap().len()
    }

    #[test]
    fn all_checksums_of_a_huge_value_are_read_at_once() {
        let options = &LogOptions::new(Incarnation(7), NodeId(1), GroupId(0), BlockPool::new(0));
        let (mut recycling, checksums) =
            (Recycling::new(1, false, options), value_checksums(16 * MIB).unwrap());
        recycling.large_values =
            Some([LargeValue { entry: BLOCK, checksums: checksums.clone() }].into());
        recycling.plan_reads(16 * BLOCK, options.segment_bytes);
        let (offset, (size, _)) = recycling.in_flight.pop_last().unwrap();
        assert!(
            offset as usize <= BLOCK_SIZE + checksums.start
                && offset as usize + size >= BLOCK_SIZE + checksums.end
        );
    }

    #[test]
    fn large_values_are_skipped_with_an_intact_footer_of_any_size() {
        let options = LogOptions::new(Incarnation(7), NodeId(1), GroupId(0), BlockPool::new(0));
        let options = &LogOptions { segment_bytes: 12 * MIB as u64, ..options };
        for logs in [1, 300, 3000] {
            let segment = &mut segment(logs, options);
            assert_eq!(skipped_values(segment, options), ENTRIES, "{logs} logs");
            // Corrupt the magic number, the size (beyond the segment, then merely wrong), and the
            // contents.
            for at in [128, 89, 90, 4000].map(|from_end| segment.len() - from_end) {
                segment[at] ^= 1;
                assert_eq!(skipped_values(segment, options), 0, "{logs} logs, byte {at}");
                segment[at] ^= 1;
            }
        }
    }
}
