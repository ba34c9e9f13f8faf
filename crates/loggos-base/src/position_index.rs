//! Finds the slot with a record, by log and position, among consecutive applied slots.
//!
//! The node's cache and the log's index use it. Every slot is added on the hot path, and few are
//! ever searched for. So adding a slot costs nothing per log, and the search index is built by the
//! first search, a chunk of slots at a time.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::{LogId, Position, Slot, SlotLayout};

/// How many slots are indexed together. The last chunk, which still grows, is searched slot by
/// slot.
const CHUNK_SLOTS: usize = 64;

#[derive(Debug)]
struct Chunk {
    slots: Vec<(Slot, Rc<SlotLayout>)>,
    /// No record of log 0 in this chunk is below this position.
    own_start: Position,
    /// Every span with its slot, by log and position. Built by the first search in a full chunk.
    sorted: OnceCell<Vec<(LogId, Position, Slot)>>,
}

impl Chunk {
    fn is_full(&self) -> bool {
        self.slots.len() == CHUNK_SLOTS
    }

    fn last(&self) -> Slot {
        self.slots.last().expect("a chunk begins with a slot").0
    }

    /// The spans of `log`, in order.
    fn of_log(&self, log: LogId) -> impl DoubleEndedIterator<Item = (Position, Slot)> + '_ {
        let (growing, full) = if self.is_full() {
            (&[][..], self.sorted_of(log))
        } else {
            (&self.slots[..], &[][..])
        };
        let scanned =
            growing.iter().filter_map(move |(slot, layout)| Some((layout.span(log)?.first, *slot)));
        scanned.chain(full.iter().map(|(_, first, slot)| (*first, *slot)))
    }

    fn sorted_of(&self, log: LogId) -> &[(LogId, Position, Slot)] {
        let sorted = self.sorted.get_or_init(|| {
            let spans = |(slot, layout): &(Slot, Rc<SlotLayout>)| {
                let slot = *slot;
                let spans: Vec<_> = layout.spans.iter().map(|s| (s.log, s.first, slot)).collect();
                spans
            };
            let mut all: Vec<_> = self.slots.iter().flat_map(spans).collect();
            // Positions rise with the slots, so sorting by log keeps them in order.
            all.sort_by_key(|(log, ..)| *log);
            all
        });
        let start = sorted.partition_point(|(of, ..)| *of < log);
        let end = start + sorted[start..].partition_point(|(of, ..)| *of == log);
        &sorted[start..end]
    }
}

/// An index from record positions to the applied slots that hold them.
#[derive(Debug, Default)]
pub struct PositionIndex {
    chunks: VecDeque<Chunk>,
    /// The position after the last record of log 0 that was added.
    own_end: Position,
}

impl PositionIndex {
    /// Adds a slot. Slots with relocated records are ignored, because positions must rise with the
    /// slots.
    ///
    /// # Panics
    /// When the slot is not above the last one.
    pub fn push(&mut self, slot: Slot, layout: Rc<SlotLayout>) {
        if layout.is_relocated() {
            return;
        }
        let full = match self.chunks.back() {
            None => true,
            Some(chunk) => {
                assert!(chunk.last() < slot, "slots are applied in order");
                chunk.is_full()
            }
        };
        if full {
            let slots = Vec::with_capacity(CHUNK_SLOTS);
            let own_start = self.own_end;
            self.chunks.push_back(Chunk { slots, own_start, sorted: OnceCell::new() });
        }
        if let Some(span) = layout.spans.first().filter(|span| span.log == LogId(0)) {
            self.own_end = span.end();
        }
        let chunk = self.chunks.back_mut().expect("there is one since the lines above");
        chunk.slots.push((slot, layout));
    }

    /// Removes the slots up to `slot`. Some may stay, since they are removed in chunks.
    pub fn forget_through(&mut self, slot: Slot) {
        while self.chunks.front().is_some_and(|chunk| chunk.last() <= slot) {
            self.chunks.pop_front();
        }
    }

    /// The last slot whose records in `log` begin at or before `position`. If any slot here
    /// contains the record, it is this one.
    pub fn at(&self, log: LogId, position: Position) -> Option<Slot> {
        self.search(log, position).map(|(_, _, slot)| slot)
    }

    /// The slots with records of `log`, from the one that [`PositionIndex::at`] finds, each with
    /// the position of its first record there.
    pub fn starting_at(
        &self,
        log: LogId,
        position: Position,
    ) -> impl Iterator<Item = (Position, Slot)> + '_ {
        let found = self.search(log, position);
        let start = found.map_or(self.chunks.len(), |(index, ..)| index);
        let first = found.map(|(_, first, _)| first);
        let chunks = self.chunks.range(start..);
        chunks.flat_map(move |chunk| chunk.of_log(log)).filter(move |(at, _)| Some(*at) >= first)
    }

    fn search(&self, log: LogId, position: Position) -> Option<(usize, Position, Slot)> {
        // Most deployments use only log 0, so its chunk is found by binary search.
        let end = match log {
            LogId(0) => self.chunks.partition_point(|chunk| chunk.own_start <= position),
            _ => self.chunks.len(),
        };
        (0..end).rev().find_map(|index| {
            let mut spans = self.chunks[index].of_log(log).rev();
            let (first, slot) = spans.find(|(first, _)| *first <= position)?;
            Some((index, first, slot))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Span;
    use crate::rng::Rng;

    /// Compares the index with a linear search, using both frequently and rarely written logs.
    #[test]
    fn agrees_with_a_plain_search() {
        let mut rng = Rng::new(7);
        let mut index = PositionIndex::default();
        let mut plain: Vec<(Slot, Rc<SlotLayout>)> = Vec::new();
        let mut tails = [Position(100), Position(0), Position(0), Position(5)];
        for slot in (1..700).map(Slot) {
            let mut layout = SlotLayout::default();
            for (log, tail) in tails.iter_mut().enumerate() {
                let often = [2, 3, 40, 1][log];
                if rng.below(often) == 0 {
                    let records = 1 + rng.below(4) as u32;
                    layout.spans.push(Span { log: LogId(log as u32), first: *tail, records });
                    *tail = tail.plus(u64::from(records));
                }
            }
            let layout = Rc::new(layout);
            index.push(slot, layout.clone());
            plain.push((slot, layout));
            if slot.0 % 100 == 0 {
                index.forget_through(Slot(slot.0 / 2));
                plain.retain(|(of, _)| of.0 > slot.0 / 2);
            }
            for log in (0..4).map(LogId) {
                let position = Position(rng.below(tails[log.0 as usize].0 + 3));
                let spans = plain
                    .iter()
                    .filter_map(|(slot, layout)| Some((layout.span(log)?.first, *slot)));
                let spans: Vec<_> = spans.collect();
                let from = spans.partition_point(|(first, _)| *first <= position).checked_sub(1);
                if let Some(from) = from {
                    assert_eq!(index.at(log, position), Some(spans[from].1));
                    let listed: Vec<_> = index.starting_at(log, position).collect();
                    assert_eq!(listed, spans[from..]);
                }
            }
        }
        assert_eq!(index.at(LogId(9), Position(0)), None);
        assert_eq!(index.starting_at(LogId(9), Position(0)).count(), 0);
    }
}
