//! Leader leases: a leader's time-limited right to serve reads without contacting its peers.
//!
//! `Core` calls it for heartbeats, candidates and reads. A heartbeat may ask for a lease; the
//! follower that grants it helps no other candidate for that long: it makes no promise to one,
//! gives it no pre-vote, and does not campaign itself. Guarantee: while a leader holds a lease no
//! other replica can lead, so whatever is chosen is chosen by this leader and known to it.
//!
//! Proof. A lease needs grants from an accept quorum for one heartbeat, and every prepare quorum
//! intersects that quorum. A replica in both granted after the heartbeat was *sent*, and promises
//! nothing until its grant expires. The holder measures from the time of sending, and the grantor
//! from the later time of receipt. The holder also subtracts the possible drift of the two clocks
//! over that period ([`crate::Config::clock_drift_ppm_max`] each, and a floor). This is the only
//! place where safety depends on time, and it affects only reads at level `lease`.
//!
//! A leader that transfers its leadership (see `transfer`) first gives up its leases with a
//! [`Release`]: it will never again use a lease requested by a heartbeat up to that sequence. The
//! candidate presents the release when it asks for promises, which frees every replica that has
//! made no later grant. This is safe because a lease rests on a quorum's grants for one heartbeat.
//! The same leader may obtain a later lease, if it resumes leading before the candidate's delayed
//! message arrives. That lease rests on a quorum of grants with a greater sequence, so every
//! prepare quorum includes a grantor that the release does not free. No lease of an older ballot
//! exists either: the releasing leader was elected, so all such leases had expired or been
//! released, and its electors answer no older heartbeat. A replica that has restarted does not know
//! what it granted, and can only wait for the grant to expire.
//!
//! A restart forgets the grant, so a replica that starts waits as long as the longest lease it can
//! have granted before it promises anything. Both clocks must count while the machine is suspended,
//! and `now` must be read after the message or the read has arrived.
//!
//! A configuration can only shorten leases, so that wait is the same in every epoch and version.
//!
//! Source: Gray and Cheriton, *Leases* (1989); Chandra, Griesemer, Redstone, *Paxos Made Live*
//! (2007), section 5.2. The words grantor and holder are those of Moraru, Andersen, Kaminsky,
//! *Paxos Quorum Leases* (2014).

use std::collections::VecDeque;
use std::time::Duration;

use loggos_base::{Instant, NodeId};

use crate::interface::message::Release;
use crate::members::group_view::GroupView;

/// The maximum number of unanswered lease requests that a leader remembers.
const LEASES_ASKED_MAX: usize = 64;

/// Leases are asked for until this many election timeouts after the last read that could use one,
/// so that a cluster without such reads fails over without waiting for a lease to expire.
const LEASE_WANTED_TIMEOUTS: u32 = 5;

/// The lease that this replica has granted. It supports no other candidate before `until`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseGrantor {
    /// The holder of the lease.
    to: Option<NodeId>,
    /// The latest heartbeat that requested the lease, by ballot and sequence.
    asked: Release,
    until: Instant,
    /// A restart forgets earlier grants, so the replica supports no candidate before this time.
    forgotten_until: Instant,
}

/// A public view of the lease that a replica has granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The heartbeat that requested the lease, by its ballot and sequence.
    pub asked: Release,
    /// When the grant expires, by the grantor's clock.
    pub until: Instant,
}

impl LeaseGrantor {
    /// Creates the state at startup, assuming that a lease was granted just before the restart.
    pub(crate) fn new(now: Instant, lease: Duration) -> LeaseGrantor {
        let (until, forgotten_until) = (now, now + lease);
        LeaseGrantor { to: None, asked: Release::NONE, until, forgotten_until }
    }

