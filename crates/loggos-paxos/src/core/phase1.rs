//! Who leads: elections, phase 1 on both sides, the values of earlier ballots, and new epochs.
//!
//! A campaign at any time is safe as long as its ballot is above every promise and its own promise
//! is durable before its prepares leave, so that no ballot is used twice, not even after a crash.
//! When to campaign is a matter of speed alone.

use std::time::Duration;

use loggos_base::{Ballot, Epoch, NodeId, Slot};

use super::{Core, RoleState};
use crate::catch_up::CatchUp;
use crate::effect::{Effect, Effects};
use crate::election::{PreVoteRound, is_far_behind};
use crate::membership::Membership;
use crate::message::{Message, Release};
use crate::promises::{PrepareRound, PromiseReport, Promises};
use crate::recovery::{Needs, Recovery, Reports};
use crate::transfer::TransferBackoff;
use crate::{Value, own_disk};

impl<V: Value> Core<V> {
    // ---- when to campaign ----

    pub(super) fn election_tick(&mut self, fx: &mut Effects<V>) {
        if !self.config().may_campaign {
            return;
        }
        self.count_promises(fx);
        match self.role {
            RoleState::Leading(_) | RoleState::Recovering(_) => return,
            _ if self.replica.view.now() < self.replica.election.campaign_at() => return,
            RoleState::Preparing(_) => self.replica.election.note_failure(),
            RoleState::Following | RoleState::PreVoting(_) => {}
        }
        let may_lead = self.replica.view.may_lead(self.replica.view.own());
        if !may_lead {
            // Only for the watermarks in the question and the answers. Example: the old voters know
            // that they are learners now, and the new ones do not know that they vote.
            self.replica.ask_for_pre_votes(self.replica.campaign_ballot(), fx);
        }
        if !may_lead
            || self.replica.is_disk_stalled()
            || self.replica.is_retiring
            || !self.has_vote()
        {
            self.follow(None, fx);
            return self.replica.schedule_election();
        }
        let now = self.replica.view.now();
        if self.replica.lease_grantor.is_bound_against(None, Release::NONE, now) {
            return self.replica.election.campaign_then(self.replica.lease_grantor.bound_until());
        }
        self.start_pre_vote(0, fx);
    }

    /// The connection from the leader broke: a hint that it died.
    pub(super) fn leader_lost(&mut self, id: NodeId, fx: &mut Effects<V>) {
        if matches!(self.role, RoleState::Following) && self.leader() == Some(id) {
            self.follow(None, fx);
            let soon = self.config().election_timeout / 8;
            // Nobody can be elected before what was granted to the lost leader has run out.
            let now = self.replica.view.now();
            let from = now.max(self.replica.lease_grantor.bound_until());
            let handicap =
                own_disk::election_handicap(self.replica.acceptor.persists(), &self.replica.view);
            let delay = self.replica.rng.between(Duration::ZERO, soon) + handicap;
            self.replica.election.campaign_then(from + delay);
        }
    }

    // ---- the pre-vote ----

    fn start_pre_vote(&mut self, restarts: u32, fx: &mut Effects<V>) {
        let ballot = self.replica.campaign_ballot();
        let round = PreVoteRound::new(ballot, restarts, &self.replica.view);
        let is_won = round.is_won(&self.replica.view);
        self.role = RoleState::PreVoting(round);
        self.replica.election.set_leader(None);
        self.replica.schedule_election();
        self.report_role(fx);
        if is_won {
            return self.start_prepare(ballot, Release::NONE, fx);
        }
        self.replica.ask_for_pre_votes(ballot, fx);
    }

