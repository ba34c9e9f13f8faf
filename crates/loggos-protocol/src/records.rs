//! Record blocks: a sequence of `[length u32 little-endian][bytes]` with no padding.
//!
//! Bit 31 of the length says that the bytes begin with an envelope (`envelope.rs`); the other bits
//! are the size of envelope and body together.
//!
//! The same bytes travel from the client's frame into the batch, to the peers, to every disk and
//! back to readers. Code that extracts individual records copies them with their length prefixes
//! ([`FramedRecord::framed`]). Nothing here allocates.

use crate::envelope::{EnvelopeError, HeaderList, LOST_HEADER, RecordParts, push_header};
use crate::limits::{
    APPEND_RECORDS_MAX, HUGE_APPEND_BYTES_MAX, HUGE_RECORD_BYTES_MAX, LARGE_APPEND_BYTES_MAX,
    RECORD_BYTES_MAX,
};

/// The size of a record's length prefix, in bytes.
pub const RECORD_PREFIX_SIZE: usize = 4;
/// Set in the length of a record that has an envelope.
const ENVELOPE_BIT: u32 = 1 << 31;
/// Set in a block's first four bytes if they begin a block header rather than a record.
const HEADER_BIT: u32 = 1 << 30;

const _: () = assert!(RECORD_BYTES_MAX < ENVELOPE_BIT as usize);

/// Why a record block is not valid for an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordsError {
    /// The block ends inside a length prefix or a record.
    #[error("the block of records ends inside a record")]
    Truncated,
    /// A record is larger than [`RECORD_BYTES_MAX`].
    #[error("a record of {0} bytes is over the limit of {RECORD_BYTES_MAX}")]
    RecordTooLarge(u32),
    /// More than [`APPEND_RECORDS_MAX`] records.
    #[error("{0} records in one append are over the limit of {APPEND_RECORDS_MAX}")]
    TooMany(u32),
    /// The block is larger than [`LARGE_APPEND_BYTES_MAX`].
    #[error("{0} bytes in one append are over the limit of {LARGE_APPEND_BYTES_MAX}")]
    BlockTooLarge(usize),
    /// The envelope of a record cannot be read.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The block has no records.
    #[error("an append needs at least one record")]
    Empty,
    /// The declared record count differs from the number of records in the block.
    #[error("the block holds {found} records, but {stated} were declared")]
    CountMismatch {
        /// The count declared in the message.
        stated: u32,
        /// The number of records in the block.
        found: u32,
    },
}

/// A record as encoded in a block. Its envelope, if any, has not been validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FramedRecord<'a> {
    has_envelope: bool,
    framed: &'a [u8],
}

impl<'a> FramedRecord<'a> {
    /// The encoded record, including its length prefix.
    pub fn framed(&self) -> &'a [u8] {
        self.framed
    }

    /// The size that counts towards record limits: the body plus the envelope, in bytes.
    pub fn size(&self) -> usize {
        self.framed.len() - RECORD_PREFIX_SIZE
    }

    /// Parses the record into its headers, client timestamp and body.
    ///
    /// # Errors
    /// If the envelope is malformed. Appends reject such records.
    #[inline]
    pub fn parts(&self) -> Result<RecordParts<'a>, EnvelopeError> {
        let bytes = &self.framed[RECORD_PREFIX_SIZE..];
        if self.has_envelope { RecordParts::read(bytes) } else { Ok(RecordParts::plain(bytes)) }
    }

    /// Like [`FramedRecord::parts`], but does not walk the headers. Use it for a block that has
    /// been validated before; otherwise the list ends at the first invalid header.
    ///
    /// # Errors
    /// If the fields before the headers are malformed.
    #[inline]
    pub fn trusted_parts(&self) -> Result<RecordParts<'a>, EnvelopeError> {
        let bytes = &self.framed[RECORD_PREFIX_SIZE..];
        if self.has_envelope { RecordParts::split(bytes) } else { Ok(RecordParts::plain(bytes)) }
    }
}

/// Adds a record without headers or timestamp to the end of a block.
///
/// # Panics
/// When it is larger than [`HUGE_APPEND_BYTES_MAX`]; the caller checks its size.
pub fn push_record(block: &mut Vec<u8>, record: &[u8]) {
    push_record_parts(block, &RecordParts::plain(record));
}

