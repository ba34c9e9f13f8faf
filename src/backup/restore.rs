//! Restores a set to a new cluster, which may have different members and a different group count.
//!
//! The restore builds batches itself, so that each carries the timestamp of its records. Every
//! append specifies its position, so duplicates have no effect and a restore can be resumed.
//! Fencing tokens and retention are set last, because they would reject or trim the appends. Keys
//! come after the records, because changing a key moves its group's timestamp to the present.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::BufMut;
use loggos_base::limits::{APPEND_BYTES_MAX, RECORD_BYTES_MAX, RESTORE_VALUES_MAX};
use loggos_base::records::{Records, push_record_parts};
use loggos_base::{
    AppendConditions, BlockPool, FenceToken, GroupId, LogConfig, LogId, Position, Retention,
};
use loggos_client::blocking::Client;
use loggos_client::kv::DEFAULT_SPACE;
use loggos_client::{AsRecord, ChangeOptions, LogStatus, MemberChange, ReadLevel, Token};
use loggos_kafka::groups::rewind_offsets;
use loggos_state::{BATCH_HEADER_SIZE, BatchBuilder, Command, CommandKind, command_size_max};
use serde::Serialize;

use super::error::BackupError;
use super::keys::{SavedSpace, advance_unused_default, restore_space, set_revision_floor};
use super::point::Point;
use super::reader::GroupReader;
use super::runs::{Run, is_misdated, merge};
use super::store::Store;
use super::take::now_ms;
use super::tokens::SavedToken;

/// The feature level at which a group holds more than 65,536 logs.
const MANY_LOGS_FEATURE_LEVEL: u16 = 1;
const REWIND_ATTEMPTS: usize = 5;
const KAFKA_CATALOG: &str = "loggos/kafka/topics";
/// How long raising the feature level may take.
const UPGRADE_TIME_MAX: Duration = Duration::from_secs(30);

/// What a plan will restore, after it was verified.
pub(crate) struct Contents {
    pub logs: Vec<LogStatus>,
    pub key_spaces: Vec<SpaceContents>,
    pub access_tokens: usize,
    /// How many records are dated in the future.
    pub misdated_records: u64,
}

/// A key space as it will be restored.
#[derive(Serialize)]
pub(crate) struct SpaceContents {
    pub name: String,
    pub revision: u64,
    pub keys: usize,
    pub leases: usize,
}

impl Contents {
    pub(crate) fn records(&self) -> u64 {
        self.logs.iter().map(|log| log.tail - log.first).sum()
    }

    pub(crate) fn keys(&self) -> usize {
        self.key_spaces.iter().map(|space| space.keys).sum()
    }
}

/// What is to be restored.
pub(crate) struct RestorePlan<'a> {
    store: &'a Store,
    points: &'a [Point],
    /// By their numbers in the set, each from its `first` up to its `tail` at most.
    logs: BTreeMap<u32, LogStatus>,
    key_spaces: BTreeMap<String, SavedSpace>,
    /// Key spaces continue at this revision or above. By default it is the time in microseconds,
    /// which exceeds every revision of the old cluster and of earlier restores, so that a watch
    /// which resumes from one of those fails instead of missing events.
    revision_min: u64,
    /// Those of the newest point, whatever the target time: a revoked token must stay revoked.
    access_tokens: &'a [SavedToken],
    /// When the plan was made. Records from the future are restored with this timestamp.
    now_ms: u64,
    until_ms: Option<u64>,
    /// The last point that was complete by `until_ms`.
    base: Option<&'a Point>,
    /// The logs that may lack records which they had at `until_ms`.
    incomplete: BTreeSet<&'a str>,
}

