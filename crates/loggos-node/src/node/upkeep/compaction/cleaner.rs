//! Compaction by key at the leader. `cleaning.rs` in `loggos-state` has the replicated side.
//!
//! A *job* maps the keys of some logs' uncleaned records ([`mapping`]), and then begins a *sweep*
//! of each log, which copies the surviving records to new slots ([`sieve`]). A job does no I/O:
//! [`super::Compaction`] reads and proposes its rounds (batches of records), alternating with
//! segment compaction. A new leader maps the keys again, and continues.
//!
//! Guarantee: a sweep copies only with a table of all keys up to its end, and of no later record.
//! With fewer, a replaced value could survive among the cleaned records, and outlast its tombstone.

mod chunks;
mod key_table;
mod mapping;
mod sieve;

use std::collections::BTreeMap;

use loggos_base::records::RecordParts;
use loggos_base::{LogId, Position};
use loggos_log::Log;
use loggos_protocol::split_record;
use loggos_state::{
    BatchBuilder, CleaningChange, Command, CommandKind, CopyOrder, Logs, StateMachine,
    command_size_max,
};
use tracing::warn;

use self::chunks::{CHUNK_BYTES, Chunks};
use self::key_table::KeyTable;
use self::mapping::{MappedLog, Mapping, Sightings};
use self::sieve::Sieve;
use super::copies::Copies;
use super::full_disk::FullDisk;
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
/// Handling a record or a block takes about as long as copying this many bytes.
const RECORD_COST: usize = 128;

fn parts_of(framed: &[u8]) -> RecordParts<'_> {
    split_record(framed)
        .ok()
        .and_then(|(record, _)| record.trusted_parts().ok())
        .unwrap_or_default()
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
    /// Another turn, once a segment may have been freed.
    AwaitRoom,
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Mapping,
    /// Fragmented logs merge some of their runs, because a sweep needs room for one more.
    Merging,
    Copying,
}

#[derive(Debug)]
struct Job {
    phase: Phase,
    mapping: Mapping,
    table: KeyTable,
    /// Commands that have yet to be proposed.
    commands: Vec<(LogId, CleaningChange)>,
    failures: u32,
    /// The log that is being sifted. `sifted` has the round's finished logs and their total size.
    input: Option<Chunks>,
    sieve: Option<Sieve>,
    sifted: (BTreeMap<LogId, Copies>, usize),
}

