//! Scans the chain of entries on disk, and searches past its end for evidence of damage. Used by
//! recovery and by inspect; changes nothing.
//!
//! The chain ends at the first place where no entry follows that continues it. Whether that is a
//! torn tail or damage depends on the data at the end and after it.
//!
//! At the end: a device writes sectors atomically, so after an incomplete write each sector is
//! either fully written or blank ([`EndKind::Torn`]). The header is one sector, with checksums of
//! all others. Anything else (a sector that is neither, or that cannot be read) was written and has
//! changed since ([`EndKind::Damaged`]).
//!
//! After the end: each header records which sequence was acknowledged as durable when it was
//! written. If any header after the end records the missing sequence, or a later one, then the
//! missing entry was durable, and this is damage, whatever it looks like. If none does, a torn or
//! blank end was part of the writes in flight, of which any sector may have reached the disk or
//! not.
//!
//! In a recycled segment a sector that still has its old content counts as blank, here and wherever
//! this file mentions zeros (`old_sectors.rs`).
//!
//! Only the first missing entry is checked in this way: nothing after an entry that was never
//! durable was ever acknowledged.

use loggos_base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE, MIB, SECTOR_SIZE};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::sectors::EntryIntegrity;
use loggos_base::{BlockBuf, BlockPool, Checksum, Slot};
use loggos_io::{FileId, Storage};

use crate::error::LogError;
use crate::format::footer::{self, FOOTER_BYTES_MAX, Trailer};
use crate::format::headers::{
    BlockLocation, EntryHeader, EntryKind, GENERATION_FIRST, SegmentHeader, check_location,
    is_zero, value_digest,
};
use crate::format::old_sectors::OldSectors;
use crate::index::entry::IndexEntry;
use crate::index::segment::SegmentOutline;
use crate::options::{WRITE_BYTES_MAX, WRITES_UNACKNOWLEDGED_MAX};
use crate::write::promise::LogStart;

/// How much is read at once during a scan.
pub(crate) const READ_AHEAD_BYTES: usize = MIB;

/// How often a failed read is retried before the block counts as damaged. Damage may cost the node
/// its vote, which a transient device error should not.
pub(crate) const UNREADABLE_RETRIES: u32 = 4;

/// Reads a segment's file forwards, through a window.
pub(crate) struct SegmentReader {
    pub file: FileId,
    pub name: String,
    pub length: u64,
    /// The least that is read at once. Callers who need single blocks lower it.
    pub read_ahead: usize,
    /// Whether an unreadable block is treated as damage instead of as an I/O error.
    pub unread_is_damage: bool,
    /// The last sequence and slot that a checkpoint covers, if the node has peers. Up to there, a
    /// damaged value or a flipped header bit is repairable and does not end the chain.
    pub repairable: (u64, Slot),
    /// Such damage to any entry below this sequence is skipped too. The caller must then prove that
    /// nothing is lost.
    pub skips_below: u64,
    /// The damaged entries that a scan has skipped.
    pub damaged: Vec<SkippedEntry>,
    pool: BlockPool,
    buffer: BlockBuf,
    start: u64,
    filled: usize,
}

/// A damaged entry whose header could still be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SkippedEntry {
    pub sequence: u64,
    /// `None` for a sync entry.
    pub slot: Option<Slot>,
    /// Whether a checkpoint covers it, so that no replay needs it.
    pub is_covered: bool,
}

impl SegmentReader {
    pub(crate) fn new(file: FileId, name: String, length: u64, pool: &BlockPool) -> SegmentReader {
        // The buffer need not be larger than the file.
        let window = usize::try_from(length).unwrap_or(usize::MAX).min(BUFFER_BYTES_MAX);
        let buffer = pool.take(window);
        let read_ahead = READ_AHEAD_BYTES;
        let (unread_is_damage, start, filled) = (false, 0, 0);
        SegmentReader {
            file,
            name,
            length,
            read_ahead,
            unread_is_damage,
            repairable: (0, Slot::NONE),
            skips_below: 0,
            damaged: Vec::new(),
            pool: pool.clone(),
            buffer,
            start,
            filled,
        }
    }