    /// Grants the requested lease and returns true, unless it is zero or longer than the wait after
    /// a restart.
    pub(crate) fn grant(
        &mut self,
        peer: NodeId,
        asked: Release,
        lease_ms: u32,
        view: &GroupView,
    ) -> bool {
        let lease = Duration::from_millis(u64::from(lease_ms));
        if lease_ms == 0 || lease > view.config().lease {
            return false;
        }
        // Never lower `asked`. If a delayed heartbeat lowered it, a release that covers only older
        // heartbeats would end the grant that a newer heartbeat obtained.
        let (asked, until) = (self.asked.max(asked), view.now() + lease);
        *self = LeaseGrantor { to: Some(peer), asked, until, ..*self };
        true
    }

    /// Whether a grant forbids supporting `candidate`, where `None` means this replica itself.
    /// `release` names the leases that the old leader has given up.
    pub(crate) fn is_bound_against(
        &self,
        candidate: Option<NodeId>,
        release: Release,
        now: Instant,
    ) -> bool {
        let LeaseGrantor { to, asked, until, .. } = *self;
        let is_granted = now < until && to != candidate;
        self.is_bound_by_restart(now) || (is_granted && asked > release)
    }

    /// Whether a lease granted before the last restart could still be valid.
    pub(crate) fn is_bound_by_restart(&self, now: Instant) -> bool {
        now < self.forgotten_until
    }

    /// Ends the current grant early if `release` covers it. A new leader that changes the members
    /// campaigns a second time, without the release, and must not be ignored then.
    pub(crate) fn note_release(&mut self, release: Release, now: Instant) {
        if self.asked <= release {
            self.until = self.until.min(now);
        }
    }

    /// The unexpired grant, if any. Grants from before a restart are honoured too, but are unknown
    /// and so not returned.
    pub(crate) fn granted(&self, now: Instant) -> Option<Granted> {
        let LeaseGrantor { to, asked, until, .. } = *self;
        to.filter(|_| now < until).map(|_| Granted { asked, until })
    }

    /// When all grants expire, including any from before a restart.
    pub(crate) fn bound_until(&self) -> Instant {
        self.until.max(self.forgotten_until)
    }
}

/// The leader's side of leases: its requests, the peers' grants, and the resulting expiry.
#[derive(Clone, Debug)]
pub(crate) struct LeaseHolder {
    /// Pending lease requests, oldest first: the heartbeat's sequence, its send time, and the
    /// usable lease duration.
    asked: VecDeque<(u64, Instant, Duration)>,
    /// The sequence of the last request that each member has granted, by member index.
    granted: Vec<u64>,
    /// When the current lease expires.
    until: Instant,
    /// Heartbeats request a lease until this time.
    wanted_until: Instant,
}

impl LeaseHolder {
    pub(crate) fn new(member_count: usize) -> LeaseHolder {
        let (until, wanted_until) = (Instant(0), Instant(0));
        LeaseHolder { asked: VecDeque::new(), granted: vec![0; member_count], until, wanted_until }
    }

    /// Returns the lease duration that this heartbeat should request, in milliseconds, or 0 for
    /// none. Remembers the request.
    pub(crate) fn ask(&mut self, sequence: u64, view: &GroupView) -> u32 {
        let configured = view.membership().lease_ms.map(|ms| Duration::from_millis(ms.into()));
        let lease = configured.unwrap_or(Duration::MAX).min(view.config().lease);
        let held = view.config().lease_held(lease);
        if view.now() >= self.wanted_until || held.is_zero() {
            return 0;
        }
        if self.asked.len() == LEASES_ASKED_MAX {
            self.asked.pop_front();
        }
        self.asked.push_back((sequence, view.now(), held));
        u32::try_from(lease.as_millis()).expect("validated")
    }

    /// Records the peer's grant for this heartbeat, and extends the lease once a quorum has
    /// granted.
    pub(crate) fn note_granted(&mut self, peer: usize, sequence: u64, view: &GroupView) {
        self.granted[peer] = self.granted[peer].max(sequence);
        while let Some((asked, sent_at, held)) = self.asked.front().copied() {
            if !view.has_accept_quorum(|peer| self.granted[peer] >= asked) {
                break;
            }
            self.asked.pop_front();
            self.until = self.until.max(sent_at + held);
        }
    }

