//! The replica: it hands each input to the parts that it concerns, and answers questions about
//! them.
//!
//! `node/` calls [`Core::step`]. `core/phase1.rs` decides who leads (elections, promises, the
//! values of earlier ballots); `core/phase2.rs` what is chosen (proposals, acceptances, heartbeats,
//! catching up). Here is what stands beside: reads, transfers, damaged logs. The rules are in types
//! of their own (`acceptor`, `election`, `recovery`, `replication`, `lease`, `read_index`, …), none
//! of which changes another.
//!
//! Guarantee: every message that promises or accepts something leaves once that is durable.

mod phase1;
mod phase2;
mod report;
#[cfg(test)]
mod tests;

use std::hash::{Hash, Hasher};
use std::time::Duration;

use super::Value;
use super::acceptor::{Acceptor, Durable, check_recovered};
use super::catch_up::CatchUp;
use super::config::{Config, ConfigError};
use super::counters::CoreCounters;
use super::effect::{Effect, Effects, Input, PersistId, ReadId, Recovered, Role, Truncation};
use super::election::{Election, PreVoteRound, ROUND_MAX};
use super::group_view::GroupView;
use super::lease::{Granted, LeaseGrantor, LeaseHolder};
use super::message::{AcceptedSlot, Message, Release};
use super::own_disk;
use super::promises::{PrepareRound, PromiseReport};
use super::read_index::ReadIndex;
use super::recovery::Recovery;
use super::replication::Replication;
use super::status::CoreStatus;
use super::transfer::{Transfer, TransferBackoff, TransferStage};
use super::transfer_policy::TransferPolicy;
use super::truncation::{OwnTruncation, PeerTruncation};
use loggos_base::rng::Rng;
use loggos_base::{Ballot, Instant, NodeId, Slot};

/// What the replica does at the moment.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "one for each replica")]
enum RoleState<V> {
    /// Accepts what others propose.
    Following,
    /// Asks whether a campaign would succeed.
    PreVoting(PreVoteRound),
    /// Phase 1: collects promises.
    Preparing(PrepareRound<V>),
    /// A quorum has promised; collects the values of earlier ballots.
    Recovering(Recovery<V>),
    /// Phase 2: proposes values.
    Leading(Leadership<V>),
}

#[derive(Clone)]
struct Leadership<V> {
    replication: Replication<V>,
    heartbeat_at: Instant,
    /// The greatest slot of an earlier ballot that was proposed again: nothing chosen by leaders
    /// before this one lies above.
    recovered_through: Slot,
    /// Its last proposal ends the epoch; see `membership`.
    is_ending: bool,
    /// By member index: the last heartbeat answered.
    answered: Vec<u64>,
    lease: LeaseHolder,
    transfer: Transfer,
    /// Since when the own disk is far slower than the accept quorum's.
    slow_since: Option<Instant>,
}

/// One replica's Multi-Paxos state machine. See the module `paxos` for what it guarantees.
#[derive(Clone)]
pub struct Core<V: Value> {
    view: GroupView,
    rng: Rng,
    acceptor: Acceptor<V>,
    election: Election,
    role: RoleState<V>,
    catch_up: CatchUp,
    /// The last heartbeat's sequence.
    heartbeat_sequence: u64,
    lease_grantor: LeaseGrantor,
    read_index: ReadIndex,
    transfer_backoff: TransferBackoff,
    /// It is about to stop; see `transfer_policy`.
    is_retiring: bool,
    /// Its disk is full, and completes nothing.
    is_disk_hung: bool,
    /// What was truncated at the end of its log and is not repaired yet.
    own_truncation: Option<OwnTruncation>,
    /// The role that the caller has been told.
    reported_role: Role,
    counters: CoreCounters,
}

