//! The layouts (record positions) of slots that a snapshot covers and whose values the log lacks.
//!
//! A replica asks for this before it installs a snapshot (`snapshots.rs`), and keeps it with its
//! checkpoints until the values arrive (`backfill.rs`). Any replica that has advanced past a slot,
//! by applying it or through a snapshot, therefore knows its layout.
//!
//! The table holds the newest slots only, up to [`TABLE_BYTES_MAX`]. For an older slot, at least
//! one other replica that has applied it must survive when its value is fetched.
//!
//! An example shows why the table matters. Replica 1 gets slot 7 chosen with 2, which lacks slot 6
//! and so has not applied it. Replica 3 was down, and gets a snapshot from 1, which covers both.
//! Replica 1 is then permanently lost. Only 2 has the value of slot 7, and only 3 knows the state
//! after it: by 3's table, 2 sees that it holds the chosen value, and where its records are. It
//! resumes from 3's state, and 3 gets the value.
//!
//! Each slot has a ballot that is not below the one that chose its value. *A value that was
//! accepted at that ballot or above is the chosen one*: from the ballot that chose it on, every
//! proposal for the slot has this value (Lamport, *Paxos Made Simple*, section 2.2, P2b). The table
//! records the ballot at which the sender's log holds the value:
//! - A leader that counts the acceptances of a quorum holds it at the ballot that they name.
//! - A follower treats it as chosen if it holds it at the ballot of the leader that says so.
//! - A value that is learnt comes with the ballot at which its source holds it.
//!
//! ```text
//! a row: u64 slot, u64 round, u16 node, u32 bytes of the layout, the layout (`log::encode_layout`)
//! ```

use std::collections::BTreeMap;
use std::rc::Rc;

use loggos_base::limits::MIB;
use loggos_base::{Ballot, Checksum, NodeId, Slot, SlotLayout};
use loggos_log::{decode_layout, encode_layout, encoded_layout_bytes};
use loggos_protocol::FieldWriter;

/// The size limit of a table: about 300,000 slots with one log each, or 250 with 4,000 logs each. A
/// lagging replica accepts at most 32 MiB of values, whose layouts are less than half as large, so
/// they always fit. On a full disk, a replica keeps fewer rows.
pub(crate) const TABLE_BYTES_MAX: usize = 16 * MIB;

const MAGIC: u32 = u32::from_le_bytes(*b"LgT1");
const ROW_HEAD_BYTES: usize = 22;
const CUT_OFF: &str = "the table of layouts is cut off";

/// The metadata of a chosen slot, without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChosenSlot {
    /// A value accepted at this ballot or above is the chosen one.
    pub ballot: Ballot,
    pub layout: Rc<SlotLayout>,
}

impl ChosenSlot {
    fn row_bytes(&self) -> usize {
        ROW_HEAD_BYTES + encoded_layout_bytes(&self.layout)
    }
}

/// The metadata of the chosen slots that the log lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LayoutTable {
    slots: BTreeMap<Slot, ChosenSlot>,
    bytes: usize,
}

impl LayoutTable {
    pub(crate) fn get(&self, slot: Slot) -> Option<&ChosenSlot> {
        self.slots.get(&slot)
    }

