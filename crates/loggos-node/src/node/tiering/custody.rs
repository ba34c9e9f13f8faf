//! Decides whether this leader may write to the store. A *head* is an object in the store that
//! identifies the latest writer. The *lineage* is the replicated log's record of its own heads. A
//! *fork* means that two copies of the cluster are using one store.
//!
//! A copy of the cluster's disks believes that the tier is its own. Three rules keep it from
//! destroying the original's records:
//!
//! - A cluster that has been recovered, or started at new addresses, writes nothing until an
//!   operator confirms it with a take-over.
//! - A leader writes only on top of a head that its own log has chosen, and keeps adding heads
//!   while it is idle. So only one of two copies can go on.
//! - The other copy marks the fork, which stops all deletions. It has a grace period to do so.
//!
//! A deposed leader also finds heads that it does not know. So a leader marks a fork only once the
//! log has chosen a slot that it proposed after reading the head.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::rng::Rng;
use loggos_base::{Checksum, Instant, Slot};
use loggos_io::tier::{HeadInfo, Lineage, StoreState, TierTask, TierView, WriterId};
use loggos_state::Tier;

use super::TieringContext;
use crate::node::NodeOptions;

/// A leader that may not write reads the store's state at least this often.
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);

const MOVED: &str = "the tier is read-only, because the cluster was started with --addresses and \
    may be a copy: run `loggos tier take-over` only if the cluster at the old addresses is gone \
    for good";
const RECOVERED: &str = "the tier is read-only after `loggos recover`: run `loggos tier take-over` \
    only if the old cluster is gone for good";
const FORKED: &str = "the tier is read-only, because another copy of this cluster has written to \
    it, or these disks were rolled back: stop one copy for good, and run `loggos tier take-over` \
    on the other";
const BEHIND: &str = "the tier is read-only, because the store is an older copy of it: check the \
    mount or the endpoint, and run `loggos tier take-over` only if the newer objects are lost";
const MARKED: &str = "nothing is deleted from the tier, because another copy of this cluster may \
    use it: stop all copies but one for good, and run `loggos tier take-over` on that one";
const MOVED_WITHOUT_HEADS: &str = "nothing is deleted from the tier, because the cluster was \
    started with --addresses and may be a copy: if it is none, restart it without that flag, \
    and run `loggos tier take-over`";

/// What the leader must do before it may write.
pub(super) enum Action {
    Submit(TierTask),
    /// Propose this ownership record, which advances the tier to `version`.
    Record {
        lineage: Lineage,
        version: u64,
    },
    /// Commit this manifest root, without uploading any records.
    Commit(Bytes),
    /// Switch to the copy of the store at `url`.
    Move {
        base_version: u64,
        url: String,
        lineage: Lineage,
    },
    Wait,
}

impl Action {
    fn record(view: &TierView, lineage: Lineage) -> Action {
        Action::Record { lineage, version: view.version + 1 }
    }
}

/// A cluster at new addresses may be a copy, so its tier must be made read-only (*held*). Returns a
/// digest of the addresses if the log has yet to record that.
pub(crate) fn unrecorded_hold(options: &NodeOptions, tier: &Tier) -> Option<u64> {
    if options.new_addresses.is_empty() {
        return None;
    }
    // A tier with objects but no lineage predates ownership tracking, so a move may be unrecorded.
    let is_adopted = tier.lineage().is_empty() && !tier.root().is_empty();
    // The digest does not depend on the members, so that changing them does not undo a take-over.
    let listed = options.new_addresses.iter();
    let text = String::from_iter(listed.map(|(node, at)| format!("{node}={at},")));
    let digest = u64::from(Checksum::of(text.as_bytes()).0) + 1;
    let is_new = digest != Lineage::decode(tier.lineage()).addresses;
    (is_new && (is_adopted || options.addresses() != options.identity.members)).then_some(digest)
}

/// The parts of the store's state that change when any cluster writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Activity {
    pub head: Option<HeadInfo>,
    newest_version: u64,
}

