//! The retained records that a replica lacks, by log and position.
//!
//! After a snapshot, a replica knows which *slots* it has yet to fetch, but not which records they
//! hold. That matters when the members that had those slots are permanently lost: `loggos recover`
//! and the status must name the records, and segment compaction must put a marked record at each
//! position once an operator gives them up. So the gaps are computed as the retained positions
//! minus those in the slots that the log holds.
//!
//! A record is missing if its newest copy is. It is *lost* only if the replica has no older copy
//! either ([`OlderCopies`]). Segment compaction restores the others without asking an operator.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use loggos_base::{Instant, LogId, Position, Slot, SlotLayout, Span};
use loggos_io::Storage;
use loggos_log::{Log, LogError};
use loggos_state::{CopyOrder, KeptRun, Logs, StateMachine};
use tracing::warn;

use super::older_copies::{OlderCopies, Stretch};

/// The pause after a scan of the footers has failed. It doubles each time, because a scan blocks.
const RESCAN_PAUSE_MIN: Duration = Duration::from_millis(250);
const RESCAN_PAUSE_MAX: Duration = Duration::from_mins(1);
/// How often the damaged slots with older copies are read again, and how many in one review.
const REREAD_INTERVAL: Duration = Duration::from_secs(5);
const REREAD_SLOTS_MAX: usize = 256;

/// What a replica could do for its missing records if it led.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Restorable {
    /// It has no older copy of any of them.
    #[default]
    Nothing,
    /// Its older copies all follow lost records, which an operator must abandon first.
    AfterLost,
    /// It can restore the first missing record of some log.
    Now,
}

/// The next run to copy on the way to a stretch of older copies.
struct Step {
    /// The first slot of the stretch.
    slot: Slot,
    log: LogId,
    run: KeptRun,
    /// Whether the run does not hold the stretch, but must be copied before it.
    is_detour: bool,
    /// Whether the run begins with a lost record.
    is_blocked: bool,
}

