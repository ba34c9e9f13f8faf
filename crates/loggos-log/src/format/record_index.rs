//! The rows of a record index: a summary file of level 0, which says where the records of each
//! small log are within one segment. Pure; used by the indexer and by lookups.
//!
//! ```text
//! row    log, first position, records, size of the pieces; the pieces
//! piece  offset and timestamp as differences to the previous piece, records, size; u32 checksum
//! ```
//!
//! Numbers are varints. Rows are sorted by log, and none crosses the end of a page.

use loggos_base::limits::HUGE_VALUE_BYTES_MAX;
use loggos_base::{Checksum, LogId, Position, Span};
use loggos_io::tier::Arrival;
use loggos_protocol::kv::{Encoded, Reader};

/// The most pieces in one row, all of which are read at the same time.
pub(crate) const PIECES_MAX: usize = 16;

/// The records of one command, as they are in the segment's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub offset: u32,
    pub arrival: Arrival,
    /// The checksum of the records, seeded with that of the segment's last header. After a
    /// truncation, a stale index therefore cannot match a new segment with the same number.
    pub checksum: Checksum,
}

/// Pieces with consecutive records of one log, by offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pieces {
    pub span: Span,
    pub list: Vec<Piece>,
}

impl Pieces {
    pub(crate) fn bytes(&self) -> usize {
        self.list.iter().map(|piece| piece.arrival.bytes as usize).sum()
    }

    /// Appends the pieces to `out` as one row.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (start, mut last_offset, mut last_ms) = (out.len(), 0, 0);
        for Piece { offset, arrival, checksum } in &self.list {
            let later_ms = arrival.timestamp_ms.wrapping_sub(last_ms);
            let distance = (offset - last_offset).into();
            put_all([distance, later_ms, arrival.records.into(), arrival.bytes.into()], out);
            out.extend(checksum.0.to_le_bytes());
            (last_offset, last_ms) = (*offset, arrival.timestamp_ms);
        }
        let (Span { log, first, records }, size) = (self.span, out.len() - start);
        put_all([log.0.into(), first.0, records.into(), size as u64], out);
        out[start..].rotate_left(size);
    }
}

/// A row whose pieces are still encoded.
pub(crate) struct EncodedRow<'a> {
    pub span: Span,
    /// The encoding of the whole row.
    pub bytes: &'a [u8],
    pieces: &'a [u8],
}

impl EncodedRow<'_> {
    /// The pieces that hold the `wanted` records. `None` if the row lacks the first wanted record.
    pub(crate) fn select(&self, wanted: Span) -> Option<Pieces> {
        if !self.span.holds(wanted.log, wanted.first) {
            return None;
        }
        let (mut span, mut list) = (Span { records: 0, ..self.span }, Vec::new());
        let (mut rest, mut offset, mut timestamp_ms) = (self.pieces, 0_u32, 0_u64);
        while !rest.is_empty() && span.end() < wanted.end() && list.len() < PIECES_MAX {
            offset = offset.checked_add(take(&mut rest)?)?;
            timestamp_ms = timestamp_ms.wrapping_add(take(&mut rest)?);
            let records = take(&mut rest)?;
            let bytes =
                take(&mut rest).filter(|of| (1..=HUGE_VALUE_BYTES_MAX as u32).contains(of))?;
            let checksum = Checksum(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?));
            span.records = span.records.checked_add(records)?;
            if span.end() <= wanted.first {
                (span.first, span.records) = (span.end(), 0);
            } else {
                let arrival = Arrival { records, bytes, timestamp_ms };
                list.push(Piece { offset, arrival, checksum });
            }
        }
        (!list.is_empty()).then_some(Pieces { span, list })
    }
}

/// The rows in the payload of a page.
pub(crate) fn encoded_rows(mut payload: &[u8]) -> impl Iterator<Item = EncodedRow<'_>> {
    std::iter::from_fn(move || {
        let mut rest = payload;
        let (log, first) = (LogId(take(&mut rest)?), Position(take(&mut rest)?));
        let (records, size) = (take(&mut rest)?, take::<usize>(&mut rest)?);
        let pieces = rest.split_off(..size)?;
        let bytes = payload.split_off(..payload.len() - rest.len())?;
        Some(EncodedRow { span: Span { log, first, records }, bytes, pieces })
    })
}

fn put_all(numbers: [u64; 4], out: &mut Vec<u8>) {
    numbers.iter().for_each(|number| number.put(out));
}

fn take<T: TryFrom<u64>>(bytes: &mut &[u8]) -> Option<T> {
    let mut reader = Reader::new(bytes);
    let number = u64::take(&mut reader)?;
    *bytes = reader.rest();
    number.try_into().ok()
}
