//! The disk side of [`Uring`]. Asynchronous file operations go through the ring, and the blocking
//! [`Storage`] calls are delegated to `DirectStorage`.
//!
//! Called through the [`Disk`] trait and by the completions of [`Uring`]. Guarantees: operations
//! that end with EINTR or EAGAIN are retried here; every operation ends in exactly one
//! [`DiskEvent`]; the event of a durable write comes after the flush of the device.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};
use loggos_base::BlockBuf;
use loggos_io::{
    Disk, DiskError, DiskEvent, Event, FileId, FileOptions, Sync, Token, WritePart, check_name,
    check_rename,
};
use tracing::warn;

use super::ops::{Op, OpId, Write};
use super::{ATTEMPTS_MAX, IOVECS_KEPT_MAX, LogSync, RecvChunk, Uring};
use crate::shared::storage;
use crate::shared::storage::{assert_aligned, check_folder, explain_open};

/// Fewer cancellations than this come from a brief shortage, and are not worth a warning.
const UNSTARTED_QUIET: u64 = 1024;

impl Uring {
    /// Submits a file operation. If it cannot be started, the next turn reports that.
    fn start_disk(&mut self, token: Token, file: Option<FileId>, op: Op) {
        let begun = match file {
            Some(file) => self.storage.begin(file).map(drop),
            None => self.storage.root().map(drop),
        };
        let id = self.ops.insert(op);
        match begun {
            Ok(()) => self.submit_disk(id),
            Err(error) => {
                let op = self.ops.remove(id);
                let what = self.describe(&op);
                let buffer = if let Op::Read { buffer, .. } = op { Some(buffer) } else { None };
                let result = Err(DiskError { what, source: error });
                self.deferred.push(Event::Disk(DiskEvent { token, result, buffer }));
            }
        }
    }

    /// Submits the operation, for the first time or again.
    fn submit_disk(&mut self, id: OpId) {
        let entry = self.disk_entry(id);
        self.submit(id, entry);
    }

    fn disk_entry(&mut self, id: OpId) -> squeue::Entry {
        let log_sync = self.options.log_sync;
        let storage = &self.storage;
        let fd = |file: FileId| Fd(storage.fd_inflight(file));
        match self.ops.get(id) {
            Op::Read { file, offset, length, buffer, .. } => {
                opcode::Read::new(fd(*file), buffer.as_mut_ptr(), *length).offset(*offset).build()
            }
            Op::Write(write) => {
                let dsync = write.sync == Sync::Durable && log_sync == LogSync::Dsync;
                let flags = if dsync { libc::RWF_DSYNC } else { 0 };
                let (iovecs, count) = (write.iovecs.as_ptr(), write.iovecs.len() as u32);
                #[cfg(test)]
                let count = self.faults.shorten(count as usize) as u32;
                opcode::Writev::new(fd(write.file), iovecs, count)
                    .offset(write.offset)
                    .rw_flags(flags)
                    .build()
            }
            Op::WriteFlush(write) => {
                opcode::Fsync::new(fd(write.file)).flags(FsyncFlags::DATASYNC).build()
            }
            Op::Allocate { file, length, keeps_size, .. } => {
                let mode = if *keeps_size { libc::FALLOC_FL_KEEP_SIZE } else { 0 };
                opcode::Fallocate::new(fd(*file), *length).mode(mode).build()
            }
            Op::Flush { file, .. } => opcode::Fsync::new(fd(*file)).build(),
            Op::Open { path, options, .. } => {
                let root = storage.root().expect("the operation was begun");
                opcode::OpenAt::new(Fd(root.as_raw_fd()), path.as_ptr())
                    .flags(storage::open_flags(*options).bits() as i32)
                    .mode(storage::file_mode().bits())
                    .build()
            }
            Op::Rename { from, to, .. } => {
                let root = Fd(storage.root().expect("the operation was begun").as_raw_fd());
                opcode::RenameAt::new(root, from.as_ptr(), root, to.as_ptr()).build()
            }
            Op::Remove { name, .. } => {
                let root = Fd(storage.root().expect("the operation was begun").as_raw_fd());
                opcode::UnlinkAt::new(root, name.as_ptr()).build()
            }
            Op::SyncFolder { folder, .. } => opcode::Fsync::new(Fd(folder.as_raw_fd())).build(),
            _ => unreachable!("the operation is one of the disk"),
        }
    }

