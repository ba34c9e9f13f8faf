//! One node's disk in the simulator: `io::Storage` and `io::Disk` over virtual time, from a seed.
//!
//! Each node's simulated `io` contains one, and the log's tests use it alone ([`TestDisk`]). The
//! same calls with the same seed give the same run. The disk gives only the durability that the
//! traits promise: for completed [`Sync::Durable`] writes, for writes that completed before a flush
//! began, and for name changes made before their folder's sync began. A power loss may lose, keep
//! or tear everything else.
//!
//! The disk panics when the log breaks a rule of O_DIRECT or of its own: transfers are aligned; no
//! two writes are in flight on one block; memory does not change while a write is in flight; and
//! acknowledged bytes are not overwritten.
//!
//! How to drive it: call the methods of [`Disk`] as the node does; [`SimDisk::submit`] once per
//! turn starts the requested operations; [`SimDisk::next_completion_at`] returns when to look
//! again; [`SimDisk::pop_completed`] gives the completions up to `now`, one at a time.

mod content;
mod corruption;
mod faults;

mod names;
mod ops;
mod power;
mod storage;
mod test_disk;
mod test_support;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

pub use corruption::Flipped;
pub use corruption::Region;
pub(crate) use faults::CHANCES;
pub use faults::{Counters, DiskFaults, DiskOptions, DiskTiming, OpFault, OpKind, names as counts};
pub use power::Milestone;
pub use test_disk::TestDisk;

use loggos_base::Instant;
use loggos_base::rng::Rng;
use loggos_io::{DiskEvent, Token};

use content::{Content, Tear};
use names::{Inode, Names};
use ops::{InFlight, Op};
use power::Power;

/// The limit on operations in flight per disk. Exceeding it indicates a leak in the caller.
pub(crate) const IN_FLIGHT_MAX: usize = 4096;

pub(crate) const SPED_UP_WITHIN: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
struct Handle {
    inode: Inode,
    name: String,
    writable: bool,
    in_flight: u32,
}

/// A fault scheduled for a future operation.
#[derive(Clone, Copy, Debug)]
struct Planned {
    kind: OpKind,
    skip: u32,
    failure: OpFault,
}

/// A snapshot of a disk's durable state, for [`SimDisk::restore_copy`].
#[derive(Clone, Debug)]
pub struct DiskCopy {
    names: Names,
    files: BTreeMap<Inode, Content>,
}

pub struct SimDisk {
    options: DiskOptions,
    rng: Rng,
    names: Names,
    files: BTreeMap<Inode, Content>,
    next_inode: u64,
    handles: BTreeMap<u32, Handle>,
    next_handle: u32,
    /// Operations queued since the last [`SimDisk::submit`].
    queued: Vec<(Token, Op)>,
    /// Operations in flight, ordered by completion time and then by start order.
    started: BTreeMap<(Instant, u64), InFlight>,
    next_order: u64,
    /// Counts completions, as a logical clock. A flush covers the writes that completed before it
    /// began.
    done: u64,
    slow_until: Instant,
    still_until: Instant,
    planned: Vec<Planned>,
    power: Power,
    /// Whether `set_capacity` has ever been called.
    was_limited: bool,
    counters: Counters,
}

impl SimDisk {
    /// An empty disk whose latencies and faults follow from `seed`.
    pub fn new(seed: u64, options: DiskOptions) -> SimDisk {
        SimDisk {
            options,
            rng: Rng::new(seed),
            names: Names::default(),
            files: BTreeMap::new(),
            next_inode: 1,
            handles: BTreeMap::new(),
            next_handle: 0,
            was_limited: false,
            queued: Vec::new(),
            started: BTreeMap::new(),
            next_order: 0,
            done: 1,
            slow_until: Instant(0),
            still_until: Instant(0),
            planned: Vec::new(),
            power: Power::default(),
            counters: Counters::default(),
        }
    }

    /// The counts of operations and faults since the disk was created.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Sets the disk's capacity. If it is below the current usage, stored data stays but new
    /// allocations fail.
    pub fn set_capacity(&mut self, bytes: u64) {
        self.options.capacity_bytes = bytes;
        self.was_limited = true;
    }

    /// Whether the capacity was ever changed. If so, a node may have seen a lack of space even
    /// without a failed write.
    pub fn was_limited(&self) -> bool {
        self.was_limited
    }

    /// Sets whether overwriting acknowledged bytes panics. Turn it off for deliberately damaged
    /// disks.
    pub fn set_check_overwrites(&mut self, check: bool) {
        self.options.check_overwrites = check;
    }

