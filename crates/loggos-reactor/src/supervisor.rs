//! Starts the threads of a node, passes on requests to stop, and waits for the threads to end.

use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use loggos_node::wire::status::IoBackend;
use loggos_sys::posix::Posix;
use loggos_sys::uring::Uring;

use crate::assembly::Assembly;
use crate::worker::{self, Progress, Running};
use crate::{NodePlan, RunError};

/// How long a stopping node waits for its I/O in flight. Even a slow disk needs far less, but a
/// write to a hung disk may block in the kernel indefinitely.
const STOP_MAX: Duration = Duration::from_secs(5);

/// Asks a node to stop, from any thread.
#[derive(Clone)]
pub struct Stopper(Sender<Progress>);

impl Stopper {
    /// Requests a graceful stop, which transfers leaderships and takes checkpoints. A second call
    /// skips those steps.
    pub fn stop(&self) {
        // The node may have ended already.
        drop(self.0.send(Progress::StopAsked));
    }
}

/// A node whose threads have been started.
pub struct RunningNode {
    progress: Sender<Progress>,
    reports: Receiver<Progress>,
    running: Vec<Running>,
    /// A weak reference, because the assembly holds the directory lock, which must be released when
    /// the threads end.
    assembly: Weak<Assembly>,
    threads_left: u16,
    stop_max: Duration,
    stop_at: Option<Instant>,
}

impl RunningNode {
    fn new(threads_left: u16, stop_max: Duration) -> RunningNode {
        let (progress, reports) = mpsc::channel();
        RunningNode {
            progress,
            reports,
            running: Vec::new(),
            assembly: Weak::new(),
            threads_left,
            stop_max,
            stop_at: None,
        }
    }

    /// Starts the serving threads, which go on to open the logs.
    ///
    /// # Errors
    /// When a thread cannot be started.
    pub fn start(plan: NodePlan) -> Result<RunningNode, RunError> {
        let start_threads = match plan.io {
            IoBackend::Posix => worker::start_threads::<Posix>,
            _ => worker::start_threads::<Uring>,
        };
        let assembly = Arc::new(Assembly::new(plan)?);
        let mut node = RunningNode::new(1, STOP_MAX);
        node.assembly = Arc::downgrade(&assembly);
        start_threads(&assembly, assembly.plan.identity.group_count.into(), &node.progress)?;
        Ok(node)
    }

    /// Whether the node has neither failed nor stopped.
    pub fn is_running(&self) -> bool {
        self.assembly.upgrade().is_some_and(|assembly| !assembly.has_failed())
    }

    /// Returns a handle for stopping the node. Its requests take effect only while a thread waits
    /// in [`RunningNode::supervise`].
    pub fn stopper(&self) -> Stopper {
        Stopper(self.progress.clone())
    }

    /// Waits until the next group starts serving. The inner value is the listen address if that is
    /// group 0. Returns `None` once the node has stopped.
    ///
    /// # Errors
    /// When the node has failed, or a thread has not ended in time.
    pub fn supervise(&mut self) -> Result<Option<Option<SocketAddr>>, RunError> {
        while self.threads_left > 0 {
            let left = self.stop_at.map(|at| at.saturating_duration_since(Instant::now()));
            let report = self.reports.recv_timeout(left.unwrap_or(Duration::MAX));
            match report.map_err(|_| self.hung())? {
                Progress::Serving(address) => return Ok(Some(address)),
                Progress::ThreadAdded => self.threads_left += 1,
                Progress::Running(thread) => {
                    if self.stop_at.is_some() {
                        thread.waker.wake();
                    }
                    self.running.push(thread);
                }
                Progress::StopAsked => {
                    self.stop_at.get_or_insert_with(|| Instant::now() + self.stop_max);
                    self.running.iter().for_each(|thread| thread.waker.wake());
                }
                Progress::Ended(thread, result) => {
                    self.running.retain(|other| other.thread != thread);
                    self.threads_left -= 1;
                    result?;
                }
            }
        }
        Ok(None)
    }

    /// Builds the error that lists the threads still running, each identified by its first group.
    fn hung(&self) -> RunError {
        let describe = |Running { thread, drain_status, .. }: &Running| {
            let why = drain_status.in_flight();
            format!("group {thread}: {}", why.as_deref().unwrap_or("its thread does not answer"))
        };
        RunError::Hung(Vec::from_iter(self.running.iter().map(describe)).join("; "))
    }
}

#[cfg(test)]
mod tests {
    use loggos_sys::shared::{DrainStatus, Waker};

    use super::*;

    fn running(thread: u16, in_flight: Option<&str>) -> Progress {
        let drain_status = DrainStatus::default();
        drain_status.set(in_flight.map(str::to_owned));
        Progress::Running(Running { thread, waker: Waker::new().unwrap(), drain_status })
    }

    fn error_after<const N: usize>(reports: [Progress; N]) -> String {
        let mut node = RunningNode::new(3, Duration::from_millis(20));
        reports.into_iter().for_each(|report| node.progress.send(report).unwrap());
        node.supervise().unwrap_err().to_string()
    }

    #[test]
    fn reports_a_failure_without_waiting_for_the_other_threads() {
        let failed = Progress::Ended(1, Err(RunError::setup("no space")));
        assert_eq!(error_after([running(0, None), running(1, None), failed]), "no space");
    }

    #[test]
    fn names_the_threads_that_do_not_end_in_time() {
        let error = error_after([
            running(0, None),
            running(1, None),
            Progress::StopAsked,
            running(2, Some("2 x write")),
            Progress::Ended(1, Ok(())),
        ]);
        assert!(
            error.contains("(group 0: its thread does not answer; group 2: 2 x write)"),
            "{error}"
        );
    }
}
