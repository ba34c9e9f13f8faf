//! Bytes on disk: the headers of entries and segments, and the names of segment files. Pure; used
//! by every part that writes or reads segments. All numbers are little-endian.
//!
//! A header binds what follows it to its location: incarnation, group, segment, generation, file
//! offset, sequence in the log, and the checksum of the header before. So a block that is valid in
//! itself but in the wrong place (a misdirected or lost write, a file of another node, remains of
//! an older generation) is recognised.

use loggos_base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE, HUGE_VALUE_BYTES_MAX, SECTOR_SIZE};
pub(crate) use loggos_base::sectors::is_zero;
use loggos_base::sectors::{self, CHECKSUMS_AT, CHECKSUMS_END, EntryIntegrity, entry_size};
use loggos_base::{Ballot, Checksum, GroupId, IncarnationTag, NodeId, Slot};

pub(crate) use super::fields::{get_slot, get_u16, get_u32, get_u64, put_u16, put_u32, put_u64};
use super::slot_layouts::LAYOUT_BYTES_MAX;
use crate::error::Damage;

/// The version of every structure in the log's files.
pub(crate) const FORMAT_VERSION: u16 = 4;

/// The generation given to every new segment, including one whose file is recycled.
pub(crate) const GENERATION_FIRST: u32 = 1;

pub(crate) const ENTRY_MAGIC: u32 = u32::from_le_bytes(*b"LgE1");
pub(crate) const SEGMENT_MAGIC: u32 = u32::from_le_bytes(*b"LgS1");

const KIND_VALUE: u16 = 1;
pub(crate) const KIND_SYNC: u16 = 2;

/// The segment that a block belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockLocation {
    pub incarnation: IncarnationTag,
    pub group: GroupId,
    pub segment: u64,
    pub generation: u32,
}

/// Whether an entry holds a value or only attests durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryKind {
    /// The value of a slot.
    Value,
    /// No value: it attests that everything up to its `durable_sequence` is durable.
    Sync,
}

/// The header before each value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryHeader {
    pub location: BlockLocation,
    pub kind: EntryKind,
    /// The offset of the header itself, in its file.
    pub offset: u64,
    /// The entry's number in the log, from 1, without gaps.
    pub sequence: u64,
    /// Every entry up to this sequence was acknowledged as durable when the write of this one
    /// started. This distinguishes damage from a torn tail: an entry at or below it must not be
    /// missing.
    pub durable_sequence: u64,
    pub slot: Slot,
    pub ballot: Ballot,
    pub chosen: Slot,
    pub value_size: u32,
    pub value_checksum: Checksum,
    /// See [`value_digest`]; 0 while the log has recycled nothing.
    pub value_digest: u64,
    /// The most bytes that the slot's layout will take in the segment's footer.
    pub layout_bytes_max: u32,
    /// The checksum of the previous entry's header; the log's first entry has 0.
    pub previous: Checksum,
}

/// The first block of a segment that has been begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub location: BlockLocation,
    pub segment_bytes: u64,
    pub first_sequence: u64,
    /// The durable watermark, as in [`EntryHeader`].
    pub durable_sequence: u64,
    /// The checksum of the last header of the segment before.
    pub previous: Checksum,
}

/// The offset of the checksum in an entry's header and in a segment's.
const HEADER_CHECKSUM_AT: usize = SECTOR_SIZE - 4;

const _: () = {
    assert!(HEADER_CHECKSUM_AT == CHECKSUMS_END);
    assert!(ENTRY_HEADER_SIZE == SECTOR_SIZE);
};

/// Both headers start with magic, version, kind, incarnation, group, zeros, generation and segment.
fn put_location(out: &mut [u8], magic: u32, kind: u16, location: &BlockLocation) {
    put_u32(out, 0, magic);
    put_u16(out, 4, FORMAT_VERSION);
    put_u16(out, 6, kind);
    put_u64(out, 8, location.incarnation.0);
    put_u16(out, 16, location.group.0);
    put_u32(out, 20, location.generation);
    put_u64(out, 24, location.segment);
}

fn get_location(bytes: &[u8]) -> BlockLocation {
    BlockLocation {
        incarnation: IncarnationTag(get_u64(bytes, 8)),
        group: GroupId(get_u16(bytes, 16)),
        generation: get_u32(bytes, 20),
        segment: get_u64(bytes, 24),
    }
}

