//! Builds the cleaned copies of one log's records.
//!
//! A block that loses no record is copied unchanged, so a Kafka batch stays as it was sent. The
//! survivors of other blocks are compressed if their block was. Neighbouring gaps are merged, and
//! take the timestamp of the block that ends them, so timestamps still never decrease.

use loggos_base::records::Compression;
use loggos_base::{LogId, Position, Slot};
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::kafka::fields::Codec;
use loggos_protocol::sparse::{BLOCK_POSITIONS_MAX, SparseBlock, Survivors, gap};
use loggos_state::{Logs, StoredRecords, Swept};

use super::chunks::{CHUNK_BYTES, Chunk};
use super::key_table::KeyTable;
use super::parts_of;
use crate::node::upkeep::compaction::copies::{Copies, Removals};

/// The most that the headers of a sparse block and its relocation add to its records.
const OVERHEAD_BYTES: usize = 32 + Swept::ENCODED_BYTES_MAX;
/// The most bytes that the gap before a record takes.
const GAP_BYTES: usize = 4;

/// The output for the current block of the input, which is discarded if that block loses nothing.
#[derive(Debug, Default)]
struct Draft {
    /// Each piece with its first position and its number of positions.
    pieces: Vec<(Position, u32, Vec<u8>)>,
    retained_bytes: usize,
    has_removed: bool,
}

#[derive(Debug)]
pub(super) struct Sieve {
    log: LogId,
    purged: Position,
    block_bytes_max: usize,
    out: Copies,
    removals: Removals,
    draft: Draft,
    /// The records for the next sparse block, which begins at `next`.
    open: Survivors,
    next: Position,
    timestamp_ms: u64,
}

impl Sieve {
    pub(super) fn new(log: LogId, input: &Copies, logs: &Logs, append_bytes_max: usize) -> Sieve {
        Sieve {
            log,
            purged: logs
                .cleanings()
                .get(log)
                .filter(|of| of.settings.is_some())
                .map_or(Position(0), |of| of.purged),
            block_bytes_max: append_bytes_max.saturating_sub(OVERHEAD_BYTES),
            out: Copies::new(input.run, input.generation),
            removals: Removals { boundaries: logs.size_boundaries(log), ..Removals::default() },
            draft: Draft::default(),
            open: Survivors::default(),
            next: input.run.first,
            timestamp_ms: 0,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.out.block.len()
    }

    pub(super) fn sift(&mut self, chunk: &Chunk<'_>, table: &KeyTable) {
        self.timestamp_ms = chunk.block.timestamp_ms;
        for (offset, framed) in chunk.records.iter() {
            let (position, record) = (chunk.block.first.plus(offset.into()), parts_of(framed));
            if chunk.is_aborted(position) {
                self.draft.has_removed = true;
                continue;
            }
            if let Some(key) = record.key() {
                let is_purged = position < self.purged && record.is_tombstone();
                if is_purged || table.is_replaced(self.log, key, position) {
                    self.draft.has_removed = true;
                    continue;
                }
                if record.is_tombstone() {
                    self.removals.tombstones_end = position.plus(1);
                }
            }
            self.keep(chunk, position, framed);
        }
        if chunk.ends_block {
            self.end_block(chunk);
        }
    }

    fn keep(&mut self, chunk: &Chunk<'_>, position: Position, framed: &[u8]) {
        let is_far = |from: Position| position.0 - from.0 >= BLOCK_POSITIONS_MAX.into();
        let open_bytes = self.open.plain.len() + GAP_BYTES * self.open.offsets.len();
        let bytes = GAP_BYTES + framed.len();
        if open_bytes + bytes > self.block_bytes_max.min(CHUNK_BYTES) || is_far(self.next) {
            self.close(chunk);
        }
        if bytes > self.block_bytes_max {
            // This record is too large for a sparse block. If it is also larger than its compressed
            // batch, it may fit into a slot only as a slice of that batch.
            let mut piece = Vec::new();
            self.draft.retained_bytes += if framed.len() <= chunk.block.block.len() {
                piece.extend_from_slice(framed);
                framed.len()
            } else {
                chunk.block.copy_to(position..position.plus(1), &mut piece)
            };
            self.draft.pieces.push((position, 1, piece));
            self.next = position.plus(1);
            return;
        }
        if is_far(self.next) {
            self.next = position;
        }
        self.open.push((position.0 - self.next.0) as u32, framed);
    }

    /// Turns the open records into a sparse block.
    fn close(&mut self, chunk: &Chunk<'_>) {
        let Some(positions) = self.open.offsets.last().map(|last| last + 1) else { return };
        let source = chunk.block.compressed();
        let plain_bytes = source.map_or(chunk.block.block.len(), |block| block.plain_bytes);
        let compresses = source.is_some_and(|block| match block.codec {
            Compression::Sparse => SparseBlock::of(&block).is_some_and(|of| of.is_compressed),
            _ => StoredBatch::of(&block).is_none_or(|of| of.header.codec() != Some(Codec::None)),
        });
        let (mut piece, retained_bytes) =
            (Vec::new(), self.open.share_of(chunk.retained_bytes(), plain_bytes));
        self.open.encode(positions, retained_bytes, compresses, &mut piece);
        self.open.clear();
        self.draft.retained_bytes += retained_bytes;
        self.draft.pieces.push((self.next, positions, piece));
        self.next = self.next.plus(positions.into());
    }

    fn end_block(&mut self, chunk: &Chunk<'_>) {
        let StoredRecords { first, records, block, .. } = chunk.block;
        let merges_gaps = SparseBlock::parse(block)
            .is_some_and(|sparse| sparse.survivors == 0 || self.out.next < first);
        if !self.draft.has_removed && !merges_gaps {
            self.open.clear();
            (self.draft, self.next) = (Draft::default(), chunk.block_end());
            return self.emit(first, records, block);
        }
        self.close(chunk);
        let Draft { pieces, retained_bytes, .. } = std::mem::take(&mut self.draft);
        pieces.iter().for_each(|(first, positions, piece)| self.emit(*first, *positions, piece));
        if let freed @ 1.. = chunk.retained_bytes().saturating_sub(retained_bytes) {
            self.removals.freed.push_back((Position(chunk.block_end().0 - 1), freed as u64));
        }
    }

    fn emit(&mut self, first: Position, records: u32, block: &[u8]) {
        self.skip_to(first);
        let Sieve { log, timestamp_ms, .. } = *self;
        self.out.add(StoredRecords { log, first, records, timestamp_ms, block });
    }

    /// Extends the output with a gap.
    fn skip_to(&mut self, end: Position) {
        while self.out.next < end {
            let positions = (end.0 - self.out.next.0).min(BLOCK_POSITIONS_MAX.into()) as u32;
            self.emit(self.out.next, positions, &gap(positions));
        }
    }

    /// Returns the copies. Call this between two blocks of `input`, which may have more.
    pub(super) fn finish(mut self, input: &Copies) -> Copies {
        self.skip_to(input.run.first);
        let rest_from = if input.arrivals.is_empty() { input.rest_from } else { Some(Slot::NONE) };
        Copies {
            rest_from,
            begins_run: input.begins_run,
            removals: Some(self.removals),
            ..self.out
        }
    }
}