/// Adds a record to the end of a block.
///
/// # Panics
/// See [`push_record`].
#[inline]
pub fn push_record_parts(block: &mut Vec<u8>, record: &RecordParts<'_>) {
    let size = record.size();
    assert!(size <= HUGE_APPEND_BYTES_MAX, "the caller checks the record's size");
    let envelope_bit = if record.has_envelope() { ENVELOPE_BIT } else { 0 };
    block.extend_from_slice(&(size as u32 | envelope_bit).to_le_bytes());
    record.put_envelope(block);
    block.extend_from_slice(record.body);
}

/// Appends the placeholder for a record that cannot be read. See [`LOST_HEADER`].
pub fn push_lost_record(block: &mut Vec<u8>) {
    let mut header = Vec::new();
    push_header(&mut header, LOST_HEADER, &[]);
    push_record_parts(
        block,
        &RecordParts { headers: HeaderList::new(&header), ..RecordParts::default() },
    );
}

/// Whether `block` is exactly one valid record that needs a log with a raised size limit.
pub fn is_huge_record(block: &[u8]) -> bool {
    let Ok((record, [])) = split_record(block) else { return false };
    record.size() <= HUGE_RECORD_BYTES_MAX
        && record.parts().is_ok_and(|parts| !parts.has_valid_size())
}

/// Whether `block` may begin with a [`crate::ProducerBatch`] or a [`crate::CompressedBlock`]
/// instead of a record. An ordinary append can rule out both with this single bit test.
#[inline]
pub fn has_block_header(block: &[u8]) -> bool {
    block.get(3).is_some_and(|byte| byte & HEADER_BIT.to_le_bytes()[3] != 0)
}

/// Checks that `block` holds `stated` whole records within the limits of one append.
#[inline]
pub fn check_record_block(block: &[u8], stated: u32) -> Result<(), RecordsError> {
    if block.len() > LARGE_APPEND_BYTES_MAX {
        return Err(RecordsError::BlockTooLarge(block.len()));
    }
    if stated as usize > APPEND_RECORDS_MAX {
        return Err(RecordsError::TooMany(stated));
    }
    let mut found = 0u32;
    let mut rest = block;
    while !rest.is_empty() {
        let (record, tail) = split_record(rest)?;
        if record.size() > RECORD_BYTES_MAX && !record.parts().is_ok_and(|of| of.has_valid_size()) {
            return Err(RecordsError::RecordTooLarge(record.size() as u32));
        }
        if record.has_envelope {
            record.parts()?;
        }
        found += 1;
        rest = tail;
    }
    match found {
        0 => Err(RecordsError::Empty),
        _ if found != stated => Err(RecordsError::CountMismatch { stated, found }),
        _ => Ok(()),
    }
}

/// The first record of a block, and the rest of the block.
#[inline]
pub fn split_record(block: &[u8]) -> Result<(FramedRecord<'_>, &[u8]), RecordsError> {
    let prefix = block.first_chunk().ok_or(RecordsError::Truncated)?;
    let length = u32::from_le_bytes(*prefix);
    let (has_envelope, size) = (length & ENVELOPE_BIT != 0, length & !ENVELOPE_BIT);
    match block.split_at_checked(RECORD_PREFIX_SIZE + size as usize) {
        Some((framed, rest)) => Ok((FramedRecord { has_envelope, framed }, rest)),
        // Report an impossible length as the sender's error, rather than as truncation.
        None if size as usize > RECORD_BYTES_MAX => Err(RecordsError::RecordTooLarge(size)),
        None => Err(RecordsError::Truncated),
    }
}

