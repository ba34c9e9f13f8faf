//! Stores a backup set's objects in S3, GCS or Azure.

use std::io;

use bytes::Bytes;
use loggos_stores::buckets::client::{BucketClient, Tuning};
use loggos_stores::buckets::errors::with_cause;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, ObjectStoreScheme, PutMode};
use tokio::runtime::{Builder, Runtime};

pub struct Bucket {
    client: Box<BucketClient>,
    /// The bucket's URL, without the prefix.
    origin: String,
    runtime: Runtime,
}

fn origin_of(url: &str) -> String {
    Vec::from_iter(url.split('/').take(3)).join("/")
}

impl Bucket {
    /// Credentials and endpoints come from each provider's usual variables.
    pub(crate) fn at(url: &str) -> io::Result<Bucket> {
        Ok(Bucket {
            client: Box::new(BucketClient::at(url, Tuning::default())?),
            origin: origin_of(url),
            runtime: Builder::new_current_thread().enable_all().build()?,
        })
    }

    fn send<T>(
        &self,
        request: impl AsyncFn(&dyn ObjectStore) -> object_store::Result<T>,
    ) -> object_store::Result<T> {
        self.runtime.block_on(self.client.send(request))
    }

    pub(crate) fn get(&self, name: &str) -> io::Result<Bytes> {
        let path = self.client.path(name);
        match self.send(async |store| store.get(&path).await?.bytes().await) {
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
    pub(crate) fn prefix_of(&self, url: &str) -> Option<Path> {
        let (_, prefix) = ObjectStoreScheme::parse(&url.parse().ok()?).ok()?;
        (origin_of(url) == self.origin).then_some(prefix)
    }

    pub(crate) fn copy(&self, prefix: Path, source: &str, name: &str) -> io::Result<()> {
        let from = source.split('/').fold(prefix, Path::join);
        let to = self.client.path(name);
        self.send(async |store| store.copy(&from, &to).await).map_err(with_cause)
    }

    pub(crate) fn put(&self, name: &str, bytes: Bytes, replaces: bool) -> io::Result<()> {
        let mode = if replaces { PutMode::Overwrite } else { PutMode::Create };
        let path = self.client.path(name);
        self.send(async |store| {
            store.put_opts(&path, bytes.clone().into(), mode.clone().into()).await
        })
        .map(drop)
        .map_err(with_cause)
    }
}
