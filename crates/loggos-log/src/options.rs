//! The parameters of a log, and its fixed limits.
//!
//! The caller of [`super::Log::open`] fills in [`LogOptions`]; every part of the log reads them.
//! Each default documents the measurement that justifies it.

use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, HUGE_VALUE_BYTES_MAX, KIB, MIB};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::sectors::entry_size;
use loggos_base::{BlockPool, GroupId, Incarnation, IncarnationTag, NodeId};
use loggos_io::LogSync;

use super::error::LogError;
use crate::format::footer::{SMALL_FOOTER_BYTES_MAX, footer_size};
use crate::format::headers::BlockLocation;
use crate::format::slot_layouts::{LAYOUT_BYTES_MAX, layout_bytes_worst};

pub(crate) const SEGMENT_BYTES_DEFAULT: u64 = 64 * MIB as u64;
/// The largest segment: offsets within a segment fit 32 bits.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 2048 * MIB as u64;
/// The most segments that a group preallocates. Every startup opens each of them and reads some of
/// its blocks, as evidence that the log ends where it seems to end.
pub(super) const PREALLOCATED_SEGMENTS_MAX: u64 = 128;

/// The most writes that are started and not yet acknowledged. A write that has completed before an
/// older one is counted too, so at most one whole write can follow a torn one.
pub(crate) const WRITES_UNACKNOWLEDGED_MAX: usize = 2;
/// The default of [`LogOptions::second_write_bytes_min`].
pub const SECOND_WRITE_BYTES_MIN: usize = 256 * KIB;
/// If the write in flight has at most this many bytes of values, a second write starts as soon as
/// an equal amount is queued.
///
/// Clients that wait for replies fall into two halves: the appends of one half are in flight while
/// those of the other are queued, so that every append pays for two flushes. The disk can flush for
/// both at once, and small writes take hardly longer that way. The second write must be as large as
/// the first: a single append that arrives while a hundred are in flight would otherwise take the
/// disk from the ninety-nine that follow. Measured with one replica and 16 appends in flight: p50
/// falls from 260 us to 196 us.
pub(crate) const SECOND_WRITE_EQUAL_BYTES_MAX: usize = 64 * KIB;
/// One vectored write gathers entries up to this size. A larger entry is written by itself, and
/// only once all earlier writes are acknowledged: recovery relies on that (`is_blank`).
pub(crate) const WRITE_BYTES_MAX: usize = 4 * MIB;
/// The default of [`LogOptions::fill_write_bytes_max`]. Throughput in MB/s by write size, with
/// three writers on one disk, for zero-filled and for merely reserved segments: 64 KiB 691 and 553,
/// 256 KiB 1,152 and 1,305, 1 MiB 1,333 and 1,784.
pub const FILL_WRITE_BYTES_MAX: usize = 192 * KIB;

/// The default total that the logs of a process preallocate while they are idle: enough for some
/// seconds of small records at full speed.
pub const PREALLOCATE_BYTES_DEFAULT: u64 = 1024 * MIB as u64;
/// The default of [`LogOptions::preallocate_pause`]: 32 MB/s in the background.
pub(super) const PREALLOCATE_PAUSE: Duration = Duration::from_millis(2);

/// Files that exist only for speed must leave this many segments' worth of free space for
/// checkpoints and other programs. (On ext4, a reservation that runs out of space keeps the blocks
/// that it has already allocated.)
pub(super) const FREE_SEGMENTS_MIN: u64 = 16;
/// The total size of dead segments that a process keeps for recycling. It matches the space that a
/// segment compaction frees at once.
pub const RECYCLE_BYTES_MAX: u64 = 768 * MIB as u64;

/// The default of [`super::Log::set_index_cache_bytes`].
pub const INDEX_CACHE_BYTES_DEFAULT: usize = 64 * MIB;

/// From this feature level on, the log writes summary files. An older release would not keep them
/// consistent with the segments.
pub const SUMMARY_FEATURE_LEVEL: u16 = 6;
/// From this feature level on, footers may exceed [`SMALL_FOOTER_BYTES_MAX`].
pub(crate) const LARGE_FOOTER_FEATURE_LEVEL: u16 = 6;

/// The rate from which scans start to adapt, unless [`ReadLimits::scan_bytes_per_s`] fixes one.
pub const SCAN_BYTES_PER_S_DEFAULT: u64 = 128 * MIB as u64;

/// How many bytes per second the scrubs of all logs of a process read together.
pub const SCRUB_BYTES_PER_S: u64 = 32 * MIB as u64;

/// The default of [`LogOptions::checkpoint_bytes_min`].
pub(crate) const CHECKPOINT_BYTES_MIN: u64 = 256 * MIB as u64;
/// The default of [`LogOptions::checkpoint_factor`]: checkpoints then cost at most a twentieth of
/// what the log costs.
pub(crate) const CHECKPOINT_FACTOR: u64 = 20;

