//! Spawns the workers of one process, signals them to start, and joins them.
//!
//! Used by `bench` for a whole load, and by an agent for its part of one.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::JoinHandle;

use loggos_base::LogId;
use loggos_protocol::IoBackend;
use loggos_security::Credentials;
use tokio::sync::watch;

use super::collect::INTERVALS_QUEUED_MAX;
use super::history;
use super::run::ThreadError;
use super::stats::Phases;
use super::worker::{self, StartError, WorkerInterval, WorkerPlan, WorkerResult};
use super::workload::Workload;

/// Why there are no workers, or no numbers of theirs.
#[derive(Debug, thiserror::Error)]
pub enum WorkerPoolError {
    /// A worker could not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A worker's thread could not be made, or has panicked.
    #[error(transparent)]
    Thread(#[from] ThreadError),
}

/// What a pool is started with.
pub(super) struct WorkerPoolPlan<'a> {
    /// The load of all workers together.
    pub workload: &'a Workload,
    /// The logs that it goes to.
    pub logs: Arc<[LogId]>,
    /// Where nodes of the cluster can be reached.
    pub addresses: &'a [String],
    /// What is shown to them.
    pub credentials: &'a Credentials,
    /// Processors that the workers may use.
    pub cpus: usize,
    /// What the workers' runtimes work with.
    pub io: IoBackend,
    /// The connections of the load that are this pool's.
    pub connections: Range<usize>,
    /// Where every operation is recorded.
    pub history: Option<&'a history::Writer>,
    /// Ends the run early.
    pub stop: &'a Arc<AtomicBool>,
}

/// Workers that are connected and wait for the word to begin. Dropping it lets them end.
pub(super) struct WorkerPool {
    /// The threads, each with its result.
    pub threads: Vec<JoinHandle<WorkerResult>>,
    /// What they count; ends with the last of them.
    pub intervals: Receiver<WorkerInterval>,
    phases: watch::Sender<Option<Phases>>,
}

impl WorkerPool {
    /// Starts the workers and waits until all of them are connected.
    ///
    /// # Errors
    /// [`WorkerPoolError`] when one is not; the others end then.
    ///
    /// # Panics
    /// When it has no connection, or one that is not the load's.
    pub(super) fn start(plan: WorkerPoolPlan<'_>) -> Result<WorkerPool, WorkerPoolError> {
        let WorkerPoolPlan { workload, connections, .. } = &plan;
        assert!(!connections.is_empty(), "a pool has something to do");
        assert!(connections.end <= workload.connections, "the load has these connections");
        let count = if workload.compression.is_none() {
            worker::worker_count(connections.len(), plan.cpus)
        } else {
            // Compressing takes more time than the cluster does, so no core is left to it alone.
            connections.len().min(plan.cpus.max(1))
        };
        let (ready_sender, ready) = sync_channel(count);
        let (interval_sender, intervals) = sync_channel(INTERVALS_QUEUED_MAX);
        let (phases, phases_receiver) = watch::channel(None);
        let mut threads = Vec::with_capacity(count);
        for index in 0..count {
            let share = worker::share(plan.connections.len(), index, count);
            let first = plan.connections.start;
            let plan = WorkerPlan {
                // The first of the connections and a number within the pool, which has no more
                // workers than connections: unique over all crews, and below the connections of the
                // load, by which a worker divides to find the log that it begins with.
                worker: (plan.connections.start + index) as u32,
                worker_count: plan.workload.connections as u32,
                connections: first + share.start..first + share.end,
                workload: plan.workload.clone(),
                logs: Arc::clone(&plan.logs),
                addresses: plan.addresses.to_vec(),
                credentials: plan.credentials.clone(),
                io: plan.io,
                recorder: plan.history.map(history::Writer::recorder),
                ready: ready_sender.clone(),
                phases: phases_receiver.clone(),
                intervals: interval_sender.clone(),
                stop: Arc::clone(plan.stop),
            };
            threads.push(worker::spawn(plan).map_err(ThreadError::Start)?);
        }
        drop((ready_sender, interval_sender));
        for _ in 0..count {
            match ready.recv() {
                Ok(started) => started?,
                Err(_) => return Err(ThreadError::Panicked.into()),
            }
        }
        Ok(WorkerPool { threads, intervals, phases })
    }

    /// Says when the run begins and ends.
    ///
    /// # Errors
    /// [`ThreadError::Panicked`] when no worker is there to hear it.
    pub(super) fn begin(&self, phases: Phases) -> Result<(), ThreadError> {
        self.phases.send(Some(phases)).map_err(|_| ThreadError::Panicked)
    }

    /// Hears when the run begins and ends.
    pub(super) fn phases(&self) -> watch::Receiver<Option<Phases>> {
        self.phases.subscribe()
    }

    /// Waits for the workers.
    ///
    /// # Errors
    /// [`ThreadError::Panicked`] when one has.
    pub(super) fn join(self) -> Result<Vec<WorkerResult>, ThreadError> {
        let joined = self.threads.into_iter().map(|thread| thread.join());
        joined.map(|result| result.map_err(|_| ThreadError::Panicked)).collect()
    }
}
