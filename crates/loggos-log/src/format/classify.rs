//! Classifies the files of a data directory, and the blocks of segments, by their first bytes.
//!
//! For the simulator, which damages chosen regions and must find them. It verifies nothing, and
//! nothing in the product depends on it.

use loggos_base::Ballot;
use loggos_base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE};

use super::checkpoint::CHECKPOINT_FILES;
use super::footer::stated_size;
use super::headers::{
    ENTRY_MAGIC, SEGMENT_MAGIC, get_u16, get_u32, get_u64, is_zero, segment_number,
};
pub use super::old_sectors::{OLD_SECTORS_TRAILER_SIZE, OldSectors};
use crate::identity::{FOUNDING_FILES, IDENTITY_FILES};
use crate::recovery::truncation::TRUNCATION_FILE;
use crate::repair::corruption_flag::CORRUPTION_FLAG_FILE;
use crate::write::promise::{LogStart, PROMISE_FILE, PromiseRecord};

/// A file of the data directory, by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A copy of the directory's identity.
    Identity,
    /// A copy of the cluster's founding.
    Founding,
    /// A group's promise file: two copies of one block each.
    Promise,
    /// A segment with this number.
    Segment(u64),
    /// One of the two complete checkpoints.
    Checkpoint,
    /// The flag for damage that was found while the log ran.
    CorruptionFlag,
    /// The record of a truncation.
    Truncation,
    /// Any file that is none of these.
    Other,
}

pub fn file_kind(name: &str) -> FileKind {
    let base = name.rsplit('/').next().unwrap_or(name);
    match segment_number(base) {
        Some(number) => FileKind::Segment(number),
        None if base == PROMISE_FILE => FileKind::Promise,
        None if CHECKPOINT_FILES.contains(&base) => FileKind::Checkpoint,
        None if base == CORRUPTION_FLAG_FILE => FileKind::CorruptionFlag,
        None if base == TRUNCATION_FILE => FileKind::Truncation,
        None if IDENTITY_FILES.contains(&name) => FileKind::Identity,
        None if FOUNDING_FILES.contains(&name) => FileKind::Founding,
        None => FileKind::Other,
    }
}

/// The kind of structure that starts in a block of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockKind {
    SegmentHeader,
    /// An entry, with its header.
    Entry {
        value_size: u32,
        is_sync: bool,
        /// Its sequence in the log.
        sequence: u64,
        /// The entry attests that every entry up to this sequence is durable.
        durable: u64,
    },
    /// Nothing but zeros: never written.
    Blank,
    /// The inside of an entry, of a footer, or damage.
    Other,
}

pub fn block_kind(block: &[u8]) -> BlockKind {
    if block.len() < BLOCK_SIZE || is_zero(block) {
        return BlockKind::Blank;
    }
    match get_u32(block, 0) {
        SEGMENT_MAGIC => BlockKind::SegmentHeader,
        ENTRY_MAGIC => BlockKind::Entry {
            value_size: get_u32(block, 80),
            is_sync: get_u16(block, 6) == super::headers::KIND_SYNC,
            sequence: get_u64(block, 40),
            durable: get_u64(block, 48),
        },
        _ => BlockKind::Other,
    }
}

/// The size of the index footer that ends in this last block of a segment; 0 when there is none.
pub fn footer_bytes(last_block: &[u8]) -> usize {
    stated_size(last_block).unwrap_or(0)
}

fn intact_copies(promise_file: &[u8]) -> impl Iterator<Item = PromiseRecord> {
    promise_file.chunks(BLOCK_SIZE).filter_map(|copy| PromiseRecord::decode(copy).ok())
}

/// The promise in a promise file: the higher one of its intact copies.
pub fn promise_in(file: &[u8]) -> Option<Ballot> {
    intact_copies(file).map(|record| record.ballot).max()
}

/// Whether segments were removed from the beginning of the log, according to its promise file.
pub fn is_trimmed(file: &[u8]) -> bool {
    intact_copies(file).any(|record| record.start != LogStart::FIRST)
}

/// Whether the log begins after the segment with this path, according to its promise file.
pub fn begins_behind(file: &[u8], path: &str) -> bool {
    let number = path.rsplit('/').next().and_then(segment_number);
    number.is_some_and(|number| intact_copies(file).any(|record| record.start.segment > number))
}

pub const HEADER_BYTES: usize = ENTRY_HEADER_SIZE;
