//! Storage for a set: a directory or, with the `object-storage` feature, S3, GCS or Azure.
//!
//! Guarantee: objects are written atomically, and are durable when the write returns.

use std::cell::OnceCell;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use loggos_stores::directory::{Directory, Volatility};
use rustix::fs::{Advice, fadvise};

#[cfg(feature = "object-storage")]
use super::bucket::Bucket;
use super::error::BackupError;

/// The object that holds the number of the last point.
pub(crate) const LATEST: &str = "latest";
const SAME_STORE: &str = "the tier is in the same store";

/// Whether a write may take the place of an object with the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    Keep,
    Replace,
}

pub enum Store {
    Folder(Folder),
    #[cfg(feature = "object-storage")]
    Bucket(Bucket),
}

/// A backup directory, which is kept open after its first use. Otherwise, while a share was
/// unmounted, a point's objects could be written to the directory hidden under the mount point.
pub struct Folder {
    path: PathBuf,
    opened: OnceCell<Directory>,
}

impl Folder {
    fn open(&self) -> io::Result<&Directory> {
        if let Some(directory) = self.opened.get() {
            return Ok(directory);
        }
        Directory::open(&self.path).map(|directory| self.opened.get_or_init(|| directory))
    }
}

fn failed(name: &str) -> impl FnOnce(io::Error) -> BackupError {
    move |source| BackupError::Store { name: name.to_owned(), source }
}

impl Store {
    /// The store at a path or a URL. Nothing is read or made yet.
    pub fn at(place: &str) -> Result<Store, BackupError> {
        if !place.contains("://") {
            let has_scheme = ["s3:", "gs:", "az:"].iter().any(|scheme| place.starts_with(scheme));
            if place.is_empty() || (has_scheme && !Path::new(place).is_dir()) {
                let why = "expected a directory, or a URL such as s3://bucket/prefix";
                return Err(failed(&format!("{place:?}"))(io::Error::other(why)));
            }
            return Ok(Store::Folder(Folder { path: place.into(), opened: OnceCell::new() }));
        }
        #[cfg(feature = "object-storage")]
        let opened = Bucket::at(place).map(Store::Bucket);
        #[cfg(not(feature = "object-storage"))]
        let opened = Err(io::Error::other("this needs a build with `--features object-storage`"));
        opened.map_err(failed(place))
    }

    /// The folder, which must exist before anything is written.
    pub fn folder(&self) -> Option<&Path> {
        match self {
            Store::Folder(folder) => Some(&folder.path),
            #[cfg(feature = "object-storage")]
            Store::Bucket(_) => None,
        }
    }

    /// The reason why the folder is not durable storage, if any. The folder must exist.
    pub fn volatility(&self) -> Result<Option<Volatility>, BackupError> {
        match self {
            Store::Folder(folder) => folder
                .open()
                .map(Directory::volatility)
                .map_err(failed(&folder.path.to_string_lossy())),
            #[cfg(feature = "object-storage")]
            Store::Bucket(_) => Ok(None),
        }
    }

    /// The object, if there is one.
    pub(crate) fn get(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let found = match self {
            Store::Folder(folder) => folder
                .open()
                .and_then(|directory| std::fs::read(directory.path().join(name)))
                .map(Bytes::from),
            #[cfg(feature = "object-storage")]
            Store::Bucket(bucket) => bucket.get(name),
        };
        match found {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(Some).map_err(failed(name)),
        }
    }

    /// Whether [`Store::copy`] can copy objects from the tier at `url`.
    pub(crate) fn shares_store_with(&self, url: &str) -> bool {
        match self {
            Store::Folder(_) => folder_of(url).is_some_and(Path::is_dir),
            #[cfg(feature = "object-storage")]
            Store::Bucket(bucket) => bucket.prefix_of(url).is_some(),
        }
    }

