//! Disk, network and clock on io_uring: one [`Uring`] per thread implements [`loggos_io::Io`], with
//! one wait for all of them.
//!
//! The node and the log use it only through the I/O traits. Guarantees:
//! - memory given to the kernel belongs to the operation slab ([`ops`]) until its completion, even
//!   if a connection is closed or the `Uring` is dropped in between;
//! - a durable write is reported only after the device has flushed it;
//! - a connection's bytes arrive in order, followed by exactly one `Closed` event.
//!
//! [`host`] and [`baseline`] report what the machine offers.

#![allow(unsafe_code)]

pub mod baseline;
mod error;
mod files;
mod hangups;
pub mod host;
mod kernel_memory;
mod ops;
mod options;
mod recv;
mod ring;
pub(crate) mod sockets;
mod stats;
#[cfg(test)]
pub mod tests;
mod zero_copy;

use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use io_uring::types::{CancelBuilder, Fd, Napi};
use io_uring::{opcode, squeue};

use loggos_base::Instant;
use loggos_io::{Clock, CloseReason, Event, Io, Net, SendPart, Wait};

use crate::shared::migration::{HandoffMessage, MIGRATIONS_MAX};
use crate::shared::poll::BusyPoll;
use crate::shared::resolver::Lookups;
use ops::{Op, OpId, OpSlab, UNTRACKED};
use recv::{BUFFER_GROUP, RecvPool};
use ring::{Completion, Ring};
use sockets::Sockets;

use crate::shared::{
    DirLock, DirectStorage, DrainStatus, MigrationEndpoint, SleepDetector, Waker, read_clock,
    read_time_of_day_ms,
};

pub use error::UringError;
pub use loggos_io::LogSync;
pub use options::UringOptions;
pub(crate) use recv::RecvChunk;
pub(crate) use stats::UringStats;

/// The maximum number of retries after EINTR or EAGAIN before the error is reported.
const ATTEMPTS_MAX: u32 = 10_000;

/// The maximum number of `iovec` arrays kept for reuse.
const IOVECS_KEPT_MAX: usize = 256;

/// How long dropping a [`Uring`] waits for operations in flight. If a device hangs for longer,
/// their memory is leaked, not freed while the kernel may use it.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// The limit on turns in the self-test, which normally needs only a few.
const SELF_TEST_TURNS_MAX: usize = 100;

/// A turn shorter than this cannot have slept: waking alone takes longer.
const SLEEP_MIN: Duration = Duration::from_micros(3);

/// Disk, network and clock of one thread, on one io_uring. Made and used on the same thread (it is
/// not `Send`). Dropping it cancels what is in flight, and waits until the kernel uses none of its
/// memory.
pub struct Uring {
    ring: Ring,
    ops: OpSlab,
    storage: DirectStorage,
    sockets: Sockets,
    recv: Rc<RecvPool>,
    waker: Waker,
    drain_status: DrainStatus,
    now: Instant,
    options: UringOptions,
    stats: UringStats,
    /// The number of writes in flight. While it is nonzero, every turn sleeps or yields the CPU.
    writes_inflight: usize,
    /// How many file operations the kernel has cancelled for want of a worker thread.
    unstarted: u64,
    poll: BusyPoll,
    sleeps: SleepDetector,
    /// Events that arose outside a turn; the next turn returns them.
    deferred: Vec<Event<RecvChunk>>,
    lookups: Lookups,
    completions: Vec<Completion>,
    iovecs_kept: Vec<kernel_memory::IoVecs>,
    /// A submission failed outside a turn; the next turn reports it.
    broken: Option<io::Error>,
    /// The data directory's lock is registered with the ring.
    holds_lock: bool,
    /// Batches of at least this size are sent without a copy.
    zero_copy_bytes_min: Option<usize>,
    /// The channels to the other threads of the process, if there are several.
    migration: Option<MigrationEndpoint>,
    #[cfg(test)]
    faults: tests::Faults,
}

