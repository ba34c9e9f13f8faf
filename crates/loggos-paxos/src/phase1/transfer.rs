//! Leadership transfer, to a specified member or to one that is better suited to lead.
//!
//! `Leadership` calls it, and `transfer_policy` selects the targets of automatic transfers. Safety
//! does not depend on this module: the target campaigns with its own ballot, as any replica may at
//! any time. These stages make the transfer fast and invisible to clients:
//!
//! 1. *Catching up*: the leader continues normally until the target is close behind, and free to
//!    lead: one that has just started honours the leases that it may have granted before.
//! 2. *Draining*: it proposes nothing new until everything proposed is chosen, and accepted by the
//!    target or known there. So no append is left with an unknown outcome, and the target has
//!    nothing to fetch.
//! 3. *TimeoutNow sent*: it permanently gives up its leases ([`crate::Release`]), and then sends
//!    `TimeoutNow`. The target campaigns without a pre-vote, which the others would refuse as long
//!    as they hear the leader, and presents the release, without which the grantors would wait for
//!    their grants to expire. The leader keeps sending heartbeats, so that nobody else campaigns,
//!    and steps down when it is asked for its promise like everybody else.
//!
//! Each stage is bounded. On a timeout (the message is lost, the target dies or does not win) the
//! leader resumes at the same ballot, with new leases, which the old release does not cover. Should
//! the target campaign after that, the grantors wait as for any other candidate.
//!
//! Priority must not keep giving the leadership to a member that fails repeatedly or accepts no
//! transfer. Each replica counts the failed transfers to each peer that it observes, either as the
//! leader that attempted one or as the peer's successor. Each consecutive failure doubles the delay
//! before the next attempt, until the peer has led for a long time. The count is kept in memory and
//! affects only timing. Giving up the leadership voluntarily is not a failure, unless the reason is
//! a slow disk. The disk may be slow only under a leader's load, and without the backoff the
//! leadership would keep returning to it.
//!
//! Source: Ongaro's thesis (2014), section 3.10.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use loggos_base::Instant;

use crate::fingerprint::StateFingerprint;
use crate::interface::counters::CoreCounters;
use crate::members::group_view::GroupView;

/// How many election timeouts the target may take to catch up.
const CATCHING_UP_TIMEOUTS_MAX: u32 = 5;

/// How many election timeouts a leader waits, after its election or its last transfer attempt,
/// before transferring to a peer of higher priority. Doubles with each failed transfer to that
/// peer.
pub(crate) const PRIORITY_BACKOFF_TIMEOUTS: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TransferStage {
    /// The leader keeps proposing while the target catches up.
    CatchingUp,
    /// Nothing new is proposed until the target holds everything.
    Draining,
    /// The target has been told to campaign.
    TimeoutNowSent,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    target: usize,
    stage: TransferStage,
    /// The deadline of this stage, after which the leader abandons the transfer.
    until: Instant,
}

/// A leader's transfer, if one is in progress.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    attempt: Option<Attempt>,
    /// The start of the back-off: when this leadership began or its last transfer attempt ended.
    backoff_since: Instant,
}

impl Transfer {
    pub(crate) fn new(now: Instant) -> Transfer {
        Transfer { attempt: None, backoff_since: now }
    }

    pub(crate) fn target(&self) -> Option<usize> {
        self.attempt.map(|attempt| attempt.target)
    }

    pub(crate) fn stage(&self) -> Option<TransferStage> {
        self.attempt.map(|attempt| attempt.stage)
    }

    /// Whether new proposals wait for the transfer to end.
    pub(crate) fn blocks_proposals(&self) -> bool {
        self.stage().is_some_and(|stage| stage != TransferStage::CatchingUp)
    }

    /// Whether the target has been told to campaign. The leader requests no leases in that stage.
    pub(crate) fn is_timeout_now_sent(&self) -> bool {
        self.stage() == Some(TransferStage::TimeoutNowSent)
    }

    pub(crate) fn backoff_since(&self) -> Instant {
        self.backoff_since
    }

    pub(crate) fn start(&mut self, target: usize, view: &GroupView) {
        let until = view.now() + view.config().election_timeout * CATCHING_UP_TIMEOUTS_MAX;
        self.attempt = Some(Attempt { target, stage: TransferStage::CatchingUp, until });
    }