    pub(super) fn on_pre_vote(
        &mut self,
        peer: usize,
        ballot: Ballot,
        chosen: Slot,
        fx: &mut Effects<V>,
    ) {
        self.replica.view.note_chosen(peer, chosen);
        let now = self.replica.view.now();
        // A replica whose disk does not answer could not make the promise durable: its consent
        // would start a campaign that it then holds up.
        // A ballot that is promised already is the sender's own, of a campaign that it repeats.
        let granted = ballot >= self.promised()
            && !self.hears_leader()
            && !self.replica.lease_grantor.is_bound_against(Some(ballot.node), Release::NONE, now)
            && !self.replica.is_disk_stalled()
            && self.has_vote();
        if granted {
            self.campaign_instead_of(chosen);
        }
        let (promised, chosen) = (self.promised(), self.chosen());
        if !self.has_vote() {
            // Whoever cannot be elected without it should know why.
            self.replica.report_truncation(peer, 0, fx);
        }
        let reply = Message::PreVoteReply { ballot, granted, promised, chosen };
        self.replica.view.send(peer, reply, fx);
        self.fetch_missing(Some(peer), fx);
    }

    /// Whether a leader (or a candidate with a quorum of promises) is alive, itself included.
    fn hears_leader(&self) -> bool {
        match self.role {
            RoleState::Leading(_) | RoleState::Recovering(_) => true,
            RoleState::PreVoting(_) | RoleState::Preparing(_) => false,
            RoleState::Following => self.replica.election.hears_leader(&self.replica.view),
        }
    }

    /// This replica would promise the ballot of a candidate that knows `chosen`. Where that lacks
    /// much, it leaves this campaign to others (see [`Core::campaign_or_defer`]), and now is the
    /// time for them: what kept the candidate from promising them something may have ended just
    /// now, as the time for which it is bound after a start does.
    fn campaign_instead_of(&mut self, chosen: Slot) {
        let waits = matches!(self.role, RoleState::Following | RoleState::PreVoting(_));
        if waits && is_far_behind(chosen, self.chosen(), &self.replica.view) {
            let interval = self.config().heartbeat_interval;
            let soon = self.replica.rng.between(Duration::ZERO, interval / 2);
            self.replica.election.campaign_by(self.replica.view.now() + soon);
        }
    }

    pub(super) fn on_pre_vote_reply(
        &mut self,
        peer: usize,
        ballot: Ballot,
        granted: bool,
        (promised, chosen): (Ballot, Slot),
        fx: &mut Effects<V>,
    ) {
        self.replica.view.note_chosen(peer, chosen);
        self.replica.election.note_ballot(promised);
        if let RoleState::PreVoting(round) = &mut self.role
            && round.ballot() == ballot
        {
            if granted {
                round.add_grant(peer);
                if round.is_won(&self.replica.view) {
                    self.campaign_or_defer(ballot, fx);
                }
            } else if let Some(restarts) = round.restarts_above(promised) {
                self.start_pre_vote(restarts, fx);
            } else if round.is_lost_by_refusal(peer, &self.replica.view) {
                self.replica
                    .election
                    .retry_pre_vote_soon(&self.replica.view, &mut self.replica.rng);
            }
        }
        self.fetch_missing(Some(peer), fx);
    }

    /// A candidate that lacks more than what is in flight when a leader dies leaves the first
    /// campaign to others, once: whoever leads must learn the chosen prefix first, and the cluster
    /// would wait for it. One that needs a snapshot leaves every campaign to those who have just
    /// granted it theirs.
    fn campaign_or_defer(&mut self, ballot: Ballot, fx: &mut Effects<V>) {
        let known = self
            .replica
            .view
            .peer_indices()
            .map(|peer| self.replica.view.peer(peer).chosen())
            .max();
        let is_far =
            known.is_some_and(|known| is_far_behind(self.chosen(), known, &self.replica.view));
        if self.snapshot_source().is_some() || is_far && self.replica.election.defer() {
            self.follow(None, fx);
            self.replica.schedule_election();
        } else {
            self.start_prepare(ballot, Release::NONE, fx);
        }
    }

    // ---- phase 1a and 1b ----

