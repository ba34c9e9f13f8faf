//! A real server of a single-node cluster, on simulated `io`, against clients that may send
//! anything.
//!
//! Nothing may panic; the memory for a client stays bounded; everything that the server sends is a
//! well-formed reply to a request of that connection, at most one for each; and every acknowledged
//! append has a position of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_base::{
    AppendConditions, ClusterDigest, ClusterId, FenceToken, GroupId, Incarnation, Instant, LogId,
    NodeId, Position, Retention, Sequence, SessionConfig, SessionId,
};
use loggos_io::{CloseReason, ConnId, Event, Wait};
use loggos_node::server::{Server, Turn};
use loggos_node::wire::client::{decode_response, encode_request};
use loggos_node::wire::hello::{decode_hello_reply, encode_hello};
use loggos_node::wire::{
    ErrorCode, FrameDecoder, FrameEncoder, FrameKind, Hello, HelloReply, HelloRole,
    PROTOCOL_VERSION, ReadLevel, Request, RequestId, Response, Standing,
};

use super::Script;
use crate::machines::network::{Chunk, NetCommand};
use crate::machines::sim_io::SimIo;
use crate::machines::single_node::{address, start};
use crate::parts::time::Time;

/// The number of turns within which the server must become idle.
const TURNS_MAX: usize = 200;
const CLIENTS_MAX: usize = 4;
const STEPS_MAX: usize = 400;
/// The number of seconds within which every waiting read must end.
const READ_WAIT_S_MAX: u64 = 120;
/// The limit on bytes queued for one client.
const CLIENT_BYTES_MAX: usize = 64 << 20;

/// The statistics of one server fuzzing run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerRun {
    /// How many requests were sent in well-formed frames.
    pub requests: u64,
    /// How many replies were received.
    pub answers: u64,
    /// How many appends were acknowledged.
    pub appended: u64,
    /// How many connections the server has ended.
    pub hung_up: u64,
}

struct Client {
    conn: ConnId,
    encoder: FrameEncoder,
    decoder: FrameDecoder<Vec<u8>>,
    welcome: bool,
    /// Requests sent and not answered, by id; an id may have been used more than once.
    open: BTreeMap<u64, u64>,
    /// Ids of appends whose positions may be reported twice.
    loose: BTreeSet<u64>,
    /// Raw bytes were sent, which the server may have taken for requests.
    raw: bool,
}

struct Drive<'a> {
    script: Script<'a>,
    server: Server,
    io: SimIo,
    now: u64,
    clients: Vec<Client>,
    positions: BTreeSet<Position>,
    events: Vec<Event<Chunk>>,
    run: ServerRun,
}

/// Runs a server against clients that send what `data` describes.
pub fn drive_server(data: &[u8]) -> ServerRun {
    let (mut servers, io) = start(1);
    let server = servers.remove(0);
    let mut drive = Drive {
        script: Script::new(data),
        server,
        io,
        now: 1,
        clients: Vec::new(),
        positions: BTreeSet::new(),
        events: Vec::new(),
        run: ServerRun::default(),
    };
    drive.settle();
    for _ in 0..STEPS_MAX {
        if drive.script.is_empty() {
            break;
        }
        drive.step();
    }
    for _ in 0..READ_WAIT_S_MAX {
        if drive.server.gauges().waiting_reads == 0 {
            break;
        }
        drive.wait(Duration::from_secs(1));
    }
    let gauges = drive.server.gauges();
    assert_eq!(gauges.waiting_reads, 0, "no read waits for ever: {gauges:?}");
    drive.run
}

