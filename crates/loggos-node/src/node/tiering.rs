//! Tiering: the leader moves the records that are beyond their local retention to an object store.
//!
//! Owned by the proposer. As long as [`upkeep`] lets it write, it repeats five steps:
//!
//! 1. A [`survey`] of all logs finds those with records to move.
//! 2. A [`round`] collects such records from the oldest slots, sorted by log.
//! 3. One command announces the upload, so that the log knows its objects and its head.
//! 4. The worker uploads the records with a new index and a head, and reads everything back.
//! 5. One command replaces the root of the manifest and advances the logs' first local positions.
//!
//! During the last two steps of a full round, the [`pipeline`] collects the next one. Below feature
//! level 7, there are no announcements and no heads.
//!
//! Only the last step frees slots, and every replica then reclaims segments as after a trim. So a
//! crash or a new leader between any two steps leaves nothing but orphans, which [`garbage`]
//! removes. Records that are trimmed within their local retention are never uploaded.
//! [`rewrites`] of objects with deleted records take steps 3 to 5 too.
//!
//! Guarantee: at most two rounds are in memory, and only the [`throttle`] delays appends. After a
//! round that was not full, the next one waits for a round's worth of appends or for the flush
//! interval, so the number of requests follows bytes.

mod catalog_copies;
mod commits;
mod custody;
mod draft;
mod garbage;
mod grace;
mod growth;
mod lifetimes;
mod link;
mod maintenance;
mod monitor;
mod next_round;
mod pace;
mod pipeline;
mod rewrites;
mod round;
mod scan;
mod store_move;
mod survey;
mod take_over;
mod throttle;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::limits::{KIB, MIB};
use loggos_base::{ClusterId, Instant, LogId, Slot};
use loggos_io::Io;
use loggos_io::tier::{
    Lineage, ManifestChange, NewHead, TierOutput, TierResult, TierTask, TierView, Upload,
    UploadRound,
};
use loggos_log::Log;
use loggos_protocol::placement::ClusterMap;
use loggos_protocol::tier::{HEADS_FEATURE_LEVEL, REWRITE_FEATURE_LEVEL, TierProgress};
use loggos_state::{
    BATCH_HEADER_SIZE, Eviction, StateMachine, Tier, TierChange, TierCommit, command_size_max,
};
use tracing::{debug, warn};

use super::NodeOptions;
use super::apply::cache::SlotCache;
use super::catch_up::log_reader::LogReader;
use catalog_copies::CatalogCopies;
use commits::Commits;
use custody::Action;
pub(crate) use custody::unrecorded_hold;
use draft::Draft;
pub(crate) use link::{JobOwner, Submitted, TierLink};
use monitor::StoreMonitor;
use next_round::NextRound;
use pace::Pace;
use pipeline::{Pipeline, ROUNDS_MAX};
use round::Round;
use scan::{Scan, ScanStep};
use survey::{DueLog, Findings, Survey};
pub(crate) use take_over::required_silence;
use throttle::Throttle;
use upkeep::Upkeep;

/// The size limit of the command that commits an upload. It fits even a batch full of appends.
const COMMIT_BYTES_MAX: usize = 768 * KIB;
/// An upper bound on how much one upload grows the manifest's root: it adds at most one index
/// entry.
const ROOT_GROWTH_BYTES_MAX: usize = 80;
/// The pause between surveys, per log. It is far longer than surveying one log takes.
const SURVEY_PAUSE_PER_LOG: Duration = Duration::from_micros(10);
/// The maximum number of times that the retry delay doubles.
const BACKOFF_DOUBLINGS_MAX: u32 = 4;
/// Two rounds are uploaded in parallel only if one takes at most this many seconds. On a slower
/// link, their requests would time out.
const OVERLAPPED_ROUND_S_MAX: u64 = 10;
const THROTTLE_INTERVAL: Duration = Duration::from_millis(100);
/// The throttle keeps room for this many segments, and for the appends during one upload.
const FREE_SEGMENTS: u64 = 4;
/// An idle leader writes a head (an object that shows that it still owns the store) at least this
/// often per grace period. Another cluster may take over only after several missed heads.
const HEADS_PER_GRACE: u32 = 4;
const HEAD_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The sizes of a leader's uploads to the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieringOptions {
    /// About this many bytes of records are sorted in memory and uploaded together.
    pub round_bytes: usize,
    /// A block ends once it has this many bytes. Reading one record downloads its block.
    pub block_bytes: usize,
    /// The feature level from which the leader writes heads, the objects that record which cluster
    /// owns the store. Only the simulator changes it.
    pub heads_feature_level: u16,
    /// The feature level from which the leader rewrites objects. Rewriting also needs heads.
    pub rewrite_feature_level: u16,
}

