//! Relays the connections of clients to members that they cannot reach themselves.
//!
//! Owned by the [`super::Server`], which passes on the events that belong to no client and no peer,
//! so other connections pay nothing for it. After the hello, bytes are copied without being
//! decoded: the member at the far end authorizes every request, and enforces the quotas.
//!
//! Guarantees: a connection is relayed at most once, and only to an address at which this node is
//! connected to a member, or which its map lists. A side that sends faster than the other one reads
//! is paused, and the queues count against the clients' memory.

mod search;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::{Epoch, IdMap, Instant, NodeId};
use loggos_budget::{Budget, Charge};
use loggos_io::{ConnId, Io, LookupId, Net, SendPart};
use loggos_protocol::placement::ClusterMap;
use loggos_protocol::{FrameEncoder, Routing, encode_hello_reply};
use tracing::{debug, warn};

use self::search::{Attempt, Search};
use super::client_hello::ClientHello;
use super::client_memory::{ClientMemory, Holding, REPLY_COPIES};
use super::clients::Clients;
use super::error::refusal;
use crate::node::{Node, SendQueue};
use crate::wire::{HelloReply, RefuseReason};

/// The maximum number of clients that one group relays at a time.
const RELAYS_MAX: usize = 512;
/// While this many bytes wait to be sent to one side, the other side is not read.
const QUEUED_BYTES_MAX: usize = 256 * KIB;
/// After a group has moved, new relays are temporary for this long, and end after twice as long.
/// Clients prefer a relay that has worked for ten seconds.
const UNSETTLED_FOR: Duration = Duration::from_secs(6);

#[derive(Debug)]
struct Side {
    /// `None` once the other side has ended. This one is closed when its queue is empty.
    other: Option<ConnId>,
    queue: SendQueue,
    is_connected: bool,
    has_paused_other: bool,
    charge: Option<Charge>,
}

impl Side {
    /// The side that is being dialled for the client on `conn`.
    fn with_hello(conn: ConnId, client: &ClientHello) -> Side {
        let mut side = Side::new(conn, false);
        side.queue.encode(|out| client.encode_relayed(out));
        side
    }

    fn new(other: ConnId, is_connected: bool) -> Side {
        Side {
            other: Some(other),
            queue: SendQueue::default(),
            is_connected,
            has_paused_other: false,
            charge: None,
        }
    }
}

/// The relayed clients of one group. Events of unknown connections are ignored.
#[derive(Debug, Default)]
pub(super) struct Relays {
    sides: IdMap<ConnId, Side>,
    /// The clients for which no replica has answered yet. They have no side until then.
    searches: BTreeMap<ConnId, Search>,
    search_count: usize,
    /// The group's epoch and preferred leader at the last relay, and when they were first seen.
    route_seen: Option<((Epoch, NodeId), Instant)>,
    /// The clients whose relays end at these times.
    temporary: VecDeque<(Instant, ConnId)>,
    memory: ClientMemory,
}

impl Relays {
    pub(super) fn set_budget(&mut self, budget: Budget) {
        self.memory = ClientMemory::new(budget);
    }

    /// Closes the sides that have stalled and hold the most, if memory is short.
    pub(super) fn close_stalled(&mut self, io: &mut impl Io) {
        let sides = self.sides.iter();
        let accounts =
            sides.filter_map(|(conn, side)| Some((*conn, side.charge.as_ref()?.account())));
        let stalled = self.memory.sweep(io.now(), accounts).unwrap_or_default();
        if !stalled.is_empty() {
            warn!(
                count = stalled.len(),
                "closing relays that have stalled, and hold the most of the limit `client_memory`"
            );
        }
        stalled.into_iter().for_each(|conn| self.close(io, conn));
    }

    /// Whether [`Relays::close_stalled`] must be called regularly.
    pub(super) fn needs_sweeps(&self) -> bool {
        !self.sides.is_empty() && self.memory.budget().is_half_used()
    }