impl Uring {
    /// Sets up a ring for the calling thread. `data_dir` is the folder of its files; without one
    /// every file operation fails.
    ///
    /// # Errors
    /// When the kernel is too old or denies io_uring, when the self-test fails, or when the data
    /// directory cannot be opened for O_DIRECT in the log's blocks.
    pub fn new(data_dir: Option<&Path>, options: UringOptions) -> Result<Uring, UringError> {
        assert!(options.connections_max <= UringOptions::CONNECTIONS_LIMIT, "too many connections");
        let storage = match data_dir {
            None => DirectStorage::none(),
            Some(path) => {
                let opened = DirectStorage::for_log(path);
                opened.map_err(|source| UringError::DataDir {
                    path: path.display().to_string(),
                    source,
                })?
            }
        };
        let (buffers, size) = (options.recv_buffers, options.recv_buffer_bytes);
        let make = || -> Result<_, UringError> {
            let ring = Ring::new(&options)?;
            let recv = RecvPool::new(&ring.submitter(), buffers, size)
                .map_err(UringError::setup("registering receive buffers"))?;
            Ok((ring, recv))
        };
        let (ring, recv) = ring::wait_for_memory(make, std::thread::sleep)?;
        let poll = BusyPoll::new(options.busy_poll_max);
        let waker = Waker::new().map_err(UringError::setup("making an eventfd"))?;
        let mut uring = Uring {
            ring,
            ops: OpSlab::default(),
            storage,
            sockets: Sockets::new(options.connections_max),
            recv,
            lookups: Lookups::new(options.resolver.clone(), waker.clone()),
            waker,
            drain_status: DrainStatus::default(),
            now: read_clock(),
            options,
            stats: UringStats::default(),
            writes_inflight: 0,
            unstarted: 0,
            poll,
            sleeps: SleepDetector::default(),
            deferred: Vec::new(),
            completions: Vec::new(),
            iovecs_kept: Vec::new(),
            broken: None,
            holds_lock: false,
            zero_copy_bytes_min: None,
            migration: None,
            #[cfg(test)]
            faults: tests::Faults::default(),
        };
        uring.arm_waker();
        uring.self_test()?;
        uring.stats = UringStats::default();
        Ok(uring)
    }

    /// Holds `lock` until the kernel has finished the last operation of this ring, also if the
    /// process is killed: the ring refers to the lock's open file, and the kernel closes a ring's
    /// files only after its last operation. To be called before the first write.
    ///
    /// # Errors
    /// When the kernel refuses to register the file.
    ///
    /// # Panics
    /// When the ring holds a lock already.
    pub fn hold_lock(&mut self, lock: &DirLock) -> Result<(), UringError> {
        assert!(!self.holds_lock, "a ring holds one lock");
        let files = [lock.file.as_raw_fd()];
        let registered = self.ring.submitter().register_files(&files);
        registered.map_err(UringError::setup("registering the lock file"))?;
        self.holds_lock = true;
        Ok(())
    }

    /// Enables zero-copy sends for large batches. Over loopback, the kernel copies them anyway, at
    /// a higher cost.
    pub fn enable_zero_copy_send(&mut self) {
        self.zero_copy_bytes_min = Some(zero_copy::BATCH_BYTES_MIN);
    }

    /// Lets the kernel poll the network card's receive queues for this many microseconds before the
    /// thread sleeps. Loopback has no such queues.
    ///
    /// # Errors
    /// When the kernel is older than 6.9, or was built without busy polling.
    pub fn enable_napi_polling(&mut self, poll_us: u32) -> io::Result<()> {
        self.ring.submitter().register_napi(&mut Napi::new().set_busy_poll_timeout(poll_us))
    }

    /// Takes over the files of a log that another thread has opened.
    pub fn adopt_files(&mut self, files: DirectStorage) {
        self.storage.adopt_all(files);
    }

    /// Closes the files of the log in this folder, once its operations have completed.
    pub fn close_folder(&mut self, folder: &str) {
        self.storage.close_folder(folder);
    }

    /// Scales the limit on kernel worker threads to the number of logs, so that one log's slow
    /// operation does not delay another log's writes.
    ///
    /// # Errors
    /// When the kernel refuses the limit.
    pub fn set_log_count(&mut self, logs: usize) -> Result<(), UringError> {
        ring::limit_workers(&self.ring.submitter(), logs)
    }

    /// Raises the limit on open connections to `count`.
    pub fn allow_connections(&mut self, count: usize) {
        self.sockets.allow(count);
    }

    /// A handle that wakes this loop from other threads.
    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// A handle through which other threads can see which operations are delaying this ring's drop.
    pub fn drain_status(&self) -> DrainStatus {
        self.drain_status.clone()
    }

    /// Sets the channels through which this thread migrates connections to or from other threads.
    pub fn set_migration_endpoint(&mut self, endpoint: MigrationEndpoint) {
        endpoint.attach(self.ring.raw_fd(), self.waker());
        self.migration = Some(endpoint);
    }

    /// Notifies the accepting thread that this thread is ready to receive connections.
    pub fn start_serving(&mut self) {
        if let Some(endpoint) = &self.migration {
            endpoint.start_serving();
        }
    }

