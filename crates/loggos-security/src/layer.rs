//! The TLS layer of one group. It turns socket events into plaintext events, for connections that
//! use TLS or have not yet revealed whether they do.
//!
//! Driven by [`super::Secured`]. The first byte of an accepted connection tells whether it speaks
//! TLS. The server learns of the connection immediately, so its limits on the number and duration
//! of pending handshakes apply here too. Guarantee: an unauthenticated connection causes no
//! cryptographic work before its turn. Turns are limited, and are given to addresses round-robin.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;
use std::{io, mem};

use loggos_base::{FairQueue, GroupId, Instant, NodeId};
use loggos_io::{Channel, CloseReason, ConnId, Event, Net, SendPart, Source, Wait};
use loggos_tls::{
    Certificates, ClientHello, ClientHelloReader, Destination, Session, is_handshake,
};

use super::connection::{Chunk, Connection, HANDSHAKE_BYTES_MAX, SpareBuffers, too_long};

/// On average, a thread answers at most one ClientHello per interval. Answering takes about a sixth
/// of the interval.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(1);
/// After an idle period, this many ClientHellos are answered without delay, though still only one
/// per turn.
const HANDSHAKE_BURST: u32 = 64;

/// The stages of migrating a cluster to TLS. Nodes in adjacent modes can communicate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsMode {
    /// Accept both TLS and plaintext; connect to members in plaintext
    Allow,
    /// Accept both TLS and plaintext; connect to members with TLS
    Prefer,
    /// Use only TLS, for incoming and outgoing connections
    #[default]
    Require,
}

/// The TLS settings of one group.
#[derive(Clone, Debug)]
pub struct TlsOptions {
    pub certificates: Certificates,
    pub mode: TlsMode,
    /// The cluster name that the certificates of members and clients must contain.
    pub cluster: String,
    pub group: GroupId,
    pub group_count: u16,
}

enum State {
    /// Accepted, and reading the ClientHello. Until the first byte arrives, the connection may
    /// still turn out to be plaintext.
    Reading { from: SocketAddr, reader: Box<ClientHelloReader>, received: Vec<u8> },
    /// The ClientHello waits to be answered. `rest` holds the bytes received after it.
    Waiting { hello: Box<ClientHello>, rest: Vec<u8> },
    /// The connection migrates to another group after this turn's events.
    Migrating { group: GroupId, received: Vec<u8> },
    /// The socket to this member is not open yet.
    Dialing { address: SocketAddr, member: NodeId },
    /// The connection has a TLS session. A dialled one is reported as connected only after the
    /// handshake.
    Open { connection: Connection, is_dialled: bool },
    /// The connection closes with this error once the alert is sent.
    Alerting(io::Error),
    /// The close was reported to the caller, which may still query the channel in this turn.
    Ended(Channel),
}

/// The TLS state of one group. `C` is the sockets' chunk type. Plaintext connections have no state
/// here.
pub struct TlsLayer<C> {
    options: Option<TlsOptions>,
    states: BTreeMap<ConnId, State>,
    /// The connections whose ClientHello waits to be answered. Closed ones are skipped when their
    /// turn comes.
    waiting: FairQueue<Source, ConnId>,
    /// The time up to which earlier handshakes have used the rate limit. Shared by a thread's
    /// groups.
    busy_until: Rc<Cell<Instant>>,
    /// The connections in the state `Migrating` or `Ended`.
    leaving: Vec<ConnId>,
    spare: SpareBuffers,
    /// A scratch buffer, empty between turns.
    pub(super) socket_events: Vec<Event<C>>,
}

type Events<C> = Vec<Event<Chunk<C>>>;

impl<C: Deref<Target = [u8]>> TlsLayer<C> {
    /// Creates the layer. Without options, it passes all events through unchanged.
    pub fn new(options: Option<TlsOptions>) -> TlsLayer<C> {
        TlsLayer {
            options,
            states: BTreeMap::new(),
            waiting: FairQueue::default(),
            busy_until: Rc::default(),
            leaving: Vec::new(),
            spare: SpareBuffers::default(),
            socket_events: Vec::new(),
        }
    }

