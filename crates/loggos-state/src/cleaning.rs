//! The replicated state of compaction by key.
//!
//! A log is cleaned in *sweeps*. A sweep relocates all local records below its end, in any order
//! ([`crate::runs`]). The copies have gaps in place of the records that a later record with the
//! same key has replaced.
//!
//! ```text
//!   first         purged            cleaned               end of the sweep       tail
//!     | no tombstones | one record per key | its keys are mapped |     untouched     |
//! ```
//!
//! A sweep also removes aborted records. In a log that is not compacted by key it does only that,
//! and moves none of these positions.
//!
//! Guarantee: a removed record never returns. Every change raises the log's *generation*, and a
//! command counts only in the generation for which it was built. Example: a leader copies a value
//! for segment compaction, and dies. Its successor removes the value, and later its tombstone. If
//! the copy were then chosen and accepted, the deleted key would be back.
//!
//! Guarantee: a tombstone outlasts its key's earlier records by the tombstone retention. That is
//! measured in log time, which a wrong clock cannot speed up.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::{LogId, Position, Slot};
use loggos_protocol::compaction::CompactionSettings;
use loggos_protocol::kv::{Encoded, Reader};

use super::cleaning_change::SweepPlan;
use super::kept_records::Boundary;
use super::snapshot::COUNTER_MAX;

/// The maximum size that compaction by key adds to a log in a snapshot.
pub(super) const ENCODED_SIZE_MAX: usize = 256;

/// The state of a log that is compacted by key, or once was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaning {
    pub settings: Option<CompactionSettings>,
    pub generation: u64,
    /// All gaps, and all records that have replaced others, are below this position.
    pub horizon: Position,
    /// Sweeps remove the tombstones below this position.
    pub purged: Position,
    /// The last completed sweep, and the running one. Here, `bytes` is the cumulative size at
    /// `end`.
    completed: SweepPlan,
    running: Option<SweepPlan>,
    /// The slot in which the latest sweep began, even if it was cancelled.
    sweep_slot: Slot,
    /// No tombstone that a sweep has kept is at this position or later.
    tombstones_end: Position,
    /// By the log time `expiring_ms`, sweeps had removed all records that the tombstones below this
    /// position delete. The retention of those tombstones counts from then.
    expiring: Position,
    expiring_ms: u64,
}

/// How a log's local records are divided into a cleaned and an uncleaned part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The first uncleaned position.
    pub first: Position,
    pub cleaned_bytes: u64,
    pub bytes: u64,
    /// The cumulative size at the tail, which only appends raise.
    pub appended_bytes: u64,
    /// Bounds on the timestamps of the uncleaned records.
    pub oldest_ms: u64,
    pub newest_ms: u64,
}

impl Cleaning {
    /// Each key has at most one local record below this position.
    pub fn cleaned(&self) -> Position {
        self.completed.end
    }

    /// When the last completed sweep began.
    pub fn cleaned_ms(&self) -> Option<u64> {
        (self.cleaned() > Position(0)).then_some(self.completed.began_ms)
    }

    /// Where the running sweep ends.
    pub fn sweep_end(&self) -> Option<Position> {
        self.running.map(|sweep| sweep.end)
    }

    /// The value that `purged` gets if a sweep begins at this log time. The last record always
    /// stays, so that a reader which waits for it does not wait for ever.
    pub fn purgeable(&self, tail: Position, time_ms: u64) -> Position {
        let retention_ms = self.settings.map_or(u64::MAX, |of| of.tombstone_retention_ms);
        if time_ms < self.expiring_ms.saturating_add(retention_ms) {
            return self.purged;
        }
        self.purged.max(self.expiring.min(Position(tail.0.saturating_sub(1))))
    }

    /// The boundary at the first uncleaned record, given that of the first local one.
    pub(super) fn uncleaned(&self, local: Boundary) -> Boundary {
        let SweepPlan { end: position, bytes, rest_ms: timestamp_ms, .. } = self.completed;
        if position > local.position { Boundary { position, bytes, timestamp_ms } } else { local }
    }

    pub(super) fn begin(&mut self, sweep: SweepPlan, tail: Position, (slot, time_ms): (Slot, u64)) {
        (self.generation, self.sweep_slot) = (self.generation + 1, slot);
        self.running = Some(sweep);
        if self.settings.is_some() {
            self.purged = self.purgeable(tail, time_ms);
            self.horizon = self.horizon.max(sweep.end);
        }
    }

    /// Ends the running sweep, if there is one, and invalidates all commands in flight.
    pub(super) fn cancel(&mut self) {
        (self.generation, self.running) = (self.generation + 1, None);
    }

