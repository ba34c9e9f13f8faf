//! Writes a verified plan to a cluster.
//!
//! The restore builds batches itself, so that each carries the timestamp of its records. Every
//! append specifies its position, so duplicates have no effect and a restore can be resumed.
//! Fencing tokens and retention are set last, because they would reject or trim the appends. Keys
//! come after the records, because changing a key moves its group's timestamp to the present.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_base::records::{push_record, push_record_parts};
use loggos_base::{AppendConditions, FenceToken, GroupId, LogConfig, LogId, Position, Retention};
use loggos_client::blocking::Client;
use loggos_client::compaction::CompactedLog;
use loggos_client::kv::DEFAULT_SPACE;
use loggos_client::{
    AsRecord, ChangeOptions, ClientError, ErrorCode, LogStatus, MemberChange, ReadLevel,
};
use loggos_kafka::groups::rewind_offsets;
use loggos_protocol::internal_logs::{
    KAFKA_GROUPS_PREFIX, KAFKA_TOPICS, RESTORE_MARKER, S2_CATALOG, is_internal,
};
use loggos_protocol::transaction::{self, TransactionChange};
use loggos_protocol::{HUGE_FEATURE_LEVEL, RECORD_BYTES_MAX, compaction};
use loggos_state::{Command, CommandKind};

use super::ENDLESS_LAG_MS;
use super::catalogs::Catalogs;
use super::gates::{end_restore, gate_of};
use super::marker::Marker;
use super::plan::{Contents, RestorePlan};
use super::read_back::ExpectedRecords;
use super::retention::most_generous;
use super::vacancy::{Task, choose_task};
use super::writer::GroupWriter;
use crate::error::BackupError;
use crate::keys::{advance_unused_default, compare_space, restore_space, set_revision_floor};
use crate::runs::{Run, expanded, is_misdated};
use crate::tokens::{self, SavedToken};

/// The feature level at which a group holds more than 65,536 logs.
const MANY_LOGS_FEATURE_LEVEL: u16 = 1;
const REWIND_ATTEMPTS: usize = 5;
/// How long raising the feature level may take.
const UPGRADE_TIME_MAX: Duration = Duration::from_secs(30);

/// Whether every group can backdate its batches, or has no time of its own yet.
fn can_keep_timestamps(client: &Client) -> Result<bool, BackupError> {
    for group in (0..client.group_count()?).map(GroupId) {
        let status = client.of_group(group).status()?;
        if status.feature_level < Command::BACKDATE_FEATURE_LEVEL && status.timestamp_ms > 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The logs that begin later in the cluster than in the plan. Gateways trim their own logs.
fn trimmed<'a>(
    planned: &'a [LogStatus],
    found: &'a BTreeMap<u32, LogStatus>,
) -> impl Iterator<Item = &'a LogStatus> {
    let ordinary = planned.iter().filter(|log| !is_internal(&log.name));
    ordinary.filter_map(|log| found.get(&log.log).filter(|now| now.first > log.first))
}

/// Fails if a log lacks its first records, and has no retention that would explain it.
fn check_untrimmed(
    planned: &[LogStatus],
    found: &BTreeMap<u32, LogStatus>,
) -> Result<(), BackupError> {
    let unexplained = trimmed(planned, found).find(|log| log.retention.is_unlimited());
    unexplained.map_or(Ok(()), |log| Err(BackupError::AlreadyTrimmed(log.name.clone())))
}

fn warn_of_trimmed(planned: &[LogStatus], found: &BTreeMap<u32, LogStatus>) {
    for LogStatus { name, first, .. } in trimmed(planned, found) {
        tracing::warn!(
            "the log {name:?} lacks the saved records below position {first}: they were trimmed \
             after a restore, or that restore was from a later point"
        );
    }
}

/// A cluster that may be restored to.
pub struct RestoreTarget {
    client: Client,
    /// The homes, and then the added groups. Sorted by group.
    groups: Vec<GroupWriter>,
    marker: Marker,
    task: Task,
    stall_timeout: Duration,
}

