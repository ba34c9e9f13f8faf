//! Estimates how long a replica must wait for the next fetched value before it asks again.
//!
//! On a slow link, a value can take longer to arrive than any fixed timeout. A replica that asked
//! again after each value would receive the rest of its range many times, and the duplicates would
//! leave no room for new values.

use std::time::Duration;

use loggos_base::Instant;

/// A replica waits this many times as long as recent values took.
const MARGIN: u32 = 2;

/// The estimate shrinks by one part in this many of the time that passes. It therefore outlasts a
/// run of small values between two large ones, but not a stall that is long over.
const DECAY: u32 = 8;

#[derive(Clone, Debug, Default)]
pub(crate) struct FetchPatience {
    estimate: Duration,
    estimated_at: Instant,
}

impl FetchPatience {
    /// Records that a value has arrived after `waited`. The estimate never exceeds `max`.
    pub(crate) fn note_wait(&mut self, now: Instant, waited: Duration, max: Duration) {
        self.estimate = self.at(now).max(waited * MARGIN).min(max);
        self.estimated_at = now;
    }

    /// How long the next value may take.
    pub(crate) fn at(&self, now: Instant) -> Duration {
        self.estimate.saturating_sub(now.since(self.estimated_at) / DECAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn long_wait_is_capped_and_then_forgotten() {
        let (mut patience, start) = (FetchPatience::default(), Instant(0) + SECOND * 60);
        patience.note_wait(start, SECOND * 60, SECOND * 4);
        assert_eq!(patience.at(start), SECOND * 4);
        patience.note_wait(start + SECOND * 8, Duration::ZERO, SECOND * 4);
        assert_eq!(patience.at(start + SECOND * 8), SECOND * 3);
        assert_eq!(patience.at(start + SECOND * 32), Duration::ZERO);
    }
}
