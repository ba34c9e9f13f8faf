//! The threads that run tier jobs. Each serving thread has two, which its groups share: one for
//! clients' requests, and one for uploads and garbage collection, so that a read never waits while
//! a round is compressed.
//!
//! Each starts with its first job, so a node without a tier has none. A group bounds the number of
//! its jobs, and never blocks on them.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::task::Poll;

use loggos_io::tier::{JobId, TierError, TierErrorKind, TierJob, TierPort, TierResult};
use loggos_protocol::tier::TierCounters;
use loggos_sys::shared::Waker;
use loggos_tier::{TierLimits, Worker};
use rustix::process::{getpid, nice};
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{LocalSet, spawn_local};

use super::Directories;

/// The maximum number of blocking threads per worker, for calls to a shared directory.
const BLOCKING_THREADS_MAX: usize = 16;
/// On a busy core, uploads yield to commits but still get a quarter of the time.
const UPLOAD_NICENESS: i32 = 5;

/// A job, and the size that the worker's cache should have by now.
type Submission = (TierJob, usize);
type NewWorker = (TierLimits, Directories, UnboundedReceiver<Submission>, Outlet);

thread_local! {
    /// This serving thread's helper threads for requests and upkeep. They exit when it does.
    static THREADS: RefCell<[Option<UnboundedSender<NewWorker>>; 2]> = RefCell::default();
}

/// Carries a worker's results and counters back to its group.
#[derive(Clone)]
struct Outlet {
    results: mpsc::Sender<(JobId, TierResult)>,
    waker: Waker,
    /// The counters of the request worker (index 0) and the upkeep worker (index 1).
    counters: Arc<Mutex<[TierCounters; 2]>>,
}

impl Outlet {
    fn complete(&self, result: (JobId, TierResult)) {
        // Sending fails only after the group has stopped.
        _ = self.results.send(result);
        self.waker.nudge();
    }
}

pub struct TierThreads {
    limits: TierLimits,
    directories: Directories,
    workers: [Option<UnboundedSender<Submission>>; 2],
    outlet: Outlet,
    results: mpsc::Receiver<(JobId, TierResult)>,
}

impl TierThreads {
    /// Creates a group's handle to the tier threads. `waker` wakes the group's thread.
    pub fn new(cache_bytes: usize, directories: Directories, waker: Waker) -> TierThreads {
        let limits = TierLimits { cache_bytes, ..TierLimits::default() };
        let (sender, results) = mpsc::channel();
        let outlet = Outlet { results: sender, waker, counters: Arc::default() };
        TierThreads { limits, directories, workers: [None, None], outlet, results }
    }

    fn send(&mut self, job: TierJob) -> io::Result<()> {
        let is_upkeep = job.task.is_upkeep();
        let worker = match &mut self.workers[usize::from(is_upkeep)] {
            Some(worker) => worker,
            none => none.insert(start(
                is_upkeep,
                self.limits,
                self.directories.clone(),
                self.outlet.clone(),
            )?),
        };
        worker.send((job, self.limits.cache_bytes)).map_err(|_| io::Error::other("it has ended"))
    }
}

impl TierPort for TierThreads {
    fn submit(&mut self, job: TierJob) {
        let id = job.id;
        if let Err(error) = self.send(job) {
            let text = format!("the node has no thread for its tier: {error}");
            self.outlet.complete((id, Err(TierError { kind: TierErrorKind::Unavailable, text })));
        }
    }

    fn poll(&mut self) -> Option<(JobId, TierResult)> {
        self.results.try_recv().ok()
    }

    fn set_cache_bytes(&mut self, bytes: usize) {
        self.limits.cache_bytes = bytes;
    }

    fn counters(&self) -> TierCounters {
        let [requests, upkeep] =
            *self.outlet.counters.lock().unwrap_or_else(PoisonError::into_inner);
        requests + upkeep
    }
}

/// Starts a group's worker, and its thread if that is not running yet.
fn start(
    is_upkeep: bool,
    limits: TierLimits,
    directories: Directories,
    outlet: Outlet,
) -> io::Result<UnboundedSender<Submission>> {
    THREADS.with_borrow_mut(|threads| {
        let thread = match &mut threads[usize::from(is_upkeep)] {
            Some(thread) => thread,
            none => none.insert(start_thread(is_upkeep)?),
        };
        let (sender, jobs) = unbounded_channel();
        thread
            .send((limits, directories, jobs, outlet))
            .map_err(|_| io::Error::other("it has ended"))?;
        Ok(sender)
    })
}

fn start_thread(is_upkeep: bool) -> io::Result<UnboundedSender<NewWorker>> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).build()?;
    let (sender, mut workers) = unbounded_channel();
    let name = if is_upkeep { "loggos-upload" } else { "loggos-download" };
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        // Undo any CPU pinning inherited from the parent thread. A failure only costs speed.
        _ = sched_getaffinity(Some(getpid())).and_then(|cores| sched_setaffinity(None, &cores));
        if is_upkeep {
            // On Linux, this applies to the calling thread alone.
            _ = nice(UPLOAD_NICENESS);
        }
        LocalSet::new().block_on(&runtime, async {
            while let Some((limits, directories, jobs, outlet)) = workers.recv().await {
                spawn_local(work(
                    Worker::new(Rc::new(directories), limits),
                    jobs,
                    is_upkeep,
                    outlet,
                ));
            }
        });
    })?;
    Ok(sender)
}

/// Runs a worker's jobs until its group stops.
async fn work(
    mut worker: Worker,
    mut jobs: UnboundedReceiver<Submission>,
    is_upkeep: bool,
    outlet: Outlet,
) {
    poll_fn(|context| {
        loop {
            while let Poll::Ready(job) = jobs.poll_recv(context) {
                let Some((job, cache_bytes)) = job else { return Poll::Ready(()) };
                worker.set_cache_bytes(cache_bytes);
                worker.submit(job);
            }
            let polled = worker.poll(context);
            let mut counters = outlet.counters.lock().unwrap_or_else(PoisonError::into_inner);
            counters[usize::from(is_upkeep)] = worker.counters();
            drop(counters);
            outlet.complete(std::task::ready!(polled));
        }
    })
    .await;
}
