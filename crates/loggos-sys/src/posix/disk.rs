//! The disk side of [`Posix`]. Asynchronous file operations run on the disk threads, and the
//! blocking [`Storage`] calls are delegated to `DirectStorage`.
//!
//! Called through the [`Disk`] trait and by the turn of [`Posix`]. Guarantees: the memory of an
//! operation stays in [`Operations`] from its request until a thread has reported its completion;
//! every operation ends in exactly one [`DiskEvent`].

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use loggos_base::BlockBuf;
use loggos_io::{
    Disk, DiskError, DiskEvent, Event, FileId, FileOptions, Sync, Token, WritePart, check_name,
    check_rename,
};
use rustix::fs::FallocateFlags;

use super::disk_threads::JobId;
use super::jobs::{Done, Job, JobResult, Span};
use super::{Chunk, Posix};
use crate::shared::storage::{assert_aligned, check_folder, explain_open};

/// A file operation in flight. It owns the memory and descriptors that its disk thread uses.
pub(super) enum Operation {
    Read {
        file: FileId,
        offset: u64,
        length: usize,
        buffer: BlockBuf,
    },
    Write {
        file: FileId,
        offset: u64,
        length: usize,
        #[allow(dead_code, reason = "a disk thread reads the bytes")]
        parts: Vec<WritePart>,
    },
    Allocate {
        file: FileId,
        length: u64,
    },
    Flush {
        file: FileId,
    },
    Open {
        name: String,
    },
    Rename {
        from: String,
        to: String,
    },
    Remove {
        name: String,
    },
    SyncFolder {
        name: String,
        #[allow(dead_code, reason = "a disk thread flushes it")]
        folder: OwnedFd,
    },
}

impl Operation {
    /// The open file that the operation uses, if any.
    fn file(&self) -> Option<FileId> {
        match self {
            Operation::Read { file, .. }
            | Operation::Write { file, .. }
            | Operation::Allocate { file, .. }
            | Operation::Flush { file } => Some(*file),
            Operation::Open { .. }
            | Operation::Rename { .. }
            | Operation::Remove { .. }
            | Operation::SyncFolder { .. } => None,
        }
    }

    /// The kind of the operation, for messages.
    fn kind(&self) -> &'static str {
        match self {
            Operation::Read { .. } => "read",
            Operation::Write { .. } => "write",
            Operation::Allocate { .. } => "allocation",
            Operation::Flush { .. } => "flush",
            Operation::Open { .. } => "opening of a file",
            Operation::Rename { .. } => "renaming of a file",
            Operation::Remove { .. } => "removal of a file",
            Operation::SyncFolder { .. } => "flush of a folder",
        }
    }
}

/// The operations in flight: they own all memory that the disk threads may access.
#[derive(Default)]
pub(super) struct Operations {
    by_id: BTreeMap<JobId, (Token, Operation)>,
    /// The most recently assigned id. Ids are never reused.
    last_id: JobId,
    writes: usize,
}

impl Operations {
    fn insert(&mut self, token: Token, operation: Operation) -> JobId {
        self.last_id += 1;
        self.writes += usize::from(matches!(operation, Operation::Write { .. }));
        self.by_id.insert(self.last_id, (token, operation));
        self.last_id
    }

    fn remove(&mut self, id: JobId) -> (Token, Operation) {
        let removed = self.by_id.remove(&id).expect("an operation ends once");
        self.writes -= usize::from(matches!(removed.1, Operation::Write { .. }));
        removed
    }