impl Drive<'_> {
    fn step(&mut self) {
        let kind = self.script.u8() % 16;
        if kind == 0 || self.clients.is_empty() {
            return self.accept();
        }
        let index = usize::from(self.script.u8()) % self.clients.len();
        match kind {
            1 => {
                let reason = CloseReason::Ended;
                let conn = self.clients.remove(index).conn;
                self.io.inbox.push(Event::Closed { conn, reason });
            }
            2 => {
                let count = usize::from(self.script.u8());
                let bytes = self.script.take(count).to_vec();
                self.clients[index].raw = true;
                self.send(index, bytes);
            }
            3 => self.send_hello(index),
            4 => {
                let time = Duration::from_millis(u64::from(self.script.u16()));
                self.wait(time);
            }
            5..=9 => self.request(index, 0),
            // Send several requests in one chunk.
            10..=13 => {
                let more = 1 + self.script.u8() % 16;
                self.request(index, more);
            }
            _ => {}
        }
        if kind.is_multiple_of(2) {
            self.settle();
        }
    }

    fn accept(&mut self) {
        if self.clients.len() == CLIENTS_MAX {
            return;
        }
        let conn = self.io.port.next_conn();
        self.io.inbox.push(Event::Accepted { conn, from: address() });
        self.clients.push(Client {
            conn,
            encoder: FrameEncoder::new(),
            decoder: FrameDecoder::plain(),
            welcome: false,
            open: BTreeMap::new(),
            loose: BTreeSet::new(),
            raw: false,
        });
        if !self.script.u8().is_multiple_of(4) {
            self.send_hello(self.clients.len() - 1);
        }
    }

    fn send(&mut self, index: usize, chunk: Vec<u8>) {
        if !chunk.is_empty() {
            self.io.inbox.push(Event::Received { conn: self.clients[index].conn, chunk });
        }
    }

    fn send_hello(&mut self, index: usize) {
        let odd = self.script.u8();
        let protocol_version = if odd == 1 { self.script.u16() } else { PROTOCOL_VERSION };
        let role = match odd {
            2 => HelloRole::Peer {
                node: NodeId(self.script.u16()),
                to: NodeId(1),
                members_digest: self.script.u64(),
                group_count: 1,
                standing: Standing {
                    cluster: Some(ClusterId(u128::from(self.script.u8()))),
                    incarnation: Incarnation(u128::from(self.script.u8())),
                    ..Standing::default()
                },
                pending: None,
                configuration: None,
                feature_level_max: 0,
            },
            _ => HelloRole::Client,
        };
        let cluster = (odd == 3).then_some(ClusterDigest(self.script.u64()));
        let group = GroupId(0);
        let hello = Hello { protocol_version, cluster, role, group, token: None };
        let mut bytes = Vec::new();
        encode_hello(&hello, &mut self.clients[index].encoder, &mut bytes);
        self.send(index, bytes);
    }

    fn request(&mut self, index: usize, more: u8) {
        let mut bytes = Vec::new();
        for _ in 0..=more {
            self.encode(index, &mut bytes);
        }
        self.send(index, bytes);
    }

    fn encode(&mut self, index: usize, out: &mut Vec<u8>) {
        let script = &mut self.script;
        let id = script.edge_case_number();
        let request = RequestId(id);
        let log =
            LogId(if script.u8().is_multiple_of(8) { script.edge_case_number() as u32 } else { 0 });
        let level = [ReadLevel::Local, ReadLevel::ReadIndex, ReadLevel::Lease];
        let level = level[usize::from(script.u8() % 3)];
        let group = GroupId(u16::from(script.u8() == 1));
        let kind = script.u8() % 19;
        let name = ["a", "orders", "no name", ""][usize::from(script.u8() % 4)];
        let (mut block, mut unique) = (Vec::new(), false);
        let request = match kind {
            0..=2 => {
                let count = script.u8() % 8;
                for _ in 0..count {
                    let drawn = script.u16();
                    let length = usize::from(drawn % 4096);
                    let filled = script.take(length % 16).to_vec();
                    // Set the envelope flag on some records.
                    let envelope_bit = u32::from(drawn >> 12 == 0xf) << 31;
                    block.extend_from_slice(&(length as u32 | envelope_bit).to_le_bytes());
                    block.extend(filled.iter().chain(std::iter::repeat(&7)).take(length));
                }
                // Now and then the count or the size is wrong.
                let records =
                    if script.u8() == 1 { script.edge_case_number() as u32 } else { count.into() };
                if script.u8() == 1 {
                    block.truncate(block.len() / 2);
                }
                let mut conditions = AppendConditions::default();
                if script.u8().is_multiple_of(4) {
                    conditions.session = SessionId(script.edge_case_number());
                    conditions.sequence = Sequence(script.edge_case_number());
                    conditions.unanswered = script.u16();
                }
                if script.u8().is_multiple_of(8) {
                    conditions.if_tail = Some(Position(script.edge_case_number()));
                    conditions.fence = Some(FenceToken(script.edge_case_number()));
                }
                // Positions are unique only without sessions, which replay replies, and within one
                // log.
                unique = conditions.session == SessionId::NONE && log == LogId(0);
                Request::Append { request, log, conditions, records, block: &block }
            }
            3..=5 => Request::Read {
                request,
                log,
                from: Position(script.edge_case_number()),
                records_max: script.edge_case_number() as u32,
                bytes_max: script.edge_case_number() as u32,
                level,
                wait_ms: script.edge_case_number() as u32,
            },
            6 => Request::Tail { request, log, level },
            7 => Request::Status { request },
            16 => Request::TransferLeadership { request, node: NodeId(u16::from(script.u8() % 3)) },
            8 => {
                let timeout_ms = 1000 + script.u16() as u32;
                let (window, nonce) = (u32::from(script.u8()), u128::from(script.u8()));
                let config = SessionConfig { timeout_ms, window, nonce };
                Request::OpenSession { request, config }
            }
            9 => Request::CloseSession { request, session: SessionId(script.edge_case_number()) },
            10 => {
                let record_bytes_max = u32::from(script.u16());
                let retention = Retention::default();
                Request::CreateLog { request, name, record_bytes_max, retention }
            }
            18 => {
                let limits = [
                    script.edge_case_number(),
                    script.edge_case_number(),
                    script.edge_case_number(),
                ];
                let [age_s, bytes, records] = limits.map(|limit| (limit > 0).then_some(limit));
                let retention = Retention { age_s, bytes, records };
                Request::SetRetention { request, log, retention }
            }
            11 => Request::DeleteLog { request, log },
            17 => {
                let (before, is_fenced) = (Position(script.edge_case_number()), script.u8() == 1);
                let fence = is_fenced.then(|| FenceToken(script.edge_case_number()));
                Request::Trim { request, log, before, fence }
            }
            12 => Request::FindLog { request, name, level },
            13 => Request::ListLogs { request, after: name, logs_max: script.u8().into(), level },
            14 => {
                let (from, credit_bytes) =
                    (Position(script.edge_case_number()), script.u16().into());
                Request::Follow { request, log, from, credit_bytes }
            }
            _ if script.u8().is_multiple_of(2) => {
                Request::Credit { request, bytes: script.u16().into() }
            }
            _ => Request::Unfollow { request },
        };
        if !unique {
            self.clients[index].loose.insert(id);
        }
        let client = &mut self.clients[index];
        encode_request(&request, group, &mut client.encoder, out);
        *client.open.entry(id).or_default() += 1;
        self.run.requests += 1;
    }

    // ---- time ----

    fn wait(&mut self, time: Duration) {
        let end = self.now + time.as_nanos() as u64;
        loop {
            self.settle();
            let disk = self.io.disk.next_completion_at().map(|at| at.0);
            let own = match self.server.wait(Instant(self.now)) {
                Wait::No => self.now,
                Wait::AtMost(span) => self.now + span.as_nanos() as u64,
            };
            let next = disk.map_or(own, |disk| disk.min(own)).max(self.now + 1);
            if next >= end {
                break;
            }
            self.now = next;
        }
        self.now = end;
        self.settle();
    }

    /// Takes turns until nothing is in flight.
    fn settle(&mut self) {
        for _ in 0..TURNS_MAX {
            if let Some(at) = self.io.disk.next_completion_at() {
                self.now = self.now.max(at.0);
            }
            self.turn();
            let quiet = self.io.inbox.is_empty() && self.io.disk.next_completion_at().is_none();
            if quiet && self.server.wait(Instant(self.now)) != Wait::No {
                return;
            }
        }
        panic!("the server does not come to rest");
    }

    fn turn(&mut self) {
        let time = Time(self.now);
        self.io.begin_turn(time, Instant(self.now));
        let turn = self.server.turn(&mut self.io, Wait::No, &mut self.events);
        assert_eq!(turn.expect("a disk without faults"), Turn::Continue, "nobody asks it to stop");
        self.io.end_turn(time);
        let gauges = self.server.gauges();
        assert!(gauges.client_bytes_max < CLIENT_BYTES_MAX, "{gauges:?}");
        for command in self.io.port.take_commands() {
            match command {
                NetCommand::Send(conn, parts) => {
                    let bytes: Vec<u8> =
                        parts.iter().flat_map(|part| part.bytes()).copied().collect();
                    self.io.inbox.push(Event::Sent { conn, parts });
                    self.receive(conn, &bytes);
                }
                NetCommand::Close(conn) => {
                    self.run.hung_up += 1;
                    self.clients.retain(|client| client.conn != conn);
                    self.io.inbox.retain(|event| !is_of(event, conn));
                }
                NetCommand::Connect(..) | NetCommand::LookUp(..) => {
                    panic!("a cluster of one dials nobody")
                }
                // Ignore pauses: later input counts as having been in flight already.
                NetCommand::Pause(_) | NetCommand::Resume(_) => {}
            }
        }
    }

    fn receive(&mut self, conn: ConnId, bytes: &[u8]) {
        // The client may have disconnected.
        let Some(client) = self.clients.iter_mut().find(|client| client.conn == conn) else {
            return;
        };
        let mut rest = bytes;
        while let Some(frame) =
            client.decoder.next(&mut rest, &()).expect("a server's frame decodes")
        {
            if frame.kind == FrameKind::HelloReply {
                let reply = decode_hello_reply(&frame).expect("a server's hello reply decodes");
                assert!(!client.welcome, "one handshake");
                client.welcome = matches!(reply, HelloReply::Welcome(_));
                continue;
            }
            assert!(
                client.welcome,
                "nothing is answered before the handshake: {:?}",
                decode_response(&frame)
            );
            let response = decode_response(&frame).expect("a server's answer decodes");
            let count = client.open.get_mut(&response.id().0);
            let known = count.is_some_and(|count| {
                *count = count.saturating_sub(1);
                true
            });
            // An unparsable request gets one error reply, whose id matches no request.
            let unreadable =
                matches!(response, Response::Failed { error: ErrorCode::BadRequest, .. });
            assert!(known || unreadable || client.raw, "an answer to nothing: {response:?}");
            self.run.answers += 1;
            if let Response::Appended { first, records, .. } = response {
                self.run.appended += 1;
                if client.loose.contains(&response.id().0) {
                    continue;
                }
                for index in 0..u64::from(records) {
                    let fresh = self.positions.insert(first.plus(index));
                    assert!(fresh, "position {} is given twice", first.plus(index));
                }
            }
        }
    }
}

fn is_of(event: &Event<Chunk>, conn: ConnId) -> bool {
    match event {
        Event::Accepted { conn: of, .. }
        | Event::Received { conn: of, .. }
        | Event::Sent { conn: of, .. }
        | Event::Closed { conn: of, .. } => *of == conn,
        _ => false,
    }
}
