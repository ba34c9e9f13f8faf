//! Connections to and from the other members: which one carries which messages.
//!
//! Owned by the node. Each pair of members has two connections. A node sends its messages on the
//! one that it dialled, and receives on the one that its peer dialled. So every connection is
//! one-way after its handshake, and a broken direction breaks nothing else. For dialling, see
//! [`super::dial`].
//!
//! A message to a peer that is not connected is dropped. The core resends the necessary messages
//! once the connection is established ([`loggos_paxos::Input::PeerConnected`]).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Batch, BlockPool, Configuration, Extent, GroupId, IdMap, Instant, NodeId};
use loggos_io::{CloseReason, ConnId, Io, LookupId, Net, SendPart};
use loggos_paxos::Message;
use tracing::{debug, info, warn};

use super::connection::{OwnReport, Received, Timing};
use super::dial::Outbound;
use super::duplicates::{self, ALREADY_RUNNING, CHECKING_ADDRESS};
use super::member_clocks::MemberClocks;
use super::member_coverage::{Holdings, MemberCoverage};
use super::peer_durability::PeerDurability;
use super::peer_events::{PeerEvent, PeerOrigin, PeerState};
use crate::node::NodeOptions;
use crate::node::membership::identity::NodeIdentity;
use crate::wire::{
    Alive, FrameDecoder, FrameKind, Hello, HelloRole, PAYLOAD_SIZE_MAX, Resources, Standing,
    WireError, decode_alive, decode_message,
};

/// If at least this many bytes arrive between two keepalives, a slot's value is being transferred.
/// Heartbeats alone add up to less.
const VALUE_PART_BYTES_MIN: u64 = 1024;

#[derive(Debug)]
struct Inbound {
    node: NodeId,
    standing: Standing,
    decoder: FrameDecoder,
    received: Received,
    /// The member's latest resource report on this connection. `None` if its version sends none.
    resources: Option<Resources>,
}

/// All connections to and from the other members.
#[derive(Debug)]
pub(crate) struct Peers {
    identity: NodeIdentity,
    group: GroupId,
    pool: BlockPool,
    rng: Rng,
    timing: Timing,
    outbound: Vec<Outbound>,
    inbound: IdMap<ConnId, Inbound>,
    /// The highest feature level of each member, according to its last handshake.
    announced_levels: IdMap<NodeId, u16>,
    /// Connections with former members, until [`Peers::tick`] closes them.
    closing: Vec<ConnId>,
    durability: PeerDurability,
    coverage: MemberCoverage,
    clocks: MemberClocks,
    own_resources: Resources,
    /// The limit of one send queue: the limits for proposals and for catch-up data, added up.
    queue_bytes_max: usize,
}

impl Peers {
    /// Starts without connections; [`Peers::tick`] dials them. `extent` is this node's durable
    /// progress.
    pub(crate) fn new(options: &NodeOptions, extent: Extent) -> Peers {
        let (identity, group, pool) =
            (options.identity.clone(), options.group, options.pool.clone());
        let others = options.peer_addresses().into_iter().filter(|(id, _)| *id != identity.node);
        let outbound: Vec<_> = others.map(|(id, address)| Outbound::new(id, address)).collect();
        let timing = Timing::of(options.paxos.election_timeout);
        let rng = Rng::new(options.seed ^ 0x7065_6572);
        let (inbound, durability) = (IdMap::default(), PeerDurability::new(identity.node, extent));
        let coverage = MemberCoverage::new(outbound.iter().map(Outbound::id));
        let clocks = MemberClocks::default();
        Peers {
            identity,
            group,
            pool,
            rng,
            timing,
            outbound,
            inbound,
            announced_levels: IdMap::default(),
            closing: Vec::new(),
            durability,
            coverage,
            clocks,
            own_resources: Resources::default(),
            queue_bytes_max: options.paxos.peer_bytes_max + options.limits.peer_queue_bytes_max,
        }
    }

    pub(crate) fn pool(&self) -> &BlockPool {
        &self.pool
    }

    /// Whether `conn` is a connection to or from a peer.
    pub(crate) fn owns(&self, conn: ConnId) -> bool {
        self.is_inbound(conn)
            || self.outbound.iter().any(|peer| peer.owns(conn))
            || self.closing.contains(&conn)
    }

