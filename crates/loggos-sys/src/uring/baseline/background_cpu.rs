//! The processor time that other programs use during a measurement.
//!
//! Used by the baseline alone. A thread of another program that never sleeps makes a durable write
//! cost 4 ms (its completion waits for the timer tick), and pushes both ends of a round trip onto
//! one processor. Such a measurement says nothing about the disk or the network, so it must be
//! detected.

use std::time::Instant;

use super::super::host::read_line;

/// A snapshot of user-mode CPU time, in clock ticks.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Ticks {
    /// The ticks of all programs together.
    all: u64,
    /// The ticks of this process alone.
    own: u64,
}

impl Ticks {
    /// The ticks that other programs used between this moment and `later`.
    fn others_until(self, later: Ticks) -> u64 {
        let own = later.own.saturating_sub(self.own);
        later.all.saturating_sub(self.all).saturating_sub(own)
    }
}

/// Measures the CPU time that other programs have used since this value was created.
#[derive(Debug)]
pub(crate) struct BackgroundCpu {
    since: Instant,
    /// The ticks at the start, or `None` if the system does not report them.
    ticks: Option<Ticks>,
}

impl BackgroundCpu {
    /// Starts a measurement that ends with [`BackgroundCpu::share`].
    pub(crate) fn watch() -> BackgroundCpu {
        BackgroundCpu { since: Instant::now(), ticks: read() }
    }

    /// The CPU time that other programs have used since the start, as a share of one processor (2.0
    /// means two fully busy processors). Kernel time is excluded, because the benchmark itself
    /// causes most of it. Returns 0.0 if the system does not report CPU time.
    pub(crate) fn share(&self) -> f64 {
        let (Some(before), Some(after)) = (self.ticks, read()) else { return 0.0 };
        self.share_of(before.others_until(after))
    }

    /// Like [`BackgroundCpu::share`], but excludes only `own` instead of this whole process's time.
    #[cfg(test)]
    pub(crate) fn share_besides(&self, own: std::time::Duration) -> f64 {
        let (Some(before), Some(after)) = (self.ticks, read()) else { return 0.0 };
        let own = own.as_secs_f64() / self.since.elapsed().as_secs_f64().max(1e-9);
        (self.share_of(after.all.saturating_sub(before.all)) - own).max(0.0)
    }

    fn share_of(&self, ticks: u64) -> f64 {
        let elapsed = self.since.elapsed().as_secs_f64().max(1e-9);
        ticks as f64 / rustix::param::clock_ticks_per_second() as f64 / elapsed
    }
}

fn read() -> Option<Ticks> {
    let stat = read_line("/proc/stat")?;
    let own = read_line("/proc/self/stat")?;
    Some(Ticks { all: parse_all(&stat)?, own: parse_own(&own)? })
}

/// Returns user plus nice time from the first line of `/proc/stat`: `cpu USER NICE SYSTEM …`.
fn parse_all(stat: &str) -> Option<u64> {
    let mut numbers = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
    let user: u64 = numbers.next()?.parse().ok()?;
    let nice: u64 = numbers.next()?.parse().ok()?;
    Some(user + nice)
}

/// Returns `utime` from `/proc/self/stat`. Fields are counted from the last `)`, because the
/// process name may contain any character.
fn parse_own(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(')')?;
    rest.split_whitespace().nth(11)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_statistics_of_the_kernel() {
        let all = "cpu  100 20 30 4000 5 6 7 8 0 0\ncpu0 1 2 3\n";
        assert_eq!(parse_all(all), Some(120));
        let own = "77 (a) b (c) R 1 77 77 0 -1 4194560 1 0 0 0 31 9 0 0 20 0 1 0";
        assert_eq!(parse_own(own), Some(31));
        assert_eq!((parse_all("cpu"), parse_own("77")), (None, None));
    }

    #[test]
    fn own_work_is_not_background() {
        let before = Ticks { all: 1_000, own: 100 };
        let others_too = Ticks { all: 1_150, own: 200 };
        assert_eq!(before.others_until(others_too), 50);
        // The kernel scales per-process time but counts whole ticks for the total, so this process
        // can appear to have used more than the total.
        let alone = Ticks { all: 1_098, own: 200 };
        assert_eq!(before.others_until(alone), 0);
    }

    #[test]
    fn this_kernel_reports_ticks() {
        let before = read().expect("this kernel tells");
        let watch = BackgroundCpu::watch();
        let after = read().expect("this kernel tells");
        assert!(after.all >= before.all && after.own >= before.own, "{before:?}, {after:?}");
        assert!(watch.share() >= 0.0);
    }
}
