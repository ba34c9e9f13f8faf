//! Checks that a cluster's logs continue the history saved in a backup set.
//!
//! Disks that were rolled back or copied keep their cluster id, and reuse positions for other
//! records. A backup copies only what follows the last point, so it would join two histories.
//! Comparing the newest record that both hold is enough, because diverged histories stay different.
//!
//! If compaction has removed a log's last saved record, older survivors prove nothing, because the
//! histories may have diverged after them. Unless a record of the group that is at least as new
//! matches, the log is copied afresh. That happens at most once for each cleaning. Its tiered
//! records are kept if the last of them passes the same comparison ([`prefix`]).
//!
//! The next point replaces the records from a log's stable position on, so only records below it
//! are compared. Those are also the only ones that can be read without waiting for a transaction.
//!
//! An unreadable record neither stops a backup nor confirms the history. The point notes it, and
//! later backups compare it again, because the newer records that they find would always match.

pub(crate) mod prefix;

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::blocking::Client;
use loggos_client::compaction::CompactedLog;
use loggos_client::{LOST_HEADER, LogId, LogStatus, Position, ReadLevel, Record};

use super::error::BackupError;
use super::evidence::{Evidence, SavedRecord};
use super::point::Point;

/// Per group and point, the maximum number of logs whose last saved record is compared, and the
/// maximum number of reads attempted. Removed records do not count until one record has matched.
const COMPARED_MAX: usize = 3;
const READS_MAX: usize = 6;
/// If none of those reads succeeds, this many further records are left for later backups to
/// compare, because the first logs may be trimmed or deleted by then.
const DEFERRED_MAX: usize = 64;

/// How a saved record compares with the cluster's record at that position.
#[derive(PartialEq)]
enum Comparison {
    Same,
    /// Compaction has left a gap at the position.
    Removed,
    /// The record is lost, or its tier is down. Neither should stop a backup.
    Unreadable,
}

/// Compares each log with the newest point that contains its id. That may be an older point,
/// because a rollback brings deleted logs back and reuses the ids of newer ones.
///
/// Returns the compacted logs whose history cannot be confirmed, which must be copied afresh.
pub(crate) fn check_history(
    client: &Client,
    points: &[Point],
    present: &[LogStatus],
    evidence: &mut Evidence,
) -> Result<BTreeSet<u32>, BackupError> {
    let mut unchecked = BTreeMap::from_iter(present.iter().map(|log| (log.log, log)));
    let mut afresh = check_unconfirmed(client, &unchecked, evidence)?;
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
            afresh.extend(check_group(client, of_group, evidence)?);
        }
    }
    Ok(afresh)
}

/// Compares the records that earlier backups could not read. Returns the logs in which compaction
/// has removed such a record since.
fn check_unconfirmed(
    client: &Client,
    present: &BTreeMap<u32, &LogStatus>,
    evidence: &mut Evidence,
) -> Result<BTreeSet<u32>, BackupError> {
    let (mut removed, mut unreadable) = (BTreeSet::new(), 0);
    let records = evidence.unconfirmed.clone();
    for record in records.into_iter().rev() {
        let log = present.get(&record.log).filter(|log| log.first <= record.position);
        let Some(log) = log else { continue };
        match check_record(evidence, client, record, &log.name)? {
            Comparison::Same => {}
            Comparison::Removed => _ = removed.insert(log.log),
            Comparison::Unreadable => unreadable += 1,
        }
        if unreadable == READS_MAX {
            break;
        }
    }
    Ok(removed)
}