const _: () = {
    // The largest entry with the largest layout fits an empty segment, and its footer fits one
    // buffer.
    assert!(segment_bytes_min(BUFFER_BYTES_MAX) <= SEGMENT_BYTES_DEFAULT);
    assert!(footer_size(1, LAYOUT_BYTES_MAX as usize) <= SMALL_FOOTER_BYTES_MAX);
};

/// The smallest segment that holds any entry of up to `entry_bytes_max`, with its footer.
pub const fn segment_bytes_min(entry_bytes_max: usize) -> u64 {
    let footer = footer_size(1, layout_bytes_worst(entry_bytes_max) as usize);
    (BLOCK_SIZE + entry_bytes_max + footer) as u64
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// The most reads in flight; more are rejected with [`super::NotStored::Busy`].
    pub reads_max: usize,
    /// How many index footers of sealed segments are cached. A number below the default also makes
    /// the other caches of the index tiny.
    pub footers_cached_max: usize,
    /// How many files of indexed segments stay open for reading, beside those in use.
    pub files_cached_max: usize,
    /// How much a scan reads at once, in whole blocks.
    pub chunk_bytes: usize,
    /// The combined read rate of all scans while the log is being written. Scans may exceed it to
    /// outpace the log's growth. With 0, the rate adapts to commit latency.
    pub scan_bytes_per_s: u64,
}

impl Default for ReadLimits {
    fn default() -> ReadLimits {
        ReadLimits {
            reads_max: 256,
            footers_cached_max: 8,
            files_cached_max: 64,
            chunk_bytes: 512 * KIB,
            scan_bytes_per_s: 0,
        }
    }
}

impl ReadLimits {
    /// Whether the footer cache is smaller than the default. The simulator uses that to exercise
    /// paging and record indexes with small logs.
    pub(crate) fn are_tiny(&self) -> bool {
        self.footers_cached_max < ReadLimits::default().footers_cached_max
    }
}

/// The parameters of a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The data directory's incarnation. It is part of every header.
    pub incarnation: Incarnation,
    /// The node that owns the log. It is part of the promise file.
    pub node: NodeId,
    /// The group. It is part of every header.
    pub group: GroupId,
    /// The size of a segment file, in whole blocks. It is fixed when the directory is formatted.
    pub segment_bytes: u64,
    /// The largest ordinary entry (header, value, padding). A segment must hold one.
    pub entry_bytes_max: usize,
    /// How many segments are always preallocated after the active one.
    pub spare_segments: usize,
    /// How many bytes of segments are preallocated while the log is idle, the active segment and
    /// the spare ones included; at most 128 segments.
    pub preallocate_bytes: u64,
    /// The pause after each chunk that is filled while the log is idle. A process with several logs
    /// makes it longer.
    pub preallocate_pause: Duration,
    /// How many bytes of dead segments a busy log keeps, to use them again.
    pub recycle_bytes_max: u64,
    /// How writes are made durable.
    pub log_sync: LogSync,
    /// A second write overlaps the one in flight once this many bytes of values are queued. Below
    /// that it is better to wait and batch, unless the first write is small: see
    /// [`SECOND_WRITE_EQUAL_BYTES_MAX`].
    pub second_write_bytes_min: usize,
    /// While the mean write is smaller than this, preallocated segments are filled with zeros. From
    /// this size on they are only reserved, if the filling falls behind the log.
    pub fill_write_bytes_max: usize,
    /// After this time without a write, one sync entry records that all entries before it are
    /// durable. Later damage of the last ones can then be told from a torn tail. `None`: never.
    pub sync_entry_after: Option<Duration>,
    /// The log grows by at least this many bytes between two checkpoints. `None`: no checkpoint is
    /// written; those that exist are used.
    pub checkpoint_bytes_min: Option<u64>,
    /// The log also grows by at least this many times the size of the last checkpoint.
    pub checkpoint_factor: u64,
    /// The most bytes of segments kept only because another member may fetch their slots. Any
    /// excess is removed, and that member then needs a snapshot.
    pub held_bytes_max: u64,
    /// Startup reads and verifies every entry itself, and leaves nothing to the scrub.
    pub verify_at_start: bool,
    /// The bounds of reads.
    pub reads: ReadLimits,
    /// The mean rate at which the scrub reads: this log's share of [`SCRUB_BYTES_PER_S`].
    pub scrub_bytes_per_s: u64,
    /// How often the full segments, the promise and the checkpoints are verified. With `None`, only
    /// the segments that startup skipped are verified, once.
    pub scrub_interval: Option<Duration>,
    /// Whether peers can restore lost entries. If so, startup truncates damage at the log's end and
    /// reports it ([`super::LogRecovered::truncation`]). Otherwise it refuses to open the log.
    pub has_peers: bool,
    /// No peer votes. The end of this log may then be the only copy of acknowledged records, and no
    /// leader could give this replica its vote back, so startup truncates no damage.
    pub has_only_learners: bool,
    /// Whether a damaged entry of a chosen slot can be fetched again. If not, as for the only
    /// survivor of `loggos recover`, startup truncates the log at such an entry.
    pub peers_have_chosen_slots: bool,
    /// Where buffers come from.
    pub pool: BlockPool,
}

