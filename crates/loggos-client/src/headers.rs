//! Record headers, used when appending and when reading.

use std::fmt;

use bytes::Bytes;

use loggos_protocol::{HeaderList, KEY_HEADER, push_header};

/// A record's headers: an ordered list of name-value pairs. Names may repeat.
///
/// ```
/// use loggos_client::Headers;
///
/// let headers: Headers = [("trace", "ab12"), ("key", "customer 7")].into_iter().collect();
/// assert_eq!(headers.get("trace"), Some(&b"ab12"[..]));
/// assert_eq!(headers.key(), Some(&b"customer 7"[..]));
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers {
    /// The headers in envelope encoding. For a record that was read, this shares the batch's
    /// buffer.
    encoded: Bytes,
}

impl Headers {
    /// Wraps the already validated headers of an envelope.
    #[cfg(feature = "tokio")]
    pub(crate) fn from_encoded(encoded: Bytes) -> Headers {
        Headers { encoded }
    }

    pub(crate) fn list(&self) -> HeaderList<'_> {
        HeaderList::new(&self.encoded)
    }

    /// Whether there are no headers.
    pub fn is_empty(&self) -> bool {
        self.encoded.is_empty()
    }

    /// The name and the value of each header.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.list().iter()
    }

    /// The value of the first header with this name.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.iter().find_map(|(found, value)| (found == name).then_some(value))
    }

    /// The record's key. It is stored in the `key` header, whichever protocol wrote the record.
    pub fn key(&self) -> Option<&[u8]> {
        self.get(KEY_HEADER)
    }

    /// Adds a header after the existing ones.
    pub fn push(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let mut encoded = Vec::from(std::mem::take(&mut self.encoded));
        push_header(&mut encoded, name, value.as_ref());
        self.encoded = encoded.into();
    }
}

impl<N: AsRef<str>, V: AsRef<[u8]>> FromIterator<(N, V)> for Headers {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(headers: I) -> Headers {
        let mut encoded = Vec::new();
        for (name, value) in headers {
            push_header(&mut encoded, name.as_ref(), value.as_ref());
        }
        Headers { encoded: encoded.into() }
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headers = self.iter().map(|(name, value)| (name, Bytes::copy_from_slice(value)));
        f.debug_map().entries(headers).finish()
    }
}