    /// Whether a member has dialled this connection, and sends its messages on it.
    #[inline]
    pub(crate) fn is_inbound(&self, conn: ConnId) -> bool {
        self.inbound.contains_key(&conn)
    }

    /// Adopts the members in `options`. Returns the peers that were disconnected because they were
    /// removed or changed their address.
    pub(crate) fn set_members(&mut self, options: &NodeOptions) -> Vec<NodeId> {
        let Peers { outbound, inbound, closing, .. } = self;
        let (identity, addresses) = (&options.identity, options.peer_addresses());
        let gone: Vec<_> = outbound.extract_if(.., |peer| !peer.is_among(&addresses)).collect();
        closing.extend(gone.iter().flat_map(Outbound::conns));
        closing.extend(
            inbound.extract_if(|_, from| !identity.is_member(from.node)).map(|(conn, _)| conn),
        );
        for (id, address) in addresses.iter().filter(|(id, _)| *id != identity.node) {
            if outbound.iter().all(|peer| peer.id() != *id) {
                outbound.push(Outbound::new(*id, address.clone()));
            }
        }
        for peer in &mut *outbound {
            peer.node = identity.node_of(peer.id());
            let from = inbound.values().find(|from| from.node == peer.id());
            peer.dialled_by = from.map(|from| from.standing.holds.life).or(peer.dialled_by);
        }
        self.coverage.set_members(outbound.iter().map(Outbound::id));
        self.durability.retain(|node| identity.is_member(node));
        self.announced_levels.retain(|node, _| identity.is_member(*node));
        self.clocks.retain(|node| identity.is_member(node));
        self.identity.clone_from(identity);
        gone.iter().map(Outbound::id).collect()
    }

    /// The highest feature level that the member announced on its current connection; 0 if it has
    /// none.
    pub(crate) fn feature_level_max(&self, id: NodeId) -> u16 {
        self.announced_level(id).filter(|_| self.has_inbound(id)).unwrap_or(0)
    }

    /// The highest feature level that the member last announced, if it has connected since this
    /// node started.
    pub(crate) fn announced_level(&self, id: NodeId) -> Option<u16> {
        self.announced_levels.get(&id).copied()
    }

    /// Whether the member is connected, and was heard within this time.
    pub(crate) fn answers(&self, id: NodeId, now: Instant, within: Duration) -> bool {
        self.peer(id).is_some_and(|peer| peer.is_open() && now.since(peer.heard_at()) < within)
    }

