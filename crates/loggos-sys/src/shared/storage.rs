//! File access through blocking system calls. This is the [`Storage`] that `format`, `inspect` and
//! startup use. It also holds the table of open files for the asynchronous operations of both
//! backends.
//!
//! Guarantee: file ids are never reused, every file is opened with O_DIRECT, and no path escapes
//! the data directory.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{BlockBuf, Instant};
use loggos_io::{Clock, FileId, FileOptions, Storage, check_name, check_rename};
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::clock::{read_clock, read_time_of_day_ms};
use super::kernel::direct_io_alignment;

/// The maximum number of open files per log.
pub const FILES_MAX: usize = 1024;

/// Access rights of files: the owner writes, the group may read.
const FILE_MODE: u32 = 0o640;
const FOLDER_MODE: u32 = 0o750;

/// Ids are unique in the process, so that open files can move to another thread's storage.
static NEXT_ID: AtomicU32 = AtomicU32::new(0);

struct OpenFile {
    id: u32,
    fd: OwnedFd,
    name: String,
    /// The number of operations in flight on this file.
    inflight: u32,
}

/// The data directory and its open files, by plain blocking system calls. Needs no ring.
pub struct DirectStorage {
    /// `None` in a process without a data directory: every operation fails.
    root: Option<(PathBuf, OwnedFd)>,
    /// Sorted by id, since ids only grow. Few files are open at a time.
    files: Vec<OpenFile>,
    /// The number of logs whose files were adopted, which scales the limit on open files.
    adopted_logs: usize,
}

impl DirectStorage {
    /// Storage in the folder `data_dir`, which must exist.
    ///
    /// # Errors
    /// If the folder cannot be opened.
    pub fn new(data_dir: &Path) -> io::Result<DirectStorage> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let folder = rustix::fs::open(data_dir, flags, Mode::empty())?;
        let root = Some((data_dir.to_path_buf(), folder));
        Ok(DirectStorage { root, files: Vec::new(), adopted_logs: 0 })
    }

    /// Storage of a process without a data directory.
    pub fn none() -> DirectStorage {
        DirectStorage { root: None, files: Vec::new(), adopted_logs: 0 }
    }

    pub fn root(&self) -> io::Result<BorrowedFd<'_>> {
        match &self.root {
            Some((_, folder)) => Ok(folder.as_fd()),
            None => Err(io::Error::new(io::ErrorKind::NotFound, "there is no data directory")),
        }
    }

    fn find(&self, file: FileId) -> io::Result<&OpenFile> {
        let index = self.files.binary_search_by_key(&file.0, |open| open.id);
        index.map(|index| &self.files[index]).map_err(|_| Errno::BADF.into())
    }

    fn find_mut(&mut self, file: FileId) -> io::Result<&mut OpenFile> {
        let index = self.files.binary_search_by_key(&file.0, |open| open.id);
        index.map(|index| &mut self.files[index]).map_err(|_| Errno::BADF.into())
    }

    /// The file's name, for messages.
    pub fn name(&self, file: FileId) -> &str {
        self.find(file).map_or("a closed file", |open| &open.name)
    }

    /// Counts another operation in flight on the file; returns its descriptor.
    pub fn begin(&mut self, file: FileId) -> io::Result<RawFd> {
        let open = self.find_mut(file)?;
        open.inflight += 1;
        Ok(open.fd.as_raw_fd())
    }

    /// The descriptor of a file that has an operation in flight already.
    pub(crate) fn fd_inflight(&self, file: FileId) -> RawFd {
        let open = self.find(file).expect("a file with operations in flight stays open");
        assert!(open.inflight > 0, "the operation was counted");
        open.fd.as_raw_fd()
    }

    /// Records that an operation on this file has completed.
    pub fn end(&mut self, file: FileId) {
        let open = self.find_mut(file).expect("a file with operations in flight stays open");
        open.inflight = open.inflight.checked_sub(1).expect("the operation was counted");
    }

    /// Fails with EMFILE at the limit on open files. Call this before creating a file, never after:
    /// a file that was created and then rejected would make the next attempt to create it fail. As
    /// a result, concurrent opens can exceed [`FILES_MAX`].
    pub(crate) fn check_file_limit(&self) -> io::Result<()> {
        let files_max = FILES_MAX * self.adopted_logs.max(1);
        if self.files.len() < files_max { Ok(()) } else { Err(Errno::MFILE.into()) }
    }

    /// Registers a file that is open.
    pub(crate) fn adopt(&mut self, fd: OwnedFd, name: &str) -> FileId {
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        assert!(id < u32::MAX, "file numbers do not run out");
        self.files.push(OpenFile { id, fd, name: name.to_owned(), inflight: 0 });
        FileId(id)
    }

    /// Takes over the open files of a log, under the same ids.
    pub(crate) fn adopt_all(&mut self, other: DirectStorage) {
        self.adopted_logs += 1;
        self.files.extend(other.files);
        self.files.sort_by_key(|open| open.id);
    }

    /// Closes the files of a log that has ended, which must have no operations in flight.
    pub(crate) fn close_folder(&mut self, folder: &str) {
        self.adopted_logs -= 1;
        let is_inside = |open: &mut OpenFile| open.name.split('/').next() == Some(folder);
        for open in self.files.extract_if(.., is_inside) {
            assert_eq!(open.inflight, 0, "a file in use is not closed");
        }
    }

    /// Updates the name of an open file after a rename, for use in messages. A file that the rename
    /// replaced keeps its old name.
    pub(crate) fn renamed(&mut self, from: &str, to: &str) {
        for open in self.files.iter_mut().filter(|open| open.name == from) {
            to.clone_into(&mut open.name);
        }
    }

    /// Opens a data directory for a log, if its file system can hold one.
    pub(crate) fn for_log(path: &Path) -> io::Result<DirectStorage> {
        let storage = DirectStorage::new(path)?;
        storage.check_alignment()?;
        Ok(storage)
    }

    /// Refuses a file system whose O_DIRECT needs a coarser alignment than the log's blocks.
    fn check_alignment(&self) -> io::Result<()> {
        let Some((path, _)) = &self.root else { return Ok(()) };
        match direct_io_alignment(path)? {
            Some(alignment) if alignment.exceeds(BLOCK_SIZE) => Err(io::Error::other(format!(
                "O_DIRECT needs blocks of {} bytes here; the log writes blocks of {BLOCK_SIZE}",
                alignment.offset_bytes.max(alignment.memory_bytes)
            ))),
            _ => Ok(()),
        }
    }
}

