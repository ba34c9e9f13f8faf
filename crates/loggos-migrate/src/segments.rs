//! Reads one group's log on one old node, and tells a torn tail from damage.
//!
//! The entries form a chain: each header has a sequence number and the checksum of the previous
//! header. The chain ends where no valid entry continues it. Headers, footers, checkpoints and the
//! corruption flag each state a sequence up to which the log was durable when they were written. If
//! any of them reaches past the end of the chain, durable entries are lost: the log is damaged.
//! Otherwise the bytes after the end are writes that were never acknowledged.
//!
//! ```text
//! entry header, 128 bytes     segment header, 4096 bytes   footer's trailer, last 128 bytes
//!   0 magic "LgE1"              0 magic "LgS1"               0 magic "LgF1"
//!   4 version                   4 version                    4 version
//!   6 kind (1: a value)         8 cluster                    8 cluster
//!   8 cluster                  16 group                     16 group
//!  16 group                    24 segment                   24 segment
//!  18 ballot's node            40 first sequence            32 rows, of 40 bytes each
//!  24 segment                  48 durable sequence          36 bytes after the rows
//!  32 offset                   56 previous checksum         40 first sequence
//!  40 sequence               4092 checksum                 124 checksum of the footer
//!  48 durable sequence
//!  56 slot
//!  64 ballot's round
//!  72 chosen watermark
//!  80 value size
//!  84 value checksum
//!  88 previous checksum
//! 124 checksum
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use loggos_base::Checksum;

use super::directory::Directory;
use super::error::MigrateError;
use super::fields::{u16_at, u32_at, u64_at};

const VERSION: u16 = 2;
const BLOCK_SIZE: usize = 4096;
const HEADER_SIZE: usize = 128;
const TRAILER_SIZE: usize = 128;
const ROW_SIZE: u64 = 40;
const KIND_VALUE: u16 = 1;
/// The maximum size of an entry or a footer.
const ENTRY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A value that a node accepted, and where it is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accepted {
    /// The round and the node, in the order in which ballots are compared.
    pub ballot: (u64, u16),
    pub segment: u64,
    pub offset: u64,
    pub size: u32,
    pub checksum: u32,
}

/// One node's Paxos state for one group at the time it stopped.
#[derive(Debug, Default)]
pub(crate) struct NodeLog {
    /// The node's most recently accepted value in each slot.
    pub slots: BTreeMap<u64, Accepted>,
    /// The node's recorded chosen watermark: every slot up to this one is chosen.
    pub chosen: u64,
}

/// Reads and verifies every segment of a group. `on_read` receives the number of bytes read.
pub(crate) fn read_log(
    directory: &Directory,
    group: u16,
    on_read: &mut impl FnMut(u64),
) -> Result<NodeLog, MigrateError> {
    let folder = directory.group_folder(group);
    let first = directory.segment_path(group, 1);
    let mut scan = Scan {
        directory,
        group,
        log: NodeLog::default(),
        next_sequence: 1,
        previous: 0,
        end: (first.clone(), 0),
        durable: 0,
    };
    let has_voted = scan.read_promise(&folder.join("vote"))?;
    let count = count_segments(&folder).map_err(MigrateError::io(&folder))?;
    if count == 0 && has_voted {
        return Err(MigrateError::damaged(&first, "the file is missing"));
    }
    let mut is_chained = true;
    for number in 1..=count {
        let mut segment = Segment::open(directory, group, number)?;
        is_chained = scan.read_segment(&mut segment, is_chained)?;
        on_read(segment.length);
    }
    // These optional files only add evidence of durability. The old version did not need them.
    for (name, magic, at) in
        [("checkpoint-0", b"LgC1", 40), ("checkpoint-1", b"LgC1", 40), ("damaged", b"LgD1", 4084)]
    {
        let block = read_start(&folder.join(name), BLOCK_SIZE)?;
        if scan.is_own_block(&block, magic) {
            scan.durable = scan.durable.max(u64_at(&block, at));
        }
    }
    if scan.durable >= scan.next_sequence {
        let ((path, offset), entry) = (&scan.end, scan.next_sequence);
        let why = format!("entry {entry} was durable, but the log breaks off at offset {offset}");
        return Err(MigrateError::damaged(path, why));
    }
    Ok(scan.log)
}

fn count_segments(folder: &Path) -> io::Result<u64> {
    let mut count = 0;
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        count += u64::from(name.starts_with("segment-") && name.ends_with(".log"));
    }
    Ok(count)
}