impl EntryHeader {
    /// Fills in the fields in front of the checksums of the entry's sectors. Returns the header's
    /// own checksum, which the next header contains.
    pub(crate) fn encode(&self, out: &mut [u8; ENTRY_HEADER_SIZE]) -> Checksum {
        out[..CHECKSUMS_AT].fill(0);
        let kind = match self.kind {
            EntryKind::Value => KIND_VALUE,
            EntryKind::Sync => KIND_SYNC,
        };
        put_location(out, ENTRY_MAGIC, kind, &self.location);
        put_u16(out, 18, self.ballot.node.0);
        put_u64(out, 32, self.offset);
        put_u64(out, 40, self.sequence);
        put_u64(out, 48, self.durable_sequence);
        put_u64(out, 56, self.slot.0);
        put_u64(out, 64, self.ballot.round);
        put_u64(out, 72, self.chosen.0);
        put_u32(out, 80, self.value_size);
        put_u32(out, 84, self.value_checksum.0);
        put_u32(out, 88, self.previous.0);
        put_u32(out, 92, self.layout_bytes_max);
        put_u64(out, 96, self.value_digest);
        let checksum = Checksum::of(&out[..HEADER_CHECKSUM_AT]);
        put_u32(out, HEADER_CHECKSUM_AT, checksum.0);
        checksum
    }

    /// Decodes a header. Does not check its location: see [`EntryHeader::check_at`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<(EntryHeader, Checksum), String> {
        let bytes = bytes.get(..ENTRY_HEADER_SIZE).ok_or("the header is cut off")?;
        if get_u32(bytes, 0) != ENTRY_MAGIC {
            return Err("there is no entry header here (wrong magic)".into());
        }
        let checksum = Checksum::of(&bytes[..HEADER_CHECKSUM_AT]);
        if checksum.0 != get_u32(bytes, HEADER_CHECKSUM_AT) {
            return Err("the entry header's checksum does not match".into());
        }
        check_version(bytes)?;
        let kind = match get_u16(bytes, 6) {
            KIND_VALUE => EntryKind::Value,
            KIND_SYNC => EntryKind::Sync,
            other => return Err(format!("unknown kind of entry {other}")),
        };
        let header = EntryHeader {
            location: get_location(bytes),
            kind,
            offset: get_u64(bytes, 32),
            sequence: get_u64(bytes, 40),
            durable_sequence: get_u64(bytes, 48),
            slot: get_slot(bytes, 56)?,
            ballot: Ballot { round: get_u64(bytes, 64), node: NodeId(get_u16(bytes, 18)) },
            chosen: get_slot(bytes, 72)?,
            value_size: get_u32(bytes, 80),
            value_checksum: Checksum(get_u32(bytes, 84)),
            previous: Checksum(get_u32(bytes, 88)),
            layout_bytes_max: get_u32(bytes, 92),
            value_digest: get_u64(bytes, 96),
        };
        if header.value_size as usize > HUGE_VALUE_BYTES_MAX {
            return Err(format!("a value of {} bytes is over the limit", header.value_size));
        }
        if header.layout_bytes_max > LAYOUT_BYTES_MAX {
            let bytes = header.layout_bytes_max;
            return Err(format!("a slot layout of {bytes} bytes is over the limit"));
        }
        Ok((header, checksum))
    }

    /// Decodes a header by correcting a single flipped bit. Valid headers differ in at least four
    /// bits, so the correction is unique. Worse damage is mistaken for a single flip about once in
    /// a million times.
    pub(crate) fn decode_flipped(bytes: &[u8]) -> Option<(EntryHeader, Checksum)> {
        let found = *bytes.first_chunk::<ENTRY_HEADER_SIZE>()?;
        (0..ENTRY_HEADER_SIZE * 8).find_map(|bit| {
            let mut bytes = found;
            bytes[bit / 8] ^= 1 << (bit % 8);
            EntryHeader::decode(&bytes).ok()
        })
    }

    /// Checks that the header belongs at this offset of this segment.
    pub(crate) fn check_at(&self, location: &BlockLocation, offset: u64) -> Result<(), String> {
        check_location(&self.location, location)?;
        if self.offset != offset {
            return Err(format!("the entry belongs at offset {}, not here", self.offset));
        }
        Ok(())
    }

    /// Whether the header is from an earlier generation of this location.
    pub(crate) fn is_older_generation_of(&self, location: &BlockLocation) -> bool {
        let generation = location.generation;
        self.location.generation < generation
            && BlockLocation { generation, ..self.location } == *location
    }

    /// The size of the entry on disk.
    pub(crate) fn entry_size(&self) -> usize {
        entry_size(self.value_size as usize)
    }

    /// Verifies everything after the header in the entry's `bytes`, and distinguishes a tear from
    /// damage. The entry is intact if its value is: if only the table or the zeros around it have
    /// changed nothing is lost, and the value's own checksum proves that.
    pub(crate) fn verify_value(&self, bytes: &[u8], is_old: sectors::IsOld<'_>) -> EntryIntegrity {
        match sectors::verify_over(bytes, self.value_size as usize, is_old) {
            EntryIntegrity::Damaged(_) if self.has_value(bytes) => EntryIntegrity::Intact,
            integrity => integrity,
        }
    }

    pub(crate) fn has_value(&self, bytes: &[u8]) -> bool {
        let value = bytes
            .get(..self.entry_size())
            .map(|entry| &entry[ENTRY_HEADER_SIZE..][..self.value_size as usize]);
        value.is_some_and(|value| Checksum::of(value) == self.value_checksum)
    }

    /// Verifies the value in the entry's `bytes`.
    pub(crate) fn check_value(&self, bytes: &[u8]) -> Result<(), String> {
        match self.verify_value(bytes, &|_, _| false) {
            EntryIntegrity::Intact => Ok(()),
            EntryIntegrity::Torn(why) | EntryIntegrity::Damaged(why) => Err(why),
        }
    }

    /// Whether everything after the header in the entry's `bytes` is as it was written, the table
    /// and the zeros included.
    pub(crate) fn is_as_written(&self, bytes: &[u8]) -> bool {
        sectors::verify(bytes, self.value_size as usize) == EntryIntegrity::Intact
    }
}

