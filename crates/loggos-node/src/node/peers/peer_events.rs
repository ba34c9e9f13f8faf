//! The events that [`super::links`] reports: connection changes, and each member's own status
//! reports.

use loggos_base::{Batch, Founding, Incarnation, NodeId};
use loggos_paxos::Message;

use crate::wire::Standing;

#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// Messages can be sent to the peer. What was sent before may be lost.
    Connected(NodeId),
    /// The connection on which messages were sent to the peer has ended.
    Disconnected(NodeId),
    /// The incoming connection from the peer has ended.
    Lost(NodeId),
    /// A keepalive has arrived, which may have changed what is known of the peer's resources.
    Reported,
    /// Part of a slot's value has arrived from the peer, which shows that the peer is alive.
    Receiving(NodeId),
    /// The peer reports progress in receiving the values that this node is sending.
    Sending(NodeId),
    /// A peer says that this node was removed from the cluster.
    Removed,
    /// The peer says that another process of this node is running.
    Duplicate(NodeId),
    Message(NodeId, PeerOrigin, Message<Batch>),
    /// A message whose value is so large that only a log with large segments can store it.
    HugeMessage(NodeId, PeerOrigin, Message<Batch>),
}

/// The data directory from which a member runs, as it said in the handshake.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerOrigin {
    pub(crate) incarnation: Incarnation,
    /// Whether the member knows the founding of its cluster.
    pub(crate) is_founded: bool,
}

/// The result of the latest attempt to connect to a member.
#[derive(Debug)]
pub(crate) enum PeerState<'a> {
    /// No reply yet, with the reason as far as it is known.
    Waiting(&'a str),
    /// One side has rejected the other's handshake, for this reason.
    Refused(&'a str),
    /// Connected. Holds the ids from the member's handshake, and any founding it is proposing.
    Open(Standing, Option<&'a Founding>),
}

impl PeerEvent {
    /// Whether the event belongs to an ordinary commit, so that background work can be skipped.
    #[inline]
    pub(crate) fn is_routine(&self) -> bool {
        use Message::{Accept, Accepted, Heartbeat, HeartbeatReply};
        match self {
            PeerEvent::Message(_, _, message) => matches!(
                message,
                Accept { .. } | Accepted { .. } | Heartbeat { .. } | HeartbeatReply { .. }
            ),
            other => matches!(other, PeerEvent::Receiving(_)),
        }
    }
}
