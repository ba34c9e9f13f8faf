//! Decides when the leader searches the store for garbage, and when it deletes what it found.
//!
//! The worker reports only objects that no later state refers to (`garbage.rs` in `loggos-tier`).
//! The grace period is for reads and backups that began earlier, and for replicas that lag. It
//! starts anew after a restart, so it is never cut short.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::Instant;
use loggos_base::limits::KIB;
use loggos_io::tier::{ObjectId, TierOutput, TierResult, TierTask, TierView};
use loggos_protocol::tier::TierProgress;
use tracing::warn;

use super::{JobOwner, TieringContext};

/// The most objects that wait for their deletion, in about 4 MiB. Later searches find the others.
const WAITING_MAX: usize = 64 * KIB;
/// The longest pause after a failed search. The status shows its error until a search succeeds.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct GarbageCollector {
    /// Garbage, with the time at which it was first found.
    waiting: BTreeMap<ObjectId, Instant>,
    /// The earliest of those times.
    oldest: Option<Instant>,
    grace: Duration,
    searched_at: Option<Instant>,
    /// The version of the last search, and the root that it suggested in its place.
    searched_version: u64,
    root: Option<Bytes>,
    is_searching: bool,
    is_deleting: bool,
    search_error: Option<String>,
    delete_error: Option<String>,
}

impl GarbageCollector {
    pub(super) fn report(&self, progress: &mut TierProgress) {
        progress.garbage_objects = self.waiting.len() as u64;
        let own = self.search_error.as_ref().or(self.delete_error.as_ref());
        progress.error = progress.error.take().or(own.cloned());
    }

    fn is_busy(&self) -> bool {
        self.is_searching || self.is_deleting
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.oldest.filter(|_| !self.is_busy()).map(|found| found + self.grace)
    }

    /// A root whose commit on top of `version` would free more objects.
    pub(super) fn take_root(&mut self, version: u64) -> Option<Bytes> {
        self.root.take().filter(|_| version == self.searched_version)
    }

    pub(super) fn search_soon(&mut self) {
        self.searched_at = None;
    }

    /// Searches twice in each grace period, and sooner after a failure.
    pub(super) fn search_if_due(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        at: &mut TieringContext<'_>,
    ) {
        let pause_max = if self.search_error.is_some() { RETRY_PAUSE_MAX } else { Duration::MAX };
        let pause = pause_max.min(self.grace / 2);
        if !self.is_busy() && self.searched_at.is_none_or(|at| at + pause <= now) {
            (self.is_searching, self.searched_at) = (true, Some(now));
            (self.searched_version, self.root) = (view.version, None);
            at.submit(JobOwner::Garbage, TierTask::FindGarbage(view.clone()));
        }
    }

    pub(super) fn delete_expired(&mut self, now: Instant, at: &mut TieringContext<'_>) {
        self.grace = Duration::from_millis(at.tier.settings().grace_ms);
        if self.next_deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        let mut expired = Vec::new();
        self.waiting.retain(|object, found| {
            let waits = now < *found + self.grace;
            expired.extend((!waits).then_some(*object));
            waits
        });
        (self.oldest, self.is_deleting) = (self.waiting.values().min().copied(), true);
        at.submit(JobOwner::Garbage, TierTask::Delete(expired));
    }

    /// An object whose deletion has failed is found again by a later search.
    pub(crate) fn on_completed(&mut self, now: Instant, result: TierResult) {
        let error = if self.is_searching { &mut self.search_error } else { &mut self.delete_error };
        (self.is_searching, self.is_deleting, *error) = (false, false, None);
        match result {
            Ok(TierOutput::Garbage { objects, root }) => {
                self.delete_error.take_if(|_| objects.is_empty());
                for object in objects.into_iter().take(WAITING_MAX) {
                    if self.waiting.len() < WAITING_MAX {
                        self.waiting.entry(object).or_insert(now);
                        self.oldest.get_or_insert(now);
                    }
                }
                self.root = root;
            }
            Ok(_) => {}
            Err(failure) => {
                warn!(%failure, "unused objects stay in the tier for now");
                *error = Some(failure.text);
            }
        }
    }
}
