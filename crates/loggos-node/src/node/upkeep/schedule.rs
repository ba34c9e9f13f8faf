//! Decides which turns do upkeep: everything besides moving appends towards their commit.
//!
//! Asking every component for work costs as much as the commit of a lone append. A turn therefore
//! skips it after only routine events: appends, their writes and votes, and heartbeats. Their
//! consequences, such as a segment that can be freed, are noticed within [`DELAY_MAX`].

use std::time::Duration;

use loggos_base::Instant;
use loggos_base::limits::KIB;

/// A turn does upkeep if the last upkeep is this old.
const INTERVAL: Duration = Duration::from_millis(10);
/// The longest that upkeep is deferred. An idle node wakes up for it after this time.
const DELAY_MAX: Duration = Duration::from_millis(20);
/// Preallocation must keep up with the log, so this many appended bytes also call for upkeep.
const APPENDED_BYTES_MAX: u64 = 128 * KIB as u64;

#[derive(Debug, Default)]
pub(crate) struct UpkeepSchedule {
    /// Whether only routine events have occurred since the last upkeep, which left no work in
    /// progress.
    is_quiet: bool,
    due_at: Instant,
    due_at_appended_bytes: u64,
    /// When the next upkeep is due. Valid only while `is_quiet`.
    deadline: Option<Instant>,
    deferred_deadline: Option<Instant>,
}

impl UpkeepSchedule {
    /// Requests upkeep after an event that is not routine.
    #[inline]
    pub(crate) fn request(&mut self) {
        self.is_quiet = false;
    }

    #[inline]
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    #[inline]
    pub(crate) fn is_due(&self, now: Instant, appended_bytes: u64) -> bool {
        !self.is_quiet || self.due_at <= now || self.due_at_appended_bytes <= appended_bytes
    }

    /// Schedules deferred upkeep, because a slot was written or applied.
    #[inline]
    pub(crate) fn note_routine(&mut self) {
        self.deadline = self.deferred_deadline;
    }

    /// Records that upkeep has finished. `deadline` is when a component next has work.
    pub(crate) fn rest(
        &mut self,
        now: Instant,
        deadline: Option<Instant>,
        appended_bytes: u64,
        segment_bytes: u64,
    ) {
        let within = |span| deadline.map_or(now + span, |at| at.min(now + span));
        *self = UpkeepSchedule {
            is_quiet: true,
            due_at: within(INTERVAL),
            due_at_appended_bytes: appended_bytes + APPENDED_BYTES_MAX.min(segment_bytes / 8),
            deadline,
            deferred_deadline: Some(within(DELAY_MAX)),
        };
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }
}
