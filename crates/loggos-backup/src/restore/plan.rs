//! Describes a restore independently of its source, and verifies that no record is missing.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::limits::RECORD_BYTES_MAX;
use loggos_base::records::Records;
use loggos_client::compaction::CompactionSettings;
use loggos_client::{LogConfig, LogStatus, Retention};
use loggos_protocol::internal_logs::{RESTORE_MARKER, describes_brokers, fence_max, is_internal};
use loggos_protocol::tier::LocalRetention;
use serde::Serialize;

use super::marker::Origin;
use super::outcomes::Outcomes;
use super::retention::{Extent, most_generous, with_growth};
use crate::error::BackupError;
use crate::keys::SavedSpace;
use crate::runs::{Run, RunSource, is_misdated, merge};
use crate::store::Store;
use crate::take::now_ms;
use crate::tokens::SavedToken;

/// Drops the settings that would ruin an internal log. Earlier versions accepted them.
fn without_harmful_settings(log: LogStatus) -> LogStatus {
    if !is_internal(&log.name) {
        return log;
    }
    let LogConfig { record_bytes_max, retention, .. } = LogConfig::named(&log.name);
    LogStatus { record_bytes_max, retention, fence: log.fence.min(fence_max(&log.name)), ..log }
}

/// Where the records of a restore come from.
pub(super) trait Source {
    /// The cluster that wrote the records.
    fn cluster_id(&self) -> &str;

    /// The number and start time of a set's newest point.
    fn newest_point(&self) -> Option<(usize, u64)> {
        None
    }

    /// A checksum of a tier's logs and gaps, once the plan is verified.
    fn tier_digest(&self) -> Option<u32> {
        None
    }

    /// One new reader for each of that cluster's groups.
    fn readers(&self) -> Vec<Box<dyn RunSource + '_>>;
}

/// A summary of the data that a verified plan will restore.
pub struct Contents {
    pub logs: Vec<LogStatus>,
    pub key_spaces: Vec<SpaceContents>,
    pub access_tokens: usize,
    /// How many records are dated in the future.
    pub misdated_records: u64,
    /// How many positions are gaps.
    removed_records: u64,
    /// Whether some gaps stand for aborted records.
    pub has_aborts: bool,
    /// The time from which each log's retention deletes restored records, with the log's name.
    expiries: Vec<(u64, String)>,
    /// The timestamp of each log's newest record, by source id.
    pub(super) newest_ms: BTreeMap<u32, u64>,
}

/// A key space as it will be restored.
#[derive(Serialize)]
pub struct SpaceContents {
    pub name: String,
    pub revision: u64,
    pub keys: usize,
    pub leases: usize,
}

impl Contents {
    pub fn records(&self) -> u64 {
        self.logs.iter().map(|log| log.tail - log.first).sum::<u64>() - self.removed_records
    }

    /// The logs whose retention would delete restored records if it were applied now.
    pub fn expired_logs(&self) -> Vec<&str> {
        let now_ms = now_ms();
        self.expiries.iter().filter(|(ms, _)| *ms <= now_ms).map(|(_, name)| &**name).collect()
    }

    pub fn keys(&self) -> usize {
        self.key_spaces.iter().map(|space| space.keys).sum()
    }
}

