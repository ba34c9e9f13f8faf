//! Reports consumer groups and their lag, for the command line, the HTTP API and the metrics.
//!
//! Reports only read the logs that store the groups, so they need no coordinator.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::try_join_all;
use loggos_client::{Client, ClientError, ErrorCode, Token};
use serde::Serialize;

use super::groups::{SHARDS, State, StoredGroup, StoredMember, read_shard, scope_name};
use crate::kafka::topics;
use crate::kafka::wire::{Decoded, Reader};

/// Limits the memory of a report, whose rows are many times larger than the stored assignments.
const PARTITION_ROWS_BYTES_MAX: usize = 128 << 20;
const PARTITION_PREFIX: &str = "kafka/";

/// A consumer group with its members and its lag.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = KafkaGroup))]
pub struct GroupReport {
    /// The `group.id` that its members are configured with.
    pub name: String,
    /// `Empty`, `PreparingRebalance`, `CompletingRebalance` or `Stable`.
    pub state: &'static str,
    /// The number of rebalances so far.
    pub generation: i32,
    /// The kind of group, such as `consumer` or `connect`. Empty if it never had a member.
    pub protocol_type: String,
    /// The assignor. Empty while the group has no members.
    pub protocol: String,
    /// The sum of the partitions' lags. One without a committed offset counts from its start.
    pub lag: u64,
    /// The members, sorted by id.
    #[cfg_attr(feature = "schema", schema(inline))]
    pub members: Vec<MemberReport>,
    /// The partitions that have a committed offset or are assigned, sorted by topic and number.
    #[cfg_attr(feature = "schema", schema(inline))]
    pub partitions: Vec<PartitionReport>,
}

/// A member of a consumer group.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MemberReport {
    /// The id that the coordinator issued.
    pub id: String,
    /// The `group.instance.id` of a static member.
    #[cfg_attr(feature = "schema", schema(required))]
    pub instance_id: Option<String>,
    /// The `client.id` of the member's configuration.
    pub client_id: String,
    /// The address that it connected from.
    pub host: String,
}

/// A group's progress in one partition.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PartitionReport {
    /// The topic that the partition belongs to.
    pub topic: String,
    /// The partition's number within its topic, from 0.
    pub partition: i32,
    /// The committed offset, if there is one.
    #[cfg_attr(feature = "schema", schema(required))]
    pub offset: Option<u64>,
    /// The offset of the oldest retained record.
    pub start_offset: u64,
    /// The offset that the next record will get.
    pub end_offset: u64,
    /// How far the committed offset is behind the end.
    #[cfg_attr(feature = "schema", schema(required))]
    pub lag: Option<u64>,
    /// The id of the member that consumes the partition, while the group is stable.
    #[cfg_attr(feature = "schema", schema(required))]
    pub member: Option<String>,
}

impl GroupReport {
    /// Returns the report without the partitions that `token` may not see, or `None` if it may not
    /// see the consumer group. Without a token, returns the whole report.
    pub fn visible_to(&self, token: Option<&Token>) -> Option<GroupReport> {
        let Some(token) = token else { return Some(self.clone()) };
        let mut report = token.sees(&scope_name(&self.name)).then(|| self.clone())?;
        report.partitions.retain(|it| token.sees(&topics::log_name(&it.topic, it.partition)));
        report.lag = total_lag(&report.partitions);
        Some(report)
    }

    /// Each topic with the sum of its partitions' lags.
    pub fn lag_by_topic(&self) -> impl Iterator<Item = (&str, u64)> {
        let topics = self.partitions.chunk_by(|a, b| a.topic == b.topic);
        topics.map(|partitions| (partitions[0].topic.as_str(), total_lag(partitions)))
    }
}

/// Counts a partition without a committed offset in full. Otherwise a consumer that is stuck at its
/// first record would appear to have caught up.
fn total_lag(partitions: &[PartitionReport]) -> u64 {
    let lag =
        |it: &PartitionReport| it.lag.unwrap_or(it.end_offset.saturating_sub(it.start_offset));
    partitions.iter().map(lag).fold(0, u64::saturating_add)
}

/// Reads all consumer groups, sorted by name.
///
/// # Errors
/// If the cluster does not answer, or the client may not read the logs under
/// `loggos/kafka/`.
pub async fn read_all(client: &Client) -> Result<Vec<GroupReport>, ClientError> {
    let shards = try_join_all((0..SHARDS).map(|shard| read_shard(client, shard))).await?;
    let groups = shards.into_iter().flat_map(|shard| shard.groups);
    let groups = BTreeMap::from_iter(groups.filter(|(_, group)| group.exists()));
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    // Read the end offsets after the committed offsets, so that no consumer appears to be past the
    // end.
    let ends = read_ends(client).await?;
    let mut room_bytes = PARTITION_ROWS_BYTES_MAX;
    let reports = groups.into_iter().map(|(name, group)| {
        let report = report(name, group, &ends);
        room_bytes = room_bytes.checked_sub(report.partitions.iter().map(row_bytes).sum())?;
        Some(report)
    });
    reports.collect::<Option<_>>().ok_or_else(|| ClientError::Server {
        code: ErrorCode::LimitReached,
        text: "the groups have too many partitions for one report; use Kafka's tools".to_owned(),
    })
}

