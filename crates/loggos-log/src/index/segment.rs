//! The in-memory index of one segment: its entries until its index footer is on disk, and a summary
//! from then on. Pure; owned by [`super::table::Index`].
//!
//! Guarantee: a summary never rules out a slot or a position that the segment holds.

use std::cell::Cell;
use std::rc::Rc;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{Ballot, Checksum, LogId, LogMap, Position, Slot};
use loggos_io::FileId;

use super::entry::{IndexEntry, applied};
use crate::format::footer::Trailer;

/// Whether a segment's footer is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FooterState {
    /// The footer is not written yet, and the index entries are in memory.
    Missing,
    /// The footer's write is in flight.
    Writing,
    /// The footer is on disk, and the index entries have been dropped from memory.
    Written,
}

/// The half-open range of one log's applied positions in a segment. Some positions in the range may
/// be stored in other segments.
#[derive(Clone, Copy, Debug, Default)]
struct PositionBounds {
    low: Position,
    end: Position,
}

/// The positions of a log from `low` up to, but not including, `end`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PositionRange {
    pub log: LogId,
    pub low: Position,
    pub end: Position,
}

/// Which positions a segment may contain, by log.
#[derive(Debug, Default)]
pub(crate) struct PositionSummary {
    /// The bounds while entries are still being applied, kept separately for appended and relocated
    /// records. The two are far apart in a log, so combined bounds would rule out nothing.
    growing: [LogMap<PositionBounds>; 2],
    /// The final ranges, sorted by log and position. Set when the footer is written, and dropped
    /// when they are paged out.
    settled: Option<Rc<[PositionRange]>>,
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
        *self = PositionSummary::joined(&[self]);
    }

    fn joined(parts: &[&PositionSummary]) -> PositionSummary {
        let bounds = parts.iter().flat_map(|part| &part.growing).flat_map(LogMap::sorted);
        let ranges =
            bounds.map(|(log, &PositionBounds { low, end })| PositionRange { log, low, end });
        let mut ranges: Vec<PositionRange> = ranges.collect();
        ranges.sort_by_key(|range| (range.log, range.low));
        PositionSummary { settled: Some(ranges.into()), ..PositionSummary::default() }
    }

    /// The settled summary of these entries. The slots below the `gap` get bounds of their own.
    pub(crate) fn of(entries: &[IndexEntry], gap: Option<SlotGap>) -> PositionSummary {
        let (mut below, mut above) = (PositionSummary::default(), PositionSummary::default());
        for entry in applied(entries) {
            let is_below = gap.is_some_and(|gap| entry.slot <= gap.after);
            if is_below { below.add(entry) } else { above.add(entry) }
        }
        PositionSummary::joined(&[&below, &above])
    }

    /// The settled ranges, if they are in memory.
    pub(crate) fn ranges(&self) -> Option<&Rc<[PositionRange]>> {
        self.settled.as_ref()
    }

    /// Whether the ranges are in memory, and are of more than one log.
    pub(crate) fn has_several_logs(&self) -> bool {
        matches!(self.settled.as_deref(), Some([first, .., last]) if first.log != last.log)
    }

    /// The memory that the settled ranges take.
    pub(crate) fn bytes(&self) -> usize {
        self.settled.as_deref().map_or(0, size_of_val)
    }

    /// Charges the ranges to `budget_bytes`, or drops them if they do not fit. A summary file must
    /// list them.
    pub(crate) fn keep_within(&mut self, budget_bytes: &mut usize) {
        if self.bytes() > *budget_bytes {
            self.settled = None;
        }
        *budget_bytes -= self.bytes();
    }

    /// Whether the segment may hold this position. `None` if its settled ranges are not in memory.
    pub(crate) fn may_contain(&self, log: LogId, position: Position) -> Option<bool> {
        let ranges = self.ranges()?;
        let from = ranges.partition_point(|range| range.log < log);
        let mut of_log = ranges[from..].iter().take_while(|range| range.log == log);
        Some(of_log.any(|range| range.low <= position && position < range.end))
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
    /// The gap among the applied `ranges` of `count` entries. There is none if the slots are about
    /// contiguous.
    pub(crate) fn of(ranges: &[(Slot, Slot)], count: u32) -> Option<SlotGap> {
        let (low, high) = (ranges.first()?.0, ranges.last()?.1);
        if high.0 - low.0 <= u64::from(count) {
            return None;
        }
        let gaps = ranges.array_windows().map(|[a, b]| SlotGap { after: a.1, before: b.0 });
        gaps.max_by_key(|gap| gap.before.0 - gap.after.0)
    }
}

