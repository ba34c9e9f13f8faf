//! Preallocates segments in the background: creates each under a temporary name, reserves it, fills
//! it with zeros, flushes and renames it, and flushes the folder. So an append never changes file
//! metadata, and a half-made segment is never mistaken for a whole one.
//!
//! If the file of a dead segment is available, that is used instead, without zeros (`recycle.rs`).
//!
//! The filling is throttled so that it does not disturb commits: one small chunk is in flight, and
//! a pause follows each, unless the log has used more bytes than were filled since. Then the
//! filling goes on at once, to keep up with the log. Every flush of the disk waits for the chunk in
//! flight, so a large chunk slows commits (measured with three replicas on one disk and 256 appends
//! in flight: chunks of 1 MiB gave a p99 of 2.1 ms, chunks of 256 KiB 1.3 ms).
//!
//! Zeros are for speed only. A reserved block that is not filled reads as zeros too, and a durable
//! write to it is as durable, but it changes the file's metadata (measured: 4 KiB in 120 us instead
//! of 80 us). So the filling ends early where it costs more than it saves: when the log's writes
//! are large (everything would be written twice, to save a negligible time per write), and when the
//! log is about to run out of segments, since entries would have to wait.
//!
//! Where the disk is the bottleneck, filling costs a busy log nearly half of its throughput:
//! everything is written twice, and every flush waits for both. So the log fills a larger reserve
//! ([`LogOptions::preallocate_bytes`]) while it is idle, at a gentle pace. The next append stops
//! that, and a burst then writes to the preallocated segments.
//!
//! A disk counts as full while there is still space for routine checkpoints ([`space_reserve`]),
//! and while the files of `reserve.rs` wait for space. If a trim would not fit otherwise, the next
//! segment is created with a hole (`sparse.rs`).
//!
//! `format --preallocate-bytes` can make thousands of segments, so only the next ones are kept
//! open. Each time the log moves on to one of them, another one is opened after the others, long
//! before the log needs it.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, KIB, MIB};
use loggos_base::{BlockBuf, Instant, Slot};
use loggos_io::{Disk, DiskError, DiskEvent, FileId, FileOptions, Sync, WritePart};
use tracing::{debug, warn};

use super::headroom::{Reordering, SegmentCounts, headroom, out_of_order};
use super::recycle::{DeadSegments, Recycling, RecyclingStep};
use super::resource_retry::{RESOURCE_RETRY_INTERVAL, ResourceRetry};
use super::sparse::marker_name;
use crate::error::LogFailure;
use crate::format::headers::{segment_name, segment_temporary};
use crate::format::old_sectors::OldSectors;
use crate::index::segment::Segment;
use crate::options::{FREE_SEGMENTS_MIN, LogOptions, PREALLOCATE_PAUSE, PREALLOCATED_SEGMENTS_MAX};
use crate::read::reads::Reader;
use crate::shared::{Hole, Op, Shared};

/// The size of each zero-filling write when there is no hurry.
const FILL_BYTES: usize = 64 * KIB;
/// The size of each zero-filling write when filling has fallen behind the log.
const FILL_BYTES_BEHIND: usize = 256 * KIB;
/// The size of each zero-filling write while entries wait, or soon will, for a segment that cannot
/// be used before it is filled.
const FILL_BYTES_URGENT: usize = MIB;
/// The log counts as idle after this long with no append and no write in flight. A client that
/// appends sequentially never leaves such a gap, however slow the disk is.
const IDLE_AFTER: Duration = Duration::from_millis(250);
/// How long to wait before growing the idle reserve again after free space was too low.
const FREE_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How often free space is measured, to notice other users of the disk filling it.
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);

/// How many preallocated segments are kept open, so that the log can switch segments without
/// waiting. One is not enough, because a few large entries can fill a small segment before the next
/// is open.
pub(crate) const SPARES_OPEN_MAX: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AllocationStage {
    /// Renames a dead segment to the temporary name.
    Adopt,
    Open,
    Recycle,
    /// Removes a dead segment that cannot be recycled, so that a new file can be created.
    Discard,
    Reserve,
    Fill,
    /// A sparse segment goes through this stage and the next two instead of `Reserve` and `Fill`.
    /// They create its marker, make that durable, and write the last block to set the file's
    /// length.
    Mark,
    SyncMarker,
    Extend,
    Flush,
    Rename,
    SyncFolder,
}

