//! A backup is complete as of its slot.
//!
//! Property: a point lists exactly the logs that its group had after one slot, with their positions
//! and fences, and that slot is no older than the start of the backup. Together with the points
//! before it, it holds every record that these logs kept then, with its content and its timestamp.

use std::collections::BTreeSet;

use loggos_base::{LogId, Position};

use super::Violation;
use crate::model::Model;
use crate::parts::changelog;
use crate::parts::coverage::{Check, Coverage};
use crate::parts::history::BackupPoint;
use crate::parts::record::Record;
use crate::parts::time::Time;
use crate::parts::trace::digest;

const NAME: &str = "backup";

/// Records the log listing after each slot, to check backups against.
#[derive(Debug)]
pub(super) struct Backups {
    is_first_group: bool,
    /// By slot: the digest of the logs.
    listings: Vec<u64>,
}

/// A digest of logs in any order, each with its first position, its tail and its fence.
fn digest_logs(logs: impl Iterator<Item = (LogId, [u64; 3])>) -> u64 {
    let of_log = |(log, [first, tail, fence]): (LogId, [u64; 3])| {
        digest([log.0.into(), first, tail, fence].map(u64::to_le_bytes).as_flattened())
    };
    logs.map(of_log).fold(0, u64::wrapping_add)
}

impl Backups {
    pub(super) fn new(is_first_group: bool) -> Backups {
        Backups { is_first_group, listings: Vec::new() }
    }

    /// Records the listing after the slot that the model has just applied.
    pub(super) fn chosen(&mut self, model: &Model) {
        // Only the first group lists its log 0.
        let logs = model.listing().filter(|(log, _)| self.is_first_group || *log != LogId(0));
        self.listings.push(digest_logs(logs));
    }

    /// Checks all backup points. `applied_at` gives the time at which each slot was first applied,
    /// and `chosen` the record at a position with its timestamp.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn check(
        &self,
        points: &[BackupPoint],
        applied_at: &[Time],
        chosen: impl Fn(LogId, Position) -> Option<(Record, u64)>,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let mut held = BTreeSet::new();
        for BackupPoint { invoked, logs, records } in points {
            let bad = |text| Err(Violation::new(NAME, format!("a backup at {invoked} {text}")));
            for record in records {
                let copied = record.content.map(|content| (content, record.timestamp_ms));
                if copied.is_none() || copied != chosen(record.log, record.position) {
                    return bad(format!("has {record:?}, which was not chosen"));
                }
                held.insert((record.log, record.position.0));
            }
            let Some(slot) = logs.first().map(|log| log.slot.unwrap_or(0) as usize) else {
                continue;
            };
            let listed = logs
                .iter()
                .map(|log| (LogId(log.log).within_group(), [log.first, log.tail, log.fence]));
            if slot > 0 && self.listings.get(slot - 1) != Some(&digest_logs(listed.clone())) {
                return bad(format!("lists {logs:?}, which is not the state after slot {slot}"));
            }
            if applied_at.get(slot).is_some_and(|at| at < invoked) {
                return bad(format!("is of slot {slot}, though later ones had been applied"));
            }
            // The backup's own task has replayed the compacted logs.
            let plain =
                listed.zip(logs).filter(|(_, log)| !log.name.starts_with(changelog::PREFIX));
            let mut kept = plain
                .map(|(listed, _)| listed)
                .flat_map(|(log, [first, tail, _])| (first..tail).map(move |at| (log, at)));
            if let Some((log, position)) = kept.find(|record| !held.contains(record)) {
                return bad(format!("lacks record {position} of log {log}"));
            }
            coverage.hit(Check::BackupChecked);
        }
        Ok(())
    }
}
