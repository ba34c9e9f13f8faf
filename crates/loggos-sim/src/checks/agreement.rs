//! Agreement: one value per slot, on every replica, for ever.
//!
//! Property: whenever any replica applies a slot, at any time, restarts and replays included, the
//! value and the results of its commands are those of the first replica that applied it; and every
//! replica applies every slot in order, without a gap, from slot 1 or from its checkpoint. A
//! snapshot may take it further, never back. (The reference model checks the states in both.)

use std::rc::Rc;

use loggos_base::sectors::entry_size;
use loggos_base::{Checksum, NodeId, Slot, SlotLayout};
use loggos_node::node::AppliedSlot;

use super::Violation;

const NAME: &str = "agreement";

struct Truth {
    checksum: Checksum,
    size: usize,
    layout: Rc<SlotLayout>,
    by: NodeId,
}

/// The first applied value of each slot, starting at slot 1.
pub(crate) struct Agreement {
    truth: Vec<Truth>,
    /// The last slot each node applied since it started.
    applied: Vec<Slot>,
}

impl Agreement {
    pub(crate) fn new(nodes: usize) -> Agreement {
        let applied = vec![Slot::NONE; nodes];
        Agreement { truth: Vec::new(), applied }
    }

    /// Records a restart from the checkpoint at `slot` (0 if there is none).
    pub(crate) fn restarted(&mut self, node: NodeId, slot: Slot) {
        self.applied[usize::from(node.0) - 1] = slot;
    }

    /// Records that a node has installed the snapshot at `slot`.
    ///
    /// # Errors
    /// When it had applied the slot.
    pub(crate) fn installed(&mut self, node: NodeId, slot: Slot) -> Result<(), Violation> {
        let last = &mut self.applied[usize::from(node.0) - 1];
        if slot <= *last {
            let text = format!("node {node} installs the snapshot of slot {slot} after {last}");
            return Err(Violation::new(NAME, text));
        }
        *last = slot;
        Ok(())
    }

    /// The checksum of a slot's value, once some replica has applied it.
    pub(super) fn checksum(&self, slot: Slot) -> Option<Checksum> {
        let index = usize::try_from(slot.0).ok()?.checked_sub(1)?;
        self.truth.get(index).map(|truth| truth.checksum)
    }

    /// The bytes that the slots from `first` on take in a log.
    pub(super) fn entry_bytes_from(&self, first: Slot) -> u64 {
        let slots = self.truth.iter().skip(first.0 as usize - 1);
        slots.map(|truth| entry_size(truth.size) as u64).sum()
    }

    pub(super) fn slots(&self) -> usize {
        self.truth.len()
    }

    /// A node has applied a slot. Returns whether it is the first to do so.
    ///
    /// # Errors
    /// When it differs from what another replica has applied, or passes a gap.
    pub(crate) fn applied(
        &mut self,
        node: NodeId,
        applied: &AppliedSlot,
    ) -> Result<bool, Violation> {
        let last = &mut self.applied[usize::from(node.0) - 1];
        let slot = applied.slot;
        if slot != last.next() {
            let text = format!("node {node} applies slot {slot} after slot {last}");
            return Err(Violation::new(NAME, text));
        }
        *last = slot;
        let (checksum, size) = (applied.batch.checksum(), applied.batch.value_size());
        let index = slot.0 as usize - 1;
        let Some(truth) = self.truth.get(index) else {
            assert_eq!(index, self.truth.len(), "the first to apply it applied all before");
            let layout = applied.layout.clone();
            self.truth.push(Truth { checksum, size, layout, by: node });
            return Ok(true);
        };
        let same =
            truth.checksum == checksum && truth.size == size && truth.layout == applied.layout;
        if !same {
            let text = format!(
                "slot {slot}: node {node} applies {size} bytes {checksum} as {:?}, node {} had \
                 applied {} bytes {} as {:?}",
                applied.layout, truth.by, truth.size, truth.checksum, truth.layout,
            );
            return Err(Violation::new(NAME, text));
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{Ballot, Batch, BlockPool, Position};

    use super::*;

    fn applied(slot: u64, value: &[u8]) -> AppliedSlot {
        AppliedSlot {
            slot: Slot(slot),
            ballot: Ballot::NONE,
            layout: Rc::new(SlotLayout::simple(Position(slot), 1)),
            batch: Batch::copy_of(&BlockPool::new(0), value),
        }
    }

    #[test]
    fn finds_other_value_and_gap() {
        let mut agreement = Agreement::new(3);
        assert_eq!(agreement.applied(NodeId(1), &applied(1, b"a")), Ok(true));
        assert_eq!(agreement.applied(NodeId(2), &applied(1, b"a")), Ok(false));
        assert!(agreement.applied(NodeId(3), &applied(1, b"b")).is_err());
        assert!(agreement.applied(NodeId(2), &applied(3, b"c")).is_err());
        agreement.restarted(NodeId(1), Slot::NONE);
        assert_eq!(agreement.applied(NodeId(1), &applied(1, b"a")), Ok(false));
    }
}
