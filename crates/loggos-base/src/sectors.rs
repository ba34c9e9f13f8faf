//! Per-sector checksums of an entry: their layout, their computation in one pass over the value,
//! and their verification when the entry is read back.
//!
//! An entry on disk is its header (one sector), the value's sectors (the last one padded with
//! zeros), a table of their checksums if the header cannot hold them, and zeros up to the block:
//!
//! ```text
//!   up to 95 sectors  | header: fields, checksums of the value's sectors | value | zeros
//!   more              | header: fields, checksums of the table's sectors | value | table | zeros
//! ```
//!
//! Above 5.9 MiB, the header cannot hold the table's checksums either. They form a *top table*,
//! which follows the table, and whose checksums are in the header.
//!
//! The table follows the value, so that the value never moves: it is received, sealed, sent and
//! written in one place. The header's own checksum covers these checksums, and the next entry's
//! header contains that one, so the chain covers every byte.
//!
//! [`super::memory::Batch`] computes them when a value is sealed, and `loggos-log` uses them to
//! check entries after a crash ([`verify`]).

use std::collections::BTreeSet;
use std::ops::Range;

use super::checksum::{Checksum, then_sector};
use super::limits::{
    BLOCK_SIZE, ENTRY_HEADER_SIZE, HUGE_VALUE_BYTES_MAX, SECTOR_SIZE, VALUE_BYTES_MAX, block_align,
};

/// The offset of the checksums in an entry's header.
pub const CHECKSUMS_AT: usize = 128;
/// The end of the sector checksums in the header, where the header's own checksum is stored.
pub const CHECKSUMS_END: usize = ENTRY_HEADER_SIZE - 4;
/// How many checksums fit in the header.
const IN_HEADER_MAX: usize = (CHECKSUMS_END - CHECKSUMS_AT) / 4;
/// How many checksums fit in a sector of the table.
const PER_SECTOR: usize = SECTOR_SIZE / 4;

const _: () = {
    assert!(top_sectors(VALUE_BYTES_MAX) == 0);
    assert!(top_sectors(HUGE_VALUE_BYTES_MAX) <= IN_HEADER_MAX);
    // A small entry stays one block.
    assert!(entry_size(BLOCK_SIZE - ENTRY_HEADER_SIZE) == BLOCK_SIZE);
};

const fn value_sectors(value_size: usize) -> usize {
    value_size.div_ceil(SECTOR_SIZE)
}

/// How many sectors a value's table has; 0 when the header contains the checksums.
const fn table_sectors(value_size: usize) -> usize {
    sectors_for_checksums(value_sectors(value_size))
}

const fn top_sectors(value_size: usize) -> usize {
    sectors_for_checksums(table_sectors(value_size))
}

const fn sectors_for_checksums(count: usize) -> usize {
    if count <= IN_HEADER_MAX { 0 } else { count.div_ceil(PER_SECTOR) }
}

/// Consecutive sectors of an entry, and where their checksums are.
struct Level {
    name: &'static str,
    at: usize,
    sectors: usize,
    checksums_at: usize,
}

/// The value, the table and the top table. Either table may have no sectors.
#[inline(always)]
fn levels(value_size: usize) -> [Level; 3] {
    let level = |name, at, sectors| {
        let checksums_at =
            if sectors <= IN_HEADER_MAX { CHECKSUMS_AT } else { at + sectors * SECTOR_SIZE };
        Level { name, at, sectors, checksums_at }
    };
    let (table_at, table) = (table_at(value_size), table_sectors(value_size));
    [
        level("the value", ENTRY_HEADER_SIZE, value_sectors(value_size)),
        level("the table", table_at, table),
        level("the top table", table_at + table * SECTOR_SIZE, top_sectors(value_size)),
    ]
}

/// The offset of the table in an entry.
const fn table_at(value_size: usize) -> usize {
    ENTRY_HEADER_SIZE + value_sectors(value_size) * SECTOR_SIZE
}

