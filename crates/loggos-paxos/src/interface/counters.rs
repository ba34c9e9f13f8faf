//! Diagnostic counters for operators: why a leader stepped down, why replication to a peer paused,
//! why a read failed.
//!
//! Counted since the process started, read through [`crate::Core::counters`]. They never affect
//! behaviour.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoreCounters {
    /// Times that phase 1 was begun.
    pub elections: u64,
    /// Transfers started, for any reason.
    pub transfers: u64,
    /// Leaderships given up because no accept quorum answered.
    pub stepped_down_quorum_lost: u64,
    /// Leaderships given up because the local disk completed no write.
    pub stepped_down_disk_stalled: u64,
    /// Transfers started because the local disk was full.
    pub transferred_disk_full: u64,
    /// Transfers started because the local disk was far slower than the quorum's.
    pub transferred_disk_slow: u64,
    /// Chosen slots that a leader evicted from memory before every peer had acknowledged them.
    pub evicted_retained: u64,
    /// Values refused because the local disk was too far behind.
    pub rejected_disk_behind: u64,
    /// Values refused because too many were already accepted beyond a missing slot.
    pub rejected_ahead: u64,
    /// Times that replication to a peer paused because too many bytes were unacknowledged or
    /// unsent.
    pub blocked_full: u64,
    /// Times that replication to a peer paused because the next slot was too far above its
    /// watermark.
    pub blocked_beyond: u64,
    /// Times that replication to a peer paused until the peer acknowledged a resent slot.
    pub blocked_probing: u64,
    /// Times that a candidate repeated its request for an accepted value.
    pub recovery_asked_again: u64,
    /// Campaigns given up because a reported value could not be fetched.
    pub recovery_stuck: u64,
    /// Campaigns that had to learn chosen slots before they could lead.
    pub recovery_learnt_prefix: u64,
    /// Fetches that were not answered in time.
    pub fetches_expired: u64,
    /// Expired fetches that were retried with a different peer.
    pub fetches_next_peer: u64,
    /// Linearizable reads that were retried after a leader change.
    pub reads_restarted: u64,
    /// Groups of linearizable reads that no leader confirmed in time.
    pub reads_expired: u64,
    /// Linearizable reads refused because too many waited.
    pub reads_refused: u64,
    /// Transfers refused: another one was under way.
    pub transfers_busy: u64,
    /// Transfers refused: the target was not connected.
    pub transfers_disconnected: u64,
    /// Transfers to this replica that it had to decline.
    pub transfers_declined: u64,
    /// Transfers that failed, or whose target soon lost the leadership again.
    pub transfers_failed: u64,
}
