//! The objects of a set in S3, GCS or Azure.

use std::io;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, ObjectStoreScheme, PutMode, parse_url_opts};
use tokio::runtime::{Builder, Runtime};

use crate::buckets::errors::with_cause;

pub(crate) struct Bucket {
    store: Box<dyn ObjectStore>,
    /// Its URL, without the prefix.
    origin: String,
    prefix: Path,
    runtime: Runtime,
}

fn origin_of(url: &str) -> String {
    Vec::from_iter(url.split('/').take(3)).join("/")
}

impl Bucket {
    /// Credentials and endpoints come from each provider's usual variables.
    pub(super) fn at(url: &str) -> io::Result<Bucket> {
        let origin = origin_of(url);
        let url = url.parse().map_err(io::Error::other)?;
        let options = crate::buckets::prepare(&url)?;
        let (store, prefix) = parse_url_opts(&url, options).map_err(with_cause)?;
        Ok(Bucket {
            store,
            origin,
            prefix,
            runtime: Builder::new_current_thread().enable_all().build()?,
        })
    }

    pub(super) fn get(&self, name: &str) -> io::Result<Bytes> {
        let path = self.prefix.clone().join(name);
        match self.runtime.block_on(async { self.store.get(&path).await?.bytes().await }) {
            Err(error @ object_store::Error::PermissionDenied { .. }) => {
                Err(io::Error::other(format!(
                    "{error}; check the credentials, and that they may read objects and list the \
                     bucket (s3:GetObject and s3:ListBucket)"
                )))
            }
            found => found.map_err(with_cause),
        }
    }

    /// The prefix that `url` names, if it is in this bucket.
    pub(super) fn prefix_of(&self, url: &str) -> Option<Path> {
        let (_, prefix) = ObjectStoreScheme::parse(&url.parse().ok()?).ok()?;
        (origin_of(url) == self.origin).then_some(prefix)
    }

    pub(super) fn copy(&self, prefix: Path, source: &str, name: &str) -> io::Result<()> {
        let from = source.split('/').fold(prefix, Path::join);
        let to = self.prefix.clone().join(name);
        self.runtime.block_on(self.store.copy(&from, &to)).map_err(with_cause)
    }

    pub(super) fn put(&self, name: &str, bytes: Bytes, replaces: bool) -> io::Result<()> {
        let mode = if replaces { PutMode::Overwrite } else { PutMode::Create };
        let path = self.prefix.clone().join(name);
        let request = self.store.put_opts(&path, bytes.into(), mode.into());
        self.runtime.block_on(request).map(drop).map_err(with_cause)
    }
}
