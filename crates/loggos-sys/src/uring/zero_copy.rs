//! The memory of zero-copy sends.
//!
//! A zero-copy send completes twice: first when the socket has accepted the bytes, and again when
//! the peer has acknowledged them and the kernel stops reading them. Waiting for the second
//! completion would allow only one send per round trip, so the caller gets its parts back at the
//! first. The kernel reads from a separate *lent* list of parts, which shares the batches and is
//! kept until the second completion. The socket's send buffer bounds the number of lent bytes.

use std::rc::Rc;

use loggos_base::limits::KIB;
use loggos_io::SendPart;

use super::ops::{Op, OpId, OpSlab};

/// Pinning the pages of a smaller batch costs more than copying it.
pub(super) const BATCH_BYTES_MIN: usize = 32 * KIB;

/// The parts from which the kernel reads, if a send has a large batch. Frame headers are copied,
/// because the caller reuses their buffers.
pub(super) fn lend(parts: &[SendPart], bytes_min: usize) -> Option<Rc<[SendPart]>> {
    let is_large =
        |part: &SendPart| matches!(part, SendPart::Value(batch) if batch.value_size() >= bytes_min);
    let share = |part: &SendPart| match part {
        SendPart::Bytes(bytes) => SendPart::Bytes(bytes.clone()),
        SendPart::Value(batch) => SendPart::Value(batch.clone()),
    };
    parts.iter().any(is_large).then(|| parts.iter().map(share).collect())
}

/// Takes a send out of the slab at its first completion, and leaves the lent parts in its place.
pub(super) fn take_send(ops: &mut OpSlab, id: OpId) -> Op {
    let op = ops.get(id);
    let Op::Send { state, .. } = op else { unreachable!("the operation is a send") };
    let parts = state.lent.clone().expect("only a zero-copy send completes twice");
    std::mem::replace(op, Op::Lent { parts })
}
