//! Writes and reads the fixed little-endian fields of a frame's meta section.

use crate::error::WireError;
use crate::ids::NodeId;
use crate::kind::FrameKind;

/// Writes fields to the end of the output.
pub trait FieldWriter {
    /// Writes a one-byte integer.
    fn put_u8(&mut self, value: u8);
    /// Writes a two-byte integer.
    fn put_u16(&mut self, value: u16);
    /// Writes a four-byte integer.
    fn put_u32(&mut self, value: u32);
    /// Writes an eight-byte integer.
    fn put_u64(&mut self, value: u64);
    /// Writes a sixteen-byte integer.
    fn put_u128(&mut self, value: u128);
    /// Writes a `u16` length followed by the bytes.
    fn put_bytes(&mut self, bytes: &[u8]);
    /// Writes a `u16` length followed by `text`, truncated at a character boundary to `max` bytes.
    fn put_text(&mut self, text: &str, max: usize);
}

impl FieldWriter for Vec<u8> {
    #[inline]
    fn put_u8(&mut self, value: u8) {
        self.push(value);
    }
    #[inline]
    fn put_u16(&mut self, value: u16) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    #[inline]
    fn put_u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    #[inline]
    fn put_u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    #[inline]
    fn put_u128(&mut self, value: u128) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_u16(u16::try_from(bytes.len()).expect("the caller keeps to a bound"));
        self.extend_from_slice(bytes);
    }
    fn put_text(&mut self, text: &str, max: usize) {
        let end = text.floor_char_boundary(max.min(u16::MAX as usize));
        self.put_u16(end as u16);
        self.extend_from_slice(&text.as_bytes()[..end]);
    }
}

/// Reads fields from the front of a meta section or payload. Each method consumes the next field,
/// and fails with [`WireError::Malformed`] if the field is missing or invalid.
#[derive(Clone, Debug)]
pub struct FieldReader<'a> {
    kind: FrameKind,
    rest: &'a [u8],
}

impl<'a> FieldReader<'a> {
    /// Reads the fields in `bytes`, which came in a frame of this kind.
    pub fn new(kind: FrameKind, bytes: &'a [u8]) -> FieldReader<'a> {
        FieldReader { kind, rest: bytes }
    }

    /// Creates the error for an invalid field.
    pub fn malformed(&self, why: &'static str) -> WireError {
        WireError::Malformed { kind: self.kind, why }
    }

    #[inline]
    fn take<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        match self.rest.split_first_chunk::<N>() {
            Some((field, rest)) => {
                self.rest = rest;
                Ok(*field)
            }
            None => Err(self.malformed("it ends inside a field")),
        }
    }

    /// Reads a one-byte integer.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, WireError> {
        Ok(self.take::<1>()?[0])
    }
    /// Reads a two-byte integer.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, WireError> {
        self.take().map(u16::from_le_bytes)
    }
    /// Reads a four-byte integer.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, WireError> {
        self.take().map(u32::from_le_bytes)
    }
    /// Reads an eight-byte integer.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, WireError> {
        self.take().map(u64::from_le_bytes)
    }
    /// Reads a sixteen-byte integer.
    #[inline]
    pub fn u128(&mut self) -> Result<u128, WireError> {
        self.take().map(u128::from_le_bytes)
    }
    /// Reads a `u16` length followed by that many bytes.
    pub fn bytes(&mut self) -> Result<&'a [u8], WireError> {
        let length = self.u16()? as usize;
        let Some((bytes, rest)) = self.rest.split_at_checked(length) else {
            return Err(self.malformed("a byte string is longer than the frame"));
        };
        self.rest = rest;
        Ok(bytes)
    }
    /// Reads a byte that must be 0 or 1.
    pub fn flag(&mut self) -> Result<bool, WireError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.malformed("a flag is neither 0 nor 1")),
        }
    }
    /// Reads an optional node id, where 0 means `None`.
    pub fn node_option(&mut self) -> Result<Option<NodeId>, WireError> {
        Ok(Some(NodeId(self.u16()?)).filter(|node| *node != NodeId(0)))
    }
    /// Reads a `u16` length followed by that many bytes of UTF-8.
    pub fn text(&mut self) -> Result<&'a str, WireError> {
        let length = self.u16()? as usize;
        if length > self.rest.len() {
            return Err(self.malformed("a text is longer than the frame"));
        }
        let (text, rest) = self.rest.split_at(length);
        self.rest = rest;
        std::str::from_utf8(text).map_err(|_| self.malformed("a text is not UTF-8"))
    }
    /// Checks that nothing follows.
    pub fn end(&self) -> Result<(), WireError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(self.malformed("bytes follow its last field"))
        }
    }
}