fn row_bytes(row: &PartitionReport) -> usize {
    size_of::<PartitionReport>() + row.topic.len() + row.member.as_ref().map_or(0, String::len)
}

/// A topic's id, and the start and end offsets of its partitions.
pub struct TopicEnds {
    /// The topic's id. Offsets that were committed under another id belong to a deleted topic.
    pub id: u128,
    /// The retained offsets of each partition whose log exists.
    pub partitions: BTreeMap<i32, Range<u64>>,
}

/// Reads the start and end offsets of all topics.
pub async fn read_ends(client: &Client) -> Result<BTreeMap<String, TopicEnds>, ClientError> {
    let logs = topics::read_logs(client, PARTITION_PREFIX, usize::MAX).await?;
    let topics = topics::read_all(client).await?.into_iter().map(|topic| {
        let ends = (0..)
            .zip(topic.log_names())
            .filter_map(|(index, log)| logs.get(&log).map(|it| (index, it.first..it.tail)));
        (topic.name.clone(), TopicEnds { id: topic.id, partitions: ends.collect() })
    });
    Ok(topics.collect())
}

fn report(name: String, group: StoredGroup, ends: &BTreeMap<String, TopicEnds>) -> GroupReport {
    let partitions = report_partitions(&group, ends);
    let StoredGroup { header, members, .. } = group;
    let members = members.into_values().map(|StoredMember { profile, .. }| MemberReport {
        id: profile.identity.member,
        instance_id: profile.identity.instance,
        client_id: profile.client_id,
        host: profile.host,
    });
    GroupReport {
        name,
        state: header.state.name(),
        generation: header.generation,
        protocol_type: header.protocol_type,
        protocol: header.protocol,
        lag: total_lag(&partitions),
        members: members.collect(),
        partitions,
    }
}

fn report_partitions(
    StoredGroup { header, members, offsets, .. }: &StoredGroup,
    ends: &BTreeMap<String, TopicEnds>,
) -> Vec<PartitionReport> {
    // The committed offset and the consumer of each partition.
    let mut rows = BTreeMap::<(&str, i32), (Option<u64>, Option<&String>)>::new();
    for (name, offsets) in offsets.all() {
        let topic = ends.get_key_value(&name).filter(|(_, topic)| topic.id == offsets.topic_id);
        let Some((name, _)) = topic else { continue };
        for (index, committed) in offsets.partitions {
            rows.insert((name, index), (committed.offset.try_into().ok(), None));
        }
    }
    let is_assigned = header.state == State::Stable && header.protocol_type == "consumer";
    for StoredMember { profile, assignment, .. } in members.values().filter(|_| is_assigned) {
        for (name, indexes) in parse_assignment(assignment).unwrap_or_default() {
            let Some((name, topic)) = ends.get_key_value(&name) else { continue };
            for index in indexes.into_iter().filter(|it| topic.partitions.contains_key(it)) {
                rows.entry((name, index)).or_default().1 = Some(&profile.identity.member);
            }
        }
    }
    let rows = rows.into_iter().filter_map(|((topic, partition), (offset, member))| {
        let retained = ends.get(topic)?.partitions.get(&partition)?;
        let (start_offset, end_offset) = (retained.start, retained.end);
        let (lag, member) = (offset.map(|it| end_offset.saturating_sub(it)), member.cloned());
        Some(PartitionReport {
            topic: topic.to_owned(),
            partition,
            offset,
            start_offset,
            end_offset,
            lag,
            member,
        })
    });
    rows.collect()
}

/// Parses the topics and partitions of a consumer's assignment. In every version of the format,
/// they directly follow the version number.
fn parse_assignment(assignment: &Bytes) -> Decoded<Vec<(String, Vec<i32>)>> {
    let mut input = Reader::new(assignment.clone(), 0, false);
    input.i16()?;
    input.array(|input| Ok((input.string()?, input.array(Reader::i32)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_without_a_commit_counts_in_full() {
        let unread = PartitionReport { start_offset: 30, end_offset: 100, ..Default::default() };
        let committed = PartitionReport { offset: Some(98), lag: Some(2), ..unread.clone() };
        assert_eq!(total_lag(&[unread, committed]), 72);
    }
}
