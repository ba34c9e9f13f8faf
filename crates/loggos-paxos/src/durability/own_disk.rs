//! Decisions based on the local disk's performance: how fit this replica is to lead, how long it
//! defers an election to others, and when a leader stops waiting for its disk.
//!
//! `Core` and `transfer_policy` call it. Safety does not depend on it: any replica may campaign at
//! any time, and the accept quorum that chooses a value need not include the leader.
//!
//! *A leader does not wait for its own disk if that disk lags.* Values are normally batched during
//! the local write, because with similar disks the accept quorum takes just as long. The next value
//! stops waiting if the quorum has accepted every proposal and the local write is still pending
//! after [`OVERTAKE_LATENCIES`] times as long, and at least [`OVERTAKE_MIN`]. Batching on healthy
//! disks is unaffected: the local write starts together with the peers' writes, whose replies take
//! an extra round trip. The backlog of local writes remains bounded
//! ([`PendingPersists::is_backlogged`]).

use std::num::NonZeroU32;
use std::time::Duration;

use loggos_base::Instant;

use crate::durability::pending_persists::{PendingPersists, SLOW_WRITE_MIN};
use crate::interface::message::Fitness;
use crate::members::group_view::GroupView;

/// After so many election timeouts without a write it is not known any more how long one takes. (An
/// election begins when there has been none for one or two.)
const RECENT_TIMEOUTS: u32 = 8;

/// The own disk is behind when it takes so many times as long as the accept quorum.
const OVERTAKE_LATENCIES: u32 = 4;

/// The own disk is not behind before this.
const OVERTAKE_MIN: Duration = Duration::from_millis(5);

/// How many times the length of its writes a replica with a slow disk leaves an election to others,
/// at most as long as one with a full disk.
const HANDICAP_WRITES: u32 = 8;

/// Election timeouts for which a replica with a full disk leaves an election to others.
const HANDICAP_TIMEOUTS_MAX: u32 = 2;

/// How long a write of the own log takes, if it has written lately.
pub(crate) fn recent_write_time(persists: &PendingPersists, view: &GroupView) -> Option<Duration> {
    persists.write_time_within(view.now(), view.config().election_timeout * RECENT_TIMEOUTS)
}

/// How well this replica could lead.
pub(crate) fn fitness(
    persists: &PendingPersists,
    view: &GroupView,
    (retiring, bound): (bool, bool),
) -> Fitness {
    let write_us = recent_write_time(persists, view).map(|time| {
        let write_us = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        NonZeroU32::new(write_us).unwrap_or(NonZeroU32::MIN)
    });
    Fitness { disk_full: persists.disk_full_since().is_some(), retiring, bound, write_us }
}

/// For how long a replica leaves an election to others who may lead better.
pub(crate) fn election_handicap(persists: &PendingPersists, view: &GroupView) -> Duration {
    let most = view.config().election_timeout * HANDICAP_TIMEOUTS_MAX;
    if persists.disk_full_since().is_some() {
        return most;
    }
    let write_time = recent_write_time(persists, view).unwrap_or_default();
    let is_slow = view.config().slow_disk_factor > 0 && write_time >= SLOW_WRITE_MIN;
    if is_slow { (write_time * HANDICAP_WRITES).min(most) } else { Duration::ZERO }
}

/// When a value that has been open since then may be proposed although the own log is busy, where
/// everything that was proposed is chosen.
pub(crate) fn overtake_at(
    open_since: Instant,
    commit_latency: Duration,
    persists: &PendingPersists,
) -> Instant {
    let lag = (commit_latency * OVERTAKE_LATENCIES).max(OVERTAKE_MIN);
    // The log may be busy with something that was not proposed here, as a sync entry.
    persists.oldest_since().unwrap_or(open_since) + lag
}
