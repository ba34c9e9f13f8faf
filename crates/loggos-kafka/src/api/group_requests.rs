//! Field decoders and access checks that the consumer group requests share.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_client::{Action, Permission};

use crate::caller::Caller;
use crate::error::Code;
use crate::groups::{Claim, Identity, Partitions, Shard, scope_name};
use crate::topics::{Topic, log_name};
use crate::wire::{Decoded, Malformed, Reader};

/// The maximum number of consumer groups per request. Each costs a round trip to a quorum.
const GROUPS_MAX: usize = 10_000;

/// Reads a member id, and the instance id that follows it from version `instance_since` on.
pub(super) fn read_identity(input: &mut Reader, instance_since: i16) -> Decoded<Identity> {
    let member = input.string()?;
    Ok(Identity {
        member,
        instance: input.since(instance_since, Reader::nullable_string)?.flatten(),
    })
}

pub(super) fn read_claim(input: &mut Reader, instance_since: i16) -> Decoded<Claim> {
    Ok(Claim { generation: input.i32()?, identity: read_identity(input, instance_since)? })
}

pub(super) fn read_group_names(input: &mut Reader) -> Decoded<Vec<String>> {
    distinct_groups(input.array(Reader::string)?, |name| name)
}

/// Removes duplicate consumer groups, which could multiply the size of the response. Fails if more
/// than [`GROUPS_MAX`] remain.
pub(super) fn distinct_groups<T>(mut groups: Vec<T>, name: fn(&T) -> &str) -> Decoded<Vec<T>> {
    let mut seen = BTreeSet::new();
    groups.retain(|group| seen.insert(name(group).to_owned()));
    if groups.len() > GROUPS_MAX { Err(Malformed("it names too many groups")) } else { Ok(groups) }
}

/// Merges repeated topics and partitions.
pub(super) fn merge(topics: Vec<(String, Vec<i32>)>) -> Partitions {
    let mut merged = Partitions::new();
    topics.into_iter().for_each(|(name, indexes)| merged.entry(name).or_default().extend(indexes));
    merged
}

pub(super) fn code_of<T>(result: &Result<T, Code>) -> Code {
    *result.as_ref().err().unwrap_or(&Code::None)
}

/// Like [`code_of`], for a member's request. Notes whether its group knows the member.
pub(super) fn code_for_member<T>(caller: &Caller, group: &str, result: &Result<T, Code>) -> Code {
    caller.group_history.note_reply(group, code_of(result));
    code_of(result)
}

/// Returns the shard that stores a consumer group, or an error if the caller may not use the group.
pub(super) fn shard<'a>(caller: &'a Caller, group: &str) -> Result<&'a Shard, Code> {
    let is_permitted = caller.permits(Action::Read, &scope_name(group));
    is_permitted.then(|| caller.app.groups.shard(group)).ok_or(Code::GroupAuthorizationFailed)
}

/// Whether the caller may read the group, or has a rule that lets it describe the group.
pub(super) fn may_describe(caller: &Caller, group: &str) -> bool {
    let scope = scope_name(group);
    caller.permits(Action::Read, &scope) || caller.allows(Permission::Describe, &scope)
}

/// Like [`shard`], but for requests that change nothing.
pub(super) fn described_shard<'a>(caller: &'a Caller, group: &str) -> Result<&'a Shard, Code> {
    let is_permitted = may_describe(caller, group);
    is_permitted.then(|| caller.app.groups.shard(group)).ok_or(Code::GroupAuthorizationFailed)
}

/// Like [`shard`], but for deletions, which are first recorded in the audit log as `action`.
pub(super) async fn audited_shard<'a>(
    caller: &'a Caller,
    action: &str,
    group: &str,
) -> Result<&'a Shard, Code> {
    if !caller.allows(Permission::Delete, &scope_name(group)) {
        return Err(Code::GroupAuthorizationFailed);
    }
    caller.audit(action, &scope_name(group)).await.or(Err(Code::CoordinatorNotAvailable))?;
    Ok(caller.app.groups.shard(group))
}

/// Brings the cache of topics up to date. Offsets are stored with their topic's id, so a stale id
/// would lose the offsets of a topic that has just been re-created.
pub(super) async fn refresh_topics(caller: &Caller) -> Result<(), Code> {
    caller.app.topics.refresh().await.or(Err(Code::CoordinatorLoadInProgress))
}

/// Checks the caller's access to a topic whose committed offsets it wants to change.
pub(super) struct TopicAccess<'a> {
    caller: &'a Caller,
    name: &'a str,
    topic: Option<Arc<Topic>>,
}

impl<'a> TopicAccess<'a> {
    pub(super) fn new(caller: &'a Caller, name: &'a str) -> TopicAccess<'a> {
        TopicAccess { caller, name, topic: caller.app.topics.cached(name) }
    }

    /// Returns the topic's id, if the partition exists and the caller may read it.
    pub(super) fn check(&self, index: i32) -> Result<u128, Code> {
        if !self.caller.permits(Action::Read, &log_name(self.name, index)) {
            return Err(Code::TopicAuthorizationFailed);
        }
        let topic = self.topic.as_ref().filter(|it| it.log(index).is_some());
        Ok(topic.ok_or(Code::UnknownTopicOrPartition)?.id)
    }
}
