//! Reclaims disk space by removing unneeded segments from the beginning of the log.
//!
//! [`crate::Log`] owns it; the node reports which slots are needed ([`Reclaimer::set_needs`]). A
//! segment is removed when all of these conditions hold:
//!
//! - its index footer is on disk, so each of its entries is applied or replaced;
//! - no slot in it has a record that is still retained;
//! - the slots that have trimmed, copied or tiered its records are durable here. A node applies a
//!   chosen slot before its own write ends, and the only survivor of a cluster could not fetch it
//!   again. This is waived if those entries cannot be written until space is freed;
//! - both checkpoints are known to be intact, and cover its slots, so damage to one of them is
//!   tolerated;
//! - every member of the cluster holds its slots durably and covers them by two checkpoints of its
//!   own, so nobody will ever ask for them; or more than [`LogOptions::held_bytes_max`] is kept for
//!   members that may ask. A member that is down keeps no more space in use than that: when it
//!   comes back, it gets a snapshot. A full disk keeps nothing for other members.
//!
//! The checkpoints may be older than the trim that has freed the segment: so a full disk gets space
//! without a new one. A restart from such a checkpoint counts the records as retained until it has
//! applied the trim again. A read of them fails meanwhile, as it does afterwards.
//!
//! The steps, each durable before the next one:
//!
//! 1. the promise file says in both copies that the log begins after the segment, and promises the
//!    ballots of its entries (`promise.rs`);
//! 2. the segment leaves the index, once no read and no scrub uses it;
//! 3. its file is removed, unless it is kept to be recycled (`recycle.rs`);
//! 4. the folder is flushed.
//!
//! A crash after step 1 leaves segments from before the start of the log. The next startup removes
//! them. Crash example for the order: the file is removed first, and the power fails; the log then
//! seems to have lost a segment, and startup fails.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use loggos_base::{Instant, Slot};
use loggos_io::{Disk, DiskEvent};
use tracing::info;

use super::recycle::DeadSegments;
use super::resource_retry::ResourceRetry;
use crate::error::LogFailure;
use crate::format::checkpoint::Coverage;
use crate::index::segment::FooterState;
#[cfg(doc)]
use crate::options::LogOptions;
use crate::read::reads::Reader;
use crate::repair::scrub::Scrubber;
use crate::shared::{Op, Shared};
use crate::write::checkpointer::Checkpointer;
use crate::write::promise::{LogStart, PromiseWriter};
use crate::write::writer::Writer;

/// The minimum interval between checks for removable segments, since their inputs may change with
/// every slot.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Slots without retained records trigger a checkpoint after this time, however few they are. Large
/// checkpoints wait longer, to keep their cost within [`LATE_COST_BYTES_PER_S`].
const UNCOVERED_WAIT_MIN: Duration = Duration::from_secs(5);
const LATE_COST_BYTES_PER_S: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemovalStep {
    /// Removing the first file of the queue.
    File,
    /// Making the removals durable.
    Folder,
}

/// The parts of a log that may use a segment, or decide over its removal.
pub(crate) struct SegmentUsers<'a> {
    pub promises: &'a mut PromiseWriter,
    pub checkpointer: &'a Checkpointer,
    pub writer: &'a Writer,
    pub scrubber: &'a mut Scrubber,
    pub reader: &'a mut Reader,
}

/// Removes segments, one at a time.
#[derive(Default)]
pub(crate) struct Reclaimer {
    /// In the present state, no slot up to here has a record that is still kept.
    dead_through: Slot,
    /// Every member covers the slots up to here by two checkpoints.
    covered_by_all: Slot,
    /// Whether the set of removable segments may have changed, and must be recomputed.
    must_look: bool,
    /// The earliest time for the next such check.
    look_at: Option<Instant>,
    /// A check that is due: `dead_through` as it was then, and the sequence of the last entry that
    /// must be durable first.
    due_look: Option<(Slot, u64)>,
    /// Whether newer checkpoints are worth writing to free segments, here or on a peer.
    wants_checkpoint: bool,
    /// Whether newer checkpoints would free local segments.
    frees_segments: bool,
    is_disk_full: bool,
    /// A dead slot that the checkpoints do not cover, and the deadline for covering it. The
    /// deadline is `None` once it has passed.
    uncovered: Option<(Slot, Option<Instant>)>,
    /// The number of leading segments without retained records.
    needless: u64,
    /// How many of the needless segments stay only because another member may ask for their slots.
    held: u64,
    dead: DeadSegments,
    /// The files that are to be removed, by number.
    removing: VecDeque<u64>,
    in_flight: Option<RemovalStep>,
    /// Files were removed, and the folder is not flushed since.
    must_sync: bool,
    pause_until: Option<Instant>,
    retry: ResourceRetry,
    removed: u64,
}

