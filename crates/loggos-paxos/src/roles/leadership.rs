//! The leader: its proposals and heartbeats, the reads that it confirms, and the transfer of its
//! leadership.
//!
//! `Core` holds a [`Leadership`] for as long as it leads at one ballot, and lends it the `Replica`.
//! Nothing here ends the leadership or moves the chosen watermark: `Core` does both.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use loggos_base::{Ballot, Instant, NodeId, Slot};

use crate::Value;
use crate::fingerprint::StateFingerprint;
use crate::interface::effect::{Effect, Effects};
use crate::interface::message::{Message, Release};
use crate::phase1::recovery::Reports;
use crate::phase1::survivors::keep_sound_history;
use crate::phase1::transfer::{Transfer, TransferStage};
use crate::phase1::transfer_policy::TransferPolicy;
use crate::phase2::replication::Replication;
use crate::reads::lease::LeaseHolder;
use crate::roles::replica::Replica;

/// How long the leader delays telling a peer without clients that a slot is chosen. The next
/// proposal usually carries that news, which saves one message per append.
const WATERMARK_DELAY: Duration = Duration::from_millis(2);

/// The state of a replica while it leads at one ballot.
#[derive(Clone)]
pub(crate) struct Leadership<V> {
    pub(crate) replication: Replication<V>,
    pub(crate) heartbeat_at: Instant,
    /// When the delayed watermark is due to be sent to peers without clients.
    watermark_at: Option<Instant>,
    /// The last slot that was proposed again after phase 1. Earlier leaders chose nothing above it.
    pub(crate) recovered_through: Slot,
    /// Whether the last proposal changes the membership, after which this leader proposes nothing.
    pub(crate) is_ending: bool,
    /// The sequence of the last heartbeat that each member has answered, by member index.
    answered: Vec<u64>,
    pub(crate) lease: LeaseHolder,
    pub(crate) transfer: Transfer,
    /// When the local disk became far slower than the accept quorum's, if it still is.
    slow_since: Option<Instant>,
    /// Set while peers with full disks block the next slot: the chosen watermark, and when the
    /// blockage began.
    declined: Option<(Slot, Instant)>,
}

impl<V: Value> Leadership<V> {
    pub(crate) fn new(ballot: Ballot, replica: &Replica<V>) -> Leadership<V> {
        let (view, chosen) = (&replica.view, replica.chosen());
        Leadership {
            replication: Replication::new(ballot, chosen, view),
            heartbeat_at: view.now() + view.config().heartbeat_interval,
            watermark_at: None,
            recovered_through: chosen,
            is_ending: false,
            answered: vec![0; view.member_count()],
            lease: LeaseHolder::new(view.member_count()),
            transfer: Transfer::new(view.now()),
            slow_since: None,
            declined: None,
        }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.replication.ballot()
    }

    // ---- proposals ----

    /// Proposes again the values that phase 1 has found, and fills the gaps with no-ops.
    pub(crate) fn propose_recovered(
        &mut self,
        mut reports: Reports<V>,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        let last = replica.acceptor.last_accepted().max(reports.last()).unwrap_or(Slot::NONE);
        let slots = (self.replication.last().next().0..=last.0).map(Slot);
        let found = |slot| reports.take_value(slot, replica.acceptor.accepted_value(slot));
        let (mut values, config) = (Vec::from_iter(slots.map(found)), replica.view.config());
        if config.abandonment.concerns(&config.members) {
            // Several survivors must decide alike, and none knows what the others lack.
            let needs_uploads = replica.lacks_records || config.abandonment.survivors.len() > 1;
            keep_sound_history(&mut values, needs_uploads);
        }
        for value in values {
            let slot = self.replication.last().next();
            self.propose_next(value.unwrap_or_else(V::noop), replica, fx);
            self.recovered_through = slot;
            if self.is_ending {
                return self.stream_to_all(replica, fx);
            }
        }
        if let Some(truncation) = &mut replica.own_truncation {
            truncation.set_own_bound(self.replication.last());
        }
        replica.remove_repaired_truncation(fx);
        self.stream_to_all(replica, fx);
    }

    /// Whether the leader takes new proposals, and has room in its window and its disk queue.
    pub(crate) fn can_propose(&self, replica: &Replica<V>) -> bool {
        !self.transfer.blocks_proposals()
            && !self.is_ending
            && self.replication.has_room(replica.chosen(), &replica.view)
            && !replica.acceptor.persists().is_backlogged(replica.view.config())
    }

    pub(crate) fn propose(&mut self, value: V, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        self.propose_next(value, replica, fx);
        self.stream_to_all(replica, fx);
    }

