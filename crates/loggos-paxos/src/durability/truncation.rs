//! Truncation of a replica's log at startup, and how the replica regains its vote.
//!
//! `Core` uses this module for its own truncation and for those that peers report.
//!
//! # What is lost
//!
//! Startup truncates the end of the log for one of two reasons ([`Truncation`]). A *torn write* was
//! provably never durable: it was never acknowledged, nothing is lost, and the replica keeps its
//! vote. *Damage* may have hit acknowledged entries. The replica has then forgotten acceptances
//! that leaders may have counted, and it must not take part in phase 1 as if it had none: it starts
//! without a vote. Before it truncates anything, it durably writes a *truncation record*, which
//! survives restarts. Damage to a slot known to be chosen needs no truncation (`relearning`).
//!
//! Without a vote it answers no Prepare, grants no pre-vote, does not campaign and accepts no
//! transfer of the leadership. Everything else works normally: its new acceptances are durable, and
//! its heartbeat replies remain true (it hears this leader and supports no other).
//!
//! Crash example: replicas 1, 2, 3. Leader 1 chooses slot 7 with 2, at ballot 4. The disk of 2
//! corrupts the entry; 1 is cut off. If 2, restarted, promised 3 a ballot without reporting slot 7,
//! 3 would put something else there.
//!
//! # How the vote comes back
//!
//! The replica tells every peer it is connected to, with an identifier of this process
//! ([`Message::Truncation`]). A leader of ballot c that has finished phase 1 answers with the last
//! slot that it has proposed so far, called the *bound* ([`Message::TruncationBound`]). The replica
//! uses the bound only if its promise is at most c. Once every slot up to the bound is chosen and
//! durable locally, the replica durably removes the truncation record and votes again.
//!
//! Invariant: *no acceptance that was lost, and that may have helped to choose a value, is of a
//! slot above the bound.* Proof: consider a lost acceptance of slot s at ballot b. Before an
//! acceptance of a new ballot is answered, the promise of that ballot is in the promise file
//! (`acceptor`), which is separate from the log and intact: so b is not above the replica's
//! promise, and not above c.
//! - b = c: this leader proposed s before the acceptance was lost, so before it sent the bound.
//! - b < c: if a value was chosen in s at b, or will be, the leader's prepare quorum and the accept
//!   quorum have a member in common that had accepted s when it promised c. It reported s, or an
//!   older leader's proposal for s at a higher ballot, or knew s as chosen; and it is a member
//!   whose report is complete: those without a vote report nothing, and a report of this replica
//!   from before the loss had everything. So the leader has proposed s by the end of phase 1, or
//!   learnt it.
//!
//! So a lost acceptance above the bound has chosen nothing. Up to the bound, the replica now holds
//! the chosen values, and its promises report them as chosen. After a restart with an older
//! watermark, they report them as accepted at the ballot that chose them, or a higher one. It
//! does not matter who had those slots chosen: leaders that came meanwhile did phase 1 without this
//! replica. Nor does it matter that the leader which answered was deposed by then.
//!
//! The values must be held durably. Crash example: the record is removed, the power fails, the
//! entries that had just been learnt are a torn write that is truncated, and the replica votes
//! without them. The bound is also valid only for this process. A process without a vote can lose
//! acceptances to further damage, and the bound given to the previous process may be below them.
//! The identifier distinguishes the two.
//!
//! # Several at once
//!
//! Phase 1 needs a prepare quorum of members with a vote. If two of three members have lost their
//! votes, a leader that has finished phase 1 keeps leading and restores both. Without such a
//! leader, the third member waits and reports the problem, and an operator must decide. Torn writes
//! alone, as after a cluster-wide power cut, stop no replica.
//!
//! # What cannot be proved
//!
//! If a device loses a flushed sector and leaves it blank, the sector looks unwritten, and real
//! data loss looks like a torn write. So a replica that has truncated a torn write keeps a record
//! as well, and reports it in each promise; a candidate with such a promise in its quorum waits up
//! to an election timeout for promises from other members, which may hold the missing value. The
//! record is removed by the rule above. If no other member responds, the candidate proceeds. That
//! risks one acknowledged write on a device that loses flushed data, and is the price of recovering
//! from a power cut without an operator.

use std::hash::{Hash, Hasher};

use loggos_base::{Ballot, Slot};

use crate::fingerprint::StateFingerprint;
use crate::interface::effect::Truncation;

/// An unrepaired truncation of this replica's log.
#[derive(Clone, Debug)]
pub(crate) struct OwnTruncation {
    kind: Truncation,
    /// A random id of this process, used to ignore replies that were meant for an earlier process.
    id: u64,
    /// The repair is complete once every slot up to here is chosen and locally durable.
    bound: Option<Slot>,
    /// Whether the repair is complete, and the truncation record is being removed.
    is_repaired: bool,
}

impl OwnTruncation {
    pub(crate) fn new(kind: Truncation, id: u64) -> OwnTruncation {
        OwnTruncation { kind, id, bound: None, is_repaired: false }
    }

    pub(crate) fn kind(&self) -> Truncation {
        self.kind
    }

