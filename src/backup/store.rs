//! Storage for a set: a directory or, with the `object-storage` feature, S3, GCS or Azure.
//!
//! Guarantee: objects are written atomically, and are durable when the write returns.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{Advice, fadvise};

use super::error::BackupError;

/// Whether a write may take the place of an object with the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Keep,
    Replace,
}

pub(crate) enum Store {
    Folder(PathBuf),
    #[cfg(feature = "object-storage")]
    Bucket(bucket::Bucket),
}

fn failed(name: &str) -> impl FnOnce(io::Error) -> BackupError {
    move |source| BackupError::Store { name: name.to_owned(), source }
}

impl Store {
    /// The store at a path or a URL. Nothing is read or made yet.
    pub(crate) fn at(place: &str) -> Result<Store, BackupError> {
        if !place.contains("://") {
            return Ok(Store::Folder(place.into()));
        }
        #[cfg(feature = "object-storage")]
        let opened = bucket::Bucket::at(place).map(Store::Bucket);
        #[cfg(not(feature = "object-storage"))]
        let opened = Err(io::Error::other("this needs a build with `--features object-storage`"));
        opened.map_err(failed(place))
    }

    /// The folder, which must exist before anything is written.
    pub(crate) fn folder(&self) -> Option<&Path> {
        match self {
            Store::Folder(folder) => Some(folder),
            #[cfg(feature = "object-storage")]
            Store::Bucket(_) => None,
        }
    }

    /// The object, if there is one.
    pub(super) fn get(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let found = match self {
            Store::Folder(folder) => std::fs::read(folder.join(name)).map(Bytes::from),
            #[cfg(feature = "object-storage")]
            Store::Bucket(bucket) => bucket.get(name),
        };
        match found {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(Some).map_err(failed(name)),
        }
    }

    /// Writes an object, and reads it back.
    pub(super) fn put(
        &self,
        name: &str,
        bytes: Bytes,
        existing: Existing,
    ) -> Result<(), BackupError> {
        let written = match self {
            Store::Folder(folder) => write_file(folder, name, &bytes, existing),
            #[cfg(feature = "object-storage")]
            Store::Bucket(bucket) => bucket.put(name, bytes.clone(), existing),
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

fn write_file(folder: &Path, name: &str, bytes: &[u8], existing: Existing) -> io::Result<()> {
    let mut temporary = tempfile::NamedTempFile::new_in(folder)?;
    temporary.write_all(bytes)?;
    temporary.as_file().sync_all()?;
    // So that it is read back from the disk.
    fadvise(temporary.as_file(), 0, None, Advice::DontNeed)?;
    match existing {
        Existing::Keep => temporary.persist_noclobber(folder.join(name))?,
        Existing::Replace => temporary.persist(folder.join(name))?,
    };
    File::open(folder)?.sync_all()
}

#[cfg(feature = "object-storage")]
mod bucket {
    use std::io;

    use bytes::Bytes;
    use object_store::path::Path;
    use object_store::{ObjectStore, ObjectStoreExt, PutMode, parse_url_opts};
    use tokio::runtime::{Builder, Runtime};

    use super::Existing;

    pub(crate) struct Bucket {
        store: Box<dyn ObjectStore>,
        prefix: Path,
        runtime: Runtime,
    }

    impl Bucket {
        /// Credentials and endpoints come from each provider's usual variables.
        pub(super) fn at(url: &str) -> io::Result<Bucket> {
            let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
                Some((name.to_str()?.to_lowercase(), value.into_string().ok()?))
            };
            let is_option =
                |name: &str| ["aws_", "google_", "azure_"].iter().any(|of| name.starts_with(of));
            let options = std::env::vars_os().filter_map(text).filter(|(name, _)| is_option(name));
            let (store, prefix) = parse_url_opts(&url.parse().map_err(io::Error::other)?, options)?;
            Ok(Bucket {
                store,
                prefix,
                runtime: Builder::new_current_thread().enable_all().build()?,
            })
        }

        pub(super) fn get(&self, name: &str) -> io::Result<Bytes> {
            let path = self.prefix.clone().join(name);
            Ok(self.runtime.block_on(async { self.store.get(&path).await?.bytes().await })?)
        }

        pub(super) fn put(&self, name: &str, bytes: Bytes, existing: Existing) -> io::Result<()> {
            let mode =
                if existing == Existing::Keep { PutMode::Create } else { PutMode::Overwrite };
            let path = self.prefix.clone().join(name);
            self.runtime.block_on(self.store.put_opts(&path, bytes.into(), mode.into()))?;
            Ok(())
        }
    }
}
