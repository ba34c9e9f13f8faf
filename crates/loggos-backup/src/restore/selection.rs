//! Selects the logs, key spaces and access tokens of a set that belong to a point or to a time.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::LogStatus;
use loggos_client::compaction::CompactionSettings;
use loggos_client::kv::DEFAULT_SPACE;
use loggos_protocol::cut::Deletions;
use loggos_protocol::internal_logs::{S2_CATALOG, is_internal, needs_snapshot};

use super::current_tokens::CurrentTokens;
use super::marker::identify;
use super::outcomes::Outcomes;
use super::plan::{Contents, RestorePlan, Source};
use super::retention::most_generous;
use crate::error::BackupError;
use crate::keys::SavedSpace;
use crate::point::Point;
use crate::reader::{GroupReader, ValidObjects, valid_objects};
use crate::runs::RunSource;
use crate::store::Store;
use crate::tokens::SavedToken;

/// The part of a set that is to be restored.
pub struct Selection<'a> {
    store: &'a Store,
    points: &'a [Point],
    /// The set's newest point. With a target time, `points` may end before it.
    newest: &'a Point,
    /// The logs by their id in the set. Each is restored from `first` up to at most `tail`.
    logs: BTreeMap<u32, LogStatus>,
    key_spaces: BTreeMap<String, SavedSpace>,
    has_revision_bump: bool,
    until_ms: Option<u64>,
    /// The last point that was complete by `until_ms`.
    base: Option<&'a Point>,
    /// The logs that may lack records which they had at `until_ms`.
    incomplete: BTreeSet<&'a str>,
    /// How many logs were deleted after one of the points around `until_ms` had saved them.
    deleted_count: u64,
    valid: ValidObjects,
    outcomes: Outcomes,
    tokens: CurrentTokens,
}

