//! Decides which saved records a fresh copy of a log keeps.
//!
//! No cleaning changes tiered records, and the tier may be down or have lost them, so they are not
//! copied again. The last one that earlier points have saved is compared instead.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::blocking::Client;
use loggos_client::{LogId, LogStatus};

use super::{Comparison, READS_MAX, check_record};
use crate::error::BackupError;
use crate::evidence::{Evidence, SavedRecord};
use crate::point::Point;
use crate::reader::{GroupReader, valid_objects};
use crate::runs::RunSource;
use crate::store::Store;

/// The position from which each of these logs is copied afresh. The tails in `copied` include the
/// tier's objects that the running backup has copied.
pub(crate) fn restart_positions(
    client: &Client,
    store: &Store,
    points: &[Point],
    logs: &[&LogStatus],
    copied: &[LogStatus],
    evidence: &mut Evidence,
) -> Result<BTreeMap<u32, u64>, BackupError> {
    let mut positions = BTreeMap::from_iter(logs.iter().map(|log| (log.log, 0)));
    let Some(last) = points.last() else { return Ok(positions) };
    let ids = Vec::from_iter(logs.iter().map(|log| LogId(log.log)));
    let tiered = client.block_on(async |client| client.tier().logs(&ids).await)?;
    for log in tiered.iter().filter(|log| log.tiered_bytes > 0) {
        positions.insert(log.log, log.first_local.min(tail_of(copied, log.log)));
    }
    let mut last_kept: BTreeMap<u32, u64> = BTreeMap::new();
    for log in logs {
        let end = stable_in(last, log.log).min(positions[&log.log]);
        if end > log.first {
            last_kept.insert(log.log, end - 1);
        }
    }
    if let Err(error) = find_records(store, points, &last_kept, &mut evidence.prefix_ends) {
        tracing::warn!(%error, "cannot read an earlier point, so some logs are copied in full");
    }
    let mut unreadable = 0;
    for log in logs.iter().filter(|log| last_kept.contains_key(&log.log)) {
        let comparison = match evidence.prefix_ends.get(&log.log).copied() {
            // While the tier is down, each read takes a whole timeout.
            Some(record) if unreadable == READS_MAX => {
                evidence.unconfirmed.insert(record);
                continue;
            }
            Some(record) => check_record(evidence, client, record, &log.name)?,
            None => Comparison::Removed,
        };
        unreadable += usize::from(comparison == Comparison::Unreadable);
        if comparison == Comparison::Removed {
            positions.insert(log.log, 0);
        }
    }
    Ok(positions)
}

fn tail_of(logs: &[LogStatus], id: u32) -> u64 {
    logs.iter().find(|log| log.log == id).map_or(0, |log| log.tail)
}

/// The position from which the next point continues this log.
fn stable_in(point: &Point, id: u32) -> u64 {
    point.logs.iter().find(|log| log.log == id).map_or(0, |log| point.stable_position(log))
}

/// Updates `found` to the saved record at each log's `wanted` position. A log that has a gap there
/// is left without an entry.
fn find_records(
    store: &Store,
    points: &[Point],
    wanted: &BTreeMap<u32, u64>,
    found: &mut BTreeMap<u32, SavedRecord>,
) -> Result<(), BackupError> {
    found.retain(|log, record| wanted.get(log).is_none_or(|at| *at == record.position));
    let mut searches: BTreeMap<(usize, u16), BTreeSet<u32>> = BTreeMap::new();
    for (&log, &position) in wanted {
        if !found.contains_key(&log) {
            let place = (point_with(points, log, position), LogId(log).group().0);
            searches.entry(place).or_default().insert(log);
        }
    }
    for ((index, group), mut logs) in searches {
        let point = std::slice::from_ref(&points[index]);
        let valid = valid_objects(point, &BTreeMap::new());
        let mut reader = GroupReader::new(store, point, &valid, group);
        while !logs.is_empty()
            && let Some(run) = reader.next_run()?
        {
            let (log, timestamp_ms) = (run.log, run.timestamp_ms);
            let Some(&position) = wanted.get(&log) else { continue };
            if (run.first..run.end()).contains(&position) && logs.remove(&log) && !run.is_gap() {
                found.insert(log, SavedRecord { timestamp_ms, log, position });
            }
        }
    }
    Ok(())
}

/// The index of the last point that has copied this position of the log.
fn point_with(points: &[Point], log: u32, position: u64) -> usize {
    let has_copied = |index: &usize| {
        let restart = points[*index].compacted.restarts.get(&log);
        restart.is_some_and(|restart| restart.position <= position)
            || stable_in(&points[index - 1], log) <= position
    };
    (1..points.len()).rfind(has_copied).unwrap_or(0)
}
