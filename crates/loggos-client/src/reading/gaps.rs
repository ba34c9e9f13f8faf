//! Decodes the replies from a compacted log.

use loggos_protocol::sparse::{Marks, SparseBlock};
use loggos_protocol::{HUGE_PAYLOAD_SIZE_MAX, Piece, Timestamps, push_timestamp};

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