    /// The layer of another group on the same thread.
    pub fn for_group(&self, group: GroupId) -> TlsLayer<C> {
        let options = self.options.clone().map(|options| TlsOptions { group, ..options });
        let (busy_until, spare) = (self.busy_until.clone(), self.spare.clone());
        TlsLayer { busy_until, spare, ..TlsLayer::new(options) }
    }

    /// The number of connections for which the layer holds state.
    #[doc(hidden)]
    pub fn connection_count(&self) -> usize {
        self.states.len()
    }

    // ---- what the caller asks -------------------------------------------------------------------

    pub(super) fn on_dialled(&mut self, conn: ConnId, address: SocketAddr, member: NodeId) {
        if self.options.as_ref().is_some_and(|options| options.mode != TlsMode::Allow) {
            self.states.insert(conn, State::Dialing { address, member });
        }
    }

    pub(super) fn channel(&self, conn: ConnId) -> Channel {
        match self.states.get(&conn) {
            None => Channel::Plain,
            Some(State::Open { connection, .. }) => {
                connection.channel().unwrap_or(Channel::Anonymous)
            }
            Some(State::Ended(channel)) => *channel,
            Some(_) => Channel::Anonymous,
        }
    }

    pub(super) fn client_name(&self, conn: ConnId) -> Option<String> {
        let State::Open { connection, .. } = self.states.get(&conn)? else { return None };
        connection.client_name(&self.options.as_ref()?.cluster)
    }

    pub(super) fn send(&mut self, net: &mut impl Net, conn: ConnId, parts: Vec<SendPart>) {
        match self.states.get_mut(&conn) {
            None => net.send(conn, parts),
            Some(State::Open { connection, .. }) => connection.send(net, conn, parts),
            Some(State::Alerting(_) | State::Ended(_)) => {}
            Some(_) => panic!("nothing is sent before the other side has spoken"),
        }
    }

    /// Drops the connection's TLS state. Returns whether it had any.
    pub(super) fn forget(&mut self, conn: ConnId) -> bool {
        self.states.remove(&conn).is_some()
    }

    // ---- the turn -------------------------------------------------------------------------------

    fn next_handshake_in(&self, now: Instant) -> Duration {
        self.busy_until.get().since(now).saturating_sub(HANDSHAKE_INTERVAL * HANDSHAKE_BURST)
    }

    pub(super) fn begin_turn(&mut self) {
        for conn in self.leaving.drain(..) {
            self.states.remove(&conn);
        }
    }

    /// Shortens `wait`, so that the thread wakes up when the next handshake is due.
    pub fn limit_wait(&self, now: Instant, wait: Wait) -> Wait {
        match wait {
            Wait::AtMost(time) if !self.waiting.is_empty() => match self.next_handshake_in(now) {
                Duration::ZERO => Wait::No,
                due => Wait::AtMost(time.min(due)),
            },
            _ => wait,
        }
    }

    pub(super) fn on_event(&mut self, net: &mut impl Net, event: Event<C>, out: &mut Events<C>) {
        match event {
            Event::Disk(event) => out.push(Event::Disk(event)),
            Event::LookedUp { lookup, addresses } => {
                out.push(Event::LookedUp { lookup, addresses })
            }
            Event::Woken => out.push(Event::Woken),
            Event::Accepted { conn, from } => self.on_accepted(conn, from, out),
            Event::Migrated { conn, from, received } if self.begins_tls(&received) => {
                self.on_accepted(conn, from, out);
                self.on_received(net, conn, &received, out);
            }
            Event::Migrated { conn, from, received } => {
                out.push(Event::Migrated { conn, from, received });
            }
            Event::Connected { conn } => self.on_connected(net, conn, out),
            Event::Received { conn, chunk } if self.is_plain(conn, &chunk) => {
                out.push(Event::Received { conn, chunk: Chunk::Plain(chunk) });
            }
            Event::Received { conn, chunk } => self.on_received(net, conn, &chunk, out),
            Event::Sent { conn, parts } => self.on_sent(net, conn, parts, out),
            Event::Closed { conn, reason } if self.states.contains_key(&conn) => {
                self.end(conn, reason, out);
            }
            Event::Closed { conn, reason } => out.push(Event::Closed { conn, reason }),
        }
    }

