//! Tiering: the leader moves the records that are beyond their local retention to an object store.
//!
//! Owned by the proposer. It repeats four steps:
//!
//! 1. A [`survey`] of all logs finds those with records to move.
//! 2. A [`round`] collects such records from the oldest slots, sorted by log.
//! 3. The worker uploads them with a new index, and reads everything back.
//! 4. One command replaces the root of the manifest and advances the logs' first local positions.
//!
//! During the last two steps of a full round, it already collects the [`next_round`].
//!
//! Only the command frees slots, and every replica then reclaims segments as after a trim. So a
//! crash or a new leader between any two steps leaves nothing but orphans, which [`garbage`]
//! removes. Records that are trimmed within their local retention are never uploaded.
//!
//! Guarantee: at most two rounds are in memory, and nothing here makes an append wait. After a
//! round that was not full, the next one waits for a round's worth of appends or for the flush
//! interval, so the number of requests follows bytes.

mod garbage;
mod link;
mod next_round;
mod pace;
mod round;
mod scan;
mod survey;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::Instant;
use loggos_base::limits::{KIB, MIB};
use loggos_base::rng::Rng;
use loggos_io::Io;
use loggos_io::tier::{TierOutput, TierResult, TierTask, TierView};
use loggos_log::Log;
use loggos_protocol::tier::TierProgress;
use loggos_state::{
    BATCH_HEADER_SIZE, Eviction, StateMachine, Tier, TierChange, TierCommit, command_size_max,
};
use tracing::{debug, warn};

use super::NodeOptions;
use super::apply::cache::SlotCache;
use super::catch_up::log_reader::LogReader;
use garbage::GarbageCollector;
pub(crate) use link::{JobOwner, TierLink};
use next_round::NextRound;
use pace::Pace;
use round::Round;
use scan::{Scan, ScanStep};
use survey::{DueLog, Findings, Survey};

/// The largest commit. It fits beside the commands of a batch that clients have filled.
const COMMIT_BYTES_MAX: usize = 768 * KIB;
/// An upload adds at most one index to the root, whose entry takes less than this.
const ROOT_GROWTH_BYTES_MAX: usize = 80;
/// Between surveys the leader pauses this long for each log, which is many times their cost.
const SURVEY_PAUSE_PER_LOG: Duration = Duration::from_micros(10);
/// After failures the pause doubles at most this often.
const BACKOFF_DOUBLINGS_MAX: u32 = 4;

/// The sizes in which a leader moves records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieringOptions {
    /// About this many bytes of records are sorted in memory and uploaded together.
    pub round_bytes: usize,
    /// A block ends once it has this many bytes. Reading one record downloads its block.
    pub block_bytes: usize,
}

impl Default for TieringOptions {
    fn default() -> TieringOptions {
        TieringOptions { round_bytes: 64 * MIB, block_bytes: 512 * KIB }
    }
}

/// The parts of the node that tiering works with.
pub(crate) struct TieringContext<'a> {
    pub options: &'a NodeOptions,
    pub machine: &'a StateMachine,
    pub tier: &'a Tier,
    pub cache: &'a SlotCache,
    pub log: &'a mut Log,
    pub reader: &'a mut LogReader,
    pub link: &'a mut TierLink,
}

impl TieringContext<'_> {
    fn submit(&mut self, owner: JobOwner, task: TierTask) {
        self.link.submit(self.options, owner, &self.tier.settings().url, task);
    }
}

#[derive(Default)]
enum Step {
    #[default]
    Idle,
    Surveying(Survey),
    Scanning(Arc<TierView>, Vec<DueLog>, Box<Scan>),
    /// The commit still lacks its root.
    Uploading(TierCommit),
    /// Waits until the manifest has left `base_version`. The block is taken when it is proposed.
    Committing {
        base_version: u64,
        block: Option<Vec<u8>>,
    },
}

impl Step {
    fn commit(commit: TierCommit) -> Step {
        let base_version = commit.base_version;
        Step::Committing { base_version, block: Some(TierChange::Commit(commit).encode()) }
    }
}

/// The tiering of a group, as far as this replica leads it.
pub(crate) struct Tiering {
    pub(crate) options: TieringOptions,
    /// The shortest pause between surveys that find nothing to do.
    interval: Duration,
    nonces: Rng,
    step: Step,
    next_round: Option<NextRound>,
    /// When the step continues, unless it waits for a completion.
    resume_at: Option<Instant>,
    /// When the last round began, if it moved everything that was due.
    drained_at: Option<Instant>,
    /// When the last round began, and how fast it is uploaded.
    began_at: Instant,
    pace: Pace,
    /// The bytes of the slots that were applied since the last round began.
    applied_bytes: usize,
    /// When the leader last had nothing left to upload, if it has something now.
    behind_since: Option<Instant>,
    /// The present round covers everything that was due at this time.
    drains_as_of: Option<Instant>,
    failures: u32,
    progress: TierProgress,
    pub(crate) garbage: GarbageCollector,
}

