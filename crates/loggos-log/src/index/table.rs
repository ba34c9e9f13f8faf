//! The index of the log: which entry holds which slot, and where its records are. It holds every
//! entry of the segments that have no index footer on disk, and a summary of those that have one.
//! Pure bookkeeping.
//!
//! A slot may be in the log several times (accepted again at a higher ballot), and slots do not
//! come in order (after a change of leader). The latest entry of a slot is authoritative until the
//! slot is applied. From then on its value cannot change, and a later entry only repeats it.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use loggos_base::sectors::entry_size;
use loggos_base::{Ballot, Checksum, LogId, Position, PositionIndex, Slot, SlotLayout};

use super::entry::{EntryState, IndexEntry};
use super::missing::MissingSlots;
use super::segment::{
    FooterState, PositionSummary, Segment, SegmentOutline, SlotGap, applied_ranges, include_slot,
};
use crate::format::footer::{
    FOOTER_BYTES_MAX, ROW_SIZE, SMALL_FOOTER_BYTES_MAX, TRAILER_SIZE, has_room,
};
use crate::format::headers::GENERATION_FIRST;
use crate::format::slot_layouts::{ConfirmedSlots, fits};
use crate::format::summary_file::SummaryId;
use crate::read::footer_cache::{FooterCache, LoadedFooter};
use crate::summary::search::{MissingPage, newest_candidate};
use crate::summary::tree::SummaryTree;
use crate::types::PositionLookup;

/// An entry in memory: its segment, and its index there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EntryRef {
    segment: u64,
    at: u32,
}

/// An entry found at startup whose layout is unknown: the checkpoint covers its slot, but neither
/// the checkpoint nor a footer lists it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnlocatedEntry {
    place: EntryRef,
    pub slot: Slot,
    pub ballot: Ballot,
    /// The slot was chosen before this entry was written, so the entry has the chosen value.
    pub is_chosen: bool,
}

/// An entry and its segment, for a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocatedEntry {
    pub segment: u64,
    pub entry: IndexEntry,
}

/// The result of looking up a slot or position in the in-memory index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    Found(LocatedEntry),
    /// The footer of this segment must be loaded first; then ask again.
    NeedsFooter(u64),
    /// This page of a summary file must be loaded first. Occurs only in lookups by position.
    NeedsPage(MissingPage),
    /// In the log, but not durable yet.
    NotDurable,
    Missing,
}

/// The index of the whole log.
#[derive(Debug)]
pub(crate) struct Index {
    segment_bytes: u64,
    footer_bytes_max: usize,
    /// The segments, in order and without gaps. The last one is the active segment.
    segments: VecDeque<Segment>,
    pub summaries: SummaryTree,
    /// At least this many of the first segments have their footer. Every turn looks for a footer
    /// to write, and must not scan the whole log for it.
    leading_footers: Cell<usize>,
    /// The checksum of the header before the first entry.
    before: Checksum,
    /// The entry that holds each slot, for the segments in memory.
    latest: BTreeMap<Slot, EntryRef>,
    /// The applied slots by position, for the segments in memory.
    positions: PositionIndex,
    applied: Slot,
    /// The last slot covered by the latest snapshot received. Slots up to here may be missing, or
    /// stored after later slots.
    snapshot: Slot,
    /// The slots of in-memory segments that arrived out of order, by log and first position. They
    /// cannot go into `positions`, which requires slots in order.
    late: BTreeMap<(LogId, Position), Slot>,
    /// The slots with relocated records in the segments in memory. They are in neither `positions`
    /// nor `late`.
    relocated: BTreeMap<Slot, Rc<SlotLayout>>,
    slot_max: Slot,
    ballot_max: Ballot,
    next_sequence: u64,
}

impl Index {
    /// An index with one segment, which is empty. `before`: the checksum of the header before it.
    pub(crate) fn new(segment_bytes: u64, first: Segment, before: Checksum) -> Index {
        let next_sequence = first.first_sequence;
        Index {
            segment_bytes,
            footer_bytes_max: SMALL_FOOTER_BYTES_MAX,
            segments: VecDeque::from([first]),
            summaries: SummaryTree::default(),
            before,
            leading_footers: Cell::new(0),
            latest: BTreeMap::new(),
            positions: PositionIndex::default(),
            applied: Slot::NONE,
            snapshot: Slot::NONE,
            late: BTreeMap::new(),
            relocated: BTreeMap::new(),
            slot_max: Slot::NONE,
            ballot_max: Ballot::NONE,
            next_sequence,
        }
    }

