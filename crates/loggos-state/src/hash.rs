//! A hash over everything that was applied: slot, value and outcomes of each slot, chained.
//!
//! It is a part of the state. Replicas that applied the same values to the same state have the same
//! hash; once their states differ, their hashes differ for ever. The hashes at certain slots, the
//! same on every replica, are kept for a while, so that replicas at different slots can be compared
//! (`node/apply/divergence.rs`). The chain includes the checksum of each value, which is in every
//! batch, and not its bytes again. The hash is not cryptographic: it detects bugs, not attacks.

use std::collections::VecDeque;

use loggos_base::{Checksum, Slot};

use super::outcome::CommandOutcome;
use super::snapshot::{DecodeError, Decoder, Encoder};

/// The number of slots between the state hashes that replicas compare.
pub const STATE_HASH_INTERVAL: u64 = 1024;
/// The number of recent hashes that are kept for comparison with lagging replicas.
pub const STATE_HASHES_MAX: usize = 64;

/// The hash of the state after a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SlotStateHash {
    /// The last slot that the hash covers.
    pub slot: Slot,
    /// The hash after `slot` was applied.
    pub hash: u64,
}

/// The running hash of all applied slots, and its values at recent comparison slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StateHash {
    hash: u64,
    hashes: VecDeque<SlotStateHash>,
}

pub(super) fn mix(hash: u64, number: u64) -> u64 {
    let mixed = (hash ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ mixed >> 29
}

impl StateHash {
    /// Mixes an applied slot into the running hash, along with `counters` from the resulting state.
    pub(super) fn add(
        &mut self,
        slot: Slot,
        value: Checksum,
        outcomes: &[CommandOutcome],
        counters: [u64; 3],
        interval: u64,
    ) {
        let head = [slot.0, u64::from(value.0)].into_iter().chain(counters);
        let hash = head.fold(self.hash, mix);
        let numbers = outcomes.iter().flat_map(CommandOutcome::numbers);
        self.hash = numbers.fold(hash, mix);
        if slot.0.is_multiple_of(interval) {
            if self.hashes.len() == STATE_HASHES_MAX {
                self.hashes.pop_front();
            }
            self.hashes.push_back(SlotStateHash { slot, hash: self.hash });
        }
    }

    /// The hashes that are kept, the oldest first.
    pub(super) fn hashes(&self) -> &VecDeque<SlotStateHash> {
        &self.hashes
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.put_u64(self.hash);
        out.put_u32(self.hashes.len() as u32);
        for kept in &self.hashes {
            out.put_u64(kept.slot.0);
            out.put_u64(kept.hash);
        }
    }

    /// Decodes the output of [`StateHash::encode`]. `applied` is the state's last applied slot.
    pub(super) fn decode(from: &mut Decoder<'_>, applied: Slot) -> Result<StateHash, DecodeError> {
        let wrong = |what| Err(DecodeError::Wrong(what));
        let mut read = StateHash { hash: from.u64()?, hashes: VecDeque::new() };
        let count = from.u32()? as usize;
        if count > STATE_HASHES_MAX {
            return wrong("it has too many hashes");
        }
        for _ in 0..count {
            let kept = SlotStateHash { slot: Slot(from.u64()?), hash: from.u64()? };
            let before = read.hashes.back().map_or(Slot::NONE, |kept| kept.slot);
            if kept.slot <= before || kept.slot > applied {
                return wrong("its hashes are out of order");
            }
            read.hashes.push_back(kept);
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::Position;

    use super::*;
    use crate::PositionRange;

    fn chain(slots: u64, wrong_at: u64) -> StateHash {
        let mut hash = StateHash::default();
        for slot in 1..=slots {
            let first = Position(slot + u64::from(slot == wrong_at));
            let outcome = CommandOutcome::Appended(PositionRange { first, records: 1 });
            hash.add(Slot(slot), Checksum(slot as u32 ^ 7), &[outcome], [slot, 0, 0], 16);
        }
        hash
    }

    #[test]
    fn different_outcome_changes_later_hashes() {
        let (right, wrong) = (chain(200, 0), chain(200, 100));
        assert_eq!(right.hashes().len(), 12);
        for (right, wrong) in right.hashes().iter().zip(wrong.hashes()) {
            assert_eq!(right.slot, wrong.slot);
            assert_eq!(right.hash == wrong.hash, right.slot < Slot(100), "{right:?}");
        }
    }

    #[test]
    fn keeps_latest_hashes() {
        let hash = chain(16 * 100, 0);
        let slots: Vec<u64> = hash.hashes().iter().map(|kept| kept.slot.0).collect();
        assert_eq!(slots, (37..=100).map(|kept| kept * 16).collect::<Vec<_>>());
    }
}
