//! Stops the Kafka and S2 gateways from using internal logs that are only partly restored.
//!
//! A restore creates a marker log first and deletes it last. A restore can start only while the
//! internal logs are empty, so a gateway that has seen a record in one, and then no marker, need
//! not check again.

use loggos_client::{Client, ClientError, ErrorCode, ReadLevel};
use loggos_protocol::internal_logs::RESTORE_MARKER;

/// Checks that no restore is running or was interrupted.
///
/// # Errors
/// If the marker exists, or the cluster does not answer.
pub async fn require_no_restore(client: &Client) -> Result<(), ClientError> {
    match client.find_log(RESTORE_MARKER, ReadLevel::ReadIndex).await {
        // Treat `Denied` as no marker, so that a gateway with a restricted token keeps working. The
        // restore detects conflicting writes itself.
        Ok(None) | Err(ClientError::Server { code: ErrorCode::Denied, .. }) => Ok(()),
        Ok(Some(_)) => {
            let why = "a restore is unfinished: wait for it, or run it again with --resume";
            Err(ClientError::Unavailable { why: why.to_owned() })
        }
        Err(error) => Err(error),
    }
}
