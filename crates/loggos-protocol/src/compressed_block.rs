//! A compressed record block, which is stored and sent in place of its records. An append holds one
//! such block and no other records, except that a producer's batch may hold two. A relocation or a
//! read reply may mix compressed blocks with plain records.
//!
//! ```text
//!  0  u32 bit 30, and the size of the rest
//!  4  u8  codec
//!  5  u32 records
//!  9  u32 size of the uncompressed block
//! 13  u32 size of its largest record
//! 17  u32 size of the compressed data
//! 21      the data, then padding up to the least size that `EXPANSION_MAX` permits
//! ```
//!
//! The first field occupies the place of a record's length, so a version without compression
//! rejects the block as an oversized record. The header has everything that the state machine
//! needs, so replicas apply an append without decompressing it.

pub(crate) mod kafka_batch;
pub mod sparse;

use self::kafka_batch::StoredBatch;
use self::sparse::SparseBlock;
use crate::compression::Compression;
use crate::limits::{APPEND_BYTES_MAX, PAYLOAD_SIZE_MAX, RECORD_BYTES_MAX};
use crate::records::{RECORD_PREFIX_SIZE, Records, RecordsError, check_record_block, split_record};

const COMPRESSED_BIT: u32 = 1 << 30;
const HEADER_SIZE: usize = 21;
/// The maximum ratio of a block's uncompressed size to its stored size. This bounds the work and
/// memory that one byte of input can cost a node.
const EXPANSION_MAX: usize = 32;

/// Why a compressed block is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompressionError {
    /// The codec is not in this build.
    #[error("the records are compressed with the unknown codec {0}")]
    UnknownCodec(u8),
    /// The block is cut off, or a size in its header is out of range.
    #[error("the header of the compressed records is invalid")]
    Header,
    /// The data is damaged, or is not what the header describes.
    #[error("the compressed records do not match their header")]
    Mismatch,
    /// The records themselves are invalid.
    #[error(transparent)]
    Records(#[from] RecordsError),
}

/// A compressed block whose header is valid. Its data has not been checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompressedBlock<'a> {
    /// The codec that compressed the block.
    pub codec: Compression,
    /// The number of records in the block.
    pub records: u32,
    /// The size of the uncompressed block.
    pub plain_bytes: usize,
    /// The size of its largest record.
    pub largest_record_bytes: usize,
    data: &'a [u8],
    framed: &'a [u8],
}

impl<'a> CompressedBlock<'a> {
    /// Whether `bytes` begin with a compressed block instead of a record.
    #[inline]
    pub fn begins(bytes: &[u8]) -> bool {
        bytes.get(3) == Some(&COMPRESSED_BIT.to_le_bytes()[3])
    }

