//! Decides when the leader searches the store, and when it deletes the garbage that it found.
//!
//! The worker reports only objects that this group has created and that no later state refers to
//! (`garbage.rs` in `loggos-tier`). The grace period is for reads and backups that began earlier,
//! for replicas that lag, and for another copy of the cluster to mark a fork. It starts after this
//! leader's first head, and anew with each leader, so it is never cut short.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::Instant;
use loggos_base::limits::KIB;
use loggos_io::tier::{
    Inventory, ObjectId, TierError, TierErrorKind, TierOutput, TierResult, TierTask, TierView,
    UploadReport, WriterId,
};
use loggos_protocol::tier::{MaintenanceReport, TierProgress};
use tracing::warn;

use super::rewrites::Rewrites;
use super::{JobOwner, TieringContext};

/// The limit on objects awaiting deletion (about 8 MiB of memory), and on listed objects of unknown
/// origin. Later searches find the rest.
const WAITING_MAX: usize = 64 * KIB;
/// The longest pause after a search that failed or found a loss. The status shows the problem until
/// a later search finds none.
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(1);
/// An index rebuild blocks uploads, so after a failure it pauses this many times as long as it ran.
const REBUILD_PAUSE_FACTOR: u32 = 20;
/// Listing this many objects takes about ten requests. While nothing changes, a larger tier is
/// searched less often in proportion, so the requests of an idle group do not grow with its tier.
const IDLE_OBJECTS_PER_SEARCH: usize = 10_000;

#[derive(Debug)]
enum Job {
    /// A search of this view. Has the search's start time if a sweep (a rewrite of all objects with
    /// deleted records) was due then.
    Search(Arc<TierView>, Option<Instant>),
    Deletion,
    /// A job whose result will be ignored.
    Outdated,
}

#[derive(Debug, Default)]
pub(crate) struct GarbageCollector {
    job: Option<Job>,
    /// Garbage, with the time at which it was first found.
    waiting: BTreeMap<ObjectId, Instant>,
    searched_at: Option<Instant>,
    /// Whether the next search may rely on the indexes that the worker has read before.
    trusts_cache: bool,
    /// The view and the number of objects of the last search, if it found nothing to do.
    settled: Option<(Arc<TierView>, usize)>,
    /// The size of the group's objects, as of the last search and the uploads since.
    stored_bytes: Option<u64>,
    /// The size of the uploads since the last search began.
    added_bytes: u64,
    dead_bytes: Option<u64>,
    /// The manifest root that the last garbage search examined, and a replacement root that would
    /// free more objects.
    roots: Option<(Bytes, Bytes)>,
    /// Sorted objects of unknown origin in the store. `unknown_count` includes unlisted ones.
    unknown: Vec<ObjectId>,
    unknown_count: u64,
    needs_rebuild: bool,
    /// After a failed rebuild of the tier's index: when to retry, and the error.
    failed_rebuild: Option<(Instant, String)>,
    /// Why the last search failed, or which records the search found lost.
    problem: Option<String>,
    delete_error: Option<String>,
    /// Whether the last search found the store on an in-memory file system.
    pub(super) is_in_memory: bool,
    pub(super) rewrites: Rewrites,
}

impl GarbageCollector {
    pub(super) fn report(&self, progress: &mut TierProgress) {
        progress.garbage_objects = self.waiting.len() as u64;
        progress.unknown_objects = self.unknown_count;
        (progress.stored_bytes, progress.dead_bytes) = (self.stored_bytes, self.dead_bytes);
        let own = self.problem.as_ref().or(self.delete_error.as_ref());
        progress.error = progress.error.take().or(own.cloned());
    }

    /// Forgets all findings, including those of the job under way.
    pub(super) fn reset(&mut self) {
        let job = self.job.take().map(|_| Job::Outdated);
        *self = GarbageCollector { job, ..GarbageCollector::default() };
    }

    /// Restarts the waiting period of every object that is to be deleted.
    pub(super) fn postpone_deletions(&mut self, now: Instant) {
        self.waiting.values_mut().for_each(|found_at| *found_at = now);
    }

    /// Takes the manifest root that the last search suggested, if `present` is still the root that
    /// it examined. Committing the new root frees more objects.
    pub(super) fn take_root(&mut self, present: &Bytes) -> Option<Bytes> {
        self.roots.take().filter(|(searched, _)| searched == present).map(|(_, root)| root)
    }