    pub(super) fn start_prepare(&mut self, ballot: Ballot, release: Release, fx: &mut Effects<V>) {
        self.replica.counters.elections += 1;
        let (chosen, has_truncated) = (self.chosen(), self.replica.own_truncation.is_some());
        self.role = RoleState::Preparing(PrepareRound::new(ballot, chosen, release, has_truncated));
        self.replica.election.note_campaign(ballot);
        self.replica.schedule_election();
        let message = Message::Prepare { ballot, chosen, release };
        let peers = self.replica.view.peer_indices();
        let prepares = peers.map(|peer| self.replica.view.outgoing(peer, message.clone()));
        if ballot > self.promised() {
            let then = prepares.collect();
            self.replica.acceptor.promise(ballot, then, self.replica.view.now(), fx);
        } else if self.replica.acceptor.promised_durable() >= ballot {
            fx.extend(prepares.map(Effect::Send));
            self.own_promise_durable(ballot, fx);
        }
        // Otherwise the last campaign's promise is still pending, and will send its prepares.
    }

    pub(super) fn on_prepare(
        &mut self,
        peer: usize,
        ballot: Ballot,
        chosen: Slot,
        release: Release,
        fx: &mut Effects<V>,
    ) {
        self.replica.view.note_chosen(peer, chosen);
        if ballot < self.promised() {
            return self.replica.nack(peer, ballot, fx);
        }
        if !self.has_vote() {
            return self.replica.report_truncation(peer, 0, fx);
        }
        // The holder of a lease may answer reads until the grant has run out: nobody else may
        // lead before, unless the holder has given it up. The candidate asks again.
        let now = self.replica.view.now();
        let is_new = ballot > self.promised();
        if is_new && self.replica.lease_grantor.is_bound_against(Some(ballot.node), release, now) {
            return;
        }
        let (accepted, truncated) =
            (self.replica.acceptor.report(), self.replica.own_truncation.is_some());
        let promise = Message::Promise { ballot, chosen: self.chosen(), accepted, truncated };
        if is_new {
            self.end_transfer(Some(ballot.node), fx);
            self.follow(None, fx);
            self.replica.schedule_election();
            let then = vec![self.replica.view.outgoing(peer, promise)];
            self.replica.acceptor.promise(ballot, then, now, fx);
        } else if self.replica.acceptor.promised_durable() >= ballot {
            // Asked again: the first answer may be lost, unless it still waits for the disk.
            self.replica.view.send(peer, promise, fx);
        }
        self.fetch_missing(Some(peer), fx);
    }

    pub(super) fn own_promise_durable(&mut self, ballot: Ballot, fx: &mut Effects<V>) {
        if let RoleState::Preparing(round) = &mut self.role
            && round.ballot() == ballot
        {
            round.add_own_promise(self.replica.view.own());
            self.count_promises(fx);
        }
    }

    pub(super) fn on_promise(
        &mut self,
        peer: usize,
        ballot: Ballot,
        report: PromiseReport,
        fx: &mut Effects<V>,
    ) {
        self.replica.view.note_chosen(peer, report.chosen);
        match &mut self.role {
            RoleState::Preparing(round) if round.ballot() == ballot => {
                let is_new = round.add_promise(peer, &report);
                if is_new {
                    self.count_promises(fx);
                }
            }
            RoleState::Recovering(recovery) if recovery.ballot() == ballot => {
                recovery.add_promise(peer, &report.accepted);
                self.replica.view.note_answer(peer);
            }
            _ => {}
        }
    }

    fn count_promises(&mut self, fx: &mut Effects<V>) {
        let RoleState::Preparing(round) = &mut self.role else { return };
        // Well within the time after which those who promised campaign themselves.
        let wait = self.replica.view.config().election_timeout * 3 / 4;
        match round.count_promises(wait, &self.replica.view) {
            Promises::Missing => {}
            Promises::AwaitOthers(until) => self.replica.election.campaign_not_before(until + wait),
            Promises::Quorum(target, reports) => {
                let ballot = round.ballot();
                self.start_recovery(ballot, target, reports, fx);
            }
        }
    }

    pub(super) fn on_nack(&mut self, ballot: Ballot, promised: Ballot, fx: &mut Effects<V>) {
        self.replica.election.note_ballot(promised);
        let own = match &self.role {
            RoleState::Following | RoleState::PreVoting(_) => None,
            RoleState::Preparing(round) => Some(round.ballot()),
            RoleState::Recovering(recovery) => Some(recovery.ballot()),
            RoleState::Leading(leading) => Some(leading.ballot()),
        };
        if own == Some(ballot) && promised > ballot {
            self.end_transfer(Some(promised.node), fx);
            self.give_up(fx);
        }
    }

