//! Decides when a leader transfers its leadership automatically, and to which member.
//!
//! `Leadership` asks it at each heartbeat and at the end of each turn. Safety does not depend on it
//! (see `transfer`). A leader transfers for these performance reasons:
//!
//! - *A member of higher priority is ready*, and has not failed lately.
//! - *This replica is asked to stop* ([`crate::Core::retire`]): it transfers at once, to the member
//!   that can lead soonest, and to the next one if that one fails. An election after an unannounced
//!   exit costs the clients an election timeout, or the leases that were granted; a transfer costs
//!   a few round trips.
//! - *Its disk is full*: it transfers to a member whose disk is not. If every disk is full it
//!   remains leader: another leader could not append either, and while there is none nobody serves
//!   reads.
//! - *Its disk is far slower than the accept quorum's*, for [`SLOW_TIMEOUTS`] election timeouts: it
//!   transfers to a member whose disk is not. A single slow write does not count. If the quorum is
//!   slow too (all disks, or those of all other members), another leader would be no faster. A slow
//!   follower delays nobody. Meanwhile the slow disk costs clients little: see `own_disk`.
//!
//! Members report their fitness in each heartbeat reply, so it is unknown for one that has just
//! connected. They measure their own disks, because the leader's measurements would include the
//! network. A member that became leader for one of these reasons stays leader: a priority is
//! ignored while its holder's disk is full or slow. As in `transfer`, the backoff doubles when a
//! transfer fails or the leadership is lost soon afterwards. It also doubles when the leadership is
//! given up because of a slow disk, which may be slow only while its member leads. Old measurements
//! are ignored, and the speed of a member that has written too little is unknown.

use std::cmp::Reverse;
use std::time::Duration;

use loggos_base::{Instant, Slot};

use crate::Value;
use crate::durability::own_disk::recent_write_time;
use crate::durability::pending_persists::{PendingPersists, SLOW_WRITE_MIN};
use crate::interface::message::Fitness;
use crate::members::group_view::GroupView;
use crate::members::quorum::Votes;
use crate::phase1::transfer::{PRIORITY_BACKOFF_TIMEOUTS, TransferBackoff};
use crate::phase2::replication::Replication;

/// A transfer pauses proposals only once its target lags by at most this many slots.
const NEAR_SLOTS_MAX: u64 = 32;

/// How many election timeouts a leader's disk must be slow before it transfers the leadership. Also
/// the minimum tenure before such a transfer, doubled for each failed transfer to the target.
const SLOW_TIMEOUTS: u32 = 2;

/// The parts of a leader's state on which transfer decisions depend.
pub(crate) struct TransferPolicy<'a, V> {
    pub(crate) view: &'a GroupView,
    pub(crate) persists: &'a PendingPersists,
    pub(crate) replication: &'a Replication<V>,
    pub(crate) backoff: &'a TransferBackoff,
    /// When this leadership began or its last transfer attempt ended.
    pub(crate) backoff_since: Instant,
    /// The sequence of the last heartbeat that each member has answered, by member index.
    pub(crate) answered: &'a [u64],
    /// When the local disk became far slower than the accept quorum's, if it still is.
    pub(crate) slow_since: Option<Instant>,
    pub(crate) is_retiring: bool,
}