/// Where the checksums of a value's sectors are in its entry, if it is large and has a table.
pub fn value_checksums(value_size: usize) -> Option<Range<usize>> {
    let at = table_at(value_size);
    (table_sectors(value_size) > 0).then(|| at..at + 4 * value_sectors(value_size))
}

/// The offset of the zeros after an entry's last sector.
const fn padding_at(value_size: usize) -> usize {
    match table_sectors(value_size) {
        0 => table_at(value_size),
        table => table_at(value_size) + (table + top_sectors(value_size)) * SECTOR_SIZE,
    }
}

/// The size of the entry on disk for a value of this size: header, value, table and padding, in
/// whole blocks.
#[inline]
pub const fn entry_size(value_size: usize) -> usize {
    block_align(padding_at(value_size))
}

/// The largest value whose entry takes at most `entry_bytes_max` (whole blocks).
pub const fn value_bytes_max(entry_bytes_max: usize) -> usize {
    let room = entry_bytes_max.saturating_sub(ENTRY_HEADER_SIZE) / SECTOR_SIZE;
    // Each table sector covers 128 value sectors, so the table takes one sector in 129.
    let value = match room {
        0..=IN_HEADER_MAX => room,
        _ => room - room.div_ceil(PER_SECTOR + 1),
    };
    let bytes = value * SECTOR_SIZE;
    if bytes < VALUE_BYTES_MAX { bytes } else { VALUE_BYTES_MAX }
}

fn put(entry: &mut [u8], at: usize, index: usize, checksum: Checksum) {
    entry[at + 4 * index..][..4].copy_from_slice(&checksum.0.to_le_bytes());
}

fn get(entry: &[u8], at: usize, index: usize) -> Checksum {
    let bytes = entry[at + 4 * index..][..4].try_into().expect("four bytes");
    Checksum(u32::from_le_bytes(bytes))
}

/// Completes an entry whose value is already in place: writes the checksums, the table and the
/// padding, but not the header's fields. Returns the value's checksum. Reads the value only once.
///
/// `entry` must be [`entry_size`] bytes long.
pub fn seal(entry: &mut [u8], value_size: usize) -> Checksum {
    entry[..ENTRY_HEADER_SIZE].fill(0);
    entry[ENTRY_HEADER_SIZE + value_size..entry_size(value_size)].fill(0);
    let [Level { sectors, checksums_at: at, .. }, ..] = levels(value_size);
    let mut whole = Checksum::of(&[]);
    for index in 0..sectors {
        let start = ENTRY_HEADER_SIZE + index * SECTOR_SIZE;
        let sector = &entry[start..start + SECTOR_SIZE];
        let (checksum, used) = (Checksum::of(sector), value_size - index * SECTOR_SIZE);
        whole = if used >= SECTOR_SIZE {
            then_sector(whole, checksum)
        } else {
            whole.then(&sector[..used])
        };
        put(entry, at, index, checksum);
    }
    if sectors > IN_HEADER_MAX {
        seal_tables(entry, value_size);
    }
    whole
}

fn seal_tables(entry: &mut [u8], value_size: usize) {
    for table in &levels(value_size)[1..] {
        for index in 0..table.sectors {
            let checksum = Checksum::of(&entry[table.at + index * SECTOR_SIZE..][..SECTOR_SIZE]);
            put(entry, table.checksums_at, index, checksum);
        }
    }
}

/// The result of verifying an entry whose header is intact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryIntegrity {
    /// Every sector is as it was written.
    Intact,
    /// Some sectors are blank and the others as written: the write was incomplete, so it was never
    /// acknowledged.
    Torn(String),
    /// A sector is neither intact nor blank, so it was corrupted after being written.
    Damaged(String),
}