#[derive(Debug)]
pub(super) struct Cleaner {
    keys_max: usize,
    secret: [u64; 2],
    append_bytes_max: usize,
    /// Survivors may be larger than their compressed batches, so a round's output has a limit.
    output_bytes_max: usize,
    /// Whether a log is due, or was being cleaned, while the disks have no room for that.
    pub awaits_room: bool,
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
            secret: [options.seed, options.fresh_cluster.0 as u64],
            append_bytes_max: options.append_bytes_max,
            output_bytes_max: 2 * options.compaction_round_bytes,
            awaits_room: false,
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
    }

    pub(super) fn has_job(&self) -> bool {
        self.job.is_some()
    }

    pub(super) fn stop(&mut self) {
        self.seen = Sightings::default();
        (self.awaits_room, self.job) = (false, None);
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
        self.start(mapping);
    }

    /// Makes the job cancel its sweeps, as it does when a slot stays unreadable.
    pub(super) fn give_up(&mut self) {
        self.job.iter_mut().for_each(|job| job.failures = FAILURES_MAX);
    }

    /// Examines the next logs, and starts a job for those that are due. If cleaning `is_postponed`,
    /// it takes only logs that would otherwise lose keys to a size limit, or refuse transactions.
    pub(super) fn survey(
        &mut self,
        logs: &Logs,
        clocks: Clocks,
        disk: &FullDisk,
        is_postponed: bool,
    ) {
        if self.surveys_to_skip > 0 {
            self.surveys_to_skip -= 1;
            return;
        }
        let (mut mapping, first) = (Mapping::default(), std::mem::take(&mut self.next_log));
        mapping.is_disk_full = disk.refuses_appends;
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
                disk.refuses_appends,
            );
            let cannot_wait = || {
                disk.refuses_appends
                    || logs.needs_erasing(log)
                    || logs.get(log).is_some_and(|log| log.config.retention.bytes.is_some())
            };
            let due = due.filter(|_| !is_postponed || cannot_wait());
            if count == LOGS_MAX
                || (self.takes_turns && !mapping.logs.is_empty())
                || due.is_some_and(|due| !mapping.add(logs, log, due, self.keys_max))
            {
                self.next_log = log;
                break;
            }
        }
        self.takes_turns &= self.next_log != LogId(0);
        if disk.has_cleaning_room() {
            self.awaits_room = false;
            self.start(mapping);
        } else {
            self.awaits_room |= !mapping.logs.is_empty();
        }
    }

    fn start(&mut self, mapping: Mapping) {
        let keys_max = mapping.positions.min(self.keys_max as u64) as usize;
        self.job = (!mapping.logs.is_empty()).then(|| {
            Box::new(Job {
                phase: Phase::Mapping,
                mapping,
                table: KeyTable::new(keys_max, self.secret),
                commands: Vec::new(),
                failures: 0,
                input: None,
                sieve: None,
                sifted: Default::default(),
            })
        });
    }

    /// Continues the job between two rounds. It may add commands to `builder`.
    pub(super) fn step(
        &mut self,
        machine: &StateMachine,
        (log, disk): (&Log, &mut FullDisk),
        builder: &mut BatchBuilder,
    ) -> JobStep {
        let Some(job) = &mut self.job else { return JobStep::Done };
        let logs = machine.logs();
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
        let lacks_room = disk.cancels_sweeps();
        self.awaits_room = !disk.has_cleaning_room();
        if lacks_room || job.failures >= FAILURES_MAX {
            let why = if lacks_room { "the disks are too full" } else { "a slot cannot be read" };
            warn!(why, "compaction by key is postponed");
            if job.mapping.logs.len() > 1
                && let Some(first) = job.mapping.logs.keys().next()
            {
                (self.takes_turns, self.next_log) = (true, *first);
            }
            job.cancel_if(logs, |_, _| true);
        } else if self.awaits_room {
            return JobStep::AwaitRoom;
        } else if let Some(round) = job.next_round(machine, log, disk) {
            return JobStep::Scan(round);
        } else {
            job.end_phase();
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
        let mut cost = 0;
        while cost < 2 * CHUNK_BYTES {
            let Some(input) = &mut job.input else {
                let has_room = job.sifted.1 < self.output_bytes_max;
                let Some((log, copies)) = round.collected().pop_first().filter(|_| has_room) else {
                    (*round.collected(), _) = std::mem::take(&mut job.sifted);
                    return true;
                };
                if !job.examines(log, &copies) {
                    cost += RECORD_COST;
                    job.sifted.0.insert(log, copies);
                    continue;
                }
                let sieve = || Sieve::new(log, &copies, machine.logs(), self.append_bytes_max);
                job.sieve = (job.phase == Phase::Copying).then(sieve);
                job.input = Some(Chunks::new(log, copies, machine.logs()));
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
    fn next_round(
        &mut self,
        machine: &StateMachine,
        log: &Log,
        disk: &mut FullDisk,
    ) -> Option<Round> {
        let logs = machine.logs();
        match self.phase {
            Phase::Mapping => {
                let runs = self.mapping.logs.iter_mut().filter_map(|(&log, mapped)| {
                    Some((log, Copies::new(mapped.next_run(logs, log)?, mapped.generation)))
                });
                Round::of(runs.collect())
            }
            Phase::Merging => disk.merge(machine, log, self.mapping.logs.keys().copied()),
            Phase::Copying => {
                // The table was too small for the sweep, or another leader has begun a new one.
                self.cancel_if(logs, |mapped, sweep_end| sweep_end != Some(mapped.plan.end));
                let runs = self.mapping.logs.iter().filter_map(|(&log, mapped)| {
                    Some((log, Copies::new(logs.unswept(log)?, mapped.generation)))
                });
                let own = Round::of(runs.collect())?;
                // The copies of a log that is being swept by another job would have no effect.
                let has_all_sweeps = logs.cleanings().sweeping().len() == self.mapping.logs.len();
                if disk.order == CopyOrder::Slots && has_all_sweeps {
                    return Some(disk.confine(Round::of_oldest(machine)?, machine, log));
                }
                Some(own)
            }
        }
    }

    fn end_phase(&mut self) {
        match self.phase {
            Phase::Mapping if !self.mapping.is_resumed => {
                self.mapping.logs.retain(|_, mapped| mapped.is_useful);
                self.phase = Phase::Merging;
            }
            Phase::Merging => {
                for (log, mapped) in &mut self.mapping.logs {
                    self.commands
                        .push((*log, CleaningChange::Begin(mapped.generation, mapped.plan)));
                    mapped.generation += 1;
                }
                self.phase = Phase::Copying;
            }
            _ => self.phase = Phase::Copying,
        }
    }

    /// Whether these records are to be mapped or cleaned. Others are only in the way, and are
    /// copied unchanged.
    fn examines(&self, log: LogId, copies: &Copies) -> bool {
        let is_in_sweep =
            |of: &MappedLog| of.generation == copies.generation && copies.run.first < of.plan.end;
        match self.phase {
            Phase::Mapping => true,
            Phase::Merging => false,
            Phase::Copying => self.mapping.logs.get(&log).is_some_and(is_in_sweep),
        }
    }

    /// Drops the logs for which `must_end` holds, and cancels their sweeps. `must_end` receives the
    /// end position of the log's running sweep, if it has one.
    fn cancel_if(&mut self, logs: &Logs, must_end: impl Fn(&MappedLog, Option<Position>) -> bool) {
        self.mapping.logs.retain(|log, mapped| {
            let sweep_end = logs.cleanings().sweep_end(*log);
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
