//! Disk, network and clock using plain system calls, for hosts that forbid io_uring: one [`Posix`]
//! per thread implements [`loggos_io::Io`] as [`crate::uring::Uring`] does, with a single wait for
//! all of them.
//!
//! Sockets are non-blocking and watched by epoll. File operations block on a small thread pool
//! ([`disk_threads`]), which wakes the event loop if it is asleep. A durable write therefore costs
//! two more context switches than on io_uring. Only `cli` selects this backend. Guarantees:
//! - memory of a file operation is kept until its thread has reported completion, even if the
//!   `Posix` is dropped in between;
//! - a durable write is reported only after the device has flushed it;
//! - a connection's bytes arrive in order, followed by exactly one `Closed` event.

#![allow(unsafe_code)]

mod disk;
mod disk_threads;
mod jobs;
mod recv;
mod sockets;
#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;
#[cfg(test)]
use std::sync::Arc;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::Timespec;

use crate::shared::migration::{HandoffMessage, MIGRATIONS_MAX};
use crate::shared::poll::BusyPoll;
use crate::shared::resolver::Lookups;
use crate::shared::{
    DirLock, DirectStorage, DrainStatus, MigrationEndpoint, Resolver, SleepDetector, SocketOptions,
    Waker, read_clock, read_time_of_day_ms,
};
use loggos_base::Instant;
use loggos_io::{Clock, Event, Io, LogSync, Wait};

use disk::Operations;
use disk_threads::{DiskThreads, JobId};
use jobs::{Context, JobResult};
use recv::RecvPool;
use sockets::{Sockets, WAKER};

pub(crate) use recv::Chunk;

/// The maximum number of events per `epoll_wait`. The next call returns any others.
const EVENTS_MAX: usize = 256;

/// How long dropping a [`Posix`] waits for operations in flight. If a device hangs for longer,
/// their memory is leaked, not freed while a thread may use it.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// The options of one [`Posix`]. The defaults are suitable for production.
#[derive(Clone, Debug)]
pub struct PosixOptions {
    /// Receive buffers shared by all connections.
    pub recv_buffers: usize,
    pub recv_buffer_bytes: usize,
    /// The maximum number of open connections, at most 65536.
    pub connections_max: usize,
    /// The length of the kernel's queue of connections waiting to be accepted.
    pub listen_backlog: i32,
    pub sockets: SocketOptions,
    /// Whether a durable write uses `RWF_DSYNC` or a separate flush.
    pub log_sync: LogSync,
    /// The longest time that a turn polls for events before it sleeps. Zero disables polling.
    pub busy_poll_max: Duration,
    /// Resolves names. All threads of a process share one.
    pub resolver: Resolver,
    /// The number of logs that use this backend, which determines the number of disk threads.
    pub log_count: usize,
}

