//! The bounds of a node's queues, and how often each was reached.
//!
//! Part of the node's options; the defaults serve production. The simulator picks tiny values, so
//! that every "full" branch runs.

use loggos_base::limits::{KIB, MIB};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// The maximum number of linearizable reads that wait for their read index.
    pub confirming_reads_max: usize,
    /// The maximum number of pending requests for a leadership transfer.
    pub transfers_max: usize,
    /// Sending to a lagging peer pauses while its send queue uses this many bytes of memory.
    pub peer_queue_bytes_max: usize,
    /// The maximum number of reads for one peer that are in flight, or complete and waiting for an
    /// earlier one.
    pub peer_reads_max: usize,
    /// Read-ahead for a peer pauses while this many bytes are read but unsent. A read in flight is
    /// assumed to be as large as the last completed one.
    pub peer_read_bytes_max: usize,
    /// The chunk size for sending a snapshot's state. Checkpoints are also encoded in chunks of
    /// this size, one per turn.
    pub snapshot_chunk_bytes: usize,
    /// The most keys that compaction by key maps at once, in all groups. Each takes 30 bytes.
    pub cleaner_keys_max: usize,
    /// In this share of all slots, compaction copies the oldest runs first even if the disk has
    /// room. The simulator raises it, because its disks are seldom full.
    pub oldest_first_percent: u8,
}

impl Default for NodeLimits {
    fn default() -> NodeLimits {
        NodeLimits {
            confirming_reads_max: 64 * KIB,
            transfers_max: 64,
            peer_queue_bytes_max: 4 * MIB,
            peer_reads_max: 32,
            peer_read_bytes_max: 4 * MIB,
            snapshot_chunk_bytes: 64 * KIB,
            cleaner_keys_max: 2 * MIB,
            oldest_first_percent: 0,
        }
    }
}

impl NodeLimits {
    /// The worst-case read-ahead for one peer. It exceeds `peer_read_bytes_max`, because each read
    /// in flight may turn out to be as large as `entry_bytes_max`.
    pub fn read_ahead_bytes_max(&self, entry_bytes_max: usize) -> usize {
        self.peer_read_bytes_max + self.peer_reads_max * entry_bytes_max
    }
}

/// Snapshot counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotCounters {
    /// Snapshots that were sent completely.
    pub sent: u64,
    /// Snapshots that have replaced the state of this node.
    pub installed: u64,
    /// Slots skipped by a snapshot whose locally accepted value proved to be the chosen one.
    pub confirmed: u64,
    /// Chunk requests that were repeated in the middle of a transfer.
    pub resumed: u64,
    /// Incoming snapshots that were abandoned for another snapshot.
    pub given_up: u64,
    /// Incoming snapshots that were dropped because the node had already caught up.
    pub outdated: u64,
    /// Slots that were backfilled from peers.
    pub backfilled: u64,
}

/// Counters of the segment compactions that this node has led since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionCounters {
    /// Compaction passes that ran to completion.
    pub passes: u64,
    /// Passes interrupted by a loss of leadership.
    pub interrupted: u64,
    /// Times that compaction stopped early because a slot was unreadable.
    pub waits: u64,
    /// Batches that were proposed while the oldest runs came first.
    pub oldest_first_batches: u64,
    /// Rounds that merged runs of a fragmented log.
    pub merges: u64,
    /// Records that were copied to new slots.
    pub records: u64,
    /// The total size of the log entries that hold the copied records.
    pub bytes: u64,
    /// The highest slot that compaction has read.
    pub slot_read_max: u64,
}

/// How often a limit was reached since the node started. The counters never affect behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounters {
    /// Linearizable reads rejected: too many wait.
    pub confirming_reads_refused: u64,
    /// Linearizable reads refused because too many wait for the next round of heartbeats.
    pub round_reads_refused: u64,
    /// Leadership transfers rejected: too many wait.
    pub transfers_refused: u64,
    /// Leadership transfers rejected: this replica does not lead.
    pub transfers_not_leading: u64,
    /// Times that sending to a lagging peer paused because its send queue was full.
    pub peer_queue_full: u64,
    /// Times that read-ahead for a peer reached its limit.
    pub peer_reads_full: u64,
    /// Trims proposed because a log was over its retention.
    pub retention_trims: u64,
    pub snapshots: SnapshotCounters,
    pub compaction: CompactionCounters,
}
