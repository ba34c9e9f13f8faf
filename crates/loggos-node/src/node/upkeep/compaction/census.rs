//! Adds up the disk space that compaction by key needs, on every replica, a few logs at a time.

use std::time::Duration;

use loggos_base::{Instant, LogId, Slot};
use loggos_log::{CleaningNeed, Log};
use loggos_state::{Backlog, Logs};

use super::cleaner::{AWAITED_LAG_MS_MAX, is_due_on_full_disk};

/// Each step examines this many logs, and is followed by a pause.
const LOGS_PER_STEP: usize = 256;
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// A cleaning with at most this minimum lag comes before clients time out by default.
const IMMINENT_LAG_MS_MAX: u64 = 5_000;
/// A smaller log is cheap to move, so a full disk does not wait long for its cleaning.
const AWAITED_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    need: CleaningNeed,
    live_bytes: u64,
    first_awaited: Option<Slot>,
    first_imminent: Option<Slot>,
    /// The time of day at which all records of the awaited logs are old enough to be cleaned.
    ripe_at_ms: u64,
}

impl Totals {
    fn add(&mut self, logs: &Logs, log: LogId, is_space_short: bool) {
        let settings = logs.cleanings().get(log).and_then(|cleaning| cleaning.settings);
        let awaited =
            settings.filter(|of| of.lag_ms_min <= AWAITED_LAG_MS_MAX && of.uncleaned_percent < 100);
        self.live_bytes += logs.live_bytes(log);
        let Some((settings, backlog)) = awaited.and_then(|of| Some((of, logs.backlog(log)?)))
        else {
            self.need.other_bytes += logs.live_bytes(log);
            return;
        };
        let Backlog { cleaned_bytes, copy_bytes, sweep_bytes, .. } = backlog;
        // A running sweep usually removes about as much as the last one has kept. Once the writers
        // have filled the disk, it is not safe to count on that.
        let expected_gain = if is_space_short { 0 } else { cleaned_bytes };
        self.need.bytes += copy_bytes.max(sweep_bytes.saturating_sub(expected_gain));
        self.need.cleaned_bytes += copy_bytes;
        let is_imminent = settings.lag_ms_min <= IMMINENT_LAG_MS_MAX;
        let is_worth_waiting = is_imminent || logs.live_bytes(log) >= AWAITED_BYTES_MIN;
        if !is_worth_waiting || !is_due_on_full_disk(backlog) {
            return;
        }
        self.ripe_at_ms = self.ripe_at_ms.max(backlog.newest_ms + settings.lag_ms_min);
        if cleaned_bytes > 0 {
            let slots = || logs.runs(log).map(|run| run.slot);
            self.first_awaited = slots().chain(self.first_awaited).min();
            if is_imminent {
                self.first_imminent = slots().chain(self.first_imminent).min();
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Census {
    last: Totals,
    /// The count in progress: the remaining logs, and the totals of the others.
    uncounted: Vec<LogId>,
    partial: Totals,
    step_at: Instant,
}

impl Census {
    /// The oldest slot of the logs that a full disk will soon cause to be cleaned again. If most of
    /// `log` is dead already, only an imminent cleaning is worth waiting for.
    pub(super) fn first_awaited(&self, log: &Log, slack_bytes: u64) -> Option<Slot> {
        let first = self.last.first_awaited?;
        let is_mostly_dead = first <= log.last_slot_beyond(2 * self.last.live_bytes + slack_bytes);
        if is_mostly_dead { self.last.first_imminent } else { Some(first) }
    }

    /// Whether some records are too young to be cleaned, but not for long. They hold on to their
    /// segments, so an earlier sweep could use up a full disk's room and free nothing.
    pub(super) fn awaits_young_records(&self, day_ms: Option<u64>) -> bool {
        let wait_ms = day_ms.map_or(0, |day_ms| self.last.ripe_at_ms.saturating_sub(day_ms));
        (1..=AWAITED_LAG_MS_MAX).contains(&wait_ms)
    }

    #[inline]
    pub(crate) fn advance(&mut self, now: Instant, logs: &Logs, log: &mut Log) {
        if (logs.cleanings().count() > 0 || self.last.need.bytes > 0) && self.step_at <= now {
            self.step_at = now + STEP_PAUSE;
            self.step(logs, log);
        }
    }

    fn step(&mut self, logs: &Logs, log: &mut Log) {
        if self.uncounted.is_empty() {
            self.uncounted = logs.ids();
        }
        for id in self.uncounted.drain(self.uncounted.len().saturating_sub(LOGS_PER_STEP)..) {
            self.partial.add(logs, id, log.is_space_short());
        }
        if self.uncounted.is_empty() {
            self.last = std::mem::take(&mut self.partial);
            log.set_cleaning_need(self.last.need);
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::records::{Timestamps, push_timestamp};
    use loggos_base::{BlockPool, Position};
    use loggos_protocol::compaction::CompactionSettings;
    use loggos_state::{
        BatchBuilder, CleaningChange, Command, CommandKind, Relocation, StateMachine, SweepPlan,
        Swept,
    };

    use super::*;

    /// Whether a full disk waits for a log that has one cleaned record, and one new record.
    fn awaits_tiny_log(lag_ms_min: u64) -> bool {
        let (mut machine, log, records) = (StateMachine::new(), LogId(0), &[0; 4]);
        let mut apply = |command: Command<'_>| {
            let mut builder = BatchBuilder::new(BlockPool::new(0));
            builder.push(&command);
            let (slot, batch) = (machine.applied().next(), builder.seal_at(1, 1));
            machine.apply(slot, batch.value(), &mut Vec::new()).unwrap();
            machine.logs().cleanings().generation(log)
        };
        let mut settings = CompactionSettings::default();
        settings.lag_ms_min = lag_ms_min;
        apply(Command::append(log, 1, records));
        let turn_on = CleaningChange::Set(Some(settings)).encode();
        let generation = apply(Command::new(CommandKind::SetRetention, log, &turn_on));
        let plan = SweepPlan { end: Position(1), bytes: 4, rest_ms: 1, began_ms: 1 };
        let begin = CleaningChange::Begin(generation, plan).encode();
        let generation = apply(Command::new(CommandKind::SetRetention, log, &begin));
        let mut times = Vec::new();
        push_timestamp(&mut times, 1, 1);
        let (first, rest_from, timestamps) = (Position(0), Slot::NONE, Timestamps::new(&times));
        let swept = Some(Swept::default());
        let copy = Relocation { first, rest_from, timestamps, records, generation, swept }.encode();
        apply(Command { kind: CommandKind::Relocate, ..Command::append(log, 1, &copy) });
        apply(Command::append(log, 1, records));

        let mut totals = Totals::default();
        totals.add(machine.logs(), log, true);
        assert!(totals.need.cleaned_bytes > copy.len() as u64, "the copy's framing counts");
        totals.first_awaited.is_some()
    }

    #[test]
    fn full_disk_waits_for_a_tiny_log_only_if_its_cleaning_is_imminent() {
        assert!(awaits_tiny_log(IMMINENT_LAG_MS_MAX));
        assert!(!awaits_tiny_log(AWAITED_LAG_MS_MAX));
    }
}
