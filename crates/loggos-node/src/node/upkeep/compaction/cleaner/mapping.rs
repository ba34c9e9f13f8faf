//! Decides which logs are due for a sweep (a pass of compaction by key), and maps the keys of their
//! uncleaned records to their latest positions.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_base::limits::MIB;
use loggos_base::{LogId, Position, Slot};
use loggos_state::{Backlog, Cleaning, KeptRun, Logs, SweepPlan};

use super::chunks::Chunk;
use super::key_table::KeyTable;
use super::{Clocks, parts_of};

/// The limit on the already cleaned data of logs that share a key table which may be too small for
/// them. Sharing saves slot reads, but if the table fills early, the sweeps copy all that cleaned
/// data for little gain.
const SHARED_BYTES_MAX: u64 = 256 * MIB as u64;
/// A new leader must map the same records again, so only this many bytes are mapped at once, or
/// twice the cleaned data if that is more.
const MAPPED_BYTES_MIN: u64 = 512 * MIB as u64;

/// A sweep waits for young records only if the log's minimum lag is at most this.
const AWAITED_LAG_MS_MAX: u64 = 60_000;

/// On a full disk, a log is cleaned once it has one new byte for every so many cleaned ones, or
/// once nothing has been appended to it for this long.
const FULL_DISK_CLEANED_PER_NEW_BYTE: u64 = 16;
const FULL_DISK_IDLE_MS: u64 = 10_000;

/// Timestamps that are further ahead of the clocks say nothing about a record's age.
const AHEAD_MS_MAX: u64 = 1000;

/// What this leader has seen of the logs, and at which log time.
#[derive(Debug, Default)]
pub(super) struct Sightings {
    /// A past tail of each log whose timestamps cannot be trusted. The records below that tail are
    /// at least that old, so a wrong clock does not stop cleaning.
    tails: BTreeMap<LogId, (Position, u64)>,
    /// The tail at which each log reached its uncleaned share, including young records. It counts
    /// until the log is cleaned up to there, which takes several sweeps if there are many keys.
    shares: BTreeMap<LogId, (Position, u64)>,
    /// The generation in which each log with a maximum lag was first seen without a sweep.
    rests: BTreeMap<LogId, (u64, u64)>,
}

impl Sightings {
    pub(super) fn forget_deleted(&mut self, logs: &Logs) {
        let exists = |log: &LogId| logs.tail(*log).is_some();
        self.tails.retain(|log, _| exists(log));
        self.shares.retain(|log, _| exists(log));
        self.rests.retain(|log, _| exists(log));
    }

    /// Notes that a log has its uncleaned share, and returns for how long that has been so.
    fn share_age_ms(&mut self, log: LogId, uncleaned: Range<Position>, now_ms: u64) -> u64 {
        let seen = self.shares.entry(log).or_insert((uncleaned.end, now_ms));
        if seen.0 <= uncleaned.start {
            *seen = (uncleaned.end, now_ms);
        }
        now_ms.saturating_sub(seen.1)
    }

    /// Notes the log's generation, and returns how long ago it was first noted.
    fn rest_ms(&mut self, log: LogId, generation: u64, now_ms: u64) -> u64 {
        let seen = self.rests.entry(log).or_insert((generation, now_ms));
        if seen.0 != generation {
            *seen = (generation, now_ms);
        }
        now_ms.saturating_sub(seen.1)
    }
}

/// The mapping of one log.
#[derive(Clone, Copy, Debug)]
pub(super) struct MappedLog {
    pub generation: u64,
    /// `plan.end` is the next position to map.
    pub plan: SweepPlan,
    /// The position at which the mapping stops.
    pub limit: Position,
    /// The record at `plan.end` is in this slot or a later one.
    pub slot: Slot,
    /// The mapping also stops at a record that arrived after this time.
    until_ms: u64,
    /// Whether a sweep would achieve anything.
    pub is_useful: bool,
}

