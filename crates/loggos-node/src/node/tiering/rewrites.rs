//! Decides which objects the leader rewrites without their deleted records, and when. Does no I/O.
//!
//! Each search for garbage yields a plan, for one of two reasons:
//!
//! - To save space, the objects with the largest dead share are rewritten until little is dead.
//! - To keep the erasure period, a *sweep* rewrites every object that has any deleted record. A new
//!   leader begins with a sweep, so no change of leader postpones one, and no wall clock matters.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::Instant;
use loggos_base::limits::KIB;
use loggos_io::tier::{Inventory, ObjectId, SparseObject, TierOutput, TierResult};
use loggos_protocol::tier::TierSettings;

/// Between sweeps, one dead byte is tolerated for this many live ones.
const LIVE_BYTES_PER_DEAD: u64 = 4;
/// The maximum number of objects in a plan (about 5 MiB of memory), and in one upload.
const PLANNED_MAX: usize = 64 * KIB;
const BATCH_OBJECTS_MAX: usize = 256;
/// While records wait for upload, rewriting pauses after each batch for this many times as long as
/// the batch took.
const BUSY_PAUSE_FACTOR: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Rewrites {
    /// The objects still to rewrite, with the oldest upload last. This order puts objects that
    /// share indexes into the same batch.
    planned: Vec<SparseObject>,
    /// When the search for this plan began, if the plan is a sweep that has left nothing out.
    sweep_at: Option<Instant>,
    /// No object in use holds a record that was deleted before this time.
    swept_at: Option<Instant>,
    /// The root that the last batch has produced, until its commit is confirmed.
    uploaded_root: Option<Bytes>,
    is_uploading: bool,
    busy_until: Instant,
    pub problem: Option<String>,
}

impl Rewrites {
    /// Whether a sweep is due. Sweeps are half an erasure period apart, less a grace period. A
    /// record that just misses one sweep thus leaves half the period for the next sweep to run, and
    /// a grace period for the old objects to be deleted.
    pub(super) fn is_sweep_due(&self, now: Instant, settings: &TierSettings) -> bool {
        let interval =
            Duration::from_millis(settings.effective_erasure_ms() / 2 - settings.grace_ms);
        self.swept_at.is_none_or(|swept_at| now.since(swept_at) >= interval)
    }

    /// Makes a plan from a search, unless one is under way. `sweep_at` is the time at which the
    /// search began, if a sweep was due then.
    pub(super) fn plan(&mut self, found: &Inventory, sweep_at: Option<Instant>) {
        let is_busy = !self.planned.is_empty() || self.is_uploading || self.uploaded_root.is_some();
        // While the manifest has a gap, the old objects would be kept as well.
        if is_busy || found.loss.is_some() {
            return;
        }
        let mut dead_bytes = found.dead_bytes;
        for sparse in found.sparse.iter().take(PLANNED_MAX) {
            if sweep_at.is_none() && dead_bytes * LIVE_BYTES_PER_DEAD <= found.live_bytes {
                break;
            }
            dead_bytes -= sparse.dead_bytes;
            self.planned.push(*sparse);
        }
        self.planned.sort_unstable_by_key(|sparse| std::cmp::Reverse(sparse.object.original()));
        (self.sweep_at, self.problem) =
            (sweep_at.filter(|_| found.sparse.len() <= PLANNED_MAX), None);
        if self.planned.is_empty() {
            self.swept_at = self.sweep_at.or(self.swept_at);
        }
    }

    /// Takes the next objects to rewrite, with about `bytes_max` live bytes.
    pub(super) fn take_batch(
        &mut self,
        now: Instant,
        has_uploads: bool,
        bytes_max: u64,
    ) -> Option<BTreeSet<ObjectId>> {
        if has_uploads && now < self.busy_until {
            return None;
        }
        let (mut batch, mut bytes) = (BTreeSet::new(), 0);
        while bytes < bytes_max
            && batch.len() < BATCH_OBJECTS_MAX
            && let Some(sparse) = self.planned.pop()
        {
            batch.insert(sparse.object);
            bytes += sparse.live_bytes;
        }
        self.is_uploading = !batch.is_empty();
        self.is_uploading.then_some(batch)
    }

    /// Called when any upload has ended. After a failure, the next search plans again.
    pub(super) fn on_uploaded(&mut self, time: Range<Instant>, result: &TierResult) {
        if !std::mem::take(&mut self.is_uploading) {
            return;
        }
        self.busy_until = time.end + time.end.since(time.start) * BUSY_PAUSE_FACTOR;
        let error = if let Ok(TierOutput::Uploaded(root, _, report)) = result {
            self.uploaded_root = Some(root.clone());
            report.skipped.as_ref()
        } else {
            self.planned.clear();
            result.as_ref().err()
        };
        if let Some(error) = error {
            self.problem = Some(format!("deleted records stay in the store, because {error}"));
            self.sweep_at = None;
        }
    }

    /// Call between uploads, with the committed root. Returns whether a plan has just succeeded.
    pub(super) fn confirm(&mut self, root: &Bytes) -> bool {
        let uploaded = self.uploaded_root.take();
        let is_committed = uploaded.as_ref() == Some(root);
        if std::mem::take(&mut self.is_uploading) || uploaded.is_some() && !is_committed {
            // The batch was dropped before its upload, or before its commit.
            self.sweep_at = None;
        }
        let is_done = is_committed && self.planned.is_empty() && self.problem.is_none();
        if is_done {
            self.swept_at = self.sweep_at.or(self.swept_at);
        }
        is_done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(0);

    /// Plans for objects of 100 bytes, of which these are dead.
    fn planned(dead: &[u64], sweep_at: Option<Instant>) -> Rewrites {
        let (mut rewrites, mut found) = (Rewrites::default(), Inventory::default());
        for (version, &dead_bytes) in (0..).zip(dead) {
            let (object, live_bytes) = (ObjectId::new(version, 0, 1), 100 - dead_bytes);
            found.sparse.push(SparseObject { object, live_bytes, dead_bytes });
            found.live_bytes += live_bytes;
            found.dead_bytes += dead_bytes;
        }
        rewrites.plan(&found, sweep_at);
        rewrites
    }

    #[test]
    fn only_a_sweep_rewrites_more_than_the_space_requires() {
        let count = |sweep_at| planned(&[90, 60, 30, 1], sweep_at).planned.len();
        assert_eq!([None, Some(NOW)].map(count), [2, 4]);
    }

    #[test]
    fn a_sweep_counts_only_if_every_batch_was_committed() {
        let uploaded =
            Ok(TierOutput::Uploaded("new".into(), Default::default(), Default::default()));
        for first_root in ["new", "old"] {
            let mut rewrites = planned(&[1, 1], Some(NOW));
            for root in [first_root, "new"] {
                rewrites.take_batch(NOW, false, 1).unwrap();
                rewrites.on_uploaded(NOW..NOW, &uploaded);
                rewrites.confirm(&root.into());
            }
            let is_due = |hours: u64| {
                rewrites
                    .is_sweep_due(NOW + Duration::from_secs(hours * 3600), &TierSettings::new(""))
            };
            assert_eq!([82, 83].map(is_due), [first_root == "old", true]);
        }
    }
}
