//! Checks the gateways' internal logs, which an older version did not protect.

use std::time::Duration;

use loggos_protocol::internal_logs::{
    KAFKA_PREFIX, KAFKA_TOPICS, RESTORE_MARKER, S2_CATALOG, SNAPSHOT_HEADER, covered_by_snapshot,
    fence_max, needs_snapshot,
};
use loggos_protocol::{GroupId, LogId, LogStatus, Position, ReadLevel, Retention};
use tokio::time::timeout;

use super::{Danger, DangerKind};
use crate::client::Client;
use crate::error::ClientError;
use crate::options::ReadOptions;

const TIME_MAX: Duration = Duration::from_secs(3);
/// An upper bound on the number of internal logs that the Kafka gateway creates.
const KAFKA_LOGS_MAX: usize = 128;

pub(super) async fn dangers(client: &Client) -> Vec<Danger> {
    let mut found = Vec::new();
    // A request that fails or is denied says nothing about the log.
    let check_both = async {
        if let Ok(Some(marker)) = client.find_log(RESTORE_MARKER, ReadLevel::Local).await {
            let text = "a restore is unfinished, so records are missing and Kafka and S2 are \
                        unavailable: wait for it, or run it again with --resume";
            let GroupId(group) = LogId(marker.log).group();
            found.push(Danger { kind: DangerKind::Catalog, node: None, group, text: text.into() });
            return;
        }
        _ = check_kafka(client, &mut found).await;
        _ = check_s2(client, &mut found).await;
    };
    _ = timeout(TIME_MAX, check_both).await;
    found
}

async fn list(client: &Client, prefix: &str, count: usize) -> Result<Vec<LogStatus>, ClientError> {
    let mut logs = client.list_logs_after(prefix, count, ReadLevel::Local).await?;
    logs.retain(|log| log.name.starts_with(prefix));
    Ok(logs)
}

async fn check_kafka(client: &Client, found: &mut Vec<Danger>) -> Result<(), ClientError> {
    let logs = list(client, KAFKA_PREFIX, KAFKA_LOGS_MAX).await?;
    for log in &logs {
        found.extend(check_log(client, log).await?);
    }
    if !logs.is_empty() && logs.iter().all(|log| log.name != KAFKA_TOPICS || log.tail == 0) {
        let is_partition = |log: &LogStatus| log.name.ends_with("/0");
        if list(client, "kafka/", 1).await?.iter().any(is_partition) {
            found.extend(check_exists(client, KAFKA_TOPICS).await?);
        }
    }
    Ok(())
}

async fn check_s2(client: &Client, found: &mut Vec<Danger>) -> Result<(), ClientError> {
    let Some(first) = list(client, "s2/", 1).await?.pop() else { return Ok(()) };
    // The name of a stream's log ends with the stream's id.
    let is_stream = first.name.rsplit_once('.').is_some_and(|(_, id)| id.len() == 16);
    found.extend(match client.find_log(S2_CATALOG, ReadLevel::Local).await? {
        Some(log) if log.tail > 0 || !is_stream => check_log(client, &log).await?,
        _ if is_stream => check_exists(client, S2_CATALOG).await?,
        _ => None,
    });
    Ok(())
}

/// The read is linearizable, because the catalog may have been created a moment ago.
async fn check_exists(client: &Client, name: &str) -> Result<Option<Danger>, ClientError> {
    let group = GroupId::of_log_name(name, client.group_count().await?);
    let is_missing =
        client.find_log(name, ReadLevel::ReadIndex).await?.is_none_or(|log| log.tail == 0);
    Ok(is_missing.then(|| danger(name, group, "is missing, although logs that it described exist")))
}

async fn check_log(client: &Client, log: &LogStatus) -> Result<Option<Danger>, ClientError> {
    let is_trimmed = log.first > 0;
    let problem = if is_trimmed && log.first == log.tail {
        "has lost all its records"
    } else if is_trimmed && needs_snapshot(&log.name) && !has_snapshot(client, log).await? {
        "has lost records that its gateway needs"
    } else if log.fence > fence_max(&log.name) {
        "has a fence that locks its gateway out"
    } else if log.retention == Retention::default() {
        return Ok(None);
    } else if is_trimmed {
        "has a retention, which may have deleted records that its gateway needs"
    } else {
        "has a retention, which an older version would enforce"
    };
    Ok(Some(danger(&log.name, LogId(log.log).group(), problem)))
}

async fn has_snapshot(client: &Client, log: &LogStatus) -> Result<bool, ClientError> {
    let (client, mut next) =
        (client.of_log(LogId(log.log)).with_lost_records(), Position(log.first));
    loop {
        let batch = client.read(next, ReadOptions::default()).await?;
        let covers = |header: &[u8]| covered_by_snapshot(header) >= Some(log.first);
        let is_found =
            batch.iter().any(|record| record.headers.get(SNAPSHOT_HEADER).is_some_and(covers));
        if is_found || batch.is_empty() {
            return Ok(is_found);
        }
        next = batch.next();
    }
}

fn danger(name: &str, GroupId(group): GroupId, problem: &str) -> Danger {
    let text =
        format!("the internal log {name:?} {problem}; see \"Internal logs\" in docs/operations.md");
    Danger { kind: DangerKind::Catalog, node: None, group, text }
}
