//! Applies sweeps (passes of compaction by key; see [`crate::cleaning`]) to the logs, and updates
//! the logs' sizes to match.

use loggos_base::{LogId, Position, Slot};
use loggos_protocol::internal_logs::is_internal;

use super::Logs;
use crate::cleaning::{Backlog, Cleanings};
use crate::cleaning_change::{CleaningChange, SweepPlan};
use crate::kept_records::{Boundary, LogEnd};
use crate::outcome::{AppendRejection, CommandOutcome};
use crate::relocation::Relocation;
use crate::runs::KeptRun;

impl Logs {
    #[inline]
    pub fn cleanings(&self) -> &Cleanings {
        &self.cleanings
    }

    /// The lowest slot from which this record may be read. Earlier copies may be uncleaned.
    #[inline]
    pub fn floor(&self, log: LogId, position: Position) -> Slot {
        let is_erased = position < self.participant.erased(log);
        if !is_erased && self.cleanings.get(log).is_none_or(|of| of.horizon <= position) {
            return Slot::NONE;
        }
        let run = self.runs(log).find(|run| (run.first..run.end).contains(&position));
        // In the tier, aborted records are gaps, but no local copy has had them removed.
        run.map_or(if is_erased { Slot::MAX } else { Slot::NONE }, |run| run.slot)
    }

    /// A slot below which every copy of this record has been replaced by a newer one, or by the
    /// tier's.
    pub fn oldest_copy(&self, log: LogId, position: Position) -> Slot {
        let run = self.runs(log).find(|run| (run.first..run.end).contains(&position));
        run.map_or(Slot::MAX, |run| run.slot)
    }

    /// The position from which the copies in `slot` are like the newest ones. Below it, they may
    /// hold records that a later sweep has cleaned or erased.
    pub fn unswept_from(&self, log: LogId, slot: Slot) -> Position {
        if slot > self.cleanings.sweep_slot(log) {
            return Position(0);
        }
        let horizon = self.cleanings.get(log).map_or(Position(0), |of| of.horizon);
        horizon.max(self.participant.erased(log))
    }

    /// Whether the log's local records may have gaps. The tier must not take such records.
    pub fn has_gaps(&self, log: LogId) -> bool {
        self.cleanings.get(log).is_some_and(|of| Some(of.horizon) > self.first_local(log))
    }

    /// Whether an upload of the log's records would be ignored, because of a sweep.
    pub fn refuses_uploads(&self, log: LogId) -> bool {
        self.has_gaps(log) || self.cleanings.sweep_end(log).is_some()
    }

    /// Whether compaction keeps the log's records out of the tier.
    pub fn stays_local(&self, log: LogId) -> bool {
        self.refuses_uploads(log) || self.cleanings.get(log).is_some_and(|of| of.settings.is_some())
    }

    /// Whether the log has so many ranges of aborted records that a sweep should remove them.
    /// Internal logs trim themselves instead.
    pub fn needs_erasing(&self, log: LogId) -> bool {
        self.stable(log).is_some_and(|stable| self.participant.is_crowded(log, stable))
            && !self.name(log).is_some_and(is_internal)
    }

    /// Whether some log refuses transactional appends until a sweep removes its aborted records.
    pub fn awaits_erasing(&self) -> bool {
        let mut logs = self.participant.logs_with_aborts();
        logs.any(|log| self.participant.is_exhausted(log) && self.needs_erasing(log))
    }

    /// Whether the log has few enough runs for a sweep to begin.
    pub fn can_sweep(&self, log: LogId) -> bool {
        self.kept.may_begin_lap(log)
    }

    /// The first records that the log's running sweep has yet to copy. They are the ones whose
    /// slots are older than the sweep.
    pub fn unswept(&self, log: LogId) -> Option<KeptRun> {
        let (end, sweep_slot) = (self.cleanings.sweep_end(log)?, self.cleanings.sweep_slot(log));
        let run = self.runs(log).find(|run| run.slot < sweep_slot).filter(|run| run.first < end)?;
        Some(KeptRun { end: run.end.min(end), ..run })
    }

    /// The positions at which the state knows the log's cumulative size, in order.
    pub fn size_boundaries(&self, log: LogId) -> Vec<Position> {
        let points = self.kept.points(log).iter().map(|point| point.first);
        let mut all = Vec::from_iter(points.chain(self.cleanings.get(log).map(|of| of.cleaned())));
        all.sort_unstable();
        all
    }

