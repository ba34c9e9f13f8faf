//! Injects faults into the system calls of the disk threads, and checks that short writes are
//! reported as they are, that operations are retried after EINTR and EAGAIN within a bound, and
//! that a failed flush is never retried.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Mutex;

use loggos_base::BlockPool;
use loggos_io::{Disk, FileId, FileOptions, LogSync, Storage, Sync, Token, WritePart};
use rustix::io::Errno;
use tempfile::TempDir;

use super::{posix_in, wait_for};
use crate::posix::jobs::ATTEMPTS_MAX;
use crate::posix::{Posix, PosixOptions};
use crate::uring::tests::support::{disk_dir, filled};

/// The faults to inject, one per system call. There are none by default.
#[derive(Debug, Default)]
pub(in crate::posix) struct Faults {
    /// For each upcoming write, the number of parts to keep or the error to return.
    writes: Mutex<VecDeque<Result<usize, Errno>>>,
    flushes: Mutex<VecDeque<Errno>>,
}

impl Faults {
    pub(crate) fn next_write<'a, 'b>(
        &self,
        parts: &'a [IoSlice<'b>],
    ) -> Result<&'a [IoSlice<'b>], Errno> {
        match self.writes.lock().unwrap().pop_front() {
            None => Ok(parts),
            Some(fault) => fault.map(|most| &parts[..most]),
        }
    }

    pub(crate) fn next_flush(&self) -> Result<(), Errno> {
        self.flushes.lock().unwrap().pop_front().map_or(Ok(()), Err)
    }
}

struct OneFile {
    posix: Posix,
    file: FileId,
    // Declared last, so that the folder is removed after its files are closed.
    _dir: TempDir,
}

impl OneFile {
    fn new(log_sync: LogSync) -> OneFile {
        let dir = disk_dir();
        let mut posix = posix_in(&dir, PosixOptions { log_sync, ..PosixOptions::default() });
        let file = posix.open("written", FileOptions::CreateNew).unwrap();
        OneFile { posix, file, _dir: dir }
    }

    fn fail_writes(&self, faults: impl IntoIterator<Item = Result<usize, Errno>>) {
        self.posix.faults.writes.lock().unwrap().extend(faults);
    }

    fn fail_flush(&self, errno: Errno) {
        self.posix.faults.flushes.lock().unwrap().push_back(errno);
    }

    /// Durably writes `count` blocks, one per part, and returns the result.
    fn write_blocks(&mut self, count: usize) -> Result<u32, loggos_io::DiskError> {
        let block = Rc::new(filled(&BlockPool::new(0), 4096, 0x42));
        let parts = (0..count).map(|_| WritePart::Buffer(Rc::clone(&block), 4096)).collect();
        self.posix.write(Token(1), self.file, 0, parts, Sync::Durable);
        wait_for(&mut self.posix, Token(1)).result
    }

    /// Whether every injected fault has been consumed.
    fn met_all(&self) -> bool {
        let faults = &self.posix.faults;
        faults.writes.lock().unwrap().is_empty() && faults.flushes.lock().unwrap().is_empty()
    }
}

const BOTH: [LogSync; 2] = [LogSync::Dsync, LogSync::WriteThenFsync];

#[test]
fn short_write_is_reported_as_short() {
    for log_sync in BOTH {
        let mut it = OneFile::new(log_sync);
        it.fail_writes([Ok(2)]);
        // This fault must stay unused, because a short write is not flushed.
        it.fail_flush(Errno::IO);
        assert_eq!(it.write_blocks(5).unwrap(), 2 * 4096, "{log_sync:?}: as much as was written");
        assert!(!it.met_all(), "{log_sync:?}");
        it.posix.faults.flushes.lock().unwrap().clear();
        assert_eq!(it.write_blocks(5).unwrap(), 5 * 4096);
        assert_eq!(it.posix.len(it.file).unwrap(), 5 * 4096);
    }
}

#[test]
fn repeats_writes_after_eintr_and_eagain() {
    for (errno, log_sync) in
        [(Errno::INTR, BOTH[0]), (Errno::AGAIN, BOTH[0]), (Errno::INTR, BOTH[1])]
    {
        let mut it = OneFile::new(log_sync);
        it.fail_writes([Err(errno); 7]);
        assert_eq!(it.write_blocks(3).unwrap(), 3 * 4096);
        assert!(it.met_all());
    }
}

#[test]
fn repetition_is_bounded() {
    let mut it = OneFile::new(LogSync::Dsync);
    it.fail_writes(vec![Err(Errno::AGAIN); ATTEMPTS_MAX + 1]);
    let error = it.write_blocks(1).unwrap_err();
    assert_eq!(error.source.raw_os_error(), Some(libc::EAGAIN));
    assert!(it.met_all());
}

#[test]
fn reports_other_write_errors_with_file_and_offset() {
    for log_sync in BOTH {
        let mut it = OneFile::new(log_sync);
        it.fail_writes([Err(Errno::IO)]);
        let error = it.write_blocks(2).unwrap_err();
        assert_eq!(error.source.raw_os_error(), Some(libc::EIO));
        assert!(error.to_string().contains("write 8192 bytes at 0 of written"), "{error}");
        it.posix.rename("written", "renamed").unwrap();
        it.fail_writes([Err(Errno::NOSPC)]);
        let error = it.write_blocks(2).unwrap_err();
        assert!(error.is_full() && error.to_string().contains("of renamed"), "{error}");
        assert!(it.met_all());
    }
}

#[test]
fn never_repeats_a_failed_flush() {
    for errno in [Errno::IO, Errno::INTR, Errno::AGAIN] {
        let mut it = OneFile::new(LogSync::WriteThenFsync);
        it.fail_flush(errno);
        let error = it.write_blocks(1).unwrap_err();
        assert_eq!(error.source.raw_os_error(), Some(errno.raw_os_error()), "it is not durable");
        it.fail_flush(errno);
        it.posix.flush(Token(2), it.file);
        assert!(wait_for(&mut it.posix, Token(2)).result.is_err());
        assert!(it.met_all());
    }
}

#[test]
fn kernel_without_dsync_gets_a_flush() {
    for errno in [Errno::OPNOTSUPP, Errno::NOSYS] {
        let mut it = OneFile::new(LogSync::Dsync);
        it.fail_writes([Err(errno)]);
        // The fallback write must be followed by a flush, whose error must be reported.
        it.fail_flush(Errno::IO);
        assert_eq!(it.write_blocks(2).unwrap_err().source.raw_os_error(), Some(libc::EIO));
        assert!(it.met_all());
    }
}
