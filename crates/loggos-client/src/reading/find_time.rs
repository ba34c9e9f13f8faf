//! Finds a log position by timestamp, for `Client::find_time`.
//!
//! Replicas keep no time index. Timestamps never decrease within a log, so the client does a binary
//! search with single-record reads.

use loggos_protocol::Position;

use crate::error::ClientError;
use crate::reading::records::RecordBatch;

/// The position before `tail` of the first record that arrived at this time or later; `tail` if
/// there is none. `read` reads the record at a position.
pub(crate) async fn find_time<F>(
    timestamp_ms: u64,
    tail: Position,
    read: impl Fn(Position) -> F,
) -> Result<Position, ClientError>
where
    F: Future<Output = Result<RecordBatch, ClientError>>,
{
    // What is before `low` arrived earlier, or was trimmed; what is from `high` on did not.
    let (mut low, mut high) = (Position(0), tail);
    while low < high {
        let middle = Position(low.0 + (high.0 - low.0) / 2);
        match read(middle).await {
            Err(ClientError::Trimmed { first }) => low = first.max(middle.plus(1)),
            Err(error) => return Err(error),
            Ok(batch) => match batch.iter().next() {
                Some(record) if record.timestamp_ms < timestamp_ms => low = middle.plus(1),
                // There is none where another node has answered that is behind: at level `local`.
                _ => high = middle,
            },
        }
    }
    Ok(low)
}
