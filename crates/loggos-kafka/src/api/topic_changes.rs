//! Creates, alters and deletes topics for a caller: permissions, limits and the audit log.

use std::sync::Arc;

use loggos_client::{ClientError, ErrorCode, Permission};
use loggos_gateway_common::kafka::table::{ATTEMPTS_MAX, Row, Rows, contended};

use super::operations::allows_on_cluster;
use super::topic_lookup::TopicKey;
use crate::caller::{Caller, unknown_topic_id};
use crate::error::{Code, Failure};
use crate::topics::{Phase, Topic, Topics, check_name, log_name};

/// The maximum number of partitions per topic. The topic's catalog entry must fit into one record.
const PARTITIONS_MAX: i32 = 20_000;
/// The maximum number of partitions in the cluster, which bounds the size of the catalog and of a
/// Metadata response. Concurrent changes are checked independently, so together they can exceed it.
const CLUSTER_PARTITIONS_MAX: i64 = 200_000;

/// Maps a cluster error to the Kafka error for an administrative request.
pub(super) fn admin_failure(error: ClientError) -> Failure {
    let code = match error {
        ClientError::Server { code, .. } => match code {
            ErrorCode::Denied | ErrorCode::Unauthenticated => Code::TopicAuthorizationFailed,
            ErrorCode::LimitReached | ErrorCode::TooLarge | ErrorCode::Fenced => {
                Code::PolicyViolation
            }
            ErrorCode::NoSuchLog => Code::UnknownTopicOrPartition,
            ErrorCode::DiskFull => Code::KafkaStorageError,
            _ => Code::RequestTimedOut,
        },
        _ => Code::RequestTimedOut,
    };
    code.because(error)
}

pub(super) fn unknown_topic() -> Failure {
    Code::UnknownTopicOrPartition.because("the topic does not exist")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Create,
    Grow,
    Configure,
    Delete,
}

impl Change {
    /// The action in the audit log, and the permission that it needs.
    fn describe(self) -> (&'static str, Permission) {
        match self {
            Change::Create => ("create-topic", Permission::Create),
            Change::Grow => ("create-partitions", Permission::Alter),
            Change::Configure => ("alter-topic", Permission::AlterConfigs),
            Change::Delete => ("delete-topic", Permission::Delete),
        }
    }
}

/// Creates, alters and deletes topics on behalf of one caller.
#[derive(Clone, Copy)]
pub(crate) struct Changes<'a> {
    topics: &'a Topics,
    /// The client whose permissions apply, or `None` for an operator, who may change every topic.
    caller: Option<&'a Caller>,
    /// Whether to validate changes without applying them.
    is_dry_run: bool,
}

