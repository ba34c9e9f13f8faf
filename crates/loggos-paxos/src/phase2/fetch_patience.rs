//! Estimates how long a replica must wait for the next fetched value before it asks again.
//!
//! On a slow link, a value can take longer to arrive than any fixed timeout. A replica that asked
//! again after each value would receive the rest of its range many times, and the duplicates would
//! leave no room for new values.

use std::time::Duration;

use loggos_base::Instant;

/// A replica waits this many times as long as recent values took.
const MARGIN: u32 = 2;

/// The estimate is at most this many times the caller's usual timeout.
const TIMEOUTS_MAX: u32 = 8;

/// The estimate shrinks by one part in this many of the time that passes. It therefore outlasts a
/// run of small values between two large ones, but not a stall that is long over.
const DECAY: u32 = 8;

/// Measures the waits for fetched values, and extends timeouts accordingly.
#[derive(Clone, Debug, Default)]
pub struct FetchPatience {
    waiting_since: Instant,
    estimate: Duration,
    estimated_at: Instant,
}

impl FetchPatience {
    /// Called for a new request. A repeated request continues the earlier wait, because the value
    /// may have been on its way all along.
    pub fn begin_wait(&mut self, now: Instant) {
        self.waiting_since = now;
    }

    /// Called when a value arrives, even a duplicate. `timeout` is the usual time for a reply.
    pub fn note_value(&mut self, now: Instant, timeout: Duration) {
        let needed = now.since(self.waiting_since) * MARGIN;
        let estimate = self.estimate(now).max(needed).min(timeout * TIMEOUTS_MAX);
        *self = FetchPatience { waiting_since: now, estimate, estimated_at: now };
    }

    /// When to ask again: after `timeout`, or later if recent values took long.
    pub fn deadline(&self, now: Instant, timeout: Duration) -> Instant {
        now + timeout.max(self.estimate(now))
    }

    fn estimate(&self, now: Instant) -> Duration {
        self.estimate.saturating_sub(now.since(self.estimated_at) / DECAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);

    fn second(number: u64) -> Instant {
        Instant(0) + Duration::from_secs(number)
    }

    #[test]
    fn long_wait_is_capped_and_then_forgotten() {
        let mut patience = FetchPatience::default();
        patience.note_value(second(60), TIMEOUT);
        assert_eq!(patience.deadline(second(60), TIMEOUT), second(64));
        patience.begin_wait(second(68));
        patience.note_value(second(68), TIMEOUT);
        assert_eq!(patience.deadline(second(68), TIMEOUT), second(71));
        assert_eq!(patience.deadline(second(92), TIMEOUT), second(92) + TIMEOUT);
    }
}