    /// Returns the reason for refusing a handshake that may come from a second process on the
    /// member's directory ([`super::duplicates`]).
    pub(crate) fn check_duplicate(&mut self, hello: &Hello, now: Instant) -> Option<&'static str> {
        let HelloRole::Peer { node: id, standing: theirs, configuration, .. } = &hello.role else {
            return None;
        };
        // Other checks refuse other groups, clusters and directories, with their own reasons.
        if hello.group != self.group || self.identity.check_standing(*id, theirs).is_err() {
            return None;
        }
        let newer = configuration.as_ref().filter(|newer| newer.epoch > self.identity.epoch());
        let Some(peer) = self.peer(*id) else {
            // The sender may have been added to a copy.
            return self.may_have_stayed(newer?).then_some(CHECKING_ADDRESS);
        };
        let (first, life) = (peer.standing(), peer.standing().holds.life);
        if life == theirs.holds.life {
            return None;
        }
        let is_running = first.incarnation == theirs.incarnation
            && self
                .inbound
                .values()
                .any(|from| (from.node, from.standing.holds.life) == (*id, life))
            && now.since(peer.heard_at()) < duplicates::silence_timeout(self.timing);
        if is_running {
            self.peer_mut(*id).recheck.schedule(now, theirs.holds.life);
            return Some(ALREADY_RUNNING);
        }
        (peer.is_moved_by(newer?) && self.may_have_stayed(newer?)).then_some(CHECKING_ADDRESS)
    }

    /// Whether `newer` moves a member that may still be in place, which makes it a copy's
    /// configuration. A member whose address has only been overridden here does not count.
    fn may_have_stayed(&self, newer: &Configuration) -> bool {
        let is_known = |id: NodeId| {
            let mut known = self.identity.members.iter().filter(|(of, _)| *of == id);
            known.any(|(_, address)| newer.member(id).is_some_and(|of| of.address == *address))
        };
        self.outbound
            .iter()
            .any(|peer| peer.is_moved_by(newer) && !is_known(peer.id()) && !peer.is_unreachable())
    }

    /// Called when a peer has refused this process as a duplicate. Returns whether it must stop.
    pub(crate) fn on_refused_as_duplicate(
        &mut self,
        by: NodeId,
        now: Instant,
        options: &NodeOptions,
    ) -> bool {
        let own = options.peer_addresses().into_iter().find(|(id, _)| *id == self.identity.node);
        let peer =
            self.outbound.iter_mut().find(|peer| peer.id() == by && peer.dialled_by.is_none());
        peer.zip(own)
            .is_some_and(|(peer, (_, address))| peer.refusals.record(now, self.timing, &address))
    }

    /// Whether a peer rejects this process as a duplicate, and no peer has dialled it.
    pub(crate) fn is_rejected_as_duplicate(&self) -> bool {
        let mut refusals = self.outbound.iter().filter_map(|peer| self.refusal(peer.id()));
        self.inbound.is_empty() && refusals.any(|why| why.ends_with(ALREADY_RUNNING))
    }

    /// How much each member is known to have written durably.
    pub(crate) fn durability(&self) -> &PeerDurability {
        &self.durability
    }

    /// The time of day that the other members report.
    pub(crate) fn clocks(&self) -> &MemberClocks {
        &self.clocks
    }

    /// Which slots the members' checkpoints cover, as far as this node knows.
    pub(crate) fn coverage(&self) -> &MemberCoverage {
        &self.coverage
    }

    /// Updates the state of the local disk that keepalives report to the peers.
    pub(crate) fn advance(&mut self, extent: Extent, holdings: Holdings) {
        self.durability.advance(extent);
        self.coverage.set_own(holdings);
    }

    /// The resources that the member has reported on its current connection.
    pub(crate) fn resources(&self, id: NodeId) -> Option<Resources> {
        self.inbound.values().find(|from| from.node == id)?.resources
    }

    /// Whether the member has a connection on which it can send to this node.
    pub(crate) fn has_inbound(&self, id: NodeId) -> bool {
        self.inbound.values().any(|from| from.node == id)
    }

    /// Sets the free space that keepalives report. An urgent change is sent by the next
    /// [`Peers::tick`], so it arrives before the acknowledgements of the writes that caused it.
    pub(crate) fn set_own_resources(&mut self, now: Instant, resources: Resources) {
        if resources.differs_urgently(&self.own_resources) {
            self.outbound.iter_mut().for_each(|peer| peer.report_now(now));
        }
        self.own_resources = resources;
    }

    fn peer(&self, id: NodeId) -> Option<&Outbound> {
        self.outbound.iter().find(|peer| peer.id() == id)
    }

    fn peer_mut(&mut self, id: NodeId) -> &mut Outbound {
        let peer = self.outbound.iter_mut().find(|peer| peer.id() == id);
        peer.expect("only members connect")
    }

    fn owner_mut(&mut self, conn: ConnId) -> Option<&mut Outbound> {
        self.outbound.iter_mut().find(|peer| peer.owns(conn))
    }

    /// Whether messages to the peer would be sent now.
    pub(crate) fn is_connected(&self, id: NodeId) -> bool {
        self.peer(id).is_some_and(Outbound::is_open)
    }

    /// The address of member `id`, if it is connected and supports `feature_level`.
    pub(crate) fn address_of(&self, id: NodeId, feature_level: u16) -> Option<SocketAddr> {
        self.peer(id)?.connected_at().filter(|_| self.feature_level_max(id) >= feature_level)
    }

    /// Whether a connected member runs on `host`.
    pub(crate) fn has_peer_at(&self, host: IpAddr) -> bool {
        let mut addresses = self.outbound.iter().filter_map(Outbound::connected_at);
        addresses.any(|address| address.ip().to_canonical() == host.to_canonical())
    }

    pub(crate) fn count(&self) -> usize {
        self.outbound.len()
    }

    pub(crate) fn are_all_connected(&self) -> bool {
        self.outbound.iter().all(Outbound::is_open)
    }

    /// The next connected member after `id` in round-robin order, or the first one if `id` is
    /// `None`.
    pub(crate) fn connected_after(&self, id: Option<NodeId>) -> Option<NodeId> {
        let at = self.outbound.iter().position(|peer| Some(peer.id()) == id);
        let (before, after) = self.outbound.split_at(at.map_or(0, |at| at + 1));
        after.iter().chain(before).find(|peer| peer.is_open()).map(Outbound::id)
    }

    /// Bytes that wait to be sent to the peer.
    pub(crate) fn queued_bytes(&self, id: NodeId) -> usize {
        let queue = self.peer(id).and_then(Outbound::queue);
        queue.map_or(0, |queue| queue.queued_bytes())
    }

    /// Bytes of memory that the peer's send queue keeps alive.
    pub(crate) fn queued_memory_bytes(&self, id: NodeId) -> usize {
        let queue = self.peer(id).and_then(Outbound::queue);
        queue.map_or(0, |queue| queue.memory_bytes())
    }

    /// Whether the peer's send queue uses so much memory that the core must stop sending values.
    pub(crate) fn is_congested(&self, id: NodeId) -> bool {
        self.queued_memory_bytes(id) > self.queue_bytes_max
    }

    /// Whether the member is connected and, if not, why.
    pub(crate) fn state(&self, id: NodeId) -> PeerState<'_> {
        self.peer(id).map_or(PeerState::Waiting("it is not dialled"), Outbound::state)
    }

    /// The reason why either side rejected the last handshake with this member, if one did.
    pub(crate) fn refusal(&self, id: NodeId) -> Option<&str> {
        match self.state(id) {
            PeerState::Refused(why) => Some(why),
            _ => None,
        }
    }

    // ---- ending connections -----------------------------------------------------------------

    /// Closes and immediately redials every outgoing connection, because the peers' handshakes may
    /// be outdated.
    pub(crate) fn redial_all<I: Io>(&mut self, io: &mut I, events: &mut Vec<PeerEvent>) {
        events.extend(self.outbound.iter_mut().filter_map(|peer| peer.restart(io)));
    }

    /// Sets the node's identity, and closes the connections that it does not permit.
    pub(crate) fn enforce<I: Io>(
        &mut self,
        io: &mut I,
        identity: NodeIdentity,
        events: &mut Vec<PeerEvent>,
    ) {
        self.identity = identity;
        let Peers { identity, outbound, rng, inbound, .. } = self;
        events.extend(outbound.iter_mut().filter_map(|peer| peer.enforce(io, identity, rng)));
        let permits = |peer: &Inbound| identity.check_standing(peer.node, &peer.standing).is_ok();
        close_inbound_unless(io, inbound, permits, events);
    }

    /// Closes the connections on which either node may be running from an old copy of its disk.
    fn close_outdated<I: Io>(&mut self, io: &mut I, events: &mut Vec<PeerEvent>) {
        if !self.durability.take_changed() {
            return;
        }
        let Peers { durability, outbound, rng, inbound, .. } = self;
        let closed =
            outbound.iter_mut().filter_map(|peer| peer.close_outdated(io, durability, rng));
        events.extend(closed);
        let permits = |peer: &Inbound| !durability.is_outdated(peer.node, &peer.standing);
        close_inbound_unless(io, inbound, permits, events);
    }

    // ---- sending ----------------------------------------------------------------------------

    /// Queues a message; drops it if the peer is not connected.
    pub(crate) fn push(&mut self, to: NodeId, message: &Message<Batch>) {
        if let Some(peer) = self.outbound.iter_mut().find(|peer| peer.id() == to) {
            peer.push(message, self.group);
        }
    }

    /// Dials the members that are due, times out slow attempts, and sends keepalives.
    pub(crate) fn tick<I: Io>(&mut self, io: &mut I) {
        self.closing.drain(..).for_each(|conn| Net::close(io, conn));
        let Peers { group, timing, rng, inbound, durability, coverage, own_resources, .. } = self;
        for peer in &mut self.outbound {
            let from = inbound.values().find(|inbound| inbound.node == peer.id());
            let received = from.map(|inbound| inbound.received).unwrap_or_default();
            let resources = from.and_then(|from| from.resources).map(|_| &*own_resources);
            let report =
                OwnReport { group: *group, durability, holdings: coverage.own(), resources };
            peer.tick(io, *timing, received, &report, rng);
        }
    }

    /// When [`Peers::tick`] has something to do next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.outbound.iter().map(|peer| peer.next_deadline(self.timing)).min()
    }

    /// Starts sending what is queued.
    pub(crate) fn flush<I: Io>(&mut self, io: &mut I) {
        self.outbound.iter_mut().for_each(|peer| peer.flush(io));
    }

    // ---- events -----------------------------------------------------------------------------

    /// Takes over a connection that a member dialled, after its handshake. Returns the member's
    /// previous connection, which the caller must close.
    pub(crate) fn adopt(
        &mut self,
        now: Instant,
        conn: ConnId,
        (node, standing, feature_level_max): (NodeId, Standing, u16),
        decoder: FrameDecoder,
    ) -> Option<ConnId> {
        let replaced = self.inbound.iter().find(|(_, old)| old.node == node).map(|(id, _)| *id);
        if let Some(old) = replaced {
            debug!(peer = %node, "the peer has replaced its connection");
            self.inbound.remove(&old);
        }
        let received = Received::default();
        self.announced_levels.insert(node, feature_level_max);
        let resources = (feature_level_max >= Resources::FEATURE_LEVEL).then(Resources::default);
        let inbound = Inbound { node, standing, decoder, received, resources };
        self.inbound.insert(conn, inbound);
        if self.own_resources.has_shortage() || self.own_resources.has_small_segments {
            self.peer_mut(node).report_now(now);
        }
        self.peer_mut(node).on_inbound(now, standing.holds.life);
        replaced
    }

    /// Called when a look-up that [`Peers::tick`] asked for has completed.
    pub(crate) fn on_looked_up<I: Io>(
        &mut self,
        io: &mut I,
        lookup: LookupId,
        addresses: std::io::Result<Vec<SocketAddr>>,
    ) {
        if let Some(peer) = self.outbound.iter_mut().find(|peer| peer.awaits(lookup)) {
            peer.on_looked_up(io, addresses, &mut self.rng);
        }
    }

    /// Starts the handshake on a newly opened connection that [`Peers::tick`] dialled.
    pub(crate) fn on_connected<I: Io>(&mut self, io: &mut I, conn: ConnId) {
        if let Some(peer) = self.outbound.iter_mut().find(|peer| peer.owns(conn)) {
            let mut hello = self.identity.hello_to(peer.id(), self.group);
            if let HelloRole::Peer { standing, .. } = &mut hello.role {
                self.durability.fill(peer.id(), standing);
            }
            peer.on_connected(io, conn, &hello);
        }
    }

    /// Handles a completed send. Returns the peer, or gives `parts` back if `conn` is not a peer's.
    #[inline]
    pub(crate) fn on_sent(
        &mut self,
        conn: ConnId,
        parts: Vec<SendPart>,
    ) -> Result<NodeId, Vec<SendPart>> {
        let Some(peer) = self.owner_mut(conn) else { return Err(parts) };
        peer.on_sent(conn, parts);
        Ok(peer.id())
    }

    pub(crate) fn on_received<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        bytes: &[u8],
        events: &mut Vec<PeerEvent>,
    ) {
        if self.is_inbound(conn) {
            self.on_messages(io, conn, bytes, events);
        } else {
            let Peers { outbound, identity, pool, rng, durability, .. } = self;
            if let Some(peer) = outbound.iter_mut().find(|peer| peer.owns(conn)) {
                let known = (&*pool, &*identity, durability);
                let event = peer.on_received(io, conn, bytes, known, rng);
                if let Some(PeerEvent::Connected(_)) = event {
                    // Queue a keepalive now, because it must be the first message on a new
                    // connection.
                    self.tick(io);
                }
                events.extend(event);
            }
        }
        self.close_outdated(io, events);
    }

    /// Called when bytes have arrived on a connection that a member dialled.
    fn on_messages<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        bytes: &[u8],
        events: &mut Vec<PeerEvent>,
    ) {
        let now = io.now();
        let inbound = self.inbound.get_mut(&conn).expect("the caller has checked");
        let (node, incarnation) = (inbound.node, inbound.standing.incarnation);
        let life = inbound.standing.holds.life;
        let mut alive = None;
        if let Err(error) = inbound.receive(self.group, bytes, &self.pool, events, &mut alive) {
            warn!(peer = %node, %error, "closing a connection: protocol error");
            Net::close(io, conn);
            self.inbound.remove(&conn);
            events.push(PeerEvent::Lost(node));
        }
        let known = self.identity.configuration.as_ref().and_then(|known| known.member(node));
        if let Some(alive) = alive.as_ref().filter(|_| known.is_none_or(|member| member.votes)) {
            self.clocks.record(now, node, alive.time_of_day_ms);
        }
        let peer = self.peer_mut(node);
        peer.on_heard(now);
        if let Some(alive) = alive {
            if peer.on_alive(now, &alive) >= VALUE_PART_BYTES_MIN {
                events.push(PeerEvent::Sending(node));
            }
            // Trust only the process that answers at the member's address. The reports of a copy
            // would make the real member look rolled back.
            let is_reached = peer.is_open() && peer.standing().holds.life == life;
            if is_reached && self.identity.founding.is_some() {
                self.durability.learn(&alive.extents);
                self.durability.retain(|node| self.identity.is_member(node));
                self.coverage.learn(node, incarnation, alive.covered);
                self.coverage.learn_held(node, alive.held);
            }
        }
    }

    pub(crate) fn on_closed(
        &mut self,
        now: Instant,
        conn: ConnId,
        reason: &CloseReason,
        events: &mut Vec<PeerEvent>,
    ) {
        self.closing.retain(|other| *other != conn);
        if let Some(inbound) = self.inbound.remove(&conn) {
            info!(peer = %inbound.node, %reason, "the connection from the peer has ended");
            events.push(PeerEvent::Lost(inbound.node));
        } else if let Some(peer) = self.outbound.iter_mut().find(|peer| peer.owns(conn)) {
            events.extend(peer.on_closed(now, conn, reason, &mut self.rng));
        }
    }
}