impl<V: Value> TransferPolicy<'_, V> {
    // ---- readiness of a given target ----

    /// Whether the peer is available, and lags by at most [`NEAR_SLOTS_MAX`] slots.
    fn is_near(&self, peer: usize) -> bool {
        let acked = self.replication.acked_without_gap(peer, self.view);
        self.view.is_available(peer)
            && acked
                .is_some_and(|acked| acked.distance_to(self.replication.last()) <= NEAR_SLOTS_MAX)
    }

    /// Whether the peer would accept the leadership now.
    pub(crate) fn is_ready(&self, peer: usize) -> bool {
        let fitness = self.view.peer(peer).fitness();
        self.is_near(peer) && fitness.is_some_and(|fitness| !fitness.bound)
    }

    /// Whether everything proposed is `chosen`, and the peer has accepted it or knows it as chosen.
    pub(crate) fn holds_all(&self, peer: usize, chosen: Slot) -> bool {
        let last = self.replication.last();
        let acked = self.replication.acked_without_gap(peer, self.view);
        let is_answered = acked.is_some_and(|acked| acked >= last);
        is_answered && chosen == last
    }

    // ---- priorities ----

    /// The highest-priority peer that outranks this replica, is fit to lead, and whose back-off has
    /// expired.
    pub(crate) fn preferred(&self) -> Option<usize> {
        let able = self.view.peer_indices().filter(|peer| {
            self.view.peer(*peer).priority() > self.view.config().priority
                && self.view.may_lead(*peer)
                && self.could_keep_leadership(*peer)
                && self.has_waited_for(*peer, PRIORITY_BACKOFF_TIMEOUTS)
                && self.is_near(*peer)
        });
        able.max_by_key(|peer| self.view.peer(*peer).priority())
    }

    fn has_waited_for(&self, peer: usize, timeouts: u32) -> bool {
        let waited = self.view.now().since(self.backoff_since);
        waited >= self.backoff.wait(peer, timeouts, self.view)
    }

    /// Whether the peer is unlikely to step down soon after taking over. The test for a slow disk
    /// is twice as strict as the one for stepping down, so that the leadership does not flap.
    fn could_keep_leadership(&self, peer: usize) -> bool {
        let known = self.view.peer(peer);
        let Some(Fitness { disk_full, retiring, .. }) = known.fitness() else { return false };
        let own = recent_write_time(self.persists, self.view);
        let is_slow = known
            .write_time()
            .zip(own)
            .is_some_and(|(its, own)| its >= SLOW_WRITE_MIN / 2 && self.is_far_above(its * 2, own));
        !disk_full && !retiring && !is_slow
    }

    // ---- stepping down ----

    /// The peer that should take over because this replica is shutting down, or its disk is full or
    /// slow.
    pub(crate) fn successor(&self) -> Option<usize> {
        if self.is_retiring {
            return self.best(|peer| self.is_staying(peer));
        }
        let may_try = |peer: usize| {
            self.view.peer(peer).has_disk_space()
                && self.is_staying(peer)
                && self.has_waited_for(peer, SLOW_TIMEOUTS)
        };
        let lasts = |since: Option<Instant>, span: Duration| {
            since.is_some_and(|since| self.view.now().since(since) >= span)
        };
        let config = self.view.config();
        if lasts(self.persists.disk_full_since(), config.disk_stall_timeout) {
            return self.best(may_try);
        }
        if !lasts(self.slow_since, config.election_timeout * SLOW_TIMEOUTS) {
            return None;
        }
        let own = self.persists.write_time(self.view.now())?;
        self.best(|peer| {
            let its = self.view.peer(peer).write_time();
            let is_better = its.is_some_and(|its| self.is_far_above(own, its));
            is_better && self.is_near(peer) && may_try(peer)
        })
    }

    /// Whether any peer might still take over, including peers that have not yet replied to this
    /// leader.
    pub(crate) fn may_find_successor(&self) -> bool {
        let may_stay = |peer: usize| {
            let is_new = self.answered[peer] == 0 || self.view.peer(peer).fitness().is_none();
            is_new || self.is_staying(peer)
        };
        self.best(may_stay).is_some()
    }

    /// Whether the peer has reported to this leader that it is not shutting down. Two stopping
    /// members would otherwise pass the leadership back and forth.
    fn is_staying(&self, peer: usize) -> bool {
        let fitness = self.view.peer(peer).fitness();
        self.answered[peer] > 0 && fitness.is_some_and(|fitness| !fitness.retiring)
    }

    /// Whether the peer is eligible to lead and reachable. Any recent message counts, because a
    /// leader that has just finished a long phase 1 may have no replies yet.
    fn may_lead(&self, peer: usize) -> bool {
        let known = self.view.peer(peer);
        let is_heard = known.is_connected() && self.view.was_heard_lately(peer);
        self.view.may_lead(peer) && (self.view.is_available(peer) || is_heard && known.has_vote())
    }

    /// The best target among the peers that satisfy `would_do`. Peers are ranked by readiness, then
    /// by fewest failed transfers, free disk space, priority and replication progress.
    fn best(&self, would_do: impl Fn(usize) -> bool) -> Option<usize> {
        let able = self.view.peer_indices().filter(|peer| self.may_lead(*peer) && would_do(*peer));
        able.max_by_key(|peer| {
            let known = self.view.peer(*peer);
            let failed = Reverse(self.backoff.failed(*peer));
            let wanted = (failed, known.has_disk_space(), known.priority());
            (self.is_ready(*peer), wanted, self.replication.acked(*peer))
        })
    }

    // ---- the speed of disks ----

    /// Whether the local disk is far slower than the accept quorum's.
    pub(crate) fn is_own_disk_slow(&self) -> bool {
        let (now, timeout) = (self.view.now(), self.view.config().election_timeout);
        let own = self.persists.write_time_within(now, timeout);
        // On a full disk, write times measure the wait for space rather than the disk's speed.
        self.persists.disk_full_since().is_none()
            && own.filter(|own| *own >= SLOW_WRITE_MIN).is_some_and(|own| {
                self.quorum_write_time().is_some_and(|others| self.is_far_above(own, others))
            })
    }

    fn is_far_above(&self, slow: Duration, fast: Duration) -> bool {
        let factor = self.view.config().slow_disk_factor;
        factor > 0 && slow >= fast * factor
    }

    /// The write latency of the fastest accept quorum that excludes this replica, if there is one.
    fn quorum_write_time(&self) -> Option<Duration> {
        let view = self.view;
        let able = view
            .peer_indices()
            .filter(|peer| view.is_available(*peer) && view.peer(*peer).has_disk_space());
        let mut by_time: Vec<(Duration, usize)> =
            able.filter_map(|peer| Some((view.peer(peer).write_time()?, peer))).collect();
        by_time.sort_unstable();
        let mut votes = Votes::NONE;
        let mut needed = by_time.into_iter().filter(|(_, peer)| {
            votes.add(*peer);
            view.is_accept_quorum(votes)
        });
        needed.next().map(|(time, _)| time)
    }
}
