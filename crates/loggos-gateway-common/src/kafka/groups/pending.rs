//! A consumer group's offsets that belong to open transactions.
//!
//! They are ordinary records of the shard's log, appended within their transaction. A replay skips
//! the aborted ones and applies the others in log order. So the record at the highest position must
//! win in memory too, whenever its transaction ends.

use std::time::Duration;

use super::values::{Partitions, TopicOffsets, offset_bytes, topic_bytes};

/// The offsets of one undecided record.
#[derive(Debug)]
pub(super) struct Entry {
    pub position: u64,
    pub topic: String,
    pub offsets: TopicOffsets,
    pub time: Duration,
}

/// The entries, in log order.
#[derive(Debug, Default)]
pub struct PendingOffsets(Vec<Entry>);

impl PendingOffsets {
    /// The positions of the first and the last undecided record that still matter.
    pub fn span(&self) -> Option<(u64, u64)> {
        Some((self.0.first()?.position, self.0.last()?.position))
    }

    /// Adds the offsets of the undecided record at `position`, which follows all others.
    pub fn push(&mut self, position: u64, topic: String, offsets: TopicOffsets, time: Duration) {
        self.0.push(Entry { position, topic, offsets, time });
    }

    /// The partitions whose committed offset may yet change.
    pub fn partitions(&self) -> Partitions {
        let mut all = Partitions::new();
        for Entry { topic, offsets, .. } in &self.0 {
            all.entry(topic.clone()).or_default().extend(offsets.partitions.keys());
        }
        all
    }

    /// The approximate size of an entry in memory.
    pub fn bytes_of(topic: &str, offsets: &TopicOffsets) -> usize {
        topic_bytes(topic) + offsets.partitions.values().map(offset_bytes).sum::<usize>()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|entry| PendingOffsets::bytes_of(&entry.topic, &entry.offsets)).sum()
    }

    /// Drops the offsets that a later record of `topic` replaces. `is_replaced` gets their topic id
    /// and partition.
    pub(super) fn replace(&mut self, topic: &str, is_replaced: impl Fn(u128, i32) -> bool) {
        self.0.retain_mut(|entry| {
            let TopicOffsets { topic_id, partitions } = &mut entry.offsets;
            partitions.retain(|index, _| entry.topic != topic || !is_replaced(*topic_id, *index));
            !partitions.is_empty()
        });
    }

    pub(super) fn take_all(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.0)
    }
}
