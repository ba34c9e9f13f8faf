//! A tier in a directory that all nodes share. Every build has it.
//!
//! Guarantees:
//!
//! - A write returns only once the file and its name are flushed, because the local records are
//!   dropped next.
//! - Objects are written and deleted only in the directory in which the owner marker was last read,
//!   and never below a mount point whose share is gone.
//! - As in a data directory, other users cannot read new files and folders.
//!
//! Each request opens the directory, checks it, and works relative to that handle. No handle
//! outlives its request, so a share can be unmounted, and is found again when it returns.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use loggos_sys::uring::host::allows_volatile_by_environment;
use loggos_tier::{Pending, PutMode, Store};
use rustix::fs::{Advice, fadvise};
use tracing::warn;

use super::OWNER;
use crate::directory::{Directory, DirectoryId, Volatility};

/// The timeout for each request, because a network file system may hang forever.
const TIMEOUT: Duration = Duration::from_mins(1);
const TEMPORARY_PREFIX: &str = ".tmp";
/// The umask decides whether the group may write, which nodes with different user ids need.
const FILE_MODE: u32 = 0o660;
const FOLDER_MODE: u32 = 0o770;

pub(super) struct Folder(Arc<Root>);

impl Folder {
    pub(super) fn at(path: PathBuf) -> Folder {
        Folder(Arc::new(Root { path, marked: Mutex::new(None), is_in_memory: false.into() }))
    }

    fn blocking<T: Send + 'static>(
        &self,
        name: &str,
        call: impl FnOnce(&Root, &str) -> io::Result<T> + Send + 'static,
    ) -> Pending<'static, io::Result<T>> {
        let (root, name) = (self.0.clone(), name.to_owned());
        Box::pin(async move {
            let running = tokio::task::spawn_blocking(move || call(&root, &name));
            tokio::time::timeout(TIMEOUT, running).await??
        })
    }
}

impl Store for Folder {
    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Pending<'_, io::Result<()>> {
        self.blocking(name, move |root, name| {
            let directory = match (name, mode) {
                (OWNER, PutMode::Create) => root.create()?,
                (OWNER, _) => Directory::open(&root.path)?,
                _ => root.open_marked()?,
            };
            write(&directory, name, &bytes, mode)
        })
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<'_, io::Result<Bytes>> {
        self.blocking(name, move |root, name| match name {
            OWNER => root.read_mark(range),
            _ => root.look_up(name, |path| read(path, range)),
        })
    }

    fn get_tail(&self, name: &str, bytes: u64) -> Pending<'_, io::Result<(u64, Bytes)>> {
        self.blocking(name, move |root, name| {
            root.look_up(name, |path| {
                let size = path.metadata()?.len();
                Ok((size, read(path, Some(size.saturating_sub(bytes)..size))?))
            })
        })
    }

    fn list(&self, folder: &str) -> Pending<'_, io::Result<Vec<(String, u64)>>> {
        self.blocking(folder, |root, folder| match root.look_up(folder, list) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            names => names,
        })
    }

    fn delete(&self, name: &str) -> Pending<'_, io::Result<()>> {
        self.blocking(name, |root, name| {
            let directory = root.open_marked()?;
            fs::remove_file(directory.path().join(name))
        })
    }

    fn is_in_memory(&self) -> bool {
        self.0.is_in_memory.load(Ordering::Relaxed)
    }

    fn real_path(&self) -> Pending<'_, Option<PathBuf>> {
        Box::pin(async { self.blocking("", |root, _| root.path.canonicalize()).await.ok() })
    }
}

/// The tier's root directory. Detects when its path leads to a different directory.
struct Root {
    path: PathBuf,
    /// The directory in which the owner marker was last read.
    marked: Mutex<Option<DirectoryId>>,
    is_in_memory: AtomicBool,
}

fn unmounted() -> io::Error {
    io::Error::other("the directory has changed or its owner is missing; check that it is mounted")
}

impl Root {
    fn marked(&self) -> MutexGuard<'_, Option<DirectoryId>> {
        self.marked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prepares the directory of a new tier.
    fn create(&self) -> io::Result<Directory> {
        // Only one level, so that a mistyped path or a missing mount is an error.
        if let Err(error) = DirBuilder::new().mode(FOLDER_MODE).create(&self.path)
            && !self.path.is_dir()
        {
            return Err(error);
        }
        let directory = Directory::open(&self.path)?;
        let is_allowed = |risk| risk == Volatility::Container && allows_volatile_by_environment();
        if let Some(risk) = directory.volatility().filter(|risk| !is_allowed(*risk)) {
            return Err(io::Error::new(
                ErrorKind::PermissionDenied,
                format!("the directory {risk}"),
            ));
        }
        File::open(directory.path().join(".."))?.sync_all()?;
        Ok(directory)
    }

    fn read_mark(&self, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let found = Directory::open(&self.path)
            .and_then(|directory| Ok((read(&directory.path().join(OWNER), range)?, directory)));
        let (mark, directory) = found.inspect_err(|_| *self.marked() = None)?;
        let id = directory.id()?;
        if self.marked().replace(id) != Some(id) {
            let risk = directory.volatility();
            self.is_in_memory.store(risk == Some(Volatility::Memory), Ordering::Relaxed);
            if let Some(risk) = risk {
                warn!(path = %self.path.display(), "the tier's directory {risk}");
            }
        }
        Ok(mark)
    }

