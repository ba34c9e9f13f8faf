//! An election: a lock whose holder has a value that others observe.

use bytes::Bytes;

use super::{Lock, folder_of, persist, wait_for_change};
use crate::kv::{KeyRange, KeySpace, KeyValue, KvError, LeaseId, Range, Replied, SortBy};

/// The election of one leader among the processes that campaign under a name.
///
/// Guarantee: that of a [`Lock`]. Every observer sees leaders in the same order.
#[derive(Clone, Debug)]
pub struct Election {
    space: KeySpace,
    name: Bytes,
}

impl Election {
    /// The election of this name.
    pub fn new(space: &KeySpace, name: impl Into<Bytes>) -> Election {
        Election { space: space.clone(), name: name.into() }
    }

    /// Waits until this process leads, with `value` as what it proclaims. It resigns by releasing
    /// the lock.
    pub async fn campaign(&self, lease: LeaseId, value: impl Into<Bytes>) -> Result<Lock, KvError> {
        Lock::acquire_with(&self.space, &self.name, lease, value.into()).await
    }

    fn candidates(&self) -> KeyRange {
        KeyRange::prefix(folder_of(&self.name))
    }

    /// The leader's key, with its value. Its `create_revision` is its fencing token.
    pub async fn leader(&self) -> Result<Replied<Option<KeyValue>>, KvError> {
        let oldest =
            Range { sort_by: SortBy::CreateRevision, limit: 1, ..Range::new(self.candidates()) };
        let Replied { header, mut value } = self.space.range(oldest).await?;
        Ok(Replied { header, value: value.kvs.pop() })
    }

    /// Follows who leads, and what that one proclaims.
    pub fn observe(&self) -> Observer {
        Observer { election: self.clone(), last: None }
    }
}

/// Follows the leader of an [`Election`]. It may miss one that has gone before it looks.
#[derive(Debug)]
pub struct Observer {
    election: Election,
    last: Option<KeyValue>,
}

impl Observer {
    /// Waits until there is a leader, or a value, other than the one that was returned last.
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
