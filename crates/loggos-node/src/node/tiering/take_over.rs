//! The leader's side of `loggos tier take-over`: it waits until the store's previous owner has
//! stopped writing, checks and claims the store, and records the result in the log.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use loggos_base::Instant;
use loggos_io::tier::{HeadInfo, Lineage, StoreState, TierTask, TierView};
use loggos_state::Tier;

use super::custody::{Action, Activity, Custody, is_forked};
use super::{HEAD_INTERVAL_MAX, TieringContext};

/// The other cluster counts as stopped once it has missed this many of its periodic writes, and had
/// time to elect a new leader.
const MISSED_HEADS: u32 = 3;
const ELECTION_TIME: Duration = Duration::from_secs(3);
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

const STILL_IN_USE: &str = "another cluster is still writing to this tier, and would lose records: \
    a copy for staging or for a drill must not take the tier over";
const NEEDS_LEVEL: &str = "the tier has newer objects than this cluster knows, and setting them \
    aside needs feature level 7: run `loggos cluster upgrade --finalize` first";

/// How long the store must stay unchanged before its previous owner counts as stopped.
pub(crate) fn required_silence(store: &StoreState, tier: &Tier) -> Duration {
    // An owner at an old feature level writes only when it uploads, so use the flush interval.
    let flush = Duration::from_millis(tier.settings().flush_ms).min(HEAD_INTERVAL_MAX);
    let interval = store.head.map_or(flush, |head| Duration::from_millis(head.interval_ms));
    interval * MISSED_HEADS + ELECTION_TIME
}

#[derive(Default)]
enum Stage {
    #[default]
    New,
    /// Waits for a fresh read of the store's state.
    Inspecting,
    Watching(Activity),
    /// The store has been checked, and has these versions that are newer than the manifest.
    Checked(Option<HeadInfo>, RangeInclusive<u64>),
    Recording,
}

#[derive(Default)]
pub(super) struct Takeover {
    /// Whether the take-over only runs the checks.
    pub is_dry_run: bool,
    stage: Stage,
    /// How much longer the previous owner must stay silent before the take-over proceeds.
    pub remaining: Duration,
}

impl Takeover {
    pub(super) fn new(is_dry_run: bool) -> Takeover {
        Takeover { is_dry_run, ..Takeover::default() }
    }

    /// Whether the take-over is still only waiting, and so can be cancelled safely.
    pub(super) fn is_watching(&self) -> bool {
        !self.remaining.is_zero()
    }

    pub(super) fn on_checked(&mut self, versions: RangeInclusive<u64>) {
        if let Stage::Watching(Activity { head, .. }) = self.stage {
            self.stage = Stage::Checked(head, versions);
        }
    }

    /// Returns the next action, or `None` when finished. The store's state must have been read.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        custody: &mut Custody,
        at: &TieringContext<'_>,
    ) -> Result<Option<Action>, &'static str> {
        let store = custody.store().expect("it has been read");
        // If this cluster already owns the store, the take-over only allows deletions again.
        let is_read_only = custody.refusal(view, at).is_some();
        Ok(Some(match &self.stage {
            Stage::New => {
                self.stage = Stage::Inspecting;
                custody.recheck(now, view, Duration::ZERO)
            }
            Stage::Watching(seen) if is_read_only && *seen != Activity::of(store) => {
                return Err(STILL_IN_USE);
            }
            Stage::Inspecting if !at.has_heads && is_forked(store, view) => {
                return Err(NEEDS_LEVEL);
            }
            Stage::Inspecting | Stage::Watching(_) => {
                self.stage = Stage::Watching(Activity::of(store));
                let silence =
                    if is_read_only { required_silence(store, at.tier) } else { Duration::ZERO };
                self.remaining = silence.saturating_sub(custody.silence());
                if self.is_watching() {
                    custody.recheck(now, view, WATCH_INTERVAL)
                } else {
                    let is_dry_run = self.is_dry_run;
                    Action::Submit(TierTask::Takeover { view: view.clone(), is_dry_run })
                }
            }
            Stage::Checked(head, versions) if is_read_only && at.has_heads && !self.is_dry_run => {
                let cluster = Some(at.cluster());
                let mut lineage = Lineage { cluster, is_held: false, ..view.lineage.clone() };
                lineage.inherit(head.as_ref(), versions.clone());
                let version = view.version.max(*versions.end()).saturating_add(1);
                self.stage = Stage::Recording;
                Action::Record { lineage, version }
            }
            Stage::Checked(..) | Stage::Recording => return Ok(None),
        }))
    }
}