impl<'a> RestorePlan<'a> {
    /// The last of these points, or the records that had arrived by `until_ms`.
    ///
    /// A time lies between two points. The logs of the earlier one are restored even if they were
    /// trimmed or deleted since: that is mostly why a time is given. Keys are those of the
    /// earlier point too. Their revisions go on from the later one, whose fences hold, plus
    /// `revision_bump`.
    pub(crate) fn new(
        store: &'a Store,
        points: &'a [Point],
        until_ms: Option<u64>,
        revision_bump: Option<u64>,
    ) -> Result<RestorePlan<'a>, BackupError> {
        let access_tokens = points.last().map_or(&[][..], |newest| &newest.access_tokens);
        let has_passed = |ms: u64| until_ms.is_none_or(|until_ms| ms <= until_ms);
        let passed = points.partition_point(|point| has_passed(point.ended_ms));
        let under_way = points[passed..].iter().take_while(|of| has_passed(of.began_ms)).count();
        let points = &points[..points.len().min(passed + under_way + 1)];
        let base = points[..passed].last();
        base.or(points.first()).ok_or(BackupError::NoPoint)?;
        let earlier = base.iter().flat_map(|point| &point.logs);
        let mut names: BTreeSet<&str> = earlier.clone().map(|log| log.name.as_str()).collect();
        let mut logs: BTreeMap<_, _> = earlier.map(|log| (log.log, log.clone())).collect();
        let mut incomplete = BTreeSet::new();
        for later in points[passed..].iter().flat_map(|point| &point.logs) {
            let has_gap = match logs.get_mut(&later.log) {
                Some(log) if later.first <= log.tail => {
                    (log.tail, log.fence) = (later.tail, later.fence);
                    false
                }
                Some(_) => true,
                None if names.insert(&later.name) => {
                    logs.insert(later.log, later.clone());
                    later.first > 0
                }
                None => false,
            };
            incomplete.extend(has_gap.then_some(later.name.as_str()));
        }
        let saved = base.iter().flat_map(|point| &point.key_spaces);
        let mut key_spaces: BTreeMap<_, _> =
            saved.map(|space| (space.name.clone(), space.clone())).collect();
        for later in points[passed..].iter().flat_map(|point| &point.key_spaces) {
            let space = key_spaces.entry(later.name.clone());
            space.or_insert_with(|| later.without_contents()).revision = later.revision;
        }
        if let Some(revision_bump @ 1..) = revision_bump {
            let default = key_spaces.entry(DEFAULT_SPACE.to_owned());
            default.or_insert_with(|| SavedSpace::unused(DEFAULT_SPACE));
            key_spaces.values_mut().for_each(|space| space.revision += revision_bump);
        }
        Ok(RestorePlan {
            store,
            points,
            logs,
            key_spaces,
            access_tokens,
            revision_min: if revision_bump.is_some() { 0 } else { now_ms() * 1000 },
            now_ms: now_ms(),
            until_ms,
            base,
            incomplete,
        })
    }

    /// The same plan, which restores no access token.
    pub(crate) fn without_tokens(self) -> RestorePlan<'a> {
        RestorePlan { access_tokens: &[], ..self }
    }

    /// The last point that the plan uses.
    pub(crate) fn last_point(&self) -> &Point {
        self.points.last().expect("a plan has a point")
    }

    /// Whether the target time is so early that the set has nothing of it.
    pub(crate) fn is_too_early(&self, contents: &Contents) -> bool {
        let has_logs = self.base.is_some_and(|base| base.logs.iter().any(|log| log.log != 0));
        self.until_ms.is_some() && !has_logs && contents.records() == 0 && contents.keys() == 0
    }

    /// Sentences that name the state which the restore will not bring back.
    pub(crate) fn omissions(&self) -> Vec<String> {
        const NAMED_MAX: usize = 10;
        let mut lines = self.base.unwrap_or(self.last_point()).omissions();
        if !self.incomplete.is_empty() {
            let names = Vec::from_iter(self.incomplete.iter().copied().take(NAMED_MAX)).join(", ");
            let more = match self.incomplete.len().saturating_sub(NAMED_MAX) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            lines.push(format!(
                "these logs may lack records of the target time, which were trimmed before a \
                 backup copied them: {names}{more}"
            ));
        }
        if self.until_ms.is_some() && self.logs.values().any(|log| log.name == KAFKA_CATALOG) {
            let why = "Kafka's topics and offsets may not match their logs between two points";
            lines.push(format!("{why}; prefer --point"));
        }
        let last = self.last_point();
        match self.base.map(|base| base.number) {
            _ if last.key_spaces.is_empty() => {}
            Some(base) if base == last.number => {}
            Some(base) => lines.push(format!(
                "keys and leases are restored as of point {base}, not as of the target time"
            )),
            None => lines.push(
                "no keys or leases are restored: no point was complete by the target time".into(),
            ),
        }
        lines
    }

    /// Reads every object, and checks that no record is missing.
    pub(crate) fn verify(&self, on_read: impl FnMut(u64)) -> Result<Contents, BackupError> {
        let (logs, misdated_records) = self.verify_logs(on_read)?;
        let key_spaces = self.key_spaces.values().map(|space| {
            let (name, keys) = (space.name.clone(), space.read_keys(self.store)?.len());
            Ok(SpaceContents { name, revision: space.revision, keys, leases: space.leases.len() })
        });
        let key_spaces = key_spaces.collect::<Result<_, BackupError>>()?;
        Ok(Contents { logs, key_spaces, access_tokens: self.access_tokens.len(), misdated_records })
    }

    /// Returns the logs as they will be, and how many of their records are dated in the future.
    fn verify_logs(&self, on_read: impl FnMut(u64)) -> Result<(Vec<LogStatus>, u64), BackupError> {
        let mut misdated = 0;
        let mut tails = self.logs.values().map(|log| (log.log, log.first)).collect();
        // What stands for a lost record may be over the limit of its log, which is raised then.
        let mut limits: BTreeMap<_, _> =
            self.logs.values().map(|log| (log.log, log.record_bytes_max)).collect();
        self.for_each_run(&mut tails, on_read, |run| {
            misdated +=
                if is_misdated(run.timestamp_ms, self.now_ms) { u64::from(run.records) } else { 0 };
            let limit = limits.entry(run.log).or_default();
            let records = Records::new(&run.block).map_while(Result::ok);
            // The highest limit also admits oversize records.
            let sizes = records.map(|record| record.size().min(RECORD_BYTES_MAX) as u32);
            *limit = sizes.fold(*limit, u32::max);
            Ok(())
        })?;
        let is_short = |log: &&LogStatus| self.until_ms.is_none() && tails[&log.log] != log.tail;
        if let Some(log) = self.logs.values().find(is_short) {
            return Err(BackupError::MissingRecord(log.name.clone(), tails[&log.log]));
        }
        let logs = self.logs.values().map(|log| LogStatus {
            tail: tails[&log.log],
            record_bytes_max: limits[&log.log],
            ..log.clone()
        });
        Ok((logs.collect(), misdated))
    }

    /// Hands `take` the records from each log's tail on, and moves the tails.
    fn for_each_run(
        &self,
        tails: &mut BTreeMap<u32, u64>,
        mut on_read: impl FnMut(u64),
        mut take: impl FnMut(Run) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let objects = self.points.iter().flat_map(Point::record_objects);
        let groups: BTreeSet<u16> = objects.map(|object| object.group).collect();
        let reader = |group| GroupReader::new(self.store, self.points, group);
        merge(&mut groups.into_iter().map(reader).collect::<Vec<_>>(), |mut run| {
            on_read(run.block.len() as u64);
            let Some((log, tail)) = self.logs.get(&run.log).zip(tails.get_mut(&run.log)) else {
                return Ok(());
            };
            let is_late = self.until_ms.is_some_and(|ms| run.timestamp_ms > ms);
            if is_late || run.end() <= *tail || run.first >= log.tail {
                return Ok(());
            }
            if run.first > *tail {
                return Err(BackupError::MissingRecord(log.name.clone(), *tail));
            }
            run.skip_to(std::mem::replace(tail, run.end()));
            take(run)
        })
    }
}

