//! Measures three concurrent durable writers, like the replicas of an embedded cluster that share
//! one disk.
//!
//! Used only by the baseline. Each writer is a thread with its own backend and file, so the writers
//! share no more than separate processes would. They start each measurement together.

use std::path::Path;
use std::sync::Barrier;
use std::time::Duration;

use loggos_io::{Io, LogSync};
use serde::Serialize;

use super::disk::DiskBench;
use super::{BaselineError, Latency, latency};

/// One writer for each replica of a default cluster.
const WRITERS: usize = 3;

/// A disk's performance with three concurrent writers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct SharedDisk {
    /// The latency of a durable 4 KiB overwrite while the other two writers do the same.
    pub durable_write: Latency,
    /// The combined throughput of all three writers' durable 1 MiB overwrites.
    pub durable_bytes_per_s: f64,
}

/// Measures latency and throughput, each for half of `duration`.
///
/// # Errors
/// When the backend or the folder does not work.
pub(super) fn measure<I: Io>(
    dir: &Path,
    duration: Duration,
    open: &(impl Fn(&Path) -> Result<I, BaselineError> + Sync),
) -> Result<SharedDisk, BaselineError> {
    let together = Barrier::new(WRITERS);
    // A writer that has failed must still reach each barrier, or the others would wait for ever.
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