    /// Copies the object `source` of the tier at `url`. The caller must verify the copy.
    pub(crate) fn copy(&self, url: &str, source: &str, name: &str) -> Result<(), BackupError> {
        let copied = match self {
            // `io::copy` leaves the work to the file system or its server.
            Store::Folder(folder) => File::open(folder_of(url).expect(SAME_STORE).join(source))
                .and_then(|file| write_file(folder, name, file, Existing::Replace)),
            #[cfg(feature = "object-storage")]
            Store::Bucket(bucket) => {
                bucket.copy(bucket.prefix_of(url).expect(SAME_STORE), source, name)
            }
        };
        copied.map_err(failed(&format!("{url}/{source}")))
    }

    /// Writes an object, and reads it back.
    pub(crate) fn put(
        &self,
        name: &str,
        bytes: Bytes,
        existing: Existing,
    ) -> Result<(), BackupError> {
        let is_stored = || self.get(name).is_ok_and(|stored| stored.as_ref() == Some(&bytes));
        let written = match self {
            Store::Folder(folder) => match write_file(folder, name, &bytes[..], existing) {
                // A file server may repeat a request whose reply was lost.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && is_stored() => {
                    folder.open().and_then(|directory| File::open(directory.path())?.sync_all())
                }
                written => written,
            },
            // After a lost reply, the client gives up or finds its own object in the way.
            #[cfg(feature = "object-storage")]
            Store::Bucket(bucket) => bucket
                .put(name, bytes.clone(), existing == Existing::Replace)
                .or_else(|error| if is_stored() { Ok(()) } else { Err(error) }),
        };
        written.map_err(failed(name))?;
        if self.get(name)? != Some(bytes) {
            return Err(failed(name)(io::Error::other(
                "the data read back differs from the data written",
            )));
        }
        Ok(())
    }
}

fn folder_of(url: &str) -> Option<&Path> {
    url.strip_prefix("file://").map(Path::new)
}

fn write_file(
    folder: &Folder,
    name: &str,
    mut content: impl Read,
    existing: Existing,
) -> io::Result<()> {
    let folder = &folder.open()?.path();
    let mut temporary = tempfile::NamedTempFile::new_in(folder)?;
    if let Ok(latest) = folder.join(LATEST).metadata() {
        // After a backup by root, the set's owner must still be able to read it. Other users, and
        // some network file systems, cannot change the owner.
        _ = fchown(temporary.as_file(), Some(latest.uid()), Some(latest.gid()));
    }
    io::copy(&mut content, temporary.as_file_mut())?;
    temporary.as_file().sync_all()?;
    // Drop the cached pages, so that verification reads from the disk.
    fadvise(temporary.as_file(), 0, None, Advice::DontNeed)?;
    match existing {
        Existing::Keep => temporary.persist_noclobber(folder.join(name))?,
        Existing::Replace => temporary.persist(folder.join(name))?,
    };
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_repeated_write_succeeds_only_with_the_same_content() {
        let scratch = tempfile::tempdir().unwrap();
        let store = Store::at(scratch.path().to_str().unwrap()).unwrap();
        let put =
            |content: &'static str| store.put("point", content.into(), Existing::Keep).is_ok();
        assert_eq!(["own", "own", "another"].map(put), [true, true, false]);
    }

    #[test]
    fn a_set_stays_in_one_directory_when_its_path_leads_elsewhere() {
        let scratch = tempfile::tempdir().unwrap();
        let [mount, share] = ["mount", "share"].map(|name| scratch.path().join(name));
        fs::create_dir(&mount).unwrap();
        let store = Store::at(mount.to_str().unwrap()).unwrap();
        assert_eq!(store.get(LATEST).unwrap(), None);
        fs::rename(&mount, &share).unwrap();
        fs::create_dir(&mount).unwrap();
        store.put("object", "records".into(), Existing::Keep).unwrap();
        assert!(share.join("object").exists() && !mount.join("object").exists());
    }
}
