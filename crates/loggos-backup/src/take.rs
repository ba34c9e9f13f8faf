//! Takes a backup: copies the records that the set lacks ([`LogCopier`]), then the keys and the
//! access tokens, and writes the point.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use loggos_base::GroupId;
use loggos_client::blocking::Client;
use loggos_client::copy::{Copied, CopyError, LogCopier};
use loggos_client::{ClientError, ErrorCode, ReadLevel};
use loggos_protocol::internal_logs::{KAFKA_TOPICS, RESTORE_MARKER, S2_CATALOG};
use loggos_protocol::{HUGE_FEATURE_LEVEL, RECORD_BYTES_MAX, tier};

use super::compacted::{Compacted, Restart};
use super::error::BackupError;
use super::history::prefix::restart_positions;
use super::history::{check_history, find_reverted};
use super::keys::{SavedSpaces, list_spaces, save_spaces};
use super::object::{OBJECT_BYTES, Object};
use super::point::{
    FORMAT_OF_LOGS, FORMAT_WITH_BATCHES, FORMAT_WITH_GAPS, FORMAT_WITH_KEYS,
    FORMAT_WITH_LARGE_VALUES, FORMAT_WITH_TIERED, FORMAT_WITH_TRANSACTIONS_OR_RULES, LeftOut,
    Point, load_points,
};
use super::runs::Run;
use super::store::Store;
use super::tiered::TierCopy;
use super::tokens::{self, save_tokens};
use super::transactions::Commits;

/// How a point is taken, and which shortcomings it may have.
#[derive(Clone, Copy, Debug)]
pub struct TakeOptions {
    pub attempts: u32,
    /// If no cut can be taken, the groups and key spaces may be saved one after another.
    pub allows_skew: bool,
    /// The point may lack what the access token cannot read, or the nodes cannot list.
    pub allows_partial: bool,
}

