//! The faults that a node's disk has suffered, and the behaviour that each one permits.
//!
//! - *The disk is full, or too many files are open.* A running node continues. Startup may fail,
//!   and is retried.
//! - *A write or a flush fails.* A running node stops in the turn that learns of it; startup fails.
//! - *A read, an open or a rename fails, a write is short, or reserved room is gone.* A running
//!   node may stop, and startup may fail.
//! - *A bit flips in one copy of the promise, of the identity or of the founding, in an index
//!   footer, in padding or in a blank block.* A running node continues, and a restarted node keeps
//!   its vote.
//! - *A bit flips in an entry of a segment that has an index footer, or in such a segment's
//!   header.* A running node with peers continues. Startup may fail if it must apply the entry.
//! - *Other corruption, and writes that were acknowledged and not stored.* A running node may stop,
//!   and startup may fail permanently.

use loggos_base::GroupId;
use loggos_log::format::classify::{FileKind, begins_behind, file_kind, promise_in};
use loggos_log::inspect::inspect;
use loggos_log::{Damage, DataDir};
use loggos_testkit::disk::{Region, SimDisk, counts};

/// Disk faults that allow a running node to stop.
const ERRORS: [&str; 6] = [
    counts::READ_ERROR,
    counts::WRITE_ERROR,
    counts::FLUSH_ERROR,
    counts::NAME_ERROR,
    counts::SHORT_WRITE,
    counts::FULL_RESERVED,
];

/// Disk faults that require a running node to stop.
const FATAL: [&str; 2] = [counts::WRITE_ERROR, counts::FLUSH_ERROR];

/// Disk faults that, like `ERRORS`, allow startup to fail.
const SHORTAGES: [&str; 2] = [counts::FULL, counts::NO_FILE];

fn count(disk: &SimDisk, names: &[&str]) -> u64 {
    names.iter().map(|name| disk.counters().get(name)).sum()
}

/// How many errors the disk has returned after which a running node may stop.
pub(crate) fn error_count(disk: &SimDisk) -> u64 {
    count(disk, &ERRORS)
}

/// The number of disk faults so far that allow startup to fail.
fn fault_count(disk: &SimDisk) -> u64 {
    error_count(disk) + count(disk, &SHORTAGES)
}

/// Whether a node must survive a flipped bit in this region. (In one copy of the promise or the
/// identity: not in both.)
fn must_survive(region: Region) -> bool {
    match region {
        Region::Footer | Region::Padding | Region::Blank | Region::Promise | Region::Identity => {
            true
        }
        Region::Header
        | Region::Payload
        | Region::SegmentHeader
        | Region::Tail
        | Region::Checkpoint => false,
    }
}

/// The state of one node's disk, and its counters at the node's last start.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth {
    is_damaged: bool,
    may_fail: bool,
    /// Whether any damage may be impossible for a running node to repair from its peers.
    is_beyond_repair: bool,
    has_lied: bool,
    has_snapshot: bool,
    /// Damaged copies of the promise since the last start, which repairs them.
    promise_copies_damaged: usize,
    /// Likewise for the copies of the identity and the founding, counted together.
    identity_copies_damaged: usize,
    is_promise_damaged_running: bool,
    faults_at_start: u64,
    errors_at_start: u64,
    fatal_at_start: u64,
    segment_damage: Vec<Option<Damage>>,
    corruption_flags: Vec<bool>,
}

impl DiskHealth {
    pub(super) fn new(groups: usize) -> DiskHealth {
        let (segment_damage, corruption_flags) = (vec![None; groups], vec![false; groups]);
        DiskHealth { segment_damage, corruption_flags, ..DiskHealth::default() }
    }

    /// Records injected damage. `flipped` lists the regions with single bit flips, and is empty for
    /// worse damage.
    pub(super) fn note_damage(&mut self, flipped: &[Region], is_running: bool) {
        self.is_damaged = true;
        let count = |wanted| flipped.iter().filter(|region| **region == wanted).count();
        let promises = count(Region::Promise);
        self.promise_copies_damaged += promises;
        self.identity_copies_damaged += count(Region::Identity);
        self.is_promise_damaged_running |= is_running && promises > 0;
        let is_mild = !flipped.is_empty() && flipped.iter().all(|region| must_survive(*region));
        let may_miss_both = self.promise_copies_damaged > 1 || self.identity_copies_damaged > 1;
        self.may_fail |= !is_mild || may_miss_both;
        // The damage may have hit a footer, without which a damaged entry cannot be skipped.
        self.is_beyond_repair = true;
    }

    /// The simulator has damaged an entry of a segment that has an index footer.
    pub(crate) fn note_sealed_damage(&mut self) {
        (self.is_damaged, self.may_fail) = (true, true);
    }

    /// Records that the disk has silently lost acknowledged data, so that it may be consistent but
    /// stale.
    pub(crate) fn note_lie(&mut self) {
        self.has_lied = true;
    }