    /// Gives up the current lease and all pending requests. The caller announces this with a
    /// [`Release`].
    pub(crate) fn release(&mut self) {
        self.asked.clear();
        self.until = Instant(0);
    }

    pub(crate) fn is_held(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Called for a read that could use a lease. Makes heartbeats request leases for a while.
    pub(crate) fn want(&mut self, view: &GroupView) {
        let timeouts = view.config().election_timeout * LEASE_WANTED_TIMEOUTS;
        self.wanted_until = view.now() + timeouts;
    }

    /// When the leader lease expires, if one is held.
    pub(crate) fn held_until(&self, now: Instant) -> Option<Instant> {
        self.is_held(now).then_some(self.until)
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{Ballot, NodeId};

    use super::*;
    use crate::Config;

    const LEASE_MS: u32 = 250;

    fn view() -> GroupView {
        let members = [1, 2, 3].map(NodeId);
        GroupView::new(Config::new(members[0], members.to_vec()), Instant(1))
    }

    fn asked(sequence: u64) -> Release {
        Release { ballot: Ballot { round: 1, node: NodeId(2) }, sequence }
    }

    #[test]
    fn grant_binds_until_it_is_released_or_over() {
        let mut view = view();
        let mut grantor = LeaseGrantor::new(Instant(0), Duration::ZERO);
        assert!(
            !grantor.grant(NodeId(1), asked(5), LEASE_MS + 1, &view),
            "longer than a restart waits"
        );
        assert!(grantor.grant(NodeId(1), asked(5), LEASE_MS, &view));
        let is_bound = |view: &GroupView, candidate, release| {
            grantor.is_bound_against(candidate, release, view.now())
        };
        assert!(!is_bound(&view, Some(NodeId(1)), Release::NONE), "the holder itself");
        assert!(
            is_bound(&view, Some(NodeId(2)), Release::NONE) && is_bound(&view, None, Release::NONE)
        );
        assert!(is_bound(&view, Some(NodeId(2)), asked(4)), "an earlier release");
        assert!(!is_bound(&view, Some(NodeId(2)), asked(5)));
        view.advance_clock(view.now() + Duration::from_millis(u64::from(LEASE_MS)));
        assert!(!is_bound(&view, Some(NodeId(2)), Release::NONE));
    }

    #[test]
    fn configuration_only_shortens_leases() {
        let (mut view, mut holder) = (view(), LeaseHolder::new(3));
        holder.want(&view);
        for (configured, asked) in [(0, 0), (100, 100), (254, LEASE_MS)] {
            let mut next = view.membership().clone();
            (next.epoch.0, next.lease_ms) = (next.epoch.0 + 1, Some(configured));
            view.set_membership(next);
            assert_eq!(holder.ask(1, &view), asked);
        }
    }

    #[test]
    fn restart_binds_against_everybody() {
        let grantor = LeaseGrantor::new(Instant(0), Duration::from_nanos(10));
        assert!(grantor.is_bound_against(Some(NodeId(1)), asked(u64::MAX), Instant(9)));
        assert!(!grantor.is_bound_against(Some(NodeId(1)), Release::NONE, Instant(10)));
    }

    #[test]
    fn lease_counts_from_the_sending() {
        let mut view = view();
        let mut holder = LeaseHolder::new(3);
        assert_eq!(holder.ask(1, &view), 0, "no read wants one");
        holder.want(&view);
        let sent_at = view.now();
        assert_eq!(holder.ask(2, &view), LEASE_MS);
        view.advance_clock(sent_at + Duration::from_millis(20));
        holder.note_granted(1, 1, &view);
        assert!(!holder.is_held(view.now()), "that heartbeat asked for none");
        holder.note_granted(1, 2, &view);
        assert_eq!(
            holder.held_until(view.now()),
            Some(sent_at + view.config().lease_held(view.config().lease))
        );
        holder.release();
        assert!(!holder.is_held(view.now()));
    }
}