fn close_inbound_unless<I: Io>(
    io: &mut I,
    inbound: &mut IdMap<ConnId, Inbound>,
    permits: impl Fn(&Inbound) -> bool,
    events: &mut Vec<PeerEvent>,
) {
    inbound.retain(|conn, inbound| {
        let stays = permits(inbound);
        if !stays {
            Net::close(io, *conn);
            events.push(PeerEvent::Lost(inbound.node));
        }
        stays
    });
}

impl Inbound {
    /// Decodes what has arrived. `alive` is set to the last keepalive among the bytes, if there is
    /// one.
    fn receive(
        &mut self,
        group: GroupId,
        bytes: &[u8],
        pool: &BlockPool,
        events: &mut Vec<PeerEvent>,
        alive: &mut Option<Alive>,
    ) -> Result<(), WireError> {
        self.received.bytes += bytes.len() as u64;
        let mut rest = bytes;
        while let Some(frame) = self.decoder.next(&mut rest, pool)? {
            if frame.group != group {
                let why = "it is for another group";
                return Err(WireError::Malformed { kind: frame.kind, why });
            }
            if frame.kind == FrameKind::Alive {
                let reported = decode_alive(&frame)?;
                self.received.conn = reported.line;
                self.resources = self.resources.map(|_| reported.resources.unwrap_or_default());
                events.push(PeerEvent::Reported);
                *alive = Some(reported);
                continue;
            }
            let is_huge = frame.payload().len() > PAYLOAD_SIZE_MAX;
            let message = decode_message(frame, pool)?;
            let Standing { cluster, incarnation, .. } = self.standing;
            let origin = PeerOrigin { incarnation, is_founded: cluster.is_some() };
            events.push(if is_huge {
                PeerEvent::HugeMessage(self.node, origin, message)
            } else {
                PeerEvent::Message(self.node, origin, message)
            });
        }
        if bytes.len() as u64 >= VALUE_PART_BYTES_MIN && self.decoder.is_inside_frame() {
            events.push(PeerEvent::Receiving(self.node));
        }
        Ok(())
    }
}