/// A segment that contains entries, or is about to.
#[derive(Debug)]
pub(crate) struct Segment {
    pub number: u64,
    pub generation: u32,
    /// The segment's file. It is open for writing from the end of preallocation until the footer is
    /// written, and may be open for reading after that.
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
    /// The widest range within `slots` that the segment does not hold. Set once the footer is
    /// written.
    pub slot_gap: Option<SlotGap>,
    /// Once the footer is written: the slots that it lists as applied, in ranges.
    pub applied: Box<[(Slot, Slot)]>,
    /// Once the footer is written: the highest ballot of any entry.
    pub ballot_max: Ballot,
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
    /// The version of the missing-slot set at which the footer was last found to be waiting for a
    /// missing slot, or 0 if it was not. Avoids repeating the check.
    pub awaits: Cell<u64>,
    /// The size of the footer, once its write has started.
    pub footer_bytes: u32,
    /// The checksum of the last header written.
    pub last: Checksum,
    /// The highest chosen watermark in the headers written.
    pub chosen_max: Slot,
}

/// What startup needs to know of a segment whose footer is on disk. The fields are those of
/// [`Segment`].
///
/// Equal outlines imply equal positions: `last` binds the entries, and the layout of an applied
/// slot never changes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SegmentOutline {
    pub number: u64,
    pub generation: u32,
    pub first_sequence: u64,
    pub count: u32,
    pub applied: Box<[(Slot, Slot)]>,
    pub slot_max: Slot,
    pub chosen_max: Slot,
    pub ballot_max: Ballot,
    pub tail: u64,
    pub footer_bytes: u32,
    pub last: Checksum,
}

impl SegmentOutline {
    /// Builds the outline from a footer's trailer and rows. The segment's entries end at `tail`.
    pub(crate) fn of(trailer: &Trailer, entries: &[IndexEntry], tail: u64) -> SegmentOutline {
        SegmentOutline {
            number: trailer.location.segment,
            generation: trailer.location.generation,
            first_sequence: trailer.first_sequence,
            count: trailer.count,
            applied: applied_ranges(entries).into(),
            slot_max: entries.iter().map(|entry| entry.slot).max().unwrap_or_default(),
            chosen_max: trailer.chosen_max,
            ballot_max: entries.iter().map(|entry| entry.ballot).max().unwrap_or_default(),
            tail,
            footer_bytes: trailer.size() as u32,
            last: trailer.last,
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
            applied: Box::default(),
            ballot_max: Ballot::NONE,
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

    /// Initializes an empty segment index from the outline of its on-disk footer.
    pub(crate) fn fill(&mut self, outline: &SegmentOutline, positions: PositionSummary) {
        assert_eq!(self.count, 0, "a segment is filled once");
        let applied = &outline.applied;
        self.count = outline.count;
        self.tail = outline.tail;
        self.sealed = true;
        self.footer = FooterState::Written;
        self.footer_bytes = outline.footer_bytes;
        self.slots = applied.first().zip(applied.last()).map(|(low, high)| (low.0, high.1));
        self.slot_gap = SlotGap::of(applied, outline.count);
        self.applied = applied.clone();
        self.slot_max = outline.slot_max;
        self.chosen_max = outline.chosen_max;
        self.ballot_max = outline.ballot_max;
        self.positions = positions;
    }

    /// # Panics
    /// When the footer is not on disk.
    pub(crate) fn outline(&self) -> SegmentOutline {
        assert_eq!(self.footer, FooterState::Written, "an outline describes a durable footer");
        SegmentOutline {
            number: self.number,
            generation: self.generation,
            first_sequence: self.first_sequence,
            count: self.count,
            applied: self.applied.clone(),
            slot_max: self.slot_max,
            chosen_max: self.chosen_max,
            ballot_max: self.ballot_max,
            tail: self.tail,
            footer_bytes: self.footer_bytes,
            last: self.last,
        }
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

    pub(crate) fn footer_offset(&self, segment_bytes: u64) -> u64 {
        segment_bytes - u64::from(self.footer_bytes)
    }

    /// The highest slot applied from this segment. Every slot up to it is applied and, once the
    /// segment is settled, durable in the log.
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
        assert_eq!(SlotGap::of(&applied_ranges(&[7, 8, 9].map(entry)), 3), None);
        let entries = [900, 7, 901, 8].map(entry);
        let gap = SlotGap::of(&applied_ranges(&entries), 4);
        assert_eq!(gap, Some(SlotGap { after: Slot(8), before: Slot(900) }));
        let positions = PositionSummary::of(&entries, gap);
        let may_contain = |at| positions.may_contain(LogId(0), Position(at)).unwrap();
        assert_eq!([70, 89, 90, 8999, 9019].map(may_contain), [true, true, false, false, true]);
    }
}
