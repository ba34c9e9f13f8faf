//! The hardware baseline: what a durable write, durable bandwidth and a loopback round trip cost on
//! this host without any log around them.
//!
//! Called by `doctor`, and by `bench --baseline` before the load. Guarantees: it is measured the
//! way the log works (same backend, same flags, same kind of file), in the folder that the log will
//! use; nothing else of this process runs meanwhile, and nothing is left behind.
//!
//! What exactly is measured:
//! - a durable O_DIRECT overwrite of 4 KiB in a zero-filled file, one in flight. The thread sleeps
//!   until it completes, on whatever processor the scheduler chooses, as for the log. Both modes of
//!   `--log-sync` are timed;
//! - durable 1 MiB overwrites, one or two in flight: the best round counts;
//! - a TCP round trip of 64 bytes between two blocking threads, each pinned to its own processor
//!   ([`round_trip`] explains why);
//! - durable 1 MiB writes to blocks that were reserved and never written, two in flight: the best
//!   interval counts. A log only grows, so its large writes run at this speed once the preallocated
//!   segments are used up. The mean over a longer run is reported too;
//! - the first two again, by three writers at once ([`shared_disk`]).
//!
//! The first three measurements alternate in short rounds, and the others run afterwards. A round
//! is *quiet* if other programs used little CPU time. Busy rounds are discarded, because a thread
//! that never sleeps makes a durable write take 4 ms, and pushes both ends of a round trip onto one
//! processor. If there are too few quiet rounds, all rounds count and
//! [`HardwareBaseline::background_cpu`] reports how busy the host was. Such a result is not a valid
//! baseline.

mod background_cpu;
mod disk;
mod round_trip;
mod shared_disk;

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use loggos_io::{Io, LogSync};

pub(super) use background_cpu::BackgroundCpu;
use disk::DiskBench;
use round_trip::RoundTrips;
use shared_disk::SharedDisk;

/// The target number of quiet rounds. Each round runs a slice of every alternating measurement.
const ROUNDS: u32 = 10;

/// The maximum number of rounds, which is reached only if too few are quiet.
const ROUNDS_MAX: usize = 30;

/// Busy rounds are discarded only if at least this many rounds were quiet.
const QUIET_ROUNDS_MIN: usize = 3;

/// The share of one processor that other programs may use in a quiet round.
pub(crate) const QUIET_SHARE_MAX: f64 = 0.1;

/// How long one operation may take before the measurement is given up.
const STALL_MAX: Duration = Duration::from_secs(30);

/// The maximum number of samples per measurement and round.
const SAMPLES_MAX: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum BaselineError {
    /// The backend could not be made.
    #[error("{0}")]
    Backend(String),
    /// A system call failed.
    #[error("cannot measure the hardware baseline: {0}")]
    Io(#[from] io::Error),
    #[error("cannot measure the hardware baseline: {0}")]
    Disk(#[from] loggos_io::DiskError),
}

impl BaselineError {
    pub fn backend(error: impl std::fmt::Display) -> BaselineError {
        BaselineError::Backend(error.to_string())
    }
}

/// Latencies of one kind of operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Latency {
    pub count: u64,
    pub us_p50: f64,
    /// The 99th percentile in microseconds.
    pub us_p99: f64,
}

/// The measured performance of one folder's disk and of the loopback network.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct HardwareBaseline {
    /// A durable O_DIRECT overwrite of 4 KiB, one in flight.
    pub durable_write: Latency,
    /// The same overwrite, made durable by an fsync instead of `RWF_DSYNC`.
    pub write_then_fsync: Latency,
    /// The throughput of durable 1 MiB overwrites at the best queue depth.
    pub durable_bytes_per_s: f64,
    /// The throughput of durable 1 MiB writes to reserved blocks that were never written.
    pub fresh_bytes_per_s: f64,
    /// Like `fresh_bytes_per_s`, but the mean over a longer time instead of the best burst.
    pub sustained_bytes_per_s: f64,
    /// The disk's performance with three concurrent writers.
    pub shared: SharedDisk,
    /// A TCP round trip of 64 bytes over loopback between two threads that sleep until woken.
    pub round_trip: Latency,
    /// The processors that the round trip's threads were pinned to. `None` if only one core is
    /// available, in which case the latency excludes waking another core.
    pub round_trip_cpus: Option<[usize; 2]>,
    /// The CPU time that other programs used during the measurement, as a share of one processor.
    #[serde(rename = "others_cpu")]
    pub background_cpu: f64,
    /// The number of rounds included in the results.
    pub rounds: usize,
}

