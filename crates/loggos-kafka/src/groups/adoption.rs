//! Brings consumer groups in line with their topics after a restore or a recovery.
//!
//! A committed offset may lie beyond the records that are left, so its consumer would skip the new
//! records that get those offsets. It is moved back. The members are removed too: one that still
//! runs must resume from the committed offsets, and one that does not must not block its successor.

use std::sync::Arc;

use loggos_client::{Client, ClientError};
use loggos_gateway_common::kafka::groups::{Change, Record, Stored, StoredGroup};
use loggos_gateway_common::kafka::table::Table;
use loggos_gateway_common::kafka::topics::CATALOG_LOG;

use super::consumers::uses_consumer_protocol;
use super::messages::State;
use crate::topics::{Topic, note_arrivals};

/// The records that make a shard's state valid in this cluster. The cluster's id comes last, so the
/// next coordinator repeats the work if they are written only in part.
pub(super) async fn adoption(client: &Client, stored: &Stored) -> Result<Vec<Record>, ClientError> {
    let own = client.cluster_id().map(|id| id.0);
    let Some(own) = own.filter(|own| stored.cluster != Some(*own)) else { return Ok(Vec::new()) };
    let mut records = Vec::new();
    if stored.cluster.is_some() {
        records = rewound(stored, &Box::pin(arrived_topics(client)).await?, own);
    }
    records.push(Record::cluster(stored.time, own));
    Ok(records)
}

pub(super) async fn arrived_topics(client: &Client) -> Result<Vec<Arc<Topic>>, ClientError> {
    let catalog = Table::ignoring_restore(client.clone(), CATALOG_LOG);
    note_arrivals(client, &catalog).await?;
    Ok(catalog.cached().values().map(|row| row.value.clone()).collect())
}

/// The records that remove all members, and lower the offsets. `topics` is sorted by name.
pub(super) fn rewound(stored: &Stored, topics: &[Arc<Topic>], cluster: u128) -> Vec<Record> {
    let mut records = Vec::new();
    for (name, group) in &stored.groups {
        let record = |time, change| Record { time, group: name.clone(), change };
        records.extend(eviction(group).into_iter().map(|change| record(stored.time, change)));
        for (time, change) in group.offsets.snapshot() {
            let (Change::Offsets { topic, mut offsets }
            | Change::FallbackOffsets { topic, mut offsets }) = change
            else {
                continue;
            };
            let found = topics.binary_search_by(|it| it.name.cmp(&topic)).map(|at| &topics[at]);
            let found = found.ok().filter(|it| it.id == offsets.topic_id);
            let Some(divergence) = found.and_then(|it| it.divergence_into(cluster)) else {
                continue;
            };
            offsets.partitions.retain(|index, committed| {
                let end = divergence.end(*index) as i64;
                std::mem::replace(&mut committed.offset, end) > end
            });
            if !offsets.partitions.is_empty() {
                records.push(record(time, Change::Offsets { topic, offsets }));
            }
        }
    }
    records
}

fn eviction(group: &StoredGroup) -> Vec<Change> {
    let mut changes = Vec::from_iter(group.members.keys().cloned().map(Change::MemberRemoved));
    let mut header = group.header.clone();
    if header.state != State::Empty {
        if !uses_consumer_protocol(&header) {
            header.leader.clear();
            header.protocol.clear();
        }
        header.state = State::Empty;
        changes.push(Change::Header(header));
    }
    changes
}
