//! The positions and commit times of a group's recent transactions.
//!
//! A committed record looks like any other. Backups therefore save this journal, so that a restore
//! to a time can tell which records had not committed by then. It is not part of the replicated
//! state: a replica that loads a checkpoint begins a new one.
//!
//! Guarantee: [`Journal::after`] returns every commit that it is asked for, or says up to which
//! time some are missing.

use std::collections::VecDeque;

use loggos_base::Slot;
use loggos_base::limits::MIB;
use loggos_protocol::cut::Written;

/// Beyond this size, the oldest entries are dropped.
const BYTES_MAX: usize = 8 * MIB;
const ENTRIES_MAX: usize = BYTES_MAX / size_of::<(Slot, Written)>();

#[derive(Clone, Debug, Default)]
pub struct Journal {
    /// Ordered by slot. The logs have their numbers within the group.
    entries: VecDeque<(Slot, Written)>,
    /// Commits up to this slot and time may be missing.
    forgotten: (Slot, u64),
}

impl Journal {
    /// The journal of a state that was loaded from a checkpoint of this slot and time.
    pub(crate) fn beginning_after(slot: Slot, timestamp_ms: u64) -> Journal {
        Journal { entries: VecDeque::new(), forgotten: (slot, timestamp_ms) }
    }

    pub(super) fn push(&mut self, slot: Slot, written: Written) {
        if self.entries.len() == ENTRIES_MAX
            && let Some((slot, oldest)) = self.entries.pop_front()
        {
            self.forgotten = (slot, oldest.ended_ms);
        }
        self.entries.push_back((slot, written));
    }

    /// The slot and time after which no commit is missing.
    pub fn start(&self) -> (Slot, u64) {
        self.forgotten
    }

    /// The records that have committed after `slot`. If some are missing, also returns the time by
    /// which all of those had committed.
    pub fn after(&self, slot: Slot) -> (impl Iterator<Item = Written>, Option<u64>) {
        let first = self.entries.partition_point(|(at, _)| *at <= slot);
        let (forgotten, forgotten_ms) = self.forgotten;
        let entries = self.entries.range(first..).map(|(_, written)| *written);
        (entries, (slot < forgotten).then_some(forgotten_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_commits_are_reported_with_their_time() {
        let mut journal = Journal::beginning_after(Slot(5), 50);
        let after = |journal: &Journal, slot| {
            let (entries, forgotten_ms) = journal.after(Slot(slot));
            (entries.count(), forgotten_ms)
        };
        assert_eq!([4, 5].map(|slot| after(&journal, slot)), [(0, Some(50)), (0, None)]);
        for slot in 6..=6 + ENTRIES_MAX as u64 {
            let (ended_ms, first, end) = (10 * slot, slot, slot + 1);
            let written =
                Written { home: 0, number: slot, began_ms: 0, ended_ms, log: 0, first, end };
            journal.push(Slot(slot), written);
        }
        assert_eq!(after(&journal, 5), (ENTRIES_MAX, Some(60)));
        assert_eq!(after(&journal, 6), (ENTRIES_MAX, None));
        assert_eq!(after(&journal, 7), (ENTRIES_MAX - 1, None));
    }
}
