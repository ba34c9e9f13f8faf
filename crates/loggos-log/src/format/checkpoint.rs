//! Checkpoints: the state of the state machine after some slot, kept beside the log, so that
//! startup replays only the slots after it.
//!
//! There are two files, written alternately. Each is written whole under a temporary name, flushed,
//! and renamed over the older of the two; then the folder is flushed. So a crash at any step leaves
//! a whole checkpoint, or two. While the log begins with slot 1, a checkpoint only saves time: if
//! one is damaged, missing or from another log, startup reports it and uses the other one, or none.
//! Startup removes a checkpoint that it finds invalid. It keeps an unreadable one, which may be
//! readable next time, and one written by an older version.
//!
//! Once segments have been removed (`reclaim.rs`), only the checkpoints reflect their slots. A
//! segment is therefore removed only when two checkpoints that are known to be intact cover it
//! (`checkpointer.rs`), and the log refuses to open without a usable one.
//!
//! Every slot that a checkpoint covers is chosen, applied, and durable in this log *before* the
//! first byte of the checkpoint is written. Crash example: the peers choose slot 100 while its own
//! write is in flight here; it is applied, and a checkpoint of it becomes durable first; the power
//! fails. The log ends at slot 99, and a restart from that checkpoint would assume that slot 100 is
//! present. It would never be rewritten here, and readers and peers would find a hole. So the
//! checkpoint also records the last sequence that it depends on, and a log that ends before that
//! sequence is damaged.

use std::io;

use loggos_base::limits::{BLOCK_SIZE, MIB, block_align};
use loggos_base::{BlockPool, Checksum, Slot};
use loggos_io::{FileId, FileOptions, Storage};

use super::block_header::{CHECKPOINT_BLOCK, LARGE_FOOTER_VERSION, Owner, SNAPSHOT_VERSION};
use super::checkpoint_index::{self, CheckpointIndexSegment};
use super::headers::{get_slot, get_u16, get_u32, get_u64, join, put_u16, put_u32, put_u64};
use crate::error::RestoreError;

/// The names of the two files within the group's folder, by the parity of the checkpoint's number.
pub(crate) const CHECKPOINT_FILES: [&str; 2] = ["checkpoint-0", "checkpoint-1"];
/// The name of a checkpoint file while it is being written.
pub(crate) const CHECKPOINT_TEMPORARY: &str = "checkpoint.tmp";

/// The largest state that a checkpoint may hold: the limit for key spaces, plus 1 GiB for
/// everything else. 1 Mi logs with the longest names and 64 Ki sessions with all their results take
/// three quarters of that GiB.
pub const CHECKPOINT_STATE_BYTES_MAX: usize = 3328 * MIB;
/// The size limit of a checkpoint's index, which lists the segments without a footer.
pub(crate) const INDEX_BYTES_MAX: usize = 256 * MIB;

/// The first block of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointHeader {
    pub owner: Owner,
    /// Rises by one with each checkpoint.
    pub number: u64,
    /// The last slot that is applied in the state.
    pub slot: Slot,
    /// Every entry up to this sequence was durable before the checkpoint was begun.
    pub sequence: u64,
    /// The segment that holds the entry `sequence`.
    pub segment: u64,
    /// The sequence of that segment's first entry.
    pub first_sequence: u64,
    /// The checksum of the entry header that precedes `first_sequence`.
    pub previous: Checksum,
    pub state_bytes: u64,
    pub index_bytes: u64,
    /// The last slot covered by the latest snapshot received, or 0 if there was none. Slots up to
    /// here may be missing from the log, or stored after later slots.
    pub snapshot: Slot,
    /// Whether the header's version is [`LARGE_FOOTER_VERSION`], which older releases reject.
    pub permits_large_footers: bool,
    /// The checksum of everything after the header.
    pub body: Checksum,
}

impl CheckpointHeader {
    pub(crate) fn encode(&self, block: &mut [u8]) {
        CHECKPOINT_BLOCK.encode(&self.owner, block, |out| {
            put_u64(out, 24, self.number);
            put_u64(out, 32, self.slot.0);
            put_u64(out, 40, self.sequence);
            put_u64(out, 48, self.segment);
            put_u64(out, 56, self.first_sequence);
            put_u32(out, 64, self.previous.0);
            put_u32(out, 68, self.body.0);
            put_u64(out, 72, self.state_bytes);
            put_u64(out, 80, self.index_bytes);
            if self.snapshot > Slot::NONE {
                put_u16(out, 4, SNAPSHOT_VERSION);
                put_u64(out, 88, self.snapshot.0);
            }
            if self.permits_large_footers {
                put_u16(out, 4, LARGE_FOOTER_VERSION);
            }
        });
    }

    /// Decodes the first block of a file of `length` bytes.
    fn decode(block: &[u8], length: u64) -> Result<CheckpointHeader, String> {
        let header = CheckpointHeader::decode_block(block)?;
        match header.file_bytes() {
            bytes if bytes == length => Ok(header),
            bytes => Err(format!("the checkpoint needs {bytes} bytes, but the file has {length}")),
        }
    }

