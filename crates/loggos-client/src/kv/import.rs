//! Imports, which fill an empty key space with keys that keep their revisions.

use loggos_protocol::kv::{ImportEnd, ImportPart, SpaceChange};

use super::{KeySpace, KeyValue, KvError, LeaseId, LeaseStatus, Revision};

/// The usual size of one request, measured by [`KeyValue::size`].
const PART_BYTES: usize = 512 * 1024;

/// Why an import failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The key space has keys or leases, or another import replaced this one. No effect.
    #[error("the key space is not empty, or another import into it is running")]
    InUse,
    /// A request of the import failed.
    #[error(transparent)]
    Request(#[from] KvError),
}

/// An import in progress. Readers see none of it until [`Import::commit`], and all of it after.
///
/// An import that is neither committed nor aborted counts against the quota until the next import
/// into the key space, or until the key space is removed.
#[derive(Debug)]
pub struct Import {
    space: KeySpace,
    part: ImportPart,
    part_bytes: usize,
    parts: u64,
}

impl KeySpace {
    /// Starts an import into this key space, which must have no keys or leases. This needs the
    /// permissions `append` and `manage`, and raises the cluster's feature level to 4.
    pub fn import(&self) -> Import {
        let import = self.client().for_keys().1.unique_number();
        let part = ImportPart { import, ..ImportPart::default() };
        Import { space: self.clone(), part, part_bytes: 0, parts: 0 }
    }
}

impl Import {
    /// Adds a lease, whose time to live starts when the import is committed.
    pub async fn add_lease(&mut self, id: LeaseId, ttl_s: u64) -> Result<(), ImportError> {
        self.make_room(KeyValue::OVERHEAD_BYTES).await?;
        self.part.leases.push(LeaseStatus { id, ttl_s, remaining_ms: 0, keys: Vec::new() });
        Ok(())
    }

    /// Adds a key. Its lease, if it has one, must have been added before.
    pub async fn add_key(&mut self, kv: KeyValue) -> Result<(), ImportError> {
        self.make_room(kv.size()).await?;
        self.part.keys.push(kv);
        Ok(())
    }

    /// Makes the keys visible, and returns the key space's new revision. That is `revision`, unless
    /// the key space had already reached it. There is no history before it.
    pub async fn commit(&mut self, revision: Revision) -> Result<Revision, ImportError> {
        self.send_part().await?;
        let end = ImportEnd { import: self.part.import, parts: self.parts, revision };
        self.send(SpaceChange::Commit(end)).await
    }

    /// Discards the keys and leases that were added, unless they were committed.
    pub async fn abort(self) -> Result<(), KvError> {
        if self.parts > 0 {
            self.space.administer(SpaceChange::Abort(self.part.import)).await?;
        }
        Ok(())
    }

    async fn make_room(&mut self, bytes: usize) -> Result<(), ImportError> {
        if self.part_bytes > 0 && self.part_bytes + bytes > PART_BYTES {
            self.send_part().await?;
        }
        self.part_bytes += bytes;
        Ok(())
    }

    async fn send_part(&mut self) -> Result<(), ImportError> {
        let next = ImportPart { import: self.part.import, ..ImportPart::default() };
        let part = std::mem::replace(&mut self.part, next);
        // Counted first, so that an import which lost a part cannot be committed.
        (self.part_bytes, self.parts) = (0, self.parts + 1);
        self.send(SpaceChange::Stage(part)).await.map(drop)
    }

    async fn send(&self, change: SpaceChange) -> Result<Revision, ImportError> {
        let done = self.space.administer(change).await?;
        if done.value { Ok(done.header.revision) } else { Err(ImportError::InUse) }
    }
}
