//! Changes topics and offsets through the native protocol, so that the command line needs no Kafka
//! port. Changes are validated like the corresponding Kafka requests.

use std::error::Error;

use loggos_client::{Client, LogId, LogStatus, ReadLevel, Secret};
use serde::Serialize;

use crate::api::{Change, Changes, Search, TopicKey};
use crate::error::Code;
use crate::groups::{Offset, OffsetsByTopic, seek};
use crate::settings::{self, Edit, OF_TOPICS, Operation};
use crate::topics::{self, Topic, Topics, new_topic};

/// The result of an operation. An error is a message to show to the operator.
pub type Outcome<T> = Result<T, Box<dyn Error>>;

/// The name of a setting and its new value. `None` restores the default.
pub type NewSetting = (String, Option<String>);

/// The position at which a consumer group should resume in each partition.
#[derive(Clone, Copy, Debug)]
pub enum Destination {
    /// At the oldest record that is retained.
    Start,
    /// At the next record to be produced.
    End,
    /// At this offset, which must lie between the partition's start and end, inclusive.
    Offset(u64),
    /// At the first record with at least this timestamp, or else at the end.
    TimeMs(u64),
}

/// The change of one committed offset.
#[derive(Clone, Debug, Serialize)]
pub struct Move {
    /// The topic that the partition belongs to.
    pub topic: String,
    /// The partition's number within its topic.
    pub partition: i32,
    /// The offset that was committed before, if any.
    pub from: Option<i64>,
    /// The new offset, at which the consumer group will resume.
    pub to: u64,
    #[serde(skip)]
    topic_id: u128,
    /// Lets a consumer notice a later restore even before it has read a record.
    #[serde(skip)]
    leader_epoch: i32,
}

/// Changes topics and committed offsets with an administrator's permissions.
#[derive(Debug)]
pub struct Operator {
    client: Client,
    topics: Topics,
    /// The token's name, for the audit log.
    name: Option<String>,
}

fn edits(settings: &[NewSetting]) -> Vec<Edit> {
    let edit = |(name, value): NewSetting| {
        let operation = if value.is_some() { Operation::Set } else { Operation::Delete };
        Edit { name, operation, value }
    };
    settings.iter().cloned().map(edit).collect()
}

#[allow(clippy::missing_errors_doc, reason = "every error is a message for the operator")]
impl Operator {
    /// Creates an operator. `secret` must be the one that `client` uses, and identifies the token
    /// in the audit log.
    pub async fn new(client: &Client, secret: Option<&Secret>) -> Outcome<Operator> {
        let mut name = None;
        if let Some(secret) = secret {
            name = client.check_token(secret, true).await?.map(|token| token.name);
        }
        Ok(Operator { client: client.clone(), topics: Topics::new(client.clone()), name })
    }

    async fn audit(&self, action: &str, subject: &str) -> Outcome<()> {
        let Some(name) = &self.name else { return Ok(()) };
        Ok(self.client.audit(name, action, subject).await?)
    }

    /// Creates a topic, which must not exist yet.
    pub async fn create(
        &self,
        name: &str,
        partitions: i32,
        settings: &[NewSetting],
    ) -> Outcome<()> {
        topics::check_name(name)?;
        let mut topic = new_topic(name, partitions);
        topic.settings = settings::edited(topic.settings, OF_TOPICS, &edits(settings))?;
        topic.inherited = self.topics.defaults().await?;
        self.audit("create-topic", name).await?;
        Ok(Changes::of_operator(&self.topics).create(&topic).await?)
    }

    /// Changes a topic's settings and raises its number of partitions, in one step.
    pub async fn alter(
        &self,
        name: &str,
        partitions: Option<i32>,
        settings: &[NewSetting],
    ) -> Outcome<()> {
        let edit = |topic: &mut Topic| {
            if partitions.is_some_and(|count| count < topic.partitions) {
                let why = format!(
                    "the topic has {} partitions, and none can be removed",
                    topic.partitions
                );
                return Err(Code::InvalidPartitions.because(why));
            }
            topic.partitions = partitions.unwrap_or(topic.partitions);
            topic.settings = settings::edited(topic.settings.clone(), OF_TOPICS, &edits(settings))?;
            Ok(())
        };
        self.audit("alter-topic", name).await?;
        Ok(Changes::of_operator(&self.topics).alter(Change::Configure, name, edit).await?)
    }