    /// The `length` bytes at `offset` (whole blocks); fewer only at the end of the file.
    pub(crate) fn at(
        &mut self,
        storage: &mut dyn Storage,
        offset: u64,
        length: usize,
    ) -> Result<&[u8], LogError> {
        let end = offset + length as u64;
        if offset < self.start || end > self.start + self.filled as u64 {
            let left = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
            let wanted = length.max(self.read_ahead).min(left);
            if wanted > self.buffer.capacity() {
                self.buffer = self.pool.take(wanted);
            }
            self.start = offset;
            self.filled = 0;
            if wanted == 0 {
                return Ok(&[]);
            }
            let mut read = storage.read_at(self.file, offset, &mut self.buffer, wanted);
            let retries =
                if self.unread_is_damage { UNREADABLE_RETRIES } else { u32::from(wanted > length) };
            for _ in 0..retries {
                if read.is_ok() {
                    break;
                }
                // Retry without read-ahead: the bad block may lie beyond the requested range, for
                // example in a footer.
                self.read_ahead = BLOCK_SIZE;
                read = storage.read_at(self.file, offset, &mut self.buffer, length);
            }
            let reading = || format!("reading {} at {offset}", self.name);
            self.filled = read.map_err(|error| LogError::io(reading())(error))?;
        }
        let from = (offset - self.start) as usize;
        let to = (from + length).min(self.filled);
        Ok(&self.buffer[from.min(to)..to])
    }

    /// Reads the table of the segment's old sectors, which is empty unless it was recycled.
    fn old_sectors(&mut self, storage: &mut dyn Storage) -> Result<OldSectors, LogError> {
        let segment_bytes = self.length;
        let measuring = LogError::io(format!("measuring {}", self.name));
        let file_bytes = storage.len(self.file).map_err(measuring)?;
        if !OldSectors::fits(file_bytes, segment_bytes) {
            return Ok(OldSectors::default());
        }
        let (mut table, unread_is_damage) = (Vec::new(), self.unread_is_damage);
        self.length = file_bytes;
        let read = (segment_bytes..file_bytes).step_by(BLOCK_SIZE).try_for_each(|offset| {
            match self.at(storage, offset, BLOCK_SIZE) {
                // Without this part of the table, the old sectors that it lists will look damaged.
                Err(_) if unread_is_damage => table.extend([0; BLOCK_SIZE]),
                block => table.extend_from_slice(block?),
            }
            Ok(())
        });
        self.length = segment_bytes;
        if file_bytes > segment_bytes {
            self.filled = 0;
        }
        read.map(|()| OldSectors::from_bytes(table))
    }
}

/// A position in the chain of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chain {
    /// The sequence of the next entry.
    pub sequence: u64,
    /// The checksum of the last header.
    pub previous: Checksum,
    /// The highest chosen watermark so far.
    pub chosen: Slot,
}

impl Chain {
    /// The chain position before the first entry of a log.
    pub(crate) fn start_of(log: &LogStart) -> Chain {
        Chain { sequence: log.sequence, previous: log.previous, chosen: log.trimmed }
    }

    /// The chain position after the next segment, which has this outline.
    pub(crate) fn behind(&self, outline: &SegmentOutline) -> Chain {
        let sequence = self.sequence + u64::from(outline.count);
        Chain { sequence, previous: outline.last, chosen: self.chosen.max(outline.chosen_max) }
    }

    /// Whether the segment with this header comes next.
    pub(crate) fn continues_in(&self, header: &SegmentHeader) -> bool {
        (header.first_sequence, header.previous) == (self.sequence, self.previous)
    }