/// A cluster that may be restored to.
pub(crate) struct RestoreTarget {
    client: Client,
    groups: Vec<GroupWriter>,
}

impl RestoreTarget {
    /// Checks that the cluster is new. With `resumes` it may hold a part of the plan.
    pub(crate) fn new(
        client: Client,
        plan: &RestorePlan<'_>,
        resumes: bool,
    ) -> Result<RestoreTarget, BackupError> {
        let names: BTreeSet<_> = plan.logs.values().map(|log| &log.name).collect();
        let mut groups = Vec::new();
        for group in 0..client.group_count()? {
            let client = client.of_group(GroupId(group));
            let has_others =
                client.list_logs_at_one_slot()?.iter().any(|log| !names.contains(&log.name));
            let status = client.status()?;
            let is_source = status.cluster_id.as_ref() == Some(&plan.points[0].cluster_id);
            if is_source || has_others || (status.timestamp_ms > 0 && !resumes) {
                return Err(BackupError::Used);
            }
            groups.push(GroupWriter::new(client));
        }
        Ok(RestoreTarget { client, groups })
    }

    /// Writes the plan. `contents`: what [`RestorePlan::verify`] has returned.
    pub(crate) fn restore(
        mut self,
        plan: &RestorePlan<'_>,
        contents: &Contents,
        on_read: impl FnMut(u64),
    ) -> Result<(), BackupError> {
        let logs = &contents.logs;
        self.client.block_on(async |to| to.raise_to_founders_level().await)?;
        let made = match self.create_logs(logs) {
            Err(BackupError::NoRoom(_)) => {
                self.raise_feature_level()?;
                self.create_logs(logs)?
            }
            made => made?,
        };
        let id_of = |log: u32| LogId(made[&log].log);
        for log in logs.iter().filter(|log| log.first > 0) {
            self.push_plain(CommandKind::StartAt, id_of(log.log), &log.first.to_le_bytes())?;
        }
        // One record before each tail: it tells a restore that was cut short from other appends.
        let from = |log: &LogStatus| made[&log.log].tail.saturating_sub(1).max(log.first);
        let mut tails = logs.iter().map(|log| (log.log, from(log))).collect();
        plan.for_each_run(&mut tails, on_read, |mut run| {
            let log = &made[&run.log];
            self.skip_written(&mut run, log)?;
            if run.records == 0 {
                return Ok(());
            }
            let conditions =
                AppendConditions { if_tail: Some(Position(run.first)), ..Default::default() };
            let append =
                Command { conditions, ..Command::append(id_of(run.log), run.records, &run.block) };
            let is_misdated = is_misdated(run.timestamp_ms, plan.now_ms);
            self.push(if is_misdated { plan.now_ms } else { run.timestamp_ms }, append)
        })?;
        let written = self.flush_and_find(logs, BackupError::Differs)?;
        if let Some(log) = logs.iter().find(|log| written[&log.log].tail != log.tail) {
            return Err(BackupError::Differs(log.name.clone()));
        }
        for space in plan.key_spaces.values() {
            let keys = space.read_keys(plan.store)?;
            self.client
                .block_on(async |to| restore_space(to, space, &keys, plan.revision_min).await)?;
        }
        if !plan.key_spaces.contains_key(DEFAULT_SPACE) {
            self.client.block_on(async |to| advance_unused_default(to, plan.revision_min).await)?;
        }
        self.client.block_on(async |to| set_revision_floor(to, plan.revision_min).await)?;
        self.restore_tokens(plan.access_tokens)?;
        for log in logs {
            let client = self.client.of_log(id_of(log.log));
            if log.fence > 0 {
                client.fence(FenceToken(log.fence))?;
            }
            if log.retention != Retention::default() {
                client.set_retention(log.retention)?;
            }
        }
        if logs.iter().any(|log| log.name == KAFKA_CATALOG) {
            // This appends to the restored logs, so `--resume` could not repeat it.
            let rewind = || self.client.block_on(async |to| rewind_offsets(to).await);
            let rewound = (1..REWIND_ATTEMPTS).fold(rewind(), |last, _| last.or_else(|_| rewind()));
            rewound.map_err(|error| BackupError::Kafka(error.to_string()))?;
        }
        self.client.close();
        Ok(())
    }

