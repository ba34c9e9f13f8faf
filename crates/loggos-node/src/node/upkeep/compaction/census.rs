//! Adds up the disk space that compaction by key needs, on every replica, a few logs at a time.

use std::time::Duration;

use loggos_base::{Instant, LogId, Slot};
use loggos_log::{CleaningNeed, Log};
use loggos_state::{Backlog, Logs};

use super::cleaner::is_due_on_full_disk;

/// Each step examines this many logs, and is followed by a pause.
const LOGS_PER_STEP: usize = 256;
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Appends and segment compaction wait only for cleanings whose minimum lag is at most this.
const AWAITED_LAG_MS_MAX: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    need: CleaningNeed,
    first_awaited: Option<Slot>,
}

impl Totals {
    fn add(&mut self, logs: &Logs, log: LogId, is_space_short: bool) {
        let settings = logs.cleanings().get(log).and_then(|cleaning| cleaning.settings);
        let awaited =
            settings.filter(|of| of.lag_ms_min <= AWAITED_LAG_MS_MAX && of.uncleaned_percent < 100);
        let Some(backlog) = awaited.and_then(|_| logs.backlog(log)) else {
            self.need.other_bytes += logs.live_bytes(log);
            return;
        };
        let Backlog { cleaned_bytes, sweep_bytes, .. } = backlog;
        // A running sweep usually removes about as much as the last one has kept. Once the writers
        // have filled the disk, it is not safe to count on that.
        let expected_gain = if is_space_short { 0 } else { cleaned_bytes };
        self.need.bytes += cleaned_bytes.max(sweep_bytes.saturating_sub(expected_gain));
        self.need.cleaned_bytes += cleaned_bytes;
        if cleaned_bytes > 0 && is_due_on_full_disk(backlog) {
            self.first_awaited = logs.runs(log).map(|run| run.slot).chain(self.first_awaited).min();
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
    /// The oldest slot of the logs that a full disk will soon cause to be cleaned again.
    pub(super) fn first_awaited(&self) -> Option<Slot> {
        self.last.first_awaited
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
