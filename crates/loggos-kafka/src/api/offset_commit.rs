//! OffsetCommit: stores a consumer group's offsets, and replies once they are durable.

use super::call::Call;
use super::group_requests::{TopicAccess, code_of, read_claim, refresh_topics, shard};
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::{Claim, METADATA_BYTES_MAX, Offset, OffsetsByTopic};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct OffsetCommit {
    group: String,
    claim: Claim,
    topics: Vec<(String, Vec<Partition>)>,
}

struct Partition {
    index: i32,
    offset: Offset,
    /// Why the partition is left out of the commit.
    rejection: Option<Code>,
}

fn read_partition(input: &mut Reader) -> Decoded<Partition> {
    let (index, offset) = (input.i32()?, input.i64()?);
    let leader_epoch = input.since(6, Reader::i32)?.unwrap_or(-1);
    if input.version == 1 {
        let _timestamp = input.i64()?;
    }
    let metadata = input.nullable_string()?.unwrap_or_default();
    Ok(Partition { index, offset: Offset { offset, leader_epoch, metadata }, rejection: None })
}

impl OffsetCommit {
    async fn commit(&mut self, caller: &Caller) -> Result<(), Code> {
        let shard = shard(caller, &self.group)?;
        refresh_topics(caller).await?;
        let mut accepted = OffsetsByTopic::new();
        for (name, partitions) in &mut self.topics {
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
        shard.commit(&self.group, self.claim.clone(), accepted).await
    }
}

impl Call for OffsetCommit {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let (group, claim) = (input.string()?, input.since(1, |input| read_claim(input, 7))?);
        let claim = claim.unwrap_or(Claim { generation: -1, ..Claim::default() });
        if (2..=4).contains(&input.version) {
            let _retention_ms = input.i64()?;
        }
        let topics =
            input.structs(|input| Ok((input.topic_name()?, input.structs(read_partition)?)))?;
        Ok(Self { group, claim, topics })
    }

    async fn serve(mut self, caller: &Caller, out: &mut Writer) {
        let code = code_of(&self.commit(caller).await);
        out.since(3, Writer::throttle_time);
        out.structs(self.topics, |out, (name, partitions)| {
            out.string(&name);
            out.structs(partitions, |out, partition| {
                out.i32(partition.index);
                out.i16(partition.rejection.unwrap_or(code));
            });
        });
    }
}
