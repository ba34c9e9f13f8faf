//! The state that a replica keeps in every role, and the steps that do not depend on its role.
//!
//! `Core` owns it beside the role. Nothing here changes the role, or moves the chosen watermark.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Ballot, Epoch, Instant, NodeId, Slot};

use crate::Value;
use crate::durability::acceptor::Acceptor;
use crate::durability::own_disk;
use crate::durability::relearning::Relearning;
use crate::durability::truncation::OwnTruncation;
use crate::interface::config::Config;
use crate::interface::counters::CoreCounters;
use crate::interface::effect::{Effect, Effects, ReadId, Recovered};
use crate::interface::message::{Message, Release};
use crate::members::group_view::GroupView;
use crate::members::membership::Membership;
use crate::phase1::election::Election;
use crate::phase1::transfer::TransferBackoff;
use crate::phase2::catch_up::CatchUp;
use crate::reads::lease::LeaseGrantor;
use crate::reads::read_index::ReadIndex;

/// The parts of a core that outlive its changes of role.
#[derive(Clone)]
pub(crate) struct Replica<V: Value> {
    pub(crate) view: GroupView,
    pub(crate) rng: Rng,
    pub(crate) acceptor: Acceptor<V>,
    pub(crate) election: Election,
    pub(crate) catch_up: CatchUp,
    /// The sequence number of the last heartbeat that this replica has sent.
    pub(crate) heartbeat_sequence: u64,
    pub(crate) lease_grantor: LeaseGrantor,
    pub(crate) read_index: ReadIndex,
    pub(crate) transfer_backoff: TransferBackoff,
    /// Whether the replica is about to stop; see `transfer_policy`.
    pub(crate) is_retiring: bool,
    /// Whether the local disk is full and has stopped completing operations.
    pub(crate) is_disk_hung: bool,
    /// Whether retained records were missing from the local log at startup.
    pub(crate) lacks_records: bool,
    /// Set if startup truncated the local log, until the removed entries have been repaired.
    pub(crate) own_truncation: Option<OwnTruncation>,
    /// Set if startup could not replay some chosen slots, until they have been learnt again.
    pub(crate) relearning: Option<Relearning>,
    pub(crate) counters: CoreCounters,
}

impl<V: Value> Replica<V> {
    /// Creates the state at startup. `config` and `recovered` must have been validated.
    pub(crate) fn new(config: Config, recovered: Recovered<V>, now: Instant, seed: u64) -> Self {
        let Recovered { promised, chosen, accepted, truncation, unreplayed } = recovered;
        let mut rng = Rng::new(seed ^ (u64::from(config.id.0) << 48));
        // A single member has granted no leases, and need not wait before it campaigns.
        let is_alone = config.members.len() == 1;
        let lease = if is_alone { Duration::ZERO } else { config.lease };
        let view = GroupView::new(config, now);
        let read_index = ReadIndex::new(rng.next_u64());
        let own_truncation =
            truncation.map(|truncation| OwnTruncation::new(truncation, rng.next_u64()));
        let relearning = unreplayed.map(|slots| Relearning { slots, id: rng.next_u64() });
        let mut replica = Replica {
            acceptor: Acceptor::new(promised, chosen, accepted),
            election: Election::new(promised, &view),
            catch_up: CatchUp::default(),
            heartbeat_sequence: 0,
            lease_grantor: LeaseGrantor::new(now, lease),
            read_index,
            transfer_backoff: TransferBackoff::new(view.member_count()),
            is_retiring: false,
            is_disk_hung: false,
            lacks_records: false,
            own_truncation,
            relearning,
            counters: CoreCounters::default(),
            view,
            rng,
        };
        if !is_alone {
            replica.schedule_election();
        }
        replica
    }

    // ---- accessors ----

    pub(crate) fn promised(&self) -> Ballot {
        self.acceptor.promised()
    }

    pub(crate) fn chosen(&self) -> Slot {
        self.acceptor.chosen()
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.view.membership().epoch
    }

    /// Whether this replica may take part in phase 1. False while accepted values may be missing
    /// from its log because of damage.
    pub(crate) fn has_vote(&self) -> bool {
        self.relearning.is_none()
            && self.own_truncation.as_ref().is_none_or(OwnTruncation::has_vote)
    }

    /// The peer to ask for a snapshot, if the peers have already trimmed the next slot from their
    /// logs.
    pub(crate) fn snapshot_source(&self) -> Option<NodeId> {
        let source = self.catch_up.snapshot_source()?;
        (self.view.peer(source).chosen() > self.chosen()).then(|| self.view.id_of(source))
    }