impl RestoreTarget {
    /// Checks that the cluster holds no user data, or with `resumes` only a part of the plan. On
    /// full disks, the restore waits for `stall_timeout` after the tier has last advanced.
    pub fn new(
        client: Client,
        marker: Marker,
        plan: &RestorePlan<'_>,
        resumes: bool,
        stall_timeout: Duration,
    ) -> Result<RestoreTarget, BackupError> {
        let task =
            client.block_on(async |client| choose_task(client, &marker, plan, resumes).await)?;
        if !resumes && !can_keep_timestamps(&client)? {
            // A new cluster stays at level 0 until it needs a feature.
            client.block_on(async |client| client.raise_to_founders_level().await)?;
            if !can_keep_timestamps(&client)? {
                return Err(BackupError::TimestampsNeedUpgrade);
            }
        }
        Ok(RestoreTarget { client, groups: Vec::new(), marker, task, stall_timeout })
    }

    /// Whether there is no restore to resume, so that nothing will be written.
    pub fn only_compares(&self) -> bool {
        self.task == Task::Compare
    }

    /// Checks the cluster again, because clients may have written while the source was verified.
    pub fn check_again(&self, plan: &RestorePlan<'_>) -> Result<(), BackupError> {
        let resumes = self.task != Task::Begin;
        self.client
            .block_on(async |to| choose_task(to, &self.marker, plan, resumes).await)
            .map(drop)
    }

    /// Writes the plan to the cluster. `contents` is the result of [`RestorePlan::verify`].
    pub fn restore(
        mut self,
        plan: &RestorePlan<'_>,
        contents: &Contents,
        on_read: impl FnMut(u64),
    ) -> Result<(), BackupError> {
        if self.only_compares() {
            return self.compare(plan, contents, on_read);
        }
        let logs = &contents.logs;
        self.client.block_on(async |to| to.raise_to_founders_level().await)?;
        let has_misdated = contents.misdated_records > 0;
        for group in (0..self.client.group_count()?).map(GroupId) {
            self.add_writer(group, has_misdated)?;
        }
        self.write_marker(plan)?;
        self.close_groups(has_misdated)?;
        if plan.is_reordered
            || logs.iter().any(|log| log.record_bytes_max as usize > RECORD_BYTES_MAX)
        {
            self.permit_batches()?;
        }
        if plan.has_gaps {
            self.raise_feature_level(compaction::FEATURE_LEVEL)?;
            self.permit_batches()?;
        }
        let has_transactions = plan.has_transactions || contents.has_aborts;
        if has_transactions {
            self.raise_feature_level(transaction::FEATURE_LEVEL)?;
            self.permit_batches()?;
        }
        self.prepare_existing_logs(logs)?;
        let made = match self.create_logs(logs) {
            Err(BackupError::NoRoom(_)) => {
                // Raising the level is irreversible, so do it only when a group is full.
                self.raise_feature_level(MANY_LOGS_FEATURE_LEVEL)?;
                self.create_logs(logs)?
            }
            made => made?,
        };
        // A group may have been added meanwhile.
        self.close_groups(has_misdated)?;
        check_untrimmed(logs, &made)?;
        warn_of_trimmed(logs, &made);
        let id_of = |log: u32| LogId(made[&log].log);
        for log in logs.iter().filter(|log| log.first > 0) {
            self.push_plain(CommandKind::StartAt, id_of(log.log), &log.first.to_le_bytes())?;
        }
        self.stop_unplanned_compactions(plan)?;
        self.set_compactions(plan, &made, false)?;
        if !plan.local_retentions.is_empty() && self.groups[0].tiered_bytes()?.is_some() {
            for (log, local) in
                plan.local_retentions.iter().filter(|(log, _)| made.contains_key(log))
            {
                self.client.block_on(async |to| {
                    to.tier().set_local_retention(id_of(*log), Some(*local)).await
                })?;
            }
        }
        let written = self.write_records(plan, contents, &made, on_read)?;
        self.groups.iter().try_for_each(GroupWriter::check_timestamps)?;
        if has_transactions {
            self.note_transactions(made.keys().map(|log| id_of(*log).group()).collect())?;
        }
        for (space, store) in &plan.key_spaces {
            let keys = space.read_keys(store)?;
            self.client
                .block_on(async |to| restore_space(to, space, &keys, plan.revision_min).await)?;
        }
        if !plan.has_key_space(DEFAULT_SPACE) {
            self.client.block_on(async |to| advance_unused_default(to, plan.revision_min).await)?;
        }
        self.client.block_on(async |to| set_revision_floor(to, plan.revision_min).await)?;
        self.revoke_tokens(plan.revoked_tokens)?;
        self.restore_tokens(plan.access_tokens)?;
        for log in logs.iter().filter(|log| log.fence > written[&log.log].fence) {
            self.client.of_log(id_of(log.log)).fence(FenceToken(log.fence))?;
        }
        let catalogs = self.client.block_on(async |to| Catalogs::read(to, logs).await)?;
        let unreadable = catalogs.unreadable;
        // Records may have expired while the restore was running.
        if let Some(log) = contents.expired_logs().first().filter(|_| !plan.allows_expiry) {
            return Err(BackupError::Expired((*log).to_owned()));
        }
        self.apply_retentions(plan, logs, &written, catalogs)?;
        // The flush waits for any trims that the leader has already proposed.
        check_untrimmed(logs, &self.flush_and_find(logs, BackupError::Differs)?)?;
        self.set_compactions(plan, &made, !plan.drops_retention)?;
        if unreadable.is_none() && logs.iter().any(|log| log.name == KAFKA_TOPICS) {
            let rewind = || self.client.block_on(async |to| rewind_offsets(to).await);
            let rewound = (1..REWIND_ATTEMPTS).fold(rewind(), |last, _| last.or_else(|_| rewind()));
            rewound.map_err(|error| BackupError::Kafka(error.to_string()))?;
        }
        self.client.block_on(end_restore)?;
        self.client.close();
        unreadable.map_or(Ok(()), |log| Err(BackupError::CatalogUnreadable(log)))
    }