impl Reclaimer {
    /// Creates the reclaimer, and queues for removal the existing `segments` before the log's
    /// `start`.
    pub(crate) fn new(mut segments: Vec<u64>, start: LogStart) -> Reclaimer {
        segments.retain(|number| *number < start.segment);
        Reclaimer { removing: segments.into(), ..Reclaimer::default() }
    }

    /// The files that can be recycled.
    pub(crate) fn dead_mut(&mut self) -> &mut DeadSegments {
        &mut self.dead
    }

    /// How many files have left the log, and still take space.
    pub(crate) fn dead_count(&self) -> u64 {
        self.dead.count() + self.removing.len() as u64
    }

    /// Records which slots are needed. All retained records are in slot `keep_from` or later, and
    /// every other member has two checkpoints that cover the slots up to `covered_by_all`.
    pub(crate) fn set_needs(&mut self, keep_from: Slot, covered_by_all: Slot) {
        let dead_through = Slot(keep_from.0.saturating_sub(1));
        if (dead_through, covered_by_all) != (self.dead_through, self.covered_by_all) {
            (self.dead_through, self.covered_by_all) = (dead_through, covered_by_all);
            self.must_look = true;
        }
    }

    /// The first slot that may hold a retained record.
    pub(crate) fn keep_from(&self) -> Slot {
        self.dead_through.next()
    }

    /// Called when a checkpoint or an index footer has become durable. Schedules a new check for
    /// removable segments.
    pub(crate) fn note_progress(&mut self) {
        (self.must_look, self.wants_checkpoint, self.frees_segments) = (true, false, false);
    }

    /// Records whether the disk is full. If so, freeing even one segment justifies new checkpoints.
    pub(crate) fn set_disk_full(&mut self, is_full: bool) {
        self.must_look |= std::mem::replace(&mut self.is_disk_full, is_full) != is_full;
    }

    /// Whether checkpoints of the present state would free segments of this log.
    pub(crate) fn checkpoint_frees_segments(&self) -> bool {
        self.frees_segments && self.wants_checkpoint
    }