    pub(super) fn on_uploaded(&mut self, report: &UploadReport) {
        self.added_bytes += report.added_bytes;
        self.stored_bytes = self.stored_bytes.map(|bytes| bytes + report.added_bytes);
    }

    /// Requests a search that reads the whole manifest, and so finds any damage in it. A search in
    /// progress still counts. Otherwise repeated reports of damage could keep every search of a
    /// large tier from ending, and its index would never be rebuilt.
    pub(crate) fn search_thoroughly(&mut self) {
        (self.trusts_cache, self.searched_at) = (false, None);
    }

    /// Requests a new search, and discards the result of any search in progress.
    pub(super) fn search_again(&mut self) {
        self.searched_at = None;
        if let Some(job @ Job::Search(..)) = &mut self.job {
            *job = Job::Outdated;
        }
    }

    pub(super) fn request_rebuild(&mut self) {
        self.needs_rebuild = true;
    }

    /// Whether to rebuild the index now. A rebuild waits for the running job, which may be deleting
    /// objects.
    pub(super) fn is_rebuild_due(&self) -> bool {
        self.needs_rebuild && self.job.is_none()
    }

    /// Handles the result of an index rebuild. After a failure, a later search triggers a retry.
    pub(super) fn on_rebuilt(&mut self, time: Range<Instant>, error: Option<&TierError>) {
        let Some(error) = error else { return self.reset() };
        let is_outage = error.kind == TierErrorKind::Unavailable;
        let pause = time.end.since(time.start) * if is_outage { 1 } else { REBUILD_PAUSE_FACTOR };
        (self.needs_rebuild, self.failed_rebuild) =
            (false, Some((time.end + pause, error.text.clone())));
    }

    /// Half a grace period: less after a problem, and more in a large tier that has not changed.
    fn search_pause(&self, view: &TierView, grace: Duration) -> Duration {
        match &self.settled {
            _ if self.problem.is_some() => RETRY_PAUSE_MAX.min(grace / 2),
            Some((old, objects)) if (&old.root, &old.firsts) == (&view.root, &view.firsts) => {
                grace / 2 * objects.div_ceil(IDLE_OBJECTS_PER_SEARCH).max(1) as u32
            }
            _ => grace / 2,
        }
    }

    pub(super) fn search_if_due(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        writer: WriterId,
        at: &mut TieringContext<'_>,
    ) {
        let sweeps = at.may_rewrite && self.rewrites.is_sweep_due(now, at.tier.settings());
        if sweeps && self.dead_bytes != Some(0) || self.rewrites.problem.is_some() {
            self.settled = None;
        }
        let pause = self.search_pause(view, at.grace());
        if self.job.is_none() && self.searched_at.is_none_or(|at| at + pause <= now) {
            (self.job, self.searched_at) =
                (Some(Job::Search(view.clone(), sweeps.then_some(now))), Some(now));
            (self.roots, self.added_bytes) = (None, 0);
            let clears_cache = !std::mem::replace(&mut self.trusts_cache, true);
            at.submit(
                JobOwner::Garbage,
                TierTask::FindGarbage { view: view.clone(), writer, clears_cache },
            );
        }
    }

    /// Deletes the garbage whose grace period had ended by `head_at`, when this leader last proved
    /// that it owns the store.
    pub(super) fn delete_expired(
        &mut self,
        head_at: Instant,
        grace: Duration,
        writer: WriterId,
        at: &mut TieringContext<'_>,
    ) {
        if self.job.is_some() {
            return;
        }
        let mut expired = Vec::new();
        self.waiting.retain(|object, found_at| {
            let waits = head_at.since(*found_at) < grace;
            expired.extend((!waits).then_some(*object));
            waits
        });
        if !expired.is_empty() {
            self.job = Some(Job::Deletion);
            at.submit(JobOwner::Garbage, TierTask::Delete(expired, writer));
        }
    }

    pub(crate) fn unknown(&self) -> &[ObjectId] {
        &self.unknown
    }

    /// Treats these unknown objects as garbage. Returns `false`, and does nothing, unless the last
    /// search has found them all.
    pub(super) fn discard(&mut self, now: Instant, objects: &[ObjectId]) -> bool {
        let are_unknown = objects.iter().all(|object| self.unknown.binary_search(object).is_ok());
        for object in objects.iter().filter(|_| are_unknown) {
            self.waiting.entry(*object).or_insert(now);
        }
        are_unknown
    }

