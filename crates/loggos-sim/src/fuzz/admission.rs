//! The connection limits of a real server on simulated `io`: pending handshakes, clients and peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_base::{GroupId, Instant, NodeId};
use loggos_io::{ConnId, Event, Wait};
use loggos_node::server::{ConnectionLimits, Server, Turn};
use loggos_node::wire::hello::{decode_hello_reply, encode_hello};
use loggos_node::wire::{
    FrameDecoder, FrameEncoder, Hello, HelloReply, HelloRole, PROTOCOL_VERSION, RefuseReason,
    Standing,
};

use crate::machines::network::NetCommand;
use crate::machines::sim_io::SimIo;
use crate::machines::single_node::{address, start};
use crate::parts::time::Time;

/// Longer than every time-out of the server.
const LONG: Duration = Duration::from_secs(20);
const LIMITS: ConnectionLimits =
    ConnectionLimits { clients_max: 3, control_max: 1, handshakes_max: 4 };

struct Fixture {
    server: Server,
    io: SimIo,
    now: u64,
    closed: BTreeSet<ConnId>,
    replies: BTreeMap<ConnId, HelloReply>,
}

impl Fixture {
    fn new() -> Fixture {
        let (mut servers, io) = start(1);
        let mut server = servers.remove(0);
        server.limit_connections(LIMITS);
        let (closed, replies) = (BTreeSet::new(), BTreeMap::new());
        let mut fixture = Fixture { server, io, now: 1, closed, replies };
        fixture.wait(Duration::from_secs(1));
        fixture
    }

    fn connect(&mut self) -> ConnId {
        let conn = self.io.port.next_conn();
        self.io.inbox.push(Event::Accepted { conn, from: address() });
        self.turns();
        conn
    }

    fn send(&mut self, conn: ConnId, chunk: &[u8]) {
        self.io.inbox.push(Event::Received { conn, chunk: chunk.to_vec() });
        self.turns();
    }

    fn send_hello(&mut self, conn: ConnId) {
        self.send(conn, &hello(HelloRole::Client));
    }

    /// Advances the clock by `time`, and runs the server's turns whenever it is due to wake up.
    fn wait(&mut self, time: Duration) {
        let end = self.now + time.as_nanos() as u64;
        while self.now < end {
            self.turns();
            let Wait::AtMost(sleep) = self.server.wait(Instant(self.now)) else { continue };
            let disk = self.io.disk.next_completion_at().map_or(end, |at| at.0);
            let woken = self.now + sleep.as_nanos() as u64;
            self.now = woken.min(disk).min(end).max(self.now + 1);
        }
        self.turns();
    }

    /// Takes turns until no event is left.
    fn turns(&mut self) {
        let mut events = Vec::new();
        loop {
            self.io.begin_turn(Time(self.now), Instant(self.now));
            let turn = self.server.turn(&mut self.io, Wait::No, &mut events);
            assert_eq!(turn.expect("a disk without faults"), Turn::Continue);
            self.io.end_turn(Time(self.now));
            for command in self.io.port.take_commands() {
                match command {
                    NetCommand::Send(conn, parts) => {
                        let bytes = parts.iter().flat_map(|part| part.bytes()).copied();
                        let bytes: Vec<u8> = bytes.collect();
                        // The first send is the reply to the handshake.
                        self.replies.entry(conn).or_insert_with(|| reply(&bytes));
                        self.io.inbox.push(Event::Sent { conn, parts });
                    }
                    NetCommand::Close(conn) => assert!(self.closed.insert(conn), "closed once"),
                    other => panic!("unexpected: {other:?}"),
                }
            }
            if self.io.inbox.is_empty() {
                break;
            }
        }
        let gauges = self.server.gauges();
        assert!(
            gauges.pending_handshakes <= LIMITS.handshakes_max
                && gauges.clients <= LIMITS.clients_max
        );
    }

    fn is_welcome(&self, conn: ConnId) -> bool {
        matches!(self.replies.get(&conn), Some(HelloReply::Welcome(_)))
            && !self.closed.contains(&conn)
    }

    /// Pending handshakes and clients, as the server counts them.
    fn counts(&self) -> (usize, usize) {
        let gauges = self.server.gauges();
        (gauges.pending_handshakes, gauges.clients)
    }
}

fn hello(role: HelloRole) -> Vec<u8> {
    let protocol_version = PROTOCOL_VERSION;
    let hello = Hello { protocol_version, cluster: None, role, group: GroupId(0), token: None };
    let mut bytes = Vec::new();
    encode_hello(&hello, &mut FrameEncoder::new(), &mut bytes);
    bytes
}