    fn close(&mut self, io: &mut impl Io, conn: ConnId) {
        if self.sides.contains_key(&conn) {
            Net::close(io, conn);
            self.on_closed(io, conn);
        }
    }

    /// The number of open relay connections. They count against the limit on clients.
    pub(super) fn connections(&self) -> usize {
        self.sides.len() + self.searches.len()
    }

    /// Starts relaying an authenticated client, or returns the refusal to send to it.
    pub(super) fn start(
        &mut self,
        net: &mut impl Io,
        node: &Node,
        (conn, client): (ConnId, &ClientHello),
        member: NodeId,
    ) -> Option<HelloReply> {
        let own = node.identity().own_node();
        if client.is_relayed {
            let text = format!("node {own} answers at the address of node {member}");
            return Some(refusal(RefuseReason::WrongNode, text));
        }
        // Do not relay to an older version, which would grant the client this node's identity.
        let replica = node.identity().replica_on(member).unwrap_or_default();
        let Some(address) = node.peers().address_of(replica, Routing::FEATURE_LEVEL) else {
            let text = format!("node {own} has no connection on which to relay to node {member}");
            return Some(refusal(RefuseReason::WrongNode, text));
        };
        if self.connections() >= 2 * RELAYS_MAX {
            let text = format!("node {own} already relays {RELAYS_MAX} clients, its limit");
            return Some(refusal(RefuseReason::TooManyConnections, text));
        }
        debug!(from = %client.origin.address, %member, "relaying a client");
        node.map().inspect(|map| self.limit_life(net.now(), (conn, client), map));
        let onward = net.connect_member(address, member);
        self.sides.insert(onward, Side::with_hello(conn, client));
        self.sides.insert(conn, Side::new(onward, true));
        None
    }

    /// Takes over a client that this node cannot serve, and searches the map for a replica.
    pub(super) fn forward(
        &mut self,
        io: &mut impl Io,
        clients: &mut Clients,
        (conn, client): (ConnId, &ClientHello),
        (own, map): (NodeId, &ClusterMap),
    ) {
        if self.connections() >= clients.admission().clients_max(false).min(2 * RELAYS_MAX) {
            let text = format!("node {own} relays as many clients as it can");
            let refused = refusal(RefuseReason::TooManyConnections, text);
            return clients.reply_to_handshake(io, conn, &refused);
        }
        clients.remove(conn);
        self.limit_life(io.now(), (conn, client), map);
        self.search_count += 1;
        self.searches.insert(conn, Search::new(client, own, map, self.search_count));
        self.try_next(io, conn);
    }

    /// After a move, a client may ask for a relay only because it lacks the new leader's address,
    /// and would then load this node's link for ever. Closing the relay once makes it try the
    /// direct way. Every client knows the founders' addresses, so relays to them stay open.
    fn limit_life(
        &mut self,
        now: Instant,
        (conn, client): (ConnId, &ClientHello),
        map: &ClusterMap,
    ) {
        let has_joined = client.to.is_some_and(|to| map.founders.iter().all(|of| of.node != to));
        let Some(placement) = map.group(client.hello.group).filter(|_| has_joined) else { return };
        let route = (placement.epoch, placement.leader);
        self.route_seen.take_if(|(seen, _)| *seen != route);
        let (_, since) = *self.route_seen.get_or_insert((route, now));
        if now < since + UNSETTLED_FOR && self.temporary.len() < RELAYS_MAX {
            self.temporary.push_back((now + 2 * UNSETTLED_FOR, conn));
        }
    }

    /// Removes a client's search, and closes the connection of its attempt.
    fn take_search(&mut self, net: &mut impl Net, conn: ConnId) -> Option<Search> {
        let search = self.searches.remove(&conn)?;
        if let Attempt::Dialled(onward) = search.attempt {
            self.sides.remove(&onward).inspect(|_| net.close(onward));
        }
        Some(search)
    }