impl Default for TieringOptions {
    fn default() -> TieringOptions {
        TieringOptions {
            round_bytes: 64 * MIB,
            block_bytes: 512 * KIB,
            heads_feature_level: HEADS_FEATURE_LEVEL,
            rewrite_feature_level: REWRITE_FEATURE_LEVEL,
        }
    }
}

/// The parts of the node that tiering works with.
pub(crate) struct TieringContext<'a> {
    pub options: &'a NodeOptions,
    pub map: Option<&'a ClusterMap>,
    pub machine: &'a StateMachine,
    pub tier: &'a Tier,
    pub cache: &'a SlotCache,
    pub log: &'a mut Log,
    pub reader: &'a mut LogReader,
    pub link: &'a mut TierLink,
    /// Whether the feature level allows tracking who owns the store; see [`custody`].
    pub has_heads: bool,
    /// Whether the feature level allows rewritten objects.
    pub may_rewrite: bool,
    /// The slot of the leader's next proposal.
    pub next_slot: Slot,
}

impl TieringContext<'_> {
    /// How many groups with logs share a disk, on the busiest of this group's nodes.
    fn groups_per_disk(&self) -> u16 {
        let Some(map) = self.map else { return self.options.identity.group_count };
        let count = |node| map.groups_on(node).filter(|id| *id != map.control_group()).count();
        let nodes = map.group(self.options.group).into_iter().flat_map(|group| group.holders());
        nodes.map(count).fold(1, usize::max) as u16
    }

    /// The `group_count` and the `skipped_groups` of a [`NewHead`].
    fn groups_in_head(&self) -> (u16, u64) {
        let Some(map) = self.map else { return (self.options.identity.group_count, 0) };
        let groups = Vec::from_iter(map.log_groups().map(|group| group.0));
        let count = groups.last().map_or(0, |last| last + 1);
        let skipped = (0..count).filter(|group| !groups.contains(group));
        (count, skipped.map(|group| 1_u64 << group).sum())
    }

    fn cluster(&self) -> ClusterId {
        self.options.identity.founding.as_ref().expect("a blank node has no tier").cluster
    }

    fn grace(&self) -> Duration {
        Duration::from_millis(self.tier.settings().grace_ms)
    }

    fn head_interval(&self) -> Duration {
        (self.grace() / HEADS_PER_GRACE)
            .min(HEAD_INTERVAL_MAX)
            .max(self.options.paxos.election_timeout)
    }

    fn submit(&mut self, owner: JobOwner, task: TierTask) {
        self.link.submit(self.options, owner, &self.tier.settings().url, task);
    }
}

#[derive(Default)]
enum Step {
    #[default]
    Idle,
    Surveying(Box<Survey>),
    Scanning(Arc<TierView>, Vec<DueLog>, Box<Scan>),
    Describing(Box<Draft>),
    /// Waits for a job that [`Upkeep`] has asked for.
    Checking,
    Uploading {
        /// The command to propose after the upload, which supplies its manifest root. `None` if the
        /// manifest does not change.
        commit: Option<TierCommit>,
        is_rebuild: bool,
        began_at: Instant,
    },
    /// Waits until a command is applied, which changes the tier's version from `base_version`.
    /// `block` holds the encoded command until it is proposed.
    Committing {
        base_version: u64,
        block: Option<Vec<u8>>,
        command: Proposed,
    },
}

/// The kind of command that the leader waits for.
enum Proposed {
    /// An upload with records of these logs.
    Commit(Vec<LogId>),
    Lineage,
    /// Records an upload in the log before it starts. The draft assumes that this is applied.
    Announcement(Box<Draft>),
}

/// The next step and when to run it. `None` means that the step waits for a completion.
type Next = (Step, Option<Instant>);

impl Step {
    fn commit(commit: TierCommit) -> Step {
        let logs = commit.evictions.iter().map(|eviction| eviction.log).collect();
        let (base_version, block) = (commit.base_version, TierChange::Commit(commit).encode());
        Step::Committing { base_version, block: Some(block), command: Proposed::Commit(logs) }
    }

