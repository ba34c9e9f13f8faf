//! Turns on compression for a client of the gateway, as soon as the cluster permits it.

use std::time::Duration;

use loggos_client::{Client, Compression};
use tokio::time::sleep;

const RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(1);

/// Tries until it succeeds. Meanwhile the client appends without compression, so a member that is
/// down or too old does not keep the gateway from serving.
pub(crate) async fn enable(client: Client, codec: Compression) {
    let mut pause = RETRY_PAUSE_MIN;
    while let Err(error) = client.set_compression(codec).await {
        tracing::warn!(%error, "the gateway does not compress appends yet");
        sleep(pause).await;
        pause = RETRY_PAUSE_MAX.min(2 * pause);
    }
}
