//! The result of a read that leaves Kafka's batches as they are stored.
//!
//! The Kafka gateway and backups use it. It is not a stable interface.

#![allow(missing_docs, reason = "these items are public only for the other crates of Loggos")]

use bytes::Bytes;
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::sparse::Marks;
use loggos_protocol::{
    Compression, Piece, Position, Timestamps, decompress_records, push_timestamp,
};

use crate::RecordBatch;

/// Consecutive records of a log.
#[derive(Clone, Debug)]
pub struct StoredRead {
    pub first: Position,
    pub next: Position,
    pub tail: Position,
    /// The size of the reply.
    pub bytes: usize,
    pub parts: Vec<Part>,
    pub marks: Marks,
}

#[derive(Clone, Debug)]
pub enum Part {
    Batch(BatchPart),
    Records(RecordBatch),
}

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BatchPart {
    /// The position of the first record that is not skipped.
    pub first: Position,
    pub arrival_ms: u64,
    pub block: Bytes,
}

impl BatchPart {
    /// # Panics
    /// If the caller has replaced `block` with bytes that are not a stored batch.
    pub fn batch(&self) -> StoredBatch<'_> {
        StoredBatch::parse(&self.block).expect("it was parsed when it arrived")
    }
}

fn is_batch(piece: &Piece<'_>) -> bool {
    matches!(piece, Piece::Compressed(block) if block.codec == Compression::KafkaBatch)
}

impl StoredRead {
    /// Where reads end for a client that waits for open transactions.
    pub fn stable(&self) -> Position {
        self.marks.stable.unwrap_or(self.tail)
    }

    /// Returns `None` unless `block` holds `count` records.
    pub(crate) fn new(
        first: Position,
        tail: Position,
        count: u32,
        mut block: Bytes,
        timestamps: Timestamps<'_>,
    ) -> Option<StoredRead> {
        let mut read = StoredRead {
            first,
            next: first,
            tail,
            bytes: block.len(),
            parts: Vec::new(),
            marks: Marks::default(),
        };
        let (mut runs, mut left_in_run, mut arrival_ms) = (timestamps.runs(), 0, 0);
        // All records of a piece share one arrival time.
        let mut take_arrival = |records: u32| {
            if left_in_run == 0 {
                (left_in_run, arrival_ms) = runs.next().unwrap_or((u32::MAX, 0));
            }
            left_in_run = left_in_run.checked_sub(records)?;
            Some(arrival_ms)
        };
        while !block.is_empty() {
            let (first, piece) = (read.next, Piece::all(&block).next()?);
            if is_batch(&piece) {
                let (records, size) = (piece.records(), piece.framed().len());
                read.parts.push(Part::Batch(BatchPart {
                    first,
                    arrival_ms: take_arrival(records)?,
                    block: block.split_to(size),
                }));
                read.next = first.plus(records.into());
                continue;
            }
            let (mut records, mut size, mut arrivals, mut plain) =
                (0_u32, 0, Vec::new(), Vec::new());
            for piece in Piece::all(&block).take_while(|piece| !is_batch(piece)) {
                (records, size) =
                    (records.checked_add(piece.records())?, size + piece.framed().len());
                push_timestamp(&mut arrivals, piece.records(), take_arrival(piece.records())?);
            }
            let stored = block.split_to(size);
            decompress_records(&stored, &mut plain).ok()?;
            let plain = if plain.is_empty() { stored } else { plain.into() };
            let batch = RecordBatch::new(first, tail, records, plain, arrivals.into()).ok()?;
            read.marks = batch.marks();
            read.parts.extend((records > 0).then_some(Part::Records(batch)));
            read.next = first.plus(records.into());
        }
        (read.next == first.plus(count.into())).then_some(read)
    }
}

impl From<RecordBatch> for StoredRead {
    fn from(batch: RecordBatch) -> StoredRead {
        StoredRead {
            first: batch.first(),
            next: batch.next(),
            tail: batch.tail(),
            bytes: batch.block_bytes(),
            marks: batch.marks(),
            parts: Vec::from_iter((!batch.is_empty()).then_some(Part::Records(batch))),
        }
    }
}
