//! The truncation record: a file in the group's folder that describes what recovery truncated from
//! the end of the log. It exists until the node has recovered any missing entries from its peers
//! (`truncation.rs` in `loggos-paxos` has the rule and its proof).
//!
//! Recovery writes it, durably, *before* it truncates anything ([`write`]). Crash example for that
//! order: damage is truncated, and the power fails; the next startup finds a log that ends cleanly,
//! and would vote. Every startup reads the record ([`find`]); it is removed when the protocol says
//! so ([`remove`]).
//!
//! The file takes effect by existing: an unreadable record means that the node has lost its vote. A
//! new record is written beside the old one and renamed, so a crash cannot mix a record of a torn
//! write with a record of damage.
//!
//! Startup must succeed on a full disk. So the record is written into a file whose block was
//! allocated earlier ([`reserve`]), and the file gets that name back when the record is removed.

use std::io;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{BlockPool, Slot};
use loggos_io::{FileId, FileOptions, Storage, is_full};

use crate::error::{Damage, LogError};
use crate::format::block_header::{CHECKSUM_AT, Owner, TRUNCATION_BLOCK};
use crate::format::described_file::{self, get_text, put_text};
use crate::format::headers::{get_u32, join, put_u32};
use crate::options::LogOptions;

/// The file's name within the group's folder.
pub(crate) const TRUNCATION_FILE: &str = "cut";
/// The file that becomes the next record. Its content means nothing.
const TRUNCATION_RESERVE: &str = "reserve-cut";
/// Earlier versions wrote the record under this name first.
pub(crate) const TRUNCATION_TEMPORARY: &str = "cut.tmp";
const TEXT_AT: usize = 28;
/// Begins the text of a record whose entries are still in the log. The first slot follows.
const DISCARDED: &str = "discarded from slot ";

/// Why the log's end was truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TruncationKind {
    /// The write was incomplete, so it was never acknowledged.
    Torn,
    /// The entries were damaged, and may have been acknowledged.
    Damaged,
}

/// Describes a truncation that has not been repaired yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TruncationRecord {
    /// Whether acknowledged entries may be missing.
    pub kind: TruncationKind,
    /// A human-readable description of the location and the cause.
    pub what: String,
}

impl TruncationRecord {
    pub(crate) fn of_discard(first: Slot, damage: &Damage) -> TruncationRecord {
        let what = format!("{DISCARDED}{} on: {damage}", first.0);
        TruncationRecord { kind: TruncationKind::Damaged, what }
    }

    /// The slot at which [`crate::Log::end_replay_at`] has ended an earlier replay.
    pub fn first_discarded(&self) -> Option<Slot> {
        self.what.strip_prefix(DISCARDED)?.split_once(' ')?.0.parse().ok().map(Slot)
    }
}

fn encode(owner: &Owner, record: &TruncationRecord, block: &mut [u8]) {
    TRUNCATION_BLOCK.encode(owner, block, |out| {
        put_u32(out, 20, u32::from(record.kind == TruncationKind::Damaged));
        put_text(out, TEXT_AT, CHECKSUM_AT, &record.what);
    });
}

fn decode(owner: &Owner, bytes: &[u8]) -> Result<TruncationRecord, String> {
    let (found, bytes) = TRUNCATION_BLOCK.decode(bytes)?;
    TRUNCATION_BLOCK.check_owner(&found, owner)?;
    let kind = match get_u32(bytes, 20) {
        0 => TruncationKind::Torn,
        _ => TruncationKind::Damaged,
    };
    Ok(TruncationRecord { kind, what: get_text(bytes, TEXT_AT)? })
}

