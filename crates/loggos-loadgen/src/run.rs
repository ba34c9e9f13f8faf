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
    /// The load that the clients make.
    pub workload: Workload,
    /// Where nodes of the cluster can be reached (`host:port`).
    pub addresses: Vec<String>,
    /// What is shown to the cluster.
    pub credentials: Credentials,
    /// Processors that the workers may use.
    pub cpus: usize,
    /// What the workers' runtimes work with.
    pub io: IoBackend,
    /// Where every operation is recorded.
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
    /// 99 in 100 took no longer.
    pub p99_us: f64,
    /// Operations lost so far in the measured phase.
    pub lost: u64,
}

/// Who is told how the run goes, on the bench's own thread.
pub trait Observer {
    /// A second of the run is over.
    fn live(&mut self, live: &Live);
    /// The measured phase begins.
    fn measure_begins(&mut self);
    /// The measured phase has ended; the last answers are still awaited.
    fn measure_ends(&mut self);
}

/// What a run has found.
#[derive(Debug)]
pub struct RunResult {
    /// What became of the appends.
    pub appends: OperationsReport,
    /// What became of the reads, if there were to be any.
    pub reads: Option<OperationsReport>,
    /// What came to the followers, if there were to be any.
    pub follow: Option<FollowReport>,
    /// The seconds of the run, for the interval log.
    pub intervals: Vec<Interval>,
    /// When the measured phase began.
    pub began: SystemTime,
    /// How long the measured phase was: shorter than asked for when the run was stopped.
    pub measured: Duration,
    /// How an open loop kept to its times; none of a closed loop.
    pub pace: Option<PaceReport>,
    /// The first error met.
    pub first_error: Option<String>,
    /// CPU time of this process in the measured phase.
    pub cpu: Duration,
    /// CPU time of the workers' threads in the whole run.
    pub workers_cpu: Duration,
    /// Operations in the history.
    pub history_operations: u64,
    /// What each agent did, where agents made the load; all else is the sum of it.
    pub agents: Option<Vec<AgentReport>>,
}

/// What goes wrong with the threads of a run.
#[derive(Debug, thiserror::Error)]
pub enum ThreadError {
    /// The system gives no thread.
    #[error("cannot start a thread: {0}")]
    Start(std::io::Error),
    /// What the thread had counted is lost, so there is no result.
    #[error("a worker of the load generator has panicked; please report this")]
    Panicked,
}
