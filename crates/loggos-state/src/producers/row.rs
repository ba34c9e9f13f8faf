//! What a log remembers of one producer, and the rules for that producer's next batch.
//!
//! The rules are Kafka's. An unknown producer may begin at any sequence, because it may have been
//! forgotten. So a lower sequence does not prove that a batch was appended: its first attempt may
//! have been lost while the next batch arrived. A batch counts as a repetition only if the row has
//! seen all of its records.

use loggos_base::Position;
use loggos_protocol::{ProducerBatch, ProducerRejection};

use crate::outcome::PositionRange;
use crate::snapshot::{DecodeError, Decoder, Encoder};

/// The number of batches whose positions are remembered: as many as a Kafka client has in flight.
const BATCHES_MAX: usize = 5;
/// Caps `seen_records`. Sequence numbers wrap at 2^31, so only half of them can count as old.
const SEEN_RECORDS_MAX: u32 = 1 << 30;
const SEQUENCE_MASK: u32 = ProducerBatch::SEQUENCE_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    /// The log time of the producer's last batch, whatever its result.
    pub(super) used_ms: u64,
    pub(super) epoch: u16,
    next_sequence: u32,
    /// The number of records before `next_sequence` that were appended in the producer's epoch.
    seen_records: u32,
    /// The positions of the latest batches, newest first. Unused entries have a count of 0.
    batches: [PositionRange; BATCHES_MAX],
}

const NO_BATCHES: [PositionRange; BATCHES_MAX] =
    [PositionRange { first: Position(0), records: 0 }; BATCHES_MAX];

impl Row {
    pub(super) const ENCODED_SIZE_MAX: usize = 19 + BATCHES_MAX * 12;

    /// Creates the state of a producer whose next expected batch is `batch`.
    pub(super) fn starting_at(batch: ProducerBatch, used_ms: u64) -> Row {
        let (epoch, next_sequence) = (batch.epoch, batch.first_sequence & SEQUENCE_MASK);
        Row { used_ms, epoch, next_sequence, seen_records: 0, batches: NO_BATCHES }
    }

    pub(super) fn last_sequence(&self) -> Option<u32> {
        (self.seen_records > 0).then(|| self.next_sequence.wrapping_sub(1) & SEQUENCE_MASK)
    }

    /// Returns the position of a repeated batch, or `None` if the batch is to be appended.
    pub(super) fn admit(
        &mut self,
        batch: ProducerBatch,
        records: u32,
    ) -> Result<Option<Position>, ProducerRejection> {
        if batch.epoch < self.epoch {
            return Err(ProducerRejection::StaleEpoch);
        }
        if batch.epoch > self.epoch && batch.first_sequence != 0 {
            return Err(ProducerRejection::SequenceGap);
        }
        let is_earlier_start = self.seen_records == 0 && batch.first_sequence < self.next_sequence;
        if batch.epoch > self.epoch || is_earlier_start {
            *self = Row::starting_at(batch, self.used_ms);
        }
        let distance = self.next_sequence.wrapping_sub(batch.first_sequence) & SEQUENCE_MASK;
        if distance == 0 {
            return Ok(None);
        }
        if !(records..=self.seen_records).contains(&distance) {
            return Err(ProducerRejection::SequenceGap);
        }
        self.position_of(distance, records).map(Some).ok_or(ProducerRejection::AlreadyAppended)
    }

    /// The log position of the remembered batch of `records` records whose first sequence number is
    /// `distance` below `next_sequence`.
    fn position_of(&self, mut distance: u32, records: u32) -> Option<Position> {
        for batch in self.remembered() {
            distance = distance.checked_sub(batch.records)?;
            if distance == 0 && batch.records == records {
                return Some(batch.first);
            }
        }
        None
    }

    /// Records the positions of an appended batch, and advances the expected sequence number.
    pub(super) fn advance(&mut self, appended: PositionRange) {
        let records = appended.records;
        if records > 0 {
            self.next_sequence = self.next_sequence.wrapping_add(records) & SEQUENCE_MASK;
            self.seen_records = self.seen_records.saturating_add(records).min(SEEN_RECORDS_MAX);
            self.batches.rotate_right(1);
            self.batches[0] = appended;
        }
    }

    fn remembered(&self) -> impl Iterator<Item = &PositionRange> {
        self.batches.iter().take_while(|batch| batch.records > 0)
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.put_u8(self.remembered().count() as u8);
        for batch in self.remembered() {
            out.put_u64(batch.first.0);
            out.put_u32(batch.records);
        }
        out.put_u16(self.epoch);
        out.put_u32(self.next_sequence);
        out.put_u32(self.seen_records);
        out.put_and_fold(&self.used_ms.to_le_bytes());
    }

    /// Decodes a row, which must not have been used after `now_ms`.
    pub(super) fn decode(from: &mut Decoder<'_>, now_ms: u64) -> Result<Row, DecodeError> {
        let invalid = DecodeError::Wrong("a producer's row is invalid");
        let (count, mut batches) = (usize::from(from.u8()?), NO_BATCHES);
        for batch in batches.get_mut(..count).ok_or(invalid)? {
            let first = Position(from.counter("the position of a producer's batch")?);
            *batch = PositionRange { first, records: from.u32()? };
        }
        let (epoch, next_sequence, seen_records) = (from.u16()?, from.u32()?, from.u32()?);
        let row = Row { used_ms: from.u64()?, epoch, next_sequence, seen_records, batches };
        let is_valid = row.remembered().count() == count
            && row.used_ms <= now_ms
            && next_sequence <= SEQUENCE_MASK
            && seen_records <= SEEN_RECORDS_MAX;
        if is_valid { Ok(row) } else { Err(invalid) }
    }
}