    /// Checks that this entry comes next.
    pub(crate) fn check_next(&self, header: &EntryHeader) -> Result<(), String> {
        if (header.sequence, header.previous) == (self.sequence, self.previous) {
            return Ok(());
        }
        let (found, wanted, previous) = (header.sequence, self.sequence, self.previous);
        Err(format!(
            "entry {found} does not continue the chain (entry {wanted} after header {previous})"
        ))
    }
}

/// Where the chain ends, and why no entry follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChainEnd {
    pub offset: u64,
    pub slot: Option<Slot>,
    pub why: String,
    pub kind: EndKind,
}

/// The kind of data at the end of the chain, in order of increasing severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EndKind {
    /// Zeros, or the end of the segment.
    Empty,
    /// An incomplete write; or the remains of an older generation, or of a footer.
    Torn,
    /// Data that was written completely and has since been corrupted.
    Damaged,
}

/// Scans entries from the offset `from` for as long as they continue the chain, and stops before
/// the sequence `until`. A scan from the start of the segment also detects when no further entry
/// would fit.
pub(crate) fn scan_entries(
    reader: &mut SegmentReader,
    storage: &mut dyn Storage,
    location: &BlockLocation,
    from: u64,
    until: u64,
    chain: &mut Chain,
    visit: &mut dyn FnMut(&EntryHeader, &[u8]),
) -> Result<ChainEnd, LogError> {
    use EndKind::{Damaged, Empty, Torn};
    let mut offset = from;
    let unread_is_damage = reader.unread_is_damage;
    let (old, (sequence_max, slot_max)) = (reader.old_sectors(storage)?, reader.repairable);
    let (mut count, mut room, skips_below) = (0, 0, reader.skips_below);
    let is_whole = from == BLOCK_SIZE as u64;
    loop {
        let end = |slot, why: String, kind| Ok(ChainEnd { offset, slot, why, kind });
        let is_full = is_whole
            && !footer::has_room(
                offset,
                count,
                room,
                (BLOCK_SIZE, 0),
                reader.length,
                FOOTER_BYTES_MAX,
            );
        if chain.sequence >= until {
            return end(None, "the next segment continues the chain".into(), Empty);
        }
        let block = match reader.at(storage, offset, BLOCK_SIZE) {
            Err(error) if unread_is_damage => {
                let kind = if is_full { Torn } else { Damaged };
                return end(None, error.to_string(), kind);
            }
            block => block?,
        };
        if block.len() < BLOCK_SIZE {
            return end(None, "the segment ends here".into(), Empty);
        }
        let continuing = |(header, _): &(EntryHeader, Checksum)| {
            !is_full && header.check_at(location, offset).and(chain.check_next(header)).is_ok()
        };
        let intact = EntryHeader::decode(block).ok().filter(continuing);
        let (may_skip, may_be_covered) =
            (chain.sequence < skips_below, chain.sequence <= sequence_max);
        let flipped = || {
            let found = (may_skip || may_be_covered).then(|| EntryHeader::decode_flipped(block));
            found?.filter(continuing).filter(|(header, _)| may_skip || header.slot <= slot_max)
        };
        let Some((header, checksum)) = intact.or_else(flipped) else {
            return Ok(end_at(block, (location, offset), is_full, chain, &old));
        };
        let slot = (header.kind == EntryKind::Value).then_some(header.slot);
        let size = header.entry_size();
        let is_covered = may_be_covered && header.slot <= slot_max;
        let is_repairable = is_covered || may_skip;
        let entry = match reader.at(storage, offset, size) {
            Err(_) if is_repairable => None,
            Err(error) if unread_is_damage => return end(slot, error.to_string(), Damaged),
            entry => Some(entry?),
        };
        let is_old = |start: usize, sector: &[u8]| old.contains(offset + start as u64, sector);
        let is_intact = match entry.map(|entry| (header.verify_value(entry, &is_old), entry)) {
            None => false,
            Some((EntryIntegrity::Intact, _)) => intact.is_some(),
            Some((_, entry)) if is_repairable && entry.len() == size => false,
            Some((EntryIntegrity::Torn(why), _)) => return end(slot, why, Torn),
            Some((EntryIntegrity::Damaged(why), _)) => return end(slot, why, Damaged),
        };
        let value_size = header.value_size as usize;
        let value = entry.map_or(&[][..], |entry| &entry[ENTRY_HEADER_SIZE..][..value_size]);
        if is_intact && header.value_digest != 0 && header.value_digest != value_digest(value) {
            return end(slot, "an old sector has the checksum of the new one".into(), Torn);
        }
        visit(&header, value);
        let sequence = header.sequence;
        reader.damaged.extend((!is_intact).then_some(SkippedEntry { sequence, slot, is_covered }));
        (count, room) = (count + 1, room + u64::from(header.layout_bytes_max));
        chain.sequence += 1;
        chain.previous = checksum;
        chain.chosen = chain.chosen.max(header.chosen);
        offset += size as u64;
    }
}

