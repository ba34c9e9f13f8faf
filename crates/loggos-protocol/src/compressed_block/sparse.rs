//! A range of positions in which compaction by key has left gaps. It is a [`CompressedBlock`] whose
//! header counts every position, and gives the sizes of the surviving records. Its data is:
//!
//! ```text
//! varint  the size that retention counts
//! varint  the number of survivors
//! u8      1 if the records are compressed with LZ4, or else 0
//! varint  for each survivor, the length of the gap before it
//!         the records
//! ```
//!
//! A block without positions ends a reply, and holds [`Marks`] in place of the records.

#![allow(missing_docs, reason = "these items are public only for the other crates of Loggos")]

use std::ops::Range;

use super::{CompressedBlock, HEADER_SIZE, write_header};
use crate::compression::Compression;
use crate::ids::Position;
use crate::kv::{Encoded, Reader};
use crate::records::{RECORD_PREFIX_SIZE, Records, split_record};

/// The most positions in one block. Longer gaps take several blocks.
pub const BLOCK_POSITIONS_MAX: u32 = 1 << 24;
/// A slot or a reply takes no further block once it has this many positions, so that their number
/// fits 31 bits.
pub const BATCH_POSITIONS_MAX: u32 = 1 << 30;

#[derive(Clone, Copy, Debug)]
pub struct SparseBlock<'a> {
    pub positions: u32,
    pub survivors: u32,
    /// The survivors' share of the size that was counted when they were appended. Cleaning must
    /// not make a log larger in the eyes of its retention.
    pub retained_bytes: usize,
    pub is_compressed: bool,
    plain_bytes: usize,
    rest: &'a [u8],
}

impl<'a> SparseBlock<'a> {
    /// Returns `None` for a block with another codec.
    #[inline]
    pub fn of(block: &CompressedBlock<'a>) -> Option<SparseBlock<'a>> {
        let is_sparse = block.codec == Compression::Sparse && block.records <= BLOCK_POSITIONS_MAX;
        let from = &mut Reader::new(is_sparse.then_some(block.data)?);
        Some(SparseBlock {
            positions: block.records,
            retained_bytes: u32::try_from(u64::take(from)?).ok()? as usize,
            survivors: u64::take(from).filter(|count| *count <= block.records.into())? as u32,
            is_compressed: bool::take(from)?,
            plain_bytes: block.plain_bytes,
            rest: from.rest(),
        })
    }

    /// Returns `None` unless `bytes` begin with a sparse block.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Option<SparseBlock<'a>> {
        bytes.get(RECORD_PREFIX_SIZE).filter(|codec| **codec == Compression::Sparse as u8)?;
        SparseBlock::of(&CompressedBlock::parse(bytes).ok()?)
    }

    /// Returns `None` if the block is malformed.
    pub fn decode(&self) -> Option<Survivors> {
        let (mut from, mut offsets, mut next) = (Reader::new(self.rest), Vec::new(), 0);
        for _ in 0..self.survivors {
            let room = u64::from(self.positions - next);
            next += u64::take(&mut from).filter(|gap| *gap < room)? as u32 + 1;
            offsets.push(next - 1);
        }
        let plain = if self.is_compressed {
            let mut plain = vec![0; self.plain_bytes];
            let size = Compression::Lz4.decompress(from.rest(), &mut plain)?;
            plain.truncate(size);
            plain
        } else {
            from.rest().to_vec()
        };
        let mut rest = &plain[..];
        for _ in &offsets {
            (_, rest) = split_record(rest).ok()?;
        }
        (rest.is_empty() && plain.len() == self.plain_bytes).then_some(Survivors { offsets, plain })
    }

    /// Appends a block with only the positions in `range`, and returns its retained size.
    pub fn push_slice(&self, range: Range<u32>, out: &mut Vec<u8>) -> Option<usize> {
        let mut part = Survivors::default();
        for (offset, record) in self.decode()?.iter().filter(|(at, _)| range.contains(at)) {
            part.push(offset - range.start, record);
        }
        let retained_bytes = part.share_of(self.retained_bytes, self.plain_bytes);
        part.encode(range.end - range.start, retained_bytes, self.is_compressed, out);
        Some(retained_bytes)
    }
}

/// Records, each with its distance from the first position of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survivors {
    pub offsets: Vec<u32>,
    /// The records with their length prefixes.
    pub plain: Vec<u8>,
}

impl Survivors {
    /// Adds a record, whose offset must be above all others.
    #[inline]
    pub fn push(&mut self, offset: u32, framed: &[u8]) {
        self.offsets.push(offset);
        self.plain.extend_from_slice(framed);
    }

    pub fn clear(&mut self) {
        self.offsets.clear();
        self.plain.clear();
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let records = Records::new(&self.plain).map_while(Result::ok);
        self.offsets.iter().copied().zip(records.map(|record| record.framed()))
    }