    pub(crate) fn decode_block(block: &[u8]) -> Result<CheckpointHeader, String> {
        let (owner, bytes) = CHECKPOINT_BLOCK.decode(block)?;
        let header = CheckpointHeader {
            owner,
            number: get_u64(bytes, 24),
            slot: get_slot(bytes, 32)?,
            sequence: get_u64(bytes, 40),
            segment: get_u64(bytes, 48),
            first_sequence: get_u64(bytes, 56),
            previous: Checksum(get_u32(bytes, 64)),
            body: Checksum(get_u32(bytes, 68)),
            state_bytes: get_u64(bytes, 72),
            index_bytes: get_u64(bytes, 80),
            snapshot: get_slot(bytes, 88)?,
            permits_large_footers: get_u16(bytes, 4) >= LARGE_FOOTER_VERSION,
        };
        if header.state_bytes > CHECKPOINT_STATE_BYTES_MAX as u64
            || header.index_bytes > INDEX_BYTES_MAX as u64
            || header.number == u64::MAX
        {
            return Err("the checkpoint's header has impossible sizes".into());
        }
        Ok(header)
    }

    pub(crate) fn body_bytes(&self) -> usize {
        (self.state_bytes + self.index_bytes) as usize
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        (BLOCK_SIZE + block_align(self.body_bytes())) as u64
    }

    pub(crate) fn coverage(&self) -> Coverage {
        Coverage { slot: self.slot, segment: self.segment }
    }

    /// Checks that the checkpoint belongs to this log, given the first sequence of the segment that
    /// it names and the checksum of the entry header before that segment.
    pub(crate) fn check_log(&self, first_sequence: u64, previous: Checksum) -> Result<(), String> {
        if (self.first_sequence, self.previous) == (first_sequence, previous) {
            Ok(())
        } else {
            Err("it belongs to a different log from the one in this directory".into())
        }
    }
}

/// The part of the log that a checkpoint makes unnecessary for startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// The slots up to here need no replay.
    pub slot: Slot,
    /// The first segment that is still needed. Its header ties the checkpoint to the log.
    pub segment: u64,
}

impl Coverage {
    /// The part of the log that both checkpoints cover.
    pub(crate) fn common(self, other: Coverage) -> Coverage {
        let (slot, segment) = (self.slot.min(other.slot), self.segment.min(other.segment));
        Coverage { slot, segment }
    }
}

/// Why startup cannot use a checkpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    /// The checkpoint is invalid, so reading it again will not help.
    #[error("{0}")]
    Wrong(String),
    /// The log lacks some of the entries that the checkpoint covers.
    #[error("{0}")]
    Incomplete(String),
    /// An older version wrote it, and this one cannot read it.
    #[error("{0}")]
    Older(String),
    /// A newer version wrote the checkpoint, so it may contain state that this version would drop.
    #[error("{0}")]
    Newer(String),
    /// It cannot be read, which may be temporary.
    #[error("it cannot be read: {0}")]
    Unread(#[from] io::Error),
}

impl From<String> for Unusable {
    fn from(why: String) -> Unusable {
        Unusable::Wrong(why)
    }
}

impl From<RestoreError> for Unusable {
    fn from(error: RestoreError) -> Unusable {
        match error {
            RestoreError::Wrong(why) => Unusable::Wrong(why),
            RestoreError::Older(why) => Unusable::Older(why),
            RestoreError::Newer(why) => Unusable::Newer(why),
        }
    }
}

/// A checkpoint's file with its header.
#[derive(Debug)]
pub(crate) struct CheckpointFile {
    /// Relative to the data directory.
    pub name: String,
    pub header: Result<CheckpointHeader, Unusable>,
}

/// Reads the headers of a folder's checkpoints, in name order. Errors are returned per file.
pub(crate) fn read_headers(
    storage: &mut dyn Storage,
    folder: &str,
    names: &[String],
    owner: &Owner,
    pool: &BlockPool,
) -> Vec<CheckpointFile> {
    let existing = CHECKPOINT_FILES.iter().filter(|name| names.iter().any(|found| found == *name));
    let mut block = pool.take(BLOCK_SIZE);
    let files = existing.map(|name| {
        let name = join(folder, name);
        let header = with_file(storage, &name, |storage, file| {
            let read = storage.read_at(file, 0, &mut block, BLOCK_SIZE)?;
            if let Some(version) = CHECKPOINT_BLOCK.newer_version(&block[..read]) {
                let why = format!("it is a checkpoint of format version {version}");
                return Err(Unusable::Newer(why));
            }
            if let Some(version) = CHECKPOINT_BLOCK.older_version(&block[..read]) {
                let why = format!("it is a checkpoint of the older format version {version}");
                return Err(Unusable::Older(why));
            }
            let header = CheckpointHeader::decode(&block[..read], storage.len(file)?)?;
            CHECKPOINT_BLOCK.check_owner(&header.owner, owner)?;
            Ok(header)
        });
        CheckpointFile { name, header }
    });
    files.collect()
}

