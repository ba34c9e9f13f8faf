//! The types that can be appended: plain bytes, or records with headers, a key or a timestamp.

use bytes::Bytes;

use loggos_protocol::{KEY_HEADER, RecordParts, TOMBSTONE_HEADER};

use crate::headers::Headers;

/// A value that can be appended: any byte string, a [`NewRecord`], or a previously read record,
/// which keeps its headers and client timestamp.
pub trait AsRecord {
    /// Returns the parts of the record to append.
    fn as_record(&self) -> RecordParts<'_>;
}

impl<T: AsRef<[u8]>> AsRecord for T {
    fn as_record(&self) -> RecordParts<'_> {
        RecordParts::plain(self.as_ref())
    }
}

/// A record to append, with optional headers, key and timestamp.
///
/// The headers and timestamp count towards the record size limit.
///
/// ```
/// use loggos_client::NewRecord;
///
/// let paid = NewRecord::new("paid").with_key("order 7").with_header("trace", "ab12");
/// assert_eq!(paid.headers.key(), Some(&b"order 7"[..]));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewRecord {
    /// The record's body, without headers or timestamp.
    pub bytes: Bytes,
    /// The record's headers, including its key.
    pub headers: Headers,
    /// An optional client timestamp in milliseconds since 1970, such as the time of the event that
    /// the record describes. The log always records the arrival time as well.
    pub client_timestamp_ms: Option<u64>,
}

impl NewRecord {
    /// Creates a record with no headers or timestamp.
    pub fn new(bytes: impl Into<Bytes>) -> NewRecord {
        NewRecord { bytes: bytes.into(), ..NewRecord::default() }
    }

    /// Creates a record that deletes this key from a compacted log. Kafka's clients see a null
    /// value.
    pub fn tombstone(key: impl AsRef<[u8]>) -> NewRecord {
        NewRecord::default().with_key(key).with_header(TOMBSTONE_HEADER, [])
    }

    /// Adds a header after the existing ones.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: impl AsRef<[u8]>) -> NewRecord {
        self.headers.push(name, value);
        self
    }

    /// Adds the `key` header, which every protocol treats as the record's key.
    #[must_use]
    pub fn with_key(self, key: impl AsRef<[u8]>) -> NewRecord {
        self.with_header(KEY_HEADER, key)
    }

    /// Sets the client timestamp, in milliseconds since 1970.
    #[must_use]
    pub fn with_timestamp_ms(self, timestamp_ms: u64) -> NewRecord {
        NewRecord { client_timestamp_ms: Some(timestamp_ms), ..self }
    }
}

impl AsRecord for NewRecord {
    fn as_record(&self) -> RecordParts<'_> {
        let NewRecord { bytes, headers, client_timestamp_ms } = self;
        let client_timestamp_ms = *client_timestamp_ms;
        RecordParts { headers: headers.list(), client_timestamp_ms, body: bytes }
    }
}
