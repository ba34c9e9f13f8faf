//! The input and event types of the log.

use std::rc::Rc;

use loggos_base::{Ballot, Batch, Position, Slot, SlotLayout, Span};

use super::error::{Damage, ReadError};
use crate::recovery::truncation::TruncationRecord;

/// An accepted or learnt value, to be appended.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The slot, from 1.
    pub slot: Slot,
    /// The ballot at which the value was accepted.
    pub ballot: Ballot,
    /// Every slot up to here is chosen, and the log holds it before this entry.
    pub chosen: Slot,
    /// The value that was accepted for the slot.
    pub batch: &'a Batch,
    /// The most bytes that the slot's layout can take in the segment's footer: what
    /// [`super::layout_bytes_max`] returns for the batch. The segment reserves that much.
    pub layout_bytes_max: u32,
}

/// Identifies an append. It rises by one with each append of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendId(pub u64);

/// Identifies the write of a promise. It rises by one with each promise of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PromiseId(pub u64);

/// Identifies a read. The caller chooses it, and gets it back with the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadHandle(pub u64);

/// An entry that was read.
#[derive(Clone, Debug)]
pub struct ReadEntry {
    pub slot: Slot,
    /// The ballot of the entry in this log.
    pub ballot: Ballot,
    /// The positions of its records. `None` while the slot is not applied, and for an entry that
    /// repeats an applied slot.
    pub layout: Option<Rc<SlotLayout>>,
    /// The value, whose checksums were verified.
    pub batch: Batch,
}

/// Finds the records in the value of an applied slot, which is opaque to the log. For each record
/// block, in order, it reports the positions, the timestamp and the part of the value.
pub type RecordParser = fn(&[u8], &SlotLayout, &mut dyn FnMut(Span, u64, &[u8]));

/// An event that the log reports to its caller.
#[derive(Debug)]
pub enum LogEvent {
    /// This append and every earlier one survive a power loss.
    Durable(AppendId),
    /// This promise and every earlier one survive a power loss.
    PromiseDurable(PromiseId),
    /// Both copies of the snapshot of this slot survive a power loss.
    SnapshotDurable(Slot),
    /// A read has ended.
    Read {
        /// The handle that the caller chose.
        handle: ReadHandle,
        /// The verified entry, or the error.
        result: Result<ReadEntry, ReadError>,
    },
    /// The scrub has found a damaged entry. This is as fatal as damage that startup itself finds:
    /// the log reports nothing after it. A corruption flag makes the next startup verify
    /// everything; where the flag could not be written, the process's log says so.
    Damaged(Damage),
}

/// The state that [`super::Log::open`] has recovered.
#[derive(Clone, Debug, Default)]
pub struct LogRecovered {
    /// The highest ballot in the promise file or on any entry.
    pub promised: Ballot,
    /// Every slot up to here is chosen, and the log holds it.
    pub chosen: Slot,
    /// The latest entry of each slot above `chosen`, by slot.
    pub accepted: Vec<(Slot, Ballot, Batch)>,
    /// How many entries the log has had, repeated slots and sync entries included; some may be gone
    /// with their segments.
    pub entries: u64,
    /// Bytes, in whole blocks, that were truncated at the log's end.
    pub torn_bytes: u64,
    /// An unrepaired truncation from this or an earlier startup. If its cause was damage,
    /// acknowledged entries may be missing.
    pub truncation: Option<TruncationRecord>,
    /// Index footers that were damaged or incomplete. They are written again.
    pub footers_damaged: u32,
    /// One of the two copies of the promise was damaged or older, and has been repaired.
    pub promise_repaired: bool,
    /// The slot of the restored checkpoint, or 0 if there is none.
    pub checkpoint: Slot,
    /// There was a corruption flag, so this startup has verified everything.
    pub corruption_flagged: bool,
}

/// The result of looking up an applied slot's layout in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LayoutLookup {
    /// The ballot at which the log holds its value, and where its records are.
    Known(Ballot, Rc<SlotLayout>),
    /// Its segment's index is not in memory: a read of the slot brings it there.
    OnDisk,
    /// The log lacks the slot.
    Unknown,
}