    /// Marks these groups as having used transactions, which any change to their transactions does.
    /// A restore of them then knows that it lacks the old commits. They also refuse backups by
    /// versions that would mistake their gaps for compaction, or for damage in the tier.
    fn note_transactions(&self, groups: BTreeSet<GroupId>) -> Result<(), BackupError> {
        for group in groups {
            let (group, change) = (self.client.of_group(group), TransactionChange::Expire);
            _ = group.block_on(async |group| group.change_transaction(change).await)?;
        }
        Ok(())
    }

    /// Gives each group a writer, and closes it to other clients.
    fn close_groups(&mut self, has_misdated: bool) -> Result<(), BackupError> {
        let homes = self.client.group_count()?;
        for group in self.client.groups()? {
            self.add_writer(group, has_misdated)?;
            let log = LogId::of_group(group, LogId(0));
            self.push_plain(CommandKind::CreateLog, log, &gate_of(group, homes).encode())?;
            match self.writer_of(log).send() {
                // A node of an earlier version enforces no gate, and refuses one in an added group.
                Err(BackupError::Client(ClientError::Server {
                    code: ErrorCode::BadRequest,
                    ..
                })) if group.0 > homes => {}
                sent => sent?,
            }
        }
        Ok(())
    }

    /// Marks the restore as unfinished, which keeps gateways away and permits `--resume`.
    fn write_marker(&mut self, plan: &RestorePlan<'_>) -> Result<(), BackupError> {
        // This repeats an earlier check, because a tier's gaps are known only after `verify`.
        if let Some(begun) = &self.marker.origin {
            begun.check_continued_by(&plan.origin(), self.task == Task::Resume)?;
        }
        self.push_creation(&LogConfig::named(RESTORE_MARKER))?;
        self.groups.iter_mut().try_for_each(GroupWriter::send)?;
        if let Some(marker) = self.client.find_log(RESTORE_MARKER, ReadLevel::ReadIndex)? {
            let (log, mut block) = (LogId(marker.log), Vec::new());
            let json = serde_json::to_vec(&plan.origin()).expect("it is numbers and texts");
            push_record(&mut block, &json);
            // Unlike an ordinary append, this does not move the group's time to the present.
            let if_tail = Some(Position(marker.tail));
            let conditions = AppendConditions { if_tail, ..Default::default() };
            let append = Command { conditions, ..Command::append(log.within_group(), 1, &block) };
            self.writer_of(log).push(&append)?;
            self.writer_of(log).send()?;
        }
        Ok(())
    }

