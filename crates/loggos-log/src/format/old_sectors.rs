//! A checksum of each sector's previous contents in a recycled segment, stored at the end of its
//! file. `recycle.rs` writes this table. `scan.rs` reads it and treats a sector that still matches
//! as blank.
//!
//! ```text
//!   the segment | u32 for each sector | zeros | u32 magic, u64 size of the segment
//! ```
//!
//! Guarantee: a wrong table never hides damage. It makes an old sector look damaged, as a flipped
//! bit in a blank sector does. So the table needs no checksum of its own.

use loggos_base::Checksum;
use loggos_base::limits::{SECTOR_SIZE, block_align};

use super::headers::{get_u32, get_u64, put_u32, put_u64};

const MAGIC: u32 = u32::from_le_bytes(*b"LgO1");
pub const OLD_SECTORS_TRAILER_SIZE: usize = 12;

/// The CRC-32 of any byte string that ends in its own CRC-32, as every header does.
const RESIDUE: Checksum = Checksum(0x2144_df1c);

/// The fingerprints of a recycled segment's old sectors. Empty if the segment was not recycled.
#[derive(Debug, Default)]
pub struct OldSectors(Vec<u8>);

impl OldSectors {
    /// The size of the table on disk.
    pub(crate) fn size(segment_bytes: u64) -> usize {
        block_align(place(segment_bytes) + OLD_SECTORS_TRAILER_SIZE)
    }

    /// Whether a file of this `length` is a segment, recycled or not.
    pub(crate) fn fits(length: u64, segment_bytes: u64) -> bool {
        length == segment_bytes || length == segment_bytes + OldSectors::size(segment_bytes) as u64
    }

    /// Derives the segment size from a file's `length` and last block, for callers without an
    /// identity file.
    pub fn segment_bytes(length: u64, last_block: &[u8]) -> u64 {
        let trailer = last_block.last_chunk::<OLD_SECTORS_TRAILER_SIZE>();
        let stated = trailer.filter(|bytes| get_u32(*bytes, 0) == MAGIC).map(|t| get_u64(t, 4));
        stated.filter(|size| *size < length && OldSectors::fits(length, *size)).unwrap_or(length)
    }

    /// A table that is still to be filled.
    pub(crate) fn new(segment_bytes: u64) -> OldSectors {
        let mut bytes = vec![0; OldSectors::size(segment_bytes)];
        let trailer = bytes.len() - OLD_SECTORS_TRAILER_SIZE;
        put_u32(&mut bytes, trailer, MAGIC);
        put_u64(&mut bytes, trailer + 4, segment_bytes);
        OldSectors(bytes)
    }

    pub fn from_bytes(bytes: Vec<u8>) -> OldSectors {
        OldSectors(bytes)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Records the sectors from `offset` on.
    pub(crate) fn add(&mut self, offset: u64, sectors: &[u8]) {
        for (index, sector) in sectors.chunks(SECTOR_SIZE).enumerate() {
            put_u32(&mut self.0, place(offset) + 4 * index, fingerprint(sector));
        }
    }

    /// Records the sectors from `offset` on, reusing the `checksums` stored in their entry. Returns
    /// false if one of them cannot serve as a [`fingerprint`].
    #[must_use]
    pub(crate) fn add_checksums(&mut self, offset: u64, checksums: &[u8]) -> bool {
        self.0[place(offset)..][..checksums.len()].copy_from_slice(checksums);
        !checksums.as_chunks().0.contains(&RESIDUE.0.to_le_bytes())
    }

    /// Whether the `sector` at `offset` is as it was before the segment was recycled.
    pub fn contains(&self, offset: u64, sector: &[u8]) -> bool {
        let recorded = self.0.get(place(offset)..place(offset) + 4);
        recorded.is_some_and(|recorded| get_u32(recorded, 0) == fingerprint(sector))
    }
}

/// The position in the table of the sector at this file offset.
fn place(offset: u64) -> usize {
    (offset / SECTOR_SIZE as u64) as usize * 4
}

/// A sector's checksum or, if the sector ends in its own checksum, that stored value. All headers
/// have the same CRC, so a new header would otherwise be mistaken for the old one that it replaced,
/// and would not prove that earlier entries were durable.
fn fingerprint(sector: &[u8]) -> u32 {
    match Checksum::of(sector) {
        RESIDUE => get_u32(sector, sector.len() - 4),
        checksum => checksum.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(byte: u8) -> Vec<u8> {
        let fields = [byte; SECTOR_SIZE - 4];
        [&fields[..], &Checksum::of(&fields).0.to_le_bytes()].concat()
    }

    #[test]
    fn headers_are_told_apart() {
        let mut table = OldSectors::new(8192);
        table.add(512, &header(1));
        assert!(table.contains(512, &header(1)));
        assert!(!table.contains(512, &header(2)) && !table.contains(1024, &header(1)));
        assert!(!table.add_checksums(0, &Checksum::of(&header(3)).0.to_le_bytes()));
    }

    #[test]
    fn file_tells_the_size_of_its_segment() {
        let table = OldSectors::new(8192);
        assert_eq!(OldSectors::segment_bytes(12_288, table.bytes()), 8192);
        assert_eq!(OldSectors::segment_bytes(16_384, table.bytes()), 16_384);
        assert_eq!(OldSectors::segment_bytes(12_288, &[0; 4096]), 12_288);
    }
}
