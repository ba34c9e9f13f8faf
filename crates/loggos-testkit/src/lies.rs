//! Log mutants implemented as a lying disk: writes acknowledged too early or never stored,
//! suppressed errors, and hidden files.
//!
//! [`SimDisk`](super::disk::SimDisk) consults this module for each operation. The disk appears
//! healthy to the log, so no check excuses the consequences.

use std::io;

use loggos_base::limits::BLOCK_SIZE;
use loggos_io::is_full;
use loggos_log::format::classify::{FileKind, file_kind};

/// The file name prefix of both copies of a cluster's founding.
pub(crate) const FOUNDING: &str = "founding.";

/// Whether a write at `offset` of a running node is acknowledged and stores nothing.
pub(crate) fn drops_write(name: &str, offset: u64) -> bool {
    file_kind(name) == FileKind::Promise
        && (mutant!(PromiseKeptInMemory)
            || (offset == BLOCK_SIZE as u64 && mutant!(PromiseOneCopyInPlace)))
}

/// Whether data reported as durable becomes durable only when the next write completes.
pub(crate) fn flushes_late(name: &str) -> bool {
    matches!(file_kind(name), FileKind::Segment(_)) && mutant!(LogReplyBeforeFlush)
}

pub(crate) fn skips_flush_at_start(name: &str) -> bool {
    match file_kind(name) {
        FileKind::Segment(_) => mutant!(RecoveredNotFlushed),
        _ => name.starts_with(FOUNDING) && mutant!(FoundingNotDurable),
    }
}

/// Whether the folder sync after writing the founding is skipped.
pub(crate) fn skips_founding_flush() -> bool {
    mutant!(FoundingNotDurable)
}

/// Whether a running node's flush of the names in a group's folder does nothing.
pub(crate) fn skips_names_flush(folder: &str) -> bool {
    !folder.is_empty() && mutant!(SegmentNameNotDurable)
}

/// Whether a file is omitted from folder listings.
pub(crate) fn hides(name: &str) -> bool {
    file_kind(name) == FileKind::CorruptionFlag && mutant!(CorruptionFlagIgnored)
}

/// The result reported to the log for a write of `length` bytes.
pub(crate) fn written(result: io::Result<u32>, length: u32) -> io::Result<u32> {
    match result {
        Ok(done) if done < length && mutant!(ShortWriteTakenAsWhole) => Ok(length),
        Err(_) if mutant!(FailedWriteIgnored) => Ok(length),
        result => result,
    }
}

/// The result reported to the log for a flush.
pub(crate) fn flushed(result: io::Result<u32>) -> io::Result<u32> {
    match result {
        Err(_) if mutant!(FailedFlushRetried) => Ok(0),
        result => result,
    }
}

/// The result reported to the log for an operation that needs space for a new file.
pub(crate) fn made_room(result: io::Result<u32>) -> io::Result<u32> {
    match result {
        Err(error) if is_full(&error) && mutant!(FullDiskStops) => {
            Err(io::Error::from_raw_os_error(libc::EIO))
        }
        result => result,
    }
}