    /// Whether checkpoints of the present state would free segments, here or at a peer.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.wants_checkpoint
    }

    /// How many segments were removed since the log was opened.
    pub(crate) fn removed(&self) -> u64 {
        self.removed
    }

    /// The number of leading segments that have no retained records and are not removed yet.
    pub(crate) fn needless(&self) -> u64 {
        self.needless
    }

    /// How many segments stay only because another member may ask for their slots.
    pub(crate) fn held(&self) -> u64 {
        self.held
    }

    pub(crate) fn retry(&self) -> &ResourceRetry {
        &self.retry
    }

    /// When [`Reclaimer::advance`] must be called next, even if no I/O completes.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let look_at = self.look_at.filter(|_| self.must_look);
        let cover_at = self.uncovered.and_then(|(_, at)| at);
        let step_at = self.pause_until.max(look_at).or(cover_at);
        step_at.filter(|_| self.in_flight.is_none()).into_iter().chain(self.dead.deadline()).min()
    }

    /// Starts the next step, if there is one. `appended_bytes` is the total since the log was
    /// opened.
    pub(crate) fn advance<D: Disk>(
        &mut self,
        now: Instant,
        appended_bytes: u64,
        users: SegmentUsers<'_>,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        self.removing.extend(self.dead.release(now, appended_bytes, &shared.options, disk));
        if self.in_flight.is_some() || self.pause_until.is_some_and(|until| until > now) {
            return;
        }
        self.pause_until = None;
        let SegmentUsers { promises, checkpointer, writer, scrubber, reader } = users;
        let start = promises.log_start();
        if let Some((_, cover_at)) = &mut self.uncovered {
            self.must_look |= cover_at.take_if(|at| *at <= now).is_some();
        }
        if self.must_look && self.look_at.is_none_or(|at| at <= now) {
            self.look_at = Some(now + LOOK_INTERVAL);
            if !promises.is_moving_start() && self.due_look.is_none() {
                self.must_look = false;
                self.due_look = Some((self.dead_through, writer.last_sequence()));
            }
        }
        let waits_for_space = self.is_disk_full && !writer.has_write_in_flight();
        if let Some((dead_through, _)) =
            self.due_look.take_if(|(_, last)| *last <= shared.durable || waits_for_space)
        {
            self.look(now, dead_through.min(self.dead_through), promises, checkpointer, shared);
        }
        while let Some(first) = shared.index.segments().front().map(|first| first.number)
            && first < start.segment
            && scrubber.forget(first)
            && reader.forget(first, shared, disk)
        {
            shared.index.remove_first();
            if !self.dead.keep(first, &shared.options, disk) {
                self.removing.push_back(first);
            }
        }
        let step = match self.removing.front() {
            Some(number) => {
                let path = shared.segment_path(*number);
                disk.remove_async(shared.start(Op::Reclaim), &path);
                RemovalStep::File
            }
            None if self.must_sync => {
                disk.sync_folder_async(shared.start(Op::Reclaim), &shared.folder);
                RemovalStep::Folder
            }
            None => return,
        };
        self.in_flight = Some(step);
    }

    /// Advances the start of the log past all removable segments, and determines whether peers or
    /// old checkpoints hold back further ones.
    fn look(
        &mut self,
        now: Instant,
        dead_through: Slot,
        promises: &mut PromiseWriter,
        checkpointer: &Checkpointer,
        shared: &Shared,
    ) {
        let start = promises.log_start();
        let behind = |coverage: Option<Coverage>, covered_by_all: Slot| match coverage {
            Some(Coverage { slot, segment }) => {
                let slot = slot.min(dead_through).min(covered_by_all);
                start_behind(start, Coverage { slot, segment }, shared)
            }
            None => start,
        };
        let coverage = checkpointer.coverage();
        let without_members = behind(coverage, Slot::MAX).segment;
        let held_bytes_max = if self.is_disk_full { 0 } else { shared.options.held_bytes_max };
        let held_max = held_bytes_max / shared.options.segment_bytes;
        let over_bound = coverage.map(|Coverage { slot, .. }| Coverage {
            slot,
            segment: without_members.saturating_sub(held_max),
        });
        let covered = behind(coverage, self.covered_by_all);
        let over_bound = behind(over_bound, Slot::MAX);
        let next = if over_bound.segment > covered.segment { over_bound } else { covered };
        if next.segment > start.segment {
            promises.queue_start(next, shared.index.ballot_max());
        }
        self.held = without_members - next.segment;
        let (slot, segment) = (shared.index.applied(), shared.index.active().number);
        let present = Coverage { slot, segment };
        // Assume that the peers write new checkpoints too, since they make the same decision.
        let with_new_checkpoints = behind(Some(present), Slot::MAX).segment;
        self.needless = with_new_checkpoints.max(without_members) - next.segment;
        let covered = coverage.map_or(Slot::NONE, |coverage| coverage.slot).max(start.trimmed);
        let freed = with_new_checkpoints.saturating_sub(without_members).max(held_by_peers(
            covered,
            dead_through,
            shared,
        ));
        let freed_bytes = freed.saturating_mul(shared.options.segment_bytes);
        let cost_bytes = checkpointer.cost_bytes(&shared.options);
        let may_hold_peers = shared.options.has_peers && segment > LogStart::FIRST.segment;
        let is_late = may_hold_peers && self.is_coverage_late(now, covered, cost_bytes);
        self.frees_segments = with_new_checkpoints > without_members;
        self.wants_checkpoint = is_late
            || (freed_bytes > 0 && freed_bytes >= cost_bytes)
            || (self.frees_segments && self.is_disk_full);
    }

    /// Whether a dead slot has stayed above `covered` for too long. One slot can pin many segments
    /// on a peer that received it first and then caught up on older slots.
    fn is_coverage_late(&mut self, now: Instant, covered: Slot, cost_bytes: u64) -> bool {
        _ = self.uncovered.take_if(|(slot, _)| *slot <= covered);
        if covered >= self.dead_through {
            return false;
        }
        let wait = Duration::from_secs(cost_bytes / LATE_COST_BYTES_PER_S).max(UNCOVERED_WAIT_MIN);
        self.uncovered.get_or_insert((self.dead_through, Some(now + wait))).1.is_none()
    }

    /// Handles the completion of a step.
    ///
    /// # Errors
    /// The step has failed for a reason other than a lack of disk space or file descriptors.
    pub(crate) fn on_step(
        &mut self,
        now: Instant,
        event: DiskEvent,
        shared: &Shared,
    ) -> Result<(), LogFailure> {
        let step = self.in_flight.take().expect("a step was started");
        let doing = match (step, self.removing.front()) {
            (RemovalStep::File, Some(number)) => {
                format!("removing {}", shared.segment_path(*number))
            }
            _ => format!("flushing {}", shared.folder),
        };
        match event.result {
            Err(error)
                if error.is_out_of_files() || (error.is_full() && step == RemovalStep::File) =>
            {
                self.pause_until = Some(self.retry.failed(now, &doing, &error));
                return Ok(());
            }
            // Something else has already removed the file.
            Err(error) if error.source.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(LogFailure::failed(&doing, &error)),
            Ok(_) => {}
        }
        self.retry.succeeded(&doing);
        self.must_sync = step == RemovalStep::File;
        if step == RemovalStep::File
            && let Some(number) = self.removing.pop_front()
        {
            self.removed += 1;
            info!(
                segment = number,
                folder = shared.folder,
                "removed a segment that is no longer needed"
            );
        }
        Ok(())
    }
}