impl HardwareBaseline {
    /// Whether a write and an fsync are clearly faster than the default, which takes less CPU time.
    pub fn prefers_fsync(&self) -> bool {
        let fsync = self.write_then_fsync;
        self.warning().is_none()
            && fsync.count > 0
            && fsync.us_p50 < 0.9 * self.durable_write.us_p50
    }

    /// Returns a warning if other programs kept the host too busy for a reliable measurement.
    pub fn warning(&self) -> Option<String> {
        (self.background_cpu > QUIET_SHARE_MAX).then(|| {
            format!(
                "other programs used {:.0}% of a processor while the hardware baseline was \
                 measured, so it is too slow: run again on a quiet machine",
                self.background_cpu * 100.0
            )
        })
    }
}

/// The measurements of one round.
struct Round {
    writes: Vec<Duration>,
    fsynced_writes: Vec<Duration>,
    bytes_per_s: f64,
    trips: Vec<Duration>,
    background_cpu: f64,
}

impl Round {
    fn is_quiet(&self) -> bool {
        self.background_cpu <= QUIET_SHARE_MAX
    }
}

/// Measures the baseline, using the backend that `open` creates for disk access. Each measurement
/// takes about `duration` on a quiet host, and up to three times that on a busy one.
///
/// # Errors
/// When the backend, the folder or loopback does not work.
pub fn measure<I: Io>(
    dir: &Path,
    duration: Duration,
    open: impl Fn(&Path) -> Result<I, BaselineError> + Sync,
) -> Result<HardwareBaseline, BaselineError> {
    let mut disk = DiskBench::new(dir, &open)?;
    let mut trips = RoundTrips::start()?;
    let share = duration / ROUNDS;
    let mut rounds: Vec<Round> = Vec::new();
    let mut quiet = 0;
    while quiet < ROUNDS as usize && rounds.len() < ROUNDS_MAX {
        let watch = BackgroundCpu::watch();
        let round = Round {
            writes: disk.durable_writes(LogSync::Dsync, share)?,
            fsynced_writes: disk.durable_writes(LogSync::WriteThenFsync, share / 2)?,
            bytes_per_s: disk.durable_bandwidth(share)?,
            trips: trips.run(share)?,
            background_cpu: watch.share(),
        };
        quiet += usize::from(round.is_quiet());
        rounds.push(round);
    }
    if quiet >= QUIET_ROUNDS_MIN {
        rounds.retain(Round::is_quiet);
    }
    // Run this before the fresh-block tests, because removing their file keeps the disk busy.
    let shared = shared_disk::measure(dir, duration, &open)?;
    let fresh_bytes_per_s = disk.fresh_bandwidth(duration)?;
    let sustained_bytes_per_s = disk.sustained_bandwidth(duration * 2)?;
    Ok(HardwareBaseline {
        fresh_bytes_per_s,
        sustained_bytes_per_s,
        shared,
        ..summarise(&rounds, trips.cpus)
    })
}

fn summarise(rounds: &[Round], round_trip_cpus: Option<[usize; 2]>) -> HardwareBaseline {
    let pooled = |part: fn(&Round) -> &Vec<Duration>| {
        latency(rounds.iter().flat_map(part).copied().collect())
    };
    let background: f64 = rounds.iter().map(|round| round.background_cpu).sum();
    HardwareBaseline {
        durable_write: pooled(|round| &round.writes),
        write_then_fsync: pooled(|round| &round.fsynced_writes),
        durable_bytes_per_s: rounds.iter().map(|round| round.bytes_per_s).fold(0.0, f64::max),
        fresh_bytes_per_s: 0.0,
        sustained_bytes_per_s: 0.0,
        shared: SharedDisk::default(),
        round_trip: pooled(|round| &round.trips),
        round_trip_cpus,
        background_cpu: background / rounds.len().max(1) as f64,
        rounds: rounds.len(),
    }
}

