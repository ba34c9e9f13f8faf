//! The model's view of compaction by key: which records are gone, and since when.
//!
//! Properties:
//! - Only a sweep removes a record, and none ever returns.
//! - It removes a record if and only if a later one, which is still there and lies before the
//!   sweep's end, has the same key. It may also remove a tombstone whose key has had no
//!   earlier record for the tombstone retention.
//! - It removes every aborted record, and such a record replaces none. In a log that is not
//!   compacted by key, it removes nothing else.

use std::collections::BTreeMap;

use loggos_base::records::{LOST_HEADER, RecordParts};
use loggos_base::{LogId, Position, Slot};
use loggos_protocol::ErrorCode;

use super::batch::{CleaningCommand, Relocate};
use super::{Decision, Log, Model, refused};
use crate::parts::changelog::{change, versions};
use crate::parts::coverage::Branch;

/// Whether this is the placeholder that the model sees in a gap.
pub(crate) fn is_removed(record: &RecordParts<'_>) -> bool {
    record.headers.iter().any(|(name, _)| name == LOST_HEADER)
}

#[derive(Debug, Default)]
pub(super) struct Cleaning {
    /// The first setting is the tombstone retention.
    settings: Option<Vec<u64>>,
    /// The end of the running sweep.
    sweep: Option<Position>,
    horizon: Position,
    cleaned: Position,
    /// The log time at which each record was removed.
    removed_ms: BTreeMap<u64, u64>,
    /// The slot that removed each of them.
    removed_in: BTreeMap<u64, Slot>,
    /// Removals up to this log time were older than the tombstone retention when a sweep began. A
    /// later rise of the retention does not undo that, because readers have been told of the purge.
    expired_ms: Option<u64>,
}

impl Cleaning {
    fn check_copy(
        &mut self,
        (position, is_gap): (u64, bool),
        first: u64,
        (slot, now_ms): (Slot, u64),
        is_aborted: impl Fn(u64) -> bool,
    ) -> Result<(), String> {
        let end = self.sweep.map(|end| end.0).filter(|end| position < *end);
        let is_gone = |position| self.removed_ms.contains_key(&position);
        let keys_end = end.filter(|_| self.settings.is_some());
        let is_replaced =
            |end| versions(position, position + 1..end).any(|at| !is_gone(at) && !is_aborted(at));
        let must_go = is_gone(position)
            || (end.is_some() && is_aborted(position))
            || keys_end.is_some_and(is_replaced);
        let is_long_gone =
            |earlier| self.removed_ms.get(&earlier).is_some_and(|ms| Some(*ms) <= self.expired_ms);
        let has_expired = || {
            keys_end.is_some()
                && change(position).1
                && versions(position, first..position).all(|at| is_long_gone(at) || is_aborted(at))
        };
        if is_gap != must_go && !(is_gap && has_expired()) {
            let describe = |at| (at, change(at).1, is_aborted(at), self.removed_ms.get(&at));
            return Err(format!(
                "record {position} is wrongly {} at {now_ms} ms, in a sweep of {first}..{end:?} \
                 with {:?}; its key's (position, is tombstone, is aborted, removal): {:?}",
                if is_gap { "removed" } else { "kept" },
                self.settings,
                Vec::from_iter(versions(position, 0..u64::MAX).map(describe)),
            ));
        }
        if is_gap {
            self.removed_ms.entry(position).or_insert(now_ms);
            self.removed_in.entry(position).or_insert(slot);
        }
        Ok(())
    }
}

impl Model {
    pub(super) fn change_cleaning(&mut self, id: LogId, command: &CleaningCommand) -> Decision {
        let Some(log) = self.logs.get(&id) else { return refused(ErrorCode::NoSuchLog, 0) };
        let cleaning = self.cleanings.entry(id).or_default();
        match *command {
            CleaningCommand::Set(ref settings) if *settings != cleaning.settings => {
                (cleaning.settings, cleaning.sweep) = (settings.clone(), None);
            }
            CleaningCommand::Cancel(generation) if generation == log.generation => {
                cleaning.sweep = None
            }
            CleaningCommand::Begin(generation, end)
                if generation == log.generation && log.first_local < end =>
            {
                cleaning.sweep = Some(end);
                if let Some(settings) = &cleaning.settings {
                    cleaning.horizon = cleaning.horizon.max(end);
                    let expired_ms = self.time_ms.checked_sub(settings[0]);
                    cleaning.expired_ms = cleaning.expired_ms.max(expired_ms);
                }
                self.copies.entry(id).or_default().begin_sweep(Slot(self.states.len() as u64 + 1));
            }
            _ => return Decision::Done,
        }
        self.raise_generation(id);
        Decision::Done
    }

