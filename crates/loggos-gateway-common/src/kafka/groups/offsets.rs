//! The committed offsets of one consumer group.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use loggos_protocol::transaction::Outcomes;

use super::pending::{Entry, PendingOffsets};
use super::record::Change;
use super::values::{OffsetsByTopic, Partitions, TopicOffsets, offset_bytes, topic_bytes};

/// The maximum size of a committed offset's metadata string, like Kafka's
/// `offset.metadata.max.bytes`.
pub const METADATA_BYTES_MAX: usize = 4096;
/// The maximum number of offsets per record. They fit even if each has [`METADATA_BYTES_MAX`] of
/// metadata.
pub const RECORD_OFFSETS_MAX: usize = 128;

#[derive(Debug, Default)]
struct Topic {
    offsets: TopicOffsets,
    committed_at: Duration,
    /// The estimated memory use of `offsets`.
    bytes: usize,
}

/// A consumer group's offsets, with the time of the last commit in each topic.
#[derive(Debug, Default)]
pub struct Offsets {
    topics: BTreeMap<String, Topic>,
    /// The offsets that wait for the outcome of a transaction.
    pub pending: PendingOffsets,
}

impl Offsets {
    /// Whether the group has no offset in any topic, not even a pending one.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.pending.span().is_none()
    }

    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        let committed = self.topics.iter().map(|(name, topic)| topic_bytes(name) + topic.bytes);
        committed.sum::<usize>() + self.pending.bytes()
    }

    /// Stores offsets committed at `time`. If the topic id has changed, first drops the offsets of
    /// the former topic.
    pub fn put(&mut self, name: String, offsets: TopicOffsets, time: Duration) {
        let TopicOffsets { topic_id, partitions } = &offsets;
        self.pending.replace(&name, |id, index| id != *topic_id || partitions.contains_key(&index));
        self.put_beneath_pending(name, offsets, time);
    }

    /// Applies the pending offsets that have committed, and drops the aborted ones.
    pub fn settle(&mut self, outcomes: &Outcomes) {
        for Entry { position, topic, offsets, time } in self.pending.take_all() {
            if covers(&outcomes.open, position) || !outcomes.known.contains(&position) {
                self.pending.push(position, topic, offsets, time);
            } else if !covers(&outcomes.aborted, position) {
                self.put(topic, offsets, time);
            }
        }
    }

    /// The id of the topic that is stored under this name, and whether a partition has an offset.
    pub(super) fn find(&self, name: &str, index: i32) -> Option<(u128, bool)> {
        let offsets = &self.topics.get(name)?.offsets;
        Some((offsets.topic_id, offsets.partitions.contains_key(&index)))
    }

    /// Like [`Offsets::put`], for offsets that are older than all pending ones.
    pub(super) fn put_beneath_pending(
        &mut self,
        name: String,
        offsets: TopicOffsets,
        time: Duration,
    ) {
        let topic = self.topics.entry(name).or_default();
        if topic.offsets.topic_id != offsets.topic_id {
            *topic = Topic::default();
        }
        (topic.offsets.topic_id, topic.committed_at) =
            (offsets.topic_id, time.max(topic.committed_at));
        for (index, offset) in offsets.partitions {
            topic.bytes += offset_bytes(&offset);
            let replaced = topic.offsets.partitions.insert(index, offset);
            topic.bytes -= replaced.as_ref().map_or(0, offset_bytes);
        }
    }

    /// Removes the offsets of some partitions of a topic.
    pub fn remove(&mut self, name: &str, partitions: &[i32]) {
        self.pending.replace(name, |_, index| partitions.contains(&index));
        let Some(topic) = self.topics.get_mut(name) else { return };
        for index in partitions {
            topic.bytes -= topic.offsets.partitions.remove(index).as_ref().map_or(0, offset_bytes);
        }
        if topic.offsets.partitions.is_empty() {
            self.topics.remove(name);
        }
    }

    /// Estimates the additional memory needed to store `offsets` for the topic `name`.
    pub fn growth_bytes(&self, name: &str, offsets: &TopicOffsets) -> usize {
        let added: usize = offsets.partitions.values().map(offset_bytes).sum();
        let Some(topic) = self.topics.get(name) else { return topic_bytes(name) + added };
        let replaced = offsets.partitions.keys().filter_map(|it| topic.offsets.partitions.get(it));
        added.saturating_sub(replaced.map(offset_bytes).sum())
    }

    /// Returns a copy of all offsets.
    pub fn all(&self) -> OffsetsByTopic {
        self.topics.iter().map(|(name, topic)| (name.clone(), topic.offsets.clone())).collect()
    }

    /// Returns the committed offsets of the `wanted` partitions, omitting partitions without one.
    pub fn select(&self, wanted: Partitions) -> OffsetsByTopic {
        let topics = wanted.into_iter().filter_map(|(name, indexes)| {
            let TopicOffsets { topic_id, partitions } = &self.topics.get(&name)?.offsets;
            let found = indexes.iter().filter_map(|it| Some((*it, partitions.get(it)?.clone())));
            Some((name, TopicOffsets { topic_id: *topic_id, partitions: found.collect() }))
        });
        topics.collect()
    }

    /// Returns the partitions with an offset in each topic for which
    /// `is_wanted(name, last_commit_time)` is true.
    pub fn partitions_where(&self, is_wanted: impl Fn(&str, Duration) -> bool) -> Partitions {
        let wanted = self.topics.iter().filter(|(name, topic)| is_wanted(name, topic.committed_at));
        let indexes = |topic: &Topic| topic.offsets.partitions.keys().copied().collect();
        wanted.map(|(name, topic)| (name.clone(), indexes(topic))).collect()
    }

    /// Returns changes that recreate all offsets, each with the time of its topic's last commit.
    pub fn snapshot(&self) -> impl Iterator<Item = (Duration, Change)> {
        let has_pending = self.pending.span().is_some();
        self.topics.iter().flat_map(move |(name, topic)| {
            changes(name, &topic.offsets).map(move |change| match change {
                Change::Offsets { topic: name, offsets } if has_pending => {
                    (topic.committed_at, Change::FallbackOffsets { topic: name, offsets })
                }
                change => (topic.committed_at, change),
            })
        })
    }
}

/// Whether one of these sorted ranges holds the position.
pub(super) fn covers(ranges: &[Range<u64>], position: u64) -> bool {
    let after = ranges.partition_point(|range| range.end <= position);
    ranges.get(after).is_some_and(|range| range.start <= position)
}

/// Splits offsets into changes that each fit a record.
pub fn changes(topic: &str, offsets: &TopicOffsets) -> impl Iterator<Item = Change> {
    let mut rest = offsets.partitions.iter().map(|(index, offset)| (*index, offset.clone()));
    (0..rest.len().div_ceil(RECORD_OFFSETS_MAX)).map(move |_| {
        let partitions = rest.by_ref().take(RECORD_OFFSETS_MAX).collect();
        let offsets = TopicOffsets { topic_id: offsets.topic_id, partitions };
        Change::Offsets { topic: topic.to_owned(), offsets }
    })
}