/// Classifies a `block` that does not continue the chain. `is_full`: no entry fits there.
fn end_at(
    block: &[u8],
    (location, offset): (&BlockLocation, u64),
    is_full: bool,
    chain: &Chain,
    old: &OldSectors,
) -> ChainEnd {
    let end = |slot, why: &str, kind| ChainEnd { offset, slot, why: why.to_owned(), kind };
    if is_unwritten(block, offset, old) {
        let why = if is_zero(block) { "the block is all zeros" } else { "the block is old" };
        return end(None, why, EndKind::Empty);
    }
    if is_full {
        // A footer can begin here. It is derived from the entries, so a torn one is no loss.
        return end(None, "the segment is full", EndKind::Torn);
    }
    if is_unwritten(&block[..SECTOR_SIZE], offset, old) {
        return end(None, "the header's sector is blank", EndKind::Torn);
    }
    let header = match EntryHeader::decode(block) {
        Ok((header, _)) => header,
        Err(why) => return end(None, &why, EndKind::Damaged),
    };
    let checked = header.check_at(location, offset).and(chain.check_next(&header));
    let why = checked.expect_err("it does not continue the chain");
    let is_stale = header.is_older_generation_of(location);
    let slot = (header.kind == EntryKind::Value).then_some(header.slot);
    end(slot, &why, if is_stale { EndKind::Torn } else { EndKind::Damaged })
}

/// Whether each sector of these `bytes` at `offset` is zero or old.
fn is_unwritten(bytes: &[u8], offset: u64, old: &OldSectors) -> bool {
    let mut sectors = (offset..).step_by(SECTOR_SIZE).zip(bytes.chunks(SECTOR_SIZE));
    sectors.all(|(offset, sector)| is_zero(sector) || old.contains(offset, sector))
}

/// The footer at the end of a segment.
pub(crate) enum FoundFooter {
    /// The segment has no footer: its last block is blank.
    None,
    /// The last block is not blank, but there is no intact footer.
    Damaged(String),
    /// The footer is unreadable, so it may list entries that are missing. That is ruled out only if
    /// the next segment continues the chain.
    Unread(LogError),
    Valid(Trailer, Vec<IndexEntry>),
}

/// Reads and verifies the footer of a segment.
pub(crate) fn read_footer(
    reader: &mut SegmentReader,
    storage: &mut dyn Storage,
    location: &BlockLocation,
) -> FoundFooter {
    find_footer(reader, storage, location).unwrap_or_else(FoundFooter::Unread)
}

