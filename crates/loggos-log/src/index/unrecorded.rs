//! Counts the slots that the log holds and that a restart would not find yet. Pure; owned by the
//! checkpointer.
//!
//! An entry contains a slot's value, but not the positions of its records. Startup computes those
//! by applying the slot again, which it does only for slots above its checkpoint. For every other
//! slot it relies on an index footer or on the checkpoint's index. So a slot that arrives after a
//! checkpoint has covered it (it is fetched after a snapshot, or repaired) is *unrecorded* until a
//! newer checkpoint lists its entry.
//!
//! Crash example: a new member fetches the slots that its snapshot covers, and reports that it
//! holds every record. The old members are removed. After a restart it finds the entries, treats
//! them as superseded, and asks its peers, which are all in the same state.
//!
//! Both checkpoints must list the entry, because startup falls back on the older one if the newer
//! one is damaged.

/// Counts of the slots that arrived late, by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LateSlots {
    /// Slots that a snapshot covers.
    pub fetched: u64,
    /// Slots whose earlier entry is damaged.
    pub repaired: u64,
}

impl LateSlots {
    pub fn is_empty(self) -> bool {
        self == LateSlots::default()
    }
}

/// How many late slots there have been since the log was opened, and how many are recorded.
#[derive(Debug, Default)]
pub(crate) struct UnrecordedSlots {
    arrived: LateSlots,
    /// The late slots that the checkpoint being written lists.
    listed: LateSlots,
    /// The late slots that each of the two checkpoint files lists.
    recorded: [LateSlots; 2],
}

impl UnrecordedSlots {
    pub(crate) fn note_fetched(&mut self) {
        self.arrived.fetched += 1;
    }

    pub(crate) fn note_repaired(&mut self) {
        self.arrived.repaired += 1;
    }

    /// The index of a new checkpoint is encoded. It lists every slot that has arrived so far.
    pub(crate) fn on_checkpoint_begun(&mut self) {
        self.listed = self.arrived;
    }

    /// Called once the new checkpoint is durable. `file` is the index of the file that holds it.
    pub(crate) fn on_checkpoint_durable(&mut self, file: usize) {
        self.recorded[file] = self.listed;
    }

    /// The late slots that at least one checkpoint does not list.
    pub(crate) fn count(&self) -> LateSlots {
        let [first, second] = self.recorded;
        LateSlots {
            fetched: self.arrived.fetched - first.fetched.min(second.fetched),
            repaired: self.arrived.repaired - first.repaired.min(second.repaired),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_checkpoints_must_be_newer_than_the_slot() {
        let mut slots = UnrecordedSlots::default();
        slots.note_fetched();
        slots.on_checkpoint_begun();
        slots.note_repaired();
        slots.on_checkpoint_durable(0);
        assert_eq!(slots.count(), LateSlots { fetched: 1, repaired: 1 });
        slots.on_checkpoint_begun();
        slots.on_checkpoint_durable(1);
        assert_eq!(slots.count(), LateSlots { fetched: 0, repaired: 1 });
        slots.on_checkpoint_begun();
        slots.on_checkpoint_durable(0);
        assert!(slots.count().is_empty());
    }
}
