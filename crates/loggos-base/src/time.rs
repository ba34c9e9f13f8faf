//! Time is passed as an argument: only the I/O backends and the simulator produce an [`Instant`].

use std::ops::{Add, Sub};
use std::time::Duration;

/// A reading of one node's monotonic clock (the one that also counts suspension), in
/// nanoseconds since an arbitrary origin. Readings of two nodes are not comparable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// The earliest of these deadlines, treating `u64::MAX` as no deadline. This is a manual loop
    /// because every turn calls it, and `flatten().min()` may copy the array several times.
    #[inline(always)]
    pub fn earliest<const COUNT: usize>(deadlines: [Option<Instant>; COUNT]) -> Option<Instant> {
        let mut earliest = u64::MAX;
        for deadline in &deadlines {
            earliest = earliest.min(deadline.map_or(u64::MAX, |at| at.0));
        }
        (earliest < u64::MAX).then_some(Instant(earliest))
    }

    /// The time since `earlier`; zero when `earlier` is in fact later.
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;
    fn add(self, duration: Duration) -> Instant {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Instant(self.0.saturating_add(nanos))
    }
}

impl Sub for Instant {
    type Output = Duration;
    fn sub(self, earlier: Instant) -> Duration {
        self.since(earlier)
    }
}