    /// The counters since the start.
    pub fn stats(&mut self) -> UringStats {
        UringStats { completions_lost: self.ring.completions_lost(), ..self.stats }
    }

    /// Queues the submission of an operation that is in the slab.
    fn submit(&mut self, id: OpId, entry: squeue::Entry) {
        #[cfg(test)]
        if self.faults.intercepts(id, self.ops.get(id)) {
            return;
        }
        // SAFETY: everything `entry` points to belongs to the operation `id` in the slab (on the
        // heap, so it does not move), which keeps it until its last completion.
        let pushed = unsafe { self.ring.push(entry.user_data(id.0), &mut self.stats) };
        if let Err(error) = pushed {
            self.broken.get_or_insert(error);
        }
    }

    /// Asks the kernel to cancel an operation. The operation still posts its own completion.
    fn cancel(&mut self, id: OpId) {
        #[cfg(test)]
        if self.faults.loses_cancel() {
            return;
        }
        let entry = opcode::AsyncCancel::new(id.0).build().user_data(UNTRACKED);
        // SAFETY: a cancel request refers to no memory.
        let pushed = unsafe { self.ring.push(entry, &mut self.stats) };
        if let Err(error) = pushed {
            self.broken.get_or_insert(error);
        }
    }

    /// Announces to the other threads that this one is about to sleep. Returns false if it must
    /// stay awake because a connection is waiting.
    fn may_sleep(&mut self) -> bool {
        self.migration.as_mut().is_none_or(MigrationEndpoint::announce_sleep)
    }

    /// Takes over the connections that other threads have sent.
    fn receive_connections(&mut self, events: &mut Vec<Event<RecvChunk>>) {
        let Some(mut endpoint) = self.migration.take() else { return };
        endpoint.end_sleep();
        // The loop is bounded. Any further connections wait for the next turn.
        for _ in 0..MIGRATIONS_MAX {
            let Some(message) = endpoint.receive() else { break };
            let HandoffMessage { fd, from, received } = message;
            match self.adopt_socket(fd) {
                Some(conn) => events.push(Event::Migrated { conn, from, received }),
                None => self.stats.conns_refused += 1,
            }
        }
        self.migration = Some(endpoint);
    }

    fn arm_waker(&mut self) {
        let id = self.ops.insert(Op::Wake { value: Box::new(0) });
        self.submit_wake(id);
    }

    fn submit_wake(&mut self, id: OpId) {
        let Op::Wake { value } = self.ops.get(id) else { unreachable!("the operation is a wake") };
        let address: *mut u64 = &mut **value;
        let fd = Fd(self.waker.raw_fd());
        self.submit(id, opcode::Read::new(fd, address.cast(), 8).build());
    }

    fn complete_wake(&mut self, id: OpId, result: i32, events: &mut Vec<Event<RecvChunk>>) {
        if result < 0 {
            if self.ops.attempt(id) <= ATTEMPTS_MAX {
                self.submit_wake(id);
            } else {
                self.broken.get_or_insert(io::Error::from_raw_os_error(-result));
            }
            return;
        }
        if self.waker.arrived() {
            events.push(Event::Woken);
        }
        self.ops.remove(id);
        self.arm_waker();
    }

    fn complete(&mut self, completion: Completion, events: &mut Vec<Event<RecvChunk>>) {
        if completion.user_data == UNTRACKED {
            return;
        }
        let id = OpId(completion.user_data);
        let result = completion.result;
        match self.ops.get(id) {
            Op::Wake { .. } => self.complete_wake(id, result, events),
            Op::Accept { .. } => self.complete_accept(id, result, events),
            Op::Connect { .. } => self.complete_connect(id, result, events),
            Op::Receive { .. } => self.complete_receive(id, completion, events),
            Op::Send { .. } => self.complete_send(id, completion, events),
            Op::Lent { .. } => drop(self.ops.remove(id)),
            Op::Message { .. } => self.complete_message(id, result),
            _ => self.complete_disk(id, result, events),
        }
    }

    /// Yields once if a write is in flight and the turn did not sleep.
    ///
    /// On a disk without FUA, the completion of a durable write runs in a kernel worker. If this
    /// thread occupies the processor that takes the disk's interrupts and never sleeps, that worker
    /// waits for the timer tick: a write takes 4 ms instead of 0.1 ms.
    fn yield_to_the_disk(&mut self, wait: Wait, entered: Instant) {
        if self.writes_inflight == 0 {
            return;
        }
        let may_have_slept = wait != Wait::No && self.now.since(entered) > SLEEP_MIN;
        if may_have_slept && self.sleeps.has_slept() {
            return;
        }
        self.stats.yields += 1;
        rustix::thread::sched_yield();
    }