    fn try_next(&mut self, io: &mut impl Io, conn: ConnId) {
        let Some(mut search) = self.take_search(io, conn) else { return };
        search.try_next(io);
        match search.attempt {
            Attempt::Exhausted => return self.answer(io, conn, None, &search.refusal()),
            Attempt::Dialled(onward) => {
                self.sides.insert(onward, Side::with_hello(conn, &search.client));
            }
            Attempt::LookingUp(_) => {}
        }
        self.searches.insert(conn, search);
    }

    /// Ends a search: replies to the client, and joins it to `onward` or else closes it.
    fn answer(
        &mut self,
        net: &mut impl Net,
        conn: ConnId,
        onward: Option<ConnId>,
        reply: &HelloReply,
    ) {
        self.searches.remove(&conn);
        self.sides.insert(conn, Side { other: onward, ..Side::new(conn, true) });
        self.update(net, conn, |side| {
            side.queue.encode(|out| encode_hello_reply(reply, &mut FrameEncoder::new(), out));
        });
    }

    #[cold]
    pub(super) fn on_looked_up(&mut self, io: &mut impl Io, id: LookupId, found: &[SocketAddr]) {
        let mut searches = self.searches.iter_mut();
        if let Some((&conn, search)) = searches.find(|(_, of)| of.attempt == Attempt::LookingUp(id))
        {
            search.on_looked_up(found);
            self.try_next(io, conn);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.searches
            .values()
            .map(|search| search.deadline)
            .chain(self.temporary.front().map(|(at, _)| *at))
            .min()
    }

    #[cold]
    pub(super) fn expire_attempts(&mut self, io: &mut impl Io) {
        while let Some(&(_, conn)) = self.temporary.front().filter(|(at, _)| *at <= io.now()) {
            self.temporary.pop_front();
            self.close(io, conn);
        }
        while let Some((&conn, _)) = self.searches.iter().find(|(_, of)| of.deadline <= io.now()) {
            self.try_next(io, conn);
        }
    }

    #[cold]
    pub(super) fn on_connected(&mut self, net: &mut impl Net, conn: ConnId) {
        self.update(net, conn, |side| side.is_connected = true);
    }

    #[cold]
    pub(super) fn on_received(&mut self, net: &mut impl Io, conn: ConnId, bytes: &[u8]) {
        // A client must send nothing before its handshake is answered.
        if self.take_search(net, conn).is_some() {
            return Net::close(net, conn);
        }
        let Some(other) = self.sides.get(&conn).and_then(|side| side.other) else { return };
        match self.searches.get_mut(&other).map(|search| search.on_received(bytes)) {
            Some(Ok(Some(reply))) => return self.answer(net, other, Some(conn), &reply),
            Some(Ok(None)) => return,
            Some(Err(())) => return self.try_next(net, other),
            None => {}
        }
        self.update(net, other, |side| side.queue.encode(|out| out.extend_from_slice(bytes)));
    }

    #[cold]
    pub(super) fn on_sent(&mut self, net: &mut impl Net, conn: ConnId, mut parts: Vec<SendPart>) {
        if !self.memory.permits_spares(self.sides.len()) {
            parts.clear();
        }
        self.update(net, conn, |side| side.queue.on_sent(parts));
    }

    /// Handles a closed side. The other side still gets its queued bytes, which may hold an error.
    #[cold]
    pub(super) fn on_closed(&mut self, net: &mut impl Io, conn: ConnId) {
        self.take_search(net, conn);
        let Some(Side { other: Some(other), has_paused_other, .. }) = self.sides.remove(&conn)
        else {
            return;
        };
        if self.searches.contains_key(&other) {
            return self.try_next(net, other);
        }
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
        let holding = Holding { bytes: REPLY_COPIES * queued, decoded_bytes: 0 };
        let fits = self.memory.update(&mut side.charge, holding);
        let is_full = !fits || queued >= self.memory.budget().ration(QUEUED_BYTES_MAX);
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
