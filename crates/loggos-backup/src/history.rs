//! Checks that a cluster's logs continue the history saved in a backup set.
//!
//! Disks that were rolled back or copied keep their cluster id, and reuse positions for other
//! records. A backup copies only what follows the last point, so it would join two histories.
//! Comparing the newest record that both hold is enough, because diverged histories stay different.

use std::collections::BTreeMap;

use loggos_client::blocking::Client;
use loggos_client::{LOST_HEADER, LogId, Position, ReadLevel};

use super::error::BackupError;
use super::point::Point;

/// Per group and point, the maximum number of logs whose last saved record is compared, and the
/// maximum number of reads attempted.
const COMPARED_MAX: usize = 3;
const READS_MAX: usize = 6;

/// Compares each log with the newest point that contains its id. That may be an older point,
/// because a rollback brings deleted logs back and reuses the ids of newer ones.
pub(crate) fn check_history(client: &Client, points: &[Point]) -> Result<(), BackupError> {
    let present = client.list_logs(ReadLevel::ReadIndex)?;
    let mut unchecked = BTreeMap::from_iter(present.iter().map(|log| (log.log, log)));
    for point in points.iter().rev() {
        let mut retained = Vec::new();
        for saved in &point.logs {
            let Some(log) = unchecked.remove(&saved.log) else { continue };
            if log.name != saved.name || log.first < saved.first || log.tail < saved.tail {
                return Err(BackupError::OtherHistory(log.name.clone()));
            }
            let record =
                point.last_records.get(&log.log).filter(|(position, _)| *position >= log.first);
            retained.extend(record.map(|record| (LogId(log.log), *record, &log.name)));
        }
        retained.sort_by_key(|(log, (_, timestamp_ms), _)| (log.group(), *timestamp_ms));
        for of_group in retained.chunk_by(|one, next| one.0.group() == next.0.group()) {
            let newest = of_group.iter().rev().take(READS_MAX);
            let compared = newest.filter_map(|&(log, (position, saved_ms), name)| {
                Some((name, matches_saved(&client.of_log(log), Position(position), saved_ms)?))
            });
            if let Some((name, _)) = compared.take(COMPARED_MAX).find(|(_, is_same)| !is_same) {
                return Err(BackupError::OtherHistory(name.clone()));
            }
        }
    }
    Ok(())
}

/// Whether the record at `position` has the saved timestamp. Returns `None` if that cannot be told,
/// because the record is gone or its tier is down. Neither should stop a backup.
fn matches_saved(log: &Client, position: Position, saved_ms: u64) -> Option<bool> {
    let first_from = |from| {
        let batch = log.read(from, Default::default()).ok()?;
        let record = batch.iter().next().filter(|record| record.position <= position);
        Some(record.filter(|of| of.headers.get(LOST_HEADER).is_none()).map(|of| of.timestamp_ms))
    };
    if let Some(timestamp_ms) = first_from(position)? {
        return Some(timestamp_ms == saved_ms);
    }
    // Compaction has removed the record, but no record before it can have arrived later.
    let later = log.find_time(saved_ms + 1, ReadLevel::ReadIndex).ok()?;
    first_from(later)?.filter(|timestamp_ms| *timestamp_ms > saved_ms).map(|_| false)
}
