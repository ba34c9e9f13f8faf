//! Frame encoding and the layout of the frame header. Every byte on a connection is part of a
//! frame.
//!
//! ```text
//! offset size
//!      0    3  magic "LGS"
//!      3    1  frame version (1)
//!      4    2  kind
//!      6    2  group
//!      8    4  sequence, per connection and direction, from 0, wrapping
//!     12    2  meta size
//!     14    2  0
//!     16    4  payload size
//!     20    4  payload checksum (of a sealed value: the batch's own)
//!     24    4  0
//!     28    4  checksum of bytes 0..28 and the meta
//!     32       meta: fixed little-endian fields by kind
//!              payload: opaque bytes
//! ```
//!
//! The payload has its own checksum, so a sealed batch can be sent to every peer, and forwarded,
//! without being checksummed again.

use crate::checksum::Checksum;
use crate::error::WireError;
use crate::ids::GroupId;
use crate::kind::{FRAME_VERSION, FrameKind};
use crate::limits::{HUGE_PAYLOAD_SIZE_MAX, META_SIZE_MAX};

/// The size in bytes of the header, which precedes the meta section and the payload.
pub const FRAME_HEADER_SIZE: usize = 32;

pub(crate) const MAGIC: [u8; 3] = *b"LGS";
const CHECKED_SIZE: usize = 28;

/// A parsed frame header. It must not be trusted until `verify` has succeeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) kind_number: u16,
    pub(crate) group: GroupId,
    pub(crate) sequence: u32,
    pub(crate) meta_size: usize,
    pub(crate) payload_size: usize,
    pub(crate) payload_checksum: Checksum,
}

#[inline]
fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes([bytes[offset], bytes[offset + 1]])
}

#[inline]
fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

/// The checksum of a header's checked bytes and its meta. Starting a CRC costs more than copying a
/// short meta, so the two are joined first.
#[inline]
fn head_checksum(checked: &[u8], meta: &[u8]) -> Checksum {
    let mut buffer = [0; 96];
    let Some(joined) = buffer.get_mut(..CHECKED_SIZE + meta.len()) else {
        return Checksum::of_parts(&[checked, meta]);
    };
    joined[..CHECKED_SIZE].copy_from_slice(checked);
    joined[CHECKED_SIZE..].copy_from_slice(meta);
    Checksum::of(joined)
}

/// Checks as much of the magic and version as has arrived, so that other protocols are rejected
/// early.
#[inline]
pub(crate) fn check_start(bytes: &[u8]) -> Result<(), WireError> {
    let length = bytes.len().min(MAGIC.len());
    if bytes[..length] != MAGIC[..length] {
        return Err(WireError::BadMagic);
    }
    match bytes.get(3) {
        Some(&found) if found != FRAME_VERSION => Err(WireError::BadVersion { found }),
        _ => Ok(()),
    }
}

impl Header {
    /// Parses the header to learn how many more bytes to wait for. The fields are untrusted until
    /// [`Header::verify`] succeeds, so the sizes are checked against their limits here.
    #[inline]
    pub(crate) fn parse(
        bytes: &[u8; FRAME_HEADER_SIZE],
        payload_max: usize,
    ) -> Result<Header, WireError> {
        check_start(bytes)?;
        let meta_size = u16_at(bytes, 12) as usize;
        let payload_size = u32_at(bytes, 16) as usize;
        let sizes = [("meta", meta_size, META_SIZE_MAX), ("payload", payload_size, payload_max)];
        for (what, size, limit) in sizes {
            if size > limit {
                let (size, limit) = (size as u32, limit as u32);
                return Err(WireError::TooLarge { what, size, limit });
            }
        }
        Ok(Header {
            kind_number: u16_at(bytes, 4),
            group: GroupId(u16_at(bytes, 6)),
            sequence: u32_at(bytes, 8),
            meta_size,
            payload_size,
            payload_checksum: Checksum(u32_at(bytes, 20)),
        })
    }

    /// Verifies the checksum of `head` (the header and meta section), the sequence number and the
    /// kind.
    #[inline]
    pub(crate) fn verify(&self, head: &[u8], expected: u32) -> Result<FrameKind, WireError> {
        let (checked, rest) = head.split_at(CHECKED_SIZE);
        let (stated, meta) = rest.split_at(4);
        if head_checksum(checked, meta) != Checksum(u32_at(stated, 0)) {
            return Err(WireError::HeaderChecksum);
        }
        if self.sequence != expected {
            return Err(WireError::OutOfSequence { expected, found: self.sequence });
        }
        FrameKind::from_number(self.kind_number).ok_or(WireError::UnknownKind(self.kind_number))
    }
}