    /// Accounts for a relocation of the running sweep.
    pub(super) fn note_swept(
        &mut self,
        first: Position,
        tombstones_end: u32,
        freed: &[(u32, u64)],
    ) {
        if tombstones_end > 0 {
            self.tombstones_end = self.tombstones_end.max(first.plus(tombstones_end.into()));
        }
        for (offset, bytes) in freed {
            if first.plus((*offset).into()) >= self.cleaned() {
                self.completed.bytes = self.completed.bytes.saturating_add(*bytes);
            }
        }
    }

    /// Completes the running sweep. Tombstones do not start to expire while the log has tiered
    /// records, because those may include older values of the deleted keys.
    pub(super) fn complete(&mut self, is_tiered: bool, time_ms: u64) {
        let Some(sweep) = self.running else { return };
        self.cancel();
        if self.settings.is_none() {
            return;
        }
        self.completed = sweep;
        if self.expiring <= self.purged && !is_tiered {
            (self.expiring, self.expiring_ms) = (self.tombstones_end.min(sweep.end), time_ms);
        }
    }

    /// Whether a decoded state fits a log with this tail, and the last applied slot.
    pub(super) fn is_valid(&self, tail: Position, applied: Slot) -> bool {
        let end = self.sweep_end().filter(|_| self.settings.is_some()).unwrap_or(self.horizon);
        self.generation <= COUNTER_MAX
            && self.sweep_slot <= applied
            && self.sweep_end() <= Some(tail)
            && [self.purged.max(self.expiring), self.cleaned(), end, self.horizon, tail].is_sorted()
    }
}

impl Encoded for Cleaning {
    fn put(&self, out: &mut Vec<u8>) {
        self.settings.put(out);
        [self.generation, self.horizon.0, self.purged.0].iter().for_each(|field| field.put(out));
        self.completed.put(out);
        self.running.put(out);
        [self.sweep_slot.0, self.tombstones_end.0, self.expiring.0, self.expiring_ms]
            .iter()
            .for_each(|field| field.put(out));
    }

    fn take(from: &mut Reader<'_>) -> Option<Cleaning> {
        Some(Cleaning {
            settings: Encoded::take(from)?,
            generation: Encoded::take(from)?,
            horizon: Position(Encoded::take(from)?),
            purged: Position(Encoded::take(from)?),
            completed: Encoded::take(from)?,
            running: Encoded::take(from)?,
            sweep_slot: Slot(Encoded::take(from)?),
            tombstones_end: Position(Encoded::take(from)?),
            expiring: Position(Encoded::take(from)?),
            expiring_ms: Encoded::take(from)?,
        })
    }
}

/// The [`Cleaning`] of each log that has one. It stays until the log is deleted, because an old
/// generation must never become valid again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cleanings {
    logs: BTreeMap<LogId, Cleaning>,
    sweeping: BTreeSet<LogId>,
}

impl Cleanings {
    #[inline]
    pub fn get(&self, log: LogId) -> Option<&Cleaning> {
        self.logs.get(&log)
    }

    pub fn generation(&self, log: LogId) -> u64 {
        self.get(log).map_or(0, |cleaning| cleaning.generation)
    }

    /// Where the log's running sweep ends, if it has one.
    pub fn sweep_end(&self, log: LogId) -> Option<Position> {
        self.get(log)?.sweep_end()
    }

    pub(super) fn sweep_slot(&self, log: LogId) -> Slot {
        self.get(log).map_or(Slot::NONE, |cleaning| cleaning.sweep_slot)
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.logs.len()
    }

    /// The logs from `first` on, in the order of their numbers.
    pub fn starting_at(&self, first: LogId) -> impl Iterator<Item = (LogId, &Cleaning)> {
        self.logs.range(first..).map(|(log, cleaning)| (*log, cleaning))
    }

    /// The logs with a running sweep.
    pub fn sweeping(&self) -> &BTreeSet<LogId> {
        &self.sweeping
    }

    /// Changes a log's state, which is created if necessary.
    pub(super) fn update(&mut self, log: LogId, change: impl FnOnce(&mut Cleaning)) {
        let cleaning = self.logs.entry(log).or_default();
        change(cleaning);
        if cleaning.running.is_some() {
            self.sweeping.insert(log);
        } else {
            self.sweeping.remove(&log);
        }
    }

    pub(super) fn remove(&mut self, log: LogId) {
        self.logs.remove(&log);
        self.sweeping.remove(&log);
    }
}
