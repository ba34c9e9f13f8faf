//! Watches the store from any replica, so that the status shows a lost mount or a damaged object
//! without anyone running `loggos tier verify`. A leader that cannot use the store hands the
//! leadership to a member that can.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_base::{Instant, LogId, Position};
use loggos_io::tier::{TierErrorKind, TierOutput, TierResult, TierTask, TieredRange};

use super::{JobOwner, TieringContext};

const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The store counts as unreachable after this many failed probes, or failed uploads, in a row.
const FAILURES_MIN: u32 = 2;
/// A leader waits for this many probes before it gives up the leadership. If the store is down for
/// everybody, the other members have reported that by then.
const PROBES_BEFORE_TRANSFER: u32 = 3;
/// Failed uploads are forgotten after this many probe intervals, since a follower cannot retry
/// them.
const WRITE_FAILURE_PROBES: u32 = 30;
const SUSPECTS_MAX: usize = 64;

type Record = (LogId, Position);

#[derive(Default)]
pub(crate) struct StoreMonitor {
    is_probing: bool,
    probed_at: Option<Instant>,
    failures: u32,
    write_failures: u32,
    written_at: Instant,
    /// The number of probes since this member lost access to the store.
    probes_without_store: u32,
    error: Option<String>,
    /// Records that could not be read. They are tried again until they are readable or trimmed.
    suspects: BTreeSet<Record>,
    damage: Option<String>,
}

impl StoreMonitor {
    pub(crate) fn problem(&self) -> Option<&String> {
        self.error.as_ref().filter(|_| self.failures >= FAILURES_MIN).or(self.damage.as_ref())
    }

    pub(crate) fn lacks_store(&self) -> bool {
        self.failures.max(self.write_failures) >= FAILURES_MIN
    }

    /// Whether the last probe has succeeded.
    pub(crate) fn has_reached_store(&self) -> bool {
        self.probed_at.is_some() && self.failures == 0
    }

    /// Whether the leader should now try to transfer the leadership. If so, the count restarts.
    pub(crate) fn take_transfer(&mut self) -> bool {
        let is_due = self.probes_without_store >= PROBES_BEFORE_TRANSFER;
        if is_due {
            self.probes_without_store = 0;
        }
        is_due
    }

    /// Records an upload's result. Probes only read, so they would miss a read-only store.
    pub(super) fn on_written(&mut self, now: Instant, result: &TierResult) {
        let has_failed =
            result.as_ref().is_err_and(|error| error.kind == TierErrorKind::Unavailable);
        self.write_failures = if has_failed { self.write_failures + 1 } else { 0 };
        self.written_at = now;
    }

    /// Records the result of reading the store's state. An error or an outdated store counts as a
    /// failed upload.
    pub(super) fn on_inspected(&mut self, now: Instant, result: &TierResult) {
        let has_failed = match result {
            Ok(output) => matches!(output, TierOutput::Inspected(store) if store.is_behind),
            Err(error) => error.kind == TierErrorKind::Unavailable,
        };
        if has_failed {
            (self.write_failures, self.written_at) = (self.write_failures + 1, now);
        }
    }

    /// Called when a client's read or verification that began at this record has ended.
    pub(crate) fn on_read(&mut self, from: Record, result: &TierResult) {
        let is_suspect = match result {
            Ok(TierOutput::Verified(verified)) => !verified.problems.is_empty(),
            Ok(_) => false,
            Err(error) => error.kind != TierErrorKind::Unavailable,
        };
        if is_suspect && self.suspects.len() < SUSPECTS_MAX && self.suspects.insert(from) {
            self.probed_at = None;
        }
    }

    pub(crate) fn probe_if_due(&mut self, now: Instant, at: &mut TieringContext<'_>) {
        let interval = at.head_interval().min(PROBE_INTERVAL_MAX);
        if self.is_probing || self.probed_at.is_some_and(|probed_at| now < probed_at + interval) {
            return;
        }
        if now.since(self.written_at) > interval * WRITE_FAILURE_PROBES {
            self.write_failures = 0;
        }
        let tiered_from = |(log, from): Record| {
            let split = at.machine.logs().tier_split(log)?;
            let positions = split.first.max(from)..split.first_local;
            let root = at.tier.root().clone();
            (!positions.is_empty()).then_some(TieredRange { root, log, positions })
        };
        let ranges = Vec::from_iter(self.suspects.iter().copied().filter_map(tiered_from));
        self.suspects = ranges.iter().map(|range| (range.log, range.positions.start)).collect();
        self.damage.take_if(|_| ranges.is_empty());
        let verify = |range| TierTask::Verify { range, clears_cache: true };
        at.submit(JobOwner::Monitor, ranges.into_iter().next().map_or(TierTask::Check, verify));
        self.is_probing = true;
    }

    /// Records the result of a probe that read the record `from`, if any. Returns whether the probe
    /// found new damage.
    pub(crate) fn on_probed(
        &mut self,
        now: Instant,
        from: Option<Record>,
        result: TierResult,
    ) -> bool {
        (self.is_probing, self.probed_at) = (false, Some(now));
        self.error = result.as_ref().err().map(|error| error.text.clone());
        self.failures = if result.is_ok() { 0 } else { self.failures + 1 };
        self.probes_without_store =
            if self.lacks_store() { self.probes_without_store + 1 } else { 0 };
        let (Some(from), Ok(TierOutput::Verified(verified))) = (from, result) else { return false };
        let damage = verified.problems.first().map(|problem| format!("unreadable: {problem}"));
        if damage.is_none() {
            self.suspects.remove(&from);
            self.probed_at = None;
        }
        std::mem::replace(&mut self.damage, damage) != self.damage && self.damage.is_some()
    }
}
