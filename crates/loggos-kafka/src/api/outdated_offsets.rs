//! Finds the positions that a consumer has reached before a restore or a recovery, or in an earlier
//! topic of the same name.
//!
//! A member's commit is refused by its group, which has removed the member. But a consumer may
//! rejoin before it commits, or never have been a member. An old leader epoch, or an offset beyond
//! the tail, then proves that the position is outdated.
//!
//! aiokafka also commits without a member id or an epoch: in transactions, and once it has left its
//! group. Such a commit looks like a tool's, so it is judged by what clients have asked before.

use super::list_offsets::{LATEST, find_all};
use crate::caller::Caller;
use crate::error::Code;
use crate::group_history::{Membership, Standing};
use crate::groups::{Claim, Offset, OffsetsByTopic, Partitions, Shard, State};
use crate::isolation::Isolation;

/// An offset in a partition whose offsets were reused from `end` on, without the epoch that would
/// show that it was read afterwards.
#[derive(Clone, Copy)]
pub(super) struct Doubtful<'a> {
    topic: &'a str,
    index: i32,
    offset: i64,
    end: i64,
    has_old_epoch: bool,
}

/// The partitions whose offsets come from a consumer that has outlived a restore or a recovery.
pub(super) async fn find(
    caller: &Caller,
    (shard, group): (&Shard, &str),
    claim: &Claim,
    doubtful: &[Doubtful<'_>],
) -> Result<Partitions, Code> {
    let doubtful = Vec::from_iter(doubtful.iter().copied().filter(|it| it.offset > it.end));
    if doubtful.is_empty() {
        return Ok(Partitions::new());
    }
    let (history, is_member) = (&caller.group_history, claim.generation >= 0);
    let was_removed = !is_member && history.membership(group) == Some(Membership::Unknown);
    let (mut outdated, mut unproven): (Vec<_>, Vec<_>) =
        doubtful.into_iter().partition(|it| was_removed || it.has_old_epoch);

    // Once the group has passed the old end, its consumers are taken to read the new records.
    let stored = shard.fetch(group, Some(partitions_of(&unproven))).await?;
    unproven.retain(|it| {
        let old = stored.get(it.topic).and_then(|of_topic| of_topic.partitions.get(&it.index));
        old.is_none_or(|old| old.offset <= it.end)
    });
    if !unproven.is_empty() && !is_member && !history.has_inspected() {
        let state = state_if_it_had_members(shard, group).await?;
        let awaits = |it: &mut Doubtful<'_>| {
            state.is_some_and(|state| awaits_a_member(caller, (group, state), it))
        };
        outdated.extend(unproven.extract_if(.., awaits));
    }
    outdated.extend(beyond_tail(caller, unproven).await?);
    if !outdated.is_empty() && history.is_first_outdated_commit() {
        tracing::warn!(
            group,
            "not storing an offset that may have been read before a restore, a recovery or the \
             topic's deletion; check the group's offsets, and set them with `loggos kafka seek`"
        );
    }
    Ok(partitions_of(&outdated))
}

/// Where the sender of these offsets must continue, if it has outlived a restore, a recovery or
/// their topic. Without an epoch, only a present or former member is taken to have read that far,
/// and only until a member has resumed in the partition.
pub(super) fn fallbacks(
    caller: &Caller,
    (group, claim): (&str, &Claim),
    doubtful: &[Doubtful<'_>],
) -> OffsetsByTopic {
    let was_member = || claim.generation >= 0 || caller.group_history.membership(group).is_some();
    let has_read = |it: &Doubtful<'_>| {
        let standing = || caller.app.standings.get((group, it.topic, it.index));
        it.has_old_epoch || (was_member() && standing() != Some(Standing::Resumed))
    };
    let mut fallbacks = OffsetsByTopic::new();
    for Doubtful { topic: name, index, offset, end, .. } in
        doubtful.iter().copied().filter(has_read)
    {
        let Some(topic) = caller.app.topics.cached(name) else { continue };
        let (offset, leader_epoch) = (offset.min(end), topic.record_epoch());
        let of_topic = fallbacks.entry(name.to_owned()).or_default();
        of_topic.topic_id = topic.id;
        of_topic.partitions.insert(index, Offset { offset, leader_epoch, metadata: String::new() });
    }
    fallbacks
}

