//! Takes the notes on transactions that go with a head.
//!
//! Guarantee: each commit in this replica's journal is repeated until an upload has stored it.

use loggos_base::Slot;
use loggos_io::tier::CommitNotes;

use super::TieringContext;

#[derive(Default)]
pub(super) struct Commits {
    /// The slot and time up to which the store has the commits.
    stored: (Slot, u64),
    /// The same once the current upload has succeeded.
    sent: (Slot, u64),
}

impl Commits {
    pub(super) fn take_notes(
        &mut self,
        now_ms: u64,
        untiered_since_ms: u64,
        at: &TieringContext<'_>,
    ) -> Option<CommitNotes> {
        // Even a group without transactions must show until when it had none.
        let has_transactions = at.machine.coordinator().is_some();
        let has_keys = at.machine.keys().has_keys();
        if !has_transactions && !has_keys && at.groups_in_head().0 == 1 {
            return None;
        }
        let participant = at.machine.logs().transactions();
        let (journal, through) = (participant.journal(), (at.machine.applied(), now_ms));
        let committed = Vec::from_iter(journal.after(self.stored.0).0);
        // Only the notes of a group with transactions are kept.
        self.sent = if has_transactions { through } else { self.stored };
        Some(CommitNotes {
            version: at.tier.version(),
            has_transactions,
            has_keys,
            after: self.stored.max(journal.start()),
            through,
            untiered_since_ms: untiered_since_ms.min(now_ms),
            committed,
            undecided: participant.open().flat_map(|open| open.records(now_ms)).collect(),
        })
    }

    pub(super) fn on_stored(&mut self) {
        self.stored = self.sent;
    }
}
