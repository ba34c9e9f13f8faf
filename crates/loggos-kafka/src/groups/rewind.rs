//! Moves restored offsets back to the end of their partition.
//!
//! A backup lists the consensus groups one after another, so it can contain a commit without the
//! records before it. The consumer would then skip the new records that get those offsets.

use std::error::Error;

use loggos_client::Client;
use loggos_gateway_common::kafka::group_report::read_ends;
use loggos_gateway_common::kafka::groups::{Change, Record, SHARDS, log_name, read_shard};

use super::settings::Settings;
use super::store::Store;

/// Corrects the offsets that are beyond their partition's end. No consumer may be running.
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
                    // A partition whose log is missing will get an empty one.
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