    /// Sets the retention of each log. Afterwards, no topic or stream has lower limits than a log
    /// with its records.
    fn apply_retentions(
        &self,
        plan: &RestorePlan<'_>,
        logs: &[LogStatus],
        written: &BTreeMap<u32, LogStatus>,
        catalogs: Catalogs,
    ) -> Result<(), BackupError> {
        // Between two points, a catalog may have limits that neither point has recorded. It may
        // also have been raised by an earlier attempt.
        let was_raised = |log: &LogStatus| {
            [KAFKA_TOPICS, S2_CATALOG].contains(&&*log.name) && written[&log.log].tail > log.tail
        };
        let is_catalog_newer = plan.until_ms.is_some() || logs.iter().any(was_raised);
        let mut to_keep = BTreeMap::new();
        for log in logs {
            let restored = &written[&log.log];
            let in_catalog = catalogs.retention_of(&log.name).filter(|_| is_catalog_newer);
            let retention = plan.retention_of(log, restored, in_catalog);
            // Topics are reported when their catalog is raised.
            if retention.bytes > log.retention.bytes && catalogs.retention_of(&log.name).is_none() {
                let (log, limit) = (log.name.as_str(), retention.bytes);
                tracing::warn!(log, limit, "raising the size limit to keep the restored records");
            }
            if retention != restored.retention {
                self.client.of_log(LogId(restored.log)).force_retention(retention)?;
            }
            // An empty log may be so new that its gateway had not set its limits yet.
            if log.first < log.tail || plan.drops_retention {
                to_keep.insert(log.name.as_str(), retention);
            }
        }
        self.client.block_on(async |_| catalogs.raise(&to_keep, plan.drops_retention).await)
    }

    /// The compacted logs of the cluster that the plan restores, each with its id in the set.
    fn compacted_logs(
        &self,
        plan: &RestorePlan<'_>,
    ) -> Result<Vec<(u32, CompactedLog)>, BackupError> {
        let ids = BTreeMap::from_iter(plan.logs.values().map(|log| (&log.name, log.log)));
        let found =
            self.client.block_on(async |to| to.compacted_logs(ReadLevel::ReadIndex).await)?;
        Ok(found.into_iter().filter_map(|log| Some((*ids.get(&log.name)?, log))).collect())
    }

    /// A log that was created ahead of the restore must not clean records that the source kept.
    fn stop_unplanned_compactions(&self, plan: &RestorePlan<'_>) -> Result<(), BackupError> {
        for (saved, found) in self.compacted_logs(plan)? {
            if !plan.compactions.contains_key(&saved) {
                let log = self.client.of_log(LogId(found.log));
                log.block_on(async |log| log.set_compaction(None).await)?;
            }
        }
        Ok(())
    }

    /// Turns compaction on. Unless it `cleans`, an endless lag keeps every record. That also keeps
    /// the logs out of the tier, where they would never be cleaned.
    fn set_compactions(
        &self,
        plan: &RestorePlan<'_>,
        made: &BTreeMap<u32, LogStatus>,
        cleans: bool,
    ) -> Result<(), BackupError> {
        for (log, mut settings) in
            plan.compactions.iter().filter_map(|(log, of)| Some((made.get(log)?, *of)))
        {
            if !cleans {
                (settings.lag_ms_min, settings.lag_ms_max) = (ENDLESS_LAG_MS, None);
            }
            let log = self.client.of_log(LogId(log.log));
            log.block_on(async |log| log.set_compaction(Some(settings)).await)?;
        }
        Ok(())
    }

