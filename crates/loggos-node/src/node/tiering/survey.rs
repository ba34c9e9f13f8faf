//! Goes through all logs, a slice in each turn, and decides which records are due for the tier.

use std::sync::Arc;

use loggos_base::{LogId, Slot};
use loggos_io::tier::{Lineage, TierView};
use loggos_protocol::tier::{LocalRetention, is_catalog};
use loggos_state::{Eviction, KeptRun, Ranges, TierSplit};

use super::TieringContext;

pub(super) const LOGS_PER_TURN_MAX: usize = 512;

/// A log with records to upload. A record is due if it exceeds the slot, age or size limit.
#[derive(Clone, Debug)]
pub(super) struct DueLog {
    pub log: LogId,
    /// The log's first range of local records that are stored in slot order. A round stops at the
    /// end of this range, because the next range may be in older slots.
    pub run: KeptRun,
    /// A lower bound on the timestamp of the run's first record.
    pub first_ms: u64,
    /// The lowest slot that holds any local record of the log.
    pub lowest_slot: Slot,
    pub through_slot: Slot,
    pub before_ms: u64,
    pub excess_bytes: u64,
    /// The records that are uploaded as gaps. They are noted together with `run`, because a later
    /// trim or sweep may retire ranges whose records are still in its slots.
    pub aborted: Option<Arc<Ranges>>,
}

impl DueLog {
    fn is_due(&self) -> bool {
        self.run.slot <= self.through_slot
            || self.first_ms < self.before_ms
            || self.excess_bytes > 0
    }

    /// The records that are still due once those in `eviction` have been uploaded.
    pub(super) fn after(mut self, eviction: &Eviction) -> Option<DueLog> {
        // Ignore the eviction if the log has since been trimmed beyond its end.
        if eviction.end >= self.run.first {
            (self.run.first, self.run.slot) = (eviction.end, self.run.slot.max(eviction.rest_from));
            self.first_ms = eviction.rest_ms;
            self.excess_bytes = self.excess_bytes.saturating_sub(eviction.bytes);
        }
        (self.run.first < self.run.end && self.is_due()).then_some(self)
    }
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub view: TierView,
    pub due: Vec<DueLog>,
    pub local_bytes: u64,
    pub tiered_bytes: u64,
}

pub(super) struct Survey {
    /// The logs still to visit. The list is as old as the manifest root, so it has all of its logs.
    logs: std::vec::IntoIter<LogId>,
    /// This host's time of day. A wrong clock only makes uploads early or late.
    now_ms: u64,
    /// The slots up to here exceed the cluster's size limit for local retention.
    horizon: Slot,
    findings: Findings,
}

impl Survey {
    pub(super) fn begin(now_ms: u64, at: &TieringContext<'_>) -> Survey {
        let groups = u64::from(at.groups_per_disk());
        let bytes = at.tier.settings().local.bytes;
        let horizon = bytes.map_or(Slot::NONE, |bytes| at.log.last_slot_beyond(bytes / groups));
        let (version, root) = (at.tier.version(), at.tier.root().clone());
        let lineage = Lineage::decode(at.tier.lineage());
        let view = TierView { version, root, lineage, ..TierView::default() };
        let findings = Findings { view, ..Findings::default() };
        Survey { logs: at.machine.logs().ids().into_iter(), now_ms, horizon, findings }
    }

    /// Examines the next few logs. Returns the findings once all logs have been examined.
    pub(super) fn advance(&mut self, at: &TieringContext<'_>) -> Option<Findings> {
        for _ in 0..LOGS_PER_TURN_MAX {
            let Some(log) = self.logs.next() else {
                return Some(std::mem::take(&mut self.findings));
            };
            let Some(placed) = at.machine.logs().tier_split(log) else { continue };
            self.findings.local_bytes += placed.local_bytes;
            self.findings.tiered_bytes += placed.tiered_bytes;
            if placed.first < placed.first_local {
                self.findings.view.firsts.push((log, placed.first));
                self.findings.view.ends.push(placed.first_local);
            }
            self.findings.due.extend(self.due(log, placed, at));
        }
        None
    }

    fn due(&self, log: LogId, placed: TierSplit, at: &TieringContext<'_>) -> Option<DueLog> {
        let logs = at.machine.logs();
        let (local, horizon) = match at.tier.own_retention(log) {
            _ if logs.stays_local(log) => return None,
            Some(own) => (own, Slot::NONE),
            None if is_catalog(logs.name(log)?) => return None,
            None => (LocalRetention { bytes: None, ..at.tier.settings().local }, self.horizon),
        };
        let mut runs = logs.runs(log);
        // An object never changes, so it takes only records whose outcome is known.
        let stable = logs.stable(log)?;
        let run = runs.next().filter(|run| run.first < stable)?;
        let run = KeptRun { end: run.end.min(stable), ..run };
        let later_slot = runs.map(|later| later.slot).min().unwrap_or(Slot::MAX);
        let age_ms = local.age_s.map_or(u64::MAX, |age_s| age_s.saturating_mul(1000));
        let due = DueLog {
            log,
            run,
            first_ms: placed.first_local_ms,
            lowest_slot: run.slot.min(later_slot),
            // Records are uploaded in position order. If later records are in slots that are due,
            // all of this range must go first, even if it is in newer slots.
            through_slot: if later_slot <= horizon { Slot::MAX } else { horizon },
            before_ms: self.now_ms.saturating_sub(age_ms),
            excess_bytes: placed.local_bytes.saturating_sub(local.bytes.unwrap_or(u64::MAX)),
            aborted: logs.transactions().aborted(log).cloned(),
        };
        due.is_due().then_some(due)
    }
}