/// The segment that is being made.
struct Allocation {
    number: u64,
    stage: AllocationStage,
    file: Option<FileId>,
    recycling: Option<Recycling>,
    filled: u64,
    /// The whole file is reserved, so it can be used as it is.
    reserved: bool,
    is_sparse: bool,
    /// The size of the chunk in flight.
    chunk: usize,
    /// The pause after that chunk.
    pause: Duration,
    /// The log's appended byte count when this allocation began, or when it last served only the
    /// idle reserve.
    appended_at_start: u64,
}

impl Allocation {
    fn new(number: u64, appended_at_start: u64) -> Allocation {
        Allocation {
            number,
            stage: AllocationStage::Open,
            file: None,
            recycling: None,
            filled: 0,
            reserved: false,
            is_sparse: false,
            chunk: 0,
            pause: PREALLOCATE_PAUSE,
            appended_at_start,
        }
    }

    fn recycling(&mut self) -> &mut Recycling {
        self.recycling.as_mut().expect("this stage belongs to a recycling")
    }

    /// Whether filling is failing to stay ahead of the log's growth.
    fn is_behind(&self, appended: u64) -> bool {
        let used = appended - self.appended_at_start;
        used + used / 4 > self.filled
    }
}

/// Why another segment is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demand {
    None,
    /// For the reserve that is filled while the log is idle.
    IdleReserve,
    /// For the spare segments that always exist.
    Spare,
    /// Entries are waiting for the segment, or soon will be.
    Urgent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FillPriority {
    Background,
    Behind,
    Urgent,
}

impl FillPriority {
    fn chunk(self) -> usize {
        match self {
            FillPriority::Background => FILL_BYTES,
            FillPriority::Behind => FILL_BYTES_BEHIND,
            FillPriority::Urgent => FILL_BYTES_URGENT,
        }
    }
}

/// What the log is doing in this turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogActivity {
    /// Bytes appended since the log was opened.
    pub appended_bytes: u64,
    /// A write is in flight or queued.
    pub is_writing: bool,
    pub write_bytes_mean: usize,
    /// The size of the last checkpoint.
    pub checkpoint_bytes: u64,
    /// At most how much the state has grown since then, or 0 without compacted logs. The bound can
    /// be far too high, and only a cleaning depends on the space that it protects.
    pub state_growth_bytes: u64,
    /// The first slot that may hold a retained record.
    pub keep_from: Slot,
    /// The reserve for checkpoints waits for disk space.
    pub is_reserve_short: bool,
    /// A damaged entry was found since the log was opened.
    pub has_damage: bool,
    /// Whether the log needs a sparse segment if the disk has no space for a whole one.
    pub needs_last_blocks: bool,
}

/// The free space that segments must leave for two checkpoints, with room for them to grow. If the
/// state has outgrown the last checkpoint, both files will also keep that much more space for good.
fn space_reserve(activity: &LogActivity, segment_bytes: u64) -> u64 {
    let growth = activity.state_growth_bytes;
    ((activity.checkpoint_bytes + growth) * 4 + growth * 2).max(segment_bytes / 8)
}

/// Whether a dead segment's file has no old-sector table yet, and so needs new blocks to be
/// recycled. If the disk has none, the file is zero-filled instead of removed, since another
/// program could take the freed space. It does not count as reserved, so the filling never ends
/// early.
fn has_no_table<D: Disk>(file: FileId, options: &LogOptions, disk: &mut D) -> bool {
    disk.len(file).is_ok_and(|length| length == options.segment_bytes)
}

/// Tracks how long the log has been idle, from its activity in each turn.
#[derive(Clone, Copy, Debug, Default)]
struct IdleDetector {
    appended: u64,
    was_writing: bool,
    since: Option<Instant>,
}

impl IdleDetector {
    /// Returns when the log became idle, or `now` if it is active.
    fn update(&mut self, now: Instant, activity: LogActivity) -> Instant {
        let LogActivity { appended_bytes: appended, is_writing, .. } = activity;
        let was_active = appended != self.appended || is_writing || self.was_writing;
        let since = self.since.filter(|_| !was_active).unwrap_or(now);
        *self = IdleDetector { appended, was_writing: is_writing, since: Some(since) };
        since
    }
}

