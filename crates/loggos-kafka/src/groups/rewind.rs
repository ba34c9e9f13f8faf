//! Rewinds the consumer groups of a restored cluster, including those whose records do not name the
//! cluster that they come from.

use std::error::Error;

use loggos_client::{Client, ReadLevel};
use loggos_gateway_common::kafka::groups::{SHARDS, log_name};

use super::adoption::{arrived_topics, rewound};
use super::settings::Settings;
use super::store::Store;

/// Ends a restore: records where the partitions end, and rewinds all consumer groups.
///
/// # Errors
/// If the cluster does not answer, or the topics or groups cannot be read.
pub async fn rewind_offsets(client: &Client) -> Result<(), Box<dyn Error>> {
    let topics = arrived_topics(client).await?;
    for name in (0..SHARDS).map(log_name) {
        if client.find_log(&name, ReadLevel::ReadIndex).await?.is_some() {
            let (mut store, stored) = Store::take_over(client, &name, Settings::default()).await?;
            // The takeover has done this already if the shard names its cluster.
            let own = client.cluster_id().ok_or("the cluster has no id")?.0;
            store.append(&rewound(&stored, &topics, own)).await?;
        }
    }
    Ok(())
}
