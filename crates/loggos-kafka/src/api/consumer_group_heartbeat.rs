//! ConsumerGroupHeartbeat: the one request with which a member of the consumer protocol joins,
//! learns its partitions, releases them and leaves.

use std::sync::Arc;
use std::time::Duration;

use super::call::Call;
use super::group_requests::{code_of, refresh_topics, shard};
use super::group_settings;
use super::visible_topics::{VisibleTopics, compile_pattern};
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::groups::{
    Assignor, Changes, Claim, Heartbeat, Identity, Instructions, JOINING, Owned, Partition,
};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct ConsumerGroupHeartbeat {
    group: String,
    claim: Claim,
    /// Without the timeouts and the assignor, which are yet to be checked.
    changes: Changes,
    rebalance_timeout: Option<Duration>,
    assignor: Option<String>,
    owned: Option<Owned>,
}

impl ConsumerGroupHeartbeat {
    async fn send(self, caller: &Caller) -> Result<Instructions, Failure> {
        let ConsumerGroupHeartbeat { group, claim, mut changes, owned, .. } = self;
        let shard = shard(caller, &group).map_err(explain)?;
        if let Some(name) = self.assignor {
            let why = || format!("there is no assignor {name:?}; use uniform or range");
            let assignor = Assignor::named(&name);
            changes.assignor =
                Some(assignor.ok_or_else(|| Code::UnsupportedAssignor.because(why()))?);
        }
        if let Some(pattern) = &changes.pattern {
            compile_pattern(pattern)
                .map_err(|error| Code::InvalidRegularExpression.because(error))?;
        }
        // Other heartbeats use what is cached, so that sessions outlast an outage of the catalog.
        let is_joining = claim.generation == JOINING;
        if is_joining || !caller.app.topics.is_loaded() {
            refresh_topics(caller).await.map_err(explain)?;
        }
        if let Some(name) = changes.names.iter().flatten().find(|name| !caller.sees_topic(name)) {
            let why = format!("the token does not cover the topic {name}");
            return Err(Code::TopicAuthorizationFailed.because(why));
        }
        if let Some(rebalance) = self.rebalance_timeout.filter(|_| is_joining) {
            let timeouts = group_settings::timeouts(caller, &group, rebalance).await;
            changes.timeouts = Some(timeouts.map_err(explain)?);
        }
        let request = Heartbeat {
            claim,
            client_id: caller.client_id.clone(),
            host: caller.host.to_string(),
            changes,
            owned,
            catalog: Arc::new(VisibleTopics::new(caller)),
        };
        let result = shard.consumer_heartbeat(&group, request).await;
        caller.group_history.note_reply(&group, code_of(&result));
        result.map_err(explain)
    }
}

/// Adds a message to the errors that end a consumer.
fn explain(code: Code) -> Failure {
    code.because(match code {
        Code::GroupIdNotFound => {
            "the group has members of group.protocol=classic; stop them and wait until it is empty"
        }
        Code::UnreleasedInstanceId => {
            "another member has this group.instance.id; close it, or wait until its session expires"
        }
        Code::GroupMaxSizeReached => "the group has too many members, or its shard is full",
        Code::InvalidRequest => {
            "the subscription has too many topics or partitions, or the id or epoch is invalid"
        }
        _ => "",
    })
}

impl Call for ConsumerGroupHeartbeat {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let (group, member, generation) = (input.string()?, input.string()?, input.i32()?);
        let identity = Identity { member, instance: input.nullable_string()? };
        let rack = input.nullable_string()?;
        let rebalance_timeout = input.i32()?.try_into().ok().map(Duration::from_millis);
        let names = input.nullable_array(Reader::topic_name)?.map(FromIterator::from_iter);
        let pattern = input.since(1, Reader::nullable_string)?.flatten();
        let assignor = input.nullable_string()?;
        let owned = input.nullable_structs(|input| {
            let topic_id = input.uuid()?;
            input.array(|input| Ok((topic_id, input.i32()?)))
        })?;
        Ok(Self {
            group,
            claim: Claim { generation, identity },
            changes: Changes { names, pattern, rack, ..Changes::default() },
            rebalance_timeout,
            assignor,
            owned: owned.map(|topics| topics.into_iter().flatten().collect()),
        })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let result = self.send(caller).await;
        out.throttle_time();
        out.i16(Code::of(&result));
        out.nullable_string(Failure::message_of(&result).filter(|message| !message.is_empty()));
        out.nullable_string(result.as_ref().ok().map(|reply| reply.member.as_str()));
        let Instructions { epoch, interval, partitions, .. } = result.unwrap_or_default();
        out.i32(epoch);
        out.i32(interval.as_millis() as i32);
        let Some(partitions) = partitions else { return out.i8(-1) };
        out.i8(1);
        out.structs(Partition::by_topic(&partitions), |out, topic| {
            out.uuid(topic[0].topic_id);
            out.array(topic, |out, partition| out.i32(partition.index));
        });
        out.tags();
    }
}