/// Returns the compacted logs whose cleaning a rollback has undone. Their last saved record may
/// match, but the set may have gaps where records are back.
///
/// List `cleaned` before `logs`. Otherwise a log whose last gap is trimmed between the two listings
/// looks reverted.
pub(crate) fn find_reverted(
    points: &[Point],
    cleaned: &[CompactedLog],
    logs: &[LogStatus],
) -> BTreeSet<u32> {
    let Some(last) = points.last() else { return BTreeSet::new() };
    let cleaned = BTreeMap::from_iter(cleaned.iter().map(|log| (log.log, log)));
    let mut gap_ends: BTreeMap<u32, u64> = BTreeMap::new();
    for point in points {
        gap_ends.retain(|log, _| !point.compacted.restarts.contains_key(log));
        gap_ends.extend(&point.compacted.gaps);
    }
    let reverted = logs.iter().filter(|log| match cleaned.get(&log.log) {
        Some(now) => {
            let (cleaned, purged) =
                last.compacted.cleaned.get(&log.log).copied().unwrap_or_default();
            now.cleaned < cleaned || now.purged < purged
        }
        None => gap_ends.get(&log.log).is_some_and(|end| *end > log.first),
    });
    reverted.map(|log| log.log).collect()
}

/// Checks one group's logs, each given with the position and timestamp of its last saved record,
/// oldest first. Returns the logs whose record was removed, and is newer than every matching one.
fn check_group(
    client: &Client,
    logs: &[(LogId, (u64, u64), &String)],
    evidence: &mut Evidence,
) -> Result<Vec<u32>, BackupError> {
    let (mut matched, mut skipped) = (0, 0);
    let mut removed: Vec<(u32, u64)> = Vec::new();
    let mut records = logs.iter().rev().map(|&(LogId(log), (position, timestamp_ms), name)| {
        (SavedRecord { timestamp_ms, log, position }, name)
    });
    for (record, name) in &mut records {
        let SavedRecord { log, timestamp_ms: saved_ms, .. } = record;
        match check_record(evidence, client, record, name)? {
            Comparison::Same => {
                removed.retain(|(_, removed_ms)| *removed_ms > saved_ms);
                matched += 1;
            }
            Comparison::Removed if matched == 0 => removed.push((log, saved_ms)),
            Comparison::Removed | Comparison::Unreadable => skipped += 1,
        }
        if matched == COMPARED_MAX || matched + skipped == READS_MAX {
            break;
        }
    }
    if matched == 0 {
        evidence.unconfirmed.extend(records.take(DEFERRED_MAX).map(|(record, _)| record));
    }
    Ok(removed.into_iter().map(|(log, _)| log).collect())
}

/// Compares the record with the cluster's, and notes whether it must be compared again.
fn check_record(
    evidence: &mut Evidence,
    client: &Client,
    record: SavedRecord,
    name: &str,
) -> Result<Comparison, BackupError> {
    let log = client.of_log(LogId(record.log));
    let comparison = compare(&log, Position(record.position), record.timestamp_ms)
        .ok_or_else(|| BackupError::OtherHistory(name.to_owned()))?;
    if comparison == Comparison::Unreadable {
        evidence.unconfirmed.insert(record);
    } else {
        evidence.unconfirmed.remove(&record);
    }
    Ok(comparison)
}

/// Compares the timestamp of the record at `position` with the saved one. Returns `None` if the
/// histories differ.
fn compare(log: &Client, position: Position, saved_ms: u64) -> Option<Comparison> {
    let first_from = |from: Position| {
        let batch = log.read(from, Default::default()).ok()?;
        Some(batch.iter().next().filter(|record| record.position <= position))
    };
    // The timestamp of a placeholder is only an estimate.
    let is_intact = |record: &Record| record.headers.get(LOST_HEADER).is_none();
    let inconclusive = match first_from(position) {
        None => return Some(Comparison::Unreadable),
        Some(None) => Comparison::Removed,
        Some(Some(record)) if !is_intact(&record) => Comparison::Unreadable,
        Some(Some(record)) => return (record.timestamp_ms == saved_ms).then_some(Comparison::Same),
    };
    // The record is gone, but no record before it can have arrived later. If this search fails,
    // the result stays inconclusive, which confirms nothing.
    let later = log.find_time(saved_ms + 1, ReadLevel::ReadIndex).ok();
    match later.filter(|later| *later <= position).and_then(first_from).flatten().filter(is_intact)
    {
        Some(record) if record.timestamp_ms > saved_ms => None,
        _ => Some(inconclusive),
    }
}
