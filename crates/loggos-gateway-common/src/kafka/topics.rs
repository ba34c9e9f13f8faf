//! Reads the catalog of topics, and finds the logs behind their partitions.

mod divergence;
mod epochs;
mod topic;

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_client::{Client, ClientError, ErrorCode, LogStatus, ReadLevel};
use loggos_protocol::LOG_NAME_BYTES_MAX;
use ring::digest::{SHA256, digest};

pub use self::divergence::Divergence;
pub use self::topic::{Phase, Topic};
use super::table::{Rows, Table};

/// The log that stores the table of topics.
pub const CATALOG_LOG: &str = "loggos/kafka/topics";
const PAGE_LOGS: usize = 4096;
/// The longest topic name that can appear unshortened in its partitions' log names.
const PLAIN_BYTES_MAX: usize = LOG_NAME_BYTES_MAX - "kafka//99999".len();
/// In log names, a topic name longer than [`PLAIN_BYTES_MAX`] is cut to this length and followed by
/// its digest.
const PREFIX_CHARS: usize = 200;

/// The name of a partition's log, which the patterns of access tokens are matched against.
pub fn log_name(topic: &str, index: i32) -> String {
    format!("{}{index}", log_prefix(topic))
}

/// The common prefix of the names of a topic's logs.
pub fn log_prefix(topic: &str) -> String {
    if topic.len() <= PLAIN_BYTES_MAX {
        return format!("kafka/{topic}/");
    }
    let digest = digest(&SHA256, topic.as_bytes());
    let digest = u128::from_be_bytes(*digest.as_ref().first_chunk().expect("16 of 32 bytes"));
    format!("kafka/{topic:.PREFIX_CHARS$}/{digest:032x}/")
}

/// Whether the logs of longer topics can begin with this topic's [`log_prefix`].
pub fn has_shared_prefix(topic: &str) -> bool {
    topic.len() == PREFIX_CHARS
}

/// Reads all topics, sorted by name, without writing to the cluster. After a restore, the ids in
/// [`Topic::logs`] may be stale, so look the logs up by name.
pub async fn read_all(client: &Client) -> Result<Vec<Arc<Topic>>, ClientError> {
    Ok(live_topics(&Table::ignoring_restore(client.clone(), CATALOG_LOG).read().await?))
}

/// Checks that the compaction of this log may be set directly. A Kafka gateway would overwrite a
/// partition's compaction with its topic's, at the topic's next change or after a restore.
///
/// # Errors
/// If the log is a partition of an existing topic, or the topics cannot be read to rule that out.
pub async fn require_own_compaction(client: &Client, log: &str) -> Result<(), ClientError> {
    let index = log.strip_prefix("kafka/").and_then(|rest| rest.rsplit_once('/'));
    let Some(index) = index.and_then(|(_, index)| index.parse::<i32>().ok()) else { return Ok(()) };
    let refusal = |code: ErrorCode, why: &str, topic: &str| {
        let command = format!("loggos kafka topics set {topic} cleanup.policy=...");
        let text = format!("the log {log:?} {why}; change a topic's compaction with `{command}`");
        ClientError::Server { code, text }
    };
    let all = read_all(client).await.map_err(|error| match error {
        ClientError::Server { code: ErrorCode::Denied, .. } => {
            let why = "may be a Kafka partition, and checking that needs `read` on loggos/kafka/*";
            refusal(ErrorCode::Denied, why, "TOPIC")
        }
        error => error,
    })?;
    for topic in all {
        if (0..topic.partitions).contains(&index) && log_name(&topic.name, index) == log {
            return Err(refusal(ErrorCode::BadRequest, "is a Kafka partition", &topic.name));
        }
    }
    Ok(())
}

/// Reads the log status of each of a topic's partitions, keyed by index. Partitions without a log
/// are omitted.
pub async fn read_partitions(
    client: &Client,
    topic: &Topic,
) -> Result<BTreeMap<i32, LogStatus>, ClientError> {
    let mut logs = read_logs(client, &log_prefix(&topic.name), topic.partitions as usize).await?;
    Ok((0..)
        .zip(topic.log_names())
        .filter_map(|(index, name)| Some((index, logs.remove(&name)?)))
        .collect())
}

/// Lists the logs whose names begin with `prefix`. The last page may add other logs to the result.
/// `expected` is an estimated count that sets the page size.
pub async fn read_logs(
    client: &Client,
    prefix: &str,
    expected: usize,
) -> Result<BTreeMap<String, LogStatus>, ClientError> {
    let (mut logs, mut after) = (BTreeMap::new(), prefix.to_owned());
    let limit = expected.saturating_add(1).min(PAGE_LOGS);
    while after.starts_with(prefix) {
        let page = client.list_logs_after(&after, limit, ReadLevel::ReadIndex).await?;
        after = page.last().map(|log| log.name.clone()).unwrap_or_default();
        logs.extend(page.into_iter().map(|log| (log.name.clone(), log)));
    }
    Ok(logs)
}

/// The topics that have been created, and are not being deleted.
pub fn live_topics(rows: &Rows<Topic>) -> Vec<Arc<Topic>> {
    rows.values().filter(|row| row.value.is_live()).map(|row| row.value.clone()).collect()
}