    /// The size of all rows, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn insert(&mut self, slot: Slot, chosen: ChosenSlot) {
        self.bytes += chosen.row_bytes();
        self.bytes -= self.slots.insert(slot, chosen).map_or(0, |old| old.row_bytes());
    }

    /// Drops the oldest rows until the others take `bytes_max` at most. Returns whether it has
    /// dropped any.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) -> bool {
        let is_over = self.bytes > bytes_max;
        while self.bytes > bytes_max {
            let (_, oldest) = self.slots.pop_first().expect("the bytes belong to rows");
            self.bytes -= oldest.row_bytes();
        }
        is_over
    }

    /// Adds the rows that another replica has sent.
    pub(crate) fn add_rows(&mut self, rows: &[u8]) -> Result<(), &'static str> {
        let mut rest = rows;
        while !rest.is_empty() {
            let (slot, chosen, behind) = decode_row(rest)?;
            self.insert(slot, chosen);
            rest = behind;
        }
        Ok(())
    }

    /// Adds the rows of `other`, then drops the oldest rows if the table is too large.
    pub(crate) fn merge(&mut self, other: &LayoutTable) {
        other.slots.iter().for_each(|(slot, chosen)| self.insert(*slot, chosen.clone()));
        self.shrink_to(TABLE_BYTES_MAX);
    }

    /// Keeps only the rows of the slots for which `is_missing` returns true.
    pub(crate) fn retain(&mut self, is_missing: impl Fn(Slot) -> bool) {
        self.slots.retain(|slot, _| is_missing(*slot));
        self.bytes = self.slots.values().map(ChosenSlot::row_bytes).sum();
    }

    // ---- in checkpoints ---------------------------------------------------------------------

    /// Prepends the table to the encoded state `machine`, unless the table is empty. The format is
    /// a magic number, the size of the rows as a u32, the rows, and a checksum.
    pub(crate) fn encode_before(&self, machine: Vec<u8>) -> Vec<u8> {
        if self.slots.is_empty() {
            return machine;
        }
        let mut out = Vec::new();
        out.put_u32(MAGIC);
        out.put_u32(0);
        self.slots.iter().for_each(|(slot, chosen)| put_row(*slot, chosen, &mut out));
        let bytes = out.len() as u32 - 8;
        out[4..8].copy_from_slice(&bytes.to_le_bytes());
        out.put_u32(Checksum::of(&out).0);
        out.extend_from_slice(&machine);
        out
    }

    /// Splits a checkpoint's state into the leading table and the remaining bytes.
    pub(crate) fn decode(state: &[u8]) -> Result<(LayoutTable, &[u8]), &'static str> {
        let mut table = LayoutTable::default();
        if !state.starts_with(&MAGIC.to_le_bytes()) {
            return Ok((table, state));
        }
        let (_, rest) = state.split_at(4);
        let (bytes, rest) = rest.split_first_chunk().ok_or(CUT_OFF)?;
        let size = u32::from_le_bytes(*bytes) as usize;
        let (rows, rest) = rest.split_at_checked(size).ok_or(CUT_OFF)?;
        let (checksum, rest) = rest.split_first_chunk().ok_or(CUT_OFF)?;
        if Checksum::of(&state[..8 + size]).0.to_le_bytes() != *checksum {
            return Err("the checksum of the table of layouts does not match");
        }
        table.add_rows(rows)?;
        Ok((table, rest))
    }
}

pub(crate) fn put_row(slot: Slot, chosen: &ChosenSlot, out: &mut Vec<u8>) {
    let layout = encode_layout(&chosen.layout);
    out.put_u64(slot.0);
    out.put_u64(chosen.ballot.round);
    out.put_u16(chosen.ballot.node.0);
    out.put_u32(layout.len() as u32);
    out.extend_from_slice(&layout);
}

fn decode_row(rows: &[u8]) -> Result<(Slot, ChosenSlot, &[u8]), &'static str> {
    let (head, rest) = rows.split_first_chunk::<ROW_HEAD_BYTES>().ok_or(CUT_OFF)?;
    let number = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight bytes"));
    let node = NodeId(u16::from_le_bytes([head[16], head[17]]));
    let size = u32::from_le_bytes([head[18], head[19], head[20], head[21]]) as usize;
    let (layout, rest) = rest.split_at_checked(size).ok_or(CUT_OFF)?;
    let (slot, ballot) = (Slot(number(0)), Ballot { round: number(8), node });
    if slot > Slot::MAX {
        return Err("the table of layouts names a slot over the limit");
    }
    let layout = Rc::new(decode_layout(layout)?);
    Ok((slot, ChosenSlot { ballot, layout }, rest))
}

#[cfg(test)]
mod tests {
    use loggos_base::Position;

    use super::*;

    fn table() -> LayoutTable {
        let row = |slot: u64| {
            let ballot = Ballot { round: slot / 3, node: NodeId(2) };
            let layout = Rc::new(SlotLayout::simple(Position(slot * 10), 3));
            (Slot(slot), ChosenSlot { ballot, layout })
        };
        let mut table = LayoutTable::default();
        (4..9).map(row).for_each(|(slot, chosen)| table.insert(slot, chosen));
        table
    }

    #[test]
    fn stands_before_the_state() {
        let table = table();
        let state = table.encode_before(b"state".to_vec());
        assert_eq!(LayoutTable::decode(&state), Ok((table, &b"state"[..])));
        let without = LayoutTable::default();
        assert_eq!(without.encode_before(b"state".to_vec()), b"state");
        assert_eq!(LayoutTable::decode(b"state"), Ok((without, &b"state"[..])));
    }

    #[test]
    fn damage_is_found() {
        let bytes = table().encode_before(Vec::new());
        for at in 4..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 4;
            assert!(LayoutTable::decode(&flipped).is_err(), "byte {at}");
            assert!(LayoutTable::decode(&bytes[..at]).is_err(), "cut at {at}");
        }
    }
}
