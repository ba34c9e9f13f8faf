//! The clocks of the host.

use std::time::{SystemTime, UNIX_EPOCH};

use loggos_base::Instant;

/// Nanoseconds since boot, suspension included.
pub(crate) fn read_clock() -> Instant {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Instant(time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
}

/// The wall clock time in milliseconds since 1970, or 0 (unknown) if the clock is set earlier.
pub(crate) fn read_time_of_day_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Finds out whether its thread has slept, from the kernel's count of context switches.
#[derive(Default)]
pub(crate) struct SleepDetector {
    switches: i64,
}

impl SleepDetector {
    /// Whether this thread has slept since the last call.
    pub(crate) fn has_slept(&mut self) -> bool {
        let switches = voluntary_switches();
        std::mem::replace(&mut self.switches, switches) != switches
    }
}

/// How often this thread has gone to sleep voluntarily.
fn voluntary_switches() -> i64 {
    // SAFETY: all zeros is a valid `rusage`, and the call writes nothing else.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        let result = libc::getrusage(libc::RUSAGE_THREAD, &mut usage);
        assert_eq!(result, 0, "getrusage of the own thread does not fail");
        usage.ru_nvcsw
    }
}
