//! Reads and raises the retention of Kafka's topics and S2's streams in the restored catalogs.
//!
//! A gateway applies the catalog's retention to a log at the topic's next change, or at the
//! stream's next append. A lower limit in the catalog would then delete restored records.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::{
    Client, ClientError, FenceToken, LogId, LogStatus, Position, ReadLevel, Record, Retention,
    snapshot,
};
use loggos_gateway_common::kafka::settings::{
    COMPACTION_LAG_MIN_MS, RETENTION_BYTES, RETENTION_MS, Settings,
};
use loggos_gateway_common::kafka::table::Table;
use loggos_gateway_common::kafka::topics::{Topic, log_prefix};
use loggos_gateway_common::table_log::{Replay, TableLog, Until};
use loggos_protocol::internal_logs::{KAFKA_BROKER_SETTINGS, KAFKA_TOPICS, S2_CATALOG};
use serde_json::{Value, json};
use tracing::warn;

use super::ENDLESS_LAG_MS;
use super::retention::most_generous;
use crate::error::BackupError;

/// Where a record of S2's catalog has its stream's retention.
const POLICY: &str = "/entry/stream/config/retention_policy";

/// The newest record for each key of S2's catalog, as JSON so that all other fields are preserved.
#[derive(Default)]
struct NewestRecords(BTreeMap<String, Value>);

impl Replay for NewestRecords {
    type Error = ClientError;

    fn apply(&mut self, record: Record) -> Result<(), ClientError> {
        let change: Value = serde_json::from_slice(&record.bytes).unwrap_or_default();
        self.0.insert(change["key"].to_string(), change);
        Ok(())
    }
}

/// The name of a stream's log ends with the stream's id.
fn stream_id(log: &str) -> Option<u64> {
    u64::from_str_radix(log.strip_prefix("s2/")?.rsplit_once('.')?.1, 16).ok()
}

pub(super) struct Catalogs {
    /// A table of Kafka that was trimmed without a snapshot, as earlier versions allowed.
    pub unreadable: Option<&'static str>,
    topics: Table<Topic>,
    /// The retention of each partition's topic, by log name.
    partitions: BTreeMap<String, Retention>,
    /// The names of the topics whose logs a gateway would have cleaned.
    cleaned_topics: BTreeSet<String>,
    stream_log: Option<TableLog>,
    /// The catalog record of each stream, by its id.
    streams: BTreeMap<u64, Value>,
}

impl Catalogs {
    /// Reads only the catalogs among the restored `logs`. The access token may not cover others.
    pub(super) async fn read(client: &Client, logs: &[LogStatus]) -> Result<Catalogs, ClientError> {
        let saved = |name| logs.iter().find(|log| log.name == name);
        let topics = Table::<Topic>::ignoring_restore(client.clone(), KAFKA_TOPICS);
        let brokers = Table::<Settings>::ignoring_restore(client.clone(), KAFKA_BROKER_SETTINGS);
        let mut unreadable = None;
        for name in [KAFKA_TOPICS, KAFKA_BROKER_SETTINGS] {
            if saved(name).is_some_and(|log| log.first > 0)
                && let Some(log) = client.find_log(name, ReadLevel::ReadIndex).await?
                && snapshot::find(&client.of_log(LogId(log.log)), &mut Position(log.first))
                    .await?
                    .is_none()
            {
                unreadable = Some(name);
            }
        }
        if saved(KAFKA_TOPICS).is_some() && unreadable.is_none() {
            topics.read().await?;
            brokers.read().await?;
        }
        let defaults = brokers.cached().get("").map(|row| row.value.for_topics());
        let (mut partitions, mut cleaned_topics) = (BTreeMap::new(), BTreeSet::new());
        for row in topics.cached().values() {
            // The defaults may be newer than the topic's copy, which a gateway will then replace.
            let topic = Topic {
                inherited: defaults.clone().unwrap_or_default(),
                ..Topic::clone(&row.value)
            };
            partitions.extend(topic.log_names().map(|name| (name, topic.retention())));
            if topic.compaction().is_some_and(|of| of.lag_ms_min < ENDLESS_LAG_MS) {
                cleaned_topics.insert(topic.name);
            }
        }

        let (mut stream_log, mut records) = (None, NewestRecords::default());
        if let Some(saved) = saved(S2_CATALOG)
            && let Some(found) = client.find_log(S2_CATALOG, ReadLevel::ReadIndex).await?
        {
            let fence = (saved.fence > 0).then_some(FenceToken(saved.fence));
            let log = TableLog::new(client.of_log(LogId(found.log)), fence, Position(found.first));
            stream_log.insert(log).replay(&mut records, Until::Tail).await?;
        }
        let by_id = |record: Value| Some((record["entry"]["stream"]["id"].as_u64()?, record));
        let streams = records.0.into_values().filter_map(by_id).collect();
        Ok(Catalogs { unreadable, topics, partitions, cleaned_topics, stream_log, streams })
    }