fn latency(mut samples: Vec<Duration>) -> Latency {
    samples.sort_unstable();
    let at = |share: f64| {
        let index = (samples.len() as f64 * share) as usize;
        let sample = samples.get(index.min(samples.len().saturating_sub(1)));
        sample.map_or(0.0, |sample| sample.as_secs_f64() * 1e6)
    };
    Latency { count: samples.len() as u64, us_p50: at(0.5), us_p99: at(0.99) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::uring::tests::support::ring_or_skip;
    use crate::uring::{Uring, UringOptions};

    fn ring(dir: &Path) -> Result<Uring, BaselineError> {
        Uring::new(Some(dir), UringOptions::default()).map_err(BaselineError::backend)
    }

    #[test]
    fn measures_a_plausible_baseline() {
        let Some(()) = ring_or_skip() else { return };
        let dir = tempfile::tempdir().unwrap();
        let baseline = measure(dir.path(), Duration::from_millis(200), ring).unwrap();
        println!("{baseline:?}");
        // The number of samples depends on the machine's load.
        assert!(baseline.durable_write.count > 0 && baseline.durable_write.us_p50 > 5.0);
        assert!(baseline.durable_write.us_p99 >= baseline.durable_write.us_p50);
        assert!(baseline.durable_bytes_per_s > 0.0 && baseline.fresh_bytes_per_s > 0.0);
        assert!(baseline.write_then_fsync.us_p50 > 5.0 && baseline.sustained_bytes_per_s > 0.0);
        let shared = baseline.shared;
        assert!(shared.durable_write.us_p50 > 5.0 && shared.durable_bytes_per_s > 0.0);
        assert!(baseline.round_trip.count > 0 && baseline.round_trip.us_p50 > 1.0);
        assert!(baseline.rounds >= QUIET_ROUNDS_MIN && baseline.rounds <= ROUNDS_MAX);
        assert_eq!(baseline.warning().is_some(), baseline.background_cpu > QUIET_SHARE_MAX);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is left behind");
    }

    #[test]
    fn failed_writer_does_not_hold_up_the_others() {
        let Some(()) = ring_or_skip() else { return };
        let dir = tempfile::tempdir().unwrap();
        let first = std::sync::Mutex::new(Some(BaselineError::backend("no ring")));
        let open = |dir: &Path| first.lock().unwrap().take().map_or_else(|| ring(dir), Err);
        let error = shared_disk::measure(dir.path(), Duration::ZERO, &open).unwrap_err();
        assert_eq!(error.to_string(), "no ring");
    }

    #[test]
    fn missing_folder_is_an_error() {
        let error = measure(Path::new("/nonexistent"), Duration::ZERO, ring).unwrap_err();
        assert!(error.to_string().contains("/nonexistent"), "{error}");
    }

    #[test]
    fn warns_of_busy_rounds_and_pools_all_samples() {
        let micros = |list: &[u64]| list.iter().map(|us| Duration::from_micros(*us)).collect();
        let round = |writes: &[u64], bytes_per_s, background_cpu| Round {
            writes: micros(writes),
            fsynced_writes: micros(&[100]),
            bytes_per_s,
            trips: micros(&[10]),
            background_cpu,
        };
        let rounds = [round(&[100, 110], 1e9, 0.0), round(&[90, 120, 130], 2e9, 0.1)];
        let baseline = summarise(&rounds, Some([0, 1]));
        assert_eq!(baseline.durable_write, Latency { count: 5, us_p50: 110.0, us_p99: 130.0 });
        assert_eq!((baseline.durable_bytes_per_s, baseline.rounds), (2e9, 2));
        assert_eq!(baseline.warning(), None);
        let busy = summarise(&[round(&[4000], 1e9, 0.9)], None);
        assert!(busy.warning().unwrap().contains("90% of a processor"));
        let slow_dsync = summarise(&[round(&[4000], 1e9, 0.0)], None);
        assert_eq!([baseline, busy, slow_dsync].map(|of| of.prefers_fsync()), [false, false, true]);
    }
}
