//! Commits, deletes and expires a consumer group's offsets, and emits the corresponding records.

use std::collections::BTreeSet;

use loggos_gateway_common::kafka::groups::{Change, Offsets, RECORD_OFFSETS_MAX, changes};

use super::messages::{OffsetsByTopic, Partitions};
use super::step::Step;
use crate::error::Code;

/// Stores offsets and emits their records. Fails if they need more memory than the shard has left,
/// so existing offsets can still advance in a full shard.
pub(super) fn commit(
    committed: &mut Offsets,
    topics: OffsetsByTopic,
    step: &mut Step,
) -> Result<(), Code> {
    let growth = topics.iter().map(|(name, offsets)| committed.growth_bytes(name, offsets));
    if growth.sum::<usize>() > step.room_bytes {
        return Err(Code::InvalidCommitOffsetSize);
    }
    for (name, offsets) in topics.into_iter().filter(|(_, it)| !it.partitions.is_empty()) {
        changes(&name, &offsets).for_each(|change| step.write(change));
        committed.put(name, offsets, step.now);
    }
    Ok(())
}

pub(super) fn delete(committed: &mut Offsets, unwanted: Partitions, step: &mut Step) {
    for (topic, offsets) in committed.select(unwanted) {
        let partitions = Vec::from_iter(offsets.partitions.into_keys());
        committed.remove(&topic, &partitions);
        for chunk in partitions.chunks(RECORD_OFFSETS_MAX) {
            step.write(Change::OffsetsRemoved { topic: topic.clone(), partitions: chunk.into() });
        }
    }
}

/// Deletes the offsets of topics that have neither a subscriber nor a recent commit.
pub(super) fn expire(committed: &mut Offsets, subscribed: &BTreeSet<String>, step: &mut Step) {
    let expired = committed.partitions_where(|topic, committed_at| {
        !subscribed.contains(topic) && step.now >= committed_at + step.settings.retention
    });
    delete(committed, expired, step);
}
