//! Checks that a cluster continues the history in a set.
//!
//! Disks that were rolled back or copied keep their cluster id, and reuse positions for other
//! records. A backup copies only what follows the last point, so it would join two histories. If
//! they differ in any record that the set has and the cluster retains, they differ in the newest.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use loggos_client::blocking::Client;
use loggos_client::{LOST_HEADER, LogId, Position, ReadLevel};

use super::error::BackupError;
use super::point::Point;

/// How many logs of each group have their last saved record compared.
const COMPARED_MAX: usize = 3;

pub(super) fn check_history(client: &Client, last: &Point) -> Result<(), BackupError> {
    let present = client.list_logs(ReadLevel::ReadIndex)?;
    let present = BTreeMap::from_iter(present.iter().map(|log| (log.log, log)));
    let mut retained = Vec::new();
    for (saved, log) in last.logs.iter().filter_map(|of| Some((of, *present.get(&of.log)?))) {
        if log.name != saved.name || log.first < saved.first || log.tail < saved.tail {
            return Err(BackupError::OtherHistory(saved.name.clone()));
        }
        let record = last.last_records.get(&log.log).filter(|(position, _)| *position >= log.first);
        retained.extend(record.map(|record| (LogId(log.log), &log.name, *record)));
    }
    retained.sort_by_key(|(log, _, (_, timestamp_ms))| (log.group(), Reverse(*timestamp_ms)));
    for of_group in retained.chunk_by(|one, next| one.0.group() == next.0.group()) {
        for &(log, name, (position, timestamp_ms)) in of_group.iter().take(COMPARED_MAX) {
            // A record that was just trimmed, or is in a tier that is down, must not stop backups.
            let Ok(batch) = client.of_log(log).read(Position(position), Default::default()) else {
                continue;
            };
            let record = batch.iter().next().filter(|of| of.headers.get(LOST_HEADER).is_none());
            if record.is_some_and(|record| record.timestamp_ms != timestamp_ms) {
                return Err(BackupError::OtherHistory(name.clone()));
            }
        }
    }
    Ok(())
}