    /// Migrates connections, and answers one ClientHello if the rate limit allows.
    pub(super) fn end_turn(&mut self, net: &mut impl Net, now: Instant, out: &mut Events<C>) {
        for conn in self.leaving.clone() {
            if let Some(State::Migrating { group, received }) = self.states.get_mut(&conn) {
                net.migrate(conn, *group, mem::take(received));
                self.end(conn, CloseReason::Ended, out);
            }
        }
        while self.next_handshake_in(now).is_zero()
            && let Some(conn) = self.waiting.pop()
        {
            if matches!(self.states.get(&conn), Some(State::Waiting { .. })) {
                self.busy_until.set(self.busy_until.get().max(now) + HANDSHAKE_INTERVAL);
                return self.answer_hello(net, conn, out);
            }
        }
    }

    fn begins_tls(&self, bytes: &[u8]) -> bool {
        self.options.is_some() && bytes.first().copied().is_some_and(is_handshake)
    }

    /// Whether the connection is plaintext, which its first bytes determine.
    fn is_plain(&mut self, conn: ConnId, bytes: &[u8]) -> bool {
        match self.states.get(&conn) {
            None => true,
            Some(State::Reading { received, .. })
                if received.is_empty() && !self.begins_tls(bytes) =>
            {
                self.forget(conn)
            }
            Some(_) => false,
        }
    }

    fn on_accepted(&mut self, conn: ConnId, from: SocketAddr, out: &mut Events<C>) {
        if self.options.is_some() {
            let (reader, received) = (Box::default(), Vec::new());
            self.states.insert(conn, State::Reading { from, reader, received });
        }
        out.push(Event::Accepted { conn, from });
    }

    fn on_connected(&mut self, net: &mut impl Net, conn: ConnId, out: &mut Events<C>) {
        let (Some(&State::Dialing { address, member }), Some(options)) =
            (self.states.get(&conn), &self.options)
        else {
            return out.push(Event::Connected { conn });
        };
        let destination = Destination::Member(options.cluster.clone(), member);
        // Drop any IPv6 zone, which is not valid in a server name.
        let target = SocketAddr::new(address.ip(), address.port()).to_string();
        match Session::dial(&options.certificates, destination, &target, options.group) {
            Ok(session) => self.open(net, conn, session, true),
            Err(error) => self.fail(net, conn, error, Vec::new(), out),
        }
    }

    fn open(&mut self, net: &mut impl Net, conn: ConnId, session: Session, is_dialled: bool) {
        let mut connection = Connection::new(session, self.spare.clone());
        connection.flush(net, conn);
        self.states.insert(conn, State::Open { connection, is_dialled });
    }

    fn on_received(&mut self, net: &mut impl Net, conn: ConnId, bytes: &[u8], out: &mut Events<C>) {
        let (Some(state), Some(options)) = (self.states.get_mut(&conn), &self.options) else {
            unreachable!("the connection is not in plain text");
        };
        match state {
            State::Open { connection, is_dialled } => {
                let was_open = connection.channel().is_some();
                let received = connection.receive(bytes, &options.cluster);
                connection.flush(net, conn);
                if *is_dialled && !was_open && connection.channel().is_some() {
                    out.push(Event::Connected { conn });
                }
                match received {
                    Ok(None) => {}
                    Ok(Some(plain)) => {
                        out.push(Event::Received { conn, chunk: Chunk::Decrypted(plain) })
                    }
                    // The alert tells the other side what is wrong with its certificate.
                    Err(error) if !was_open && connection.is_sending() => {
                        *state = State::Alerting(error);
                    }
                    Err(error) => self.fail(net, conn, error, Vec::new(), out),
                }
            }
            State::Reading { received: kept, .. }
            | State::Waiting { rest: kept, .. }
            | State::Migrating { received: kept, .. } => {
                if kept.len() + bytes.len() > HANDSHAKE_BYTES_MAX {
                    return self.fail(net, conn, too_long(), Vec::new(), out);
                }
                kept.extend_from_slice(bytes);
                self.read_hello(net, conn, bytes, out);
            }
            State::Dialing { .. } | State::Alerting(_) | State::Ended(_) => {}
        }
    }