/// Verifies an entry against the checksums in its header, which must be intact. Each sector is
/// classified as intact, blank or damaged.
///
/// If a sector of the table is blank, the sectors that it covers cannot be checked. The entry still
/// counts as torn, because one missing sector means that the write was never durable.
///
/// `entry` may be shorter than the whole entry if its file ends early.
pub fn verify(entry: &[u8], value_size: usize) -> EntryIntegrity {
    verify_over(entry, value_size, &|_, _| false)
}

/// Whether the sector at this offset of an entry is as it was before the entry was written.
pub type IsOld<'a> = &'a dyn Fn(usize, &[u8]) -> bool;

/// Like [`verify`], for an entry that was written over old sectors: these count as blank.
pub fn verify_over(entry: &[u8], value_size: usize, is_old: IsOld<'_>) -> EntryIntegrity {
    let Some(entry) = entry.get(..entry_size(value_size)) else {
        return EntryIntegrity::Damaged("the value is cut off".into());
    };
    let mut torn = None;
    let mut verify_sector = |start: usize, wanted: Option<Checksum>, what: &str| {
        let sector = &entry[start..start + SECTOR_SIZE];
        let is_new = wanted.is_some_and(|wanted| Checksum::of(sector) == wanted);
        if is_new {
            return Ok(true);
        }
        let blank = is_zero(sector) || is_old(start, sector);
        if !blank && wanted.is_some() {
            let index = start / SECTOR_SIZE;
            return Err(format!("the checksum of {what}'s sector {index} does not match"));
        }
        if blank {
            torn.get_or_insert_with(|| format!("{what}'s sector {} is blank", start / SECTOR_SIZE));
        }
        Ok(false)
    };
    // The offsets of the sectors that were not written, or whose checksums were not.
    let mut unknown = BTreeSet::new();
    for Level { name, at, sectors, checksums_at } in levels(value_size).into_iter().rev() {
        for index in 0..sectors {
            let is_known = !unknown.contains(&(checksums_at + index / PER_SECTOR * SECTOR_SIZE));
            let start = at + index * SECTOR_SIZE;
            match verify_sector(start, is_known.then(|| get(entry, checksums_at, index)), name) {
                Ok(true) => {}
                Ok(false) => _ = unknown.insert(start),
                Err(why) => return EntryIntegrity::Damaged(why),
            }
        }
    }
    for start in (padding_at(value_size)..entry.len()).step_by(SECTOR_SIZE) {
        match &entry[start..start + SECTOR_SIZE] {
            sector if is_zero(sector) => {}
            sector if is_old(start, sector) => torn = Some("the padding is not written".into()),
            _ => return EntryIntegrity::Damaged("the padding after the value is not zero".into()),
        }
    }
    torn.map_or(EntryIntegrity::Intact, EntryIntegrity::Torn)
}

