//! The group as this replica sees it: its parameters, the time, the members, which sets of them
//! form quorums, and what each peer has reported about itself.
//!
//! `Core` keeps it up to date; everything else only reads it. Members are identified by their index
//! in the sorted member list.

use std::time::Duration;

use loggos_base::{Epoch, Instant, NodeId, Slot};

use crate::durability::truncation::PeerTruncation;
use crate::interface::config::Config;
use crate::interface::effect::{Effect, Effects, Outgoing};
use crate::interface::message::{Fitness, Message};
use crate::members::membership::Membership;
use crate::members::quorum::{Quorum, Votes};

/// This replica's knowledge of one peer, kept across role changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    chosen: Slot,
    trimmed: Slot,
    is_connected: bool,
    last_contact: Option<Instant>,
    /// When the peer last replied at our current ballot. Used while recovering or leading.
    answered_at: Instant,
    priority: u8,
    fitness: Option<Fitness>,
    is_full: bool,
    is_congested: bool,
    has_no_clients: bool,
    truncation: Option<PeerTruncation>,
}

impl Peer {
    /// The highest chosen watermark that the peer has reported on this connection.
    pub(crate) fn chosen(&self) -> Slot {
        self.chosen
    }

    /// Whether the peer's log has this chosen slot, according to its reports on this connection.
    pub(crate) fn has_slot(&self, slot: Slot) -> bool {
        self.chosen >= slot && !self.lacks_slot(slot)
    }

    /// Whether the peer has reported that its log may lack this slot.
    pub(crate) fn lacks_slot(&self, slot: Slot) -> bool {
        slot <= self.trimmed
    }

    /// Whether the outgoing connection to the peer is open, according to
    /// [`crate::Input::PeerConnected`] and [`crate::Input::PeerDisconnected`]. The incoming
    /// connection is independent of it.
    pub(crate) fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// When the peer's last message arrived, if any has.
    pub(crate) fn last_contact(&self) -> Option<Instant> {
        self.last_contact
    }

    /// The leadership priority that the peer last reported.
    pub(crate) fn priority(&self) -> u8 {
        self.priority
    }

    /// The peer's disk health and readiness to lead, as last reported on this connection.
    pub(crate) fn fitness(&self) -> Option<Fitness> {
        self.fitness
    }

    /// Whether the peer has reported on this connection that its disk is not full.
    pub(crate) fn has_disk_space(&self) -> bool {
        self.fitness.is_some_and(|fitness| !fitness.disk_full)
    }

    /// Whether the peer has only its reserved disk space left, and declines values that do not fit.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether the send queue to the peer is too long to take another proposal.
    pub(crate) fn is_congested(&self) -> bool {
        self.is_congested
    }

    /// Whether the peer has no clients, so that it need not learn of chosen slots promptly.
    pub(crate) fn has_no_clients(&self) -> bool {
        self.has_no_clients
    }

    /// The peer's disk write latency, if reported on this connection.
    pub(crate) fn write_time(&self) -> Option<Duration> {
        let write_us = self.fitness?.write_us?;
        Some(Duration::from_micros(write_us.get().into()))
    }

    /// The unrepaired log truncation that the peer last reported, if any.
    pub(crate) fn truncation(&self) -> Option<&PeerTruncation> {
        self.truncation.as_ref()
    }

    /// Whether the peer may vote. False if it has reported losing log entries to damage.
    pub(crate) fn has_vote(&self) -> bool {
        self.truncation.as_ref().is_none_or(PeerTruncation::has_vote)
    }
}

/// The group as this replica sees it.
#[derive(Clone, Debug)]
pub(crate) struct GroupView {
    config: Config,
    /// This replica's index in the member list.
    own: usize,
    /// The epoch of the member list. It is ahead of `membership` if a peer has reported newer
    /// members.
    members_epoch: Epoch,
    /// The membership that governs the slot after the chosen watermark.
    membership: Membership,
    quorum: Quorum,
    /// The latest time that the caller has passed in.
    now: Instant,
    /// Indexed by member. This replica's own entry is unused.
    peers: Vec<Peer>,
    /// Whether every accept quorum includes a member that has only its reserved disk space left.
    needs_reserves: bool,
}

