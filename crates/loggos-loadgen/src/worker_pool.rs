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

#[derive(Debug, thiserror::Error)]
pub enum WorkerPoolError {
    #[error(transparent)]
    Start(#[from] StartError),
    /// A worker's thread could not be made, or has panicked.
    #[error(transparent)]
    Thread(#[from] ThreadError),
}

pub(super) struct WorkerPoolPlan<'a> {
    /// The load of all workers together.
    pub workload: &'a Workload,
    pub logs: Arc<[LogId]>,
    /// Where nodes of the cluster can be reached.
    pub addresses: &'a [String],
    pub credentials: &'a Credentials,
    /// Processors that the workers may use.
    pub cpus: usize,
    pub io: IoBackend,
    /// The workload's connections that this pool drives.
    pub connections: Range<usize>,
    /// Where every operation is recorded.
    pub history: Option<&'a history::Writer>,
    /// Ends the run early.
    pub stop: &'a Arc<AtomicBool>,
}

/// Connected workers that wait for the start signal. Dropping the pool lets them exit.
pub(super) struct WorkerPool {
    /// The threads, each with its result.
    pub threads: Vec<JoinHandle<WorkerResult>>,
    /// The workers' per-second statistics. The channel closes when the last worker exits.
    pub intervals: Receiver<WorkerInterval>,
    phases: watch::Sender<Option<Phases>>,
}

impl WorkerPool {
    /// Starts the workers and waits until all of them are connected.
    ///
    /// # Errors
    /// [`WorkerPoolError`] if any worker fails to connect. The others then exit.
    ///
    /// # Panics
    /// When the range of connections is empty or exceeds the workload's.
    pub(super) fn start(plan: WorkerPoolPlan<'_>) -> Result<WorkerPool, WorkerPoolError> {
        let WorkerPoolPlan { workload, connections, .. } = &plan;
        assert!(!connections.is_empty(), "a pool has something to do");
        assert!(connections.end <= workload.connections, "the load has these connections");
        let count = if workload.compression.is_none() {
            worker::worker_count(connections.len(), plan.cpus)
        } else {
            // Compression needs more CPU than the cluster does, so use every core.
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
                // A pool has no more workers than connections, so this number is unique across
                // pools. It is also below `worker_count`, which the choice of a worker's first log
                // requires.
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

    /// Starts the run by sending its timing to the workers.
    ///
    /// # Errors
    /// [`ThreadError::Panicked`] if all workers have already exited.
    pub(super) fn begin(&self, phases: Phases) -> Result<(), ThreadError> {
        self.phases.send(Some(phases)).map_err(|_| ThreadError::Panicked)
    }

    /// Returns a receiver for the run's timing.
    pub(super) fn phases(&self) -> watch::Receiver<Option<Phases>> {
        self.phases.subscribe()
    }

    /// Waits for the workers.
    ///
    /// # Errors
    /// [`ThreadError::Panicked`] if a worker panicked.
    pub(super) fn join(self) -> Result<Vec<WorkerResult>, ThreadError> {
        let joined = self.threads.into_iter().map(|thread| thread.join());
        joined.map(|result| result.map_err(|_| ThreadError::Panicked)).collect()
    }
}
