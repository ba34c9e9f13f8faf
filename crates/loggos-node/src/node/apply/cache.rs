//! The cache of recently applied slots. Readers near the tail and peers that lag a little are
//! served from here, older slots from the log.
//!
//! Filled by [`super::applier`], in slot order. Its memory is bounded by the limit of
//! [`SlotCache::new`], which counts all memory that the batches keep alive, not only their values.

use std::collections::VecDeque;
use std::rc::Rc;

use loggos_base::records::LOST_HEADER;
use loggos_base::{Ballot, Batch, LogId, Position, PositionIndex, Slot, SlotLayout, Span};

/// The estimated bytes of bookkeeping for each span, which is one log's records in one slot.
const SPAN_COST: usize = 48;
/// The cache gives up extra capacity this many times more slowly than it gains it.
const SHRINK_DIVISOR: usize = 16;

/// A slot that was applied to the state machine.
#[derive(Clone, Debug)]
pub struct AppliedSlot {
    pub slot: Slot,
    /// The ballot of the value in this replica's log.
    pub ballot: Ballot,
    /// The positions of the slot's records, and which of its commands had no effect.
    pub layout: Rc<SlotLayout>,
    pub batch: Batch,
}

/// A cache of consecutive slots that ends with the last applied one.
#[derive(Debug)]
pub(crate) struct SlotCache {
    slots: VecDeque<AppliedSlot>,
    positions: PositionIndex,
    bytes: usize,
    bytes_max: usize,
    /// Capacity in addition to `bytes_max`, granted when slow readers miss the cache.
    extra_bytes: usize,
    extra_bytes_max: usize,
    /// Bytes that readers had to fetch from disk, and that are not yet added to `extra_bytes`.
    missed_bytes: usize,
}

impl SlotCache {
    /// Keeps at most `bytes_max` bytes of memory alive, but always the last slot.
    pub(crate) fn new(bytes_max: usize) -> SlotCache {
        SlotCache {
            slots: VecDeque::new(),
            positions: PositionIndex::default(),
            bytes: 0,
            bytes_max,
            extra_bytes: 0,
            extra_bytes_max: 0,
            missed_bytes: 0,
        }
    }