    /// Handles the completion of a file operation: retries it, starts its flush, or reports it.
    pub(super) fn complete_disk(
        &mut self,
        id: OpId,
        result: i32,
        events: &mut Vec<Event<RecvChunk>>,
    ) {
        let again = matches!(-result, libc::EINTR | libc::EAGAIN);
        let is_flush = matches!(
            self.ops.get(id),
            Op::Flush { .. } | Op::WriteFlush(_) | Op::SyncFolder { .. }
        );
        // The kernel cancels an operation for which it cannot start a worker, for example at a
        // limit on processes. That one has not begun, and is repeated until the limit lifts.
        let is_unstarted = -result == libc::ECANCELED;
        self.unstarted += u64::from(is_unstarted);
        if is_unstarted && self.unstarted >= UNSTARTED_QUIET && self.unstarted.is_power_of_two() {
            warn!(
                "the kernel cannot start a worker thread for disk I/O: raise the limit on \
                 processes (`ulimit -u`, TasksMax or pids.max)"
            );
        }
        // Never retry a failed flush: the kernel could then report success for data that it has
        // dropped.
        if is_unstarted || (again && !is_flush && self.ops.attempt(id) <= ATTEMPTS_MAX) {
            self.stats.retries += 1;
            return self.submit_disk(id);
        }
        if self.flush_follows(id, result) {
            return self.submit_disk(id);
        }
        let op = self.ops.remove(id);
        let event = self.disk_event(op, result);
        events.push(Event::Disk(event));
    }

    /// If a durable write has completed in full and needs a separate flush, replaces the operation
    /// with that flush and returns true.
    fn flush_follows(&mut self, id: OpId, result: i32) -> bool {
        if self.options.log_sync != LogSync::WriteThenFsync {
            return false;
        }
        let op = self.ops.get(id);
        let whole = match op {
            Op::Write(write) => write.sync == Sync::Durable && result == write.length as i32,
            _ => false,
        };
        if !whole {
            // A short write is reported without a flush, and must never count as durable.
            return false;
        }
        let placeholder = Op::Receive { conn: loggos_io::ConnId(u64::MAX) };
        let Op::Write(write) = std::mem::replace(op, placeholder) else {
            unreachable!("checked above")
        };
        *op = Op::WriteFlush(write);
        true
    }

    fn disk_event(&mut self, op: Op, result: i32) -> DiskEvent {
        let mut outcome = if result < 0 {
            let what = self.describe(&op);
            Err(DiskError { what, source: io::Error::from_raw_os_error(-result) })
        } else {
            Ok(result as u32)
        };
        let mut buffer_back = None;
        let token = match op {
            Op::Read { token, file, buffer, .. } => {
                self.storage.end(file);
                buffer_back = Some(buffer);
                token
            }
            Op::Write(write) => self.end_write(write),
            Op::WriteFlush(write) => {
                outcome = outcome.map(|_| write.length);
                self.end_write(write)
            }
            Op::Allocate { token, file, .. } | Op::Flush { token, file } => {
                self.storage.end(file);
                token
            }
            Op::Open { token, name, .. } => {
                outcome = self.end_open(&name, outcome);
                token
            }
            Op::Rename { token, from, to } => {
                if let (Ok(_), Ok(from), Ok(to)) = (&outcome, from.to_str(), to.to_str()) {
                    self.storage.renamed(from, to);
                }
                token
            }
            Op::Remove { token, .. } | Op::SyncFolder { token, .. } => token,
            _ => unreachable!("the operation is one of the disk"),
        };
        DiskEvent { token, result: outcome, buffer: buffer_back }
    }

    fn end_write(&mut self, mut write: Write) -> Token {
        self.storage.end(write.file);
        self.writes_inflight -= 1;
        write.iovecs.clear();
        if self.iovecs_kept.len() < IOVECS_KEPT_MAX {
            self.iovecs_kept.push(write.iovecs);
        }
        write.token
    }

    fn end_open(&mut self, name: &str, result: Result<u32, DiskError>) -> Result<u32, DiskError> {
        match result {
            Ok(raw) => {
                // SAFETY: the kernel has just opened this descriptor for us; nobody else has it.
                let fd = unsafe { OwnedFd::from_raw_fd(raw as i32) };
                Ok(self.storage.adopt(fd, name).0)
            }
            Err(error) => {
                let source = explain_open(error.source);
                Err(DiskError { what: format!("open {name}"), source })
            }
        }
    }