fn with_file<T>(
    storage: &mut dyn Storage,
    name: &str,
    with: impl FnOnce(&mut dyn Storage, FileId) -> Result<T, Unusable>,
) -> Result<T, Unusable> {
    let file = storage.open(name, FileOptions::Read)?;
    let result = with(storage, file);
    storage.close(file);
    result
}

/// The state and the index, which follow a checkpoint's header.
#[derive(Debug)]
pub(crate) struct CheckpointBody {
    bytes: Vec<u8>,
    state_bytes: usize,
    pub index: Vec<CheckpointIndexSegment>,
}

impl CheckpointBody {
    pub(crate) fn state(&self) -> &[u8] {
        &self.bytes[..self.state_bytes]
    }
}

/// Reads and verifies the rest of a checkpoint.
pub(crate) fn read_body(
    storage: &mut dyn Storage,
    name: &str,
    header: &CheckpointHeader,
    pool: &BlockPool,
) -> Result<CheckpointBody, Unusable> {
    let size = header.body_bytes();
    let mut buffer = pool.take(size.clamp(BLOCK_SIZE, MIB));
    let mut checksum = Checksum::of(&[]);
    let bytes = with_file(storage, name, |storage, file| {
        // This allocation is bounded, because the header's sizes were checked against the file's
        // length.
        let mut bytes = Vec::with_capacity(size);
        while bytes.len() < size {
            let length = block_align(size - bytes.len()).min(MIB);
            let offset = (BLOCK_SIZE + bytes.len()) as u64;
            let read = storage.read_at(file, offset, &mut buffer, length)?;
            if read < length {
                return Err("the checkpoint is cut off".to_owned().into());
            }
            let piece = &buffer[..length.min(size - bytes.len())];
            // Checksum the piece now, while it is in the CPU cache.
            checksum = checksum.then(piece);
            bytes.extend_from_slice(piece);
        }
        Ok(bytes)
    })?;
    if checksum != header.body {
        return Err("the checkpoint's checksum does not match".to_owned().into());
    }
    let state_bytes = header.state_bytes as usize;
    let index = checkpoint_index::decode(&bytes[state_bytes..])?;
    Ok(CheckpointBody { bytes, state_bytes, index })
}

#[cfg(test)]
pub(crate) mod tests {
    use loggos_base::{GroupId, IncarnationTag, NodeId};

    use super::*;
    use crate::format::block_header::CHECKSUM_AT;
    use crate::format::headers::get_u16;

    pub(crate) fn header() -> CheckpointHeader {
        CheckpointHeader {
            owner: Owner { incarnation: IncarnationTag(9), group: GroupId(1), node: NodeId(2) },
            number: 7,
            slot: Slot(100),
            sequence: 120,
            segment: 3,
            first_sequence: 90,
            previous: Checksum(77),
            state_bytes: 5000,
            index_bytes: 100,
            permits_large_footers: false,
            snapshot: Slot::NONE,
            body: Checksum(5),
        }
    }

    #[test]
    fn checkpoint_header_round_trip() {
        let mut block = vec![0xff; BLOCK_SIZE];
        header().encode(&mut block);
        let length = header().file_bytes();
        assert_eq!(length, 3 * BLOCK_SIZE as u64);
        assert_eq!(CheckpointHeader::decode(&block, length), Ok(header()));
        assert_eq!(
            get_u32(&block, CHECKSUM_AT),
            0x981a_52a4,
            "its bytes are where they always were"
        );
        assert!(CheckpointHeader::decode(&block, length - 1).is_err());
        assert!(CheckpointHeader::decode(&block[1..], length).is_err());
        for byte in 0..BLOCK_SIZE {
            block[byte] ^= 0x10;
            assert!(CheckpointHeader::decode(&block, length).is_err(), "byte {byte}");
            block[byte] ^= 0x10;
        }
    }

    #[test]
    fn snapshot_has_a_newer_version() {
        let mut block = vec![0; BLOCK_SIZE];
        let received = CheckpointHeader { snapshot: Slot(100), ..header() };
        received.encode(&mut block);
        assert_eq!(CheckpointHeader::decode(&block, received.file_bytes()), Ok(received));
        assert_eq!(get_u16(&block, 4), SNAPSHOT_VERSION);
        assert_eq!(CHECKPOINT_BLOCK.newer_version(&block), None);
    }

    #[test]
    fn rejects_impossible_sizes() {
        let mut block = vec![0; BLOCK_SIZE];
        let wild = CheckpointHeader { state_bytes: u64::MAX - 5, ..header() };
        wild.encode(&mut block);
        assert!(CheckpointHeader::decode(&block, u64::MAX).is_err());
    }
}