impl MappedLog {
    /// The mapping for a new sweep, if one is due.
    pub(super) fn if_due(
        logs: &Logs,
        log: LogId,
        cleaning: &Cleaning,
        clocks: Clocks,
        seen: &mut Sightings,
        is_disk_full: bool,
    ) -> Option<MappedLog> {
        let Some(settings) = cleaning.settings else {
            let end = logs.stable(log).filter(|_| logs.needs_erasing(log))?;
            return Some(MappedLog::without_keys(cleaning, end));
        };
        // An undecided record must not replace another, nor be cleaned before it is aborted.
        let tail = logs.stable(log)?;
        let backlog @ Backlog { first, cleaned_bytes, oldest_ms, .. } = logs.backlog(log)?;
        let day_ms = clocks.day_ms.filter(|day_ms| backlog.newest_ms <= day_ms + AHEAD_MS_MAX);
        if day_ms.is_some() || seen.tails.get(&log).is_some_and(|(tail, _)| *tail <= first) {
            seen.tails.remove(&log);
        }
        let (limit, until_ms, age_ms) = match day_ms {
            Some(day_ms) => {
                (tail, day_ms.saturating_sub(settings.lag_ms_min), day_ms.saturating_sub(oldest_ms))
            }
            None => {
                let (tail, seen_ms) = *seen.tails.entry(log).or_insert((tail, clocks.log_ms));
                let age_ms = clocks.log_ms.saturating_sub(seen_ms);
                (if age_ms >= settings.lag_ms_min { tail } else { first }, u64::MAX, age_ms)
            }
        };
        let (bytes, percent) =
            (bytes_until(backlog, until_ms), u128::from(settings.uncleaned_percent));
        let size_limit = logs.get(log)?.config.retention.bytes;
        let is_trimmed = logs.first(log) > Some(Position(0));
        let is_near = |limit| nears_size_limit(backlog, bytes as u64, limit, is_trimmed);
        let is_share = |bytes: u128| bytes * 100 >= percent * (bytes + u128::from(cleaned_bytes));
        // After a pause and a burst, `bytes` is far too high. A sweep would copy the whole table
        // and free nothing, so a short lag is waited out unless the cleaner is far behind.
        let need_not_wait = backlog.newest_ms <= until_ms
            || settings.lag_ms_min > AWAITED_LAG_MS_MAX
            || bytes >= MAPPED_BYTES_MIN.max(2 * cleaned_bytes).into();
        let is_confirmed = need_not_wait
            || (is_share(backlog.bytes.into())
                && seen.share_age_ms(log, first..tail, clocks.log_ms) >= settings.lag_ms_min);
        let has_share =
            percent < 100 && ((is_share(bytes) && is_confirmed) || size_limit.is_some_and(is_near));
        // A log cannot reach its share while appends are refused. Even a few bytes may be worth a
        // sweep then, because a small tombstone can replace a large value.
        let idle_ms = day_ms.map_or(age_ms, |day_ms| day_ms.saturating_sub(backlog.newest_ms));
        let is_idle = idle_ms >= FULL_DISK_IDLE_MS.max(settings.lag_ms_min);
        let has_much =
            need_not_wait && bytes > (cleaned_bytes / FULL_DISK_CLEANED_PER_NEW_BYTE).into();
        let frees_disk = is_disk_full && percent < 100 && (has_much || is_idle);
        // A sweep frees the last one's copies only if the records before those are old enough.
        let is_overdue = settings.lag_ms_max.is_some_and(|lag_ms| {
            let rest_ms = seen.rest_ms(log, cleaning.generation, clocks.log_ms);
            lag_ms <= age_ms && (need_not_wait || rest_ms >= settings.lag_ms_min)
        });
        let is_dirty = first < limit
            && oldest_ms <= until_ms
            && (has_share || frees_disk || is_overdue || logs.needs_erasing(log));
        let purges = cleaning.purgeable(tail, clocks.log_ms) > cleaning.purged
            && Some(first) > logs.first_local(log);
        let began_ms = clocks.day_ms.unwrap_or(backlog.newest_ms);
        (is_dirty || purges).then_some(MappedLog {
            generation: cleaning.generation,
            plan: SweepPlan { end: first, bytes: 0, rest_ms: oldest_ms, began_ms },
            limit,
            slot: Slot::NONE,
            until_ms,
            is_useful: purges,
        })
    }

    /// The finished mapping for a sweep that only removes the aborted records below `end`.
    fn without_keys(cleaning: &Cleaning, end: Position) -> MappedLog {
        MappedLog {
            generation: cleaning.generation,
            plan: SweepPlan { end, ..SweepPlan::default() },
            limit: end,
            slot: Slot::NONE,
            until_ms: u64::MAX,
            is_useful: true,
        }
    }

