//! The first block of a group's non-segment files: the promise copies, checkpoints, the corruption
//! flag and the truncation record. The block begins with the file's owner and ends with a checksum
//! of the whole block. The rest depends on the file (`promise.rs`, `checkpoint.rs`,
//! `corruption_flag.rs`, `truncation.rs`). Pure.
//!
//! ```text
//!    0  4  magic
//!    4  2  version
//!    6  2  group
//!    8  8  incarnation (its digest)
//!   16  2  node
//!   18     the file's own
//! 4092  4  checksum of the block
//! ```

use std::fmt;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{Checksum, GroupId, IncarnationTag, NodeId};

use super::headers::{
    FORMAT_VERSION, check_version, get_u16, get_u32, get_u64, put_u16, put_u32, put_u64,
};
use crate::options::LogOptions;

pub(crate) const CHECKSUM_AT: usize = BLOCK_SIZE - 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub incarnation: IncarnationTag,
    pub group: GroupId,
    pub node: NodeId,
}

impl Owner {
    pub(crate) fn of(options: &LogOptions) -> Owner {
        let (group, node) = (options.group, options.node);
        Owner { incarnation: IncarnationTag::of(options.incarnation), group, node }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Owner { incarnation, group, node } = self;
        write!(f, "incarnation {incarnation}, group {group}, node {node}")
    }
}

/// The version of checkpoints in a log that has received a snapshot. An older version of Loggos
/// would mistake the log's missing slots for damage, and must not open it.
pub(crate) const SNAPSHOT_VERSION: u16 = FORMAT_VERSION + 1;
/// The version of checkpoints in a log that may have large index footers. An older version of
/// Loggos would consider its segments full too early, and truncate acknowledged entries.
pub(crate) const LARGE_FOOTER_VERSION: u16 = FORMAT_VERSION + 2;

/// The codec for the first block of one kind of file.
pub(crate) struct BlockHeader {
    magic: u32,
    /// The highest format version that this build can read.
    version_max: u16,
    /// The block's name in error messages.
    what: &'static str,
}

pub(crate) const PROMISE_BLOCK: BlockHeader = BlockHeader::new(*b"LgV1", "promise");
pub(crate) const CHECKPOINT_BLOCK: BlockHeader = BlockHeader {
    version_max: LARGE_FOOTER_VERSION,
    ..BlockHeader::new(*b"LgC1", "checkpoint's header")
};
pub(crate) const TRUNCATION_BLOCK: BlockHeader =
    BlockHeader::new(*b"LgX1", "record of a truncation");
pub(crate) const CORRUPTION_FLAG_BLOCK: BlockHeader = BlockHeader::new(*b"LgD1", "corruption flag");

impl BlockHeader {
    const fn new(magic: [u8; 4], what: &'static str) -> BlockHeader {
        BlockHeader { magic: u32::from_le_bytes(magic), version_max: FORMAT_VERSION, what }
    }

    /// Encodes the first block of `out`. `content` writes the file-specific fields, and may set a
    /// higher format version.
    pub(crate) fn encode(&self, owner: &Owner, out: &mut [u8], content: impl FnOnce(&mut [u8])) {
        let out = &mut out[..BLOCK_SIZE];
        out.fill(0);
        content(out);
        put_u32(out, 0, self.magic);
        let version = get_u16(out, 4).max(FORMAT_VERSION);
        put_u16(out, 4, version);
        put_u16(out, 6, owner.group.0);
        put_u64(out, 8, owner.incarnation.0);
        put_u16(out, 16, owner.node.0);
        let checksum = Checksum::of(&out[..CHECKSUM_AT]);
        put_u32(out, CHECKSUM_AT, checksum.0);
    }