    /// Handles a finished job. Returns the outcome of a search, unless the index must be rebuilt
    /// first. An object whose deletion failed is found again by a later search.
    pub(super) fn on_completed(
        &mut self,
        now: Instant,
        result: TierResult,
    ) -> Option<Result<MaintenanceReport, String>> {
        match (self.job.take()?, result) {
            (Job::Search(view, sweep_at), Ok(TierOutput::Inventory(found))) => {
                self.rewrites.plan(&found, sweep_at);
                return Some(Ok(self.on_searched(now, &view, found)));
            }
            (Job::Search(..), Err(error)) => {
                warn!(%error, "the tier cannot be searched for unused objects");
                let is_lost = matches!(error.kind, TierErrorKind::Missing | TierErrorKind::Damaged);
                let failed = self.failed_rebuild.as_ref();
                self.needs_rebuild |=
                    is_lost && failed.is_none_or(|(retry_at, _)| *retry_at <= now);
                let problem = self.problem.insert(match failed {
                    Some((_, why)) if is_lost => format!("{error}, and cannot be rebuilt: {why}"),
                    _ => error.text,
                });
                return (!self.needs_rebuild).then(|| Err(problem.clone()));
            }
            (Job::Deletion, result) => {
                self.delete_error = result.err().map(|error| error.text);
                if let Some(error) = &self.delete_error {
                    warn!(error, "unused objects stay in the tier for now");
                } else {
                    // Search again to update the stored size.
                    self.search_again();
                }
            }
            _ => {}
        }
        None
    }

    fn on_searched(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        found: Inventory,
    ) -> MaintenanceReport {
        let Inventory { mut garbage, mut unknown, root, loss, is_overtaken, is_in_memory, .. } =
            found;
        let is_settled = garbage.is_empty() && root.is_none();
        self.settled = is_settled.then(|| (view.clone(), found.object_count));
        self.stored_bytes = Some(found.stored_bytes + self.added_bytes);
        self.dead_bytes = Some(found.dead_bytes);
        // If the store has a newer version and ownership is not tracked, another copy of the
        // cluster may need these objects, so delete nothing.
        if is_overtaken && view.lineage.cluster.is_none() {
            garbage.clear();
        }
        self.delete_error.take_if(|_| garbage.is_empty());
        self.waiting.retain(|object, _| {
            garbage.binary_search(object).is_ok() || unknown.binary_search(object).is_ok()
        });
        for object in garbage.into_iter().take(WAITING_MAX) {
            if self.waiting.len() < WAITING_MAX {
                self.waiting.entry(object).or_insert(now);
            }
        }
        self.unknown_count = unknown.len() as u64;
        unknown.truncate(WAITING_MAX);
        unknown.shrink_to_fit();
        (self.unknown, self.failed_rebuild) = (unknown, None);
        self.roots = root.map(|root| (view.root.clone(), root));
        self.problem = loss.or(found.truncation).map(|loss| {
            format!("{loss}: `loggos tier verify` lists the records that cannot be read")
        });
        let mut report = MaintenanceReport::default();
        (report.unknown_objects, report.loss) = (self.unknown_count, self.problem.clone());
        self.is_in_memory = is_in_memory;
        report
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{LogId, Position};

    use super::*;

    #[test]
    fn a_search_that_finds_a_lost_index_counts_despite_another_report_of_the_loss() {
        let job = Some(Job::Search(Arc::default(), None));
        let mut collector = GarbageCollector { job, ..GarbageCollector::default() };
        collector.search_thoroughly();
        let lost = TierError { kind: TierErrorKind::Missing, text: "it is missing".to_owned() };
        collector.on_completed(Instant(0), Err(lost));
        assert!(collector.is_rebuild_due());
    }

    #[test]
    fn a_large_tier_is_listed_less_often_until_it_changes() {
        let view =
            |first| TierView { firsts: vec![(LogId(0), Position(first))], ..TierView::default() };
        let pause_s = |object_count, first| {
            let mut collector = GarbageCollector::default();
            let found = Inventory { object_count, ..Inventory::default() };
            collector.on_searched(Instant(0), &Arc::new(view(0)), found);
            collector.search_pause(&view(first), Duration::from_secs(2)).as_secs()
        };
        assert_eq!([0, 10_000, 100_000].map(|objects| pause_s(objects, 0)), [1, 1, 10]);
        assert_eq!(pause_s(100_000, 1), 1);
    }
}
