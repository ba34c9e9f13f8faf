//! Segment compaction: the leader proposes the oldest retained records again, so that the segments
//! which they share with trimmed records can be removed.
//!
//! Owned by the proposer. The copies are chosen like any value (`runs.rs` in `loggos-state`),
//! and the log only ever loses its beginning. So recovery, snapshots, the scrub and repairs need no
//! second kind of file, and a crash or a new leader at any moment loses nothing but work.
//!
//! A *pass* begins when the log occupies 1.5 times the size of its retained records, plus some
//! slack. It ends when that is down to 1.25 times, or when everything has moved once. It works in
//! *rounds* ([`round`]): read a few megabytes of records, sort them by log and position, propose
//! them. Once a log starts moving, it is moved up to its tail, so its records stay together.
//!
//! Logs that are being trimmed occupy more space than their records, even with no dead data between
//! them. Copying them would duplicate records that their trims are about to free, and so trigger
//! another pass. A pass that reaches such a log therefore ends at a ratio of 1.44, and only notes
//! the slot in which that log begins. Its records move only above a ratio of 1.75, and only if they
//! are in the way. None of this applies on a full disk.
//!
//! A slot that no member can read stops the compaction, until an operator abandons it. Then a pass
//! goes past that slot, and puts a marked record without a body at each lost position. Slots that
//! no member has fetched after a snapshot are abandoned together ([`Gaps`]). If the leader has
//! older copies of their records, a pass restores those, and needs no operator. It takes the oldest
//! segment first, so that the new copies can reuse its space.
//!
//! Compaction by key ([`cleaner`]) uses the same rounds. Its jobs alternate with the passes. On a
//! full disk, both take the oldest segment first ([`full_disk`]).
//!
//! Guarantee: one read or one proposal is under way at a time, at [`BYTES_PER_S`] unless the log
//! nears twice its records' size. Except for a new leader's first two passes, a pass copies each
//! record once, after at least a sixteenth of the retained bytes was appended or trimmed.

mod cleaner;
mod copies;
mod credit;
mod full_disk;
mod round;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tracing::{debug, info, warn};

pub(crate) use self::cleaner::Clocks;
use self::cleaner::{Cleaner, JobStep};
use self::credit::Credit;
use self::full_disk::FullDisk;
use crate::node::catch_up::backfill::Backfill;
use crate::node::catch_up::gaps::{Gaps, Restorable};
use crate::node::catch_up::log_reader::LogReader;
use crate::node::limits::CompactionCounters;
use crate::node::options::NodeOptions;
use loggos_base::limits::{KIB, MIB};
use loggos_base::{Batch, Instant, LogId, Slot};
use loggos_io::Io;
use loggos_log::{Log, NotStored, ReadEntry, RoomLevel};
use loggos_protocol::LimitStatus;
use loggos_state::{BatchBuilder, CopyOrder, Logs, StateMachine};

use round::{Horizons, MovingLog, Round, ScanStep, first_unscanned};

/// The rate limit for reads plus proposals. It is lifted when space is short.
const BYTES_PER_S: u64 = 64 * MIB as u64;
/// The usual size of a batch of copied records. It is small because appends queue behind the batch,
/// and reading one record loads the whole batch.
const BATCH_BYTES: usize = 128 * KIB;
/// The size limit of a batch while compaction is behind. Compaction proposes one batch at a time,
/// so to keep up, each batch grows to the size that clients appended since the last one.
const URGENT_BATCH_BYTES_MAX: usize = MIB;
/// The maximum number of logs whose size is added up in one turn.
const LOGS_PER_TURN_MAX: usize = 1024;
/// The minimum slack in segments, since the first and last segments are only partly used.
const SLACK_SEGMENTS_MIN: u64 = 4;
/// The pause before retrying a read that the log could not accept, or a job that lacks room.
const BUSY_PAUSE: Duration = Duration::from_millis(10);

// Thresholds for how far the log exceeds the size of its records. One unit is a sixteenth of that
// size plus an eighth of the slack.
const EXCESS_TO_END: u64 = 4;
const EXCESS_TO_END_TRIMMED: u64 = 7;
const EXCESS_TO_BEGIN: u64 = 8;
const EXCESS_TO_HURRY: u64 = 12;

