//! The disk part of the interface: synchronous [`Storage`] for startup and for tools, and [`Disk`],
//! the completion-based operations of a running node.
//!
//! Names are relative to the data directory, with `/` between folders.

use std::io;
use std::path::{Component, Path};

use loggos_base::{Batch, BlockBuf};

/// Identifies a disk operation. The caller chooses it, and gets it back with the completion. No two
/// operations in flight may share a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

/// An open file. Valid until the file is closed; never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileId(pub u32);

/// Rejects a name that is empty or would escape the data directory. A helper for implementations of
/// [`Storage`].
pub fn check_name(name: &str) -> io::Result<&str> {
    let is_plain = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    if name.is_empty() || !is_plain || name.contains('\0') {
        let text = format!("{name:?} is not a name inside the data directory");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(name)
}

/// Checks the names of a rename. A file must stay in its folder, so that one flush makes the rename
/// durable.
pub fn check_rename(from: &str, to: &str) -> io::Result<()> {
    let folder = |name| Path::new(name).parent();
    if folder(check_name(from)?) != folder(check_name(to)?) {
        let text = format!("{from:?} cannot be renamed to {to:?} in another folder");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(())
}

/// How to open a file. All files are opened with O_DIRECT, for reads and writes of whole blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOptions {
    /// Must exist; reads only.
    Read,
    /// Must exist; reads and writes.
    ReadWrite,
    /// Must not exist; created empty. Durable only after [`Storage::sync_folder`] of its folder.
    CreateNew,
}

/// What a completed write guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    /// The bytes may be only in the device's cache, and can be lost on a power failure.
    Cached,
    /// The bytes, and the metadata needed to read them, survive a power loss.
    Durable,
}

/// The mechanism that makes the log's writes durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogSync {
    /// One write with `RWF_DSYNC`: one trip through the ring, and FUA if the device has it.
    #[default]
    Dsync,
    /// A write, and a flush of the file once the whole write has completed.
    WriteThenFsync,
}

/// One part of a vectored write: block-aligned memory that is kept until the completion.
#[derive(Debug)]
pub enum WritePart {
    /// A batch with its header: the whole entry is written.
    Entry(Batch),
    /// The first `length` bytes of a buffer.
    Buffer(std::rc::Rc<BlockBuf>, usize),
}

impl WritePart {
    /// The bytes to write.
    pub fn bytes(&self) -> &[u8] {
        match self {
            WritePart::Entry(batch) => batch.entry(),
            WritePart::Buffer(buffer, length) => &buffer[..*length],
        }
    }
}

/// Why a disk operation has failed. Any failed write or flush of the log ends the process, because
/// the disk's contents are unknown afterwards. The kind of the error decides only the message and
/// the exit code.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {source}")]
pub struct DiskError {
    /// The operation and its file.
    pub what: String,
    /// The error of the system call.
    pub source: io::Error,
}

impl DiskError {
    pub fn is_full(&self) -> bool {
        is_full(&self.source)
    }

    /// Whether no file could be opened because the process or the host has too many open. Nothing
    /// was changed.
    pub fn is_out_of_files(&self) -> bool {
        is_out_of_files(&self.source)
    }
}

/// Like [`DiskError::is_full`], for the errors of a [`Storage`].
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Like [`DiskError::is_out_of_files`], for the errors of a [`Storage`].
pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// The completion of a [`Disk`] operation.
#[derive(Debug)]
pub struct DiskEvent {
    /// The token of the submission.
    pub token: Token,
    /// The bytes transferred (reads, writes), the number of the [`FileId`] (opens), or 0. Short
    /// transfers are reported as they are.
    pub result: Result<u32, DiskError>,
    /// The buffer of a read.
    pub buffer: Option<BlockBuf>,
}

