//! A barrier: processes wait until enough of them have come.

use bytes::Bytes;

use super::{folder_of, persist, wait_for_change};
use crate::kv::{Delete, KeyRange, KeySpace, KvError, LeaseId, Put, Range, Txn};

/// Holds processes back until so many have arrived. Each has the key `NAME/waiting/LEASE`, and the
/// key `NAME/open` lets all of them pass.
///
/// Guarantee: nobody passes before that many leases have waited at one moment. From then on
/// everybody passes, also who comes late, until it is [reset](Barrier::reset).
#[derive(Clone, Debug)]
pub struct Barrier {
    space: KeySpace,
    folder: Bytes,
    count: u64,
}

impl Barrier {
    /// The barrier of this name, for `count` processes.
    pub fn new(space: &KeySpace, name: impl AsRef<[u8]>, count: u64) -> Barrier {
        Barrier { space: space.clone(), folder: folder_of(name.as_ref()), count }
    }

    fn key(&self, last: &str) -> Bytes {
        [&self.folder, last.as_bytes()].concat().into()
    }

    /// Arrives with a lease of this process alone, and waits until the barrier is open.
    pub async fn wait(&self, lease: LeaseId) -> Result<(), KvError> {
        let (space, open) = (&self.space, self.key("open"));
        let arrive = Put::new(self.key(&format!("waiting/{:x}", lease.0)), "").with_lease(lease);
        persist(|| space.txn(Txn::of(arrive.clone()))).await?;
        let all = Range { keys_only: true, ..Range::new(KeyRange::prefix(self.folder.clone())) };
        loop {
            let found = persist(|| space.range(all.clone())).await?;
            if found.value.kvs.iter().any(|kv| kv.key == open) {
                return Ok(());
            }
            // Every waiter looks, so it opens although the last one dies on its arrival.
            if found.value.count >= self.count {
                return persist(|| space.put(open.clone(), "")).await.map(drop);
            }
            wait_for_change(space, all.keys.clone(), found.header.revision).await?;
        }
    }

    /// Closes it again, once all have passed.
    pub async fn reset(&self) -> Result<(), KvError> {
        self.space.txn(Txn::of(Delete::new(KeyRange::prefix(self.folder.clone())))).await.map(drop)
    }
}