    /// `None` unless the log is or was compacted, and retains records.
    pub fn backlog(&self, log: LogId) -> Option<Backlog> {
        let [local, uncleaned, end] = self.cleaning_boundaries(log)?;
        let newest_ms = self.tails.get(log)?.timestamp_ms;
        let oldest_ms = uncleaned.timestamp_ms.max(self.timestamp_ms_min(log, uncleaned.position));
        Some(Backlog {
            first: uncleaned.position,
            cleaned_bytes: uncleaned.bytes.saturating_sub(local.bytes),
            bytes: end.bytes - uncleaned.bytes,
            appended_bytes: end.bytes,
            oldest_ms: oldest_ms.min(newest_ms),
            newest_ms,
        })
    }

    /// The boundaries at the first local record, the first uncleaned one, and the end.
    fn cleaning_boundaries(&self, log: LogId) -> Option<[Boundary; 3]> {
        let state = self.tails.get(log)?;
        let [_, local, end] =
            self.kept.boundaries(log, LogEnd { tail: state.tail, bytes: state.bytes })?;
        let uncleaned = self.cleanings.get(log)?.uncleaned(local);
        Some([local, uncleaned.within(self.kept.points(log), end), end])
    }

    pub(crate) fn change_cleaning(
        &mut self,
        log: LogId,
        change: CleaningChange,
        (slot, time_ms): (Slot, u64),
    ) -> CommandOutcome {
        let Some(tail) = self.tail(log) else {
            return CommandOutcome::Rejected(AppendRejection::NoSuchLog(log));
        };
        let mut cleaning = self.cleanings.get(log).copied().unwrap_or_default();
        match change {
            CleaningChange::Set(settings) if settings != cleaning.settings => {
                cleaning.settings = settings;
                cleaning.cancel();
            }
            CleaningChange::Cancel(generation) if generation == cleaning.generation => {
                cleaning.cancel()
            }
            CleaningChange::Begin(generation, plan) if generation == cleaning.generation => {
                if let Some([local, uncleaned, _]) = self.cleaning_boundaries(log)
                    && let Some(stable) = self.stable(log)
                    && (uncleaned.position.max(local.position.plus(1))..=stable).contains(&plan.end)
                    && self.can_sweep(log)
                {
                    let bytes = uncleaned.bytes.saturating_add(plan.bytes);
                    cleaning.begin(SweepPlan { bytes, ..plan }, tail, (slot, time_ms));
                }
            }
            _ => return CommandOutcome::RetentionSet,
        }
        self.cleanings.update(log, |stored| *stored = cleaning);
        CommandOutcome::RetentionSet
    }

    /// Whether the relocation may be applied. It must have been built in the log's current
    /// generation. Only a running sweep may copy the records in its range, and it copies no others.
    pub(super) fn is_current(&self, log: LogId, relocation: &Relocation<'_>) -> bool {
        let sweep_end = self.cleanings.sweep_end(log).filter(|end| relocation.first < *end);
        relocation.generation == self.cleanings.generation(log)
            && relocation.swept.is_some() == sweep_end.is_some()
            && sweep_end.is_none_or(|end| relocation.end() <= end)
    }

    /// Accounts for a sweep's relocation, which begins at `first`. See [`crate::Swept`].
    pub(super) fn note_swept(
        &mut self,
        log: LogId,
        first: Position,
        tombstones_end: u32,
        freed: &[(u32, u64)],
    ) {
        let state = self.tails.get_mut(log).expect("its copies were accepted");
        for (offset, bytes) in freed {
            self.kept.shrink(log, first.plus((*offset).into()), *bytes, &mut state.bytes);
        }
        self.cleanings.update(log, |cleaning| cleaning.note_swept(first, tombstones_end, freed));
    }

    /// Completes the log's sweep if a relocation or a trim has left nothing for it.
    pub(crate) fn advance_sweep(&mut self, log: LogId, time_ms: u64) {
        if let Some(end) = self.cleanings.sweep_end(log).filter(|_| self.unswept(log).is_none()) {
            self.participant.erase(log, end);
            let is_tiered = self.first(log) < self.first_local(log);
            self.cleanings.update(log, |cleaning| cleaning.complete(is_tiered, time_ms));
        }
    }

    /// Called after a restore has appended a gap that compaction by key has left.
    #[cold]
    pub(crate) fn note_gap(&mut self, log: LogId) {
        if let Some(tail) = self.tail(log) {
            self.cleanings.update(log, |cleaning| cleaning.horizon = tail);
        }
    }
}
