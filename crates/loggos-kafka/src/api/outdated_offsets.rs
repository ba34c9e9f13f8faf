//! Refuses the positions that a consumer has reached before a restore or a recovery.
//!
//! A member's commit is refused by its group, which has removed the member. But aiokafka also
//! commits without a member id or a leader epoch: in transactions, and once it has left its group.
//! Such a commit looks like a tool's, so it is judged by what its connection has done before.

use loggos_gateway_common::kafka::groups::TopicOffsets;

use crate::caller::Caller;
use crate::error::Code;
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
        && (history.was_unknown()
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

/// Whether the group has lost its members, and has yet to pass the divergence in these partitions.
async fn awaits_its_members(
    caller: &Caller,
    shard: &Shard,
    group: &str,
    partitions: Partitions,
) -> Result<bool, Code> {
    let stored = shard.fetch(group, Some(partitions)).await?;
    let is_behind = |(name, of_topic): (&String, &TopicOffsets)| {
        let topic = caller.app.topics.cached(name)?;
        let divergence = topic.divergence_into(caller.client.cluster_id()?.0)?;
        let mut offsets = of_topic.partitions.iter();
        Some(offsets.any(|(index, old)| old.offset <= divergence.end(*index) as i64))
    };
    if !stored.iter().any(|of_topic| is_behind(of_topic) == Some(true)) {
        return Ok(false);
    }
    let header = shard.describe(group).await?.header;
    Ok(header.state == State::Empty && !header.protocol_type.is_empty())
}
