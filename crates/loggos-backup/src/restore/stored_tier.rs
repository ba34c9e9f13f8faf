//! The tier of a cluster whose disks are lost, as the source of a restore.
//!
//! Guarantees: the store is only read. Records that it has lost become placeholders only in the
//! ranges that [`StoredTier::freeze_gaps`] has reported.

mod reader;
mod transactions;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use loggos_base::limits::GROUPS_MAX;
use loggos_base::{Checksum, GroupId, LogId};
use loggos_client::LogStatus;
use loggos_client::blocking::Client;
use loggos_io::tier::{ObjectId, RecordBlock, StoredLog, TierError, TierErrorKind};
use loggos_protocol::Token;
use loggos_protocol::internal_logs::is_internal;
use loggos_protocol::mail::recovered_name;
use loggos_protocol::tier;
use loggos_stores::tier::{OWNER, open_without_deadline};
use loggos_tier::{Store, StoredGroup, decode_intact_blocks, object_name, read_stored_group};
use serde::Serialize;
use tokio::runtime::{Builder, Runtime};

use self::reader::StoredRuns;
pub use self::transactions::Doubt;
use super::outcomes::{Outcomes, identify};
use super::plan::{Contents, RestorePlan, Source};
use crate::error::BackupError;
use crate::runs::RunSource;

/// Positions of a log whose objects are missing or damaged.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Gap {
    pub log: String,
    pub first: u64,
    pub end: u64,
}

pub struct StoredTier {
    url: String,
    store: Rc<dyn Store>,
    runtime: Runtime,
    pub cluster_id: String,
    groups: Vec<StoredGroup>,
    outcomes: Outcomes,
    gaps: RefCell<BTreeSet<Gap>>,
    are_gaps_frozen: Cell<bool>,
}

impl StoredTier {
    /// Opens the tier at `url`, and reads every group's metadata.
    pub fn open(url: &str, allows_gaps: bool) -> Result<StoredTier, BackupError> {
        let failed = |source| BackupError::Store { name: url.to_owned(), source };
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let store = runtime.block_on(async { open_without_deadline(url) }).map_err(failed)?;
        // Read the owner marker, so that a lost mount is not later mistaken for lost objects. The
        // restore does not need its content.
        _ = runtime.block_on(store.get(OWNER, None));
        let read = |group| {
            runtime.block_on(read_stored_group(store.clone(), url, GroupId(group), allows_gaps))
        };
        let mut groups = read_groups(read)?;
        // As in a backup, the new cluster starts its own audit log.
        for group in &mut groups {
            group.logs.retain(|log| !log.config.name.starts_with(Token::AUDIT_PREFIX));
        }
        // Only group 0 has the log `default`.
        for group in &mut groups[1..] {
            group.logs.retain(|log| log.log != LogId(0));
        }
        let (cluster_id, (gaps, are_gaps_frozen)) =
            (groups[0].cluster.to_string(), Default::default());
        let mut tier = StoredTier {
            url: url.to_owned(),
            store,
            runtime,
            cluster_id,
            groups: Vec::new(),
            outcomes: Outcomes::default(),
            gaps,
            are_gaps_frozen,
        };
        rename_duplicates(&mut groups, |group, stored, log| tier.newest_ms(group, stored, log))?;
        tier.groups = groups;
        Ok(tier)
    }

    /// Every log, with the number that clients knew it by.
    pub fn logs(&self) -> impl Iterator<Item = (u32, &StoredLog)> {
        self.groups.iter().zip(0..).flat_map(|(stored, group)| {
            stored.logs.iter().map(move |log| (LogId::of_group(GroupId(group), log.log).0, log))
        })
    }

