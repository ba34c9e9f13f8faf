//! The temporary directory of an embedded cluster, which is removed however the benchmark ends.
//!
//! Used by `local`. A benchmark that exits normally removes the directory itself. If it is killed,
//! a separate janitor process sees their pipe close and removes it. If the janitor is killed too,
//! the next benchmark in the same parent directory cleans up ([`Scratch::make`]). A directory is
//! removed only if it contains the owner file and that file is unlocked.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use tempfile::TempDir;

/// The prefix of the folder names. A random suffix follows.
const PREFIX: &str = "loggos-bench-";
/// The file that the owning process keeps locked while it runs.
const OWNER: &str = "owner";
const OWNER_NEW: &str = "owner.new";
/// How long a janitor tries to remove a folder in which processes are still ending.
pub const REMOVE_MAX: Duration = Duration::from_secs(10);
const REMOVE_RETRY: Duration = Duration::from_millis(50);

/// A folder that is removed when this is dropped, or when the process has ended.
#[derive(Debug)]
pub(crate) struct Scratch {
    folder: TempDir,
    /// Holds the lock for as long as it is open.
    _owner: File,
    janitor: Option<Child>,
}

impl Scratch {
    /// Creates a folder in `parent`, and removes any left by dead owners. Spawns `bench janitor`
    /// from `executable` to clean up if this process is killed.
    ///
    /// # Errors
    /// When the folder cannot be made.
    pub(crate) fn make(parent: &Path, executable: &Path) -> io::Result<Scratch> {
        clear_dead(parent);
        let folder = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent)?;
        let owner = File::create_new(folder.path().join(OWNER_NEW))?;
        flock(&owner, FlockOperation::NonBlockingLockExclusive)?;
        // Lock before renaming, so that the owner file is never seen unlocked.
        std::fs::rename(folder.path().join(OWNER_NEW), folder.path().join(OWNER))?;
        let janitor = Command::new(executable)
            .args(["bench", "janitor"])
            .arg(folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Use a new process group, so that the janitor survives Ctrl-C.
            .process_group(0)
            .spawn();
        if let Err(error) = &janitor {
            tracing::warn!(%error, "failed to start the clean-up process; if this benchmark is \
                killed, its data will remain");
        }
        Ok(Scratch { folder, _owner: owner, janitor: janitor.ok() })
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Removes the folder and stops the janitor.
    ///
    /// # Errors
    /// When it cannot be removed.
    pub(crate) fn remove(self) -> io::Result<()> {
        let Scratch { folder, janitor, .. } = self;
        let removed = folder.close();
        dismiss(janitor);
        removed
    }

    /// Keeps the folder permanently, and returns its path.
    ///
    /// # Errors
    /// When the owner file, which marks the folder for clean-up, cannot be removed.
    pub(crate) fn keep(self) -> io::Result<PathBuf> {
        let Scratch { folder, janitor, .. } = self;
        std::fs::remove_file(folder.path().join(OWNER))?;
        dismiss(janitor);
        Ok(folder.keep())
    }
}

fn dismiss(janitor: Option<Child>) {
    let Some(mut janitor) = janitor else { return };
    if let Err(error) = janitor.kill().and_then(|()| janitor.wait()) {
        tracing::debug!(%error, "the janitor has ended already");
    }
}

/// Removes the folders in `parent` whose owners have ended.
fn clear_dead(parent: &Path) {
    let Ok(entries) = std::fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX);
        if !is_ours || !is_dead(&entry.path()) {
            continue;
        }
        let path = entry.path();
        match std::fs::remove_dir_all(&path) {
            Ok(()) => {
                tracing::info!(path = %path.display(), "removed the data that a killed benchmark \
                    left behind")
            }
            Err(error) => {
                tracing::warn!(
                    path = %path.display(), %error,
                    "failed to remove the data that a killed benchmark left behind"
                );
            }
        }
    }
}

