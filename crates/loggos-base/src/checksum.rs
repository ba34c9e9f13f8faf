//! Computes a [`Checksum`] without having all the bytes in memory: from a sector's known checksum,
//! or from the pieces of a long file.

pub use loggos_protocol::Checksum;

use super::limits::SECTOR_SIZE;

/// Extends the checksum `whole` by one sector, given only that sector's checksum.
pub(crate) fn then_sector(whole: Checksum, sector: Checksum) -> Checksum {
    let shifted = |byte: usize| SHIFT[byte][(whole.0 >> (8 * byte)) as usize & 0xff];
    Checksum(shifted(0) ^ shifted(1) ^ shifted(2) ^ shifted(3) ^ sector.0)
}

/// Lookup tables that advance a CRC over one sector of zeros, one table for each byte of the CRC.
/// The operation is linear, so the four results are combined with XOR.
static SHIFT: [[u32; 256]; 4] = shift_tables();

const fn shift_tables() -> [[u32; 256]; 4] {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    // First compute the result for each single bit of the CRC.
    let mut of_bit = [0_u32; 32];
    let mut bit = 0;
    while bit < 32 {
        let (mut crc, mut step) = (1_u32 << bit, 0);
        while step < SECTOR_SIZE * 8 {
            crc = if crc & 1 == 1 { crc >> 1 ^ POLYNOMIAL } else { crc >> 1 };
            step += 1;
        }
        of_bit[bit] = crc;
        bit += 1;
    }
    let mut tables = [[0; 256]; 4];
    let mut at = 0;
    while at < 4 * 256 {
        let (byte, value) = (at / 256, at % 256);
        let mut bit = 0;
        while bit < 8 {
            if value >> bit & 1 == 1 {
                tables[byte][value] ^= of_bit[8 * byte + bit];
            }
            bit += 1;
        }
        at += 1;
    }
    tables
}

#[derive(Clone, Debug, Default)]
pub struct RunningChecksum {
    hasher: crc32fast::Hasher,
}

impl RunningChecksum {
    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
    }

    /// The checksum of all pieces, concatenated.
    pub fn finish(self) -> Checksum {
        Checksum(self.hasher.finalize())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combines_without_the_bytes() {
        let bytes: Vec<u8> = (0..5 * SECTOR_SIZE).map(|at| (at * 7 / 3) as u8).collect();
        let mut whole = Checksum::of(&[]);
        for (sector, end) in bytes.chunks(SECTOR_SIZE).zip(1..) {
            whole = then_sector(whole, Checksum::of(sector));
            assert_eq!(whole, Checksum::of(&bytes[..end * SECTOR_SIZE]));
        }
        assert_eq!(whole.then(b"tail"), Checksum::of_parts(&[&bytes, b"tail"]));
    }

    #[test]
    fn pieces_give_the_checksum_of_the_whole() {
        let mut running = RunningChecksum::default();
        for piece in [&b"12345"[..], b"", b"6789"] {
            running.update(piece);
        }
        assert_eq!(running.finish(), Checksum::of(b"123456789"));
    }
}
