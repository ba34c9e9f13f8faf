//! Rewinds committed offsets that lie beyond the end of their partition after a restore.
//!
//! A backup lists the Paxos groups one after another, so it can contain a committed offset without
//! the records below it. The consumer would then skip the new records that get those offsets.

use std::error::Error;

use loggos_client::Client;
use loggos_gateway_common::kafka::group_report::read_ends;
use loggos_gateway_common::kafka::groups::{Change, Record, SHARDS, log_name, read_shard};

use super::settings::Settings;
use super::store::Store;

/// Lowers each committed offset that is beyond its partition's end to that end. No consumer may be
/// running.
///
/// # Errors
/// If the cluster does not answer, or the topics or groups cannot be read.
pub async fn rewind_offsets(client: &Client) -> Result<(), Box<dyn Error>> {
    let ends = read_ends(client).await?;
    for shard in 0..SHARDS {
        let mut records = Vec::new();
        for (name, group) in read_shard(client, shard).await?.groups {
            for (time, mut change) in group.offsets.snapshot() {
                let Change::Offsets { topic, offsets } = &mut change else { continue };
                let Some(ends) = ends.get(topic).filter(|ends| ends.id == offsets.topic_id) else {
                    continue;
                };
                offsets.partitions.retain(|index, committed| {
                    // A missing log will be re-created empty, so its end is 0.
                    let end = ends.partitions.get(index).map_or(0, |end| *end as i64);
                    std::mem::replace(&mut committed.offset, end) > end
                });
                if !offsets.partitions.is_empty() {
                    records.push(Record { time, group: name.clone(), change });
                }
            }
        }
        if !records.is_empty() {
            let (mut store, _) =
                Store::take_over(client, &log_name(shard), Settings::default()).await?;
            store.append(&records).await?;
        }
    }
    Ok(())
}
