//! The threads that carry out file operations, and the two queues between them and the loop.
//!
//! Used by [`super::Posix`]. Guarantees: every operation that was started is returned once by
//! [`DiskThreads::take_finished`]; a durable write never waits behind other kinds of operation,
//! because a few threads are reserved for durable writes; a loop that has announced that it will
//! sleep is woken by the next completion.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use super::jobs::{Context, Job, JobResult};
use crate::shared::Waker;

/// The maximum number of disk threads for one event loop.
const THREADS_MAX: usize = 20;
/// The maximum number of threads that run anything other than durable writes at one time. The pool
/// has two more threads per log, which are thus always free for durable writes.
const OTHERS_MAX: usize = 4;

/// Identifies an operation in flight.
pub(super) type JobId = u64;

/// The work queue of the disk threads.
#[derive(Default)]
struct Queue {
    /// These jobs run first, because commits wait for them.
    durable_writes: VecDeque<(JobId, Job)>,
    others: VecDeque<(JobId, Job)>,
    /// The number of threads that are running a job from `others`.
    others_running: usize,
    /// The number of threads that are waiting for work.
    idle: usize,
    /// Set at shutdown. Threads exit once they find no more work.
    is_closed: bool,
}

/// The completed jobs that the event loop has not collected yet.
#[derive(Default)]
struct Finished {
    results: Vec<(JobId, JobResult)>,
    /// Whether the event loop may be asleep, so that the next completion must wake it.
    loop_sleeps: bool,
}

struct Shared {
    queue: Mutex<Queue>,
    work: Condvar,
    finished: Mutex<Finished>,
    waker: Waker,
}

/// The event loop's handle to its pool of disk threads.
pub(super) struct DiskThreads {
    shared: Arc<Shared>,
    context: Context,
    threads: Vec<JoinHandle<()>>,
    /// The jobs requested since the last [`DiskThreads::start`].
    requested: Vec<(JobId, Job)>,
}

impl DiskThreads {
    /// Starts the threads, which wake the loop through `waker`.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub(crate) fn new(waker: Waker, context: &Context, logs: usize) -> io::Result<DiskThreads> {
        let (queue, finished) = (Mutex::default(), Mutex::default());
        let shared = Arc::new(Shared { queue, work: Condvar::new(), finished, waker });
        let context = context.clone();
        let mut disk = DiskThreads { shared, context, threads: Vec::new(), requested: Vec::new() };
        // On error, dropping `disk` stops the threads that were already spawned.
        disk.grow(logs)?;
        Ok(disk)
    }

    /// Starts the threads that are missing for this many logs.
    pub(crate) fn grow(&mut self, logs: usize) -> io::Result<()> {
        while self.threads.len() < (OTHERS_MAX + 2 * logs).min(THREADS_MAX) {
            let (shared, context) = (self.shared.clone(), self.context.clone());
            let thread = std::thread::Builder::new().name("loggos-disk".to_owned());
            self.threads.push(thread.spawn(move || shared.serve(context))?);
        }
        Ok(())
    }

    /// Requests an operation. It begins at the next [`DiskThreads::start`].
    pub(crate) fn request(&mut self, id: JobId, job: Job) {
        self.requested.push((id, job));
    }

    /// Moves the requested jobs to the shared queue, and wakes idle threads.
    pub(crate) fn start(&mut self) {
        if self.requested.is_empty() {
            return;
        }
        let mut queue = lock(&self.shared.queue);
        let wakes = queue.idle.min(self.requested.len());
        for (id, job) in self.requested.drain(..) {
            if job.is_durable_write() {
                queue.durable_writes.push_back((id, job));
            } else {
                queue.others.push_back((id, job));
            }
        }
        drop(queue);
        (0..wakes).for_each(|_| self.shared.work.notify_one());
    }

    /// Moves the completed operations to `results`, in completion order.
    pub(crate) fn take_finished(&mut self, results: &mut Vec<(JobId, JobResult)>) {
        let mut finished = lock(&self.shared.finished);
        finished.loop_sleeps = false;
        results.append(&mut finished.results);
    }

    /// Announces that the event loop is about to sleep. Returns false if it must stay awake because
    /// completions are waiting.
    pub(crate) fn announce_sleep(&mut self) -> bool {
        let mut finished = lock(&self.shared.finished);
        finished.loop_sleeps = finished.results.is_empty();
        finished.loop_sleeps
    }

    /// Takes back the operations that no thread has begun.
    pub(crate) fn take_unstarted(&mut self) -> Vec<JobId> {
        let mut queue = lock(&self.shared.queue);
        let Queue { durable_writes, others, .. } = &mut *queue;
        let queued = durable_writes.drain(..).chain(others.drain(..));
        queued.chain(self.requested.drain(..)).map(|(id, _)| id).collect()
    }

    /// Stops and joins the threads. Call this only when no operation is in flight.
    pub(crate) fn join(&mut self) {
        self.close();
        for thread in self.threads.drain(..) {
            // If the thread panicked, the panic has already been printed.
            drop(thread.join());
        }
    }

    fn close(&self) {
        lock(&self.shared.queue).is_closed = true;
        self.shared.work.notify_all();
    }
}

impl Drop for DiskThreads {
    /// Stops the threads without joining them, because one may be stuck in the kernel.
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    /// The main loop of a disk thread, which runs jobs until the queue is closed.
    fn serve(&self, mut context: Context) {
        let mut was_other = false;
        while let Some((id, job)) = self.next(was_other) {
            was_other = !job.is_durable_write();
            let result = job.run(&mut context);
            self.finish(id, result);
        }
    }

    /// Waits for the next job that this thread may run. Returns `None` at shutdown. `was_other` is
    /// true if the thread's previous job came from `others`.
    fn next(&self, was_other: bool) -> Option<(JobId, Job)> {
        let mut queue = lock(&self.queue);
        queue.others_running -= usize::from(was_other);
        loop {
            if let Some(next) = queue.durable_writes.pop_front() {
                return Some(next);
            }
            if queue.others_running < OTHERS_MAX
                && let Some(next) = queue.others.pop_front()
            {
                queue.others_running += 1;
                return Some(next);
            }
            if queue.is_closed {
                return None;
            }
            queue.idle += 1;
            queue = self.work.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle -= 1;
        }
    }

    fn finish(&self, id: JobId, result: JobResult) {
        let mut finished = lock(&self.finished);
        finished.results.push((id, result));
        let wakes = std::mem::take(&mut finished.loop_sleeps);
        drop(finished);
        if wakes {
            self.waker.nudge();
        }
    }
}

/// Locks `mutex` and ignores poisoning, because no update leaves the state inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