impl<'a> Changes<'a> {
    pub(super) fn of(caller: &'a Caller, is_dry_run: bool) -> Changes<'a> {
        Changes { topics: &caller.app.topics, caller: Some(caller), is_dry_run }
    }

    pub(crate) fn of_operator(topics: &'a Topics) -> Changes<'a> {
        Changes { topics, caller: None, is_dry_run: false }
    }

    fn allows(self, check: impl FnOnce(&Caller) -> bool) -> bool {
        self.caller.is_none_or(check)
    }

    fn creates_any_topic(self, change: Change) -> bool {
        change == Change::Create
            && self.allows(|caller| allows_on_cluster(caller, Permission::Create))
    }

    /// Creates a topic. If a partition's log already exists, the topic adopts it with its records.
    pub(crate) async fn create(self, topic: &Topic) -> Result<(), Failure> {
        let name = &topic.name;
        check_name(name)?;
        for _ in 0..ATTEMPTS_MAX {
            let rows = self.read(Change::Create, name).await?;
            if let Some(Row { value: found, .. }) = rows.get(name) {
                self.settle(name).await?;
                if found.id == topic.id {
                    return Ok(());
                } else if found.phase != Phase::Deleting {
                    let why = format!("Topic '{name}' already exists.");
                    return Err(Code::TopicAlreadyExists.because(why));
                }
            } else {
                self.check_adoption(topic, 0).await?;
                let topic =
                    self.topics.sparing_adopted_records(topic).await.map_err(admin_failure)?;
                if self.commit(Change::Create, &rows, topic).await? {
                    return Ok(());
                }
            }
        }
        Err(admin_failure(contended(name)))
    }

    /// A topic's retention could delete the records of the logs that it adopts for its partitions
    /// from `from` on. The mere permission to create topics or partitions must not allow that.
    async fn check_adoption(self, topic: &Topic, from: i32) -> Result<(), Failure> {
        let first = log_name(&topic.name, from);
        if from >= topic.partitions
            || self.allows(|caller| caller.allows(Permission::Manage, &first))
            || !self.topics.would_adopt_records(topic, from).await.map_err(admin_failure)?
        {
            return Ok(());
        }
        let why = format!(
            "the token does not permit `manage` on {first}, whose records the topic would adopt"
        );
        Err(Code::TopicAuthorizationFailed.because(why))
    }

    /// Applies `edit` to the topic's catalog entry and stores the result. After a concurrent
    /// change, `edit` runs again on the new entry.
    pub(crate) async fn alter(
        self,
        change: Change,
        name: &str,
        mut edit: impl FnMut(&mut Topic) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let rows = self.read(change, name).await?;
            let row = rows.get(name).filter(|row| row.value.phase != Phase::Deleting);
            let mut topic = Topic::clone(&row.ok_or_else(unknown_topic)?.value);
            topic.phase = Phase::Changing;
            topic.may_clean |= !topic.is_compacted();
            let partitions = topic.partitions;
            edit(&mut topic)?;
            self.check_adoption(&topic, partitions).await?;
            if self.commit(change, &rows, topic).await? {
                return Ok(());
            }
        }
        Err(admin_failure(contended(name)))
    }

    /// Deletes a topic with its logs, and returns its former catalog entry.
    pub(crate) async fn delete(self, key: &TopicKey) -> Result<Arc<Topic>, Failure> {
        let topic = match key {
            TopicKey::Name(name) => self
                .read(Change::Delete, name)
                .await?
                .get(name)
                .ok_or_else(unknown_topic)?
                .value
                .clone(),
            TopicKey::Id(id) => {
                let topics = self.topics;
                topics.refresh().await.map_err(admin_failure)?;
                let topic = topics.cached_by_id(*id);
                topic
                    .filter(|of| self.allows(|caller| caller.sees_topic(&of.name)))
                    .ok_or_else(unknown_topic_id)?
            }
        };
        let (name, id) = (&topic.name, topic.id);
        let deleted = self.alter(Change::Delete, name, |topic| {
            topic.phase = Phase::Deleting;
            if topic.id == id { Ok(()) } else { Err(unknown_topic()) }
        });
        match deleted.await {
            Err(failure) if failure == unknown_topic() => self.settle(name).await?,
            outcome => outcome?,
        }
        Ok(topic)
    }

    /// Reads the catalog. Fails if the caller's token does not cover the topic's first partition.
    async fn read(self, change: Change, name: &str) -> Result<Rows<Topic>, Failure> {
        let first = log_name(name, 0);
        let covers = |it: &Caller| it.sees(&first) || it.allows(change.describe().1, &first);
        if !self.allows(covers) && !self.creates_any_topic(change) {
            return Err(denied(change, &first));
        }
        self.topics.read().await.map_err(admin_failure)
    }

    async fn settle(self, name: &str) -> Result<(), Failure> {
        self.topics.settle(name).await.map_err(admin_failure)
    }

    /// Checks limits and permissions, then audits and writes `topic` unless this is a dry run.
    /// Returns `false` if another request has changed the entry since `rows` were read.
    async fn commit(
        self,
        change: Change,
        rows: &Rows<Topic>,
        topic: Topic,
    ) -> Result<bool, Failure> {
        check_partitions(rows, &topic)?;
        let (action, permission) = change.describe();
        let is_denied = |log: &String| !self.allows(|caller| caller.allows(permission, log));
        if !self.creates_any_topic(change)
            && let Some(log) = topic.log_names().find(is_denied)
        {
            return Err(denied(change, &log));
        }
        let is_new = rows.get(&topic.name).is_none_or(|old| !old.value.requires_tier());
        if topic.requires_tier()
            && is_new
            && !self.topics.has_tier().await.map_err(admin_failure)?
        {
            let why = "remote.storage.enable needs a tier: run `loggos cluster set --tier URL`";
            return Err(Code::InvalidConfig.because(why));
        }
        if self.is_dry_run {
            return Ok(true);
        }
        if let Some(caller) = self.caller {
            caller.audit(action, &topic.name).await.map_err(admin_failure)?;
        }
        self.topics.write(rows, topic).await.map_err(admin_failure)
    }
}

fn denied(change: Change, log: &str) -> Failure {
    let finer = change.describe().1.name();
    Code::TopicAuthorizationFailed
        .because(format!("the token does not permit `manage` on {log}, nor `{finer}`"))
}

fn check_partitions(rows: &Rows<Topic>, topic: &Topic) -> Result<(), Failure> {
    if !(1..=PARTITIONS_MAX).contains(&topic.partitions) {
        let why = format!("a topic must have 1 to {PARTITIONS_MAX} partitions");
        return Err(Code::InvalidPartitions.because(why));
    }
    let count = |row: &Row<Topic>| i64::from(row.value.partitions);
    let added = i64::from(topic.partitions) - rows.get(&topic.name).map_or(0, count);
    if added > 0 && rows.values().map(count).sum::<i64>() + added > CLUSTER_PARTITIONS_MAX {
        let why = format!("a cluster can have at most {CLUSTER_PARTITIONS_MAX} partitions");
        return Err(Code::PolicyViolation.because(why));
    }
    Ok(())
}