fn find_footer(
    reader: &mut SegmentReader,
    storage: &mut dyn Storage,
    location: &BlockLocation,
) -> Result<FoundFooter, LogError> {
    let Some(last) = reader.length.checked_sub(BLOCK_SIZE as u64) else {
        return Ok(FoundFooter::None);
    };
    let block = reader.at(storage, last, BLOCK_SIZE)?;
    if is_zero(block) {
        return Ok(FoundFooter::None);
    }
    let Some(size) = footer::stated_size(block) else {
        return Ok(FoundFooter::Damaged("the index footer's last block is damaged".into()));
    };
    let Some(offset) = reader.length.checked_sub(size as u64) else {
        return Ok(FoundFooter::Damaged("the index footer is larger than its segment".into()));
    };
    let mut bytes = Vec::with_capacity(size);
    for at in (0..size).step_by(BUFFER_BYTES_MAX) {
        let length = (size - at).min(BUFFER_BYTES_MAX);
        bytes.extend_from_slice(reader.at(storage, offset + at as u64, length)?);
    }
    Ok(match footer::decode(&bytes, location) {
        Ok((trailer, entries)) => FoundFooter::Valid(trailer, entries),
        Err(why) => FoundFooter::Damaged(why),
    })
}

/// The data that one segment contains past the end of the chain.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    /// The first proof that the missing entry was durable.
    pub proof: Option<String>,
    /// The blocks that are not zero or cannot be read: offset and length of each contiguous range.
    pub ranges: Vec<(u64, u64)>,
}

/// How much to read of a segment that the last writes may have reached: enough for all writes in
/// flight, plus the first later write, which attests their durability (see [`is_blank`]).
const IN_FLIGHT_BYTES: u64 = ((WRITES_UNACKNOWLEDGED_MAX + 1) * WRITE_BYTES_MAX) as u64;
/// How many segments those writes can span. Each write stays within one segment.
const IN_FLIGHT_SEGMENTS: u64 = WRITES_UNACKNOWLEDGED_MAX as u64 + 1;

/// Whether a segment past the end of the chain can be skipped, because every block that a write
/// could have reached is blank. `distance` counts segments from the one in which the chain ends,
/// which has distance 0.
///
/// A node may have thousands of preallocated segments, and no start should read them whole. The
/// writer's rules limit where data can be. A write is in one segment and has at most
/// [`WRITE_BYTES_MAX`]. Writes follow each other without a gap, and the first one of a segment
/// begins with the segment's first block. Write n+2 starts only after write n is acknowledged
/// ([`WRITES_UNACKNOWLEDGED_MAX`]). A footer is written only into segments whose entries are all
/// durable. (A version that lowers these bounds must still read as far as this version may have
/// written.)
///
/// Let W1 be the write with the missing entry, and W2, W3, … the writes after it. The chain goes up
/// to the missing entry. So W1 is in segment 0 (by distance) or at the start of segment 1; W2 is in
/// 0, in 1, or at the start of 2; W3 is in 0, in 1, after W2 in 2, or at the start of 3.
///
/// - The missing entry was never acknowledged. Then W3 was never started, and the remains of W1 and
///   W2, which must be truncated, are in segments 0 and 1 or in the first `WRITE_BYTES_MAX` bytes
///   of 2. All of these blocks are read. Example: W1 fills segment 1 and is lost; W2, at the start
///   of segment 2, has reached the disk except for its header. If W2 were left there, its entries
///   could be taken for entries again when the same W1 has been written once more.
/// - It was acknowledged, and is damaged. Then W3 and every later write record that in each header.
///   Segments 0 and 1 are read whole; 2 and 3 at least as far as W3 can go (12 MiB); later ones in
///   their first block, where a segment that was begun has its header, and in their last one, where
///   a full segment has its footer. A segment with anything but zeros there is read whole. So
///   damage passes for a torn tail only if, besides the missing entry, all of this has turned to
///   zeros: W3, everything else in segments 0 and 1 and in those 12 MiB, and the first and last
///   block of every segment after them. (Read whole, the later segments would show the damage even
///   then, as far as anything is left in them; a hole of that size cannot be distinguished from the
///   loss of everything after it.)
///
/// The write of a huge entry exceeds `WRITE_BYTES_MAX`, but starts only when all earlier writes are
/// acknowledged. So it is either W1, whose segment is read whole, or its header records W1.
///
/// No write was in flight to the blocks that are not read. Any data there is corrupted blank space
/// or a misdirected write, and is found and truncated once the log's end comes near. It is
/// harmless, because an entry continues the chain only if it was written for exactly that location
/// and predecessor.
pub(crate) fn is_blank(
    reader: &mut SegmentReader,
    storage: &mut dyn Storage,
    distance: u64,
) -> Result<bool, LogError> {
    let bytes = match distance {
        0 | 1 => return Ok(false),
        2..=IN_FLIGHT_SEGMENTS => IN_FLIGHT_BYTES,
        _ => BLOCK_SIZE as u64,
    };
    // Distant segments need no table, because recycling zeroes their first and last blocks.
    let is_near = distance <= IN_FLIGHT_SEGMENTS;
    let old = if is_near { reader.old_sectors(storage)? } else { OldSectors::default() };
    let bytes = bytes.min(reader.length);
    let last = reader.length.saturating_sub(BLOCK_SIZE as u64);
    reader.read_ahead = BLOCK_SIZE;
    let mut blank = true;
    let mut offset = 0;
    while blank && offset < bytes {
        let length = (READ_AHEAD_BYTES as u64).min(bytes - offset);
        blank = is_unwritten_at(reader, storage, offset, length as usize, &old)?;
        offset += length;
    }
    blank = blank && is_unwritten_at(reader, storage, last, BLOCK_SIZE, &old)?;
    reader.read_ahead = READ_AHEAD_BYTES;
    Ok(blank)
}