/// Synchronous file operations, for startup, `format` and `inspect`. They block the thread, and are
/// not used while the node serves.
///
/// Take it as `&mut dyn Storage`. Every operation is a system call, so static dispatch gains
/// nothing, and would compile the whole recovery once for each backend.
pub trait Storage {
    /// Opens a file of the data directory.
    fn open(&mut self, name: &str, options: FileOptions) -> io::Result<FileId>;
    /// Closes a file. Does nothing if it is closed already.
    ///
    /// # Panics
    /// When an operation on the file is in flight or requested.
    fn close(&mut self, file: FileId);
    /// The length of the file in bytes.
    fn len(&mut self, file: FileId) -> io::Result<u64>;
    /// Reads at `offset` into the first `length` bytes of `buffer`; returns how many were read,
    /// which is less than `length` only at the end of the file. Offset and length are whole blocks.
    fn read_at(
        &mut self,
        file: FileId,
        offset: u64,
        buffer: &mut BlockBuf,
        length: usize,
    ) -> io::Result<usize>;
    /// Writes the first `length` bytes of `buffer` at `offset`, whole or with an error. Not
    /// durable before [`Storage::sync`].
    fn write_at(
        &mut self,
        file: FileId,
        offset: u64,
        buffer: &BlockBuf,
        length: usize,
    ) -> io::Result<()>;
    /// Makes everything written to the file durable (fsync).
    fn sync(&mut self, file: FileId) -> io::Result<()>;
    /// The names in a folder, folders included, sorted. `""` is the data directory itself.
    fn list(&mut self, folder: &str) -> io::Result<Vec<String>>;
    /// Creates a folder, unless it exists.
    fn create_folder(&mut self, folder: &str) -> io::Result<()>;
    /// Makes the names in a folder durable (fsync of the directory).
    fn sync_folder(&mut self, folder: &str) -> io::Result<()>;
    /// Removes a file. Handles that are already open remain usable.
    fn remove(&mut self, name: &str) -> io::Result<()>;
    /// Renames a file within its folder; replaces a file named `to`.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;
}

/// Completion-based file operations. Each call requests one operation. It starts at the next
/// [`super::Io::turn`], and ends in one [`DiskEvent`] with its token. Operations in flight may
/// complete in any order. The implementation repeats operations that end with EINTR or EAGAIN.
///
/// Offsets, lengths and memory must be aligned to blocks (O_DIRECT). Anything else panics, as do
/// transfers of no bytes, of more than the buffer holds, or of too many parts.
pub trait Disk: Storage {
    /// Reads `length` bytes at `offset` into `buffer`.
    fn read(&mut self, token: Token, file: FileId, offset: u64, buffer: BlockBuf, length: usize);
    /// Writes `parts` one after the other at `offset`. With [`Sync::Durable`] the completion means
    /// that all of it survives a power loss. At most [`Disk::WRITE_PARTS_MAX`] parts.
    fn write(&mut self, token: Token, file: FileId, offset: u64, parts: Vec<WritePart>, sync: Sync);
    /// Reserves `length` bytes for the file without changing its contents (fallocate). Afterwards
    /// it has at least that length, with zeros where nothing was written.
    fn allocate(&mut self, token: Token, file: FileId, length: u64);
    /// Like [`Disk::allocate`], but the file keeps its length (`FALLOC_FL_KEEP_SIZE`). It can then
    /// grow to `length` bytes even on a full disk. The default reserves nothing.
    fn allocate_ahead(&mut self, token: Token, file: FileId, length: u64) {
        _ = length;
        self.flush(token, file);
    }
    /// Makes the file's bytes and metadata durable (fsync).
    fn flush(&mut self, token: Token, file: FileId);
    /// Like [`Storage::open`]; the event's result is the [`FileId`]'s number.
    fn open_async(&mut self, token: Token, name: &str, options: FileOptions);
    /// Like [`Storage::rename`], but completion-based.
    fn rename_async(&mut self, token: Token, from: &str, to: &str);
    /// Like [`Storage::remove`], but completion-based. Freeing a large file takes time.
    fn remove_async(&mut self, token: Token, name: &str);
    /// Like [`Storage::sync_folder`], but completion-based.
    fn sync_folder_async(&mut self, token: Token, folder: &str);
    /// The bytes that this process may still use on the disk. Returns at once.
    fn free_bytes(&self) -> io::Result<u64>;

    /// The most parts of one write.
    const WRITE_PARTS_MAX: usize = 64;
}
