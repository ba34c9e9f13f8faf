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

/// The measured write latency expires after this many election timeouts without a write. It must
/// outlast the one or two idle timeouts that precede an election.
const RECENT_TIMEOUTS: u32 = 8;

/// The local disk counts as lagging once a write takes this multiple of the commit latency.
const OVERTAKE_LATENCIES: u32 = 4;

/// A write must be pending for at least this long before the local disk counts as lagging.
const OVERTAKE_MIN: Duration = Duration::from_millis(5);

/// A replica with a slow disk delays its campaign by this multiple of its write latency, up to
/// [`HANDICAP_TIMEOUTS_MAX`] election timeouts.
const HANDICAP_WRITES: u32 = 8;

/// A replica with a full disk delays its campaign by this many election timeouts.
const HANDICAP_TIMEOUTS_MAX: u32 = 2;

/// The local log's write latency, if there were recent writes.
pub(crate) fn recent_write_time(persists: &PendingPersists, view: &GroupView) -> Option<Duration> {
    persists.write_time_within(view.now(), view.config().election_timeout * RECENT_TIMEOUTS)
}

/// Builds the report from which a leader judges whether this replica could take over.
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

/// How long a replica with a full or slow disk delays its campaign, so that a fitter member can
/// win.
pub(crate) fn election_handicap(persists: &PendingPersists, view: &GroupView) -> Duration {
    let most = view.config().election_timeout * HANDICAP_TIMEOUTS_MAX;
    if persists.disk_full_since().is_some() {
        return most;
    }
    let write_time = recent_write_time(persists, view).unwrap_or_default();
    let is_slow = view.config().slow_disk_factor > 0 && write_time >= SLOW_WRITE_MIN;
    if is_slow { (write_time * HANDICAP_WRITES).min(most) } else { Duration::ZERO }
}

/// The time at which a batch opened at `open_since` may be proposed although the local log is busy.
/// Applies only when all earlier proposals are chosen.
pub(crate) fn overtake_at(
    open_since: Instant,
    commit_latency: Duration,
    persists: &PendingPersists,
) -> Instant {
    let lag = (commit_latency * OVERTAKE_LATENCIES).max(OVERTAKE_MIN);
    // Without a pending write of the core's, the log is busy with its own: use `open_since`.
    persists.oldest_since().unwrap_or(open_since) + lag
}
