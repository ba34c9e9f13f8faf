//! How fast a round of tiering is uploaded. Pure.
//!
//! Sent all at once, its objects are a burst of work that appends queue up behind. So they are
//! spread over a part of the time that the group takes to append as much.
//!
//! Guarantee: a leader that has fallen behind uploads at full speed.

use std::time::Duration;

/// The share of that time. Collecting the round may take another third, at the throttle for scans.
const SPREAD_PERCENT: u128 = 45;
/// Even in a quiet group, a full round is spread over no more than this.
const SPREAD_MAX: Duration = Duration::from_millis(450);
/// A leader that has not caught up for this long has fallen behind.
const LAG_MAX: Duration = Duration::from_secs(10);

/// The default is full speed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// The time for a full round.
    spread: Duration,
    round_bytes: usize,
}

impl Pace {
    /// For a group that has appended `applied_bytes` in the `elapsed` time.
    pub(super) fn new(
        (applied_bytes, elapsed): (usize, Duration),
        round_bytes: usize,
        lag: Duration,
    ) -> Pace {
        if lag >= LAG_MAX {
            return Pace::default();
        }
        let period_us = elapsed.as_micros() * round_bytes as u128 / applied_bytes.max(1) as u128;
        let spread_us = (period_us * SPREAD_PERCENT / 100).min(SPREAD_MAX.as_micros());
        Pace { spread: Duration::from_micros(spread_us as u64), round_bytes }
    }

    /// The time over which an upload of so many bytes is spread.
    pub(super) fn spread(self, bytes: usize) -> Duration {
        self.spread * bytes.min(self.round_bytes) as u32 / self.round_bytes.max(1) as u32
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::limits::MIB;

    use super::*;

    #[test]
    fn uploads_speed_up_with_appends_and_with_lag() {
        let spread_ms = |mib_per_s: usize, lag_s, upload_mib: usize| {
            let appended = (mib_per_s * MIB, Duration::from_secs(1));
            let pace = Pace::new(appended, 64 * MIB, Duration::from_secs(lag_s));
            pace.spread(upload_mib * MIB).as_millis()
        };
        assert_eq!([0, 1, 128, 640].map(|rate| spread_ms(rate, 0, 64)), [450, 450, 225, 45]);
        assert_eq!([0, 32, 100].map(|size| spread_ms(1, 0, size)), [0, 225, 450]);
        assert_eq!([9, 10].map(|lag| spread_ms(1, lag, 64)), [450, 0]);
    }
}