/// Writes the record, durably, in place of an older one.
///
/// # Errors
/// The record may not survive: nothing may be truncated.
pub(crate) fn write(
    storage: &mut dyn Storage,
    folder: &str,
    options: &LogOptions,
    record: &TruncationRecord,
) -> Result<(), LogError> {
    let (name, reserve) = (join(folder, TRUNCATION_FILE), join(folder, TRUNCATION_RESERVE));
    let writing = || LogError::io(format!("writing {name}"));
    let file = open_or_create(storage, &reserve).map_err(writing())?;
    let mut block = options.pool.take(BLOCK_SIZE);
    encode(&Owner::of(options), record, &mut block);
    let written = storage.write_at(file, 0, &block, BLOCK_SIZE);
    let written = written.and_then(|()| storage.sync(file));
    storage.close(file);
    written.and_then(|()| storage.rename(&reserve, &name)).map_err(writing())?;
    storage.sync_folder(folder).map_err(LogError::io(format!("flushing {folder}")))
}

fn open_or_create(storage: &mut dyn Storage, name: &str) -> io::Result<FileId> {
    match storage.open(name, FileOptions::ReadWrite) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            storage.open(name, FileOptions::CreateNew)
        }
        opened => opened,
    }
}

/// Allocates the block for the next record, unless it exists. A full disk is not an error here.
pub(crate) fn reserve(
    storage: &mut dyn Storage,
    folder: &str,
    options: &LogOptions,
) -> Result<(), LogError> {
    let name = join(folder, TRUNCATION_RESERVE);
    let opened = open_or_create(storage, &name);
    let doing = if opened.is_ok() { "writing" } else { "opening" };
    let reserved = opened.and_then(|file| {
        let filled = storage.len(file).and_then(|length| {
            if length >= BLOCK_SIZE as u64 {
                return Ok(());
            }
            let mut block = options.pool.take(BLOCK_SIZE);
            block.fill(0);
            storage.write_at(file, 0, &block, BLOCK_SIZE)?;
            storage.sync(file)?;
            storage.sync_folder(folder)
        });
        storage.close(file);
        filled
    });
    match reserved {
        Err(error) if !is_full(&error) => Err(LogError::io(format!("{doing} {name}"))(error)),
        _ => Ok(()),
    }
}

/// Reads the truncation record, if the folder's `names` include it.
pub(crate) fn find(
    storage: &mut dyn Storage,
    folder: &str,
    names: &[String],
    owner: &Owner,
    pool: &BlockPool,
) -> Option<TruncationRecord> {
    if !names.iter().any(|name| name == TRUNCATION_FILE) {
        return None;
    }
    let name = join(folder, TRUNCATION_FILE);
    let read = described_file::read(storage, &name, pool, |block| decode(owner, block));
    let unknown = |why| TruncationRecord {
        kind: TruncationKind::Damaged,
        what: format!("unknown entries, since the record of the truncation is damaged: {why}"),
    };
    Some(read.unwrap_or_else(unknown))
}

/// Removes the record, durably.
///
/// # Errors
/// The record may still exist. The process must stop, and the next startup checks again.
pub(crate) fn remove(storage: &mut dyn Storage, folder: &str) -> Result<(), LogError> {
    let (name, reserve) = (join(folder, TRUNCATION_FILE), join(folder, TRUNCATION_RESERVE));
    match storage.rename(&name, &reserve) {
        // Even a rename can fail on a full disk.
        Err(error) if is_full(&error) => described_file::remove(storage, folder, TRUNCATION_FILE),
        renamed => renamed
            .and_then(|()| storage.sync_folder(folder))
            .map_err(LogError::io(format!("removing {name}"))),
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{GroupId, IncarnationTag, NodeId};

    use super::*;

    const OWNER: Owner =
        Owner { incarnation: IncarnationTag(9), group: GroupId(1), node: NodeId(2) };

    #[test]
    fn truncation_record_round_trip() {
        for kind in [TruncationKind::Torn, TruncationKind::Damaged] {
            let mut block = vec![0xff; BLOCK_SIZE];
            let record = TruncationRecord { kind, what: "segment-1 at offset 4096".to_owned() };
            encode(&OWNER, &record, &mut block);
            assert_eq!(decode(&OWNER, &block), Ok(record));
            for byte in 0..BLOCK_SIZE {
                block[byte] ^= 0x10;
                assert!(decode(&OWNER, &block).is_err(), "byte {byte}");
                block[byte] ^= 0x10;
            }
        }
    }
}
