//! OffsetCommit: stores a consumer group's offsets, and replies once they are durable.

use super::call::Call;
use super::group_requests::{
    TopicAccess, code_for_member, code_of, read_claim, refresh_topics, shard,
};
use super::outdated_offsets;
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::{Claim, METADATA_BYTES_MAX, Offset, OffsetsByTopic, Partitions};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct OffsetCommit {
    group: String,
    claim: Claim,
    topics: CommittedTopics,
}

struct Partition {
    index: i32,
    offset: Offset,
    /// Why the partition is left out of the commit.
    rejection: Option<Code>,
}

/// The offsets in a request.
pub(super) struct CommittedTopics(Vec<(String, Vec<Partition>)>);

impl CommittedTopics {
    /// `leader_epoch` reads the fields between an offset and its metadata.
    pub(super) fn decode(
        input: &mut Reader,
        leader_epoch: fn(&mut Reader) -> Decoded<Option<i32>>,
    ) -> Decoded<CommittedTopics> {
        let partition = |input: &mut Reader| {
            let (index, offset) = (input.i32()?, input.i64()?);
            let leader_epoch = leader_epoch(input)?.unwrap_or(-1);
            let metadata = input.nullable_string()?.unwrap_or_default();
            Ok(Partition {
                index,
                offset: Offset { offset, leader_epoch, metadata },
                rejection: None,
            })
        };
        let topics = input.structs(|input| Ok((input.topic_name()?, input.structs(partition)?)));
        topics.map(CommittedTopics)
    }

    /// Takes the offsets that the caller may commit, and notes why the others are rejected.
    pub(super) async fn accept(&mut self, caller: &Caller) -> Result<OffsetsByTopic, Code> {
        refresh_topics(caller).await?;
        let mut accepted = OffsetsByTopic::new();
        for (name, partitions) in &mut self.0 {
            let access = TopicAccess::new(caller, name);
            for Partition { index, offset, rejection } in partitions {
                match access.check(*index) {
                    Ok(topic_id) if offset.metadata.len() <= METADATA_BYTES_MAX => {
                        let topic = accepted.entry(name.clone()).or_default();
                        topic.topic_id = topic_id;
                        topic.partitions.insert(*index, std::mem::take(offset));
                    }
                    Ok(_) => *rejection = Some(Code::OffsetMetadataTooLarge),
                    Err(code) => *rejection = Some(code),
                }
            }
        }
        Ok(accepted)
    }

    /// Removes the `outdated` partitions from the `accepted` ones, and gives them this error.
    fn leave_out(
        &mut self,
        outdated: &Partitions,
        code: Option<Code>,
        accepted: &mut OffsetsByTopic,
    ) {
        for (name, partitions) in &mut self.0 {
            let Some((indexes, topic)) = outdated.get(name).zip(accepted.get_mut(name)) else {
                continue;
            };
            for partition in partitions.iter_mut().filter(|it| indexes.contains(&it.index)) {
                partition.rejection = code;
                topic.partitions.remove(&partition.index);
            }
        }
        accepted.retain(|_, topic| !topic.partitions.is_empty());
    }

    /// Writes each partition's result. `code` is that of the accepted ones.
    pub(super) fn write(self, code: Code, out: &mut Writer) {
        out.structs(self.0, |out, (name, partitions)| {
            out.string(&name);
            out.structs(partitions, |out, partition| {
                out.i32(partition.index);
                out.i16(partition.rejection.unwrap_or(code));
            });
        });
    }
}

impl OffsetCommit {
    async fn commit(&mut self, caller: &Caller) -> Result<(), Code> {
        let (shard, group) = (shard(caller, &self.group)?, self.group.as_str());
        let mut offsets = self.topics.accept(caller).await?;
        let doubtful = outdated_offsets::doubtful(caller, &offsets);
        // Before any wait, in which the topic might be created again.
        let fallbacks = outdated_offsets::fallbacks(caller, (group, &self.claim), &doubtful);
        let outdated =
            outdated_offsets::find(caller, (shard, group), &self.claim, &doubtful).await?;
        // A member gets no error, because it would join again, and might then repeat the offset for
        // as long as the partition is quiet.
        let code = (self.claim.generation < 0).then_some(Code::UnknownMemberId);
        self.topics.leave_out(&outdated, code, &mut offsets);
        let result = shard.commit(group, self.claim.clone(), offsets).await;
        let is_lost = !outdated.is_empty() || result == Err(Code::UnknownMemberId);
        if !is_lost || fallbacks.is_empty() {
            return result;
        }
        // Without an offset, the next consumer would follow `auto.offset.reset`, and might skip the
        // new records.
        result.and(shard.fill_in(group, fallbacks).await)
    }
}

impl Call for OffsetCommit {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let (group, claim) = (input.string()?, input.since(1, |input| read_claim(input, 7))?);
        let claim = claim.unwrap_or(Claim { generation: -1, ..Claim::default() });
        if (2..=4).contains(&input.version) {
            let _retention_ms = input.i64()?;
        }
        let topics = CommittedTopics::decode(input, |input| {
            if input.version == 1 {
                let _timestamp = input.i64()?;
            }
            input.since(6, Reader::i32)
        })?;
        Ok(Self { group, claim, topics })
    }

    async fn serve(mut self, caller: &Caller, out: &mut Writer) {
        let result = self.commit(caller).await;
        let code = match self.claim.generation {
            0.. => code_for_member(caller, &self.group, &result),
            _ => code_of(&result),
        };
        out.since(3, Writer::throttle_time);
        self.topics.write(code, out);
    }
}
