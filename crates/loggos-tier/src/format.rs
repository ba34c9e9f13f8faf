//! The binary formats of objects. The code here does no I/O, and rejects malformed input.

pub(crate) mod block;
pub(crate) mod entry;
pub(crate) mod head;
pub(crate) mod object;

use loggos_protocol::kv::{Encoded, Reader};

/// What is wrong with the bytes of an object.
pub(crate) type Flaw = &'static str;

fn put_all<const COUNT: usize>(numbers: [u64; COUNT], out: &mut Vec<u8>) {
    numbers.iter().for_each(|number| number.put(out));
}

#[inline]
fn take<T: TryFrom<u64>>(from: &mut Reader<'_>) -> Option<T> {
    u64::take(from)?.try_into().ok()
}