    fn read_hello(
        &mut self,
        net: &mut impl Net,
        conn: ConnId,
        mut bytes: &[u8],
        out: &mut Events<C>,
    ) {
        let (Some(State::Reading { from, reader, received }), Some(options)) =
            (self.states.get_mut(&conn), &self.options)
        else {
            return;
        };
        let mut alert = Vec::new();
        let hello = match reader.read(&mut bytes, &mut alert) {
            Ok(Some(hello)) => hello,
            Ok(None) => return,
            Err(error) => return self.fail(net, conn, error, alert, out),
        };
        // A connection for a group that is not serving stays here, so that this group can send the
        // rejection.
        let is_of_other_thread = |group: &GroupId| {
            *group != options.group && group.0 < options.group_count && net.is_served(*group)
        };
        let state = if let Some(group) = hello.group().filter(is_of_other_thread) {
            self.leaving.push(conn);
            State::Migrating { group, received: mem::take(received) }
        } else {
            self.waiting.push(Source::of(*from), conn);
            State::Waiting { hello: Box::new(hello), rest: bytes.to_vec() }
        };
        self.states.insert(conn, state);
    }

    fn answer_hello(&mut self, net: &mut impl Net, conn: ConnId, out: &mut Events<C>) {
        let (Some(State::Waiting { hello, rest }), Some(options)) =
            (self.states.remove(&conn), &self.options)
        else {
            unreachable!("the connection waits");
        };
        let mut alert = Vec::new();
        match hello.accept(&options.certificates, &mut alert) {
            Ok(session) => {
                self.open(net, conn, session, false);
                self.on_received(net, conn, &rest, out);
            }
            Err(error) => self.fail(net, conn, error, alert, out),
        }
    }

    fn on_sent(
        &mut self,
        net: &mut impl Net,
        conn: ConnId,
        parts: Vec<SendPart>,
        out: &mut Events<C>,
    ) {
        match self.states.get_mut(&conn) {
            None => out.push(Event::Sent { conn, parts }),
            Some(State::Open { connection, .. }) => {
                out.extend(connection.on_sent(parts).map(|parts| Event::Sent { conn, parts }));
                connection.flush(net, conn);
            }
            Some(State::Alerting(_)) => {
                net.close(conn);
                self.end(conn, CloseReason::Ended, out);
            }
            Some(_) => {}
        }
    }

    /// Closes the connection with `error`, after sending the alert if there is one.
    fn fail(
        &mut self,
        net: &mut impl Net,
        conn: ConnId,
        error: io::Error,
        alert: Vec<u8>,
        out: &mut Events<C>,
    ) {
        if alert.is_empty() {
            net.close(conn);
            self.end(conn, CloseReason::Failed(error), out);
        } else {
            net.send(conn, vec![SendPart::Bytes(alert)]);
            self.states.insert(conn, State::Alerting(error));
        }
    }

    /// Reports the close to the caller, once. The connection's later events in this turn are
    /// dropped.
    fn end(&mut self, conn: ConnId, reason: CloseReason, out: &mut Events<C>) {
        let reason = match self.states.insert(conn, State::Ended(self.channel(conn))) {
            Some(State::Ended(_)) => return,
            Some(State::Alerting(error)) => CloseReason::Failed(error),
            _ => reason,
        };
        self.leaving.push(conn);
        out.push(Event::Closed { conn, reason });
    }
}