    /// Parses the header of the compressed block at the start of `bytes`.
    ///
    /// # Errors
    /// When it is invalid, or names an unknown codec.
    pub fn parse(bytes: &'a [u8]) -> Result<CompressedBlock<'a>, CompressionError> {
        let header = bytes.first_chunk::<HEADER_SIZE>().filter(|_| Self::begins(bytes));
        let header = header.ok_or(CompressionError::Header)?;
        let field = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| header[at + byte]));
        let mut known =
            Compression::ALL[1..].iter().chain(&[Compression::KafkaBatch, Compression::Sparse]);
        let codec = known.find(|codec| **codec as u8 == header[4]);
        let codec = *codec.ok_or(CompressionError::UnknownCodec(header[4]))?;
        let size = RECORD_PREFIX_SIZE + (field(0) & !COMPRESSED_BIT) as usize;
        let [plain_bytes, largest_record_bytes, data_bytes] =
            [9, 13, 17].map(|at| field(at) as usize);
        let framed = bytes.get(..size).ok_or(CompressionError::Header)?;
        let data = framed.get(HEADER_SIZE..).and_then(|rest| rest.get(..data_bytes));
        let (records, data) = (field(5), data.ok_or(CompressionError::Header)?);
        let block =
            CompressedBlock { codec, records, plain_bytes, largest_record_bytes, data, framed };
        let is_valid = if codec == Compression::KafkaBatch {
            StoredBatch::of(&block).is_some_and(|batch| batch.is_valid())
        } else if codec == Compression::Sparse {
            may_compress(plain_bytes, 0) && SparseBlock::of(&block).is_some()
        } else {
            may_compress(plain_bytes, largest_record_bytes)
                && size == framed_size(data_bytes, plain_bytes)
                && size < plain_bytes
        };
        is_valid.then_some(block).ok_or(CompressionError::Header)
    }

    /// The size that counts towards retention: the size as sent for a Kafka batch, the stated size
    /// for a block with gaps, and the uncompressed size for any other block.
    pub fn retained_bytes(&self) -> usize {
        if let Some(sparse) = SparseBlock::of(self) {
            return sparse.retained_bytes;
        }
        StoredBatch::of(self).map_or(self.plain_bytes, |batch| batch.bytes().len())
    }

    /// The compressed blocks at the start of `bytes`, up to the first one that is invalid.
    pub fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = CompressedBlock<'a>> {
        std::iter::from_fn(move || {
            let block = CompressedBlock::parse(bytes).ok()?;
            bytes = &bytes[block.framed.len()..];
            Some(block)
        })
    }

    /// The whole block as stored, including its header and padding.
    pub fn framed(&self) -> &'a [u8] {
        self.framed
    }

    /// Adds the uncompressed block to `out`.
    ///
    /// # Errors
    /// If the data is not a valid record block that matches the header. Discard `out` in that case.
    pub fn decompress(&self, out: &mut Vec<u8>) -> Result<(), CompressionError> {
        #[cfg(feature = "kafka")]
        if let Some(batch) = StoredBatch::of(self) {
            batch.expand(out);
            return Ok(());
        }
        let start = out.len();
        out.resize(start + self.plain_bytes, 0);
        let plain = &mut out[start..];
        if self.codec.decompress(self.data, plain) != Some(self.plain_bytes) {
            return Err(CompressionError::Mismatch);
        }
        check_record_block(plain, self.records)?;
        if measure(plain) != Some((self.records, self.largest_record_bytes)) {
            return Err(CompressionError::Mismatch);
        }
        Ok(())
    }
}

/// Whether a block is small enough to be compressed. Older replicas enforce the limits of an
/// ordinary append when they decompress.
fn may_compress(plain_bytes: usize, largest_record_bytes: usize) -> bool {
    plain_bytes <= APPEND_BYTES_MAX && largest_record_bytes <= RECORD_BYTES_MAX
}

fn framed_size(data_bytes: usize, plain_bytes: usize) -> usize {
    (HEADER_SIZE + data_bytes).max(plain_bytes.div_ceil(EXPANSION_MAX))
}

/// The number of records in a block and the size of the largest, unless the block is cut off.
fn measure(plain: &[u8]) -> Option<(u32, usize)> {
    Records::new(plain).try_fold((0, 0), |(records, largest), record| {
        Some((records + 1, record.ok()?.size().max(largest)))
    })
}

/// Adds the record block `plain` to `out`: compressed if that makes it smaller, and otherwise as it
/// is.
pub fn push_compressed(out: &mut Vec<u8>, codec: Compression, plain: &[u8]) {
    let start = out.len();
    if codec.is_none() || try_compress(out, codec, plain).is_none() {
        out.truncate(start);
        out.extend_from_slice(plain);
    }
}