impl Tiering {
    pub(crate) fn new(options: &NodeOptions) -> Tiering {
        Tiering {
            options: TieringOptions::default(),
            interval: options.paxos.election_timeout / 2,
            nonces: Rng::new(options.seed ^ u64::from(options.identity.node.0).rotate_right(16)),
            step: Step::Idle,
            next_round: None,
            resume_at: Some(Instant::default()),
            drained_at: None,
            began_at: Instant::default(),
            pace: Pace::default(),
            applied_bytes: 0,
            behind_since: None,
            drains_as_of: None,
            failures: 0,
            progress: TierProgress::default(),
            garbage: GarbageCollector::default(),
        }
    }

    pub(crate) fn progress(&self, now: Instant) -> TierProgress {
        let mut progress = self.progress.clone();
        progress.lag_ms = self.behind_since.map_or(0, |since| now.since(since).as_millis() as u64);
        self.garbage.report(&mut progress);
        progress
    }

    #[inline]
    pub(crate) fn note_applied(&mut self, bytes: usize) {
        self.applied_bytes += bytes;
    }

    /// This replica has stopped leading. An upload under way is kept, because it holds the memory
    /// of a round. It counts if this replica leads again before anybody else has committed.
    pub(crate) fn stop(&mut self, reader: &mut LogReader) {
        reader.end_scan();
        self.next_round = None;
        if !matches!(self.step, Step::Uploading(_)) {
            (self.step, self.resume_at) = (Step::Idle, Some(Instant::default()));
        }
        (self.behind_since, self.drains_as_of, self.progress.error) = (None, None, None);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        [self.resume_at, self.garbage.next_deadline()].into_iter().flatten().min()
    }