impl Activity {
    pub(super) fn of(store: &StoreState) -> Activity {
        Activity { head: store.head, newest_version: store.newest_version }
    }

    /// Updates `latest`, which keeps its time if nothing has been written since.
    fn record(self, now: Instant, latest: &mut Option<(Activity, Instant)>) {
        if latest.is_none_or(|(known, _)| known != self) {
            *latest = Some((self, now));
        }
    }
}

/// What this replica has learned about the store since it became the leader.
#[derive(Default)]
struct Knowledge {
    url: String,
    /// The store's state. `None` until it has been read, and after any failure.
    store: Option<StoreState>,
    /// When the last read of the store's state began.
    inspected_at: Instant,
    /// The latest writes to the store, and when they were first seen.
    activity: Option<(Activity, Instant)>,
    /// The same for a replica of the store, which a take-over watches before it switches to it.
    replica_activity: Option<(Activity, Instant)>,
    /// The next free slot after `store` was read. Once it is chosen, this leader was not deposed.
    barrier: Option<Slot>,
    /// When the last write to the store succeeded.
    written_at: Option<Instant>,
    /// Whether the lineage in the log still lacks the head of the last committed upload.
    has_unrecorded_upload: bool,
    /// Why the leader may not write, or may not delete.
    obstacle: Option<String>,
}

pub(super) struct Custody {
    random: Rng,
    pub writer: WriterId,
    /// The random value, last proposed by this process, that marks a head as this cluster's.
    value: u64,
    known: Knowledge,
}

impl Custody {
    pub(super) fn new(options: &NodeOptions) -> Custody {
        let mut random =
            Rng::new(options.seed ^ u64::from(options.identity.node.0).rotate_right(16));
        let (writer, value) = (WriterId::of_nonce(random.next_u64()), random.next_u64());
        Custody { random, writer, value, known: Knowledge::default() }
    }

    pub(super) fn stop(&mut self) {
        self.known = Knowledge::default();
    }

    pub(super) fn obstacle(&self) -> Option<&String> {
        self.known.obstacle.as_ref()
    }

    pub(super) fn is_writable(&self) -> bool {
        self.known.written_at.is_some()
    }

    pub(super) fn store(&self) -> Option<&StoreState> {
        self.known.store.as_ref()
    }

    /// Makes the leader read the store's state before it does anything else.
    pub(super) fn forget_store(&mut self) {
        self.known.store = None;
    }

    pub(super) fn on_inspected(&mut self, now: Instant, store: StoreState) {
        Activity::of(&store).record(now, &mut self.known.activity);
        (self.known.store, self.known.barrier) = (Some(store), None);
    }

    pub(super) fn on_replica_inspected(&mut self, now: Instant, replica: &StoreState) {
        Activity::of(replica).record(now, &mut self.known.replica_activity);
    }

    pub(super) fn on_written(&mut self, now: Instant, store: StoreState) {
        self.on_inspected(now, store);
        self.known.written_at = Some(now);
    }

    /// For how long the store is known not to have changed.
    pub(super) fn silence(&self) -> Duration {
        let Knowledge { activity, inspected_at, .. } = self.known;
        activity.map_or(Duration::ZERO, |(_, seen_at)| inspected_at.since(seen_at))
    }

    pub(super) fn is_head_due(&self, now: Instant, at: &TieringContext<'_>) -> bool {
        let head = self.store().and_then(|store| store.head);
        let announced_ms = head.map_or(u64::MAX, |head| head.interval_ms);
        let interval = at.head_interval().min(Duration::from_millis(announced_ms));
        self.known.written_at.is_none_or(|written_at| written_at + interval <= now)
    }