fn is_unwritten_at(
    reader: &mut SegmentReader,
    storage: &mut dyn Storage,
    offset: u64,
    length: usize,
    old: &OldSectors,
) -> Result<bool, LogError> {
    let unread_is_damage = reader.unread_is_damage;
    match reader.at(storage, offset, length) {
        Err(_) if unread_is_damage => Ok(false),
        block => Ok(is_unwritten(block?, offset, old)),
    }
}

/// Examines every block of the segment from the offset `from` on. `missing`: the sequence at which
/// the chain has ended.
///
/// Each block is checked alone, since after damage it is unknown where entries start. A client
/// could store a forged header in a record. Bound to this segment, offset and generation, it could
/// at worst make a torn tail look like damage, never the other way round.
pub(crate) fn scan_past_end(
    reader: &mut SegmentReader,
    storage: &mut dyn Storage,
    location: &BlockLocation,
    from: u64,
    missing: u64,
) -> Result<Leftovers, LogError> {
    let (mut found, old) = (Leftovers::default(), reader.old_sectors(storage)?);
    let block_size = BLOCK_SIZE as u64;
    let mut offset = from;
    while offset < reader.length {
        let name = reader.name.clone();
        let unread_is_damage = reader.unread_is_damage;
        let block = match reader.at(storage, offset, BLOCK_SIZE) {
            Err(_) if unread_is_damage => None,
            block => Some(block?),
        };
        if block.is_none_or(|block| !is_unwritten(block, offset, &old)) {
            if let Some(block) = block
                && found.proof.is_none()
            {
                found.proof = proof_in(block, location, offset, missing)
                    .map(|what| format!("{what} at offset {offset} of {name}"));
            }
            match found.ranges.last_mut() {
                Some((start, length)) if *start + *length == offset => *length += block_size,
                _ => found.ranges.push((offset, block_size)),
            }
        }
        offset += block_size;
    }
    let footer = match find_footer(reader, storage, location) {
        Err(_) if reader.unread_is_damage => FoundFooter::None,
        footer => footer?,
    };
    if let FoundFooter::Valid(trailer, _) = footer
        && trailer.first_sequence + u64::from(trailer.count) > missing
    {
        found.proof.get_or_insert_with(|| format!("the index footer of {}", reader.name));
    }
    Ok(found)
}

