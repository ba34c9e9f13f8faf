//! The optional envelope before a record's body, which holds its headers and client timestamp.
//!
//! Most records have neither, so they have no envelope and no overhead. A bit in the record's
//! length marks an envelope (`records.rs`). Each record has exactly one encoding, so reading a
//! record and appending it again produces the same bytes.
//!
//! ```text
//! offset size
//!      0    4  size of the envelope, this field included
//!      4    1  version (1)
//!      5    1  flags (1: it has a timestamp)
//!      6    8  timestamp in milliseconds since 1970, if its flag is set
//!              headers, to the end: size of the name u32, name in UTF-8, size of the value u32,
//!              value
//! ```

use crate::limits::{OVERSIZE_RECORD_BYTES_MAX, RECORD_BYTES_MAX};

/// The name of the header that holds a record's key. Every protocol that has keys uses this one.
pub const KEY_HEADER: &str = "key";
/// The name of the header that marks a record without a body as a *tombstone*, which deletes its
/// key from a compacted log. Kafka's clients see a null value.
pub const TOMBSTONE_HEADER: &str = "loggos-null";

/// The name of the header that marks an abandoned record: every copy of it was damaged, and an
/// operator has given it up. Such a record keeps its position, and has no body.
pub const LOST_HEADER: &str = "loggos-lost";
/// As a record's first header, this name raises the size limit to [`OVERSIZE_RECORD_BYTES_MAX`],
/// unless the log has a lower limit of its own. It is meant for gateways: other protocols also
/// permit records of 1 MiB, but do not count the envelope.
pub const OVERSIZE_HEADER: &str = "loggos-oversize";

const VERSION: u8 = 1;
const FLAG_TIMESTAMP: u8 = 1;
/// The combined length of the size, version and flags fields.
const FIXED_SIZE: usize = 6;
const TIMESTAMP_SIZE: usize = 8;

/// Why a record's envelope is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the envelope of a record is malformed: {0}")]
pub struct EnvelopeError(&'static str);

/// The headers of a record, in their order. Several may have the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeaderList<'a> {
    bytes: &'a [u8],
}

impl<'a> HeaderList<'a> {
    /// Wraps bytes written by [`push_header`]. The list ends at the first invalid header.
    pub fn new(bytes: &'a [u8]) -> HeaderList<'a> {
        HeaderList { bytes }
    }

    /// The headers as encoded in an envelope.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The name and the value of each header.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Header<'a>> + use<'a> {
        let mut rest = self.bytes;
        std::iter::from_fn(move || {
            let (header, behind) = split_header(rest)?;
            rest = behind;
            Some(header)
        })
    }
}

/// Adds a header to the end of `headers`.
#[inline]
pub fn push_header(headers: &mut Vec<u8>, name: &str, value: &[u8]) {
    for field in [name.as_bytes(), value] {
        // A field whose length overflows `u32` also exceeds the record limit, so it is never sent.
        headers.extend_from_slice(&(field.len() as u32).to_le_bytes());
        headers.extend_from_slice(field);
    }
}

/// A name and its value.
type Header<'a> = (&'a str, &'a [u8]);

#[inline]
fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (size, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*size) as usize)
}

#[inline]
fn split_header(bytes: &[u8]) -> Option<(Header<'_>, &[u8])> {
    let (name, rest) = split_field(bytes)?;
    let (value, rest) = split_field(rest)?;
    // Fast path for the most common name: a comparison is far cheaper than UTF-8 validation.
    let name =
        if name == KEY_HEADER.as_bytes() { KEY_HEADER } else { str::from_utf8(name).ok()? };
    Some(((name, value), rest))
}

/// A record's headers, client timestamp and body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordParts<'a> {
    /// Its headers; one of them may be the record's key ([`KEY_HEADER`]).
    pub headers: HeaderList<'a>,
    /// The timestamp supplied by the writer, in milliseconds since 1970.
    pub client_timestamp_ms: Option<u64>,
    /// The record's body, without headers or timestamp.
    pub body: &'a [u8],
}

