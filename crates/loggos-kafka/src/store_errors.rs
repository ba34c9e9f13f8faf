//! Logs the errors of the tier's store, because the responses to reads have no field for a text.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use loggos_client::ClientError;
use loggos_client::tier::ReadError;

/// The least time between two lines. Clients retry, and an outage affects many partitions.
const INTERVAL: Duration = Duration::from_secs(10);

static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Logs the error if the store has caused it, and returns it.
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
