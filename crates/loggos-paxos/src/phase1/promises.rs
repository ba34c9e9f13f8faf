//! Phase 1a and 1b, the candidate's side: it collects promises.
//!
//! `Candidacy` calls it. Guarantee: a member's promise counts once, this replica's own only once it
//! is durable; and the promises' reports are kept in full for `recovery`.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use loggos_base::{Ballot, Instant, Slot};

use crate::Value;
use crate::durability::acceptor::Acceptor;
use crate::fingerprint::StateFingerprint;
use crate::interface::config::ACCEPT_AHEAD_SLOTS_LIMIT;
use crate::interface::message::{AcceptedSlot, Release};
use crate::members::group_view::GroupView;
use crate::members::quorum::Votes;
use crate::phase1::recovery::Reports;

/// The contents of a peer's promise, apart from the ballot.
pub(crate) struct PromiseReport {
    pub(crate) chosen: Slot,
    /// The slots that the peer has accepted above `chosen`.
    pub(crate) accepted: Vec<AcceptedSlot>,
    /// Whether the peer has truncated a torn write at the end of its log; see `truncation`.
    pub(crate) has_truncated: bool,
}

/// A campaign that collects promises.
#[derive(Clone, Debug)]
pub(crate) struct PrepareRound<V> {
    ballot: Ballot,
    /// The members that have promised. Includes this replica once its own promise is durable.
    promises: Votes,
    reports: Reports<V>,
    /// The highest chosen watermark among the members that promised.
    target: Slot,
    /// The leases that the old leader has released, if this campaign is part of a transfer.
    release: Release,
    /// Whether any member that promised has truncated a torn write.
    has_truncated: bool,
    /// The deadline for further promises, if the candidate keeps waiting after reaching a quorum.
    wait_until: Option<Instant>,
}

/// The result of counting the promises.
pub(crate) enum Promises<V> {
    Missing,
    /// A quorum has promised, but the candidate waits until this time for the remaining members.
    AwaitOthers(Instant),
    /// A quorum has promised. The candidate must learn all slots up to this one, and then propose
    /// the reported values again.
    Quorum(Slot, Reports<V>),
}

impl<V> PrepareRound<V> {
    pub(crate) fn new(
        ballot: Ballot,
        chosen: Slot,
        release: Release,
        has_truncated: bool,
    ) -> PrepareRound<V> {
        PrepareRound {
            ballot,
            promises: Votes::NONE,
            reports: Reports::default(),
            target: chosen,
            release,
            has_truncated,
            wait_until: None,
        }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(crate) fn release(&self) -> Release {
        self.release
    }

    pub(crate) fn wait_until(&self) -> Option<Instant> {
        self.wait_until
    }

    pub(crate) fn has_promise_of(&self, peer: usize) -> bool {
        self.promises.has(peer)
    }

    /// Called when this replica's own promise is durable.
    pub(crate) fn add_own_promise(&mut self, own: usize) {
        self.promises.add(own);
    }

    /// Records a peer's promise. Returns false if it is a duplicate or malformed.
    pub(crate) fn add_promise(&mut self, peer: usize, report: &PromiseReport) -> bool {
        if !is_plausible(self.ballot, report) || !self.promises.add(peer) {
            return false;
        }
        self.reports.merge(peer, &report.accepted);
        self.target = self.target.max(report.chosen);
        self.has_truncated |= report.has_truncated;
        true
    }

    /// Returns the reports once a quorum has promised. The remaining members get up to `wait` to
    /// promise too if a member of the quorum has truncated its log, or if disks are full and more
    /// promises could allow a value to be discarded.
    pub(crate) fn count_promises(
        &mut self,
        wait: Duration,
        acceptor: &Acceptor<V>,
        view: &GroupView,
    ) -> Promises<V>
    where
        V: Value,
    {
        if !view.is_prepare_quorum(self.promises) {
            return Promises::Missing;
        }
        // On full disks, values with too few copies to have been chosen are discarded. That is
        // unsafe after a truncation or `loggos recover`, which may have destroyed copies.
        let config = view.config();
        let discards = view.needs_reserves()
            && !self.has_truncated
            && !config.abandonment.concerns(&config.members)
            && acceptor.last_accepted().max(self.reports.last()) > Some(self.target);
        if (self.has_truncated || discards) && !view.is_unanimous(self.promises) {
            let until = *self.wait_until.get_or_insert(view.now() + wait);
            if view.now() < until {
                return Promises::AwaitOthers(until);
            }
        }
        if discards {
            self.reports.discard_unchosen(self.promises, self.target, acceptor, view);
        }
        Promises::Quorum(self.target, std::mem::take(&mut self.reports))
    }
}

/// Whether a correct acceptor could have sent this report.
fn is_plausible(ballot: Ballot, report: &PromiseReport) -> bool {
    let mut last = report.chosen;
    for accepted in &report.accepted {
        if accepted.slot <= last || accepted.ballot >= ballot {
            return false;
        }
        last = accepted.slot;
    }
    report.chosen.distance_to(last) <= ACCEPT_AHEAD_SLOTS_LIMIT
}

impl<V: Hash> StateFingerprint for PrepareRound<V> {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let PrepareRound { ballot, promises, reports, target, release, has_truncated, wait_until } =
            self;
        (ballot, promises, target, release, has_truncated, wait_until.is_some()).hash(hasher);
        reports.hash_state(hasher);
    }
}