/// Iterates over the records of a block, stopping at the first malformed one.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    /// The records of `block`.
    pub fn new(block: &'a [u8]) -> Records<'a> {
        Records { rest: block }
    }

    /// The bytes that have not been consumed yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<FramedRecord<'a>, RecordsError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        match split_record(self.rest) {
            Ok((record, rest)) => {
                self.rest = rest;
                Some(Ok(record))
            }
            Err(error) => {
                self.rest = &[];
                Some(Err(error))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::envelope::{HeaderList, push_header};

    #[test]
    fn a_run_round_trips() {
        let mut headers = Vec::new();
        push_header(&mut headers, "key", b"k");
        let headers = HeaderList::new(&headers);
        let keyed = RecordParts { headers, client_timestamp_ms: Some(7), body: b"two" };
        let records = [RecordParts::plain(b"one"), keyed, RecordParts::plain(b"")];
        let mut block = Vec::new();
        records.iter().for_each(|record| push_record_parts(&mut block, record));
        assert_eq!(check_record_block(&block, 3), Ok(()));
        let found: Vec<_> = Records::new(&block).map(Result::unwrap).collect();
        assert!(found.iter().map(|record| record.parts().unwrap()).eq(records));
        assert!(found.iter().map(FramedRecord::size).eq(records.iter().map(RecordParts::size)));
        let framed: Vec<&[u8]> = found.iter().map(FramedRecord::framed).collect();
        assert_eq!(framed.concat(), block);
    }

    #[test]
    fn every_kind_of_bad_run_has_its_error() {
        let mut block = Vec::new();
        push_record(&mut block, b"one");
        assert_eq!(
            check_record_block(&block, 2),
            Err(RecordsError::CountMismatch { stated: 2, found: 1 })
        );
        assert_eq!(check_record_block(&block[..6], 1), Err(RecordsError::Truncated));
        assert_eq!(check_record_block(&block[..3], 1), Err(RecordsError::Truncated));
        assert_eq!(check_record_block(&[], 0), Err(RecordsError::Empty));
        let absurd = RecordsError::RecordTooLarge(u32::MAX >> 1);
        assert_eq!(check_record_block(&[0xff; 8], 1), Err(absurd));
        assert_eq!(check_record_block(&[], u32::MAX), Err(RecordsError::TooMany(u32::MAX)));
        let huge = vec![0; LARGE_APPEND_BYTES_MAX + 1];
        assert_eq!(check_record_block(&huge, 1), Err(RecordsError::BlockTooLarge(huge.len())));
        // Set the envelope bit, so that the plain body is parsed as an envelope.
        block[3] |= 0x80;
        assert!(matches!(check_record_block(&block, 1), Err(RecordsError::Envelope(_))));
    }

    #[test]
    fn a_marked_record_has_a_higher_limit_and_is_never_compressed() {
        use crate::{Compression, HeaderList, OVERSIZE_HEADER, OVERSIZE_RECORD_BYTES_MAX};

        let (mut header, mut block, mut sent) = (Vec::new(), Vec::new(), Vec::new());
        crate::push_header(&mut header, OVERSIZE_HEADER, &[]);
        let empty = RecordParts { headers: HeaderList::new(&header), ..RecordParts::default() };
        let body = vec![0; OVERSIZE_RECORD_BYTES_MAX - empty.size() + 1];
        assert!(!RecordParts { body: &body, ..empty }.has_valid_size());
        push_record_parts(&mut block, &RecordParts { body: &body[1..], ..empty });
        assert_eq!(check_record_block(&block, 1), Ok(()));
        crate::push_compressed(&mut sent, Compression::Lz4, &block);
        assert!(sent == block);
    }

    #[test]
    fn an_envelope_counts_towards_the_largest_record() {
        let body = vec![0; RECORD_BYTES_MAX];
        let mut largest = RecordParts { client_timestamp_ms: Some(0), ..RecordParts::plain(&body) };
        let envelope_size = largest.size() - RECORD_BYTES_MAX;
        largest.body = &body[envelope_size..];
        let mut block = Vec::new();
        push_record_parts(&mut block, &largest);
        assert_eq!(check_record_block(&block, 1), Ok(()));
        block.push(0);
        block[..RECORD_PREFIX_SIZE]
            .copy_from_slice(&((RECORD_BYTES_MAX as u32 + 1) | ENVELOPE_BIT).to_le_bytes());
        let too_large = RecordsError::RecordTooLarge(RECORD_BYTES_MAX as u32 + 1);
        assert_eq!(check_record_block(&block, 1), Err(too_large));
    }
}
