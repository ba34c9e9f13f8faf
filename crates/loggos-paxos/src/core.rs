//! The core: it passes each input to the parts that it concerns, and changes the role.
//!
//! The node calls [`Core::step`]. A core consists of a [`Replica`], the state that it keeps in
//! every role, and of a [`RoleState`], which may hold a [`Candidacy`] or a [`Leadership`].
//! `core/phase1.rs` decides who leads (elections, promises, epochs), and `core/phase2.rs` what is
//! chosen (votes, acceptances, catching up). The rules are in types of their own (`acceptor`,
//! `election`, `recovery`, `replication`, `lease`, `read_index`, …), none of which changes another.
//!
//! Guarantee: every message that promises or accepts something is sent only once that is durable.

mod phase1;
mod phase2;
mod report;
mod room;
#[cfg(test)]
mod tests;

use std::hash::{Hash, Hasher};

use crate::Value;
use crate::durability::acceptor::{Durable, check_recovered};
use crate::durability::own_disk;
use crate::durability::truncation::OwnTruncation;
use crate::interface::config::{Config, ConfigError};
use crate::interface::counters::CoreCounters;
use crate::interface::effect::{Effect, Effects, Input, PersistId, Recovered, Role, Truncation};
use crate::interface::message::{AcceptedSlot, Message, Release};
use crate::interface::status::CoreStatus;
use crate::phase1::election::ROUND_MAX;
use crate::phase1::promises::PromiseReport;
use crate::phase1::transfer::TransferStage;
use crate::reads::lease::Granted;
use crate::roles::candidacy::Candidacy;
use crate::roles::leadership::Leadership;
use crate::roles::replica::Replica;
use crate::roles::role_state::RoleState;
use loggos_base::{Ballot, Instant, NodeId, Slot};

/// One replica's Multi-Paxos state machine. See the crate documentation for its guarantees.
#[derive(Clone)]
pub struct Core<V: Value> {
    role: RoleState<V>,
    replica: Replica<V>,
    /// The role last reported to the caller.
    reported_role: Role,
}

impl<V: Value> Core<V> {
    /// Creates a replica from the state recovered from its disk.
    ///
    /// # Errors
    /// When the configuration cannot work or `recovered` contradicts itself.
    pub fn new(
        config: Config,
        recovered: Recovered<V>,
        now: Instant,
        seed: u64,
    ) -> Result<Core<V>, ConfigError> {
        config.validate()?;
        check_recovered(&recovered)?;
        Ok(Core {
            role: RoleState::Following,
            replica: Replica::new(config, recovered, now, seed),
            reported_role: Role::Follower { leader: None },
        })
    }

    /// Handles one input and appends what the caller must do, in order, to `effects`.
    ///
    /// # Panics
    /// When the caller violates the contract (a proposal that was not permitted, a completion of an
    /// unknown write), or when an invariant of the protocol is found broken: the process must stop
    /// before it harms data.
    pub fn step(&mut self, now: Instant, input: Input<V>, effects: &mut Effects<V>) {
        self.replica.view.advance_clock(now);
        let (promised, chosen, epoch) = (self.promised(), self.chosen(), self.epoch());
        match input {
            Input::Message { from, message } => self.receive(from, message, effects),
            Input::Propose(value) => self.propose(value, effects),
            Input::Read { id, lease } => self.replica.read(id, lease, effects),
            Input::Persisted(id) => self.persisted(id, effects),
            Input::Reread { slot, ballot, value } => self.relearn(slot, ballot, value, effects),
            Input::TruncationRecordRemoved => self.replica.truncation_record_removed(),
            Input::TransferTo(to) => match &mut self.role {
                RoleState::Leading(leading) => leading.transfer_to(to, &mut self.replica, effects),
                _ => effects.push(Effect::TransferEnded { to, taken_over: false }),
            },
            Input::PermitCampaign { soon } => self.replica.permit_campaign(soon),
            Input::SnapshotInstalled { through, membership } => {
                self.snapshot_installed(through, membership, effects)
            }
            Input::NewerMembers { epoch, members } => self.newer_members(epoch, members, effects),
            Input::PeerConnected(id) => self.role.peer_connected(id, &mut self.replica, effects),
            Input::PeerDisconnected(id) => {
                self.role.peer_disconnected(id, &mut self.replica, effects)
            }
            Input::PeerLost(id) => self.peer_lost(id, effects),
            Input::Tick => self.tick(effects),
            Input::EndOfTurn => self.role.end_turn(&mut self.replica, effects),
        }
        if self.epoch() > epoch {
            self.begin_epoch(effects);
        }
        assert!(self.promised() >= promised, "a promise never goes down");
        assert!(self.chosen() >= chosen, "the chosen watermark never goes down");
        let durable = self.replica.acceptor.promised_durable();
        assert!(self.promised() >= durable, "the disk is never ahead of memory");
        assert_eq!(self.role(), self.reported_role, "every change of role is reported");
    }

