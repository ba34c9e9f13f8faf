//! Finds out whether a group accepts runs that span logs, once a client would gain from them.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::appending::callers::Job;
use crate::appending::runs::SpanningRun;

/// A probe is sent once the target log changes this many times within the first `INSPECTED_MAX`
/// appends of the backlog.
const CHANGES_MIN: usize = 8;
const INSPECTED_MAX: usize = 64;
/// The initial pause between probes. It is short because the first probe may raise the feature
/// level. It then doubles, because an upgraded cluster keeps its level until an operator raises it.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct Spanning {
    /// The builder for spanning runs, set once a probe succeeds. It is never cleared, because a
    /// feature level never decreases.
    pub(super) run: Option<SpanningRun>,
    pub(super) is_probe_due: bool,
    next_probe_at: Option<Instant>,
    pause: Duration,
}

impl Spanning {
    pub(super) fn observe(&mut self, now: Instant, backlog: &VecDeque<Job>) {
        if self.run.is_some() || Some(now) < self.next_probe_at {
            return;
        }
        let pairs = backlog.iter().zip(backlog.iter().skip(1)).take(INSPECTED_MAX);
        let changes =
            pairs.filter(|(job, next)| job.ask.log != next.ask.log && job.is_unconditional());
        if changes.count() >= CHANGES_MIN {
            self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            (self.is_probe_due, self.next_probe_at) = (true, Some(now + self.pause));
        }
    }
}
