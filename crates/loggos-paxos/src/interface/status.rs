//! A replica's status, for status pages and tests. It never affects behaviour.

use loggos_base::{Ballot, Instant, NodeId, Slot};

use crate::interface::effect::{Role, Truncation};

/// A replica's view of itself and of its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreStatus {
    /// What it does at the moment.
    pub role: Role,
    /// The leader it knows; itself while it leads.
    pub leader: Option<NodeId>,
    /// The ballot it has promised, its own while it campaigns or leads.
    pub promised: Ballot,
    /// Every slot up to here is chosen.
    pub chosen: Slot,
    /// The greatest slot it has proposed as the leader; the chosen watermark otherwise.
    pub proposed: Slot,
    /// What was truncated at the end of its log and is not repaired yet.
    pub truncation: Option<Truncation>,
    /// Writes that are not yet durable.
    pub persists_inflight_count: usize,
    /// Its peers, by id, itself not included.
    pub peers: Vec<PeerStatus>,
}

/// A replica's view of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Which member it is.
    pub id: NodeId,
    /// When it was last heard; none if never.
    pub last_contact: Option<Instant>,
    /// Whether a connection is believed to stand.
    pub connected: bool,
    /// The chosen watermark that it reported last.
    pub chosen: Slot,
    /// How much it is wanted as the leader, as it reported last.
    pub priority: u8,
    /// Whether it votes, as it reported last: not after damage that may have taken acknowledged
    /// values.
    pub votes: bool,
    /// While leading: every slot up to here is answered by the peer, or left to its fetches.
    pub acked: Option<Slot>,
}
