//! The index of one entry: its slot, its place in the segment, and, once the slot is applied, the
//! positions of its records.

use std::rc::Rc;

use loggos_base::{Ballot, LogId, Position, Slot, SlotLayout, Span};

use crate::format::slot_layouts::{ConfirmedSlots, fits, layout_bytes};

/// Whether an entry is awaiting apply, applied or obsolete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryState {
    /// Appended, and its slot is not applied.
    Pending,
    /// Its slot is applied, and this entry holds the slot's value.
    Applied,
    /// The entry is obsolete: it was superseded by a later one, repeats an applied slot, or is a
    /// sync entry.
    Replaced,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    pub slot: Slot,
    pub ballot: Ballot,
    /// The offset of its header in the segment's file.
    pub offset: u32,
    pub value_size: u32,
    /// Once applied: the position of its first record in log 0; 0 without records there.
    pub first: Position,
    /// Once applied: the number of its records in log 0.
    pub records: u32,
    pub state: EntryState,
    /// The bytes that the segment's footer reserves for `more`.
    pub layout_bytes_max: u32,
    /// Once applied: the whole layout, if `first` and `records` do not describe it completely.
    pub more: Option<Rc<SlotLayout>>,
}

impl IndexEntry {
    /// Marks this entry as holding the applied value of its slot, with this layout.
    ///
    /// # Panics
    /// When the layout needs more bytes than are reserved for it.
    pub(crate) fn apply(&mut self, layout: Rc<SlotLayout>) {
        if let Err(why) = fits(&layout, self.layout_bytes_max) {
            panic!("slot {}: {why}", self.slot);
        }
        self.state = EntryState::Applied;
        if let Some(span) = layout.span(LogId(0)) {
            (self.first, self.records) = (span.first, span.records);
        }
        self.more = (layout_bytes(&layout) > 0).then_some(layout);
    }

    /// The same entry as if its slot were applied, if its layout is known and fits.
    pub(crate) fn confirm(&self, confirmed: &ConfirmedSlots) -> Option<IndexEntry> {
        let layout = confirmed.get(&self.slot)?;
        fits(layout, self.layout_bytes_max).ok()?;
        let mut entry = self.clone();
        entry.apply(layout.clone());
        Some(entry)
    }

    /// The positions of its records; `None` until the slot is applied.
    pub(crate) fn layout(&self) -> Option<Rc<SlotLayout>> {
        let whole = || Rc::new(SlotLayout::simple(self.first, self.records));
        (self.state == EntryState::Applied).then(|| self.more.clone().unwrap_or_else(whole))
    }

    /// Whether the entry holds records that segment compaction has copied.
    pub(crate) fn is_relocated(&self) -> bool {
        self.more.as_ref().is_some_and(|layout| layout.is_relocated())
    }

    /// The records of each log.
    pub(crate) fn spans(&self) -> impl Iterator<Item = Span> + '_ {
        let own = Span { log: LogId(0), first: self.first, records: self.records };
        let own = (self.more.is_none() && self.records > 0).then_some(own);
        own.into_iter().chain(self.more.iter().flat_map(|more| more.spans.iter().copied()))
    }

    /// Whether it has the record at `position` of `log`.
    pub(crate) fn holds(&self, log: LogId, position: Position) -> bool {
        self.span(log).is_some_and(|span| span.holds(log, position))
    }

    pub(crate) fn span(&self, log: LogId) -> Option<Span> {
        match &self.more {
            Some(more) => more.span(log).copied(),
            None => self.spans().find(|span| span.log == log),
        }
    }
}

/// The entries that hold an applied slot.
pub(crate) fn applied(entries: &[IndexEntry]) -> impl Iterator<Item = &IndexEntry> {
    entries.iter().filter(|entry| entry.state == EntryState::Applied)
}