/// Whether every byte is zero.
pub fn is_zero(bytes: &[u8]) -> bool {
    // Slice comparison uses the C library's vectorized `memcmp`. Speed matters, because startup
    // checks whole segments.
    static ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
    bytes.chunks(BLOCK_SIZE).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    /// An entry with a value of random bytes.
    fn sealed(value_size: usize, seed: u64) -> (Vec<u8>, Checksum) {
        let mut rng = Rng::new(seed);
        let mut entry = vec![0xdb; entry_size(value_size)];
        let value = &mut entry[ENTRY_HEADER_SIZE..][..value_size];
        value.fill_with(|| rng.next_u64() as u8);
        let wanted = Checksum::of(value);
        assert_eq!(seal(&mut entry, value_size), wanted, "{value_size}");
        (entry, wanted)
    }

    const SIZES: [usize; 12] = [
        0,
        1,
        511,
        512,
        513,
        3584,
        IN_HEADER_MAX * SECTOR_SIZE,
        IN_HEADER_MAX * SECTOR_SIZE + 1,
        128 * SECTOR_SIZE,
        128 * SECTOR_SIZE + 1,
        200_001,
        VALUE_BYTES_MAX,
    ];

    #[test]
    fn sealed_entry_is_whole() {
        for size in SIZES {
            let (entry, _) = sealed(size, size as u64);
            assert_eq!(verify(&entry, size), EntryIntegrity::Intact, "{size}");
            let cut = &entry[..entry.len() - 1];
            assert!(matches!(verify(cut, size), EntryIntegrity::Damaged(_)), "{size}");
        }
    }

    #[test]
    fn every_lost_sector_is_a_tear() {
        for size in SIZES.into_iter().filter(|size| *size <= 200_001) {
            let (entry, _) = sealed(size, 7);
            for sector in 1..padding_at(size) / SECTOR_SIZE {
                let mut torn = entry.clone();
                torn[sector * SECTOR_SIZE..][..SECTOR_SIZE].fill(0);
                assert!(matches!(verify(&torn, size), EntryIntegrity::Torn(_)), "{size}: {sector}");
            }
        }
    }

    #[test]
    fn every_changed_sector_is_damage() {
        let mut rng = Rng::new(3);
        for size in SIZES.into_iter().filter(|size| *size <= 200_001) {
            let (entry, _) = sealed(size, 8);
            for sector in 1..entry.len() / SECTOR_SIZE {
                let mut changed = entry.clone();
                let at = sector * SECTOR_SIZE + rng.below(SECTOR_SIZE as u64) as usize;
                changed[at] ^= 1 << rng.below(8);
                assert!(
                    matches!(verify(&changed, size), EntryIntegrity::Damaged(_)),
                    "{size}: {sector}"
                );
                // Damage must still be reported when another sector is torn.
                let other = 1 + rng.below(entry.len() as u64 / SECTOR_SIZE as u64 - 1) as usize;
                if other != sector && table_sectors(size) == 0 {
                    changed[other * SECTOR_SIZE..][..SECTOR_SIZE].fill(0);
                    assert!(matches!(verify(&changed, size), EntryIntegrity::Damaged(_)), "{size}");
                }
            }
        }
    }

    #[test]
    fn largest_values_fill_their_entries() {
        for blocks in 1..=entry_size(VALUE_BYTES_MAX) / BLOCK_SIZE + 1 {
            let (bytes, largest) = (blocks * BLOCK_SIZE, value_bytes_max(blocks * BLOCK_SIZE));
            assert!(entry_size(largest) <= bytes, "{blocks}");
            let more = largest + SECTOR_SIZE;
            assert!(more > VALUE_BYTES_MAX || entry_size(more) > bytes, "{blocks}");
        }
        assert_eq!(value_bytes_max(0), 0);
    }

    #[test]
    fn zeros_are_found_at_any_length() {
        for length in 0..100 {
            let mut bytes = vec![0; length];
            assert!(is_zero(&bytes));
            for at in 0..length {
                bytes[at] = 1;
                assert!(!is_zero(&bytes));
                bytes[at] = 0;
            }
        }
    }

    #[test]
    fn each_level_of_a_huge_entry_tells_torn_from_damaged() {
        let two_levels = IN_HEADER_MAX * PER_SECTOR * SECTOR_SIZE;
        for size in [two_levels, two_levels + 1, HUGE_VALUE_BYTES_MAX] {
            let mut entry = vec![7; entry_size(size)];
            assert_eq!(seal(&mut entry, size), Checksum::of(&vec![7; size]));
            assert_eq!(verify(&entry, size), EntryIntegrity::Intact);
            for level in levels(size).iter().filter(|level| level.sectors > 0) {
                let (mut changed, last) =
                    (entry.clone(), level.at + (level.sectors - 1) * SECTOR_SIZE);
                changed[last] ^= 1;
                let found = verify(&changed, size);
                assert!(matches!(found, EntryIntegrity::Damaged(why) if why.contains(level.name)));
                changed[last..][..SECTOR_SIZE].fill(0);
                assert!(
                    matches!(verify(&changed, size), EntryIntegrity::Torn(_)),
                    "{}",
                    level.name
                );
            }
        }
    }
}
