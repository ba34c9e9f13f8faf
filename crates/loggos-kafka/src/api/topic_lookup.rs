//! Looks up the topics in a request, subject to the caller's permissions.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::group_requests::merge;
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::Partitions;
use crate::topics::{Topic, check_name};
use crate::wire::{Decoded, Reader};

/// If reading the catalog takes longer than this, the cached topics are used. The catalog's Paxos
/// group may be electing a leader, which is just when clients need metadata most.
const REFRESH_TIME_MAX: Duration = Duration::from_millis(250);
/// The time limit for reading the catalog if the cache is not loaded or lacks a requested topic
/// name.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// How a request refers to a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TopicKey {
    Name(String),
    Id(u128),
}

pub(super) type Found = Vec<(TopicKey, Result<Arc<Topic>, Code>)>;

/// Returns the topic or an error code for each key. If `keys` is `None`, returns all topics that
/// the caller may see, sorted by name.
pub(super) async fn find(caller: &Caller, keys: Option<Vec<TopicKey>>) -> Found {
    let topics = &caller.app.topics;
    let is_missing =
        |key: &TopicKey| matches!(key, TopicKey::Name(name) if topics.cached(name).is_none());
    let is_cached = topics.is_loaded() && !keys.iter().flatten().any(is_missing);
    let limit = if is_cached { REFRESH_TIME_MAX } else { WAIT_MAX };
    let is_current = matches!(timeout(limit, topics.refresh()).await, Ok(Ok(())));
    let missing = |code| if is_current { code } else { Code::LeaderNotAvailable };
    let visible = || topics.all_cached().into_iter().filter(|of| caller.sees_topic(&of.name));
    let by_id = |id| topics.cached_by_id(id).filter(|of| caller.sees_topic(&of.name));
    let look_up = |key: TopicKey| {
        let topic = match &key {
            TopicKey::Id(id) => by_id(*id).ok_or(missing(Code::UnknownTopicId)),
            TopicKey::Name(name) if check_name(name).is_err() => Err(Code::InvalidTopic),
            TopicKey::Name(name) if !caller.sees_topic(name) => Err(Code::TopicAuthorizationFailed),
            TopicKey::Name(name) => {
                topics.cached(name).ok_or(missing(Code::UnknownTopicOrPartition))
            }
        };
        (key, topic)
    };
    let keys =
        keys.unwrap_or_else(|| visible().map(|of| TopicKey::Name(of.name.clone())).collect());
    keys.into_iter().map(look_up).collect()
}

/// Returns the error code, topic name and topic id to report for a lookup result.
pub(super) fn identify<'a>(
    key: &'a TopicKey,
    topic: &'a Result<Arc<Topic>, Code>,
) -> (Code, Option<&'a str>, u128) {
    match (topic, key) {
        (Ok(topic), _) => (Code::None, Some(&topic.name), topic.id),
        (Err(code), TopicKey::Name(name)) => (*code, Some(name), 0),
        (Err(code), TopicKey::Id(id)) => (*code, None, *id),
    }
}

/// The partitions that a request lists. `None` stands for all.
#[derive(Debug)]
pub(super) struct Selection(pub Option<Partitions>);

pub(super) struct SelectedTopic {
    pub name: String,
    pub topic: Result<Arc<Topic>, Code>,
    pub indexes: Vec<i32>,
}

impl Selection {
    pub(super) fn decode(input: &mut Reader) -> Decoded<Selection> {
        let topic = |input: &mut Reader| Ok((input.topic_name()?, input.array(Reader::i32)?));
        Ok(Selection(input.nullable_structs(topic)?.map(merge)))
    }

    pub(super) async fn find(&self, caller: &Caller) -> Vec<SelectedTopic> {
        let keys =
            self.0.as_ref().map(|listed| listed.keys().cloned().map(TopicKey::Name).collect());
        let select = |(key, topic): (_, Result<Arc<Topic>, _>)| {
            let TopicKey::Name(name) = key else { return None };
            let indexes = match &self.0 {
                Some(listed) => listed[&name].iter().copied().collect(),
                None => (0..topic.as_ref().ok()?.logs.len() as i32).collect(),
            };
            Some(SelectedTopic { name, topic, indexes })
        };
        find(caller, keys).await.into_iter().filter_map(select).collect()
    }
}