    pub fn plan(&self) -> RestorePlan<'_> {
        let logs = self.logs().map(|(log, stored)| LogStatus {
            log,
            name: stored.config.name.clone(),
            first: stored.first.0,
            tail: stored.tiered_end.0,
            fence: stored.fence.0,
            record_bytes_max: stored.config.record_bytes_max,
            retention: stored.config.retention,
            ..LogStatus::default()
        });
        let mut plan = RestorePlan::new(self, logs);
        plan.compactions =
            self.logs().filter_map(|(log, stored)| Some((log, stored.compaction?))).collect();
        plan.has_gaps = !plan.compactions.is_empty();
        plan.has_transactions = self.has_transactions();
        plan.outcomes = Some(&self.outcomes);
        plan
    }

    /// The reasons why the tier's metadata may be incomplete.
    pub fn damage(&self) -> Vec<&String> {
        self.groups.iter().flat_map(|group| &group.damage).collect()
    }

    /// Whether the store shows that a group has used transactions. Version 0.3 stored no such sign.
    pub fn has_transactions(&self) -> bool {
        self.groups.iter().any(|group| group.commits.has_transactions())
    }

    /// Whether the store shows that the cluster had keys.
    pub fn lacks_keys(&self) -> bool {
        self.groups.iter().flat_map(|group| &group.commits.current).any(|notes| notes.has_keys)
    }

    /// Whether some records were appended after their group's head, so nothing describes them.
    pub fn has_undescribed_records(&self) -> bool {
        self.groups.iter().any(|group| !group.overtaken.is_empty())
    }

    /// Turns the records of the transactions that the tier may not have whole into gaps, and
    /// returns how many such transactions there are.
    pub fn leave_out_torn_transactions(&mut self) -> Result<Result<usize, Doubt>, BackupError> {
        Ok(self.find_torn()?.map(|torn| {
            self.outcomes = Outcomes::withholding(&torn);
            BTreeSet::from_iter(torn.iter().map(identify)).len()
        }))
    }

    /// Says why the restored records may include one without an earlier one of another log.
    pub fn skew(&self, contents: &Contents) -> Option<String> {
        let has_other = |id: u32| contents.newest_ms.keys().any(|other| *other != id);
        let own_logs = || self.logs().filter(|(_, log)| !is_internal(&log.config.name));
        if let Some((_, log)) =
            own_logs().find(|(id, log)| log.tiered_end < log.tail && has_other(*id))
        {
            return Some(format!(
                "the newest records of {:?} were not tiered yet",
                log.config.name
            ));
        }
        // A head shows how far its logs had come only as of its own time.
        let groups = (0..).map(GroupId).zip(&self.groups);
        let (group, _) = groups.filter(|(_, stored)| !stored.known_groups.is_empty()).find(
            |(group, stored)| {
                let head_ms = stored.commits.current.as_ref().map_or(0, |notes| notes.through.1);
                let mut newest = contents.newest_ms.iter();
                newest.any(|(log, ms)| LogId(*log).group() != *group && *ms > head_ms)
                    || !stored.overtaken.is_empty()
                        && (own_logs().count() > 1 || stored.unplaced_objects > 0)
            },
        )?;
        Some(format!(
            "group {} was last described before the newest records were appended",
            group.0
        ))
    }

    /// The number of objects newer than the manifest heads. Their records are not restored.
    pub fn unplaced_objects(&self) -> usize {
        self.groups.iter().map(|group| group.unplaced_objects).sum()
    }

    /// The gaps that the verification of a plan has found. From now on, any other gap is an error.
    pub fn freeze_gaps(&self) -> Vec<Gap> {
        self.are_gaps_frozen.set(true);
        self.gaps.borrow().iter().cloned().collect()
    }

    /// Fails if the target cluster uses this tier, because it would write to the only copy.
    pub fn check_foreign_to(&self, client: &Client) -> Result<(), BackupError> {
        let directory = |url: &str| std::fs::canonicalize(url.strip_prefix("file://")?).ok();
        let is_source = |url: &str| {
            url.trim_end_matches('/') == self.url
                || directory(url).is_some_and(|own| Some(own) == directory(&self.url))
        };
        for group in client.groups()? {
            let client = client.of_group(group);
            if client.status()?.feature_level >= tier::FEATURE_LEVEL {
                let status = client.block_on(async |client| client.tier().status().await)?;
                if status.settings.is_some_and(|settings| is_source(&settings.url)) {
                    return Err(BackupError::OwnTier(self.url.clone()));
                }
            }
        }
        Ok(())
    }

    /// Leaves out the blocks that are missing or damaged, so the logs that need them get gaps.
    fn read_blocks(
        &self,
        group: GroupId,
        object: ObjectId,
    ) -> Result<Vec<RecordBlock>, BackupError> {
        let name = object_name(group, object);
        match self.runtime.block_on(self.store.get(&name, None)) {
            Ok(bytes) => Ok(decode_intact_blocks(object, &bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(BackupError::Store { name: format!("{}/{name}", self.url), source }),
        }
    }

    /// When the log's last readable record was appended, or 0 if it has none.
    fn newest_ms(
        &self,
        group: GroupId,
        stored: &StoredGroup,
        log: &StoredLog,
    ) -> Result<u64, BackupError> {
        for object in stored.objects.iter().rev().filter(|_| log.first < log.tiered_end) {
            let blocks = self.read_blocks(group, *object)?;
            let last = blocks.iter().rfind(|block| block.log == log.log);
            if let Some(arrival) = last.and_then(|block| block.arrivals.last()) {
                return Ok(arrival.timestamp_ms);
            }
        }
        Ok(0)
    }

    fn note_gap(&self, gap: Gap) -> Result<(), BackupError> {
        let mut gaps = self.gaps.borrow_mut();
        if self.are_gaps_frozen.get() && !gaps.contains(&gap) {
            return Err(BackupError::MissingRecord(gap.log, gap.first));
        }
        gaps.insert(gap);
        Ok(())
    }
}

/// Reads all groups, indexed by number. One that has lost all its manifest heads is treated as
/// empty, so that the others can be restored.
fn read_groups(
    read: impl Fn(u16) -> Result<StoredGroup, TierError>,
) -> Result<Vec<StoredGroup>, TierError> {
    let (mut results, mut cluster, mut known) = (Vec::new(), None, BTreeSet::<u16>::new());
    // A group may be newer than the heads of all others, so every number is tried.
    for group in 0..GROUPS_MAX as u16 {
        let mut result = match read(group) {
            Err(error) if error.kind == TierErrorKind::Unavailable => return Err(error),
            result => result,
        };
        if let Ok(stored) = &mut result {
            cluster = cluster.or(Some(stored.cluster));
            // After `recover`, a known group keeps the old id until it has taken its tier over.
            if cluster == Some(stored.cluster) {
                known.extend(stored.known_groups.iter().copied());
            } else if !known.contains(&group) {
                stored.damage.push(format!(
                    "group {group} was written by another cluster, {}, or lost in a recovery",
                    stored.cluster
                ));
            }
        }
        results.push((group, result));
    }
    let absent = |group: u16, error: TierError| {
        let is_lost = known.contains(&group) || error.kind != TierErrorKind::Missing;
        let text = is_lost.then(|| format!("all logs of group {group} are left out: {error}"));
        let (cluster, damage) = (cluster.ok_or(error)?, Vec::from_iter(text));
        Ok(StoredGroup { cluster, damage, ..StoredGroup::default() })
    };
    results
        .into_iter()
        .map(|(group, result)| result.or_else(|error| absent(group, error)))
        .collect()
}

/// A head may still list a log that was deleted, and created again in another group. The log with
/// the newer records keeps the name. The other keeps its prefix, by which tokens grant access.
fn rename_duplicates(
    groups: &mut [StoredGroup],
    newest_ms: impl Fn(GroupId, &StoredGroup, &StoredLog) -> Result<u64, BackupError>,
) -> Result<(), BackupError> {
    let mut places = BTreeMap::<String, Vec<_>>::new();
    for (group, stored) in (0..).map(GroupId).zip(&*groups) {
        for (index, log) in stored.logs.iter().enumerate() {
            places.entry(log.config.name.clone()).or_default().push((group, index));
        }
    }
    for (name, all) in places.iter().filter(|(name, all)| all.len() > 1 && !tier::is_catalog(name))
    {
        let mut dated = BTreeSet::new();
        for &(group, index) in all {
            let stored = &groups[usize::from(group.0)];
            dated.insert((newest_ms(group, stored, &stored.logs[index])?, group, index));
        }
        dated.pop_last();
        for (_, group, index) in dated {
            let StoredGroup { logs, damage, .. } = &mut groups[usize::from(group.0)];
            let id = LogId::of_group(group, logs[index].log);
            let new = recovered_name(name, id, |new| !places.contains_key(new));
            damage.push(format!("two groups have a log {name:?}, so the older becomes {new:?}"));
            logs[index].config.name = new;
        }
    }
    Ok(())
}

impl Source for StoredTier {
    fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    fn tier_digest(&self) -> Option<u32> {
        let firsts = Vec::from_iter(self.logs().map(|(id, log)| (id, log.first.0)));
        let mut json =
            serde_json::to_vec(&(firsts, &*self.gaps.borrow())).expect("it is numbers and texts");
        json.extend(self.outcomes.withheld.values().flat_map(|end| end.to_le_bytes()));
        self.are_gaps_frozen.get().then(|| Checksum::of(&json).0)
    }

    fn readers(&self) -> Vec<Box<dyn RunSource + '_>> {
        let groups = self.groups.iter().zip(0..);
        groups
            .map(|(stored, group)| Box::new(StoredRuns::new(self, GroupId(group), stored)) as _)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_cluster_id_is_damage_only_in_an_unknown_group() {
        let read = |group: u16| {
            let cluster = loggos_base::ClusterId(matches!(group, 1 | 5).into());
            Ok(StoredGroup { cluster, known_groups: vec![0, 1], ..StoredGroup::default() })
        };
        let groups = read_groups(read).unwrap();
        assert_eq!([1, 4, 5].map(|at| groups[at].damage.len()), [0, 0, 1]);
    }

    #[test]
    fn added_groups_are_found_and_only_known_ones_count_as_lost() {
        let read = |group: u16| match group {
            0 => Ok(StoredGroup { known_groups: vec![0], ..StoredGroup::default() }),
            5 => Ok(StoredGroup { known_groups: vec![0, 3, 5], ..StoredGroup::default() }),
            _ => Err(TierError { kind: TierErrorKind::Missing, text: "no head".to_owned() }),
        };
        let damage = read_groups(read).unwrap().into_iter().flat_map(|group| group.damage);
        assert_eq!(Vec::from_iter(damage), ["all logs of group 3 are left out: no head"]);
    }
}
