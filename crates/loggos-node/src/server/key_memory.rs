//! The part of a node's memory budget that the key spaces of all its groups share.
//!
//! Only the leader enforces the limit, before it proposes a change: the leader and an accept quorum
//! must each be below their own limit. The limit is not part of the replicated state, so members
//! with different budgets still agree.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use loggos_base::{GroupId, TokenId};
use loggos_protocol::LimitStatus;
use loggos_protocol::kv::{Change, Op, SpaceChange, SpaceRequest, Txn};

use super::error::RequestError;
use crate::node::Node;
use crate::wire::ErrorCode;

/// The shared memory budget of key spaces. Each group's thread has a clone.
#[derive(Clone, Debug)]
pub struct KeyMemory {
    bytes_max: u64,
    /// The bytes that each group last published.
    used: Arc<[AtomicU64]>,
}

impl KeyMemory {
    pub fn new(bytes_max: u64, group_count: u16) -> KeyMemory {
        KeyMemory { bytes_max, used: (0..group_count).map(|_| AtomicU64::new(0)).collect() }
    }

    /// A handle to the same usage, with another limit.
    pub fn with_limit(&self, bytes_max: u64) -> KeyMemory {
        KeyMemory { bytes_max, used: self.used.clone() }
    }

    /// Shares this replica's key memory usage with the other groups, and tells the node whether the
    /// total has reached the limit.
    #[inline]
    pub(super) fn publish(&self, node: &mut Node) {
        let (own, bytes) =
            (&self.used[usize::from(node.options().group.0)], node.machine().keys().bytes());
        // Write only on a change, to avoid invalidating a cache line that other threads read.
        if own.load(Ordering::Relaxed) != bytes {
            own.store(bytes, Ordering::Relaxed);
        }
        node.load().set_lacks_key_memory(self.used_bytes() >= self.bytes_max);
    }

    pub(super) fn release(&self, group: GroupId) {
        self.used[usize::from(group.0)].store(0, Ordering::Relaxed);
    }

    /// Whether keys use so little of their budget that the record caches may borrow from it.
    pub(super) fn has_spare(&self) -> bool {
        self.used_bytes() < self.bytes_max / 2
    }

    fn used_bytes(&self) -> u64 {
        self.used.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }

    pub(super) fn status(&self) -> LimitStatus {
        let name = "key_memory".to_owned();
        LimitStatus { name, key_space: None, used: self.used_bytes(), max: self.bytes_max }
    }

    /// At the limit, refuses the encoded change if it stores values. Deletions, history compaction
    /// and key leases keep working.
    pub(super) fn admit(
        &self,
        node: &Node,
        owner: TokenId,
        block: &[u8],
    ) -> Result<(), RequestError> {
        let grows = |request: SpaceRequest| match request.change {
            // Allow a retry, which stores nothing and only gets its earlier reply.
            _ if node.machine().keys().is_repeated(owner, &request) => false,
            SpaceChange::Keys(Change::Txn(txn)) => has_put(&txn),
            change => matches!(change, SpaceChange::Stage(_)),
        };
        if node.leads()
            && (self.used_bytes() >= self.bytes_max || node.gate().quorum_lacks_key_memory())
            && SpaceRequest::from_block(block).is_some_and(grows)
        {
            let text = "the limit `key_memory` is reached: delete keys and compact their history, \
                        or give the nodes more memory (`serve --memory-bytes`)";
            return Err(RequestError::new(ErrorCode::LimitReached, text));
        }
        Ok(())
    }
}

fn has_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Txn(nested) => has_put(nested),
        op => matches!(op, Op::Put(_)),
    })
}
