//! The grace period in force. A shorter one applies only once the old one has passed, so that a
//! copy of the cluster cannot take away the original's time to mark a fork.

use std::time::Duration;

use loggos_base::Instant;

/// Each new leader waits again, so without this limit a period of months could never be corrected.
const SHORTENING_DELAY_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Default)]
pub(super) struct GracePeriod {
    length: Duration,
    /// The shorter period that is waiting, and when its wait began.
    shorter: Option<(Duration, Instant)>,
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

    /// Returns the period in force. The wait counts only up to `head_at`, when the last successful
    /// head was begun, because the leader has not seen any later mark.
    pub(super) fn update(&mut self, now: Instant, head_at: Instant, wanted: Duration) -> Duration {
        self.shorter.take_if(|(waiting, _)| wanted < *waiting);
        let (_, began_at) = *self.shorter.get_or_insert((wanted, now));
        let has_waited = head_at >= began_at + self.length.min(SHORTENING_DELAY_MAX);
        if wanted >= self.length || has_waited {
            *self = GracePeriod { length: wanted, shorter: None };
        }
        self.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All values are in seconds.
    fn update(grace: &mut GracePeriod, now: u64, head_at: u64, wanted: u64) -> u64 {
        let [now, head_at] = [now, head_at].map(|at| Instant::default() + Duration::from_secs(at));
        grace.update(now, head_at, Duration::from_secs(wanted)).as_secs()
    }

    fn shortened(from: u64, to: u64) -> GracePeriod {
        let mut grace = GracePeriod::default();
        grace.inherit(Duration::from_secs(from));
        assert_eq!(update(&mut grace, 0, 0, to), from);
        grace
    }

    #[test]
    fn a_shorter_period_needs_a_head_after_the_old_one() {
        let mut grace = shortened(60, 5);
        assert_eq!(update(&mut grace, 500, 59, 5), 60);
        assert_eq!(update(&mut grace, 500, 60, 5), 5);
        assert_eq!(update(&mut grace, 500, 60, 90), 90);
    }

    #[test]
    fn a_second_cut_and_a_postponement_start_the_wait_again() {
        let mut postponed = shortened(60, 5);
        postponed.postpone_shortening();
        for mut grace in [shortened(60, 59), postponed] {
            assert_eq!(update(&mut grace, 59, 59, 5), 60);
            assert_eq!(update(&mut grace, 118, 118, 5), 60);
            assert_eq!(update(&mut grace, 119, 119, 5), 5);
        }
    }

    #[test]
    fn the_wait_lasts_a_day_at_most() {
        let mut grace = shortened(9_000_000, 5);
        assert_eq!(update(&mut grace, 86_399, 86_399, 5), 9_000_000);
        assert_eq!(update(&mut grace, 86_400, 86_400, 5), 5);
    }
}