    pub(crate) fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = bytes;
        self.evict();
    }

    pub(crate) fn set_extra_bytes_max(&mut self, bytes: usize) {
        (self.extra_bytes, self.extra_bytes_max) = (self.extra_bytes.min(bytes), bytes);
    }

    /// Records that a reader had to read `slot` from disk. If a larger cache could have held the
    /// slot, the cache grows as new slots arrive.
    pub(crate) fn note_miss(&mut self, slot: Slot, bytes: usize) {
        let Some(first) = self.slots.front() else { return };
        let distance = (first.slot.0.saturating_sub(slot.0) as usize)
            .saturating_mul(self.bytes / self.slots.len());
        if distance < self.extra_bytes_max - self.extra_bytes {
            self.missed_bytes = (self.missed_bytes + bytes).min(self.bytes_max);
        }
    }

    /// Adds the slot that was just applied, and evicts the oldest ones over the limit.
    pub(crate) fn push(&mut self, applied: AppliedSlot) {
        if let Some(last) = self.slots.back() {
            assert_eq!(applied.slot, last.slot.next(), "slots are applied without a gap");
        }
        if applied.layout.is_relocated() {
            self.evict_abandoned(&applied);
        }
        let added = cost(&applied);
        self.bytes += added;
        if self.missed_bytes > 0 {
            self.missed_bytes = self.missed_bytes.saturating_sub(added);
            self.extra_bytes = (self.extra_bytes + added).min(self.extra_bytes_max);
        } else {
            self.extra_bytes = self.extra_bytes.saturating_sub(added / SHRINK_DIVISOR);
        }
        self.positions.push(applied.slot, applied.layout.clone());
        self.slots.push_back(applied);
        self.evict();
    }

    #[inline(always)]
    fn evict(&mut self) {
        while self.bytes > self.bytes_max + self.extra_bytes && self.slots.len() > 1 {
            self.evict_oldest();
        }
    }

    #[inline(always)]
    fn evict_oldest(&mut self) {
        let oldest = self.slots.pop_front().expect("not empty");
        self.bytes -= cost(&oldest);
        self.positions.forget_through(oldest.slot);
    }

    /// If a slot of copies has placeholders of lost records, evicts the slots with the originals,
    /// and all older ones. Otherwise this replica alone would go on serving them.
    #[cold]
    fn evict_abandoned(&mut self, copies: &AppliedSlot) {
        let original = |span: &Span| self.positions.at(span.log, Position(span.end().0 - 1));
        let last = copies.layout.spans.iter().filter_map(original).max();
        let is_cached =
            |cache: &SlotCache| cache.slots.front().is_some_and(|of| Some(of.slot) <= last);
        // A record that merely contains the header's name costs only some cached slots.
        let mut names = copies.batch.value().windows(LOST_HEADER.len());
        if is_cached(self) && names.any(|name| name == LOST_HEADER.as_bytes()) {
            while is_cached(self) {
                self.evict_oldest();
            }
        }
    }

    /// Empties the cache, for when a snapshot skips slots.
    pub(crate) fn clear(&mut self) {
        *self =
            SlotCache { extra_bytes_max: self.extra_bytes_max, ..SlotCache::new(self.bytes_max) };
    }

    pub(crate) fn slot(&self, slot: Slot) -> Option<&AppliedSlot> {
        let first = self.slots.front()?.slot;
        let index = slot.0.checked_sub(first.0)?;
        self.slots.get(usize::try_from(index).ok()?)
    }

    /// The newest slot from `floor` on with a relocated copy of this record. The log cannot serve
    /// such a slot until it is durable here.
    pub(crate) fn copy_of(
        &self,
        log: LogId,
        position: Position,
        floor: Slot,
    ) -> Option<&AppliedSlot> {
        let recent = self.slots.iter().rev().take_while(|applied| applied.slot >= floor);
        let mut copies = recent.filter(|applied| applied.layout.is_relocated());
        copies
            .find(|applied| applied.layout.span(log).is_some_and(|span| span.holds(log, position)))
    }

    /// The slots with records of `log`, from the one that holds the record at `position` on, each
    /// with the position of its first record in that log. Empty if that record is not cached.
    pub(crate) fn starting_at(
        &self,
        log: LogId,
        position: Position,
    ) -> impl Iterator<Item = (Position, &AppliedSlot)> {
        let holds = |slot: Slot| {
            let span = self.slot(slot)?.layout.span(log)?;
            span.holds(log, position).then_some(())
        };
        let found = self.positions.at(log, position).and_then(holds);
        let slots = found.into_iter().flat_map(move |()| self.positions.starting_at(log, position));
        slots.filter_map(|(first, slot)| Some((first, self.slot(slot)?)))
    }
}

fn cost(applied: &AppliedSlot) -> usize {
    let spans = applied.layout.spans.len() * SPAN_COST;
    applied.batch.memory_size() + size_of::<AppliedSlot>() + spans + applied.layout.refused.len()
}

#[cfg(test)]
mod tests {
    use loggos_base::{BlockPool, NodeId};

    use super::*;

    fn applied(slot: u64, first: u64, records: u32, batch: Batch) -> AppliedSlot {
        let ballot = Ballot { round: 1, node: NodeId(1) };
        let layout = Rc::new(SlotLayout::simple(Position(first), records));
        AppliedSlot { slot: Slot(slot), ballot, layout, batch }
    }

