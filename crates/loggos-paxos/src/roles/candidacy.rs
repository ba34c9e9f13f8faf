//! The candidate: the pre-vote, the promises of phase 1, and the values of earlier ballots.
//!
//! `Core` holds a [`Candidacy`] while it campaigns, and lends it the `Replica`. A candidacy
//! advances through its stages by itself, and returns an [`Outcome`] when `Core` must change its
//! role.
//!
//! A campaign at any time is safe as long as its ballot is above every promise and its own promise
//! is durable before its prepares are sent, so that no ballot is used twice, not even after a
//! crash.

use loggos_base::{Ballot, Instant, Slot};

use crate::Value;
use crate::interface::effect::{Effect, Effects};
use crate::interface::message::{Message, Release};
use crate::phase1::election::{PreVoteRound, is_far_behind};
use crate::phase1::promises::{PrepareRound, PromiseReport, Promises};
use crate::phase1::recovery::{Needs, Recovery, Reports};
use crate::roles::replica::Replica;

/// The state of a replica while it campaigns.
#[derive(Clone)]
pub(crate) enum Candidacy<V> {
    /// Asks whether a campaign would succeed.
    PreVoting(PreVoteRound),
    /// Phase 1: collects promises.
    Preparing(PrepareRound<V>),
    /// A quorum has promised; collects the values of earlier ballots.
    Recovering(Recovery<V>),
}

/// Whether a candidacy has ended, and how.
#[must_use]
pub(crate) enum Outcome<V> {
    /// The replica remains a candidate.
    Open,
    /// The replica leads at this ballot, and must propose these values again.
    Won(Ballot, Reports<V>),
    /// The replica withdraws in favour of a peer that knows more chosen slots.
    Deferred,
    /// The campaign has failed.
    Lost,
}

impl<V: Value> Candidacy<V> {
    // ---- starting a campaign ----

    /// Creates a candidacy that starts with a pre-vote. Call [`Candidacy::begin`] next.
    pub(crate) fn pre_voting(restarts: u32, replica: &mut Replica<V>) -> Candidacy<V> {
        let round = PreVoteRound::new(replica.campaign_ballot(), restarts, &replica.view);
        replica.election.set_leader(None);
        replica.schedule_election();
        Candidacy::PreVoting(round)
    }

    /// Creates a candidacy that skips the pre-vote. Call [`Candidacy::begin`] next.
    pub(crate) fn preparing(
        ballot: Ballot,
        release: Release,
        replica: &mut Replica<V>,
    ) -> Candidacy<V> {
        replica.counters.elections += 1;
        let (chosen, has_truncated) = (replica.chosen(), replica.own_truncation.is_some());
        replica.election.note_campaign(ballot);
        replica.schedule_election();
        Candidacy::Preparing(PrepareRound::new(ballot, chosen, release, has_truncated))
    }

    /// Sends the first messages of the stage that was just entered.
    pub(crate) fn begin(&mut self, replica: &mut Replica<V>, fx: &mut Effects<V>) -> Outcome<V> {
        match self {
            Candidacy::PreVoting(round) if round.is_won(&replica.view) => {
                *self = Candidacy::preparing(round.ballot(), Release::NONE, replica);
                self.begin(replica, fx)
            }
            Candidacy::PreVoting(round) => {
                replica.ask_for_pre_votes(round.ballot(), fx);
                Outcome::Open
            }
            Candidacy::Preparing(round) => {
                let (ballot, release) = (round.ballot(), round.release());
                self.send_prepares(ballot, release, replica, fx)
            }
            Candidacy::Recovering(recovery) => {
                let ballot = recovery.ballot();
                let outcome = self.try_finish_recovery(replica, fx);
                if matches!(outcome, Outcome::Open) {
                    // Heartbeats keep the peers that promised from campaigning during recovery.
                    heartbeat_all(ballot, replica, fx);
                }
                outcome
            }
        }
    }

    // ---- in any stage ----

