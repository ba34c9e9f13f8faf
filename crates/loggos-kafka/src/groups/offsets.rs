//! Commits, deletes and expires a consumer group's offsets, and emits the corresponding records.

use std::collections::BTreeSet;

use loggos_gateway_common::kafka::groups::{
    Change, Offsets, PendingOffsets, RECORD_OFFSETS_MAX, Record, changes,
};
use loggos_protocol::transaction::Transactor;

use super::expiry::Starts;
use super::messages::{Handle, OffsetsByTopic, Partitions, Reply};
use super::step::{Proposal, Step};
use crate::error::Code;

/// Stores offsets and emits their records. Fails if they need more memory than the shard has left,
/// so existing offsets can still advance in a full shard.
pub(super) fn commit(
    committed: &mut Offsets,
    topics: OffsetsByTopic,
    step: &mut Step,
) -> Result<(), Code> {
    check_room(committed, &topics, step)?;
    for (name, offsets) in topics.into_iter().filter(|(_, it)| !it.partitions.is_empty()) {
        changes(&name, &offsets).for_each(|change| step.write(change));
        committed.put(name, offsets, step.now);
    }
    Ok(())
}

/// Like [`commit`], for the partitions that have no offset, not even a pending one.
pub(super) fn fill_in(
    committed: &mut Offsets,
    mut topics: OffsetsByTopic,
    step: &mut Step,
) -> Result<(), Code> {
    let wanted = topics.iter().map(|(name, of)| (name.clone(), of.partitions.keys().copied()));
    let present = committed.select(wanted.map(|(name, of)| (name, of.collect())).collect());
    let pending = committed.pending.partitions();
    for (name, offsets) in &mut topics {
        let present = present.get(name).filter(|of| of.topic_id == offsets.topic_id);
        offsets.partitions.retain(|index, _| {
            present.is_none_or(|of| !of.partitions.contains_key(index))
                && pending.get(name).is_none_or(|of| !of.contains(index))
        });
    }
    topics.retain(|_, offsets| !offsets.partitions.is_empty());
    commit(committed, topics, step)
}

/// Proposes the records of offsets that take effect only if the transaction of `user` commits.
/// Returns the reply if there is nothing to append.
pub(super) fn propose(
    (handle, user): (Handle, Transactor),
    topics: &OffsetsByTopic,
    step: &mut Step,
) -> Result<Option<Reply>, Code> {
    let bytes = topics.iter().map(|(name, offsets)| PendingOffsets::bytes_of(name, offsets));
    if bytes.sum::<usize>() > step.rebalance_room_bytes {
        return Err(Code::InvalidCommitOffsetSize);
    }
    let changes = topics.iter().flat_map(|(name, offsets)| changes(name, offsets));
    let record = |change| Record { time: step.now, group: step.group.to_owned(), change };
    let records = Vec::from_iter(changes.map(record));
    if records.is_empty() {
        return Ok(Some(Reply::Done));
    }
    step.effects.proposals.push(Proposal { handle, user, records });
    Ok(None)
}

/// Checks that the shard has room for these offsets, once they are committed.
pub(super) fn check_room(
    committed: &Offsets,
    topics: &OffsetsByTopic,
    step: &Step,
) -> Result<(), Code> {
    let growth = topics.iter().map(|(name, offsets)| committed.growth_bytes(name, offsets));
    if growth.sum::<usize>() > step.room_bytes {
        Err(Code::InvalidCommitOffsetSize)
    } else {
        Ok(())
    }
}

/// Deletes offsets, including those that an open transaction would bring.
pub(super) fn delete(committed: &mut Offsets, unwanted: Partitions, step: &mut Step) {
    let mut present = committed.pending.partitions();
    present.retain(|topic, indexes| {
        indexes.retain(|index| unwanted.get(topic).is_some_and(|of| of.contains(index)));
        !indexes.is_empty()
    });
    for (topic, offsets) in committed.select(unwanted) {
        present.entry(topic).or_default().extend(offsets.partitions.into_keys());
    }
    for (topic, partitions) in present {
        let partitions = Vec::from_iter(partitions);
        committed.remove(&topic, &partitions);
        for chunk in partitions.chunks(RECORD_OFFSETS_MAX) {
            step.write(Change::OffsetsRemoved { topic: topic.clone(), partitions: chunk.into() });
        }
    }
}

/// The partitions of the topics that have neither a subscriber nor a recent commit.
pub(super) fn idle(committed: &Offsets, subscribed: &BTreeSet<String>, step: &Step) -> Partitions {
    committed.partitions_where(|topic, committed_at| {
        !subscribed.contains(topic) && step.now >= committed_at + step.settings.retention
    })
}

/// Deletes those of the `idle` offsets whose records are gone.
pub(super) fn expire(committed: &mut Offsets, idle: Partitions, starts: &Starts, step: &mut Step) {
    let expired = committed.select(idle).into_iter().map(|(name, mut of)| {
        let topic = (name.as_str(), of.topic_id);
        of.partitions.retain(|index, it| starts.have_passed(topic, *index, it.offset));
        (name, of.partitions.into_keys().collect())
    });
    delete(committed, expired.collect(), step);
}
