//! The throughput of a run, second by second.

use std::time::Duration;

use serde::Serialize;

use crate::histogram::Interval;

/// The operations that were acknowledged in one second of the measured phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Second {
    appends: u64,
    reads: u64,
}

/// One entry for each whole second. A stall appears as zeros.
pub fn timeline(intervals: &[Interval], measured: Duration) -> Vec<Second> {
    let mut seconds = vec![Second::default(); measured.as_secs() as usize];
    for interval in intervals {
        // After a stall, an interval may span several seconds. It counts for the last of them.
        let last = (interval.start + interval.length).saturating_sub(Duration::from_nanos(1));
        if let Some(second) = seconds.get_mut(last.as_secs() as usize) {
            let count =
                if interval.tag == "read" { &mut second.reads } else { &mut second.appends };
            *count += interval.answered;
        }
    }
    seconds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_are_zeros_and_a_partial_second_is_dropped() {
        let ms = Duration::from_millis;
        let intervals = [("append", 0, 1000), ("read", 1000, 2000), ("append", 3000, 500)];
        let intervals = intervals.map(|(tag, start, length)| {
            // An operation from the warm-up has no latency, but its reply still counts.
            let latencies = Box::default();
            Interval { tag, start: ms(start), length: ms(length), answered: 1, latencies }
        });
        let expected = [(1, 0), (0, 0), (0, 1)].map(|(appends, reads)| Second { appends, reads });
        assert_eq!(timeline(&intervals, ms(3500)), expected);
    }
}
