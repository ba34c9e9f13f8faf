//! One kernel ring: its setup, the one `enter` per turn, and its completions.
//!
//! Used by [`super::Uring`] alone. Guarantees: submissions reach the kernel in the order in which
//! they were pushed, no later than the next turn; every completion is returned exactly once.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, Probe, opcode, squeue};

use super::error::UringError;
use super::host::explain_ring_error;
use super::options::UringOptions;
use super::stats::UringStats;
use crate::shared::kernel::KernelVersion;

/// The oldest supported kernel. The ring needs its deferred task work and multishot receive.
const KERNEL_VERSION_MIN: KernelVersion = KernelVersion { major: 6, minor: 1 };

/// Once this many submissions are pending, they are submitted without waiting for the next turn.
const PENDING_MAX: usize = 4096;

/// The maximum number of extra `io_uring_enter` calls per turn to fetch deferred completions.
const FETCH_ROUNDS_MAX: usize = 16;

/// The maximum number of attempts to submit while the kernel is short of resources. After that, the
/// ring counts as broken.
const SUBMIT_RETRIES_MAX: usize = 10_000;

/// The number of times that ring setup is retried after ENOMEM, and the pause between attempts.
pub(super) const MEMORY_RETRIES_MAX: usize = 20;
const MEMORY_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The limit on kernel worker threads: per log for bounded workers, and per ring for unbounded
/// ones.
const WORKERS_MAX: u32 = 2;

/// A completion as the kernel posted it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Completion {
    pub user_data: u64,
    pub result: i32,
    pub flags: u32,
}

pub(super) struct Ring {
    ring: IoUring,
    /// Entries that are not in the submission queue yet. The kernel has not seen them, so they can
    /// be dropped.
    pending: VecDeque<squeue::Entry>,
    wait_flags: EnterFlags,
    /// Injected errors, which the next calls to `enter_once` return without a system call.
    #[cfg(test)]
    pub enter_faults: VecDeque<i32>,
}

/// The operations that the kernel must have. All exist in 6.1; a filter may hide some.
const OPCODES: [(u8, &str); 13] = [
    (opcode::Read::CODE, "READ"),
    (opcode::Writev::CODE, "WRITEV"),
    (opcode::Fsync::CODE, "FSYNC"),
    (opcode::Fallocate::CODE, "FALLOCATE"),
    (opcode::OpenAt::CODE, "OPENAT"),
    (opcode::RenameAt::CODE, "RENAMEAT"),
    (opcode::UnlinkAt::CODE, "UNLINKAT"),
    (opcode::Accept::CODE, "ACCEPT"),
    (opcode::Connect::CODE, "CONNECT"),
    (opcode::RecvMulti::CODE, "RECV"),
    (opcode::SendMsg::CODE, "SENDMSG"),
    (opcode::AsyncCancel::CODE, "ASYNC_CANCEL"),
    (opcode::Nop::CODE, "NOP"),
];

impl Ring {
    /// Sets the ring up for the calling thread, which must be the one that uses it.
    pub(super) fn new(options: &UringOptions) -> Result<Ring, UringError> {
        let kernel = KernelVersion::running();
        if kernel < KERNEL_VERSION_MIN {
            return Err(UringError::KernelTooOld { found: kernel, needed: KERNEL_VERSION_MIN });
        }
        let ring = build(|flags| setup(options, flags))?;
        let mut probe = Probe::new();
        ring.submitter()
            .register_probe(&mut probe)
            .map_err(UringError::setup("probing its operations"))?;
        let missing: Vec<_> = OPCODES.iter().filter(|op| !probe.is_supported(op.0)).collect();
        if !missing.is_empty() {
            let names: Vec<_> = missing.iter().map(|op| op.1).collect();
            return Err(UringError::OpcodesMissing { names: names.join(", ") });
        }
        limit_workers(&ring.submitter(), 1)?;
        let mut wait_flags = EnterFlags::GETEVENTS | EnterFlags::EXT_ARG;
        if ring.params().is_feature_no_iowait() {
            wait_flags |= EnterFlags::NO_IOWAIT;
        }
        Ok(Ring {
            ring,
            pending: VecDeque::with_capacity(PENDING_MAX),
            wait_flags,
            #[cfg(test)]
            enter_faults: VecDeque::new(),
        })
    }

