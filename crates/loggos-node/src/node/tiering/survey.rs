//! Goes through all logs, a slice in each turn, and decides which records are due for the tier.

use loggos_base::{LogId, Slot};
use loggos_io::tier::{Lineage, TierView};
use loggos_protocol::tier::{LocalRetention, is_catalog};
use loggos_state::{Eviction, KeptRun, TierSplit};

use super::TieringContext;

pub(super) const LOGS_PER_TURN_MAX: usize = 512;

/// A log whose first local records are due. A record moves if it meets any of the three limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct DueLog {
    pub log: LogId,
    /// The log's first local run. A round goes no further, since the next run may be in older
    /// slots.
    pub run: KeptRun,
    /// A lower bound on the timestamp of the run's first record.
    pub first_ms: u64,
    /// The lowest slot of any of its runs.
    pub lowest_slot: Slot,
    pub through_slot: Slot,
    pub before_ms: u64,
    pub excess_bytes: u64,
}

impl DueLog {
    fn is_due(&self) -> bool {
        self.run.slot <= self.through_slot
            || self.first_ms < self.before_ms
            || self.excess_bytes > 0
    }

    /// The part of the run that is still due after the eviction.
    pub(super) fn after(mut self, eviction: &Eviction) -> Option<DueLog> {
        // An eviction has no effect if a trim has overtaken it.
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
    /// The logs still to visit. They are listed when the root is read, so no log in that manifest
    /// is missed.
    logs: std::vec::IntoIter<LogId>,
    /// This host's clock is good enough: a wrong one moves records early or late, and loses none.
    now_ms: u64,
    /// The slots up to here exceed the cluster's size limit for local retention.
    horizon: Slot,
    findings: Findings,
}

impl Survey {
    pub(super) fn begin(now_ms: u64, at: &TieringContext<'_>) -> Survey {
        let groups = u64::from(at.options.identity.group_count);
        let bytes = at.tier.settings().local.bytes;
        let horizon = bytes.map_or(Slot::NONE, |bytes| at.log.last_slot_beyond(bytes / groups));
        let (version, root) = (at.tier.version(), at.tier.root().clone());
        let lineage = Lineage::decode(at.tier.lineage());
        let view = TierView { version, root, lineage, ..TierView::default() };
        let findings = Findings { view, ..Findings::default() };
        Survey { logs: at.machine.logs().ids().into_iter(), now_ms, horizon, findings }
    }

    /// Returns the findings after the last slice.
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
            Some(own) => (own, Slot::NONE),
            None if is_catalog(logs.name(log)?) => return None,
            None => (LocalRetention { bytes: None, ..at.tier.settings().local }, self.horizon),
        };
        let mut runs = logs.runs(log);
        let run = runs.next()?;
        let later_slot = runs.map(|later| later.slot).min().unwrap_or(Slot::MAX);
        let age_ms = local.age_s.map_or(u64::MAX, |age_s| age_s.saturating_mul(1000));
        let due = DueLog {
            log,
            run,
            first_ms: placed.first_local_ms,
            lowest_slot: run.slot.min(later_slot),
            // Records move in order, so fresh copies must go before later records in old slots can.
            through_slot: if later_slot <= horizon { Slot::MAX } else { horizon },
            before_ms: self.now_ms.saturating_sub(age_ms),
            excess_bytes: placed.local_bytes.saturating_sub(local.bytes.unwrap_or(u64::MAX)),
        };
        due.is_due().then_some(due)
    }
}
