//! Validates a produced batch, and translates it into the record block of an append.

use std::ops::RangeInclusive;

use loggos_client::{AppendOptions, FenceToken, Position, ProducerBatch};
use loggos_protocol::{
    APPEND_RECORDS_MAX, LARGE_APPEND_BYTES_MAX, RECORD_PREFIX_SIZE, push_record_parts,
};

use super::codecs::{decompress, too_large};
use super::fields::{CODEC_MASK, MAGIC, TRANSACTION_FLAGS, at, take_bytes, take_varint};
use super::mapping::KafkaRecord;
use crate::error::{Code, Failure};

/// The record with this header must get this offset.
const IF_OFFSET_HEADER: &str = "loggos-if-offset";
/// The partition must not have accepted a higher fencing token than this one.
const FENCE_HEADER: &str = "loggos-fence";
/// How much larger a record with a key is when stored.
const GROWTH_BYTES: usize = 22;
/// The most records of one batch that a response names as invalid.
const INVALID_RECORDS_MAX: usize = 64;
const NO_TIMESTAMP: i64 = -1;

/// The settings of a topic that affect its records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    /// Replaces the producer's timestamps.
    pub append_time_ms: Option<i64>,
    /// Rejects records without a key, as a compacted topic does.
    pub requires_keys: bool,
}

/// The contents of one append.
#[derive(Debug)]
pub struct Block {
    /// The records, each with its length prefix.
    pub bytes: Vec<u8>,
    /// How many records there are.
    pub records: u32,
    /// The conditions from the records' headers, which are not stored.
    pub conditions: AppendOptions,
    /// The uncompressed size of the produced records.
    pub(crate) inflated_bytes: usize,
}

/// A record batch with a valid header and checksum.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    header: &'a [u8; at::RECORDS],
    records: &'a [u8],
}

fn invalid(why: &str) -> Failure {
    Code::InvalidRecord.because(why)
}

fn untimely(index: u32, timestamp_ms: i64, valid_ms: RangeInclusive<i64>) -> Failure {
    let (first, last) = valid_ms.into_inner();
    let why = format!("the topic accepts timestamps from {first} to {last}, not {timestamp_ms}");
    Failure { records: vec![index], ..Code::InvalidTimestamp.because(why) }
}