    /// Opens the directory for a write or delete. Fails unless it is still the marked directory.
    fn open_marked(&self) -> io::Result<Directory> {
        let directory = match Directory::open(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(unmounted()),
            opened => opened?,
        };
        let id = directory.id()?;
        let is_same = self.marked().is_none_or(|marked| marked == id);
        if is_same && has_mark(&directory) { Ok(directory) } else { Err(unmounted()) }
    }

    /// Runs `call` on an object's path. If the owner marker is missing too, reports a lost mount
    /// instead of a missing object.
    fn look_up<T>(&self, name: &str, call: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let was_marked = self.marked().is_some();
        let is_suspect = |error: &io::Error| was_marked && error.kind() == ErrorKind::NotFound;
        let directory = match Directory::open(&self.path) {
            Err(error) if is_suspect(&error) => return Err(unmounted()),
            opened => opened?,
        };
        match call(&directory.path().join(name)) {
            Err(error) if is_suspect(&error) && !has_mark(&directory) => Err(unmounted()),
            found => found,
        }
    }
}

fn has_mark(directory: &Directory) -> bool {
    directory.path().join(OWNER).exists()
}

fn read(path: &Path, range: Option<Range<u64>>) -> io::Result<Bytes> {
    let Some(Range { start, end }) = range else { return Ok(fs::read(path)?.into()) };
    let (mut file, mut bytes) = (File::open(path)?, Vec::with_capacity((end - start) as usize));
    file.seek(SeekFrom::Start(start))?;
    file.take(end - start).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

fn list(folder: &Path) -> io::Result<Vec<(String, u64)>> {
    let mut listed = Vec::new();
    for file in fs::read_dir(folder)? {
        let file = file?;
        let name = file.file_name().to_string_lossy().into_owned();
        match fs::metadata(file.path()) {
            _ if name.starts_with(TEMPORARY_PREFIX) => {}
            // The file was deleted during the listing.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            metadata => listed.push((name, metadata?.len())),
        }
    }
    Ok(listed)
}

fn write(directory: &Directory, name: &str, bytes: &[u8], mode: PutMode) -> io::Result<()> {
    let path = &directory.path().join(name);
    let folder = path.parent().expect("an object is in the tier's directory");
    DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(folder)?;
    if mode == PutMode::Unique {
        // Write under the final name, so that a file left by a crash is collected like any orphan.
        // Do not truncate, because a timed-out attempt may get here after its retry.
        fill(
            &File::options().write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?,
            bytes,
        )?;
    } else {
        let mut builder = tempfile::Builder::new();
        builder.prefix(TEMPORARY_PREFIX).permissions(Permissions::from_mode(FILE_MODE));
        let temporary = builder.tempfile_in(folder)?;
        fill(temporary.as_file(), bytes)?;
        match mode {
            PutMode::Replace => temporary.persist(path)?,
            _ => temporary.persist_noclobber(path)?,
        };
    }
    // Another write may have created the folder, and not yet flushed its name.
    let depth = name.split('/').count();
    folder.ancestors().take(depth).try_for_each(|folder| File::open(folder)?.sync_all())
}

fn fill(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.sync_all()?;
    // Drop the cached pages, so that verification reads from the disk.
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECT: &str = "group/object";

    fn make_tier(path: &Path, owner: &str) {
        fs::create_dir_all(path).unwrap();
        fs::write(path.join(OWNER), owner).unwrap();
    }

    #[tokio::test]
    async fn nothing_changes_below_a_mount_point_and_the_share_is_found_again() {
        let scratch = tempfile::tempdir().unwrap();
        let [mount, share] = ["mount", "share"].map(|name| scratch.path().join(name));
        make_tier(&mount, "ours");
        let folder = Folder::at(mount.clone());
        folder.get(OWNER, None).await.unwrap();
        let changes_fail = async || {
            for mode in [PutMode::Unique, PutMode::Create, PutMode::Replace] {
                folder.put(OBJECT, "x".into(), mode).await.unwrap_err();
            }
            assert_eq!(folder.delete(OBJECT).await.unwrap_err().kind(), ErrorKind::Other);
            assert!(!mount.join("group").exists());
        };

        fs::rename(&mount, &share).unwrap();
        changes_fail().await;
        fs::create_dir(&mount).unwrap();
        changes_fail().await;
        assert_eq!(folder.get(OBJECT, None).await.unwrap_err().kind(), ErrorKind::Other);
        folder.list("group").await.unwrap_err();
        make_tier(&mount, "theirs");
        changes_fail().await;

        // A remounted share may have a different device and inode.
        make_tier(&mount, "ours");
        folder.get(OWNER, None).await.unwrap();
        folder.put(OBJECT, "x".into(), PutMode::Unique).await.unwrap();
        assert_eq!(folder.list("group").await.unwrap(), [("object".to_owned(), 1)]);
    }

    #[tokio::test]
    async fn a_retry_completes_a_torn_object() {
        let scratch = tempfile::tempdir().unwrap();
        make_tier(scratch.path(), "ours");
        let folder = Folder::at(scratch.path().into());
        for written in ["rec", "records"] {
            folder.put(OBJECT, written.into(), PutMode::Unique).await.unwrap();
        }
        let refused = folder.put(OBJECT, "other".into(), PutMode::Create).await;
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(folder.get(OBJECT, None).await.unwrap(), "records");
    }
}
