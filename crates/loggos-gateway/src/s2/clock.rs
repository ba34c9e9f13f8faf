//! The gateway's time of day, which dates records and decides when an empty stream is deleted.
//!
//! Neither can be undone: a stream's timestamps never go back. So a jump of the host's clock is
//! ignored until it has persisted, as on the nodes.

use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use loggos_protocol::steady_clock::{DATING_HOLD, SteadyClock, offset_of, time_ms_of};

/// For this long after a start or a jump, the time of day alone deletes nothing.
const DELETING_HOLD: Duration = Duration::from_hours(1);

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
static CLOCK: Mutex<Clock> = Mutex::new(Clock::new());

struct Clock {
    steady: SteadyClock,
    /// When the host's clock last differed from `steady`.
    jumped_at: Duration,
}

impl Clock {
    const fn new() -> Clock {
        Clock { steady: SteadyClock::new(DATING_HOLD), jumped_at: Duration::ZERO }
    }

    fn read(&mut self, now: Duration, host_ms: u64) -> Reading {
        let had_jump = self.steady.jump.is_some();
        self.steady.observe(now, offset_of(now, host_ms));
        if had_jump || self.steady.jump.is_some() {
            self.jumped_at = now;
        }
        let time_ms = self.steady.trusted.map_or(host_ms, |offset| time_ms_of(now, offset));
        Reading { time_ms, steady_for: now - self.jumped_at }
    }
}

/// The time of day, and for how long it has advanced without a jump.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    time_ms: u64,
    steady_for: Duration,
}

impl Reading {
    /// Whether `age` has passed since `since_ms`, surely enough to delete something.
    pub(super) fn has_passed(self, age: Duration, since_ms: u64) -> bool {
        Duration::from_millis(self.time_ms.saturating_sub(since_ms)) >= age
            && self.steady_for >= age.min(DELETING_HOLD)
    }
}

/// Reads the clock. Call this regularly, or two brief jumps may look like one lasting jump.
pub(super) fn read() -> Reading {
    let mut clock = CLOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let host_ms = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
    clock.read(STARTED.elapsed(), host_ms)
}

/// The time of day, in milliseconds since 1970.
pub(super) fn now_ms() -> u64 {
    read().time_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);
    const YEAR_MS: u64 = 365 * DAY.as_millis() as u64;

    fn read_at(clock: &mut Clock, seconds: u64, ahead_ms: u64) -> Reading {
        clock.read(Duration::from_secs(seconds), seconds * 1000 + ahead_ms)
    }

    #[test]
    fn lasting_jump_dates_after_a_minute_and_deletes_an_hour_later() {
        let clock = &mut Clock::new();
        read_at(clock, 9000, 0);
        assert_eq!(read_at(clock, 10_000, YEAR_MS).time_ms, 10_000_000);
        assert_eq!(read_at(clock, 10_060, YEAR_MS).time_ms, 10_060_000 + YEAR_MS);
        assert!(!read_at(clock, 13_659, YEAR_MS).has_passed(DAY, 0));
        assert!(read_at(clock, 13_660, YEAR_MS).has_passed(DAY, 0));
    }

    #[test]
    fn start_with_a_wrong_clock_deletes_only_what_elapsed_time_explains() {
        let reading = read_at(&mut Clock::new(), 10, YEAR_MS);
        assert!(reading.has_passed(Duration::from_secs(10), 0));
        assert!(!reading.has_passed(Duration::from_secs(11), 0));
    }
}