/// Creates and opens the segments that follow the active one.
pub(crate) struct SegmentAllocator {
    last_segment: u64,
    /// The open spare segments that follow the active one.
    spares: VecDeque<(u64, FileId)>,
    /// The highest segment that is open, was open, or is being opened.
    opened_through: u64,
    /// Whether the segment `opened_through` is still being opened.
    is_opening: bool,
    /// When to retry an open that failed for lack of file descriptors.
    reopen_at: Option<Instant>,
    open_retry: ResourceRetry,
    allocation: Option<Allocation>,
    in_flight: bool,
    zeros: Option<Rc<BlockBuf>>,
    /// The next step waits until then, unless it is urgent.
    pause_until: Option<Instant>,
    /// Whether the last attempt failed for lack of disk space or file descriptors.
    is_full: bool,
    /// The highest segment number that would fit on the disk, as last measured.
    last_possible: Option<u64>,
    /// Whether fewer than [`FREE_SEGMENTS_MIN`] more segments fit on the disk, besides the
    /// headroom.
    is_near_end: bool,
    /// The current [`headroom`]. It stays 0 until the disk is nearly full, because every spare
    /// segment slows startup.
    headroom: u64,
    /// The headroom to allocate. It never decreases during an allocation, because an abandoned
    /// allocation would keep its deadline due and the disk marked as full forever.
    wanted_headroom: u64,
    pub has_compacted_logs: bool,
    pub(super) reordering: Reordering,
    /// When the free space is measured again. Other groups and programs use it too.
    measure_at: Instant,
    is_measurement_due: bool,
    retry: ResourceRetry,
    full_count: u64,
    unfilled_bytes: u64,
    recycled: u64,
    idle: IdleDetector,
    /// When the reserve may grow again, if the log stays idle.
    reserve_at: Option<Instant>,
    /// The idle reserve does not grow before this time, because free space was low.
    no_space_until: Option<Instant>,
    /// The idle reserve is disabled, because the disk cannot report its free space.
    no_reserve: bool,
    /// An almost empty log needs no spares: the rest of its first segment is its reserve.
    pub defers_spares: bool,
}

impl SegmentAllocator {
    /// Creates the allocator for a log whose segments exist up to `last_segment`. `spares` are the
    /// open segments after the `active` one, in order.
    pub(crate) fn new(
        active: u64,
        last_segment: u64,
        spares: VecDeque<(u64, FileId)>,
        has_hole: bool,
    ) -> SegmentAllocator {
        let opened_through = spares.back().map_or(active, |(number, _)| *number);
        assert!(opened_through <= last_segment, "an open segment exists");
        SegmentAllocator {
            last_segment,
            spares,
            opened_through,
            is_opening: false,
            reopen_at: None,
            open_retry: ResourceRetry::default(),
            allocation: None,
            in_flight: false,
            zeros: None,
            pause_until: None,
            is_full: has_hole,
            last_possible: None,
            is_near_end: false,
            headroom: 0,
            wanted_headroom: 0,
            has_compacted_logs: false,
            reordering: Reordering::new(last_segment.saturating_sub(active)),
            measure_at: Instant::default(),
            is_measurement_due: false,
            retry: ResourceRetry::default(),
            full_count: 0,
            unfilled_bytes: 0,
            recycled: 0,
            idle: IdleDetector::default(),
            reserve_at: None,
            no_space_until: None,
            no_reserve: false,
            defers_spares: false,
        }
    }

    /// The highest segment that exists.
    pub(crate) fn last_segment(&self) -> u64 {
        self.last_segment
    }

