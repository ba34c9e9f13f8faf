//! Tracks the slots that an inspection finds, and passes each value to the visitor once it is known
//! to be the slot's last one. Used by [`super::group`].

use std::collections::BTreeMap;
use std::rc::Rc;

use loggos_base::{Ballot, GroupId, Slot, SlotLayout};

use super::{InspectVisitor, InspectedSlot};
use crate::error::Damage;
use crate::format::headers::{EntryHeader, EntryKind};
use crate::recovery::scan::FoundFooter;

/// The latest value of a slot that is not known to be chosen yet.
struct AcceptedEntry {
    ballot: Ballot,
    segment: u64,
    offset: u64,
    value: Vec<u8>,
}

/// The entry that holds the value of an applied slot, according to a footer.
struct HoldingEntry {
    segment: u64,
    offset: u64,
    layout: Rc<SlotLayout>,
}

/// The slots of the entries scanned so far. Separate from the files, so that the scan can borrow
/// it.
pub(super) struct InspectedSlots<'a> {
    visitor: &'a mut InspectVisitor<'a>,
    group: GroupId,
    folder: String,
    accepted: BTreeMap<Slot, AcceptedEntry>,
    /// The entries that the footers read so far list for slots not yet visited.
    holding: BTreeMap<Slot, HoldingEntry>,
    /// The chosen slots up to here have been visited.
    pub settled: Slot,
    /// Slots up to here are covered by a snapshot that the log has received. They may be missing,
    /// or be stored after later ones; and an entry has the chosen value only if a footer says so.
    /// Example: slot 7 was accepted, another value was chosen, and the node was away. It receives a
    /// snapshot and then the chosen value, which is written to the same segment as the stale one.
    pub snapshot: Slot,
    pub missing: Option<Damage>,
    pub superseded: u64,
}

impl<'a> InspectedSlots<'a> {
    pub(super) fn new(
        visitor: &'a mut InspectVisitor<'a>,
        group: GroupId,
        folder: &str,
    ) -> InspectedSlots<'a> {
        InspectedSlots {
            visitor,
            group,
            folder: folder.to_owned(),
            accepted: BTreeMap::new(),
            holding: BTreeMap::new(),
            settled: Slot::NONE,
            snapshot: Slot::NONE,
            missing: None,
            superseded: 0,
        }
    }
}

impl InspectedSlots<'_> {
    pub(super) fn add(&mut self, header: &EntryHeader, value: &[u8]) {
        self.settle(header.chosen);
        if header.kind == EntryKind::Sync {
            return;
        }
        let entry = AcceptedEntry {
            ballot: header.ballot,
            segment: header.location.segment,
            offset: header.offset,
            value: value.to_vec(),
        };
        if header.slot <= self.settled {
            // The entry was either backfilled after a snapshot, or is obsolete.
            if header.slot <= self.snapshot && self.holds(header.slot, &entry) {
                self.visit(header.slot, &entry, true);
            } else {
                self.superseded += 1;
            }
            return;
        }
        if self.accepted.insert(header.slot, entry).is_some() {
            self.superseded += 1;
        }
    }

    /// Whether a footer says that this very entry holds the slot.
    fn holds(&self, slot: Slot, entry: &AcceptedEntry) -> bool {
        let holding = self.holding.get(&slot);
        holding.is_some_and(|held| (held.segment, held.offset) == (entry.segment, entry.offset))
    }

    /// Visits the slots up to `chosen`.
    pub(super) fn settle(&mut self, chosen: Slot) {
        while self.settled < chosen {
            let Some(next) = self.accepted.first_entry().filter(|e| *e.key() <= chosen) else {
                self.note_missing(chosen.next(), chosen);
                self.settled = chosen;
                return;
            };
            let (slot, entry) = next.remove_entry();
            self.note_missing(slot, chosen);
            self.settled = slot;
            let is_chosen = slot > self.snapshot || self.holds(slot, &entry);
            self.visit(slot, &entry, is_chosen);
        }
    }

    /// Records damage if any slot between the last settled one and `found` has no entry.
    fn note_missing(&mut self, found: Slot, chosen: Slot) {
        let slot = self.settled.max(self.snapshot).next();
        if slot >= found {
            return;
        }
        let why = format!("the slot is missing, though everything up to {chosen} is chosen");
        let folder = &self.folder;
        self.missing.get_or_insert_with(|| Damage::new(folder, 0, Some(slot), why));
    }

    /// Adds a segment's footer, before the entries of the segment.
    pub(super) fn add_footer(&mut self, footer: &FoundFooter) {
        self.holding = self.holding.split_off(&self.settled.next());
        if let FoundFooter::Valid(trailer, entries) = footer {
            let (settled, snapshot) = (self.settled, self.snapshot);
            let above = entries.iter().filter(|e| e.slot > settled || e.slot <= snapshot);
            self.holding.extend(above.filter_map(|entry| {
                let (segment, offset) = (trailer.location.segment, u64::from(entry.offset));
                Some((entry.slot, HoldingEntry { segment, offset, layout: entry.layout()? }))
            }));
        }
    }

    fn visit(&mut self, slot: Slot, entry: &AcceptedEntry, chosen: bool) {
        let held = if chosen { self.holding.remove(&slot) } else { None };
        (self.visitor)(&InspectedSlot {
            group: self.group,
            slot,
            ballot: entry.ballot,
            chosen,
            segment: entry.segment,
            offset: entry.offset,
            value: &entry.value,
            layout: held.as_ref().map(|held| &*held.layout),
        });
    }

    pub(super) fn finish(&mut self) {
        for (slot, entry) in std::mem::take(&mut self.accepted) {
            self.visit(slot, &entry, false);
        }
    }
}