    /// The retention of the topic or stream that the log belongs to.
    pub(super) fn retention_of(&self, log: &str) -> Option<Retention> {
        let Some(id) = stream_id(log) else { return self.partitions.get(log).copied() };
        let age_s =
            self.streams.get(&id)?.pointer(POLICY).and_then(|policy| policy["age"].as_u64());
        Some(Retention { age_s, ..Retention::default() })
    }

    /// Raises each topic and stream to the highest limits of its `logs`, and changes no log. With
    /// `stops_cleaning`, compacted topics get an endless lag. The restore's marker must still keep
    /// the gateways away.
    pub(super) async fn raise(
        mut self,
        logs: &BTreeMap<&str, Retention>,
        stops_cleaning: bool,
    ) -> Result<(), BackupError> {
        self.raise_topics(logs, stops_cleaning).await?;
        for (log, new) in logs {
            if (log.starts_with("kafka/") || stream_id(log).is_some())
                && self.retention_of(log).is_none()
            {
                warn!(log, "restored as a plain log, because no topic or stream includes it");
            }
            if self.retention_of(log).is_some_and(|old| most_generous(old, *new) != old)
                && let Some(record) = stream_id(log).and_then(|id| self.streams.get_mut(&id))
                && let Some((policy, catalog)) =
                    record.pointer_mut(POLICY).zip(self.stream_log.as_mut())
            {
                *policy = new.age_s.map_or(json!({"infinite": {}}), |age_s| json!({"age": age_s}));
                warn!(log, %policy, "raising the stream's retention to keep the restored records");
                catalog.append(&[record.to_string()]).await?;
            }
        }
        Ok(())
    }

    async fn raise_topics(
        &self,
        logs: &BTreeMap<&str, Retention>,
        stops_cleaning: bool,
    ) -> Result<(), BackupError> {
        for (name, row) in self.topics.cached() {
            let mut topic = Topic::clone(&row.value);
            let Some(old) = topic.log_names().find_map(|log| self.retention_of(&log)) else {
                continue;
            };
            // This includes logs that the topic would adopt if it got more partitions.
            let prefix = log_prefix(&name);
            let own = logs
                .range::<&str, _>(prefix.as_str()..)
                .take_while(|(log, _)| log.starts_with(&prefix));
            let new = own.map(|(_, retention)| *retention).fold(old, most_generous);
            let ms = |of: Retention| of.age_s.map(|age_s| age_s.saturating_mul(1000));
            let limits = [
                (RETENTION_MS.name, ms(old), ms(new)),
                (RETENTION_BYTES.name, old.bytes, new.bytes),
            ];
            let mut raised = Vec::from_iter(
                limits
                    .into_iter()
                    .filter(|(_, old, new)| old != new)
                    .map(|(name, _, new)| (name, new)),
            );
            if stops_cleaning && self.cleaned_topics.contains(&name) {
                raised.push((COMPACTION_LAG_MIN_MS.name, Some(ENDLESS_LAG_MS)));
            }
            for &(setting, limit) in &raised {
                let limit = limit.and_then(|limit| i64::try_from(limit).ok()).unwrap_or(-1);
                warn!(topic = name, limit, "raising {setting} to keep the restored records");
                topic.settings.0.insert(setting.to_owned(), limit.to_string());
            }
            if !raised.is_empty() && !self.topics.swap(&name, Some(&row), Some(topic)).await? {
                return Err(BackupError::Differs(KAFKA_TOPICS.to_owned()));
            }
        }
        Ok(())
    }
}