impl<'a> RecordParts<'a> {
    /// Creates a record with no headers or timestamp.
    #[inline]
    pub fn plain(body: &'a [u8]) -> RecordParts<'a> {
        RecordParts { body, ..RecordParts::default() }
    }

    /// The value of the first [`KEY_HEADER`].
    #[inline]
    pub fn key(&self) -> Option<&'a [u8]> {
        self.headers.iter().find_map(|(name, value)| (name == KEY_HEADER).then_some(value))
    }

    /// Whether this is the placeholder of a lost record: it has no body, and the [`LOST_HEADER`].
    #[inline]
    pub fn is_lost(&self) -> bool {
        self.body.is_empty() && self.headers.iter().any(|(name, _)| name == LOST_HEADER)
    }

    /// Whether the record has no body, and the [`TOMBSTONE_HEADER`].
    pub fn is_tombstone(&self) -> bool {
        self.body.is_empty() && self.headers.iter().any(|(name, _)| name == TOMBSTONE_HEADER)
    }

    /// Whether there is anything besides the body.
    #[inline]
    pub(crate) fn has_envelope(&self) -> bool {
        self.client_timestamp_ms.is_some() || !self.headers.bytes.is_empty()
    }

    /// The size that counts towards record limits: the body plus the envelope, in bytes.
    #[inline]
    pub fn size(&self) -> usize {
        self.envelope_size() + self.body.len()
    }

    /// Whether the record is within [`RECORD_BYTES_MAX`], or within the higher limit that
    /// [`OVERSIZE_HEADER`] grants.
    #[inline]
    pub fn has_valid_size(&self) -> bool {
        let is_marked = || matches!(self.headers.iter().next(), Some((OVERSIZE_HEADER, _)));
        self.size() <= RECORD_BYTES_MAX || (self.size() <= OVERSIZE_RECORD_BYTES_MAX && is_marked())
    }

    #[inline]
    fn envelope_size(&self) -> usize {
        let timestamp_size = self.client_timestamp_ms.map_or(0, |_| TIMESTAMP_SIZE);
        if self.has_envelope() { FIXED_SIZE + timestamp_size + self.headers.bytes.len() } else { 0 }
    }

    /// Adds the envelope to the end of `out`, if there is one.
    #[inline]
    pub(crate) fn put_envelope(&self, out: &mut Vec<u8>) {
        if !self.has_envelope() {
            return;
        }
        let flags = if self.client_timestamp_ms.is_some() { FLAG_TIMESTAMP } else { 0 };
        let mut fixed = [0, 0, 0, 0, VERSION, flags];
        fixed[..4].copy_from_slice(&(self.envelope_size() as u32).to_le_bytes());
        out.extend_from_slice(&fixed);
        if let Some(timestamp_ms) = self.client_timestamp_ms {
            out.extend_from_slice(&timestamp_ms.to_le_bytes());
        }
        if !self.headers.bytes.is_empty() {
            out.extend_from_slice(self.headers.bytes);
        }
    }