    /// The number of writes in flight.
    pub(crate) fn writes(&self) -> usize {
        self.writes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The operations in flight by kind: "2 x write, 1 x flush".
    pub(crate) fn describe(&self) -> String {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        self.by_id.values().for_each(|(_, op)| *counts.entry(op.kind()).or_default() += 1);
        let kinds = counts.into_iter().map(|(kind, count)| format!("{count} x {kind}"));
        kinds.collect::<Vec<_>>().join(", ")
    }
}

impl Posix {
    /// Requests an operation on an open file.
    fn start_on_file(&mut self, token: Token, operation: Operation, job: impl FnOnce(i32) -> Job) {
        let file = operation.file().expect("it works on a file");
        match self.storage.begin(file) {
            Ok(fd) => self.request(token, operation, job(fd)),
            Err(source) => {
                let what = self.describe(&operation);
                let buffer = match operation {
                    Operation::Read { buffer, .. } => Some(buffer),
                    _ => None,
                };
                let result = Err(DiskError { what, source });
                self.deferred.push(Event::Disk(DiskEvent { token, result, buffer }));
            }
        }
    }

    fn request(&mut self, token: Token, operation: Operation, job: Job) {
        let disk = self.disk.as_mut().expect("there is a data directory, so there are threads");
        let id = self.operations.insert(token, operation);
        disk.request(id, job);
    }

    fn fail(&mut self, token: Token, what: String, source: io::Error) {
        let result = Err(DiskError { what, source });
        self.deferred.push(Event::Disk(DiskEvent { token, result, buffer: None }));
    }

    /// Adds an event for each completed operation.
    pub(super) fn take_finished(&mut self, events: &mut Vec<Event<Chunk>>) {
        let Some(disk) = &mut self.disk else { return };
        let mut finished = std::mem::take(&mut self.finished);
        disk.take_finished(&mut finished);
        for (id, result) in finished.drain(..) {
            let event = self.end_operation(id, result);
            events.push(Event::Disk(event));
        }
        self.finished = finished;
    }

    fn end_operation(&mut self, id: JobId, result: JobResult) -> DiskEvent {
        let (token, operation) = self.operations.remove(id);
        let result = result.map_err(|errno| {
            let source = match operation {
                Operation::Open { .. } => explain_open(errno.into()),
                _ => errno.into(),
            };
            DiskError { what: self.describe(&operation), source }
        });
        if let Some(file) = operation.file() {
            self.storage.end(file);
        }
        let result = result.map(|done| match (done, &operation) {
            (Done::Opened(fd), Operation::Open { name }) => self.storage.adopt(fd, name).0,
            (Done::Opened(_), _) => unreachable!("only an opening opens"),
            (Done::Count(count), Operation::Rename { from, to }) => {
                self.storage.renamed(from, to);
                count
            }
            (Done::Count(count), _) => count,
        });
        let buffer = match operation {
            Operation::Read { buffer, .. } => Some(buffer),
            _ => None,
        };
        DiskEvent { token, result, buffer }
    }

    /// Drops an operation that no thread has begun.
    pub(super) fn forget(&mut self, id: JobId) {
        let (_, operation) = self.operations.remove(id);
        operation.file().into_iter().for_each(|file| self.storage.end(file));
    }

    fn describe(&self, operation: &Operation) -> String {
        let name = |file: &FileId| self.storage.name(*file);
        match operation {
            Operation::Read { file, offset, length, .. } => {
                format!("read {length} bytes at {offset} of {}", name(file))
            }
            Operation::Write { file, offset, length, .. } => {
                format!("write {length} bytes at {offset} of {}", name(file))
            }
            Operation::Allocate { file, length } => {
                format!("reserve {length} bytes in {}", name(file))
            }
            Operation::Flush { file } => format!("flush {}", name(file)),
            Operation::Open { name } => format!("open {name}"),
            Operation::Rename { from, to } => format!("rename {from} to {to}"),
            Operation::Remove { name } => format!("remove {name}"),
            Operation::SyncFolder { name, .. } => format!("flush folder {name:?}"),
        }
    }
}

impl Disk for Posix {
    fn read(
        &mut self,
        token: Token,
        file: FileId,
        offset: u64,
        mut buffer: BlockBuf,
        length: usize,
    ) {
        assert_aligned(offset, buffer.as_ptr(), length);
        assert!(length > 0 && length <= buffer.capacity(), "the read fits its buffer");
        let memory = Span::to_fill(buffer.as_mut_ptr(), length);
        let operation = Operation::Read { file, offset, length, buffer };
        self.start_on_file(token, operation, |file| Job::Read { file, offset, memory });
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
        let mut spans = Vec::with_capacity(parts.len());
        for part in &parts {
            let bytes = part.bytes();
            assert_aligned(offset, bytes.as_ptr(), bytes.len());
            spans.push(Span::of(bytes));
        }
        let length = parts.iter().map(|part| part.bytes().len()).sum();
        assert!(length > 0, "a write has bytes");
        assert!(i32::try_from(length).is_ok(), "a write is far below 2 GiB");
        let operation = Operation::Write { file, offset, length, parts };
        self.start_on_file(token, operation, |file| Job::Write {
            file,
            offset,
            parts: spans,
            sync,
        });
    }