    /// Submits everything and waits up to `limit` for a completion: polls the ring first, then
    /// sleeps. Returns whether the thread has yielded meanwhile.
    fn wait(
        &mut self,
        entered: Instant,
        limit: Duration,
        completions: &mut Vec<Completion>,
    ) -> io::Result<bool> {
        let budget = self.poll.budget().min(limit);
        let mut has_yielded = false;
        if !budget.is_zero() {
            self.stats.polls += 1;
            self.ring.turn(None, completions, &mut self.stats)?;
            let until = entered + budget;
            while completions.is_empty() && read_clock() < until {
                if self.ring.has_completions() {
                    self.ring.turn(None, completions, &mut self.stats)?;
                } else {
                    rustix::thread::sched_yield();
                    has_yielded = true;
                }
            }
            self.stats.poll_hits += u64::from(!completions.is_empty());
        }
        if completions.is_empty() {
            let left = limit.saturating_sub(read_clock().since(entered));
            self.ring.turn(Some(left), completions, &mut self.stats)?;
        }
        self.poll.learn(read_clock().since(entered));
        Ok(has_yielded)
    }

    /// How long this turn may wait, or `None` if it must not block.
    fn wait_limit(&self, wait: Wait) -> Option<Duration> {
        let Wait::AtMost(duration) = wait else { return None };
        #[cfg(test)]
        if !self.faults.completions.is_empty() {
            return None;
        }
        if !self.deferred.is_empty() || duration.is_zero() {
            return None;
        }
        let deadline = self.sockets.next_deadline();
        #[cfg(test)]
        let deadline = deadline.filter(|_| !self.faults.sleeps_through_deadlines);
        Some(deadline.map_or(duration, |deadline| duration.min(deadline.since(read_clock()))))
    }

    /// Sends a few bytes through a socket pair, with the same code that serves connections.
    fn self_test(&mut self) -> Result<(), UringError> {
        let failed = |what: &str| UringError::SelfTest(what.to_owned());
        let (near, far) = std::os::unix::net::UnixStream::pair()
            .map_err(|error| failed(&format!("no socket pair: {error}")))?;
        let near = self.adopt_socket(near.into());
        let far = self.adopt_socket(far.into());
        let (near, far) = near.zip(far).ok_or_else(|| failed("no room for connections"))?;
        self.send(near, vec![SendPart::Bytes(b"log".to_vec()), SendPart::Bytes(b"gos".to_vec())]);
        let (mut sent, mut received, mut ended) = (false, Vec::new(), false);
        let mut events = Vec::new();
        for _ in 0..SELF_TEST_TURNS_MAX {
            self.turn(Wait::AtMost(Duration::from_millis(100)), &mut events)
                .map_err(|error| failed(&error.to_string()))?;
            for event in events.drain(..) {
                match event {
                    Event::Sent { conn, .. } if conn == near => sent = true,
                    Event::Received { conn, chunk } if conn == far => {
                        received.extend_from_slice(&chunk);
                    }
                    Event::Closed { conn, reason: CloseReason::Ended } if conn == far => {
                        ended = true;
                    }
                    other => return Err(failed(&format!("unexpected: {other:?}"))),
                }
            }
            if sent && received == b"loggos" {
                self.close(near);
            }
            if ended && self.sockets.is_empty() {
                return Ok(());
            }
        }
        Err(failed(&format!("a message over a socket pair: sent {sent}, received {received:?}")))
    }

