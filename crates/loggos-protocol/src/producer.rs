//! The condition of an idempotent producer, which makes a batch take effect once through any
//! session. It is a header before the record block of an append, on the wire and on disk.
//!
//! ```text
//!  0  u16 epoch
//!  2  u16 0x6000
//!  4  u32 sequence of the first record
//!  8  u64 producer
//! 16      the record block, which may be compressed
//! ```
//!
//! The first two fields occupy the place of a record's length, so a version without producers
//! rejects the block as an oversized record.

use crate::messages::ErrorCode;

const MARKER: u16 = 0x6000;

/// Identifies a batch of an idempotent producer. The rules are Kafka's: a producer numbers its
/// records in each log without gaps, and starts again from 0 when it raises its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ProducerBatch {
    /// An id that no other writer of the log uses. Choose it at random.
    pub producer: u64,
    /// The producer's epoch. Once a log has seen an epoch, it rejects batches with lower ones.
    pub epoch: u16,
    /// The number of the batch's first record, at most [`ProducerBatch::SEQUENCE_MAX`].
    pub first_sequence: u32,
}

impl ProducerBatch {
    /// The feature level that a cluster needs for idempotent producers.
    pub const FEATURE_LEVEL: u16 = 5;
    /// The highest sequence. The one after it is 0.
    pub const SEQUENCE_MAX: u32 = i32::MAX as u32;
    /// The size of the header in bytes. It does not count towards the limits of an append.
    pub const ENCODED_SIZE: usize = 16;

    /// The header to put before the batch's record block.
    pub fn encode(&self) -> [u8; Self::ENCODED_SIZE] {
        let header = u128::from(self.epoch)
            | u128::from(MARKER) << 16
            | u128::from(self.first_sequence) << 32
            | u128::from(self.producer) << 64;
        header.to_le_bytes()
    }

    /// Splits the block of an append into its producer's header, if any, and its record block.
    #[inline]
    pub fn split(block: &[u8]) -> (Option<ProducerBatch>, &[u8]) {
        match block.split_first_chunk::<{ Self::ENCODED_SIZE }>() {
            Some((header, records)) if header[2..4] == MARKER.to_le_bytes() => {
                (Some(ProducerBatch::decode(header)), records)
            }
            _ => (None, block),
        }
    }

    #[inline]
    pub(crate) fn decode(header: &[u8; Self::ENCODED_SIZE]) -> ProducerBatch {
        let header = u128::from_le_bytes(*header);
        let (producer, first_sequence) = ((header >> 64) as u64, (header >> 32) as u32);
        ProducerBatch { producer, epoch: header as u16, first_sequence }
    }
}

/// Why a producer's batch or a guarded append had no effect. The append still consumes its session
/// sequence number.
///
/// The response has the code [`ErrorCode::BadRequest`], with the reason's number as its detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProducerRejection {
    /// The log has seen a higher epoch of the producer.
    #[error("the log has seen a higher epoch of this producer")]
    StaleEpoch = 1,
    /// The batch neither follows the producer's last one nor repeats an earlier one.
    #[error("the batch does not follow this producer's last one")]
    SequenceGap = 2,
    /// The records were appended before, but their position is no longer remembered.
    #[error("the batch was appended before, and its position is no longer remembered")]
    AlreadyAppended = 3,
    /// The producer is new to the log, and the group has no room for it.
    #[error("the limit `producers` is reached: the table is full of recently active producers")]
    TooManyProducers = 4,
    /// The condition of the append's [`crate::FenceGuard`] does not hold.
    #[error("another writer has taken over: the guarding log has a different fence")]
    GuardFailed = 5,
    /// The log does not know the producer, and the guard requires a new producer to start at
    /// sequence 0. The batch may have overtaken the producer's first one.
    #[error("the log does not know this producer, and the batch does not begin at sequence 0")]
    UnknownProducer = 6,
    /// The append belongs to a transaction that has ended, or has not joined the log's group.
    #[error("the producer has no open transaction in this group")]
    NotInTransaction = 7,
    /// The log has too many separate ranges of undecided or aborted records.
    #[error("the limit `transaction_ranges` is reached: too many records are undecided or aborted")]
    TooManyRanges = 8,
}

impl ProducerRejection {
    /// The reason with this number.
    pub fn from_number(number: u64) -> Option<ProducerRejection> {
        [
            Self::StaleEpoch,
            Self::SequenceGap,
            Self::AlreadyAppended,
            Self::TooManyProducers,
            Self::GuardFailed,
            Self::UnknownProducer,
            Self::NotInTransaction,
            Self::TooManyRanges,
        ]
        .into_iter()
        .find(|rejection| *rejection as u64 == number)
    }

    /// Extracts the rejection from the code and detail of a failed append, if they encode one.
    pub fn of_failure(code: ErrorCode, detail: u64) -> Option<ProducerRejection> {
        Self::from_number(detail).filter(|_| code == ErrorCode::BadRequest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CompressedBlock, RecordsError, check_record_block, has_block_header, push_record};

    #[test]
    fn producer_header_is_never_taken_for_records() {
        let mut records = Vec::new();
        push_record(&mut records, &[0x60; 20]);
        assert_eq!(ProducerBatch::split(&records), (None, &records[..]));
        assert!(!has_block_header(&records));
        let batch = ProducerBatch { producer: 0x0807, epoch: 0x0201, first_sequence: 0x0403 };
        assert_eq!(batch.encode(), [1, 2, 0, 0x60, 3, 4, 0, 0, 7, 8, 0, 0, 0, 0, 0, 0]);
        let block = [&batch.encode(), &records[..]].concat();
        assert_eq!(ProducerBatch::split(&block), (Some(batch), &records[..]));
        assert_eq!(ProducerBatch::split(&block[..15]).0, None);
        assert!(has_block_header(&block) && !CompressedBlock::begins(&block));
        assert!(matches!(check_record_block(&block, 1), Err(RecordsError::RecordTooLarge(_))));
    }
}
