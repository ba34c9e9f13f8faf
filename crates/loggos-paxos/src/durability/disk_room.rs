//! Limits a replica's writes when its disk is nearly full.
//!
//! The caller measures the free space, and the acceptor deducts each value that it writes. Safety
//! does not depend on the accounting, because a replica may always decline to accept or to lead.
//! The core uses these limits so that a trim, which frees space, can still be chosen:
//!
//! - A replica declines a value that does not fit, instead of queueing it for the disk.
//! - A leader sends a full peer only the values that cannot be chosen without it (`replication`).
//! - A value that no accept quorum can store blocks every later slot. Its leader steps down, and
//!   the next one replaces it with a no-op, if phase 1 proves it was never chosen (`recovery`).

use crate::Value;

/// The room on a disk that is nearly full.
#[derive(Clone, Debug)]
pub struct DiskRoom<V> {
    /// Returns the disk space that a value needs, in bytes.
    pub cost: fn(&V) -> u64,
    /// The space available for values.
    pub bytes: u64,
    /// The space reserved for values no larger than `small_size_max`.
    pub kept_bytes: u64,
    pub small_size_max: usize,
    /// The space available to a new leader for rewriting the values that phase 1 has found.
    pub recovery_bytes: u64,
    /// The space available for catching up on values that were chosen without this replica.
    pub learn_bytes: u64,
}

impl<V: Value> DiskRoom<V> {
    /// How many bytes must be left for this value to be written.
    pub(crate) fn needed_for(&self, value: &V) -> u64 {
        (self.cost)(value) + if value.size() > self.small_size_max { self.kept_bytes } else { 0 }
    }

    pub(crate) fn take(&mut self, value: &V) {
        let cost = (self.cost)(value);
        self.bytes = self.bytes.saturating_sub(cost);
        self.recovery_bytes = self.recovery_bytes.saturating_sub(cost);
        self.learn_bytes = self.learn_bytes.saturating_sub(cost);
    }
}
