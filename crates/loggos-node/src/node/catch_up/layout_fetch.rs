//! Decides which slot layouts (record positions) a replica asks for before it installs a snapshot.
//!
//! The table has room for the newest slots only, and the size of their layouts is not known in
//! advance. So they are fetched in windows, from the snapshot's slot downwards, and each window is
//! sized by the rows that have arrived so far. Within a window, rows arrive in rising order.

use loggos_base::Slot;

use super::layout_table::LayoutTable;

/// The first window is small enough to fit the table even with the largest layouts.
const FIRST_WINDOW_SLOTS: u64 = 64;
/// A window has at most this many times the slots that were fetched before it.
const GROWTH_MAX: u64 = 8;

/// The progress of fetching the layouts of one snapshot.
#[derive(Debug)]
pub(super) struct LayoutFetch {
    /// No layout below this slot is needed.
    lowest: Slot,
    /// The slot of the snapshot.
    highest: Slot,
    bytes_max: usize,
    /// The first slot of the current window.
    window_first: Slot,
    /// The first and last slot still awaited in the current window. `None` once the fetch is done.
    awaited: Option<(Slot, Slot)>,
}

impl LayoutFetch {
    /// Fetches from `highest` down to `lowest`, or until the table has `bytes_max`.
    pub(super) fn new(lowest: Slot, highest: Slot, bytes_max: usize) -> LayoutFetch {
        let window_first = highest.next();
        let mut fetch = LayoutFetch { lowest, highest, bytes_max, window_first, awaited: None };
        fetch.open_window(FIRST_WINDOW_SLOTS);
        fetch
    }

    /// The first and the last slot to ask for. `None` if the fetch is done.
    pub(super) fn awaited(&self) -> Option<(Slot, Slot)> {
        self.awaited
    }

    /// Whether a reply that starts at slot `first` answers the outstanding request.
    pub(super) fn awaits(&self, first: Slot) -> bool {
        self.awaited.is_some_and(|(awaited, _)| awaited == first)
    }

    /// Advances the fetch after the rows up to slot `last` were added to `table`. Returns whether
    /// the current window is complete.
    pub(super) fn on_rows(&mut self, last: Slot, table: &mut LayoutTable) -> bool {
        if table.shrink_to(self.bytes_max) {
            self.lowest = self.window_first;
        }
        let (_, window_last) = self.awaited.expect("the caller has checked it");
        if last < window_last {
            self.awaited = Some((last.next(), window_last));
            return false;
        }
        let fetched = self.highest.0 + 1 - self.window_first.0;
        let row_bytes = (table.bytes() as u64).div_ceil(fetched).max(1);
        let room = (self.bytes_max - table.bytes()) as u64 / row_bytes;
        self.open_window(room.min(fetched.saturating_mul(GROWTH_MAX)));
        true
    }

    /// Opens a window of `slots` slots directly below the current one.
    fn open_window(&mut self, slots: u64) {
        let first = Slot(self.window_first.0.saturating_sub(slots)).max(self.lowest);
        self.awaited = (first < self.window_first).then(|| (first, Slot(self.window_first.0 - 1)));
        self.window_first = first;
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use loggos_base::{Ballot, LogId, Position, SlotLayout, Span};

    use super::*;
    use crate::node::catch_up::layout_table::{ChosenSlot, put_row};

    const BYTES_MAX: usize = 200_000;
    const HIGHEST: u64 = 3000;

    /// Fetches the slots from 5 on. `logs` gives the number of logs in each slot. Returns the table
    /// and the bytes transferred.
    fn fetch(logs: impl Fn(u64) -> u32) -> (LayoutTable, usize) {
        let mut fetch = LayoutFetch::new(Slot(5), Slot(HIGHEST), BYTES_MAX);
        let (mut table, mut transferred) = (LayoutTable::default(), 0);
        while let Some((slot, _)) = fetch.awaited() {
            let span = |log| Span { log: LogId(log), first: Position(slot.0), records: 1 };
            let spans = (0..logs(slot.0)).map(span).collect();
            let layout = Rc::new(SlotLayout { spans, ..SlotLayout::default() });
            let mut row = Vec::new();
            put_row(slot, &ChosenSlot { ballot: Ballot::NONE, layout }, &mut row);
            transferred += row.len();
            table.add_rows(&row).unwrap();
            fetch.on_rows(slot, &mut table);
            assert!(table.bytes() <= BYTES_MAX);
        }
        (table, transferred)
    }

    fn held(table: &LayoutTable) -> Vec<u64> {
        (1..=HIGHEST).filter(|slot| table.get(Slot(*slot)).is_some()).collect()
    }

    #[test]
    fn small_layouts_are_all_fetched() {
        assert_eq!(held(&fetch(|_| 1).0), Vec::from_iter(5..=HIGHEST));
    }

    #[test]
    fn large_layouts_are_fetched_for_the_newest_slots_only() {
        let (table, transferred) = fetch(|_| 100);
        assert_eq!(held(&table), Vec::from_iter(HIGHEST - 121..=HIGHEST));
        assert!(transferred <= BYTES_MAX, "{transferred} bytes");
    }

    #[test]
    fn older_rows_that_are_larger_do_not_displace_newer_ones() {
        let held = held(&fetch(|slot| if slot > 2900 { 1 } else { 100 }).0);
        assert_eq!(held, Vec::from_iter(held[0]..=HIGHEST));
        assert!(held[0] < 2800, "from {}", held[0]);
    }
}