impl LogOptions {
    /// Options with the default of each parameter.
    pub fn new(
        incarnation: Incarnation,
        node: NodeId,
        group: GroupId,
        pool: BlockPool,
    ) -> LogOptions {
        LogOptions {
            incarnation,
            node,
            group,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            entry_bytes_max: BUFFER_BYTES_MAX,
            spare_segments: 2,
            preallocate_bytes: 0,
            preallocate_pause: PREALLOCATE_PAUSE,
            recycle_bytes_max: 0,
            log_sync: LogSync::Dsync,
            second_write_bytes_min: SECOND_WRITE_BYTES_MIN,
            fill_write_bytes_max: FILL_WRITE_BYTES_MAX,
            sync_entry_after: Some(Duration::from_secs(1)),
            checkpoint_bytes_min: Some(CHECKPOINT_BYTES_MIN),
            checkpoint_factor: CHECKPOINT_FACTOR,
            held_bytes_max: u64::MAX,
            verify_at_start: false,
            reads: ReadLimits::default(),
            scrub_bytes_per_s: SCRUB_BYTES_PER_S,
            scrub_interval: None,
            has_peers: false,
            has_only_learners: false,
            peers_have_chosen_slots: true,
            pool,
        }
    }

    /// Takes one of `parts` equal parts of the process's rates and of its recycled segments.
    pub fn divide_among(&mut self, parts: u16) {
        self.preallocate_pause = PREALLOCATE_PAUSE * u32::from(parts);
        self.recycle_bytes_max = RECYCLE_BYTES_MAX / u64::from(parts);
        self.scrub_bytes_per_s = SCRUB_BYTES_PER_S / u64::from(parts);
    }

    /// Checks that the parameters fit together.
    pub fn validate(&self) -> Result<(), LogError> {
        let block = BLOCK_SIZE as u64;
        let needed = segment_bytes_min(self.entry_bytes_max);
        let rules = [
            (self.segment_bytes.is_multiple_of(block), "segment_bytes must be whole blocks"),
            (self.segment_bytes <= SEGMENT_BYTES_MAX, "segment_bytes is over its limit"),
            (self.segment_bytes >= needed, "a segment must hold the largest entry and its footer"),
            (
                self.entry_bytes_max <= BUFFER_BYTES_MAX,
                "entry_bytes_max is over the largest buffer",
            ),
            (self.entry_bytes_max >= BLOCK_SIZE, "entry_bytes_max must be at least one block"),
            (self.spare_segments >= 1, "at least one spare segment is needed"),
            (self.reads.reads_max >= 1, "at least one read must be allowed"),
            (self.reads.footers_cached_max >= 1, "at least one footer must be cached"),
            (self.reads.chunk_bytes.is_multiple_of(BLOCK_SIZE), "a chunk must be whole blocks"),
            (self.scrub_bytes_per_s >= 1, "scrub_bytes_per_s must not be 0"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(LogError::Options(rule)),
            None => Ok(()),
        }
    }

    /// The largest value of a slot with one huge append: about eight ordinary entries. `None` if
    /// that would take much more than a quarter of a segment.
    pub fn huge_value_bytes_max(&self) -> Option<usize> {
        let scaled = HUGE_VALUE_BYTES_MAX * self.entry_bytes_max / BUFFER_BYTES_MAX;
        (self.segment_bytes >= 32 * self.entry_bytes_max as u64).then_some(scaled)
    }

    /// The largest entry of any kind.
    pub fn huge_entry_bytes_max(&self) -> usize {
        self.huge_value_bytes_max().map_or(self.entry_bytes_max, entry_size)
    }

    /// How long a scrub pauses for a read of this many `bytes`.
    pub(super) fn scrub_pause(&self, bytes: usize) -> Duration {
        Duration::from_nanos(bytes as u64 * 1_000_000_000 / self.scrub_bytes_per_s)
    }

    pub(super) fn location(&self, segment: u64, generation: u32) -> BlockLocation {
        let (incarnation, group) = (IncarnationTag::of(self.incarnation), self.group);
        BlockLocation { incarnation, group, segment, generation }
    }
}