/// Whether `folder` belongs to this user and its owning process has exited.
fn is_dead(folder: &Path) -> bool {
    let mine = rustix::process::geteuid().as_raw();
    let metadata = std::fs::symlink_metadata(folder);
    if !metadata.is_ok_and(|found| found.is_dir() && found.uid() == mine) {
        return false;
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let owner = rustix::fs::open(folder.join(OWNER), flags, Mode::empty());
    owner.is_ok_and(|owner| flock(owner, FlockOperation::NonBlockingLockExclusive).is_ok())
}

/// Runs the janitor. Waits for end of file on `owner_alive`, then tries for up to `try_for` to
/// remove `folder`, unless the owner has removed or kept it.
///
/// # Errors
/// When it cannot be removed.
pub fn watch(folder: &Path, mut owner_alive: impl Read, try_for: Duration) -> io::Result<()> {
    let mut ignored = [0; 64];
    loop {
        match owner_alive.read(&mut ignored) {
            Ok(0) => break,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    let give_up = Instant::now() + try_for;
    // Retry, because the owner's lock is released slightly after its pipe closes, and its nodes may
    // keep writing until they exit too.
    while folder.join(OWNER).exists() && Instant::now() < give_up {
        if is_dead(folder) && std::fs::remove_dir_all(folder).is_ok() {
            return Ok(());
        }
        std::thread::sleep(REMOVE_RETRY);
    }
    if folder.join(OWNER).exists() {
        Err(io::Error::other(format!("{} is in use or cannot be removed", folder.display())))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make(parent: &Path) -> Scratch {
        // This janitor exits immediately, as if it had been killed.
        Scratch::make(parent, Path::new("/bin/true")).unwrap()
    }

    fn names(parent: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(parent).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Simulates a killed owner: releases the lock and leaves the folder.
    fn abandon(scratch: Scratch) -> PathBuf {
        let Scratch { folder, _owner, janitor } = scratch;
        // Closing is not enough while another test's child holds a copy, between fork and exec.
        flock(_owner, FlockOperation::Unlock).unwrap();
        dismiss(janitor);
        folder.keep()
    }

    #[test]
    fn removed_in_order_and_kept_when_asked() {
        let parent = tempfile::tempdir().unwrap();
        make(parent.path()).remove().unwrap();
        drop(make(parent.path()));
        assert!(names(parent.path()).is_empty());
        let kept = make(parent.path()).keep().unwrap();
        let other = make(parent.path());
        assert!(kept.is_dir() && other.path().is_dir());
    }

    #[test]
    fn what_a_killed_owner_left_is_cleared_and_nothing_else() {
        let parent = tempfile::tempdir().unwrap();
        let left = abandon(make(parent.path()));
        std::fs::write(left.join("data"), b"much").unwrap();
        let stranger = parent.path().join("loggos-bench-notes");
        std::fs::create_dir(&stranger).unwrap();
        let linked = parent.path().join("loggos-bench-link");
        let living = make(parent.path());
        assert!(!left.exists(), "the next one has cleared it");
        std::os::unix::fs::symlink(living.path(), &linked).unwrap();
        let other = make(parent.path());
        assert!(stranger.is_dir() && living.path().is_dir() && other.path().is_dir());
        assert!(linked.exists());
    }

    #[test]
    fn the_janitor_removes_only_what_a_dead_owner_left() {
        let parent = tempfile::tempdir().unwrap();
        let living = make(parent.path());
        let short = Duration::from_millis(20);
        assert!(watch(living.path(), io::empty(), short).is_err());
        assert!(living.path().is_dir());
        let kept = living.keep().unwrap();
        watch(&kept, io::empty(), REMOVE_MAX).unwrap();
        assert!(kept.is_dir());
        let left = abandon(make(parent.path()));
        watch(&left, io::empty(), REMOVE_MAX).unwrap();
        assert!(!left.exists());
    }
}
