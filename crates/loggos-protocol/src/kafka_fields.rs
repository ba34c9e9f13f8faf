//! The layout of a batch's header, and the variable-length fields of its records.

#![allow(missing_docs, reason = "these items are public only for the other crates of Loggos")]

/// The most bytes that the records of one batch may take once they are decompressed.
pub const INFLATED_BYTES_MAX: usize = 64 << 20;

/// The offsets of the header's fields. The length counts the bytes from `LEADER_EPOCH` on, and the
/// checksum covers those from `ATTRIBUTES` on.
pub mod at {
    pub const BASE_OFFSET: usize = 0;
    pub const LENGTH: usize = 8;
    pub const LEADER_EPOCH: usize = 12;
    pub const MAGIC: usize = 16;
    pub const CHECKSUM: usize = 17;
    pub const ATTRIBUTES: usize = 21;
    pub const LAST_OFFSET_DELTA: usize = 23;
    pub const BASE_TIMESTAMP: usize = 27;
    pub const MAX_TIMESTAMP: usize = 35;
    pub const PRODUCER_ID: usize = 43;
    pub const PRODUCER_EPOCH: usize = 51;
    pub const BASE_SEQUENCE: usize = 53;
    pub const COUNT: usize = 57;
    pub const RECORDS: usize = 61;
}

pub const MAGIC: u8 = 2;
pub const CODEC_MASK: u16 = 0x07;
pub const APPEND_TIME_FLAG: u16 = 0x08;
pub const TRANSACTION_FLAGS: u16 = 0x30;

/// How the records of a batch are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Codec {
    /// Indexed by their numbers in a batch's attributes.
    pub const ALL: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
}

/// The header of a batch. Nothing in it has been checked.
#[derive(Clone, Copy, Debug)]
pub struct Header(pub [u8; at::RECORDS]);

impl Header {
    /// Returns the header and the encoded records.
    #[inline]
    pub fn split(batch: &[u8]) -> Option<(Header, &[u8])> {
        batch.split_first_chunk().map(|(header, records)| (Header(*header), records))
    }

    #[inline]
    pub fn field<const SIZE: usize>(&self, at: usize) -> [u8; SIZE] {
        *self.0[at..].first_chunk().expect("the field is within the header")
    }

    pub fn set(&mut self, at: usize, field: &[u8]) {
        self.0[at..][..field.len()].copy_from_slice(field);
    }

    /// The size of the whole batch.
    pub fn batch_bytes(&self) -> usize {
        (u32::from_be_bytes(self.field(at::LENGTH)) as usize).saturating_add(at::LEADER_EPOCH)
    }

    pub fn attributes(&self) -> u16 {
        u16::from_be_bytes(self.field(at::ATTRIBUTES))
    }

    pub fn codec(&self) -> Option<Codec> {
        Codec::ALL.get(usize::from(self.attributes() & CODEC_MASK)).copied()
    }

    pub fn count(&self) -> u32 {
        u32::from_be_bytes(self.field(at::COUNT))
    }

    /// Whether the batch spans exactly one offset per record, and has no attributes other than its
    /// codec and the append-time flag.
    pub fn is_regular(&self) -> bool {
        self.count().checked_sub(1) == Some(u32::from_be_bytes(self.field(at::LAST_OFFSET_DELTA)))
            && self.attributes() & !(CODEC_MASK | APPEND_TIME_FLAG) == 0
    }

    pub fn base_ms(&self) -> i64 {
        i64::from_be_bytes(self.field(at::BASE_TIMESTAMP))
    }

    pub fn highest_ms(&self) -> i64 {
        i64::from_be_bytes(self.field(at::MAX_TIMESTAMP))
    }

    /// The timestamp that replaces those of all records, if the broker has assigned one.
    pub fn append_time_ms(&self) -> Option<i64> {
        (self.attributes() & APPEND_TIME_FLAG != 0).then(|| self.highest_ms())
    }
}

/// Reads a zigzag varint of at most 32 bits. Larger values are rejected, because the Java client
/// cannot read them.
#[inline(always)]
pub fn take_varint(rest: &mut &[u8]) -> Option<i64> {
    take_zigzag(rest, u32::BITS)
}

#[inline(always)]
pub fn take_varlong(rest: &mut &[u8]) -> Option<i64> {
    take_zigzag(rest, u64::BITS)
}

/// Reads a zigzag varint, with fast paths for the common lengths of one and two bytes.
#[inline(always)]
fn take_zigzag(rest: &mut &[u8], bits: u32) -> Option<i64> {
    let zigzag;
    (zigzag, *rest) = match **rest {
        [low @ ..0x80, ref rest @ ..] => (low.into(), rest),
        [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
        _ => split_long_varint(rest, bits)?,
    };
    Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

fn split_long_varint(mut rest: &[u8], bits: u32) -> Option<(u64, &[u8])> {
    let (mut zigzag, mut shift) = (0, 0);
    while shift < bits {
        let byte = *rest.split_off_first()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (zigzag >> (bits - 1) <= 1).then_some((zigzag, rest));
        }
        shift += 7;
    }
    None
}

/// Reads a nullable byte string. Returns `None` if it is malformed, and `Some(None)` if it is null.
#[inline(always)]
pub fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match take_varint(rest)? {
        -1 => Some(None),
        size => rest.split_off(..usize::try_from(size).ok()?).map(Some),
    }
}

#[inline]
fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

#[inline]
pub fn varint_size(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

#[inline]
pub fn bytes_size(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_size(bytes.len() as i64) + bytes.len())
}

#[inline(always)]
pub fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else { return put_varint(out, -1) };
    put_varint(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}