    /// Proposes `value` in the next slot and writes it locally, without sending it to the peers
    /// yet.
    fn propose_next(&mut self, value: V, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        let ends_epoch = replica.membership_after(&value).is_some();
        if ends_epoch {
            self.is_ending = true;
            self.lease.release();
        }
        let (ballot, now) = (self.ballot(), replica.view.now());
        assert_eq!(ballot, replica.promised(), "a leader has promised nobody more");
        let slot = self.replication.propose(value.clone(), now);
        replica.acceptor.store((slot, ballot), value, (false, Vec::new()), now, fx);
    }

    fn stream_to_all(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        for peer in replica.view.peer_indices() {
            self.stream(peer, replica, fx);
        }
    }

    /// Sends the peer as many pending proposals as it has room for.
    pub(crate) fn stream(&mut self, peer: usize, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        if !self.replication.is_blocked(peer) {
            self.stream_at_most(usize::MAX, peer, replica, fx);
        }
    }

    fn stream_at_most(
        &mut self,
        count: usize,
        peer: usize,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        let chosen = replica.chosen();
        self.replication.stream(peer, count, chosen, &replica.view, &mut replica.counters, fx);
    }

    /// Called when a peer reconnects. Resends unacknowledged proposals, which may have been lost.
    pub(crate) fn restart_stream(
        &mut self,
        peer: usize,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        self.replication.reconnect(peer);
        // The heartbeat reply reports the peer's watermark, which replication may need in order to
        // resume.
        replica.heartbeat_sequence += 1;
        let asks = (replica.heartbeat_sequence, 0);
        self.replication.heartbeat(peer, replica.chosen(), asks, &replica.view, fx);
        self.stream(peer, replica, fx);
    }

    pub(crate) fn release_chosen(&mut self, replica: &mut Replica<V>) {
        let evicted_count = self.replication.release_chosen(replica.chosen(), &replica.view);
        replica.counters.evicted_retained += evicted_count;
    }

    // ---- heartbeats ----

    /// Sends heartbeats and checks timeouts when due. Returns whether the leader must step down.
    #[must_use]
    pub(crate) fn tick(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) -> bool {
        if replica.view.now() < self.heartbeat_at {
            return false;
        }
        self.heartbeat_at = replica.view.now() + replica.view.config().heartbeat_interval;
        // A leader without a quorum or with a stalled disk must step down, because its heartbeats
        // keep the followers from electing another one.
        let quorum_lost = !replica.view.has_quorum_contact();
        let is_stalled = replica.is_disk_stalled();
        if quorum_lost || is_stalled || self.is_blocked_by_full_peers(replica) {
            replica.counters.stepped_down_quorum_lost += u64::from(quorum_lost);
            replica.counters.stepped_down_disk_stalled += u64::from(is_stalled);
            return true;
        }
        self.transfer_tick(replica, fx);
        self.heartbeat_all(replica, fx);
        for peer in replica.view.peer_indices() {
            self.replication.resend(peer, &replica.view);
            self.stream(peer, replica, fx);
        }
        false
    }

    /// Whether peers with full disks have blocked the next slot for too long. Only a new phase 1
    /// can then discard that slot's value, so that a later trim can free space; see `disk_room`.
    fn is_blocked_by_full_peers(&mut self, replica: &Replica<V>) -> bool {
        let (view, chosen) = (&replica.view, replica.chosen());
        let is_declined = view.needs_reserves() && self.replication.is_next_declined(chosen, view);
        let known = self.declined.filter(|(at, _)| *at == chosen);
        self.declined = is_declined.then(|| known.unwrap_or((chosen, view.now())));
        let timeout = view.config().disk_stall_timeout;
        self.declined.is_some_and(|(_, since)| view.now().since(since) >= timeout)
    }

    pub(crate) fn heartbeat_all(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        replica.heartbeat_sequence += 1;
        let (sequence, view) = (replica.heartbeat_sequence, &replica.view);
        let lease_ms = if self.is_ending || self.transfer.is_timeout_now_sent() {
            0
        } else {
            self.lease.ask(sequence, view)
        };
        for peer in view.peer_indices() {
            self.replication.heartbeat(peer, replica.chosen(), (sequence, lease_ms), view, fx);
        }
    }

