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
pub struct FetchTimer {
    waiting_since: Instant,
    /// When the request was last repeated during this wait.
    repeated_at: Option<Instant>,
    /// The time that the peer and the link have been seen to need.
    estimate: Duration,
    /// A value that follows a repeated request may have been on its way all along, or the peer may
    /// have stopped early. The guess assumes the former, but only until the next timeout. Otherwise
    /// a peer that keeps stopping early would double the timeout each time.
    guess: Duration,
    updated_at: Instant,
}

impl FetchTimer {
    /// Called when a new request is sent.
    pub fn begin_wait(&mut self, now: Instant) {
        (self.waiting_since, self.repeated_at) = (now, None);
    }

    /// Called before a request is repeated. The peer may have hung, so the next wait is short.
    pub fn note_timeout(&mut self, now: Instant) {
        self.estimate = Duration::ZERO;
        if self.decayed(self.guess, now).is_zero() {
            self.repeated_at = Some(now);
        } else {
            self.guess = Duration::ZERO;
            self.begin_wait(now);
        }
    }

    /// Called when a value arrives, even a duplicate. `timeout` is the usual time for a reply.
    pub fn note_value(&mut self, now: Instant, timeout: Duration) {
        let needed_since = |start| (now.since(start) * MARGIN).min(timeout * TIMEOUTS_MAX);
        let needed = needed_since(self.repeated_at.unwrap_or(self.waiting_since));
        self.estimate = self.decayed(self.estimate, now).max(needed);
        self.guess = match self.repeated_at {
            Some(_) => needed_since(self.waiting_since),
            None => self.decayed(self.guess, now),
        };
        self.updated_at = now;
        self.begin_wait(now);
    }

    /// When to ask again: after `timeout`, or later if recent values took long.
    pub fn deadline(&self, now: Instant, timeout: Duration) -> Instant {
        now + timeout.max(self.decayed(self.estimate.max(self.guess), now))
    }

    fn decayed(&self, time: Duration, now: Instant) -> Duration {
        time.saturating_sub(now.since(self.updated_at) / DECAY)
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
        let mut timer = FetchTimer::default();
        timer.note_value(second(60), TIMEOUT);
        assert_eq!(timer.deadline(second(60), TIMEOUT), second(64));
        timer.begin_wait(second(68));
        timer.note_value(second(68), TIMEOUT);
        assert_eq!(timer.deadline(second(68), TIMEOUT), second(71));
        assert_eq!(timer.deadline(second(92), TIMEOUT), second(92) + TIMEOUT);
    }

    #[test]
    fn silent_peer_costs_one_long_wait() {
        let mut timer = FetchTimer::default();
        timer.note_value(second(2), TIMEOUT);
        assert_eq!(timer.deadline(second(2), TIMEOUT), second(6));
        timer.note_timeout(second(6));
        assert_eq!(timer.deadline(second(6), TIMEOUT), second(6) + TIMEOUT);
    }

    #[test]
    fn peer_that_keeps_stopping_early_does_not_escalate_the_timeout() {
        let (mut timer, mut now) = (FetchTimer::default(), second(0));
        for _ in 0..10 {
            let deadline = timer.deadline(now, TIMEOUT);
            assert!(deadline <= now + TIMEOUT * MARGIN);
            now = deadline;
            timer.note_timeout(now);
            timer.note_value(now, TIMEOUT);
        }
    }
}
