//! The in-memory index of one segment: its entries until its index footer is on disk, and a summary
//! from then on. Pure; owned by [`super::table::Index`].
//!
//! Guarantee: a summary never rules out a slot or a position that the segment holds.

use std::cell::Cell;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{Ballot, Checksum, LogId, LogMap, Position, Slot};
use loggos_io::FileId;

use super::entry::{IndexEntry, applied};

/// Whether a segment's footer is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FooterState {
    /// Not yet: the entries are in memory.
    Missing,
    /// Its write is in flight.
    Writing,
    /// It is, and the entries have left memory.
    Written,
}

/// The applied positions of a log in a segment: the lowest, and the one behind the highest. Some
/// between them may be in other segments.
#[derive(Clone, Copy, Debug, Default)]
struct PositionBounds {
    low: Position,
    end: Position,
}

/// Which positions a segment may contain, by log.
#[derive(Debug, Default)]
pub(crate) struct PositionSummary {
    /// While entries are applied: of appended records, and of relocated ones. These are far apart
    /// in a log, so common bounds would rule out nothing.
    growing: [LogMap<PositionBounds>; 2],
    /// By log, once the footer is written. It takes a few bytes for each log, whatever the logs'
    /// numbers are.
    settled: Box<[(LogId, PositionBounds)]>,
}

impl PositionSummary {
    pub(crate) fn add(&mut self, entry: &IndexEntry) {
        let growing = &mut self.growing[usize::from(entry.is_relocated())];
        for span in entry.spans() {
            let added = PositionBounds { low: span.first, end: span.end() };
            let bounds = growing.get_or_insert(span.log, added);
            bounds.low = bounds.low.min(added.low);
            bounds.end = bounds.end.max(added.end);
        }
    }

    pub(crate) fn settle(&mut self) {
        let growing = std::mem::take(&mut self.growing);
        let bounds = growing.iter().flat_map(LogMap::sorted);
        self.settled = bounds.map(|(log, bounds)| (log, *bounds)).collect();
        self.settled.sort_by_key(|(log, _)| *log);
    }

    /// The settled summary of these entries. The slots below the `gap` get bounds of their own.
    pub(crate) fn of(entries: &[IndexEntry], gap: Option<SlotGap>) -> PositionSummary {
        let (mut below, mut above) = (PositionSummary::default(), PositionSummary::default());
        for entry in applied(entries) {
            let is_below = gap.is_some_and(|gap| entry.slot <= gap.after);
            if is_below { below.add(entry) } else { above.add(entry) }
        }
        below.settle();
        above.settle();
        let mut settled = [below.settled, above.settled].concat();
        settled.sort_by_key(|(log, _)| *log);
        PositionSummary { settled: settled.into(), ..PositionSummary::default() }
    }

    /// Only once it is settled.
    pub(crate) fn may_contain(&self, log: LogId, position: Position) -> bool {
        let from = self.settled.partition_point(|(of, _)| *of < log);
        let mut of_log = self.settled[from..].iter().take_while(|(of, _)| *of == log);
        of_log.any(|(_, bounds)| bounds.low <= position && position < bounds.end)
    }
}

/// The widest range of slots, between a segment's lowest and highest one, that it does not hold.
///
/// A replica that fetches old slots after a snapshot writes them between the new ones. Without the
/// gap, each of those segments would seem to hold almost every slot and position, and a lookup
/// would read all of their footers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotGap {
    after: Slot,
    before: Slot,
}

impl SlotGap {
    /// The gap among these entries. There is none if their slots are about contiguous.
    pub(crate) fn of(entries: &[IndexEntry]) -> Option<SlotGap> {
        let slots = || applied(entries).map(|entry| entry.slot.0);
        let count = entries.len() as u64;
        if slots().max()? - slots().min()? <= count {
            return None;
        }
        let ranges = applied_ranges(entries);
        let gaps = ranges.windows(2).map(|pair| SlotGap { after: pair[0].1, before: pair[1].0 });
        gaps.max_by_key(|gap| gap.before.0 - gap.after.0)
    }
}

/// A segment that contains entries, or is about to.
#[derive(Debug)]
pub(crate) struct Segment {
    pub number: u64,
    pub generation: u32,
    /// Open for writing while its entries are in memory (unless it is still being preallocated),
    /// and maybe for reading afterwards.
    pub file: Option<FileId>,
    pub first_sequence: u64,
    /// The bytes that the footer reserves for the layouts of the entries.
    pub room: u64,
    /// Empty once the footer is written.
    pub entries: Vec<IndexEntry>,
    pub count: u32,
    /// The offset of the next entry.
    pub tail: u64,
    /// A later segment has begun, and nothing is added here.
    pub sealed: bool,
    /// The lowest and the highest slot: once the footer is written, maybe of the applied ones only.
    pub slots: Option<(Slot, Slot)>,
    /// Known once the footer is written.
    pub slot_gap: Option<SlotGap>,
    /// The highest slot of any entry.
    pub slot_max: Slot,
    pub positions: PositionSummary,
    /// How many entries are neither applied nor replaced.
    pub pending: u32,
    /// The last sequence in the log when `pending` came to 0. Once it is durable, so are all slots
    /// that the footer lists, and every entry that replaced one of this segment.
    pub settled_at: u64,
    pub footer: FooterState,
    /// Its footer is damaged, and newer entries hold every slot of it that is needed.
    pub superseded: bool,
    /// Its footer waits for missing slots, as of this version of them; 0: it does not.
    pub awaits: Cell<u64>,
    /// The size of the footer, once its write has started.
    pub footer_bytes: u32,
    /// The checksum of the last header written.
    pub last: Checksum,
    /// The highest chosen watermark in the headers written.
    pub chosen_max: Slot,
}