    pub(crate) fn segments(&self) -> &VecDeque<Segment> {
        &self.segments
    }

    pub(crate) fn segment(&self, number: u64) -> Option<&Segment> {
        let first = self.segments[0].number;
        self.segments.get(usize::try_from(number.checked_sub(first)?).ok()?)
    }

    pub(crate) fn segment_mut(&mut self, number: u64) -> Option<&mut Segment> {
        let first = self.segments[0].number;
        self.segments.get_mut(usize::try_from(number.checked_sub(first)?).ok()?)
    }

    pub(crate) fn active(&self) -> &Segment {
        self.segments.back().expect("there is an active segment")
    }

    pub(crate) fn active_mut(&mut self) -> &mut Segment {
        self.segments.back_mut().expect("there is an active segment")
    }

    pub(crate) fn slot_max(&self) -> Slot {
        self.slot_max
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    pub(crate) fn applied(&self) -> Slot {
        self.applied
    }

    pub(crate) fn set_applied(&mut self, applied: Slot) {
        self.applied = applied;
    }

    /// The last slot of the last snapshot that the log has received; 0 without one.
    pub(crate) fn snapshot(&self) -> Slot {
        self.snapshot
    }

    /// How many segments have their footer on disk.
    pub(crate) fn indexed_count(&self) -> u64 {
        self.segments.iter().filter(|s| s.footer == FooterState::Written).count() as u64
    }

    /// How many entries are in memory.
    pub(crate) fn dense_count(&self) -> u64 {
        self.segments.iter().map(|segment| segment.entries.len() as u64).sum()
    }

    /// Whether an entry of `size` bytes still fits the active segment, with its row and its layout
    /// in the footer.
    pub(crate) fn active_fits(&self, size: usize, layout_bytes_max: u32) -> bool {
        let active = self.active();
        let (count, more) = (active.count as usize, (size, layout_bytes_max));
        !active.sealed
            && has_room(
                active.tail,
                count,
                active.room,
                more,
                self.segment_bytes,
                self.footer_bytes_max,
            )
    }

    /// The bytes that entries and their parts of the footer may still take in the active segment,
    /// if no layout is larger than `layout_bytes_max`.
    pub(crate) fn active_bytes_left(&self, layout_bytes_max: u32) -> u64 {
        let active = self.active();
        if active.sealed {
            return 0;
        }
        let footer = (active.count as usize * ROW_SIZE + TRAILER_SIZE) as u64 + active.room;
        let left = self.segment_bytes.saturating_sub(active.tail + footer);
        let footer_left = (self.footer_bytes_max as u64).saturating_sub(footer);
        let may_end_early = footer_left < ROW_SIZE as u64 + u64::from(layout_bytes_max);
        if may_end_early { left.min(footer_left) } else { left }
    }

    /// To be called once a durable checkpoint keeps older releases from opening the log.
    pub(crate) fn permit_large_footers(&mut self) {
        self.footer_bytes_max = FOOTER_BYTES_MAX;
    }

    /// Seals the active segment and makes the next one active. Returns its number.
    pub(crate) fn begin_next(&mut self) -> u64 {
        let next_sequence = self.next_sequence;
        let active = self.active_mut();
        active.sealed = true;
        let number = active.number + 1;
        if active.pending == 0 {
            // Every entry was settled before the segment was full.
            active.settled_at = next_sequence - 1;
        }
        self.segments.push_back(Segment::new(number, GENERATION_FIRST, next_sequence));
        number
    }

    /// Adds an entry at the tail of the active segment. Slot 0 is a sync entry.
    pub(crate) fn push(
        &mut self,
        slot: Slot,
        ballot: Ballot,
        value_size: u32,
        layout_bytes_max: u32,
    ) {
        let may_replace = self.applied < slot && slot <= self.slot_max;
        let replaced = may_replace.then(|| self.latest.get(&slot).copied()).flatten();
        let state = match slot {
            Slot::NONE => EntryState::Replaced,
            _ if slot <= self.applied => EntryState::Replaced,
            _ => EntryState::Pending,
        };
        let reference = self.add_entry(slot, ballot, value_size, layout_bytes_max, state);
        if state == EntryState::Pending {
            self.active_mut().pending += 1;
            self.latest.insert(slot, reference);
        }
        if let Some(older) = replaced {
            self.settle(older, None);
        }
    }

    /// During recovery, adds an entry that a checkpoint covers to the active segment. The entry
    /// counts as applied if it has a `layout`, and as replaced otherwise.
    ///
    /// # Panics
    /// When the layout needs more bytes than are reserved for it.
    pub(crate) fn push_covered(
        &mut self,
        slot: Slot,
        ballot: Ballot,
        value_size: u32,
        layout_bytes_max: u32,
        layout: Option<Rc<SlotLayout>>,
    ) {
        let state = EntryState::Replaced;
        let reference = self.add_entry(slot, ballot, value_size, layout_bytes_max, state);
        let Some(layout) = layout else { return };
        self.latest.insert(slot, reference);
        let active = self.active_mut();
        let row = active.entries.last_mut().expect("added above");
        row.apply(layout);
        active.positions.add(row);
    }

    /// The entry that [`Index::push_covered`] has just added without a layout. `chosen`: the
    /// watermark in its header.
    pub(crate) fn last_unlocated(&self, chosen: Slot) -> UnlocatedEntry {
        let active = self.active();
        let &IndexEntry { slot, ballot, .. } = active.entries.last().expect("it was just added");
        let place = EntryRef { segment: active.number, at: active.count - 1 };
        UnlocatedEntry { place, slot, ballot, is_chosen: slot <= chosen }
    }

    /// Marks an unlocated entry as holding its slot's chosen value, with this layout. Returns false
    /// if the layout exceeds the entry's reservation.
    pub(crate) fn locate(&mut self, entry: UnlocatedEntry, layout: Rc<SlotLayout>) -> bool {
        let segment = self.segment_mut(entry.place.segment).expect("the start has found it");
        let row = &mut segment.entries[entry.place.at as usize];
        if fits(&layout, row.layout_bytes_max).is_err() {
            return false;
        }
        row.apply(layout.clone());
        segment.positions.add(row);
        self.latest.insert(entry.slot, entry.place);
        self.add_late(entry.slot, &layout);
        true
    }

    fn add_entry(
        &mut self,
        slot: Slot,
        ballot: Ballot,
        value_size: u32,
        layout_bytes_max: u32,
        state: EntryState,
    ) -> EntryRef {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.slot_max = self.slot_max.max(slot);
        self.ballot_max = self.ballot_max.max(ballot);
        let active = self.active_mut();
        assert_eq!(sequence, active.first_sequence + u64::from(active.count), "no gap");
        let reference = EntryRef { segment: active.number, at: active.count };
        let offset = u32::try_from(active.tail).expect("segments are smaller than 4 GiB");
        active.entries.push(IndexEntry {
            slot,
            ballot,
            offset,
            value_size,
            first: Position(0),
            records: 0,
            state,
            layout_bytes_max,
            more: None,
        });
        active.slot_max = active.slot_max.max(slot);
        active.count += 1;
        active.room += u64::from(layout_bytes_max);
        active.tail += entry_size(value_size as usize) as u64;
        if slot > Slot::NONE {
            include_slot(&mut active.slots, slot);
        }
        reference
    }

    /// Marks a pending entry as applied with this layout, or as replaced if there is none.
    fn settle(&mut self, entry: EntryRef, layout: Option<Rc<SlotLayout>>) {
        let settled_at = self.next_sequence - 1;
        let segment = self.segment_mut(entry.segment).expect("the index names it");
        let row = &mut segment.entries[entry.at as usize];
        assert_eq!(row.state, EntryState::Pending, "slot {} is settled once", row.slot);
        match layout {
            Some(layout) => row.apply(layout),
            None => row.state = EntryState::Replaced,
        }
        segment.positions.add(row);
        segment.pending -= 1;
        if segment.pending == 0 {
            segment.settled_at = settled_at;
        }
    }

    /// Marks `slot` as applied and records its layout.
    ///
    /// # Panics
    /// When the slot is not the next one or was never appended, or the layout needs more bytes than
    /// are reserved for it.
    pub(crate) fn set_layout(&mut self, slot: Slot, layout: Rc<SlotLayout>) {
        assert_eq!(slot, self.applied.next(), "slots are applied in order");
        let last = self.latest.last_key_value().filter(|(last, _)| **last == slot);
        let entry = last.map(|(_, entry)| entry).or_else(|| self.latest.get(&slot)).copied();
        let entry = entry.unwrap_or_else(|| panic!("slot {slot} is applied but not in the log"));
        self.applied = slot;
        self.add_next(slot, &layout);
        self.settle(entry, Some(layout));
    }

    /// Marks the slots up to `through` as applied, because a snapshot covers them. Their pending
    /// entries may not hold the chosen values, and so count as replaced unless they are
    /// `confirmed`. Returns the slots whose entries were kept.
    ///
    /// # Panics
    /// When the slot is applied already.
    pub(crate) fn skip_through(&mut self, through: Slot, confirmed: &ConfirmedSlots) -> Vec<Slot> {
        assert!(through > self.applied, "a snapshot replaces only older slots");
        // The footer of these slots may have to wait, and a later one drops them from `positions`.
        for slot in self.dense_above(self.snapshot) {
            if let Some(layout) = self.dense(slot).and_then(|found| found.entry.layout()) {
                self.add_late(slot, &layout);
            }
        }
        let held = self.latest.range(self.applied.next()..=through);
        let held: Vec<(Slot, EntryRef)> = held.map(|(slot, entry)| (*slot, *entry)).collect();
        let mut kept = Vec::new();
        for (slot, entry) in held {
            let segment = self.segment(entry.segment).expect("the index names it");
            let layout = segment.entries[entry.at as usize].confirm(confirmed);
            let layout = layout.and_then(|entry| entry.layout());
            match &layout {
                Some(layout) => {
                    self.add_late(slot, layout);
                    kept.push(slot);
                }
                None => _ = self.latest.remove(&slot),
            }
            self.settle(entry, layout);
        }
        (self.applied, self.snapshot) = (through, through);
        self.slot_max = self.slot_max.max(through);
        kept
    }

    /// Adds the entry of an applied slot that the log lacks at the tail of the active segment.
    pub(crate) fn push_late(
        &mut self,
        slot: Slot,
        ballot: Ballot,
        value_size: u32,
        layout_bytes_max: u32,
        layout: Rc<SlotLayout>,
    ) {
        assert!(slot <= self.applied, "only applied slots come late");
        // An older entry of this slot may hold the same value. Delay any footer that would mark it
        // as replaced until the new entry is durable.
        let copy = self.next_sequence;
        let older = self.segments.iter_mut();
        let older = older.filter(|of| of.footer == FooterState::Missing && of.may_hold(slot));
        older.for_each(|older| older.settled_at = older.settled_at.max(copy));
        self.add_late(slot, &layout);
        self.push_covered(slot, ballot, value_size, layout_bytes_max, Some(layout));
    }

    /// Notes the positions of a slot that is above all others.
    fn add_next(&mut self, slot: Slot, layout: &Rc<SlotLayout>) {
        if layout.is_relocated() {
            self.add_late(slot, layout);
        } else {
            self.positions.push(slot, layout.clone());
        }
    }

    /// Indexes the positions of a slot that may be out of order.
    fn add_late(&mut self, slot: Slot, layout: &Rc<SlotLayout>) {
        if layout.is_relocated() {
            self.relocated.insert(slot, layout.clone());
        } else {
            self.late.extend(layout.spans.iter().map(|span| ((span.log, span.first), slot)));
        }
    }

    /// The latest entry of a slot, when its segment's index is in memory.
    pub(crate) fn dense(&self, slot: Slot) -> Option<LocatedEntry> {
        let found = self.latest.get(&slot)?;
        let segment = self.segment(found.segment)?;
        let entry = segment.entries[found.at as usize].clone();
        Some(LocatedEntry { segment: found.segment, entry })
    }

    /// The slots in memory above `slot`, by slot.
    pub(crate) fn dense_above(&self, slot: Slot) -> Vec<Slot> {
        self.latest.range(slot.next()..).map(|(slot, _)| *slot).collect()
    }

    fn if_durable(&self, found: LocatedEntry, durable: u64) -> Lookup {
        let last = self.segment(found.segment).map_or(0, |segment| {
            let at = segment.entries.partition_point(|e| e.offset < found.entry.offset) as u64;
            segment.first_sequence + at
        });
        if last <= durable { Lookup::Found(found) } else { Lookup::NotDurable }
    }

    /// Finds the entry that holds `slot`. `durable` is the sequence of the last durable entry.
    ///
    /// Only the footers of segments up to `upto` are searched. The caller loads footers from newest
    /// to oldest, and lowers `upto` as segments are ruled out. Without that, a lookup that needs
    /// more footers than fit in the cache would never finish.
    pub(crate) fn find_slot(
        &self,
        slot: Slot,
        upto: u64,
        durable: u64,
        footers: &FooterCache,
    ) -> Lookup {
        if let Some(found) = self.dense(slot) {
            return self.if_durable(found, durable);
        }
        let candidates = self.segments.iter().rev().filter(|segment| {
            segment.number <= upto && segment.is_found_by_footer() && segment.may_hold(slot)
        });
        for segment in candidates {
            match footers.peek(segment.number) {
                None => return Lookup::NeedsFooter(segment.number),
                Some(footer) => {
                    if let Some(entry) = footer.by_slot(slot) {
                        let entry = entry.clone();
                        return Lookup::Found(LocatedEntry { segment: segment.number, entry });
                    }
                }
            }
        }
        Lookup::Missing
    }

    /// Finds the entry with the record at `position` of `log` in slot `floor` or later; otherwise
    /// as [`Index::find_slot`].
    pub(crate) fn find_position(
        &self,
        log: LogId,
        position: Position,
        floor: Slot,
        mut upto: u64,
        durable: u64,
        footers: &FooterCache,
    ) -> Lookup {
        if let Some(found) = self.relocated_at(log, position, floor, durable) {
            return found;
        }
        if let Some(found) = self.dense_at(log, position).filter(|found| found.entry.slot >= floor)
        {
            return self.if_durable(found, durable);
        }
        loop {
            let segment =
                match newest_candidate(&self.segments, &self.summaries, log, position, upto) {
                    Ok(Some(segment)) => segment,
                    Ok(None) => return Lookup::Missing,
                    Err(page) => return Lookup::NeedsPage(page),
                };
            let Some(footer) = footers.peek(segment) else { return Lookup::NeedsFooter(segment) };
            if let Some(entry) =
                footer.by_position(log, position).filter(|entry| entry.slot >= floor)
            {
                return Lookup::Found(LocatedEntry { segment, entry: entry.clone() });
            }
            upto = segment - 1;
        }
    }

    /// The newest relocated copy of a record in the segments in memory. While it is not durable, an
    /// older copy serves.
    fn relocated_at(
        &self,
        log: LogId,
        position: Position,
        floor: Slot,
        durable: u64,
    ) -> Option<Lookup> {
        let holds = |layout: &SlotLayout| layout.span(log).is_some_and(|s| s.holds(log, position));
        let slots = self.relocated.range(floor..).rev().filter(|(_, layout)| holds(layout));
        let copies = slots.filter_map(|(slot, _)| self.dense(*slot));
        copies.map(|copy| self.if_durable(copy, durable)).find(|found| *found != Lookup::NotDurable)
    }

    fn dense_at(&self, log: LogId, position: Position) -> Option<LocatedEntry> {
        let holds = |found: &LocatedEntry| found.entry.holds(log, position);
        let found = self.positions.at(log, position).and_then(|slot| self.dense(slot));
        found.filter(holds).or_else(|| {
            let (_, slot) = self.late.range(..=(log, position)).next_back()?;
            self.dense(*slot).filter(holds)
        })
    }

    /// The slot that contains `position` of `log`, if the index in memory knows it.
    pub(crate) fn slot_at(
        &self,
        log: LogId,
        position: Position,
        footers: &FooterCache,
    ) -> PositionLookup {
        match self.find_position(log, position, Slot::NONE, u64::MAX, u64::MAX, footers) {
            Lookup::Found(found) => {
                let span = found.entry.span(log).expect("the position was found in it");
                PositionLookup::Slot { slot: found.entry.slot, first: span.first }
            }
            Lookup::NeedsFooter(_) | Lookup::NeedsPage(_) => PositionLookup::OnDisk,
            Lookup::NotDurable | Lookup::Missing => PositionLookup::Unknown,
        }
    }

    /// A sealed segment whose footer can be written, when entries up to `durable` are durable.
    ///
    /// A segment that has lost its footer may hold slots that count as missing only because their
    /// layouts are unknown. A new footer would mark those entries as replaced, and this copy would
    /// be lost for good. So the footer waits until peers have resent the missing slots from
    /// `keep_from` on.
    pub(crate) fn footer_candidate(
        &self,
        durable: u64,
        missing: &MissingSlots,
        keep_from: Slot,
    ) -> Option<u64> {
        let awaits = |segment: &Segment| {
            if missing.last() < keep_from || segment.awaits.get() == missing.version() {
                return missing.last() >= keep_from;
            }
            let is_awaited = |entry: &IndexEntry| {
                entry.state == EntryState::Replaced
                    && entry.slot >= keep_from.max(Slot(1))
                    && missing.has(entry.slot)
            };
            let awaits = segment.entries.iter().any(is_awaited);
            segment.awaits.set(if awaits { missing.version() } else { 0 });
            awaits
        };
        let ready = |segment: &&Segment| {
            segment.sealed
                && segment.footer == FooterState::Missing
                && segment.pending == 0
                && segment.count > 0
                && segment.settled_at <= durable
                && segment.last_sequence() <= durable
                && !awaits(segment)
        };
        let rest = || self.segments.range(self.leading_footers.get()..);
        let written = rest().take_while(|segment| segment.footer == FooterState::Written).count();
        self.leading_footers.update(|count| count + written);
        rest().find(ready).map(|segment| segment.number)
    }

    /// Called once the segment's footer is on disk. Moves its entries out of the index and returns
    /// them.
    pub(crate) fn footer_written(&mut self, number: u64) -> LoadedFooter {
        let segment = self.segment_mut(number).expect("the index names it");
        segment.footer = FooterState::Written;
        let entries = std::mem::take(&mut segment.entries);
        segment.applied = applied_ranges(&entries).into();
        segment.ballot_max = entries.iter().map(|entry| entry.ballot).max().unwrap_or_default();
        segment.slot_gap = SlotGap::of(&segment.applied, segment.count);
        match segment.slot_gap {
            None => segment.positions.settle(),
            gap => segment.positions = PositionSummary::of(&entries, gap),
        }
        for entry in &entries {
            if self.latest.get(&entry.slot).is_some_and(|found| found.segment == number) {
                self.latest.remove(&entry.slot);
            }
        }
        if !self.late.is_empty() {
            self.late.retain(|_, slot| self.latest.contains_key(slot));
        }
        self.relocated.retain(|slot, _| self.latest.contains_key(slot));
        // `positions` may keep some slots of this segment. That is harmless, because lookups also
        // check `latest`.
        let first = self.latest.range(self.snapshot.next()..).next();
        let left = first.map_or(self.applied, |(slot, _)| Slot(slot.0 - 1));
        self.positions.forget_through(left.min(self.applied));
        // An existing record index may predate a truncation.
        self.summaries.discard_record_index(number);
        self.request_summaries(number);
        LoadedFooter::new(entries)
    }

    /// Asks for the summary files that this segment still needs.
    pub(crate) fn request_summaries(&mut self, number: u64) {
        self.summaries.note_changed(number);
        if self.segment(number).is_some_and(|segment| segment.positions.has_several_logs()) {
            self.summaries.request(SummaryId::of(number, 0));
        }
    }

    /// Drops the position ranges that summary files list, except for the newest `kept_bytes`.
    pub(crate) fn page_out(&mut self, mut kept_bytes: usize) {
        for segment in self.segments.iter_mut().rev() {
            if segment.positions.ranges().is_some() && self.summaries.covers(segment.number) {
                segment.positions.keep_within(&mut kept_bytes);
            }
        }
    }

    /// The scrub has read the footer of a segment, which has these `rows` unless it is damaged.
    /// Restores the segment's ranges if their summary file is lost.
    pub(crate) fn footer_scrubbed(&mut self, number: u64, rows: Option<&[IndexEntry]>) {
        let is_covered = self.summaries.covers(number);
        let segment = self.segment_mut(number).expect("the index names it");
        match rows.filter(|rows| *applied_ranges(rows) == *segment.applied) {
            None => self.summaries.has_damaged_footer = true,
            Some(_) if is_covered || segment.positions.ranges().is_some() => {}
            Some(rows) => {
                segment.positions = PositionSummary::of(rows, segment.slot_gap);
                self.summaries.note_changed(number);
            }
        }
    }

    /// Makes lookups skip a segment with a damaged footer, once newer entries hold all its needed
    /// slots. Otherwise lookups would fail there even for data in older segments.
    pub(crate) fn supersede(&mut self, number: u64) {
        if let Some(segment) = self.segment_mut(number) {
            segment.superseded = true;
        }
    }

    /// During recovery, initializes the empty active segment from the outline of its on-disk
    /// footer.
    pub(crate) fn add_indexed(&mut self, outline: &SegmentOutline, positions: PositionSummary) {
        self.ballot_max = self.ballot_max.max(outline.ballot_max);
        self.active_mut().fill(outline, positions);
        self.slot_max = self.slot_max.max(self.active().slot_max);
        self.next_sequence += u64::from(self.active().count);
        // Earlier segments may have no footer (it was damaged, or its write was incomplete). An
        // entry there must not be taken for the slot's value again. (One that a checkpoint covers
        // is settled already, and has the same value.)
        for (first, last) in &outline.applied {
            let held = self.latest.range(*first..=*last).map(|(slot, entry)| (*slot, *entry));
            let mut older: Vec<(Slot, EntryRef)> = held.collect();
            older.retain(|(_, entry)| self.is_pending(*entry));
            for (slot, entry) in older {
                self.latest.remove(&slot);
                self.settle(entry, None);
            }
        }
    }

    fn is_pending(&self, entry: EntryRef) -> bool {
        let segment = self.segment(entry.segment);
        segment.is_some_and(|s| s.entries[entry.at as usize].state == EntryState::Pending)
    }

    /// During recovery, marks the slots up to `applied` as covered by a checkpoint, and those up to
    /// `snapshot` as covered by a received snapshot. `layouts` lists the covered slots of the
    /// in-memory segments, in order.
    pub(crate) fn cover(
        &mut self,
        applied: Slot,
        snapshot: Slot,
        layouts: Vec<(Slot, Rc<SlotLayout>)>,
    ) {
        for (slot, layout) in layouts {
            if slot <= snapshot {
                self.add_late(slot, &layout);
            } else {
                self.add_next(slot, &layout);
            }
        }
        (self.applied, self.snapshot) = (applied, snapshot);
        self.slot_max = self.slot_max.max(applied);
    }

    /// The last segment that begins at or below `sequence`, with the checksum of the header before
    /// its first entry. Both bind a checkpoint to this log.
    pub(crate) fn link_at(&self, sequence: u64) -> (&Segment, Checksum) {
        let begins = |segment: &Segment| segment.first_sequence <= sequence;
        let at = self.segments.partition_point(begins).saturating_sub(1);
        let segment = &self.segments[at];
        (segment, self.header_before(segment.number))
    }

    /// The checksum of the header before the first entry of a segment.
    pub(crate) fn header_before(&self, number: u64) -> Checksum {
        let before = number.checked_sub(1).and_then(|before| self.segment(before));
        before.map_or(self.before, |before| before.last)
    }

    /// The highest ballot of an entry that was in the log since it was opened.
    pub(crate) fn ballot_max(&self) -> Ballot {
        self.ballot_max
    }

    /// Forgets the first segment, which is sealed, with its footer on disk.
    ///
    /// # Panics
    /// When it is the active one, or its entries are in memory.
    pub(crate) fn remove_first(&mut self) -> Segment {
        assert!(self.segments.len() > 1, "the active segment is never removed");
        let first = self.segments.pop_front().expect("there is a segment");
        self.leading_footers.update(|count| count.saturating_sub(1));
        assert_eq!(first.footer, FooterState::Written, "its entries have left memory");
        self.before = first.last;
        self.summaries.note_changed(first.number);
        first
    }
}
