//! The leader's work on the object store besides uploading records: ownership checks, periodic
//! heads (objects that show that the owner is alive), garbage collection and operator tasks.

use std::sync::Arc;
use std::time::Duration;

use loggos_base::Instant;
use loggos_io::tier::{
    HeadInfo, ManifestChange, ObjectId, TierError, TierErrorKind, TierOutput, TierResult, TierTask,
    TierView,
};
use loggos_protocol::tier::{MaintenanceReport, TierMaintenance, TierProgress};

use super::TieringContext;
use super::custody::{Action, Custody};
use super::garbage::GarbageCollector;
use super::grace::GracePeriod;
use super::maintenance::{Maintenance, Stage};
use super::store_move::is_confirmed;
use crate::node::NodeOptions;

/// Garbage is kept for at least this many head intervals, so that another copy of the cluster has
/// time to notice this one and stop the deletions.
const GRACE_HEADS_MIN: u32 = 3;

const FULL: &str = "the store is full, so its description of the logs and catalogs is out of date";
const IN_MEMORY: &str = "its directory is in memory, so a reboot loses the tiered records: stop \
    the nodes, and move its files to a disk that is mounted at the same path";

pub(crate) struct Upkeep {
    pub(super) custody: Custody,
    pub(crate) garbage: GarbageCollector,
    pub(crate) maintenance: Maintenance,
    grace: GracePeriod,
    /// When the last successful write of a head began.
    pub(super) head_at: Instant,
}

impl Upkeep {
    pub(super) fn new(options: &NodeOptions) -> Upkeep {
        Upkeep {
            custody: Custody::new(options),
            garbage: GarbageCollector::default(),
            maintenance: Maintenance::default(),
            grace: GracePeriod::default(),
            head_at: Instant::default(),
        }
    }

    pub(super) fn stop(&mut self) {
        self.custody.stop();
        self.garbage.reset();
        self.maintenance = Maintenance::default();
        // Only a leader watches the store for other copies of the cluster, so restart the wait.
        self.grace.postpone_shortening();
    }

    pub(super) fn report(&self, progress: &mut TierProgress) {
        self.garbage.report(progress);
        let problem = (self.custody.obstacle().map(String::as_str))
            .or(self.custody.store().is_some_and(|store| store.is_full).then_some(FULL))
            .or(self.garbage.is_in_memory.then_some(IN_MEMORY))
            .or(self.garbage.rewrites.problem.as_deref());
        progress.error = progress.error.take().or(problem.map(str::to_owned));
    }

    /// Whether this leader has written to the store, and still may.
    pub(crate) fn is_writable(&self) -> bool {
        self.custody.is_writable()
    }

    /// Whether the store forbids deletions, because another cluster owns it or also uses it.
    pub(crate) fn is_restrained_by_store(&self) -> bool {
        self.custody.store().is_some_and(|store| store.is_fork_marked || store.has_other_owner)
    }

    /// The action that must precede the next upload, or `None` if the leader may write now.
    pub(super) fn next_action(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        at: &mut TieringContext<'_>,
    ) -> Option<Action> {
        self.maintenance.drop_abandoned(now);
        let action = self
            .move_store(now, view, at)
            .or_else(|| self.custody.prepare(now, view, at))
            .or_else(|| self.take_over(now, view, at));
        if action.is_some() {
            return action;
        }
        let action = self.custody.guard(now, view, at);
        if let Some(obstacle) = self.custody.obstacle() {
            self.garbage.postpone_deletions(now);
            self.grace.postpone_shortening();
            if action.is_some() {
                self.garbage.reset();
                self.maintenance.end(Err(obstacle.clone()));
            }
        }
        action.or_else(|| self.purge(view))
    }