/// Reads the first bytes of a file. The result is empty if the file does not exist.
fn read_start(path: &Path, length: usize) -> Result<Vec<u8>, MigrateError> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(length as u64).read_to_end(&mut bytes)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(MigrateError::io(path)(error)),
        _ => Ok(bytes),
    }
}

/// Whether the last four bytes are the checksum of the others.
fn is_sealed(bytes: &[u8]) -> bool {
    let end = bytes.len() - 4;
    Checksum::of(&bytes[..end]).0 == u32_at(bytes, end)
}

fn is_header(bytes: &[u8], magic: &[u8; 4]) -> bool {
    bytes.starts_with(magic) && u16_at(bytes, 4) == VERSION && is_sealed(bytes)
}

/// The state of a scan through one log.
struct Scan<'a> {
    directory: &'a Directory,
    group: u16,
    log: NodeLog,
    next_sequence: u64,
    /// The checksum of the last header in the chain.
    previous: u32,
    /// The file and offset at which the chain ends so far.
    end: (PathBuf, u64),
    /// The highest sequence number that any on-disk structure records as durable.
    durable: u64,
}

impl Scan<'_> {
    /// Whether this is an intact header block of one of this group's non-segment files.
    fn is_own_block(&self, block: &[u8], magic: &[u8; 4]) -> bool {
        let owner = (self.group, self.directory.cluster_digest(), self.directory.identity.node);
        block.len() == BLOCK_SIZE
            && is_header(block, magic)
            && (u16_at(block, 6), u64_at(block, 8), u16_at(block, 16)) == owner
    }

    /// Returns whether the node has ever promised a ballot.
    fn read_promise(&self, path: &Path) -> Result<bool, MigrateError> {
        let bytes = read_start(path, 2 * BLOCK_SIZE)?;
        let copies = bytes.chunks(BLOCK_SIZE).filter(|copy| self.is_own_block(copy, b"LgV1"));
        let sequence = copies.map(|copy| u64_at(copy, 24)).max();
        let why = "it holds no intact promise of this node";
        sequence.map(|sequence| sequence > 1).ok_or_else(|| MigrateError::damaged(path, why))
    }

    /// Whether a header or trailer was written for this segment.
    fn belongs_to(&self, bytes: &[u8], segment: u64) -> bool {
        (u64_at(bytes, 8), u16_at(bytes, 16), u64_at(bytes, 24))
            == (self.directory.cluster_digest(), self.group, segment)
    }

    /// Scans a segment, and returns whether the entry chain continues into it. `is_chained` is that
    /// result for the previous segment.
    fn read_segment(
        &mut self,
        segment: &mut Segment,
        is_chained: bool,
    ) -> Result<bool, MigrateError> {
        let number = segment.number;
        let block = segment.read(0, BLOCK_SIZE)?;
        let mut continues = false;
        if is_header(block, b"LgS1") {
            if !self.belongs_to(block, number) {
                let why = "it belongs to another cluster, group or segment";
                return Err(MigrateError::damaged(&segment.path, why));
            }
            self.durable = self.durable.max(u64_at(block, 48));
            let start = (u64_at(block, 40), u32_at(block, 56));
            continues = is_chained && start == (self.next_sequence, self.previous);
        }
        let mut offset = BLOCK_SIZE as u64;
        if continues {
            while let Some(size) = self.read_entry(segment, offset)? {
                offset += size as u64;
            }
            self.end = (segment.path.clone(), offset);
        }
        // After a break the boundaries of entries are unknown, so any block may start one.
        for offset in (offset..segment.length).step_by(BLOCK_SIZE) {
            if let Some(header) = self.entry_header(segment, offset)? {
                self.durable = self.durable.max(u64_at(&header, 48));
            }
        }
        self.read_footer(segment)?;
        Ok(continues)
    }

    /// The entry header at `offset`, if there is an intact one that was written for this location.
    fn entry_header(
        &self,
        segment: &mut Segment,
        offset: u64,
    ) -> Result<Option<[u8; HEADER_SIZE]>, MigrateError> {
        let number = segment.number;
        let header = segment.read(offset, HEADER_SIZE)?.first_chunk::<HEADER_SIZE>().copied();
        Ok(header.filter(|header| {
            is_header(header, b"LgE1")
                && self.belongs_to(header, number)
                && u64_at(header, 32) == offset
        }))
    }

    /// Adds the entry at `offset` to the log if it continues the chain, and returns its size.
    fn read_entry(
        &mut self,
        segment: &mut Segment,
        offset: u64,
    ) -> Result<Option<usize>, MigrateError> {
        let Some(header) = self.entry_header(segment, offset)? else { return Ok(None) };
        let accepted = Accepted {
            ballot: (u64_at(&header, 64), u16_at(&header, 18)),
            segment: segment.number,
            offset,
            size: u32_at(&header, 80),
            checksum: u32_at(&header, 84),
        };
        let link = (u64_at(&header, 40), u32_at(&header, 88));
        if link != (self.next_sequence, self.previous) || segment.value(&accepted)?.is_none() {
            return Ok(None);
        }
        if u16_at(&header, 6) == KIND_VALUE {
            self.log.slots.insert(u64_at(&header, 56), accepted);
        }
        self.log.chosen = self.log.chosen.max(u64_at(&header, 72));
        self.next_sequence += 1;
        self.previous = u32_at(&header, HEADER_SIZE - 4);
        Ok(Some((HEADER_SIZE + accepted.size as usize).next_multiple_of(BLOCK_SIZE)))
    }

    /// A footer is written only once all entries of its segment are durable.
    fn read_footer(&mut self, segment: &mut Segment) -> Result<(), MigrateError> {
        let (number, length) = (segment.number, segment.length);
        let trailer = segment.read(length - TRAILER_SIZE as u64, TRAILER_SIZE)?;
        if !trailer.starts_with(b"LgF1") || !self.belongs_to(trailer, number) {
            return Ok(());
        }
        let (rows, first_sequence) = (u64::from(u32_at(trailer, 32)), u64_at(trailer, 40));
        let size = rows * ROW_SIZE + u64::from(u32_at(trailer, 36)) + TRAILER_SIZE as u64;
        let size = size.next_multiple_of(BLOCK_SIZE as u64);
        if size <= length.min(ENTRY_BYTES_MAX as u64)
            && is_sealed(segment.read(length - size, size as usize)?)
        {
            self.durable = self.durable.max(first_sequence.saturating_add(rows).saturating_sub(1));
        }
        Ok(())
    }
}