/// Size and checksum of a payload, as its frame states them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PayloadStamp {
    /// The payload's size in bytes.
    pub size: usize,
    /// The checksum of these bytes.
    pub checksum: Checksum,
}

impl PayloadStamp {
    /// The stamp of a frame with no payload.
    pub const NONE: PayloadStamp = PayloadStamp { size: 0, checksum: Checksum(0) };

    /// Computes the size and checksum of `payload`.
    #[inline]
    pub fn of(payload: &[u8]) -> PayloadStamp {
        PayloadStamp { size: payload.len(), checksum: Checksum::of(payload) }
    }
}

/// Encodes the frames of one connection in one direction, and numbers them.
#[derive(Debug, Default)]
pub struct FrameEncoder {
    next_sequence: u32,
}

impl FrameEncoder {
    /// Creates an encoder for a new connection.
    pub fn new() -> FrameEncoder {
        FrameEncoder::default()
    }

    /// Frames encoded so far, wrapping.
    pub fn next_sequence(&self) -> u32 {
        self.next_sequence
    }

    /// Adds a whole frame to the end of `out`.
    ///
    /// # Panics
    /// If `meta` or `payload` exceeds its limit. Callers must stay within the limits.
    pub fn encode(
        &mut self,
        kind: FrameKind,
        group: GroupId,
        meta: &[u8],
        payload: &[u8],
        out: &mut Vec<u8>,
    ) {
        self.encode_head(kind, group, meta, PayloadStamp::of(payload), out);
        out.extend_from_slice(payload);
    }

    /// Appends the header and meta section to `out`. The caller must send the payload directly
    /// after them.
    ///
    /// # Panics
    /// See [`FrameEncoder::encode`].
    pub fn encode_head(
        &mut self,
        kind: FrameKind,
        group: GroupId,
        meta: &[u8],
        payload: PayloadStamp,
        out: &mut Vec<u8>,
    ) {
        let start = FrameEncoder::begin(out);
        out.extend_from_slice(meta);
        let meta_end = out.len();
        self.finish(kind, group, start..meta_end, payload, out);
    }

    /// Reserves space for a header and returns its offset. Write the meta section after it, then
    /// call [`FrameEncoder::finish`] to fill in the header.
    #[inline]
    pub fn begin(out: &mut Vec<u8>) -> usize {
        let start = out.len();
        out.extend_from_slice(&[0; FRAME_HEADER_SIZE]);
        start
    }

    /// Fills in the header of the frame whose header and meta section are at `head` in `out`.
    ///
    /// # Panics
    /// See [`FrameEncoder::encode`].
    pub fn finish(
        &mut self,
        kind: FrameKind,
        group: GroupId,
        head: std::ops::Range<usize>,
        payload: PayloadStamp,
        out: &mut [u8],
    ) {
        let (header, meta) = out[head].split_at_mut(FRAME_HEADER_SIZE);
        assert!(meta.len() <= META_SIZE_MAX, "a meta of {} bytes", meta.len());
        assert!(payload.size <= HUGE_PAYLOAD_SIZE_MAX, "a payload of {} bytes", payload.size);
        header[..3].copy_from_slice(&MAGIC);
        header[3] = FRAME_VERSION;
        header[4..6].copy_from_slice(&(kind as u16).to_le_bytes());
        header[6..8].copy_from_slice(&group.0.to_le_bytes());
        header[8..12].copy_from_slice(&self.next_sequence.to_le_bytes());
        header[12..14].copy_from_slice(&(meta.len() as u16).to_le_bytes());
        header[14..16].fill(0);
        header[16..20].copy_from_slice(&(payload.size as u32).to_le_bytes());
        header[20..24].copy_from_slice(&payload.checksum.0.to_le_bytes());
        header[24..28].fill(0);
        let checksum = head_checksum(&header[..CHECKED_SIZE], meta);
        header[CHECKED_SIZE..].copy_from_slice(&checksum.0.to_le_bytes());
        self.next_sequence = self.next_sequence.wrapping_add(1);
    }
}