/// Adds a point to the set. `on_copied` is called with the number of bytes copied, and may wait. If
/// `on_copied_in_store` is given, tiered records are copied within the store where possible, and it
/// is called with their size.
pub fn take_point(
    client: &Client,
    store: &Store,
    TakeOptions { attempts, allows_skew, allows_partial }: TakeOptions,
    mut on_copied: impl FnMut(u64),
    on_copied_in_store: Option<&mut dyn FnMut(u64)>,
) -> Result<Point, BackupError> {
    let status = client.status()?;
    let cluster_id = status.cluster_id.unwrap_or_default();
    let points = load_points(store, None)?;
    if let Some(other) = points.last().filter(|last| last.cluster_id != cluster_id) {
        return Err(BackupError::OtherCluster(other.cluster_id.clone()));
    }
    if client.block_on(is_being_restored)? {
        return Err(BackupError::Restoring);
    }
    // Fail before the copy rather than after it.
    let (tokens, is_complete) = (client.block_on(save_tokens)?, client.block_on(list_spaces)?.1);
    left_out(client, tokens.is_some(), is_complete, allows_partial)?;
    let cleaned = client.block_on(async |client| client.cleaned_logs().await)?;
    let listed = client.list_logs(ReadLevel::ReadIndex)?;
    let last = points.last();
    let mut evidence =
        points.iter().rev().find_map(|point| point.evidence.clone()).unwrap_or_default();
    let mut afresh = check_history(client, &points, &listed, &mut evidence)?;
    let reverted = find_reverted(&points, &cleaned, &listed);
    let (number, ended_ms) = last.map_or((1, 0), |last| (last.number + 1, last.ended_ms));
    let present = Vec::from_iter(cleaned.into_iter().filter(|log| !log.is_stopped));
    let (compacted, outgrown) = match last {
        Some(last) => last.compacted.begin_next(&last.logs, &present),
        None => Compacted::default().begin_next(&[], &present),
    };
    afresh.extend(outgrown);
    afresh.retain(|log| !reverted.contains(log));
    let afresh = Vec::from_iter(listed.iter().filter(|log| afresh.contains(&log.log)));
    let mut point = Point {
        format: FORMAT_OF_LOGS,
        keeps_batches: true,
        compacted,
        transactions: Default::default(),
        number,
        cluster_id,
        began_ms: now_ms(),
        ended_ms,
        logs: Vec::new(),
        last_records: last.map(|last| last.last_records.clone()).unwrap_or_default(),
        evidence: None,
        local_retentions: Default::default(),
        objects: Vec::new(),
        tiered: Vec::new(),
        key_spaces: Vec::new(),
        access_tokens: Vec::new(),
        left_out: None,
        is_cut: false,
        deletions: None,
    };
    let mut tier_copy = TierCopy::new(number, &last.map(Point::stable_logs).unwrap_or_default());
    if let Some(on_copied) =
        on_copied_in_store.filter(|_| status.feature_level >= tier::FEATURE_LEVEL)
    {
        tier_copy.run(client, store, on_copied)?;
    }
    keep_latest(&mut point.last_records, &tier_copy.last_records);
    let mut before = tier_copy.logs();
    let mut restarts = restart_positions(client, store, &points, &afresh, &before, &mut evidence)?;
    restarts.extend(reverted.into_iter().map(|log| (log, 0)));
    let is_continued = |log: &u32| restarts.get(log) != Some(&0);
    before.retain(|log| is_continued(&log.log));
    tier_copy.retain_logs(is_continued);
    for log in &mut before {
        log.tail = restarts.get(&log.log).copied().unwrap_or(log.tail);
    }
    let copier = client.block_on(async |client| LogCopier::new(client, &before, attempts));
    let mut copier = copier.with_previous_slots(last.map(Point::slots).unwrap_or_default());
    let (mut key_attempts, mut is_cut) = (0, true);
    let mut writer = ObjectWriter::new(store, &mut point);
    restarts.into_iter().try_for_each(|(log, position)| writer.restart(log, position))?;
    let (logs, SavedSpaces { spaces, is_complete }) = loop {
        let step = client.block_on(async |_| copier.step().await);
        writer.rewind(copier.take_rewinds())?;
        match step {
            Ok(Copied::Run(group, run)) => {
                on_copied(run.block.len() as u64);
                tier_copy.check_order(&run)?;
                let stable = copier.stable_positions().get(&run.log);
                writer.push(group, &run, stable.is_none_or(|stable| run.end() <= *stable))?;
            }
            Ok(Copied::Restart(log)) => writer.restart(log, 0)?,
            // Even without a cut, keys come after logs: a lock's fencing token is a revision, so no
            // fence that came from a lock is above the saved revision of its key space.
            Ok(Copied::Point(logs)) => {
                let (before, place) = (last.map_or(&[][..], |of| &of.key_spaces), (store, number));
                if let Some(keys) = save_spaces(client, &mut copier, before, place, &mut on_copied)?
                {
                    break (logs, keys);
                }
                key_attempts += 1;
                if key_attempts == attempts {
                    return Err(BackupError::KeysOvertaken { attempts });
                }
            }
            Err(CopyError::NoCut(why)) => {
                // The logs of one group are always listed at one slot.
                is_cut = client.groups()?.len() == 1 && client.block_on(list_spaces)?.0.is_empty();
                if !is_cut && !allows_skew {
                    return Err(BackupError::NoCut(why));
                }
                copier.forgo_cuts();
            }
            Err(CopyError::Overtaken(log)) => return Err(BackupError::Overtaken { log, attempts }),
            Err(CopyError::MissingRecord(log, position)) => {
                return Err(BackupError::MissingRecord(log, position));
            }
            Err(CopyError::Client(error)) => return Err(error.into()),
        }
    };
    writer.flush()?;
    tier_copy.newest_ms.values().for_each(|ms| point.extend_to(*ms, now_ms()));
    let numbers = BTreeSet::from_iter(logs.iter().map(|log| log.log));
    point.last_records.retain(|log, _| numbers.contains(log));
    (point.logs, point.tiered) = (logs, tier_copy.objects);
    (point.key_spaces, point.is_cut) = (spaces, is_cut);
    point.compacted.finish(&numbers);
    point.deletions = copier.cut().map(|cut| cut.deletions);
    let cut_ms = copier.cut().map(|cut| cut.taken_ms).filter(|_| is_cut);
    point.transactions.are_used = copier.has_transactions();
    if let Some(cut) = copier.cut().filter(|_| copier.has_transactions()) {
        point.transactions.commits = Some(Commits::save(store, number, cut)?);
    }
    point.transactions.has_gaps |= tier_copy.has_gaps;
    point.transactions.stable = copier.stable_positions().clone();
    point.transactions.rewinds.retain(|(log, _)| numbers.contains(log));
    point.evidence = Some(evidence.retained_by(&point.logs, &point.compacted));
    // List the logs again, because compaction may have been turned on or off during the copy.
    for log in client.block_on(async |client| client.cleaned_logs().await)? {
        point.compacted.cleaned.insert(log.log, (log.cleaned, log.purged));
        point.compacted.settings.extend((!log.is_stopped).then_some((log.log, log.settings)));
    }
    if point.logs.iter().any(|log| log.name == KAFKA_TOPICS) {
        // A catalog that cannot be read must not prevent the backup of the records.
        match client.block_on(loggos_kafka::local_retentions) {
            Ok(logs) => {
                point.local_retentions.extend(logs.iter().map(|(log, local)| (log.0, *local)))
            }
            Err(error) => tracing::warn!(%error, "cannot read the local retention of topics"),
        }
    }
    // Objects that the store has copied may hold batches too.
    let has_batches = point.format == FORMAT_WITH_BATCHES
        || (!point.tiered.is_empty() && status.feature_level >= HUGE_FEATURE_LEVEL);
    if point.transactions.affect_records() {
        point.format = FORMAT_WITH_TRANSACTIONS_OR_RULES;
    } else if !point.compacted.is_empty() {
        point.format = FORMAT_WITH_GAPS;
    } else if has_batches
        || point.logs.iter().any(|log| log.record_bytes_max as usize > RECORD_BYTES_MAX)
    {
        point.format = FORMAT_WITH_BATCHES;
    } else if !point.tiered.is_empty() {
        point.format = FORMAT_WITH_TIERED;
    } else if point.key_spaces.iter().any(|space| space.has_large_values) {
        point.format = FORMAT_WITH_LARGE_VALUES;
    } else if !point.key_spaces.is_empty() {
        point.format = FORMAT_WITH_KEYS;
    }
    let tokens = client.block_on(save_tokens)?;
    point.left_out = Some(left_out(client, tokens.is_some(), is_complete, allows_partial)?);
    point.access_tokens = tokens.unwrap_or_default();
    if tokens::feature_level(&point.access_tokens) >= loggos_protocol::Rule::FEATURE_LEVEL {
        point.format = FORMAT_WITH_TRANSACTIONS_OR_RULES;
    }
    point.ended_ms = point.ended_ms.max(cut_ms.unwrap_or_else(now_ms));
    point.write(store)?;
    Ok(point)
}