    #[test]
    fn finds_slots_and_positions_across_empty_slots() {
        let mut cache = SlotCache::new(1 << 20);
        assert_eq!(cache.starting_at(LogId(0), Position(0)).count(), 0);
        for (slot, first, records) in [(5, 10, 3), (6, 13, 0), (7, 13, 0), (8, 13, 2), (9, 15, 0)] {
            cache.push(applied(slot, first, records, Batch::noop()));
        }
        let found = |position| {
            cache.starting_at(LogId(0), Position(position)).next().map(|(_, a)| a.slot.0)
        };
        assert_eq!(found(9), None);
        assert_eq!((found(10), found(12)), (Some(5), Some(5)));
        assert_eq!((found(13), found(14)), (Some(8), Some(8)));
        assert_eq!(found(15), None);
        assert_eq!(cache.slot(Slot(4)).map(|a| a.slot), None);
        assert_eq!(cache.slot(Slot(9)).map(|a| a.slot), Some(Slot(9)));
        assert_eq!(cache.slot(Slot(10)).map(|a| a.slot), None);
    }

    #[test]
    fn originals_are_evicted_only_by_placeholders() {
        let mut cache = SlotCache::new(1 << 20);
        (1..=3).for_each(|slot| cache.push(applied(slot, slot * 10, 10, Batch::noop())));
        let is_cached =
            |cache: &SlotCache, at| cache.starting_at(LogId(0), Position(at)).count() > 0;
        for (slot, value, has_original) in [(4, "intact", true), (5, LOST_HEADER, false)] {
            let layout = SlotLayout::simple(Position(25), 1);
            let layout = Rc::new(SlotLayout { timestamp_ms: SlotLayout::RELOCATED, ..layout });
            let batch = Batch::copy_of(&BlockPool::new(0), value.as_bytes());
            cache.push(AppliedSlot { layout, ..applied(slot, 0, 0, batch) });
            assert_eq!((is_cached(&cache, 25), is_cached(&cache, 30)), (has_original, true));
        }
    }

    #[test]
    fn finds_each_log_until_its_slots_are_evicted() {
        let span = |log, first, records| Span { log: LogId(log), first: Position(first), records };
        let mut cache = SlotCache::new(1 << 20);
        let spans = [
            vec![span(0, 0, 2), span(7, 0, 1)],
            vec![span(3, 5, 1)],
            vec![span(7, 1, 2)],
            vec![span(0, 2, 1), span(3, 6, 4), span(7, 3, 1)],
        ];
        for (slot, spans) in (1..).zip(spans) {
            let layout = Rc::new(SlotLayout { spans, ..SlotLayout::default() });
            cache.push(AppliedSlot { layout, ..applied(slot, 0, 0, Batch::noop()) });
        }
        let found = |cache: &SlotCache, log, position| -> Vec<(u64, u64)> {
            let found = cache.starting_at(LogId(log), Position(position));
            found.map(|(first, applied)| (first.0, applied.slot.0)).collect()
        };
        assert_eq!(found(&cache, 7, 0), [(0, 1), (1, 3), (3, 4)]);
        assert_eq!(found(&cache, 7, 2), [(1, 3), (3, 4)]);
        assert_eq!(found(&cache, 3, 4), []);
        assert_eq!(found(&cache, 0, 2), [(2, 4)]);
        assert_eq!(found(&cache, 9, 0), []);
        cache.bytes_max = 0;
        cache.push(applied(5, 3, 1, Batch::noop()));
        assert_eq!(found(&cache, 7, 3), []);
        assert_eq!(cache.slots.len(), 1);
    }

    #[test]
    fn evicts_oldest_over_the_limit() {
        let pool = BlockPool::new(0);
        let mut cache = SlotCache::new(10 * 4096);
        for slot in 1..=100 {
            cache.push(applied(slot, slot, 1, Batch::copy_of(&pool, b"value")));
            assert!(pool.live_bytes() <= 10 * 4096);
        }
        assert!(cache.slot(Slot(100)).is_some());
        assert!(cache.slot(Slot(80)).is_none());
        cache.push(applied(101, 101, 1, Batch::copy_of(&pool, &[0; 1 << 20])));
        assert!(cache.slot(Slot(101)).is_some() && cache.slot(Slot(100)).is_none());
    }
}