    /// Creates the logs that do not exist yet, and returns all of them by their numbers in the set.
    fn create_logs(&mut self, logs: &[LogStatus]) -> Result<BTreeMap<u32, LogStatus>, BackupError> {
        for log in logs.iter().filter(|log| log.log != 0) {
            let config =
                LogConfig { record_bytes_max: log.record_bytes_max, ..LogConfig::named(&log.name) };
            let group = GroupId::of_log_name(&log.name, self.groups.len() as u16);
            self.push_plain(
                CommandKind::CreateLog,
                LogId::of_group(group, LogId(0)),
                &config.encode(),
            )?;
        }
        self.flush_and_find(logs, BackupError::NoRoom)
    }

    /// Creates the access tokens in every group.
    fn restore_tokens(&mut self, tokens: &[SavedToken]) -> Result<(), BackupError> {
        if tokens.is_empty() {
            return Ok(());
        }
        let raise = [MemberChange::RaiseFeatureLevel(Token::FEATURE_LEVEL)];
        let options = ChangeOptions { if_epoch: None, wait: UPGRADE_TIME_MAX };
        self.client.change_members(&raise, options, |_, _| {})?;
        for group in &mut self.groups {
            for SavedToken(stored) in tokens {
                group
                    .push(0, &Command::new(CommandKind::CreateToken, LogId(0), &stored.encode()))?;
            }
            group.send()?;
        }
        let found = self.client.block_on(async |client| client.export_tokens().await)?;
        match tokens.iter().find(|SavedToken(stored)| !found.contains(stored)) {
            Some(SavedToken(other)) => Err(BackupError::TokenDiffers(other.token.name.clone())),
            None => Ok(()),
        }
    }

