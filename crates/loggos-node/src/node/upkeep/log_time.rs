//! Log time: the milliseconds for which the group has had a leader. Sessions expire by it.
//!
//! The leader advances it with its monotonic clock, from where the previous leader left off. So no
//! wall clock can make all sessions expire at once.
//!
//! Nor can a pause. Log time advances in steps, one per turn of the leader, and no step is longer
//! than an election timeout. Example: a host is suspended for an hour, or its process is stopped.
//! (On Linux `CLOCK_MONOTONIC` does not count a suspension, but it counts a stopped process and
//! time that a hypervisor takes away.) The leader wakes up and seals a batch, either unaware that
//! it was replaced or because the other nodes were paused too. If the batch counted the whole hour,
//! every session of the group would expire, although no client could have used its session.
//!
//! A running leader takes turns more often than that, since it confirms its quorum within an
//! election timeout. So only time in which it was not actually leading is left out.

use std::time::Duration;

use loggos_base::Instant;

/// The clock of a group while this node leads it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogTime {
    stepped_at: Instant,
    /// The log time at the last step.
    time: Duration,
    step_max: Duration,
}

impl LogTime {
    /// Starts at `time_ms`, where the last leader has left it.
    pub(crate) fn begin(now: Instant, time_ms: u64, step_max: Duration) -> LogTime {
        LogTime { stepped_at: now, time: Duration::from_millis(time_ms), step_max }
    }

    /// Advances to `now`, by at most the longest step.
    pub(crate) fn step(&mut self, now: Instant) {
        self.time = self.time.saturating_add(now.since(self.stepped_at).min(self.step_max));
        self.stepped_at = self.stepped_at.max(now);
    }

    /// The log time at the last step, in milliseconds.
    pub(crate) fn ms(&self) -> u64 {
        self.time.as_millis() as u64
    }

    /// The instant at which log time reaches `time_ms`, but no earlier than the last step.
    pub(crate) fn instant_of(&self, time_ms: u64) -> Instant {
        self.stepped_at + Duration::from_millis(time_ms).saturating_sub(self.time)
    }

    /// When to call [`LogTime::step`] next, so that the step stays below `step_max`.
    pub(crate) fn next_step(&self) -> Instant {
        self.stepped_at + self.step_max / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(500);

    fn at(ms: u64) -> Instant {
        Instant(7_000_000) + Duration::from_millis(ms)
    }

    #[test]
    fn counts_all_time_of_a_running_leader() {
        let mut time = LogTime::begin(at(0), 90_000, STEP);
        for tenths in 1..=100_000_u64 {
            time.step(at(0) + Duration::from_micros(tenths * 100));
        }
        assert_eq!(time.ms(), 100_000);
        time.step(at(9_000));
        assert_eq!(time.ms(), 100_000, "it never goes back");
        time.step(time.next_step());
        assert_eq!(time.ms(), 100_250);
    }

    #[test]
    fn an_hour_of_suspension_is_one_step() {
        let mut time = LogTime::begin(at(0), 0, STEP);
        time.step(at(100));
        time.step(at(3_600_100));
        assert_eq!(time.ms(), 600);
        time.step(at(3_600_200));
        assert_eq!(time.ms(), 700);
    }
}
