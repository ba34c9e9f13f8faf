//! Decides which broker serves a consumer that names its rack (KIP-392).
//!
//! Only a partition's leader redirects, so redirects cannot form a cycle. A follower whose replica
//! is not current refuses the fetch, which sends most consumers back to the leader. Some ignore
//! the refusal, so the follower then serves them with the records of another node.

use std::time::Duration;

use futures_util::future::{join_all, pending, select_all};
use loggos_client::{GroupId, LogId};
use loggos_protocol::transaction::GroupSet;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use crate::app::App;
use crate::brokers::Source;

/// A consumer that returns later than this has not failed: its preference has expired, which takes
/// five minutes by default. One that cannot reach its replica gives up within a minute.
const AWAY_TIME_MAX: Duration = Duration::from_mins(2);
/// A returning consumer is kept this many times as long as it was away, within the limits below.
const HOLD_FACTOR: u32 = 4;
const HOLD_MIN: Duration = Duration::from_secs(10);
const HOLD_MAX: Duration = Duration::from_mins(2);
/// The most redirects that a connection remembers.
const REDIRECTS_MAX: usize = 4096;
/// How often a partition is refused before it is served after all. A consumer that obeys comes back
/// once, because the leader holds it only after a return without progress.
const REFUSALS_MAX: u8 = 2;

/// What to do with a partition that this broker does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Diversion {
    /// Name this broker as the preferred replica.
    Redirect(i32),
    Refuse,
}

/// The routes of the Paxos groups in one fetch.
#[derive(Default)]
pub(super) struct Routes {
    diverted: FxHashMap<GroupId, Diversion>,
    /// The groups that this broker serves only while their replicas are current.
    followed: Vec<GroupId>,
}

impl Routes {
    pub(super) async fn find(app: &App, rack: &str, groups: GroupSet) -> Routes {
        let route = async |(group, source)| match source {
            Source::Other(broker) => (group, Some(Diversion::Redirect(broker)), false),
            Source::Own { leads } => {
                let is_current = app.own_replicas.check(group).await;
                (group, (!is_current && !leads).then_some(Diversion::Refuse), is_current && !leads)
            }
        };
        let mut routes = Routes::default();
        let sources = app.brokers.sources_in(rack, groups).into_iter();
        for (group, diversion, is_followed) in join_all(Vec::from_iter(sources.map(route))).await {
            routes.diverted.extend(diversion.map(|diversion| (group, diversion)));
            routes.followed.extend(is_followed.then_some(group));
        }
        routes
    }

    pub(super) fn diverts_any(&self) -> bool {
        !self.diverted.is_empty()
    }

    pub(super) fn of(&self, log: LogId, offset: u64, past: &mut Redirects) -> Option<Diversion> {
        let diversion = self.diverted.get(&log.group()).copied();
        diversion.filter(|of| match of {
            Diversion::Redirect(_) => past.permits(log, offset, Instant::now()),
            Diversion::Refuse => past.refuses(log, Instant::now()),
        })
    }

    /// Waits until one of the replicas that the fetch relies on is no longer current.
    pub(super) async fn outdated(&self, app: &App) {
        if self.followed.is_empty() {
            return pending().await;
        }
        let losses = self.followed.iter().map(|group| Box::pin(app.own_replicas.lost(*group)));
        select_all(Vec::from_iter(losses)).await;
    }
}

#[derive(Clone, Copy)]
enum Redirect {
    Sent { offset: u64, at: Instant },
    Held { until: Instant },
}

impl Redirect {
    fn has_expired(self, now: Instant) -> bool {
        match self {
            Redirect::Sent { at, .. } => now >= at + AWAY_TIME_MAX,
            Redirect::Held { until } => now >= until,
        }
    }
}

/// A connection's recent redirects and refusals.
///
/// The leader cannot see every reason why a follower is of no use to a consumer. Redirecting again
/// would stall the consumer, so one that returns without progress is *held*: the leader serves it.
#[derive(Default)]
pub(super) struct Redirects {
    by_log: FxHashMap<LogId, Redirect>,
    /// When the last hold ends.
    held_until: Option<Instant>,
    purged_at: Option<Instant>,
    /// How often each partition has been refused, and when the first of these refusals was.
    refusals: FxHashMap<LogId, u8>,
    refusing_since: Option<Instant>,
}

impl Redirects {
    /// Returns whether to refuse a fetch, and remembers the decision.
    fn refuses(&mut self, log: LogId, now: Instant) -> bool {
        if self.refusing_since.is_none_or(|since| now >= since + AWAY_TIME_MAX) {
            (self.refusals, self.refusing_since) = (FxHashMap::default(), Some(now));
        }
        if self.refusals.len() >= REDIRECTS_MAX && !self.refusals.contains_key(&log) {
            return false;
        }
        let count = self.refusals.entry(log).or_default();
        *count = count.saturating_add(1);
        *count <= REFUSALS_MAX
    }

    /// Returns whether to redirect a fetch at this offset, and remembers the decision.
    fn permits(&mut self, log: LogId, offset: u64, now: Instant) -> bool {
        match self.by_log.get(&log).copied().filter(|last| !last.has_expired(now)) {
            Some(Redirect::Held { .. }) => return false,
            Some(Redirect::Sent { offset: before, at }) if before == offset => {
                let until = now + ((now - at) * HOLD_FACTOR).clamp(HOLD_MIN, HOLD_MAX);
                self.by_log.insert(log, Redirect::Held { until });
                self.held_until = self.held_until.max(Some(until));
                return false;
            }
            _ => {}
        }
        if self.purged_at.is_none_or(|at| now >= at + HOLD_MIN) {
            self.by_log.retain(|_, last| !last.has_expired(now));
            self.purged_at = Some(now);
        }
        if self.by_log.len() >= REDIRECTS_MAX && !self.by_log.contains_key(&log) {
            // The remembered partitions stand in for the others.
            return self.held_until.is_none_or(|until| now >= until);
        }
        self.by_log.insert(log, Redirect::Sent { offset, at: now });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_early_return_without_progress_is_held() {
        let (mut redirects, start) = (Redirects::default(), Instant::now());
        let mut permits =
            |(offset, at_s)| redirects.permits(LogId(1), offset, start + Duration::from_secs(at_s));
        assert_eq!([(5, 0), (6, 1), (6, 301)].map(&mut permits), [true; 3]);
        assert_eq!([(6, 302), (9, 311), (9, 312)].map(&mut permits), [false, false, true]);
        // A consumer that has lost 20 s is held for 80 s.
        assert_eq!([(9, 332), (10, 411), (10, 412)].map(&mut permits), [false, false, true]);
    }

    #[test]
    fn a_consumer_that_ignores_refusals_is_served() {
        let (mut redirects, start) = (Redirects::default(), Instant::now());
        let refuses = |at_s| redirects.refuses(LogId(1), start + Duration::from_secs(at_s));
        assert_eq!([0, 1, 2, 119, 120].map(refuses), [true, true, false, false, true]);
    }

    #[test]
    fn partitions_beyond_the_limit_are_held_with_the_others() {
        let (mut redirects, now) = (Redirects::default(), Instant::now());
        let logs = || (0..2 * REDIRECTS_MAX).map(|log| LogId(log.try_into().unwrap()));
        assert!(logs().all(|log| redirects.permits(log, 0, now)));
        assert_eq!(redirects.by_log.len(), REDIRECTS_MAX);
        assert!(!logs().any(|log| redirects.permits(log, 0, now)));
        assert!(logs().all(|log| redirects.permits(log, 0, now + HOLD_MIN)));
    }
}
