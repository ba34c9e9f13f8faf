//! Decides when to campaign and with which ballot, and runs the pre-vote.
//!
//! `Core` calls it. Guarantee: a ballot to campaign with is above every ballot that this replica
//! has promised or heard of, or is its own and nothing was proposed under it. The rest affects only
//! performance.
//!
//! Source: the pre-vote of Ongaro's thesis (2014), section 9.6.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Ballot, Instant, NodeId, Slot};

use crate::members::group_view::GroupView;
use crate::members::quorum::Votes;

/// Rounds above this are treated as corrupt and ignored: no cluster gets here by campaigning, and a
/// ballot above every other could never be outbid.
pub(crate) const ROUND_MAX: u64 = 1 << 62;

/// How many times a pre-vote restarts immediately with a higher round after a voter reports a
/// higher promise.
const PRE_VOTE_RESTARTS_MAX: u32 = 3;

/// How many times a lost pre-vote is retried after only a short delay. The voters' leases to the
/// old leader may expire slightly later than the candidate's.
const PRE_VOTE_RETRIES_MAX: u32 = 10;

/// The back-off between failed campaigns grows to this many election timeouts.
const BACKOFF_TIMEOUTS_MAX: u32 = 4;

/// The known leader, and the timing and ballot of this replica's next campaign.
#[derive(Clone, Debug)]
pub(crate) struct Election {
    /// The leader heard from within the election timeout; this replica itself while it leads.
    leader: Option<NodeId>,
    leader_heard_at: Instant,
    /// When to campaign (again), while not recovering or leading.
    campaign_at: Instant,
    /// The randomized delay between a leader's last message and the next campaign.
    delay: Duration,
    /// The highest ballot that a peer has mentioned. The next campaign must exceed it.
    seen: Ballot,
    /// The ballot of this process's last campaign, if nothing was proposed under it. It may be
    /// reused.
    unused: Option<Ballot>,
    /// Campaigns in a row that got past the pre-vote and failed.
    failures: u32,
    /// Whether this replica has deferred a campaign since it last heard from a leader.
    has_deferred: bool,
    /// The number of quick pre-vote retries since this replica last heard from a leader.
    pre_vote_retries: u32,
}

impl Election {
    /// Creates the state with a campaign due at once. Call [`Election::schedule`] to delay it.
    pub(crate) fn new(promised: Ballot, view: &GroupView) -> Election {
        Election {
            leader: None,
            leader_heard_at: view.now(),
            campaign_at: view.now(),
            delay: view.config().election_timeout,
            seen: promised.max(view.membership().ballot_floor()),
            unused: None,
            failures: 0,
            has_deferred: false,
            pre_vote_retries: 0,
        }
    }

    // ---- the leader ----

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub(crate) fn set_leader(&mut self, leader: Option<NodeId>) {
        self.leader = leader;
    }

    /// Whether the leader was heard within the election timeout.
    pub(crate) fn hears_leader(&self, view: &GroupView) -> bool {
        let silence = view.now().since(self.leader_heard_at);
        self.leader.is_some() && silence < view.config().election_timeout
    }

    /// Records a message from a leader or a recovering candidate, and resets the back-off.
    pub(crate) fn note_leader_heard(&mut self, now: Instant) {
        self.leader_heard_at = now;
        self.failures = 0;
        self.has_deferred = false;
        self.pre_vote_retries = 0;
    }

    /// Called when this replica leads now.
    pub(crate) fn won(&mut self, own: NodeId) {
        self.leader = Some(own);
        self.unused = None;
        self.failures = 0;
        self.has_deferred = false;
    }

    // ---- the time of the next campaign ----

    pub(crate) fn campaign_at(&self) -> Instant {
        self.campaign_at
    }

    /// Picks a random time for the next campaign, and delays it by `handicap`.
    pub(crate) fn schedule(&mut self, handicap: Duration, view: &GroupView, rng: &mut Rng) {
        let timeout = view.config().election_timeout;
        let spread = 2 + self.failures.min(BACKOFF_TIMEOUTS_MAX);
        self.delay = rng.between(timeout, timeout * spread) + handicap;
        self.campaign_at = view.now() + self.delay;
    }

    /// Restarts the election timer with the same delay, after a message from the current leader.
    pub(crate) fn postpone(&mut self, now: Instant) {
        self.campaign_at = now + self.delay;
    }

    pub(crate) fn set_campaign_at(&mut self, at: Instant) {
        self.campaign_at = at;
    }

    pub(crate) fn campaign_by(&mut self, at: Instant) {
        self.campaign_at = self.campaign_at.min(at);
    }

    pub(crate) fn campaign_not_before(&mut self, at: Instant) {
        self.campaign_at = self.campaign_at.max(at);
    }

    /// Counts a failed campaign, which lengthens the delay before the next one.
    pub(crate) fn note_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Whether to defer this campaign to other members. Returns true only once until a leader is
    /// heard again.
    pub(crate) fn defer(&mut self) -> bool {
        !std::mem::replace(&mut self.has_deferred, true)
    }

