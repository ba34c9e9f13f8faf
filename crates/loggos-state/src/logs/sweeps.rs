//! Applies sweeps (passes of compaction by key; see [`crate::cleaning`]) to the logs, and updates
//! the logs' sizes and laps (see [`crate::relocation`]) to match.

use loggos_base::{LogId, Position, Slot};

use super::Logs;
use crate::cleaning::{Backlog, Cleanings};
use crate::cleaning_change::{CleaningChange, SweepPlan, Swept};
use crate::kept_records::{Boundary, LogEnd};
use crate::outcome::{AppendRejection, CommandOutcome};
use crate::relocation::Relocation;

impl Logs {
    #[inline]
    pub fn cleanings(&self) -> &Cleanings {
        &self.cleanings
    }

    /// The lowest slot from which this record may be read. Earlier copies may be uncleaned.
    #[inline]
    pub fn floor(&self, log: LogId, position: Position) -> Slot {
        if self.cleanings.get(log).is_none_or(|cleaning| cleaning.horizon <= position) {
            return Slot::NONE;
        }
        let run = self.runs(log).find(|run| (run.first..run.end).contains(&position));
        run.map_or(Slot::NONE, |run| run.slot)
    }

    /// Whether the log's local records may have gaps. The tier must not take such records.
    pub fn has_gaps(&self, log: LogId) -> bool {
        self.cleanings.get(log).is_some_and(|of| Some(of.horizon) > self.first_local(log))
    }

    /// Whether compaction keeps the log's records out of the tier.
    pub fn stays_local(&self, log: LogId) -> bool {
        self.has_gaps(log) || self.cleanings.get(log).is_some_and(|of| of.settings.is_some())
    }

    /// Whether the log has few enough unfinished laps for a sweep to begin.
    pub fn can_sweep(&self, log: LogId) -> bool {
        self.kept.can_restart_lap(log)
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
        let cleaning = self.cleanings.get(log)?;
        let sweep_end = cleaning.sweep_end_bytes().unwrap_or(0);
        let cleaned_bytes = uncleaned.bytes.saturating_sub(local.bytes);
        Some(Backlog {
            sweep_bytes: sweep_end.min(end.bytes).saturating_sub(local.bytes),
            first: uncleaned.position,
            cleaned_bytes,
            copy_bytes: cleaning.copy_bytes(cleaned_bytes, local.position > Position(0)),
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
        time_ms: u64,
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
                    && (uncleaned.position.max(local.position.plus(1))..=tail).contains(&plan.end)
                    && self.can_sweep(log)
                {
                    let bytes = uncleaned.bytes.saturating_add(plan.bytes);
                    cleaning.begin(SweepPlan { bytes, ..plan }, tail, time_ms);
                    self.kept.restart_lap(log);
                }
            }
            _ => return CommandOutcome::RetentionSet,
        }
        self.cleanings.update(log, |stored| *stored = cleaning);
        CommandOutcome::RetentionSet
    }

    /// Whether the relocation may be applied. It must have been built in the log's current
    /// generation. While a sweep is running, it must also belong to that sweep, continue where the
    /// sweep's last copies ended, and stay within the sweep's range.
    pub(super) fn is_current(&self, log: LogId, relocation: &Relocation<'_>) -> bool {
        let sweep_end = self.cleanings.get(log).and_then(|cleaning| cleaning.sweep_end());
        let continues_sweep = |end| {
            let next = self.rest_of_lap(log).map(|run| run.first);
            relocation.end() <= end && self.first_local(log).max(Some(relocation.first)) == next
        };
        relocation.generation == self.cleanings.generation(log)
            && relocation.swept.is_some() == sweep_end.is_some()
            && sweep_end.is_none_or(continues_sweep)
    }

    pub(super) fn note_swept(&mut self, log: LogId, relocation: &Relocation<'_>, swept: &Swept) {
        let first = relocation.first;
        let state = self.tails.get_mut(log).expect("its copies were accepted");
        for (offset, bytes) in &swept.freed {
            self.kept.shrink(log, first.plus((*offset).into()), *bytes, &mut state.bytes);
        }
        self.cleanings.update(log, |cleaning| cleaning.note_swept(relocation, swept));
    }

    /// Completes the log's sweep if a relocation or a trim has left nothing for it.
    pub(crate) fn advance_sweep(&mut self, log: LogId, time_ms: u64) {
        if self.cleanings.sweeping().contains(&log)
            && let Some(next) = self.rest_of_lap(log).map(|run| run.first).or(self.tail(log))
        {
            let is_tiered = self.first(log) < self.first_local(log);
            self.cleanings.update(log, |cleaning| cleaning.advance(next, is_tiered, time_ms));
        }
    }

    /// Called after a restore has appended a gap.
    #[cold]
    pub(crate) fn note_gap(&mut self, log: LogId) {
        if let Some(tail) = self.tail(log) {
            self.cleanings.update(log, |cleaning| cleaning.horizon = tail);
        }
    }
}