impl GroupView {
    /// Creates the view at startup. `config` must have been validated.
    pub(crate) fn new(mut config: Config, now: Instant) -> GroupView {
        let own = config.members.binary_search(&config.id).expect("validated: it is a member");
        let count = config.members.len();
        let peers = vec![Peer::default(); count];
        let founders = || Membership::of_founders(config.members.clone());
        let membership =
            config.membership.take().unwrap_or_else(founders).after(&config.abandonment);
        let (quorum, members_epoch) = (Quorum::new(&membership, &config.members), membership.epoch);
        GroupView {
            config,
            own,
            members_epoch,
            membership,
            quorum,
            now,
            peers,
            needs_reserves: false,
        }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Allows the replica to campaign. Returns whether that was forbidden before.
    pub(crate) fn permit_campaign(&mut self) -> bool {
        !std::mem::replace(&mut self.config.may_campaign, true)
    }

    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    /// Advances the time monotonically, so that a clock that steps back cannot put deadlines in the
    /// past.
    pub(crate) fn advance_clock(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    // ---- members ----

    pub(crate) fn own(&self) -> usize {
        self.own
    }

    /// How many members there are, this one included.
    pub(crate) fn member_count(&self) -> usize {
        self.peers.len()
    }

    pub(crate) fn id_of(&self, member: usize) -> NodeId {
        self.config.members[member]
    }

    /// The index of `id` in the member list. `id` may be this replica.
    pub(crate) fn member_index(&self, id: NodeId) -> Option<usize> {
        self.config.members.binary_search(&id).ok()
    }

    /// The peer's index; none for this replica itself and for non-members.
    pub(crate) fn peer_index(&self, id: NodeId) -> Option<usize> {
        self.member_index(id).filter(|index| *index != self.own)
    }

    pub(crate) fn peer_indices(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.own;
        (0..self.peers.len()).filter(move |index| *index != own)
    }

    pub(crate) fn peer(&self, index: usize) -> &Peer {
        &self.peers[index]
    }

    /// Whether this member list should replace the current one. A list without this replica is from
    /// before it joined, or after it was removed.
    pub(crate) fn are_newer(&self, epoch: Epoch, members: &[NodeId]) -> bool {
        epoch > self.members_epoch && members.contains(&self.config.id)
    }

    /// Switches to a newer member list. This invalidates all member indices held elsewhere.
    pub(crate) fn set_members(&mut self, epoch: Epoch, members: Vec<NodeId>) {
        let known = |id: &NodeId| self.member_index(*id).map(|index| self.peers[index].clone());
        self.peers = members.iter().map(|id| known(id).unwrap_or_default()).collect();
        self.own = members.binary_search(&self.config.id).expect("it is a member");
        self.quorum = Quorum::new(&self.membership, &members);
        (self.members_epoch, self.config.members) = (epoch, members);
    }

    pub(crate) fn set_priority(&mut self, priority: u8) {
        self.config.priority = priority;
    }

    // ---- quorums ----

    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Switches to the membership of a later epoch. Member indices do not change.
    pub(crate) fn set_membership(&mut self, membership: Membership) {
        assert!(membership.epoch > self.membership.epoch, "the epoch never goes down");
        let membership = membership.after(&self.config.abandonment);
        self.quorum = Quorum::new(&membership, &self.config.members);
        self.membership = membership;
    }

    /// Whether the member is a voter and not a witness.
    pub(crate) fn may_lead(&self, member: usize) -> bool {
        self.membership.may_lead(self.id_of(member))
    }

    pub(crate) fn is_unanimous(&self, votes: Votes) -> bool {
        self.quorum.is_unanimous(votes)
    }

    pub(crate) fn is_accept_quorum(&self, votes: Votes) -> bool {
        self.quorum.is_accept_quorum(votes)
    }

    pub(crate) fn is_prepare_quorum(&self, votes: Votes) -> bool {
        self.quorum.is_prepare_quorum(votes)
    }

    /// Whether this replica and the peers for which `agrees` holds are an accept quorum.
    pub(crate) fn has_accept_quorum(&self, agrees: impl Fn(usize) -> bool) -> bool {
        let mut votes = Votes::only(self.own);
        for peer in self.peer_indices().filter(|peer| agrees(*peer)) {
            votes.add(peer);
        }
        self.is_accept_quorum(votes)
    }

    /// Whether nothing can be chosen without members whose disks are full.
    pub(crate) fn needs_reserves(&self) -> bool {
        self.needs_reserves
    }

    pub(crate) fn set_full_peers(&mut self, is_full: impl Fn(NodeId) -> bool, are_needed: bool) {
        for (peer, id) in self.peers.iter_mut().zip(&self.config.members) {
            peer.is_full = is_full(*id);
        }
        self.needs_reserves = are_needed;
    }

    pub(crate) fn set_peers_without_clients(&mut self, has_no_clients: impl Fn(NodeId) -> bool) {
        for (peer, id) in self.peers.iter_mut().zip(&self.config.members) {
            peer.has_no_clients = has_no_clients(*id);
        }
    }

    /// The members whose index satisfies the predicate.
    pub(crate) fn votes_where(&self, holds: impl Fn(usize) -> bool) -> Votes {
        let mut votes = Votes::NONE;
        for member in (0..self.peers.len()).filter(|member| holds(*member)) {
            votes.add(member);
        }
        votes
    }

    // ---- contact ----

    /// Whether any message from the peer has arrived within the election timeout.
    pub(crate) fn was_heard_lately(&self, peer: usize) -> bool {
        let silence = self.peers[peer].last_contact.map(|last| self.now.since(last));
        silence.is_some_and(|silence| silence < self.config.election_timeout)
    }

    /// Whether the peer has answered at our current ballot within the election timeout.
    pub(crate) fn has_answered_lately(&self, peer: usize) -> bool {
        self.now.since(self.peers[peer].answered_at) < self.config.election_timeout
    }

    /// Whether the peer is connected, votes, and has answered lately.
    pub(crate) fn is_available(&self, peer: usize) -> bool {
        let known = &self.peers[peer];
        known.is_connected && known.has_vote() && self.has_answered_lately(peer)
    }

    /// Whether an accept quorum has answered at our ballot within the election timeout.
    pub(crate) fn has_quorum_contact(&self) -> bool {
        self.has_accept_quorum(|peer| self.has_answered_lately(peer))
    }

    // ---- what peers report ----

    pub(crate) fn note_contact(&mut self, peer: usize) {
        self.peers[peer].last_contact = Some(self.now);
    }

    pub(crate) fn note_answer(&mut self, peer: usize) {
        self.peers[peer].answered_at = self.now;
    }

    pub(crate) fn note_chosen(&mut self, peer: usize, chosen: Slot) {
        let known = &mut self.peers[peer].chosen;
        *known = (*known).max(chosen);
    }

    /// Records that the peer may have trimmed the slots up to `through` from its log.
    pub(crate) fn note_trimmed(&mut self, peer: usize, through: Slot) {
        self.peers[peer].trimmed = through;
    }

    pub(crate) fn note_fitness(&mut self, peer: usize, priority: u8, fitness: Fitness) {
        (self.peers[peer].priority, self.peers[peer].fitness) = (priority, Some(fitness));
    }

    /// Called when a peer reconnects. Forgets its reported progress, which a restart may have set
    /// back.
    pub(crate) fn connected(&mut self, peer: usize) {
        let known = &mut self.peers[peer];
        (known.is_connected, known.is_congested, known.fitness) = (true, false, None);
        (known.chosen, known.trimmed) = (Slot::NONE, Slot::NONE);
    }

    pub(crate) fn set_congested(&mut self, peer: usize, is_congested: bool) {
        self.peers[peer].is_congested = is_congested;
    }

    pub(crate) fn disconnected(&mut self, peer: usize) {
        self.peers[peer].is_connected = false;
    }

    /// The peer's last reported truncation, for the caller to update.
    pub(crate) fn truncation_mut(&mut self, peer: usize) -> &mut Option<PeerTruncation> {
        &mut self.peers[peer].truncation
    }

    // ---- messages ----

    pub(crate) fn outgoing<V>(&self, peer: usize, message: Message<V>) -> Outgoing<V> {
        assert_ne!(peer, self.own, "a replica does not write to itself");
        Outgoing { to: self.config.members[peer], message }
    }

    pub(crate) fn send<V>(&self, peer: usize, message: Message<V>, fx: &mut Effects<V>) {
        fx.push(Effect::Send(self.outgoing(peer, message)));
    }
}