    /// Returns the first pending step, if any: making the tier read-only after a change of
    /// addresses, or reading the store's state.
    pub(super) fn prepare(
        &mut self,
        now: Instant,
        view: &TierView,
        at: &TieringContext<'_>,
    ) -> Option<Action> {
        if self.known.url != at.tier.settings().url {
            let (url, activity) = (at.tier.settings().url.clone(), self.known.replica_activity);
            self.known = Knowledge { url, activity, ..Knowledge::default() };
        }
        if let Some(addresses) = unrecorded_hold(at.options, at.tier).filter(|_| at.has_heads) {
            let held = Lineage { is_held: true, addresses, ..view.lineage.clone() };
            return Some(Action::record(view, held));
        }
        let is_outdated = |store: &StoreState| {
            !store.is_behind
                && store.head.is_some_and(|head| head.number < view.lineage.head_number)
        };
        self.store().is_none_or(is_outdated).then(|| self.inspect(now, view))
    }

    /// Reads the store's state again if the last read is older than `interval`.
    pub(super) fn recheck(&mut self, now: Instant, view: &TierView, interval: Duration) -> Action {
        if now < self.known.inspected_at + interval {
            Action::Wait
        } else {
            self.inspect(now, view)
        }
    }

    fn inspect(&mut self, now: Instant, TierView { lineage, .. }: &TierView) -> Action {
        self.known.inspected_at = now;
        let lists_objects = lineage.cluster.is_none();
        Action::Submit(TierTask::Inspect { head_number: lineage.head_number, lists_objects })
    }

    /// Why the tier is read-only, if it is. Call only after [`Custody::prepare`] returns `None`.
    pub(super) fn refusal(&self, view: &TierView, at: &TieringContext<'_>) -> Option<&str> {
        let store = self.store()?;
        // Report an outdated store first. The other messages advise a take-over, which would make
        // the loss of its newer objects permanent.
        if store.is_behind && store.head_cluster == view.lineage.cluster {
            Some(BEHIND)
        } else if view.lineage.cluster.is_some_and(|cluster| cluster != at.cluster()) {
            Some(RECOVERED)
        } else if view.lineage.is_held {
            Some(MOVED)
        } else if let Some(error) = &store.not_owned {
            Some(&error.text)
        } else if store.is_behind {
            Some(BEHIND)
        } else {
            is_forked(store, view).then_some(FORKED)
        }
    }

    /// Returns the action needed before the leader may write, if any. Call only after
    /// [`Custody::prepare`] returns `None`.
    pub(super) fn guard(
        &mut self,
        now: Instant,
        view: &Arc<TierView>,
        at: &TieringContext<'_>,
    ) -> Option<Action> {
        let (lineage, store) = (&view.lineage, self.store().expect("it has been read"));
        // At old feature levels the log cannot record new addresses as a possible fork, so mark the
        // fork in the store, where it survives a restart.
        let has_moved = !at.has_heads && !at.options.new_addresses.is_empty();
        if has_moved && store.not_owned.is_none() && !store.is_fork_marked && !view.root.is_empty()
        {
            return Some(Action::Submit(TierTask::MarkFork(view.clone())));
        }
        // The commit in the `barrier` slot raises the local version by one. Still refuse to write
        // if the store has a newer version, which another copy of the cluster wrote.
        let was_overtaken = self.known.barrier.is_some() && store.newest_version > view.version;
        let refusal = self.refusal(view, at).or(was_overtaken.then_some(FORKED));
        let Some(refusal) = refusal.map(str::to_owned) else {
            let marked = store.is_fork_marked.then_some(MARKED);
            self.set_obstacle(has_moved.then_some(MOVED_WITHOUT_HEADS).or(marked).map(Into::into));
            return None;
        };
        // Another owner counts as a copy of this cluster only if this group has used the store.
        let has_written = !view.root.is_empty() || lineage.cluster.is_some();
        let has_rival =
            has_written && (store.has_other_owner || is_forked(store, view) || was_overtaken);
        if has_rival && !store.is_fork_marked && may_be_original(store, lineage, at.options) {
            if at.machine.applied() < *self.known.barrier.get_or_insert(at.next_slot) {
                return Some(Action::Commit(view.root.clone()));
            }
            self.set_obstacle(Some(refusal));
            return Some(Action::Submit(TierTask::MarkFork(view.clone())));
        }
        self.set_obstacle(Some(refusal));
        self.known.written_at = None;
        Some(self.recheck(now, view, at.head_interval().min(RECHECK_INTERVAL_MAX)))
    }

