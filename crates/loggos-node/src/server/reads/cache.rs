//! Keeps the slots that were read from the disk, for the readers of their other logs and for later
//! readers of the same records.
//!
//! A single scan gains nothing from a large cache, so the cache starts small. It grows only when a
//! slot is read again that a cache of the full size would have kept, and is dropped when idle.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use loggos_base::limits::MIB;
use loggos_base::{Batch, Instant, LogId, Position, Slot, SlotLayout};

const IDLE_TIME_MAX: Duration = Duration::from_mins(2);
/// Slots with records of more logs than this are not cached, because indexing them costs too much.
const SPANS_MAX: usize = 256;
const SPAN_COST: usize = 96;

#[derive(Debug)]
pub(super) struct CachedSlot {
    pub(super) slot: Slot,
    pub(super) layout: Rc<SlotLayout>,
    pub(super) batch: Batch,
}

impl CachedSlot {
    fn cost(&self) -> usize {
        self.batch.memory_size() + self.layout.spans.len() * SPAN_COST
    }
}

#[derive(Debug, Default)]
pub(super) struct ReadCache {
    /// The cached slots, in the order in which they were read.
    slots: VecDeque<Rc<CachedSlot>>,
    /// The cached slots, indexed by the last position of each log that they contain.
    positions: BTreeMap<(LogId, Position), Rc<CachedSlot>>,
    /// The total size of all slots read so far. `history` holds its value at each recent read.
    read_bytes: usize,
    history: BTreeMap<Slot, usize>,
    history_order: VecDeque<(Slot, usize)>,
    bytes: usize,
    limit: usize,
    pub(super) bytes_max: usize,
    used_at: Instant,
}

impl ReadCache {
    pub(super) fn new(bytes_max: usize) -> ReadCache {
        ReadCache { bytes_max, limit: initial_bytes(bytes_max), ..ReadCache::default() }
    }

    /// The slot that holds this record.
    pub(super) fn find(
        &mut self,
        now: Instant,
        log: LogId,
        position: Position,
    ) -> Option<&CachedSlot> {
        let (_, cached) = self.positions.range((log, position)..).next()?;
        cached.layout.span(log).filter(|span| span.holds(log, position))?;
        self.used_at = now;
        Some(cached)
    }

    pub(super) fn insert(
        &mut self,
        now: Instant,
        slot: Slot,
        layout: Rc<SlotLayout>,
        batch: Batch,
    ) {
        // Reads that shared a disk request complete consecutively, so checking the last slot avoids
        // duplicates.
        if layout.spans.len() > SPANS_MAX || self.slots.back().is_some_and(|last| last.slot == slot)
        {
            return;
        }
        let cached = Rc::new(CachedSlot { slot, layout, batch });
        self.note_read(slot, cached.cost());
        self.positions.extend(keys(&cached.layout).map(|key| (key, cached.clone())));
        (self.bytes, self.used_at) = (self.bytes + cached.cost(), now);
        self.slots.push_back(cached);
        self.evict();
    }

    fn evict(&mut self) {
        while self.bytes > self.limit
            && let Some(oldest) = self.slots.pop_front()
        {
            self.bytes -= oldest.cost();
            for key in keys(&oldest.layout) {
                if self.positions.get(&key).is_some_and(|found| Rc::ptr_eq(found, &oldest)) {
                    self.positions.remove(&key);
                }
            }
        }
    }

    /// Grows the cache if `slot` was read recently. The limit rises by twice the slot's size,
    /// because a repeated scan would otherwise evict the very slot that it needs next.
    fn note_read(&mut self, slot: Slot, cost: usize) {
        if self.history.insert(slot, self.read_bytes).is_some() {
            self.limit = (self.limit + 2 * cost).min(self.bytes_max);
        }
        self.history_order.push_back((slot, self.read_bytes));
        self.read_bytes += cost;
        while let Some(&(oldest, at)) = self.history_order.front()
            && self.read_bytes - at > self.bytes_max
        {
            self.history_order.pop_front();
            if self.history.get(&oldest) == Some(&at) {
                self.history.remove(&oldest);
            }
        }
    }

    #[inline]
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        self.bytes > 0 && self.used_at + IDLE_TIME_MAX < now
    }

    /// Frees some slots. Freeing gigabytes in one turn would hold up appends.
    #[cold]
    pub(super) fn shrink(&mut self) {
        self.limit = self.bytes.saturating_sub(16 * MIB);
        self.evict();
        self.limit = self.limit.max(initial_bytes(self.bytes_max));
    }
}

fn initial_bytes(bytes_max: usize) -> usize {
    (bytes_max / 64).clamp(4 * MIB, 24 * MIB).min(bytes_max)
}

fn keys(layout: &SlotLayout) -> impl Iterator<Item = (LogId, Position)> {
    layout.spans.iter().map(|span| (span.log, Position(span.end().0 - 1)))
}

#[cfg(test)]
mod tests {
    use loggos_base::BlockPool;

    use super::*;

    /// Reads slots of 1 MiB in order, and returns how many were not cached.
    fn scan(cache: &mut ReadCache, slots: u64) -> usize {
        let (now, batch) =
            (Instant::default(), Batch::copy_of(&BlockPool::new(0), &vec![1; MIB / 2]));
        let misses = (0..slots).filter(|&at| {
            let found = cache.find(now, LogId(0), Position(at * 10 + 9)).map(|cached| cached.slot);
            assert!(found.is_none_or(|slot| slot == Slot(at)));
            if found.is_none() {
                cache.insert(
                    now,
                    Slot(at),
                    Rc::new(SlotLayout::simple(Position(at * 10), 10)),
                    batch.clone(),
                );
            }
            found.is_none()
        });
        misses.count()
    }

    #[test]
    fn it_grows_for_repeated_reads_and_shrinks_when_idle() {
        let mut cache = ReadCache::new(64 * MIB);
        assert_eq!(scan(&mut cache, 50), 50);
        assert!(cache.bytes <= 4 * MIB);
        scan(&mut cache, 50);
        assert_eq!(scan(&mut cache, 50), 0);
        while cache.is_idle(Instant::default() + 2 * IDLE_TIME_MAX) {
            cache.shrink();
        }
        assert!(cache.positions.is_empty());
    }

    #[test]
    fn it_stays_small_if_the_records_cannot_fit() {
        let mut cache = ReadCache::new(64 * MIB);
        assert_eq!([(); 3].map(|()| scan(&mut cache, 100)), [100; 3]);
        assert!(cache.bytes <= 4 * MIB && cache.history.len() <= 64);
    }
}