    /// Cancels all operations, and waits until the kernel no longer uses their memory. Returns
    /// false on a timeout or an error. It does not wait for the memory of zero-copy sends, whose
    /// release depends on the peer.
    fn drain(&mut self) -> bool {
        // These operations were never submitted, so they will get no completion.
        for user_data in self.ring.forget_pending() {
            if user_data != UNTRACKED {
                let op = self.ops.remove(OpId(user_data));
                self.forget(op);
            }
        }
        let deadline = read_clock() + DRAIN_MAX;
        let (mut completions, mut reported) = (Vec::new(), 0);
        while self.ops.len() > self.ops.lent_count() && read_clock() < deadline {
            if reported != self.ops.len() {
                reported = self.ops.len();
                self.drain_status.set(Some(self.ops.describe()));
            }
            let cancel = opcode::AsyncCancel2::new(CancelBuilder::any().all()).build();
            // SAFETY: a cancel request refers to no memory.
            let pushed = unsafe { self.ring.push(cancel.user_data(UNTRACKED), &mut self.stats) };
            let step = Duration::from_millis(10);
            let turned = self.ring.turn(Some(step), &mut completions, &mut self.stats);
            if pushed.and(turned).is_err() {
                return false;
            }
            for completion in completions.drain(..) {
                if completion.user_data == UNTRACKED {
                    continue;
                }
                let (id, flags) = (OpId(completion.user_data), completion.flags);
                if let Some(buffer) = io_uring::cqueue::buffer_select(flags) {
                    drop(self.recv.take(buffer, 0));
                }
                if !io_uring::cqueue::more(flags) {
                    let op = self.ops.remove(id);
                    if let (Op::Accept { .. }, 0..) = (&op, completion.result) {
                        sockets::close_raw(completion.result);
                    }
                    if let (Op::Open { .. }, 0..) = (&op, completion.result) {
                        sockets::close_raw(completion.result);
                    }
                    self.forget(op);
                } else if let Op::Send { .. } = self.ops.get(id) {
                    zero_copy::take_send(&mut self.ops, id);
                }
            }
        }
        self.ops.len() == self.ops.lent_count()
    }

    /// Drops an operation without reporting its result.
    fn forget(&mut self, op: Op) {
        if let Op::Read { file, .. } | Op::Allocate { file, .. } | Op::Flush { file, .. } = &op {
            self.storage.end(*file);
        }
        if let Op::Write(write) | Op::WriteFlush(write) = &op {
            self.storage.end(write.file);
            self.writes_inflight -= 1;
        }
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        let drained = self.drain();
        if drained {
            self.drain_status.set(None);
        }
        // Unregister the receive buffers, so that the kernel fills no more of them. Any chunks that
        // the caller still holds keep the pool's memory alive without the ring.
        let unregistered = self.ring.submitter().unregister_buf_ring(BUFFER_GROUP).is_ok();
        if drained && self.holds_lock {
            // Nothing is in flight, so the lock can be released now. If this fails, the kernel
            // releases it when it destroys the ring, some time later.
            drop(self.ring.submitter().unregister_files());
        }
        if !drained || !unregistered || self.ops.len() > 0 {
            // The kernel may still use the memory: leak it instead of freeing it.
            std::mem::forget(std::mem::take(&mut self.ops));
            std::mem::forget(Rc::clone(&self.recv));
        }
    }
}

impl Clock for Uring {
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

impl Io for Uring {
    fn turn(&mut self, wait: Wait, events: &mut Vec<Event<RecvChunk>>) -> io::Result<()> {
        self.stats.turns += 1;
        self.rearm();
        if let Some(error) = self.broken.take() {
            return Err(error);
        }
        let timeout =
            self.wait_limit(wait).filter(|_| !self.sockets.can_rearm_receives(&self.recv));
        let timeout = timeout.filter(|_| self.may_sleep());
        events.append(&mut self.deferred);
        let mut completions = std::mem::take(&mut self.completions);
        let entered = match timeout {
            None if self.writes_inflight == 0 => self.now,
            _ => read_clock(),
        };
        let has_yielded = match timeout {
            Some(limit) => self.wait(entered, limit, &mut completions)?,
            None => {
                self.ring.turn(None, &mut completions, &mut self.stats)?;
                false
            }
        };
        #[cfg(test)]
        completions.append(&mut self.faults.completions);
        // Collect migrated connections before reading the clock, like all other events. Otherwise a
        // request that arrived after the leader lease expired could be checked against an earlier
        // time.
        self.receive_connections(events);
        self.now = read_clock().max(self.now);
        for completion in completions.drain(..) {
            self.complete(completion, events);
        }
        self.completions = completions;
        // Take look-up results after the completions, one of which may be their wake-up. A result
        // may be newer than the last clock reading, so read the clock again.
        if self.lookups.take_results(events) {
            self.now = read_clock().max(self.now);
        }
        if !has_yielded {
            self.yield_to_the_disk(wait, entered);
        }
        Ok(())
    }
}

/// Creates a small ring, runs its self-test, and drops it.
///
/// # Errors
/// When io_uring does not work for this process.
pub fn try_ring() -> Result<(), UringError> {
    let options = UringOptions {
        submission_entries: 8,
        completion_entries: 16,
        recv_buffers: 2,
        recv_buffer_bytes: 4096,
        connections_max: 2,
        ..UringOptions::default()
    };
    Uring::new(None, options).map(drop)
}
