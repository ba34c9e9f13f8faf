//! Turns a produced batch into the record block of an append.

use loggos_client::AppendOptions;
use loggos_protocol::kafka::{ExpandedSize, INFLATED_BYTES_MAX, StoredBatch};
use loggos_protocol::{
    APPEND_RECORDS_MAX, HUGE_RECORD_BYTES_MAX, LARGE_APPEND_BYTES_MAX, ProducerBatch,
    RECORD_PREFIX_SIZE, push_record_parts,
};

use super::codecs::{Encoding, is_portable};
use super::fields::{APPEND_TIME_FLAG, Codec, Header, MAGIC, TRANSACTION_FLAGS, at};
use super::validation::{Intake, Rules, invalid};
use super::writer::BatchWriter;
use crate::error::{Code, Failure};

/// The estimated extra bytes that a keyed Kafka record needs as a native record. Used to size
/// buffers.
const GROWTH_BYTES: usize = 22;

/// Marks a batch of a transaction. It is cleared when the batch is stored, because consumers get no
/// markers that they could match it with.
const TRANSACTIONAL_FLAG: u16 = 0x10;

/// The contents of one append.
#[derive(Debug)]
pub struct Block {
    /// A stored batch, or native records with their length prefixes.
    pub bytes: Vec<u8>,
    /// The number of records in `bytes`.
    pub records: u32,
    /// The append conditions from the `loggos-if-offset` and `loggos-fence` headers. Those headers
    /// are not stored.
    pub conditions: AppendOptions,
    /// The highest timestamp of the records.
    pub(crate) highest_ms: i64,
}

/// A record batch with a valid header and checksum.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    header: Header,
    codec: Codec,
    records: &'a [u8],
}

impl<'a> Batch<'a> {
    /// Reads a batch's producer id, epoch and first sequence without validating the batch. Returns
    /// `None` if the producer is not idempotent.
    pub(crate) fn producer_of(bytes: &[u8]) -> Option<ProducerBatch> {
        let (header, _) = Header::split(bytes)?;
        Some(ProducerBatch {
            producer: i64::from_be_bytes(header.field(at::PRODUCER_ID)).try_into().ok()?,
            epoch: i16::from_be_bytes(header.field(at::PRODUCER_EPOCH)).try_into().ok()?,
            first_sequence: i32::from_be_bytes(header.field(at::BASE_SEQUENCE)).try_into().ok()?,
        })
    }

