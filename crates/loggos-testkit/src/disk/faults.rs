//! The faults of a disk, their probabilities, and how often each happened.

use std::collections::BTreeMap;
use std::time::Duration;

/// The denominator of all fault probabilities.
pub(crate) const CHANCES: u64 = 1_000_000;

/// A disk's fault probabilities, per million operations ([`CHANCES`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFaults {
    /// A read fails with EIO.
    pub read_error: u32,
    /// A write fails with EIO; any part of it may have been stored.
    pub write_error: u32,
    /// A flush (of a file or folder) fails with EIO; what it should have made durable may be lost
    /// although later flushes succeed.
    pub flush_error: u32,
    /// Opening, creating, renaming or removing a file fails with EIO.
    pub name_error: u32,
    /// A write stores fewer bytes than asked for, and reports that.
    pub short_write: u32,
    /// A write is acknowledged and never stored.
    pub lost_write: u32,
    /// A write is acknowledged and stored at another place of the same file.
    pub misdirected_write: u32,
    /// A slow period begins.
    pub slow_period: u32,
    /// The factor by which a slow period multiplies latencies.
    pub slow_factor: u32,
    /// The minimum and maximum length of a slow period.
    pub slow_for: (Duration, Duration),
}

impl DiskFaults {
    /// A disk that does not fail.
    pub const NONE: DiskFaults = DiskFaults {
        read_error: 0,
        write_error: 0,
        flush_error: 0,
        name_error: 0,
        short_write: 0,
        lost_write: 0,
        misdirected_write: 0,
        slow_period: 0,
        slow_factor: 100,
        slow_for: (Duration::from_millis(100), Duration::from_secs(2)),
    };
}

/// How long operations take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskTiming {
    /// The minimum and maximum read latency.
    pub read: (Duration, Duration),
    /// The minimum and maximum write latency.
    pub write: (Duration, Duration),
    /// The latency range of a flush, which is also added to a durable write.
    pub flush: (Duration, Duration),
    /// The latency range of opening, renaming, removing and allocating.
    pub name: (Duration, Duration),
    /// The throughput, which adds latency in proportion to a transfer's size.
    pub bytes_per_s: u64,
    /// The number of operations per million that take ten times as long.
    pub stragglers: u32,
}

impl DiskTiming {
    /// Approximate timings of a virtual machine's disk.
    pub const MEASURED: DiskTiming = DiskTiming {
        read: (Duration::from_micros(60), Duration::from_micros(200)),
        write: (Duration::from_micros(60), Duration::from_micros(160)),
        flush: (Duration::from_micros(40), Duration::from_micros(150)),
        name: (Duration::from_micros(10), Duration::from_micros(100)),
        bytes_per_s: 1_000_000_000,
        stragglers: 10_000,
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    pub faults: DiskFaults,
    pub timing: DiskTiming,
    pub capacity_bytes: u64,
    /// Files open at once; more are refused with EMFILE.
    pub files_max: usize,
    /// Whether to panic on a write over bytes that were acknowledged as durable. The promise file
    /// is exempt, as are writes at the very end of a file, where damaged index footers are
    /// rewritten. Renaming a file resets its acknowledgements.
    pub check_overwrites: bool,
}

impl Default for DiskOptions {
    fn default() -> DiskOptions {
        DiskOptions {
            faults: DiskFaults::NONE,
            timing: DiskTiming::MEASURED,
            capacity_bytes: u64::MAX,
            files_max: FILES_MAX,
            check_overwrites: true,
        }
    }
}

/// The usual default limit on a process's open files.
const FILES_MAX: usize = 1024;

/// A kind of operation, for [`super::SimDisk::inject`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpKind {
    Read,
    Write,
    Flush,
    Allocate,
    Name,
}

/// A fault that affects a single operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpFault {
    /// It fails with EIO.
    Error,
    /// Fails with ENOSPC. Applies to writing, allocating, creating and renaming.
    Full,
    /// Fails with EMFILE. Applies to opening a file.
    NoFile,
    /// Only this many bytes are written (whole sectors of 512 bytes).
    Short(u32),
    /// The write is acknowledged but not stored.
    Lost,
    /// The write is acknowledged but stored elsewhere in its file.
    Misdirected,
}

/// Counts of disk operations and faults, under stable names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    counts: BTreeMap<&'static str, u64>,
}

impl Counters {
    pub(super) fn add(&mut self, name: &'static str, count: u64) {
        if count > 0 {
            *self.counts.entry(name).or_default() += count;
        }
    }

    pub(super) fn hit(&mut self, name: &'static str) {
        self.add(name, 1);
    }

    /// The value of a counter, or 0 if it was never hit.
    pub fn get(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or(0)
    }

    /// All non-zero counters, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.counts.iter().map(|(name, count)| (*name, *count))
    }
}

