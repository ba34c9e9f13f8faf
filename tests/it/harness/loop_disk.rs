//! A small private file system for a test, on a loop device: it can be full, or frozen. Needs root,
//! a loop device and `mkfs.ext4`.
//!
//! Guarantee: everything created here is removed when the disk is dropped, even if the test fails.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::{TEST_TIMEOUT, scratch_dir};

/// Between two attempts to unmount it.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Runs a program of the host.
///
/// # Errors
/// What it says, or why it does not run.
pub(crate) fn command(name: &str, args: &[&Path]) -> Result<(), String> {
    match Command::new(name).args(args).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("{name}: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(format!("{name}: {error}")),
    }
}

/// Whether a file system stands there: then the folder is not on the disk of the folder above.
fn is_mounted(path: &Path) -> bool {
    let above = path.parent().expect("it is in a folder");
    let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
    device(path).is_some_and(|here| Some(here) != device(above))
}

/// A mounted file system in a file.
pub(crate) struct LoopDisk {
    dir: TempDir,
}

impl LoopDisk {
    /// # Errors
    /// Why this host permits none.
    pub(crate) fn new(bytes: u64) -> Result<LoopDisk, String> {
        let disk = LoopDisk { dir: scratch_dir() };
        let image = disk.dir.path().join("image");
        let made = File::create(&image).and_then(|file| file.set_len(bytes));
        made.map_err(|error| error.to_string())?;
        command("mkfs.ext4", &[Path::new("-q"), &image])?;
        std::fs::create_dir(disk.mount()).map_err(|error| error.to_string())?;
        command("mount", &[Path::new("-o"), Path::new("loop"), &image, &disk.mount()])?;
        Ok(disk)
    }

    /// The root of the file system.
    pub(crate) fn mount(&self) -> PathBuf {
        self.dir.path().join("mount")
    }

    /// A folder outside of it, which goes with it.
    pub(crate) fn beside(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // The kernel closes the files of a killed process's ring some time after the process is
        // gone.
        let mount = self.mount();
        let started = Instant::now();
        while is_mounted(&mount) && command("umount", &[&mount]).is_err() {
            if started.elapsed() > TEST_TIMEOUT {
                // At the latest with the last file, and out of the way of what removes the folder.
                drop(command("umount", &[Path::new("-l"), &mount]));
                return;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}
