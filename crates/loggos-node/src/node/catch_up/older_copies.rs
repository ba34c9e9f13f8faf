//! The superseded copies that a replica still has of its missing records.
//!
//! Segment compaction moves records to newer slots. If those slots are lost, an earlier copy may be
//! all that is left of a record. [`super::gaps`] lists such copies here, so that the log keeps
//! their segments and compaction can copy them again.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_base::{LogId, Position, Slot};

/// The number of spans that share one entry. A higher limit saves memory, but a trim frees the
/// segments later.
const SPANS_PER_STRETCH_MAX: u16 = 256;

/// Consecutive records of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stretch {
    pub end: Position,
    /// The records are in the slots from `first_slot` to `last_slot`.
    pub first_slot: Slot,
    pub last_slot: Slot,
    spans: u16,
}

#[derive(Debug, Default)]
pub(super) struct OlderCopies {
    /// They do not overlap, and are sorted by log and first position.
    stretches: BTreeMap<(LogId, Position), Stretch>,
    /// Whether a copy may have taken the place of a newer one, which a read would find instead.
    is_reordered: bool,
}

impl OlderCopies {
    /// Notes that `slot` holds these records.
    pub(super) fn insert(&mut self, log: LogId, positions: Range<Position>, slot: Slot) {
        if self.overlapping(log, positions.clone()).any(|(_, other)| other.last_slot > slot) {
            self.is_reordered = true;
        }
        self.remove(log, positions.clone());
        let Range { start, end } = positions;
        match self.stretches.range_mut((log, Position(0))..(log, start)).next_back() {
            Some((_, before))
                if before.end == start
                    && before.last_slot <= slot
                    && before.spans < SPANS_PER_STRETCH_MAX =>
            {
                *before = Stretch { end, last_slot: slot, spans: before.spans + 1, ..*before };
            }
            _ => {
                let stretch = Stretch { end, first_slot: slot, last_slot: slot, spans: 1 };
                self.stretches.insert((log, start), stretch);
            }
        }
    }

    pub(super) fn remove(&mut self, log: LogId, positions: Range<Position>) {
        for (first, stretch) in Vec::from_iter(self.overlapping(log, positions.clone())) {
            self.stretches.remove(&(log, first));
            if first < positions.start {
                self.stretches.insert((log, first), Stretch { end: positions.start, ..stretch });
            }
            if positions.end < stretch.end {
                self.stretches.insert((log, positions.end), stretch);
            }
        }
    }

    /// Notes that a read has found the record before `next` in `slot`. The rest of its stretch then
    /// needs no earlier slot.
    pub(super) fn note_read(&mut self, log: LogId, next: Position, slot: Slot) {
        let before = self.stretches.range_mut((log, Position(0))..(log, next)).next_back();
        if let Some((_, before)) = before.filter(|(_, of)| next < of.end && !self.is_reordered) {
            let rest = Stretch { first_slot: before.first_slot.max(slot), ..*before };
            before.end = next;
            self.stretches.insert((log, next), rest);
        }
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(LogId, &Stretch) -> bool) {
        self.stretches.retain(|(log, _), stretch| keeps(*log, stretch));
    }

    /// Every stretch, with its log and its first position.
    pub(super) fn iter(&self) -> impl Iterator<Item = (LogId, Position, Stretch)> {
        self.stretches.iter().map(|((log, first), stretch)| (*log, *first, *stretch))
    }

    /// The lowest slot that holds one of the copies.
    pub(super) fn first_slot(&self) -> Option<Slot> {
        self.stretches.values().map(|stretch| stretch.first_slot).min()
    }

    /// The stretches that hold any of these positions, each with its first position.
    pub(super) fn overlapping(
        &self,
        log: LogId,
        Range { start, end }: Range<Position>,
    ) -> impl Iterator<Item = (Position, Stretch)> {
        let before = self.stretches.range((log, Position(0))..(log, start)).next_back();
        let before = before.filter(|(_, stretch)| start < stretch.end.min(end));
        let within = self.stretches.range((log, start)..(log, end));
        before.into_iter().chain(within).map(|((_, first), stretch)| (*first, *stretch))
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::rng::Rng;

    use super::*;

    #[test]
    fn stretches_agree_with_a_map_of_single_records() {
        let rng = &mut Rng::new(7);
        let (mut copies, mut model) = (OlderCopies::default(), BTreeMap::new());
        for _ in 0..3000 {
            let (log, first) = (LogId(rng.below(2) as _), rng.below(40));
            let drawn = first..first + 1 + rng.below(6);
            let positions = Position(drawn.start)..Position(drawn.end);
            if rng.below(3) == 0 {
                copies.remove(log, positions);
                drawn.for_each(|at| _ = model.remove(&(log, at)));
            } else {
                let slot = Slot(1 + rng.below(20));
                copies.insert(log, positions, slot);
                model.extend(drawn.map(|at| ((log, at), slot)));
            }
            let held = copies.iter().flat_map(|(log, first, stretch)| {
                (first.0..stretch.end.0).map(move |at| (log, at))
            });
            assert!(held.eq(model.keys().copied()));
            for ((log, at), slot) in &model {
                let at = Position(*at);
                let (_, stretch) = copies.overlapping(*log, at..at.plus(1)).next().unwrap();
                assert!((stretch.first_slot..=stretch.last_slot).contains(slot));
            }
        }
    }

    #[test]
    fn first_slot_rises_as_a_long_log_is_restored() {
        let (log, mut copies) = (LogId(3), OlderCopies::default());
        (0..1000).for_each(|at| copies.insert(log, Position(at)..Position(at + 1), Slot(at + 1)));
        assert_eq!((copies.stretches.len(), copies.first_slot()), (4, Some(Slot(1))));
        copies.remove(log, Position(0)..Position(600));
        assert_eq!(copies.first_slot(), Some(Slot(513)));

        copies.note_read(log, Position(700), Slot(700));
        assert_eq!(copies.first_slot(), Some(Slot(513)), "the new copies are not chosen yet");
        copies.remove(log, Position(600)..Position(700));
        assert_eq!(copies.first_slot(), Some(Slot(700)));
    }

    #[test]
    fn read_of_a_newer_copy_frees_no_slot_of_the_originals() {
        let (log, mut copies) = (LogId(3), OlderCopies::default());
        copies.insert(log, Position(0)..Position(1), Slot(5));
        (0..9).for_each(|at| copies.insert(log, Position(at)..Position(at + 1), Slot(at + 1)));
        copies.note_read(log, Position(1), Slot(5));
        copies.remove(log, Position(0)..Position(1));
        assert_eq!(copies.first_slot(), Some(Slot(1)));
    }
}