    fn record(base_version: u64, version: u64, lineage: &Lineage, command: Proposed) -> Step {
        let change = TierChange::SetLineage { base_version, version, lineage: lineage.encode() };
        Step::Committing { base_version, block: Some(change.encode()), command }
    }
}

/// The tiering state of a group, used while this replica leads.
pub(crate) struct Tiering {
    pub(crate) options: TieringOptions,
    /// The shortest pause between surveys that find nothing to do.
    interval: Duration,
    step: Step,
    pipeline: Pipeline,
    pub(crate) throttle: Throttle,
    /// The disk space that appends may still use under the throttle, and when to measure it again.
    spare_bytes: (i64, Instant),
    /// When to continue `step`. `None` while it waits for a read or a job.
    resume_at: Option<Instant>,
    /// When the last round began, if it moved everything that was due.
    drained_at: Option<Instant>,
    /// When the last round began.
    began_at: Instant,
    pace: Pace,
    /// The bytes of the slots that were applied since the last round began.
    applied_bytes: usize,
    /// Since when the leader has had records to upload, if it has any.
    behind_since: Option<Instant>,
    /// If set, the current round includes all records that were due for upload at this time.
    drains_as_of: Option<Instant>,
    failures: u32,
    progress: TierProgress,
    copies: CatalogCopies,
    commits: Commits,
    pub(crate) upkeep: Upkeep,
    /// Checks the health of the store. Unlike the other fields, it is also used on followers.
    pub(crate) monitor: StoreMonitor,
}

impl Tiering {
    pub(crate) fn new(options: &NodeOptions) -> Tiering {
        Tiering {
            options: TieringOptions::default(),
            interval: options.paxos.election_timeout / 2,
            step: Step::Idle,
            pipeline: Pipeline::default(),
            throttle: Throttle::default(),
            spare_bytes: Default::default(),
            resume_at: Some(Instant::default()),
            drained_at: None,
            began_at: Instant::default(),
            pace: Pace::default(),
            applied_bytes: 0,
            behind_since: None,
            drains_as_of: None,
            failures: 0,
            progress: TierProgress::default(),
            copies: CatalogCopies::default(),
            commits: Commits::default(),
            upkeep: Upkeep::new(options),
            monitor: StoreMonitor::default(),
        }
    }

    pub(crate) fn progress(&self, now: Instant) -> TierProgress {
        let mut progress = self.progress.clone();
        progress.lag_ms = self.behind_since.map_or(0, |since| now.since(since).as_millis() as u64);
        progress.append_limit_bytes_per_s = self.throttle.bytes_per_s;
        self.upkeep.report(&mut progress);
        progress.error = progress.error.or_else(|| self.copies.problem.clone());
        progress
    }

    #[inline]
    pub(crate) fn note_applied(&mut self, bytes: usize) {
        self.applied_bytes += bytes;
    }

    /// Called when this replica stops leading. An upload in progress is still tracked, because it
    /// holds a round's memory. Its result is used if this replica leads again before another leader
    /// commits.
    pub(crate) fn stop(&mut self, reader: &mut LogReader) {
        reader.end_scan();
        (self.pipeline.next_round, self.copies) = (None, CatalogCopies::default());
        self.upkeep.stop();
        self.throttle = Throttle::default();
        if !matches!(self.step, Step::Uploading { .. } | Step::Checking) {
            (self.step, self.resume_at) = (Step::Idle, Some(Instant::default()));
        }
        (self.behind_since, self.drains_as_of, self.progress.error) = (None, None, None);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        Instant::earliest([self.resume_at, self.throttle.resume_at])
    }

