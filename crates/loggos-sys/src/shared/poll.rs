//! How long a thread polls its ring before it sleeps.
//!
//! Waking a thread that sleeps on an idle core costs tens of microseconds (30 to 60 on virtual
//! machines), as much as half a durable write. A lone append waits for four such wakes: of the
//! leader, the peer, the disk, and the leader again. A thread that polls answers at once. It yields
//! between two polls (`sched_yield`), so other threads run when there are fewer cores than threads:
//! three replicas and a load generator on two cores also benefit.
//!
//! Polling pays when a thread would otherwise sleep and wake without a break. Under light traffic
//! it would cost a core and gain nothing, because each request finds the thread asleep anyway. So
//! [`BusyPoll`] polls only while nearly all of the recent waiting time was spent in short waits.
//! Used by [`crate::uring::Uring`] and `posix/`; it performs no I/O, so it can be tested alone.

use std::time::Duration;

/// When a wait exceeds the polling time, the excess is multiplied by this weight and deducted from
/// the credit.
const OVERRUN_WEIGHT: u32 = 4;
/// Polling is enabled while the credit is at least this much. It also caps the deduction for one
/// wait, so that a single stall does not end polling.
const CREDIT_MIN: Duration = Duration::from_millis(2);
const CREDIT_MAX: Duration = Duration::from_millis(8);

/// Decides from recent wait times whether a thread should poll before it sleeps.
#[derive(Clone, Debug)]
pub(crate) struct BusyPoll {
    max: Duration,
    /// A score that short waits increase and long waits decrease.
    credit: Duration,
}

impl BusyPoll {
    /// Creates a policy that polls for up to `max` before each sleep. Zero disables polling.
    pub(crate) fn new(max: Duration) -> BusyPoll {
        BusyPoll { max, credit: CREDIT_MIN }
    }

    /// How long to poll before the next sleep.
    pub(crate) fn budget(&self) -> Duration {
        if self.credit >= CREDIT_MIN { self.max } else { Duration::ZERO }
    }

    /// Updates the credit after a wait. `waited` includes both polling and sleeping.
    pub(crate) fn learn(&mut self, waited: Duration) {
        self.credit = match waited.checked_sub(self.max) {
            None => (self.credit + waited).min(CREDIT_MAX),
            Some(overrun) => self.credit.saturating_sub((overrun * OVERRUN_WEIGHT).min(CREDIT_MIN)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replays these waits (in microseconds) for 200 rounds, and returns how many of the last 100
    /// rounds polled.
    fn polling_rounds(poll: &mut BusyPoll, waits: &[u64]) -> usize {
        let mut wait = |us: &&u64| {
            poll.learn(Duration::from_micros(**us));
            !poll.budget().is_zero()
        };
        let polls = Vec::from_iter((0..200).map(|_| waits.iter().filter(&mut wait).count() > 0));
        polls[100..].iter().filter(|has_polled| **has_polled).count()
    }

    #[test]
    fn polls_under_continuous_load_but_not_under_light_traffic() {
        let mut poll = BusyPoll::new(Duration::from_micros(200));
        assert_eq!(polling_rounds(&mut poll, &[50_000]), 0);
        assert_eq!(polling_rounds(&mut poll, &[60, 150, 40, 220]), 100);
        assert_eq!(polling_rounds(&mut poll, &[650, 150, 100, 100]), 0);
    }

    #[test]
    fn one_long_wait_does_not_end_polling() {
        let mut poll = BusyPoll::new(Duration::from_micros(200));
        polling_rounds(&mut poll, &[100]);
        poll.learn(Duration::from_secs(1));
        assert_eq!(poll.budget(), Duration::from_micros(200));
    }

    #[test]
    fn never_polls_with_a_maximum_of_zero() {
        assert_eq!(polling_rounds(&mut BusyPoll::new(Duration::ZERO), &[0, 1]), 0);
    }
}
