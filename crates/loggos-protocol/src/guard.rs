//! Makes an append conditional on the fence of another log in the same group. Raising that one
//! fence transfers any number of logs to a new writer, and leaves their own fences free for
//! applications.
//!
//! A guard is the first header of an append's block, on the wire and on disk:
//!
//! ```text
//!  0  u16 1 if an unknown producer must begin at sequence 0, and otherwise 0
//!  2  u16 0x6001
//!  4  u32 the guarding log's number within the group
//!  8  u64 the fencing token
//! 16      the producer's header, if any, and the record block
//! ```

use crate::ids::{FenceToken, LogId};

const MARKER: u16 = 0x6001;

/// The condition that another log of the same group has exactly this fence.
///
/// The name of a spread log does not determine its group, so compare [`LogId::group`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FenceGuard {
    /// The log whose fence is checked. The condition fails if it does not exist.
    pub log: LogId,
    /// The token that the log must have.
    pub token: FenceToken,
    /// Also rejects a batch of an unknown producer, unless it begins at sequence 0.
    pub checks_first_sequence: bool,
}

impl FenceGuard {
    /// The feature level that a cluster needs for guards.
    pub const FEATURE_LEVEL: u16 = 7;
    /// The size of the header in bytes. It does not count towards the limits of an append.
    pub const ENCODED_SIZE: usize = 16;

    /// A guard that checks only the fence.
    pub fn new(log: LogId, token: FenceToken) -> FenceGuard {
        FenceGuard { log, token, checks_first_sequence: false }
    }

    /// The header to put at the start of an append's block.
    pub fn encode(&self) -> [u8; Self::ENCODED_SIZE] {
        let header = u128::from(self.checks_first_sequence)
            | u128::from(MARKER) << 16
            | u128::from(self.log.within_group().0) << 32
            | u128::from(self.token.0) << 64;
        header.to_le_bytes()
    }

    /// Splits the block of an append into its guard, if any, and the rest. The guard's log is
    /// numbered within its group.
    #[inline]
    pub fn split(block: &[u8]) -> (Option<FenceGuard>, &[u8]) {
        match block.split_first_chunk::<{ Self::ENCODED_SIZE }>() {
            Some((header @ [flag @ (0 | 1), 0, ..], rest))
                if header[2..4] == MARKER.to_le_bytes() =>
            {
                let header = u128::from_le_bytes(*header);
                let (log, token) =
                    (LogId((header >> 32) as u32), FenceToken((header >> 64) as u64));
                (Some(FenceGuard { log, token, checks_first_sequence: *flag == 1 }), rest)
            }
            _ => (None, block),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CompressedBlock, ProducerBatch, check_record_block, has_block_header};

    #[test]
    fn guard_is_never_taken_for_records_or_another_header() {
        let guard = FenceGuard::new(LogId(3), FenceToken(0x0807));
        let mut block = guard.encode();
        assert_eq!(block, [0, 0, 1, 0x60, 3, 0, 0, 0, 7, 8, 0, 0, 0, 0, 0, 0]);
        assert_eq!(FenceGuard::split(&block), (Some(guard), &[][..]));
        assert!(has_block_header(&block) && !CompressedBlock::begins(&block));
        assert!(ProducerBatch::split(&block).0.is_none() && check_record_block(&block, 1).is_err());
        block[0] = 2;
        assert_eq!(FenceGuard::split(&block).0, None, "an unknown flag is not ignored");
    }
}