/// The logs, key spaces and access tokens to restore, and their source.
pub struct RestorePlan<'a> {
    pub(super) source: &'a dyn Source,
    /// The logs by source id. Each is restored from its `first` up to at most its `tail`.
    pub(super) logs: BTreeMap<u32, LogStatus>,
    /// The key spaces, each with the store that holds its keys.
    pub(super) key_spaces: Vec<(&'a SavedSpace, &'a Store)>,
    /// Key spaces continue at this revision or above. By default it is the time in microseconds,
    /// which exceeds every revision of the old cluster and of earlier restores, so that a watch
    /// which resumes from one of those fails instead of missing events.
    pub(super) revision_min: u64,
    pub(super) access_tokens: &'a [SavedToken],
    /// The saved access tokens that were revoked later.
    pub(super) revoked_tokens: &'a [SavedToken],
    /// When the plan was made. Records from the future are restored with this timestamp.
    pub(super) now_ms: u64,
    pub(super) until_ms: Option<u64>,
    pub(super) until_age_ms: Option<u64>,
    /// Which transactions had committed by `until_ms`.
    pub(super) outcomes: Option<&'a Outcomes>,
    pub(super) drops_retention: bool,
    /// Whether the retentions may delete restored records.
    pub(super) allows_expiry: bool,
    pub(super) drops_tokens: bool,
    /// The catalogs to which `until_ms` does not apply, by source id.
    pub(super) whole: BTreeSet<u32>,
    /// The logs that may be larger than in the source, by source id: partitions that an earlier
    /// version has saved uncompressed, and compacted logs, of which a set keeps more history.
    pub(super) expanded: BTreeSet<u32>,
    /// The settings of the compacted logs, by source id.
    pub(super) compactions: BTreeMap<u32, CompactionSettings>,
    /// Whether the plan needs the feature level of compaction by key.
    pub(super) has_gaps: bool,
    /// Whether the source has used transactions.
    pub(super) has_transactions: bool,
    /// Whether records that were copied again follow newer ones, and so must be backdated.
    pub(super) is_reordered: bool,
    /// The logs' local retentions, by source id.
    pub(super) local_retentions: BTreeMap<u32, LocalRetention>,
}

