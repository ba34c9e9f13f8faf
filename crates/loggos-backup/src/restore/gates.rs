//! The logs that close each group to other clients until the restore is finished.
//!
//! The gates are created after the [marker](super::marker) and deleted before it, so `--resume`
//! always finds a restore that has left some.

use loggos_base::{GroupId, LogConfig, LogId};
use loggos_client::{Client, ClientError, ReadLevel};
use loggos_protocol::internal_logs::{RESTORE_GATE_PREFIX, RESTORE_MARKER};

pub(super) fn gate_of(group: GroupId, homes: u16) -> LogConfig {
    LogConfig::named(&group.own_log_name(RESTORE_GATE_PREFIX, homes))
}

/// Opens the cluster to all clients, and ends its restore. Returns whether one was unfinished.
pub async fn end_restore(client: &Client) -> Result<bool, ClientError> {
    let (homes, mut was_closed) = (client.group_count().await?, false);
    for group in client.groups().await? {
        let name = gate_of(group, homes).name;
        if let Some(gate) = client.of_group(group).find_own_log(&name).await? {
            client.delete_log(LogId(gate.log)).await?;
            was_closed = true;
        }
    }
    let Some(marker) = client.find_log(RESTORE_MARKER, ReadLevel::ReadIndex).await? else {
        return Ok(was_closed);
    };
    client.delete_log(LogId(marker.log)).await?;
    Ok(true)
}