    /// The topics with the policy `compact` that are not cleaned yet.
    pub async fn uncleaned_topics(&self) -> Outcome<Vec<String>> {
        let topics = topics::read_all(&self.client).await?;
        let waiting =
            topics.iter().filter(|it| it.is_compacted() && it.applied_compaction.is_none());
        Ok(waiting.map(|topic| topic.name.clone()).collect())
    }

    /// Lets compaction remove records from these [`Operator::uncleaned_topics`].
    pub async fn permit_cleaning(&self, names: &[String]) -> Outcome<()> {
        let edit = |topic: &mut Topic| {
            topic.may_clean = true;
            Ok(())
        };
        for name in names {
            Changes::of_operator(&self.topics).alter(Change::Configure, name, edit).await?;
        }
        Ok(())
    }

    /// Deletes a topic with all its records.
    pub async fn delete(&self, name: &str) -> Outcome<()> {
        self.audit("delete-topic", name).await?;
        Changes::of_operator(&self.topics).delete(&TopicKey::Name(name.to_owned())).await?;
        Ok(())
    }

    /// Computes a consumer group's new offsets. If `names` is empty, it covers the topics in which
    /// the group has offsets. If `indexes` is empty, it covers all their partitions.
    pub async fn plan_seek(
        &self,
        group: &str,
        names: &[String],
        indexes: &[i32],
        destination: Destination,
    ) -> Outcome<Vec<Move>> {
        let committed = seek::committed(&self.client, group).await?;
        let offsets_in =
            |topic: &Topic| committed.get(&topic.name).filter(|it| it.topic_id == topic.id);
        let mut topics = topics::read_all(&self.client).await?;
        topics.retain(|it| {
            if names.is_empty() { offsets_in(it).is_some() } else { names.contains(&it.name) }
        });
        if let Some(name) = names.iter().find(|name| topics.iter().all(|it| it.name != **name)) {
            return Err(format!("there is no topic {name:?}").into());
        }
        let mut moves = Vec::new();
        for topic in topics {
            let mut logs = topics::read_partitions(&self.client, &topic).await?;
            if let Some(index) = indexes.iter().find(|index| !logs.contains_key(index)) {
                return Err(format!("the topic {:?} has no partition {index}", topic.name).into());
            }
            logs.retain(|index, _| indexes.is_empty() || indexes.contains(index));
            for (partition, log) in logs {
                let old = offsets_in(&topic).and_then(|it| it.partitions.get(&partition));
                let (from, to) = (old.map(|it| it.offset), self.locate(&log, destination).await?);
                moves.push(Move {
                    topic: topic.name.clone(),
                    partition,
                    from,
                    to,
                    topic_id: topic.id,
                    leader_epoch: topic.base_epoch.unwrap_or(-1),
                });
            }
        }
        Ok(moves)
    }

    async fn locate(&self, log: &LogStatus, destination: Destination) -> Outcome<u64> {
        let LogStatus { name, first, tail, .. } = log;
        match destination {
            Destination::Start => Ok(*first),
            Destination::End => Ok(*tail),
            Destination::Offset(offset) if (*first..=*tail).contains(&offset) => Ok(offset),
            Destination::Offset(offset) => {
                Err(format!("offset {offset} is outside {name}, which has {first} to {tail}")
                    .into())
            }
            Destination::TimeMs(time_ms) => {
                // The records behind an open transaction cannot be searched, so none is skipped.
                let client = self.client.of_log(LogId(log.log));
                let stable = client.stable_position(ReadLevel::ReadIndex).await?;
                let readable = LogStatus { tail: stable.0.clamp(*first, *tail), ..log.clone() };
                let search = Search::without_quota(&self.client, &readable);
                let found = search.first_since(time_ms.try_into().unwrap_or(i64::MAX)).await?;
                Ok(found.map_or(readable.tail, |found| found.offset))
            }
        }
    }

    /// Commits the offsets from [`Operator::plan_seek`]. Fails if the consumer group has members.
    pub async fn seek(&self, group: &str, moves: &[Move]) -> Outcome<()> {
        let mut offsets = OffsetsByTopic::new();
        for planned in moves {
            let topic = offsets.entry(planned.topic.clone()).or_default();
            topic.topic_id = planned.topic_id;
            let Move { to, leader_epoch, .. } = *planned;
            let offset = Offset { offset: to as i64, leader_epoch, ..Offset::default() };
            topic.partitions.insert(planned.partition, offset);
        }
        self.audit("seek-group", group).await?;
        seek::commit(&self.client, group, &offsets).await
    }
}
