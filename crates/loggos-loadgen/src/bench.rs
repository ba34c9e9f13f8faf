//! One benchmark run: starts the workers, times the phases, and merges the statistics.
//!
//! Called by `cli`, which prints progress and fetches the cluster's counters at the start and end
//! of the measured phase.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use loggos_base::{LogId, Position};
use tokio::sync::watch;

use super::clock::Nanos;
use super::collect::Collector;
use super::follow::{self, FollowError, FollowPlan};
use super::history;
use super::logs::{LogsError, create_logs, tails};
use super::report::FollowReport;
use super::run::{Observer, RunOptions, RunResult, ThreadError};
use super::stats::Phases;
use super::worker_pool::{WorkerPool, WorkerPoolError, WorkerPoolPlan};

/// The delay between all workers being connected and the first operation.
const HEAD_START_NS: u64 = 10_000_000;

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Workers(#[from] WorkerPoolError),
    #[error(transparent)]
    Follow(#[from] FollowError),
    /// The workload's logs could not be set up, or their tails could not be read.
    #[error(transparent)]
    Logs(#[from] LogsError),
    /// The subscriber thread failed to start or panicked.
    #[error(transparent)]
    Thread(#[from] ThreadError),
    #[error("the history {path}: {source}")]
    History { path: PathBuf, source: std::io::Error },
}

/// Runs the benchmark. Setting `stop` ends it early and returns the results so far.
///
/// # Errors
/// [`RunError`]; nothing is left running.
pub fn run(
    options: &RunOptions,
    observer: &mut dyn Observer,
    stop: &Arc<AtomicBool>,
) -> Result<RunResult, RunError> {
    let workload = &options.workload;
    let history_error = |source| {
        let path = options.history.clone().unwrap_or_default();
        RunError::History { path, source }
    };
    let logs = create_logs(options)?;
    let history = options.history.as_deref().map(history::Writer::create).transpose();
    let history = history.map_err(history_error)?;

    let pool = WorkerPool::start(WorkerPoolPlan {
        workload,
        logs: Arc::clone(&logs),
        addresses: &options.addresses,
        credentials: &options.credentials,
        cpus: options.cpus,
        io: options.io,
        connections: 0..workload.connections,
        history: history.as_ref(),
        stop,
    })?;
    let followers = Followers::start(options, &logs, pool.phases())?;
    let phases = Phases::of(workload, Nanos::now().plus(HEAD_START_NS));
    let began = SystemTime::now() + Duration::from_nanos(HEAD_START_NS) + workload.warmup;
    pool.begin(phases)?;
    let mut collector = Collector::new(workload, phases, pool.threads.len());
    let cpu = collector.collect(&pool.intervals, observer);
    let result = collector.finish(pool.join()?, began, cpu);
    let history_operations = history.map_or(Ok(0), history::Writer::finish);
    let history_operations = history_operations.map_err(history_error)?;
    let follow = followers.map(|followers| followers.finish(options, &logs)).transpose()?;
    Ok(RunResult { history_operations, follow, ..result })
}

/// A handle to the running subscriber thread.
struct Followers {
    thread: JoinHandle<FollowReport>,
    ends: watch::Sender<Option<Arc<[Position]>>>,
}

impl Followers {
    fn start(
        options: &RunOptions,
        logs: &Arc<[LogId]>,
        phases: watch::Receiver<Option<Phases>>,
    ) -> Result<Option<Followers>, RunError> {
        if options.workload.follow == 0 {
            return Ok(None);
        }
        let (ready_sender, ready) = sync_channel(1);
        let (ends, ends_receiver) = watch::channel(None);
        let plan = FollowPlan {
            workload: options.workload.clone(),
            logs: Arc::clone(logs),
            addresses: options.addresses.clone(),
            credentials: options.credentials.clone(),
            ready: ready_sender,
            phases,
            ends: ends_receiver,
        };
        let thread = follow::spawn(plan).map_err(ThreadError::Start)?;
        match ready.recv() {
            Ok(started) => started?,
            Err(_) => return Err(ThreadError::Panicked.into()),
        }
        Ok(Some(Followers { thread, ends }))
    }

    /// Sends the logs' final tails to the subscribers, and waits for them to catch up.
    fn finish(self, options: &RunOptions, logs: &[LogId]) -> Result<FollowReport, RunError> {
        let followed = logs.len().min(options.workload.follow);
        let ends = tails(options, &logs[..followed])?;
        self.ends.send_replace(Some(ends.into()));
        self.thread.join().map_err(|_| ThreadError::Panicked.into())
    }
}
