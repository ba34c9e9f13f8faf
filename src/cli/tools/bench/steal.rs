//! Steal time: how long a virtual machine was ready to run but not scheduled by its host.
//!
//! Sampled at the start and end of the measured phase. A host that enforces a CPU quota stops the
//! whole machine for tens of milliseconds at a time. The high percentiles then measure that quota,
//! so the bench prints a warning.

/// At or above this share of steal time, the pauses can determine the 99th percentile.
const SHARE_MAX: f64 = 0.01;
/// The minimum sample length. In a shorter one, a tick or two would trigger the warning.
const TICKS_MIN: u64 = 200;

/// The clock ticks of all processors since the machine started.
#[derive(Clone, Copy, Debug)]
pub(super) struct StealTime {
    stolen: u64,
    all: u64,
}

impl StealTime {
    /// None if the system does not report it.
    pub(super) fn read() -> Option<StealTime> {
        StealTime::parse(&std::fs::read_to_string("/proc/stat").ok()?)
    }

    /// Parses `cpu USER NICE SYSTEM IDLE IOWAIT IRQ SOFTIRQ STEAL …`. The guest times that follow
    /// are already included in the first two fields.
    fn parse(stat: &str) -> Option<StealTime> {
        let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
        let ticks: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        Some(StealTime { stolen: *ticks.get(7)?, all: ticks.iter().sum() })
    }

    /// Returns a warning if the steal time between this sample and `later` is significant.
    pub(super) fn warning_until(self, later: StealTime) -> Option<String> {
        let all = later.all.checked_sub(self.all).filter(|all| *all >= TICKS_MIN)?;
        let share = later.stolen.checked_sub(self.stolen)? as f64 / all as f64;
        (share >= SHARE_MAX).then(|| {
            format!(
                "the load generator's VM was paused for {:.0}% of the run (steal time): the high \
                 percentiles may be those pauses",
                share * 100.0
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_from_one_percent_on() {
        let before = StealTime::parse("cpu  100 0 100 100 0 0 0 50 7 7\ncpu0 1").unwrap();
        let warning = |stat| before.warning_until(StealTime::parse(stat).unwrap());
        assert!(warning("cpu  950 0 100 100 0 0 0 200 900 7").unwrap().contains(" 15% "));
        assert_eq!(warning("cpu  1095 0 100 100 0 0 0 55 7 7"), None);
        assert_eq!(warning("cpu  110 0 100 100 0 0 0 51 7 7"), None, "too short to tell");
        assert!(StealTime::parse("cpu  1 2 3 4").is_none());
    }
}