#[derive(Debug, Default)]
enum CompactionStep {
    #[default]
    Idle,
    /// Sums up the retained bytes. `logs` are the logs not yet counted.
    Measuring {
        logs: Vec<LogId>,
        bytes: u64,
    },
    Scanning(Round),
    /// Waits for the slot at the round's cursor.
    Reading(Round),
    /// Waits for a slot with older copies of missing records.
    Restoring(Round),
    /// Maps or removes the records of a round, for compaction by key.
    Sifting(Round),
    Proposing(Round),
}

#[derive(Debug, Default)]
struct Pass {
    /// The last applied slot when the pass began.
    last: Slot,
    /// The logs whose records are partly copied.
    moving: BTreeMap<LogId, MovingLog>,
    /// The size of all retained records when the pass began.
    live_bytes: u64,
    /// Bytes of the entries that were proposed.
    written_bytes: u64,
    /// The size of the records that the pass has copied a second time.
    recopied_bytes: u64,
}

/// The segment compaction state of a group, used while this replica leads.
#[derive(Debug)]
pub(crate) struct Compaction {
    slack_bytes: u64,
    slack_bytes_min: u64,
    round_bytes: usize,
    /// The round size on a full disk. Slots are freed only at the end of a round, so the whole
    /// round must fit the reserve.
    short_round_bytes: usize,
    /// The batch size on a full disk. Smaller batches waste space on padding, and larger ones at
    /// the end of a segment.
    short_batch_bytes: usize,
    value_bytes_max: usize,
    /// How often the log's size on disk is compared with the size of its retained records.
    interval: Duration,
    builder: BatchBuilder,
    step: CompactionStep,
    pass: Option<Pass>,
    cleaner: Cleaner,
    disk: FullDisk,
    /// The time for the cleaner's next step. It is set only if a log is compacted by key.
    pub(crate) clocks: Clocks,
    /// Until this log time, a backup that cleanings have overtaken wants no new ones.
    pub(crate) postponed_until_ms: u64,
    credit: Credit,
    /// The current pass, or the last one, has dealt with the logs that begin below this slot.
    scanned: Slot,
    /// The next step waits until `resume_at`, and until the `proposed` slot is applied.
    resume_at: Instant,
    proposed: Slot,
    /// [`Log::appended_bytes`] after the last step, including the batch that it proposed.
    appended_bytes: u64,
    live_bytes: u64,
    measure_at: Instant,
    /// The bytes that the last complete pass wrote beyond its estimate, `live_bytes`. Without this
    /// correction, records that pack less tightly than estimated would be copied for ever.
    overhead_bytes: u64,
    /// `overhead_bytes` applies only while at least this many bytes are retained.
    overhead_live_bytes_min: u64,
    /// A pass has finished during this leadership. The first pass cannot measure the overhead: it
    /// may finish another leader's work, and then copy those records again.
    has_finished_a_pass: bool,
    is_urgent: bool,
    /// The lost slots that an operator has given up.
    abandoned: BTreeSet<Slot>,
    /// The last slot that no member has, if a pass can make progress towards it without an
    /// operator.
    gaps_through: Slot,
    counters: CompactionCounters,
}

impl Compaction {
    pub(crate) fn new(options: &NodeOptions) -> Compaction {
        let slack_bytes_min = SLACK_SEGMENTS_MIN * options.log.segment_bytes;
        Compaction {
            slack_bytes: options.compaction_slack_bytes.max(slack_bytes_min),
            slack_bytes_min,
            round_bytes: options.compaction_round_bytes,
            short_round_bytes: options
                .compaction_round_bytes
                .min(options.log.segment_bytes as usize / 8),
            short_batch_bytes: (options.log.segment_bytes as usize / 64)
                .clamp(BATCH_BYTES, URGENT_BATCH_BYTES_MAX),
            value_bytes_max: options.value_bytes_max(),
            interval: options.paxos.election_timeout,
            builder: BatchBuilder::new(options.pool.clone()),
            step: CompactionStep::Idle,
            pass: None,
            cleaner: Cleaner::new(options),
            disk: FullDisk::new(options),
            clocks: Clocks::default(),
            postponed_until_ms: 0,
            credit: Credit::default(),
            scanned: Slot::NONE,
            resume_at: Instant::default(),
            proposed: Slot::NONE,
            appended_bytes: 0,
            live_bytes: 0,
            measure_at: Instant::default(),
            overhead_bytes: 0,
            overhead_live_bytes_min: 0,
            has_finished_a_pass: false,
            is_urgent: false,
            abandoned: BTreeSet::new(),
            gaps_through: Slot::NONE,
            counters: CompactionCounters::default(),
        }
    }

