//! Compaction by key at the leader. `cleaning.rs` in `loggos-state` has the replicated side.
//!
//! A *job* maps the keys of some logs' uncleaned records ([`mapping`]), and then begins a *sweep*
//! of each log, which copies the surviving records to new slots ([`sieve`]). A job does no I/O:
//! [`super::Compaction`] reads and proposes its rounds (batches of records), alternating with
//! segment compaction. A new leader maps the keys again, and continues.
//!
//! Guarantee: a sweep copies only with a table of all keys up to its end, and of no later record.
//! With fewer, a replaced value could survive among the cleaned records, and outlast its tombstone.

mod budget;
mod chunks;
mod key_table;
mod mapping;
mod sieve;

use std::collections::BTreeMap;

use loggos_base::records::RecordParts;
use loggos_base::{LogId, Position};
use loggos_protocol::split_record;
use loggos_state::{
    BatchBuilder, CleaningChange, Command, CommandKind, KeptRun, Logs, StateMachine,
    command_size_max,
};
use tracing::warn;

use self::budget::Budget;
use self::chunks::{CHUNK_BYTES, Chunks};
use self::key_table::KeyTable;
pub(super) use self::mapping::{AWAITED_LAG_MS_MAX, is_due_on_full_disk};
use self::mapping::{MappedLog, Mapping, Sightings};
use self::sieve::Sieve;
use super::copies::Copies;
use super::round::Round;
use crate::node::options::NodeOptions;

/// The maximum number of logs that one survey examines, and that one job cleans.
const LOGS_MAX: usize = 1024;
/// A job ends after this many rounds in a row have met an unreadable slot.
const FAILURES_MAX: u32 = 5;
/// How many surveys are skipped after a job that has achieved nothing.
const SURVEYS_SKIPPED: u32 = 10;
/// The memory for key tables is divided among a node's groups, into at most this many parts.
const TABLE_PARTS_MAX: u16 = 8;
/// The factor by which a key table grows if it is too small for an urgent job.
const TABLE_GROWTH: usize = 4;
/// Handling a record or a block takes about as long as copying this many bytes.
const RECORD_COST: usize = 128;

fn parts_of(framed: &[u8]) -> RecordParts<'_> {
    split_record(framed)
        .ok()
        .and_then(|(record, _)| record.trusted_parts().ok())
        .unwrap_or_default()
}

