//! Phase 1: when to campaign, replies to other candidates, role changes, and new epochs.
//!
//! The candidate's own side is in `candidacy`, with the reason why a campaign is safe at any time.
//! The timing of a campaign affects only performance.

use std::time::Duration;

use loggos_base::{Ballot, Epoch, NodeId, Slot};

use super::{Core, RoleState};
use crate::Value;
use crate::durability::own_disk;
use crate::interface::effect::{Effect, Effects};
use crate::interface::message::{Message, Release};
use crate::members::membership::Membership;
use crate::phase1::transfer::TransferBackoff;
use crate::roles::candidacy::{Candidacy, Outcome};
use crate::roles::replica::Replica;

impl<V: Value> Core<V> {
    // ---- when to campaign ----

    pub(super) fn election_tick(&mut self, fx: &mut Effects<V>) {
        if !self.config().may_campaign {
            return;
        }
        self.as_candidate(fx, Candidacy::count_promises);
        match self.role {
            RoleState::Leading(_) | RoleState::Campaigning(Candidacy::Recovering(_)) => return,
            _ if self.replica.view.now() < self.replica.election.campaign_at() => return,
            RoleState::Campaigning(Candidacy::Preparing(_)) => self.replica.election.note_failure(),
            RoleState::Following | RoleState::Campaigning(Candidacy::PreVoting(_)) => {}
        }
        let may_lead = self.replica.view.may_lead(self.replica.view.own());
        if !may_lead {
            // This replica may not lead, but still sends pre-votes, which carry its chosen
            // watermark. After a membership change, that may be the only way for the new voters to
            // learn of it.
            self.replica.ask_for_pre_votes(self.replica.campaign_ballot(), fx);
        }
        self.replica.ask_for_unreplayed(fx);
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
            return self.replica.election.set_campaign_at(self.replica.lease_grantor.bound_until());
        }
        self.role = RoleState::Campaigning(Candidacy::pre_voting(0, &mut self.replica));
        self.report_role(fx);
        self.as_candidate(fx, Candidacy::begin);
    }

    /// Handles a broken connection from `id`. If `id` is the leader, an election is scheduled
    /// early.
    pub(super) fn leader_lost(&mut self, id: NodeId, fx: &mut Effects<V>) {
        if matches!(self.role, RoleState::Following) && self.leader() == Some(id) {
            self.follow(None, fx);
            let soon = self.config().election_timeout / 8;
            // Nobody can be elected until the lease granted to the lost leader expires.
            let now = self.replica.view.now();
            let from = now.max(self.replica.lease_grantor.bound_until());
            let handicap =
                own_disk::election_handicap(self.replica.acceptor.persists(), &self.replica.view);
            let delay = self.replica.rng.between(Duration::ZERO, soon) + handicap;
            self.replica.election.set_campaign_at(from + delay);
        }
    }

    // ---- the pre-vote ----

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
        self.as_candidate(fx, |candidacy, replica, fx| {
            candidacy.on_pre_vote_reply(peer, (ballot, granted), promised, replica, fx)
        });
        self.role.fetch_missing(Some(peer), &mut self.replica, fx);
    }

    // ---- phase 1a and 1b ----

    /// Campaigns without a pre-vote.
    pub(super) fn start_prepare(&mut self, release: Release, fx: &mut Effects<V>) {
        let ballot = self.replica.campaign_ballot();
        self.role =
            RoleState::Campaigning(Candidacy::preparing(ballot, release, &mut self.replica));
        self.as_candidate(fx, Candidacy::begin);
        self.report_role(fx);
    }

    /// If this replica is a candidate, runs one step of its campaign and applies the outcome.
    pub(super) fn as_candidate(
        &mut self,
        fx: &mut Effects<V>,
        step: impl FnOnce(&mut Candidacy<V>, &mut Replica<V>, &mut Effects<V>) -> Outcome<V>,
    ) {
        let RoleState::Campaigning(candidacy) = &mut self.role else { return };
        match step(candidacy, &mut self.replica, fx) {
            Outcome::Open => {}
            Outcome::Won(ballot, reports) => self.lead_with(ballot, reports, fx),
            Outcome::Deferred => {
                self.follow(None, fx);
                self.replica.schedule_election();
            }
            Outcome::Lost => self.give_up(fx),
        }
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
        // A lease holder may serve reads until the grant expires, so no other member may be elected
        // before then unless the lease was released. The candidate will retry.
        let now = self.replica.view.now();
        let is_new = ballot > self.promised();
        if is_new && self.replica.lease_grantor.is_bound_against(Some(ballot.node), release, now) {
            return;
        }
        let (accepted, truncated) =
            (self.replica.acceptor.report(), self.replica.own_truncation.is_some());
        let promise = Message::Promise { ballot, chosen: self.chosen(), accepted, truncated };
        if is_new {
            self.replica.lease_grantor.note_release(release, now);
            self.role.end_transfer(Some(ballot.node), &self.replica, fx);
            self.follow(None, fx);
            self.replica.schedule_election();
            let then = vec![self.replica.view.outgoing(peer, promise)];
            self.replica.acceptor.promise(ballot, then, now, fx);
        } else if self.replica.acceptor.promised_durable() >= ballot {
            // A repeated Prepare: resend the promise, since the first reply may have been lost.
            self.replica.view.send(peer, promise, fx);
        }
        self.role.fetch_missing(Some(peer), &mut self.replica, fx);
    }

    pub(super) fn on_nack(&mut self, ballot: Ballot, promised: Ballot, fx: &mut Effects<V>) {
        self.replica.election.note_ballot(promised);
        let own = match &self.role {
            RoleState::Following => None,
            RoleState::Campaigning(candidacy) => candidacy.ballot(),
            RoleState::Leading(leading) => Some(leading.ballot()),
        };
        if own == Some(ballot) && promised > ballot {
            self.role.end_transfer(Some(promised.node), &self.replica, fx);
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

    /// Becomes a follower, from any role. The caller must schedule the next election.
    pub(super) fn follow(&mut self, leader: Option<NodeId>, fx: &mut Effects<V>) {
        self.role.end_transfer(None, &self.replica, fx);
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

    // ---- from one epoch to the next; see `membership` ----

    /// The epoch of the slot after the chosen watermark.
    pub fn epoch(&self) -> Epoch {
        self.replica.epoch()
    }

    /// Whether this replica is collecting pre-votes, and has not yet begun phase 1.
    pub fn is_pre_voting(&self) -> bool {
        matches!(self.role, RoleState::Campaigning(Candidacy::PreVoting(_)))
    }

    /// Sets this replica's leadership priority.
    pub fn set_priority(&mut self, priority: u8) {
        self.replica.view.set_priority(priority);
    }

    /// Adopts the membership chosen for the next epoch. Any campaign is abandoned, because its
    /// votes were counted under the old membership.
    pub(super) fn end_epoch(&mut self, next: Membership, fx: &mut Effects<V>) {
        self.replica.election.note_ballot(next.ballot_floor());
        self.replica.view.set_membership(next);
        if !matches!(self.role, RoleState::Following | RoleState::Leading(_)) {
            self.follow(None, fx);
            self.replica.schedule_election();
        }
    }

    /// Completes an epoch change. Runs at the end of the step, when member indices can safely
    /// change.
    pub(super) fn begin_epoch(&mut self, fx: &mut Effects<V>) {
        let led = matches!(self.role, RoleState::Leading(_));
        let leads_on = led && self.replica.view.may_lead(self.replica.view.own());
        if let RoleState::Leading(leading) = &mut self.role {
            leading.send_watermark(&self.replica, fx);
        }
        if leads_on {
            self.role.end_transfer(None, &self.replica, fx);
            self.replica.read_index.restart(&mut self.replica.counters);
            self.replica.election.set_leader(None);
            self.role = RoleState::Following;
        } else if led {
            self.give_up(fx);
        }
        let Membership { epoch, members, .. } = self.replica.view.membership().clone();
        self.newer_members(epoch, members, fx);
        if leads_on {
            // Skip the pre-vote: the peers have recently heard from a leader, and would refuse it.
            self.start_prepare(Release::NONE, fx);
        }
    }

    /// Switches to a newer member list, and resets the state that depends on member indices.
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
        self.replica.catch_up.restart();
        self.role.fetch_missing(None, &mut self.replica, fx);
    }
}