    fn describe(&self, op: &Op) -> String {
        let name = |file: &FileId| self.storage.name(*file);
        match op {
            Op::Read { file, offset, length, .. } => {
                format!("read {length} bytes at {offset} of {}", name(file))
            }
            Op::Write(write) => {
                format!("write {} bytes at {} of {}", write.length, write.offset, name(&write.file))
            }
            Op::WriteFlush(write) => format!("flush {} after a write", name(&write.file)),
            Op::Allocate { file, length, .. } => {
                format!("reserve {length} bytes in {}", name(file))
            }
            Op::Flush { file, .. } => format!("flush {}", name(file)),
            Op::Open { name, .. } => format!("open {name}"),
            Op::Rename { from, to, .. } => format!("rename {from:?} to {to:?}"),
            Op::Remove { name, .. } => format!("remove {name:?}"),
            Op::SyncFolder { name, .. } => format!("flush folder {name:?}"),
            _ => "not an operation of the disk".to_owned(),
        }
    }

    fn fail_disk(&mut self, token: Token, what: String, source: io::Error) {
        let result = Err(DiskError { what, source });
        self.deferred.push(Event::Disk(DiskEvent { token, result, buffer: None }));
    }
}

fn c_name(name: &str) -> io::Result<CString> {
    let name = check_name(name)?;
    CString::new(name).map_err(|_| io::ErrorKind::InvalidInput.into())
}

impl Disk for Uring {
    fn read(&mut self, token: Token, file: FileId, offset: u64, buffer: BlockBuf, length: usize) {
        assert_aligned(offset, buffer.as_ptr(), length);
        assert!(length <= buffer.capacity(), "the read fits its buffer");
        let length = length as u32;
        self.start_disk(token, Some(file), Op::Read { token, file, offset, length, buffer });
    }

    fn write(
        &mut self,
        token: Token,
        file: FileId,
        offset: u64,
        parts: Vec<WritePart>,
        sync: Sync,
    ) {
        assert!(parts.len() <= Self::WRITE_PARTS_MAX, "{} parts in one write", parts.len());
        let mut iovecs = self.iovecs_kept.pop().unwrap_or_default();
        let mut total = 0;
        for part in &parts {
            let bytes = part.bytes();
            assert_aligned(offset, bytes.as_ptr(), bytes.len());
            total += bytes.len();
            let iov_base = bytes.as_ptr().cast_mut().cast();
            iovecs.push(libc::iovec { iov_base, iov_len: bytes.len() });
        }
        assert!(total > 0, "a write has bytes");
        let length = i32::try_from(total).expect("a write is far below 2 GiB") as u32;
        self.writes_inflight += 1;
        let write = Write { token, file, offset, length, sync, parts, iovecs };
        let before = self.deferred.len();
        self.start_disk(token, Some(file), Op::Write(write));
        if self.deferred.len() > before {
            self.writes_inflight -= 1; // refused: the file is not open
        }
    }

    fn allocate(&mut self, token: Token, file: FileId, length: u64) {
        self.start_disk(token, Some(file), Op::Allocate { token, file, length, keeps_size: false });
    }

    fn allocate_ahead(&mut self, token: Token, file: FileId, length: u64) {
        self.start_disk(token, Some(file), Op::Allocate { token, file, length, keeps_size: true });
    }

    fn flush(&mut self, token: Token, file: FileId) {
        self.start_disk(token, Some(file), Op::Flush { token, file });
    }

    fn open_async(&mut self, token: Token, name: &str, options: FileOptions) {
        match c_name(name).and_then(|path| self.storage.check_file_limit().map(|()| path)) {
            Ok(path) => {
                let name = name.to_owned();
                self.start_disk(token, None, Op::Open { token, name, path, options });
            }
            Err(error) => self.fail_disk(token, format!("open {name}"), error),
        }
    }

    fn rename_async(&mut self, token: Token, from: &str, to: &str) {
        let names = check_rename(from, to).and_then(|()| Ok((c_name(from)?, c_name(to)?)));
        match names {
            Ok((from, to)) => self.start_disk(token, None, Op::Rename { token, from, to }),
            Err(error) => self.fail_disk(token, format!("rename {from} to {to}"), error),
        }
    }

    fn remove_async(&mut self, token: Token, name: &str) {
        match c_name(name) {
            Ok(name) => self.start_disk(token, None, Op::Remove { token, name }),
            Err(error) => self.fail_disk(token, format!("remove {name}"), error),
        }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.storage.free_bytes()
    }

    /// Opens the folder at once (its inode is cached); only the flush goes through the ring.
    fn sync_folder_async(&mut self, token: Token, folder: &str) {
        match check_folder(folder).and_then(|_| self.storage.open_folder(folder)) {
            Ok(fd) => {
                let name = folder.to_owned();
                self.start_disk(token, None, Op::SyncFolder { token, name, folder: fd });
            }
            Err(error) => self.fail_disk(token, format!("flush folder {folder:?}"), error),
        }
    }
}

loggos_io::delegate_storage!(Uring, storage);
