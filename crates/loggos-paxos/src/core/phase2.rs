//! Phase 2 and heartbeats, on both leader and follower, and learning missed slots.
//!
//! The watermark never passes a gap: a slot is chosen here when an accept quorum has it on disk (on
//! the leader), when the leader says so and its value is held at that ballot, or when a peer sends
//! the chosen value.

use loggos_base::{Ballot, Instant, NodeId, Slot};

use super::{Core, RoleState};
use crate::Value;
use crate::durability::acceptor::NoRoom;
use crate::interface::effect::Effects;
use crate::members::membership::Membership;
use crate::phase1::election::ROUND_MAX;
use crate::phase1::recovery::Reports;
use crate::roles::candidacy::Candidacy;
use crate::roles::leadership::Leadership;
use crate::roles::replica::Replica;

impl<V: Value> Core<V> {
    // ---- the leader proposes ----

    /// Becomes the leader, and proposes again the accepted values that phase 1 has found.
    pub(super) fn lead_with(&mut self, ballot: Ballot, reports: Reports<V>, fx: &mut Effects<V>) {
        self.start_leading(ballot, fx);
        if let RoleState::Leading(leading) = &mut self.role {
            leading.propose_recovered(reports, &mut self.replica, fx);
        }
    }

    pub(super) fn start_leading(&mut self, ballot: Ballot, fx: &mut Effects<V>) {
        assert_eq!(ballot, self.promised(), "a leader has promised nobody more");
        let replica = &mut self.replica;
        self.role = RoleState::Leading(Leadership::new(ballot, replica));
        replica.transfer_backoff.note_own_leadership(&replica.view, &mut replica.counters);
        replica.read_index.restart(&mut replica.counters);
        replica.acceptor.restart_disk_full(replica.view.now());
        replica.election.won(replica.view.config().id);
        replica.catch_up.cancel();
        self.report_role(fx);
        if let RoleState::Leading(leading) = &mut self.role {
            leading.heartbeat_all(&mut self.replica, fx);
        }
    }

    /// Whether a value may be proposed now. The replica must lead, have no leadership transfer or
    /// membership change pending, and have room in its proposal window and its disk queue.
    pub fn can_propose(&self) -> bool {
        self.role.leading().is_some_and(|leading| leading.can_propose(&self.replica))
    }

    /// Whether this replica leads and knows every slot that earlier leaders may have chosen.
    pub fn is_current_leader(&self) -> bool {
        self.role.leading().is_some_and(|leading| self.chosen() >= leading.recovered_through)
    }

    /// Whether earlier proposals are still waiting to be sent to an accept quorum.
    pub fn has_unsent_proposals(&self) -> bool {
        self.role.leading().is_some_and(|Leadership { replication, .. }| {
            self.chosen() < replication.last() && !replication.is_all_sent(&self.replica.view)
        })
    }

    pub(super) fn propose(&mut self, value: V, fx: &mut Effects<V>) {
        assert!(self.can_propose(), "a value is proposed only while can_propose");
        if let RoleState::Leading(leading) = &mut self.role {
            leading.propose(value, &mut self.replica, fx);
        }
    }

    /// Stops or resumes the stream of proposals to a peer, depending on the caller's send queue.
    ///
    /// [`crate::Config::peer_bytes_max`] does not bound that queue: a proposal stops counting when
    /// it is rejected, overdue or no longer retained, although it may not have left yet.
    pub fn set_congested(&mut self, id: NodeId, is_congested: bool) {
        if let Some(peer) = self.replica.view.peer_index(id) {
            self.replica.view.set_congested(peer, is_congested);
        }
    }

    /// Sets whether this replica catches up gently, because no quorum waits for it.
    pub fn set_catch_up_paced(&mut self, is_paced: bool) {
        self.replica.catch_up.set_paced(is_paced);
    }

    /// Reports which peers have no clients. They may learn a little later that a slot is chosen.
    pub fn set_peers_without_clients(&mut self, has_no_clients: impl Fn(NodeId) -> bool) {
        self.replica.view.set_peers_without_clients(has_no_clients);
    }

    /// Called when part of a value arrives from a peer. If the peer is the leader, this counts as a
    /// heartbeat, because on a slow link a large value can delay heartbeats beyond the election
    /// timeout.
    pub fn note_receiving(&mut self, now: Instant, from: NodeId) {
        if self.leader() == Some(from) && matches!(self.role, RoleState::Following) {
            self.replica.view.advance_clock(now);
            self.replica.election.note_leader_heard(now);
            self.replica.election.postpone(now);
        }
    }

    /// Called when a peer reports progress in receiving data. A large value can delay the peer's
    /// heartbeat replies, so this keeps the leader from stepping down or resending the value.
    pub fn note_sending(&mut self, now: Instant, to: NodeId) {
        let view = &mut self.replica.view;
        let (RoleState::Leading(leading), Some(peer)) = (&mut self.role, view.peer_index(to))
        else {
            return;
        };
        let silence = view.peer(peer).last_contact().map(|last| now.since(last));
        if silence.is_some_and(|silence| silence > view.config().heartbeat_interval * 2) {
            view.advance_clock(now);
            view.note_answer(peer);
            leading.replication.postpone_resend(peer, now);
        }
    }