    /// Ends the campaign or the leadership and waits for others to campaign.
    pub(super) fn give_up(&mut self, fx: &mut Effects<V>) {
        if !matches!(self.role, RoleState::Leading(_)) {
            self.replica.election.note_failure();
        }
        self.follow(None, fx);
        self.replica.schedule_election();
    }

    /// Back to following, from whatever role; the caller says when to campaign next.
    pub(super) fn follow(&mut self, leader: Option<NodeId>, fx: &mut Effects<V>) {
        self.end_transfer(None, fx);
        self.role = RoleState::Following;
        self.replica.election.set_leader(leader);
        self.replica.read_index.restart(&mut self.replica.counters);
        self.report_role(fx);
    }

    pub(super) fn report_role(&mut self, fx: &mut Effects<V>) {
        let role = self.role();
        if role != self.reported_role {
            self.reported_role = role;
            fx.push(Effect::RoleChanged(role));
        }
    }

    /// A new connection to the peer stands: what was asked of it before may be lost.
    pub(super) fn repeat_campaign(&mut self, peer: usize, fx: &mut Effects<V>) {
        let chosen = self.chosen();
        match &self.role {
            RoleState::PreVoting(round) if !round.has_grant_of(peer) => {
                let ballot = round.ballot();
                self.replica.view.send(peer, Message::PreVote { ballot, chosen }, fx);
            }
            RoleState::Preparing(round)
                if !round.has_promise_of(peer)
                    && self.replica.acceptor.promised_durable() >= round.ballot() =>
            {
                let (ballot, release) = (round.ballot(), round.release());
                self.replica.view.send(peer, Message::Prepare { ballot, chosen, release }, fx);
            }
            RoleState::Recovering(recovery) => {
                let ballot = recovery.ballot();
                self.replica.heartbeat_sequence += 1;
                let sequence = self.replica.heartbeat_sequence;
                let message = Message::Heartbeat { ballot, chosen, sequence, lease_ms: 0 };
                self.replica.view.send(peer, message, fx);
            }
            _ => {}
        }
    }

    // ---- the values of earlier ballots ----

    fn start_recovery(
        &mut self,
        ballot: Ballot,
        target: Slot,
        reports: Reports<V>,
        fx: &mut Effects<V>,
    ) {
        assert_eq!(ballot, self.promised(), "a candidate keeps its own promise");
        let durable = self.replica.acceptor.promised_durable();
        assert!(durable >= ballot, "prepares leave once the own promise is durable");
        for peer in self.replica.view.peer_indices() {
            self.replica.view.note_answer(peer);
        }
        self.replica.counters.recovery_learnt_prefix += u64::from(self.chosen() < target);
        self.role =
            RoleState::Recovering(Recovery::new(ballot, target, reports, &self.replica.view));
        self.try_finish_recovery(fx);
        if self.is_recovering() {
            // Those who promised must not campaign meanwhile.
            self.recovery_heartbeat(ballot, fx);
        }
    }

    fn recovery_heartbeat(&mut self, ballot: Ballot, fx: &mut Effects<V>) {
        self.replica.heartbeat_sequence += 1;
        let (chosen, sequence) = (self.chosen(), self.replica.heartbeat_sequence);
        for peer in self.replica.view.peer_indices() {
            let message = Message::Heartbeat { ballot, chosen, sequence, lease_ms: 0 };
            self.replica.view.send(peer, message, fx);
        }
    }

    pub(super) fn recovery_tick(&mut self, fx: &mut Effects<V>) {
        let RoleState::Recovering(recovery) = &mut self.role else { return };
        if !recovery.take_heartbeat(&self.replica.view) {
            return;
        }
        let (ballot, is_stuck) = (recovery.ballot(), recovery.is_stuck(&self.replica.view));
        self.replica.counters.recovery_stuck += u64::from(is_stuck);
        if is_stuck || !self.replica.view.has_quorum_contact() || self.replica.is_disk_stalled() {
            return self.give_up(fx);
        }
        self.recovery_heartbeat(ballot, fx);
        self.try_finish_recovery(fx);
    }