/// The retained records that are missing from this replica's disk.
#[derive(Debug, Default)]
pub struct Gaps {
    /// The highest missing slot. The status, and an operator's request to give up the lost records,
    /// use this one number to refer to all missing slots.
    last_slot: Slot,
    /// The missing ranges of records of each log, sorted by position.
    by_log: BTreeMap<LogId, Vec<KeptRun>>,
    /// When to repeat a scan that has failed. Until one succeeds, `by_log` may list too much and
    /// `older` too little.
    rescan_at: Option<Instant>,
    rescan_pause: Duration,
    older: OlderCopies,
    /// The slots that the log considered damaged at the last look.
    damaged: BTreeSet<Slot>,
    /// The older copies in those slots. Their records count as lost, but their segments stay until
    /// an operator abandons them, because a later read may succeed.
    unreadable: OlderCopies,
    /// When, and from which slot on, those slots are next read again.
    reread_at: Instant,
    reread_from: Slot,
    /// The first slot that may hold an older copy. This and the fields below may be out of date
    /// until the next [`Gaps::review`].
    keep_from: Option<Slot>,
    restorable: Restorable,
    restorable_records: u64,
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
        let (gaps, read) = Gaps::find_readable(storage, log, logs);
        read.map(|()| gaps)
    }

    /// Like [`Gaps::find`], but returns `None` if no needed slot is missing. After an error, the
    /// gaps are not [exact](Gaps::is_exact) until [`Gaps::rescan`] succeeds.
    pub(crate) fn find_if_any<S: Storage>(
        storage: &mut S,
        log: &mut Log,
        machine: &StateMachine,
    ) -> Option<Gaps> {
        log.missing_from(machine.first_needed_slot())?;
        let (gaps, read) = Gaps::find_readable(storage, log, machine.logs());
        if let Err(error) = read {
            warn_of_failed_scan(&error);
        }
        Some(gaps)
    }

    fn find_readable<S: Storage>(
        storage: &mut S,
        log: &mut Log,
        logs: &Logs,
    ) -> (Gaps, Result<(), LogError>) {
        let runs = logs.ids().into_iter().map(|id| (id, Vec::from_iter(logs.runs(id))));
        let by_log = runs.filter(|(_, runs)| !runs.is_empty()).collect();
        let mut gaps = Gaps::new(log.trimmed(), by_log);
        gaps.damaged.extend(log.damaged_slots());
        let read = visit_held(storage, log, |slot, layout| gaps.note_held(slot, layout, logs));
        gaps.rescan_at = read.is_err().then(Instant::default);
        gaps.review(logs, log);
        (gaps, read)
    }

    fn new(last_slot: Slot, by_log: BTreeMap<LogId, Vec<KeptRun>>) -> Gaps {
        Gaps { last_slot, by_log, ..Gaps::default() }
    }

    /// Whether every listed record is really missing, and every older copy is known. If not, no
    /// record may be abandoned and no segment removed.
    pub(crate) fn is_exact(&self) -> bool {
        self.rescan_at.is_none()
    }

    /// Lists the older copies afresh if `log` has found new damage, has read a damaged copy after
    /// all, or a failed scan is due again. Returns whether it did. This blocks, but only the
    /// footers can tell where the copies are.
    pub(crate) fn rescan<S: Storage>(
        &mut self,
        now: Instant,
        storage: &mut S,
        log: &mut Log,
        logs: &Logs,
    ) -> bool {
        let before = std::mem::replace(&mut self.damaged, log.damaged_slots().collect());
        // The log also forgets the damage of slots that it need not keep.
        let first_kept = self.unreadable.first_slot().unwrap_or(Slot::MAX);
        let is_due = !self.damaged.is_subset(&before)
            || before.range(first_kept..).any(|slot| !self.damaged.contains(slot))
            || self.rescan_at.is_some_and(|at| at <= now);
        if !is_due || self.keep_from.is_none() {
            return false;
        }
        (self.older, self.unreadable) = Default::default();
        match visit_held(storage, log, |slot, layout| self.note_held(slot, layout, logs)) {
            Ok(()) => self.rescan_at = None,
            Err(error) => {
                warn_of_failed_scan(&error);
                self.rescan_pause =
                    (self.rescan_pause * 2).clamp(RESCAN_PAUSE_MIN, RESCAN_PAUSE_MAX);
                self.rescan_at = Some(now + self.rescan_pause);
            }
        }
        true
    }

    /// Has `log` read the damaged slots of older copies again. No peer is asked for slots that old,
    /// so nothing else would notice that an error has passed.
    pub(crate) fn reread_damaged(&mut self, now: Instant, log: &mut Log) {
        if let Some(first) = self.unreadable.first_slot().filter(|_| self.reread_at <= now) {
            let mut slots = self.damaged.range(first.max(self.reread_from)..).copied();
            slots.by_ref().take(REREAD_SLOTS_MAX).for_each(|slot| log.note_unavailable(slot));
            self.reread_from = slots.next().unwrap_or(Slot::NONE);
            if self.reread_from == Slot::NONE {
                self.reread_at = now + REREAD_INTERVAL;
            }
        }
    }

    pub(crate) fn last_slot(&self) -> Slot {
        self.last_slot
    }

    /// The first slot that the log must keep for the sake of older copies.
    pub(crate) fn keep_from(&self) -> Option<Slot> {
        self.keep_from
    }

    pub(crate) fn restorable(&self) -> Restorable {
        self.restorable
    }

    pub(crate) fn restorable_records(&self) -> u64 {
        self.restorable_records
    }

    pub(crate) fn missing_records(&self, logs: &Logs) -> u64 {
        self.kept(logs).map(|(_, gap)| gap.end - gap.start).sum()
    }

    /// Forgets the older copies that are no longer needed, or that `log` has removed.
    pub(crate) fn review(&mut self, logs: &Logs, log: &Log) {
        for copies in [&mut self.older, &mut self.unreadable] {
            copies.retain(|id, stretch| {
                stretch.first_slot > log.removed_through()
                    && usable_part(logs, id, Position(0), stretch).is_some()
            });
        }
        let usable = self.older.iter().filter_map(|(id, at, of)| usable_part(logs, id, at, &of));
        self.restorable_records = usable.map(|part| part.end.0 - part.start.0).sum();
        let begins_with_copy = |id: &LogId| {
            let first = self.kept_of(logs, *id).next();
            first.is_some_and(|gap| self.older_copy(logs, *id, gap.start).is_some())
        };
        self.restorable = match self.older.first_slot() {
            None => Restorable::Nothing,
            Some(_) if self.by_log.keys().any(begins_with_copy) => Restorable::Now,
            Some(_) => Restorable::AfterLost,
        };
        self.keep_from = if !self.is_exact() && self.kept(logs).next().is_some() {
            Some(log.removed_through().next())
        } else {
            self.older.first_slot().into_iter().chain(self.unreadable.first_slot()).min()
        };
    }

    /// Gives up the older copies, so that their segments can be removed.
    pub(crate) fn forget_older_copies(&mut self) {
        let by_log = std::mem::take(&mut self.by_log);
        *self = Gaps { rescan_at: self.rescan_at, ..Gaps::new(self.last_slot, by_log) };
    }

    /// Updates the gaps after a missing slot has been appended to `log`.
    pub(crate) fn note_fetched(&mut self, slot: Slot, layout: &SlotLayout, log: &Log, logs: &Logs) {
        self.last_slot = self.last_slot.min(log.trimmed());
        self.damaged.remove(&slot);
        self.note_held(slot, layout, logs);
    }

    /// Notes that the older copy of the record before `next` was read from `slot`.
    pub(crate) fn note_read(&mut self, log: LogId, next: Position, slot: Slot) {
        self.older.note_read(log, next, slot);
    }

    /// Closes the gaps that a slot in the log fills. Only the newest copy of a record counts,
    /// because the scan of segment compaction finds no other. The rest are noted as older copies.
    fn note_held(&mut self, slot: Slot, layout: &SlotLayout, logs: &Logs) {
        self.close(layout, |gap| gap.is_original != layout.is_relocated() && gap.slot <= slot);
        let copies =
            if self.damaged.contains(&slot) { &mut self.unreadable } else { &mut self.older };
        for span in &layout.spans {
            let gaps = self.by_log.get(&span.log).into_iter().flatten();
            for Range { start, end } in gaps.filter_map(|gap| overlap(gap, span)) {
                let start = start.max(logs.unswept_from(span.log, slot));
                if start < end {
                    copies.insert(span.log, start..end, slot);
                    self.keep_from = Some(self.keep_from.map_or(slot, |first| first.min(slot)));
                }
            }
        }
    }

    /// Closes the gaps that a newly applied slot fills with records copied by segment compaction.
    pub(crate) fn note_applied(&mut self, layout: &SlotLayout) {
        self.close(layout, |_| layout.is_relocated());
    }

    /// Removes the records of `layout` from the gaps that `counts_for` selects.
    fn close(&mut self, layout: &SlotLayout, counts_for: impl Fn(&KeptRun) -> bool) {
        for span in &layout.spans {
            let Some(gaps) = self.by_log.get_mut(&span.log) else { continue };
            let closed = gaps.iter().filter(|gap| counts_for(gap));
            for positions in closed.filter_map(|gap| overlap(gap, span)) {
                self.older.remove(span.log, positions.clone());
                self.unreadable.remove(span.log, positions);
            }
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
        self.by_log.keys().flat_map(move |log| {
            self.kept_of(logs, *log).map(move |gap| (*log, gap.start.0..gap.end.0))
        })
    }

    fn kept_of(&self, logs: &Logs, log: LogId) -> impl Iterator<Item = Range<Position>> {
        let first_local = logs.first_local(log);
        self.by_log.get(&log).into_iter().flatten().filter_map(move |gap| {
            let first = first_local?.max(gap.first);
            (first < gap.end).then_some(first..gap.end)
        })
    }

    /// The parts of [`Gaps::kept`] that this replica cannot restore from older copies.
    pub fn lost<'a>(&'a self, logs: &'a Logs) -> impl Iterator<Item = (LogId, Range<u64>)> + 'a {
        self.kept(logs).flat_map(move |(log, gap)| {
            let lost = self.lost_within(logs, log, Position(gap.start)..Position(gap.end));
            lost.map(move |lost| (log, lost.start.0..lost.end.0))
        })
    }

    /// The parts of a gap that have no usable older copy, in order.
    pub(crate) fn lost_within(
        &self,
        logs: &Logs,
        log: LogId,
        gap: Range<Position>,
    ) -> impl Iterator<Item = Range<Position>> {
        let Range { start: mut next, end } = gap;
        let stretches = self.older.overlapping(log, next..end);
        let held = stretches.filter_map(move |(first, of)| usable_part(logs, log, first, &of));
        held.chain(std::iter::once(end..end)).filter_map(move |held| {
            let lost = std::mem::replace(&mut next, held.end)..held.start.min(end);
            (!lost.is_empty()).then_some(lost)
        })
    }

    /// If this record is missing but can be restored, a lower bound on the slot of its older copy.
    pub(crate) fn older_copy(&self, logs: &Logs, log: LogId, position: Position) -> Option<Slot> {
        let (first, stretch) = self.older.overlapping(log, position..position.plus(1)).next()?;
        usable_part(logs, log, first, &stretch)?.contains(&position).then_some(stretch.first_slot)
    }

    /// The next run to copy for each stretch of older copies before the first needed slot.
    fn steps<'a>(&'a self, machine: &'a StateMachine) -> impl Iterator<Item = Step> + 'a {
        let (logs, first_needed) = (machine.logs(), machine.first_needed_slot());
        let order =
            if machine.relocates_any_run() { CopyOrder::Slots } else { CopyOrder::Positions };
        let stretches = self.older.iter().chain(self.unreadable.iter());
        let unneeded = stretches.filter(move |(_, _, of)| of.first_slot < first_needed);
        unneeded.filter_map(move |(log, first, stretch)| {
            let wanted = usable_part(logs, log, first, &stretch)?.start;
            let run = logs.run_towards(log, wanted, order)?;
            let is_missing = self.end_of(log, run.first).is_some();
            Some(Step {
                slot: stretch.first_slot,
                log,
                run,
                is_detour: !(run.first..run.end).contains(&wanted),
                is_blocked: is_missing && self.older_copy(logs, log, run.first).is_none(),
            })
        })
    }

    /// Whether the oldest segment must stay until an operator acts, so that no copy can free space.
    pub(crate) fn blocks_freeing(&self, machine: &StateMachine, log: &Log) -> bool {
        let Some(last) = self.keep_from.map(|first| log.segment_end_from(first)) else {
            return false;
        };
        !self.is_exact() || self.steps(machine).any(|step| step.is_blocked && step.slot <= last)
    }

    /// The runs to copy in order to free the oldest segment that is kept only for its older copies.
    /// Runs that begin with a lost record are left out, unless it may be replaced.
    pub(crate) fn runs_to_restore(
        &self,
        machine: &StateMachine,
        log: &Log,
        may_replace: bool,
    ) -> BTreeMap<LogId, KeptRun> {
        let mut runs =
            Vec::from_iter(self.steps(machine).filter(|of| may_replace || !of.is_blocked));
        // The oldest run of a log comes last, and so replaces its others.
        runs.sort_by_key(|step| Reverse(step.slot));
        let last = runs.last().map(|step| log.segment_end_from(step.slot));
        runs.retain(|step| Some(step.slot) <= last);
        // A log that must first finish its lap keeps the segment, whatever the others copy.
        if runs.iter().any(|step| step.is_detour) {
            runs.retain(|step| step.is_detour);
        }
        runs.into_iter().map(|step| (step.log, step.run)).collect()
    }
}