/// Updates each log's last saved record. A tier's object may end before the records already saved.
fn keep_latest(saved: &mut BTreeMap<u32, (u64, u64)>, copied: &BTreeMap<u32, (u64, u64)>) {
    for (log, record) in copied {
        if saved.get(log).is_none_or(|(position, _)| *position < record.0) {
            saved.insert(*log, *record);
        }
    }
}

async fn is_being_restored(client: &loggos_client::Client) -> Result<bool, ClientError> {
    match client.find_log(RESTORE_MARKER, ReadLevel::ReadIndex).await {
        Err(ClientError::Server { code: ErrorCode::Denied, .. }) => Ok(false),
        found => Ok(found?.is_some()),
    }
}

/// Finds what the point will lack. Unless it `allows_partial`, that may only be the audit log.
fn left_out(
    client: &Client,
    has_tokens: bool,
    has_all_spaces: bool,
    allows_partial: bool,
) -> Result<LeftOut, BackupError> {
    let security = client.status()?.security;
    let left_out = LeftOut {
        access_tokens: if has_tokens { 0 } else { security.tokens },
        audit_log: security.requires_token,
        other_key_spaces: !has_all_spaces,
        gateway_logs: [S2_CATALOG, KAFKA_TOPICS].iter().any(|name| is_hidden(client, name)),
    };
    match left_out.shortcomings() {
        lacking if lacking.is_empty() || allows_partial => Ok(left_out),
        lacking => Err(BackupError::Partial(lacking.join("; and "))),
    }
}