    /// Whether this replica may take part in phase 1. False if the truncation may have removed
    /// acknowledged values.
    pub(crate) fn has_vote(&self) -> bool {
        self.kind != Truncation::Damaged
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Records the last slot that the truncation can have affected, as reported by a leader. That
    /// leader must have finished phase 1, at a ballot no lower than the local promise.
    pub(crate) fn set_bound(&mut self, id: u64, through: Slot) {
        if self.id == id {
            self.bound.get_or_insert(through);
        }
    }

    /// Sets the bound after this replica has won phase 1 itself. That is possible only after a torn
    /// write, which does not cost the vote.
    pub(crate) fn set_own_bound(&mut self, proposed: Slot) {
        self.bound.get_or_insert(proposed);
    }

    /// Returns true exactly once, when the repair is complete. `is_pending` reports whether any
    /// write up to the given slot is not yet durable.
    pub(crate) fn take_repaired(
        &mut self,
        chosen: Slot,
        is_pending: impl FnOnce(Slot) -> bool,
    ) -> bool {
        let Some(bound) = self.bound.filter(|_| !self.is_repaired) else { return false };
        let is_durable = !is_pending(bound);
        self.is_repaired = chosen >= bound && is_durable;
        self.is_repaired
    }

    /// Whether [`OwnTruncation::take_repaired`] has returned true.
    pub(crate) fn is_repaired(&self) -> bool {
        self.is_repaired
    }
}

/// A log truncation that a peer has reported.
#[derive(Clone, Debug)]
pub(crate) struct PeerTruncation {
    id: u64,
    has_vote: bool,
    /// The sequence of the last heartbeat reply that this report accompanied.
    sequence: u64,
    /// This replica's ballot when it replied, and the last slot that it told the peer to repair.
    bound: Option<(Ballot, Slot)>,
}

impl PeerTruncation {
    /// Builds the state from a peer's report, merged with the `known` one if both come from the
    /// same process.
    pub(crate) fn new(
        (sequence, id, has_vote): (u64, u64, bool),
        known: Option<PeerTruncation>,
    ) -> PeerTruncation {
        let known = known.filter(|known| known.id == id);
        let sequence = known.as_ref().map_or(sequence, |known| known.sequence.max(sequence));
        PeerTruncation { id, has_vote, sequence, bound: known.and_then(|known| known.bound) }
    }

    pub(crate) fn has_vote(&self) -> bool {
        self.has_vote
    }

    /// The last slot that the peer must repair: the last one `proposed` when it first reported the
    /// truncation. The answer stays the same for as long as `ballot` does.
    pub(crate) fn bound_at(&mut self, ballot: Ballot, proposed: Slot) -> Slot {
        let bound = match self.bound {
            Some((at, bound)) if at == ballot => bound,
            _ => proposed,
        };
        self.bound = Some((ballot, bound));
        bound
    }

    /// Whether the truncation is repaired: the peer has replied to heartbeat `answered` without
    /// reporting it again.
    pub(crate) fn is_over(&self, answered: u64) -> bool {
        self.sequence < answered
    }
}

impl StateFingerprint for OwnTruncation {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let OwnTruncation { kind, id: _, bound, is_repaired } = self;
        (kind, bound, is_repaired).hash(hasher);
    }
}

impl StateFingerprint for PeerTruncation {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let PeerTruncation { id: _, has_vote, sequence: _, bound } = self;
        (has_vote, bound).hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vote_returns_once_all_is_chosen_and_durable() {
        let mut own = OwnTruncation::new(Truncation::Damaged, 7);
        assert!(!own.has_vote());
        assert!(!own.take_repaired(Slot(99), |_| false), "no leader has named a bound");
        own.set_bound(6, Slot(1));
        assert!(!own.take_repaired(Slot(99), |_| false), "a bound of another process");
        own.set_bound(7, Slot(5));
        own.set_bound(7, Slot(3));
        assert!(!own.take_repaired(Slot(4), |_| false), "the first bound counts");
        assert!(!own.take_repaired(Slot(5), |_| true), "a value is not durable yet");
        assert!(own.take_repaired(Slot(5), |bound| bound != Slot(5)));
        assert!(!own.take_repaired(Slot(5), |_| false), "it is said once");
    }

    #[test]
    fn bound_stays_for_one_leadership() {
        let ballot = Ballot { round: 3, node: loggos_base::NodeId(1) };
        let mut peer = PeerTruncation::new((1, 7, false), None);
        assert_eq!(peer.bound_at(ballot, Slot(5)), Slot(5));
        let mut again = PeerTruncation::new((2, 7, false), Some(peer.clone()));
        assert_eq!(again.bound_at(ballot, Slot(9)), Slot(5));
        assert_eq!(again.bound_at(ballot.next_for(ballot.node), Slot(9)), Slot(9));
        let mut restarted = PeerTruncation::new((3, 8, false), Some(peer));
        assert_eq!(
            restarted.bound_at(ballot, Slot(9)),
            Slot(9),
            "a new process may have lost more"
        );
    }
}