    /// Cancels the injected faults that have not yet occurred.
    pub fn forget_injected(&mut self) {
        self.planned.clear();
    }

    /// The space used by files, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.files
            .values()
            .map(|file| file.reserved.saturating_sub(file.hole.end - file.hole.start))
            .sum()
    }

    /// Sets the minimum and maximum read latency.
    pub fn set_read_time(&mut self, least: Duration, most: Duration) {
        self.options.timing.read = (least, most);
    }

    /// Operations started until `until` take `slow_factor` times as long.
    pub fn slow_down(&mut self, until: Instant) {
        self.counters.hit(counts::SLOW);
        self.slow_until = self.slow_until.max(until);
    }

    /// Whether the disk is neither slow nor stalled at `now`.
    pub fn is_prompt(&self, now: Instant) -> bool {
        self.slow_until <= now && self.still_until <= now
    }

    /// Stalls all completions until `until`. The blocking calls of startup are not affected.
    pub fn stand_still(&mut self, until: Instant) {
        self.counters.hit(counts::STILL);
        self.still_until = self.still_until.max(until);
    }

    /// Ends slowness and standstill. The operations in flight complete, in their order, within
    /// [`SPED_UP_WITHIN`].
    pub fn speed_up(&mut self, now: Instant) {
        (self.slow_until, self.still_until) = (Instant(0), Instant(0));
        let started = std::mem::take(&mut self.started);
        let soon = now + SPED_UP_WITHIN;
        self.started = started
            .into_iter()
            .map(|((at, order), operation)| ((at.min(soon), order), operation))
            .collect();
    }

    /// When a standstill ends, if there is one at `now`.
    pub fn stands_still_until(&self, now: Instant) -> Option<Instant> {
        Some(self.still_until).filter(|until| *until > now)
    }

    /// Whether the disk has normal speed, unlimited capacity and no pending injected faults.
    pub fn is_well(&self, now: Instant) -> bool {
        let is_fast = self.slow_until.max(self.still_until) <= now;
        is_fast && self.options.capacity_bytes == u64::MAX && self.planned.is_empty()
    }

    /// Injects a fault into one operation of this kind, after skipping the next `skip` of them.
    /// Blocking calls count too.
    pub fn inject(&mut self, kind: OpKind, skip: u32, fault: OpFault) {
        self.planned.push(Planned { kind, skip, failure: fault });
    }

    /// Starts the operations queued since the last call.
    ///
    /// # Panics
    /// When the log breaks a rule of the disk.
    pub fn submit(&mut self, now: Instant) {
        for (token, op) in std::mem::take(&mut self.queued) {
            self.start(now, token, op);
        }
    }

    /// When the next operation completes; `None` when none is in flight.
    pub fn next_completion_at(&self) -> Option<Instant> {
        self.started.keys().next().map(|(at, _)| (*at).max(self.still_until))
    }

    /// How many reads in flight will take until after `at`, even without a standstill.
    pub fn reads_ending_after(&self, at: Instant) -> usize {
        let later = self.started.range((at, u64::MAX)..);
        later.filter(|(_, started)| started.op.kind() == OpKind::Read).count()
    }

    /// The next completion up to `now`.
    pub fn pop_completed(&mut self, now: Instant) -> Option<DiskEvent> {
        if now < self.still_until {
            return None;
        }
        let entry = self.started.first_entry().filter(|entry| entry.key().0 <= now)?;
        let operation = entry.remove();
        Some(self.complete(operation))
    }

    /// Simulates a process crash without power loss. Operations in flight may or may not take
    /// effect, and unflushed writes stay visible but not durable. Open files are closed.
    pub fn kill(&mut self, rng: &mut Rng) {
        self.counters.hit(counts::KILLED);
        for operation in self.drop_operations() {
            self.resolve_after_kill(operation, rng);
        }
        for file in self.files.values_mut() {
            file.resolve_doomed(rng);
        }
        self.collect_garbage();
    }

    /// Simulates a power loss: data that is not durable may be lost, kept or torn.
    pub fn power_loss(&mut self, rng: &mut Rng) {
        self.counters.hit(counts::POWER_LOSS);
        let tear = Tear::draw(rng);
        for operation in self.drop_operations() {
            self.end_at_power_loss(operation, rng);
        }
        for file in self.files.values_mut() {
            let count = file.power_loss(tear, rng);
            self.counters.add(counts::BLOCKS_LOST, count.lost);
            self.counters.add(counts::BLOCKS_KEPT, count.kept);
            self.counters.add(counts::BLOCKS_TORN, count.torn);
        }
        let keep_all = match tear {
            Tear::Lose => Some(false),
            Tear::Keep => Some(true),
            _ => None,
        };
        let lost = self.names.power_loss(keep_all, rng);
        self.counters.add(counts::NAMES_LOST, lost);
        self.collect_garbage();
    }

    /// Forgets handles and queued operations; returns those in flight, in order of start.
    fn drop_operations(&mut self) -> Vec<InFlight> {
        self.queued.clear();
        self.handles.clear();
        let mut started: Vec<_> = std::mem::take(&mut self.started).into_values().collect();
        started.sort_unstable_by_key(|operation| operation.order);
        self.counters.add(counts::IN_FLIGHT, started.len() as u64);
        started
    }

    fn collect_garbage(&mut self) {
        let mut kept: BTreeSet<Inode> = self.names.inodes().collect();
        kept.extend(self.handles.values().map(|handle| handle.inode));
        self.files.retain(|inode, _| kept.contains(inode));
    }

    /// Closes every file in the folder.
    ///
    /// # Panics
    /// When one of them is in use.
    pub fn close_folder(&mut self, folder: &str) {
        self.handles.retain(|_, Handle { name, in_flight, .. }| {
            let stays = name.split('/').next() != Some(folder);
            assert!(stays || *in_flight == 0, "a file in use is not closed: {name}");
            stays
        });
        self.collect_garbage();
    }

    fn assert_unused(&self) {
        assert!(self.handles.is_empty(), "the process is stopped first");
    }

    /// The disk is replaced by an empty one.
    ///
    /// # Panics
    /// When files are still open. Call [`SimDisk::kill`] first.
    pub fn wipe(&mut self) {
        self.assert_unused();
        self.counters.hit(counts::WIPED);
        self.names = Names::default();
        self.files.clear();
    }

    /// Returns a snapshot of the disk's durable state.
    pub fn save_copy(&self) -> DiskCopy {
        let mut names = self.names.clone();
        names.power_loss(Some(false), &mut Rng::new(0));
        let files = self.files.iter().map(|(inode, file)| (*inode, file.durable_copy())).collect();
        DiskCopy { names, files }
    }

    /// Returns a new disk with only the data that is guaranteed to survive a power cut now.
    pub fn after_power_cut(&self) -> SimDisk {
        let mut disk = SimDisk::new(0, DiskOptions::default());
        disk.take_copy(self.save_copy());
        disk
    }

    /// Puts a copy back: an old one of this disk, or one of another disk.
    ///
    /// # Panics
    /// When files are still open. Call [`SimDisk::kill`] first.
    pub fn restore_copy(&mut self, copy: &DiskCopy) {
        self.take_copy(copy.clone());
    }

    fn take_copy(&mut self, copy: DiskCopy) {
        self.assert_unused();
        self.counters.hit(counts::COPY_RESTORED);
        (self.names, self.files) = (copy.names, copy.files);
        let highest = self.files.keys().next_back().map_or(0, |inode| inode.0);
        self.next_inode = self.next_inode.max(highest + 1);
        self.collect_garbage();
    }

    /// The names of all files, sorted.
    pub fn file_names(&self) -> Vec<String> {
        self.names.files().map(|(name, _)| name.to_owned()).collect()
    }

    /// The bytes of a file that are guaranteed to survive a power cut now.
    ///
    /// # Errors
    /// When there is no such file.
    pub fn durable_bytes(&self, name: &str) -> io::Result<Vec<u8>> {
        let inode = self.names.file(name)?;
        Ok(self.files[&inode].durable_copy().bytes())
    }

    /// The bytes of a file as reads see them.
    ///
    /// # Errors
    /// When there is no such file.
    pub fn file_bytes(&self, name: &str) -> io::Result<Vec<u8>> {
        let inode = self.names.file(name)?;
        Ok(self.files[&inode].bytes())
    }

    // ---- aimed power cuts -------------------------------------------------------------------

    /// Makes [`SimDisk::take_reached`] report this milestone, after skipping `skip` occurrences.
    pub fn aim_at(&mut self, milestone: Milestone, skip: u32) {
        self.power.aim(milestone, skip);
    }

    /// Whether the targeted milestone was reached since the last call.
    pub fn take_reached(&mut self) -> bool {
        self.power.take_reached()
    }

    /// Cuts the power after `calls` more blocking calls.
    pub fn lose_power_in(&mut self, calls: u32) {
        self.power.fail_after(calls);
    }

    /// Returns whether the power failed during the blocking calls, and restores it.
    pub fn take_power_failure(&mut self) -> bool {
        self.power.take_failure()
    }
}
