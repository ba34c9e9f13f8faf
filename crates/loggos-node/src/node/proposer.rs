//! The source of a leader's values: the open batch of the clients' commands, and the leader's own
//! ticks, retention trims, compaction and tiering.
//!
//! Owned by the node, which asks the core whether it may propose, and steps the core with each
//! value. The proposer decides what a value contains and when it is due.

use std::time::Duration;

use loggos_base::{Batch, Instant, LogId, Slot};
use loggos_log::Log;
use loggos_paxos::Core;
use loggos_state::{Command, CommandKind, StateMachine, Tick, TierChange};

use super::commit::append_batcher::AppendBatcher;
use super::commit::window::CommitWindow;
use super::peers::member_clocks::MemberClocks;
use super::tiering::{Tiering, commit_bytes_max};
use super::upkeep::compaction::{Clocks, Compaction};
use super::upkeep::log_time::LogTime;
use super::upkeep::retention::RetentionSchedule;
use super::upkeep::ticker::Ticker;
use super::upkeep::time_of_day::TimeOfDay;
use super::{NodeIdentity, NodeOptions, RequestHandle};

/// The parts of the node that the contents of a batch depend on.
pub(super) struct BatchContext<'a> {
    pub(super) identity: &'a NodeIdentity,
    pub(super) log: &'a Log,
    pub(super) machine: &'a StateMachine,
    pub(super) clocks: &'a MemberClocks,
}

/// The proposing side of a replica.
pub(super) struct Proposer {
    /// The open batch, and the commands that wait for their slots to be applied.
    pub(super) appends: AppendBatcher,
    pub(super) window: CommitWindow,
    pub(super) compaction: Compaction,
    pub(super) tiering: Tiering,
    /// The total time for which the group has had a leader. It advances while this replica leads.
    log_time: LogTime,
    ticker: Ticker,
    retention: RetentionSchedule,
    retention_trims: u64,
    pub(super) time_of_day: TimeOfDay,
    disk_stall_timeout: Duration,
}

impl Proposer {
    /// `own_ms` is this host's time of day, and `newest_ms` the timestamp of the last applied slot.
    pub(super) fn new(
        options: &NodeOptions,
        now: Instant,
        own_ms: u64,
        newest_ms: u64,
    ) -> Proposer {
        let pool = options.pool.clone();
        Proposer {
            appends: AppendBatcher::new(pool, options.append_bytes_max, options.value_bytes_max()),
            window: CommitWindow::default(),
            compaction: Compaction::new(options),
            tiering: Tiering::new(options),
            log_time: LogTime::begin(now, 0, options.paxos.election_timeout),
            ticker: Ticker::default(),
            retention: RetentionSchedule::default(),
            retention_trims: 0,
            time_of_day: TimeOfDay::new(options, now, own_ms, newest_ms),
            disk_stall_timeout: options.paxos.disk_stall_timeout,
        }
    }

    pub(super) fn retention_trims(&self) -> u64 {
        self.retention_trims
    }

    // ---- time -------------------------------------------------------------------------------

    /// Called on becoming leader. Resumes the group's clock at the previous leader's `time_ms`.
    pub(super) fn begin_leading(&mut self, now: Instant, time_ms: u64, step_max: Duration) {
        self.log_time = LogTime::begin(now, time_ms, step_max);
        self.ticker = Ticker::default();
    }

    pub(super) fn log_time_ms(&self) -> u64 {
        self.log_time.ms()
    }

    pub(super) fn step_log_time(&mut self, now: Instant) {
        self.log_time.step(now);
    }

    /// The deadline for [`Proposer::step_log_time`], which a leader must call even when idle.
    pub(super) fn log_time_deadline(&self) -> Instant {
        self.log_time.next_step()
    }

    // ---- only while the node may propose ----------------------------------------------------

    /// Adds the leader's own commands to the open batch when they are due: retention trims, a clock
    /// tick for key leases, and the commit of an upload to the tier.
    pub(super) fn add_due_commands(&mut self, now: Instant, context: &BatchContext<'_>) {
        if self.retention.is_due(now) && context.log.has_reserve() {
            self.trim_expired(now, context);
        }
        if context.machine.logs().cleanings().count() > 0 {
            let clocks = (context.clocks, context.identity.clock_quorum());
            let day_ms = self.time_of_day.ageing_ms(now, clocks);
            self.compaction.clocks = Clocks { log_ms: self.log_time.ms(), day_ms };
        }
        self.tick(now, context);
        self.commit_upload(now, context.log);
    }