    /// Finds and deletes garbage in a full store, without first writing a head to prove ownership.
    /// This is safe because the newest head is known to be this cluster's, and the deletion checks
    /// that no other cluster has added one.
    fn purge(&mut self, view: &Arc<TierView>) -> Option<Action> {
        let stage = self.maintenance.stage()?;
        if matches!(stage, Stage::Searching(TierMaintenance::Purge))
            && self.custody.store()?.is_full
        {
            *stage = Stage::Purging(None);
        }
        let Stage::Purging(garbage) = stage else { return None };
        if let Some(obstacle) = self.custody.obstacle() {
            self.maintenance.end(Err(obstacle.clone()));
            return None;
        }
        let last_writer = self.custody.store()?.head.map_or(self.custody.writer, |of| of.writer);
        Some(Action::Submit(match garbage {
            None => TierTask::FindGarbage {
                view: view.clone(),
                writer: self.custody.writer,
                clears_cache: true,
            },
            Some(garbage) => TierTask::Delete(std::mem::take(garbage), last_writer),
        }))
    }

    fn move_store(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        at: &mut TieringContext<'_>,
    ) -> Option<Action> {
        let stage = self.maintenance.stage()?;
        let Stage::Moving(moving) = stage else { return None };
        if moving.url != at.tier.settings().url {
            return moving.advance(now, view, self.custody.writer, at).unwrap_or_else(|error| {
                *stage = Stage::Ended(Err(error));
                None
            });
        }
        // A search runs only after a head has been written, so its success shows that the new store
        // describes the tier.
        *stage = Stage::Starting(TierMaintenance::Search);
        self.garbage.reset();
        self.grace.postpone_shortening();
        if !is_confirmed(view, at) {
            self.maintenance.end(Ok(MaintenanceReport::default()));
        }
        None
    }

    fn take_over(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        at: &TieringContext<'_>,
    ) -> Option<Action> {
        // Older clients send the take-over to only one group. The other groups infer it from the
        // store's new owner.
        let store = self.custody.store()?;
        let has_old_head = store.head_cluster.is_some_and(|cluster| cluster != at.cluster());
        let is_pending = view.lineage.cluster != Some(at.cluster()) && !view.lineage.is_held;
        if store.not_owned.is_none() && has_old_head && is_pending && at.has_heads {
            self.maintenance.follow_take_over();
        }
        let stage = self.maintenance.stage()?;
        let Stage::TakingOver(take_over) = stage else { return None };
        if !take_over.is_dry_run {
            // The take-over may erase the evidence of another cluster, so restart both waits.
            self.grace.postpone_shortening();
            self.garbage.postpone_deletions(now);
        }
        match take_over.advance(now, view, &mut self.custody, at) {
            Ok(Some(action)) => return Some(action),
            Ok(None) if take_over.is_dry_run => {
                self.maintenance.end(Ok(MaintenanceReport::default()))
            }
            Ok(None) => {
                *stage = Stage::Starting(TierMaintenance::Takeover);
                self.garbage.reset();
                self.custody.stop();
                return self.custody.prepare(now, view, at);
            }
            Err(refusal) => self.maintenance.end(Err(refusal.to_owned())),
        }
        None
    }

    /// Called when a job that [`Upkeep::next_action`] asked for has succeeded.
    pub(super) fn on_completed(&mut self, now: Instant, output: TierOutput) {
        match (output, self.maintenance.stage()) {
            (TierOutput::Inspected(store), _) => {
                if let Some(head) = store.head.filter(|head| head.writer != self.custody.writer) {
                    self.grace.inherit(Duration::from_millis(head.grace_ms));
                }
                self.custody.on_inspected(now, store);
            }
            (TierOutput::TakenOver(versions), Some(Stage::TakingOver(take_over))) => {
                take_over.on_checked(versions);
            }
            (TierOutput::Inventory(found), Some(Stage::Purging(_))) if found.is_overtaken => {
                self.maintenance.end(Err("another cluster has written to the tier".to_owned()));
            }
            (TierOutput::Inventory(found), Some(Stage::Purging(garbage))) => {
                *garbage = Some(found.garbage);
            }
            (TierOutput::Done, Some(Stage::Purging(Some(_)))) => {
                self.garbage.search_again();
                self.maintenance.end(Ok(MaintenanceReport::default()));
            }
            _ => self.custody.forget_store(),
        }
    }

    /// Handles a failed job. Returns whether it starts deleting garbage because the store is full.
    pub(super) fn on_failed(&mut self, error: &TierError, was_upload: bool) -> bool {
        self.custody.forget_store();
        if error.kind == TierErrorKind::Full
            && let Some(stage) = self.maintenance.stage()
            && let Stage::Starting(TierMaintenance::Purge)
            | Stage::Searching(TierMaintenance::Purge) = stage
        {
            *stage = Stage::Purging(None);
            return true;
        }
        self.maintenance.on_failed(&error.text, was_upload);
        false
    }