    /// These records' part of the `retained_bytes` of a block whose records take `plain_bytes`.
    pub fn share_of(&self, retained_bytes: usize, plain_bytes: usize) -> usize {
        (retained_bytes as u64 * self.plain.len() as u64 / plain_bytes.max(1) as u64) as usize
    }

    /// Appends a block that covers this many `positions`.
    pub fn encode(
        &self,
        positions: u32,
        retained_bytes: usize,
        compresses: bool,
        out: &mut Vec<u8>,
    ) {
        let (start, mut packed) = (out.len(), Vec::new());
        let size = compresses.then(|| Compression::Lz4.compress(&self.plain, &mut packed));
        let packed =
            size.flatten().filter(|size| *size < self.plain.len()).map(|size| &packed[..size]);
        out.resize(start + HEADER_SIZE, 0);
        (retained_bytes as u64).put(out);
        (self.offsets.len() as u64).put(out);
        packed.is_some().put(out);
        let (mut next, mut largest) = (0, 0);
        for (offset, record) in self.iter() {
            u64::from(offset - next).put(out);
            (next, largest) = (offset + 1, largest.max(record.len() - RECORD_PREFIX_SIZE));
        }
        assert!((next..=BLOCK_POSITIONS_MAX).contains(&positions), "the records fit the range");
        out.extend_from_slice(packed.unwrap_or(&self.plain));
        let fields =
            [positions as usize, self.plain.len(), largest, out.len() - start - HEADER_SIZE];
        write_header(&mut out[start..], Compression::Sparse, fields);
    }
}

/// The block for `positions` removed records, which may be at most [`BLOCK_POSITIONS_MAX`].
pub fn gap(positions: u32) -> Vec<u8> {
    let mut block = Vec::new();
    Survivors::default().encode(positions, 0, false, &mut block);
    block
}

/// Whether `block` is exactly the result of [`gap`].
pub fn is_gap(block: &[u8], positions: u32) -> bool {
    SparseBlock::parse(block).is_some_and(|sparse| sparse.positions == positions && positions > 0)
        && block == gap(positions)
}

/// How far a log had been cleaned and decided on the node that served a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// When the read began, each key had at most one record below this position.
    pub cleaned: Position,
    /// When the read ended, tombstones below this position may have been removed.
    pub purged: Position,
    /// When the read ended, only records below this position had replaced earlier ones.
    pub horizon: Position,
    /// When the read ended, this was the log's first undecided record.
    pub stable: Option<Position>,
}

impl Marks {
    pub fn encode(self, out: &mut Vec<u8>) {
        let mut marks = Survivors::default();
        [self.cleaned, self.purged, self.horizon].iter().for_each(|at| at.0.put(&mut marks.plain));
        self.stable.inspect(|at| at.0.put(&mut marks.plain));
        marks.encode(0, 0, false, out);
    }

    /// Returns `None` for a block with positions.
    pub fn of(block: &SparseBlock<'_>) -> Option<Marks> {
        let mut from = Reader::new((block.positions == 0).then_some(block.rest)?);
        let mut take = || u64::take(&mut from).map(Position);
        Some(Marks { cleaned: take()?, purged: take()?, horizon: take()?, stable: take() })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::records::push_record;

    fn survivors(offsets: impl Iterator<Item = u32>, from: u32) -> Survivors {
        let mut all = Survivors::default();
        for offset in offsets {
            all.offsets.push(offset - from);
            push_record(&mut all.plain, &[offset as u8; 30]);
        }
        all
    }

    proptest! {
        #[test]
        fn slice_keeps_its_records_at_their_positions(
            offsets in prop::collection::btree_set(0..400_u32, 0..20),
            (start, end, compresses) in (0..200_u32, 200..=400_u32, any::<bool>()),
        ) {
            let (mut block, mut slice) = (Vec::new(), Vec::new());
            let all = survivors(offsets.iter().copied(), 0);
            all.encode(400, 7 * offsets.len(), compresses, &mut block);
            SparseBlock::parse(&block).unwrap().push_slice(start..end, &mut slice).unwrap();
            let slice = SparseBlock::parse(&slice).unwrap();
            let expected = survivors(offsets.range(start..end).copied(), start);
            assert_eq!(slice.positions, end - start);
            assert_eq!(slice.retained_bytes, 7 * expected.offsets.len());
            assert_eq!(slice.decode(), Some(expected));
        }

        #[test]
        fn damaged_block_is_rejected_or_consistent(at in 0..40_usize, byte: u8, compresses: bool) {
            let mut block = Vec::new();
            survivors([1, 5, 300].into_iter(), 0).encode(400, 9, compresses, &mut block);
            block[at] = byte;
            if let Some(block) = SparseBlock::parse(&block) && let Some(found) = block.decode() {
                let inside = found.iter().filter(|(offset, _)| *offset < block.positions);
                assert_eq!(inside.count(), block.survivors as usize);
            }
        }
    }
}