    /// The block of the command that is to be proposed now, if there is one and its size `fits`.
    #[inline]
    pub(crate) fn take_commit(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<Vec<u8>> {
        let Step::Committing { block, .. } = &mut self.step else { return None };
        block.take_if(|block| fits(block.len()))
    }

    /// Takes one short step. To be called in every turn of a leader whose group has a tier.
    pub(crate) fn advance<I: Io>(&mut self, io: &mut I, at: &mut TieringContext<'_>) {
        let now = io.now();
        self.garbage.delete_expired(now, at);
        if self.resume_at.is_some_and(|resume_at| now < resume_at) {
            return;
        }
        let now_ms = io.time_of_day_ms();
        (self.step, self.resume_at) = match std::mem::take(&mut self.step) {
            Step::Idle => (Step::Surveying(Survey::begin(now_ms, at)), Some(now)),
            Step::Surveying(mut survey) => match survey.advance(at) {
                Some(findings) => self.begin_round(now, findings, at),
                None => (Step::Surveying(survey), Some(now)),
            },
            Step::Scanning(view, due, mut scan) => match scan.advance(io, at) {
                ScanStep::Continue(resume_at) => (Step::Scanning(view, due, scan), resume_at),
                ScanStep::Done(obstacle) => {
                    self.end_round(now, (view, due, scan.round), obstacle, at)
                }
            },
            Step::Committing { base_version, .. } if base_version != at.tier.version() => {
                self.note_success();
                (Step::Idle, Some(now))
            }
            // The disk has filled up since the round began. A smaller one fits its reserve.
            Step::Committing { block: Some(block), .. }
                if block.len() > commit_bytes_max(at.log) =>
            {
                self.drains_as_of = None;
                (Step::Idle, Some(now))
            }
            waiting @ (Step::Uploading(_) | Step::Committing { .. }) => {
                (waiting, self.next_round.as_mut().and_then(|next| next.advance(io, at)))
            }
        };
    }

    fn begin_round(
        &mut self,
        now: Instant,
        Findings { view, mut due, local_bytes, tiered_bytes }: Findings,
        at: &mut TieringContext<'_>,
    ) -> (Step, Option<Instant>) {
        (self.progress.local_bytes, self.progress.tiered_bytes) = (local_bytes, tiered_bytes);
        let view = Arc::new(view);
        let logs_max = evictions_max(at, &view.root);
        let begun = self.next_round.take().and_then(|next| next.confirm(&view.root, &due));
        let begun = begun.filter(|scan| scan.round.log_count() <= logs_max);
        if begun.is_none() {
            at.reader.end_scan();
        }
        // An upload takes the version too, unless uploads keep failing and leave ever more objects.
        let expects_upload = !due.is_empty() && self.failures == 0;
        if let Some(root) = self.garbage.take_root(view.version).filter(|_| !expects_upload) {
            let commit = TierCommit { base_version: view.version, root, evictions: Vec::new() };
            if due.is_empty() {
                self.garbage.search_soon();
            }
            return (Step::commit(commit), Some(now));
        }
        self.garbage.search_if_due(now, &view, at);
        if due.is_empty() {
            self.note_success();
            self.behind_since = None;
        } else {
            self.behind_since.get_or_insert(now);
        }
        let flush_interval = Duration::from_millis(at.tier.settings().flush_ms);
        let waits_for_more = self.drained_at.is_some_and(|at| now < at + flush_interval)
            && self.applied_bytes < self.options.round_bytes
            && at.log.has_room();
        if due.is_empty() || waits_for_more {
            let pause = SURVEY_PAUSE_PER_LOG * at.machine.logs().count() as u32;
            return (Step::Idle, Some(now + pause.max(self.interval)));
        }
        // A round that has already begun lacks the records that have become due since.
        self.drains_as_of = (due.len() <= logs_max && begun.is_none()).then_some(now);
        let has_caught_up = self.drained_at.is_some() || self.behind_since == Some(now);
        self.pace = if !at.log.has_room() {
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

    /// `obstacle` says why the scan could not read its next slot. The log repairs damage by itself,
    /// so the round ends before that slot, and a later one tries again.
    fn end_round(
        &mut self,
        now: Instant,
        (view, due, round): (Arc<TierView>, Vec<DueLog>, Round),
        obstacle: Option<String>,
        at: &mut TieringContext<'_>,
    ) -> (Step, Option<Instant>) {
        let is_full = round.is_full();
        self.drains_as_of.take_if(|_| is_full || obstacle.is_some());
        let spread = self.pace.spread(round.bytes());
        let (blocks, evictions) = round.finish();
        debug!(logs = evictions.len(), blocks = blocks.len(), "a round of tiering is collected");
        let commit = TierCommit { base_version: view.version, root: view.root.clone(), evictions };
        if !blocks.is_empty() {
            let nonce = self.nonces.next_u64();
            at.submit(JobOwner::Upload, TierTask::Upload { view, nonce, blocks, spread });
            // While the store is failing, the next round would most likely be collected in vain.
            if is_full && self.failures == 0 {
                self.next_round =
                    NextRound::begin(due, &commit.evictions, self.options, at.machine);
            }
            (Step::Uploading(commit), self.next_round.is_some().then_some(now))
        } else if !commit.evictions.is_empty() {
            (Step::commit(commit), Some(now))
        } else if let Some(obstacle) = obstacle {
            self.fail(now, obstacle)
        } else {
            self.note_success();
            (Step::Idle, Some(now + self.interval))
        }
    }

    pub(crate) fn on_uploaded(&mut self, now: Instant, result: TierResult) {
        (self.step, self.resume_at) = match (std::mem::take(&mut self.step), result) {
            (Step::Uploading(commit), Ok(TierOutput::Uploaded(root))) => {
                if let Some(next) = &mut self.next_round {
                    next.base_root = Some(root.clone());
                }
                // The proposer takes it in the next turn, which must not wait for an event.
                (Step::commit(TierCommit { root, ..commit }), Some(now + Duration::from_nanos(1)))
            }
            (_, Err(error)) => self.fail(now, error.text),
            _ => unreachable!("the step waits for its upload, which returns a root"),
        };
    }

    fn note_success(&mut self) {
        (self.failures, self.progress.error) = (0, None);
        if let Some(began) = self.drains_as_of.take() {
            (self.drained_at, self.behind_since) = (Some(began), None);
        }
    }

    fn fail(&mut self, now: Instant, error: String) -> (Step, Option<Instant>) {
        self.failures += 1;
        if self.failures.is_power_of_two() {
            warn!(failures = self.failures, error, "records cannot be tiered, and stay on disk");
        }
        (self.progress.error, self.drains_as_of) = (Some(error), None);
        let pause = self.interval * (1 << self.failures.min(BACKOFF_DOUBLINGS_MAX));
        (Step::Idle, Some(now + pause))
    }
}

/// The largest block of a commit that the log takes at present. Tiering must work on a full disk.
pub(crate) fn commit_bytes_max(log: &Log) -> usize {
    if log.has_room_for_copies() { COMMIT_BYTES_MAX } else { loggos_log::RESERVED_ENTRY_BYTES / 2 }
}

/// How many logs one commit can name.
fn evictions_max(at: &TieringContext<'_>, root: &Bytes) -> usize {
    let block = TierCommit::OVERHEAD_BYTES_MAX + root.len() + ROOT_GROWTH_BYTES_MAX;
    let fixed = BATCH_HEADER_SIZE + command_size_max(block);
    let room = at.options.value_bytes_max().min(commit_bytes_max(at.log)).saturating_sub(fixed);
    (room / Eviction::ENCODED_BYTES_MAX).max(1)
}
