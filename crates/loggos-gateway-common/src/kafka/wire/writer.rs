//! Encodes the fields of a message.

use bytes::Bytes;

/// Byte strings below this size are copied, which is cheaper than sending them as separate chunks.
const SHARED_BYTES_MIN: usize = 4 * 1024;

/// Writes the fields of a message in order.
#[derive(Debug)]
pub struct Writer {
    /// The part of the message that precedes `bytes`.
    chunks: Vec<Bytes>,
    bytes: Vec<u8>,
    /// The version of the message.
    pub version: i16,
    is_flexible: bool,
    /// The current structure's tagged fields, from tag 0 on, until [`Writer::tags`] writes them.
    tagged: Vec<Bytes>,
}

impl Writer {
    /// Starts an empty message. `is_flexible` selects Kafka's flexible encoding, with varint
    /// lengths and tagged fields.
    #[inline]
    pub fn new(version: i16, is_flexible: bool) -> Writer {
        Writer {
            chunks: Vec::new(),
            bytes: Vec::with_capacity(128),
            version,
            is_flexible,
            tagged: Vec::new(),
        }
    }

    /// The number of bytes written so far.
    #[inline]
    pub fn size(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum::<usize>() + self.bytes.len()
    }

    /// Returns the message as consecutive chunks.
    pub fn into_chunks(mut self) -> Vec<Bytes> {
        self.chunks.push(self.bytes.into());
        self.chunks
    }

    /// Returns the message in one piece.
    pub fn into_bytes(self) -> Bytes {
        if self.chunks.is_empty() { self.bytes.into() } else { self.into_chunks().concat().into() }
    }

    /// Makes room for this many more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// Writes fields that exist from `version` on.
    pub fn since(&mut self, version: i16, write: impl FnOnce(&mut Writer)) {
        if self.version >= version {
            write(self);
        }
    }

    /// Writes a throttle time of zero. Only Produce responses report a real throttle time.
    #[inline]
    pub fn throttle_time(&mut self) {
        self.i32(0);
    }

    /// Writes a one-byte boolean.
    #[inline]
    pub fn bool(&mut self, value: bool) {
        self.bytes.push(value.into());
    }

    /// Writes an 8-bit integer.
    #[inline]
    pub fn i8(&mut self, value: i8) {
        self.bytes.extend(value.to_be_bytes());
    }

    /// Writes a 16-bit integer, such as an error code.
    pub fn i16(&mut self, value: impl Into<i16>) {
        self.bytes.extend(value.into().to_be_bytes());
    }

    /// Writes a 32-bit integer.
    #[inline]
    pub fn i32(&mut self, value: i32) {
        self.bytes.extend(value.to_be_bytes());
    }

    /// Writes a 64-bit integer.
    #[inline]
    pub fn i64(&mut self, value: i64) {
        self.bytes.extend(value.to_be_bytes());
    }

    /// Writes a 128-bit UUID.
    #[inline]
    pub fn uuid(&mut self, value: u128) {
        self.bytes.extend(value.to_be_bytes());
    }

    /// Writes the length of an array or a byte string. `None` stands for null.
    #[inline]
    pub fn length(&mut self, length: Option<usize>) {
        if !self.is_flexible {
            return self.i32(length.map_or(-1, |length| length as i32));
        }
        self.varint(length.map_or(0, |length| length + 1));
    }

    #[inline]
    fn varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
    }

    /// Writes a nullable string, truncated to the protocol's limit of 32,767 bytes.
    pub fn nullable_string(&mut self, text: Option<&str>) {
        let text = text.and_then(|text| {
            (0..=text.len().min(i16::MAX as usize)).rev().find_map(|end| text.get(..end))
        });
        if self.is_flexible {
            self.length(text.map(str::len));
        } else {
            self.i16(text.map_or(-1, |text| text.len() as i16));
        }
        self.bytes.extend_from_slice(text.unwrap_or_default().as_bytes());
    }

    /// Writes a string with its length.
    #[inline]
    pub fn string(&mut self, text: &str) {
        self.nullable_string(Some(text));
    }

    /// Writes bytes with their length.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.length(Some(bytes.len()));
        self.bytes.extend_from_slice(bytes);
    }

    /// Like [`Writer::bytes`], but does not copy a long byte string.
    pub fn shared_bytes(&mut self, bytes: Bytes) {
        self.length(Some(bytes.len()));
        self.share(bytes);
    }

    /// Adds bytes without a length, and copies them only if they are short.
    pub fn share(&mut self, bytes: Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            self.bytes.extend_from_slice(&bytes);
        } else {
            self.chunks.extend([std::mem::take(&mut self.bytes).into(), bytes]);
        }
    }

    /// Writes an array without elements.
    #[inline]
    pub fn empty_array(&mut self) {
        self.length(Some(0));
    }

    /// Writes null in place of an array.
    #[inline]
    pub fn null_array(&mut self) {
        self.length(None);
    }

    /// Writes an array of integers or strings.
    pub fn array<T>(
        &mut self,
        elements: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Writer, T),
    ) {
        let elements = elements.into_iter();
        self.length(Some(elements.len()));
        elements.for_each(|element| write(self, element));
    }

    /// Writes an array of structures, and ends each with its tags.
    pub fn structs<T>(
        &mut self,
        elements: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Writer, T),
    ) {
        self.array(elements, |out, element| {
            write(out, element);
            out.tags();
        });
    }

    /// Adds the current structure's next tagged field, counting from 0. The next [`Writer::tags`]
    /// writes them. Call this after all other fields, or a nested structure would get the field.
    pub fn tagged_field(&mut self, write: impl FnOnce(&mut Writer)) {
        let mut field = Writer::new(self.version, self.is_flexible);
        write(&mut field);
        self.tagged.push(field.into_bytes());
    }

    /// Writes the list of tagged fields that ends a structure in a flexible message.
    #[inline]
    pub fn tags(&mut self) {
        if !self.is_flexible {
            return;
        }
        self.varint(self.tagged.len());
        if !self.tagged.is_empty() {
            self.write_tagged_fields();
        }
    }

    #[cold]
    fn write_tagged_fields(&mut self) {
        for (tag, field) in std::mem::take(&mut self.tagged).into_iter().enumerate() {
            self.varint(tag);
            self.varint(field.len());
            self.bytes.extend_from_slice(&field);
        }
    }
}
