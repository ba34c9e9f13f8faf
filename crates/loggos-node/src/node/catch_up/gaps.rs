//! The retained records that a replica lacks, by log and position.
//!
//! After a snapshot, a replica knows which *slots* it has yet to fetch, but not which records they
//! hold. That matters when the members that had those slots are permanently lost: `loggos recover`
//! and the status must name the records, and segment compaction must put a marked record at each
//! position once an operator gives them up. So the gaps are computed as the retained positions
//! minus those in the slots that the log holds.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_base::{LogId, Position, Slot, SlotLayout};
use loggos_io::Storage;
use loggos_log::{Log, LogError};
use loggos_state::{KeptRun, Logs, StateMachine};
use tracing::warn;

/// The retained records that are missing from this replica's disk.
#[derive(Debug)]
pub struct Gaps {
    /// The highest missing slot. The status, and an operator's request to give up the lost records,
    /// use this one number to refer to all missing slots.
    last_slot: Slot,
    /// The missing ranges of records of each log, sorted by position.
    by_log: BTreeMap<LogId, Vec<KeptRun>>,
}

impl Gaps {
    /// Compares the kept records of `logs` with the layouts of all slots in `log`. Blocks.
    ///
    /// # Errors
    /// An index footer cannot be read.
    pub(crate) fn find<S: Storage>(
        storage: &mut S,
        log: &mut Log,
        logs: &Logs,
    ) -> Result<Gaps, LogError> {
        let runs = logs.ids().into_iter().map(|id| (id, Vec::from_iter(logs.runs(id))));
        let by_log = runs.filter(|(_, runs)| !runs.is_empty()).collect();
        let mut gaps = Gaps { last_slot: log.trimmed(), by_log };
        // A remaining segment may have an entry for a removed slot, but the log does not serve it.
        let removed = log.removed_through();
        log.visit_layouts(storage, &mut |slot, layout| {
            if slot > removed {
                gaps.note_held(slot, layout);
            }
        })?;
        Ok(gaps)
    }

    /// Like [`Gaps::find`], but returns `None` if no needed slot is missing, or after an error.
    pub(crate) fn find_if_any<S: Storage>(
        storage: &mut S,
        log: &mut Log,
        machine: &StateMachine,
    ) -> Option<Gaps> {
        log.missing_from(machine.first_needed_slot())?;
        let gaps = Gaps::find(storage, log, machine.logs());
        gaps.inspect_err(|error| warn!(%error, "cannot tell which records the log lacks")).ok()
    }

    pub(crate) fn last_slot(&self) -> Slot {
        self.last_slot
    }

    /// Updates the gaps after a missing slot has been appended to `log`.
    pub(crate) fn note_fetched(&mut self, slot: Slot, layout: &SlotLayout, log: &Log) {
        self.last_slot = self.last_slot.min(log.trimmed());
        self.note_held(slot, layout);
    }

    /// Closes the gaps that a slot in the log fills. Only the newest copy of a record counts,
    /// because segment compaction reads no other.
    fn note_held(&mut self, slot: Slot, layout: &SlotLayout) {
        self.close(layout, |gap| gap.is_original != layout.is_relocated() && gap.slot <= slot);
    }

    /// Closes the gaps that a newly applied slot fills with records copied by segment compaction.
    pub(crate) fn note_applied(&mut self, layout: &SlotLayout) {
        self.close(layout, |_| layout.is_relocated());
    }

    /// Removes the records of `layout` from the gaps that `counts_for` selects.
    fn close(&mut self, layout: &SlotLayout, counts_for: impl Fn(&KeptRun) -> bool) {
        for span in &layout.spans {
            let Some(gaps) = self.by_log.get_mut(&span.log) else { continue };
            let cut = |gap: &KeptRun| {
                if !counts_for(gap) {
                    return [Some(*gap), None];
                }
                let before = KeptRun { end: gap.end.min(span.first), ..*gap };
                let after = KeptRun { first: gap.first.max(span.end()), ..*gap };
                [before, after].map(|part| (part.first < part.end).then_some(part))
            };
            *gaps = gaps.iter().flat_map(cut).flatten().collect();
            if gaps.is_empty() {
                self.by_log.remove(&span.log);
            }
        }
    }

    /// The end of the gap that contains this position.
    pub(crate) fn end_of(&self, log: LogId, position: Position) -> Option<Position> {
        let gaps = self.by_log.get(&log)?;
        gaps.iter().find(|gap| (gap.first..gap.end).contains(&position)).map(|gap| gap.end)
    }

    /// The ranges of missing positions that `logs` has neither trimmed nor moved to the tier.
    pub fn kept<'a>(&'a self, logs: &'a Logs) -> impl Iterator<Item = (LogId, Range<u64>)> + 'a {
        let gaps =
            self.by_log.iter().flat_map(|(log, gaps)| gaps.iter().map(move |gap| (log, gap)));
        gaps.filter_map(|(log, gap)| {
            let first = logs.first_local(*log)?.max(gap.first);
            (first < gap.end).then_some((*log, first.0..gap.end.0))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_copies_close_a_gap() {
        let run = |first, end, slot, is_original| KeptRun {
            first: Position(first),
            end: Position(end),
            slot: Slot(slot),
            is_original,
        };
        let runs = vec![run(0, 10, 50, false), run(10, 40, 20, true)];
        let mut gaps = Gaps { last_slot: Slot(60), by_log: BTreeMap::from([(LogId(0), runs)]) };
        let original = |first, records| SlotLayout::simple(Position(first), records);
        let copy = |first, records| SlotLayout {
            timestamp_ms: SlotLayout::RELOCATED,
            ..original(first, records)
        };
        gaps.note_held(Slot(20), &original(5, 10));
        gaps.note_held(Slot(30), &original(25, 5));
        gaps.note_held(Slot(40), &copy(0, 10));
        gaps.note_held(Slot(50), &copy(0, 4));
        let left = [run(4, 10, 50, false), run(15, 25, 20, true), run(30, 40, 20, true)];
        assert_eq!(gaps.by_log[&LogId(0)], left);
        let ends =
            [3, 4, 10, 24, 25].map(|at| gaps.end_of(LogId(0), Position(at)).map(|end| end.0));
        assert_eq!(ends, [None, Some(10), None, Some(25), None]);

        gaps.note_applied(&copy(4, 16));
        assert_eq!(gaps.by_log[&LogId(0)], [run(20, 25, 20, true), run(30, 40, 20, true)]);
    }
}