    pub(crate) fn set_budgets(&mut self, options: &NodeOptions, parts: u16) {
        self.cleaner.divide_table(options, parts);
        self.slack_bytes = options.compaction_slack_bytes.max(self.slack_bytes_min);
    }

    pub(crate) fn counters(&self) -> CompactionCounters {
        CompactionCounters { merges: self.disk.merges, ..self.counters }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.pass.is_some()
    }

    /// The disk space that compaction by key needs on this member, if there is too little.
    pub(crate) fn cleaning_shortage(&self, log: &Log, is_leader: bool) -> Option<LimitStatus> {
        let is_short = if is_leader {
            self.cleaner.awaits_room && self.disk.reports_stall() && !log.has_cleaning_room()
        } else {
            log.lacks_room_to_reorder()
        };
        is_short.then(|| {
            let name = LimitStatus::CLEANING_ROOM_BYTES.to_owned();
            let max = log.spare_bytes() + self.slack_bytes_min / SLACK_SEGMENTS_MIN;
            LimitStatus { name, key_space: None, used: max + log.bytes_to_restore_headroom(), max }
        })
    }

    /// Called when this replica stops leading. The next leader resumes from the replicated state.
    pub(crate) fn stop(&mut self) {
        self.counters.interrupted += u64::from(self.pass.take().is_some());
        (self.step, self.proposed) = (CompactionStep::Idle, Slot::NONE);
        (self.has_finished_a_pass, self.scanned) = (false, Slot::NONE);
        self.abandoned.clear();
        self.gaps_through = Slot::NONE;
        self.cleaner.stop();
        self.disk.stop();
        self.clocks = Clocks::default();
    }

    /// Allows the slot's records to be replaced with lost-record markers, if the slot is still
    /// unreadable when the pass reaches it.
    pub(crate) fn abandon(&mut self, slot: Slot) {
        if self.abandoned.insert(slot) {
            self.scanned = Slot::NONE;
            warn!(%slot, "discarding the records of a lost slot");
        }
    }

    /// Undoes [`Compaction::abandon`], because the slot may now stand for more records.
    pub(crate) fn withdraw_abandonment(&mut self, slot: Slot) {
        if self.abandoned.remove(&slot) {
            warn!(%slot, "found more damage, and stopped discarding the records of a lost slot");
        }
    }