fn reply(bytes: &[u8]) -> HelloReply {
    let mut decoder = FrameDecoder::<Vec<u8>>::plain();
    let mut rest = bytes;
    let frame = decoder.next(&mut rest, &()).expect("a server's frame decodes");
    decode_hello_reply(&frame.expect("it is whole")).expect("it is a hello reply")
}

#[test]
fn late_handshake_is_closed() {
    let mut fixture = Fixture::new();
    let (silent, slow, client) = (fixture.connect(), fixture.connect(), fixture.connect());
    fixture.send_hello(client);
    let bytes = hello(HelloRole::Client);
    // A byte a second does not extend the time.
    for byte in &bytes[..4] {
        fixture.send(slow, &[*byte]);
        assert!(fixture.closed.is_empty(), "there is still time");
        fixture.wait(Duration::from_secs(1));
    }
    fixture.wait(Duration::from_secs(2));
    assert_eq!(fixture.closed, BTreeSet::from([silent, slow]));
    assert_eq!(fixture.counts(), (0, 1));
    fixture.send(slow, &bytes[4..]);
    fixture.wait(LONG);
    assert!(fixture.is_welcome(client), "a client may be silent for as long as it likes");
    assert_eq!(fixture.replies.len(), 1);
}

#[test]
fn timely_handshake_survives_a_stalled_thread() {
    let mut fixture = Fixture::new();
    let client = fixture.connect();
    fixture.now += LONG.as_nanos() as u64;
    fixture.send_hello(client);
    assert!(fixture.is_welcome(client));
}

#[test]
fn oldest_pending_handshake_is_closed() {
    let mut fixture = Fixture::new();
    let first: Vec<ConnId> = (0..LIMITS.handshakes_max).map(|_| fixture.connect()).collect();
    assert!(fixture.closed.is_empty());
    // The flood goes on.
    for round in 1..=10 {
        let client = fixture.connect();
        fixture.send_hello(client);
        let refused = round > LIMITS.clients_max;
        assert_eq!(fixture.is_welcome(client), !refused, "client {round}");
        fixture.connect();
    }
    assert!(first.iter().all(|conn| fixture.closed.contains(conn)));
    assert_eq!(fixture.counts(), (LIMITS.handshakes_max, LIMITS.clients_max));
    fixture.wait(LONG);
    assert_eq!(fixture.counts(), (0, LIMITS.clients_max));
}

#[test]
fn rejects_clients_over_the_limit() {
    let mut fixture = Fixture::new();
    let clients: Vec<ConnId> = (0..LIMITS.clients_max).map(|_| fixture.connect()).collect();
    clients.iter().for_each(|client| fixture.send_hello(*client));
    assert!(clients.iter().all(|client| fixture.is_welcome(*client)));

    let refused = fixture.connect();
    fixture.send_hello(refused);
    let Some(HelloReply::Refused { reason, text, .. }) = fixture.replies.get(&refused) else {
        panic!("{:?}", fixture.replies.get(&refused))
    };
    assert_eq!(*reason, RefuseReason::TooManyConnections, "{text}");
    assert!(fixture.closed.contains(&refused), "once it has been told");
    assert_eq!(fixture.counts(), (0, LIMITS.clients_max));

    // The limit does not apply to peers.
    let peer = fixture.connect();
    let (node, to) = (NodeId(9), NodeId(1));
    let role = HelloRole::Peer {
        node,
        to,
        members_digest: 0,
        group_count: 1,
        standing: Standing::default(),
        pending: None,
        configuration: None,
        feature_level_max: 0,
    };
    fixture.send(peer, &hello(role));
    let Some(HelloReply::Refused { reason, .. }) = fixture.replies.get(&peer) else {
        panic!("{:?}", fixture.replies.get(&peer))
    };
    assert_ne!(*reason, RefuseReason::TooManyConnections);

    fixture
        .io
        .inbox
        .push(Event::Closed { conn: clients[0], reason: loggos_io::CloseReason::Ended });
    fixture.turns();
    let next = fixture.connect();
    fixture.send_hello(next);
    assert!(fixture.is_welcome(next));
    // A client that breaks the protocol makes room, too.
    fixture.send(clients[1], &[0xff; 64]);
    assert!(fixture.closed.contains(&clients[1]));
    assert_eq!(fixture.counts(), (0, LIMITS.clients_max - 1));
}
