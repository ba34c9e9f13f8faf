//! The current role, and the steps that depend on the role but cannot end it.
//!
//! `Core` owns a [`RoleState`] and lends it the `Replica`. Nothing here changes the role, raises
//! the promise, or moves the chosen watermark.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use loggos_base::{Ballot, NodeId, Slot};

use crate::Value;
use crate::durability::truncation::PeerTruncation;
use crate::fingerprint::StateFingerprint;
use crate::interface::effect::Effects;
use crate::interface::message::{Message, Release};
use crate::phase1::election::is_far_behind;
use crate::roles::candidacy::Candidacy;
use crate::roles::leadership::Leadership;
use crate::roles::replica::Replica;

/// The replica's current role, with the state specific to that role.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "one for each replica")]
pub(crate) enum RoleState<V> {
    /// Accepts what others propose.
    Following,
    /// Phase 1: campaigns to lead.
    Campaigning(Candidacy<V>),
    /// Phase 2: proposes values.
    Leading(Leadership<V>),
}

impl<V: Value> RoleState<V> {
    pub(crate) fn leading(&self) -> Option<&Leadership<V>> {
        match self {
            RoleState::Leading(leading) => Some(leading),
            _ => None,
        }
    }

    // ---- the turn, and connections ----

    #[inline]
    pub(crate) fn end_turn(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        match self {
            RoleState::Leading(leading) => leading.end_turn(replica, fx),
            RoleState::Following => {
                let leader = replica.election.leader().and_then(|id| replica.view.peer_index(id));
                if let Some(leader) = leader {
                    replica.read_index.ask_leader(leader, &replica.view, fx);
                }
            }
            RoleState::Campaigning(_) => {}
        }
    }

    pub(crate) fn peer_connected(
        &mut self,
        id: NodeId,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        let Some(peer) = replica.view.peer_index(id) else { return };
        replica.view.connected(peer);
        replica.report_truncation(peer, 0, fx);
        match self {
            RoleState::Following => {}
            RoleState::Campaigning(candidacy) => candidacy.repeat_to(peer, replica, fx),
            RoleState::Leading(leading) => leading.restart_stream(peer, replica, fx),
        }
        self.repeat_fetch(peer, replica, fx);
    }

    pub(crate) fn peer_disconnected(
        &self,
        id: NodeId,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        let Some(peer) = replica.view.peer_index(id) else { return };
        replica.view.disconnected(peer);
        self.repeat_fetch(peer, replica, fx);
    }

    // ---- other members' pre-votes ----

    pub(crate) fn on_pre_vote(
        &self,
        peer: usize,
        ballot: Ballot,
        chosen: Slot,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        replica.view.note_chosen(peer, chosen);
        let now = replica.view.now();
        // A replica with a stalled disk refuses, because it could not make its promise durable and
        // would hold up the campaign. A ballot equal to the promise is allowed: the sender is
        // repeating its own campaign.
        let granted = ballot >= replica.promised()
            && !self.hears_leader(replica)
            && !replica.lease_grantor.is_bound_against(Some(ballot.node), Release::NONE, now)
            && !replica.is_disk_stalled()
            && replica.has_vote();
        if granted {
            self.campaign_instead_of(chosen, replica);
        }
        let (promised, chosen) = (replica.promised(), replica.chosen());
        if !replica.has_vote() {
            // Tell the candidate why this replica cannot vote.
            replica.report_truncation(peer, 0, fx);
        }
        let reply = Message::PreVoteReply { ballot, granted, promised, chosen };
        replica.view.send(peer, reply, fx);
        self.fetch_missing(Some(peer), replica, fx);
    }

    /// Whether this replica or a recently heard peer has a quorum of promises.
    fn hears_leader(&self, replica: &Replica<V>) -> bool {
        match self {
            RoleState::Leading(_) | RoleState::Campaigning(Candidacy::Recovering(_)) => true,
            RoleState::Campaigning(_) => false,
            RoleState::Following => replica.election.hears_leader(&replica.view),
        }
    }

    /// Campaigns sooner after granting a pre-vote to a candidate whose watermark, `chosen`, is far
    /// behind. That candidate will withdraw (`Outcome::Deferred`), and can then promise to this
    /// replica.
    fn campaign_instead_of(&self, chosen: Slot, replica: &mut Replica<V>) {
        let waits =
            matches!(self, RoleState::Following | RoleState::Campaigning(Candidacy::PreVoting(_)));
        if waits && is_far_behind(chosen, replica.chosen(), &replica.view) {
            let interval = replica.view.config().heartbeat_interval;
            let soon = replica.rng.between(Duration::ZERO, interval / 2);
            replica.election.campaign_by(replica.view.now() + soon);
        }
    }