    /// Reads an envelope and the body behind it. Not inlined, so that loops over plain records stay
    /// small.
    pub(crate) fn read(bytes: &'a [u8]) -> Result<RecordParts<'a>, EnvelopeError> {
        let parts = RecordParts::split(bytes)?;
        check_headers(parts.headers.bytes)?;
        // Reject an empty envelope, which would be a second encoding of a plain record.
        if parts.has_envelope() { Ok(parts) } else { Err(EnvelopeError("it is empty")) }
    }

    /// As [`RecordParts::read`], without checking the headers.
    #[inline(always)]
    pub(crate) fn split(bytes: &'a [u8]) -> Result<RecordParts<'a>, EnvelopeError> {
        let (size, _) = bytes.split_first_chunk().ok_or(EnvelopeError("it has no size"))?;
        let (envelope, body) = bytes
            .split_at_checked(u32::from_le_bytes(*size) as usize)
            .ok_or(EnvelopeError("it is longer than the record"))?;
        let [_, _, _, _, version, flags, rest @ ..] = envelope else {
            return Err(EnvelopeError("it is too short"));
        };
        if *version != VERSION {
            return Err(EnvelopeError("its version is unknown"));
        }
        let (client_timestamp_ms, headers) = match *flags {
            0 => (None, rest),
            FLAG_TIMESTAMP => {
                let split =
                    rest.split_first_chunk().ok_or(EnvelopeError("its timestamp is truncated"))?;
                (Some(u64::from_le_bytes(*split.0)), split.1)
            }
            _ => return Err(EnvelopeError("its flags are unknown")),
        };
        Ok(RecordParts { headers: HeaderList { bytes: headers }, client_timestamp_ms, body })
    }
}

fn check_headers(mut headers: &[u8]) -> Result<(), EnvelopeError> {
    while !headers.is_empty() {
        let split = split_header(headers);
        (_, headers) =
            split.ok_or(EnvelopeError("a header is truncated, or its name is not UTF-8"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&str, &[u8])]) -> Vec<u8> {
        let mut bytes = Vec::new();
        list.iter().for_each(|(name, value)| push_header(&mut bytes, name, value));
        bytes
    }

    fn encode(parts: &RecordParts<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        parts.put_envelope(&mut bytes);
        bytes.extend_from_slice(parts.body);
        bytes
    }

    #[test]
    fn envelopes_round_trip() {
        let list: [(&str, &[u8]); 4] =
            [("key", b"\xff\x00"), ("", b""), ("trace", b"ab"), ("key", b"two")];
        let list_bytes = headers(&list);
        let all = &list_bytes[..];
        for (headers, client_timestamp_ms) in
            [(all, None), (all, Some(u64::MAX)), (&all[..0], Some(0))]
        {
            let headers = HeaderList::new(headers);
            let parts = RecordParts { headers, client_timestamp_ms, body: b"the body" };
            let bytes = encode(&parts);
            assert_eq!(bytes.len(), parts.size());
            assert_eq!(RecordParts::read(&bytes), Ok(parts));
        }
        assert!(HeaderList::new(&list_bytes).iter().eq(list));
    }

    #[test]
    fn plain_record_costs_nothing() {
        let plain = RecordParts::plain(b"body");
        assert_eq!((plain.size(), encode(&plain)), (4, b"body".to_vec()));
        let keyed = headers(&[(KEY_HEADER, b"7")]);
        let keyed = RecordParts { headers: HeaderList::new(&keyed), ..plain };
        assert_eq!(keyed.size(), 4 + 6 + 12, "what docs/formats.md says");
    }

    #[test]
    fn forged_envelopes_are_refused() {
        let headers = headers(&[("name", b"value")]);
        let headers = HeaderList::new(&headers);
        let parts = RecordParts { headers, client_timestamp_ms: Some(5), body: b"" };
        let bytes = encode(&parts);
        for end in 0..bytes.len() {
            assert!(RecordParts::read(&bytes[..end]).is_err(), "cut at {end}");
        }
        let read = |bytes: &[u8]| RecordParts::read(bytes).map(drop);
        let with = |at: usize, byte: u8| {
            let mut forged = bytes.clone();
            forged[at] = byte;
            read(&forged)
        };
        let refused = |why| Err(EnvelopeError(why));
        assert_eq!(with(0, 0), refused("it is too short"));
        assert_eq!(with(3, 0xff), refused("it is longer than the record"));
        assert_eq!(with(4, 2), refused("its version is unknown"));
        assert_eq!(with(5, 3), refused("its flags are unknown"));
        let cut = refused("a header is truncated, or its name is not UTF-8");
        assert_eq!((with(17, 0xff), with(18, 0xff)), (cut, cut));
        assert_eq!(read(&[6, 0, 0, 0, 1, 0, b'x']), refused("it is empty"));
        assert_eq!(read(&[6, 0, 0, 0, 1, 1, b'x']), refused("its timestamp is truncated"));
    }
}
