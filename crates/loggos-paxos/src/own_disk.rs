//! What follows from how this replica's own disk does: how well it could lead, how long it leaves
//! an election to others, and when a leader does not wait for its disk.
//!
//! `Core` and `transfer_policy` call it. Guarantee: none is needed for safety: anybody may campaign
//! at any time, and a value is chosen by an accept quorum, of which the leader need not be one.
//!
//! *A leader whose own disk is behind does not wait for it.* Values are batched while the own log
//! writes, because on like disks the accept quorum is at work as long. Where the quorum has
//! accepted everything that was proposed and the own disk is still at it after
//! [`OVERTAKE_LATENCIES`] times as long, and [`OVERTAKE_MIN`] at least, the next value does not
//! wait for it. On healthy disks that is never so: the own write starts with the peers', who answer
//! a round trip later, so that the batches stay what they are. What waits for the own disk is
//! bounded as ever ([`PendingPersists::is_backlogged`]).

use std::num::NonZeroU32;
use std::time::Duration;

use loggos_base::Instant;

use super::group_view::GroupView;
use super::message::Fitness;
use super::pending_persists::{PendingPersists, SLOW_WRITE_MIN};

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
pub(super) fn recent_write_time(persists: &PendingPersists, view: &GroupView) -> Option<Duration> {
    persists.write_time_within(view.now(), view.config().election_timeout * RECENT_TIMEOUTS)
}

/// How well this replica could lead.
pub(super) fn fitness(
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
pub(super) fn election_handicap(persists: &PendingPersists, view: &GroupView) -> Duration {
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
pub(super) fn overtake_at(
    open_since: Instant,
    commit_latency: Duration,
    persists: &PendingPersists,
) -> Instant {
    let lag = (commit_latency * OVERTAKE_LATENCIES).max(OVERTAKE_MIN);
    // The log may be busy with something that was not proposed here, as a sync entry.
    persists.oldest_since().unwrap_or(open_since) + lag
}
