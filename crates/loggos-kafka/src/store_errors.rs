//! Logs object store errors, because Fetch and ListOffsets responses have no field for an error
//! message.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use loggos_client::ClientError;
use loggos_client::tier::ReadError;

/// The minimum time between warnings. During an outage, retries on many partitions would flood the
/// log.
const INTERVAL: Duration = Duration::from_secs(10);

static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Converts a read error. An object store error is also logged, at most once per [`INTERVAL`].
pub(crate) fn report(error: ReadError) -> ClientError {
    if let ReadError::Store(error) = &error {
        let mut logged_at = LOGGED_AT.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(%error, "a Kafka client cannot read tiered records");
        }
    }
    error.into()
}
