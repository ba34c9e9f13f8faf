//! Decodes untrusted messages. Memory is never preallocated from an unchecked length field.

use bytes::{Buf, Bytes};

/// The most array elements in one message, over all of its arrays. A decoded element can be many
/// times larger than its encoding, so the size of the message is not a sufficient bound.
const ELEMENTS_MAX: usize = 200_000;

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub struct Malformed(pub &'static str);

/// The result of decoding a field or a message.
pub type Decoded<T> = Result<T, Malformed>;

/// The most memory that an array gets on the word of its length, before its elements are read.
const RESERVED_BYTES_MAX: usize = 64 << 10;

const TRUNCATED: Malformed = Malformed("it ends inside a field");
const NULL: Malformed = Malformed("a required field is null");

/// Reads the fields of a message in order.
#[derive(Debug)]
pub struct Reader {
    rest: Bytes,
    /// The version of the message.
    pub version: i16,
    is_flexible: bool,
    elements_left: usize,
}

impl Reader {
    /// Creates a reader at the start of `bytes`. `is_flexible` selects Kafka's flexible encoding,
    /// with varint lengths and tagged fields.
    #[inline]
    pub fn new(bytes: Bytes, version: i16, is_flexible: bool) -> Reader {
        Reader { rest: bytes, version, is_flexible, elements_left: ELEMENTS_MAX }
    }

    /// The number of bytes that are left.
    pub fn size(&self) -> usize {
        self.rest.len()
    }

    /// How many array elements have been read.
    pub fn element_count(&self) -> usize {
        ELEMENTS_MAX - self.elements_left
    }

    /// Returns the bytes that have not been read.
    #[inline]
    pub fn into_rest(self) -> Bytes {
        self.rest
    }

    /// Reads a field that exists from `version` on. Returns `None` in older messages.
    pub fn since<T>(
        &mut self,
        version: i16,
        read: impl FnOnce(&mut Reader) -> Decoded<T>,
    ) -> Decoded<Option<T>> {
        (self.version >= version).then(|| read(self)).transpose()
    }

    /// Reads a one-byte boolean.
    #[inline]
    pub fn bool(&mut self) -> Decoded<bool> {
        Ok(self.i8()? != 0)
    }

    /// Reads an 8-bit integer.
    #[inline]
    pub fn i8(&mut self) -> Decoded<i8> {
        self.rest.try_get_i8().or(Err(TRUNCATED))
    }

    /// Reads a 16-bit integer.
    #[inline]
    pub fn i16(&mut self) -> Decoded<i16> {
        self.rest.try_get_i16().or(Err(TRUNCATED))
    }

    /// Reads a 32-bit integer.
    #[inline]
    pub fn i32(&mut self) -> Decoded<i32> {
        self.rest.try_get_i32().or(Err(TRUNCATED))
    }

    /// Reads a 64-bit integer.
    #[inline]
    pub fn i64(&mut self) -> Decoded<i64> {
        self.rest.try_get_i64().or(Err(TRUNCATED))
    }

    /// Reads a 128-bit UUID.
    #[inline]
    pub fn uuid(&mut self) -> Decoded<u128> {
        self.rest.try_get_u128().or(Err(TRUNCATED))
    }

    #[inline]
    fn varint(&mut self) -> Decoded<usize> {
        let mut value = 0;
        for shift in (0..32).step_by(7) {
            let byte = self.i8()?;
            value |= ((byte & 0x7f) as usize) << shift;
            if byte >= 0 {
                return Ok(value);
            }
        }
        Err(Malformed("a variable-length integer is too long"))
    }

    #[inline]
    fn length(&mut self, classic: fn(&mut Reader) -> Decoded<i32>) -> Decoded<Option<usize>> {
        if self.is_flexible {
            Ok(self.varint()?.checked_sub(1))
        } else {
            Ok(usize::try_from(classic(self)?).ok())
        }
    }

    #[inline]
    fn take(&mut self, size: usize) -> Decoded<Bytes> {
        if size <= self.rest.len() { Ok(self.rest.split_to(size)) } else { Err(TRUNCATED) }
    }

    /// Reads a string that may be null.
    pub fn nullable_string(&mut self) -> Decoded<Option<String>> {
        let Some(size) = self.length(|input| input.i16().map(i32::from))? else { return Ok(None) };
        // Apply the classic encoding's limit to flexible messages too, because the string may later
        // be sent to an older client.
        if size > i16::MAX as usize {
            return Err(Malformed("a string is too long"));
        }
        let text = String::from_utf8(self.take(size)?.to_vec());
        text.map(Some).or(Err(Malformed("a string is not UTF-8")))
    }

    /// Reads a string that must not be null.
    #[inline]
    pub fn string(&mut self) -> Decoded<String> {
        self.nullable_string()?.ok_or(NULL)
    }

    /// Reads a topic name of at most 255 bytes. The limit matters because handlers copy the name
    /// for each partition.
    pub fn topic_name(&mut self) -> Decoded<String> {
        let name = Some(self.string()?).filter(|name| name.len() <= usize::from(u8::MAX));
        name.ok_or(Malformed("the name of a topic is too long"))
    }

    /// Reads a nullable byte string without copying. The result keeps the whole message in memory,
    /// so copy it if it outlives the request.
    #[inline]
    pub fn nullable_bytes(&mut self) -> Decoded<Option<Bytes>> {
        self.length(Reader::i32)?.map(|size| self.take(size)).transpose()
    }

    /// Like [`Reader::nullable_bytes`], for bytes that must not be null.
    #[inline]
    pub fn bytes(&mut self) -> Decoded<Bytes> {
        self.nullable_bytes()?.ok_or(NULL)
    }

    /// Like [`Reader::bytes`], but returns a copy that does not keep the message in memory.
    pub fn owned_bytes(&mut self) -> Decoded<Bytes> {
        Ok(Bytes::copy_from_slice(&self.bytes()?))
    }

    /// Reads a nullable array whose elements have no tagged fields, such as integers or strings.
    pub fn nullable_array<T>(
        &mut self,
        mut read: impl FnMut(&mut Reader) -> Decoded<T>,
    ) -> Decoded<Option<Vec<T>>> {
        let Some(count) = self.length(Reader::i32)? else { return Ok(None) };
        let left = self.elements_left.checked_sub(count);
        self.elements_left = left.ok_or(Malformed("its arrays have too many elements"))?;
        let mut elements =
            Vec::with_capacity(count.min(RESERVED_BYTES_MAX / size_of::<T>().max(1)));
        for _ in 0..count {
            elements.push(read(self)?);
        }
        Ok(Some(elements))
    }

    /// Reads an array of integers or strings.
    pub fn array<T>(&mut self, read: impl FnMut(&mut Reader) -> Decoded<T>) -> Decoded<Vec<T>> {
        self.nullable_array(read)?.ok_or(NULL)
    }

    /// Reads a nullable array of structures, and skips the tagged fields of each.
    pub fn nullable_structs<T>(
        &mut self,
        mut read: impl FnMut(&mut Reader) -> Decoded<T>,
    ) -> Decoded<Option<Vec<T>>> {
        self.nullable_array(|input| {
            let element = read(input)?;
            input.tags()?;
            Ok(element)
        })
    }

    /// Reads an array of structures, and skips the tags of each.
    pub fn structs<T>(&mut self, read: impl FnMut(&mut Reader) -> Decoded<T>) -> Decoded<Vec<T>> {
        self.nullable_structs(read)?.ok_or(NULL)
    }

    /// Skips the tagged fields that end a structure in a flexible message.
    #[inline]
    pub fn tags(&mut self) -> Decoded<()> {
        if self.is_flexible {
            for _ in 0..self.varint()? {
                let (_tag, size) = (self.varint()?, self.varint()?);
                self.take(size)?;
            }
        }
        Ok(())
    }
}
