//! OffsetFetch: returns the committed offsets of consumer groups.
//!
//! A failure must be reported as an error, never as a missing offset, which would make the consumer
//! reset its position.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use super::call::Call;
use super::group_requests::{code_of, described_shard, distinct_groups, refresh_topics};
use super::outdated_offsets::note_resumption;
use super::topic_lookup::Selection;
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::{OffsetsByTopic, Partitions};
use crate::topics::log_name;
use crate::wire::{Decoded, Reader, Writer};

const CONCURRENCY: usize = 32;
/// librdkafka sends at least this version. KafkaJS does not, and needs an error instead of a
/// disconnection to look for the coordinator again.
const DISCONNECT_VERSION_MIN: i16 = 7;

pub(super) struct OffsetFetch {
    /// One query per consumer group. Exactly one before version 8.
    queries: Vec<Query>,
    /// Whether a partition with a pending offset must fail, instead of returning its old offset.
    requires_stable: bool,
}

/// The committed offsets, and the partitions whose offsets are not stable.
type Found = (OffsetsByTopic, Partitions);

struct Query {
    group: String,
    /// The requested partitions, or `None` for all that have an offset.
    wanted: Option<Partitions>,
}

impl Query {
    fn decode(input: &mut Reader) -> Decoded<Query> {
        let group = input.string()?;
        // Any client may read the offsets, so the member id and epoch are not checked.
        let _member = (input.since(9, Reader::nullable_string)?, input.since(9, Reader::i32)?);
        Ok(Query { group, wanted: Selection::decode(input)?.0 })
    }

    /// Returns the offsets that the caller may see, without those of deleted topics.
    async fn fetch(
        &self,
        caller: &Caller,
        requires_stable: bool,
        is_single: bool,
    ) -> Result<Found, Code> {
        let shard = described_shard(caller, &self.group)?;
        // Otherwise a request for many groups could read the shards' logs thousands of times.
        if !is_single && !caller.app.groups.is_coordinator(&self.group) {
            return Err(Code::NotCoordinator);
        }
        let (stored, unstable) = if requires_stable {
            shard.fetch_stable(&self.group, self.wanted.clone()).await?
        } else {
            (shard.fetch(&self.group, self.wanted.clone()).await?, Partitions::new())
        };
        refresh_topics(caller).await?;
        caller.group_history.note_inspection();
        self.wanted.iter().for_each(|named| note_resumption(caller, &self.group, named));
        let mut visible = OffsetsByTopic::new();
        for (name, mut offsets) in stored {
            let topic = caller.app.topics.cached(&name);
            offsets.partitions.retain(|index, _| caller.sees(&log_name(&name, *index)));
            if let Some(topic) = topic.filter(|it| it.id == offsets.topic_id)
                && !offsets.partitions.is_empty()
            {
                // Sarama copies the fetched epoch into all its commits. With an epoch from before a
                // restore, those commits would be dropped as outdated.
                for (index, old) in &mut offsets.partitions {
                    let end = topic.diverges_at(*index, old.leader_epoch);
                    if topic.leader_epoch_min() > 0
                        && end.is_some_and(|end| old.offset <= end as i64)
                    {
                        old.leader_epoch = topic.record_epoch();
                    }
                }
                visible.insert(name, offsets);
            }
        }
        Ok((visible, unstable))
    }

    fn write(self, caller: &Caller, result: Result<Found, Code>, out: &mut Writer) {
        let (code, (found, unstable)) = (code_of(&result), result.unwrap_or_default());
        let listed = self.wanted.unwrap_or_else(|| {
            let topics = found.iter();
            topics
                .map(|(name, it)| (name.clone(), it.partitions.keys().copied().collect()))
                .collect()
        });
        out.since(8, |out| out.string(&self.group));
        out.structs(listed, |out, (name, indexes)| {
            out.string(&name);
            out.structs(indexes, |out, index| {
                let is_unstable = unstable.get(&name).is_some_and(|of| of.contains(&index));
                let offset = found.get(&name).and_then(|topic| topic.partitions.get(&index));
                let offset = offset.filter(|_| !is_unstable);
                out.i32(index);
                out.i64(offset.map_or(-1, |offset| offset.offset));
                out.since(5, |out| out.i32(offset.map_or(-1, |offset| offset.leader_epoch)));
                out.string(offset.map_or("", |offset| &offset.metadata));
                let is_hidden = code == Code::None && !caller.sees(&log_name(&name, index));
                let code = if is_unstable { Code::UnstableOffsetCommit } else { code };
                out.i16(if is_hidden { Code::TopicAuthorizationFailed } else { code });
            });
        });
        out.since(2, |out| out.i16(code));
    }
}

impl Call for OffsetFetch {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let queries = match input.since(8, |input| input.structs(Query::decode))? {
            Some(queries) => distinct_groups(queries, |query| &query.group)?,
            None => vec![Query::decode(input)?],
        };
        Ok(Self { queries, requires_stable: input.since(7, Reader::bool)? == Some(true) })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let (mut results, is_single) = (Vec::new(), self.queries.len() == 1);
        for wave in self.queries.chunks(CONCURRENCY) {
            let fetches =
                wave.iter().map(|query| query.fetch(caller, self.requires_stable, is_single));
            results.extend(join_all(fetches).await);
        }
        // librdkafka's consumer gives up after this error, but retries after a disconnection.
        if out.version >= DISCONNECT_VERSION_MIN
            && matches!(results[..], [Err(Code::NotCoordinator)])
        {
            return caller.must_reconnect.store(true, Ordering::Relaxed);
        }
        let answers = self.queries.into_iter().zip(results);
        out.since(3, Writer::throttle_time);
        if out.version >= 8 {
            out.structs(answers, |out, (query, result)| query.write(caller, result, out));
        } else {
            answers.for_each(|(query, result)| query.write(caller, result, out));
        }
    }
}