    /// Leads when nothing is missing any more; asks for what is missing otherwise.
    pub(super) fn try_finish_recovery(&mut self, fx: &mut Effects<V>) {
        let RoleState::Recovering(recovery) = &mut self.role else { return };
        let ballot = recovery.ballot();
        match recovery.needs(&self.replica.acceptor) {
            Needs::ChosenPrefix => self.fetch_missing(None, fx),
            Needs::Values => {
                let fetches = recovery.next_fetches(
                    &self.replica.acceptor,
                    &self.replica.view,
                    &mut self.replica.counters,
                );
                for (peer, slot) in fetches {
                    self.replica.view.send(peer, Message::FetchAccepted { ballot, slot }, fx);
                }
            }
            Needs::Nothing(reports) => self.lead_with(ballot, reports, fx),
        }
    }

    pub(super) fn on_accepted_value(
        &mut self,
        peer: usize,
        ballot: Ballot,
        slot: Slot,
        (accepted, value): (Ballot, V),
        fx: &mut Effects<V>,
    ) {
        let RoleState::Recovering(recovery) = &mut self.role else { return };
        if recovery.ballot() == ballot {
            recovery.add_value(slot, accepted, value, self.replica.view.now());
            self.replica.view.note_answer(peer);
            self.try_finish_recovery(fx);
        }
    }

    // ---- from one epoch to the next; see `membership` ----

    /// The epoch of the slot after the chosen watermark.
    pub fn epoch(&self) -> Epoch {
        self.replica.epoch()
    }

    /// Whether it asks for pre-votes: no campaign is under way.
    pub fn is_pre_voting(&self) -> bool {
        matches!(self.role, RoleState::PreVoting(_))
    }

    /// Changes how much this replica is wanted as the leader.
    pub fn set_priority(&mut self, priority: u8) {
        self.replica.view.set_priority(priority);
    }

    /// The slots up to the watermark have led to this membership. What a campaign has collected
    /// was counted by the old one.
    pub(super) fn end_epoch(&mut self, next: Membership, fx: &mut Effects<V>) {
        self.replica.election.note_ballot(next.ballot_floor());
        self.replica.view.set_membership(next);
        if !matches!(self.role, RoleState::Following | RoleState::Leading(_)) {
            self.follow(None, fx);
            self.replica.schedule_election();
        }
    }

    /// Ends the step in which an epoch has ended: only now may the members' indices change.
    pub(super) fn begin_epoch(&mut self, fx: &mut Effects<V>) {
        let led = matches!(self.role, RoleState::Leading(_));
        let leads_on = led && self.replica.view.may_lead(self.replica.view.own());
        if let RoleState::Leading(leading) = &mut self.role {
            leading.send_watermark(&self.replica, fx);
        }
        if leads_on {
            self.end_transfer(None, fx);
            self.replica.read_index.restart(&mut self.replica.counters);
            self.replica.election.set_leader(None);
            self.role = RoleState::Following;
        } else if led {
            self.give_up(fx);
        }
        let Membership { epoch, members, .. } = self.replica.view.membership().clone();
        self.newer_members(epoch, members, fx);
        if leads_on {
            // Without pre-votes: the others hear a leader, and would refuse them.
            self.start_prepare(self.replica.campaign_ballot(), Release::NONE, fx);
            self.report_role(fx);
        }
    }

    /// Talks to these members from now on, and forgets all that is kept by the members' indices.
    pub(super) fn newer_members(
        &mut self,
        epoch: Epoch,
        members: Vec<NodeId>,
        fx: &mut Effects<V>,
    ) {
        if !self.replica.view.are_newer(epoch, &members) {
            return;
        }
        if !matches!(self.role, RoleState::Following) {
            self.give_up(fx);
        }
        self.replica.view.set_members(epoch, members);
        self.replica.transfer_backoff = TransferBackoff::new(self.replica.view.member_count());
        self.replica.catch_up = CatchUp::default();
        self.fetch_missing(None, fx);
    }
}