/// The names of a disk's counters. `FAULTS` lists those that count faults, and the rest show
/// general activity.
pub mod names {
    pub const READS: &str = "disk: reads";
    pub const WRITES: &str = "disk: writes";
    pub const FLUSHES: &str = "disk: flushes";
    /// Completions that overtook an operation started earlier.
    pub const REORDERED: &str = "disk: completion out of order";
    pub(crate) const SLOW: &str = "disk: slow period";
    /// Periods without any completion.
    pub(crate) const STILL: &str = "disk: standstill";
    /// Operations that took ten times as long.
    pub(crate) const STRAGGLER: &str = "disk: straggler";
    pub const READ_ERROR: &str = "disk: read error";
    pub const WRITE_ERROR: &str = "disk: write error";
    pub const FLUSH_ERROR: &str = "disk: flush error";
    /// Opens and renames that failed.
    pub const NAME_ERROR: &str = "disk: open or rename error";
    pub const SHORT_WRITE: &str = "disk: short write";
    /// Writes acknowledged and not stored.
    pub(crate) const LOST_WRITE: &str = "disk: lost write";
    pub(crate) const MISDIRECTED: &str = "disk: misdirected write";
    /// Operations that failed for lack of space.
    pub const FULL: &str = "disk: full";
    /// Writes that failed with ENOSPC although their space was allocated.
    pub const FULL_RESERVED: &str = "disk: full where room was reserved";
    /// Files that could not be opened since too many were open.
    pub const NO_FILE: &str = "disk: too many open files";
    /// Crashes of the process.
    pub(crate) const KILLED: &str = "disk: process killed";
    pub(crate) const POWER_LOSS: &str = "disk: power loss";
    pub(crate) const IN_FLIGHT: &str = "disk: operation in flight at a crash";
    /// Blocks not flushed and lost at a power loss.
    pub const BLOCKS_LOST: &str = "disk: unflushed block lost";
    /// Blocks not flushed and kept at a power loss.
    pub const BLOCKS_KEPT: &str = "disk: unflushed block kept";
    /// Blocks torn at a power loss.
    pub const BLOCKS_TORN: &str = "disk: block torn";
    /// Names lost at a power loss.
    pub const NAMES_LOST: &str = "disk: name lost";
    pub(crate) const FLIP_HEADER: &str = "disk: bit flip in an entry header";
    pub(crate) const FLIP_PAYLOAD: &str = "disk: bit flip in a value";
    pub(crate) const FLIP_PADDING: &str = "disk: bit flip in padding";
    pub(crate) const FLIP_SEGMENT: &str = "disk: bit flip in a segment header";
    pub(crate) const FLIP_FOOTER: &str = "disk: bit flip in an index footer";
    pub(crate) const FLIP_PROMISE: &str = "disk: bit flip in a promise";
    pub(crate) const FLIP_IDENTITY: &str = "disk: bit flip in the identity";
    pub(crate) const FLIP_CHECKPOINT: &str = "disk: bit flip in a checkpoint";
    pub(crate) const CHECKPOINT_LOST: &str = "disk: checkpoint lost";
    /// Checkpoints overwritten by others.
    pub(crate) const CHECKPOINT_STALE: &str = "disk: checkpoint replaced by another";
    pub(crate) const FLIP_TAIL: &str = "disk: bit flip in the last entry";
    /// Bits flipped where nothing was written.
    pub(crate) const FLIP_BLANK: &str = "disk: bit flip in blank space";
    /// Blocks that cannot be read any more.
    pub(crate) const UNREADABLE: &str = "disk: unreadable block";
    pub(crate) const ZEROED: &str = "disk: zeroed block";
    pub(crate) const WIPED: &str = "disk: wiped";
    pub(crate) const COPY_RESTORED: &str = "disk: old copy put back";

    /// Every fault counter, so that coverage reports can list the unused ones.
    pub const FAULTS: [&str; 35] = [
        REORDERED,
        SLOW,
        STILL,
        READ_ERROR,
        WRITE_ERROR,
        FLUSH_ERROR,
        NAME_ERROR,
        SHORT_WRITE,
        LOST_WRITE,
        MISDIRECTED,
        FULL,
        FULL_RESERVED,
        NO_FILE,
        KILLED,
        POWER_LOSS,
        BLOCKS_LOST,
        BLOCKS_KEPT,
        BLOCKS_TORN,
        NAMES_LOST,
        FLIP_HEADER,
        FLIP_PAYLOAD,
        FLIP_PADDING,
        FLIP_SEGMENT,
        FLIP_FOOTER,
        FLIP_PROMISE,
        FLIP_IDENTITY,
        FLIP_CHECKPOINT,
        CHECKPOINT_LOST,
        CHECKPOINT_STALE,
        FLIP_TAIL,
        FLIP_BLANK,
        UNREADABLE,
        ZEROED,
        WIPED,
        COPY_RESTORED,
    ];
}
