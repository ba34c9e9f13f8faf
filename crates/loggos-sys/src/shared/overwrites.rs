//! Makes btrfs overwrite the log's blocks in place.
//!
//! By default btrfs copies a block when it is written. A full disk then refuses writes even to the
//! space that the log has reserved, so the node can neither start nor trim.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags};

const BTRFS_MAGIC: u32 = 0x9123_683e;

/// Applies to the files that are created in `folder` from now on. It does nothing on other file
/// systems.
///
/// # Errors
/// If the folder is on btrfs, and this user may not change its attributes.
pub fn overwrite_in_place(folder: &Path) -> io::Result<()> {
    let folder = File::open(folder)?;
    if fstatfs(&folder)?.f_type as u32 != BTRFS_MAGIC {
        return Ok(());
    }
    let flags = ioctl_getflags(&folder)?;
    if !flags.contains(IFlags::NOCOW) {
        ioctl_setflags(&folder, flags | IFlags::NOCOW)?;
    }
    Ok(())
}
