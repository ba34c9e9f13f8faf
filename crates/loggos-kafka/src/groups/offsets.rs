//! The committed offsets of one group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::messages::{ENTRY_BYTES, Offset, OffsetsByTopic, Partitions, TopicOffsets};
use super::record::Change;
use super::step::Step;
use crate::error::Code;

/// The longest note on an offset, as with Kafka's `offset.metadata.max.bytes`.
pub(crate) const METADATA_BYTES_MAX: usize = 4096;
/// This many offsets fit a record, even with the longest notes.
const RECORD_OFFSETS_MAX: usize = 128;

#[derive(Debug, Default)]
struct Topic {
    offsets: TopicOffsets,
    committed_at: Duration,
    /// The size of the offsets in memory.
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Offsets {
    topics: BTreeMap<String, Topic>,
}

impl Offsets {
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.topics.iter().map(|(name, topic)| topic_bytes(name) + topic.bytes).sum()
    }

    /// Stores offsets, and drops any from another topic of the same name.
    pub(super) fn put(&mut self, name: String, offsets: TopicOffsets, time: Duration) {
        let topic = self.topics.entry(name).or_default();
        if topic.offsets.topic_id != offsets.topic_id {
            *topic = Topic::default();
        }
        (topic.offsets.topic_id, topic.committed_at) = (offsets.topic_id, time);
        for (index, offset) in offsets.partitions {
            topic.bytes += offset_bytes(&offset);
            let replaced = topic.offsets.partitions.insert(index, offset);
            topic.bytes -= replaced.as_ref().map_or(0, offset_bytes);
        }
    }

    pub(super) fn remove(&mut self, name: &str, partitions: &[i32]) {
        let Some(topic) = self.topics.get_mut(name) else { return };
        for index in partitions {
            topic.bytes -= topic.offsets.partitions.remove(index).as_ref().map_or(0, offset_bytes);
        }
        if topic.offsets.partitions.is_empty() {
            self.topics.remove(name);
        }
    }

    /// Existing offsets can advance even when the shard is full.
    pub(super) fn commit(&mut self, topics: OffsetsByTopic, step: &mut Step) -> Result<(), Code> {
        let growth = topics.iter().map(|(name, offsets)| self.growth_bytes(name, offsets));
        if growth.sum::<usize>() > step.room_bytes {
            return Err(Code::InvalidCommitOffsetSize);
        }
        for (name, offsets) in topics.into_iter().filter(|(_, it)| !it.partitions.is_empty()) {
            changes(&name, &offsets).for_each(|change| step.write(change));
            self.put(name, offsets, step.now);
        }
        Ok(())
    }

    fn growth_bytes(&self, name: &str, offsets: &TopicOffsets) -> usize {
        let added: usize = offsets.partitions.values().map(offset_bytes).sum();
        let Some(topic) = self.topics.get(name) else { return topic_bytes(name) + added };
        let replaced = offsets.partitions.keys().filter_map(|it| topic.offsets.partitions.get(it));
        added.saturating_sub(replaced.map(offset_bytes).sum())
    }

    pub(super) fn all(&self) -> OffsetsByTopic {
        self.topics.iter().map(|(name, topic)| (name.clone(), topic.offsets.clone())).collect()
    }

    pub(super) fn select(&self, wanted: Partitions) -> OffsetsByTopic {
        let topics = wanted.into_iter().filter_map(|(name, indexes)| {
            let TopicOffsets { topic_id, partitions } = &self.topics.get(&name)?.offsets;
            let found = indexes.iter().filter_map(|it| Some((*it, partitions.get(it)?.clone())));
            Some((name, TopicOffsets { topic_id: *topic_id, partitions: found.collect() }))
        });
        topics.collect()
    }

    pub(super) fn delete(&mut self, unwanted: Partitions, step: &mut Step) {
        for (topic, offsets) in self.select(unwanted) {
            let partitions = Vec::from_iter(offsets.partitions.into_keys());
            self.remove(&topic, &partitions);
            for chunk in partitions.chunks(RECORD_OFFSETS_MAX) {
                step.write(Change::OffsetsRemoved {
                    topic: topic.clone(),
                    partitions: chunk.into(),
                });
            }
        }
    }

    /// Deletes the offsets of topics that have neither a subscriber nor a recent commit.
    pub(super) fn expire(&mut self, subscribed: &BTreeSet<String>, step: &mut Step) {
        let expired = self.topics.iter().filter(|(name, topic)| {
            !subscribed.contains(*name) && step.now >= topic.committed_at + step.settings.retention
        });
        let indexes = |topic: &Topic| topic.offsets.partitions.keys().copied().collect();
        self.delete(expired.map(|(name, topic)| (name.clone(), indexes(topic))).collect(), step);
    }

    pub(super) fn snapshot(&self) -> impl Iterator<Item = (Duration, Change)> {
        self.topics.iter().flat_map(|(name, topic)| {
            changes(name, &topic.offsets).map(|change| (topic.committed_at, change))
        })
    }
}

fn topic_bytes(name: &str) -> usize {
    6 * ENTRY_BYTES + name.len()
}

fn offset_bytes(offset: &Offset) -> usize {
    ENTRY_BYTES + offset.metadata.len()
}

/// Splits offsets into changes that each fit a record.
pub(super) fn changes(topic: &str, offsets: &TopicOffsets) -> impl Iterator<Item = Change> {
    let mut rest = offsets.partitions.iter().map(|(index, offset)| (*index, offset.clone()));
    (0..rest.len().div_ceil(RECORD_OFFSETS_MAX)).map(move |_| {
        let partitions = rest.by_ref().take(RECORD_OFFSETS_MAX).collect();
        let offsets = TopicOffsets { topic_id: offsets.topic_id, partitions };
        Change::Offsets { topic: topic.to_owned(), offsets }
    })
}
