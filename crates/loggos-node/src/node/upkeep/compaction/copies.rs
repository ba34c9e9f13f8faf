//! The records that a round has collected from one log, and their division into commands.

use std::collections::VecDeque;

use loggos_base::records::{Piece, Timestamps, push_timestamp};
use loggos_base::{Position, Slot, Span};
use loggos_state::{KeptRun, Relocation, StoredRecords, Swept};

/// The records of one log in a round.
#[derive(Debug)]
pub(super) struct Copies {
    /// The records to relocate. `run.first` advances as commands are built.
    pub run: KeptRun,
    /// Whether the log is relocated only as far as necessary, because trims will free the rest.
    pub is_trimmed: bool,
    /// The record that is wanted next.
    pub next: Position,
    /// The timestamp of the last record that this round or an earlier one has found.
    pub last_ms: Option<u64>,
    /// The first slot that may hold the log's remaining records. `None` while still collecting.
    pub rest_from: Option<Slot>,
    /// Whether the next command must set [`Relocation::begins_run`].
    pub begins_run: bool,
    /// The latest slot in which the round has found one of the records.
    pub source_slot: Slot,
    /// The slot from which the round last took an older copy of a missing record.
    pub restored_from: Slot,
    pub block: Vec<u8>,
    /// The bytes of `block` that have already been put into commands.
    pub taken_bytes: usize,
    /// The record counts and timestamps for the rest of the block.
    pub arrivals: VecDeque<(u32, u64)>,
    /// The log's generation when the round began.
    pub generation: u64,
    /// Set if the copies belong to a sweep.
    pub removals: Option<Removals>,
}

impl Copies {
    pub(super) fn new(run: KeptRun, generation: u64) -> Copies {
        Copies {
            run,
            is_trimmed: false,
            next: run.first,
            last_ms: None,
            rest_from: None,
            begins_run: false,
            source_slot: Slot::NONE,
            restored_from: Slot::NONE,
            block: Vec::new(),
            taken_bytes: 0,
            arrivals: VecDeque::new(),
            generation,
            removals: None,
        }
    }

    /// Whether `slot` has the next record. Copies below the run's slot are ignored, because they
    /// may predate compaction by key.
    pub(super) fn wants(&self, slot: Slot, span: &Span) -> bool {
        self.rest_from.is_none() && slot >= self.run.slot && span.holds(span.log, self.next)
    }

    /// Adds the records that are still needed, and returns their size. Compressed records stay
    /// compressed.
    pub(super) fn add(&mut self, stored: StoredRecords<'_>) -> usize {
        self.add_below(self.run.end, stored)
    }

    /// Like [`Copies::add`], but leaves out the records from `end` on.
    pub(super) fn add_below(&mut self, end: Position, stored: StoredRecords<'_>) -> usize {
        let end = end.min(self.run.end).min(stored.first.plus(stored.records.into()));
        if !(stored.first..end).contains(&self.next) {
            return 0;
        }
        let (before, count) = (self.block.len(), (end.0 - self.next.0) as u32);
        stored.copy_to(self.next..end, &mut self.block);
        (self.next, self.last_ms) = (end, Some(stored.timestamp_ms));
        match self.arrivals.back_mut() {
            Some((records, at)) if *at == stored.timestamp_ms && *records <= u32::MAX - count => {
                *records += count
            }
            _ => self.arrivals.push_back((count, stored.timestamp_ms)),
        }
        self.block.len() - before
    }

    /// Whether a relocation command would copy records, or advance the log's first needed slot.
    pub(super) fn has_effect(&self) -> bool {
        !self.arrivals.is_empty() || self.rest_from > Some(self.run.slot)
    }

    /// Builds the next command's block, and returns it with its record count. Pieces are added
    /// while `fits(block_bytes, pieces, positions)` holds. Returns `None` if not even one fits.
    pub(super) fn take(
        &mut self,
        takes_any_run: bool,
        fits: impl Fn(usize, u32, u32) -> bool,
    ) -> Option<(u32, Vec<u8>)> {
        let overhead = Relocation::OVERHEAD_BYTES
            + if self.generation > 0 { Swept::ENCODED_BYTES_MAX } else { 0 };
        let rest = &self.block[self.taken_bytes..];
        let (mut count, mut bytes, mut runs) = (0, 0, Vec::new());
        for (pieces, piece) in (1..).zip(Piece::all(rest)) {
            let with_it = bytes + piece.framed().len();
            if !fits(overhead + runs.len() + with_it, pieces, count + piece.records()) {
                break;
            }
            let (left, timestamp_ms) = self.arrivals.front_mut().expect("each record has one");
            push_timestamp(&mut runs, piece.records(), *timestamp_ms);
            *left -= piece.records();
            if *left == 0 {
                self.arrivals.pop_front();
            }
            (count, bytes) = (count + piece.records(), with_it);
        }
        if count == 0 && !(rest.is_empty() && fits(overhead, 0, 0)) {
            return None;
        }
        let rest_from = self.rest_from.filter(|_| bytes == rest.len()).unwrap_or_default();
        let (first, timestamps) = (self.run.first, Timestamps::new(&runs));
        let swept = self.removals.as_mut().map(|removals| removals.take(first, count));
        let (records, generation) = (&rest[..bytes], self.generation);
        let begins_run = std::mem::take(&mut self.begins_run) && takes_any_run;
        let block = Relocation {
            first,
            rest_from,
            timestamps,
            records,
            generation,
            swept,
            takes_any_run,
            begins_run,
        }
        .encode();
        self.run.first = first.plus(count.into());
        self.taken_bytes += bytes;
        Some((count, block))
    }
}

/// What a sweep has removed from a log's copies, and what it has kept.
#[derive(Debug, Default)]
pub(super) struct Removals {
    /// The position after the last tombstone that was kept.
    pub tombstones_end: Position,
    /// The bytes that each block has lost, with the block's last position.
    pub freed: VecDeque<(Position, u64)>,
    /// Freed bytes are added up between these [`loggos_state::Logs::size_boundaries`].
    pub boundaries: Vec<Position>,
}

impl Removals {
    /// Takes the part that belongs to the command for these positions.
    fn take(&mut self, first: Position, count: u32) -> Swept {
        let tombstones_end = self.tombstones_end.0.saturating_sub(first.0).min(count.into()) as u32;
        let taken = self.freed.partition_point(|(at, _)| *at < first.plus(count.into()));
        let taken = Vec::from_iter(self.freed.drain(..taken));
        let interval = |at| self.boundaries.partition_point(|boundary| *boundary <= at);
        let freed = taken.chunk_by(|one, next| interval(one.0) == interval(next.0)).map(|blocks| {
            ((blocks[0].0.0 - first.0) as u32, blocks.iter().map(|(_, bytes)| bytes).sum())
        });
        Swept { tombstones_end, freed: freed.collect() }
    }
}