/// The newest records of a log whose earlier uncleaned records were moved, if they are few enough
/// to fit the room for a sweep. They are now in older slots than those, so a sweep could free
/// nothing after them until it had copied every survivor.
fn stranded_originals(logs: &Logs, log: LogId) -> Option<KeptRun> {
    let backlog = logs.backlog(log)?;
    let rest = logs.rest_of_lap(log).filter(|run| run.is_original && run.first > backlog.first)?;
    let bytes = u128::from(backlog.bytes) * u128::from(rest.end.0 - rest.first.0)
        / u128::from(rest.end.0 - backlog.first.0);
    (bytes <= backlog.copy_bytes.into()).then_some(rest)
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clocks {
    pub log_ms: u64,
    /// The time of day by which records age, if the members' clocks can be trusted.
    pub day_ms: Option<u64>,
}

/// What a job needs next.
pub(super) enum JobStep {
    /// Another turn, after any commands in the builder are applied.
    Continue,
    /// Scan the round, pass it to [`Cleaner::sift`], and propose what is left in it.
    Scan(Round),
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Mapping,
    Copying,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundKind {
    Ordinary,
    /// On a full disk, the round sweeps the group's oldest slots.
    Oldest,
    /// On a full disk, the round moves other records out of the oldest slots, unchanged.
    Unchanged,
}

#[derive(Debug)]
struct Job {
    phase: Phase,
    round: RoundKind,
    mapping: Mapping,
    /// The mapping as it began, and the limit of its table, for another attempt with a larger one.
    start: (Mapping, usize),
    table: KeyTable,
    /// Commands that have yet to be proposed.
    commands: Vec<(LogId, CleaningChange)>,
    failures: u32,
    /// Whether [`Job::free_replaced_copies`] must finish before the sweeps begin.
    wins_back_room: bool,
    /// The log that is being sifted. `sifted` has the round's finished logs and their total size.
    input: Option<Chunks>,
    sieve: Option<Sieve>,
    sifted: (BTreeMap<LogId, Copies>, usize),
}

#[derive(Debug)]
pub(super) struct Cleaner {
    keys_max: usize,
    /// The limit for a job that must not stop early.
    urgent_keys_max: usize,
    secret: [u64; 2],
    append_bytes_max: usize,
    /// Survivors may be larger than their compressed batches, so a round's output has a limit.
    output_bytes_max: usize,
    pub budget: Budget,
    next_log: LogId,
    seen: Sightings,
    surveys_to_skip: u32,
    /// Whether each job takes only one log. Set after a failed job until every log has had its
    /// turn, so that one failing log does not block the others.
    takes_turns: bool,
    job: Option<Box<Job>>,
}

impl Cleaner {
    pub(super) fn new(options: &NodeOptions) -> Cleaner {
        Cleaner {
            keys_max: Cleaner::keys_max(options, options.identity.group_count),
            urgent_keys_max: KeyTable::keys_within(options.limits.cleaner_table_bytes_max),
            secret: [options.seed, options.fresh_cluster.0 as u64],
            append_bytes_max: options.append_bytes_max,
            output_bytes_max: 2 * options.compaction_round_bytes,
            budget: Budget::new(options.log.segment_bytes),
            next_log: LogId(0),
            seen: Sightings::default(),
            surveys_to_skip: 0,
            takes_turns: false,
            job: None,
        }
    }

    fn keys_max(options: &NodeOptions, parts: u16) -> usize {
        options.limits.cleaner_keys_max.div_ceil(parts.clamp(1, TABLE_PARTS_MAX).into())
    }

    pub(super) fn divide_table(&mut self, options: &NodeOptions, parts: u16) {
        self.keys_max = Cleaner::keys_max(options, parts);
        self.urgent_keys_max = KeyTable::keys_within(options.limits.cleaner_table_bytes_max);
    }

    pub(super) fn has_job(&self) -> bool {
        self.job.is_some()
    }

    /// Whether the last job achieved nothing, so that the next one is delayed.
    pub(super) fn is_postponed(&self) -> bool {
        self.surveys_to_skip > 0
    }

    pub(super) fn note_written(&mut self, bytes: usize) {
        if let Some(job) = &self.job {
            self.budget.spend(bytes, job.round != RoundKind::Ordinary);
        }
    }

    pub(super) fn stop(&mut self) {
        self.seen = Sightings::default();
        self.budget.stop();
        self.job = None;
    }

    /// Starts a job for the sweeps that are already running, if there are any.
    pub(super) fn resume(&mut self, logs: &Logs) {
        let mut mapping = Mapping::default();
        mapping.is_resumed = true;
        for &log in logs.cleanings().sweeping().iter().take(LOGS_MAX) {
            if let Some(mapped) = MappedLog::resumed(logs, log) {
                mapping.add(logs, log, mapped, self.keys_max);
            }
        }
        self.start(mapping, self.keys_max);
    }

    /// Examines the next logs, and starts a job for those that are due. If a log has too many
    /// unfinished laps (passes that copy it to new slots) for a sweep to begin, returns that log
    /// instead, with the position up to which it must be relocated first.
    pub(super) fn survey(&mut self, logs: &Logs, clocks: Clocks) -> Option<(LogId, Position)> {
        if self.surveys_to_skip > 0 {
            self.surveys_to_skip -= 1;
            return None;
        }
        let (mut mapping, first) = (Mapping::default(), std::mem::take(&mut self.next_log));
        if first == LogId(0) {
            self.seen.forget_deleted(logs);
        }
        for (count, (log, cleaning)) in logs.cleanings().starting_at(first).enumerate() {
            let due = MappedLog::if_due(
                logs,
                log,
                cleaning,
                clocks,
                &mut self.seen,
                self.budget.is_disk_full(),
            );
            if due.is_some() && !logs.can_sweep(log) {
                return Some((log, logs.rest_of_lap(log)?.end));
            }
            if count == LOGS_MAX
                || (self.takes_turns && !mapping.logs.is_empty())
                || due.is_some_and(|due| !mapping.add(logs, log, due, self.keys_max))
            {
                self.next_log = log;
                break;
            }
        }
        self.takes_turns &= self.next_log != LogId(0);
        self.start(mapping, self.keys_max);
        None
    }

    fn start(&mut self, mut mapping: Mapping, limit: usize) {
        mapping.is_disk_full = self.budget.is_disk_full();
        let keys_max = mapping.positions.min(limit as u64) as usize;
        self.job = (!mapping.logs.is_empty()).then(|| {
            Box::new(Job {
                phase: Phase::Mapping,
                round: RoundKind::Ordinary,
                start: (mapping.clone(), limit),
                mapping,
                table: KeyTable::new(keys_max, self.secret),
                commands: Vec::new(),
                failures: 0,
                wins_back_room: false,
                input: None,
                sieve: None,
                sifted: Default::default(),
            })
        });
    }

    /// Continues the job between two rounds. It may add commands to `builder`.
    pub(super) fn step(&mut self, machine: &StateMachine, builder: &mut BatchBuilder) -> JobStep {
        let Some(job) = &mut self.job else { return JobStep::Done };
        let logs = machine.logs();
        job.round = RoundKind::Ordinary;
        let size = command_size_max(CleaningChange::ENCODED_BYTES_MAX);
        let rest = job.commands.len().saturating_sub((self.append_bytes_max / size).max(1));
        for (log, change) in job.commands.drain(rest..) {
            builder.push(&Command::new(CommandKind::SetRetention, log, &change.encode()));
        }
        if !builder.is_empty() || !job.table.prepare() {
            return JobStep::Continue;
        }
        job.mapping.logs.retain(|log, of| logs.cleanings().generation(*log) == of.generation);
        if job.mapping.logs.is_empty() {
            self.job = None;
            return JobStep::Done;
        }
        let is_mapped = job.phase == Phase::Copying;
        let lacks_room = self.budget.stops(logs, &job.mapping, is_mapped);
        if lacks_room || job.failures >= FAILURES_MAX {
            let why = if lacks_room { "the disks are too full" } else { "a slot cannot be read" };
            warn!(why, "compaction by key is postponed");
            if job.mapping.logs.len() > 1
                && let Some(first) = job.mapping.logs.keys().next()
            {
                (self.takes_turns, self.next_log) = (true, *first);
            }
            job.cancel_if(logs, |_, _| true);
        } else if let Some(round) = job.next_round(logs) {
            // The copies of a log that is being swept by another job would have no effect.
            let rolls = is_mapped
                && self.budget.allows_rolling(&job.mapping)
                && logs.cleanings().sweeping().len() == job.mapping.logs.len();
            return JobStep::Scan(if rolls { job.roll(round, machine) } else { round });
        } else if job.phase == Phase::Mapping {
            // A sweep that stops early may free nothing, and a full disk has room for only one. A
            // running sweep may have been begun for that reason, by a leader with a larger table.
            if job.mapping.is_cut_short
                && (self.budget.is_disk_full() || job.mapping.is_resumed)
                && job.start.1 < self.urgent_keys_max
            {
                let (mapping, limit) = self.job.take().expect("it was there").start;
                self.start(mapping, (TABLE_GROWTH * limit).min(self.urgent_keys_max));
                return JobStep::Continue;
            }
            job.wins_back_room |=
                !job.mapping.is_resumed && self.budget.may_lack_room(&job.mapping);
            if job.wins_back_room
                && let Some(round) = job.free_replaced_copies(machine)
            {
                return JobStep::Scan(round);
            }
            job.end_mapping();
        }
        if job.mapping.logs.is_empty() {
            self.surveys_to_skip = SURVEYS_SKIPPED;
        }
        JobStep::Continue
    }

    /// Notes whether the scan of a round has ended at an unreadable slot.
    pub(super) fn note_scan(&mut self, has_failed: bool) {
        if let Some(job) = &mut self.job {
            job.failures = if has_failed { job.failures + 1 } else { 0 };
        }
    }

    /// Maps or cleans some of a round's records, and returns whether all are done.
    pub(super) fn sift(&mut self, round: &mut Round, machine: &StateMachine) -> bool {
        let job = self.job.as_mut().expect("the round belongs to a job");
        if job.round == RoundKind::Unchanged {
            return true;
        }
        let mut cost = 0;
        while cost < 2 * CHUNK_BYTES {
            let Some(input) = &mut job.input else {
                let has_room = job.sifted.1 < self.output_bytes_max;
                let Some((log, copies)) = round.collected().pop_first().filter(|_| has_room) else {
                    (*round.collected(), _) = std::mem::take(&mut job.sifted);
                    return true;
                };
                let sieve = || Sieve::new(log, &copies, machine.logs(), self.append_bytes_max);
                job.sieve = (job.phase == Phase::Copying).then(sieve);
                job.input = Some(Chunks::new(log, copies, machine.logs().size_boundaries(log)));
                continue;
            };
            let goes_on = input.next().is_some_and(|chunk| {
                cost += chunk.cost + RECORD_COST * (1 + chunk.records.offsets.len());
                let Some(sieve) = &mut job.sieve else {
                    return job.mapping.map(&chunk, &mut job.table, machine.timestamp_ms());
                };
                sieve.sift(&chunk, &job.table);
                sieve.bytes() < self.output_bytes_max || !chunk.ends_block
            });
            if !goes_on {
                job.end_log();
            }
        }
        false
    }
}

impl Job {
    /// Wins back the room for the job's sweeps, by moving every record that is older than the
    /// earliest copy of its tables. Returns `None` once that is done.
    ///
    /// A full disk has room for one copy of each table. If a sweep was cancelled, or stopped at a
    /// full key table, the copies that it has replaced still take that room, because older records
    /// hold on to their segments. Another sweep would run out of space half way. Segment compaction
    /// could then free nothing either, because it must first finish the interrupted lap.
    ///
    /// Moving a table's own copy would need that room too. So a table that still has records in
    /// front of its copy leaves the job, and waits until its copy is the earliest.
    fn free_replaced_copies(&mut self, machine: &StateMachine) -> Option<Round> {
        let logs = machine.logs();
        let copy_of = |log| Some(logs.runs(log).next().filter(|run| !run.is_original)?.slot);
        let starting = self.mapping.logs.iter().filter(|(_, of)| of.is_useful);
        let earliest = starting.filter_map(|(log, _)| copy_of(*log)).min()?;
        // Later appends are left alone, or a steady writer would keep the sweeps from beginning.
        let rests = self.start.0.logs.iter().filter_map(|(&log, mapped)| {
            let rest = stranded_originals(logs, log).filter(|run| run.first < mapped.limit)?;
            let rest = KeptRun { end: rest.end.min(mapped.limit), ..rest };
            Some((log, Copies::new(rest, logs.cleanings().generation(log))))
        });
        if let Some(round) = Round::below(machine, earliest).or_else(|| Round::of(rests.collect()))
        {
            self.round = RoundKind::Unchanged;
            return Some(round);
        }
        self.mapping.logs.retain(|&log, _| {
            let later_copy = copy_of(log).filter(|copy| *copy > earliest);
            later_copy.is_none_or(|copy| logs.runs(log).all(|run| run.slot >= copy))
        });
        None
    }

    /// On a full disk, a sweep must free segments as it goes. Any records of other logs that are
    /// older than all of its own are therefore moved first.
    fn roll(&mut self, round: Round, machine: &StateMachine) -> Round {
        let runs = self.mapping.logs.keys().flat_map(|log| machine.logs().runs(*log));
        let oldest = runs.map(|run| run.slot).fold(round.cursor(), Ord::min);
        if let Some(others) = Round::below(machine, oldest) {
            self.round = RoundKind::Unchanged;
            return others;
        }
        if oldest == round.cursor() {
            self.round = RoundKind::Oldest;
        }
        round
    }

    fn next_round(&mut self, logs: &Logs) -> Option<Round> {
        if self.phase == Phase::Copying {
            // The table was too small for the sweep, or another leader has begun a different one.
            self.cancel_if(logs, |mapped, sweep_end| sweep_end != Some(mapped.plan.end));
        }
        let runs = self.mapping.logs.iter_mut().filter_map(|(&log, mapped)| {
            let run = match self.phase {
                Phase::Mapping => mapped.next_run(logs, log)?,
                Phase::Copying => logs
                    .rest_of_lap(log)
                    .map(|run| KeptRun { end: run.end.min(mapped.plan.end), ..run })?,
            };
            Some((log, Copies::new(run, mapped.generation)))
        });
        Round::of(runs.collect())
    }

    fn end_mapping(&mut self) {
        self.phase = Phase::Copying;
        if !self.mapping.is_resumed {
            self.mapping.logs.retain(|_, mapped| mapped.is_useful);
            for (log, mapped) in &mut self.mapping.logs {
                self.commands.push((*log, CleaningChange::Begin(mapped.generation, mapped.plan)));
                mapped.generation += 1;
            }
        }
    }

    /// Drops the logs for which `must_end` holds, and cancels their sweeps. `must_end` receives the
    /// end position of the log's running sweep, if it has one.
    fn cancel_if(&mut self, logs: &Logs, must_end: impl Fn(&MappedLog, Option<Position>) -> bool) {
        self.mapping.logs.retain(|log, mapped| {
            let sweep_end = logs.cleanings().get(*log).and_then(|cleaning| cleaning.sweep_end());
            let ends = must_end(mapped, sweep_end);
            if ends && sweep_end.is_some() {
                self.commands.push((*log, CleaningChange::Cancel(mapped.generation)));
            }
            !ends
        });
    }

    fn end_log(&mut self) {
        let Chunks { log, copies, .. } = self.input.take().expect("a log is being sifted");
        if let Some(sieve) = self.sieve.take() {
            self.sifted.1 += sieve.bytes();
            self.sifted.0.insert(log, sieve.finish(&copies));
        } else if let Some(mapped) = self.mapping.logs.get_mut(&log) {
            mapped.slot = copies.rest_from.unwrap_or_default();
        }
    }
}