    /// Whether the last attempt failed for lack of disk space or file descriptors.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    #[inline]
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.is_full || self.is_near_end
    }

    /// How many spare segments appends must leave unused, besides the reserve for trims.
    #[inline]
    pub(crate) fn headroom(&self) -> u64 {
        self.headroom
    }

    /// The highest segment that exists, or already has its disk space and soon will.
    pub(crate) fn last_secured_segment(&self) -> u64 {
        let is_secured = |next: &Allocation| next.reserved || next.recycling.is_some();
        let has_next = !self.is_full && self.allocation.as_ref().is_some_and(is_secured);
        self.last_segment + u64::from(has_next)
    }

    /// The last segment for which the disk is expected to have space; 0 if it is full.
    pub(crate) fn last_possible_segment(&self) -> u64 {
        self.last_possible.filter(|_| !self.is_full).unwrap_or(0)
    }

    pub(crate) fn full_count(&self) -> u64 {
        self.full_count
    }

    pub(crate) fn retries(&self) -> [&ResourceRetry; 2] {
        [&self.retry, &self.open_retry]
    }

    /// Bytes of segments that were reserved and not filled with zeros.
    pub(crate) fn unfilled_bytes(&self) -> u64 {
        self.unfilled_bytes
    }

    /// How many dead segments were used again.
    pub(crate) fn recycled(&self) -> u64 {
        self.recycled
    }

    /// Takes the file of a preallocated segment, if it is open. Otherwise the log receives the file
    /// when its open completes.
    pub(crate) fn take(&mut self, number: u64) -> Option<FileId> {
        let (front, file) = *self.spares.front()?;
        assert!(front >= number, "segments are taken in order");
        (front == number).then(|| {
            self.spares.pop_front();
            file
        })
    }

    /// Keeps an open segment until the log needs it.
    pub(crate) fn keep(&mut self, number: u64, file: FileId) {
        self.spares.push_back((number, file));
    }

    /// When the next delayed step or retry is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let paused = self.pause_until.filter(|_| self.allocation.is_some() && !self.in_flight);
        // Growing the idle reserve must wait for both times.
        let step_at = self.reserve_at.max(paused);
        step_at.into_iter().chain(self.reopen_at).min()
    }

    // ---- opening preallocated segments ------------------------------------------------------

    /// Opens the next preallocated segment, if fewer are open than should be.
    pub(crate) fn open_next<D: Disk>(&mut self, now: Instant, shared: &mut Shared, disk: &mut D) {
        let next = self.opened_through + 1;
        let wanted_through = shared.index.active().number + SPARES_OPEN_MAX;
        if self.is_opening || next > self.last_segment || next > wanted_through {
            return;
        }
        if self.reopen_at.is_some_and(|at| at > now) {
            return;
        }
        self.reopen_at = None;
        (self.opened_through, self.is_opening) = (next, true);
        let path = shared.segment_path(next);
        disk.open_async(shared.start(Op::OpenSpare), &path, FileOptions::ReadWrite);
    }

    /// Handles the completion of an open. Returns the segment, or `None` if the open will be
    /// retried.
    pub(crate) fn on_open<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        shared: &mut Shared,
        reader: &mut Reader,
        disk: &mut D,
    ) -> Result<Option<(u64, FileId)>, LogFailure> {
        let number = self.opened_through;
        self.is_opening = false;
        let doing = format!("opening {}", segment_name(number));
        match event.result {
            Ok(file) => {
                self.open_retry.succeeded(&"opening preallocated segments");
                Ok(Some((number, FileId(file))))
            }
            Err(error) if error.is_out_of_files() => {
                self.opened_through = number - 1;
                let later = self.open_retry.failed(now, &doing, &error);
                self.reopen_at = Some(reader.release_file(now, later, shared, disk));
                Ok(None)
            }
            Err(error) => Err(LogFailure::failed(&doing, &error)),
        }
    }

    // ---- creating segments ------------------------------------------------------------------

    /// Whether the headroom is in use, and a dead segment could refill it. A sparse or half-made
    /// segment needs free blocks instead.
    fn lacks_headroom(&self, shared: &Shared) -> bool {
        let is_begun = |next: &Allocation| next.file.is_some();
        self.headroom > 0
            && self.last_segment <= shared.index.active().number + self.headroom
            && shared.hole.is_none()
            && !(self.is_full && self.allocation.as_ref().is_some_and(is_begun))
    }

    /// Starts the next step, if it is time.
    pub(crate) fn advance<D: Disk>(
        &mut self,
        now: Instant,
        activity: LogActivity,
        dead: &mut DeadSegments,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        self.open_next(now, shared, disk);
        let idle_since = self.idle.update(now, activity);
        self.reserve_at = None;
        let last_segment = self.last_segment;
        let measure =
            |options: &LogOptions, disk: &D| last_segment + free_segments(&activity, options, disk);
        let used = shared.index.segments().len();
        let mut headroom = headroom(used, self.has_compacted_logs);
        // A measurement during an allocation would miss that segment. Avoid it only when the disk
        // is nearly full, where the error matters.
        let may_measure = !self.is_near_end || self.allocation.is_none();
        if self.measure_at <= now {
            (self.measure_at, self.is_measurement_due) = (now + MEASURE_INTERVAL, true);
            let segments = self.has_compacted_logs.then(|| shared.index.segments());
            self.reordering.needed =
                segments.map_or(0, |all| out_of_order(all, activity.keep_from));
        }
        if self.is_measurement_due && headroom > 0 && may_measure {
            (self.last_possible, self.is_measurement_due) = (None, false);
        }
        let end = *self.last_possible.get_or_insert_with(|| measure(&shared.options, disk));
        let free = end.saturating_sub(shared.index.active().number);
        if headroom > 0 {
            let spares = last_segment.saturating_sub(shared.index.active().number);
            self.reordering.update(SegmentCounts { used: used as u64, free, spares }, headroom);
            headroom += self.reordering.granted;
        }
        self.is_near_end = FREE_SEGMENTS_MIN + headroom > free;
        self.headroom = if self.is_near_end { headroom } else { 0 };
        if self.headroom > self.wanted_headroom || self.allocation.is_none() {
            self.wanted_headroom = self.headroom;
        }
        dead.is_one_needed = self.lacks_headroom(shared) && !activity.is_reserve_short;
        if self.in_flight || shared.hole.is_some() {
            return;
        }
        let demand = self.demand(shared.index.active(), &shared.options);
        let is_time = match demand {
            Demand::None => false,
            Demand::IdleReserve => self.may_grow_reserve(now, idle_since, &shared.options, disk),
            Demand::Spare | Demand::Urgent => true,
        };
        if !is_time {
            self.zeros = None;
            return;
        }
        let (number, appended) = (self.last_segment + 1, activity.appended_bytes);
        let allocation = self.allocation.get_or_insert_with(|| Allocation::new(number, appended));
        allocation.pause = PREALLOCATE_PAUSE;
        if demand == Demand::IdleReserve {
            allocation.appended_at_start = appended;
            allocation.pause = shared.options.preallocate_pause;
        }
        let is_behind = allocation.is_behind(appended);
        let priority = match demand {
            Demand::Urgent => FillPriority::Urgent,
            _ if is_behind => FillPriority::Behind,
            _ => FillPriority::Background,
        };
        let skips_pause = !self.is_full && priority != FillPriority::Background;
        if self.pause_until.is_some_and(|until| until > now) && !skips_pause {
            return;
        }
        let needs_file =
            allocation.stage == AllocationStage::Open && allocation.recycling.is_none();
        let lacks_space = needs_file && {
            let last_possible = *self.last_possible.insert(measure(&shared.options, disk));
            activity.is_reserve_short || last_possible < number
        };
        if needs_file {
            allocation.is_sparse = false;
        }
        let has_stalled = self.is_full
            && !allocation.reserved
            && allocation.recycling.is_none()
            && matches!(allocation.stage, AllocationStage::Reserve | AllocationStage::Fill);
        // When the need is urgent, prefer a new file, which is ready sooner than a recycled one.
        let may_recycle = lacks_space || (needs_file && demand != Demand::Urgent);
        if may_recycle && let Some(dead) = dead.take() {
            allocation.recycling = Some(Recycling::new(dead, activity.has_damage, &shared.options));
            allocation.stage = AllocationStage::Adopt;
        } else if activity.needs_last_blocks && (lacks_space || has_stalled) {
            allocation.is_sparse = true;
            if has_stalled {
                allocation.stage = AllocationStage::Mark;
            }
        } else if lacks_space {
            let source = io::ErrorKind::StorageFull.into();
            let error = DiskError {
                what: "the remaining space is reserved for checkpoints".to_owned(),
                source,
            };
            return self.wait(now, "preallocating segments", &error, shared, None, disk);
        }
        let is_costly =
            is_behind && activity.write_bytes_mean >= shared.options.fill_write_bytes_max;
        let ends_early = priority == FillPriority::Urgent || is_costly;
        if allocation.stage == AllocationStage::Fill && allocation.reserved && ends_early {
            allocation.stage = AllocationStage::Flush;
            self.unfilled_bytes += shared.options.segment_bytes - allocation.filled;
        }
        self.pause_until = None;
        self.in_flight = true;
        self.start_step(priority.chunk(), shared, disk);
    }

    /// Whether the idle reserve may grow now. If not, `reserve_at` says when to ask again.
    fn may_grow_reserve<D: Disk>(
        &mut self,
        now: Instant,
        idle_since: Instant,
        options: &LogOptions,
        disk: &mut D,
    ) -> bool {
        if self.no_reserve {
            return false;
        }
        let idle_at = Some(idle_since + IDLE_AFTER);
        let at = idle_at.max(self.pause_until).max(self.no_space_until);
        if at.is_some_and(|at| at > now) {
            self.reserve_at = at;
            return false;
        }
        if self.allocation.is_some() {
            return true;
        }
        let free_bytes_min = FREE_SEGMENTS_MIN.saturating_mul(options.segment_bytes);
        match disk.free_bytes() {
            Ok(free_bytes) if free_bytes >= free_bytes_min => return true,
            Ok(free_bytes) => {
                debug!(free_bytes, free_bytes_min, "no disk space to preallocate more segments");
                self.no_space_until = Some(now + FREE_SPACE_CHECK_INTERVAL);
                self.reserve_at = self.no_space_until;
            }
            Err(error) => {
                warn!(
                    %error,
                    "cannot read the free disk space: no segments are preallocated while idle"
                );
                self.no_reserve = true;
            }
        }
        false
    }

    /// Why another segment is needed after the `active` one.
    fn demand(&self, active: &Segment, options: &LogOptions) -> Demand {
        let is_half_full = active.tail * 2 > options.segment_bytes;
        let none_left = self.last_segment <= active.number;
        let is_missing = active.number > self.last_segment;
        // This count includes the active segment, as it does for `format`.
        let reserve =
            (options.preallocate_bytes / options.segment_bytes).min(PREALLOCATED_SEGMENTS_MAX);
        let is_almost_empty = active.number == 1 && active.tail * 8 < options.segment_bytes;
        let defers = self.defers_spares && is_almost_empty && !self.is_nearly_full();
        let spares = if defers { 0 } else { options.spare_segments as u64 + self.wanted_headroom };
        match self.last_segment.saturating_sub(active.number) {
            _ if is_missing || (none_left && (is_half_full || active.sealed)) => Demand::Urgent,
            ahead if ahead < spares => Demand::Spare,
            ahead if ahead + 1 < reserve => Demand::IdleReserve,
            _ => Demand::None,
        }
    }

    fn start_step<D: Disk>(&mut self, chunk: usize, shared: &mut Shared, disk: &mut D) {
        let allocation = self.allocation.as_mut().expect("a step belongs to an allocation");
        let temporary = shared.path(&segment_temporary(allocation.number));
        let file = allocation.file.unwrap_or(FileId(u32::MAX));
        if allocation.stage == AllocationStage::Recycle {
            return allocation.recycling().start(file, chunk, shared, disk);
        }
        let token = shared.start(Op::Preallocate);
        match allocation.stage {
            AllocationStage::Adopt => {
                let dead = shared.segment_path(allocation.recycling().dead());
                disk.rename_async(token, &dead, &temporary);
            }
            AllocationStage::Open if allocation.recycling.is_some() => {
                disk.open_async(token, &temporary, FileOptions::ReadWrite);
            }
            AllocationStage::Open => disk.open_async(token, &temporary, FileOptions::CreateNew),
            AllocationStage::Recycle => unreachable!("it has tokens of its own"),
            AllocationStage::Discard => disk.remove_async(token, &temporary),
            AllocationStage::Reserve => disk.allocate(token, file, shared.options.segment_bytes),
            AllocationStage::Fill => {
                let left = shared.options.segment_bytes - allocation.filled;
                allocation.chunk = chunk.min(usize::try_from(left).unwrap_or(chunk));
                let zeros = self.zeros.get_or_insert_with(|| {
                    let mut zeros = shared.buffer(FILL_BYTES_URGENT);
                    zeros.fill(0);
                    Rc::new(zeros)
                });
                let parts = vec![WritePart::Buffer(zeros.clone(), allocation.chunk)];
                disk.write(token, file, allocation.filled, parts, Sync::Cached);
            }
            AllocationStage::Mark => {
                let marker = shared.path(&marker_name(allocation.number));
                disk.open_async(token, &marker, FileOptions::CreateNew);
            }
            AllocationStage::Extend => {
                let mut zeros = shared.buffer(BLOCK_SIZE);
                zeros.fill(0);
                let parts = vec![WritePart::Buffer(Rc::new(zeros), BLOCK_SIZE)];
                let offset = shared.options.segment_bytes - BLOCK_SIZE as u64;
                disk.write(token, file, offset, parts, Sync::Cached);
            }
            AllocationStage::Flush => disk.flush(token, file),
            AllocationStage::Rename => {
                disk.rename_async(token, &temporary, &shared.segment_path(allocation.number));
            }
            AllocationStage::SyncMarker | AllocationStage::SyncFolder => {
                disk.sync_folder_async(token, &shared.folder)
            }
        }
    }

    /// Handles the completion of a step. Returns the new segment if it is finished and is the next
    /// one to keep open.
    ///
    /// # Errors
    /// The step has failed for a reason other than a lack of disk space or file descriptors.
    pub(crate) fn on_step<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        shared: &mut Shared,
        reader: &mut Reader,
        disk: &mut D,
    ) -> Result<Option<(u64, FileId)>, LogFailure> {
        self.in_flight = false;
        let allocation = self.allocation.as_mut().expect("a step belongs to an allocation");
        let number = allocation.number;
        let doing = || format!("preallocating {}", segment_name(number));
        allocation.reserved |= allocation.stage == AllocationStage::Reserve && event.result.is_ok();
        let done = match (allocation.stage, event.result) {
            (_, Ok(done)) => done,
            // Some file systems cannot reserve space. Zero-filling then allocates the blocks.
            (AllocationStage::Reserve, Err(error))
                if error.source.kind() == io::ErrorKind::Unsupported =>
            {
                0
            }
            // Something else has removed the dead segment.
            (AllocationStage::Adopt, Err(error))
                if error.source.kind() == io::ErrorKind::NotFound =>
            {
                self.allocation = None;
                return Ok(None);
            }
            // The step failed to open its file or folder and so had no effect. Even a folder flush
            // is safe to retry.
            (_, Err(error)) if error.is_out_of_files() => {
                self.wait(now, &doing(), &error, shared, Some(reader), disk);
                return Ok(None);
            }
            // A failed flush is never retried, because it may have lost data.
            (
                AllocationStage::Flush | AllocationStage::SyncMarker | AllocationStage::SyncFolder,
                Err(error),
            ) => {
                return Err(LogFailure::failed(&doing(), &error));
            }
            (_, Err(error)) if error.is_full() => {
                self.wait(now, &doing(), &error, shared, Some(reader), disk);
                return Ok(None);
            }
            (_, Err(error)) => return Err(LogFailure::failed(&doing(), &error)),
        };
        match allocation.stage {
            AllocationStage::Adopt => allocation.stage = AllocationStage::Open,
            AllocationStage::Open => {
                allocation.file = Some(FileId(done));
                let table_bytes = OldSectors::size(shared.options.segment_bytes) as u64;
                let needs_zeros = |disk: &mut D| {
                    disk.free_bytes().is_ok_and(|free| free < table_bytes)
                        && has_no_table(FileId(done), &shared.options, disk)
                };
                allocation.stage = match allocation.recycling {
                    Some(_) if needs_zeros(disk) => AllocationStage::Fill,
                    Some(_) => AllocationStage::Recycle,
                    None if allocation.is_sparse => AllocationStage::Mark,
                    None => AllocationStage::Reserve,
                };
            }
            AllocationStage::Recycle => unreachable!("it has tokens of its own"),
            AllocationStage::Discard => self.allocation = None,
            AllocationStage::Reserve => {
                allocation.stage = AllocationStage::Fill;
                // There is space again; if not, the filling finds out.
                self.is_full = false;
            }
            AllocationStage::Fill => {
                // Nothing here is acknowledged, so a short write continues from where it ended.
                let whole = done as usize / BLOCK_SIZE * BLOCK_SIZE;
                if whole == 0 {
                    return Err(LogFailure::short(&doing(), done, allocation.chunk as u32));
                }
                allocation.filled += whole as u64;
                self.is_full &= allocation.recycling.is_none();
                self.pause_until = Some(now + allocation.pause);
                if allocation.filled == shared.options.segment_bytes {
                    allocation.stage = AllocationStage::Flush;
                    self.pause_until = None;
                }
            }
            AllocationStage::Mark => {
                disk.close(FileId(done));
                allocation.stage = AllocationStage::SyncMarker;
            }
            AllocationStage::SyncMarker => allocation.stage = AllocationStage::Extend,
            AllocationStage::Extend if (done as usize) < BLOCK_SIZE => {
                self.pause_until = Some(now + RESOURCE_RETRY_INTERVAL);
            }
            AllocationStage::Extend => allocation.stage = AllocationStage::Flush,
            AllocationStage::Flush => allocation.stage = AllocationStage::Rename,
            AllocationStage::Rename => {
                allocation.stage = AllocationStage::SyncFolder;
            }
            AllocationStage::SyncFolder => {
                return Ok(self.finish(now, shared, disk));
            }
        }
        Ok(None)
    }

    /// Handles the completion of a read or write at `offset` in the file being recycled.
    ///
    /// # Errors
    /// The same as for [`Recycling::on_completion`].
    pub(crate) fn on_recycling<D: Disk>(
        &mut self,
        now: Instant,
        (offset, event): (u64, DiskEvent),
        options: &LogOptions,
        disk: &mut D,
    ) -> Result<(), LogFailure> {
        let allocation = self.allocation.as_mut().expect("a step belongs to an allocation");
        let file = allocation.file.expect("it is being read or written");
        let recycling = allocation.recycling();
        let Some(step) = recycling.on_completion(offset, event, options)? else { return Ok(()) };
        (self.in_flight, self.is_full) = (false, false);
        match step {
            RecyclingStep::Continue => {
                allocation.filled = recycling.recorded_bytes();
                self.pause_until = Some(now + allocation.pause);
            }
            RecyclingStep::Done => allocation.stage = AllocationStage::Flush,
            RecyclingStep::Unusable(_)
                if recycling.lacks_space() && has_no_table(file, options, disk) =>
            {
                (allocation.stage, allocation.filled) = (AllocationStage::Fill, 0);
            }
            RecyclingStep::Unusable(why) => {
                warn!(segment = recycling.dead(), why, "cannot recycle a dead segment");
                disk.close(allocation.file.take().expect("it was being read"));
                allocation.stage = AllocationStage::Discard;
            }
        }
        Ok(())
    }

    /// Schedules a retry of a step that ran out of disk space or file descriptors.
    fn wait<D: Disk>(
        &mut self,
        now: Instant,
        doing: &str,
        error: &DiskError,
        shared: &mut Shared,
        reader: Option<&mut Reader>,
        disk: &mut D,
    ) {
        let mut retry_at = self.retry.failed(now, &doing, error);
        if self.demand(shared.index.active(), &shared.options) != Demand::IdleReserve {
            if let Some(reader) = reader.filter(|_| error.is_out_of_files()) {
                retry_at = reader.release_file(now, retry_at, shared, disk);
            }
            if retry_at > now {
                self.is_full = true;
                self.full_count += 1;
            }
        }
        // A failure for the idle reserve only pauses: it closes no file and rejects no append.
        self.pause_until = Some(retry_at);
    }

    /// Clears the disk-full state once the last segment is fully allocated.
    pub(crate) fn note_whole(&mut self) {
        self.is_full = false;
        self.retry.succeeded(&"preallocating segments");
    }

    /// Completes an allocation once the segment is durable under its final name.
    fn finish<D: Disk>(
        &mut self,
        now: Instant,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Option<(u64, FileId)> {
        let allocation = self.allocation.take().expect("a step belongs to an allocation");
        let (number, file) = (allocation.number, allocation.file.expect("the first step opens it"));
        self.last_segment = number;
        self.recycled += u64::from(allocation.recycling.is_some());
        self.is_full = allocation.is_sparse;
        if allocation.is_sparse {
            warn!(segment = number, "the reserve is used up: continuing in a sparse segment");
            shared.hole = Some(Hole { segment: number, from: 0 });
        } else {
            self.note_whole();
        }
        let comes_next = number == self.opened_through + 1 && !self.is_opening;
        if comes_next && number <= shared.index.active().number + SPARES_OPEN_MAX {
            self.opened_through = number;
            return Some((number, file));
        }
        // The segment is not needed yet, and is reopened when the log gets near it.
        disk.close(file);
        self.open_next(now, shared, disk);
        None
    }
}

/// How many more segments fit on the disk, leaving room for checkpoints. If free space is unknown,
/// it is assumed to be unlimited.
fn free_segments<D: Disk>(activity: &LogActivity, options: &LogOptions, disk: &D) -> u64 {
    let kept = space_reserve(activity, options.segment_bytes);
    disk.free_bytes().unwrap_or(u64::MAX / 2).saturating_sub(kept) / options.segment_bytes
}