    /// Takes the encoded tier command that waits to be proposed, if any, provided that it `fits`.
    #[inline]
    pub(crate) fn take_commit(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<Vec<u8>> {
        let Step::Committing { block, .. } = &mut self.step else { return None };
        block.take_if(|block| fits(block.len()))
    }

    /// Closes an upload that will get no more rounds. Call this in every turn, even on a follower.
    pub(crate) fn close_abandoned_upload(&mut self, at: &mut TieringContext<'_>) {
        self.pipeline.close_if_abandoned(at);
    }

    pub(crate) fn on_round_taken(&mut self) {
        self.pipeline.waiting -= 1;
    }

    /// Updates the append limit. There is none during an outage of the store, when slowing down
    /// would only postpone a full disk.
    fn update_throttle<I: Io>(&mut self, io: &I, at: &TieringContext<'_>) {
        let now = io.now();
        if self.throttle.outrun_since.is_none()
            || self.failures > 0
            || self.upkeep.custody.obstacle().is_some()
        {
            return;
        }
        if self.spare_bytes.1 <= now
            && let Ok(free) = io.free_bytes()
        {
            let room = free.saturating_add(at.log.spare_bytes());
            let kept = FREE_SEGMENTS * at.options.log.segment_bytes
                + (ROUNDS_MAX * self.options.round_bytes) as u64;
            let spare = (-(kept as i64)).saturating_add_unsigned(room);
            // The groups share the disk. Each may use only its share of any spare space, but must
            // react to the whole of any deficit.
            let share = spare.min(spare / i64::from(at.groups_per_disk()));
            self.spare_bytes = (share, now + THROTTLE_INTERVAL);
        }
        self.throttle.limit(now, self.options.round_bytes as u64, self.spare_bytes.0);
    }

    /// Takes one short step. Call this in every turn of a leader whose group has a tier.
    pub(crate) fn advance<I: Io>(&mut self, io: &mut I, at: &mut TieringContext<'_>) {
        let now = io.now();
        self.update_throttle(io, at);
        if self.resume_at.is_some_and(|resume_at| now < resume_at) {
            return;
        }
        let now_ms = io.time_of_day_ms();
        (self.step, self.resume_at) = match std::mem::take(&mut self.step) {
            Step::Idle => (Step::Surveying(Box::new(Survey::begin(now_ms, at))), Some(now)),
            Step::Surveying(mut survey) => match survey.advance(at) {
                Some(findings) => self.end_survey(now, findings, at),
                None => (Step::Surveying(survey), Some(now)),
            },
            Step::Scanning(view, due, mut scan) => match scan.advance(io, at) {
                ScanStep::Continue(resume_at) => (Step::Scanning(view, due, scan), resume_at),
                ScanStep::Done(obstacle) => {
                    self.end_round(now, (view, due, scan.round), obstacle, at)
                }
            },
            Step::Describing(mut draft) => match draft.describe(io, &mut self.copies, at) {
                ScanStep::Continue(resume_at) => (Step::Describing(draft), resume_at),
                ScanStep::Done(_) => self.announce((now, now_ms), draft, at),
            },
            Step::Committing { base_version, command, .. } if base_version != at.tier.version() => {
                match command {
                    Proposed::Announcement(draft) => self.upload((now, now_ms), *draft, at),
                    Proposed::Lineage => (Step::Idle, Some(now)),
                    Proposed::Commit(_) => {
                        self.upkeep.custody.on_committed();
                        self.note_success();
                        (Step::Idle, Some(now))
                    }
                }
            }
            // Compaction by key cleaned one of the logs during the upload, so the state machine
            // ignores the commit.
            Step::Committing { command: Proposed::Commit(logs), .. }
                if logs.iter().any(|log| at.machine.logs().refuses_uploads(*log)) =>
            {
                self.drains_as_of = None;
                (Step::Idle, Some(now))
            }
            // The disk has filled up, and this command no longer fits. Retry with a smaller round.
            Step::Committing { block: Some(block), .. }
                if block.len() > commit_bytes_max(at.log) =>
            {
                self.drains_as_of = None;
                (Step::Idle, Some(now))
            }
            mut waiting @ (Step::Checking | Step::Uploading { .. } | Step::Committing { .. }) => {
                let evictions = match &mut waiting {
                    Step::Uploading { commit: Some(commit), .. } => Some(&mut commit.evictions),
                    _ => None,
                };
                let resume_at = self.pipeline.advance(io, evictions, (self.options, self.pace), at);
                (waiting, resume_at)
            }
        };
    }

    fn end_survey(
        &mut self,
        now: Instant,
        Findings { view, due, local_bytes, tiered_bytes }: Findings,
        at: &mut TieringContext<'_>,
    ) -> Next {
        (self.progress.local_bytes, self.progress.tiered_bytes) = (local_bytes, tiered_bytes);
        self.behind_since = (!due.is_empty()).then(|| self.behind_since.unwrap_or(now));
        let view = Arc::new(view);
        if self.upkeep.garbage.rewrites.confirm(&view.root) {
            // The grace period of the old objects begins when a search finds them.
            self.upkeep.garbage.search_again();
        }
        // If the store is unusable and holds no retained records, clear the manifest, so that the
        // tier's URL can be changed.
        let is_cut_off = self.monitor.lacks_store() || self.upkeep.custody.obstacle().is_some();
        let action = if is_cut_off && view.firsts.is_empty() && !view.root.is_empty() {
            Some(Action::Commit(Bytes::new()))
        } else {
            self.upkeep.next_action(now, &view, at)
        };
        let next = match action {
            Some(Action::Commit(root)) => {
                let commit = TierCommit { base_version: view.version, root, evictions: Vec::new() };
                (Step::commit(commit), Some(now))
            }
            Some(Action::Submit(task)) => {
                at.submit(JobOwner::Step, task);
                (Step::Checking, None)
            }
            Some(Action::Record { lineage, version }) => {
                (Step::record(view.version, version, &lineage, Proposed::Lineage), Some(now))
            }
            Some(Action::Move { base_version, url, lineage }) => {
                let block = Some(
                    TierChange::Move { base_version, url, lineage: lineage.encode() }.encode(),
                );
                (Step::Committing { base_version, block, command: Proposed::Lineage }, Some(now))
            }
            Some(Action::Wait) => {
                self.progress.error = None;
                self.pause(now, at)
            }
            None => match self.upkeep.due_change(now, at) {
                Some(change) => (Step::Describing(Draft::new(view, change, at)), Some(now)),
                None => return self.begin_round(now, view, due, at),
            },
        };
        self.pipeline.next_round = None;
        at.reader.end_scan();
        next
    }

    fn pause(&self, now: Instant, at: &TieringContext<'_>) -> Next {
        let pause = SURVEY_PAUSE_PER_LOG * at.machine.logs().count() as u32;
        (Step::Idle, Some(now + pause.max(self.interval)))
    }

    fn begin_round(
        &mut self,
        now: Instant,
        view: Arc<TierView>,
        mut due: Vec<DueLog>,
        at: &mut TieringContext<'_>,
    ) -> Next {
        let logs_max = evictions_max(at, &view.root);
        let begun = self.pipeline.next_round.take().and_then(|next| next.confirm(&view.root, &due));
        let begun = begun.filter(|scan| scan.round.log_count() <= logs_max);
        if begun.is_none() {
            at.reader.end_scan();
        }
        // Commit the garbage collector's new root, so that more objects can be deleted. A
        // successful upload has the same effect, so skip this if one is expected.
        let expects_upload = !due.is_empty() && self.failures == 0;
        if let Some(root) = self.upkeep.garbage.take_root(&view.root).filter(|_| !expects_upload) {
            let commit = TierCommit { base_version: view.version, root, evictions: Vec::new() };
            if due.is_empty() {
                self.upkeep.garbage.search_again();
            }
            return (Step::commit(commit), Some(now));
        }
        self.upkeep.collect_garbage(now, &view, at);
        if due.is_empty() {
            self.note_success();
        }
        let flush_interval = Duration::from_millis(at.tier.settings().flush_ms);
        let waits_for_more = self.drained_at.is_some_and(|at| now < at + flush_interval)
            && self.applied_bytes < self.options.round_bytes
            && !at.log.is_space_short();
        let has_uploads = !due.is_empty() && !waits_for_more;
        let batch_bytes = (ROUNDS_MAX * self.options.round_bytes) as u64;
        if let Some(change) = self.upkeep.due_rewrite(now, has_uploads, batch_bytes, at) {
            at.reader.end_scan();
            return (Step::Describing(Draft::new(view, change, at)), Some(now));
        }
        if !has_uploads {
            self.throttle.outrun_since = None;
            let Some(lineage) = self.upkeep.custody.record_upload(&view, at) else {
                return self.pause(now, at);
            };
            let base = view.version;
            return (Step::record(base, base + 1, &lineage, Proposed::Lineage), Some(now));
        }
        // The round covers everything due now only if it includes all logs and starts afresh.
        self.drains_as_of = (due.len() <= logs_max && begun.is_none()).then_some(now);
        let has_caught_up = self.drained_at.is_some() || self.behind_since == Some(now);
        self.pace = if at.log.is_space_short() {
            Pace::default()
        } else if has_caught_up {
            Pace::new(self.applied_bytes, now.since(self.began_at), self.options.round_bytes)
        } else {
            self.pace.doubled()
        };
        (self.drained_at, self.began_at, self.applied_bytes) = (None, now, 0);
        if due.len() > logs_max {
            due.select_nth_unstable_by_key(logs_max, |due| due.lowest_slot);
            due.truncate(logs_max);
        }
        let begin = || Box::new(Scan::new(Round::new(due.clone(), self.options, at.machine)));
        let scan = begun.unwrap_or_else(begin);
        (Step::Scanning(view, due, scan), Some(now))
    }

    /// Finishes collecting a round. `obstacle` is set if the scan met an unreadable slot. The log
    /// repairs such damage by itself, and a later round tries the slot again.
    fn end_round(
        &mut self,
        now: Instant,
        (view, due, round): (Arc<TierView>, Vec<DueLog>, Round),
        obstacle: Option<String>,
        at: &mut TieringContext<'_>,
    ) -> Next {
        let is_full = round.is_full();
        (self.pipeline.has_backlog, self.pipeline.bytes) = (is_full, round.bytes());
        self.pipeline.began_full = is_full;
        if is_full {
            self.throttle.outrun_since.get_or_insert(now);
        } else if self.drains_as_of.is_some() {
            self.throttle.outrun_since = None;
        }
        self.drains_as_of.take_if(|_| obstacle.is_some());
        let spread = self.pace.spread(round.bytes());
        let (blocks, evictions) = round.finish();
        debug!(logs = evictions.len(), blocks = blocks.len(), "a round of tiering is collected");
        if !blocks.is_empty() {
            let classes = lifetimes::classify(blocks, at.machine);
            let round = UploadRound { classes, spread, is_continued: false };
            let mut draft = Draft::new(view, ManifestChange::Add(round), at);
            draft.evictions = evictions;
            // Collect the next round during this upload, unless uploads are failing anyway.
            if is_full && self.failures == 0 {
                draft.backlog = due;
            }
            (Step::Describing(draft), Some(now))
        } else if !evictions.is_empty() {
            let commit =
                TierCommit { base_version: view.version, root: view.root.clone(), evictions };
            (Step::commit(commit), Some(now))
        } else if let Some(obstacle) = obstacle {
            self.fail(now, obstacle)
        } else {
            self.note_success();
            (Step::Idle, Some(now + self.interval))
        }
    }

    fn announce(
        &mut self,
        (now, now_ms): (Instant, u64),
        mut draft: Box<Draft>,
        at: &mut TieringContext<'_>,
    ) -> Next {
        let lineage = self.upkeep.custody.announce(now, &draft.view, draft.adds_objects(), at);
        let Some(lineage) = lineage else { return self.upload((now, now_ms), *draft, at) };
        let (base, view) = (draft.view.version, Arc::make_mut(&mut draft.view));
        (view.version, view.lineage) = (base + 1, lineage.clone());
        (Step::record(base, base + 1, &lineage, Proposed::Announcement(draft)), Some(now))
    }

    fn upload(
        &mut self,
        (now, now_ms): (Instant, u64),
        draft: Draft,
        at: &mut TieringContext<'_>,
    ) -> Next {
        let adds_objects = draft.adds_objects();
        let Draft { view, mut change, evictions, backlog, logs, untiered_since_ms, .. } = draft;
        // Start over if an earlier leader's command has changed the tier in the meantime.
        if view.version != at.tier.version() || view.lineage != Lineage::decode(at.tier.lineage()) {
            self.drains_as_of = None;
            return (Step::Idle, Some(now));
        }
        let (group_count, skipped_groups) = at.groups_in_head();
        let head = at.has_heads.then(|| NewHead {
            info: self.upkeep.next_head(now, at),
            group_count,
            skipped_groups,
            logs,
            copies: self.copies.copies(),
            commits: self.commits.take_notes(now_ms, untiered_since_ms, at),
        });
        // Allow more rounds in this upload only if all their logs fit into one commit command.
        let may_continue = backlog.len() + evictions.len() <= evictions_max(at, &view.root)
            && self.spare_bytes.0 >= 0
            && self.throttle.upload_bytes_per_s * OVERLAPPED_ROUND_S_MAX
                >= self.options.round_bytes as u64
            && !at.log.is_space_short();
        self.pipeline.next_round = NextRound::begin(backlog, &evictions, self.options, at.machine);
        if let ManifestChange::Add(round) = &mut change
            && may_continue
            && self.pipeline.next_round.is_some()
        {
            (round.is_continued, self.pipeline.rounds_left) = (true, ROUNDS_MAX - 1);
        }
        let commit = TierCommit { base_version: view.version, root: Bytes::new(), evictions };
        let is_rebuild = matches!(change, ManifestChange::Rebuild { .. });
        let nonce = self.upkeep.custody.next_nonce(now);
        at.submit(JobOwner::Step, TierTask::Upload(Box::new(Upload { view, nonce, change, head })));
        let step =
            Step::Uploading { commit: adds_objects.then_some(commit), is_rebuild, began_at: now };
        (step, self.pipeline.next_round.is_some().then_some(now))
    }

    /// Called when the job that the step waits for has ended.
    pub(crate) fn on_completed(&mut self, now: Instant, result: TierResult) {
        self.pipeline.rounds_left = 0;
        if let Step::Uploading { began_at, .. } = self.step {
            self.upkeep.garbage.rewrites.on_uploaded(began_at..now, &result);
            self.monitor.on_written(now, &result);
        } else if self.upkeep.maintenance.stage().is_none() {
            // Skipped during an operator's task, which a leadership transfer would interrupt.
            self.monitor.on_inspected(now, &result);
        }
        if let Step::Uploading { is_rebuild: true, began_at, .. } = self.step {
            self.upkeep.garbage.on_rebuilt(began_at..now, result.as_ref().err());
        }
        (self.step, self.resume_at) = match (std::mem::take(&mut self.step), result) {
            (
                Step::Uploading { commit, began_at, .. },
                Ok(TierOutput::Uploaded(root, store, report)),
            ) => {
                self.upkeep.garbage.on_uploaded(&report);
                if !store.is_full {
                    self.commits.on_stored();
                }
                self.upkeep.custody.on_written(now, store);
                self.upkeep.head_at = began_at;
                if let bytes @ 1.. = std::mem::take(&mut self.pipeline.bytes) as u64
                    && self.pipeline.began_full
                {
                    self.throttle.on_uploaded(bytes, now.since(self.began_at));
                }
                if let Some(next) = &mut self.pipeline.next_round {
                    next.base_root = Some(root.clone());
                }
                let step =
                    commit.map_or(Step::Idle, |commit| Step::commit(TierCommit { root, ..commit }));
                // Ask for another turn at once, in which the proposer picks up the commit.
                (step, Some(now + Duration::from_nanos(1)))
            }
            (_, Ok(output)) => {
                self.upkeep.on_completed(now, output);
                (Step::Idle, Some(now))
            }
            (step, Err(error)) => {
                let purges = self.upkeep.on_failed(&error, matches!(step, Step::Uploading { .. }));
                if purges { (Step::Idle, Some(now)) } else { self.fail(now, error.text) }
            }
        };
    }

    fn note_success(&mut self) {
        (self.failures, self.progress.error) = (0, None);
        if let Some(began) = self.drains_as_of.take().filter(|_| !self.pipeline.has_backlog) {
            (self.drained_at, self.behind_since) = (Some(began), None);
        }
    }

    fn fail(&mut self, now: Instant, error: String) -> Next {
        self.failures += 1;
        if self.failures.is_power_of_two() {
            warn!(failures = self.failures, error, "records cannot be tiered, and stay on disk");
        }
        (self.progress.error, self.drains_as_of) = (Some(error), None);
        let pause = self.interval * (1 << self.failures.min(BACKOFF_DOUBLINGS_MAX));
        (Step::Idle, Some(now + pause))
    }
}

/// The current size limit of a commit command. On a full disk, the command must fit the space that
/// the log keeps in reserve.
pub(crate) fn commit_bytes_max(log: &Log) -> usize {
    if log.has_room_for_copies() { COMMIT_BYTES_MAX } else { loggos_log::RESERVED_ENTRY_BYTES / 2 }
}

/// The maximum number of logs that fit into one commit command.
fn evictions_max(at: &TieringContext<'_>, root: &Bytes) -> usize {
    let block = TierCommit::OVERHEAD_BYTES_MAX + root.len() + ROOT_GROWTH_BYTES_MAX;
    let fixed = BATCH_HEADER_SIZE + command_size_max(block);
    let room = at.options.value_bytes_max().min(commit_bytes_max(at.log)).saturating_sub(fixed);
    (room / Eviction::ENCODED_BYTES_MAX).max(1)
}