    // ---- inputs ----

    fn receive(&mut self, from: NodeId, message: Message<V>, fx: &mut Effects<V>) {
        let Some(peer) = self.replica.view.peer_index(from) else { return };
        self.replica.view.note_contact(peer);
        match message {
            Message::PreVote { ballot, chosen } if is_valid_ballot_from(ballot, from) => {
                self.role.on_pre_vote(peer, ballot, chosen, &mut self.replica, fx)
            }
            Message::Prepare { ballot, chosen, release } if is_valid_ballot_from(ballot, from) => {
                self.on_prepare(peer, ballot, chosen, release, fx)
            }
            Message::TimeoutNow { release, chosen, slow }
                if is_valid_ballot_from(release.ballot, from) =>
            {
                self.on_timeout_now(peer, release, (chosen, slow), fx)
            }
            Message::Accept { ballot, slot, chosen, value }
                if is_valid_ballot_from(ballot, from) =>
            {
                self.on_accept(peer, ballot, slot, value, fx);
                self.on_advertised_chosen(peer, ballot, chosen, fx);
            }
            Message::Heartbeat { ballot, chosen, sequence, lease_ms }
                if is_valid_ballot_from(ballot, from) =>
            {
                self.on_heartbeat(peer, ballot, chosen, (sequence, lease_ms), fx);
            }
            Message::FetchAccepted { ballot, slot } if is_valid_ballot_from(ballot, from) => {
                self.replica.on_fetch_accepted(peer, ballot, slot, fx)
            }
            Message::TruncationBound { ballot, id, through }
                if is_valid_ballot_from(ballot, from) =>
            {
                self.replica.on_truncation_bound(peer, ballot, id, through, fx)
            }
            Message::PreVoteReply { ballot, granted, promised, chosen } => {
                self.on_pre_vote_reply(peer, ballot, granted, (promised, chosen), fx)
            }
            Message::Promise { ballot, chosen, accepted, truncated } => {
                let report = PromiseReport { chosen, accepted, has_truncated: truncated };
                self.replica.view.note_chosen(peer, chosen);
                self.as_candidate(fx, |candidacy, replica, fx| {
                    candidacy.on_promise(peer, ballot, &report, replica, fx)
                });
            }
            Message::Nack { ballot, promised } => self.on_nack(ballot, promised, fx),
            Message::Accepted { ballot, slot } => self.on_accepted(peer, ballot, slot, fx),
            Message::AcceptRejected { ballot, slot } => {
                self.role.on_accept_rejected(peer, ballot, slot, &mut self.replica)
            }
            Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness } => {
                self.replica.view.note_fitness(peer, priority, fitness);
                self.role.on_heartbeat_reply(
                    peer,
                    ballot,
                    chosen,
                    (sequence, granted),
                    &mut self.replica,
                    fx,
                )
            }
            Message::ReadIndex { id, lease } => {
                // Only a leader answers. Otherwise the sender retries, or learns of the real
                // leader.
                if let RoleState::Leading(leading) = &mut self.role {
                    leading.on_read_index(peer, id, lease, &mut self.replica, fx);
                }
            }
            Message::ReadIndexReply { id, index } => {
                self.replica.read_index.note_index(id, index);
                self.replica.read_index.release(self.replica.acceptor.chosen(), fx);
            }
            Message::Fetch { first, last } => self.replica.on_fetch(from, first, last, fx),
            Message::Learn { slot, ballot, value } => self.on_learn(peer, slot, ballot, value, fx),
            Message::AcceptedValue { slot, value, .. }
                if let Some(relearning) = self.replica.relearning
                    && let Some(ballot) = relearning.recognize(slot, value.checksum()) =>
            {
                self.relearn(slot, ballot, value, fx)
            }
            Message::AcceptedValue { ballot, slot, accepted, value } => {
                let accepted = (accepted, value);
                self.as_candidate(fx, |candidacy, replica, fx| {
                    candidacy.on_accepted_value(peer, (ballot, slot), accepted, replica, fx)
                });
            }
            Message::Truncation { ballot, sequence, id, votes } => {
                self.role.on_truncation(peer, ballot, (sequence, id, votes), &mut self.replica, fx)
            }
            Message::SlotsTrimmed { through } => {
                self.role.on_slots_trimmed(peer, through, &mut self.replica, fx)
            }
            // The node handles these messages, not the core.
            Message::Snapshot(_) | Message::StateHash { .. } => {}
            // Ignore a ballot that is out of range or not the sender's own. It indicates corruption
            // or an incompatible build.
            Message::PreVote { .. }
            | Message::Prepare { .. }
            | Message::Accept { .. }
            | Message::Heartbeat { .. }
            | Message::TimeoutNow { .. }
            | Message::TruncationBound { .. }
            | Message::FetchAccepted { .. } => {}
        }
    }

    fn persisted(&mut self, id: PersistId, fx: &mut Effects<V>) {
        match self.replica.acceptor.persisted(id, self.replica.view.now()) {
            Durable::Promise(ballot) => {
                self.as_candidate(fx, |candidacy, replica, fx| {
                    candidacy.own_promise_durable(ballot, replica, fx)
                });
                self.replica.acceptor.send_withheld_replies(fx);
            }
            Durable::Entry(slot, ballot) => {
                self.own_entry_durable(slot, ballot, fx);
                self.replica.acceptor.send_withheld_reply(slot, fx);
            }
            Durable::Outdated => {}
        }
        self.replica.remove_repaired_truncation(fx);
        self.role.fetch_missing(None, &mut self.replica, fx);
    }

    fn peer_lost(&mut self, id: NodeId, fx: &mut Effects<V>) {
        let Some(peer) = self.replica.view.peer_index(id) else { return };
        self.leader_lost(id, fx);
        self.role.repeat_fetch(peer, &mut self.replica, fx);
    }

    fn tick(&mut self, fx: &mut Effects<V>) {
        self.election_tick(fx);
        self.as_candidate(fx, Candidacy::recovery_tick);
        if let RoleState::Leading(leading) = &mut self.role
            && leading.tick(&mut self.replica, fx)
        {
            self.give_up(fx);
        }
        let Replica { catch_up, read_index, acceptor, view, counters, .. } = &mut self.replica;
        catch_up.tick(acceptor, view, counters, fx);
        read_index.tick(view, counters, fx);
    }

    /// Whether [`Input::EndOfTurn`] could have an effect.
    pub fn needs_end_of_turn(&self) -> bool {
        self.role.leading().is_some() || !self.replica.read_index.is_empty()
    }

    // ---- reads ----

    /// The read index for a read at level `lease`, if this replica can serve it without its peers.
    /// That requires it to lead, to hold the lease at `now`, and to know every slot chosen by
    /// earlier leaders. `now` must be sampled after the read arrived. On `None`, the read needs a
    /// round ([`super::Input::Read`]), which also obtains a lease for later reads.
    pub fn lease_index(&mut self, now: Instant) -> Option<Slot> {
        self.replica.view.advance_clock(now);
        let RoleState::Leading(leading) = &mut self.role else { return None };
        leading.lease_index(&self.replica)
    }

    /// Whether another [`Input::Read`] can be queued. If not, the read would fail immediately.
    pub fn has_room_for_read(&self, by_lease: bool) -> bool {
        self.replica.read_index.has_room(by_lease, &self.replica.view)
    }

    /// When the leader lease expires, if one is held.
    pub fn lease_until(&self) -> Option<Instant> {
        self.role.leading()?.lease.held_until(self.replica.view.now())
    }

    /// The unexpired lease that this replica has granted, if any.
    pub fn granted(&self) -> Option<Granted> {
        self.replica.lease_grantor.granted(self.replica.view.now())
    }

    // ---- transfers: the leader; see `transfer` ----

    /// Whether a stopping replica should wait for a transfer: it leads or may be about to, and
    /// another member may still take over.
    pub fn can_transfer(&self) -> bool {
        match &self.role {
            RoleState::Following | RoleState::Campaigning(Candidacy::PreVoting(_)) => false,
            RoleState::Campaigning(_) => true,
            RoleState::Leading(leading) => leading.can_transfer(&self.replica),
        }
    }

    // ---- transfers: the target ----

    /// Handles the leader's request to take over the leadership, by campaigning at once.
    fn on_timeout_now(
        &mut self,
        peer: usize,
        release: Release,
        (chosen, slow): (Slot, bool),
        fx: &mut Effects<V>,
    ) {
        let (ballot, now) = (release.ballot, self.replica.view.now());
        if ballot < self.promised() {
            return self.replica.nack(peer, ballot, fx);
        }
        // Decline if this replica may have granted a lease that `release` does not cover. The
        // leader then resumes after a timeout.
        let is_bound = self.replica.lease_grantor.is_bound_against(None, release, now);
        let is_unfit =
            self.replica.is_disk_stalled() || !self.config().may_campaign || !self.has_vote();
        if ballot > self.promised() || is_bound || is_unfit {
            self.replica.counters.transfers_declined += 1;
            return;
        }
        self.on_advertised_chosen(peer, ballot, chosen, fx);
        if !self.replica.view.may_lead(self.replica.view.own()) {
            return;
        }
        let counters = &mut self.replica.counters;
        self.replica.transfer_backoff.note_given_away(peer, slow, &self.replica.view, counters);
        self.replica.lease_grantor.note_release(release, now);
        self.follow(None, fx);
        self.start_prepare(release, fx);
    }

    // ---- the local disk, and shutdown ----

    /// Records whether the log is out of space for values. See `transfer_policy` for the
    /// consequences.
    pub fn set_disk_full(&mut self, now: Instant, is_full: bool) {
        self.replica.view.advance_clock(now);
        self.replica.acceptor.set_disk_full(self.replica.view.now(), is_full);
    }

    /// Notes whether a full disk has completed nothing for `disk_stall_timeout`. The core cannot
    /// detect this itself, because it assumes that its pending values are waiting for space.
    pub fn set_disk_hung(&mut self, is_hung: bool) {
        self.replica.is_disk_hung = is_hung;
    }

    /// Notes, before the first step, whether retained records are missing from the log. A
    /// survivor of `loggos recover` then completes the uploads to the tier that it has accepted.
    pub fn set_lacks_records(&mut self, lacks_records: bool) {
        self.replica.lacks_records = lacks_records;
    }

    /// When a batch opened at `open_since` may be proposed without waiting for a slow local disk.
    /// `None` unless this replica leads and all of its proposals are chosen.
    pub fn overtakes_own_disk_at(&self, open_since: Instant) -> Option<Instant> {
        let RoleState::Leading(leading) = &self.role else { return None };
        let latency = leading.replication.commit_latency();
        (self.chosen() >= leading.replication.last())
            .then(|| own_disk::overtake_at(open_since, latency, self.replica.acceptor.persists()))
    }

    /// Prepares for shutdown. From now on the replica transfers any leadership that it holds or
    /// gains, and starts no campaign of its own.
    pub fn retire(&mut self) {
        self.replica.is_retiring = true;
    }

    // ---- accessors ----

    /// When the core wants an [`Input::Tick`], if ever.
    pub fn next_deadline(&self) -> Option<Instant> {
        let campaign_at = self.replica.election.campaign_at();
        let role = match &self.role {
            RoleState::Following if !self.replica.view.config().may_campaign => None,
            RoleState::Following => Some(campaign_at),
            RoleState::Campaigning(candidacy) => Some(candidacy.deadline(campaign_at)),
            RoleState::Leading(leading) => Some(leading.deadline()),
        };
        let reads = Some(&self.replica.read_index).filter(|reads| !reads.is_empty());
        let reads = reads.and_then(|reads| reads.deadline(self.config()));
        Instant::earliest([role, self.replica.catch_up.deadline(), reads])
    }

    /// The replica's current role.
    pub fn role(&self) -> Role {
        match &self.role {
            RoleState::Following => Role::Follower { leader: self.leader() },
            RoleState::Campaigning(_) => Role::Candidate,
            RoleState::Leading(_) => Role::Leader,
        }
    }

    /// Whether this replica has a quorum of promises and is still fetching the values they report.
    pub fn is_recovering(&self) -> bool {
        matches!(self.role, RoleState::Campaigning(Candidacy::Recovering(_)))
    }

    /// The known leader, which may be this replica.
    pub fn leader(&self) -> Option<NodeId> {
        self.replica.election.leader()
    }

    /// The promised ballot, which is the replica's own while it campaigns or leads.
    pub fn promised(&self) -> Ballot {
        self.replica.promised()
    }

    /// Every slot up to here is chosen, and its [`Effect::Chosen`] has been emitted.
    pub fn chosen(&self) -> Slot {
        self.replica.chosen()
    }

    /// The greatest slot proposed, on a leader; the chosen watermark otherwise.
    fn proposed(&self) -> Slot {
        self.role.leading().map_or(self.chosen(), |leading| leading.replication.last())
    }

    /// On a leader, the slot that the next [`Input::Propose`] gets.
    pub fn next_slot(&self) -> Slot {
        self.proposed().next()
    }

    /// The leadership's ballot on a leader; otherwise the promised ballot.
    pub fn ballot(&self) -> Ballot {
        self.role.leading().map_or(self.promised(), Leadership::ballot)
    }

    /// Whether this replica may take part in phase 1. False while accepted values may be missing
    /// from its log because of damage.
    pub fn has_vote(&self) -> bool {
        self.replica.has_vote()
    }

    /// The next slot, if it is chosen but startup could not replay it. If its entry is intact, the
    /// caller should pass it in an [`Input::Reread`].
    pub fn unreplayed_slot(&self) -> Option<Slot> {
        self.replica.unreplayed_slot()
    }

    /// Why startup truncated the local log, if the removed entries have not been repaired yet.
    pub fn truncation(&self) -> Option<Truncation> {
        self.replica.own_truncation.as_ref().map(OwnTruncation::kind)
    }

    /// The stage of the leadership transfer in progress, if any.
    pub fn transfer_stage(&self) -> Option<TransferStage> {
        self.role.leading()?.transfer.stage()
    }

    /// The member that is to lead next, if a transfer is in progress.
    pub fn transfer_target(&self) -> Option<NodeId> {
        self.role.leading()?.transfer.target().map(|target| self.replica.view.id_of(target))
    }

    /// Whether the caller has reported an open connection to this member.
    pub fn is_connected(&self, id: NodeId) -> bool {
        self.replica
            .view
            .peer_index(id)
            .is_some_and(|peer| self.replica.view.peer(peer).is_connected())
    }

    /// The peer to ask for a snapshot, if the peers have already trimmed the next slot from their
    /// logs.
    pub fn snapshot_source(&self) -> Option<NodeId> {
        let leads = matches!(self.role, RoleState::Leading(_));
        self.replica.snapshot_source().filter(|_| !leads)
    }

    /// The slots accepted above the chosen watermark, in order.
    pub fn accepted(&self) -> Vec<AcceptedSlot> {
        self.replica.acceptor.report()
    }

    /// The value accepted for a slot above the chosen watermark.
    pub fn accepted_value(&self, slot: Slot) -> Option<V> {
        self.replica.acceptor.accepted_value(slot).map(|(_, value)| value)
    }

    /// The diagnostic counters, accumulated since startup.
    pub fn counters(&self) -> &CoreCounters {
        &self.replica.counters
    }

    /// The id of this replica, as configured.
    pub fn id(&self) -> NodeId {
        self.config().id
    }

    /// The status of this replica, and its view of its peers.
    pub fn status(&self) -> CoreStatus {
        report::status(self)
    }

    /// Hashes the state that determines the core's behaviour; see `fingerprint`.
    pub fn hash_state<H: Hasher>(&self, hasher: &mut H)
    where
        V: Hash,
    {
        report::hash(self, hasher);
    }

    /// The replica's current configuration.
    pub fn config(&self) -> &Config {
        self.replica.view.config()
    }
}

/// Whether `ballot` belongs to `from`, and has a round in the valid range.
fn is_valid_ballot_from(ballot: Ballot, from: NodeId) -> bool {
    ballot.node == from && ballot.round >= 1 && ballot.round <= ROUND_MAX
}