/// The header in this block, if it proves that the entry `missing` was durable.
fn proof_in(block: &[u8], location: &BlockLocation, offset: u64, missing: u64) -> Option<String> {
    if offset == 0 {
        let header = SegmentHeader::decode(block).ok()?;
        check_location(&header.location, location).ok()?;
        return (header.durable_sequence >= missing).then(|| "the segment header".to_owned());
    }
    let (header, _) = EntryHeader::decode(block).ok()?;
    header.check_at(location, offset).ok()?;
    (header.durable_sequence >= missing).then(|| format!("entry {}", header.sequence))
}

/// The header of a segment at this location with this length, if its first block contains one.
pub(crate) fn header_at(
    block: &[u8],
    location: &BlockLocation,
    length: u64,
) -> Option<SegmentHeader> {
    let header = SegmentHeader::decode(block).ok()?;
    let fits = check_location(&header.location, location).is_ok() && header.segment_bytes == length;
    fits.then_some(header)
}

/// The generation in the segment's header, if it has a valid one.
pub(crate) fn generation_of(block: &[u8]) -> u32 {
    SegmentHeader::decode(block).map_or(GENERATION_FIRST, |header| header.location.generation)
}

/// The result of checking a segment's first block.
pub(crate) enum SegmentStart {
    /// It continues the chain.
    Continues,
    /// The segment was never begun.
    Empty,
    /// There is no valid header. The flag is true if the header's sector is blank while the rest of
    /// the block is not.
    Invalid(String, bool),
    /// The header is valid, but does not continue the chain.
    Gap(String),
    /// The header is valid but names another directory, group, segment or size, so the file does
    /// not belong here.
    Foreign(String),
}

/// Classifies the first block of a segment with this location and length.
pub(crate) fn check_start(
    block: &[u8],
    location: &BlockLocation,
    length: u64,
    chain: &Chain,
) -> SegmentStart {
    if block.len() == BLOCK_SIZE && is_zero(block) {
        return SegmentStart::Empty;
    }
    let header = match SegmentHeader::decode(block) {
        Ok(header) => header,
        Err(why) => {
            let blank = block.len() == BLOCK_SIZE && is_zero(&block[..SECTOR_SIZE]);
            return SegmentStart::Invalid(why, blank);
        }
    };
    let found = header.location;
    if (found.incarnation, found.group, found.segment)
        != (location.incarnation, location.group, location.segment)
    {
        return SegmentStart::Foreign(check_location(&found, location).expect_err("they differ"));
    }
    if header.segment_bytes != length {
        let stated = header.segment_bytes;
        let why = format!("its header says {stated} bytes, but it has {length}");
        return SegmentStart::Foreign(why);
    }
    if !chain.continues_in(&header) {
        let (found, wanted) = (header.first_sequence, chain.sequence);
        let why = format!("the segment begins with entry {found}, but entry {wanted} comes next");
        return SegmentStart::Gap(why);
    }
    SegmentStart::Continues
}

/// Classifies a segment without a valid header. `blank`: the header's sector is zero.
///
/// The header is written together with the segment's first entry. If the header of either is blank,
/// that write was not durable, whatever is in the place of the other.
pub(crate) fn classify_invalid_start(
    reader: &mut SegmentReader,
    storage: &mut dyn Storage,
    blank: bool,
) -> Result<EndKind, LogError> {
    let unread_is_damage = reader.unread_is_damage;
    let is_torn = blank
        || match reader.at(storage, BLOCK_SIZE as u64, BLOCK_SIZE) {
            Err(_) if unread_is_damage => false,
            // A file that ends before this block gives no evidence of a torn write.
            block => block?.get(..SECTOR_SIZE).is_some_and(is_zero),
        };
    Ok(if is_torn { EndKind::Torn } else { EndKind::Damaged })
}
