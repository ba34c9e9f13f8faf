//! How long a thread polls its ring before it sleeps.
//!
//! Waking a thread that sleeps on an idle core costs tens of microseconds (30 to 60 on virtual
//! machines), as much as half a durable write. A lone append waits for four such wakes: of the
//! leader, the peer, the disk, and the leader again. A thread that polls answers at once. It yields
//! between two polls (`sched_yield`), so other threads run when there are fewer cores than threads:
//! three replicas and a load generator on two cores also benefit.
//!
//! [`BusyPoll`] derives the polling time from recent waits. If a completion came within the longest
//! time allowed, it doubles the time; if not, it halves it, down to zero. So an idle node sleeps,
//! and a busy one hardly ever does. (KVM's halt polling works like this.) Used by
//! [`crate::uring::Uring`] and `posix/`; it performs no I/O, so that the rule can be tested alone.

use std::time::Duration;

/// The first time after none: less is not worth a poll.
const BUDGET_MIN: Duration = Duration::from_micros(25);

/// The polling time of one thread.
#[derive(Clone, Debug)]
pub(crate) struct BusyPoll {
    max: Duration,
    budget: Duration,
}

impl BusyPoll {
    /// Polls up to `max` before each sleep; zero: never.
    pub(crate) fn new(max: Duration) -> BusyPoll {
        BusyPoll { max, budget: Duration::ZERO }
    }

    /// How long to poll before the next sleep.
    pub(crate) fn budget(&self) -> Duration {
        self.budget
    }

    /// A wait has ended after `waited`, polling and sleeping together.
    pub(crate) fn learn(&mut self, waited: Duration) {
        let next =
            if waited <= self.max { (self.budget * 2).max(BUDGET_MIN) } else { self.budget / 2 };
        self.budget = if next < BUDGET_MIN { Duration::ZERO } else { next.min(self.max) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn us(count: u64) -> Duration {
        Duration::from_micros(count)
    }

    #[test]
    fn grows_up_to_its_maximum_on_short_waits() {
        let mut poll = BusyPoll::new(us(200));
        let mut budgets = Vec::new();
        for _ in 0..5 {
            poll.learn(us(150));
            budgets.push(poll.budget());
        }
        assert_eq!(budgets, [us(25), us(50), us(100), us(200), us(200)]);
    }

    #[test]
    fn idle_thread_stops_polling() {
        let mut poll = BusyPoll::new(us(200));
        (0..8).for_each(|_| poll.learn(us(10)));
        let mut spent = Duration::ZERO;
        for _ in 0..8 {
            spent += poll.budget();
            poll.learn(us(50_000));
        }
        assert_eq!((poll.budget(), spent), (Duration::ZERO, us(200 + 100 + 50 + 25)));
    }

    #[test]
    fn one_long_wait_does_not_end_polling() {
        // Requests that come alone: one long wait, then those for the disk, the peers, the client.
        let mut poll = BusyPoll::new(us(200));
        for _ in 0..10 {
            poll.learn(us(5_000));
            (0..3).for_each(|_| poll.learn(us(100)));
        }
        assert_eq!(poll.budget(), us(200));
    }

    #[test]
    fn never_polls_with_a_maximum_of_zero() {
        let mut poll = BusyPoll::new(Duration::ZERO);
        for waited in [0, 1, 1_000] {
            poll.learn(us(waited));
            assert_eq!(poll.budget(), Duration::ZERO);
        }
    }
}
