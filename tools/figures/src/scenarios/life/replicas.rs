//! The cluster and the loads that all parts of `figures life` use.

use std::time::Duration;

use crate::error::Error;
use crate::local::cluster::{Cluster, Setup};
use crate::local::load::LoadReport;
use crate::local::loggos::Loggos;
use crate::os::job::Job;
use crate::results::bench::OperationsReport;

pub const NODES: u16 = 3;
pub const LARGE: &str = "--record-bytes 65536 --inflight 8";
pub const BATCHES: &str = "--record-bytes 256 --records-per-append 64 --inflight 16";
/// The record size of [`BATCHES`], and the default of `loggos bench`.
pub const RECORD_BYTES: u64 = 256;

pub struct Replicas {
    pub cluster: Cluster,
    /// The factor of `--scale`.
    pub scale: f64,
}

/// The outcome of filling a log in several runs.
#[derive(Debug, Default)]
pub struct Filled {
    pub bytes: f64,
    /// The throughput of each run.
    pub bytes_per_s: Vec<f64>,
}

impl Replicas {
    pub fn start(loggos: &Loggos, scale: f64) -> Result<Replicas, Error> {
        Ok(Replicas {
            cluster: Cluster::start(loggos, NODES, Setup::without_preallocation())?,
            scale,
        })
    }

    /// A fixed size or count, multiplied by `--scale`.
    pub fn scaled(&self, amount: u64) -> u64 {
        (amount as f64 * self.scale).ceil() as u64
    }

    pub fn sleep(&self, seconds: f64) -> Result<(), Error> {
        self.cluster.loggos.stop.sleep(Duration::from_secs_f64(seconds))
    }

    pub fn start_load(&self, seconds: f64, flags: &str) -> Result<Job, Error> {
        self.cluster.begin_load(&format!("--warmup 0 --duration {seconds} {flags}"))
    }

    pub fn load(&self, seconds: f64, flags: &str) -> Result<OperationsReport, Error> {
        Ok(self.start_load(seconds, flags)?.json::<LoadReport>()?.appends)
    }

    /// Appends at least `gb`.
    pub fn fill(&self, gb: f64, flags: &str) -> Result<Filled, Error> {
        self.fill_and_sample(gb, flags, || Ok(()))
    }

    /// Appends at least `gb`, and calls `sample` twice a second meanwhile.
    pub fn fill_and_sample(
        &self,
        gb: f64,
        flags: &str,
        mut sample: impl FnMut() -> Result<(), Error>,
    ) -> Result<Filled, Error> {
        let seconds = self.scale * if gb < 20.0 { 2.0 } else { 10.0 };
        let mut filled = Filled::default();
        while filled.bytes < gb * 1e9 {
            let mut load = self.start_load(seconds, flags)?;
            while load.is_running() {
                sample()?;
                self.sleep(0.5)?;
            }
            let bytes_per_s = load.json::<LoadReport>()?.appends.bytes_per_s;
            filled.bytes += bytes_per_s * seconds;
            filled.bytes_per_s.push(bytes_per_s);
        }
        Ok(filled)
    }

    /// Appends one record to a log.
    pub fn append(&self, log: &str, record: &str) -> Result<(), Error> {
        let append = self.cluster.command(&format!("append --log {log}"));
        let stop = &self.cluster.loggos.stop;
        Job::start_with(&append, &format!("{record}\n"), None, stop)?.output().map(drop)
    }

    /// Limits the default log to 1 GiB. Returns that limit in bytes.
    pub fn set_retention(&self) -> Result<u64, Error> {
        let bytes = self.scaled(1 << 30);
        self.cluster.ask(&format!("log set default --retention-bytes {bytes}B --yes"))?;
        Ok(bytes)
    }

    /// Starts a node, and waits until it answers a local read.
    pub fn restart(&mut self, id: u16) -> Result<(), Error> {
        self.cluster.serve(id)?;
        self.cluster.await_port(id)?;
        self.cluster.loggos.run(&self.cluster.command_at(id, "tail --level local")).map(drop)
    }
}
