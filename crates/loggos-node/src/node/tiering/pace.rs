//! Computes how fast to upload a round (one batch of records) to the object store. Does no I/O.
//!
//! Uploading a round in one burst would delay appends. So the upload is spread over a fraction of
//! the time that the group takes to append the same amount.
//!
//! Guarantee: however long a leader takes to catch up, its pauses until then add up to less than
//! the time in which the group appends one round.

use std::time::Duration;

/// An upload is spread over this percentage of the time that the group takes to append a round.
/// Collecting the round may take another third, because scans are throttled.
const SPREAD_PERCENT: u128 = 45;
/// Even in a quiet group, a full round is spread over no more than this.
const SPREAD_MAX: Duration = Duration::from_millis(450);

/// The speed of an upload. The default is full speed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// The time over which the upload of a full round is spread.
    spread: Duration,
    round_bytes: usize,
}

impl Pace {
    /// The pace for a group that has appended `applied_bytes` in the `elapsed` time.
    pub(super) fn new(applied_bytes: usize, elapsed: Duration, round_bytes: usize) -> Pace {
        let period_us = elapsed.as_micros() * round_bytes as u128 / applied_bytes.max(1) as u128;
        let spread_us = (period_us * SPREAD_PERCENT / 100).min(SPREAD_MAX.as_micros());
        Pace { spread: Duration::from_micros(spread_us as u64), round_bytes }
    }

    /// Twice the speed, for catching up after a round that could not take all due records.
    pub(super) fn doubled(self) -> Pace {
        Pace { spread: Duration::from_micros(self.spread.as_micros() as u64 / 2), ..self }
    }

    /// The time over which to spread an upload of this size.
    pub(super) fn spread(self, bytes: usize) -> Duration {
        self.spread * bytes.min(self.round_bytes) as u32 / self.round_bytes.max(1) as u32
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::limits::MIB;

    use super::*;

    fn pace(mib_per_s: usize) -> Pace {
        Pace::new(mib_per_s * MIB, Duration::from_secs(1), 64 * MIB)
    }

    #[test]
    fn the_spread_follows_the_rate_of_appends_and_the_size_of_the_upload() {
        let spread_ms = |rate, mib: usize| pace(rate).spread(mib * MIB).as_millis();
        assert_eq!([0, 1, 128, 640].map(|rate| spread_ms(rate, 64)), [450, 450, 225, 45]);
        assert_eq!([0, 32, 100].map(|size| spread_ms(1, size)), [0, 225, 450]);
    }

    #[test]
    fn pauses_add_less_than_one_round_to_a_backlog() {
        let paces = std::iter::successors(Some(pace(128)), |pace| Some(pace.doubled()));
        let paused: Duration = paces.take(1000).map(|pace| pace.spread(64 * MIB)).sum();
        assert!(paused < Duration::from_millis(500), "{paused:?}");
    }
}
