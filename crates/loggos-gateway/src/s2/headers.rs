//! Stores the headers of an S2 record as those of a log record, for [`super::record`].
//!
//! *Plain* headers are stored one for one, so that every other API shows them. Names that begin
//! with `s2:` are reserved for the gateway. S2 meters a header at two bytes plus its contents, and
//! a plain one can take seven times as much. Headers that would not fit are therefore *packed*:
//!
//! ```text
//! loggos-oversize   no value
//! (the empty name)  each name and each value, preceded by its length as a varint
//! ```
//!
//! S2 permits the empty name only as the single header of a command. So no client can forge packed
//! headers, and a gateway of an earlier version reports an error instead of dropping them.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use loggos_client::Headers;
use loggos_protocol::OVERSIZE_HEADER;
use s2_common::caps::RECORD_BATCH_MAX;
use s2_common::record::Header;

const OWN_PREFIX: &str = "s2:";
/// Marks a header name stored in base64 because it is not UTF-8 or looks like a reserved name.
const ESCAPE_PREFIX: &str = "s2:base64:";
const PACKED_HEADER: &str = "";

pub(super) fn plain(headers: &[Header]) -> Headers {
    headers.iter().map(|header| (escape(&header.name), &header.value)).collect()
}

pub(super) fn packed(headers: &[Header]) -> Headers {
    let mut fields = Vec::new();
    for field in headers.iter().flat_map(|header| [&header.name, &header.value]) {
        prost::encode_length_delimiter(field.len(), &mut fields).expect("a vector grows");
        fields.extend_from_slice(field);
    }
    Headers::from_iter([(OVERSIZE_HEADER, Vec::new()), (PACKED_HEADER, fields)])
}

/// The most bytes that an S2 batch of this many records takes in a log, with packed headers.
pub(super) const fn packed_batch_bytes_max(records: usize) -> usize {
    /// Covers a record's length, its envelope and the two headers.
    const RECORD_OVERHEAD_BYTES: usize = 64;
    // S2 meters one byte for each length. A varint needs another only from 128 bytes on.
    RECORD_BATCH_MAX.bytes + RECORD_BATCH_MAX.bytes / 128 + records * RECORD_OVERHEAD_BYTES
}

/// The headers that the client appended. `None` if they are packed and malformed.
pub(super) fn decode(stored: &Headers) -> Option<Vec<Header>> {
    let mut first = stored.iter();
    if let Some((OVERSIZE_HEADER, _)) = first.next()
        && let Some((PACKED_HEADER, fields)) = first.next()
    {
        return unpack(Bytes::copy_from_slice(fields));
    }
    let headers = stored.iter().filter_map(|(name, value)| {
        Some(Header { name: unescape(name)?, value: Bytes::copy_from_slice(value) })
    });
    Some(headers.collect())
}

fn unpack(mut fields: Bytes) -> Option<Vec<Header>> {
    let take = |fields: &mut Bytes| {
        let length = prost::decode_length_delimiter(&mut *fields).ok()?;
        (length <= fields.len()).then(|| fields.split_to(length))
    };
    let mut headers = Vec::new();
    while !fields.is_empty() {
        headers.push(Header { name: take(&mut fields)?, value: take(&mut fields)? });
    }
    Some(headers)
}

fn escape(name: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(name) {
        Ok(name) if !name.starts_with(OWN_PREFIX) => name.into(),
        _ => format!("{ESCAPE_PREFIX}{}", BASE64_STANDARD.encode(name)).into(),
    }
}

/// Restores a client's header name. Returns `None` for the gateway's own headers.
fn unescape(name: &str) -> Option<Bytes> {
    if !name.starts_with(OWN_PREFIX) {
        return Some(Bytes::copy_from_slice(name.as_bytes()));
    }
    BASE64_STANDARD.decode(name.strip_prefix(ESCAPE_PREFIX)?).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_forge_the_headers_of_the_gateway() {
        let marker = OVERSIZE_HEADER.as_bytes();
        for name in [&b"key"[..], b"", b"\xff\x00", b"s2:effects", b"s2:base64:YQ==", marker] {
            let given = [Header { name: name.into(), value: vec![7; 200].into() }];
            for mut stored in [plain(&given), packed(&given)] {
                assert_eq!(stored.get("s2:effects"), None);
                stored.push("s2:effects", "of the gateway");
                assert_eq!(decode(&stored).unwrap(), given);
            }
        }
    }

    #[test]
    fn truncated_packed_headers_are_rejected() {
        for fields in [&b"\x01"[..], b"\x01a", b"\x01a\x02b", b"\x80"] {
            assert_eq!(unpack(fields.into()), None, "{fields:?}");
        }
    }
}