    fn set_obstacle(&mut self, obstacle: Option<String>) {
        if let Some(text) = obstacle.as_ref().filter(|_| obstacle != self.known.obstacle) {
            tracing::warn!("{text}");
        }
        self.known.obstacle = obstacle;
    }

    /// Builds the lineage that must be committed to the log before the next head is written.
    ///
    /// On a full disk, the value of the last head is used again. Otherwise idle heads and failing
    /// uploads would use up the reserve that the commit of an upload needs.
    pub(super) fn announce(
        &mut self,
        now: Instant,
        view: &TierView,
        adds_objects: bool,
        at: &TieringContext<'_>,
    ) -> Option<Lineage> {
        let (mut lineage, is_full) = (view.lineage.clone(), !at.log.admits_appends());
        let is_announced =
            lineage.is_writer(self.writer) && lineage.head_values.last() == Some(&self.value);
        if !at.has_heads || is_full && is_announced {
            return None;
        }
        lineage.cluster = Some(at.cluster());
        if adds_objects || is_full {
            // The upload gets `version + 2`, because this announcement takes `version + 1`.
            lineage.set_writer(view.version + 2, self.writer);
        }
        self.value = self.draw(now);
        lineage.choose_head(self.value, self.store().and_then(|store| store.head.as_ref()));
        Some(lineage)
    }

    pub(super) fn on_committed(&mut self) {
        self.known.has_unrecorded_upload = true;
    }

    /// Builds a lineage that records the last upload's head, for use when no other upload follows
    /// soon. Without it, an old copy of the store that lacks the upload would go unnoticed.
    pub(super) fn record_upload(
        &mut self,
        view: &TierView,
        at: &TieringContext<'_>,
    ) -> Option<Lineage> {
        let is_due =
            at.log.admits_appends() && std::mem::take(&mut self.known.has_unrecorded_upload);
        let head = self.store()?.head.filter(|_| is_due)?;
        let mut lineage = view.lineage.clone();
        lineage.recognize(&head);
        (lineage != view.lineage).then_some(lineage)
    }

    /// Builds the next head to write. The upload worker assigns its sequence number.
    pub(super) fn next_head(&self, grace: Duration, at: &TieringContext<'_>) -> HeadInfo {
        let [grace_ms, interval_ms] = [grace, at.head_interval()].map(|of| of.as_millis() as u64);
        HeadInfo { number: 0, value: self.value, writer: self.writer, grace_ms, interval_ms }
    }

    pub(super) fn next_nonce(&mut self, now: Instant) -> u64 {
        self.writer.nonce(self.draw(now))
    }

    /// Draws a random number. The time is mixed in, because a cloned VM has the same generator.
    fn draw(&mut self, now: Instant) -> u64 {
        Rng::new(self.random.next_u64() ^ now.0).next_u64()
    }
}

/// Whether this cluster may be the original, and so may mark a fork. A moved or recovered cluster
/// writes nothing.
fn may_be_original(store: &StoreState, lineage: &Lineage, options: &NodeOptions) -> bool {
    let is_recovered = match lineage.cluster {
        Some(cluster) => options.identity.founding.as_ref().is_none_or(|of| of.cluster != cluster),
        None => store.not_owned.is_some() && !options.paxos.abandonment.abandoned.is_empty(),
    };
    let has_moved =
        lineage.is_held || lineage.cluster.is_none() && !options.new_addresses.is_empty();
    !is_recovered && !has_moved
}

/// Whether another copy of the cluster has written to the store. Without heads, the only evidence
/// is an upload ahead of this group's version.
pub(super) fn is_forked(store: &StoreState, view: &TierView) -> bool {
    let has_foreign_head = store.head.is_some_and(|head| !view.lineage.has_chosen(&head));
    has_foreign_head && !store.is_behind || store.newest_version > view.version + 1
}
