//! Finds a log position by timestamp, for `Client::find_time`.
//!
//! Replicas keep no time index. Timestamps never decrease within a log, so the client does a binary
//! search with single-record reads.

use loggos_protocol::Position;

use crate::error::ClientError;
use crate::reading::records::RecordBatch;

/// Returns the position of the first record below `tail` that arrived at or after `timestamp_ms`,
/// or `tail` if there is none. `read` fetches the record at a position.
pub(crate) async fn find_time<F>(
    timestamp_ms: u64,
    tail: Position,
    read: impl Fn(Position) -> F,
) -> Result<Position, ClientError>
where
    F: Future<Output = Result<RecordBatch, ClientError>>,
{
    // Invariant: records below `low` are too old or trimmed, and records from `high` on are not.
    let (mut low, mut high) = (Position(0), tail);
    while low < high {
        let middle = Position(low.0 + (high.0 - low.0) / 2);
        match read(middle).await {
            Err(ClientError::Trimmed { first }) => low = first.max(middle.plus(1)),
            Err(error) => return Err(error),
            // At read level `local`, the batch can be empty if a lagging node replied.
            Ok(batch) if batch.is_empty() || batch.arrivals_ms().0 >= timestamp_ms => high = middle,
            Ok(_) => low = middle.plus(1),
        }
    }
    Ok(low)
}