/// Like [`push_compressed`], for the records that follow a [`crate::ProducerBatch`]. Records that
/// are too large for one compressed block are split into two blocks, which only a producer's batch
/// may do.
pub fn push_compressed_batch(out: &mut Vec<u8>, codec: Compression, plain: &[u8]) {
    if codec.is_none() || plain.len() <= APPEND_BYTES_MAX {
        return push_compressed(out, codec, plain);
    }
    let (start, mut records) = (out.len(), Records::new(plain));
    while records.rest().len() > plain.len() / 2 {
        records.next();
    }
    let (first, second) = plain.split_at(plain.len() - records.rest().len());
    if try_compress(out, codec, first).and_then(|()| try_compress(out, codec, second)).is_none() {
        out.truncate(start);
        out.extend_from_slice(plain);
    }
}

fn try_compress(out: &mut Vec<u8>, codec: Compression, plain: &[u8]) -> Option<()> {
    let (records, largest) =
        measure(plain).filter(|(_, largest)| may_compress(plain.len(), *largest))?;
    let start = out.len();
    out.resize(start + HEADER_SIZE, 0);
    let data_bytes = codec.compress(plain, out)?;
    let size = framed_size(data_bytes, plain.len());
    out.truncate(start + HEADER_SIZE + data_bytes);
    out.resize(start + size, 0);
    write_header(&mut out[start..], codec, [records as usize, plain.len(), largest, data_bytes]);
    (size < plain.len()).then_some(())
}

/// Fills in the header of a whole block. `fields` are those that follow the codec.
fn write_header(block: &mut [u8], codec: Compression, fields: [usize; 4]) {
    let length = (block.len() - RECORD_PREFIX_SIZE) as u32 | COMPRESSED_BIT;
    block[..4].copy_from_slice(&length.to_le_bytes());
    block[4] = codec as u8;
    for (out, field) in block[5..].as_chunks_mut().0.iter_mut().zip(fields) {
        *out = (field as u32).to_le_bytes();
    }
}

