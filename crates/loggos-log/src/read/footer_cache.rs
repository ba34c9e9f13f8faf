//! The index footers that were read or written most recently, for reads in sealed segments.

use std::cell::{Cell, OnceCell};
use std::cmp::Reverse;
use std::ops::Range;
use std::rc::Rc;

use loggos_base::sectors::entry_size;
use loggos_base::{LogId, Position, Slot, SlotLayout};

use crate::index::entry::{EntryState, IndexEntry};

/// A footer in memory: the applied entries, found by slot and by position.
#[derive(Debug)]
pub(crate) struct LoadedFooter {
    /// Sorted by slot, for binary search.
    applied: Vec<IndexEntry>,
    /// The indices in `applied` of entries with relocated records, which other entries may hold
    /// too.
    relocated: Vec<usize>,
    /// A search index over the entries that are not relocated: log, first position and index in
    /// `applied`, sorted. Built once linear searches have used up their budget.
    firsts: OnceCell<Vec<(LogId, Position, u32)>>,
    /// How many more entries linear searches may visit. Sorting the spans of thousands of logs
    /// costs far more than the few searches that the reader of one of them makes.
    visits_left: Cell<usize>,
    /// Where the last linear search ended. A reader's next record is most likely just after it.
    cursor: Cell<usize>,
    /// The footer's memory use, including the search index even if that is not built yet.
    bytes: usize,
}

impl LoadedFooter {
    /// The sorted byte ranges of the entries whose value size is within `sizes`.
    pub(crate) fn entries_of_size(&self, sizes: Range<usize>) -> Vec<Range<u64>> {
        let wanted =
            self.applied.iter().filter(|entry| sizes.contains(&(entry.value_size as usize)));
        let mut found = Vec::from_iter(wanted.map(|entry| {
            let start = u64::from(entry.offset);
            start..start + entry_size(entry.value_size as usize) as u64
        }));
        found.sort_unstable_by_key(|bytes| bytes.start);
        found
    }

    pub(crate) fn new(entries: Vec<IndexEntry>) -> LoadedFooter {
        let mut applied = entries;
        applied.retain(|entry| entry.state == EntryState::Applied);
        // If a slot has two entries, keep the later one, which may be a repair of the earlier.
        applied.sort_unstable_by_key(|entry| (entry.slot, Reverse(entry.offset)));
        applied.dedup_by_key(|entry| entry.slot);
        let relocated = (0..applied.len()).filter(|at| applied[*at].is_relocated()).collect();
        let bytes = applied.capacity() * size_of::<IndexEntry>()
            + applied.iter().map(layout_memory).sum::<usize>();
        let spans = |entry: &IndexEntry| entry.more.as_ref().map_or(1, |more| more.spans.len());
        let (visits_left, cursor) = (Cell::new(applied.iter().map(spans).sum()), Cell::new(0));
        LoadedFooter { applied, relocated, firsts: OnceCell::new(), visits_left, cursor, bytes }
    }

    fn firsts(&self) -> &[(LogId, Position, u32)] {
        self.firsts.get_or_init(|| {
            let spans = |(at, entry): (u32, &IndexEntry)| {
                let spans: Vec<_> = entry.spans().map(|span| (span.log, span.first, at)).collect();
                spans
            };
            let appended = (0..).zip(&self.applied).filter(|(_, entry)| !entry.is_relocated());
            let mut firsts: Vec<_> = appended.flat_map(spans).collect();
            firsts.sort_unstable();
            firsts
        })
    }

    fn search_linearly(&self, log: LogId, position: Position) -> Option<&IndexEntry> {
        let cursor = self.cursor.get();
        let at = (cursor..self.applied.len()).chain(0..cursor).find(|at| {
            self.visits_left.update(|left| left.saturating_sub(1));
            self.applied[*at].holds(log, position)
        })?;
        self.cursor.set(at);
        Some(&self.applied[at])
    }

    pub(crate) fn by_slot(&self, slot: Slot) -> Option<&IndexEntry> {
        let at = self.applied.binary_search_by_key(&slot, |entry| entry.slot).ok()?;
        Some(&self.applied[at])
    }