    /// When [`Compaction::advance`] has something to do, where `applied` is the last applied slot.
    pub(crate) fn next_deadline(&self, applied: Slot) -> Option<Instant> {
        let reads = matches!(self.step, CompactionStep::Reading(_) | CompactionStep::Restoring(_));
        let waits = applied < self.proposed || reads;
        (!waits).then_some(self.resume_at)
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.step, CompactionStep::Idle) && !self.cleaner.has_job()
    }

    /// Takes one step if one is due. Call this only while the replica may propose, and propose any
    /// returned value in `next_slot`.
    pub(crate) fn advance<I: Io>(
        &mut self,
        io: &mut I,
        next_slot: Slot,
        machine: &StateMachine,
        (log, reader): (&mut Log, &mut LogReader),
        backfill: &mut Backfill,
    ) -> Option<Batch> {
        let (now, gaps) = (io.now(), backfill.to_restore());
        self.note_gaps(gaps, machine.logs());
        if now < self.resume_at || machine.applied() < self.proposed {
            return None;
        }
        if matches!(self.step, CompactionStep::Idle | CompactionStep::Measuring { .. }) {
            self.disk.observe(now, machine, log);
        }
        if machine.logs().cleanings().count() > 0 && self.is_idle() {
            self.begin_cleaning(machine, log, backfill);
        }
        let of_clients = log.appended_bytes().saturating_sub(self.appended_bytes);
        if self.cleaner.has_job() {
            self.credit.note_appended(of_clients);
        } else {
            self.credit = Credit::default();
        }
        let mut value = None;
        self.step = match std::mem::take(&mut self.step) {
            CompactionStep::Idle if self.cleaner.has_job() && !log.has_room_for_copies() => {
                self.cleaner.awaits_room = true;
                self.pause(now)
            }
            CompactionStep::Idle if self.cleaner.has_job() => {
                self.credit.settle(machine.logs());
                self.is_urgent = log.is_space_short();
                match self.cleaner.step(machine, (log, &mut self.disk), &mut self.builder) {
                    JobStep::Continue => {
                        value = self.seal(now, next_slot, machine, log);
                        CompactionStep::Idle
                    }
                    JobStep::Scan(round) => CompactionStep::Scanning(round),
                    JobStep::AwaitRoom => {
                        self.resume_at = now + BUSY_PAUSE;
                        CompactionStep::Idle
                    }
                    JobStep::Done => self.begin_measuring(now, machine, log),
                }
            }
            CompactionStep::Sifting(mut round) => {
                if self.cleaner.sift(&mut round, machine) {
                    CompactionStep::Proposing(round)
                } else {
                    CompactionStep::Sifting(round)
                }
            }
            CompactionStep::Idle if self.measure_at <= now => {
                self.begin_measuring(now, machine, log)
            }
            CompactionStep::Idle => self.begin_round(now, machine, log, gaps),
            CompactionStep::Measuring { mut logs, mut bytes } => {
                let some = logs.drain(logs.len().saturating_sub(LOGS_PER_TURN_MAX)..);
                bytes += some.map(|log| machine.logs().live_bytes(log)).sum::<u64>();
                if logs.is_empty() {
                    (self.live_bytes, self.measure_at) = (bytes, now + self.interval);
                    self.begin_round(now, machine, log, gaps)
                } else {
                    CompactionStep::Measuring { logs, bytes }
                }
            }
            CompactionStep::Scanning(round) => self.scan(io, round, machine, (log, reader), gaps),
            CompactionStep::Reading(round) => self.take_read(now, round, machine, reader),
            CompactionStep::Restoring(round) => {
                self.restore(now, round, machine, reader, backfill.gaps_mut())
            }
            CompactionStep::Proposing(_) if !log.has_room_for_copies() => self.pause(now),
            CompactionStep::Proposing(_) if self.disk.must_reorder(machine, log) => {
                CompactionStep::Idle
            }
            CompactionStep::Proposing(mut round) => {
                let batch_bytes = if log.is_space_short() {
                    self.short_batch_bytes
                } else if self.is_urgent || self.cleaner.has_job() {
                    (of_clients as usize).clamp(BATCH_BYTES, URGENT_BATCH_BYTES_MAX)
                } else {
                    BATCH_BYTES
                };
                let any_run = machine.relocates_any_run();
                round.fill(&mut self.builder, batch_bytes, self.value_bytes_max, any_run);
                if log.has_room_for_copy(self.builder.size()) {
                    value = self.seal(now, next_slot, machine, log);
                    value
                        .as_ref()
                        .map_or(CompactionStep::Idle, |_| CompactionStep::Proposing(round))
                } else {
                    self.builder.clear();
                    self.pause(now)
                }
            }
        };
        self.appended_bytes =
            log.appended_bytes() + value.as_ref().map_or(0, Batch::entry_size) as u64;
        value
    }

    // ---- when, and how far ------------------------------------------------------------------

    /// Makes a pass due if the missing slots have no retained records, or some can be restored.
    fn note_gaps(&mut self, gaps: Option<&Gaps>, logs: &Logs) {
        let needs_no_operator =
            |gaps: &&Gaps| gaps.restorable() == Restorable::Now || gaps.kept(logs).next().is_none();
        let through = gaps.filter(needs_no_operator).map_or(Slot::NONE, Gaps::last_slot);
        if through > std::mem::replace(&mut self.gaps_through, through) {
            self.scanned = Slot::NONE;
        }
    }

    /// The last slot to free so that the log's wasted space falls below the threshold `excess`.
    fn last_slot_over(&self, excess: u64, live_bytes: u64, log: &Log) -> Slot {
        let slack = if log.is_space_short() { self.slack_bytes_min } else { self.slack_bytes };
        let has_overhead = live_bytes >= self.overhead_live_bytes_min;
        let needed = live_bytes + if has_overhead { self.overhead_bytes } else { 0 };
        // While appends are refused, even a small gain is worth copying everything.
        let share = if log.refuses_appends() { needed / 16 } else { needed / 4 };
        let allowed = ((share + slack / 2).saturating_mul(excess) / 4).saturating_add(needed);
        let abandoned = self.abandoned.last().copied().unwrap_or_default();
        log.last_slot_beyond(allowed).max(abandoned).max(self.gaps_through)
    }

    fn pause(&mut self, now: Instant) -> CompactionStep {
        self.resume_at = now + self.interval;
        CompactionStep::Idle
    }

    /// Delays the next step according to the bytes just read or proposed, unless compaction is
    /// urgent.
    fn throttle(&mut self, now: Instant, bytes: usize) {
        let unpaid = self.credit.spend(bytes as u64);
        if !self.is_urgent {
            self.resume_at = now + Duration::from_nanos(unpaid * 1_000_000_000 / BYTES_PER_S);
        }
    }

    /// Starts a job of the cleaner if one is due. A running sweep ends the current pass, because
    /// the state machine ignores a pass's copies of a log that is being cleaned.
    fn begin_cleaning(&mut self, machine: &StateMachine, log: &Log, backfill: &Backfill) {
        let logs = machine.logs();
        self.cleaner.resume(logs);
        // A sweep would make the older copies of missing records unusable.
        if backfill.may_need_older_copies() {
            self.cleaner.give_up();
        }
        // A pass can take long, so it yields to a sweep that appends are waiting for. An urgent one
        // does not: sweeps may keep coming without erasing anything, and each adds its copies to
        // the disk. A pass is also urgent until it has removed the abandoned slots.
        let may_yield = !self.is_urgent && !log.is_space_short();
        let may_begin = self.pass.is_none() || (may_yield && logs.awaits_erasing());
        // Without room, a survey starts no job. It only tells `status` that a log is waiting.
        let may_survey = !self.cleaner.has_job() && !backfill.may_need_older_copies();
        if may_survey && (may_begin || !self.disk.has_cleaning_room()) {
            let is_postponed =
                self.clocks.log_ms < self.postponed_until_ms && !log.is_space_short();
            self.cleaner.survey(logs, self.clocks, &self.disk, is_postponed);
        }
        if self.cleaner.has_job() {
            self.pass = None;
        }
    }

    fn begin_measuring(
        &mut self,
        now: Instant,
        machine: &StateMachine,
        log: &Log,
    ) -> CompactionStep {
        let is_small = self.last_slot_over(EXCESS_TO_BEGIN, 0, log) < machine.first_needed_slot();
        if is_small && self.pass.is_none() {
            return self.pause(now);
        }
        CompactionStep::Measuring { logs: machine.logs().ids(), bytes: 0 }
    }

    /// Begins the next round, starting a new pass if needed. Ends the pass if no work is left.
    fn begin_round(
        &mut self,
        now: Instant,
        machine: &StateMachine,
        log: &Log,
        gaps: Option<&Gaps>,
    ) -> CompactionStep {
        let (first, live_bytes) = (machine.first_needed_slot(), self.live_bytes);
        let over = |excess| self.last_slot_over(excess, live_bytes, log).min(machine.applied());
        let [usual, trimmed, to_begin, to_hurry] =
            [EXCESS_TO_END, EXCESS_TO_END_TRIMMED, EXCESS_TO_BEGIN, EXCESS_TO_HURRY].map(over);
        let order = self.disk.order;
        let (trimmed, copy_trimmed, is_due) = if log.refuses_appends() || order == CopyOrder::Slots
        {
            // Copies from behind a trimmed log would free nothing, and a full disk has no room for
            // them. Nor will further trims come while nothing is appended.
            (usual, usual, first <= to_begin)
        } else {
            // Trims will soon free these logs' slots anyway, so their threshold is a sixth higher.
            let copy = self.last_slot_over(EXCESS_TO_BEGIN, live_bytes * 7 / 6, log).min(trimmed);
            (trimmed, copy, first_unscanned(machine, self.scanned) <= to_begin || first <= copy)
        };
        let may_replace =
            gaps.is_some_and(|gaps| gaps.is_exact() && self.abandoned.contains(&gaps.last_slot()));
        // Copies that free nothing must not use up the reserve, which an abandonment will need.
        let awaits_operator = !may_replace
            && log.room_level() < RoomLevel::Appends
            && gaps.is_some_and(|gaps| gaps.blocks_freeing(machine, log));
        if awaits_operator || !log.has_room_for_copies() || (self.pass.is_none() && !is_due) {
            return self.pause(now);
        }
        self.is_urgent = first <= to_hurry;
        let pass = self.pass.get_or_insert_with(|| {
            info!(%first, live_bytes, "compacting the log");
            self.scanned = Slot::NONE;
            Pass { last: machine.applied(), live_bytes, ..Pass::default() }
        });
        let [usual, trimmed, copy_trimmed] =
            [usual, trimmed, copy_trimmed].map(|horizon| horizon.min(pass.last));
        let horizons = Horizons { usual, trimmed, copy_trimmed };
        if order == CopyOrder::Slots {
            pass.moving.clear();
        }
        let restoring = gaps.and_then(|of| Round::of_older_copies(of, machine, log, may_replace));
        if let Some(round) = restoring {
            return CompactionStep::Scanning(round);
        }
        if let Some(round) = Round::begin(machine, &pass.moving, horizons, self.scanned, order) {
            return CompactionStep::Scanning(match order {
                CopyOrder::Positions => round,
                CopyOrder::Slots => self.disk.confine(round, machine, log),
            });
        }
        info!(%first, written_bytes = pass.written_bytes, "compacted the log");
        if std::mem::replace(&mut self.has_finished_a_pass, true) && first > pass.last {
            let live_bytes = live_bytes.max(pass.live_bytes);
            self.overhead_live_bytes_min = live_bytes - live_bytes / 4;
            self.overhead_bytes =
                pass.written_bytes.saturating_sub(live_bytes + pass.recopied_bytes);
        }
        self.counters.passes += 1;
        self.pass = None;
        self.pause(now)
    }

    // ---- a round ----------------------------------------------------------------------------

    fn scan<I: Io>(
        &mut self,
        io: &mut I,
        mut round: Round,
        machine: &StateMachine,
        (log, reader): (&mut Log, &mut LogReader),
        gaps: Option<&Gaps>,
    ) -> CompactionStep {
        let now = io.now();
        let bytes_max =
            if log.is_space_short() { self.short_round_bytes } else { self.round_bytes };
        match round.scan(machine, log, bytes_max) {
            ScanStep::Continue => CompactionStep::Scanning(round),
            ScanStep::Done => self.end_scan(round, machine, false),
            ScanStep::Read(slot) => match reader.read_own(io, log, slot) {
                Ok(()) => CompactionStep::Reading(round),
                Err(why) => self.retry_read(now, round, machine, why),
            },
            ScanStep::Missing => {
                let (slot, logs) = (round.cursor(), machine.logs());
                // Only a pass replaces lost records. If a cleaner job did, and the slot were
                // recovered during the job, the slot would have keys that the cleaner has not
                // mapped.
                let is_abandoned = |slot| self.pass.is_some() && self.abandoned.contains(&slot);
                let (lost, may_replace) = (log.unavailable().get(&slot), is_abandoned(slot));
                let gaps = gaps.filter(|_| self.pass.is_some() && log.never_held(slot));
                if lost.is_some_and(|layout| round.pass_lost(layout, may_replace, logs)) {
                    CompactionStep::Scanning(round)
                } else if let Some(record) = gaps.and_then(|of| round.next_to_restore(of, logs)) {
                    match reader.read_own_record(io, log, record) {
                        Ok(()) => CompactionStep::Restoring(round),
                        Err(why) => self.retry_read(now, round, machine, why),
                    }
                } else if let Some(gaps) = gaps
                    && round.pass_gap(gaps, is_abandoned(gaps.last_slot()), logs)
                {
                    CompactionStep::Scanning(round)
                } else {
                    self.end_early(now, round, machine, "the log lacks the slot")
                }
            }
        }
    }

    /// Handles a read that the log did not start.
    fn retry_read(
        &mut self,
        now: Instant,
        round: Round,
        machine: &StateMachine,
        why: NotStored,
    ) -> CompactionStep {
        match why {
            NotStored::Busy | NotStored::NotDurable => {
                self.resume_at = now + BUSY_PAUSE;
                CompactionStep::Scanning(round)
            }
            NotStored::Missing => {
                self.end_early(now, round, machine, "the slot is no longer in the log")
            }
        }
    }

    fn restore(
        &mut self,
        now: Instant,
        mut round: Round,
        machine: &StateMachine,
        reader: &mut LogReader,
        gaps: Option<&mut Gaps>,
    ) -> CompactionStep {
        let ReadEntry { slot, layout, batch, .. } = match reader.take_own() {
            None => return CompactionStep::Restoring(round),
            Some(Ok(entry)) => entry,
            Some(Err(error)) => return self.end_early(now, round, machine, &error.to_string()),
        };
        self.throttle(now, batch.entry_size());
        if let Some((layout, gaps)) = layout.zip(gaps)
            && round.restore((slot, &layout, batch.value()), gaps, machine.logs())
        {
            CompactionStep::Scanning(round)
        } else {
            self.end_early(now, round, machine, "the older copy is no longer usable")
        }
    }

    fn take_read(
        &mut self,
        now: Instant,
        mut round: Round,
        machine: &StateMachine,
        reader: &mut LogReader,
    ) -> CompactionStep {
        match reader.take_own() {
            None => CompactionStep::Reading(round),
            Some(Ok(entry)) => {
                let Some(layout) = &entry.layout else {
                    return self.end_early(now, round, machine, "its layout is not known");
                };
                self.counters.slot_read_max = self.counters.slot_read_max.max(round.cursor().0);
                let (slot, bytes_before) = (round.cursor(), round.bytes());
                round.collect(layout, entry.batch.value());
                if let Some(pass) = self.pass.as_mut().filter(|of| slot > of.last)
                    && layout.is_relocated()
                {
                    pass.recopied_bytes += (round.bytes() - bytes_before) as u64;
                }
                self.throttle(now, entry.batch.entry_size());
                CompactionStep::Scanning(round)
            }
            Some(Err(error)) => self.end_early(now, round, machine, &error.to_string()),
        }
    }

    /// Ends the round at an unreadable slot. The log reports and repairs the damage by itself, and
    /// a later round tries again.
    fn end_early(
        &mut self,
        now: Instant,
        round: Round,
        machine: &StateMachine,
        why: &str,
    ) -> CompactionStep {
        debug!(slot = %round.cursor(), why, "the compaction waits");
        self.counters.waits += 1;
        self.resume_at = now + self.interval;
        self.end_scan(round, machine, true)
    }

    fn end_scan(
        &mut self,
        mut round: Round,
        machine: &StateMachine,
        has_failed: bool,
    ) -> CompactionStep {
        round.separate_runs(machine.logs());
        if self.cleaner.has_job() {
            self.cleaner.note_scan(has_failed);
            round.end_scan();
            return CompactionStep::Sifting(round);
        }
        self.scanned = round.scanned();
        self.pass.as_mut().expect("a round belongs to a pass").moving = round.end_scan();
        CompactionStep::Proposing(round)
    }

    fn seal(
        &mut self,
        now: Instant,
        slot: Slot,
        machine: &StateMachine,
        log: &Log,
    ) -> Option<Batch> {
        if self.builder.is_empty() {
            return None;
        }
        self.counters.records += u64::from(self.builder.records());
        let value = self.builder.seal(machine.time_ms().max(self.clocks.log_ms));
        let bytes = value.entry_size();
        // An oversized entry may waste the end of a segment. Count that as unavoidable overhead.
        let waste = if value.value_size() > self.value_bytes_max { bytes / 2 } else { 0 };
        self.pass.iter_mut().for_each(|pass| pass.written_bytes += (bytes + waste) as u64);
        self.counters.bytes += bytes as u64;
        self.counters.oldest_first_batches += u64::from(self.disk.order == CopyOrder::Slots);
        self.disk.note_written(bytes as u64, log);
        self.proposed = slot;
        self.throttle(now, bytes);
        Some(value)
    }
}
