//! Coordination primitives on a [`KeySpace`], similar to ZooKeeper's recipes and Consul's sessions.
//!
//! Each recipe is built from keys, transactions and watches, and documents its guarantees. Locks
//! and elections use etcd's key layout, so `etcdctl lock` and a [`Lock`] exclude each other.
//! Waiting calls survive failovers. All recipes require a key space with linearizable reads.

mod barrier;
mod counter;
mod election;
mod lease;
mod lock;
mod registry;

use std::time::Duration;

pub use barrier::Barrier;
pub use counter::Counter;
pub use election::{Election, Observer};
pub use lease::Lease;
pub use lock::Lock;
pub use registry::{Instance, Registry};

use crate::kv::{KeyRange, KeySpace, KvError, Rejection, Revision};

/// The pause between a recipe's retries, which come on top of the client's own retries.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Retries an idempotent call until it succeeds or fails permanently.
async fn persist<T, F>(call: impl Fn() -> F) -> Result<T, KvError>
where
    F: Future<Output = Result<T, KvError>>,
{
    loop {
        match call().await {
            Err(error) if error.is_transient() => tokio::time::sleep(RETRY_PAUSE).await,
            answered => return answered,
        }
    }
}

/// Waits until one of the keys may have changed after this revision.
async fn wait_for_change(space: &KeySpace, keys: KeyRange, after: Revision) -> Result<(), KvError> {
    let mut watch = space.watch(keys, after.next());
    loop {
        match watch.next().await {
            Ok(_) | Err(KvError::Rejected(Rejection::Compacted(_))) => return Ok(()),
            Err(error) if error.is_transient() => tokio::time::sleep(RETRY_PAUSE).await,
            Err(error) => return Err(error),
        }
    }
}

/// The key prefix of the recipe with this name: `NAME/`.
fn folder_of(name: &[u8]) -> bytes::Bytes {
    [name, b"/"].concat().into()
}

/// Whether a key below `folder` belongs to a recipe with a longer name, as `a/b/1` does below `a/`.
fn is_nested(folder: &[u8], key: &[u8]) -> bool {
    key[folder.len()..].contains(&b'/')
}
