//! Pauses a connection's reads of a partition after a read from the object store has failed.
//!
//! A consumer repeats a failed fetch at once, and a response waits for all of its partitions. A
//! store that hangs would otherwise hold up the consumer's local records in every fetch.

use std::collections::HashMap;
use std::time::Duration;

use loggos_client::LogId;
use tokio::time::Instant;

/// A pause lasts this many times as long as the failed read, clamped to the limits below.
const FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The offset that could not be read from each log, and when to try it again.
#[derive(Default)]
pub(super) struct Pauses(HashMap<LogId, (u64, Instant)>);

impl Pauses {
    pub(super) fn begin(&mut self, log: LogId, offset: u64, took: Duration, now: Instant) {
        self.0.retain(|_, (_, until)| *until > now);
        self.0.insert(log, (offset, now + (took * FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)));
    }

    pub(super) fn covers(&self, log: LogId, offset: u64, now: Instant) -> bool {
        self.0.get(&log).is_some_and(|&(failed, until)| failed == offset && now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_grows_with_the_failed_read_and_ends_with_a_seek() {
        let (mut pauses, now) = (Pauses::default(), Instant::now());
        pauses.begin(LogId(1), 7, Duration::ZERO, now);
        pauses.begin(LogId(2), 7, Duration::from_secs(2), now);
        let paused = |offset, after_s| {
            let then = now + Duration::from_secs(after_s);
            [1, 2, 3].map(|log| pauses.covers(LogId(log), offset, then))
        };
        assert_eq!(paused(7, 0), [true, true, false]);
        assert_eq!(paused(7, 19), [false, true, false]);
        assert_eq!([paused(7, 20), paused(8, 0)], [[false; 3]; 2]);
    }
}