    /// Succeeds if an earlier run has restored the plan.
    fn compare(
        mut self,
        plan: &RestorePlan<'_>,
        contents: &Contents,
        on_read: impl FnMut(u64),
    ) -> Result<(), BackupError> {
        let found = self.flush_and_find(&contents.logs, BackupError::Differs)?;
        for log in &contents.logs {
            let LogStatus { tail, fence, retention, .. } = found[&log.log];
            if tail < log.tail || fence < log.fence {
                return Err(BackupError::Differs(log.name.clone()));
            }
            let may_be_raised = plan.expanded.contains(&log.log)
                || (plan.until_ms.is_some()
                    && ["kafka/", "s2/"].iter().any(|of| log.name.starts_with(of)));
            let expected =
                if may_be_raised { most_generous(log.retention, retention) } else { log.retention };
            if retention != expected {
                return Err(BackupError::RetentionDiffers(log.name.clone()));
            }
        }
        if plan.drops_retention {
            check_untrimmed(&contents.logs, &found)?;
            let mut compacted = self.compacted_logs(plan)?.into_iter().map(|(_, log)| log);
            if let Some(log) = compacted.find(|log| log.settings.lag_ms_min < ENDLESS_LAG_MS) {
                return Err(BackupError::RetentionDiffers(log.name));
            }
        }
        warn_of_trimmed(&contents.logs, &found);
        self.check_tokens(plan.access_tokens, BackupError::TokenMissing)?;
        // Every log has reached its expected tail (checked above), so this call appends nothing and
        // only verifies the records.
        self.write_records(plan, contents, &found, on_read)?;
        plan.key_spaces.iter().try_for_each(|(space, store)| {
            let keys = space.read_keys(store)?;
            self.client.block_on(async |to| compare_space(to, space, &keys).await)
        })?;
        let catalogs = self.client.block_on(async |to| Catalogs::read(to, &contents.logs).await)?;
        catalogs.unreadable.map_or(Ok(()), |log| Err(BackupError::CatalogUnreadable(log)))
    }

    /// Appends the records that the logs in `made` lack, checks the logs, and returns them.
    fn write_records(
        &mut self,
        plan: &RestorePlan<'_>,
        contents: &Contents,
        made: &BTreeMap<u32, LogStatus>,
        on_read: impl FnMut(u64),
    ) -> Result<BTreeMap<u32, LogStatus>, BackupError> {
        let (logs, has_misdated) = (&contents.logs, contents.misdated_records > 0);
        // Start one record before each tail: comparing it distinguishes an interrupted restore from
        // other appends. Internal logs are compared in full.
        let from = |log: &LogStatus| {
            if is_internal(&log.name) {
                log.first
            } else {
                made[&log.log].tail.saturating_sub(1).max(log.first)
            }
        };
        let mut internal = BTreeMap::<u32, ExpectedRecords>::new();
        let mut tails = logs.iter().map(|log| (log.log, from(log))).collect();
        plan.for_each_run(&mut tails, on_read, |mut run| {
            let log = &made[&run.log];
            if is_internal(&log.name) {
                internal.entry(run.log).or_default().add(&run);
                if run.end() < log.tail || log.tail >= plan.logs[&run.log].tail {
                    return Ok(());
                }
                run.skip_to(log.tail.saturating_sub(1));
            }
            self.skip_written(&mut run, log, has_misdated)?;
            if run.records == 0 {
                return Ok(());
            }
            if run.is_indivisible() {
                self.permit_batches()?;
            }
            if is_misdated(run.timestamp_ms, plan.now_ms) {
                run.timestamp_ms = plan.now_ms;
            }
            self.writer_of(LogId(log.log)).push_run(LogId(log.log), &run)
        })?;
        let written = self.flush_and_find(logs, BackupError::Differs)?;
        for log in logs {
            let found = &written[&log.log];
            // An earlier attempt may have rewound offsets or raised a retention. After a finished
            // restore, the gateways record the new ids of the topics' logs.
            let may_have_grown = self.task != Task::Begin
                && (log.name.starts_with(KAFKA_GROUPS_PREFIX)
                    || [KAFKA_TOPICS, S2_CATALOG].contains(&&*log.name));
            if found.tail < log.tail || (found.tail > log.tail && !may_have_grown) {
                return Err(BackupError::Differs(log.name.clone()));
            }
            if let Some(expected) = internal.get(&log.log) {
                expected.check(&self.client.of_log(LogId(found.log)), log)?;
            }
        }
        Ok(written)
    }