/// What stays in memory of a segment whose footer is on disk.
#[derive(Debug)]
pub(crate) struct SegmentSummary {
    count: u32,
    slots: Option<(Slot, Slot)>,
    slot_gap: Option<SlotGap>,
    positions: PositionSummary,
    slot_max: Slot,
    /// The highest ballot of its entries.
    pub ballot_max: Ballot,
    /// Where its entries end.
    pub tail: u64,
    footer_bytes: u32,
}

impl SegmentSummary {
    /// Summarises a footer of `footer_bytes` with these rows, in a segment whose entries end at
    /// `tail`.
    pub(crate) fn of(entries: &[IndexEntry], tail: u64, footer_bytes: u32) -> SegmentSummary {
        let (mut slots, slot_gap) = (None, SlotGap::of(entries));
        applied(entries).for_each(|entry| include_slot(&mut slots, entry.slot));
        SegmentSummary {
            count: entries.len() as u32,
            slots,
            slot_gap,
            positions: PositionSummary::of(entries, slot_gap),
            slot_max: entries.iter().map(|entry| entry.slot).max().unwrap_or_default(),
            ballot_max: entries.iter().map(|entry| entry.ballot).max().unwrap_or_default(),
            tail,
            footer_bytes,
        }
    }
}

/// The slots that a footer lists as applied, as ranges without a gap, by slot.
pub(crate) fn applied_ranges(entries: &[IndexEntry]) -> Vec<(Slot, Slot)> {
    let mut slots: Vec<Slot> = applied(entries).map(|entry| entry.slot).collect();
    slots.sort_unstable();
    let mut ranges: Vec<(Slot, Slot)> = Vec::new();
    for slot in slots {
        match ranges.last_mut() {
            Some((_, last)) if slot <= last.next() => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

pub(crate) fn include_slot(slots: &mut Option<(Slot, Slot)>, slot: Slot) {
    let (low, high) = slots.unwrap_or((slot, slot));
    *slots = Some((low.min(slot), high.max(slot)));
}

impl Segment {
    pub(crate) fn new(number: u64, generation: u32, first_sequence: u64) -> Segment {
        Segment {
            number,
            generation,
            file: None,
            first_sequence,
            room: 0,
            entries: Vec::new(),
            count: 0,
            tail: BLOCK_SIZE as u64,
            sealed: false,
            slots: None,
            slot_gap: None,
            slot_max: Slot::NONE,
            positions: PositionSummary::default(),
            pending: 0,
            settled_at: 0,
            footer: FooterState::Missing,
            superseded: false,
            awaits: Cell::new(0),
            footer_bytes: 0,
            last: Checksum(0),
            chosen_max: Slot::NONE,
        }
    }

    /// Fills the segment, which is empty, from its footer on disk.
    pub(crate) fn fill(&mut self, summary: SegmentSummary) {
        assert_eq!(self.count, 0, "a segment is filled once");
        self.count = summary.count;
        self.tail = summary.tail;
        self.sealed = true;
        self.footer = FooterState::Written;
        self.footer_bytes = summary.footer_bytes;
        self.slots = summary.slots;
        self.slot_gap = summary.slot_gap;
        self.slot_max = summary.slot_max;
        self.positions = summary.positions;
    }

    /// Whether the slot is within its bounds.
    pub(crate) fn may_hold(&self, slot: Slot) -> bool {
        self.slots.is_some_and(|(low, high)| low <= slot && slot <= high)
            && !self.slot_gap.is_some_and(|gap| gap.after < slot && slot < gap.before)
    }

    /// Whether lookups use its footer on disk.
    pub(crate) fn is_found_by_footer(&self) -> bool {
        self.footer == FooterState::Written && !self.superseded
    }

    /// The offset of the footer in the file.
    pub(crate) fn footer_offset(&self, segment_bytes: u64) -> u64 {
        segment_bytes - u64::from(self.footer_bytes)
    }

    /// The highest slot applied from here. Every slot up to it is applied and, once the segment is
    /// settled, durable in the log.
    pub(crate) fn applied_max(&self) -> Slot {
        applied(&self.entries).map(|entry| entry.slot).max().unwrap_or(Slot::NONE)
    }

    pub(crate) fn last_sequence(&self) -> u64 {
        self.first_sequence + u64::from(self.count) - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::entry::EntryState;

    #[test]
    fn segment_with_old_and_new_slots_does_not_claim_those_between() {
        let entry = |slot: u64| IndexEntry {
            slot: Slot(slot),
            ballot: Ballot::default(),
            offset: 0,
            value_size: 0,
            first: Position(slot * 10),
            records: 10,
            state: EntryState::Applied,
            layout_bytes_max: 0,
            more: None,
        };
        assert_eq!(SlotGap::of(&[7, 8, 9].map(entry)), None);
        let summary = SegmentSummary::of(&[900, 7, 901, 8].map(entry), 0, 0);
        assert_eq!(summary.slot_gap, Some(SlotGap { after: Slot(8), before: Slot(900) }));
        let may_contain = |position| summary.positions.may_contain(LogId(0), Position(position));
        assert_eq!([70, 89, 90, 8999, 9019].map(may_contain), [true, true, false, false, true]);
    }
}