    fn allocate(&mut self, token: Token, file: FileId, length: u64) {
        let (operation, flags) = (Operation::Allocate { file, length }, FallocateFlags::empty());
        self.start_on_file(token, operation, |file| Job::Allocate { file, length, flags });
    }

    fn allocate_ahead(&mut self, token: Token, file: FileId, length: u64) {
        let (operation, flags) = (Operation::Allocate { file, length }, FallocateFlags::KEEP_SIZE);
        self.start_on_file(token, operation, |file| Job::Allocate { file, length, flags });
    }

    fn flush(&mut self, token: Token, file: FileId) {
        self.start_on_file(token, Operation::Flush { file }, |file| Job::Flush { file });
    }

    fn open_async(&mut self, token: Token, name: &str, options: FileOptions) {
        let root = self.storage.root().map(|root| root.as_raw_fd());
        let checked = root.and_then(|root| {
            check_name(name)?;
            self.storage.check_file_limit().map(|()| root)
        });
        match checked {
            Ok(folder) => {
                let name = name.to_owned();
                let job = Job::Open { folder, name: name.clone(), options };
                self.request(token, Operation::Open { name }, job);
            }
            Err(error) => self.fail(token, format!("open {name}"), error),
        }
    }

    fn rename_async(&mut self, token: Token, from: &str, to: &str) {
        let root = self.storage.root().map(|root| root.as_raw_fd());
        match root.and_then(|root| check_rename(from, to).map(|()| root)) {
            Ok(folder) => {
                let (from, to) = (from.to_owned(), to.to_owned());
                let job = Job::Rename { folder, from: from.clone(), to: to.clone() };
                self.request(token, Operation::Rename { from, to }, job);
            }
            Err(error) => self.fail(token, format!("rename {from} to {to}"), error),
        }
    }

    fn remove_async(&mut self, token: Token, name: &str) {
        let root = self.storage.root().map(|root| root.as_raw_fd());
        match root.and_then(|root| check_name(name).map(|_| root)) {
            Ok(folder) => {
                let name = name.to_owned();
                let job = Job::Remove { folder, name: name.clone() };
                self.request(token, Operation::Remove { name }, job);
            }
            Err(error) => self.fail(token, format!("remove {name}"), error),
        }
    }

    /// Opens the folder synchronously, because its inode is cached. Only the flush runs on a disk
    /// thread.
    fn sync_folder_async(&mut self, token: Token, folder: &str) {
        match check_folder(folder).and_then(|_| self.storage.open_folder(folder)) {
            Ok(fd) => {
                let job = Job::Flush { file: fd.as_raw_fd() };
                let name = folder.to_owned();
                self.request(token, Operation::SyncFolder { name, folder: fd }, job);
            }
            Err(error) => self.fail(token, format!("flush folder {folder:?}"), error),
        }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.storage.free_bytes()
    }
}

loggos_io::delegate_storage!(Posix, storage);