impl<'a> Selection<'a> {
    /// Selects the last of these points, or the records that had committed by `until_ms`.
    ///
    /// If the time lies between two points, the earlier point's logs are restored even if they were
    /// later trimmed or deleted, which is the usual reason to give a time. Keys also come from the
    /// earlier point. Fences come from the later one, so revisions continue from the later point's,
    /// plus `revision_bump`.
    pub fn new(
        store: &'a Store,
        points: &'a [Point],
        until_ms: Option<u64>,
        revision_bump: Option<u64>,
    ) -> Result<Selection<'a>, BackupError> {
        let newest = points.last().ok_or(BackupError::NoPoint)?;
        let has_passed = |ms: u64| until_ms.is_none_or(|until_ms| ms <= until_ms);
        let passed = points.partition_point(|point| has_passed(point.ended_ms));
        let under_way = points[passed..].iter().take_while(|of| has_passed(of.began_ms)).count();
        let points = &points[..points.len().min(passed + under_way + 1)];
        let base = points[..passed].last();
        let earlier = base.iter().flat_map(|point| &point.logs);
        let mut names: BTreeSet<&str> = earlier.clone().map(|log| log.name.as_str()).collect();
        let mut logs: BTreeMap<_, _> = earlier.map(|log| (log.log, log.clone())).collect();
        let mut incomplete = BTreeSet::new();
        // A log ends before the first point that lacks some of its history.
        let mut ends = BTreeMap::new();
        // For each log, the first point whose records of it are not restored, for any reason.
        let mut short = BTreeMap::new();
        // A log that is missing from one point is copied afresh if it returns.
        let mut added = BTreeSet::new();
        for [previous, point] in points[passed.saturating_sub(1)..].array_windows() {
            let (before, after) = (previous.log_ids(), point.log_ids());
            added.extend(after.difference(&before).map(|log| (point.number, *log)));
        }
        let all_later = points[passed..]
            .iter()
            .flat_map(|point| point.logs.iter().map(move |log| (point, log)));
        for (point, later) in all_later {
            let lacks_history = point.compacted.lacks_history(later.log);
            if let Some(log) = logs.get_mut(&later.log) {
                // Either point's retention may have applied at the target time.
                log.retention = most_generous(log.retention, later.retention);
            }
            let is_added = added.contains(&(point.number, later.log));
            // The point replaces the records from the previous stable position on.
            let previous = points[..point.number - 1].last();
            let stable = previous.and_then(|of| of.transactions.stable.get(&later.log));
            let is_cut = stable.is_some_and(|stable| later.first > *stable);
            let has_gap = match logs.get_mut(&later.log) {
                Some(_) if lacks_history || is_added || is_cut || ends.contains_key(&later.log) => {
                    ends.entry(later.log).or_insert(point.number);
                    true
                }
                Some(log) => {
                    if later.first <= log.tail {
                        (log.tail, log.fence) = (later.tail, later.fence);
                    }
                    later.first > log.tail
                }
                None if names.insert(&later.name) => {
                    // It may still have been empty at the target time.
                    logs.insert(later.log, LogStatus { bytes: 0, ..later.clone() });
                    later.first > 0 || lacks_history
                }
                // The log was deleted and created again, and only the old one is restored.
                None => !is_internal(&later.name),
            };
            incomplete.extend(has_gap.then_some(later.name.as_str()));
            if has_gap && logs.get(&later.log).is_none_or(|log| log.tail < later.tail)
                || ends.contains_key(&later.log)
                || lacks_history
            {
                short.entry(later.log).or_insert(point.number);
            }
        }
        for [previous, point] in points[passed.saturating_sub(1)..].array_windows() {
            for deleted in previous.log_ids().difference(&point.log_ids()) {
                short.entry(*deleted).or_insert(point.number);
            }
        }
        let outcomes = match until_ms {
            Some(until_ms) => Outcomes::read(store, (base, &points[passed..]), until_ms, &short)?,
            None => Outcomes::default(),
        };
        let last = points[points.len() - 1].log_ids();
        let saved = points[passed.saturating_sub(1)..].iter().flat_map(|point| &point.logs);
        let deleted = saved.filter(|log| !last.contains(&log.log));
        let deleted_count = BTreeSet::from_iter(deleted.clone().map(|log| log.log)).len() as u64;
        incomplete.extend(deleted.map(|log| log.name.as_str()).filter(|name| !is_internal(name)));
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
        Ok(Selection {
            store,
            points,
            newest,
            logs,
            key_spaces,
            has_revision_bump: revision_bump.is_some(),
            until_ms,
            base,
            incomplete,
            deleted_count,
            valid: valid_objects(points, &ends),
            outcomes,
            tokens: CurrentTokens::read(store, newest)?,
        })
    }

    pub fn plan(&self) -> RestorePlan<'_> {
        let plan = RestorePlan::new(self, self.logs.values().cloned());
        RestorePlan {
            key_spaces: self.key_spaces.values().map(|space| (space, self.store)).collect(),
            // The target time does not apply to these, because a revoked token must stay revoked.
            access_tokens: &self.tokens.valid,
            revoked_tokens: &self.tokens.revoked,
            outcomes: Some(&self.outcomes),
            revision_min: if self.has_revision_bump { 0 } else { plan.revision_min },
            local_retentions: self.last_point().local_retentions.clone(),
            until_ms: self.until_ms,
            whole: self.trimmed_new_catalogs(),
            expanded: self.expanded_logs(),
            compactions: self.compactions(),
            has_gaps: self.points.iter().any(|point| !point.compacted.is_empty()),
            has_transactions: self.points.iter().any(|point| point.transactions.are_used),
            is_reordered: self.points.iter().any(|point| point.transactions.affect_records()),
            ..plan
        }
    }

    /// The catalogs that were first saved after the target time, and had been trimmed by then. The
    /// records that replace the trimmed ones may be anywhere in the log, so all of it is needed.
    fn trimmed_new_catalogs(&self) -> BTreeSet<u32> {
        let is_new = |id| self.base.is_none_or(|base| base.logs.iter().all(|log| log.log != id));
        let catalogs =
            self.logs.values().filter(|log| needs_snapshot(&log.name) || log.name == S2_CATALOG);
        catalogs.filter(|log| log.first > 0 && is_new(log.log)).map(|log| log.log).collect()
    }

    /// The logs that were compacted both before and after the target time, with the longer of their
    /// times. Compaction may be the very mistake that the restore is meant to undo.
    fn compactions(&self) -> BTreeMap<u32, CompactionSettings> {
        let Some(base) = self.base else { return BTreeMap::new() };
        let mut all = base.compacted.settings.clone();
        for point in &self.points[base.number..] {
            for LogStatus { log, .. } in &point.logs {
                if let Some((mut one, other)) =
                    all.remove(log).zip(point.compacted.settings.get(log))
                {
                    one.tombstone_retention_ms =
                        one.tombstone_retention_ms.max(other.tombstone_retention_ms);
                    if other.lag_ms_min > one.lag_ms_min {
                        (one.lag_ms_min, one.lag_ms_max) = (other.lag_ms_min, other.lag_ms_max);
                    }
                    all.insert(*log, one);
                }
            }
        }
        all
    }

    fn expanded_logs(&self) -> BTreeSet<u32> {
        let saved = self.points.iter().filter(|point| !point.keeps_batches).flat_map(|of| &of.logs);
        let partitions = saved.filter(|log| log.name.starts_with("kafka/"));
        let is_restored = |log: &&LogStatus| {
            self.logs.get(&log.log).is_some_and(|planned| planned.first < log.tail)
        };
        let compacted = self.points.iter().flat_map(|Point { compacted, .. }| {
            compacted.settings.keys().chain(compacted.cleaned.keys()).chain(compacted.gaps.keys())
        });
        partitions.filter(is_restored).map(|log| log.log).chain(compacted.copied()).collect()
    }

    /// The last point that the plan uses.
    pub fn last_point(&self) -> &'a Point {
        self.points.last().expect("a plan has a point")
    }

    /// Whether the target time precedes all data in the set.
    pub fn is_too_early(&self, contents: &Contents) -> bool {
        let has_logs = self.base.is_some_and(|base| base.logs.iter().any(|log| log.log != 0));
        self.until_ms.is_some() && !has_logs && contents.records() == 0 && contents.keys() == 0
    }

    /// A later point that could not be read, and so may have revoked some of the access tokens.
    pub fn unreadable_later_point(&self) -> Option<usize> {
        self.tokens.unreadable
    }

    /// A point that lacks the commit times of transactions that may have been open at the target
    /// time.
    pub fn point_without_commits(&self) -> Option<usize> {
        // Any forgotten commit may have written to a log that lacks records.
        let lacks_records = !self.incomplete.is_empty() || self.unsaved().is_some();
        self.outcomes.uninformed_point.or(self.outcomes.forgetful_point.filter(|_| lacks_records))
    }

    /// The logs that may lack records of the target time, because they were trimmed, compacted or
    /// deleted between two points.
    pub fn incomplete_logs(&self) -> Vec<&str> {
        self.incomplete.iter().copied().collect()
    }

    /// Says what may have been created and deleted between the points around the target time, so
    /// that neither has it.
    pub fn unsaved(&self) -> Option<&'static str> {
        let last = Some(self.last_point())
            .filter(|last| self.base.is_none_or(|base| base.number < last.number))?;
        let before = self.base.map_or(Some(Deletions::default()), |base| base.deletions);
        match before.zip(last.deletions) {
            None => Some("a log or key space may have been"),
            Some((before, after)) if after.logs > before.logs + self.deleted_count => {
                Some("a log was")
            }
            Some((before, after)) => {
                (after.key_spaces != before.key_spaces).then_some("a key space may have been")
            }
        }
    }

    /// Whether the set ends before the target time.
    pub fn is_too_late(&self) -> bool {
        self.until_ms.is_some_and(|until_ms| self.newest.whole_ms() < until_ms)
    }

    /// The point to be restored, if it may have a write without an earlier one.
    pub fn skewed_point(&self) -> Option<usize> {
        self.base.filter(|base| base.is_skewed()).map(|base| base.number)
    }

    /// The key spaces that have changed between the points around the target time. They are
    /// restored as of the earlier one, if there is one.
    pub fn outdated_key_spaces(&self) -> Vec<&str> {
        let state_in = |point: &'a Point| {
            point.key_spaces.iter().map(|space| (space.name.as_str(), space.revision))
        };
        let before = BTreeSet::from_iter(self.base.into_iter().flat_map(state_in));
        let after = BTreeSet::from_iter(state_in(self.last_point()));
        let changed = before.symmetric_difference(&after).map(|(name, _)| *name);
        Vec::from_iter(BTreeSet::from_iter(changed))
    }

    /// Says why the restored records may mix two histories, if they may.
    pub fn history_warning(&self) -> Option<String> {
        self.points.iter().rfind(|point| point.evidence.is_some())?.history_warning()
    }

    /// Returns a message for each kind of state that the restore will not bring back.
    pub fn omissions(&self) -> Vec<String> {
        let base = self.base.unwrap_or(self.last_point());
        let mut lines = base.omissions();
        for SavedToken(record) in &self.tokens.revoked {
            let name = &record.stored.token.name;
            lines.push(format!(
                "the access token {name:?} is left out, because it was revoked later"
            ));
        }
        if self.until_ms.is_some() && self.last_point().compacted.settings != self.compactions() {
            let why = "a log is compacted by key only if it was before and after the target time";
            lines.push(format!("{why}, or if its topic says so; check it with `loggos log show`"));
        }
        lines
    }
}

impl Source for Selection<'_> {
    fn cluster_id(&self) -> &str {
        &self.points[0].cluster_id
    }

    fn newest_point(&self) -> Option<(usize, u64)> {
        Some(identify(self.newest))
    }

    fn readers(&self) -> Vec<Box<dyn RunSource + '_>> {
        let objects = self.points.iter().flat_map(Point::record_objects);
        let groups: BTreeSet<u16> = objects.map(|object| object.group).collect();
        let reader =
            |group| Box::new(GroupReader::new(self.store, self.points, &self.valid, group)) as _;
        groups.into_iter().map(reader).collect()
    }
}
