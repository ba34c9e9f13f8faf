//! A replica's status, for status pages and tests. It never affects behaviour.

use loggos_base::{Ballot, Instant, NodeId, Slot};

use crate::interface::effect::{Role, Truncation};

/// A replica's view of itself and of its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreStatus {
    pub role: Role,
    /// The known leader, which may be this replica.
    pub leader: Option<NodeId>,
    /// The promised ballot, which is the replica's own while it campaigns or leads.
    pub promised: Ballot,
    /// Every slot up to here is chosen.
    pub chosen: Slot,
    /// On a leader, the last proposed slot. Otherwise the chosen watermark.
    pub proposed: Slot,
    /// Why startup truncated the local log, if the removed entries have not been repaired yet.
    pub truncation: Option<Truncation>,
    /// Writes that are not yet durable.
    pub persists_inflight_count: usize,
    /// The status of every other member, sorted by id.
    pub peers: Vec<PeerStatus>,
}

/// A replica's view of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub id: NodeId,
    /// When the peer's last message arrived, if any has.
    pub last_contact: Option<Instant>,
    /// Whether the outgoing connection to the peer is open.
    pub connected: bool,
    /// The chosen watermark that the peer last reported.
    pub chosen: Slot,
    /// The leadership priority that the peer last reported.
    pub priority: u8,
    /// Whether the peer may vote. False if it has reported damage that may have destroyed
    /// acknowledged values.
    pub votes: bool,
    /// On a leader, the last slot for which it no longer awaits this peer's acknowledgement.
    pub acked: Option<Slot>,
}