/// As [`check_name`], where the empty name is the data directory itself.
pub(crate) fn check_folder(folder: &str) -> io::Result<&str> {
    if folder.is_empty() { Ok(".") } else { check_name(folder) }
}

pub(crate) fn open_flags(options: FileOptions) -> OFlags {
    let direct = OFlags::DIRECT | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    match options {
        FileOptions::Read => direct | OFlags::RDONLY,
        FileOptions::ReadWrite => direct | OFlags::RDWR,
        FileOptions::CreateNew => direct | OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
    }
}

/// The access rights a new file gets.
pub(crate) fn file_mode() -> Mode {
    Mode::from_raw_mode(FILE_MODE)
}

/// Replaces EINVAL with a clearer error, because it means that the file system lacks O_DIRECT.
pub(crate) fn explain_open(error: io::Error) -> io::Error {
    if error.raw_os_error() == Some(libc::EINVAL) {
        let text =
            "the file system does not support O_DIRECT; put the data directory on a real disk";
        return io::Error::new(io::ErrorKind::Unsupported, text);
    }
    error
}

/// # Panics
/// When offset, length or address is not a multiple of the block: O_DIRECT would refuse it.
pub(crate) fn assert_aligned(offset: u64, address: *const u8, length: usize) {
    let block = BLOCK_SIZE as u64;
    assert!(offset.is_multiple_of(block), "offset {offset} is not block-aligned");
    assert!(length.is_multiple_of(BLOCK_SIZE), "a length of {length} bytes is not block-aligned");
    assert!((address as usize).is_multiple_of(BLOCK_SIZE), "the memory is not block-aligned");
}

fn retry<T>(mut call: impl FnMut() -> Result<T, Errno>) -> io::Result<T> {
    rustix::io::retry_on_intr(&mut call).map_err(io::Error::from)
}

/// A log is opened outside the event loop, so this clock is read on every call.
impl Clock for DirectStorage {
    fn now(&self) -> Instant {
        read_clock()
    }

    fn measure(&self) -> Instant {
        read_clock()
    }

    fn time_of_day_ms(&self) -> u64 {
        read_time_of_day_ms()
    }
}

