//! The superseded copies that a replica still has of its missing records.
//!
//! Segment compaction moves records to newer slots. If those slots are lost, an earlier copy may be
//! all that is left of a record. [`super::gaps`] lists such copies here, so that the log keeps
//! their segments and compaction can copy them again.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_base::{LogId, Position, Slot};

/// The number of spans that share one entry. A higher limit saves memory, but frees restored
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

/// Stretches that do not overlap, by log and first position.
#[derive(Debug, Default)]
pub(super) struct OlderCopies(BTreeMap<(LogId, Position), Stretch>);

impl OlderCopies {
    /// Notes that `slot` holds these records.
    pub(super) fn insert(&mut self, log: LogId, positions: Range<Position>, slot: Slot) {
        self.remove(log, positions.clone());
        let Range { start, end } = positions;
        match self.0.range_mut((log, Position(0))..(log, start)).next_back() {
            Some((_, before))
                if before.end == start
                    && before.last_slot <= slot
                    && before.spans < SPANS_PER_STRETCH_MAX =>
            {
                *before = Stretch { end, last_slot: slot, spans: before.spans + 1, ..*before };
            }
            _ => {
                let stretch = Stretch { end, first_slot: slot, last_slot: slot, spans: 1 };
                self.0.insert((log, start), stretch);
            }
        }
    }

    pub(super) fn remove(&mut self, log: LogId, positions: Range<Position>) {
        for (first, stretch) in Vec::from_iter(self.overlapping(log, positions.clone())) {
            self.0.remove(&(log, first));
            if first < positions.start {
                self.0.insert((log, first), Stretch { end: positions.start, ..stretch });
            }
            if positions.end < stretch.end {
                self.0.insert((log, positions.end), stretch);
            }
        }
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(LogId, &Stretch) -> bool) {
        self.0.retain(|(log, _), stretch| keeps(*log, stretch));
    }

    /// The lowest slot that holds one of the copies.
    pub(super) fn first_slot(&self) -> Option<Slot> {
        self.0.values().map(|stretch| stretch.first_slot).min()
    }

    /// The parts of `positions` that have no copy, in order.
    pub(super) fn absent(
        &self,
        log: LogId,
        positions: Range<Position>,
    ) -> impl Iterator<Item = Range<Position>> {
        let Range { start: mut next, end } = positions;
        let held = self.overlapping(log, next..end).map(|(first, stretch)| first..stretch.end);
        held.chain(std::iter::once(end..end)).filter_map(move |held| {
            let absent = std::mem::replace(&mut next, held.end)..held.start;
            (!absent.is_empty()).then_some(absent)
        })
    }

    pub(super) fn holds(&self, log: LogId, position: Position) -> bool {
        self.overlapping(log, position..position.plus(1)).next().is_some()
    }

    /// The stretches that hold any of these positions, each with its first position.
    fn overlapping(
        &self,
        log: LogId,
        Range { start, end }: Range<Position>,
    ) -> impl Iterator<Item = (Position, Stretch)> {
        let before = self.0.range((log, Position(0))..(log, start)).next_back();
        let before = before.filter(|(_, stretch)| start < stretch.end.min(end));
        let within = self.0.range((log, start)..(log, end));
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
            let asked = first / 2..first + 5;
            let absent = copies.absent(log, Position(asked.start)..Position(asked.end));
            let absent = absent.flat_map(|part| part.start.0..part.end.0);
            assert!(absent.eq(asked.filter(|at| !model.contains_key(&(log, *at)))));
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
        assert_eq!((copies.0.len(), copies.first_slot()), (4, Some(Slot(1))));
        copies.remove(log, Position(0)..Position(600));
        assert_eq!(copies.first_slot(), Some(Slot(513)));
        assert!(copies.holds(log, Position(600)) && !copies.holds(log, Position(599)));
    }
}
