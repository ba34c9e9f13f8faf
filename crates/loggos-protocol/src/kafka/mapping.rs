//! Converts between Kafka records and native ones. Reserved headers encode the cases that the
//! envelope cannot: nulls, negative timestamps, and headers whose own names are reserved.
//! `docs/kafka.md` lists them.

use super::fields::{take_bytes, take_varint, take_varlong};
use crate::envelope::TOMBSTONE_HEADER;
use crate::{
    HUGE_RECORD_BYTES_MAX, HeaderList, KEY_HEADER, LOST_HEADER, OVERSIZE_HEADER, RECORD_BYTES_MAX,
    RecordParts, push_header,
};

/// Replaces a header name that is not valid UTF-8. A batch that is fetched whole keeps the original
/// name.
const INVALID_NAME: &str = "\u{fffd}";
const RESERVED_PREFIX: &str = "loggos-";
const TIMESTAMP_HEADER: &str = "loggos-timestamp";
/// Precedes the name of a header whose value is null.
const NULL_PREFIX: &str = "loggos-null:";
/// Precedes the name of a header that would otherwise have a special meaning.
const ESCAPE_PREFIX: &str = "loggos-header:";

/// A record as Kafka's clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaRecord<'a> {
    /// In milliseconds since 1970, or -1 for none.
    pub timestamp_ms: i64,
    /// A null key differs from an empty one.
    pub key: Option<&'a [u8]>,
    /// A null value marks a tombstone.
    pub value: Option<&'a [u8]>,
    /// The names and values, in order. Names may repeat.
    pub headers: Vec<(&'a str, Option<&'a [u8]>)>,
}

impl<'a> KafkaRecord<'a> {
    /// Decodes the fields that follow a record's length. Also returns its offset delta.
    #[inline(always)]
    pub fn decode(mut fields: &'a [u8], base_ms: i64) -> Option<(KafkaRecord<'a>, i64)> {
        /// A stored header takes at least 8 bytes, so a record with more headers than this cannot
        /// fit in a log.
        const HEADERS_MAX: i64 = HUGE_RECORD_BYTES_MAX as i64 / 8;
        let fields = &mut fields;
        let _attributes = fields.split_off_first()?;
        let timestamp_ms = base_ms.wrapping_add(take_varlong(fields)?);
        let offset_delta = take_varint(fields)?;
        let (key, value, mut headers) = (take_bytes(fields)?, take_bytes(fields)?, Vec::new());
        for _ in 0..take_varint(fields).filter(|count| (0..=HEADERS_MAX).contains(count))? {
            let name = str::from_utf8(take_bytes(fields)??).unwrap_or(INVALID_NAME);
            headers.push((name, take_bytes(fields)?));
        }
        fields
            .is_empty()
            .then_some((KafkaRecord { timestamp_ms, key, value, headers }, offset_delta))
    }

    /// The size of the record that [`KafkaRecord::store`] would return. For typical records, it is
    /// computed without encoding them.
    #[inline(always)]
    pub fn stored_size(&self, scratch: &mut Vec<u8>) -> usize {
        if let (Some(body), [], 0..) = (self.value, &self.headers[..], self.timestamp_ms) {
            let key = self.key.map_or(0, |key| 2 * size_of::<u32>() + KEY_HEADER.len() + key.len());
            let size = key
                + RecordParts { client_timestamp_ms: Some(0), ..RecordParts::plain(body) }.size();
            if size <= RECORD_BYTES_MAX {
                return size;
            }
        }
        self.store(scratch).size()
    }

    /// Returns the stored form, whose headers are encoded in `scratch`.
    #[inline]
    pub fn store<'b>(&'b self, scratch: &'b mut Vec<u8>) -> RecordParts<'b> {
        scratch.clear();
        if let Some(key) = self.key {
            push_header(scratch, KEY_HEADER, key);
        }
        for &(name, value) in &self.headers {
            match value {
                None => push_header(scratch, &[NULL_PREFIX, name].concat(), &[]),
                Some(value) if name == KEY_HEADER || name.starts_with(RESERVED_PREFIX) => {
                    push_header(scratch, &[ESCAPE_PREFIX, name].concat(), value);
                }
                Some(value) => push_header(scratch, name, value),
            }
        }
        if self.value.is_none() {
            push_header(scratch, TOMBSTONE_HEADER, &[]);
        }
        let client_timestamp_ms = u64::try_from(self.timestamp_ms).ok();
        if client_timestamp_ms.is_none() {
            push_header(scratch, TIMESTAMP_HEADER, self.timestamp_ms.to_string().as_bytes());
        }
        let body = self.value.unwrap_or_default();
        let parts = RecordParts { headers: HeaderList::new(scratch), client_timestamp_ms, body };
        if parts.size() > RECORD_BYTES_MAX {
            let size = scratch.len();
            push_header(scratch, OVERSIZE_HEADER, &[]);
            scratch.rotate_left(size);
        }
        RecordParts { headers: HeaderList::new(scratch), client_timestamp_ms, body }
    }

    /// Overwrites `self` with the Kafka form of a stored record. Returns false if that is the
    /// placeholder of a lost record.
    #[inline]
    pub fn load(&mut self, stored: &RecordParts<'a>, arrival_ms: u64) -> bool {
        (self.key, self.value) = (None, Some(stored.body));
        self.timestamp_ms = timestamp_of(stored, arrival_ms);
        self.headers.clear();
        for (name, value) in stored.headers.iter() {
            match name {
                KEY_HEADER if self.key.is_none() => self.key = Some(value),
                LOST_HEADER if stored.body.is_empty() => return false,
                TOMBSTONE_HEADER if stored.body.is_empty() => self.value = None,
                OVERSIZE_HEADER | TIMESTAMP_HEADER => {}
                _ => self.headers.push(match name.strip_prefix(NULL_PREFIX) {
                    Some(name) if value.is_empty() => (name, None),
                    _ => (name.strip_prefix(ESCAPE_PREFIX).unwrap_or(name), Some(value)),
                }),
            }
        }
        true
    }
}

/// The timestamp that consumers see: the writer's, or otherwise the time of arrival.
#[inline]
pub fn timestamp_of(stored: &RecordParts<'_>, arrival_ms: u64) -> i64 {
    if let Some(timestamp_ms) = stored.client_timestamp_ms {
        return i64::try_from(timestamp_ms).unwrap_or(i64::MAX);
    }
    let header = stored.headers.iter().find(|(name, _)| *name == TIMESTAMP_HEADER);
    let negative = header.and_then(|(_, value)| str::from_utf8(value).ok()?.parse().ok());
    negative.unwrap_or(arrival_ms as i64)
}
