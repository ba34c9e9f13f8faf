//! Relays the connections of clients to members that they cannot reach themselves.
//!
//! Owned by the [`super::Server`], which passes on the events that belong to no client and no peer,
//! so other connections pay nothing for it. After the hello, bytes are copied without being
//! decoded: the member at the far end authorizes every request, and enforces the quotas.
//!
//! Guarantees: a connection is relayed at most once, and only to an address at which this node is
//! connected to a member. A side that sends faster than the other one reads is paused.

use loggos_base::limits::KIB;
use loggos_base::{IdMap, NodeId};
use loggos_io::{ConnId, Net, SendPart};
use loggos_protocol::Routing;
use tracing::debug;

use super::client_hello::ClientHello;
use super::error::refusal;
use crate::node::{Node, SendQueue};
use crate::wire::{HelloReply, RefuseReason};

/// The maximum number of clients that one group relays at a time.
const RELAYS_MAX: usize = 512;
/// While this many bytes wait to be sent to one side, the other side is not read.
const QUEUED_BYTES_MAX: usize = 256 * KIB;

#[derive(Debug)]
struct Side {
    /// `None` once the other side has ended. This one is closed when its queue is empty.
    other: Option<ConnId>,
    queue: SendQueue,
    is_connected: bool,
    has_paused_other: bool,
}

impl Side {
    fn new(other: ConnId, is_connected: bool) -> Side {
        Side {
            other: Some(other),
            queue: SendQueue::default(),
            is_connected,
            has_paused_other: false,
        }
    }
}

/// The relayed clients of one group. Events of unknown connections are ignored.
#[derive(Debug, Default)]
pub(super) struct Relays {
    sides: IdMap<ConnId, Side>,
}

impl Relays {
    /// The number of open relay connections. They count against the limit on clients.
    pub(super) fn connections(&self) -> usize {
        self.sides.len()
    }

    /// Starts relaying an authenticated client, or returns the refusal to send to it.
    pub(super) fn start(
        &mut self,
        net: &mut impl Net,
        node: &Node,
        (conn, client): (ConnId, &ClientHello),
        member: NodeId,
    ) -> Option<HelloReply> {
        let own = node.identity().node;
        if client.is_relayed {
            let text = format!("node {own} answers at the address of node {member}");
            return Some(refusal(RefuseReason::WrongNode, text));
        }
        // Do not relay to an older version, which would grant the client this node's identity.
        let Some(address) = node.peers().address_of(member, Routing::FEATURE_LEVEL) else {
            let text = format!("node {own} has no connection on which to relay to node {member}");
            return Some(refusal(RefuseReason::WrongNode, text));
        };
        if self.connections() >= 2 * RELAYS_MAX {
            let text = format!("node {own} already relays {RELAYS_MAX} clients, its limit");
            return Some(refusal(RefuseReason::TooManyConnections, text));
        }
        debug!(from = %client.origin.address, %member, "relaying a client");
        let (onward, mut side) = (net.connect_member(address, member), Side::new(conn, false));
        side.queue.encode(|out| client.encode_relayed(out));
        self.sides.insert(onward, side);
        self.sides.insert(conn, Side::new(onward, true));
        None
    }

    #[cold]
    pub(super) fn on_connected(&mut self, net: &mut impl Net, conn: ConnId) {
        self.update(net, conn, |side| side.is_connected = true);
    }

    #[cold]
    pub(super) fn on_received(&mut self, net: &mut impl Net, conn: ConnId, bytes: &[u8]) {
        let Some(other) = self.sides.get(&conn).and_then(|side| side.other) else { return };
        self.update(net, other, |side| side.queue.encode(|out| out.extend_from_slice(bytes)));
    }

    #[cold]
    pub(super) fn on_sent(&mut self, net: &mut impl Net, conn: ConnId, parts: Vec<SendPart>) {
        self.update(net, conn, |side| side.queue.on_sent(parts));
    }

    /// Handles a closed side. The other side still gets its queued bytes, which may hold an error.
    #[cold]
    pub(super) fn on_closed(&mut self, net: &mut impl Net, conn: ConnId) {
        let Some(Side { other: Some(other), has_paused_other, .. }) = self.sides.remove(&conn)
        else {
            return;
        };
        if has_paused_other {
            // Resume reading: the other side may be blocked in a send, and not read until it ends.
            net.resume(other);
        }
        self.update(net, other, |side| side.other = None);
    }

    /// Changes a side, and then sends, pauses, resumes or closes as its new state requires.
    #[inline(never)]
    fn update(&mut self, net: &mut impl Net, conn: ConnId, change: impl FnOnce(&mut Side)) {
        let Some(side) = self.sides.get_mut(&conn) else { return };
        change(side);
        if side.is_connected {
            side.queue.flush(net, conn);
        }
        let queued = side.queue.queued_bytes();
        let is_full = queued >= QUEUED_BYTES_MAX;
        match (side.other, std::mem::replace(&mut side.has_paused_other, is_full)) {
            (Some(other), false) if is_full => net.pause(other),
            (Some(other), true) if !is_full => net.resume(other),
            (None, _) if queued == 0 || !side.is_connected => {
                net.close(conn);
                self.sides.remove(&conn);
            }
            _ => {}
        }
    }
}
