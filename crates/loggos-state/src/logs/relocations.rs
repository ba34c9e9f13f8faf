//! Applies relocations ([`crate::relocation`]) to the logs, and tells the leader which records to
//! relocate next.

use std::ops::RangeInclusive;

use loggos_base::{LogId, Position, Slot, Span};

use super::Logs;
use crate::relocation::Relocation;
use crate::runs::{CopyOrder, KeptRun, Runs};

impl Logs {
    /// Records that `slot` holds copies of the log's records. Returns `false` if they are ignored.
    pub(crate) fn relocate(&mut self, slot: Slot, log: LogId, relocation: &Relocation<'_>) -> bool {
        if !self.is_current(log, relocation) {
            return false;
        }
        let sweep_slot = self.cleanings.sweep_slot(log);
        // A command from an earlier leader may repeat records whose removal was already counted.
        let source = self.runs(log).find(|run| relocation.first < run.end);
        let is_first_copy = source.is_some_and(|run| run.slot < sweep_slot);
        let Some(state) = self.tails.get_mut(log) else { return false };
        let Some(due) = self.kept.relocate(slot, (log, state.tail), relocation, sweep_slot) else {
            return false;
        };
        state.next_point_slot = due;
        let records = relocation.timestamps.records() as u32;
        self.spans.push(Span { log, first: relocation.first, records });
        if let Some(swept) = &relocation.swept {
            let freed = if is_first_copy { &swept.freed[..] } else { &[] };
            self.note_swept(log, relocation.first, swept.tombstones_end, freed);
        }
        true
    }

    /// The logs whose lowest needed slot is one of `slots`, each with the records to copy first to
    /// free that slot.
    pub fn beginning_in(
        &self,
        slots: RangeInclusive<Slot>,
        order: CopyOrder,
    ) -> impl Iterator<Item = (LogId, KeptRun)> {
        let pick = move |runs: &Runs, sweep_slot| Some(runs.next_to_copy(order, sweep_slot));
        let logs = self.kept.beginning_in(slots);
        logs.filter_map(move |log| Some((log, self.run_to_copy(log, pick)?)))
    }

    /// The records that segment compaction copies next, after those that it copied last.
    pub fn rest_of_lap(&self, log: LogId) -> Option<KeptRun> {
        self.run_to_copy(log, Runs::rest_of_lap)
    }

    /// The records to copy next in order to reach the one at `position`. A lap may have to pass
    /// other runs first.
    pub fn run_towards(&self, log: LogId, position: Position, order: CopyOrder) -> Option<KeptRun> {
        self.run_to_copy(log, |runs, sweep_slot| match order {
            CopyOrder::Positions => runs.lap_towards(position, sweep_slot),
            CopyOrder::Slots => runs.holding(position, sweep_slot),
        })
    }

    /// The records to copy in order to merge runs, if the log has many. `choice` selects where a
    /// merge begins. Without it, the merge continues after the latest copies.
    pub fn fragment(&self, log: LogId, choice: Option<usize>) -> Option<KeptRun> {
        let pick = |runs: &Runs, sweep_slot| match choice {
            Some(choice) => runs.fragment(choice, sweep_slot),
            None => runs.rest_of_lap(sweep_slot).filter(|_| runs.is_fragmented()),
        };
        self.run_to_copy(log, pick).filter(|run| !run.is_original)
    }

    /// The run that `pick` selects. It ends where a running sweep ends, because a relocation either
    /// belongs to that sweep or does not.
    fn run_to_copy(
        &self,
        log: LogId,
        pick: impl FnOnce(&Runs, Slot) -> Option<usize>,
    ) -> Option<KeptRun> {
        let sweep_slot = self.cleanings.sweep_slot(log);
        let run = self.kept.run((log, self.tail(log)?), |runs| pick(runs, sweep_slot))?;
        let sweep_end = self.cleanings.sweep_end(log).filter(|end| run.first < *end);
        Some(KeptRun { end: sweep_end.map_or(run.end, |end| end.min(run.end)), ..run })
    }
}
