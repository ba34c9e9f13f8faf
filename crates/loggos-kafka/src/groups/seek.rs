//! Sets the offsets of a consumer group that has no members, without asking its coordinator.
//!
//! This takes over the shard's log, so nobody can join between the check and the commit. The
//! coordinator finds itself deposed before its next reply, and reads the log again.

use std::error::Error;

use loggos_client::Client;
use loggos_gateway_common::kafka::groups::{
    Record, Stored, changes, log_name, read_shard, shard_of,
};
use loggos_gateway_common::restore_marker::require_no_restore;

use super::messages::{OffsetsByTopic, State};
use super::settings::Settings;
use super::store::{Store, StoreError};

/// How many times to try a commit. An attempt fails if the coordinator takes the log back first.
const ATTEMPTS_MAX: usize = 5;

/// The offsets that the consumer group has committed.
pub(crate) async fn committed(
    client: &Client,
    group: &str,
) -> Result<OffsetsByTopic, Box<dyn Error>> {
    let stored = read_shard(client, shard_of(group)).await?;
    Ok(stored.groups.get(group).map(|group| group.offsets.all()).unwrap_or_default())
}

/// Commits the offsets. Fails if the consumer group has members.
pub(crate) async fn commit(
    client: &Client,
    group: &str,
    offsets: &OffsetsByTopic,
) -> Result<(), Box<dyn Error>> {
    require_no_restore(client).await?;
    let mut attempts = 0;
    // Check for members before taking over the log, to avoid deposing the coordinator needlessly.
    while is_idle(&read_shard(client, shard_of(group)).await?, group) {
        attempts += 1;
        match commit_if_idle(client, group, offsets).await {
            Ok(true) => return Ok(()),
            Ok(false) => break,
            Err(error) if attempts == ATTEMPTS_MAX => return Err(error.into()),
            Err(_) => {}
        }
    }
    Err(format!("the group {group:?} has members; stop its consumers first").into())
}

fn is_idle(stored: &Stored, group: &str) -> bool {
    stored.groups.get(group).is_none_or(|group| group.header.state == State::Empty)
}

async fn commit_if_idle(
    client: &Client,
    group: &str,
    offsets: &OffsetsByTopic,
) -> Result<bool, StoreError> {
    let log = log_name(shard_of(group));
    let (mut store, stored) = Store::take_over(client, &log, Settings::default()).await?;
    if !is_idle(&stored, group) {
        return Ok(false);
    }
    let changes = offsets.iter().flat_map(|(topic, offsets)| changes(topic, offsets));
    let record = |change| Record { time: stored.time, group: group.to_owned(), change };
    store.append(&Vec::from_iter(changes.map(record))).await.map(|()| true)
}
