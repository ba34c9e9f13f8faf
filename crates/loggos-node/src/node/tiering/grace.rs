//! The grace period in force. A shorter one applies only once the old one has passed, so that a
//! copy of the cluster cannot take away the original's time to mark a fork.

use std::time::Duration;

use loggos_base::Instant;

/// The longest wait before a shorter period applies. Each new leader restarts the wait, so without
/// this limit a period of months could never be corrected.
const SHORTENING_DELAY_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Default)]
pub(super) struct GracePeriod {
    length: Duration,
    shorter: Option<Shortening>,
}

#[derive(Debug)]
struct Shortening {
    length: Duration,
    waited: Duration,
    counted_until: Instant,
}

impl GracePeriod {
    /// An earlier leader has announced this period in its head.
    pub(super) fn inherit(&mut self, length: Duration) {
        self.length = self.length.max(length);
    }

    /// Starts the wait again. While a fork is marked, the other copy keeps the old period, and it
    /// needs that time to renew a mark that a mistaken take-over has cleared.
    pub(super) fn postpone_shortening(&mut self) {
        self.shorter = None;
    }

    /// Counts the time up to a successful head towards the wait. A gap of several head intervals
    /// was an outage or a pause, which may have hidden a fork, so it counts only in part.
    pub(super) fn on_head(&mut self, began_at: Instant, interval: Duration) {
        if let Some(shorter) = self.shorter.as_mut().filter(|of| of.counted_until < began_at) {
            shorter.waited += began_at.since(shorter.counted_until).min(2 * interval);
            shorter.counted_until = began_at;
        }
    }

    /// Returns the period in force.
    pub(super) fn update(&mut self, now: Instant, wanted: Duration) -> Duration {
        self.shorter.take_if(|shorter| wanted < shorter.length);
        let new = Shortening { length: wanted, waited: Duration::ZERO, counted_until: now };
        let has_waited =
            self.shorter.get_or_insert(new).waited >= self.length.min(SHORTENING_DELAY_MAX);
        if wanted >= self.length || has_waited {
            *self = GracePeriod { length: wanted, shorter: None };
        }
        self.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a head in each of these seconds, and returns the first in which `wanted_s` applies.
    fn applies_at(
        grace: &mut GracePeriod,
        mut seconds: impl Iterator<Item = u64>,
        wanted_s: u64,
    ) -> Option<u64> {
        seconds.find(|second| {
            let now = Instant::default() + Duration::from_secs(*second);
            grace.on_head(now, Duration::from_secs(1));
            grace.update(now, Duration::from_secs(wanted_s)).as_secs() == wanted_s
        })
    }

    fn inherited(length_s: u64) -> GracePeriod {
        let mut grace = GracePeriod::default();
        grace.inherit(Duration::from_secs(length_s));
        grace
    }

    #[test]
    fn only_a_shorter_period_waits_and_for_a_day_at_most() {
        assert_eq!(applies_at(&mut inherited(60), 0..999, 90), Some(0));
        assert_eq!(applies_at(&mut inherited(60), 0..999, 5), Some(60));
        assert_eq!(applies_at(&mut inherited(9_000_000), 0..99_999, 5), Some(86_400));
    }

    #[test]
    fn an_outage_suspends_the_wait() {
        assert_eq!(applies_at(&mut inherited(60), (0..=10).chain(500..999), 5), Some(548));
    }

    #[test]
    fn a_second_cut_and_a_postponement_start_the_wait_again() {
        let mut grace = inherited(60);
        assert_eq!(applies_at(&mut grace, 0..50, 59), None);
        assert_eq!(applies_at(&mut grace, 50..100, 5), None);
        grace.postpone_shortening();
        assert_eq!(applies_at(&mut grace, 100..999, 5), Some(160));
    }
}