/// A second, non-CRC hash of a value, for entries that overwrite old data in a recycled segment.
///
/// Crash example: records of one size end in their own CRC-32, so that all their sectors have the
/// same checksum. A torn write leaves a sector of old records among new ones, and every CRC still
/// matches.
pub(crate) fn value_digest(value: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot(value)
}

pub(crate) fn check_version(bytes: &[u8]) -> Result<(), String> {
    match get_u16(bytes, 4) {
        FORMAT_VERSION => Ok(()),
        other => {
            Err(format!("the format version is {other}, but this version reads {FORMAT_VERSION}"))
        }
    }
}

/// Checks that the location `found` in a header or footer is the `wanted` one.
pub(crate) fn check_location(found: &BlockLocation, wanted: &BlockLocation) -> Result<(), String> {
    if found.incarnation != wanted.incarnation {
        let (found, wanted) = (found.incarnation, wanted.incarnation);
        return Err(format!("it belongs to the directory of incarnation {found}, not {wanted}"));
    }
    if found.group != wanted.group {
        return Err(format!("it belongs to group {}, not {}", found.group, wanted.group));
    }
    if found.segment != wanted.segment {
        let (found, wanted) = (found.segment, wanted.segment);
        return Err(format!("it belongs to segment {found:x}, not {wanted:x}"));
    }
    if found.generation != wanted.generation {
        let (found, wanted) = (found.generation, wanted.generation);
        return Err(format!("it has generation {found} instead of {wanted}"));
    }
    Ok(())
}

impl SegmentHeader {
    /// Fills the first block of `block`: one sector, which is written whole or not at all, and
    /// zeros.
    pub(crate) fn encode(&self, block: &mut [u8]) {
        let out = &mut block[..BLOCK_SIZE];
        out.fill(0);
        put_location(out, SEGMENT_MAGIC, 0, &self.location);
        put_u64(out, 32, self.segment_bytes);
        put_u64(out, 40, self.first_sequence);
        put_u64(out, 48, self.durable_sequence);
        put_u32(out, 56, self.previous.0);
        let checksum = Checksum::of(&out[..HEADER_CHECKSUM_AT]);
        put_u32(out, HEADER_CHECKSUM_AT, checksum.0);
    }

    /// Decodes the first block of a segment. Does not check its location.
    pub(crate) fn decode(block: &[u8]) -> Result<SegmentHeader, String> {
        let bytes = block.get(..BLOCK_SIZE).ok_or("the segment header is cut off")?;
        if get_u32(bytes, 0) != SEGMENT_MAGIC {
            return Err("there is no segment header here (wrong magic)".into());
        }
        let (header, rest) = bytes.split_at(SECTOR_SIZE);
        if Checksum::of(&header[..HEADER_CHECKSUM_AT]).0 != get_u32(bytes, HEADER_CHECKSUM_AT) {
            return Err("the segment header's checksum does not match".into());
        }
        check_version(bytes)?;
        if !is_zero(rest) {
            return Err("the block after the segment header is not zero".into());
        }
        Ok(SegmentHeader {
            location: get_location(bytes),
            segment_bytes: get_u64(bytes, 32),
            first_sequence: get_u64(bytes, 40),
            durable_sequence: get_u64(bytes, 48),
            previous: Checksum(get_u32(bytes, 56)),
        })
    }
}

