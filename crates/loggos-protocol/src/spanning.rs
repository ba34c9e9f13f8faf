//! A run that spans logs: one append, with one sequence number, whose block has *parts* for several
//! logs of a group. All parts are applied in one slot, and each has its own result.
//!
//! ```text
//! header  u16 parts, u16 0x6002, u32 0
//! part    u8 0x81, u8 records, u16 size of the record block, u32 the log's number within its
//!         group, the record block, zeros up to a multiple of 8 bytes and at least 32
//! ```
//!
//! The reply is a [`Response::Keys`](crate::Response::Keys), whose payload has a [`PartResult`] for
//! each part. A run without parts changes nothing, and asks whether the group accepts such runs.

use crate::ErrorCode;
use crate::ids::{LogId, Position};

/// The feature level from which runs may span logs.
pub const FEATURE_LEVEL: u16 = 7;
/// The maximum number of parts in a run.
pub const PARTS_MAX: usize = 1024;
/// The size of the run's header.
pub const HEADER_SIZE: usize = 8;

/// The header of a run with this many parts.
pub fn header(parts: u16) -> [u8; HEADER_SIZE] {
    let [low, high] = parts.to_le_bytes();
    [low, high, 2, 0x60, 0, 0, 0, 0]
}

/// The number of parts and the bytes after the header, if `block` is a spanning run.
#[inline]
pub fn split_header(block: &[u8]) -> Option<(usize, &[u8])> {
    let [low, high, 2, 0x60, 0, 0, 0, 0, rest @ ..] = block else { return None };
    Some((u16::from_le_bytes([*low, *high]).into(), rest))
}

/// Records for one log, which are appended or rejected together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Part<'a> {
    /// The log's number within its group.
    pub log: LogId,
    /// How many records `block` holds.
    pub records: u8,
    /// A plain record block.
    pub block: &'a [u8],
}

impl<'a> Part<'a> {
    /// The minimum encoded size of a part. A part is stored as a command, and the log's index
    /// assumes that no command is smaller.
    pub const SIZE_MIN: usize = 32;
    /// No other command begins with this byte.
    const KIND: u8 = 0x81;
    const HEADER_SIZE: usize = 8;

    /// The encoded size of a part with a block of this size.
    #[inline]
    pub fn size(block_bytes: usize) -> usize {
        (Self::HEADER_SIZE + block_bytes).next_multiple_of(8).max(Self::SIZE_MIN)
    }

    /// Adds a part to `out`, and returns the offset at which the caller must fill in its block.
    #[inline]
    pub fn reserve(out: &mut Vec<u8>, log: LogId, records: u8, block_bytes: u16) -> usize {
        let start = out.len();
        let header = u64::from(Self::KIND)
            | u64::from(records) << 8
            | u64::from(block_bytes) << 16
            | u64::from(log.0) << 32;
        out.extend_from_slice(&header.to_le_bytes());
        out.resize(start + Self::size(block_bytes.into()), 0);
        start + Self::HEADER_SIZE
    }

    /// The part at the start of `bytes`, and the rest. Its padding is ignored.
    #[inline(always)]
    pub fn split(bytes: &'a [u8]) -> Option<(Part<'a>, &'a [u8])> {
        let header @ [Self::KIND, records, ..] = *bytes.first_chunk::<8>()? else { return None };
        let header = u64::from_le_bytes(header);
        let (block_bytes, log) = (usize::from((header >> 16) as u16), LogId((header >> 32) as u32));
        let (part, rest) = bytes.split_at_checked(Self::size(block_bytes))?;
        Some((Part { log, records, block: &part[Self::HEADER_SIZE..][..block_bytes] }, rest))
    }

    /// The parts in `bytes`, up to the first one that is malformed.
    #[inline]
    pub fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = Part<'a>> {
        std::iter::from_fn(move || {
            let (part, rest) = Part::split(bytes)?;
            bytes = rest;
            Some(part)
        })
    }
}

/// The position of a part's first record, or an error code and its detail.
pub type PartResult = Result<Position, (ErrorCode, u64)>;

/// The size of an encoded result: a u16 error code or 0, and a u64 detail or position.
pub const RESULT_SIZE: usize = 10;

/// Adds the next part's result to a reply.
#[inline]
pub fn push_result(reply: &mut Vec<u8>, result: PartResult) {
    let (code, value) = match result {
        Ok(first) => (0, first.0),
        Err((code, detail)) => (code.number(), detail),
    };
    reply.extend_from_slice(&code.to_le_bytes());
    reply.extend_from_slice(&value.to_le_bytes());
}

/// The result of a part. If the reply has no valid one, its outcome is unknown.
#[inline]
pub fn result_of(reply: &[u8], part: usize) -> PartResult {
    let unknown = ErrorCode::OutcomeUnknown;
    let [low, high, value @ ..] =
        *reply.as_chunks::<RESULT_SIZE>().0.get(part).ok_or((unknown, 0))?;
    match (u16::from_le_bytes([low, high]), u64::from_le_bytes(value)) {
        (0, first) => Ok(Position(first)),
        (code, detail) => Err((ErrorCode::from_number(code).unwrap_or(unknown), detail)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_result_is_read_back() {
        let results = ErrorCode::ALL.map(|code| Err((code, u64::MAX)));
        let results = [&results[..], &[Ok(Position(0))]].concat();
        let mut reply = Vec::new();
        results.iter().for_each(|result| push_result(&mut reply, *result));
        assert!((0..results.len()).all(|part| result_of(&reply, part) == results[part]));
        assert_eq!(result_of(&reply, results.len()), Err((ErrorCode::OutcomeUnknown, 0)));
    }

    #[test]
    fn a_truncated_part_is_not_read() {
        let mut bytes = Vec::new();
        Part::reserve(&mut bytes, LogId(9), 1, 4);
        let part = Part { log: LogId(9), records: 1, block: &[0; 4] };
        assert_eq!(Part::split(&bytes), Some((part, &[][..])));
        assert!((0..bytes.len()).all(|size| Part::split(&bytes[..size]).is_none()));
    }
}