    /// The node has received a whole snapshot: its checkpoints may hold slots that its log lacks.
    pub(crate) fn note_snapshot(&mut self) {
        self.has_snapshot = true;
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.has_snapshot
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Whether any damage is severe enough to allow the node to fail.
    pub(crate) fn may_fail(&self) -> bool {
        self.may_fail
    }

    /// Whether any damage may be impossible for a running node to repair from its peers.
    pub(crate) fn is_beyond_repair(&self) -> bool {
        self.is_beyond_repair
    }

    pub(crate) fn has_lied(&self) -> bool {
        self.has_lied
    }

    /// Whether a copy of the promise was damaged while the node ran. The other copy may have been
    /// torn since, in its own write.
    pub(crate) fn is_promise_damaged_running(&self) -> bool {
        self.is_promise_damaged_running
    }

    /// Whether the disk has shown a fault since the last start began.
    pub(crate) fn has_failed(&self, disk: &SimDisk) -> bool {
        fault_count(disk) > self.faults_at_start
    }

    /// Whether the disk has returned an error since the last start began.
    pub(crate) fn has_errors(&self, disk: &SimDisk) -> bool {
        error_count(disk) > self.errors_at_start
    }

    /// Whether a write or a flush has failed while the node ran.
    pub(super) fn must_stop(&self, disk: &SimDisk) -> bool {
        count(disk, &FATAL) != self.fatal_at_start
    }

    /// A start begins: remembers the disk's counters, corruption flags and damaged segments.
    pub(super) fn begin_start(&mut self, disk: &SimDisk) {
        (self.faults_at_start, self.errors_at_start) = (fault_count(disk), error_count(disk));
        let groups = self.segment_damage.len();
        self.segment_damage =
            if self.is_damaged { damage_in_segments(disk, groups) } else { vec![None; groups] };
        self.corruption_flags = corruption_flags(disk, groups);
    }

    /// Records a successful start, which repairs the promise file. It also repairs the identity,
    /// unless a disk fault prevented that.
    pub(super) fn end_start(&mut self, disk: &SimDisk) {
        if !self.has_failed(disk) {
            self.identity_copies_damaged = 0;
        }
        self.fatal_at_start = count(disk, &FATAL);
        (self.promise_copies_damaged, self.is_promise_damaged_running) = (0, false);
    }

    /// The unhandled damage in this group's segments at the last start. Ignores a segment that the
    /// log has dropped since, which is never verified.
    pub(crate) fn segment_damage(&self, disk: &SimDisk, group: usize) -> Option<&Damage> {
        self.segment_damage[group].as_ref().filter(|damage| {
            promise_file(disk, group).is_none_or(|file| !begins_behind(&file, &damage.file))
        })
    }

    /// The node has truncated or reported this group's damage, or runs on another disk.
    pub(crate) fn forget_segment_damage(&mut self, group: usize) {
        self.segment_damage[group] = None;
    }

    /// Whether each group had a corruption flag at the last start.
    pub(crate) fn corruption_flags_at_start(&self) -> &[bool] {
        &self.corruption_flags
    }
}

/// The name of a group's first file of this kind.
pub(crate) fn file_of_group(disk: &SimDisk, group: usize, kind: FileKind) -> Option<String> {
    let folder = DataDir::group_folder(GroupId(group as u16));
    let is_it = |name: &String| name.starts_with(&folder) && file_kind(name) == kind;
    disk.file_names().into_iter().find(is_it)
}

/// Whether each group has a corruption flag now.
pub(crate) fn corruption_flags(disk: &SimDisk, groups: usize) -> Vec<bool> {
    let is_flagged = |group| file_of_group(disk, group, FileKind::CorruptionFlag).is_some();
    (0..groups).map(is_flagged).collect()
}

/// The durable bytes of a group's promise file.
fn promise_file(disk: &SimDisk, group: usize) -> Option<Vec<u8>> {
    disk.durable_bytes(&file_of_group(disk, group, FileKind::Promise)?).ok()
}

/// The damage that an inspection finds in the newest damaged segment of each group, if any: the
/// log drops that one last.
fn damage_in_segments(disk: &SimDisk, groups: usize) -> Vec<Option<Damage>> {
    let mut scratch = disk.after_power_cut();
    // A disk that is no data directory any more has no segments.
    let Ok(report) = inspect(&mut scratch, &mut |_| {}) else { return vec![None; groups] };
    let of_group = |group: usize| {
        // Skip the group if no promise is durable. The promise file records where the log begins,
        // so trimmed segments would look missing. After a kill, startup may still find an intact
        // copy that is not yet durable.
        promise_in(&promise_file(disk, group)?)?;
        let folder = DataDir::group_folder(GroupId(group as u16));
        let in_segment =
            |damage: &&Damage| damage.file.starts_with(&folder) && damage.file.contains("segment-");
        report.damage.iter().filter(in_segment).max_by_key(|damage| &damage.file).cloned()
    };
    (0..groups).map(of_group).collect()
}