    /// The slot in which a sweep removed this record, if one did.
    pub(crate) fn removed_in(&self, id: LogId, position: Position) -> Option<Slot> {
        self.cleanings.get(&id)?.removed_in.get(&position.0).copied()
    }

    pub(crate) fn generation(&self, id: LogId) -> Option<u64> {
        self.logs.get(&id).map(|log| log.generation)
    }

    fn raise_generation(&mut self, id: LogId) {
        let log = self.logs[&id].clone();
        self.put_log(id, Log { generation: log.generation + 1, ..log });
    }

    /// Whether copies fit the generation and the sweep of their log, which exists.
    pub(super) fn is_current(&self, copies: &Relocate<'_>) -> bool {
        let log = &self.logs[&copies.log];
        let sweep_end = self.cleanings.get(&copies.log).and_then(|of| of.sweep);
        let is_in_sweep = sweep_end.is_some_and(|end| copies.first < end);
        copies.generation == log.generation && copies.is_swept == is_in_sweep
    }

    /// Checks the gaps in copies that take effect.
    pub(super) fn check_gaps(&mut self, copies: &Relocate<'_>) -> Result<(), String> {
        let (log, cleaning) =
            (&self.logs[&copies.log], self.cleanings.entry(copies.log).or_default());
        let all =
            (copies.first.0..).zip(copies.records.iter().map(|(_, record)| is_removed(record)));
        let now = (Slot(self.states.len() as u64 + 1), self.time_ms);
        for copy in all.filter(|(position, _)| *position >= log.first_local.0) {
            let is_aborted = |position| self.transactions.is_aborted(copies.log, position);
            cleaning.check_copy(copy, log.first.0, now, is_aborted)?;
        }
        self.advance_sweep(copies.log);
        Ok(())
    }

    /// Completes the log's sweep if all of its records were copied or trimmed.
    pub(super) fn advance_sweep(&mut self, id: LogId) {
        let Some(cleaning) = self.cleanings.get_mut(&id) else { return };
        let is_done =
            |end: &mut Position| self.copies[&id].is_swept(self.logs[&id].first_local..*end);
        if let Some(end) = cleaning.sweep.take_if(is_done) {
            let mut branch = Branch::AbortedSwept;
            if cleaning.settings.is_some() {
                (cleaning.cleaned, branch) = (end, Branch::AbortedCompacted);
            }
            self.transactions.erase(id, end, branch);
            self.raise_generation(id);
        }
    }

    pub(crate) fn was_removed(&self, id: LogId, position: Position) -> bool {
        self.cleanings.get(&id).is_some_and(|of| of.removed_ms.contains_key(&position.0))
    }

    pub(super) fn rejects_uploads(&self, id: LogId) -> bool {
        self.has_gaps(id)
            || (self.has_log(id) && self.cleanings.get(&id).is_some_and(|of| of.sweep.is_some()))
    }

    fn has_gaps(&self, id: LogId) -> bool {
        self.logs
            .get(&id)
            .zip(self.cleanings.get(&id))
            .is_some_and(|(log, of)| log.first_local < of.horizon)
    }

    pub(crate) fn stays_local(&self, id: LogId) -> bool {
        self.has_gaps(id) || self.cleanings.get(&id).is_some_and(|of| of.settings.is_some())
    }

    /// How many local records of compacted logs no sweep has completed yet.
    pub(crate) fn uncleaned_records(&self) -> u64 {
        let compacted = self.cleanings.iter().filter(|(_, of)| of.settings.is_some());
        let logs = compacted.filter_map(|(id, of)| Some((self.logs.get(id)?, of.cleaned)));
        logs.map(|(log, cleaned)| log.tail.0 - log.first_local.max(cleaned).0).sum()
    }
}
