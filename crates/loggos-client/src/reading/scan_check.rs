//! Notices when a scan of a compacted log has been too slow.

use loggos_protocol::sparse::Marks;
use loggos_protocol::{ErrorCode, Position};

use super::records::RecordBatch;
use crate::error::ClientError;

/// Checks that consecutive reads of a compacted log miss no tombstone for a record that they have
/// returned. That can happen if a scan takes longer than the log's tombstone retention.
///
/// A [`Follower`](crate::Follower) does this by itself. Other logs always pass.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScanCheck {
    /// The records seen so far can only be deleted by tombstones from this position on.
    cleaned: Option<Position>,
}

impl ScanCheck {
    /// The check for a reader that starts without any state from this log.
    pub fn new() -> ScanCheck {
        ScanCheck::default()
    }

    /// The check for a reader that continues from a saved position, with the state that it had
    /// built up to there.
    pub fn resuming() -> ScanCheck {
        ScanCheck::from_mark(Position(0))
    }

    /// Continues the check whose [`mark`](ScanCheck::mark) was saved with the reader's position.
    pub fn from_mark(mark: Position) -> ScanCheck {
        ScanCheck { cleaned: Some(mark) }
    }

    /// The position below which the reader needs no tombstones, because the records that they
    /// delete were gone before the scan began. `None` until a new scan has checked a batch.
    pub fn mark(&self) -> Option<Position> {
        self.cleaned
    }

    /// Checks the next batch, before its records are used.
    ///
    /// # Errors
    /// [`ClientError::Server`] with [`ErrorCode::Trimmed`]. The reader must then discard its state,
    /// and read the log from the beginning.
    pub fn check(&mut self, batch: &RecordBatch) -> Result<(), ClientError> {
        if batch.is_empty() || self.admits(batch.first(), batch.marks()) {
            return Ok(());
        }
        let (from, purged) = (batch.first(), batch.marks().purged);
        let text = format!(
            "compaction has removed tombstones between the positions {from} and {purged} before \
             they were read: read the log again from its beginning"
        );
        Err(ClientError::Server { code: ErrorCode::Trimmed, text })
    }

    pub(crate) fn admits(&mut self, from: Position, marks: Marks) -> bool {
        let cleaned = self.cleaned.unwrap_or(marks.cleaned).min(marks.cleaned);
        self.cleaned = Some(cleaned);
        marks.purged <= cleaned.max(from)
    }
}
