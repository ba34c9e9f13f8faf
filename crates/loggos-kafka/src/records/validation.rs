//! Checks the records of a produced batch, in one pass that holds one record at a time.

use std::ops::RangeInclusive;

use loggos_client::AppendOptions;
use loggos_protocol::kafka::{
    INFLATED_BYTES_MAX, InflateError, KafkaRecord, RecordStream, TimeBound,
};
use loggos_protocol::{FenceToken, Position};

use super::codecs::Encoding;
use super::fields::{Codec, Header};
use crate::error::{Code, Failure};

/// A record header that makes the append fail unless the record gets the offset in its value.
const IF_OFFSET_HEADER: &str = "loggos-if-offset";
/// A record header with a fencing token. The append fails if the partition has accepted a higher
/// one.
const FENCE_HEADER: &str = "loggos-fence";
/// The maximum number of invalid records that a response lists for one batch.
const INVALID_RECORDS_MAX: usize = 64;
const NO_TIMESTAMP: i64 = -1;

/// The settings of a topic that affect its records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    /// If set, this time replaces the producer's timestamps (`LogAppendTime`).
    pub append_time_ms: Option<i64>,
    /// Rejects records without a key, as a compacted topic does.
    pub requires_keys: bool,
}

/// The parameters for validating and storing one batch.
#[derive(Clone, Debug)]
pub struct Intake {
    /// The topic's rules for keys and timestamps.
    pub rules: Rules,
    /// The timestamps that records may have.
    pub valid_ms: RangeInclusive<i64>,
    /// The topic's own compression, if it has one.
    pub encoding: Option<Encoding>,
    /// The highest timestamp in a range of the partition's earlier records. It is stored with the
    /// batch as a time index.
    pub time_bound: TimeBound,
    /// Output: the number of bytes that were decompressed. Set even if the batch is rejected.
    pub inflated_bytes: usize,
}

impl From<Rules> for Intake {
    fn from(rules: Rules) -> Intake {
        Intake {
            rules,
            valid_ms: i64::MIN..=i64::MAX,
            encoding: None,
            time_bound: TimeBound::default(),
            inflated_bytes: 0,
        }
    }
}

/// The facts about a batch that its validation collects.
pub(super) struct Findings {
    pub conditions: AppendOptions,
    pub highest_ms: i64,
    /// Whether the records' offset deltas are 0, 1, 2 and so on.
    pub has_regular_offsets: bool,
    pub is_single_stream: bool,
    pub inflated_bytes: usize,
}

pub(super) fn invalid(why: &str) -> Failure {
    Code::InvalidRecord.because(why)
}

fn untimely(index: u32, timestamp_ms: i64, valid_ms: RangeInclusive<i64>) -> Failure {
    let (first, last) = valid_ms.into_inner();
    let why = format!("the topic accepts timestamps from {first} to {last}, not {timestamp_ms}");
    Failure { records: vec![index], ..Code::InvalidTimestamp.because(why) }
}

impl From<InflateError> for Failure {
    fn from(error: InflateError) -> Failure {
        match error {
            InflateError::TooLarge => Code::MessageTooLarge
                .because(format!("the batch inflates to more than {INFLATED_BYTES_MAX} bytes")),
            error => Code::InvalidRecord.because(error),
        }
    }
}

impl Intake {
    /// Checks each record, and passes it to `visit` as it is to be stored.
    pub(super) fn check(
        &mut self,
        header: &Header,
        (codec, records): (Codec, &[u8]),
        visit: impl FnMut(&KafkaRecord<'_>) -> Result<(), Failure>,
    ) -> Result<Findings, Failure> {
        let mut stream = RecordStream::new(codec, records.into(), INFLATED_BYTES_MAX)?;
        let findings = self.check_stream(header, &mut stream, visit);
        self.inflated_bytes = self.inflated_bytes.max(stream.inflated_bytes());
        findings
    }

    fn check_stream(
        &self,
        header: &Header,
        stream: &mut RecordStream<'_>,
        mut visit: impl FnMut(&KafkaRecord<'_>) -> Result<(), Failure>,
    ) -> Result<Findings, Failure> {
        let (mut conditions, mut keyless) = (AppendOptions::default(), Vec::new());
        let (base_ms, mut highest_ms, mut has_regular_offsets) = (header.base_ms(), i64::MIN, true);
        for index in 0..header.count() {
            let Some((mut record, offset_delta)) =
                KafkaRecord::decode(stream.next_record()?.unwrap_or_default(), base_ms)
            else {
                return Err(invalid(&format!("record {index} of the batch is malformed")));
            };
            if self.rules.requires_keys
                && record.key.is_none()
                && keyless.len() < INVALID_RECORDS_MAX
            {
                keyless.push(index);
            }
            record.timestamp_ms = self.rules.append_time_ms.unwrap_or(record.timestamp_ms);
            if !self.valid_ms.contains(&record.timestamp_ms) && record.timestamp_ms != NO_TIMESTAMP
            {
                return Err(untimely(index, record.timestamp_ms, self.valid_ms.clone()));
            }
            if !record.headers.is_empty() {
                take_conditions(&mut record, index, &mut conditions)?;
            }
            highest_ms = highest_ms.max(record.timestamp_ms);
            has_regular_offsets &= offset_delta == i64::from(index);
            visit(&record)?;
        }
        if stream.next_record()?.is_some() {
            return Err(invalid("the batch has more records than it declares"));
        }
        if !keyless.is_empty() {
            let failure = invalid("a compacted topic requires a key in every record");
            return Err(Failure { records: keyless, ..failure });
        }
        Ok(Findings {
            conditions,
            highest_ms,
            has_regular_offsets,
            is_single_stream: stream.is_single_stream(),
            inflated_bytes: stream.inflated_bytes(),
        })
    }
}

/// Removes the condition headers from the record at `index`, and merges them into `conditions`.
/// Fails if a value is malformed or contradicts an earlier record.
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
