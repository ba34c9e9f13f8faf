//! A fair lock with a fencing token.
//!
//! Each contender puts the key `NAME/LEASE`, and the oldest key holds the lock. A waiter watches
//! only the key before its own, so a release wakes one. Source: Hunt et al., *ZooKeeper*, section
//! 2.4; for the token, Burrows, *The Chubby lock service*, section 2.4.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::{folder_of, is_nested, persist, wait_for_change};
use crate::FenceToken;
use crate::kv::{
    Compare, Delete, Field, Header, KeyRange, KeySpace, KvError, LeaseId, Put, Range, Rejection,
    Revision, SortBy, Txn,
};

/// A held lock. It is held until it is released or dropped, or until its lease ends.
///
/// Guarantee: the lock is granted in request order, and each holder has a higher
/// [token](Lock::token) than all earlier holders. A paused holder may not know that it has lost the
/// lock, so the protected resource must check the fencing token or [`Lock::is_held`].
#[derive(Debug)]
pub struct Lock {
    space: KeySpace,
    key: Bytes,
    /// The creation revision of the key, which is also the fencing token.
    created: Revision,
    /// The revision of the key's last put, or 0 if dropping this handle must not release the lock.
    written: AtomicU64,
}

impl Lock {
    /// Waits for the lock. A call that is cancelled while waiting leaves the queue; one that is
    /// cancelled earlier may keep its place until the lease ends. Calls that use the same lease
    /// share one place in the queue, and share the lock.
    ///
    /// # Errors
    /// [`Rejection::LeaseNotFound`] if the lease ends before the lock is acquired.
    pub async fn acquire(
        space: &KeySpace,
        name: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Lock, KvError> {
        Lock::acquire_with(space, name.as_ref(), lease, Bytes::new()).await
    }

    pub(super) async fn acquire_with(
        space: &KeySpace,
        name: &[u8],
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Lock, KvError> {
        if lease == LeaseId::NONE {
            return Err(Rejection::LeaseNotFound.into());
        }
        let folder = folder_of(name);
        let key = Bytes::from([&folder, format!("{:x}", lease.0).as_bytes()].concat());
        let put = Put::new(key.clone(), value).with_lease(lease);
        let own = Range::new(KeyRange::key(key.clone()));
        let enter = Txn { success: vec![put.into(), own.into()], ..Txn::default() };
        let entered = persist(|| space.txn(enter.clone())).await?;
        let created = entered.value.first_key().ok_or(Rejection::KeyNotFound)?.create_revision;
        let lock =
            Lock { space: space.clone(), key, created, written: entered.header.revision.0.into() };
        let mut before = Range {
            create_revision_max: Revision(lock.created.0 - 1),
            sort_by: SortBy::CreateRevision,
            is_descending: true,
            keys_only: true,
            limit: 1,
            ..Range::new(KeyRange::prefix(folder.clone()))
        };
        loop {
            let look = Txn::when(lock.is_held(), before.clone());
            let found = persist(|| space.txn(look.clone())).await?;
            if !found.value.succeeded {
                return Err(Rejection::LeaseNotFound.into());
            }
            let Some(other) = found.value.first_key() else { return Ok(lock) };
            if is_nested(&folder, &other.key) {
                before.create_revision_max = Revision(other.create_revision.0 - 1);
            } else {
                let key = KeyRange::key(other.key.clone());
                wait_for_change(space, key, found.header.revision).await?;
            }
        }
    }

    /// Creates a handle to a [kept](Lock::keep) lock from its key and the key's creation revision.
    /// Dropping this handle does not release the lock.
    pub fn adopt(space: &KeySpace, key: Bytes, created: Revision) -> Lock {
        Lock { space: space.clone(), key, created, written: AtomicU64::new(0) }
    }

    /// Consumes the handle without releasing the lock. Returns the key and its creation revision.
    pub fn keep(mut self) -> (Bytes, Revision) {
        *self.written.get_mut() = 0;
        (self.key.clone(), self.created)
    }

    /// The fencing token, for use in [`AppendOptions::fence`](crate::AppendOptions::fence).
    pub fn token(&self) -> FenceToken {
        FenceToken(self.created.0)
    }

    /// A transaction condition that is true only while this lock is held.
    pub fn is_held(&self) -> Compare {
        Compare::equal(self.key.clone(), Field::CreateRevision(self.created))
    }

    /// Waits until the lock is known to be lost. Unlike this method, [`super::Lease::lost`] also
    /// returns when the cluster is unreachable.
    pub async fn lost(&self) -> Result<(), KvError> {
        let look = Txn { compares: vec![self.is_held()], ..Txn::default() };
        loop {
            let found = persist(|| self.space.txn(look.clone())).await?;
            if !found.value.succeeded {
                return Ok(());
            }
            let key = KeyRange::key(self.key.clone());
            wait_for_change(&self.space, key, found.header.revision).await?;
        }
    }

    /// Sets the value that an election's observers see. Returns `None` if the lock is not held.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<Option<Header>, KvError> {
        let put = Put { lease: None, ..Put::new(self.key.clone(), value) };
        let done = self.space.txn(Txn::when(self.is_held(), put)).await?;
        if done.value.succeeded && self.written.load(Ordering::Relaxed) > 0 {
            self.written.fetch_max(done.header.revision.0, Ordering::Relaxed);
        }
        Ok(done.value.succeeded.then_some(done.header))
    }

    /// Releases the lock, if it is still held.
    pub async fn release(mut self) -> Result<Header, KvError> {
        let released = self.space.txn(self.deletion(self.is_held())).await?;
        *self.written.get_mut() = 0;
        Ok(released.header)
    }

    fn deletion(&self, compare: Compare) -> Txn {
        Txn::when(compare, Delete::new(KeyRange::key(self.key.clone())))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let written = Revision(*self.written.get_mut());
        if written > Revision::NONE
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // Delete the key only if it is unmodified: the same lease may reacquire the lock, under
            // the same key, before this deletion is applied.
            let is_unchanged = Compare::equal(self.key.clone(), Field::ModRevision(written));
            let (space, deletion) = (self.space.clone(), self.deletion(is_unchanged));
            // If the deletion fails, the key is removed when its lease ends.
            runtime.spawn(async move { persist(|| space.txn(deletion.clone())).await });
        }
    }
}