    /// How many proposed slots the peer has not acknowledged. `None` if this replica does not lead,
    /// the peer has a gap, or the peer may still be bound by a leader lease that it granted before
    /// a restart.
    pub fn lag_of(&self, id: NodeId) -> Option<u64> {
        let RoleState::Leading(leading) = &self.role else { return None };
        let peer = self.replica.view.peer_index(id)?;
        self.replica.view.peer(peer).fitness().filter(|fitness| !fitness.bound)?;
        let acked = leading.replication.acked_without_gap(peer, &self.replica.view)?;
        Some(acked.distance_to(leading.replication.last()))
    }

    // ---- the leader counts votes ----

    pub(super) fn own_entry_durable(&mut self, slot: Slot, ballot: Ballot, fx: &mut Effects<V>) {
        let RoleState::Leading(leading) = &mut self.role else { return };
        if leading.ballot() == ballot {
            leading.replication.add_vote(slot, self.replica.view.own());
            self.try_choose(fx);
        }
    }

    pub(super) fn on_accepted(
        &mut self,
        peer: usize,
        ballot: Ballot,
        slot: Slot,
        fx: &mut Effects<V>,
    ) {
        let RoleState::Leading(leading) = &mut self.role else { return };
        if leading.ballot() != ballot {
            return;
        }
        self.replica.view.note_answer(peer);
        leading.replication.note_accepted(peer, slot, &self.replica.view);
        leading.replication.advance(peer, self.replica.view.now());
        self.try_choose(fx);
        if let RoleState::Leading(leading) = &mut self.role {
            leading.release_chosen(&mut self.replica);
            leading.stream(peer, &mut self.replica, fx);
        }
    }

    /// Advances the chosen watermark over every slot that an accept quorum has accepted.
    fn try_choose(&mut self, fx: &mut Effects<V>) {
        let before = self.chosen();
        while let RoleState::Leading(leading) = &self.role
            && leading.replication.is_next_chosen(self.chosen(), &self.replica.view)
        {
            self.choose_next(fx);
        }
        let chosen = self.chosen();
        if chosen > before {
            if let RoleState::Leading(leading) = &mut self.role {
                leading.replication.note_committed(chosen, self.replica.view.now());
            }
            self.after_chosen(fx);
        }
    }

    // ---- on every replica: a slot is chosen ----

    /// Marks the next slot as chosen, and ends the epoch if its value changes the membership.
    fn choose_next(&mut self, fx: &mut Effects<V>) {
        let next = self
            .replica
            .acceptor
            .next_value()
            .and_then(|value| self.replica.membership_after(value));
        self.replica.acceptor.choose_next(fx);
        if let Some(next) = next {
            self.end_epoch(next, fx);
        }
        if let RoleState::Leading(leading) = &mut self.role {
            leading.replication.note_chosen(self.replica.acceptor.chosen());
        }
    }

    /// Updates the state that depends on the chosen watermark. Call this after advancing it.
    fn after_chosen(&mut self, fx: &mut Effects<V>) {
        if let RoleState::Leading(leading) = &mut self.role {
            leading.release_chosen(&mut self.replica);
        }
        let chosen = self.chosen();
        self.replica.catch_up.note_chosen(chosen);
        self.replica.read_index.release(chosen, fx);
        self.replica.remove_repaired_truncation(fx);
        self.as_candidate(fx, Candidacy::try_finish_recovery);
    }

    // ---- the follower ----

