//! The membership of one epoch, and why changing epochs is safe.
//!
//! A value may hold the membership of the next epoch ([`crate::Value::membership`]). Once chosen,
//! it governs every later slot. `Core` follows these rules:
//!
//! 1. A leader proposes nothing after such a value, not even values left there by earlier ballots.
//!    From then on it confirms no read and holds no lease: the value may be chosen already, and the
//!    next epoch may be running without it.
//! 2. A leadership and a campaign end with their epoch. The next epoch begins with a phase 1 of its
//!    own, which the old leader starts at once.
//! 3. The ballots of an epoch begin at [`Membership::ballot_floor`].
//!
//! Guarantee: one value per slot, however the voters change. Slots are chosen in order, so all
//! agree on the epoch of the next one. Within an epoch this is ordinary Paxos. A value that a
//! leader of an older epoch proposed beyond its end was never chosen, and its ballot is below the
//! one that chose the end: phase 1 reveals the end to every higher ballot. So it is below the floor
//! too, and never displaces a value of the new epoch.
//!
//! Acceptors need not know the membership. Learners promise and accept like all others, and
//! proposers do not count them.
//!
//! Source: Lamport, Malkhi, Zhou, *Reconfiguring a State Machine* (2010), section 3.1, and
//! *Stoppable Paxos* (2008).

use loggos_base::{Abandonment, Ballot, Epoch, NodeId};

/// The ballot rounds set aside for each epoch, far more than it needs. A power of ten makes the
/// epoch visible in a printed ballot.
const ROUNDS_PER_EPOCH: u64 = 1_000_000_000;

/// The members and quorum sizes of one epoch. Each list is sorted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Membership {
    /// The number of the configuration.
    pub epoch: Epoch,
    /// All members, learners included.
    pub members: Vec<NodeId>,
    /// The members whose promises and acceptances count.
    pub voters: Vec<NodeId>,
    /// The members that never lead.
    pub witnesses: Vec<NodeId>,
    /// The number of voters that must accept a value for it to be chosen.
    pub accept_quorum: usize,
    /// The number of voters whose promises a candidate needs.
    pub prepare_quorum: usize,
    /// The leader lease duration, if the configuration sets one. Capped by
    /// [`crate::Config::lease`].
    pub lease_ms: Option<u8>,
}

impl Membership {
    /// The membership of epoch 0: all members vote, and a majority decides.
    pub fn of_founders(members: Vec<NodeId>) -> Membership {
        let majority = members.len() / 2 + 1;
        Membership {
            epoch: Epoch(0),
            voters: members.clone(),
            members,
            witnesses: Vec::new(),
            accept_quorum: majority,
            prepare_quorum: majority,
            lease_ms: None,
        }
    }

    /// Adjusts the quorums after `loggos recover` has abandoned members. While one is listed, each
    /// quorum consists of all survivors, so phase 1 finds every value that any of them holds.
    /// Values that only abandoned members held are lost, even if they were chosen, and so are the
    /// values after them.
    pub(crate) fn after(self, decision: &Abandonment) -> Membership {
        if !decision.concerns(&self.members) {
            return self;
        }
        let (voters, all) = (decision.survivors.clone(), decision.survivors.len());
        Membership { voters, accept_quorum: all, prepare_quorum: all, ..self }
    }

    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        self.voters.contains(&node) && !self.witnesses.contains(&node)
    }

    /// A ballot below that of every campaign in this epoch.
    ///
    /// A replica that learnt the epoch from its log has already promised the ballot that chose it,
    /// but one that learnt it from a snapshot needs this floor. The floor does not cap the previous
    /// epoch: a replica that has forgotten that its epoch's last slot is chosen may campaign above
    /// the floor, and then finds that slot in phase 1.
    pub(crate) fn ballot_floor(&self) -> Ballot {
        Ballot { round: u64::from(self.epoch.0) * ROUNDS_PER_EPOCH, node: NodeId(0) }
    }
}
