//! Counts the items of a request before it is decoded.
//!
//! An empty message takes two bytes on the wire and up to hundreds in memory, so the size of a body
//! says little about the cost of decoding it.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::common::error::ApiError;
use crate::common::memory::RequestMemory;

/// The most memory that a decoded record or header takes, besides its bytes.
pub(crate) const ITEM_BYTES: usize = 160;

/// The fields of a protobuf message that hold further messages, by tag.
pub(crate) struct Shape(pub(crate) &'static [(u32, &'static Shape)]);

/// A message whose decoded size follows its encoded size.
pub(crate) static FLAT: Shape = Shape(&[]);

impl Shape {
    /// Counts the nested messages, and stops once there are more than `count_max`. Returns `None`
    /// for a malformed message, of which a decoder might allocate more than was counted.
    pub(crate) fn count(&self, mut message: &[u8], count_max: usize) -> Option<usize> {
        let mut count = 0;
        while !message.is_empty() && !self.0.is_empty() && count <= count_max {
            let (tag, kind) = decode_key(&mut message).ok()?;
            let nested = self.0.iter().find(|(of, _)| *of == tag);
            let Some((_, nested)) = nested.filter(|_| kind == WireType::LengthDelimited) else {
                skip_field(kind, tag, &mut message, DecodeContext::default()).ok()?;
                continue;
            };
            let size = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            let inner = message.split_off(..size)?;
            count += 1;
            if count <= count_max {
                count += nested.count(inner, count_max - count)?;
            }
        }
        Some(count)
    }
}

/// Counts the `marks` in JSON. Those inside strings are left out only if there are more than
/// `rough_max` in all, because skipping strings is much slower.
pub(crate) fn count_json(body: &[u8], marks: impl Fn(u8) -> bool, rough_max: usize) -> usize {
    let rough = body.iter().filter(|byte| marks(**byte)).count();
    if rough <= rough_max {
        return rough;
    }
    let (mut count, mut is_in_string, mut bytes) = (0, false, body.iter());
    while let Some(&byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' if is_in_string => _ = bytes.next(),
            _ => count += usize::from(!is_in_string && marks(byte)),
        }
    }
    count
}

/// Counts the memory of the records and headers that a JSON append will be decoded into.
pub(crate) fn hold_json_items(memory: &RequestMemory, body: &[u8]) -> Result<(), ApiError> {
    const ROUGH_MAX: usize = 16 * 1024;
    memory.hold(ITEM_BYTES * count_json(body, |byte| matches!(byte, b'{' | b'['), ROUGH_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    static TREE: Shape = Shape(&[(1, &FLAT), (2, &TREE)]);

    #[test]
    fn nested_messages_are_counted_and_other_fields_are_skipped() {
        let message = [0x0a, 0, 0x18, 7, 0x12, 4, 0x0a, 0, 0x12, 0, 0x1a, 2, 0x0a, 0];
        assert_eq!(TREE.count(&message, 100), Some(4));
        assert_eq!(TREE.count(&[0x0a, 0].repeat(1000), 10), Some(11));
        // The inner message claims bytes beyond the end of the outer one.
        assert_eq!(TREE.count(&[0x12, 2, 0x12, 4, 0x0a, 0, 0x0a, 0], 100), None);
    }

    #[test]
    fn marks_inside_strings_count_only_while_there_are_few() {
        let (body, marks) = (br#"[{"a": "{\"{\\"}, {}]"#, |byte| byte == b'{');
        assert_eq!([count_json(body, marks, 4), count_json(body, marks, 3)], [4, 2]);
    }
}