/// The result of looking up a record position in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionLookup {
    /// In a slot whose index is in memory.
    Slot {
        /// The slot that holds the record.
        slot: Slot,
        /// The position of its first record in the log.
        first: Position,
    },
    /// The index that would list it is not in memory: [`super::Log::read_position`] searches it.
    OnDisk,
    /// Not applied yet, or never written.
    Unknown,
}

/// Counters since the log was opened, and gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Durable writes of entries that have completed.
    pub durable_writes: u64,
    /// Bytes of entries and segment headers in those writes.
    pub bytes_written: u64,
    /// Entries appended by the caller.
    pub entries: u64,
    /// Sync entries written while the log was idle.
    pub sync_entries: u64,
    /// Promises that have become durable.
    pub promises: u64,
    /// Segments in use or preallocated.
    pub segments: u64,
    /// Segments preallocated and not yet begun.
    pub spare_segments: u64,
    /// Bytes of segments that were only reserved, and not filled with zeros.
    pub unfilled_bytes: u64,
    /// Segments whose index footer is on disk.
    pub indexed_segments: u64,
    /// Entries whose index is in memory.
    pub entries_in_memory: u64,
    /// Entries whose write has not started.
    pub queued_entries: u64,
    /// The sequence of the last durable and acknowledged entry.
    pub durable_entry: u64,
    /// The highest durable slot.
    pub durable_slot: Slot,
    /// How often the creation of a segment has hit a full disk.
    pub disk_full: u64,
    /// Checkpoints written since the log was opened.
    pub checkpoints: u64,
    /// Segments removed because nobody needed them any more.
    pub removed_segments: u64,
    /// Dead segments that were recycled instead of removed.
    pub recycled_segments: u64,
    /// Dead segments whose files await removal or recycling.
    pub dead_segments: u64,
    /// Leading segments without retained records. They are about to be removed, or are waiting for
    /// checkpoints or other members.
    pub needless_segments: u64,
    /// The needless segments that stay only because another member may still ask for their slots.
    pub held_segments: u64,
    /// The size of the last checkpoint in bytes.
    pub checkpoint_bytes: u64,
    /// Segments that startup has not read and the scrub has not verified yet.
    pub unverified_segments: u64,
    /// Segments that the scrub has verified.
    pub verified_segments: u64,
    /// Damaged entries that were found.
    pub damaged_entries: u64,
    /// Damaged index footers that were found while the log ran.
    pub damaged_footers: u64,
    /// Damaged checkpoints and promise copies that were found while the log ran.
    pub damaged_copies: u64,
    /// Slots that wait for a copy from a peer, because their entry is damaged.
    pub unrepaired_slots: u64,
    /// Damaged slots that were repaired with a copy from a peer.
    pub repaired_slots: u64,
    /// Writes that started while another one was in flight.
    pub second_writes: u64,
    /// Segments that startup loaded from their index footer or outline.
    pub started_by_footer: u64,
    /// Segments whose entries startup has read.
    pub started_by_scan: u64,
    /// Checkpoints that startup rejected in favour of another one.
    pub checkpoints_passed_over: u64,
    /// How often background work had to wait for disk space or open files.
    pub resource_waits: u64,
    /// How often such a wait has ended.
    pub resource_waits_over: u64,
    /// Index footers evicted from the cache.
    pub footers_evicted: u64,
    /// Open files closed to make room for others.
    pub files_evicted: u64,
    /// Reads rejected because too many were in flight.
    pub reads_refused: u64,
    /// Chunks that were read ahead of scans.
    pub chunks_read_ahead: u64,
    /// Reads that a record index has served.
    pub indexed_reads: u64,
}

impl LogStats {
    /// How many segments take disk space, dead ones included.
    pub fn segment_files(&self) -> u64 {
        self.segments + self.dead_segments
    }
}