    /// The entry with the newest copy of a record.
    pub(crate) fn by_position(&self, log: LogId, position: Position) -> Option<&IndexEntry> {
        let mut relocated = self.relocated.iter().rev().map(|at| &self.applied[*at]);
        if let Some(entry) = relocated.find(|entry| entry.holds(log, position)) {
            return Some(entry);
        }
        if self.visits_left.get() > 0 {
            return self.search_linearly(log, position);
        }
        // Spans of a log do not overlap: only the last one that starts at or before it can contain
        // it.
        let firsts = self.firsts();
        let end = firsts.partition_point(|(of, first, _)| (*of, *first) <= (log, position));
        let (_, _, at) = firsts[..end].last()?;
        let entry = &self.applied[*at as usize];
        entry.holds(log, position).then_some(entry)
    }
}

/// The bytes that an entry's layout takes in a loaded footer, with its part of the search index.
fn layout_memory(entry: &IndexEntry) -> usize {
    let first = size_of::<(LogId, Position, u32)>();
    entry.more.as_deref().map_or(first, |SlotLayout { spans, refused, .. }| {
        size_of::<SlotLayout>() + size_of_val(&spans[..]) + spans.len() * first + refused.len()
    })
}

/// Evicts the footer that was least recently inserted or marked as used. The newest one stays
/// whatever its size, because a read needs it.
#[derive(Debug)]
pub(crate) struct FooterCache {
    footers_max: usize,
    bytes_max: usize,
    evicted_count: u64,
    /// The cached footers with their segment numbers, in eviction order.
    footers: Vec<(u64, Rc<LoadedFooter>)>,
}

impl FooterCache {
    pub(crate) fn new(footers_max: usize, bytes_max: usize) -> FooterCache {
        FooterCache { footers_max, bytes_max, evicted_count: 0, footers: Vec::new() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.footers.iter().map(|(_, footer)| footer.bytes).sum()
    }

    pub(crate) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.evict();
    }

    pub(crate) fn evicted_count(&self) -> u64 {
        self.evicted_count
    }

    /// The footer of a segment. Does not count as a use.
    pub(crate) fn peek(&self, segment: u64) -> Option<&Rc<LoadedFooter>> {
        self.footers.iter().find(|(number, _)| *number == segment).map(|(_, footer)| footer)
    }

    /// Marks a segment's footer as the most recently used.
    pub(crate) fn mark_used(&mut self, segment: u64) {
        if let Some(at) = self.footers.iter().position(|(number, _)| *number == segment) {
            let found = self.footers.remove(at);
            self.footers.push(found);
        }
    }

    pub(crate) fn remove(&mut self, segment: u64) {
        self.footers.retain(|(number, _)| *number != segment);
    }

    pub(crate) fn insert(&mut self, segment: u64, footer: Rc<LoadedFooter>) {
        self.remove(segment);
        self.footers.push((segment, footer));
        self.evict();
    }

    fn evict(&mut self) {
        while self.footers.len() > self.footers_max
            || (self.footers.len() > 1 && self.bytes() > self.bytes_max)
        {
            self.footers.remove(0);
            self.evicted_count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{Ballot, Span};

    use super::*;

    #[test]
    fn spans_are_sorted_only_when_many_logs_are_read() {
        let entry = |slot: u64| {
            let span = |log| Span { log: LogId(log), first: Position(slot), records: 1 };
            let layout = SlotLayout { spans: (1..100).map(span).collect(), ..Default::default() };
            IndexEntry {
                slot: Slot(slot),
                ballot: Ballot::NONE,
                offset: 0,
                value_size: 0,
                first: Position(0),
                records: 0,
                state: EntryState::Applied,
                layout_bytes_max: 0,
                more: Some(Rc::new(layout)),
            }
        };
        let footer = LoadedFooter::new((1..50).map(entry).collect());
        let read = |log| {
            let found = (0..=50).filter_map(|at| footer.by_position(LogId(log), Position(at)));
            assert!(found.map(|entry| entry.slot.0).eq(1..50), "log {log}");
        };
        read(7);
        assert!(footer.firsts.get().is_none());
        (1..100).for_each(read);
        assert!(footer.firsts.get().is_some());
    }
}