    /// Handles a heartbeat reply, which may grant a lease, confirm reads and resume replication.
    /// `chosen` is the peer's watermark.
    pub(crate) fn on_heartbeat_reply(
        &mut self,
        peer: usize,
        chosen: Slot,
        (sequence, granted): (u64, bool),
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        if granted {
            self.lease.note_granted(peer, sequence, &replica.view);
        }
        self.answered[peer] = self.answered[peer].max(sequence);
        self.confirm_reads(replica, fx);
        replica.view.note_answer(peer);
        replica.view.note_chosen(peer, chosen);
        let (now, settled) = (replica.view.now(), chosen.min(replica.chosen()));
        self.replication.settle(peer, settled, now);
        self.replication.advance(peer, now);
        let count = if self.replication.is_blocked(peer) { 1 } else { usize::MAX };
        self.release_chosen(replica);
        self.stream_at_most(count, peer, replica, fx);
    }

    /// Sends the chosen watermark to the peers once all proposals are chosen. Under load, the next
    /// Accept carries it instead.
    pub(crate) fn send_watermark(&mut self, replica: &Replica<V>, fx: &mut Effects<V>) {
        let (view, chosen, due_at) = (&replica.view, replica.chosen(), self.watermark_at.take());
        if chosen < self.replication.last() {
            return;
        }
        let due_at = due_at.unwrap_or(view.now() + WATERMARK_DELAY);
        let may_wait = view.now() < due_at && !self.is_ending && !replica.is_retiring;
        for peer in view.peer_indices() {
            if !self.replication.lacks_watermark(peer, chosen) {
                continue;
            }
            if may_wait && view.peer(peer).has_no_clients() {
                self.watermark_at = Some(due_at);
            } else {
                self.replication.heartbeat(peer, chosen, (0, 0), view, fx);
            }
        }
    }

    /// When the next heartbeat, or the delayed announcement of the chosen watermark, is due.
    pub(crate) fn deadline(&self) -> Instant {
        self.watermark_at.map_or(self.heartbeat_at, |at| at.min(self.heartbeat_at))
    }

    /// Sends the messages that were deferred to the end of the turn.
    pub(crate) fn end_turn(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        self.start_read_round(replica, fx);
        self.start_due_transfer(replica, fx);
        self.pump_transfer(replica, fx);
        self.send_watermark(replica, fx);
    }

    // ---- reads ----

    /// The read index, if the lease permits a read without a round of heartbeats.
    pub(crate) fn lease_index(&mut self, replica: &Replica<V>) -> Option<Slot> {
        self.lease.want(&replica.view);
        let is_alone = replica.view.has_accept_quorum(|_| false);
        let is_held = is_alone || self.lease.is_held(replica.view.now());
        let chosen = replica.chosen();
        (is_held && !self.is_ending && chosen >= self.recovered_through).then_some(chosen)
    }

    /// Handles a follower's request for a read index.
    pub(crate) fn on_read_index(
        &mut self,
        peer: usize,
        id: u64,
        by_lease: bool,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        if by_lease && let Some(index) = self.lease_index(replica) {
            return replica.view.send(peer, Message::ReadIndexReply { id, index }, fx);
        }
        replica.read_index.add_peer_request(replica.view.id_of(peer), id, by_lease, &replica.view);
    }

    /// Starts a round of heartbeats for the reads that wait for one.
    fn start_read_round(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        if !self.is_ending && replica.read_index.wants_round() {
            // The index must include `recovered_through`, which an earlier leader may have chosen.
            let index = replica.chosen().max(self.recovered_through);
            self.heartbeat_all(replica, fx);
            replica.read_index.start_round(replica.heartbeat_sequence, index);
            self.confirm_reads(replica, fx);
        }
    }

    fn confirm_reads(&self, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        replica.read_index.confirm(&self.answered, &replica.view);
        replica.read_index.release(replica.acceptor.chosen(), fx);
    }

    // ---- transfers; see `transfer` ----

    pub(crate) fn transfer_to(
        &mut self,
        id: NodeId,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) {
        let view = &replica.view;
        if id == view.config().id {
            self.end_transfer(None, replica, fx);
            return fx.push(Effect::TransferEnded { to: id, taken_over: true });
        }
        let (peer, target) = (view.peer_index(id), self.transfer.target());
        if peer.is_some() && peer == target {
            return;
        }
        let is_free = target.is_none();
        let connected = peer.filter(|peer| view.peer(*peer).is_connected());
        if let Some(peer) = connected.filter(|peer| is_free && view.may_lead(*peer)) {
            return self.start_transfer(peer, replica);
        }
        replica.counters.transfers_busy += u64::from(!is_free);
        replica.counters.transfers_disconnected += u64::from(is_free);
        fx.push(Effect::TransferEnded { to: id, taken_over: false });
    }

    /// Whether a transfer is in progress, or a peer may yet accept one.
    pub(crate) fn can_transfer(&self, replica: &Replica<V>) -> bool {
        self.transfer.target().is_some() || self.transfer_policy(replica).may_find_successor()
    }

