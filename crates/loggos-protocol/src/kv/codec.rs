//! The binary encoding of requests, replies and checkpoint rows.
//!
//! Integers use LEB128. Byte strings and lists are prefixed with their length, struct fields are
//! concatenated, and an enum is its variant number followed by its fields. Any input is either
//! decoded or rejected, with bounded recursion depth.

use bytes::Bytes;

/// The maximum nesting depth of lists, which also limits nested transactions.
pub(super) const DEPTH_MAX: usize = 16;

/// A cursor over the bytes being decoded.
#[derive(Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    depth: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes, depth: 0 }
    }

    /// The bytes that have not been decoded yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn sized(&mut self) -> Option<&'a [u8]> {
        let size = usize::try_from(u64::take(self)?).ok()?;
        self.rest.split_off(..size)
    }
}

/// A type with an encoding.
pub trait Encoded: Sized {
    /// Appends the encoded value to `out`.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes the next value. Returns `None` if the bytes are invalid.
    fn take(from: &mut Reader<'_>) -> Option<Self>;

    /// Decodes all of `bytes`.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut from = Reader::new(bytes);
        Self::take(&mut from).filter(|_| from.rest.is_empty())
    }
}

impl Encoded for u64 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = *from.rest.split_off_first()?;
            let bits = u64::from(byte & 0x7f);
            number |= Some(bits << shift).filter(|shifted| shifted >> shift == bits)?;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }
}

impl Encoded for bool {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Option<bool> {
        from.rest.split_off_first().filter(|byte| **byte <= 1).map(|byte| *byte == 1)
    }
}

fn put_sized(bytes: &[u8], out: &mut Vec<u8>) {
    (bytes.len() as u64).put(out);
    out.extend_from_slice(bytes);
}

impl Encoded for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_sized(self, out);
    }

    /// Copies the bytes, so that a long-lived key does not keep its request's buffer alive.
    fn take(from: &mut Reader<'_>) -> Option<Bytes> {
        from.sized().map(Bytes::copy_from_slice)
    }
}

impl Encoded for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_sized(self.as_bytes(), out);
    }

    fn take(from: &mut Reader<'_>) -> Option<String> {
        str::from_utf8(from.sized()?).ok().map(str::to_owned)
    }
}

impl<T: Encoded> Encoded for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(from: &mut Reader<'_>) -> Option<Option<T>> {
        if bool::take(from)? { T::take(from).map(Some) } else { Some(None) }
    }
}

impl<T: Encoded> Encoded for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u64).put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut Reader<'_>) -> Option<Vec<T>> {
        let count = u64::take(from).filter(|_| from.depth < DEPTH_MAX)?;
        // The count is untrusted, so limit the preallocation.
        let mut items = Vec::with_capacity(count.min(16) as usize);
        from.depth += 1;
        for _ in 0..count {
            items.push(T::take(from)?);
        }
        from.depth -= 1;
        Some(items)
    }
}

/// Encodes structs as these fields, in this order.
macro_rules! encode_structs {
    ($($name:ident { $($field:tt),* })*) => {$(
        impl Encoded for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(from: &mut Reader<'_>) -> Option<$name> {
                Some($name { $($field: Encoded::take(from)?),* })
            }
        }
    )*};
}

/// Encodes enums as the number of a variant, and its fields.
macro_rules! encode_enums {
    ($($name:ident { $($number:literal $variant:ident $(($($field:ident),*))?),* })*) => {$(
        impl Encoded for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($name::$variant $(($($field),*))? => {
                        out.push($number);
                        $($($field.put(out);)*)?
                    })*
                }
            }

            fn take(from: &mut Reader<'_>) -> Option<$name> {
                match u64::take(from)? {
                    $($number => {
                        $($(let $field = Encoded::take(from)?;)*)?
                        Some($name::$variant $(($($field),*))?)
                    })*
                    _ => None,
                }
            }
        }
    )*};
}

pub(crate) use {encode_enums, encode_structs};

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::kv::{Change, ChangeRequest, Op, Put, QueryRequest, Reply, SpaceRequest, Txn};

    fn encoded(value: &impl Encoded) -> Vec<u8> {
        let mut out = Vec::new();
        value.put(&mut out);
        out
    }

    #[test]
    fn a_put_keeps_its_bytes() {
        let change = Change::Txn(Txn::of(Put::new("k", "v")));
        let request = ChangeRequest { space: "s".to_owned(), once: None, change };
        let bytes = b"\x01\x01s\0\0\0\x01\x01\x01k\x01\x01v\x01\0\0\0";
        assert_eq!(request.to_block(), bytes);
        assert_eq!(ChangeRequest::from_block(bytes), Some(request));
        assert_eq!(SpaceRequest::from_block(bytes).unwrap().to_block(), bytes);
    }

    #[test]
    fn what_nests_too_deeply_is_refused_by_both_sides() {
        let mut txn = Txn::default();
        for depth in 1..2 * DEPTH_MAX {
            assert_eq!(Txn::decode(&encoded(&txn)).is_some(), depth <= DEPTH_MAX);
            assert_eq!(txn.validate().is_ok(), depth <= DEPTH_MAX / 2);
            txn = Txn::of(Op::Txn(txn));
        }
    }

    proptest! {
        #[test]
        fn numbers_come_back(number: u64, shift in 0..64_u32) {
            prop_assert_eq!(u64::decode(&encoded(&(number >> shift))), Some(number >> shift));
        }

        #[test]
        fn what_is_decoded_comes_back(bytes in prop::collection::vec(0..4_u8, 0..40)) {
            fn check<T: Encoded>(bytes: &[u8]) {
                let mut from = Reader::new(bytes);
                if let Some(value) = T::take(&mut from) {
                    assert_eq!([&encoded(&value), from.rest()].concat(), bytes);
                }
            }
            check::<ChangeRequest>(&bytes);
            check::<QueryRequest>(&bytes);
            check::<Reply>(&bytes);
        }
    }
}
