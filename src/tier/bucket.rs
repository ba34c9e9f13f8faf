//! A tier in S3, GCS or Azure.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use loggos_tier::{Pending, PutMode, Store};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, ObjectStoreScheme, RetryConfig};

use crate::buckets::errors::{innermost_cause, with_cause};

/// Few, so that the cause of a failure reaches the client before its deadline. Nodes and clients
/// try again by themselves.
const RETRIES_MAX: usize = 2;

pub(super) struct Bucket {
    store: Box<dyn ObjectStore>,
    prefix: Path,
}

impl Bucket {
    pub(super) fn at(url: &str) -> io::Result<Bucket> {
        let parsed = url.parse().map_err(io::Error::other)?;
        let options = crate::buckets::prepare(&parsed)?;
        let (scheme, prefix) = ObjectStoreScheme::parse(&parsed).map_err(io::Error::other)?;
        let retry = RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() };
        // The builders have the same methods, but no trait.
        macro_rules! build {
            ($builder:expr) => {{
                let known = options.iter().filter_map(|(key, of)| Some((key.parse().ok()?, of)));
                let builder =
                    known.fold($builder, |builder, (key, of)| builder.with_config(key, of));
                Box::new(builder.with_url(url).with_retry(retry).build().map_err(with_cause)?)
            }};
        }
        let store: Box<dyn ObjectStore> = match scheme {
            // Every upload is read back, so hashing it for the signature would only cost time.
            ObjectStoreScheme::AmazonS3 => {
                build!(AmazonS3Builder::new().with_unsigned_payload(true))
            }
            ObjectStoreScheme::GoogleCloudStorage => build!(GoogleCloudStorageBuilder::new()),
            ObjectStoreScheme::MicrosoftAzure => build!(MicrosoftAzureBuilder::new()),
            _ => return Err(io::Error::other("it is no URL of S3, GCS or Azure")),
        };
        Ok(Bucket { store, prefix })
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), Path::join)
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
        object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } => {
            io::Error::other(format!("access is denied, check the node's credentials: {message}"))
        }
        _ if text.contains("416 Range Not Satisfiable") => io::ErrorKind::UnexpectedEof.into(),
        _ => io::Error::other(message),
    }
}

impl Store for Bucket {
    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Pending<'_, io::Result<()>> {
        let path = self.path(name);
        let mode = match mode {
            PutMode::Create => object_store::PutMode::Create,
            // A retry may find the object of an attempt whose reply was lost.
            PutMode::Unique | PutMode::Replace => object_store::PutMode::Overwrite,
        };
        Box::pin(async move {
            self.store.put_opts(&path, bytes.into(), mode.into()).await.map(drop).map_err(cause)
        })
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<'_, io::Result<Bytes>> {
        let path = self.path(name);
        Box::pin(async move {
            let found = match range {
                Some(range) => self.store.get_range(&path, range).await,
                None => async { self.store.get(&path).await?.bytes().await }.await,
            };
            match found.map_err(cause) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Bytes::new()),
                found => found,
            }
        })
    }

    fn list(&self, folder: &str) -> Pending<'_, io::Result<Vec<String>>> {
        let path = self.path(folder);
        Box::pin(async move {
            let listed = self.store.list_with_delimiter(Some(&path)).await.map_err(cause)?.objects;
            Ok(listed
                .into_iter()
                .filter_map(|of| of.location.filename().map(String::from))
                .collect())
        })
    }

    fn delete(&self, name: &str) -> Pending<'_, io::Result<()>> {
        let path = self.path(name);
        Box::pin(async move { self.store.delete(&path).await.map_err(cause) })
    }
}
