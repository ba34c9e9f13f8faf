//! Decides which of two processes on the same data directory, or on a copy of it, is the member.
//!
//! Used by [`super::links::Peers`]. The member is the process that answers at the member's address.
//! Peers refuse any other one, which would otherwise replace the member's connections, and whose
//! configuration could lead them away from the original cluster.
//!
//! While the original is down, a peer cannot tell a copy from the restarted member by its
//! handshake. So a process sends no messages to a peer until that peer has dialled it. The peer
//! could not have answered them anyway, but it would have followed a leader among the copies.
//!
//! A process that keeps being refused stops, because its gateways lead to the original.

use std::net::SocketAddr;
use std::time::Duration;

use loggos_base::Instant;

use super::connection::Timing;

/// The reason given to a second process that runs from a copy of a member's directory.
/// `RefuseReason` cannot get a new variant, so that process recognizes this text. Never change it.
#[doc(hidden)]
pub const ALREADY_RUNNING: &str = "another process of this node is still connected to its peers. \
    If that lasts, this one uses a copy of its directory: stop it, or give the copy its own \
    cluster id with `loggos recover`";

/// The reason given to a process that claims new addresses while the old ones may still answer.
pub(super) const CHECKING_ADDRESS: &str = "a moved member may still run at its previous address";

/// A short stall of a member must not let a copy in.
const SILENCE_MIN: Duration = Duration::from_secs(2);
/// A process stops after this many refusals. They are counted, because a timer would also run while
/// either side is paused.
const REFUSALS_MAX: u32 = 12;
/// The limit for a member that is known by a name, whose new address peers may learn only when
/// their DNS caches expire.
const REFUSALS_BY_NAME_MAX: u32 = 150;
const RECHECK_DELAY_MIN: Duration = Duration::from_secs(1);
const RECHECK_DELAY_MAX: Duration = Duration::from_secs(16);

/// How long a member must be silent before peers admit another process in its place.
pub(super) fn silence_timeout(timing: Timing) -> Duration {
    timing.silence_timeout.max(SILENCE_MIN)
}

/// Schedules dials of a connected member for which a second process has appeared. The member's
/// address may now lead to that process, as when a pod is rescheduled while its predecessor hangs.
#[derive(Debug, Default)]
pub(super) struct Recheck {
    /// When the next dial is due.
    pub(super) at: Option<Instant>,
    /// The random number of the second process.
    life: u64,
    /// This doubles while the same process is refused, because each dial replaces a connection.
    delay: Duration,
}

impl Recheck {
    pub(super) fn schedule(&mut self, now: Instant, life: u64) {
        if self.at.is_none() {
            let doubled = if life == self.life { self.delay * 2 } else { Duration::ZERO };
            (self.life, self.delay) = (life, doubled.clamp(RECHECK_DELAY_MIN, RECHECK_DELAY_MAX));
            self.at = Some(now + self.delay);
        }
    }
}

/// Counts how often one peer has refused this process as a duplicate.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    count: u32,
    counted_at: Instant,
}

impl Refusals {
    /// Records a refusal, and returns whether this process must stop. `address` is its member's.
    ///
    /// The counted refusals span almost three times the [`silence_timeout`] or more, so a dead
    /// predecessor never stops a process.
    pub(super) fn record(&mut self, now: Instant, timing: Timing, address: &str) -> bool {
        if now.since(self.counted_at) >= silence_timeout(timing) / 4 {
            (self.count, self.counted_at) = (self.count.saturating_add(1), now);
        }
        let is_name = address.parse::<SocketAddr>().is_err();
        self.count >= if is_name { REFUSALS_BY_NAME_MAX } else { REFUSALS_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LITERAL: &str = "10.0.0.1:7400";

    /// The time after which a process stops if it is refused every 100 ms for ten minutes.
    fn stops_after(timing: Timing, address: &str) -> Option<Duration> {
        let (mut refusals, began) = (Refusals::default(), Instant(0) + Duration::from_secs(100));
        let mut times = (0..6000).map(|step| Duration::from_millis(100) * step);
        times.find(|time| refusals.record(began + *time, timing, address))
    }

    #[test]
    fn refused_process_outlasts_a_dead_predecessor_and_then_stops() {
        for timing in [100, 400, 10_000].map(Duration::from_millis).map(Timing::of) {
            let time = stops_after(timing, LITERAL).unwrap();
            assert!(time > 2 * silence_timeout(timing), "{time:?}");
        }
    }

    #[test]
    fn process_waits_for_dns_caches() {
        let timing = Timing::of(Duration::from_millis(400));
        let time = stops_after(timing, "node-1:7400").unwrap();
        assert!(time > Duration::from_secs(55) + RECHECK_DELAY_MAX, "{time:?}");
    }

    #[test]
    fn rechecks_slow_down_until_another_process_appears() {
        let mut recheck = Recheck::default();
        let delays = [7, 7, 7, 8].map(|life| {
            recheck.schedule(Instant(0), life);
            recheck.at.take().unwrap().since(Instant(0)).as_secs()
        });
        assert_eq!(delays, [1, 2, 4, 1]);
    }
}