impl<'a> Batch<'a> {
    fn split(bytes: &'a [u8]) -> Option<Batch<'a>> {
        bytes.split_first_chunk().map(|(header, records)| Batch { header, records })
    }

    fn field<const SIZE: usize>(&self, at: usize) -> [u8; SIZE] {
        *self.header[at..].first_chunk().expect("the field is within the header")
    }

    fn attributes(&self) -> u16 {
        u16::from_be_bytes(self.field(at::ATTRIBUTES))
    }

    /// Returns the idempotent producer that a batch names, without validating the batch.
    pub(crate) fn producer_of(bytes: &[u8]) -> Option<ProducerBatch> {
        let batch = Batch::split(bytes)?;
        Some(ProducerBatch {
            producer: i64::from_be_bytes(batch.field(at::PRODUCER_ID)).try_into().ok()?,
            epoch: i16::from_be_bytes(batch.field(at::PRODUCER_EPOCH)).try_into().ok()?,
            first_sequence: i32::from_be_bytes(batch.field(at::BASE_SEQUENCE)).try_into().ok()?,
        })
    }

    /// Checks that `bytes` are exactly one batch.
    ///
    /// # Errors
    /// If the batch is damaged, has an old format, or belongs to a transaction.
    pub fn parse(bytes: &'a [u8]) -> Result<Batch<'a>, Failure> {
        if bytes.get(at::MAGIC).is_some_and(|magic| *magic != MAGIC) {
            return Err(invalid("only record batches of format 2 are supported"));
        }
        let batch = Batch::split(bytes).ok_or_else(|| invalid("the batch is truncated"))?;
        if u32::from_be_bytes(batch.field(at::LENGTH)) as usize != bytes.len() - at::LEADER_EPOCH {
            return Err(invalid("a partition must have exactly one whole batch"));
        }
        let checksum = u32::from_be_bytes(batch.field(at::CHECKSUM));
        if checksum != crc32c::crc32c(&bytes[at::ATTRIBUTES..]) {
            return Err(Code::CorruptMessage.because("the batch has a wrong checksum"));
        }
        if batch.attributes() & TRANSACTION_FLAGS != 0 {
            return Err(invalid("transactional and control batches are not supported"));
        }
        let has_id = i64::from_be_bytes(batch.field(at::PRODUCER_ID)) >= 0;
        if has_id && Batch::producer_of(bytes).is_none() {
            return Err(invalid("the producer's epoch and sequence must not be negative"));
        }
        Ok(batch)
    }

    /// The most bytes that translating the batch can decompress.
    pub(crate) fn inflated_max(&self) -> usize {
        if self.attributes() & CODEC_MASK == 0 { 0 } else { LARGE_APPEND_BYTES_MAX }
    }

    /// Decompresses the records, and encodes them for the log.
    ///
    /// # Errors
    /// If a record is malformed, or the records do not fit into one append.
    pub fn translate(&self, rules: Rules) -> Result<Block, Failure> {
        self.translate_within(rules, i64::MIN..=i64::MAX)
    }

    /// Like [`Batch::translate`], but also rejects timestamps outside `valid_ms`.
    pub(crate) fn translate_within(
        &self,
        rules: Rules,
        valid_ms: RangeInclusive<i64>,
    ) -> Result<Block, Failure> {
        let records = u32::from_be_bytes(self.field(at::COUNT));
        if records == 0 {
            return Err(invalid("the batch has no records"));
        }
        if records as usize > APPEND_RECORDS_MAX {
            let why = format!("{records} records are over the limit of {APPEND_RECORDS_MAX}");
            return Err(Code::MessageTooLarge.because(why));
        }
        let inflated = decompress(self.attributes() & CODEC_MASK, self.records)?;
        let base_ms = i64::from_be_bytes(self.field(at::BASE_TIMESTAMP));
        let expected_bytes = inflated.len() + records as usize * GROWTH_BYTES;
        let mut bytes = Vec::with_capacity(expected_bytes.min(LARGE_APPEND_BYTES_MAX));
        let (mut record, mut scratch, mut conditions) = Default::default();
        let (mut rest, mut keyless) = (&inflated[..], Vec::new());
        for index in 0..records {
            read_record(&mut rest, base_ms, &mut record)
                .ok_or_else(|| invalid(&format!("record {index} of the batch is malformed")))?;
            if rules.requires_keys && record.key.is_none() && keyless.len() < INVALID_RECORDS_MAX {
                keyless.push(index);
            }
            record.timestamp_ms = rules.append_time_ms.unwrap_or(record.timestamp_ms);
            if !valid_ms.contains(&record.timestamp_ms) && record.timestamp_ms != NO_TIMESTAMP {
                return Err(untimely(index, record.timestamp_ms, valid_ms));
            }
            if !record.headers.is_empty() {
                take_conditions(&mut record, index, &mut conditions)?;
            }
            let stored = record.store(&mut scratch);
            if !stored.has_valid_size() {
                return Err(Code::MessageTooLarge.because("a record is over the limit of 1 MiB"));
            }
            if bytes.len() + RECORD_PREFIX_SIZE + stored.size() > LARGE_APPEND_BYTES_MAX {
                return Err(too_large());
            }
            push_record_parts(&mut bytes, &stored);
        }
        if !rest.is_empty() {
            return Err(invalid("the batch has more records than it declares"));
        }
        if !keyless.is_empty() {
            let failure = invalid("a compacted topic requires a key in every record");
            return Err(Failure { records: keyless, ..failure });
        }
        Ok(Block { bytes, records, conditions, inflated_bytes: inflated.len() })
    }
}

fn read_record<'a>(rest: &mut &'a [u8], base_ms: i64, record: &mut KafkaRecord<'a>) -> Option<()> {
    /// No record with more headers fits into a log, where each takes at least 8 bytes.
    const HEADERS_MAX: i64 = LARGE_APPEND_BYTES_MAX as i64 / 8;

    let fields = &mut take_bytes(rest)??;
    let _attributes = fields.split_off_first()?;
    record.timestamp_ms = base_ms.wrapping_add(take_varint(fields)?);
    let _offset_delta = take_varint(fields)?;
    (record.key, record.value) = (take_bytes(fields)?, take_bytes(fields)?);
    record.headers.clear();
    for _ in 0..take_varint(fields).filter(|count| (0..=HEADERS_MAX).contains(count))? {
        let name = str::from_utf8(take_bytes(fields)??).ok()?;
        record.headers.push((name, take_bytes(fields)?));
    }
    fields.is_empty().then_some(())
}

/// Moves the conditions of the batch's record at `index` from its headers into `conditions`.
fn take_conditions(
    record: &mut KafkaRecord<'_>,
    index: u32,
    conditions: &mut AppendOptions,
) -> Result<(), Failure> {
    let is_condition = |header: &mut (&str, _)| matches!(header.0, IF_OFFSET_HEADER | FENCE_HEADER);
    for (name, value) in record.headers.extract_if(.., is_condition) {
        let number = value.and_then(|text| str::from_utf8(text).ok()?.trim().parse::<u64>().ok());
        let number = number.ok_or_else(|| invalid(&format!("{name} must be a decimal number")))?;
        let agrees = if name == FENCE_HEADER {
            conditions.fence.get_or_insert(FenceToken(number)).0 == number
        } else {
            let tail = number.checked_sub(index.into()).map(Position);
            tail.is_some_and(|tail| *conditions.if_tail.get_or_insert(tail) == tail)
        };
        if !agrees {
            return Err(invalid(&format!("{name} of record {index} contradicts earlier records")));
        }
    }
    Ok(())
}