    /// Logs that were created ahead of the restore must neither reject nor trim its records.
    fn prepare_existing_logs(&self, logs: &[LogStatus]) -> Result<(), BackupError> {
        let planned: BTreeMap<_, _> = logs.iter().map(|log| (&log.name, log)).collect();
        for found in self.client.list_logs(ReadLevel::ReadIndex)? {
            let Some(log) = planned.get(&found.name) else { continue };
            let id = LogId(found.log);
            if found.tail == 0 && found.log != 0 && found.record_bytes_max != log.record_bytes_max {
                // The record size limit cannot be changed, so the log must be recreated.
                self.client.delete_log(id)?;
            } else if found.tail == 0 && found.retention != Retention::default() {
                self.client.of_log(id).set_retention(Retention::default())?;
            }
        }
        Ok(())
    }

    /// Creates the logs that do not exist yet, and returns all of them by their numbers in the set.
    fn create_logs(&mut self, logs: &[LogStatus]) -> Result<BTreeMap<u32, LogStatus>, BackupError> {
        for log in logs.iter().filter(|log| log.log != 0) {
            let config =
                LogConfig { record_bytes_max: log.record_bytes_max, ..LogConfig::named(&log.name) };
            self.push_creation(&config)?;
        }
        self.flush_and_find(logs, BackupError::NoRoom)
    }

    /// An earlier attempt may have created these tokens, before the set had their revocation.
    fn revoke_tokens(&self, revoked: &[SavedToken]) -> Result<(), BackupError> {
        if revoked.is_empty() || self.task != Task::Resume {
            return Ok(());
        }
        for found in self.client.block_on(async |client| client.export_tokens().await)? {
            if revoked.iter().any(|SavedToken(record)| record.stored.hash == found.hash) {
                self.client
                    .block_on(async |client| client.revoke_token(&found.token.name).await)?;
            }
        }
        Ok(())
    }

    /// Creates the access tokens in every home. Group 0 forwards them to the added groups.
    fn restore_tokens(&mut self, tokens: &[SavedToken]) -> Result<(), BackupError> {
        if tokens.is_empty() {
            return Ok(());
        }
        self.raise_feature_level(tokens::feature_level(tokens))?;
        let homes = &mut self.groups[..usize::from(self.client.group_count()?)];
        for (index, group) in homes.iter_mut().enumerate() {
            for SavedToken(record) in tokens {
                let block = if index == 0 { record.encode() } else { record.stored.encode() };
                group.push(&Command::new(CommandKind::CreateToken, LogId(0), &block))?;
            }
            group.send()?;
        }
        self.check_tokens(tokens, BackupError::TokenDiffers)
    }

    /// Checks that the cluster has all these tokens. `missing` builds the error if one is absent.
    fn check_tokens(
        &self,
        tokens: &[SavedToken],
        missing: fn(String) -> BackupError,
    ) -> Result<(), BackupError> {
        if tokens.is_empty() {
            return Ok(());
        }
        let found = self.client.block_on(async |client| client.export_tokens().await)?;
        match tokens.iter().find(|SavedToken(record)| !found.contains(&record.stored)) {
            Some(SavedToken(other)) => Err(missing(other.stored.token.name.clone())),
            None => Ok(()),
        }
    }

