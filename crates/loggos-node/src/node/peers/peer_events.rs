//! The events that [`super::links`] reports: connection changes, and each member's own status
//! reports.

use loggos_base::{Batch, Founding, Incarnation, NodeId};
use loggos_paxos::Message;

use crate::wire::Standing;

/// An event on a connection to or from a peer.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// Messages can be sent to the peer. What was sent before may be lost.
    Connected(NodeId),
    /// The connection on which messages were sent to the peer has ended.
    Disconnected(NodeId),
    /// The connection on which the peer sent has ended.
    Lost(NodeId),
    /// A keepalive has arrived, which may have changed what is known of the peer's resources.
    Reported,
    /// A part of a value has arrived from the member.
    Receiving(NodeId),
    /// The member reports that values, or parts of one, have arrived there.
    Sending(NodeId),
    /// A peer says that this node was removed from the cluster.
    Removed,
    /// A message has arrived.
    Message(NodeId, PeerOrigin, Message<Batch>),
    /// A message with a value that small segments cannot hold.
    HugeMessage(NodeId, PeerOrigin, Message<Batch>),
}

/// The data directory from which a member runs, as it said in the handshake.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerOrigin {
    /// The incarnation of the directory.
    pub(crate) incarnation: Incarnation,
    /// The member knows the founding of its cluster.
    pub(crate) is_founded: bool,
}

/// What is known of a member since it was last dialled.
#[derive(Debug)]
pub(crate) enum PeerState<'a> {
    /// No reply yet, with the reason as far as it is known.
    Waiting(&'a str),
    /// The member refuses this node, or this node the member: why.
    Refused(&'a str),
    /// Connected. Holds the member's standing and its pending founding.
    Open(Standing, Option<&'a Founding>),
}

impl PeerEvent {
    /// Whether it is part of an ordinary commit, and so calls for no upkeep.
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
