//! Decodes a log's collected records a little at a time, so that even a Kafka batch that inflates
//! to many megabytes does not delay appends.

use std::sync::Arc;

use loggos_base::limits::KIB;
use loggos_base::records::{CompressedBlock, Records};
use loggos_base::{LogId, Position};
use loggos_protocol::kafka::{Expansion, StoredBatch};
use loggos_protocol::sparse::Survivors;
use loggos_state::{Logs, Ranges, StoredRecords};

use crate::node::upkeep::compaction::copies::Copies;

pub(super) const CHUNK_BYTES: usize = 64 * KIB;

/// The records of a block, or some of them if it is a Kafka batch.
pub(super) struct Chunk<'a> {
    pub block: StoredRecords<'a>,
    pub records: &'a Survivors,
    pub begins_block: bool,
    pub ends_block: bool,
    /// The bytes that were decoded for this chunk.
    pub cost: usize,
    aborted: Option<&'a Ranges>,
}

impl Chunk<'_> {
    pub(super) fn is_aborted(&self, position: Position) -> bool {
        self.aborted.is_some_and(|aborted| aborted.contains(position))
    }

    pub(super) fn block_end(&self) -> Position {
        self.block.first.plus(self.block.records.into())
    }

    /// The size that retention counts for the whole block.
    pub(super) fn retained_bytes(&self) -> usize {
        self.block.compressed().map_or(self.block.block.len(), |of| of.retained_bytes())
    }
}

#[derive(Debug)]
pub(super) struct Chunks {
    pub log: LogId,
    /// Its `run.first` advances with each finished block.
    pub copies: Copies,
    /// An unfinished Kafka batch, and the index of its next record.
    batch: Option<(Expansion<'static>, u32)>,
    records: Survivors,
    /// The positions at which the state tracks the log's size. Blocks of plain records are split
    /// there, so that freed bytes are attributed to the correct interval.
    boundaries: Vec<Position>,
    aborted: Option<Arc<Ranges>>,
}

impl Chunks {
    pub(super) fn new(log: LogId, copies: Copies, logs: &Logs) -> Chunks {
        let (boundaries, aborted) =
            (logs.size_boundaries(log), logs.transactions().aborted(log).cloned());
        Chunks { log, copies, batch: None, records: Survivors::default(), boundaries, aborted }
    }

    pub(super) fn next(&mut self) -> Option<Chunk<'_>> {
        let Copies { run, block, taken_bytes, arrivals, .. } = &mut self.copies;
        let (left, timestamp_ms) = arrivals.front_mut()?;
        let boundary = self.boundaries.iter().find(|boundary| **boundary > run.first);
        let records_max = boundary.map_or(u64::MAX, |at| at.0 - run.first.0).min((*left).into());
        let (records, block) = first_block(&block[*taken_bytes..], records_max as u32);
        let stored = StoredRecords {
            log: self.log,
            first: run.first,
            records,
            timestamp_ms: *timestamp_ms,
            block,
        };
        let (begins_block, mut skipped_bytes) = (self.batch.is_none(), 0);
        self.records.clear();
        if let Some(batch) = StoredBatch::parse(block) {
            let (expansion, index) =
                self.batch.get_or_insert_with(|| (Expansion::owned(&batch), 0));
            let (Survivors { offsets, plain }, end) = (&mut self.records, batch.skipped + records);
            while *index < end && skipped_bytes + plain.len() < CHUNK_BYTES {
                expansion.push_next(plain);
                match index.checked_sub(batch.skipped) {
                    Some(offset) => offsets.push(offset),
                    None => skipped_bytes += plain.drain(..).len(),
                }
                *index += 1;
            }
            self.batch.take_if(|(_, index)| *index == end);
        } else if let Some(survivors) = stored.survivors() {
            self.records = survivors;
        } else {
            self.records.offsets.extend(0..records);
            self.records.plain.extend_from_slice(&stored.plain());
        }
        let ends_block = self.batch.is_none();
        if ends_block {
            run.first = run.first.plus(records.into());
            *taken_bytes += block.len();
            *left -= records;
            if *left == 0 {
                arrivals.pop_front();
            }
        }
        let cost = skipped_bytes + self.records.plain.len();
        let (records, aborted) = (&self.records, self.aborted.as_deref());
        Some(Chunk { block: stored, records, begins_block, ends_block, cost, aborted })
    }
}

/// One compressed block, or up to `records_max` plain records. Also returns their number.
fn first_block(pieces: &[u8], records_max: u32) -> (u32, &[u8]) {
    if let Ok(block) = CompressedBlock::parse(pieces) {
        return (block.records, block.framed());
    }
    let (mut count, mut bytes) = (0, 0);
    for record in Records::new(pieces).map_while(Result::ok).take(records_max as usize) {
        (count, bytes) = (count + 1, bytes + record.framed().len());
        if bytes >= CHUNK_BYTES {
            break;
        }
    }
    (count, &pieces[..bytes])
}

#[cfg(test)]
mod tests {
    use loggos_base::Slot;
    use loggos_state::KeptRun;

    use super::*;

    #[test]
    fn records_of_one_millisecond_are_split_where_the_state_counts_sizes() {
        let (log, first) = (LogId(0), Position(0));
        let mut copies =
            Copies::new(KeptRun { first, end: Position(5), slot: Slot(1), is_original: true }, 1);
        copies.add(StoredRecords { log, first, records: 5, timestamp_ms: 0, block: &[0; 20] });
        let mut chunks = Chunks {
            boundaries: vec![first, Position(2)],
            ..Chunks::new(log, copies, &Logs::default())
        };
        let ends = std::iter::from_fn(|| chunks.next().map(|chunk| chunk.block_end().0));
        assert_eq!(Vec::from_iter(ends), [2, 5]);
    }
}
