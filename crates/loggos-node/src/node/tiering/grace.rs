//! The grace period for which garbage stays in the store. A shorter setting applies only after the
//! old period has passed. A copy of the cluster therefore cannot delete objects before the original
//! has had time to notice the copy and stop all deletions.

use std::time::Duration;

use loggos_base::Instant;

/// The longest wait before a shorter period applies. Each new leader restarts the wait, so without
/// this limit a period of months could never be corrected.
const SHORTENING_DELAY_MAX: Duration = Duration::from_hours(24);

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
    /// Raises the period to `length`, which an earlier leader recorded in the store.
    pub(super) fn inherit(&mut self, length: Duration) {
        self.length = self.length.max(length);
    }

    /// Restarts the wait before a shorter period applies. Another copy of the cluster may still
    /// rely on the old period to block deletions again after a mistaken take-over.
    pub(super) fn postpone_shortening(&mut self) {
        self.shorter = None;
    }

    /// Advances the wait after a successful write to the store. A gap of several `interval`s counts
    /// only in part, because another copy of the cluster may have gone unnoticed during an outage.
    pub(super) fn on_head(&mut self, began_at: Instant, interval: Duration) {
        if let Some(shorter) = self.shorter.as_mut().filter(|of| of.counted_until < began_at) {
            shorter.waited += began_at.since(shorter.counted_until).min(2 * interval);
            shorter.counted_until = began_at;
        }
    }

    /// Takes the configured period, and returns the period that applies now.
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

    /// Simulates a write in each of `seconds`, and returns the first in which `wanted_s` applies.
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
