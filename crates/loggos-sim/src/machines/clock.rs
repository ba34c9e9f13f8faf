//! The clock of a node: it runs at its own rate from its own origin, and may jump forward. It never
//! goes back.
//!
//! It also records when leases may not rely on it: while its rate is outside the bound that they
//! assume, and for one lease after that, or after a jump. One lease is enough: every lease that was
//! measured by a wrong reading has run out by then.

use std::time::Duration;

use loggos_base::Instant;

use crate::parts::time::Time;

/// One second per second, in the unit of [`NodeClock::set_rate`].
pub(crate) const RATE_TRUE: u64 = 1_000_000;
/// The slowest rate: a stopped clock would never wake its node.
pub(crate) const RATE_MIN: u64 = RATE_TRUE / 100;

#[derive(Clone, Debug)]
pub(crate) struct NodeClock {
    anchor: Time,
    reading: u64,
    /// The clock's rate, in parts per million of true time.
    rate: u64,
    assumed: Assumed,
    /// The time since which the rate has been outside the drift bound.
    wrong_since: Option<Time>,
    /// Earlier periods in which the clock was too unreliable for leases.
    unreliable_spans: Vec<(Time, Time)>,
}

/// What leases assume of clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Assumed {
    pub drift_ppm_max: u64,
    pub lease: Duration,
}

impl Assumed {
    /// The longest duration of a lease by a clock within the bound.
    fn lease_max(self) -> Duration {
        let slowest = u128::from(RATE_TRUE - self.drift_ppm_max);
        let nanos = self.lease.as_nanos() * u128::from(RATE_TRUE);
        Duration::from_nanos(nanos.div_ceil(slowest) as u64)
    }
}

impl NodeClock {
    /// A clock that reads `origin` nanoseconds at `now` and runs true.
    pub(crate) fn new(now: Time, origin: u64, assumed: Assumed) -> NodeClock {
        let (wrong_since, unreliable_spans) = (None, Vec::new());
        NodeClock {
            anchor: now,
            reading: origin,
            rate: RATE_TRUE,
            assumed,
            wrong_since,
            unreliable_spans,
        }
    }

    /// Whether the clock is too unreliable for leases at `at`, which must not precede its last
    /// change.
    pub(crate) fn is_unreliable(&self, at: Time) -> bool {
        self.wrong_since.is_some()
            || self.unreliable_spans.last().is_some_and(|(_, until)| at < *until)
    }

    /// The periods in which the clock is too unreliable for leases.
    pub(crate) fn unreliable_spans(&self) -> impl Iterator<Item = (Time, Time)> + '_ {
        let lasting = self.wrong_since.map(|since| (since, Time(u64::MAX)));
        self.unreliable_spans.iter().copied().chain(lasting)
    }

    pub(crate) fn read(&self, now: Time) -> Instant {
        let passed = u128::from(now.0.saturating_sub(self.anchor.0));
        Instant(self.reading + (passed * u128::from(self.rate) / u128::from(RATE_TRUE)) as u64)
    }

    /// Runs at `rate` parts per million from now on (not below [`RATE_MIN`]).
    pub(crate) fn set_rate(&mut self, now: Time, rate: u64) {
        self.reading = self.read(now).0;
        self.anchor = now;
        self.rate = rate.max(RATE_MIN);
        if self.rate.abs_diff(RATE_TRUE) > self.assumed.drift_ppm_max {
            self.wrong_since = self.wrong_since.or(Some(now));
        } else if let Some(since) = self.wrong_since.take() {
            self.unreliable_spans.push((since, now + self.assumed.lease_max()));
        }
    }

    pub(crate) fn jump(&mut self, now: Time, by: Duration) {
        self.reading = self.read(now).0 + by.as_nanos() as u64;
        self.anchor = now;
        self.unreliable_spans.push((now, now + self.assumed.lease_max()));
    }

    /// The simulated time that passes while this clock counts `span`, rounded up.
    pub(crate) fn true_time(&self, span: Duration) -> Duration {
        let nanos = span.as_nanos() * u128::from(RATE_TRUE);
        Duration::from_nanos(nanos.div_ceil(u128::from(self.rate)) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASSUMED: Assumed = Assumed { drift_ppm_max: 1000, lease: Duration::from_millis(10) };

    #[test]
    fn clock_never_goes_back() {
        let mut clock = NodeClock::new(Time(100), 7, ASSUMED);
        assert_eq!(clock.read(Time(100)), Instant(7));
        clock.set_rate(Time(200), RATE_TRUE * 2);
        assert_eq!(clock.read(Time(200)), Instant(107));
        assert_eq!(clock.read(Time(300)), Instant(307));
        clock.jump(Time(300), Duration::from_nanos(1000));
        clock.set_rate(Time(300), RATE_TRUE / 2);
        assert_eq!(clock.read(Time(400)), Instant(1357));
        let wait = clock.true_time(Duration::from_nanos(9));
        assert!(clock.read(Time(400) + wait) >= Instant(1366));
    }

    #[test]
    fn is_unreliable_for_one_more_lease() {
        let at = |ms: u64| Time(ms * 1_000_000);
        let mut clock = NodeClock::new(at(0), 7, ASSUMED);
        clock.set_rate(at(1), RATE_TRUE + 1000);
        assert!(!clock.is_unreliable(at(5)), "within the bound");
        clock.set_rate(at(10), RATE_TRUE + 1001);
        clock.set_rate(at(20), RATE_TRUE / 2);
        assert!(clock.is_unreliable(at(1000)));
        clock.set_rate(at(30), RATE_TRUE - 1000);
        assert!(clock.is_unreliable(at(40)) && !clock.is_unreliable(at(41)));
        clock.jump(at(50), Duration::from_millis(1));
        assert!(clock.is_unreliable(at(60)) && !clock.is_unreliable(at(61)));
        let unreliable_spans: Vec<Time> =
            clock.unreliable_spans().map(|(since, _)| since).collect();
        assert_eq!(unreliable_spans, [at(10), at(50)]);
    }
}
