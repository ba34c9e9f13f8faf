//! Refuses the positions that a consumer has reached before a restore or a recovery.
//!
//! A member's commit is refused by its group, which has removed the member. But aiokafka also
//! commits without a member id or a leader epoch: in transactions, and once it has left its group.
//! Such a commit looks like a tool's, so it is judged by what clients have asked before.

use crate::caller::Caller;
use crate::error::Code;
use crate::group_history::Standing;
use crate::groups::{Claim, OffsetsByTopic, Partitions, Shard, State};

/// Fails if the commit comes from a consumer that has outlived a restore or a recovery.
pub(super) async fn check(
    caller: &Caller,
    (shard, group): (&Shard, &str),
    claim: &Claim,
    offsets: &OffsetsByTopic,
) -> Result<(), Code> {
    if claim.generation >= 0 {
        return Ok(());
    }
    let (history, doubtful) = (&caller.group_history, beyond_divergence(caller, offsets));
    let is_outdated = !doubtful.is_empty()
        && (history.was_unknown_in(group)
            || (!history.has_inspected()
                && awaits_its_members(caller, shard, group, doubtful).await?));
    if is_outdated {
        tracing::warn!(
            group,
            "refused an offset that may have been read before a restore or a recovery; restart the \
             consumer, or set the offset with `loggos kafka seek`"
        );
        return Err(Code::UnknownMemberId);
    }
    Ok(())
}

/// Notes that a consumer has asked where to resume in these partitions.
pub(super) fn note_resumption(caller: &Caller, group: &str, partitions: &Partitions) {
    for (name, indexes) in partitions.iter().filter(|(name, _)| end_of(caller, name, 0).is_some()) {
        for index in indexes {
            caller.app.standings.set((group, name, *index), Standing::Resumed);
        }
    }
}

/// Where a restore or a recovery has left a partition's end.
fn end_of(caller: &Caller, topic: &str, index: i32) -> Option<i64> {
    let topic = caller.app.topics.cached(topic)?;
    Some(topic.divergence_into(caller.client.cluster_id()?.0)?.end(index) as i64)
}

/// The partitions whose offset is beyond the end that a restore or a recovery has left, without the
/// epoch that would show that it was read afterwards.
fn beyond_divergence(caller: &Caller, offsets: &OffsetsByTopic) -> Partitions {
    let of_topics = offsets.iter().filter_map(|(name, of_topic)| {
        let topic = caller.app.topics.cached(name)?;
        let divergence = topic.divergence_into(caller.client.cluster_id()?.0)?;
        let beyond = of_topic.partitions.iter().filter(|(index, new)| {
            new.leader_epoch < topic.record_epoch() && new.offset > divergence.end(**index) as i64
        });
        Some((name.clone(), beyond.map(|(index, _)| *index).collect()))
    });
    let mut partitions: Partitions = of_topics.collect();
    partitions.retain(|_, indexes| !indexes.is_empty());
    partitions
}

/// Whether the group has had members, and in one of these partitions has neither passed the
/// divergence nor resumed. Any offset that it got now would become its members' position.
async fn awaits_its_members(
    caller: &Caller,
    shard: &Shard,
    group: &str,
    partitions: Partitions,
) -> Result<bool, Code> {
    let stored = shard.fetch(group, Some(partitions.clone())).await?;
    let header = shard.describe(group).await?.header;
    if header.protocol_type.is_empty() {
        return Ok(false);
    }
    let (standings, mut awaits) = (&caller.app.standings, false);
    for (name, indexes) in &partitions {
        for &index in indexes {
            let old = stored.get(name).and_then(|of_topic| of_topic.partitions.get(&index));
            let has_passed = old.map(|old| old.offset) > end_of(caller, name, index);
            let has_resumed = match standings.get((group, name, index)) {
                Some(standing) => standing == Standing::Resumed,
                // The members may have resumed under an earlier coordinator.
                None => header.state == State::Stable,
            };
            if !has_passed && !has_resumed {
                standings.set((group, name, index), Standing::Refused);
                awaits = true;
            }
        }
    }
    Ok(awaits)
}