impl<'a> RestorePlan<'a> {
    /// A plan for all records of these logs, without keys or access tokens.
    pub(super) fn new(
        source: &'a dyn Source,
        logs: impl Iterator<Item = LogStatus>,
    ) -> RestorePlan<'a> {
        let logs = logs.filter(|log| !describes_brokers(&log.name) && log.name != RESTORE_MARKER);
        RestorePlan {
            source,
            logs: logs.map(|log| (log.log, without_harmful_settings(log))).collect(),
            key_spaces: Vec::new(),
            local_retentions: BTreeMap::new(),
            revision_min: now_ms() * 1000,
            access_tokens: &[],
            now_ms: now_ms(),
            until_ms: None,
            until_age_ms: None,
            revoked_tokens: &[],
            outcomes: None,
            drops_retention: false,
            allows_expiry: false,
            drops_tokens: false,
            whole: BTreeSet::new(),
            expanded: BTreeSet::new(),
            compactions: BTreeMap::new(),
            has_gaps: false,
            has_transactions: false,
            is_reordered: false,
        }
    }

    /// The retention under which the `restored` log keeps the records that the source had.
    /// `in_catalog` is the retention of its topic or stream, if that may be newer than the log's.
    pub(super) fn retention_of(
        &self,
        saved: &LogStatus,
        restored: &LogStatus,
        in_catalog: Option<Retention>,
    ) -> Retention {
        let source = most_generous(saved.retention, in_catalog.unwrap_or(saved.retention));
        if self.expanded.contains(&saved.log) {
            let percent = self.compactions.get(&saved.log).map(|of| of.uncleaned_percent);
            with_growth(source, saved, restored.bytes, percent)
        } else {
            source
        }
    }

    pub(super) fn origin(&self) -> Origin {
        Origin {
            cluster_id: self.source.cluster_id().to_owned(),
            point: self.source.newest_point(),
            until_ms: self.until_ms,
            until_age_ms: self.until_age_ms,
            tier_digest: self.source.tier_digest(),
            drops_retention: self.drops_retention,
            drops_tokens: self.drops_tokens,
        }
    }

    pub(super) fn has_key_space(&self, name: &str) -> bool {
        self.key_spaces.iter().any(|(space, _)| space.name == name)
    }

    /// Records the age that the target time was given as, so that `--resume` can recognize it.
    pub fn with_until_age(self, until_age_ms: Option<u64>) -> RestorePlan<'a> {
        RestorePlan { until_age_ms, ..self }
    }

    pub fn allowing_expiry(self, allows_expiry: bool) -> RestorePlan<'a> {
        RestorePlan { allows_expiry, ..self }
    }

    pub fn without_tokens(self) -> RestorePlan<'a> {
        RestorePlan { access_tokens: &[], drops_tokens: true, ..self }
    }

    /// Removes every log's retention from the plan, so that no restored record is deleted.
    pub fn without_retention(mut self) -> RestorePlan<'a> {
        self.logs.values_mut().for_each(|log| log.retention = Retention::default());
        RestorePlan { drops_retention: true, ..self }
    }

    /// Reads every object, and checks that no record is missing.
    pub fn verify(&self, on_read: impl FnMut(u64)) -> Result<Contents, BackupError> {
        let of_logs = self.verify_logs(on_read)?;
        let key_spaces = self.key_spaces.iter().map(|(space, store)| {
            let (name, keys) = (space.name.clone(), space.read_keys(store)?.len());
            Ok(SpaceContents { name, revision: space.revision, keys, leases: space.leases.len() })
        });
        let key_spaces = key_spaces.collect::<Result<_, BackupError>>()?;
        Ok(Contents { key_spaces, access_tokens: self.access_tokens.len(), ..of_logs })
    }

    /// Describes the logs as they will be restored, without keys or access tokens.
    fn verify_logs(&self, on_read: impl FnMut(u64)) -> Result<Contents, BackupError> {
        let (mut misdated, mut removed, mut has_aborts) = (0, 0, false);
        let mut tails = self.logs.values().map(|log| (log.log, log.first)).collect();
        // A lost record's placeholder may exceed its log's size limit. The limit is then raised.
        let mut limits: BTreeMap<_, _> =
            self.logs.values().map(|log| (log.log, log.record_bytes_max)).collect();
        let mut extents = BTreeMap::<u32, Extent>::new();
        self.for_each_run(&mut tails, on_read, |run| {
            misdated +=
                if is_misdated(run.timestamp_ms, self.now_ms) { u64::from(run.records) } else { 0 };
            if run.is_gap() {
                removed += u64::from(run.records);
                has_aborts |= run.is_aborted();
                return Ok(());
            }
            extents.entry(run.log).or_default().add(&run);
            let limit = limits.entry(run.log).or_default();
            let records = Records::new(&run.block).map_while(Result::ok);
            // The default limit also admits oversize records.
            let limit_max = if run.is_indivisible() { usize::MAX } else { RECORD_BYTES_MAX };
            let sizes = records.map(|record| record.size().min(limit_max) as u32);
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
        let expiries = extents.iter().filter_map(|(id, extent)| {
            let log = &self.logs[id];
            // At a point, the source was within its other limits. A larger log gets a higher one.
            let retention = match self.until_ms {
                Some(_) if self.expanded.contains(id) => Retention { bytes: None, ..log.retention },
                Some(_) => log.retention,
                None => Retention { age_s: log.retention.age_s, ..Retention::default() },
            };
            Some((extent.expiry_ms(retention, tails[id])?, log.name.clone()))
        });
        Ok(Contents {
            expiries: expiries.collect(),
            newest_ms: extents.iter().map(|(id, extent)| (*id, extent.newest_ms)).collect(),
            logs: logs.collect(),
            key_spaces: Vec::new(),
            access_tokens: 0,
            misdated_records: misdated,
            removed_records: removed,
            has_aborts,
        })
    }

    /// Calls `take` with the runs from each log's entry in `tails` onwards, and advances `tails`.
    pub(super) fn for_each_run(
        &self,
        tails: &mut BTreeMap<u32, u64>,
        mut on_read: impl FnMut(u64),
        mut take: impl FnMut(Run) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        merge(&mut self.source.readers(), |mut run| {
            on_read(run.block.len() as u64);
            let Some((log, tail)) = self.logs.get(&run.log).zip(tails.get_mut(&run.log)) else {
                return Ok(());
            };
            let is_late = self.until_ms.is_some_and(|ms| run.timestamp_ms > ms)
                && !self.whole.contains(&run.log)
                && !self.outcomes.is_some_and(|outcomes| outcomes.needs(&run));
            if is_late || run.end() <= *tail || run.first >= log.tail {
                return Ok(());
            }
            if run.first > *tail {
                return Err(BackupError::MissingRecord(log.name.clone(), *tail));
            }
            run.skip_to(std::mem::replace(tail, run.end()));
            match self.outcomes {
                Some(outcomes) => outcomes.withhold(run, &mut take),
                None => take(run),
            }
        })
    }
}
