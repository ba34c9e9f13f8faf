//! A record of what the node did, for external checkers: everything it applied, in order, and what
//! it found on its disk when it started.
//!
//! Off in production. The simulator turns it on ([`crate::node::NodeOptions::audit`]) and drains it
//! after every turn. So agreement is checked on what the node did, not on what it reports.

use loggos_base::{Ballot, Checksum, Slot};
use loggos_log::{LogRecovered, TruncationKind};
use loggos_state::StateMachine;

use crate::node::AppliedSlot;

/// The state that startup recovered from the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredState {
    /// The highest promised ballot.
    pub promised: Ballot,
    /// Every slot up to here is chosen and in the log.
    pub chosen: Slot,
    /// The accepted values above `chosen`, by slot.
    pub accepted: Vec<(Slot, Ballot, Checksum)>,
    /// The number of entries in the log.
    pub entries: u64,
    /// The bytes of an incomplete last write that recovery truncated.
    pub torn_bytes: u64,
    /// Whether the replica may vote, which requires that no damaged entries were truncated.
    pub votes: bool,
    /// Whether any truncated entries have yet to be fetched from the peers.
    pub cut: bool,
    /// The number of damaged index footers.
    pub footers_damaged: u32,
    /// Whether one of the two on-disk copies of the promised ballot was restored from the other.
    pub promise_repaired: bool,
    /// The slot and encoded state of the restored checkpoint. The slot is 0 if there was none.
    pub checkpoint: (Slot, Vec<u8>),
}

/// The audit trail of a node. It stays empty while auditing is off.
#[derive(Debug, Default)]
pub struct Audit {
    is_on: bool,
    recovered: RecoveredState,
    /// The slots applied since the last [`Audit::take_applied`].
    applied: Vec<AppliedSlot>,
    /// The slot and encoded state of each snapshot since the last [`Audit::take_installed`].
    installed: Vec<(Slot, Vec<u8>)>,
}

impl Audit {
    pub(crate) fn new(is_on: bool) -> Audit {
        Audit { is_on, ..Audit::default() }
    }

    pub(crate) fn on_applied(&mut self, applied: impl FnOnce() -> AppliedSlot) {
        if self.is_on {
            self.applied.push(applied());
        }
    }

    /// Called when a checkpoint was restored, and nothing has been replayed yet.
    pub(crate) fn on_restored(&mut self, machine: &StateMachine) {
        if self.is_on && machine.applied() > Slot::NONE {
            self.recovered.checkpoint = (machine.applied(), machine.encode());
        }
    }

    /// Called when a snapshot has replaced the state.
    pub(crate) fn on_installed(&mut self, machine: &StateMachine) {
        if self.is_on {
            self.installed.push((machine.applied(), machine.encode()));
        }
    }

    /// Records the result of log recovery.
    pub(crate) fn on_recovered(&mut self, recovered: &LogRecovered, is_replayed: bool) {
        if !self.is_on {
            return;
        }
        let checkpoint = std::mem::take(&mut self.recovered.checkpoint);
        let accepted = recovered.accepted.iter();
        self.recovered = RecoveredState {
            promised: recovered.promised,
            chosen: recovered.chosen,
            accepted: accepted
                .map(|(slot, ballot, batch)| (*slot, *ballot, batch.checksum()))
                .collect(),
            entries: recovered.entries,
            torn_bytes: recovered.torn_bytes,
            votes: is_replayed
                && recovered.truncation.as_ref().is_none_or(|cut| cut.kind == TruncationKind::Torn),
            cut: !is_replayed || recovered.truncation.is_some(),
            footers_damaged: recovered.footers_damaged,
            promise_repaired: recovered.promise_repaired,
            checkpoint,
        };
    }

    pub(crate) fn recovered(&self) -> &RecoveredState {
        &self.recovered
    }

    /// Moves what was applied since the last call, replayed slots included, to the end of
    /// `applied`.
    pub fn take_applied(&mut self, applied: &mut Vec<AppliedSlot>) {
        applied.append(&mut self.applied);
    }

    /// The snapshots that were installed since the last call.
    pub fn take_installed(&mut self) -> Vec<(Slot, Vec<u8>)> {
        std::mem::take(&mut self.installed)
    }
}
