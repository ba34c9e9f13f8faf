//! The result of a read: records and their positions. The records share one buffer.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::sparse::Marks;

use loggos_protocol::{
    CompressedBlock, Position, RecordParts, RecordsError, Timestamps, split_record,
};

use super::gaps::Gaps;
use crate::headers::Headers;
use crate::new_record::AsRecord;

/// A record and its position in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The record's position in the log, which never changes.
    pub position: Position,
    /// The bytes that were appended.
    pub bytes: Bytes,
    /// The arrival time according to the leader's clock, in milliseconds since 1970. It is never
    /// earlier than that of the previous record.
    pub timestamp_ms: u64,
    /// The headers that it was appended with; its key is one of them ([`Headers::key`]).
    pub headers: Headers,
    /// The timestamp supplied by the writer, in milliseconds since 1970.
    pub client_timestamp_ms: Option<u64>,
}

impl Record {
    /// Whether this is only the placeholder of a lost record. See
    /// [`Client::with_lost_records`](crate::Client::with_lost_records).
    pub fn is_lost(&self) -> bool {
        self.as_record().is_lost()
    }

    /// Whether the record deletes its key. See
    /// [`NewRecord::tombstone`](crate::NewRecord::tombstone).
    pub fn is_tombstone(&self) -> bool {
        self.as_record().is_tombstone()
    }
}

impl AsRecord for Record {
    fn as_record(&self) -> RecordParts<'_> {
        let (headers, client_timestamp_ms) = (self.headers.list(), self.client_timestamp_ms);
        RecordParts { headers, client_timestamp_ms, body: &self.bytes }
    }
}

/// The records in a range of positions. Only a [compacted](crate::compaction) log has gaps between
/// them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordBatch {
    first: Position,
    tail: Position,
    count: u32,
    block: Bytes,
    /// The run-length encoded arrival times. See [`Timestamps`].
    timestamps: Bytes,
    gaps: Option<Arc<Gaps>>,
    /// The index of the first placeholder of a lost record.
    first_lost: Option<u32>,
}

impl RecordBatch {
    /// Checks that `block` holds exactly `count` valid records, and that `timestamps` is empty or
    /// covers all of them.
    pub(crate) fn new(
        first: Position,
        tail: Position,
        count: u32,
        block: Bytes,
        timestamps: Bytes,
    ) -> Result<RecordBatch, RecordsError> {
        let (mut found, mut first_lost) = (0, None);
        let mut rest = &block[..];
        while !rest.is_empty() {
            if CompressedBlock::begins(rest) {
                let split = Gaps::split(&block, Timestamps::new(&timestamps));
                let (gaps, plain, arrivals) = split
                    .filter(|(gaps, ..)| gaps.positions == count)
                    .ok_or(RecordsError::Truncated)?;
                let batch = RecordBatch::new(
                    first,
                    tail,
                    gaps.offsets.len() as u32,
                    plain.into(),
                    arrivals.into(),
                )?;
                return Ok(RecordBatch { gaps: Some(Arc::new(gaps)), ..batch });
            }
            let (record, behind) = split_record(rest)?;
            if record.parts()?.is_lost() {
                first_lost.get_or_insert(found);
            }
            rest = behind;
            found += 1;
        }
        let stamped = Timestamps::new(&timestamps).records();
        if found == count && (timestamps.is_empty() || stamped == u64::from(count)) {
            Ok(RecordBatch { first, tail, count, block, timestamps, gaps: None, first_lost })
        } else {
            Err(RecordsError::CountMismatch { stated: count, found })
        }
    }

    /// The start of the read. The first record is there, unless compaction has removed it.
    pub fn first(&self) -> Position {
        self.first
    }

    /// The position after the batch, where the next read should start.
    pub fn next(&self) -> Position {
        self.first.plus(self.gaps.as_ref().map_or(self.count, |gaps| gaps.positions).into())
    }

    /// The log's tail (the next position to be assigned), as applied on the replying node.
    pub fn tail(&self) -> Position {
        self.tail
    }

    /// How many records there are.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// The uncompressed size of the records in bytes, with their length prefixes and envelopes.
    pub fn block_bytes(&self) -> usize {
        self.block.len()
    }

    /// Whether the read has found nothing at its position. A batch that covers only a gap of a
    /// compacted log is not empty, although its [count](RecordBatch::count) is 0.
    pub fn is_empty(&self) -> bool {
        self.next() == self.first
    }