    /// The ring's descriptor, which other threads use as the target of `MSG_RING`.
    pub(super) fn raw_fd(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    /// The handle for registering buffers, files and limits with the ring.
    pub(super) fn submitter(&self) -> io_uring::Submitter<'_> {
        self.ring.submitter()
    }

    /// Queues a submission.
    ///
    /// # Safety
    /// The memory that `entry` points to must stay valid and unmoved until the operation's final
    /// completion (the one without the "more" flag), or until [`Ring::forget_pending`] drops the
    /// entry.
    pub(super) unsafe fn push(
        &mut self,
        entry: squeue::Entry,
        stats: &mut UringStats,
    ) -> io::Result<()> {
        self.pending.push_back(entry);
        if self.pending.len() >= PENDING_MAX {
            self.submit_pending(stats)?;
        }
        Ok(())
    }

    /// Drops the entries that have not reached the submission queue, and returns their user data.
    pub(super) fn forget_pending(&mut self) -> Vec<u64> {
        self.pending.drain(..).map(|entry| entry.get_user_data()).collect()
    }

    /// Submits everything, waits up to `timeout` for one completion (`None`: not at all), and
    /// appends all completions to `out`.
    pub(super) fn turn(
        &mut self,
        timeout: Option<Duration>,
        out: &mut Vec<Completion>,
        stats: &mut UringStats,
    ) -> io::Result<()> {
        while self.fill_submission_queue() {
            self.enter(None, stats)?;
            self.reap(out, stats);
        }
        // Do not sleep if completions are already waiting.
        let timeout = timeout.filter(|_| out.is_empty() && self.ring.completion().is_empty());
        self.enter(timeout, stats)?;
        self.reap(out, stats);
        for _ in 0..FETCH_ROUNDS_MAX {
            let queue = self.ring.submission();
            let more = queue.taskrun() || queue.cq_overflow() || !queue.is_empty();
            drop(queue);
            if !more {
                return Ok(());
            }
            self.enter(None, stats)?;
            self.reap(out, stats);
        }
        // The loop is bounded, because a peer that never stops sending could keep task work pending
        // for ever. The next turn fetches the remaining completions.
        Ok(())
    }

    /// Whether completions are ready, or the next `enter` would post some. This makes no system
    /// call.
    pub(super) fn has_completions(&mut self) -> bool {
        let held_back = self.ring.submission().taskrun();
        held_back || !self.ring.completion().is_empty()
    }

    /// Moves pending entries into the submission queue. Returns whether some did not fit.
    fn fill_submission_queue(&mut self) -> bool {
        let mut queue = self.ring.submission();
        while let Some(entry) = self.pending.front() {
            // SAFETY: `Ring::push` demands that the memory of each entry outlives its operation.
            if unsafe { queue.push(entry) }.is_err() {
                return true;
            }
            self.pending.pop_front();
        }
        false
    }

    /// Submits what is pending, without reaping completions.
    fn submit_pending(&mut self, stats: &mut UringStats) -> io::Result<()> {
        for _ in 0..SUBMIT_RETRIES_MAX {
            let more = self.fill_submission_queue();
            self.enter(None, stats)?;
            if !more {
                return Ok(());
            }
        }
        Err(io::Error::other("the kernel accepts no more submissions"))
    }

    /// One `io_uring_enter`: submits what is in the queue, runs deferred task work, and sleeps up
    /// to `timeout` for a completion.
    fn enter(&mut self, timeout: Option<Duration>, stats: &mut UringStats) -> io::Result<()> {
        for _ in 0..SUBMIT_RETRIES_MAX {
            stats.enters += 1;
            stats.waits += u64::from(timeout.is_some());
            match self.enter_once(timeout) {
                Ok(submitted) => {
                    stats.sqes += submitted as u64;
                    return Ok(());
                }
                Err(error) => match error.raw_os_error() {
                    // The wait has timed out, or a signal has ended it.
                    Some(libc::ETIME | libc::EINTR) => return Ok(()),
                    // The kernel lacks memory for requests: yield, then try again.
                    Some(libc::EAGAIN) => rustix::thread::sched_yield(),
                    // The completion queue has overflowed and must be reaped first. The rest of the
                    // submissions goes with the next enter.
                    Some(libc::EBUSY) => return Ok(()),
                    _ => return Err(error),
                },
            }
        }
        Err(io::Error::other("the kernel has no memory for submissions"))
    }