impl Default for PosixOptions {
    fn default() -> PosixOptions {
        let same = crate::uring::UringOptions::default();
        PosixOptions {
            recv_buffers: same.recv_buffers.into(),
            recv_buffer_bytes: same.recv_buffer_bytes,
            connections_max: same.connections_max,
            listen_backlog: same.listen_backlog,
            sockets: same.sockets(),
            log_sync: same.log_sync,
            busy_poll_max: same.busy_poll_max,
            resolver: same.resolver,
            log_count: 1,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum PosixError {
    #[error("cannot use the data directory {path}: {source}")]
    DataDir { path: String, source: io::Error },
    /// The process lacks descriptors or threads.
    #[error("{what}: {source}; see the limits of the process (ulimit -n, ulimit -u)")]
    Setup {
        /// A description of the step that failed.
        what: &'static str,
        source: io::Error,
    },
}

fn setup(what: &'static str) -> impl FnOnce(io::Error) -> PosixError {
    move |source| PosixError::Setup { what, source }
}

/// Disk, network and clock of one thread. Made and used on the same thread (it is not `Send`).
/// Dropping it waits until no disk thread uses its memory.
pub struct Posix {
    epoll: OwnedFd,
    storage: DirectStorage,
    /// The disk thread pool, or `None` if there is no data directory.
    disk: Option<DiskThreads>,
    operations: Operations,
    sockets: Sockets,
    recv: Rc<RecvPool>,
    waker: Waker,
    drain_status: DrainStatus,
    now: Instant,
    options: PosixOptions,
    poll: BusyPoll,
    sleeps: SleepDetector,
    /// Events that arose outside a turn; the next turn returns them.
    deferred: Vec<Event<Chunk>>,
    lookups: Lookups,
    /// The data directory's lock, held until no operation is in flight.
    lock: Option<OwnedFd>,
    /// The channels to the other threads of the process, if there are several.
    migration: Option<MigrationEndpoint>,
    /// Scratch buffers, reused so that a turn does not allocate.
    ready: Vec<epoll::Event>,
    finished: Vec<(JobId, JobResult)>,
    #[cfg(test)]
    faults: Arc<tests::Faults>,
}

impl Posix {
    /// Sets everything up for the calling thread. `data_dir` is the folder of its files; without
    /// one every file operation fails.
    ///
    /// # Errors
    /// When the data directory cannot be opened for O_DIRECT in the log's blocks, or the process
    /// has no descriptors or threads left.
    pub fn new(data_dir: Option<&Path>, options: PosixOptions) -> Result<Posix, PosixError> {
        let waker = Waker::new().map_err(setup("cannot create an eventfd"))?;
        #[cfg(test)]
        let faults = Arc::new(tests::Faults::default());
        let context = Context {
            log_sync: options.log_sync,
            #[cfg(test)]
            faults: faults.clone(),
        };
        let (storage, disk) = match data_dir {
            None => (DirectStorage::none(), None),
            Some(path) => {
                let opened = DirectStorage::for_log(path);
                let storage = opened.map_err(|source| PosixError::DataDir {
                    path: path.display().to_string(),
                    source,
                })?;
                let disk = DiskThreads::new(waker.clone(), &context, options.log_count);
                (storage, Some(disk.map_err(setup("cannot start the disk threads"))?))
            }
        };
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC);
        let epoll =
            epoll.map_err(|errno| setup("cannot create an epoll instance")(errno.into()))?;
        epoll::add(&epoll, waker.fd(), EventData::new_u64(WAKER), EventFlags::IN)
            .map_err(|errno| setup("cannot watch an eventfd")(errno.into()))?;
        Ok(Posix {
            epoll,
            storage,
            disk,
            operations: Operations::default(),
            sockets: Sockets::new(options.connections_max),
            recv: RecvPool::new(options.recv_buffers, options.recv_buffer_bytes),
            lookups: Lookups::new(options.resolver.clone(), waker.clone()),
            waker,
            drain_status: DrainStatus::default(),
            now: read_clock(),
            poll: BusyPoll::new(options.busy_poll_max),
            sleeps: SleepDetector::default(),
            options,
            deferred: Vec::new(),
            lock: None,
            migration: None,
            ready: Vec::with_capacity(EVENTS_MAX),
            finished: Vec::new(),
            #[cfg(test)]
            faults,
        })
    }

    /// Raises the limit on open connections to `count`.
    pub fn allow_connections(&mut self, count: usize) {
        self.sockets.allow(count);
    }

    /// Starts more disk threads, if this many logs need them.
    ///
    /// # Errors
    /// When a thread cannot be started.
    pub fn set_log_count(&mut self, logs: usize) -> Result<(), PosixError> {
        let grown = self.disk.as_mut().map_or(Ok(()), |disk| disk.grow(logs));
        grown.map_err(setup("cannot start the disk threads"))
    }

    /// Holds `lock` until the last operation has completed. If a write hangs, the lock outlives
    /// this value. If the process is killed, the kernel releases the lock only after every thread
    /// has left its current system call.
    ///
    /// # Errors
    /// When there is no descriptor left.
    ///
    /// # Panics
    /// When it holds a lock already.
    pub fn hold_lock(&mut self, lock: &DirLock) -> Result<(), PosixError> {
        assert!(self.lock.is_none(), "one lock is held");
        let file = lock.fd().try_clone_to_owned().map_err(setup("cannot hold the lock"))?;
        self.lock = Some(file);
        Ok(())
    }

    /// Takes over the files of a log that another thread has opened.
    pub fn adopt_files(&mut self, files: DirectStorage) {
        self.storage.adopt_all(files);
    }

    /// Closes the files of the log in this folder, once its operations have completed.
    pub fn close_folder(&mut self, folder: &str) {
        self.storage.close_folder(folder);
    }

    /// A handle that wakes this loop from other threads.
    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// A handle through which other threads can see which operations are delaying this value's
    /// drop.
    pub fn drain_status(&self) -> DrainStatus {
        self.drain_status.clone()
    }

    /// Sets the channels through which this thread migrates connections to or from other threads.
    pub fn set_migration_endpoint(&mut self, endpoint: MigrationEndpoint) {
        endpoint.attach(0, self.waker());
        self.migration = Some(endpoint);
    }

    /// Takes over the connections that other threads have sent.
    fn receive_connections(&mut self, events: &mut Vec<Event<Chunk>>) {
        let Some(mut endpoint) = self.migration.take() else { return };
        endpoint.end_sleep();
        // The loop is bounded. Any further connections wait for the next turn.
        for _ in 0..MIGRATIONS_MAX {
            let Some(message) = endpoint.receive() else { break };
            let HandoffMessage { fd, from, received } = message;
            // If the connection table is full, the socket is closed and the peer sees EOF.
            if let Ok(Some(conn)) = self.adopt_socket(fd) {
                events.push(Event::Migrated { conn, from, received });
            }
        }
        self.migration = Some(endpoint);
    }

    /// How long the loop may sleep now.
    fn sleep_limit(&self, wait: Wait) -> Duration {
        let Wait::AtMost(limit) = wait else { return Duration::ZERO };
        let has_reads = self.sockets.has_pending_reads() && !self.recv.is_empty();
        if has_reads || self.sockets.has_pending_accepts() {
            return Duration::ZERO;
        }
        match self.sockets.next_deadline() {
            None => limit,
            Some(deadline) => limit.min(deadline.since(read_clock())),
        }
    }

    /// Waits up to `limit` for a socket event or a wake-up, then collects all pending events.
    fn collect(&mut self, limit: Duration, events: &mut Vec<Event<Chunk>>) -> io::Result<()> {
        let limit =
            Timespec { tv_sec: limit.as_secs() as i64, tv_nsec: i64::from(limit.subsec_nanos()) };
        let mut ready = std::mem::take(&mut self.ready);
        ready.clear();
        match epoll::wait(&self.epoll, spare_capacity(&mut ready), Some(&limit)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        for event in ready.drain(..) {
            match event.data.u64() {
                // Consume the wake-up before checking the queues below, so that none is lost.
                WAKER => {
                    if self.waker.take() {
                        events.push(Event::Woken);
                    }
                }
                socket => self.on_socket(socket, event.flags, events),
            }
        }
        self.ready = ready;
        self.accept(events);
        self.receive(events);
        self.take_finished(events);
        self.receive_connections(events);
        self.lookups.take_results(events);
        Ok(())
    }

    /// Polls for events for a while, then sleeps for the rest of `limit`. Returns whether the
    /// thread yielded while polling.
    fn wait(&mut self, limit: Duration, events: &mut Vec<Event<Chunk>>) -> io::Result<bool> {
        let (entered, before) = (read_clock(), events.len());
        let budget = self.poll.budget().min(limit);
        let mut has_yielded = false;
        while read_clock().since(entered) < budget {
            self.collect(Duration::ZERO, events)?;
            if events.len() > before {
                break;
            }
            rustix::thread::sched_yield();
            has_yielded = true;
        }
        if events.len() == before {
            let left = limit.saturating_sub(read_clock().since(entered));
            let may_sleep = self.announce_sleep();
            self.collect(if may_sleep { left } else { Duration::ZERO }, events)?;
        }
        self.poll.learn(read_clock().since(entered));
        Ok(has_yielded)
    }

    /// Announces to the other threads that this one is about to sleep. Returns false if it must
    /// stay awake because a completion or a connection is waiting.
    fn announce_sleep(&mut self) -> bool {
        self.disk.as_mut().is_none_or(DiskThreads::announce_sleep)
            && self.migration.as_mut().is_none_or(MigrationEndpoint::announce_sleep)
    }

    /// Waits until no disk thread uses this value's memory. Returns false on a timeout or an error.
    fn drain(&mut self) -> bool {
        let Some(disk) = &mut self.disk else { return true };
        for id in disk.take_unstarted() {
            self.forget(id);
        }
        // Close all sockets, so that they no longer wake the loop.
        self.sockets = Sockets::new(0);
        let deadline = read_clock() + DRAIN_MAX;
        let mut events = Vec::new();
        while !self.operations.is_empty() {
            let left = deadline.since(read_clock());
            self.drain_status.set(Some(self.operations.describe()));
            let limit = if self.announce_sleep() { left } else { Duration::ZERO };
            if left.is_zero() || self.collect(limit, &mut events).is_err() {
                return false;
            }
            events.clear();
        }
        self.disk.iter_mut().for_each(DiskThreads::join);
        true
    }
}

impl Drop for Posix {
    fn drop(&mut self) {
        if self.drain() {
            self.drain_status.set(None);
            return;
        }
        // A disk thread may still be running. Leak its memory and files, and keep the lock held.
        std::mem::forget(std::mem::take(&mut self.operations));
        std::mem::forget(std::mem::replace(&mut self.storage, DirectStorage::none()));
        std::mem::forget(self.lock.take());
    }
}

impl Clock for Posix {
    fn now(&self) -> Instant {
        self.now
    }

    fn measure(&self) -> Instant {
        read_clock().max(self.now)
    }

    fn time_of_day_ms(&self) -> u64 {
        read_time_of_day_ms()
    }
}

impl Io for Posix {
    fn turn(&mut self, wait: Wait, events: &mut Vec<Event<Chunk>>) -> io::Result<()> {
        let before = events.len();
        // Start the disk operations first, because they take the longest.
        self.disk.iter_mut().for_each(DiskThreads::start);
        events.append(&mut self.deferred);
        self.start_sends(events);
        let limit = self.sleep_limit(wait);
        let waits = events.len() == before && !limit.is_zero();
        let has_yielded = if waits {
            self.wait(limit, events)?
        } else {
            self.collect(Duration::ZERO, events)?;
            false
        };
        // Read the clock after collecting all events. Otherwise a request that arrived after the
        // leader lease expired could be checked against an earlier time.
        self.now = read_clock().max(self.now);
        if self.operations.writes() > 0 && !has_yielded && !(waits && self.sleeps.has_slept()) {
            // A disk thread needs a CPU to report its completed write. If this loop never slept or
            // yielded, that thread could wait until the next timer tick.
            rustix::thread::sched_yield();
        }
        Ok(())
    }
}