    /// The position of each record, in order.
    #[inline]
    pub fn positions(&self) -> impl Iterator<Item = Position> {
        (0..self.count()).map(|index| position_of(self.first, self.gaps.as_deref(), index))
    }

    /// The position of the first lost record, and the number of records before it.
    #[doc(hidden)]
    pub fn first_lost(&self) -> Option<(Position, u32)> {
        let index = self.first_lost?;
        Some((position_of(self.first, self.gaps.as_deref(), index as usize), index))
    }

    #[doc(hidden)]
    pub fn marks(&self) -> Marks {
        self.gaps.as_ref().map(|gaps| gaps.marks).unwrap_or_default()
    }

    /// The log's stable position when the batch was read.
    pub(crate) fn stable(&self) -> Position {
        self.marks().stable.unwrap_or(self.tail())
    }

    /// The timestamps of the first and the last position. Those of gaps do not decrease either.
    pub(crate) fn arrivals_ms(&self) -> (u64, u64) {
        let all = || Timestamps::new(&self.timestamps).runs().map(|(_, ms)| ms);
        let of_records = || all().next().zip(all().last()).unwrap_or_default();
        self.gaps.as_ref().map_or_else(of_records, |gaps| gaps.arrivals_ms)
    }

    /// The records, in order; they share the batch's memory.
    pub fn iter(&self) -> impl Iterator<Item = Record> + '_ {
        let mut walker = Walker::new(self.clone());
        std::iter::from_fn(move || walker.next())
    }

    /// The records in order, each with its [arrival time](Record::timestamp_ms). They are borrowed,
    /// which makes this cheaper than [`RecordBatch::iter`].
    #[inline]
    pub fn parts(&self) -> impl Iterator<Item = (RecordParts<'_>, u64)> {
        let (mut rest, mut runs) = (&self.block[..], Timestamps::new(&self.timestamps).runs());
        let (mut left_in_run, mut timestamp_ms) = (0, 0);
        std::iter::from_fn(
            #[inline(always)]
            move || {
                // The block was checked, so this fails only at its end.
                let (record, behind) = split_record(rest).ok()?;
                rest = behind;
                while left_in_run == 0 {
                    (left_in_run, timestamp_ms) = runs.next().unwrap_or((u32::MAX, 0));
                }
                left_in_run -= 1;
                Some((record.trusted_parts().expect(CHECKED), timestamp_ms))
            },
        )
    }
}

#[inline]
fn position_of(first: Position, gaps: Option<&Gaps>, index: usize) -> Position {
    first.plus(gaps.map_or(index as u64, |gaps| gaps.offsets[index].into()))
}

/// The `expect` message for parsing a block that `RecordBatch::new` has validated.
const CHECKED: &str = "the block was checked when it came in";

/// An owning cursor over the records of a batch.
#[derive(Clone, Debug)]
pub(crate) struct Walker {
    first: Position,
    gaps: Option<Arc<Gaps>>,
    index: usize,
    block: Bytes,
    /// The encoded timestamp runs that follow the current one.
    timestamps: Bytes,
    /// The number of records left in the current timestamp run, and their timestamp.
    run: (u32, u64),
}

impl Walker {
    pub(crate) fn new(batch: RecordBatch) -> Walker {
        let RecordBatch { first, block, timestamps, gaps, .. } = batch;
        Walker { first, gaps, index: 0, block, timestamps, run: (0, 0) }
    }

    pub(crate) fn next(&mut self) -> Option<Record> {
        if self.block.is_empty() {
            return None;
        }
        let (record, rest) = split_record(&self.block).expect(CHECKED);
        let RecordParts { headers, client_timestamp_ms, body } =
            record.trusted_parts().expect(CHECKED);
        let bytes = self.block.slice_ref(body);
        let headers = Headers::from_encoded(self.block.slice_ref(headers.bytes()));
        self.block = self.block.slice_ref(rest);
        let position = position_of(self.first, self.gaps.as_deref(), self.index);
        self.index += 1;
        let timestamp_ms = self.next_timestamp();
        Some(Record { position, bytes, timestamp_ms, headers, client_timestamp_ms })
    }

    fn next_timestamp(&mut self) -> u64 {
        while self.run.0 == 0 {
            let Some(run) = Timestamps::new(&self.timestamps).runs().next() else { return 0 };
            self.run = run;
            self.timestamps = self.timestamps.slice(Timestamps::RUN_SIZE..);
        }
        self.run.0 -= 1;
        self.run.1
    }
}
