//! The applied slots that the log lacks: slots covered by a received snapshot, and slots whose
//! entry is damaged (`repair/damage.rs`). Pure; owned by [`crate::Log`].
//!
//! The node fetches the ones with retained records (`node/catch_up/backfill.rs`), in order. Startup
//! derives the missing slots from the log's contents, so the only persistent state is the last slot
//! that a snapshot covers (`checkpoint.rs`).

use loggos_base::Slot;

/// Slots that are not in the log, as ranges in rising order, with a gap between any two.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MissingSlots {
    ranges: Vec<(Slot, Slot)>,
    /// Rises with each change.
    version: u64,
}

impl MissingSlots {
    /// The slots in `(trimmed, last]` that are not in `held`. The `held` ranges must be sorted, and
    /// may overlap.
    pub(crate) fn between(trimmed: Slot, last: Slot, held: &[(Slot, Slot)]) -> MissingSlots {
        let (mut ranges, mut through) = (Vec::new(), trimmed);
        for (first, end) in held.iter().copied().chain([(last.next(), last.next())]) {
            let gap = (through.next(), Slot(first.0.saturating_sub(1)).min(last));
            if gap.0 <= gap.1 {
                ranges.push(gap);
            }
            through = through.max(end);
        }
        MissingSlots { ranges, version: 1 }
    }

    /// Marks the slots from `first` to `last` as missing. They must be above all other missing
    /// slots.
    pub(crate) fn add(&mut self, first: Slot, last: Slot) {
        assert!(self.last() < first && first <= last, "a snapshot replaces only older slots");
        self.version += 1;
        match self.ranges.last_mut() {
            Some(range) if range.1.next() == first => range.1 = last,
            _ => self.ranges.push((first, last)),
        }
    }

    /// Like [`MissingSlots::add`], for slots below all other missing ones.
    pub(crate) fn add_oldest(&mut self, first: Slot, last: Slot) {
        let later = std::mem::replace(&mut self.ranges, vec![(first, last)]);
        self.version += 1;
        later.into_iter().for_each(|(first, last)| self.add(first, last));
    }

    /// The index of the first range that does not end before `slot`.
    fn place(&self, slot: Slot) -> usize {
        self.ranges.partition_point(|(_, last)| *last < slot)
    }

    /// Marks the slot as missing. Returns false if it already was.
    pub(crate) fn insert(&mut self, slot: Slot) -> bool {
        let at = self.place(slot);
        if self.ranges.get(at).is_some_and(|(first, _)| *first <= slot) {
            return false;
        }
        self.version += 1;
        let joins_next = self.ranges.get(at).is_some_and(|(first, _)| *first == slot.next());
        let joins_last = at > 0 && self.ranges[at - 1].1.next() == slot;
        match (joins_last, joins_next) {
            (true, true) => {
                self.ranges[at - 1].1 = self.ranges[at].1;
                self.ranges.remove(at);
            }
            (true, false) => self.ranges[at - 1].1 = slot,
            (false, true) => self.ranges[at].0 = slot,
            (false, false) => self.ranges.insert(at, (slot, slot)),
        }
        true
    }

    /// Rises with each change of the slots.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.first_from(slot).is_some_and(|(first, _)| first == slot)
    }

    /// The highest missing slot, or 0 if there is none.
    pub(crate) fn last(&self) -> Slot {
        self.ranges.last().map_or(Slot::NONE, |(_, last)| *last)
    }

    /// The first range of missing slots from `slot` on.
    pub(crate) fn first_from(&self, slot: Slot) -> Option<(Slot, Slot)> {
        let (first, last) = self.ranges.get(self.place(slot))?;
        Some((slot.max(*first), *last))
    }

    pub(crate) fn count_from(&self, slot: Slot) -> u64 {
        let ranges = self.ranges.iter().filter(|(_, last)| *last >= slot);
        ranges.map(|(first, last)| (*first).max(slot).distance_to(*last) + 1).sum()
    }

    /// Marks the slot as present. Returns whether it was missing.
    pub(crate) fn remove(&mut self, slot: Slot) -> bool {
        if !self.has(slot) {
            return false;
        }
        self.version += 1;
        let at = self.place(slot);
        let (first, last) = self.ranges[at];
        let parts = [(first, Slot(slot.0 - 1)), (slot.next(), last)];
        self.ranges.splice(at..=at, parts.into_iter().filter(|(first, last)| first <= last));
        true
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::rng::Rng;

    use super::*;

    #[test]
    fn agrees_with_a_plain_set() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let (trimmed, last) = (rng.below(5), 5 + rng.below(20));
            let mut draw_range = || {
                let first = 1 + rng.below(28);
                (Slot(first), Slot(first + rng.below(4)))
            };
            let mut held: Vec<(Slot, Slot)> = (0..seed % 5).map(|_| draw_range()).collect();
            held.sort_unstable();
            let is_held = |slot: &u64| held.iter().any(|(a, b)| (a.0..=b.0).contains(slot));
            let mut plain: Vec<u64> = (trimmed + 1..=last).filter(|slot| !is_held(slot)).collect();
            let mut missing = MissingSlots::between(Slot(trimmed), Slot(last), &held);
            if rng.below(2) == 0 {
                let first = last + 1 + rng.below(2);
                missing.add(Slot(first), Slot(first + 3));
                plain.extend(first..=first + 3);
            }
            for _ in 0..rng.below(6) {
                let slot = 1 + rng.below(35);
                assert_eq!(missing.insert(Slot(slot)), !plain.contains(&slot), "seed {seed}");
                plain.push(slot);
                plain.sort_unstable();
                plain.dedup();
                let is_apart = |pair: &[(Slot, Slot)]| pair[0].1.next() < pair[1].0;
                assert!(missing.ranges.windows(2).all(is_apart), "seed {seed}: {missing:?}");
            }
            loop {
                assert_eq!(missing.last().0, plain.last().copied().unwrap_or(0), "seed {seed}");
                let from = rng.below(30);
                let next = plain.iter().copied().find(|slot| *slot >= from);
                assert_eq!(missing.first_from(Slot(from)).map(|(first, _)| first.0), next);
                let count = plain.iter().filter(|slot| **slot >= from).count() as u64;
                assert_eq!(missing.count_from(Slot(from)), count, "seed {seed}");
                if plain.is_empty() {
                    break;
                }
                let slot = 1 + rng.below(35);
                assert_eq!(missing.remove(Slot(slot)), plain.contains(&slot));
                plain.retain(|other| *other != slot);
            }
            assert_eq!(missing.ranges, []);
        }
    }
}