    pub(super) fn on_accept(
        &mut self,
        peer: usize,
        ballot: Ballot,
        slot: Slot,
        value: V,
        fx: &mut Effects<V>,
    ) {
        if ballot < self.promised() {
            return self.replica.nack(peer, ballot, fx);
        }
        if slot == Slot::NONE {
            return;
        }
        self.hear_leader(peer, fx);
        match self.replica.acceptor.accept(ballot, slot, value, &self.replica.view, fx) {
            Ok(()) => {}
            Err(NoRoom::DiskBehind) => self.replica.counters.rejected_disk_behind += 1,
            Err(NoRoom::TooFarAhead) => self.replica.counters.rejected_ahead += 1,
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        peer: usize,
        ballot: Ballot,
        advertised: Slot,
        (sequence, lease_ms): (u64, u32),
        fx: &mut Effects<V>,
    ) {
        if ballot < self.promised() {
            return self.replica.nack(peer, ballot, fx);
        }
        self.hear_leader(peer, fx);
        self.replica.acceptor.raise_promise(ballot, self.replica.view.now(), fx);
        self.on_advertised_chosen(peer, ballot, advertised, fx);
        if sequence != 0 {
            self.replica.answer_heartbeat(peer, ballot, (sequence, lease_ms), fx);
        }
    }

    /// Follows `peer`, which has a quorum of promises at a ballot no lower than the local promise.
    fn hear_leader(&mut self, peer: usize, fx: &mut Effects<V>) {
        let (id, now) = (self.replica.view.id_of(peer), self.replica.view.now());
        self.replica.election.note_leader_heard(now);
        self.replica.transfer_backoff.note_leader(peer, &self.replica.view);
        if self.leader() == Some(id) && matches!(self.role, RoleState::Following) {
            return self.replica.election.postpone(now);
        }
        self.role.end_transfer(Some(id), &self.replica, fx);
        self.follow(Some(id), fx);
        self.replica.schedule_election();
    }

    /// Handles the claim by the leader of `ballot` that every slot up to `chosen` is chosen.
    pub(super) fn on_advertised_chosen(
        &mut self,
        peer: usize,
        ballot: Ballot,
        chosen: Slot,
        fx: &mut Effects<V>,
    ) {
        if ballot < self.promised() {
            return;
        }
        self.replica.view.note_chosen(peer, chosen);
        self.replica.acceptor.note_advertised_chosen(ballot, chosen);
        let before = self.chosen();
        self.choose_advertised(fx);
        if self.chosen() > before {
            self.after_chosen(fx);
        }
        if chosen > self.chosen() {
            self.role.fetch_missing(Some(peer), &mut self.replica, fx);
        }
    }

    fn choose_advertised(&mut self, fx: &mut Effects<V>) {
        while self.replica.acceptor.is_next_chosen() {
            self.choose_next(fx);
        }
    }

    // ---- learning what was missed ----

    /// Advances the chosen watermark to `through`, after the caller has installed a snapshot.
    pub(super) fn snapshot_installed(
        &mut self,
        through: Slot,
        membership: Option<Membership>,
        fx: &mut Effects<V>,
    ) {
        let leads = matches!(self.role, RoleState::Leading(_));
        assert!(!leads, "a leader has learnt everything that was chosen before it led");
        self.replica.acceptor.skip_through(through);
        if let Some(next) = membership.filter(|next| next.epoch > self.epoch()) {
            self.end_epoch(next, fx);
        }
        self.replica.catch_up.cancel();
        self.choose_advertised(fx);
        if let RoleState::Campaigning(Candidacy::Recovering(recovery)) = &mut self.role {
            recovery.note_progress(self.replica.view.now());
        }
        self.after_chosen(fx);
        self.role.fetch_missing(None, &mut self.replica, fx);
    }

    pub(super) fn on_learn(
        &mut self,
        peer: usize,
        slot: Slot,
        ballot: Ballot,
        value: V,
        fx: &mut Effects<V>,
    ) {
        if slot == Slot::NONE || ballot.round > ROUND_MAX {
            return;
        }
        self.replica.view.note_chosen(peer, slot);
        if slot == self.chosen().next() {
            if !self.replica.catch_up.accepts_value(
                value.size(),
                &self.replica.acceptor,
                self.replica.view.config(),
            ) {
                return;
            }
            if self.replica.acceptor.declines_chosen(ballot, &value) {
                return self.replica.catch_up.cancel();
            }
            self.learn_next(slot, ballot, value, fx);
        }
        self.replica.catch_up.note_answer(peer, &self.replica.acceptor, &self.replica.view, fx);
        self.role.fetch_missing(Some(peer), &mut self.replica, fx);
    }

    /// Learns the chosen value of a slot that startup could not replay, if the disk has room.
    pub(super) fn relearn(&mut self, slot: Slot, ballot: Ballot, value: V, fx: &mut Effects<V>) {
        let is_due = self.replica.unreplayed_slot() == Some(slot) && ballot.round <= ROUND_MAX;
        let Replica { catch_up, acceptor, view, .. } = &mut self.replica;
        if is_due
            && catch_up.accepts_value(value.size(), acceptor, view.config())
            && !acceptor.declines_chosen(ballot, &value)
        {
            self.learn_next(slot, ballot, value, fx);
        }
    }

    fn learn_next(&mut self, slot: Slot, ballot: Ballot, value: V, fx: &mut Effects<V>) {
        if ballot > self.promised() && !matches!(self.role, RoleState::Following) {
            // Another member has led at a higher ballot, which ends this campaign or leadership.
            self.follow(None, fx);
            self.replica.schedule_election();
        }
        if self.replica.acceptor.lacks_chosen(slot, ballot, &value) {
            let leads = matches!(self.role, RoleState::Leading(_));
            assert!(!leads, "phase 1 finds every value chosen at a lower ballot");
            let now = self.replica.view.now();
            self.replica.acceptor.store((slot, ballot), value, (true, Vec::new()), now, fx);
        }
        self.choose_next(fx);
        self.choose_advertised(fx);
        if let RoleState::Campaigning(Candidacy::Recovering(recovery)) = &mut self.role {
            recovery.note_progress(self.replica.view.now());
        }
        self.after_chosen(fx);
        self.try_choose(fx);
    }
}