/// Whether access to this log is denied. A token's `*` pattern excludes the gateways' logs.
fn is_hidden(client: &Client, log: &str) -> bool {
    matches!(
        client.find_log(log, ReadLevel::Local),
        Err(ClientError::Server { code: ErrorCode::Denied, .. })
    )
}

pub(crate) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Collects runs in the objects of a point. Each object has the runs of one group.
struct ObjectWriter<'a> {
    store: &'a Store,
    point: &'a mut Point,
    group: u16,
    bytes: Vec<u8>,
    records: u64,
}

impl<'a> ObjectWriter<'a> {
    fn new(store: &'a Store, point: &'a mut Point) -> ObjectWriter<'a> {
        ObjectWriter { store, point, group: 0, bytes: Vec::new(), records: 0 }
    }

    /// Adds a run. Unless it `is_stable`, the next point replaces it, and so does not compare it.
    fn push(
        &mut self,
        GroupId(group): GroupId,
        run: &Run,
        is_stable: bool,
    ) -> Result<(), BackupError> {
        if group != self.group {
            self.flush()?;
            self.group = group;
        }
        if run.is_indivisible() {
            self.point.format = FORMAT_WITH_BATCHES;
        }
        run.write(&mut self.bytes);
        self.point.compacted.note_saved(run.log, run.block.len());
        if run.is_aborted() {
            self.point.transactions.has_gaps = true;
        } else if run.is_gap() {
            self.point.compacted.gaps.insert(run.log, run.end());
        } else {
            self.records += u64::from(run.records);
            let last = (run.log, (run.end() - 1, run.timestamp_ms));
            self.point.last_records.extend(is_stable.then_some(last));
        }
        self.point.extend_to(run.timestamp_ms, now_ms());
        if self.bytes.len() >= OBJECT_BYTES { self.flush() } else { Ok(()) }
    }

    fn restart(&mut self, log: u32, position: u64) -> Result<(), BackupError> {
        self.flush()?;
        let object = self.point.objects.len();
        self.point.compacted.restart(log, Restart { object, position });
        Ok(())
    }

    /// Invalidates the runs of these logs, each from the given position on.
    fn rewind(&mut self, logs: BTreeMap<u32, u64>) -> Result<(), BackupError> {
        for (log, position) in logs {
            self.flush()?;
            let object = self.point.objects.len();
            self.point.transactions.rewinds.push((log, Restart { object, position }));
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), BackupError> {
        if self.bytes.is_empty() {
            return Ok(());
        }
        let (content, records) =
            (std::mem::take(&mut self.bytes), std::mem::take(&mut self.records));
        let stem = format!("records-{:06}-{:07}", self.point.number, self.point.objects.len());
        self.point.objects.push(Object::write(self.store, &stem, self.group, records, content)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_tiered_record_does_not_replace_the_last_saved_one() {
        let mut saved = BTreeMap::from([(1, (5, 50)), (2, (5, 50))]);
        keep_latest(&mut saved, &BTreeMap::from([(1, (4, 40)), (2, (6, 60)), (3, (0, 10))]));
        assert_eq!(saved, BTreeMap::from([(1, (5, 50)), (2, (6, 60)), (3, (0, 10))]));
    }
}