    /// Schedules a quick retry of a lost pre-vote, unless the retries are used up.
    pub(crate) fn retry_pre_vote_soon(&mut self, view: &GroupView, rng: &mut Rng) {
        if self.pre_vote_retries < PRE_VOTE_RETRIES_MAX {
            self.pre_vote_retries += 1;
            let interval = view.config().heartbeat_interval;
            self.campaign_by(view.now() + rng.between(interval / 2, interval));
        }
    }

    // ---- ballots ----

    /// Records a ballot that a peer has reported, so that the next campaign exceeds it.
    pub(crate) fn note_ballot(&mut self, ballot: Ballot) {
        if ballot.round < ROUND_MAX {
            self.seen = self.seen.max(ballot);
        }
    }

    /// The ballot for the next campaign. The last campaign's ballot is reused if it is still the
    /// highest, which is safe because nothing was proposed under it. Without reuse, slow disks
    /// could make campaigns time out and raise the round endlessly.
    pub(crate) fn campaign_ballot(&self, promised: Ballot, own: NodeId) -> Ballot {
        match self.unused {
            Some(ballot) if ballot == promised && ballot >= self.seen => ballot,
            _ => self.seen.max(promised).next_for(own),
        }
    }

    /// Called when a campaign with this ballot begins.
    pub(crate) fn note_campaign(&mut self, ballot: Ballot) {
        self.unused = Some(ballot);
    }

    /// The state that determines the ballots of later campaigns. Ballots below the promise have no
    /// influence, and are left out.
    pub(crate) fn fingerprint(&self, promised: Ballot) -> (Ballot, Option<Ballot>) {
        (self.seen.max(promised), self.unused.filter(|ballot| *ballot == promised))
    }
}

/// Whether the watermark `chosen` trails `known` by more slots than are normally in flight when a
/// leader dies.
pub(crate) fn is_far_behind(chosen: Slot, known: Slot, view: &GroupView) -> bool {
    let few = view.config().fetch_slots_max.min(view.config().window_slots_max);
    chosen < known && chosen.distance_to(known) > few
}

/// A pre-vote in progress, which asks the peers whether a campaign would succeed.
#[derive(Clone, Debug, Hash)]
pub(crate) struct PreVoteRound {
    /// The ballot that the campaign would use.
    ballot: Ballot,
    grants: Votes,
    refusals: Votes,
    restarts: u32,
}

impl PreVoteRound {
    /// Starts a pre-vote in which only this replica has voted so far.
    pub(crate) fn new(ballot: Ballot, restarts: u32, view: &GroupView) -> PreVoteRound {
        let grants = Votes::only(view.own());
        PreVoteRound { ballot, grants, refusals: Votes::NONE, restarts }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(crate) fn has_grant_of(&self, peer: usize) -> bool {
        self.grants.has(peer)
    }

    pub(crate) fn add_grant(&mut self, peer: usize) {
        self.grants.add(peer);
    }

    pub(crate) fn is_won(&self, view: &GroupView) -> bool {
        view.is_prepare_quorum(self.grants)
    }

    /// The new restart count, if the pre-vote should restart with a higher ballot: the refusing
    /// voter has `promised` this ballot or a higher one, and the restart limit is not reached.
    pub(crate) fn restarts_above(&self, promised: Ballot) -> Option<u32> {
        let is_outbid = promised >= self.ballot && self.restarts < PRE_VOTE_RESTARTS_MAX;
        is_outbid.then_some(self.restarts + 1)
    }

    /// Counts a refusal. Returns true if it is not a duplicate and the round can no longer be won.
    pub(crate) fn is_lost_by_refusal(&mut self, peer: usize, view: &GroupView) -> bool {
        let is_new = self.refusals.add(peer);
        let mut possible = Votes::NONE;
        for member in (0..view.member_count()).filter(|member| !self.refusals.has(*member)) {
            possible.add(member);
        }
        is_new && !view.is_prepare_quorum(possible)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    const OWN: NodeId = NodeId(1);

    #[test]
    fn ballot_is_repeated_only_while_it_is_the_highest() {
        let view = GroupView::new(Config::new(OWN, [1, 2, 3].map(NodeId).to_vec()), Instant(0));
        let mut election = Election::new(Ballot::NONE, &view);
        let first = election.campaign_ballot(Ballot::NONE, OWN);
        assert_eq!(first, Ballot { round: 1, node: OWN });
        election.note_campaign(first);
        assert_eq!(election.campaign_ballot(first, OWN), first, "nothing was proposed under it");
        election.note_ballot(Ballot { round: 1, node: NodeId(2) });
        assert_eq!(election.campaign_ballot(first, OWN), Ballot { round: 2, node: OWN });
        election.won(OWN);
        assert_eq!(election.campaign_ballot(first, OWN), Ballot { round: 2, node: OWN });
    }

    #[test]
    fn ballot_out_of_range_is_ignored() {
        let view = GroupView::new(Config::new(OWN, [1, 2, 3].map(NodeId).to_vec()), Instant(0));
        let mut election = Election::new(Ballot::NONE, &view);
        election.note_ballot(Ballot { round: ROUND_MAX, node: NodeId(2) });
        assert_eq!(election.campaign_ballot(Ballot::NONE, OWN).round, 1);
    }
}
