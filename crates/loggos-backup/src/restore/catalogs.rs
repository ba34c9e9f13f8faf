//! Raises the retention of Kafka's topics and S2's streams to that of their restored logs.
//!
//! A gateway applies the catalog's retention to a log at the topic's next change, or at the
//! stream's next append. A lower limit in the catalog would then delete restored records.

use std::collections::BTreeMap;

use loggos_client::{
    Client, ClientError, FenceToken, LogId, Position, ReadLevel, Record, Retention,
};
use loggos_gateway_common::table_log::{Replay, TableLog, Until};
use loggos_kafka::operator::Operator;
use loggos_protocol::internal_logs::S2_CATALOG;
use serde_json::{Value, json};
use tracing::warn;

use super::retention::most_generous;
use crate::error::BackupError;

/// Raises each topic to the highest limits of its partitions in `logs`. `of_topics` has the topics'
/// current limits, by the same log names.
pub(super) async fn raise_topics(
    client: &Client,
    logs: &[(&str, Retention)],
    of_topics: &BTreeMap<String, (String, Retention)>,
) -> Result<(), BackupError> {
    let mut topics = BTreeMap::new();
    for (log, retention) in logs {
        let Some((topic, old)) = of_topics.get(*log) else { continue };
        let (_, new) = topics.entry(topic).or_insert((*old, *old));
        *new = most_generous(*new, *retention);
    }
    for (topic, (old, new)) in topics.into_iter().filter(|(_, (old, new))| old != new) {
        let ms = |of: Retention| of.age_s.map(|age_s| age_s.saturating_mul(1000));
        let limits =
            [("retention.ms", ms(old), ms(new)), ("retention.bytes", old.bytes, new.bytes)];
        let mut settings = Vec::new();
        for (setting, _, limit) in limits.into_iter().filter(|(_, old, new)| old != new) {
            let limit = limit.and_then(|limit| i64::try_from(limit).ok()).unwrap_or(-1);
            warn!(topic, limit, "raising {setting}, so that the restored records are kept");
            settings.push((setting.to_owned(), Some(limit.to_string())));
        }
        let alter =
            async { Operator::new(client, None).await?.alter(topic, None, &settings).await };
        alter
            .await
            .map_err(|error| BackupError::TopicRetention(topic.clone(), error.to_string()))?;
    }
    Ok(())
}

/// The newest record for each key of S2's catalog, as JSON so that all other fields are preserved.
#[derive(Default)]
struct Streams(BTreeMap<String, Value>);

impl Replay for Streams {
    type Error = ClientError;

    fn apply(&mut self, record: Record) -> Result<(), ClientError> {
        let change: Value = serde_json::from_slice(&record.bytes).unwrap_or_default();
        self.0.insert(change["key"].to_string(), change);
        Ok(())
    }
}

/// Raises each stream to the age limit of its log in `logs`. No gateway may be using the catalog.
pub(super) async fn raise_streams(
    client: &Client,
    logs: &[(&str, Retention)],
) -> Result<(), BackupError> {
    // The name of a stream's log ends with the stream's id.
    let id_of =
        |name: &str| u64::from_str_radix(name.strip_prefix("s2/")?.rsplit_once('.')?.1, 16).ok();
    let ages =
        BTreeMap::from_iter(logs.iter().filter_map(|(name, of)| Some((id_of(name)?, of.age_s))));
    if ages.is_empty() {
        return Ok(());
    }
    let Some(found) = client.find_log(S2_CATALOG, ReadLevel::ReadIndex).await? else {
        return Ok(());
    };
    let fence = (found.fence > 0).then_some(FenceToken(found.fence));
    let mut catalog = TableLog::new(client.of_log(LogId(found.log)), fence, Position(found.first));
    let mut streams = Streams::default();
    catalog.replay(&mut streams, Until::Tail).await?;
    for (stream, mut change) in streams.0 {
        let new = change["entry"]["stream"]["id"].as_u64().and_then(|id| ages.get(&id));
        if let Some((policy, new)) =
            change.pointer_mut("/entry/stream/config/retention_policy").zip(new)
            && policy["age"].as_u64().is_some_and(|old| new.is_none_or(|new| new > old))
        {
            *policy = new.map_or(json!({"infinite": {}}), |age_s| json!({"age": age_s}));
            warn!(%stream, %policy, "raising the retention, so that the restored records are kept");
            catalog.append(&[change.to_string()]).await?;
        }
    }
    Ok(())
}