    /// The mapping for the rest of a running sweep.
    pub(super) fn resumed(logs: &Logs, log: LogId) -> Option<MappedLog> {
        let cleaning = logs.cleanings().get(log)?;
        if cleaning.settings.is_none() {
            return Some(MappedLog::without_keys(cleaning, cleaning.sweep_end()?));
        }
        let end = cleaning.cleaned().max(logs.unswept(log)?.first);
        Some(MappedLog {
            generation: cleaning.generation,
            plan: SweepPlan { end, ..SweepPlan::default() },
            limit: cleaning.sweep_end()?,
            slot: Slot::NONE,
            until_ms: u64::MAX,
            is_useful: true,
        })
    }

    /// The records to map next.
    pub(super) fn next_run(&mut self, logs: &Logs, log: LogId) -> Option<KeptRun> {
        let first_local = logs.first_local(log)?.min(self.limit);
        if first_local > self.plan.end {
            (self.plan.end, self.slot) = (first_local, Slot::NONE);
        }
        let first = self.plan.end;
        let run = logs.runs(log).find(|run| first < run.end.min(self.limit))?;
        Some(KeptRun { first, end: run.end.min(self.limit), slot: run.slot.max(self.slot), ..run })
    }
}

/// Whether a log should be cleaned early, because its retention would otherwise trim live keys to
/// make room for replaced records. A log that is at its limit and has been trimmed is not: it stays
/// there, and would be copied again and again.
fn nears_size_limit(backlog: Backlog, cleanable_bytes: u64, limit: u64, is_trimmed: bool) -> bool {
    let room = limit.saturating_sub(backlog.cleaned_bytes);
    (backlog.bytes < room || !is_trimmed) && cleanable_bytes >= (room / 2).max(limit / 16)
}

/// Estimates the uncleaned bytes that had arrived by this time, assuming a steady rate.
fn bytes_until(Backlog { bytes, oldest_ms, newest_ms, .. }: Backlog, until_ms: u64) -> u128 {
    if newest_ms <= until_ms {
        return bytes.into();
    }
    u128::from(bytes) * u128::from(until_ms.saturating_sub(oldest_ms))
        / u128::from((newest_ms - oldest_ms).max(1))
}

/// The logs that are cleaned together.
#[derive(Debug, Default)]
pub(super) struct Mapping {
    pub logs: BTreeMap<LogId, MappedLog>,
    /// Whether the keys are mapped for sweeps that are already running. Their ranges are fixed, so
    /// the mapping does not stop early at young records or once it has mapped enough bytes.
    pub is_resumed: bool,
    /// On a full disk, each sweep may have to move all records of the group, so it maps all that it
    /// can.
    pub is_disk_full: bool,
    /// An upper bound on the number of keys.
    pub positions: u64,
    cleaned_bytes: u64,
    mapped_bytes: u64,
}

impl Mapping {
    /// Adds a log, unless it should wait for a table of its own.
    pub(super) fn add(
        &mut self,
        logs: &Logs,
        log: LogId,
        mapped: MappedLog,
        keys_max: usize,
    ) -> bool {
        let positions = self.positions.saturating_add(mapped.limit.0 - mapped.plan.end.0);
        let cleaned_bytes = self.cleaned_bytes + logs.backlog(log).map_or(0, |of| of.cleaned_bytes);
        let fits = self.logs.is_empty()
            || self.is_resumed
            || cleaned_bytes <= SHARED_BYTES_MAX
            || positions <= keys_max as u64;
        if fits {
            (self.positions, self.cleaned_bytes) = (positions, cleaned_bytes);
            self.logs.insert(log, mapped);
        }
        fits
    }

