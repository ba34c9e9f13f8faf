//! Executes one file operation on a disk thread, using blocking system calls.
//!
//! Used by [`super::disk_threads`]. Guarantees: a durable write succeeds only after its bytes are
//! flushed. A short write is reported as short, and is neither continued nor flushed. EINTR and
//! EAGAIN are retried a bounded number of times. A failed flush is never retried, because the
//! kernel could then report success for data that it has dropped.

use std::io::IoSlice;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};

use loggos_io::{FileOptions, LogSync, Sync};
use rustix::fs::{AtFlags, FallocateFlags};
use rustix::io::{Errno, ReadWriteFlags};

use crate::shared::storage::{file_mode, open_flags};

/// The maximum number of retries after EINTR or EAGAIN before the error is reported.
pub(super) const ATTEMPTS_MAX: usize = 100;

/// Memory of an operation in flight. The operation's entry in [`super::disk::Operations`] owns it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    address: *mut u8,
    length: usize,
}

// SAFETY: the owner does not move, access or free the memory until the disk thread has reported
// completion. If the thread never reports it, the memory is leaked.
unsafe impl Send for Span {}

impl Span {
    /// A span over `bytes`, as the source of a write.
    pub(crate) fn of(bytes: &[u8]) -> Span {
        Span { address: bytes.as_ptr().cast_mut(), length: bytes.len() }
    }

    /// A span of `length` bytes at `address`, as the destination of a read.
    pub(crate) fn to_fill(address: *mut u8, length: usize) -> Span {
        Span { address, length }
    }
}

/// A file operation with its arguments. Its descriptors stay open until it is reported complete.
#[derive(Debug)]
pub(super) enum Job {
    Read {
        file: RawFd,
        offset: u64,
        memory: Span,
    },
    Write {
        file: RawFd,
        offset: u64,
        parts: Vec<Span>,
        sync: Sync,
    },
    Allocate {
        file: RawFd,
        length: u64,
        flags: FallocateFlags,
    },
    /// Flushes a file or a folder.
    Flush {
        file: RawFd,
    },
    Open {
        folder: RawFd,
        name: String,
        options: FileOptions,
    },
    Rename {
        folder: RawFd,
        from: String,
        to: String,
    },
    Remove {
        folder: RawFd,
        name: String,
    },
}

/// The result of a successful operation.
#[derive(Debug)]
pub(super) enum Done {
    /// The bytes transferred, or 0.
    Count(u32),
    Opened(OwnedFd),
}

pub(super) type JobResult = Result<Done, Errno>;

/// How a disk thread makes writes durable.
#[derive(Clone, Debug)]
pub(super) struct Context {
    /// Switches to write-then-fsync if the kernel turns out not to support RWF_DSYNC.
    pub log_sync: LogSync,
    #[cfg(test)]
    pub faults: std::sync::Arc<super::tests::Faults>,
}

impl Context {
    /// Returns `parts` unchanged, unless a test injects a short write or an error.
    fn next_write<'a, 'b>(&self, parts: &'a [IoSlice<'b>]) -> Result<&'a [IoSlice<'b>], Errno> {
        #[cfg(test)]
        return self.faults.next_write(parts);
        #[cfg(not(test))]
        Ok(parts)
    }

    /// Returns `Ok`, unless a test injects an error for the next flush.
    fn next_flush(&self) -> Result<(), Errno> {
        #[cfg(test)]
        return self.faults.next_flush();
        #[cfg(not(test))]
        Ok(())
    }
}

impl Job {
    /// Whether this is a durable write, which gets priority because a client may be waiting for it.
    pub(crate) fn is_durable_write(&self) -> bool {
        matches!(self, Job::Write { sync: Sync::Durable, .. })
    }

    /// Runs the operation, and blocks until it completes.
    pub(crate) fn run(&self, context: &mut Context) -> JobResult {
        let count = match self {
            Job::Read { file, offset, memory } => read(*file, *offset, *memory)?,
            Job::Write { file, offset, parts, sync } => {
                write(*file, *offset, parts, *sync, context)?
            }
            Job::Allocate { file, length, flags } => {
                let file = borrow(*file);
                repeat(|| rustix::fs::fallocate(file, *flags, 0, *length))?;
                0
            }
            Job::Flush { file } => {
                context.next_flush()?;
                rustix::fs::fsync(borrow(*file))?;
                0
            }
            Job::Open { folder, name, options } => {
                let (folder, flags) = (borrow(*folder), open_flags(*options));
                let open = || rustix::fs::openat(folder, name.as_str(), flags, file_mode());
                return repeat(open).map(Done::Opened);
            }
            Job::Rename { folder, from, to } => {
                let folder = borrow(*folder);
                repeat(|| rustix::fs::renameat(folder, from.as_str(), folder, to.as_str()))?;
                0
            }
            Job::Remove { folder, name } => {
                let folder = borrow(*folder);
                repeat(|| rustix::fs::unlinkat(folder, name.as_str(), AtFlags::empty()))?;
                0
            }
        };
        Ok(Done::Count(count as u32))
    }
}

fn borrow<'a>(file: RawFd) -> BorrowedFd<'a> {
    // SAFETY: the requester keeps the descriptor open until the operation is reported complete, and
    // the borrow does not outlive `Job::run`.
    unsafe { BorrowedFd::borrow_raw(file) }
}

/// Retries `call` after EINTR or EAGAIN, up to `ATTEMPTS_MAX` times.
fn repeat<T>(mut call: impl FnMut() -> Result<T, Errno>) -> Result<T, Errno> {
    for _ in 0..ATTEMPTS_MAX {
        match call() {
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => rustix::thread::sched_yield(),
            result => return result,
        }
    }
    call()
}

fn read(file: RawFd, offset: u64, memory: Span) -> Result<usize, Errno> {
    // SAFETY: the span is valid and used by this operation alone until its end is reported (see
    // `Span`), and block memory is always initialised.
    let memory = unsafe { std::slice::from_raw_parts_mut(memory.address, memory.length) };
    repeat(|| rustix::io::pread(borrow(file), &mut *memory, offset))
}

fn write(
    file: RawFd,
    offset: u64,
    parts: &[Span],
    sync: Sync,
    context: &mut Context,
) -> Result<usize, Errno> {
    // SAFETY: the spans are valid until the end of the operation is reported (see `Span`), and
    // nobody writes to memory that is being written to a disk.
    let bytes = |part: &Span| unsafe { std::slice::from_raw_parts(part.address, part.length) };
    let slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(bytes(part))).collect();
    let total: usize = parts.iter().map(|part| part.length).sum();
    if sync == Sync::Durable && context.log_sync == LogSync::Dsync {
        let write = || {
            let slices = context.next_write(&slices)?;
            rustix::io::pwritev2(borrow(file), slices, offset, ReadWriteFlags::DSYNC)
        };
        match repeat(write) {
            // Some sandboxes, such as gVisor, do not support RWF_DSYNC. Nothing was written, so
            // fall back to a write and a flush.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => context.log_sync = LogSync::WriteThenFsync,
            result => return result,
        }
    }
    let written =
        repeat(|| rustix::io::pwritev(borrow(file), context.next_write(&slices)?, offset))?;
    // Skip the flush after a short write, which must never count as durable.
    if sync == Sync::Durable && written == total {
        context.next_flush()?;
        rustix::fs::fdatasync(borrow(file))?;
    }
    Ok(written)
}
