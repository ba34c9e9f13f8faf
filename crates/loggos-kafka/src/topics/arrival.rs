//! Records where each partition ends when its topic arrives from another cluster, by a restore or a
//! recovery.
//!
//! Guarantee: no broker appends to such a topic first. Brokers use only topics that are bound to
//! their cluster, and the reconciler binds a topic only after this.

use futures_util::future::try_join_all;
use loggos_client::{Client, ClientError};
use loggos_gateway_common::kafka::table::{ATTEMPTS_MAX, Row, Table, contended};
use loggos_gateway_common::kafka::topics::read_logs;
use loggos_protocol::GROUPS_MAX;
use loggos_protocol::internal_logs::KAFKA_LEADERS_PREFIX;

use super::{TOPICS_AT_ONCE, Topic, read_partitions};
use crate::epoch_clock::epoch_min;
use crate::leadership::Claim;

/// If the topic comes from another cluster and that is not recorded yet, returns this cluster's id.
pub(super) fn unnoted_arrival(client: &Client, topic: &Topic) -> Option<u128> {
    let own = client.cluster_id()?.0;
    (topic.cluster? != own && topic.divergence_into(own).is_none()).then_some(own)
}

/// Writes the present ends of the topic's partitions, unless its entry has changed since `row`.
pub(super) async fn note_arrival(
    client: &Client,
    catalog: &Table<Topic>,
    row: &Row<Topic>,
    cluster: u128,
) -> Result<(), ClientError> {
    let mut topic = Topic::clone(&row.value);
    let logs = read_partitions(client, &topic).await?;
    // A missing log will be created again, empty.
    let ends = (0..topic.partitions).map(|index| logs.get(&index).map_or(0, |log| log.tail));
    // Leader epochs can run ahead of the clock.
    let claims = read_logs(client, KAFKA_LEADERS_PREFIX, GROUPS_MAX).await?.into_values();
    let claims = claims.filter(|log| log.name.starts_with(KAFKA_LEADERS_PREFIX));
    let epochs = claims.filter_map(|log| Some(Claim::of_fence(log.fence)?.epoch));
    topic.note_divergence(cluster, ends.collect(), epochs.fold(epoch_min(), i32::max));
    catalog.swap(&row.value.name, Some(row), Some(topic)).await.map(drop)
}

/// Records the arrival of every topic that needs it.
pub(crate) async fn note_arrivals(
    client: &Client,
    catalog: &Table<Topic>,
) -> Result<(), ClientError> {
    for _ in 0..ATTEMPTS_MAX {
        let rows = catalog.read().await?;
        let due = rows.values().filter_map(|row| Some((row, unnoted_arrival(client, &row.value)?)));
        let due = Vec::from_iter(due);
        if due.is_empty() {
            return Ok(());
        }
        for wave in due.chunks(TOPICS_AT_ONCE) {
            let notes = wave.iter().map(|&(row, own)| note_arrival(client, catalog, row, own));
            try_join_all(Vec::from_iter(notes)).await?;
        }
    }
    Err(contended("the topics"))
}
