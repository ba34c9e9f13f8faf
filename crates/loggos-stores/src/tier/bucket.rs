//! A tier in S3, GCS or Azure.

use std::cell::Cell;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use loggos_tier::{Pending, PutMode, Store};
use object_store::{ObjectStoreExt, RetryConfig};
use tracing::warn;

use crate::buckets::client::{BucketClient, Tuning};
use crate::buckets::errors::{innermost_cause, is_permanent};

/// The retry limit is low, so that a failure's cause reaches the client before its deadline. Nodes
/// and clients have their own retries.
const RETRIES_MAX: usize = 2;

pub(super) struct Bucket {
    client: BucketClient,
    has_checked_conditions: Cell<bool>,
}

impl Bucket {
    pub(super) fn at(url: &str, has_deadline: bool) -> io::Result<Bucket> {
        let retry = RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() };
        // Every upload is read back, so hashing it for the signature would only cost time.
        let client = BucketClient::at(url, Tuning { retry, unsigned_payload: true, has_deadline })?;
        Ok(Bucket { client, has_checked_conditions: Cell::new(false) })
    }
}

/// Keeps the innermost cause. The outer ones repeat the object's name, and a reply has little room.
fn cause(error: object_store::Error) -> io::Error {
    let text = innermost_cause(&error);
    let message = text.split_once("<Message>").and_then(|(_, rest)| rest.split_once("</Message>"));
    let message = message.map_or(text.as_str(), |(message, _)| message);
    match error {
        object_store::Error::NotFound { .. } => io::Error::new(io::ErrorKind::NotFound, message),
        object_store::Error::AlreadyExists { .. } => io::ErrorKind::AlreadyExists.into(),
        // These codes come from Ceph and MinIO. The large clouds have no capacity limit.
        _ if ["QuotaExceeded", "StorageFull"].iter().any(|code| text.contains(code)) => {
            io::Error::new(io::ErrorKind::StorageFull, message)
        }
        object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } => {
            let text = format!("access is denied, check the node's credentials: {message}");
            io::Error::new(io::ErrorKind::PermissionDenied, text)
        }
        _ if is_permanent(&error) => io::Error::new(io::ErrorKind::PermissionDenied, message),
        _ if text.contains("416 Range Not Satisfiable") => io::ErrorKind::UnexpectedEof.into(),
        _ => io::Error::other(message),
    }
}

impl Store for Bucket {
    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Pending<'_, io::Result<()>> {
        let path = self.client.path(name);
        let is_conditional = mode == PutMode::Create;
        let mode = match mode {
            PutMode::Create => object_store::PutMode::Create,
            // A retry may find the object of an attempt whose reply was lost.
            PutMode::Unique | PutMode::Replace => object_store::PutMode::Overwrite,
        };
        Box::pin(async move {
            let put = || {
                self.client.send(async |store| {
                    store.put_opts(&path, bytes.clone().into(), mode.clone().into()).await
                })
            };
            put().await.map_err(cause).map_err(|error| match error.kind() {
                // The bucket does not exist.
                io::ErrorKind::NotFound => io::Error::new(io::ErrorKind::PermissionDenied, error),
                _ => error,
            })?;
            if is_conditional && !self.has_checked_conditions.replace(true) && put().await.is_ok() {
                warn!(
                    "the tier's store ignores conditional writes, so it cannot keep two clusters \
                     from writing to this prefix at once; upgrade the store"
                );
            }
            Ok(())
        })
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<'_, io::Result<Bytes>> {
        let path = self.client.path(name);
        Box::pin(async move {
            let found = self.client.send(async |store| match range.clone() {
                Some(range) => store.get_range(&path, range).await,
                None => store.get(&path).await?.bytes().await,
            });
            match found.await.map_err(cause) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Bytes::new()),
                found => found,
            }
        })
    }

    fn get_tail(&self, name: &str, bytes: u64) -> Pending<'_, io::Result<(u64, Bytes)>> {
        let (name, path) = (name.to_owned(), self.client.path(name));
        Box::pin(async move {
            // Azure has no ranges that count from the end.
            let found = self.client.send(async |store| store.head(&path).await).await;
            let size = found.map_err(cause)?.size;
            let range = size.saturating_sub(bytes)..size;
            let tail =
                if range.is_empty() { Bytes::new() } else { self.get(&name, Some(range)).await? };
            Ok((size, tail))
        })
    }

    fn list(&self, folder: &str) -> Pending<'_, io::Result<Vec<(String, u64)>>> {
        let path = self.client.path(folder);
        Box::pin(async move {
            let listed =
                self.client.send(async |store| store.list_with_delimiter(Some(&path)).await);
            let listed = listed.await.map_err(cause)?.objects;
            Ok(listed
                .into_iter()
                .filter_map(|of| Some((of.location.filename()?.to_owned(), of.size)))
                .collect())
        })
    }

    fn delete(&self, name: &str) -> Pending<'_, io::Result<()>> {
        let path = self.client.path(name);
        Box::pin(async move {
            self.client.send(async |store| store.delete(&path).await).await.map_err(cause)
        })
    }
}