/// A segment file with a read-ahead buffer, because most reads are sequential.
pub(crate) struct Segment {
    pub path: PathBuf,
    pub number: u64,
    file: File,
    length: u64,
    window: Vec<u8>,
    window_offset: u64,
}

impl Segment {
    pub(crate) fn open(
        directory: &Directory,
        group: u16,
        number: u64,
    ) -> Result<Segment, MigrateError> {
        let path = directory.segment_path(group, number);
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(MigrateError::damaged(&path, "the file is missing"));
            }
            opened => opened.map_err(MigrateError::io(&path))?,
        };
        let length = file.metadata().map_err(MigrateError::io(&path))?.len();
        let expected = directory.identity.segment_bytes.max(BLOCK_SIZE as u64);
        if length != expected {
            let why = format!("it has {length} bytes instead of {expected}");
            return Err(MigrateError::damaged(&path, why));
        }
        Ok(Segment { path, number, file, length, window: Vec::new(), window_offset: 0 })
    }

    /// The bytes of an accepted value, unless they fail their checksum.
    pub(crate) fn value(&mut self, accepted: &Accepted) -> Result<Option<&[u8]>, MigrateError> {
        let size = accepted.size as usize;
        let value = self.read(accepted.offset + HEADER_SIZE as u64, size)?;
        Ok((value.len() == size && Checksum::of(value).0 == accepted.checksum).then_some(value))
    }

    /// Reads up to `size` bytes, limited by the end of the file and by the maximum entry size.
    fn read(&mut self, offset: u64, size: usize) -> Result<&[u8], MigrateError> {
        let available = self.length.saturating_sub(offset).min(ENTRY_BYTES_MAX as u64) as usize;
        let size = size.min(available);
        let window_end = self.window_offset + self.window.len() as u64;
        if offset < self.window_offset || offset + size as u64 > window_end {
            self.window = vec![0; available];
            self.window_offset = offset;
            let read = self.file.read_exact_at(&mut self.window, offset);
            read.map_err(MigrateError::io(&self.path))?;
        }
        Ok(&self.window[(offset - self.window_offset) as usize..][..size])
    }
}
