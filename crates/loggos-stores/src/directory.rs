//! An open directory of a tier or a backup set.
//!
//! Its path may lead elsewhere at any moment, usually to the empty directory below a mount point.
//! Guarantee: everything done through one [`Directory`] happens in the directory that was opened.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use loggos_sys::uring::host::filesystem_of;
use rustix::fs::{Mode, OFlags};

pub struct Directory(File);

/// A device and an inode. It may change when a share is mounted again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct DirectoryId(u64, u64);

impl Directory {
    pub fn open(path: &Path) -> io::Result<Directory> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Directory(rustix::fs::open(path, flags, Mode::empty())?.into()))
    }

    /// A path that the kernel resolves through the handle. It is valid until `self` is dropped.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    pub fn id(&self) -> io::Result<DirectoryId> {
        self.0.metadata().map(|metadata| DirectoryId(metadata.dev(), metadata.ino()))
    }

    /// The reason why this directory is not durable storage, if one can be detected.
    pub fn volatility(&self) -> Option<Volatility> {
        let filesystem = filesystem_of(&self.path()).ok()?;
        if filesystem.in_memory {
            return Some(Volatility::Memory);
        }
        filesystem.in_container.then_some(Volatility::Container)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Volatility {
    Memory,
    Container,
}

impl fmt::Display for Volatility {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Volatility::Memory => "is in memory, so a reboot erases it; use a real disk",
            Volatility::Container => {
                "is on overlayfs, so it is removed with its container; use a volume"
            }
        })
    }
}
