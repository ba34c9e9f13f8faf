//! The result of a read: records and their positions. The records share one buffer.

use bytes::Bytes;

use loggos_protocol::{Position, RecordParts, RecordsError, Timestamps, split_record};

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

impl AsRecord for Record {
    fn as_record(&self) -> RecordParts<'_> {
        let (headers, client_timestamp_ms) = (self.headers.list(), self.client_timestamp_ms);
        RecordParts { headers, client_timestamp_ms, body: &self.bytes }
    }
}

/// Consecutive records of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordBatch {
    first: Position,
    tail: Position,
    count: u32,
    block: Bytes,
    /// The run-length encoded arrival times. See [`Timestamps`].
    timestamps: Bytes,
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
        let mut found = 0;
        let mut rest = &block[..];
        while !rest.is_empty() {
            let (record, behind) = split_record(rest)?;
            record.parts()?;
            rest = behind;
            found += 1;
        }
        let stamped = Timestamps::new(&timestamps).records();
        if found == count && (timestamps.is_empty() || stamped == u64::from(count)) {
            Ok(RecordBatch { first, tail, count, block, timestamps })
        } else {
            Err(RecordsError::CountMismatch { stated: count, found })
        }
    }

    /// The position of the first record, or the start of the read if the batch is empty.
    pub fn first(&self) -> Position {
        self.first
    }

    /// The position after the last record, where the next read should start.
    pub fn next(&self) -> Position {
        self.first.plus(u64::from(self.count))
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

    /// Whether the batch has no records.
    pub fn is_empty(&self) -> bool {
        self.count == 0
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

/// The `expect` message for parsing a block that `RecordBatch::new` has validated.
const CHECKED: &str = "the block was checked when it came in";

/// An owning cursor over the records of a batch.
#[derive(Clone, Debug)]
pub(crate) struct Walker {
    next: Position,
    block: Bytes,
    /// The encoded timestamp runs that follow the current one.
    timestamps: Bytes,
    /// The number of records left in the current timestamp run, and their timestamp.
    run: (u32, u64),
}

impl Walker {
    pub(crate) fn new(batch: RecordBatch) -> Walker {
        let RecordBatch { first, block, timestamps, .. } = batch;
        Walker { next: first, block, timestamps, run: (0, 0) }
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
        let position = self.next;
        self.next = position.plus(1);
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
