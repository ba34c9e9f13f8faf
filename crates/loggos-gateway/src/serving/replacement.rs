//! Detects that a restored or recovered cluster has taken the place of the gateway's cluster.
//!
//! The gateway's clients refuse the new cluster, and its caches describe the old one. `server.rs`
//! therefore starts afresh, as a gateway inside a node does when that node is replaced.

use std::sync::Arc;
use std::time::Duration;

use loggos_client::{Client, ClientError, ClusterId, RefuseReason};
use tokio::time::sleep;

use crate::common::app::App;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the id of the new cluster, once that has a leader.
pub(crate) async fn replaced(app: Arc<App>) -> ClusterId {
    let (watcher, first) = connect(&app).await;
    // A local read binds the gateway even to a cluster that has lost its quorum.
    if app.client().await.is_ok_and(|client| client.cluster_id().is_some_and(|of| of != first)) {
        return first;
    }
    loop {
        sleep(CHECK_INTERVAL).await;
        // After `loggos recover`, the lost members refuse nothing, so the call only times out.
        if let Err(
            ClientError::Refused { reason: RefuseReason::OtherCluster, .. }
            | ClientError::Unavailable { .. },
        ) = watcher.status().await
        {
            let (_, found) = connect(&app).await;
            if found != first {
                return found;
            }
        }
    }
}

/// Waits for a cluster with a leader. A single node on a wrong disk has none.
async fn connect(app: &App) -> (Client, ClusterId) {
    loop {
        let (targets, options) = (app.options.targets.clone(), app.options.client.clone());
        if let Ok(client) = Client::connect(targets, options).await
            && let Some(cluster) = client.cluster_id()
        {
            return (client, cluster);
        }
        sleep(CHECK_INTERVAL).await;
    }
}