/// The smallest unit of stored records that can be copied as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// One uncompressed record, with its length.
    Record(&'a [u8]),
    /// Records that were compressed together.
    Compressed(CompressedBlock<'a>),
}

impl<'a> Piece<'a> {
    /// The pieces of `block`, up to the first one that is invalid.
    #[inline]
    pub fn all(mut block: &'a [u8]) -> impl Iterator<Item = Piece<'a>> {
        std::iter::from_fn(move || {
            let piece = if CompressedBlock::begins(block) {
                Piece::Compressed(CompressedBlock::parse(block).ok()?)
            } else {
                Piece::Record(split_record(block).ok()?.0.framed())
            };
            block = &block[piece.framed().len()..];
            Some(piece)
        })
    }

    /// The whole piece as stored, including its length prefix.
    #[inline]
    pub fn framed(&self) -> &'a [u8] {
        match self {
            Piece::Record(framed) => framed,
            Piece::Compressed(block) => block.framed,
        }
    }

    /// The number of records in the piece.
    #[inline]
    pub fn records(&self) -> u32 {
        match self {
            Piece::Record(_) => 1,
            Piece::Compressed(block) => block.records,
        }
    }
}

/// Returns the records of a reply uncompressed: `block` itself if nothing in it is compressed, and
/// otherwise the new contents of `scratch`. Blocks with gaps, and bytes that are not a valid piece,
/// are left unchanged.
///
/// # Errors
/// When compressed data is invalid, or the records would not have fitted a frame.
pub fn decompress_records<'a>(
    block: &'a [u8],
    scratch: &'a mut Vec<u8>,
) -> Result<&'a [u8], CompressionError> {
    scratch.clear();
    // Apply the limit to the sizes in the headers, because a malformed Kafka batch expands to a
    // different size.
    let (mut copied, mut at, mut stated) = (0, 0, 0);
    for piece in Piece::all(block) {
        if let Piece::Compressed(compressed) = piece
            && compressed.codec != Compression::Sparse
        {
            scratch.extend_from_slice(&block[copied..at]);
            stated += at - copied + compressed.plain_bytes;
            if stated > PAYLOAD_SIZE_MAX {
                return Err(CompressionError::Header);
            }
            compressed.decompress(scratch)?;
            copied = at + compressed.framed.len();
        }
        at += piece.framed().len();
    }
    if copied == 0 {
        return Ok(block);
    }
    scratch.extend_from_slice(&block[copied..]);
    Ok(scratch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::push_record;

    fn block_of<R: AsRef<[u8]>>(records: impl IntoIterator<Item = R>) -> Vec<u8> {
        let mut block = Vec::new();
        records.into_iter().for_each(|record| push_record(&mut block, record.as_ref()));
        block
    }

    fn orders() -> Vec<u8> {
        block_of((0..20).map(|number| format!("order {number} was paid and will be shipped")))
    }

    /// Compresses `plain` with each codec.
    fn compressed(plain: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        Compression::ALL[1..].iter().map(|codec| {
            let mut out = Vec::new();
            push_compressed(&mut out, *codec, plain);
            out
        })
    }

    #[test]
    fn compressed_blocks_expand_among_other_records() {
        let (plain, other) = (orders(), block_of(["other"]));
        for block in compressed(&plain) {
            assert!(block.len() < plain.len() / 2);
            let mixed = [&other[..], &block, &block, &other].concat();
            assert!(Piece::all(&mixed).map(|piece| piece.records()).eq([1, 20, 20, 1]));
            let expected = [&other[..], &plain, &plain, &other].concat();
            assert_eq!(decompress_records(&mixed, &mut vec![7]), Ok(&expected[..]));
            assert!(matches!(check_record_block(&block, 20), Err(RecordsError::RecordTooLarge(_))));
        }
    }

    /// Existing data must stay readable, even if a codec library changes its output.
    #[test]
    fn the_format_is_pinned() {
        let header = [33, 0, 0, 0x40, 1, 1, 0, 0, 0, 104, 0, 0, 0, 100, 0, 0, 0, 16, 0, 0, 0];
        let data = b"\x5f\x64\0\0\0a\x01\0\x4a\x60aaaaaa";
        let stored = [&header[..], data].concat();
        assert_eq!(decompress_records(&stored, &mut Vec::new()), Ok(&block_of([[b'a'; 100]])[..]));
    }

    #[test]
    fn blocks_that_do_not_shrink_or_are_cut_off_stay_as_they_are() {
        for plain in [Vec::new(), block_of([Vec::from_iter(0..=255)]), orders()[..500].to_vec()] {
            assert!(compressed(&plain).all(|block| block == plain));
        }
    }

    #[test]
    fn any_change_to_the_header_and_any_cut_is_rejected() {
        let check = |bytes: &[u8]| CompressedBlock::parse(bytes)?.decompress(&mut Vec::new());
        for block in compressed(&orders()) {
            assert_eq!(check(&block), Ok(()));
            assert!((0..block.len()).all(|size| check(&block[..size]).is_err()));
            // A change to the data may give other valid records, but must not panic.
            for bit in 0..8 * block.len() {
                let mut changed = block.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(check(&changed).is_err() || bit / 8 >= HEADER_SIZE, "bit {bit}");
            }
        }
    }

    #[test]
    fn expansion_is_bounded() {
        let plain = block_of([vec![0; RECORD_BYTES_MAX]]);
        for mut block in compressed(&plain) {
            assert_eq!(block.len(), plain.len().div_ceil(EXPANSION_MAX));
            assert_eq!(decompress_records(&block, &mut Vec::new()), Ok(&plain[..]));
            assert!(decompress_records(&block.repeat(2), &mut Vec::new()).is_err());
            let unpadded = HEADER_SIZE + CompressedBlock::parse(&block).unwrap().data.len();
            block[..4].copy_from_slice(&((unpadded as u32 - 4) | COMPRESSED_BIT).to_le_bytes());
            assert_eq!(CompressedBlock::parse(&block), Err(CompressionError::Header));
        }
    }
}