impl<V: Value> Core<V> {
    /// A replica that starts with what its disk holds.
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
        let Recovered { promised, chosen, accepted, truncation } = recovered;
        let mut rng = Rng::new(seed ^ (u64::from(config.id.0) << 48));
        // A cluster of one waits for nobody.
        let is_alone = config.members.len() == 1;
        let lease = if is_alone { Duration::ZERO } else { config.lease };
        let view = GroupView::new(config, now);
        let read_index = ReadIndex::new(rng.next_u64());
        let own_truncation =
            truncation.map(|truncation| OwnTruncation::new(truncation, rng.next_u64()));
        let mut core = Core {
            acceptor: Acceptor::new(promised, chosen, accepted),
            election: Election::new(promised, &view),
            role: RoleState::Following,
            catch_up: CatchUp::default(),
            heartbeat_sequence: 0,
            lease_grantor: LeaseGrantor::new(now, lease),
            read_index,
            transfer_backoff: TransferBackoff::new(view.member_count()),
            is_retiring: false,
            is_disk_hung: false,
            own_truncation,
            reported_role: Role::Follower { leader: None },
            counters: CoreCounters::default(),
            view,
            rng,
        };
        if !is_alone {
            core.schedule_election();
        }
        Ok(core)
    }

    /// Handles one input and appends what the caller must do, in order, to `effects`.
    ///
    /// # Panics
    /// When the caller breaks its side (a proposal that was not permitted, a completion of no
    /// write), or when an invariant of the protocol is found broken: the process must stop
    /// before it harms data.
    pub fn step(&mut self, now: Instant, input: Input<V>, effects: &mut Effects<V>) {
        self.view.advance_clock(now);
        let (promised, chosen, epoch) = (self.promised(), self.chosen(), self.epoch());
        match input {
            Input::Message { from, message } => self.receive(from, message, effects),
            Input::Propose(value) => self.propose(value, effects),
            Input::Read { id, lease } => self.read(id, lease, effects),
            Input::Persisted(id) => self.persisted(id, effects),
            Input::TruncationRecordRemoved => self.truncation_record_removed(),
            Input::TransferTo(id) => self.transfer_to(id, effects),
            Input::PermitCampaign { soon } => self.permit_campaign(soon),
            Input::SnapshotInstalled { through, membership } => {
                self.snapshot_installed(through, membership, effects)
            }
            Input::NewerMembers { epoch, members } => self.newer_members(epoch, members, effects),
            Input::PeerConnected(id) => self.peer_connected(id, effects),
            Input::PeerDisconnected(id) => self.peer_disconnected(id, effects),
            Input::PeerLost(id) => self.peer_lost(id, effects),
            Input::Tick => self.tick(effects),
            Input::EndOfTurn => {
                self.pump_reads(effects);
                self.start_due_transfer(effects);
                self.pump_transfer(effects);
                self.send_watermark(effects);
            }
        }
        if self.epoch() > epoch {
            self.begin_epoch(effects);
        }
        assert!(self.promised() >= promised, "a promise never goes down");
        assert!(self.chosen() >= chosen, "the chosen watermark never goes down");
        let durable = self.acceptor.promised_durable();
        assert!(self.promised() >= durable, "the disk is never ahead of memory");
        assert_eq!(self.role(), self.reported_role, "every change of role is reported");
    }

    // ---- inputs ----

    fn receive(&mut self, from: NodeId, message: Message<V>, fx: &mut Effects<V>) {
        let Some(peer) = self.view.peer_index(from) else { return };
        self.view.note_contact(peer);
        match message {
            Message::PreVote { ballot, chosen } if is_of(ballot, from) => {
                self.on_pre_vote(peer, ballot, chosen, fx)
            }
            Message::Prepare { ballot, chosen, release } if is_of(ballot, from) => {
                self.on_prepare(peer, ballot, chosen, release, fx)
            }
            Message::TimeoutNow { release, chosen, slow } if is_of(release.ballot, from) => {
                self.on_timeout_now(peer, release, (chosen, slow), fx)
            }
            Message::Accept { ballot, slot, chosen, value } if is_of(ballot, from) => {
                self.on_accept(peer, ballot, slot, value, fx);
                self.on_advertised_chosen(peer, ballot, chosen, fx);
            }
            Message::Heartbeat { ballot, chosen, sequence, lease_ms } if is_of(ballot, from) => {
                self.on_heartbeat(peer, ballot, chosen, (sequence, lease_ms), fx);
            }
            Message::FetchAccepted { ballot, slot } if is_of(ballot, from) => {
                self.on_fetch_accepted(peer, ballot, slot, fx)
            }
            Message::TruncationBound { ballot, id, through } if is_of(ballot, from) => {
                self.on_truncation_bound(peer, ballot, id, through, fx)
            }
            Message::PreVoteReply { ballot, granted, promised, chosen } => {
                self.on_pre_vote_reply(peer, ballot, granted, (promised, chosen), fx)
            }
            Message::Promise { ballot, chosen, accepted, truncated } => {
                let report = PromiseReport { chosen, accepted, has_truncated: truncated };
                self.on_promise(peer, ballot, report, fx)
            }
            Message::Nack { ballot, promised } => self.on_nack(ballot, promised, fx),
            Message::Accepted { ballot, slot } => self.on_accepted(peer, ballot, slot, fx),
            Message::AcceptRejected { ballot, slot } => self.on_accept_rejected(peer, ballot, slot),
            Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness } => {
                self.view.note_fitness(peer, priority, fitness);
                self.on_heartbeat_reply(peer, ballot, chosen, (sequence, granted), fx)
            }
            Message::ReadIndex { id, lease } => self.on_read_index(peer, id, lease, fx),
            Message::ReadIndexReply { id, index } => {
                self.read_index.note_index(id, index);
                self.read_index.release(self.acceptor.chosen(), fx);
            }
            Message::Fetch { first, last } => self.on_fetch(from, first, last, fx),
            Message::Learn { slot, ballot, value } => self.on_learn(peer, slot, ballot, value, fx),
            Message::AcceptedValue { ballot, slot, accepted, value } => {
                self.on_accepted_value(peer, ballot, slot, (accepted, value), fx)
            }
            Message::Truncation { ballot, sequence, id, votes } => {
                self.on_truncation(peer, ballot, (sequence, id, votes), fx)
            }
            Message::SlotsTrimmed { through } => self.on_slots_trimmed(peer, through, fx),
            // The node's own.
            Message::Snapshot(_) | Message::StateHash { .. } => {}
            // A ballot that is not the sender's own, or out of range: damage or a foreign build.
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
        match self.acceptor.persisted(id, self.view.now()) {
            Durable::Promise(ballot) => {
                self.own_promise_durable(ballot, fx);
                self.acceptor.send_withheld_replies(fx);
            }
            Durable::Entry(slot, ballot) => {
                self.own_entry_durable(slot, ballot, fx);
                self.acceptor.send_withheld_reply(slot, fx);
            }
            Durable::Outdated => {}
        }
        self.remove_repaired_truncation(fx);
        self.fetch_missing(None, fx);
    }

    fn peer_connected(&mut self, id: NodeId, fx: &mut Effects<V>) {
        let Some(peer) = self.view.peer_index(id) else { return };
        self.view.connected(peer);
        self.report_truncation(peer, 0, fx);
        self.repeat_campaign(peer, fx);
        self.restart_stream(peer, fx);
        self.repeat_fetch(peer, fx);
    }

    fn peer_disconnected(&mut self, id: NodeId, fx: &mut Effects<V>) {
        let Some(peer) = self.view.peer_index(id) else { return };
        self.view.disconnected(peer);
        self.repeat_fetch(peer, fx);
    }

    fn peer_lost(&mut self, id: NodeId, fx: &mut Effects<V>) {
        let Some(peer) = self.view.peer_index(id) else { return };
        self.leader_lost(id, fx);
        self.repeat_fetch(peer, fx);
    }

    fn tick(&mut self, fx: &mut Effects<V>) {
        self.election_tick(fx);
        self.recovery_tick(fx);
        self.leader_tick(fx);
        self.catch_up.tick(&self.acceptor, &self.view, &mut self.counters, fx);
        self.read_index.tick(&self.view, &mut self.counters, fx);
    }

    // ---- reads ----

    fn read(&mut self, id: ReadId, by_lease: bool, fx: &mut Effects<V>) {
        if !self.read_index.add_own(id, by_lease, &self.view) {
            self.counters.reads_refused += 1;
            fx.push(Effect::ReadFailed { first: id, last: id });
        }
    }

    fn on_read_index(&mut self, peer: usize, id: u64, by_lease: bool, fx: &mut Effects<V>) {
        if !matches!(self.role, RoleState::Leading(_)) {
            // The follower will hear of another leader, or ask again.
            return;
        }
        if by_lease && let Some(index) = self.lease_index(self.view.now()) {
            return self.view.send(peer, Message::ReadIndexReply { id, index }, fx);
        }
        self.read_index.add_peers(self.view.id_of(peer), id, by_lease, &self.view);
    }

    /// Starts the round, or asks the leader, for the reads that wait for one.
    fn pump_reads(&mut self, fx: &mut Effects<V>) {
        match &self.role {
            RoleState::Leading(leading) if !leading.is_ending && self.read_index.wants_round() => {
                // What earlier leaders may have chosen lies at or below what was proposed again.
                let index = self.chosen().max(leading.recovered_through);
                self.heartbeat_all(fx);
                self.read_index.start_round(self.heartbeat_sequence, index);
                self.confirm_reads(fx);
            }
            RoleState::Following => {
                let leader = self.election.leader().and_then(|id| self.view.peer_index(id));
                if let Some(leader) = leader {
                    self.read_index.ask_leader(leader, &self.view, fx);
                }
            }
            _ => {}
        }
    }

    fn confirm_reads(&mut self, fx: &mut Effects<V>) {
        let RoleState::Leading(leading) = &self.role else { return };
        self.read_index.confirm(&leading.answered, &self.view);
        self.read_index.release(self.acceptor.chosen(), fx);
    }

    /// The slot up to which a read at level `lease` that has arrived must be answered, if this
    /// replica may answer it alone: it leads, holds the lease at `now` (read after the arrival),
    /// and knows everything chosen by leaders before it. Otherwise the read needs a round
    /// ([`super::Input::Read`]), which brings a lease for those after it.
    pub fn lease_index(&mut self, now: Instant) -> Option<Slot> {
        self.view.advance_clock(now);
        let RoleState::Leading(leading) = &mut self.role else { return None };
        leading.lease.want(&self.view);
        let is_alone = self.view.has_accept_quorum(|_| false);
        let is_held = is_alone || leading.lease.is_held(self.view.now());
        let chosen = self.acceptor.chosen();
        (is_held && !leading.is_ending && chosen >= leading.recovered_through).then_some(chosen)
    }

    /// Whether another [`Input::Read`] may wait. One that may not fails.
    pub fn has_room_for_read(&self, by_lease: bool) -> bool {
        self.read_index.has_room(by_lease, &self.view)
    }

    /// Until when the lease is held, while one is.
    pub fn lease_until(&self) -> Option<Instant> {
        match &self.role {
            RoleState::Leading(leading) => leading.lease.held_until(self.view.now()),
            _ => None,
        }
    }

    /// The lease that this replica has granted, while it binds it.
    pub fn granted(&self) -> Option<Granted> {
        self.lease_grantor.granted(self.view.now())
    }

    // ---- transfers: the leader; see `transfer` ----

    fn transfer_to(&mut self, id: NodeId, fx: &mut Effects<V>) {
        let failed = Effect::TransferEnded { to: id, taken_over: false };
        let RoleState::Leading(leading) = &self.role else { return fx.push(failed) };
        if id == self.id() {
            self.end_transfer(None, fx);
            return fx.push(Effect::TransferEnded { to: id, taken_over: true });
        }
        let (peer, target) = (self.view.peer_index(id), leading.transfer.target());
        if peer.is_some() && peer == target {
            return;
        }
        let is_free = target.is_none();
        let connected = peer.filter(|peer| self.view.peer(*peer).is_connected());
        if let Some(peer) = connected.filter(|peer| is_free && self.view.may_lead(*peer)) {
            return self.start_transfer(peer);
        }
        self.counters.transfers_busy += u64::from(!is_free);
        self.counters.transfers_disconnected += u64::from(is_free);
        fx.push(failed);
    }

    fn transfer_policy<'a>(&'a self, leading: &'a Leadership<V>) -> TransferPolicy<'a, V> {
        TransferPolicy {
            view: &self.view,
            persists: self.acceptor.persists(),
            replication: &leading.replication,
            backoff: &self.transfer_backoff,
            backoff_since: leading.transfer.backoff_since(),
            answered: &leading.answered,
            slow_since: leading.slow_since,
            is_retiring: self.is_retiring,
        }
    }

    /// Whether a replica that is about to stop holds a leadership, or is about to get one, and
    /// another member may yet get that.
    pub fn can_transfer(&self) -> bool {
        match &self.role {
            RoleState::Following | RoleState::PreVoting(_) => false,
            RoleState::Preparing(_) | RoleState::Recovering(_) => true,
            RoleState::Leading(leading) => {
                leading.transfer.target().is_some()
                    || self.transfer_policy(leading).may_find_successor()
            }
        }
    }

    fn start_transfer(&mut self, peer: usize) {
        if let RoleState::Leading(leading) = &mut self.role {
            leading.transfer.start(peer, &self.view);
            self.counters.transfers += 1;
        }
    }

    /// Ends a transfer that is in progress: `by` leads now, or is about to.
    fn end_transfer(&mut self, by: Option<NodeId>, fx: &mut Effects<V>) {
        let RoleState::Leading(leading) = &mut self.role else { return };
        if let Some(target) = leading.transfer.end(self.view.now()) {
            let to = self.view.id_of(target);
            fx.push(Effect::TransferEnded { to, taken_over: by == Some(to) });
        }
    }

    /// Looks at the own disk and at the priorities, once per heartbeat.
    fn transfer_tick(&mut self, fx: &mut Effects<V>) {
        let RoleState::Leading(leading) = &self.role else { return };
        let policy = self.transfer_policy(leading);
        let is_slow = policy.is_own_disk_slow();
        let (target, stage) = (leading.transfer.target(), leading.transfer.stage());
        let preferred = if target.is_none() { policy.preferred() } else { None };
        let RoleState::Leading(leading) = &mut self.role else { return };
        leading.slow_since = is_slow.then(|| leading.slow_since.unwrap_or(self.view.now()));
        if let Some(target) = target.filter(|_| leading.transfer.is_overdue(self.view.now())) {
            // Appends have waited for it in vain, unless it never came near.
            if stage != Some(TransferStage::CatchingUp) {
                self.transfer_backoff.note_failed(target, &self.view, &mut self.counters);
            }
            self.end_transfer(None, fx);
        } else if let Some(peer) = preferred {
            self.start_transfer(peer);
        }
    }

    /// Starts the transfer that is due because this replica retires, or its disk is full or slow.
    fn start_due_transfer(&mut self, fx: &mut Effects<V>) {
        let RoleState::Leading(leading) = &self.role else { return };
        let is_full = self.acceptor.persists().disk_full_since().is_some();
        if !self.is_retiring && !is_full && leading.slow_since.is_none() {
            return;
        }
        let policy = self.transfer_policy(leading);
        let Some(peer) = policy.successor() else { return };
        let Some(target) = leading.transfer.target() else {
            self.counters.transferred_disk_full += u64::from(!self.is_retiring && is_full);
            self.counters.transferred_disk_slow += u64::from(!self.is_retiring && !is_full);
            return self.start_transfer(peer);
        };
        // A replica that stops cannot wait for a target when somebody else is ready first.
        let is_catching_up = leading.transfer.stage() == Some(TransferStage::CatchingUp);
        if self.is_retiring && is_catching_up && target != peer && policy.is_ready(peer) {
            self.end_transfer(None, fx);
            self.start_transfer(peer);
        }
    }

    /// Goes from stage to stage as far as it can.
    fn pump_transfer(&mut self, fx: &mut Effects<V>) {
        let RoleState::Leading(leading) = &self.role else { return };
        let Some(target) = leading.transfer.target() else { return };
        let (policy, chosen) = (self.transfer_policy(leading), self.chosen());
        let stage = match leading.transfer.stage() {
            Some(TransferStage::CatchingUp) if !policy.is_ready(target) => return,
            Some(TransferStage::TimeoutNowSent) | None => return,
            _ if policy.holds_all(target, chosen) => TransferStage::TimeoutNowSent,
            Some(TransferStage::Draining) => return,
            Some(TransferStage::CatchingUp) => TransferStage::Draining,
        };
        let RoleState::Leading(leading) = &mut self.role else { return };
        leading.transfer.enter(stage, &self.view);
        if stage == TransferStage::TimeoutNowSent {
            leading.lease.release();
            let ballot = leading.replication.ballot();
            let release = Release { ballot, sequence: self.heartbeat_sequence };
            let slow = leading.slow_since.is_some();
            self.view.send(target, Message::TimeoutNow { release, chosen, slow }, fx);
        }
    }

    // ---- transfers: the target ----

    /// The leader transfers its leadership to this replica: campaign at once.
    fn on_timeout_now(
        &mut self,
        peer: usize,
        release: Release,
        (chosen, slow): (Slot, bool),
        fx: &mut Effects<V>,
    ) {
        let (ballot, now) = (release.ballot, self.view.now());
        if ballot < self.promised() {
            return self.nack(peer, ballot, fx);
        }
        // A later grant, or what it may have granted before a restart, still binds it: this came
        // too late or too early, and the leader will go on.
        let is_bound = self.lease_grantor.is_bound_against(None, release, now);
        let is_unfit = self.is_disk_stalled() || !self.config().may_campaign || !self.has_vote();
        if ballot > self.promised() || is_bound || is_unfit {
            self.counters.transfers_declined += 1;
            return;
        }
        self.on_advertised_chosen(peer, ballot, chosen, fx);
        if !self.view.may_lead(self.view.own()) {
            return;
        }
        let counters = &mut self.counters;
        self.transfer_backoff.note_given_away(peer, slow, &self.view, counters);
        self.lease_grantor.end(now);
        self.follow(None, fx);
        self.start_prepare(self.campaign_ballot(), release, fx);
        self.report_role(fx);
    }

    // ---- what was truncated from a log; see `truncation` ----

    /// Tells the peer what was truncated here, if anything was. `sequence`: of the heartbeat whose
    /// answer follows, or 0.
    fn report_truncation(&self, peer: usize, sequence: u64, fx: &mut Effects<V>) {
        if let Some(truncation) = &self.own_truncation {
            self.view.send(peer, truncation.message(self.promised(), sequence), fx);
        }
    }

    fn on_truncation(
        &mut self,
        peer: usize,
        promised: Ballot,
        report: (u64, u64, bool),
        fx: &mut Effects<V>,
    ) {
        let mut truncation = PeerTruncation::new(report, self.view.truncation_mut(peer).take());
        // A leader has finished phase 1: it has proposed all that was reported in the very step in
        // which it began to lead.
        if let RoleState::Leading(leading) = &self.role
            && !leading.is_ending
            && promised <= leading.replication.ballot()
        {
            let (ballot, (_, id, _)) = (leading.replication.ballot(), report);
            let through = truncation.bound_at(ballot, leading.replication.last());
            self.view.send(peer, Message::TruncationBound { ballot, id, through }, fx);
        }
        *self.view.truncation_mut(peer) = Some(truncation);
    }

    fn on_truncation_bound(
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

    /// Has the record removed once everything is repaired. To be called when slots have been chosen
    /// or become durable.
    fn remove_repaired_truncation(&mut self, fx: &mut Effects<V>) {
        let (chosen, persists) = (self.acceptor.chosen(), self.acceptor.persists());
        if let Some(truncation) = &mut self.own_truncation
            && truncation.take_repaired(chosen, |bound| persists.has_entry_through(bound))
        {
            fx.push(Effect::RemoveTruncationRecord);
        }
    }

    /// The record is gone, durably.
    fn truncation_record_removed(&mut self) {
        let truncation = self.own_truncation.take();
        assert!(
            truncation.is_some_and(|truncation| truncation.is_repaired()),
            "only what is repaired is forgotten"
        );
        self.schedule_election();
    }

    // ---- the own disk, and stopping ----

    /// Notes whether the log has no space for a value of any size; what follows: `transfer_policy`.
    pub fn set_disk_full(&mut self, now: Instant, is_full: bool) {
        self.view.advance_clock(now);
        self.acceptor.set_disk_full(self.view.now(), is_full);
    }

    /// Notes whether a full disk has completed nothing for `disk_stall_timeout`. The core cannot
    /// tell: it takes its pending values for waiting for space.
    pub fn set_disk_hung(&mut self, is_hung: bool) {
        self.is_disk_hung = is_hung;
    }

    /// Whether the disk does not complete writes that have space, or anything at all.
    fn is_disk_stalled(&self) -> bool {
        let timeout = self.view.config().disk_stall_timeout;
        self.is_disk_hung || self.acceptor.persists().is_stalled(self.view.now(), timeout)
    }

    /// When a value that has been open since then may be proposed although the own log is busy: the
    /// accept quorum waits for it, and the own disk is far behind (see `own_disk`). `None` while
    /// the quorum is at work.
    pub fn overtakes_own_disk_at(&self, open_since: Instant) -> Option<Instant> {
        let RoleState::Leading(leading) = &self.role else { return None };
        let latency = leading.replication.commit_latency();
        (self.chosen() >= leading.replication.last())
            .then(|| own_disk::overtake_at(open_since, latency, self.acceptor.persists()))
    }

    /// This replica is about to stop: it transfers its leadership, now and whenever it should get
    /// one, and does not campaign by itself any more.
    pub fn retire(&mut self) {
        self.is_retiring = true;
    }

    // ---- questions ----

    /// When the core wants an [`Input::Tick`], if ever.
    pub fn next_deadline(&self) -> Option<Instant> {
        let campaign_at = self.election.campaign_at();
        let role = match &self.role {
            RoleState::Following if !self.view.config().may_campaign => None,
            RoleState::Following | RoleState::PreVoting(_) => Some(campaign_at),
            RoleState::Preparing(round) => {
                Some(round.wait_until().map_or(campaign_at, |until| until.min(campaign_at)))
            }
            RoleState::Recovering(recovery) => Some(recovery.heartbeat_at()),
            RoleState::Leading(leading) => Some(leading.heartbeat_at),
        };
        let reads = self.read_index.deadline(self.view.config());
        [role, self.catch_up.deadline(), reads].into_iter().flatten().min()
    }

    /// What the replica is.
    pub fn role(&self) -> Role {
        match &self.role {
            RoleState::Following => Role::Follower { leader: self.leader() },
            RoleState::PreVoting(_) | RoleState::Preparing(_) | RoleState::Recovering(_) => {
                Role::Candidate
            }
            RoleState::Leading(_) => Role::Leader,
        }
    }

    /// Whether it has a quorum's promises, and lacks values that they report.
    pub fn is_recovering(&self) -> bool {
        matches!(self.role, RoleState::Recovering(_))
    }

    /// The leader it knows; itself while it leads.
    pub fn leader(&self) -> Option<NodeId> {
        self.election.leader()
    }

    /// The ballot it has promised (its own while it campaigns or leads).
    pub fn promised(&self) -> Ballot {
        self.acceptor.promised()
    }

    /// Every slot up to here is chosen, and its [`Effect::Chosen`] has been given.
    pub fn chosen(&self) -> Slot {
        self.acceptor.chosen()
    }

    /// The greatest slot proposed, while it leads; the chosen watermark otherwise.
    fn proposed(&self) -> Slot {
        match &self.role {
            RoleState::Leading(leading) => leading.replication.last(),
            _ => self.chosen(),
        }
    }

    /// The slot that the next [`Input::Propose`] gets, while it leads.
    pub fn next_slot(&self) -> Slot {
        self.proposed().next()
    }

    /// The ballot it leads with, or else the one it has promised.
    pub fn ballot(&self) -> Ballot {
        match &self.role {
            RoleState::Leading(leading) => leading.replication.ballot(),
            _ => self.promised(),
        }
    }

    /// Whether this replica's promises count. Otherwise it has lost what it may have accepted.
    pub fn has_vote(&self) -> bool {
        self.own_truncation.as_ref().is_none_or(OwnTruncation::has_vote)
    }

    /// What was truncated at the end of the log and is not repaired yet.
    pub fn truncation(&self) -> Option<Truncation> {
        self.own_truncation.as_ref().map(OwnTruncation::kind)
    }

    /// How far the transfer is that is in progress, if one is.
    pub fn transfer_stage(&self) -> Option<TransferStage> {
        match &self.role {
            RoleState::Leading(leading) => leading.transfer.stage(),
            _ => None,
        }
    }

    /// The member that is to lead next, if a transfer is in progress.
    pub fn transfer_target(&self) -> Option<NodeId> {
        let RoleState::Leading(leading) = &self.role else { return None };
        leading.transfer.target().map(|target| self.view.id_of(target))
    }

    /// Whether a connection to the member stands, as far as it was told.
    pub fn is_connected(&self, id: NodeId) -> bool {
        self.view.peer_index(id).is_some_and(|peer| self.view.peer(peer).is_connected())
    }

    /// The peer to ask for a snapshot: the next slot is chosen, and no peer that knows it has it in
    /// its log any more.
    pub fn snapshot_source(&self) -> Option<NodeId> {
        let leads = matches!(self.role, RoleState::Leading(_));
        let source = self.catch_up.snapshot_source().filter(|_| !leads)?;
        (self.view.peer(source).chosen() > self.chosen()).then(|| self.view.id_of(source))
    }

    /// What it has accepted above the chosen watermark, by slot.
    pub fn accepted(&self) -> Vec<AcceptedSlot> {
        self.acceptor.report()
    }

    /// What it has counted since it started.
    pub fn counters(&self) -> &CoreCounters {
        &self.counters
    }

    /// The id of this replica, as configured.
    pub fn id(&self) -> NodeId {
        self.config().id
    }

    /// What the replica knows of itself and of its peers.
    pub fn status(&self) -> CoreStatus {
        report::status(self)
    }

    /// Hashes what decides its answers; see `fingerprint`.
    pub fn hash_state<H: Hasher>(&self, hasher: &mut H)
    where
        V: Hash,
    {
        report::hash(self, hasher);
    }

    /// The configuration it runs with.
    pub fn config(&self) -> &Config {
        self.view.config()
    }
}

/// Whether the ballot is one that this member may use.
fn is_of(ballot: Ballot, from: NodeId) -> bool {
    ballot.node == from && ballot.round >= 1 && ballot.round <= ROUND_MAX
}