    /// Verifies the block and returns its owner.
    pub(crate) fn decode<'a>(&self, bytes: &'a [u8]) -> Result<(Owner, &'a [u8]), String> {
        let what = self.what;
        let bytes = bytes.get(..BLOCK_SIZE).ok_or_else(|| format!("the {what} is cut off"))?;
        if get_u32(bytes, 0) != self.magic {
            return Err(format!("there is no {what} here (wrong magic)"));
        }
        if Checksum::of(&bytes[..CHECKSUM_AT]).0 != get_u32(bytes, CHECKSUM_AT) {
            return Err(format!("the checksum of the {what} does not match"));
        }
        if !(FORMAT_VERSION..=self.version_max).contains(&get_u16(bytes, 4)) {
            check_version(bytes)?;
        }
        let owner = Owner {
            incarnation: IncarnationTag(get_u64(bytes, 8)),
            group: GroupId(get_u16(bytes, 6)),
            node: NodeId(get_u16(bytes, 16)),
        };
        Ok((owner, bytes))
    }

    /// The format version of the block, if it is intact and a newer version wrote it.
    pub(crate) fn newer_version(&self, bytes: &[u8]) -> Option<u16> {
        self.version(bytes).filter(|version| *version > self.version_max)
    }

    /// The format version of the block, if it is intact and an older version wrote it.
    pub(crate) fn older_version(&self, bytes: &[u8]) -> Option<u16> {
        self.version(bytes).filter(|version| *version < FORMAT_VERSION)
    }

    /// The format version of the block, if it is intact.
    fn version(&self, bytes: &[u8]) -> Option<u16> {
        let bytes = bytes.get(..BLOCK_SIZE).filter(|bytes| get_u32(bytes, 0) == self.magic)?;
        let is_whole = Checksum::of(&bytes[..CHECKSUM_AT]).0 == get_u32(bytes, CHECKSUM_AT);
        is_whole.then(|| get_u16(bytes, 4))
    }

    pub(crate) fn check_owner(&self, found: &Owner, wanted: &Owner) -> Result<(), String> {
        if found == wanted {
            return Ok(());
        }
        let what = self.what;
        Err(format!("it is the {what} of {found}, where {wanted} is expected"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: Owner =
        Owner { incarnation: IncarnationTag(9), group: GroupId(1), node: NodeId(2) };

    #[test]
    fn block_round_trip() {
        let mut block = vec![0xff; BLOCK_SIZE];
        PROMISE_BLOCK.encode(&OWNER, &mut block, |out| put_u64(out, 24, 77));
        let (owner, bytes) = PROMISE_BLOCK.decode(&block).expect("it is whole");
        assert_eq!((owner, get_u64(bytes, 24)), (OWNER, 77));
        assert!(
            CORRUPTION_FLAG_BLOCK
                .decode(&block)
                .unwrap_err()
                .contains("there is no corruption flag here")
        );
        for byte in 0..BLOCK_SIZE {
            block[byte] ^= 0x10;
            assert!(PROMISE_BLOCK.decode(&block).is_err(), "byte {byte}");
            block[byte] ^= 0x10;
        }
        for truncation in [0, 512, BLOCK_SIZE - 1] {
            assert_eq!(
                PROMISE_BLOCK.decode(&block[..truncation]),
                Err("the promise is cut off".to_owned())
            );
        }
        assert_eq!(PROMISE_BLOCK.newer_version(&block), None);
        put_u16(&mut block, 4, FORMAT_VERSION + 1);
        assert_eq!(PROMISE_BLOCK.newer_version(&block), None, "it is damaged");
        let checksum = Checksum::of(&block[..CHECKSUM_AT]);
        put_u32(&mut block, CHECKSUM_AT, checksum.0);
        assert!(PROMISE_BLOCK.decode(&block).unwrap_err().contains("format version"));
        assert_eq!(PROMISE_BLOCK.newer_version(&block), Some(FORMAT_VERSION + 1));
        assert_eq!(PROMISE_BLOCK.older_version(&block), None);
        assert_eq!(CORRUPTION_FLAG_BLOCK.newer_version(&block), None);
    }

    #[test]
    fn rejects_files_of_other_directories() {
        assert_eq!(PROMISE_BLOCK.check_owner(&OWNER, &OWNER), Ok(()));
        for other in [
            Owner { node: NodeId(3), ..OWNER },
            Owner { group: GroupId(3), ..OWNER },
            Owner { incarnation: IncarnationTag(3), ..OWNER },
        ] {
            let why = PROMISE_BLOCK.check_owner(&other, &OWNER).unwrap_err();
            assert_eq!(why, format!("it is the promise of {other}, where {OWNER} is expected"));
        }
    }
}
