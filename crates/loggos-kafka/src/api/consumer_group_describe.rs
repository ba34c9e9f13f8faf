//! ConsumerGroupDescribe: returns the members and assignments of groups that use the consumer
//! protocol. For any other group, clients fall back to DescribeGroups.

use super::call::Call;
use super::group_requests::{code_of, described_shard, read_group_names};
use super::operations::{OMITTED, on_group};
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::{ConsumerDescription, ConsumerGroup, Partition, state_name};
use crate::wire::{Decoded, Reader, Writer};

/// The type of a member that uses the consumer protocol.
const MEMBER_TYPE: i8 = 1;

pub(super) struct ConsumerGroupDescribe {
    groups: Vec<String>,
    wants_operations: bool,
}

async fn describe(caller: &Caller, group: &str) -> Result<ConsumerGroup, Code> {
    caller.group_history.note_inspection();
    let (header, members) = described_shard(caller, group)?.describe_consumers(group).await?;
    let shares = members.iter().flat_map(|member| [&member.assigned, &member.target]);
    if shares.flat_map(|it| Partition::by_topic(it)).any(|it| !caller.sees_topic(&it[0].topic)) {
        return Err(Code::TopicAuthorizationFailed);
    }
    Ok((header, members))
}

impl Call for ConsumerGroupDescribe {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(Self { groups: read_group_names(input)?, wants_operations: input.bool()? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let mut results = Vec::new();
        for group in &self.groups {
            results.push((group, describe(caller, group).await));
        }
        out.throttle_time();
        out.structs(results, |out, (group, result)| {
            let (code, is_found) = (code_of(&result), result.is_ok());
            let (header, members) = result.unwrap_or_default();
            out.i16(code);
            out.nullable_string(None);
            out.string(group);
            out.string(if is_found { state_name(&header) } else { "" });
            // The targets are always up to date, so their epoch is the group's.
            out.i32(header.generation);
            out.i32(header.generation);
            out.string(&header.protocol);
            out.structs(members, write_member);
            out.i32(if self.wants_operations && is_found {
                on_group(caller, group)
            } else {
                OMITTED
            });
        });
    }
}

fn write_member(out: &mut Writer, member: ConsumerDescription) {
    let ConsumerDescription { profile, subscription, rack, epoch, assigned, target } = member;
    out.string(&profile.identity.member);
    out.nullable_string(profile.identity.instance.as_deref());
    out.nullable_string(rack.as_deref());
    out.i32(epoch);
    out.string(&profile.client_id);
    out.string(&format!("/{}", profile.host));
    out.array(&subscription.names, |out, name| out.string(name));
    out.nullable_string(Some(&*subscription.pattern).filter(|pattern| !pattern.is_empty()));
    for share in [assigned, target] {
        out.structs(Partition::by_topic(&share), |out, topic| {
            out.uuid(topic[0].topic_id);
            out.string(&topic[0].topic);
            out.array(topic, |out, partition| out.i32(partition.index));
        });
        out.tags();
    }
    out.since(1, |out| out.i8(MEMBER_TYPE));
}
