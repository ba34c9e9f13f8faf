//! The interfaces through which a worker uses an object store and its thread's runtime.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

pub type Pending<'a, T> = LocalBoxFuture<'a, T>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutMode {
    /// Nobody else writes this name, and nobody reads it before the write has succeeded. The
    /// write may be repeated with the same bytes.
    Unique,
    /// Atomic. Fails with [`io::ErrorKind::AlreadyExists`] instead of replacing an object.
    Create,
    /// Atomic, whether or not the object exists.
    Replace,
}

/// The objects under one prefix. Every request ends eventually. One that fails may still take
/// effect, even much later. [`io::ErrorKind::PermissionDenied`] marks errors that a retry cannot
/// fix.
pub trait Store {
    /// The object is durable when this succeeds.
    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Pending<'_, io::Result<()>>;

    /// Reads an object, or as much of `range` as it has. A missing one gives
    /// [`io::ErrorKind::NotFound`].
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<'_, io::Result<Bytes>>;

    /// The size of an object, and its last `bytes` bytes, or all if it is shorter.
    fn get_tail(&self, name: &str, bytes: u64) -> Pending<'_, io::Result<(u64, Bytes)>> {
        let whole = self.get(name, None);
        Box::pin(async move {
            let whole = whole.await?;
            let size = whole.len() as u64;
            Ok((size, whole.slice(size.saturating_sub(bytes) as usize..)))
        })
    }

    /// The last components of the names in `folder`, each with the size of its object. The list may
    /// lack recent objects.
    fn list(&self, folder: &str) -> Pending<'_, io::Result<Vec<(String, u64)>>>;

    /// A missing object may give [`io::ErrorKind::NotFound`].
    fn delete(&self, name: &str) -> Pending<'_, io::Result<()>>;

    /// Whether earlier requests have shown that a reboot would lose the objects.
    fn is_in_memory(&self) -> bool {
        false
    }

    /// The store's directory without symbolic links. `None` for a bucket, or if it cannot be found.
    fn real_path(&self) -> Pending<'_, Option<PathBuf>> {
        Box::pin(std::future::ready(None))
    }
}

pub trait Environment {
    /// Prepares a client for the store at `url`, without a request.
    fn open(&self, url: &str) -> io::Result<Rc<dyn Store>>;

    fn sleep(&self, duration: Duration) -> Pending<'static, ()>;
}
