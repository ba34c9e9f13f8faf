//! Leader election: a lock whose holder publishes a value that others can observe.

use bytes::Bytes;

use super::{Lock, folder_of, is_nested, persist, wait_for_change};
use crate::kv::{KeyRange, KeySpace, KeyValue, KvError, LeaseId, Range, Replied, SortBy};

/// The election of one leader among the processes that campaign under a name.
///
/// It has the same guarantees as a [`Lock`]. Every observer sees leaders in the same order.
#[derive(Clone, Debug)]
pub struct Election {
    space: KeySpace,
    name: Bytes,
}

impl Election {
    /// Returns a handle to the named election.
    pub fn new(space: &KeySpace, name: impl Into<Bytes>) -> Election {
        Election { space: space.clone(), name: name.into() }
    }

    /// Waits until this process is the leader, and publishes `value`. Release the lock to resign.
    pub async fn campaign(&self, lease: LeaseId, value: impl Into<Bytes>) -> Result<Lock, KvError> {
        Lock::acquire_with(&self.space, &self.name, lease, value.into()).await
    }

    fn candidates(&self) -> KeyRange {
        KeyRange::prefix(folder_of(&self.name))
    }

    /// The leader's key, with its value. Its `create_revision` is its fencing token.
    pub async fn leader(&self) -> Result<Replied<Option<KeyValue>>, KvError> {
        let mut oldest =
            Range { sort_by: SortBy::CreateRevision, limit: 1, ..Range::new(self.candidates()) };
        let folder = folder_of(&self.name);
        loop {
            let Replied { header, value } = self.space.range(oldest.clone()).await?;
            let is_complete = value.kvs.is_empty() || oldest.limit == 0;
            let leader = value.kvs.into_iter().find(|kv| !is_nested(&folder, &kv.key));
            if leader.is_some() || is_complete {
                return Ok(Replied { header, value: leader });
            }
            oldest.limit = 0;
        }
    }

    /// Observes changes of the leader and of its published value.
    pub fn observe(&self) -> Observer {
        Observer { election: self.clone(), last: None }
    }
}

/// Observes the leader of an [`Election`]. It may miss a short-lived leader.
#[derive(Debug)]
pub struct Observer {
    election: Election,
    last: Option<KeyValue>,
}

impl Observer {
    /// Waits until the leader or its value differs from the last one returned.
    pub async fn next(&mut self) -> Result<Replied<KeyValue>, KvError> {
        let election = &self.election;
        loop {
            let Replied { header, value } = persist(|| election.leader()).await?;
            if let Some(value) = value.filter(|leader| self.last.as_ref() != Some(leader)) {
                self.last = Some(value.clone());
                return Ok(Replied { header, value });
            }
            wait_for_change(&election.space, election.candidates(), header.revision).await?;
        }
    }
}
