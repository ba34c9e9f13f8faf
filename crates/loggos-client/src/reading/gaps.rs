//! Decodes the replies from a compacted log, and notices when a scan of one has been too slow.

use loggos_protocol::sparse::{Marks, SparseBlock};
use loggos_protocol::{
    ErrorCode, HUGE_PAYLOAD_SIZE_MAX, Piece, Position, Timestamps, push_timestamp,
};

use super::records::RecordBatch;
use crate::error::ClientError;

/// Where the records of a batch from a compacted log are.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Gaps {
    /// The number of positions that the batch covers.
    pub positions: u32,
    /// Each record's distance from the batch's first position.
    pub offsets: Vec<u32>,
    /// The timestamps of the first and the last position, which may be in gaps.
    pub arrivals_ms: (u64, u64),
    pub marks: Marks,
}

impl Gaps {
    /// Splits a reply's records and sparse blocks into gaps, plain records and their timestamps.
    /// Returns `None` if they are malformed.
    pub(crate) fn split(
        mut block: &[u8],
        timestamps: Timestamps<'_>,
    ) -> Option<(Gaps, Vec<u8>, Vec<u8>)> {
        let (mut gaps, mut plain, mut arrivals) =
            (Gaps::default(), Vec::with_capacity(block.len()), Vec::new());
        let (mut runs, mut left, mut arrival_ms) = (timestamps.runs(), 0, 0);
        for piece in Piece::all(block) {
            let (start, before) = (gaps.positions, gaps.offsets.len());
            gaps.positions = start.checked_add(piece.records())?;
            block = &block[piece.framed().len()..];
            if let Piece::Compressed(compressed) = piece {
                let sparse = SparseBlock::of(&compressed)
                    .filter(|_| plain.len() <= HUGE_PAYLOAD_SIZE_MAX)?;
                if let Some(marks) = Marks::of(&sparse) {
                    gaps.marks = marks;
                    continue;
                }
                let survivors = sparse.decode()?;
                gaps.offsets.extend(survivors.offsets.iter().map(|offset| start + offset));
                plain.extend(survivors.plain);
            } else {
                gaps.offsets.push(start);
                plain.extend_from_slice(piece.framed());
            }
            if left == 0 {
                (left, arrival_ms) = runs.next()?;
            }
            left = left.checked_sub(piece.records())?;
            push_timestamp(&mut arrivals, (gaps.offsets.len() - before) as u32, arrival_ms);
        }
        gaps.arrivals_ms = (timestamps.runs().next().unwrap_or_default().1, arrival_ms);
        block.is_empty().then_some((gaps, plain, arrivals))
    }
}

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
        ScanCheck { cleaned: Some(Position(0)) }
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
