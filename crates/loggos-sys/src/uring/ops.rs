//! The operation slab: it owns all memory that the kernel may access.
//!
//! Used by the rest of `uring/`. Guarantee: an operation and its memory stay in the slab from its
//! submission until its last completion. The slots of the slab are reused; the generation in the
//! user data distinguishes an operation from the next one in the same slot.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use loggos_base::{BlockBuf, GroupId};
use loggos_io::{ConnId, FileId, FileOptions, SendPart, Sync, Token, WritePart};

use super::kernel_memory::{AcceptState, IoVecs, SendState, SocketAddress};

/// A sanity limit on operations in flight. The callers' own limits are far lower.
const OPS_MAX: usize = 1 << 20;

/// The user data of operations that own no memory and whose completion is ignored, such as cancels.
pub(super) const UNTRACKED: u64 = u64::MAX;

/// Identifies an operation in flight by its slab index and generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OpId(pub u64);

/// An operation with the memory it works on.
pub(super) enum Op {
    Read {
        token: Token,
        file: FileId,
        offset: u64,
        length: u32,
        buffer: BlockBuf,
    },
    Write(Write),
    /// The flush after a write that was not durable by itself.
    WriteFlush(Write),
    Allocate {
        token: Token,
        file: FileId,
        length: u64,
        keeps_size: bool,
    },
    Flush {
        token: Token,
        file: FileId,
    },
    Open {
        token: Token,
        name: String,
        path: CString,
        options: FileOptions,
    },
    Rename {
        token: Token,
        from: CString,
        to: CString,
    },
    Remove {
        token: Token,
        name: CString,
    },
    SyncFolder {
        token: Token,
        name: String,
        folder: OwnedFd,
    },
    Accept {
        listener: usize,
        state: Box<AcceptState>,
    },
    #[allow(dead_code, reason = "the kernel reads the address")]
    Connect {
        conn: ConnId,
        address: Box<SocketAddress>,
    },
    Receive {
        conn: ConnId,
    },
    Send {
        conn: ConnId,
        state: Box<SendState>,
    },
    /// Keeps the memory of a zero-copy send alive until the peer has acknowledged the bytes.
    #[allow(dead_code, reason = "the kernel reads the bytes")]
    Lent {
        parts: Rc<[SendPart]>,
    },
    Wake {
        value: Box<u64>,
    },
    /// A message to the ring of another thread, to wake it.
    Message {
        group: GroupId,
    },
}

impl Op {
    /// The kind of the operation, for messages.
    fn kind(&self) -> &'static str {
        match self {
            Op::Read { .. } => "read",
            Op::Write(_) => "write",
            Op::WriteFlush(_) | Op::Flush { .. } => "flush",
            Op::Allocate { .. } => "allocation",
            Op::Open { .. } => "opening of a file",
            Op::Rename { .. } => "renaming of a file",
            Op::Remove { .. } => "removal of a file",
            Op::SyncFolder { .. } => "flush of a folder",
            Op::Accept { .. } => "accept",
            Op::Connect { .. } => "connect",
            Op::Receive { .. } => "receive",
            Op::Send { .. } | Op::Lent { .. } => "send",
            Op::Wake { .. } | Op::Message { .. } => "wake",
        }
    }
}

/// A write with the memory it writes.
pub(super) struct Write {
    pub token: Token,
    pub file: FileId,
    pub offset: u64,
    pub length: u32,
    pub sync: Sync,
    /// Owns the memory that `iovecs` points to.
    #[allow(dead_code, reason = "the kernel reads the bytes")]
    pub parts: Vec<WritePart>,
    pub iovecs: IoVecs,
}

struct Slot {
    generation: u32,
    /// The number of retries after EINTR or EAGAIN.
    attempts: u32,
    op: Option<Op>,
}

/// All operations that are in flight or queued for submission.
#[derive(Default)]
pub(super) struct OpSlab {
    slots: Vec<Slot>,
    free: Vec<u32>,
}

impl OpSlab {
    /// Takes ownership of `op`.
    pub(super) fn insert(&mut self, op: Op) -> OpId {
        let index = self.free.pop().unwrap_or_else(|| {
            assert!(self.slots.len() < OPS_MAX, "over {OPS_MAX} operations in flight");
            self.slots.push(Slot { generation: 0, attempts: 0, op: None });
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        assert!(slot.op.is_none(), "a free slot holds nothing");
        slot.op = Some(op);
        slot.attempts = 0;
        OpId(u64::from(slot.generation) << 32 | u64::from(index))
    }

    fn slot(&mut self, id: OpId) -> &mut Slot {
        let (index, generation) = (id.0 as u32 as usize, (id.0 >> 32) as u32);
        let slot = &mut self.slots[index];
        assert_eq!(slot.generation, generation, "a completion names an operation in flight");
        slot
    }

    /// Returns the operation without removing it.
    pub(super) fn get(&mut self, id: OpId) -> &mut Op {
        self.slot(id).op.as_mut().expect("a completion names an operation in flight")
    }

    /// Increments the operation's attempt counter, and returns the new value.
    pub(super) fn attempt(&mut self, id: OpId) -> u32 {
        let slot = self.slot(id);
        slot.attempts += 1;
        slot.attempts
    }

    /// Removes the operation after its last completion.
    pub(super) fn remove(&mut self, id: OpId) -> Op {
        let slot = self.slot(id);
        slot.generation = slot.generation.wrapping_add(1) & 0x7fff_ffff;
        let op = slot.op.take().expect("a completion names an operation in flight");
        self.free.push(id.0 as u32);
        op
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) fn lent_count(&self) -> usize {
        self.slots.iter().filter(|slot| matches!(slot.op, Some(Op::Lent { .. }))).count()
    }

    /// The operations in the slab by kind: "2 x write, 1 x flush".
    pub(super) fn describe(&self) -> String {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        let ops = self.slots.iter().filter_map(|slot| slot.op.as_ref());
        ops.for_each(|op| *counts.entry(op.kind()).or_default() += 1);
        let kinds = counts.into_iter().map(|(kind, count)| format!("{count} x {kind}"));
        kinds.collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_slots_get_another_generation() {
        let mut slab = OpSlab::default();
        let first = slab.insert(Op::Receive { conn: ConnId(1) });
        let second = slab.insert(Op::Receive { conn: ConnId(2) });
        assert_ne!(first, second);
        slab.remove(first);
        let third = slab.insert(Op::Receive { conn: ConnId(3) });
        assert_eq!(third.0 as u32, first.0 as u32);
        assert_ne!(third, first);
        assert_eq!(slab.len(), 2);
        assert!([first, second, third].iter().all(|id| id.0 != UNTRACKED));
    }

    #[test]
    fn describes_operations_by_kind() {
        let mut slab = OpSlab::default();
        assert_eq!(slab.describe(), "");
        let flush = || Op::Flush { token: Token(1), file: FileId(1) };
        let first = slab.insert(flush());
        slab.insert(Op::Receive { conn: ConnId(1) });
        slab.insert(flush());
        assert_eq!(slab.describe(), "2 x flush, 1 x receive");
        slab.remove(first);
        assert_eq!(slab.describe(), "1 x flush, 1 x receive");
    }

    #[test]
    #[should_panic(expected = "names an operation in flight")]
    fn rejects_completions_of_older_operations() {
        let mut slab = OpSlab::default();
        let first = slab.insert(Op::Receive { conn: ConnId(1) });
        slab.remove(first);
        slab.insert(Op::Receive { conn: ConnId(2) });
        slab.remove(first);
    }
}