    /// Whether to seal the open batch: it can be written and sent, or has waited long enough.
    #[inline]
    pub(super) fn is_batch_due(&self, now: Instant, core: &Core<Batch>, log: &Log) -> bool {
        let can_start =
            || log.is_free_for(self.appends.open_bytes()) && !core.has_unsent_proposals();
        !self.appends.is_empty() && (can_start() || self.open_deadline(core) <= now)
    }

    /// Seals the open batch for `slot`. Returns it with the time at which it was opened.
    pub(super) fn seal(
        &mut self,
        now: Instant,
        slot: Slot,
        context: &BatchContext<'_>,
    ) -> (Batch, Instant) {
        self.log_time.step(now);
        // Tick here too: under full load, turns may never end with room for a proposal, but key
        // leases must still expire.
        self.tick(now, context);
        self.commit_upload(now, context.log);
        let opened_at = self.appends.open_since();
        let clocks = (context.clocks, context.identity.clock_quorum());
        let timestamp_ms =
            self.time_of_day.timestamp_ms(now, clocks, context.machine.timestamp_ms());
        (self.appends.seal(slot, self.log_time.ms(), timestamp_ms), opened_at)
    }

    /// When segment compaction or the next clock tick for key leases is due.
    pub(super) fn next_deadline(&self, log: &Log, machine: &StateMachine) -> Option<Instant> {
        let compaction = self.compaction.next_deadline(machine.applied());
        let tick = self.ticker.due_at_ms(machine.keys()).filter(|_| self.has_room_for_tick(log));
        let tick = tick.map(|due_at_ms| self.log_time.instant_of(due_at_ms));
        Instant::earliest([compaction, tick])
    }

    /// When to propose the open batch even though the local log is still busy. Normally that is
    /// once the rest of the quorum is idle and the local disk lags far behind it. The wait is
    /// capped at half the stall timeout, because the core detects a hung disk only through its own
    /// writes.
    pub(super) fn open_deadline(&self, core: &Core<Batch>) -> Instant {
        let open_since = self.appends.open_since();
        let latest = open_since + self.disk_stall_timeout / 2;
        core.overtakes_own_disk_at(open_since).map_or(latest, |at| at.min(latest))
    }

    /// Trims the logs that keep more than their retention permits.
    fn trim_expired(&mut self, now: Instant, context: &BatchContext<'_>) {
        let clocks = (context.clocks, context.identity.clock_quorum());
        let mut ageing_ms = self.time_of_day.ageing_ms(now, clocks);
        // In the first check since startup, long-expired records suggest a clock jump. In later
        // checks they only mean that a retention was shortened or a log was restored.
        let is_first_round = !self.retention.has_finished_a_round();
        let now_ms = |log| {
            if is_first_round {
                ageing_ms = self.time_of_day.hold_if_overdue(now, ageing_ms, context.machine, log);
            }
            ageing_ms
        };
        let (logs, is_disk_full) = (context.machine.logs(), !context.log.admits_appends());
        let trims = self.retention.trim_expired(now, now_ms, is_disk_full, logs, &mut self.appends);
        self.retention_trims += trims as u64;
    }

    #[inline]
    fn commit_upload(&mut self, now: Instant, log: &Log) {
        let fits =
            |bytes| self.appends.fits(bytes) && log.has_reserve() && bytes <= commit_bytes_max(log);
        if let Some(block) = self.tiering.take_commit(fits) {
            let commit = Command::new(TierChange::KIND, LogId(0), &block);
            self.appends.push(now, RequestHandle::NOBODY, &commit);
        }
    }

    /// Whether a clock tick may be proposed. A full disk stops ticks, because key leases must not
    /// expire while clients cannot renew them.
    fn has_room_for_tick(&self, log: &Log) -> bool {
        log.admits_appends() && self.appends.fits(size_of::<Tick>())
    }

    /// Adds a tick that advances the key spaces' clock, if one is due.
    fn tick(&mut self, now: Instant, context: &BatchContext<'_>) {
        if self.has_room_for_tick(context.log)
            && let Some(tick) = self.ticker.due(self.log_time.ms(), context.machine.keys())
        {
            let block = tick.encode();
            let tick = Command::new(CommandKind::Tick, LogId(0), &block);
            self.appends.push(now, RequestHandle::NOBODY, &tick);
        }
    }
}
