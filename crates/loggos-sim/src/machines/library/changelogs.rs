//! The tasks of a library client that writes a compacted log, and scans it again and again.
//!
//! Property: a scan gives the keys that all records would give, on any replica, unless it reports
//! that it has missed tombstones. It sees no replaced record in the part that was already cleaned.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_client::compaction::{CompactionSettings, ScanCheck};
use loggos_client::{
    AppendOptions, AsRecord, Client, ClientError, GroupId, LogConfig, Position, ReadLevel,
    ReadOptions,
};
use loggos_protocol::push_record_parts;
use tokio::time::sleep;

use super::workload::{Report, Reports};
use super::{ClientSetup, batches};
use crate::parts::changelog::{
    PREFIX, RECORD_BYTES_MAX, check_replay, is_replaced, record, versions,
};

const PAUSE_MAX: Duration = Duration::from_millis(80);
const RECORDS_MAX: usize = 12;

/// Writes until the checklists begin.
pub(super) async fn run(client: Client, setup: ClientSetup, reports: Arc<Reports>) {
    let rng = &mut Rng::new(setup.seed ^ 1 << 53);
    let mut names = (0..u32::MAX).map(|number| format!("{PREFIX}{}-{number}", setup.id));
    let name = names.find(|name| GroupId::of_log_name(name, setup.group_count) == setup.group);
    let config = LogConfig::named(&name.expect("some name belongs to the group"));
    let mut settings = CompactionSettings::default();
    (settings.tombstone_retention_ms, settings.lag_ms_max) =
        ([0, 300, 2000][rng.below(3) as usize], Some(1000));
    let (mut created, mut is_compacted) = (None, false);
    loop {
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
        if reports.has_checklist() {
            return;
        } else if !reports.goes_on.load(Ordering::Relaxed) {
            continue;
        }
        let Some(log) = &created else {
            created = client.create_log(&config).await.ok().map(|log| client.of_log(log));
            if let Some(log) = &created {
                tokio::spawn(keep_scanning(log.clone(), Rng::new(rng.next_u64()), reports.clone()));
            }
            continue;
        };
        // Compaction may begin late, after some records have moved to the tier.
        if rng.below(if is_compacted { 40 } else { 8 }) == 0 {
            (settings.lag_ms_min, settings.uncleaned_percent) =
                (rng.below(2) * 200, rng.below(60) as u8);
            let wanted = (rng.below(6) > 0).then_some(settings);
            is_compacted = log.set_compaction(wanted).await.is_ok() && wanted.is_some();
        }
        let Ok(tail) = log.tail(ReadLevel::Local).await else { continue };
        if rng.below(60) == 0 {
            _ = log.trim_unchecked(Position(rng.below(tail.0 * 5 / 4 + 1)), None).await;
        }
        let count =
            1 + rng.below((setup.batch_bytes_max / RECORD_BYTES_MAX).clamp(1, RECORDS_MAX) as u64);
        let mut block = Vec::new();
        (tail.0..tail.0 + count)
            .for_each(|at| push_record_parts(&mut block, &record(at).as_record()));
        if rng.below(2) == 0 {
            block = batches::store(&block, rng);
        }
        let options = AppendOptions { if_tail: Some(tail), fence: None };
        _ = log.queue_block(block.into(), count as u32, options, None).await.await;
    }
}

async fn keep_scanning(log: Client, mut rng: Rng, reports: Arc<Reports>) {
    while !reports.has_checklist() {
        sleep(rng.between(Duration::ZERO, PAUSE_MAX * 4)).await;
        match scan(&log, &mut rng).await {
            Some(Ok(())) => reports.push(Report::Replayed),
            Some(Err(why)) => return reports.push(Report::Complaint(format!("a scan: {why}"))),
            None => {}
        }
    }
}

/// Returns `None` if the scan has failed in a way that it reports.
async fn scan(log: &Client, rng: &mut Rng) -> Option<Result<(), String>> {
    let (mut check, mut range, mut found, mut horizon) = (ScanCheck::new(), 0..0, Vec::new(), 0);
    let (records_max, bytes_max) = (rng.below(40) as u32, 200 + rng.below(8000) as u32);
    loop {
        let options = ReadOptions {
            level: ReadLevel::Local,
            records_max,
            bytes_max,
            ..ReadOptions::default()
        };
        let batch = match log.read(Position(range.end), options).await {
            Err(ClientError::Trimmed { first }) => {
                range = first.0..first.0;
                continue;
            }
            read => read.ok()?,
        };
        check.check(&batch).ok()?;
        for read in batch.iter() {
            let Position(at) = read.position;
            // A cancelled sweep may have removed the record's successors in favour of a later one,
            // which then replaces this record only when a sweep reaches that far.
            let (cleaned, horizon) = (batch.marks().cleaned.0, batch.marks().horizon.0);
            let is_outdated =
                is_replaced(at, cleaned) && versions(at, cleaned..horizon).count() == 0;
            if read.as_record() != record(at).as_record() || is_outdated {
                return Some(Err(format!(
                    "{read:?} is wrong or outdated, with {:?}",
                    batch.marks()
                )));
            }
            found.push(at);
        }
        (range.end, horizon) = (batch.next().0, horizon.max(batch.marks().horizon.0));
        if batch.next() >= batch.tail() {
            // After a switch to a lagging replica, the newest versions may be beyond its tail.
            return (horizon <= range.end).then(|| check_replay(&found, range));
        }
        if rng.below(12) == 0 {
            sleep(rng.between(Duration::ZERO, PAUSE_MAX * 20)).await;
        }
    }
}