fn warn_of_failed_scan(error: &LogError) {
    warn!(%error, "cannot tell which records the log lacks; see `loggos status`");
}

/// Visits the layout of every slot that `log` holds, as far as its footers can be read.
fn visit_held<S: Storage>(
    storage: &mut S,
    log: &mut Log,
    mut visit: impl FnMut(Slot, &SlotLayout),
) -> Result<(), LogError> {
    // A remaining segment may have an entry for a removed slot, but the log does not serve it.
    let removed = log.removed_through();
    log.visit_layouts(storage, &mut |slot, layout| {
        if slot > removed {
            visit(slot, layout);
        }
    })
}

/// The records of a stretch that are still local, and whose copies may stand in for the newest.
fn usable_part(
    logs: &Logs,
    log: LogId,
    first: Position,
    stretch: &Stretch,
) -> Option<Range<Position>> {
    let from = logs.first_local(log)?.max(logs.unswept_from(log, stretch.first_slot));
    Some(first.max(from)..stretch.end).filter(|part| !part.is_empty())
}

fn overlap(gap: &KeptRun, span: &Span) -> Option<Range<Position>> {
    Some(gap.first.max(span.first)..gap.end.min(span.end())).filter(|both| !both.is_empty())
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
        let mut gaps = Gaps::new(Slot(60), BTreeMap::from([(LogId(0), runs)]));
        let machine = StateMachine::new();
        let original = |first, records| SlotLayout::simple(Position(first), records);
        let copy = |first, records| SlotLayout {
            timestamp_ms: SlotLayout::RELOCATED,
            ..original(first, records)
        };
        gaps.note_held(Slot(20), &original(5, 10), machine.logs());
        gaps.note_held(Slot(30), &original(25, 5), machine.logs());
        gaps.note_held(Slot(40), &copy(0, 10), machine.logs());
        gaps.note_held(Slot(50), &copy(0, 4), machine.logs());
        let left = [run(4, 10, 50, false), run(15, 25, 20, true), run(30, 40, 20, true)];
        assert_eq!(gaps.by_log[&LogId(0)], left);
        let ends =
            [3, 4, 10, 24, 25].map(|at| gaps.end_of(LogId(0), Position(at)).map(|end| end.0));
        assert_eq!(ends, [None, Some(10), None, Some(25), None]);
        let older = |gaps: &Gaps| {
            Vec::from_iter(gaps.older.iter().flat_map(|(_, first, of)| first.0..of.end.0))
        };
        assert_eq!((older(&gaps), gaps.keep_from()), (Vec::from_iter(4..10), Some(Slot(20))));

        gaps.note_applied(&copy(4, 16));
        assert!(older(&gaps).is_empty());
        assert_eq!(gaps.by_log[&LogId(0)], [run(20, 25, 20, true), run(30, 40, 20, true)]);
    }
}
