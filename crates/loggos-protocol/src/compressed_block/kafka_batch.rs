//! A Kafka batch in a log. It is a [`CompressedBlock`] with this data:
//!
//! ```text
//!  0  u32 records to skip, because they were trimmed or have been read
//!  4  u64, u64, i64: a `TimeBound`
//! 28  the batch, with a base offset of 0
//! ```
//!
//! The block's record count excludes the skipped records, but its sizes describe the whole batch.
//! Nodes check only the headers, so the records themselves may be malformed.

#![allow(missing_docs, reason = "these items are public only for the other crates of Loggos")]

use std::ops::Range;

use super::{HEADER_SIZE, write_header};
use crate::kafka_fields::{Header, INFLATED_BYTES_MAX, MAGIC, at};
use crate::{
    CompressedBlock, Compression, HUGE_APPEND_BYTES_MAX, HUGE_RECORD_BYTES_MAX, RECORD_PREFIX_SIZE,
};

const PREFIX_SIZE: usize = 28;
/// A batch with more records per byte than this is padded, so that the number of records in a slot
/// stays far below 2^32.
const RECORDS_PER_BYTE_MAX: usize = 8;
/// Every expanded record has a length, an envelope and a timestamp.
const EXPANDED_RECORD_BYTES_MIN: usize = 18;
/// An upper bound on how much a Kafka record grows when it is converted to a native one. The
/// smallest records and headers grow the most.
const GROWTH_MAX: usize = 16;

/// States that no record from position `from` up to `until` has a timestamp above `highest_ms`.
/// A batch carries one about earlier records of its log, which lets a search by time skip them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeBound {
    pub from: u64,
    pub until: u64,
    pub highest_ms: i64,
}

/// The size of a batch as native records. No reader inflates or expands a batch beyond it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpandedSize {
    pub bytes: usize,
    pub largest_record_bytes: usize,
}

impl ExpandedSize {
    #[inline]
    pub fn add(&mut self, record_bytes: usize) {
        self.bytes += RECORD_PREFIX_SIZE + record_bytes;
        self.largest_record_bytes = self.largest_record_bytes.max(record_bytes);
    }
}

#[derive(Clone, Copy, Debug)]
pub struct StoredBatch<'a> {
    pub block: CompressedBlock<'a>,
    /// The number of leading records in the batch that readers must skip.
    pub skipped: u32,
    pub header: Header,
}

fn framed_size(data_bytes: usize, header: &Header) -> usize {
    (HEADER_SIZE + data_bytes).max(header.count() as usize / RECORDS_PER_BYTE_MAX)
}

impl<'a> StoredBatch<'a> {
    /// The size of the largest batch that an append can hold.
    pub const BYTES_MAX: usize = HUGE_APPEND_BYTES_MAX - HEADER_SIZE - PREFIX_SIZE;

    /// Returns the block of an append that stores this batch.
    pub fn encode(
        header: &Header,
        records: &[u8],
        size: ExpandedSize,
        bound: TimeBound,
    ) -> Vec<u8> {
        let data_bytes = PREFIX_SIZE + at::RECORDS + records.len();
        let (from, until) = (bound.from.to_le_bytes(), bound.until.to_le_bytes());
        let zeros = &[0; HEADER_SIZE + size_of::<u32>()][..];
        let mut block =
            [zeros, &from, &until, &bound.highest_ms.to_le_bytes(), &header.0, records].concat();
        block.resize(framed_size(data_bytes, header), 0);
        let fields = [header.count() as usize, size.bytes, size.largest_record_bytes, data_bytes];
        write_header(&mut block, Compression::KafkaBatch, fields);
        block
    }

    /// Returns `None` for a block with another codec.
    #[inline]
    pub fn of(block: &CompressedBlock<'a>) -> Option<StoredBatch<'a>> {
        let data = (block.codec == Compression::KafkaBatch).then_some(block.data)?;
        let (header, _) = Header::split(data.get(PREFIX_SIZE..)?)?;
        Some(StoredBatch {
            block: *block,
            skipped: u32::from_le_bytes(*data.first_chunk()?),
            header,
        })
    }

    /// Returns `None` unless `bytes` are exactly one stored batch.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Option<StoredBatch<'a>> {
        let block =
            CompressedBlock::parse(CompressedBlock::begins(bytes).then_some(bytes)?).ok()?;
        StoredBatch::of(&block).filter(|_| block.framed().len() == bytes.len())
    }

    pub(crate) fn is_valid(&self) -> bool {
        let StoredBatch { block, skipped, header } = self;
        header.0[at::MAGIC] == MAGIC
            && header.is_regular()
            && header.codec().is_some()
            && header.batch_bytes() == self.bytes().len()
            && self.bytes().len() <= StoredBatch::BYTES_MAX
            && block.framed().len() == framed_size(block.data.len(), header)
            && (1..=header.count().saturating_sub(*skipped)).contains(&block.records)
            && header.count() as usize <= block.plain_bytes / EXPANDED_RECORD_BYTES_MIN
            && block.plain_bytes <= GROWTH_MAX * INFLATED_BYTES_MAX
            && block.largest_record_bytes <= HUGE_RECORD_BYTES_MAX
    }

    /// The batch in Kafka's format.
    pub fn bytes(&self) -> &'a [u8] {
        &self.block.data[PREFIX_SIZE..]
    }

    /// Whether the block includes the batch's last record.
    pub fn has_end(&self) -> bool {
        self.skipped + self.block.records == self.header.count()
    }

    pub fn time_bound(&self) -> TimeBound {
        let field =
            |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| self.block.data[at + byte]));
        TimeBound { from: field(4), until: field(12), highest_ms: field(20) as i64 }
    }

    /// Appends a copy of this block to `out`, with headers that expose only the given range of its
    /// records.
    ///
    /// # Panics
    /// If the range is empty, or reaches beyond the block.
    pub fn push_slice(&self, records: Range<u32>, out: &mut Vec<u8>) {
        assert!(!records.is_empty() && records.end <= self.block.records, "the records exist");
        let CompressedBlock { codec, plain_bytes, largest_record_bytes, data, .. } = self.block;
        let (start, skipped) = (out.len(), self.skipped + records.start);
        out.extend_from_slice(self.block.framed());
        write_header(
            &mut out[start..],
            codec,
            [records.len(), plain_bytes, largest_record_bytes, data.len()],
        );
        out[start + HEADER_SIZE..][..4].copy_from_slice(&skipped.to_le_bytes());
    }
}