pub(crate) fn segment_name(number: u64) -> String {
    format!("segment-{number:016x}.log")
}

/// The name of a segment's file while it is being preallocated.
pub(crate) fn segment_temporary(number: u64) -> String {
    format!("segment-{number:016x}.tmp")
}

/// The number in a segment's file name; `None` for other files.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("segment-")?.strip_suffix(".log")?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (segment_name(number) == name).then_some(number)
}

/// Whether the name belongs to a segment whose preallocation was interrupted.
pub(crate) fn is_segment_temporary(name: &str) -> bool {
    name.strip_prefix("segment-").and_then(|rest| rest.strip_suffix(".tmp")).is_some()
}

/// The path of a file in a folder of the data directory.
pub(crate) fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") }
}

/// The segment numbers in these file names, sorted.
pub(crate) fn segment_numbers(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    numbers
}

/// Checks that the `numbers` of a log that begins in segment `first` have no gap.
pub(crate) fn check_numbers(folder: &str, first: u64, numbers: &[u64]) -> Result<(), Damage> {
    for (number, expected) in numbers.iter().zip(first..) {
        if *number != expected {
            let name = join(folder, &segment_name(expected));
            let why = format!("the segment is missing, but segment {number:x} exists");
            return Err(Damage::new(&name, 0, None, why));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> EntryHeader {
        EntryHeader {
            location: BlockLocation {
                incarnation: IncarnationTag(0x0123_4567_89ab_cdef),
                group: GroupId(3),
                segment: 77,
                generation: 2,
            },
            kind: EntryKind::Value,
            offset: 8192,
            sequence: 5,
            durable_sequence: 3,
            slot: Slot(9),
            ballot: Ballot { round: 4, node: NodeId(2) },
            chosen: Slot(7),
            value_size: 5000,
            value_checksum: Checksum(0xdead_beef),
            value_digest: 0,
            layout_bytes_max: 77,
            previous: Checksum(0x1234_5678),
        }
    }

    #[test]
    fn entry_header_round_trip() {
        let mut bytes = [0xee; ENTRY_HEADER_SIZE];
        let checksum = header().encode(&mut bytes);
        assert_eq!(EntryHeader::decode(&bytes), Ok((header(), checksum)));
        assert_eq!(checksum, Checksum(0x7b76_f9a9), "existing logs must stay readable");
        assert_eq!(value_digest(b""), 0x2d06_8005_38d3_94c2, "that too");
        for bit in 0..ENTRY_HEADER_SIZE * 8 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(EntryHeader::decode(&damaged).is_err(), "bit {bit}");
        }
        assert!(EntryHeader::decode(&bytes[..100]).is_err());
    }

    #[test]
    fn rejects_headers_of_other_locations() {
        let header = header();
        assert_eq!(header.check_at(&header.location, 8192), Ok(()));
        assert!(header.check_at(&header.location, 4096).is_err());
        for location in [
            BlockLocation { incarnation: IncarnationTag(1), ..header.location },
            BlockLocation { group: GroupId(1), ..header.location },
            BlockLocation { segment: 1, ..header.location },
            BlockLocation { generation: 1, ..header.location },
        ] {
            assert!(header.check_at(&location, 8192).is_err(), "{location:?}");
        }
    }

    #[test]
    fn segment_header_round_trip() {
        let header = SegmentHeader {
            location: header().location,
            segment_bytes: 1 << 26,
            first_sequence: 10,
            durable_sequence: 8,
            previous: Checksum(5),
        };
        let mut block = vec![0xff; BLOCK_SIZE];
        header.encode(&mut block);
        assert_eq!(SegmentHeader::decode(&block), Ok(header));
        let checksum = get_u32(&block, HEADER_CHECKSUM_AT);
        assert_eq!(checksum, 0xe193_7cd7, "existing logs must stay readable");
        for byte in 0..BLOCK_SIZE {
            block[byte] ^= 0x10;
            assert!(SegmentHeader::decode(&block).is_err(), "byte {byte}");
            block[byte] ^= 0x10;
        }
    }

    #[test]
    fn segment_names() {
        assert_eq!(segment_name(0x2a), "segment-000000000000002a.log");
        assert_eq!(segment_number("segment-000000000000002a.log"), Some(0x2a));
        assert_eq!(segment_number("segment-2a.log"), None);
        assert_eq!(segment_number("segment-000000000000002a.tmp"), None);
        assert!(is_segment_temporary(&segment_temporary(3)));
        assert!(!is_segment_temporary("segment-000000000000002a.log"));
    }
}
