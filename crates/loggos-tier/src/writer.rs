//! Writes single objects and reads them back. Each request is retried with a growing pause, so a
//! store that throttles or drops some requests does not fail a whole upload.

use std::cell::{OnceCell, RefCell};
use std::io::{self, ErrorKind};

use bytes::Bytes;
use futures_util::future::join_all;
use loggos_io::tier::{TierError, TierErrorKind, UploadReport};

use crate::limits::TierLimits;
use crate::objects::Objects;
use crate::store::{Environment, PutMode};

/// The pause before a retry starts at `retry_pause` and doubles with each retry, at most this many
/// times.
const PAUSE_DOUBLINGS_MAX: u32 = 4;

pub(crate) struct Writer<'a> {
    pub objects: &'a Objects,
    pub environment: &'a dyn Environment,
    pub limits: &'a TierLimits,
    /// The objects that [`Writer::store`] has begun to write, with their sizes.
    pub begun: RefCell<Vec<(String, u64)>>,
    /// The first error that made a rewrite skip an object.
    pub skipped: OnceCell<TierError>,
}

impl Writer<'_> {
    /// Writes an object under a name that nobody else uses, and compares the stored bytes.
    pub(crate) async fn store(&self, name: &str, bytes: Bytes) -> Result<(), TierError> {
        self.begun.borrow_mut().push((name.to_owned(), bytes.len() as u64));
        self.put(name, &bytes, PutMode::Unique).await?;
        let written = digest(&bytes);
        drop(bytes);
        if digest(&self.get(name).await?) != written {
            let what = "is damaged: the data read back differs from the data written";
            return Err(self.objects.error(TierErrorKind::Damaged, name, what));
        }
        Ok(())
    }

    pub(crate) fn report(&self) -> UploadReport {
        // Do not count the objects that go with a head. They only replace earlier ones, so they do
        // not make the tier grow.
        let (begun, objects) = (self.begun.borrow(), self.objects);
        let folders = [objects.heads_folder(), objects.commits_folder()];
        let added = begun.iter().filter(|(name, _)| !folders.iter().any(|of| name.starts_with(of)));
        UploadReport {
            added_bytes: added.map(|(_, size)| size).sum(),
            skipped: self.skipped.get().cloned(),
        }
    }

    /// Deletes the objects of an upload that has failed. What is left becomes garbage later.
    pub(crate) async fn withdraw(&self) {
        join_all(self.begun.take().iter().map(|(name, _)| self.objects.delete(name))).await;
    }

    /// Writes an object, with retries. Also succeeds if the object already exists, since a failed
    /// attempt may have created it. The caller must therefore read it back to check its content.
    pub(crate) async fn put(
        &self,
        name: &str,
        bytes: &Bytes,
        mode: PutMode,
    ) -> Result<(), TierError> {
        match self.retry(name, || self.objects.request_put(name, bytes.clone(), mode)).await {
            Err(error)
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                let what = format!("cannot be written, because the store is full: {error}");
                Err(self.objects.error(TierErrorKind::Full, name, what))
            }
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(self.objects.failed(name, "written", &error))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, TierError> {
        let read = self.retry(name, || self.objects.request_get(name, None)).await;
        read.map_err(|error| self.objects.read_failed(name, &error))
    }

    pub(crate) async fn retry<T, F: Future<Output = io::Result<T>>>(
        &self,
        name: &str,
        request: impl Fn() -> F,
    ) -> io::Result<T> {
        self.retry_if(is_transient, name, request).await
    }

    /// Retries a read or a check while the store is unavailable, since a transient failure would
    /// waste the whole job.
    pub(crate) async fn check<T, F: Future<Output = Result<T, TierError>>>(
        &self,
        check: impl Fn() -> F,
    ) -> Result<T, TierError> {
        self.retry_if(|error: &TierError| error.kind == TierErrorKind::Unavailable, "", check).await
    }

    async fn retry_if<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        is_transient: fn(&E) -> bool,
        name: &str,
        request: impl Fn() -> F,
    ) -> Result<T, E> {
        for retry in 0..self.limits.retries_max {
            match request().await {
                Err(error) if is_transient(&error) => {}
                result => return result,
            }
            // Add jitter, so that objects that were throttled together are not retried together.
            let percent = 50 + (digest(name.as_bytes()).rotate_left(retry * 7) % 100) as u32;
            let pause = self.limits.retry_pause * (1 << retry.min(PAUSE_DOUBLINGS_MAX));
            self.environment.sleep(pause * percent / 100).await;
        }
        request().await
    }
}

fn is_transient(error: &io::Error) -> bool {
    use ErrorKind::{AlreadyExists, NotFound, PermissionDenied, ReadOnlyFilesystem};
    use ErrorKind::{QuotaExceeded, StorageFull};
    !matches!(
        error.kind(),
        AlreadyExists
            | NotFound
            | PermissionDenied
            | QuotaExceeded
            | ReadOnlyFilesystem
            | StorageFull
    )
}

/// Hashes an object's bytes. A CRC would not work: each chunk ends in its own CRC, and the CRC of
/// data followed by its CRC is a constant, so objects with different content could match.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot(bytes)
}