    fn enter_once(&mut self, timeout: Option<Duration>) -> io::Result<usize> {
        #[cfg(test)]
        if let Some(errno) = self.enter_faults.pop_front() {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let count = self.ring.submission().len() as u32;
        match timeout {
            Some(duration) => {
                let timespec = Timespec::from(duration);
                let args = SubmitArgs::new().timespec(&timespec);
                // SAFETY: EXT_ARG tells the kernel the type of `args`, which outlives the call.
                unsafe {
                    let flags = self.wait_flags.bits();
                    self.ring.submitter().enter(count, 1, flags, Some(&args))
                }
            }
            // SAFETY: no argument is passed, and without EXT_ARG none is read.
            None => unsafe {
                let flags = EnterFlags::GETEVENTS.bits();
                self.ring.submitter().enter::<libc::sigset_t>(count, 0, flags, None)
            },
        }
    }

    /// Completions that the kernel has dropped since the start for lack of memory.
    pub(super) fn completions_lost(&mut self) -> u64 {
        u64::from(self.ring.completion().overflow())
    }

    fn reap(&mut self, out: &mut Vec<Completion>, stats: &mut UringStats) {
        if self.ring.submission().cq_overflow() {
            stats.cq_overflows += 1;
        }
        let queue = self.ring.completion();
        let before = out.len();
        out.extend(queue.map(|entry| Completion {
            user_data: entry.user_data(),
            result: entry.result(),
            flags: entry.flags(),
        }));
        stats.completions += (out.len() - before) as u64;
    }
}

/// Limits the kernel's worker threads. There are often fewer cores than busy threads, so more
/// workers would only compete for CPU time.
pub(super) fn limit_workers(ring: &io_uring::Submitter<'_>, logs: usize) -> Result<(), UringError> {
    let mut workers = [WORKERS_MAX * logs as u32, WORKERS_MAX];
    ring.register_iowq_max_workers(&mut workers).map_err(UringError::setup("limiting its workers"))
}

/// The setup flags that only some supported kernels have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NewFlags {
    /// `NO_SQARRAY`, which exists from 6.6 on.
    pub no_sqarray: bool,
}

/// The flag combinations to try, in order, starting with the one for the newest kernels.
const ATTEMPTS: [NewFlags; 2] = [NewFlags { no_sqarray: true }, NewFlags { no_sqarray: false }];

fn setup(options: &UringOptions, flags: NewFlags) -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    builder
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_taskrun_flag()
        .setup_submit_all()
        .setup_cqsize(options.completion_entries)
        .dontfork();
    if flags.no_sqarray {
        builder.setup_no_sqarray();
    }
    builder.build(options.submission_entries)
}

/// Calls `make`, and retries for a while after ENOMEM. The kernel frees a dead process's ring with
/// a delay, so a node that restarts immediately may find that memory still in use.
pub(super) fn wait_for_memory<T>(
    mut make: impl FnMut() -> Result<T, UringError>,
    mut pause: impl FnMut(Duration),
) -> Result<T, UringError> {
    for _ in 0..MEMORY_RETRIES_MAX {
        match make() {
            Err(error) if error.is_lack_of_memory() => pause(MEMORY_RETRY_PAUSE),
            result => return result,
        }
    }
    make()
}

/// Sets up a ring, and retries with fewer flags if the kernel rejects an unknown one with EINVAL.
pub(super) fn build<T>(mut setup: impl FnMut(NewFlags) -> io::Result<T>) -> Result<T, UringError> {
    for flags in ATTEMPTS {
        match setup(flags) {
            Ok(ring) => return Ok(ring),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            Err(error) => {
                let advice = explain_ring_error(&error);
                return Err(UringError::Denied { advice, source: error });
            }
        }
    }
    Err(UringError::FlagsRefused)
}
