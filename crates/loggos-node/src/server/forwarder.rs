//! Stands in for a group of which the node serves no replica. It relays the group's clients to a
//! node that does. In place of group 0, it also hands new connections to their groups.

use std::time::Duration;

use loggos_base::limits::GROUPS_MAX;
use loggos_base::{BlockPool, GroupId, Instant, NodeId};
use loggos_budget::{Budget, SWEEP_INTERVAL};
use loggos_io::{Channel, ConnId, Event, Io, Net, Wait};
use loggos_protocol::decode_routed_hello;

use super::client_hello::ClientHello;
use super::clients::{Clients, Input, Phase};
use super::error::refusal;
use super::log_numbers::LogNumbers;
use super::relays::Relays;
use super::{AccessOptions, Board, ConnectionLimits, Turn};
use crate::node::NodeFailure;
use crate::wire::{Frame, HelloReply, HelloRole, PROTOCOL_VERSION, RefuseReason};

const SLEEP_MAX: Duration = Duration::from_secs(10);

pub struct Forwarder {
    group: GroupId,
    node: NodeId,
    board: Board,
    access: AccessOptions,
    /// Only connections whose handshake is pending.
    clients: Clients,
    relays: Relays,
    migrating: Vec<ConnId>,
    pool: BlockPool,
    /// The disk operations of the replica that this has replaced, which have yet to complete.
    disk_operations: usize,
}

impl Forwarder {
    pub(crate) fn new(
        group: GroupId,
        board: Board,
        access: AccessOptions,
        limits: ConnectionLimits,
    ) -> Forwarder {
        let identity = board.identity();
        let mut clients = Clients::new(group, LogNumbers::new(group, identity.group_count));
        clients.set_limits(limits);
        Forwarder {
            group,
            node: identity.node,
            board,
            access,
            clients,
            relays: Relays::default(),
            migrating: Vec::new(),
            pool: BlockPool::new(0),
            disk_operations: 0,
        }
    }

    pub fn limit_connections(&mut self, limits: ConnectionLimits) {
        self.clients.set_limits(limits);
    }

    /// Counts the relayed bytes against `budget`.
    pub fn set_client_memory(&mut self, budget: Budget) {
        self.relays.set_budget(budget);
    }

    pub(crate) fn await_disk(&mut self, operations: usize) {
        self.disk_operations = operations;
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.disk_operations == 0
    }

    /// How long the thread may sleep.
    pub fn wait(&self, now: Instant) -> Wait {
        let at = Instant::earliest([self.clients.next_deadline(), self.relays.next_deadline()]);
        let sleep_max = if self.relays.needs_sweeps() { SWEEP_INTERVAL } else { SLEEP_MAX };
        Wait::AtMost(at.map_or(sleep_max, |at| at.since(now).min(sleep_max)))
    }

    /// Handles the group's events, without waiting.
    ///
    /// # Errors
    /// When the backend has failed.
    pub fn turn<I: Io>(&mut self, io: &mut I) -> Result<Turn, NodeFailure> {
        let mut events = Vec::new();
        io.turn(Wait::No, &mut events).map_err(NodeFailure::Ring)?;
        for event in events {
            match event {
                Event::Woken => return Ok(Turn::Stop),
                Event::Disk(_) => self.disk_operations -= 1,
                Event::Accepted { conn, from } => self.clients.accept(io, conn, from),
                Event::Migrated { conn, from, received } => {
                    self.clients.accept(io, conn, from);
                    self.on_received(io, conn, &received);
                }
                Event::Connected { conn } => self.relays.on_connected(io, conn),
                Event::Received { conn, chunk } => self.on_received(io, conn, &chunk),
                Event::Sent { conn, parts } => {
                    if let Err(parts) = self.clients.on_sent(conn, parts) {
                        self.relays.on_sent(io, conn, parts);
                    }
                }
                Event::Closed { conn, reason } => {
                    self.clients.on_closed(io.now(), conn, &reason);
                    self.relays.on_closed(io, conn);
                }
                Event::LookedUp { lookup, addresses } => {
                    self.relays.on_looked_up(io, lookup, addresses.as_deref().unwrap_or_default());
                }
            }
        }
        for conn in self.migrating.drain(..) {
            if let Some((group, received)) = self.clients.take_migrating(conn) {
                Net::migrate(io, conn, group, received);
            }
        }
        self.clients.expire_handshakes(io);
        self.relays.expire_attempts(io);
        self.relays.close_stalled(io);
        self.clients.flush(io);
        Ok(Turn::Continue)
    }

    fn on_received<I: Io>(&mut self, io: &mut I, conn: ConnId, mut bytes: &[u8]) {
        match self.clients.on_received(io.now(), conn, bytes, || true) {
            Input::Decode if self.clients.phase(conn) == Some(Phase::Handshake) => {}
            Input::Decode | Input::Done => return self.relays.on_received(io, conn, bytes),
            Input::TooMuch => {
                return self.clients.reject(io, conn, "it sent too much data with its handshake");
            }
        }
        let Some(mut decoder) = self.clients.take_decoder(conn) else { return };
        let refused = match decoder.next(&mut bytes, &self.pool) {
            Ok(frame) => frame.and_then(|frame| self.on_hello(io, conn, &frame)),
            Err(error) => Some(refusal(RefuseReason::Malformed, error.to_string())),
        };
        self.clients.return_decoder(io.now(), conn, (decoder, 0));
        match &refused {
            // Peers and clients with an outdated view are expected, and not worth a warning.
            Some(reply @ HelloReply::Refused { reason: RefuseReason::Starting, .. }) => {
                self.clients.reply_quietly(io, conn, reply);
            }
            Some(reply) => self.clients.reply_to_handshake(io, conn, reply),
            None => {}
        }
    }

    /// Migrates or relays the connection, or returns its refusal.
    fn on_hello<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        frame: &Frame<'_>,
    ) -> Option<HelloReply> {
        let (hello, codecs, routing) = match decode_routed_hello(frame) {
            Ok(decoded) => decoded,
            Err(error) => return Some(refusal(RefuseReason::Malformed, error.to_string())),
        };
        let (group, channel) = (hello.group, io.channel(conn));
        let map = self.board.map().expect("only a node with a map forwards");
        if let Some(refused) = self.access.check_channel(channel, &hello.role) {
            return Some(refused);
        }
        if hello.protocol_version != PROTOCOL_VERSION {
            let text = format!("this node speaks protocol version {PROTOCOL_VERSION}");
            return Some(refusal(RefuseReason::OtherVersion, text));
        }
        // Any possible group may have been added since this node got its map.
        if usize::from(group.0) >= GROUPS_MAX {
            return Some(refusal(RefuseReason::NoSuchGroup, format!("there is no group {group}")));
        }
        // A TLS connection has been moved already, before its session began.
        if group != self.group && channel == Channel::Plain && Net::is_served(io, group) {
            self.clients.migrate(conn, group);
            self.migrating.push(conn);
            return None;
        }
        if group != self.group || hello.role != HelloRole::Client {
            let text = format!("node {} serves no replica of group {group}", self.node);
            return Some(refusal(RefuseReason::Starting, text));
        }
        let (from, subject) = ((self.clients.address(conn), false), io.client_name(conn));
        let client = ClientHello::new((hello, codecs, routing), from, channel, subject);
        self.relays.forward(io, &mut self.clients, (conn, &client), (self.node, &map));
        None
    }
}
