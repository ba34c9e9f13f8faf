//! Keeps a data directory usable by its service user after root has run `format`, `recover` or
//! `serve` on it.
//!
//! Guarantee: links and unrelated files in the directory are left alone, so its owner gains no
//! other file.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::process::geteuid;

/// A data directory contains the folders of its groups, which contain files.
const DEPTH_MAX: usize = 2;

/// The names of the node's own entries in a data directory begin with one of these.
const OWN_NAMES: [&[u8]; 6] = [b"identity", b"founding", b"map.", b"JOINED", b"LOCK", b"group-"];

/// When dropped, gives root's files in a data directory to the user whose directory it is.
pub(super) struct OwnerGuard {
    path: PathBuf,
    folder: File,
    user: u32,
    group: u32,
}

impl OwnerGuard {
    /// `None` unless this process is root, and another user owns the node.
    pub(super) fn of_formatted(data: &Path) -> Option<OwnerGuard> {
        let folder = File::open(data).ok()?;
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let identity = File::from(openat(&folder, "identity.toml", flags, Mode::empty()).ok()?);
        OwnerGuard::new(&identity.metadata().ok()?, data, folder)
    }

    /// `None` unless this process is root, and another user owns `model`.
    pub(super) fn to_owner_of(model: &Path, data: &Path) -> Option<OwnerGuard> {
        OwnerGuard::new(&model.metadata().ok()?, data, File::open(data).ok()?)
    }

    fn new(model: &Metadata, data: &Path, folder: File) -> Option<OwnerGuard> {
        (model.uid() != 0 && geteuid().is_root()).then_some(())?;
        Some(OwnerGuard { path: data.to_owned(), folder, user: model.uid(), group: model.gid() })
    }

    fn give(&self, file: &File, depth: usize) -> io::Result<()> {
        let found = file.metadata()?;
        if found.uid() == 0 && (found.is_dir() || (found.is_file() && found.nlink() == 1)) {
            fchown(file, Some(self.user), Some(self.group))?;
        }
        if !found.is_dir() || depth == DEPTH_MAX {
            return Ok(());
        }
        for entry in Dir::read_from(file)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            let is_unrelated = depth == 0 && !OWN_NAMES.iter().any(|own| name.starts_with(own));
            if is_unrelated || [c".", c"..", c"lost+found"].contains(&entry.file_name()) {
                continue;
            }
            let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            match openat(file, entry.file_name(), flags, Mode::empty()) {
                // A link, a socket, or a file that has just been removed.
                Err(Errno::LOOP | Errno::NXIO | Errno::NOENT) => {}
                opened => self.give(&opened?.into(), depth + 1)?,
            }
        }
        Ok(())
    }
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        if let Err(error) = self.give(&self.folder, 0) {
            let (path, user) = (self.path.display(), self.user);
            warning!("some files still belong to root ({error}); run `chown -R {user} {path}`");
        }
    }
}