    /// Raises the feature level for Kafka batches and huge records. It also permits backdating.
    fn permit_batches(&mut self) -> Result<(), BackupError> {
        const { assert!(HUGE_FEATURE_LEVEL == Command::BACKDATE_FEATURE_LEVEL) };
        if !self.groups.iter().all(|group| group.backdates) {
            self.groups.iter_mut().try_for_each(GroupWriter::send)?;
            self.raise_feature_level(HUGE_FEATURE_LEVEL)?;
            self.groups.iter_mut().for_each(|group| group.backdates = true);
        }
        Ok(())
    }

    fn raise_feature_level(&self, level: u16) -> Result<(), BackupError> {
        let options = ChangeOptions { if_epoch: None, wait: UPGRADE_TIME_MAX };
        self.client.change_members(
            &[MemberChange::RaiseFeatureLevel(level)],
            options,
            |_, _| {},
        )?;
        Ok(())
    }

    /// Drops the run's records that the log already has, after checking that the first one matches.
    fn skip_written(
        &self,
        run: &mut Run,
        log: &LogStatus,
        has_misdated: bool,
    ) -> Result<(), BackupError> {
        if (log.first..log.tail).contains(&run.first) {
            let client = self.client.of_log(LogId(log.log));
            let (read, mut block) = (client.read(Position(run.first), Default::default())?, vec![]);
            let found = read.iter().next().filter(|record| record.position.0 == run.first);
            found.iter().for_each(|record| push_record_parts(&mut block, &record.as_record()));
            if !expanded(run).starts_with(&block) {
                return Err(BackupError::Differs(log.name.clone()));
            }
            let is_redated = found.is_some_and(|record| record.timestamp_ms != run.timestamp_ms);
            if is_redated && !has_misdated {
                // In an internal log, the target's own gateway may have written an identical
                // record. A different timestamp then means different data, not a lost timestamp.
                if is_internal(&log.name) {
                    return Err(BackupError::Differs(log.name.clone()));
                }
                return Err(BackupError::TimestampsLost);
            }
        }
        run.skip_to(log.tail);
        Ok(())
    }

    fn push_creation(&mut self, config: &LogConfig) -> Result<(), BackupError> {
        let group = GroupId::of_log_name(&config.name, self.client.group_count()?);
        self.push_plain(CommandKind::CreateLog, LogId::of_group(group, LogId(0)), &config.encode())
    }

    fn push_plain(
        &mut self,
        kind: CommandKind,
        log: LogId,
        block: &[u8],
    ) -> Result<(), BackupError> {
        self.writer_of(log).push(&Command::new(kind, log.within_group(), block))
    }

    fn add_writer(&mut self, group: GroupId, has_misdated: bool) -> Result<(), BackupError> {
        if let Err(index) = self.groups.binary_search_by_key(&group, GroupWriter::group) {
            let client = self.client.of_group(group);
            self.groups.insert(index, GroupWriter::new(client, has_misdated, self.stall_timeout)?);
        }
        Ok(())
    }

    fn writer_of(&mut self, log: LogId) -> &mut GroupWriter {
        let index = self.groups.binary_search_by_key(&log.group(), GroupWriter::group);
        &mut self.groups[index.expect("the group of each restored log has a writer")]
    }

    /// Sends all pending commands, and returns these logs' status in the cluster, keyed by their id
    /// in the set. `missing` builds the error for an absent log.
    fn flush_and_find(
        &mut self,
        logs: &[LogStatus],
        missing: fn(String) -> BackupError,
    ) -> Result<BTreeMap<u32, LogStatus>, BackupError> {
        self.groups.iter_mut().try_for_each(GroupWriter::send)?;
        let listed = self.client.list_logs(ReadLevel::ReadIndex)?;
        let find = |log: &LogStatus| match listed.binary_search_by(|of| of.name.cmp(&log.name)) {
            Ok(at) => Ok((log.log, listed[at].clone())),
            Err(_) => Err(missing(log.name.clone())),
        };
        logs.iter().map(find).collect()
    }
}
