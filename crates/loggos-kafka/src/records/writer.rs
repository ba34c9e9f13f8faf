//! Builds uncompressed record batches.

use std::ops::Range;

use loggos_client::{Position, ProducerBatch, RecordBatch};

use super::KafkaRecord;
use super::fields::{
    APPEND_TIME_FLAG, MAGIC, TRANSACTION_FLAGS, at, bytes_size, put_bytes, put_varint, varint_size,
};

/// The estimated extra bytes that a plain native record needs in a Kafka batch. Used to size
/// buffers.
const GROWTH_BYTES: usize = 8;

/// Writes one batch to the end of a buffer.
#[derive(Debug)]
pub struct BatchWriter {
    out: Vec<u8>,
    /// Where the batch begins in `out`.
    start: usize,
    records: u32,
    /// The number of offsets that the batch covers, including skipped ones.
    offsets: i32,
    /// The first and the highest timestamp.
    timestamps_ms: Option<(i64, i64)>,
}

impl BatchWriter {
    /// Starts a batch after the contents of `out`.
    pub fn new(mut out: Vec<u8>, base_offset: u64) -> BatchWriter {
        let start = out.len();
        // Fill the header with 0xff, so that unset fields read as -1, which means "none".
        out.extend([0xff; at::RECORDS]);
        let mut batch = BatchWriter { out, start, records: 0, offsets: 0, timestamps_ms: None };
        batch.set(at::BASE_OFFSET, &base_offset.to_be_bytes());
        batch.set(at::MAGIC, &[MAGIC]);
        batch.set_attributes(0);
        batch
    }

    fn set(&mut self, at: usize, field: &[u8]) {
        self.out[self.start + at..][..field.len()].copy_from_slice(field);
    }

    /// Sets the codec and the flags.
    pub fn set_attributes(&mut self, attributes: u16) {
        self.set(at::ATTRIBUTES, &attributes.to_be_bytes());
    }

    /// Sets the id, epoch and first sequence of an idempotent producer.
    pub fn set_producer(&mut self, producer: ProducerBatch) {
        self.set(at::PRODUCER_ID, &producer.producer.to_be_bytes());
        self.set(at::PRODUCER_EPOCH, &producer.epoch.to_be_bytes());
        self.set(at::BASE_SEQUENCE, &producer.first_sequence.to_be_bytes());
    }

    /// Adds a record at the next offset.
    pub fn push(&mut self, record: &KafkaRecord<'_>) {
        self.push_within(0, record, usize::MAX);
    }

    /// Adds records that are already encoded, and perhaps compressed.
    pub fn push_encoded(&mut self, records: u16, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
        self.records += u32::from(records);
        self.offsets += i32::from(records);
    }

    /// Adds a record after `gap` unused offsets. Returns false without adding it if the buffer
    /// would exceed `bytes_max`.
    #[inline]
    fn push_within(&mut self, gap: i32, record: &KafkaRecord<'_>, bytes_max: usize) -> bool {
        let KafkaRecord { timestamp_ms, key, value, ref headers } = *record;
        let (base_ms, highest_ms) = self.timestamps_ms.unwrap_or((timestamp_ms, timestamp_ms));
        let (delta_ms, offset_delta) =
            (timestamp_ms.wrapping_sub(base_ms), (self.offsets + gap).into());
        let mut size = 1 + varint_size(delta_ms) + varint_size(offset_delta);
        size += bytes_size(key) + bytes_size(value) + varint_size(headers.len() as i64);
        for (name, value) in headers {
            size += bytes_size(Some(name.as_bytes())) + bytes_size(*value);
        }
        let out = &mut self.out;
        if out.len() + varint_size(size as i64) + size > bytes_max {
            return false;
        }
        put_varint(out, size as i64);
        out.push(0); // Records have no attributes.
        put_varint(out, delta_ms);
        put_varint(out, offset_delta);
        put_bytes(out, key);
        put_bytes(out, value);
        put_varint(out, headers.len() as i64);
        for (name, value) in headers {
            put_bytes(out, Some(name.as_bytes()));
            put_bytes(out, *value);
        }
        self.timestamps_ms = Some((base_ms, highest_ms.max(timestamp_ms)));
        self.records += 1;
        self.offsets += gap + 1;
        true
    }

    /// Completes the header, and returns the buffer. A batch that covers no offset is left out.
    pub fn finish(mut self) -> Vec<u8> {
        if self.offsets == 0 {
            self.out.truncate(self.start);
            return self.out;
        }
        let length = (self.out.len() - self.start - at::LEADER_EPOCH) as u32;
        let (base_ms, highest_ms) = self.timestamps_ms.unwrap_or((-1, -1));
        self.set(at::LENGTH, &length.to_be_bytes());
        self.set(at::LAST_OFFSET_DELTA, &(self.offsets - 1).to_be_bytes());
        self.set(at::BASE_TIMESTAMP, &base_ms.to_be_bytes());
        self.set(at::MAX_TIMESTAMP, &highest_ms.to_be_bytes());
        self.set(at::COUNT, &self.records.to_be_bytes());
        let checksum = crc32c::crc32c(&self.out[self.start + at::ATTRIBUTES..]);
        self.set(at::CHECKSUM, &checksum.to_be_bytes());
        self.out
    }
}

/// Encodes the first stored record, and as many more as fit into `bytes_max`. Returns the batches,
/// and the unused offsets from their end to the next record, or to the end of `stored`.
pub(crate) fn encode_fetched(
    stored: &RecordBatch,
    uses_append_time: bool,
    bytes_max: usize,
) -> (Vec<u8>, Range<u64>) {
    let begin = |out, offset| {
        let mut batch = BatchWriter::new(out, offset);
        batch.set_attributes(if uses_append_time { APPEND_TIME_FLAG } else { 0 });
        batch
    };
    let capacity = at::RECORDS + stored.block_bytes() + stored.count() * GROWTH_BYTES;
    let (mut next, mut end, mut limit) = (stored.first().0, stored.next().0, usize::MAX);
    let mut batch = begin(Vec::with_capacity(capacity), next);
    let mut record = KafkaRecord::default();
    for (Position(offset), (parts, arrival_ms)) in stored.positions().zip(stored.parts()) {
        // A lost record leaves a gap in the offsets, like a removed one.
        if !record.load(&parts, arrival_ms) {
            continue;
        }
        // With `LogAppendTime`, clients apply one timestamp to the whole batch, so each new
        // timestamp needs a new batch.
        if uses_append_time && batch.timestamps_ms.is_some_and(|of| of.0 != record.timestamp_ms) {
            batch = begin(batch.finish(), next);
        }
        if !batch.push_within((offset - next) as i32, &record, limit) {
            end = offset;
            break;
        }
        (next, limit) = (offset + 1, bytes_max);
    }
    (batch.finish(), next..end)
}

/// Marks the end of a gap. Every client advances past a transaction's commit marker, whereas after
/// an empty batch, kafkajs fetches the same offset for ever.
pub(super) fn commit_marker(offset: u64) -> Vec<u8> {
    let mut batch = BatchWriter::new(Vec::new(), offset);
    batch.set_attributes(TRANSACTION_FLAGS);
    batch.set_producer(ProducerBatch { producer: 0, epoch: 0, first_sequence: u32::MAX });
    // Both begin with version 0. The key has the type "commit", and the value an epoch of 0.
    let (key, value) = (Some(&[0, 0, 0, 1][..]), Some(&[0; 6][..]));
    batch.push(&KafkaRecord { timestamp_ms: -1, key, value, headers: Vec::new() });
    batch.finish()
}