/// Notes that a member has asked where to resume. Others who ask may only be monitoring the group.
pub(super) fn note_resumption(caller: &Caller, group: &str, partitions: &Partitions) {
    if caller.group_history.membership(group) != Some(Membership::Joined) {
        return;
    }
    for (name, indexes) in partitions {
        let topic = caller.app.topics.cached(name).zip(caller.client.cluster_id());
        if topic.is_some_and(|(topic, cluster)| topic.divergence_into(cluster.0).is_some()) {
            for index in indexes {
                caller.app.standings.set((group, name, *index), Standing::Resumed);
            }
        }
    }
}

fn partitions_of(positions: &[Doubtful<'_>]) -> Partitions {
    let mut partitions = Partitions::new();
    for Doubtful { topic, index, .. } in positions {
        partitions.entry((*topic).to_owned()).or_default().insert(*index);
    }
    partitions
}

pub(super) fn doubtful<'a>(caller: &Caller, offsets: &'a OffsetsByTopic) -> Vec<Doubtful<'a>> {
    let mut doubtful = Vec::new();
    for (name, of_topic) in offsets {
        let Some(topic) = caller.app.topics.cached(name) else { continue };
        let arrival = caller.client.cluster_id().and_then(|id| topic.divergence_into(id.0));
        for (&index, &Offset { offset, leader_epoch, .. }) in &of_topic.partitions {
            // Some clients send 0 if they know no epoch.
            let of_epoch = topic.diverges_at(index, leader_epoch).filter(|_| leader_epoch > 0);
            if leader_epoch < topic.record_epoch()
                && let Some(end) = of_epoch.or(arrival.map(|it| it.end(index)))
            {
                let (end, has_old_epoch) = (end as i64, of_epoch.is_some());
                doubtful.push(Doubtful { topic: name, index, offset, end, has_old_epoch });
            }
        }
    }
    doubtful
}

async fn state_if_it_had_members(shard: &Shard, group: &str) -> Result<Option<State>, Code> {
    match shard.describe(group).await {
        Ok(found) => Ok((!found.header.protocol_type.is_empty()).then_some(found.header.state)),
        Err(Code::GroupIdNotFound) => Ok(None),
        Err(code) => Err(code),
    }
}

/// Whether no member has resumed in the partition. An offset that the group got now would become
/// that member's position.
fn awaits_a_member(caller: &Caller, (group, state): (&str, State), at: &Doubtful<'_>) -> bool {
    let (standings, key) = (&caller.app.standings, (group, at.topic, at.index));
    let awaits = match standings.get(key) {
        Some(standing) => standing == Standing::Refused,
        // The members may have resumed under an earlier coordinator.
        None => state != State::Stable,
    };
    if awaits {
        standings.set(key, Standing::Refused);
    }
    awaits
}

/// Keeps the positions that no consumer can have reached since, because they are beyond the tail.
async fn beyond_tail<'a>(
    caller: &Caller,
    positions: Vec<Doubtful<'a>>,
) -> Result<Vec<Doubtful<'a>>, Code> {
    let wanted = positions.chunk_by(|a, b| a.topic == b.topic).map(|of_topic| {
        (of_topic[0].topic.to_owned(), of_topic.iter().map(|it| (it.index, LATEST)).collect())
    });
    let tails = Box::pin(find_all(caller, &wanted.collect(), Isolation::Uncommitted)).await;
    let mut beyond = Vec::new();
    for (position, tail) in positions.into_iter().zip(tails) {
        match tail {
            Ok(Some(tail)) if position.offset > tail.offset as i64 => beyond.push(position),
            Ok(_) | Err(Code::UnknownTopicOrPartition) => {}
            Err(_) => return Err(Code::CoordinatorLoadInProgress),
        }
    }
    Ok(beyond)
}
