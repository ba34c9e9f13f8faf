//! The leader's side of a move to a copy of the store.
//!
//! The worker verifies the copy in passes, each of which covers the uploads since the one before.
//! Uploads wait only during the last pass. The old store need not be reachable.
//!
//! Guarantee: the switch is proposed for exactly the version of the tier that the last pass has
//! verified. The state machine ignores it on any other.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_base::Instant;
use loggos_io::tier::{
    CopyCheck, HeadInfo, ObjectId, TierOutput, TierResult, TierTask, TierView, WriterId,
};

use super::custody::{Action, unrecorded_hold};
use super::{JobOwner, TieringContext};

/// The next pass is the last one if the previous pass found at most `NEW_OBJECTS_MAX` new objects,
/// or once `PASSES_MAX` passes have run.
const NEW_OBJECTS_MAX: usize = 32;
const PASSES_MAX: u32 = 8;

enum Stage {
    Due { checked: BTreeSet<ObjectId>, is_last: bool },
    Checking { began_at: Instant, version: u64, known_objects: usize, is_last: bool },
    Verified { version: u64, head: Option<HeadInfo> },
    Failed(String),
}

pub(super) struct StoreMove {
    pub url: String,
    /// Set once the client has seen all groups verify the copy.
    pub may_switch: bool,
    stage: Stage,
    passes: u32,
    /// Dropping this stops the worker's pass.
    demand: Arc<()>,
}

impl StoreMove {
    pub(super) fn new(url: &str) -> StoreMove {
        let stage = Stage::Due { checked: BTreeSet::new(), is_last: false };
        StoreMove { url: url.to_owned(), may_switch: false, stage, passes: 0, demand: Arc::new(()) }
    }

    pub(super) fn is_verified(&self) -> bool {
        self.passes > 0
    }

    /// Returns the action that takes the place of the next upload, if any.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        writer: WriterId,
        at: &mut TieringContext<'_>,
    ) -> Result<Option<Action>, String> {
        match &mut self.stage {
            Stage::Due { .. } if self.passes > 0 && !self.may_switch => Ok(None),
            Stage::Due { checked, is_last } => {
                let (checked, is_last) = (std::mem::take(checked), *is_last);
                let (version, known_objects) = (view.version, checked.len());
                self.stage = Stage::Checking { began_at: now, version, known_objects, is_last };
                let source_url = is_confirmed(view, at).then(|| at.tier.settings().url.clone());
                let demand = Arc::downgrade(&self.demand);
                let view = view.clone();
                let pass =
                    Box::new(CopyCheck { view, writer, source_url, is_last, checked, demand });
                at.link.submit(
                    at.options,
                    JobOwner::Move(now),
                    &self.url,
                    TierTask::CheckCopy(pass),
                );
                Ok(is_last.then_some(Action::Wait))
            }
            Stage::Checking { is_last, .. } => Ok(is_last.then_some(Action::Wait)),
            Stage::Verified { version, head } => {
                let (base_version, mut lineage) = (*version, view.lineage.clone());
                lineage.follow_copy(head.as_ref());
                // This error is reported only if the switch fails: after a successful switch,
                // `advance` is not called again.
                self.stage = Stage::Failed("the switch was not committed: try again".to_owned());
                Ok(Some(Action::Move { base_version, url: self.url.clone(), lineage }))
            }
            Stage::Failed(why) => Err(format!("the tier cannot move: {why}")),
        }
    }

    /// Takes the result of the pass that began at `pass_at`, which may be of an abandoned move.
    pub(super) fn on_checked(&mut self, pass_at: Instant, result: TierResult) {
        let Stage::Checking { began_at, version, known_objects, is_last } = self.stage else {
            return;
        };
        self.stage = match result {
            _ if began_at != pass_at => return,
            Ok(TierOutput::CopyChecked(_, head)) if is_last => Stage::Verified { version, head },
            Ok(TierOutput::CopyChecked(checked, _)) => {
                self.passes += 1;
                let is_close =
                    checked.len() <= known_objects + NEW_OBJECTS_MAX || self.passes >= PASSES_MAX;
                Stage::Due { checked, is_last: is_close && self.may_switch }
            }
            Ok(_) => unreachable!("a pass returns the checked objects"),
            Err(error) => Stage::Failed(error.text),
        };
    }
}

/// Whether the cluster needs no take-over before it writes. A move does not change that.
pub(super) fn is_confirmed(TierView { lineage, .. }: &TierView, at: &TieringContext<'_>) -> bool {
    !lineage.is_held
        && unrecorded_hold(at.options, at.tier).is_none()
        && lineage.cluster.is_none_or(|cluster| cluster == at.cluster())
}