    // ---- the leader's peers ----

    pub(crate) fn on_accept_rejected(
        &mut self,
        peer: usize,
        ballot: Ballot,
        slot: Slot,
        replica: &mut Replica<V>,
    ) {
        let RoleState::Leading(leading) = self else { return };
        if leading.ballot() == ballot {
            leading.replication.note_rejected(peer, slot);
            replica.view.note_answer(peer);
        }
    }

    pub(crate) fn on_heartbeat_reply(
        &mut self,
        peer: usize,
        ballot: Ballot,
        chosen: Slot,
        (sequence, granted): (u64, bool),
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        // A peer reports an unrepaired truncation before each heartbeat reply, so a reply without
        // such a report means that it is repaired.
        _ = replica.view.truncation_mut(peer).take_if(|truncation| truncation.is_over(sequence));
        match self {
            RoleState::Campaigning(Candidacy::Recovering(recovery))
                if recovery.ballot() == ballot =>
            {
                replica.view.note_answer(peer);
                replica.view.note_chosen(peer, chosen);
                self.fetch_missing(Some(peer), replica, fx);
            }
            RoleState::Leading(leading) if leading.ballot() == ballot => {
                leading.on_heartbeat_reply(peer, chosen, (sequence, granted), replica, fx);
            }
            _ => {}
        }
    }

    pub(crate) fn on_truncation(
        &self,
        peer: usize,
        promised: Ballot,
        report: (u64, u64, bool),
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        let mut truncation = PeerTruncation::new(report, replica.view.truncation_mut(peer).take());
        // Tell the peer the last slot that it may have lost. A leader knows this from the start,
        // because it proposes all values from phase 1 as soon as it is elected.
        if let RoleState::Leading(leading) = self
            && !leading.is_ending
            && promised <= leading.ballot()
        {
            let (ballot, (_, id, _)) = (leading.ballot(), report);
            let through = truncation.bound_at(ballot, leading.replication.last());
            replica.view.send(peer, Message::TruncationBound { ballot, id, through }, fx);
        }
        *replica.view.truncation_mut(peer) = Some(truncation);
    }

    /// Ends any transfer in progress. `by` is the member that is taking over, if known.
    pub(crate) fn end_transfer(
        &mut self,
        by: Option<NodeId>,
        replica: &Replica<V>,
        fx: &mut Effects<V>,
    ) {
        if let RoleState::Leading(leading) = self {
            leading.end_transfer(by, replica, fx);
        }
    }

    // ---- fetching missed slots ----

    /// Fetches missing chosen slots, unless a fetch is outstanding. Asks `prefer` if it has them.
    #[inline]
    pub(crate) fn fetch_missing(
        &self,
        prefer: Option<usize>,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        // A leader has nothing to fetch: it learnt all earlier chosen slots in phase 1.
        if !matches!(self, RoleState::Leading(_)) {
            replica.catch_up.start(prefer, &replica.acceptor, &replica.view, fx);
        }
    }

    /// Handles a peer's reply that it has trimmed the requested slots, by looking for another
    /// source.
    pub(crate) fn on_slots_trimmed(
        &self,
        peer: usize,
        through: Slot,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        replica.view.note_trimmed(peer, through);
        replica.catch_up.cancel_of(peer);
        self.fetch_missing(None, replica, fx);
    }

    /// Restarts any outstanding fetch from a peer that has connected or disconnected.
    pub(crate) fn repeat_fetch(&self, peer: usize, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        if replica.catch_up.forget_link_to(peer) {
            self.fetch_missing(None, replica, fx);
        }
    }
}

impl<V: Hash + Value> StateFingerprint for RoleState<V> {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let stage: isize = match self {
            RoleState::Following => 0,
            RoleState::Campaigning(Candidacy::PreVoting(_)) => 1,
            RoleState::Campaigning(Candidacy::Preparing(_)) => 2,
            RoleState::Campaigning(Candidacy::Recovering(_)) => 3,
            RoleState::Leading(_) => 4,
        };
        stage.hash(hasher);
        match self {
            RoleState::Following => {}
            RoleState::Campaigning(Candidacy::PreVoting(round)) => round.hash(hasher),
            RoleState::Campaigning(Candidacy::Preparing(round)) => round.hash_state(hasher),
            RoleState::Campaigning(Candidacy::Recovering(recovery)) => recovery.hash_state(hasher),
            RoleState::Leading(leading) => leading.hash_state(hasher),
        }
    }
}