    pub(crate) fn enter(&mut self, stage: TransferStage, view: &GroupView) {
        if let Some(attempt) = &mut self.attempt {
            attempt.stage = stage;
            attempt.until = view.now() + view.config().election_timeout;
        }
    }

    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.attempt.is_some_and(|attempt| now >= attempt.until)
    }

    /// Ends the transfer that is in progress. Returns its target.
    pub(crate) fn end(&mut self, now: Instant) -> Option<usize> {
        let attempt = self.attempt.take()?;
        self.backoff_since = now;
        Some(attempt.target)
    }
}

impl StateFingerprint for Transfer {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let Transfer { attempt, backoff_since: _ } = self;
        let attempt = attempt.map(|Attempt { target, stage, until: _ }| (target, stage));
        attempt.hash(hasher);
    }
}

/// How long a peer has led without another leader in between.
#[derive(Clone, Copy, Debug)]
struct LeaderTenure {
    peer: usize,
    /// How long the peer had led as of `heard_at`. A gap between its messages counts for at most
    /// one election timeout, since it may not have led beyond that.
    led: Duration,
    /// When the peer last sent a message as the leader.
    heard_at: Instant,
}

impl LeaderTenure {
    fn led_by(&self, view: &GroupView) -> Duration {
        let silence = view.now().since(self.heard_at);
        self.led + silence.min(view.config().election_timeout)
    }
}

/// How often transfers to each peer have failed in a row, as far as this replica has seen.
#[derive(Clone, Debug)]
pub(crate) struct TransferBackoff {
    /// Indexed by member. This replica's own entry is unused.
    failed: Vec<u32>,
    /// The tenure of the most recent leader. `None` while this replica leads.
    tenure: Option<LeaderTenure>,
}

impl TransferBackoff {
    pub(crate) fn new(member_count: usize) -> TransferBackoff {
        TransferBackoff { failed: vec![0; member_count], tenure: None }
    }

    /// Failed transfers to the peer, in a row.
    pub(crate) fn failed(&self, peer: usize) -> u32 {
        self.failed[peer]
    }

    /// The delay before a transfer to the peer: `timeouts` election timeouts, doubled for each
    /// consecutive failure.
    pub(crate) fn wait(&self, peer: usize, timeouts: u32, view: &GroupView) -> Duration {
        view.config().election_timeout * (timeouts << self.failed[peer])
    }

    /// Counts a transfer to the peer that failed, or after which the peer soon lost the leadership.
    pub(crate) fn note_failed(
        &mut self,
        peer: usize,
        view: &GroupView,
        counters: &mut CoreCounters,
    ) {
        counters.transfers_failed += 1;
        self.failed[peer] = (self.failed[peer] + 1).min(view.config().failed_transfers_max);
    }

    /// Starts or extends the peer's tenure, on a message that shows it is leading.
    pub(crate) fn note_leader(&mut self, peer: usize, view: &GroupView) {
        let led = match self.tenure {
            Some(tenure) if tenure.peer == peer => tenure.led_by(view),
            _ => {
                self.reset_settled(view);
                Duration::ZERO
            }
        };
        self.tenure = Some(LeaderTenure { peer, led, heard_at: view.now() });
    }

    /// Called when this replica becomes leader. Counts a failure against the previous leader,
    /// unless its tenure was long.
    pub(crate) fn note_own_leadership(&mut self, view: &GroupView, counters: &mut CoreCounters) {
        let is_settled = self.reset_settled(view);
        if let Some(tenure) = self.tenure.take().filter(|_| !is_settled) {
            self.note_failed(tenure.peer, view, counters);
        }
    }

    /// Called when the peer hands its leadership to this replica. That counts against the peer only
    /// if the reason is a `slow` disk.
    pub(crate) fn note_given_away(
        &mut self,
        peer: usize,
        slow: bool,
        view: &GroupView,
        counters: &mut CoreCounters,
    ) {
        let is_settled = self.reset_settled(view);
        self.tenure = None;
        if slow && !is_settled {
            self.note_failed(peer, view, counters);
        }
    }

    /// Clears the last leader's failure count if it has led for at least the longest back-off, and
    /// returns whether it has. Losing the leadership after that long is not a failure.
    fn reset_settled(&mut self, view: &GroupView) -> bool {
        let Some(tenure) = self.tenure else { return false };
        let config = view.config();
        let longest = PRIORITY_BACKOFF_TIMEOUTS << config.failed_transfers_max;
        let is_settled = tenure.led_by(view) >= config.election_timeout * longest;
        if is_settled {
            self.failed[tenure.peer] = 0;
        }
        is_settled
    }
}