    /// Checks that `bytes` are exactly one batch.
    ///
    /// # Errors
    /// If the batch is damaged, has an old format, or is a control batch.
    pub fn parse(bytes: &'a [u8]) -> Result<Batch<'a>, Failure> {
        if bytes.get(at::MAGIC).is_some_and(|magic| *magic != MAGIC) {
            return Err(invalid("only record batches of format 2 are supported"));
        }
        let (header, records) =
            Header::split(bytes).ok_or_else(|| invalid("the batch is truncated"))?;
        if header.batch_bytes() != bytes.len() {
            return Err(invalid("a partition must have exactly one whole batch"));
        }
        let checksum = u32::from_be_bytes(header.field(at::CHECKSUM));
        if checksum != crc32c::crc32c(&bytes[at::ATTRIBUTES..]) {
            return Err(Code::CorruptMessage.because("the batch has a wrong checksum"));
        }
        if header.attributes() & TRANSACTION_FLAGS & !TRANSACTIONAL_FLAG != 0 {
            return Err(invalid("clients must not send control batches"));
        }
        let has_id = i64::from_be_bytes(header.field(at::PRODUCER_ID)) >= 0;
        if has_id && Batch::producer_of(bytes).is_none() {
            return Err(invalid("the producer's epoch and sequence must not be negative"));
        }
        if header.count() == 0 {
            return Err(invalid("the batch has no records"));
        }
        let unknown = || Code::UnsupportedCompressionType.because("the batch's codec is unknown");
        Ok(Batch { header, codec: header.codec().ok_or_else(unknown)?, records })
    }

    pub(crate) fn is_transactional(&self) -> bool {
        self.header.attributes() & TRANSACTIONAL_FLAG != 0
    }

    pub(crate) fn codec(&self) -> Codec {
        self.codec
    }

    /// Validates the records, and encodes the batch for storage in Kafka's format. It is rebuilt
    /// only if it has condition headers, non-consecutive offsets, a codec other than the topic's,
    /// or compression framing that some consumers cannot read.
    ///
    /// # Errors
    /// If a record is malformed or too large, or breaks the topic's rules.
    pub fn store(&self, intake: &mut Intake) -> Result<Block, Failure> {
        let (mut size, mut scratch) = (ExpandedSize::default(), Vec::new());
        let found = intake.check(&self.header, (self.codec, self.records), |record| {
            size.add(record.stored_size(&mut scratch));
            Ok(())
        })?;
        if size.largest_record_bytes > HUGE_RECORD_BYTES_MAX {
            return Err(Code::MessageTooLarge.because("a record is over the limit of 16 MiB"));
        }
        let encoding = intake.encoding.unwrap_or(Encoding { codec: self.codec, level: None });
        let is_kept = found.has_regular_offsets
            && found.conditions == AppendOptions::default()
            && encoding.codec == self.codec
            && found.is_single_stream
            && is_portable(self.codec, self.records);
        let (mut header, rebuilt) =
            (self.header, (!is_kept).then(|| self.rebuild(intake)).transpose()?);
        let compressed;
        let (records, inflated_bytes) = match rebuilt.as_deref().and_then(Header::split) {
            None => (self.records, found.inflated_bytes),
            Some((new, plain)) => {
                header.set(at::BASE_TIMESTAMP, &new.base_ms().to_be_bytes());
                compressed =
                    encoding.compress(plain).map_err(|why| Code::KafkaStorageError.because(why))?;
                (&compressed[..], plain.len())
            }
        };
        if at::RECORDS + records.len() > StoredBatch::BYTES_MAX
            || inflated_bytes > INFLATED_BYTES_MAX
        {
            return Err(Code::MessageTooLarge.because("the batch is over the limit of 16 MiB"));
        }
        size.bytes = size.bytes.max(inflated_bytes);
        let attributes =
            encoding.codec as u16 | intake.rules.append_time_ms.map_or(0, |_| APPEND_TIME_FLAG);
        header.set(at::BASE_OFFSET, &0_u64.to_be_bytes());
        header.set(
            at::LENGTH,
            &((at::RECORDS - at::LEADER_EPOCH + records.len()) as u32).to_be_bytes(),
        );
        header.set(at::LEADER_EPOCH, &(-1_i32).to_be_bytes());
        header.set(at::ATTRIBUTES, &attributes.to_be_bytes());
        header.set(at::LAST_OFFSET_DELTA, &(header.count() - 1).to_be_bytes());
        header.set(at::MAX_TIMESTAMP, &found.highest_ms.to_be_bytes());
        if !is_kept || header.0[at::ATTRIBUTES..] != self.header.0[at::ATTRIBUTES..] {
            let checksum =
                crc32c::crc32c_append(crc32c::crc32c(&header.0[at::ATTRIBUTES..]), records);
            header.set(at::CHECKSUM, &checksum.to_be_bytes());
        }
        Ok(Block {
            bytes: StoredBatch::encode(&header, records, size, intake.time_bound),
            records: header.count(),
            conditions: found.conditions,
            highest_ms: found.highest_ms,
        })
    }

    /// Returns an uncompressed batch of the records as they are to be stored.
    fn rebuild(&self, intake: &mut Intake) -> Result<Vec<u8>, Failure> {
        let mut batch = BatchWriter::new(Vec::new(), 0);
        intake.check(&self.header, (self.codec, self.records), |record| {
            batch.push(record);
            Ok(())
        })?;
        Ok(batch.finish())
    }

    /// Decompresses the records, and encodes them as native ones.
    ///
    /// # Errors
    /// If a record is malformed, or the records do not fit into one ordinary append.
    pub fn translate(&self, rules: Rules) -> Result<Block, Failure> {
        self.translate_with(&mut rules.into())
    }

    pub(crate) fn translate_with(&self, intake: &mut Intake) -> Result<Block, Failure> {
        let too_large = |what: &str| {
            Code::MessageTooLarge.because(format!(
                "{what} needs feature level 7: run `loggos cluster upgrade --finalize`"
            ))
        };
        let records = self.header.count();
        if records as usize > APPEND_RECORDS_MAX {
            return Err(too_large("a batch of more than 16,384 records"));
        }
        let expected_bytes = self.records.len() + records as usize * GROWTH_BYTES;
        let (mut bytes, mut scratch) =
            (Vec::with_capacity(expected_bytes.min(LARGE_APPEND_BYTES_MAX)), Vec::new());
        let found = intake.check(&self.header, (self.codec, self.records), |record| {
            let stored = record.store(&mut scratch);
            if !stored.has_valid_size() {
                return Err(too_large("a record above 1 MiB"));
            }
            if bytes.len() + RECORD_PREFIX_SIZE + stored.size() > LARGE_APPEND_BYTES_MAX {
                return Err(too_large("a batch that inflates to more than 2 MB"));
            }
            push_record_parts(&mut bytes, &stored);
            Ok(())
        })?;
        Ok(Block { bytes, records, conditions: found.conditions, highest_ms: found.highest_ms })
    }
}