    /// The head write or index rebuild that is due, if any. Call only if the leader may write.
    pub(super) fn due_change(
        &mut self,
        now: Instant,
        at: &TieringContext<'_>,
    ) -> Option<ManifestChange> {
        if let Some(stage) = self.maintenance.stage()
            && let Stage::Starting(task) = *stage
        {
            *stage = Stage::Searching(task);
            self.garbage.search_again();
            self.garbage.search_thoroughly();
            match task {
                TierMaintenance::Rebuild => self.garbage.request_rebuild(),
                // Try to write a head first, to find out whether the store is full.
                TierMaintenance::Purge => return Some(ManifestChange::None),
                _ => {}
            }
        }
        if self.garbage.is_rebuild_due() {
            let accepts_gaps = matches!(
                self.maintenance.stage(),
                Some(Stage::Searching(TierMaintenance::Rebuild | TierMaintenance::Takeover))
            );
            return Some(ManifestChange::Rebuild { accepts_gaps });
        }
        self.custody.is_head_due(now, at).then_some(ManifestChange::None)
    }

    /// The next batch of objects to rewrite, if one is due. Call only if the leader may write.
    pub(super) fn due_rewrite(
        &mut self,
        now: Instant,
        has_uploads: bool,
        bytes_max: u64,
        at: &TieringContext<'_>,
    ) -> Option<ManifestChange> {
        // While nothing may be deleted, a rewrite would only take more space. On a full disk, its
        // commands would use up the reserve that uploads need.
        let may_delete = self.custody.obstacle().is_none() && !self.maintenance.is_moving();
        if !at.may_rewrite || !may_delete || !at.log.admits_appends() {
            return None;
        }
        self.garbage.rewrites.take_batch(now, has_uploads, bytes_max).map(ManifestChange::Rewrite)
    }

    pub(super) fn next_head(&mut self, now: Instant, at: &TieringContext<'_>) -> HeadInfo {
        let grace = self.grace_period(now, at);
        self.custody.next_head(grace, at)
    }

    fn grace_period(&mut self, now: Instant, at: &TieringContext<'_>) -> Duration {
        let wanted = at.grace().max(at.head_interval() * GRACE_HEADS_MIN);
        self.grace.on_head(self.head_at, at.head_interval());
        self.grace.update(now, wanted)
    }

    /// Starts a deletion or a search if one is due. Call only after a recent write of a head.
    pub(super) fn collect_garbage(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        at: &mut TieringContext<'_>,
    ) {
        let (grace, writer) = (self.grace_period(now, at), self.custody.writer);
        // A move may still have to copy an object that has become garbage during its pass.
        if !self.maintenance.is_moving() {
            self.garbage.delete_expired(self.head_at, grace, writer, at);
        }
        self.garbage.search_if_due(now, view, writer, at);
    }

    /// Notes the state of a replica that a client watches, so that its take-over waits only once.
    pub(crate) fn on_request_job(&mut self, now: Instant, result: &TierResult) {
        if let Ok(TierOutput::Inspected(replica)) = result {
            self.custody.on_replica_inspected(now, replica);
        }
    }

    pub(crate) fn on_garbage_job(&mut self, now: Instant, result: TierResult) {
        if matches!(&result, Ok(TierOutput::Inventory(found)) if found.is_overtaken) {
            self.custody.forget_store();
        }
        if let Some(outcome) = self.garbage.on_completed(now, result)
            && let Some(Stage::Searching(_)) = self.maintenance.stage()
        {
            self.maintenance.end(outcome);
        }
    }

    /// Schedules these unknown objects for deletion after a grace period.
    pub(crate) fn discard(&mut self, now: Instant, objects: &[ObjectId]) -> Result<(), String> {
        match self.custody.obstacle() {
            Some(obstacle) => Err(obstacle.clone()),
            None if self.garbage.discard(now, objects) => Ok(()),
            None => {
                Err("the leader has not found all of these objects unknown: list them again".into())
            }
        }
    }
}