impl Storage for DirectStorage {
    fn open(&mut self, name: &str, options: FileOptions) -> io::Result<FileId> {
        let root = self.root()?;
        let name = check_name(name)?;
        self.check_file_limit()?;
        let flags = open_flags(options);
        let fd = retry(|| rustix::fs::openat(root, name, flags, file_mode()));
        Ok(self.adopt(fd.map_err(explain_open)?, name))
    }

    fn close(&mut self, file: FileId) {
        if let Ok(index) = self.files.binary_search_by_key(&file.0, |open| open.id) {
            // The descriptor could be reused before a queued operation reaches the kernel, and that
            // operation would then write to the wrong file.
            assert_eq!(self.files[index].inflight, 0, "a file in use is not closed");
            self.files.remove(index);
        }
    }

    fn len(&mut self, file: FileId) -> io::Result<u64> {
        let stat = rustix::fs::fstat(&self.find(file)?.fd)?;
        Ok(stat.st_size as u64)
    }

    fn read_at(
        &mut self,
        file: FileId,
        offset: u64,
        buffer: &mut BlockBuf,
        length: usize,
    ) -> io::Result<usize> {
        assert_aligned(offset, buffer.as_ptr(), length);
        let fd = &self.find(file)?.fd;
        let mut done = 0;
        while done < length {
            let part = &mut buffer[done..length];
            let count = retry(|| rustix::io::pread(fd, &mut *part, offset + done as u64))?;
            done += count;
            // An O_DIRECT read ends within a block only at the end of the file. Another read from
            // there would be misaligned.
            if count == 0 || !done.is_multiple_of(BLOCK_SIZE) {
                break;
            }
        }
        Ok(done)
    }

    fn write_at(
        &mut self,
        file: FileId,
        offset: u64,
        buffer: &BlockBuf,
        length: usize,
    ) -> io::Result<()> {
        assert_aligned(offset, buffer.as_ptr(), length);
        let fd = &self.find(file)?.fd;
        let mut done = 0;
        while done < length {
            let part = &buffer[done..length];
            let count = retry(|| rustix::io::pwrite(fd, part, offset + done as u64))?;
            done += count;
            if count == 0 || !done.is_multiple_of(BLOCK_SIZE) {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    fn sync(&mut self, file: FileId) -> io::Result<()> {
        // Not repeated after a failure: the kernel may have dropped the dirty pages.
        Ok(rustix::fs::fsync(&self.find(file)?.fd)?)
    }

    fn list(&mut self, folder: &str) -> io::Result<Vec<String>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let folder = check_folder(folder)?;
        let fd = rustix::fs::openat(self.root()?, folder, flags, Mode::empty())?;
        let mut names = Vec::new();
        for entry in rustix::fs::Dir::read_from(fd)? {
            let entry = entry?;
            match entry.file_name().to_str() {
                Ok("." | "..") => {}
                Ok(name) => names.push(name.to_owned()),
                Err(_) => {
                    let text = format!(
                        "{:?} is not a valid file name for a data directory",
                        entry.file_name()
                    );
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_folder(&mut self, folder: &str) -> io::Result<()> {
        let mode = Mode::from_raw_mode(FOLDER_MODE);
        let (root, folder) = (self.root()?, check_name(folder)?);
        let result = rustix::fs::mkdirat(root, folder, mode);
        if result == Err(Errno::EXIST) {
            let found = rustix::fs::statat(root, folder, AtFlags::empty())?;
            if FileType::from_raw_mode(found.st_mode).is_dir() {
                return Ok(());
            }
        }
        Ok(result?)
    }

    fn sync_folder(&mut self, folder: &str) -> io::Result<()> {
        let fd = self.open_folder(folder)?;
        Ok(rustix::fs::fsync(fd)?)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(self.root()?, check_name(name)?, AtFlags::empty())?)
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let root = self.root()?;
        check_rename(from, to)?;
        rustix::fs::renameat(root, from, root, to)?;
        self.renamed(from, to);
        Ok(())
    }
}

impl DirectStorage {
    /// The bytes that this process may still use on the disk.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstatvfs(self.root()?)?;
        Ok(stat.f_bavail * stat.f_frsize)
    }

    /// A folder's descriptor, to sync it.
    pub(crate) fn open_folder(&self, folder: &str) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(self.root()?, check_folder(folder)?, flags, Mode::empty())?)
    }
}