    /// Makes room for more logs. This cannot be undone, so it waits until a group is full.
    fn raise_feature_level(&self) -> Result<(), BackupError> {
        let timestamps = || -> Result<Vec<u64>, BackupError> {
            self.groups.iter().map(|group| Ok(group.client.status()?.timestamp_ms)).collect()
        };
        let before = timestamps()?;
        let raise = [MemberChange::RaiseFeatureLevel(MANY_LOGS_FEATURE_LEVEL)];
        let options = ChangeOptions { if_epoch: None, wait: UPGRADE_TIME_MAX };
        self.client.change_members(&raise, options, |_, _| {})?;
        if timestamps()? == before { Ok(()) } else { Err(BackupError::TimestampsLost) }
    }

    /// Takes off the run what the log has already, which must be the same.
    fn skip_written(&self, run: &mut Run, log: &LogStatus) -> Result<(), BackupError> {
        if (log.first..log.tail).contains(&run.first) {
            let client = self.client.of_log(LogId(log.log));
            let (read, mut block) = (client.read(Position(run.first), Default::default())?, vec![]);
            read.iter()
                .take(1)
                .for_each(|record| push_record_parts(&mut block, &record.as_record()));
            if !run.block.starts_with(&block) {
                return Err(BackupError::Differs(log.name.clone()));
            }
        }
        run.skip_to(log.tail);
        Ok(())
    }

    fn push_plain(
        &mut self,
        kind: CommandKind,
        log: LogId,
        block: &[u8],
    ) -> Result<(), BackupError> {
        self.push(0, Command { kind, ..Command::append(log, 0, block) })
    }

    /// The command names its log as clients do.
    fn push(&mut self, timestamp_ms: u64, command: Command<'_>) -> Result<(), BackupError> {
        let within = Command { log: command.log.within_group(), ..command };
        self.groups[usize::from(command.log.group().0)].push(timestamp_ms, &within)
    }

    /// Sends what is left. Returns how these logs are in the cluster, by their numbers in the set.
    /// `missing` makes the error for a log that is not there.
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

/// Collects one group's commands in batches, and the batches in requests.
struct GroupWriter {
    client: Client,
    batch: BatchBuilder,
    timestamp_ms: u64,
    request: Vec<u8>,
    values: usize,
}

impl GroupWriter {
    fn new(client: Client) -> GroupWriter {
        let batch = BatchBuilder::new(BlockPool::new(2 * APPEND_BYTES_MAX));
        GroupWriter { client, batch, timestamp_ms: 0, request: Vec::new(), values: 0 }
    }

    fn push(&mut self, timestamp_ms: u64, command: &Command<'_>) -> Result<(), BackupError> {
        if timestamp_ms != self.timestamp_ms || !self.batch.fits(command.block.len()) {
            self.seal();
        }
        let added = size_of::<u32>() + BATCH_HEADER_SIZE + command_size_max(command.block.len());
        if self.values == RESTORE_VALUES_MAX
            || self.request.len() + self.batch.size() + added > APPEND_BYTES_MAX
        {
            self.send()?;
        }
        self.timestamp_ms = timestamp_ms;
        self.batch.push(command);
        Ok(())
    }

    fn seal(&mut self) {
        if !self.batch.is_empty() {
            let batch = self.batch.seal_at(0, self.timestamp_ms);
            self.request.put_u32_le(batch.value().len() as u32);
            self.request.put_slice(batch.value());
            self.values += 1;
        }
    }

    fn send(&mut self) -> Result<(), BackupError> {
        self.seal();
        self.values = 0;
        Ok(self.client.restore(std::mem::take(&mut self.request).into())?)
    }
}
