//! The inputs, progress events and results of a run.
//!
//! `bench` runs local workers, and `agents` runs workers on other hosts.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use loggos_protocol::IoBackend;
use loggos_security::Credentials;

use super::histogram::Interval;
use super::report::{AgentReport, FollowReport, OperationsReport, PaceReport};
use super::workload::Workload;

/// What to run, against which cluster.
#[derive(Clone, Debug)]
pub struct RunOptions {
    pub workload: Workload,
    /// Where nodes of the cluster can be reached (`host:port`).
    pub addresses: Vec<String>,
    pub credentials: Credentials,
    /// Processors that the workers may use.
    pub cpus: usize,
    pub io: IoBackend,
    /// The history file, which records every operation.
    pub history: Option<PathBuf>,
}

/// One line of the live display.
#[derive(Clone, Copy, Debug, Default)]
pub struct Live {
    /// Seconds since the measured phase began; negative in the warm-up.
    pub elapsed_s: f64,
    /// Acknowledged appends a second in the last interval.
    pub appends_per_s: f64,
    /// Acknowledged reads a second in the last interval.
    pub reads_per_s: f64,
    /// Bytes of appended records a second.
    pub bytes_per_s: f64,
    /// Median latency in microseconds: of appends, or of reads where there are no appends.
    pub p50_us: f64,
    /// The 99th percentile latency in microseconds.
    pub p99_us: f64,
    /// Operations lost so far in the measured phase.
    pub lost: u64,
}

/// Receives a run's progress events, on the thread that started the run.
pub trait Observer {
    /// Called after each second of the run.
    fn live(&mut self, live: &Live);
    fn measure_begins(&mut self);
    /// The measured phase has ended; the last answers are still awaited.
    fn measure_ends(&mut self);
}

#[derive(Debug)]
pub struct RunResult {
    /// The outcomes, throughput and latency of appends.
    pub appends: OperationsReport,
    /// The read statistics, if the workload has reads.
    pub reads: Option<OperationsReport>,
    /// The delivery statistics, if the workload has subscribers.
    pub follow: Option<FollowReport>,
    /// The per-second statistics, for the interval log.
    pub intervals: Vec<Interval>,
    /// When the measured phase began.
    pub began: SystemTime,
    /// How long the measured phase was: shorter than asked for when the run was stopped.
    pub measured: Duration,
    /// How well an open loop kept to its schedule. `None` for a closed loop.
    pub pace: Option<PaceReport>,
    pub first_error: Option<String>,
    /// CPU time of this process in the measured phase.
    pub cpu: Duration,
    /// CPU time of the workers' threads in the whole run.
    pub workers_cpu: Duration,
    pub history_operations: u64,
    /// Per-agent results of a distributed run. The other fields are totals over all agents.
    pub agents: Option<Vec<AgentReport>>,
}

#[derive(Debug, thiserror::Error)]
pub enum ThreadError {
    #[error("cannot start a thread: {0}")]
    Start(std::io::Error),
    /// The thread panicked, so its statistics are lost.
    #[error("a worker of the load generator has panicked; please report this")]
    Panicked,
}
