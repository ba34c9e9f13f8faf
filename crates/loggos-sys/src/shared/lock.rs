//! Locks a data directory for one process.
//!
//! Used by `serve`, `format` and `inspect`. Guarantee: while a [`DirLock`] exists, no other process
//! has one for the same directory. The kernel releases it when the process dies, but not before the
//! rings that hold it ([`crate::uring::Uring::hold_lock`]) have finished their last operations. A
//! killed process ends at once, but its writes in flight do not: another process that recovered the
//! log meanwhile would trust blocks that still change.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;

/// How long to wait for a locked directory before giving up. The io_uring of a dead process holds
/// the lock until its last writes have completed.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(3);

/// The pause between two attempts.
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// The name of the lock file within the data directory.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// The exclusive right to a data directory, until it is dropped.
#[derive(Debug)]
pub struct DirLock {
    pub(crate) file: OwnedFd,
}

impl DirLock {
    /// The locked file, for backends that must hold the lock beyond this value's lifetime.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("{} is in use by another process: stop that one first", path.display())]
    InUse { path: PathBuf },
    /// The lock file cannot be opened or locked.
    #[error("cannot lock {}: {source}", path.display())]
    Failed { path: PathBuf, source: std::io::Error },
}

/// Locks the directory `path` for this process. Waits up to three seconds for the last operations
/// of a process that has died.
///
/// # Errors
/// When another process holds it, or the lock file in it cannot be made.
pub fn lock_data_dir(path: impl AsRef<Path>) -> Result<DirLock, LockError> {
    lock_within(path.as_ref(), LOCK_WAIT_MAX)
}

/// Locks the directory `path` for a reader that changes nothing, not even the lock file. So it
/// works on a read-only file system, for another owner's directory, and for a copy without a lock
/// file. `None`: there is no lock file, so no process of this host can be using the directory.
///
/// # Errors
/// When another process holds it.
pub fn lock_data_dir_to_read(path: impl AsRef<Path>) -> Result<Option<DirLock>, LockError> {
    match open_lock(path.as_ref(), OFlags::RDONLY) {
        Ok(file) => lock_file(path.as_ref(), file, LOCK_WAIT_MAX).map(Some),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(failed(path.as_ref(), error)),
    }
}

fn failed(path: &Path, error: Errno) -> LockError {
    LockError::Failed { path: path.to_path_buf(), source: error.into() }
}

/// Opens the lock file. The directory itself is not locked, because any user may be able to open
/// it.
fn open_lock(path: &Path, access: OFlags) -> Result<OwnedFd, Errno> {
    let flags = access | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    rustix::fs::open(path.join(LOCK_FILE), flags, Mode::from_raw_mode(0o640))
}

pub(crate) fn lock_within(path: &Path, wait_max: Duration) -> Result<DirLock, LockError> {
    let file = open_lock(path, OFlags::RDWR | OFlags::CREATE);
    lock_file(path, file.map_err(|error| failed(path, error))?, wait_max)
}

fn lock_file(path: &Path, file: OwnedFd, wait_max: Duration) -> Result<DirLock, LockError> {
    let started = Instant::now();
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(DirLock { file }),
            Err(Errno::WOULDBLOCK) if started.elapsed() < wait_max => {
                // flock has no timeout of its own; polling it is the only bounded wait.
                std::thread::sleep(LOCK_RETRY);
            }
            Err(Errno::WOULDBLOCK) => return Err(LockError::InUse { path: path.to_path_buf() }),
            Err(Errno::INTR) => {}
            Err(error) => return Err(failed(path, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_lock_waits_for_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let first = lock_data_dir(dir.path()).unwrap();
        let refused = lock_within(dir.path(), Duration::from_millis(50)).unwrap_err();
        assert!(matches!(refused, LockError::InUse { .. }));
        assert!(refused.to_string().contains("in use"), "{refused}");
        let path = dir.path().to_path_buf();
        let waiting = std::thread::spawn(move || lock_data_dir(path).map(drop));
        drop(first);
        waiting.join().unwrap().unwrap();
    }

    #[test]
    fn reader_respects_but_never_creates_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        assert!(lock_data_dir_to_read(dir.path()).unwrap().is_none());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let first = lock_data_dir(dir.path()).unwrap();
        let refused = lock_data_dir_to_read(dir.path()).unwrap_err();
        assert!(matches!(refused, LockError::InUse { .. }));
        drop(first);
        assert!(lock_data_dir_to_read(dir.path()).unwrap().is_some());
    }

    #[test]
    fn error_names_a_missing_directory() {
        let error = lock_data_dir("/nonexistent/loggos").unwrap_err();
        assert!(error.to_string().contains("/nonexistent/loggos"), "{error}");
    }
}