    /// Whether the local disk has stopped completing writes for a reason other than lack of space.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        let timeout = self.view.config().disk_stall_timeout;
        self.is_disk_hung || self.acceptor.persists().is_stalled(self.view.now(), timeout)
    }

    /// The membership that takes effect if this value is chosen in the current epoch. A
    /// configuration proposed in an earlier epoch has no effect.
    pub(crate) fn membership_after(&self, value: &V) -> Option<Membership> {
        value.membership().filter(|next| next.epoch.0 == self.epoch().0 + 1)
    }

    // ---- the next campaign ----

    /// Picks a random time for the next campaign.
    pub(crate) fn schedule_election(&mut self) {
        let handicap = own_disk::election_handicap(self.acceptor.persists(), &self.view);
        self.election.schedule(handicap, &self.view, &mut self.rng);
    }

    /// Allows campaigns from now on. The first starts immediately if `soon`, and otherwise after an
    /// election timeout.
    pub(crate) fn permit_campaign(&mut self, soon: bool) {
        let is_new = self.view.permit_campaign();
        if soon {
            self.election.set_campaign_at(self.view.now());
        } else if is_new && self.view.member_count() > 1 {
            self.schedule_election();
        }
    }

    pub(crate) fn campaign_ballot(&self) -> Ballot {
        self.election.campaign_ballot(self.promised(), self.view.config().id)
    }

    pub(crate) fn ask_for_pre_votes(&self, ballot: Ballot, fx: &mut Effects<V>) {
        let chosen = self.chosen();
        for peer in self.view.peer_indices() {
            self.view.send(peer, Message::PreVote { ballot, chosen }, fx);
        }
    }

    // ---- requests that are handled alike in every role ----

    pub(crate) fn nack(&self, peer: usize, ballot: Ballot, fx: &mut Effects<V>) {
        self.view.send(peer, Message::Nack { ballot, promised: self.promised() }, fx);
    }

    pub(crate) fn on_fetch_accepted(
        &mut self,
        peer: usize,
        ballot: Ballot,
        slot: Slot,
        fx: &mut Effects<V>,
    ) {
        if ballot < self.promised() {
            return self.nack(peer, ballot, fx);
        }
        if slot <= self.chosen() {
            // The slot has been chosen since the promise, so send it as a chosen value.
            return self.on_fetch(self.view.id_of(peer), slot, slot, fx);
        }
        if let Some((accepted, value)) = self.acceptor.accepted_value(slot) {
            let message = Message::AcceptedValue { ballot, slot, accepted, value };
            self.view.send(peer, message, fx);
        }
    }

    pub(crate) fn on_fetch(&self, to: NodeId, first: Slot, last: Slot, fx: &mut Effects<V>) {
        if first == Slot::NONE || first > last || first > self.chosen() {
            return;
        }
        let bound = Slot(first.0.saturating_add(self.view.config().fetch_answer_slots_max - 1));
        let last = last.min(self.chosen()).min(bound);
        fx.push(Effect::SendChosen { to, first, last });
    }

    pub(crate) fn read(&mut self, id: ReadId, by_lease: bool, fx: &mut Effects<V>) {
        if !self.read_index.add_own(id, by_lease, &self.view) {
            self.counters.reads_refused += 1;
            fx.push(Effect::ReadFailed { first: id, last: id });
        }
    }

    /// Replies to a heartbeat if a reply is wanted, and grants the requested lease if allowed.
    pub(crate) fn answer_heartbeat(
        &mut self,
        peer: usize,
        ballot: Ballot,
        (sequence, lease_ms): (u64, u32),
        fx: &mut Effects<V>,
    ) {
        let (now, chosen) = (self.view.now(), self.chosen());
        let asked = Release { ballot, sequence };
        let granted = self.lease_grantor.grant(ballot.node, asked, lease_ms, &self.view);
        self.report_truncation(peer, sequence, fx);
        let flags = (self.is_retiring, self.lease_grantor.is_bound_by_restart(now));
        let fitness = own_disk::fitness(self.acceptor.persists(), &self.view, flags);
        let priority = self.view.config().priority;
        let reply =
            Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness };
        self.view.send(peer, reply, fx);
    }

    // ---- truncation of the local log; see `truncation` ----

    /// Reports any unrepaired local truncation to the peer. `sequence` identifies the heartbeat
    /// reply that follows, or is 0.
    pub(crate) fn report_truncation(&self, peer: usize, sequence: u64, fx: &mut Effects<V>) {
        let id = self.own_truncation.as_ref().map(OwnTruncation::id);
        if let Some(id) = id.or(self.relearning.map(|relearning| relearning.id)) {
            let (ballot, votes) = (self.promised(), self.has_vote());
            self.view.send(peer, Message::Truncation { ballot, sequence, id, votes }, fx);
        }
    }

    /// The next slot, if startup could not replay it.
    pub(crate) fn unreplayed_slot(&self) -> Option<Slot> {
        let next = self.chosen().next();
        self.relearning.is_some_and(|of| next <= of.slots.through).then_some(next)
    }

    /// Asks every peer for the next unreplayed slot, whether or not it knows that to be chosen.
    pub(crate) fn ask_for_unreplayed(&self, fx: &mut Effects<V>) {
        let Some(slot) = self.unreplayed_slot() else { return };
        let ballot = self.campaign_ballot();
        for peer in self.view.peer_indices() {
            self.view.send(peer, Message::FetchAccepted { ballot, slot }, fx);
        }
    }

    pub(crate) fn on_truncation_bound(
        &mut self,
        peer: usize,
        ballot: Ballot,
        id: u64,
        through: Slot,
        fx: &mut Effects<V>,
    ) {
        if ballot < self.promised() {
            return self.nack(peer, ballot, fx);
        }
        if let Some(truncation) = &mut self.own_truncation {
            truncation.set_bound(id, through);
        }
        self.remove_repaired_truncation(fx);
    }

    /// Ends the relearning, and requests removal of the truncation record, once the log is
    /// repaired. Must be called whenever slots are chosen or become durable.
    pub(crate) fn remove_repaired_truncation(&mut self, fx: &mut Effects<V>) {
        let (chosen, persists) = (self.acceptor.chosen(), self.acceptor.persists());
        self.relearning.take_if(|Relearning { slots, .. }| {
            chosen >= slots.through && !persists.has_entry_through(slots.through)
        });
        if let Some(truncation) = &mut self.own_truncation
            && truncation.take_repaired(chosen, |bound| persists.has_entry_through(bound))
        {
            fx.push(Effect::RemoveTruncationRecord);
        }
    }

    /// Called once the truncation record has been durably removed.
    pub(crate) fn truncation_record_removed(&mut self) {
        let truncation = self.own_truncation.take();
        assert!(
            truncation.is_some_and(|truncation| truncation.is_repaired()),
            "only what is repaired is forgotten"
        );
        self.schedule_election();
    }
}
