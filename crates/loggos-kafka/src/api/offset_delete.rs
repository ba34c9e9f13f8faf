//! OffsetDelete: deletes a consumer group's offsets in topics that it no longer subscribes to.

use super::call::Call;
use super::group_requests::{TopicAccess, audited_shard, code_of, merge, refresh_topics};
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::Partitions;
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct OffsetDelete {
    group: String,
    topics: Partitions,
}

/// The result for each partition of each topic.
type Results<'a> = Vec<(&'a str, Vec<(i32, Code)>)>;

impl OffsetDelete {
    async fn delete(&self, caller: &Caller) -> Result<Results<'_>, Code> {
        let shard = audited_shard(caller, "delete-offsets", &self.group).await?;
        refresh_topics(caller).await?;
        let (mut results, mut unwanted) = (Results::new(), Partitions::new());
        for (name, indexes) in &self.topics {
            let access = TopicAccess::new(caller, name);
            let codes = Vec::from_iter(indexes.iter().map(|it| (*it, code_of(&access.check(*it)))));
            let accepted = codes.iter().filter(|(_, code)| *code == Code::None);
            unwanted.insert(name.clone(), accepted.map(|(index, _)| *index).collect());
            results.push((name, codes));
        }
        let subscribed = shard.delete_offsets(&self.group, unwanted).await?;
        for (_, codes) in results.iter_mut().filter(|(name, _)| subscribed.contains(*name)) {
            for (_, code) in codes.iter_mut().filter(|(_, code)| *code == Code::None) {
                *code = Code::GroupSubscribedToTopic;
            }
        }
        Ok(results)
    }
}

impl Call for OffsetDelete {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let group = input.string()?;
        let topics =
            input.structs(|input| Ok((input.topic_name()?, input.structs(Reader::i32)?)))?;
        Ok(Self { group, topics: merge(topics) })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let results = self.delete(caller).await;
        out.i16(code_of(&results));
        out.throttle_time();
        out.structs(results.unwrap_or_default(), |out, (name, codes)| {
            out.string(name);
            out.structs(codes, |out, (index, code)| {
                out.i32(index);
                out.i16(code);
            });
        });
    }
}
