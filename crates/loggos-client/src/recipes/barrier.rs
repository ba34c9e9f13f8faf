//! A barrier at which processes wait until enough of them have arrived.

use bytes::Bytes;

use super::{folder_of, persist, wait_for_change};
use crate::kv::{Delete, KeyRange, KeySpace, KvError, LeaseId, Put, Range, Txn};

/// Blocks processes until a given number have arrived. Each waiter creates the key
/// `NAME/waiting/LEASE`, and the key `NAME/open` releases them all.
///
/// Guarantee: no process passes until that many leases are waiting at the same time. After that,
/// every process passes, including latecomers, until the barrier is [reset](Barrier::reset).
#[derive(Clone, Debug)]
pub struct Barrier {
    space: KeySpace,
    folder: Bytes,
    count: u64,
}

impl Barrier {
    /// Returns a handle to the named barrier, which opens once `count` processes are waiting.
    pub fn new(space: &KeySpace, name: impl AsRef<[u8]>, count: u64) -> Barrier {
        Barrier { space: space.clone(), folder: folder_of(name.as_ref()), count }
    }

    fn key(&self, last: &str) -> Bytes {
        [&self.folder, last.as_bytes()].concat().into()
    }

    /// Waits until the barrier opens. The lease must not be shared with another process.
    pub async fn wait(&self, lease: LeaseId) -> Result<(), KvError> {
        let (space, open, waiters) = (&self.space, self.key("open"), self.key("waiting/"));
        let arrive = Put::new(self.key(&format!("waiting/{:x}", lease.0)), "").with_lease(lease);
        persist(|| space.txn(Txn::of(arrive.clone()))).await?;
        let all = Range { keys_only: true, ..Range::new(KeyRange::prefix(self.folder.clone())) };
        loop {
            let found = persist(|| space.range(all.clone())).await?;
            if found.value.kvs.iter().any(|kv| kv.key == open) {
                return Ok(());
            }
            // Every waiter checks the count, so the barrier opens even if the last process crashes
            // right after arriving.
            let waiting = found.value.kvs.iter().filter(|kv| kv.key.starts_with(&waiters));
            if waiting.count() as u64 >= self.count {
                return persist(|| space.put(open.clone(), "")).await.map(drop);
            }
            wait_for_change(space, all.keys.clone(), found.header.revision).await?;
        }
    }

    /// Closes the barrier again. Call this after all processes have passed.
    pub async fn reset(&self) -> Result<(), KvError> {
        let own = [KeyRange::key(self.key("open")), KeyRange::prefix(self.key("waiting/"))];
        let success = own.map(|keys| Delete::new(keys).into()).into();
        self.space.txn(Txn { success, ..Txn::default() }).await.map(drop)
    }
}