    /// The ballot that the candidate has asked its peers to promise. `None` during the pre-vote.
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        match self {
            Candidacy::PreVoting(_) => None,
            Candidacy::Preparing(round) => Some(round.ballot()),
            Candidacy::Recovering(recovery) => Some(recovery.ballot()),
        }
    }

    /// When the candidacy needs a tick, if the next campaign is planned for `campaign_at`.
    pub(crate) fn deadline(&self, campaign_at: Instant) -> Instant {
        match self {
            Candidacy::PreVoting(_) => campaign_at,
            Candidacy::Preparing(round) => {
                round.wait_until().map_or(campaign_at, |until| until.min(campaign_at))
            }
            Candidacy::Recovering(recovery) => recovery.heartbeat_at(),
        }
    }

    /// Resends the current stage's request to a peer that has reconnected, since it may have been
    /// lost.
    pub(crate) fn repeat_to(&self, peer: usize, replica: &mut Replica<V>, fx: &mut Effects<V>) {
        let chosen = replica.chosen();
        match self {
            Candidacy::PreVoting(round) if !round.has_grant_of(peer) => {
                let ballot = round.ballot();
                replica.view.send(peer, Message::PreVote { ballot, chosen }, fx);
            }
            Candidacy::Preparing(round)
                if !round.has_promise_of(peer)
                    && replica.acceptor.promised_durable() >= round.ballot() =>
            {
                let (ballot, release) = (round.ballot(), round.release());
                replica.view.send(peer, Message::Prepare { ballot, chosen, release }, fx);
            }
            Candidacy::Recovering(recovery) => {
                replica.heartbeat_sequence += 1;
                let (ballot, sequence) = (recovery.ballot(), replica.heartbeat_sequence);
                let message = Message::Heartbeat { ballot, chosen, sequence, lease_ms: 0 };
                replica.view.send(peer, message, fx);
            }
            _ => {}
        }
    }

    // ---- the pre-vote ----

    pub(crate) fn on_pre_vote_reply(
        &mut self,
        peer: usize,
        (ballot, granted): (Ballot, bool),
        promised: Ballot,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        if let Candidacy::PreVoting(round) = self
            && round.ballot() == ballot
        {
            if granted {
                round.add_grant(peer);
                if round.is_won(&replica.view) {
                    return self.campaign_or_defer(ballot, replica, fx);
                }
            } else if let Some(restarts) = round.restarts_above(promised) {
                *self = Candidacy::pre_voting(restarts, replica);
                return self.begin(replica, fx);
            } else if round.is_lost_by_refusal(peer, &replica.view) {
                replica.election.retry_pre_vote_soon(&replica.view, &mut replica.rng);
            }
        }
        Outcome::Open
    }

    /// Starts phase 1 after a successful pre-vote, unless another member should lead. A candidate
    /// that is far behind defers once, because the cluster would have to wait while it learnt the
    /// chosen prefix. A candidate that needs a snapshot or disk space always defers to a voter that
    /// is ahead. It does not do so for members without a vote: their damaged logs may never yield a
    /// complete snapshot, whereas a campaign recovers the missing slots from the voters.
    fn campaign_or_defer(
        &mut self,
        ballot: Ballot,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        let view = &replica.view;
        let known = view.peer_indices().map(|peer| view.peer(peer).chosen()).max();
        let is_far = known.is_some_and(|known| is_far_behind(replica.chosen(), known, view));
        let is_voter_ahead = view
            .peer_indices()
            .map(|peer| view.peer(peer))
            .any(|peer| peer.is_connected() && peer.has_vote() && peer.chosen() > replica.chosen());
        let cannot_learn =
            replica.snapshot_source().is_some() || replica.acceptor.lacks_room_to_learn();
        let awaits_snapshot = cannot_learn && is_voter_ahead;
        if awaits_snapshot || is_far && replica.election.defer() {
            return Outcome::Deferred;
        }
        *self = Candidacy::preparing(ballot, Release::NONE, replica);
        self.begin(replica, fx)
    }

    // ---- promises ----

    fn send_prepares(
        &mut self,
        ballot: Ballot,
        release: Release,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        let message = Message::Prepare { ballot, chosen: replica.chosen(), release };
        let peers = replica.view.peer_indices();
        let prepares = peers.map(|peer| replica.view.outgoing(peer, message.clone()));
        if ballot > replica.promised() {
            let then = prepares.collect();
            replica.acceptor.promise(ballot, then, replica.view.now(), fx);
        } else if replica.acceptor.promised_durable() >= ballot {
            fx.extend(prepares.map(Effect::Send));
            return self.own_promise_durable(ballot, replica, fx);
        }
        // If the ballot's promise is still being written, its completion sends the prepares.
        Outcome::Open
    }

    pub(crate) fn own_promise_durable(
        &mut self,
        ballot: Ballot,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        match self {
            Candidacy::Preparing(round) if round.ballot() == ballot => {
                round.add_own_promise(replica.view.own());
                self.count_promises(replica, fx)
            }
            _ => Outcome::Open,
        }
    }

    pub(crate) fn on_promise(
        &mut self,
        peer: usize,
        ballot: Ballot,
        report: &PromiseReport,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        match self {
            Candidacy::Preparing(round) if round.ballot() == ballot => {
                let is_new = round.add_promise(peer, report);
                if is_new {
                    return self.count_promises(replica, fx);
                }
            }
            Candidacy::Recovering(recovery) if recovery.ballot() == ballot => {
                recovery.add_promise(peer, &report.accepted);
                replica.view.note_answer(peer);
            }
            _ => {}
        }
        Outcome::Open
    }

    /// Begins the recovery once a quorum has promised.
    pub(crate) fn count_promises(
        &mut self,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        let Candidacy::Preparing(round) = self else { return Outcome::Open };
        // Wait less than an election timeout, or the peers that promised would start campaigning.
        let wait = replica.view.config().election_timeout * 3 / 4;
        match round.count_promises(wait, &replica.acceptor, &replica.view) {
            Promises::Missing => Outcome::Open,
            Promises::AwaitOthers(until) => {
                replica.election.campaign_not_before(until + wait);
                Outcome::Open
            }
            Promises::Quorum(target, reports) => {
                *self = Candidacy::recovering(round.ballot(), target, reports, replica);
                self.begin(replica, fx)
            }
        }
    }

    // ---- the values of earlier ballots ----

    fn recovering(
        ballot: Ballot,
        target: Slot,
        reports: Reports<V>,
        replica: &mut Replica<V>,
    ) -> Candidacy<V> {
        assert_eq!(ballot, replica.promised(), "a candidate keeps its own promise");
        let durable = replica.acceptor.promised_durable();
        assert!(durable >= ballot, "prepares leave once the own promise is durable");
        for peer in replica.view.peer_indices() {
            replica.view.note_answer(peer);
        }
        replica.counters.recovery_learnt_prefix += u64::from(replica.chosen() < target);
        Candidacy::Recovering(Recovery::new(ballot, target, reports, &replica.view))
    }

    pub(crate) fn recovery_tick(
        &mut self,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        let Candidacy::Recovering(recovery) = self else { return Outcome::Open };
        if !recovery.take_heartbeat(&replica.view) {
            return Outcome::Open;
        }
        let is_stuck = recovery.is_stuck(&replica.view);
        if is_stuck {
            replica.counters.recovery_stuck += 1;
            replica.catch_up.stop_waiting(replica.view.now());
        }
        if is_stuck || !replica.view.has_quorum_contact() || replica.is_disk_stalled() {
            return Outcome::Lost;
        }
        heartbeat_all(recovery.ballot(), replica, fx);
        self.try_finish_recovery(replica, fx)
    }

    /// Requests the slots and values that are still missing, or ends the campaign if there are
    /// none.
    pub(crate) fn try_finish_recovery(
        &mut self,
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        let Candidacy::Recovering(recovery) = self else { return Outcome::Open };
        let (ballot, acceptor, view) = (recovery.ballot(), &replica.acceptor, &replica.view);
        match recovery.needs(acceptor) {
            Needs::ChosenPrefix => replica.catch_up.start(None, acceptor, view, fx),
            Needs::Values => {
                for (peer, slot) in recovery.next_fetches(acceptor, view, &mut replica.counters) {
                    view.send(peer, Message::FetchAccepted { ballot, slot }, fx);
                }
            }
            Needs::Nothing(reports) if !reports.fit_disk(acceptor) => return Outcome::Lost,
            Needs::Nothing(reports) => return Outcome::Won(ballot, reports),
        }
        Outcome::Open
    }

    pub(crate) fn on_accepted_value(
        &mut self,
        peer: usize,
        (ballot, slot): (Ballot, Slot),
        (accepted, value): (Ballot, V),
        replica: &mut Replica<V>,
        fx: &mut Effects<V>,
    ) -> Outcome<V> {
        match self {
            Candidacy::Recovering(recovery) if recovery.ballot() == ballot => {
                recovery.add_value(slot, accepted, value, replica.view.now());
                replica.view.note_answer(peer);
                self.try_finish_recovery(replica, fx)
            }
            _ => Outcome::Open,
        }
    }
}

/// Sends a recovering candidate's heartbeat to every peer, without requesting a lease.
fn heartbeat_all<V: Value>(ballot: Ballot, replica: &mut Replica<V>, fx: &mut Effects<V>) {
    replica.heartbeat_sequence += 1;
    let (chosen, sequence) = (replica.chosen(), replica.heartbeat_sequence);
    for peer in replica.view.peer_indices() {
        let message = Message::Heartbeat { ballot, chosen, sequence, lease_ms: 0 };
        replica.view.send(peer, message, fx);
    }
}
