//! Adds up the disk space that compaction by key needs, on every replica, a few logs at a time.

use std::time::Duration;

use loggos_base::{Instant, LogId, Slot};
use loggos_log::{CleaningNeed, Log};
use loggos_state::{Backlog, Logs};

use super::cleaner::is_due_on_full_disk;

/// Each step examines this many logs, and is followed by a pause.
const LOGS_PER_STEP: usize = 256;
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Segment compaction waits only for cleanings whose minimum lag is at most this.
const AWAITED_LAG_MS_MAX: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    need: CleaningNeed,
    first_awaited: Option<Slot>,
}

#[derive(Debug, Default)]
pub(crate) struct Census {
    last: Totals,
    /// The count in progress: the next log, and the totals of those before it.
    partial: (LogId, Totals),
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
        let (first, mut totals) = std::mem::take(&mut self.partial);
        let mut rest = logs.cleanings().starting_at(first);
        for (id, cleaning) in rest.by_ref().take(LOGS_PER_STEP) {
            let Some((settings, backlog)) = cleaning.settings.zip(logs.backlog(id)) else {
                continue;
            };
            let Backlog { cleaned_bytes, sweep_bytes, .. } = backlog;
            // A running sweep usually removes about as much as the last one has kept. Once the
            // writers have filled the disk, it is not safe to count on that.
            let expected_gain = if log.is_space_short() { 0 } else { cleaned_bytes };
            totals.need.bytes += cleaned_bytes.max(sweep_bytes.saturating_sub(expected_gain));
            totals.need.cleaned_bytes += cleaned_bytes;
            if cleaned_bytes > 0
                && settings.lag_ms_min <= AWAITED_LAG_MS_MAX
                && is_due_on_full_disk(backlog, settings.uncleaned_percent.into())
            {
                let slots = logs.runs(id).map(|run| run.slot);
                totals.first_awaited = slots.chain(totals.first_awaited).min();
            }
        }
        if let Some((next, _)) = rest.next() {
            self.partial = (next, totals);
        } else {
            self.last = totals;
            log.set_cleaning_need(totals.need);
        }
    }
}
