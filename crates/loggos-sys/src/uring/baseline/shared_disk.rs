//! Durable writes of three writers at once, as the replicas of an embedded cluster share one disk.
//!
//! Used by the baseline alone. Each writer is a thread with a backend and a file of its own, so
//! they share no more than processes do. All begin each part together.

use std::path::Path;
use std::sync::Barrier;
use std::time::Duration;

use loggos_io::{Io, LogSync};
use serde::Serialize;

use super::disk::DiskBench;
use super::{BaselineError, Latency, latency};

/// As many as the default cluster has replicas.
const WRITERS: usize = 3;

/// What a disk gives to three writers at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct SharedDisk {
    /// A durable overwrite of 4 KiB, beside those of the two others.
    pub durable_write: Latency,
    /// Durable overwrites of 1 MiB: bytes a second of all three together.
    pub durable_bytes_per_s: f64,
}

/// Measures both parts, each for half of `duration`.
///
/// # Errors
/// When the backend or the folder does not work.
pub(super) fn measure<I: Io>(
    dir: &Path,
    duration: Duration,
    open: &(impl Fn(&Path) -> Result<I, BaselineError> + Sync),
) -> Result<SharedDisk, BaselineError> {
    let together = Barrier::new(WRITERS);
    // A writer that has failed still comes to each barrier: the others would wait for ever.
    let write = || {
        let disk = DiskBench::new(dir, open);
        together.wait();
        let small = disk
            .and_then(|mut disk| Ok((disk.durable_writes(LogSync::Dsync, duration / 2)?, disk)));
        together.wait();
        let (samples, mut disk) = small?;
        Ok::<_, BaselineError>((samples, disk.overwrite_bandwidth(2, duration / 2)?))
    };
    std::thread::scope(|scope| {
        let writers = [(); WRITERS].map(|()| scope.spawn(write));
        let (mut samples, mut durable_bytes_per_s) = (Vec::new(), 0.0);
        for writer in writers {
            let (own, bytes_per_s) = writer.join().expect("a writer does not panic")?;
            samples.extend(own);
            durable_bytes_per_s += bytes_per_s;
        }
        Ok(SharedDisk { durable_write: latency(samples), durable_bytes_per_s })
    })
}