/// About how many segments the other members keep because this one's checkpoints cover only the
/// slots up to `covered`.
///
/// This can differ from the number that checkpoints would free locally. For example, this member
/// received the newest slots first, so its first segment has retained records and the older slots
/// come after it. In an idle cluster it would never write a checkpoint for its own sake, and the
/// others would keep their segments forever.
fn held_by_peers(covered: Slot, dead_through: Slot, shared: &Shared) -> u64 {
    if !shared.options.has_peers || covered >= dead_through {
        return 0;
    }
    if covered < shared.index.snapshot() {
        // A snapshot skipped these slots, so their size is unknown. Assume the worst.
        return u64::MAX;
    }
    let overlaps = |(low, high): &(Slot, Slot)| *low <= dead_through && covered < *high;
    let slots = shared.index.segments().iter().filter_map(|segment| segment.slots);
    // Subtract one, because the first and last of these segments also hold other slots.
    (slots.filter(overlaps).count() as u64).saturating_sub(1)
}

/// The start of the log after removing the leading segments that precede `needless.segment` and
/// hold no slot above `needless.slot`.
fn start_behind(start: LogStart, needless: Coverage, shared: &Shared) -> LogStart {
    let mut next = start;
    let segments = shared.index.segments().iter();
    for segment in segments.skip_while(|segment| segment.number < start.segment) {
        let is_dead = segment.footer == FooterState::Written && segment.slot_max <= needless.slot;
        if !is_dead || segment.number >= needless.segment {
            break;
        }
        next = LogStart {
            segment: segment.number + 1,
            sequence: segment.first_sequence + u64::from(segment.count),
            previous: segment.last,
            trimmed: next.trimmed.max(segment.slot_max),
        };
    }
    // Segments with only sync entries are removed later, together with the segments after them.
    if next.trimmed > start.trimmed { next } else { start }
}
