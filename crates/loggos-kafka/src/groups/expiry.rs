//! Finds out which idle offsets no longer matter.
//!
//! Without its offset, a consumer group that returns would skip or repeat its backlog. So an offset
//! expires only if the consumer would be reset anyway: its topic is gone, or its record is trimmed.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::{Client, ClientError};
use loggos_gateway_common::kafka::table::Table;
use loggos_gateway_common::kafka::topics::CATALOG_LOG;

use crate::topics::{Topic, read_partitions};

/// A topic's id, and the first offset of each partition.
type TopicStart = (u128, BTreeMap<i32, u64>);

/// The topics that were looked up. `None` means that the topic does not exist.
#[derive(Debug, Default)]
pub(super) struct Starts(pub BTreeMap<String, Option<TopicStart>>);

impl Starts {
    pub(super) async fn read(
        client: Client,
        names: BTreeSet<String>,
    ) -> Result<Starts, ClientError> {
        let rows = Table::<Topic>::new(client.clone(), CATALOG_LOG).read().await?;
        let mut starts = Starts::default();
        for name in names {
            let mut found = None;
            if let Some(row) = rows.get(&name) {
                let logs = read_partitions(&client, &row.value).await?.into_iter();
                found = Some((row.value.id, logs.map(|(index, log)| (index, log.first)).collect()));
            }
            starts.0.insert(name, found);
        }
        Ok(starts)
    }

    /// Whether a consumer is known to be unable to resume at this offset.
    pub(super) fn have_passed(&self, (name, id): (&str, u128), index: i32, offset: i64) -> bool {
        match self.0.get(name) {
            Some(Some((found, starts))) if *found == id => {
                starts.get(&index).is_some_and(|start| offset < *start as i64)
            }
            found => found.is_some(),
        }
    }
}
