//! How logs are divided between the nodes' disks and the tier.

use loggos_client::tier::TieredLog;
use loggos_client::{Client, ClientError, ErrorCode, LogId};
use serde::Serialize;

use super::Log;

/// Where a log's records are. The sizes are approximate and uncompressed, and may be stale.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct TierSizes {
    /// The retained records below this position are in the tier.
    first_local: u64,
    local_bytes: u64,
    tiered_bytes: u64,
}

/// Adds its sizes to each log, unless the nodes are too old for tiering.
pub(super) async fn add(client: &Client, logs: &mut [Log]) -> Result<(), ClientError> {
    let numbers = Vec::from_iter(logs.iter().map(|log| LogId(log.log)));
    let found = match client.tier().logs(&numbers).await {
        Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) => return Ok(()),
        found => found?,
    };
    for log in logs {
        if let Ok(index) = found.binary_search_by_key(&log.log, |of| of.log) {
            let TieredLog { first_local, local_bytes, tiered_bytes, .. } = found[index];
            log.tier = Some(TierSizes { first_local, local_bytes, tiered_bytes });
        }
    }
    Ok(())
}