    /// Adds the keys of a chunk to `table`. Returns `false` if the mapping of the chunk's log must
    /// stop here. `newest_ms` is the group's current timestamp: a later one can only have been
    /// assigned before a clock reset, so such a record counts as old.
    pub(super) fn map(&mut self, chunk: &Chunk<'_>, table: &mut KeyTable, newest_ms: u64) -> bool {
        let block = chunk.block;
        let mapped = self.logs.get_mut(&block.log).expect("the round has only these logs");
        mapped.plan.rest_ms = if block.timestamp_ms > newest_ms { 0 } else { block.timestamp_ms };
        // Stop between blocks if possible: if a Kafka batch is split, each part stores the whole
        // batch.
        let keys =
            if chunk.ends_block { chunk.records.offsets.len() } else { block.records as usize };
        let bytes_max = MAPPED_BYTES_MIN.max(2 * self.cleaned_bytes);
        let has_enough = (self.mapped_bytes >= bytes_max && !self.is_disk_full)
            || (self.mapped_bytes > 0 && table.room() < keys);
        let is_young = mapped.plan.rest_ms > mapped.until_ms;
        if chunk.begins_block && (is_young || has_enough) && !self.is_resumed {
            mapped.limit = mapped.plan.end;
            return false;
        }
        mapped.is_useful = true;
        for (offset, framed) in chunk.records.iter() {
            let (position, key) = (block.first.plus(offset.into()), parts_of(framed).key());
            if !chunk.is_aborted(position)
                && key.is_some_and(|key| !table.insert(block.log, key, position))
            {
                (mapped.plan.end, mapped.limit) = (position, position);
                return false;
            }
        }
        if chunk.ends_block {
            mapped.plan.end = chunk.block_end();
            mapped.plan.bytes += chunk.retained_bytes() as u64;
            self.mapped_bytes += chunk.retained_bytes() as u64;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::BlockPool;
    use loggos_protocol::compaction::CompactionSettings;
    use loggos_state::{BatchBuilder, CleaningChange, Command, CommandKind, StateMachine};

    use super::*;

    #[test]
    fn burst_after_a_pause_is_due_only_after_the_minimum_lag() {
        assert_waits_for_five_seconds(CompactionSettings::default());
    }

    #[test]
    fn overdue_log_rests_for_the_minimum_lag_while_it_has_young_records() {
        let mut settings = CompactionSettings::default();
        (settings.uncleaned_percent, settings.lag_ms_max) = (100, Some(6_000));
        assert_waits_for_five_seconds(settings);
    }

    /// Turns compaction on for a log with one old record and a steady supply of young ones.
    fn assert_waits_for_five_seconds(settings: CompactionSettings) {
        let (mut machine, mut seen, log) = (StateMachine::new(), Sightings::default(), LogId(0));
        let mut is_due_after = |command: Command<'_>, now_ms| {
            let mut builder = BatchBuilder::new(BlockPool::new(0));
            builder.push(&command);
            let (slot, batch) = (machine.applied().next(), builder.seal_at(now_ms, now_ms));
            machine.apply(slot, batch.value(), &mut Vec::new()).unwrap();
            let (logs, clocks) = (machine.logs(), Clocks { log_ms: now_ms, day_ms: Some(now_ms) });
            logs.cleanings().get(log).is_some_and(|cleaning| {
                MappedLog::if_due(logs, log, cleaning, clocks, &mut seen, false).is_some()
            })
        };
        let append = Command::append(log, 1, &[0; 100]);
        let turn_on = CleaningChange::Set(Some(settings)).encode();
        is_due_after(append, 1);
        is_due_after(append, 100_000);
        assert!(!is_due_after(Command::new(CommandKind::SetRetention, log, &turn_on), 100_000));
        assert!(!is_due_after(append, 104_999));
        assert!(is_due_after(append, 105_000));
    }

    #[test]
    fn sweep_that_stops_early_is_followed_by_the_next_without_a_wait() {
        let mut seen = Sightings::default();
        let mut age_ms =
            |first, now_ms| seen.share_age_ms(LogId(0), Position(first)..Position(now_ms), now_ms);
        assert_eq!([age_ms(0, 1000), age_ms(400, 6000), age_ms(1000, 7000)], [0, 5000, 0]);
    }

    #[test]
    fn log_is_due_halfway_to_its_size_limit_unless_little_would_be_gained() {
        for (cleaned_bytes, bytes, is_trimmed, is_due) in [
            (700, 149, false, false),
            (700, 150, true, true),
            (700, 300, true, false),
            (700, 330, true, false),
            (700, 330, false, true),
            (950, 40, false, false),
            (950, 70, false, true),
        ] {
            let backlog = Backlog { cleaned_bytes, bytes, ..Backlog::default() };
            assert_eq!(nears_size_limit(backlog, bytes, 1000, is_trimmed), is_due, "{backlog:?}");
        }
    }
}
