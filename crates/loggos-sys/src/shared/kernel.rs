//! Properties of the running kernel: its version, and the alignment that direct I/O needs.

use std::path::Path;
use std::{fmt, io};

use rustix::fs::{AtFlags, StatxFlags};
use serde::Serialize;

/// The major and minor number of a Linux kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct KernelVersion {
    /// The major version, such as the 6 in 6.1.
    pub major: u32,
    /// The minor version, such as the 1 in 6.1.
    pub minor: u32,
}

impl KernelVersion {
    /// The version of the running kernel, or 0.0 if its release string cannot be parsed.
    pub fn running() -> KernelVersion {
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        KernelVersion::parse(&release).unwrap_or(KernelVersion { major: 0, minor: 0 })
    }

    /// Parses a release such as "6.18.44-something".
    pub fn parse(release: &str) -> Option<KernelVersion> {
        let mut numbers = release.split(|c: char| !c.is_ascii_digit());
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        Some(KernelVersion { major, minor })
    }
}

impl fmt::Display for KernelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The alignment that O_DIRECT needs, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct DirectIoAlignment {
    pub memory_bytes: u32,
    pub offset_bytes: u32,
}

impl DirectIoAlignment {
    /// Whether transfers in units of `block` bytes would be misaligned.
    pub fn exceeds(self, block: usize) -> bool {
        let misfit = |bytes: u32| bytes == 0 || !block.is_multiple_of(bytes as usize);
        misfit(self.memory_bytes) || misfit(self.offset_bytes)
    }
}

/// The alignment that O_DIRECT needs on the file system of `path`; `None` if the kernel does not
/// report it (it does for regular files, from 6.1 on).
///
/// # Errors
/// When the path cannot be examined.
pub(crate) fn direct_io_alignment(path: &Path) -> io::Result<Option<DirectIoAlignment>> {
    // `statx` reports the alignment only for regular files, so use a temporary file for a folder.
    let file = if path.is_dir() { nameless_file(path)? } else { std::fs::File::open(path)? };
    let flags = StatxFlags::BASIC_STATS | StatxFlags::DIOALIGN;
    let stat = rustix::fs::statx(&file, "", AtFlags::EMPTY_PATH, flags)?;
    let told = stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0 && stat.stx_dio_offset_align != 0;
    Ok(told.then_some(DirectIoAlignment {
        memory_bytes: stat.stx_dio_mem_align,
        offset_bytes: stat.stx_dio_offset_align,
    }))
}

fn nameless_file(folder: &Path) -> io::Result<std::fs::File> {
    use rustix::fs::{Mode, OFlags};
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    match rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR) {
        Ok(fd) => Ok(fd.into()),
        // Without O_TMPFILE support, create a named file and unlink it immediately.
        Err(_) => tempfile::tempfile_in(folder),
    }
}