    fn transfer_policy<'a>(&'a self, replica: &'a Replica<V>) -> TransferPolicy<'a, V> {
        TransferPolicy {
            view: &replica.view,
            persists: replica.acceptor.persists(),
            replication: &self.replication,
            backoff: &replica.transfer_backoff,
            backoff_since: self.transfer.backoff_since(),
            answered: &self.answered,
            slow_since: self.slow_since,
            is_retiring: replica.is_retiring,
        }
    }

    fn start_transfer(&mut self, peer: usize, replica: &mut Replica<V>) {
        self.transfer.start(peer, &replica.view);
        replica.counters.transfers += 1;
    }

    /// Ends any transfer in progress. `by` is the member that is taking over, if known.
    pub(crate) fn end_transfer(
        &mut self,
        by: Option<NodeId>,
        replica: &Replica<V>,
        fx: &mut Effects<V>,
    ) {
        if let Some(target) = self.transfer.end(replica.view.now()) {
            let to = replica.view.id_of(target);
            fx.push(Effect::TransferEnded { to, taken_over: by == Some(to) });
        }
    }

    /// Runs once per heartbeat. Checks the local disk's speed, ends an overdue transfer, or starts
    /// one to a peer of higher priority.
    fn transfer_tick(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        let (policy, now) = (self.transfer_policy(replica), replica.view.now());
        let is_slow = policy.is_own_disk_slow();
        let (target, stage) = (self.transfer.target(), self.transfer.stage());
        let preferred = if target.is_none() { policy.preferred() } else { None };
        self.slow_since = is_slow.then(|| self.slow_since.unwrap_or(now));
        if let Some(target) = target.filter(|_| self.transfer.is_overdue(now)) {
            // A timeout in `CatchingUp` has not delayed any appends, so it does not count as a
            // failure.
            if stage != Some(TransferStage::CatchingUp) {
                replica.transfer_backoff.note_failed(target, &replica.view, &mut replica.counters);
            }
            self.end_transfer(None, replica, fx);
        } else if let Some(peer) = preferred {
            self.start_transfer(peer, replica);
        }
    }

    /// Starts a transfer if this replica is shutting down, or its disk is full or slow.
    fn start_due_transfer(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        let is_retiring = replica.is_retiring;
        let is_full = replica.acceptor.persists().disk_full_since().is_some();
        if !is_retiring && !is_full && self.slow_since.is_none() {
            return;
        }
        let policy = self.transfer_policy(replica);
        let Some(peer) = policy.successor() else { return };
        let Some(target) = self.transfer.target() else {
            replica.counters.transferred_disk_full += u64::from(!is_retiring && is_full);
            replica.counters.transferred_disk_slow += u64::from(!is_retiring && !is_full);
            return self.start_transfer(peer, replica);
        };
        // A stopping leader switches targets if another peer becomes ready first.
        let is_catching_up = self.transfer.stage() == Some(TransferStage::CatchingUp);
        if is_retiring && is_catching_up && target != peer && policy.is_ready(peer) {
            self.end_transfer(None, replica, fx);
            self.start_transfer(peer, replica);
        }
    }

    /// Advances the transfer in progress through as many stages as possible.
    fn pump_transfer(&mut self, replica: &Replica<V>, fx: &mut Effects<V>) {
        let Some(target) = self.transfer.target() else { return };
        let (policy, chosen) = (self.transfer_policy(replica), replica.chosen());
        let stage = match self.transfer.stage() {
            Some(TransferStage::CatchingUp) if !policy.is_ready(target) => return,
            Some(TransferStage::TimeoutNowSent) | None => return,
            _ if policy.holds_all(target, chosen) => TransferStage::TimeoutNowSent,
            Some(TransferStage::Draining) => return,
            Some(TransferStage::CatchingUp) => TransferStage::Draining,
        };
        self.transfer.enter(stage, &replica.view);
        if stage == TransferStage::TimeoutNowSent {
            self.lease.release();
            let release = Release { ballot: self.ballot(), sequence: replica.heartbeat_sequence };
            let slow = self.slow_since.is_some();
            replica.view.send(target, Message::TimeoutNow { release, chosen, slow }, fx);
        }
    }
}

impl<V: Hash + Value> StateFingerprint for Leadership<V> {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let Leadership {
            replication,
            heartbeat_at: _,
            watermark_at: _,
            recovered_through: _,
            is_ending: _,
            answered: _,
            lease: _,
            transfer,
            slow_since: _,
            declined: _,
        } = self;
        replication.hash_state(hasher);
        transfer.hash_state(hasher);
    }
}
