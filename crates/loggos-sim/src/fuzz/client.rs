//! The client's protocol half against a server that may send anything.
//!
//! Nothing may panic; every request is returned exactly once: refused, answered, or drained when
//! the connection ends; and no reply is matched to a request of another kind.

use std::collections::BTreeMap;

use loggos_base::{
    AppendConditions, GroupId, LogConfig, LogId, NodeId, Position, SessionConfig, SessionId,
};
use loggos_client::{ClientConnection, Incoming, ReadRequest, Response, Welcome};
use loggos_node::wire::client::encode_response;
use loggos_node::wire::hello::encode_hello_reply;
use loggos_node::wire::{
    ErrorCode, FrameEncoder, HelloReply, Limits, PROTOCOL_VERSION, ReadLevel, RefuseReason,
    RequestId, Standing, Timestamps,
};

use super::Script;

/// The statistics of one client fuzzing run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientRun {
    /// How many requests were submitted.
    pub submitted: u64,
    /// How many of them were answered.
    pub answered: u64,
    /// Whether the client ended the connection because of what the server sent.
    pub ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Append,
    Read,
    Tail,
    Status,
    Session,
    Created,
    Trimmed,
    Logs,
    Done,
    Follow,
    Lead,
}

struct Drive<'a> {
    script: Script<'a>,
    connection: ClientConnection<u64>,
    encoder: FrameEncoder,
    /// Bytes on their way to the client.
    wire: Vec<u8>,
    ids: Vec<RequestId>,
    open: BTreeMap<u64, Kind>,
    run: ClientRun,
}

/// Runs a client against a server that sends what `data` describes.
pub fn drive_client(data: &[u8]) -> ClientRun {
    let mut script = Script::new(data);
    let inflight = 1 + usize::from(script.u8() % 8);
    let mut drive = Drive {
        script,
        connection: ClientConnection::new(None, inflight),
        encoder: FrameEncoder::new(),
        wire: Vec::new(),
        ids: Vec::new(),
        open: BTreeMap::new(),
        run: ClientRun::default(),
    };
    if !drive.script.u8().is_multiple_of(8) {
        let reply = HelloReply::Welcome(welcome(Limits::default()));
        encode_hello_reply(&reply, &mut drive.encoder, &mut drive.wire);
    }
    while !drive.script.is_empty() && !drive.run.ended {
        drive.step();
    }
    drive.deliver(usize::MAX);
    for tag in drive.connection.drain() {
        assert!(drive.open.remove(&tag).is_some(), "drained once");
    }
    assert!(drive.open.is_empty(), "every request comes back: {:?}", drive.open);
    drive.run
}

fn welcome(limits: Limits) -> Welcome {
    Welcome {
        standing: Standing { cluster: Some(loggos_base::ClusterId(7)), ..Standing::default() },
        pending: None,
        protocol_version: PROTOCOL_VERSION,
        node: NodeId(1),
        cluster: loggos_base::ClusterDigest(7),
        cluster_name: "fuzz".to_owned(),
        group_count: 1,
        members: vec![(NodeId(1), "host:1".to_owned())],
        leader: None,
        limits,
    }
}

impl Drive<'_> {
    fn step(&mut self) {
        match self.script.u8() % 16 {
            0..=4 => self.submit(),
            5..=9 => self.respond(),
            10 => {
                let count = usize::from(self.script.u8() % 32);
                let bytes = self.script.take(count);
                self.wire.extend_from_slice(bytes);
            }
            11 => self.welcome_again(),
            12 => {
                // Flip one bit of the bytes in transit.
                let at = usize::from(self.script.u16());
                let bit = self.script.u8() % 8;
                if let Some(byte) = self.wire.get_mut(at) {
                    *byte ^= 1 << bit;
                }
            }
            13 => drop(self.connection.take_output(Vec::new())),
            _ => {
                let count = usize::from(self.script.u16());
                self.deliver(count);
            }
        }
    }

    fn submit(&mut self) {
        let tag = self.run.submitted;
        self.run.submitted += 1;
        let log = LogId(u32::from(self.script.u8() % 2));
        let (kind, result) = match self.script.u8() % 12 {
            0 => {
                let record = self.script.take(9);
                let records = vec![record; usize::from(self.script.u8() % 4)];
                let conditions = AppendConditions::default();
                (Kind::Append, self.connection.append(tag, log, conditions, &records))
            }
            1 => {
                let from = Position(self.script.edge_case_number());
                let (records_max, bytes_max) = (10, u32::from(self.script.u16()));
                let level = ReadLevel::Local;
                let ask = ReadRequest { log, from, records_max, bytes_max, level, wait_ms: 0 };
                (Kind::Read, self.connection.read(tag, &ask))
            }
            2 => (Kind::Tail, self.connection.tail(tag, log, ReadLevel::Lease)),
            3 => (Kind::Status, self.connection.status(tag)),
            4 => {
                let config = SessionConfig { timeout_ms: 10_000, window: 8, nonce: 5 };
                (Kind::Session, self.connection.open_session(tag, config))
            }
            5 => (Kind::Done, self.connection.close_session(tag, SessionId(3))),
            6 => (Kind::Created, self.connection.create_log(tag, &LogConfig::named("a"))),
            7 => (Kind::Logs, self.connection.list_logs(tag, "", 3, ReadLevel::Local)),
            8 => (Kind::Lead, self.connection.transfer_leadership(tag, NodeId(2))),
            9 => (Kind::Trimmed, self.connection.trim(tag, log, Position(5), None)),
            _ => {
                let from = Position(self.script.edge_case_number());
                (Kind::Follow, self.connection.follow(tag, log, from, 100))
            }
        };
        match result {
            Ok(id) => {
                self.ids.push(id);
                self.open.insert(tag, kind);
            }
            Err((back, _)) => assert_eq!(back, tag, "a refused request comes back at once"),
        }
    }

    /// Sends a well-formed response, to either a real request or an unknown one.
    fn respond(&mut self) {
        let choice = usize::from(self.script.u8());
        let request = match self.ids.get(choice) {
            Some(id) => *id,
            None if choice < 200 && !self.ids.is_empty() => self.ids[choice % self.ids.len()],
            None => RequestId(self.script.edge_case_number()),
        };
        let (first, tail) =
            (Position(self.script.edge_case_number()), Position(self.script.edge_case_number()));
        let records = self.script.edge_case_number() as u32;
        let kind = self.script.u8() % 11;
        let count = usize::from(self.script.u8() % 64);
        let payload = self.script.take(count);
        let response = match kind {
            0 => Response::Appended { request, first, records },
            1 => {
                let (block, timestamps) = payload.split_at(payload.len() / 2);
                let timestamps = Timestamps::new(timestamps);
                Response::Records { request, first, records, tail, block, timestamps }
            }
            2 => Response::TailReply { request, tail },
            3 => Response::StatusReply { request, json: payload },
            4 => Response::SessionOpened { request, session: SessionId(first.0) },
            5 => Response::LogCreated { request, log: LogId(records), created: true },
            6 => Response::LogsReply { request, json: payload },
            7 => Response::Done { request },
            8 => Response::LeadershipTransferred { request, node: NodeId(records as u16) },
            9 => Response::Trimmed { request, first },
            _ => Response::Failed {
                request,
                error: ErrorCode::NotLeader,
                leader: Some(NodeId(records as u16)),
                detail: first.0,
                text: std::str::from_utf8(payload).unwrap_or("no text"),
            },
        };
        encode_response(&response, GroupId(0), &mut self.encoder, &mut self.wire);
    }

    fn welcome_again(&mut self) {
        let reply = if self.script.u8().is_multiple_of(2) {
            let mut number = || self.script.edge_case_number() as u32;
            HelloReply::Welcome(welcome(Limits {
                record_bytes_max: number(),
                append_records_max: number(),
                append_bytes_max: number(),
                read_bytes_max: number(),
                inflight_max: number(),
            }))
        } else {
            let text = "not here".to_owned();
            let reason = RefuseReason::NotMember;
            HelloReply::Refused { protocol_version: PROTOCOL_VERSION, reason, text }
        };
        encode_hello_reply(&reply, &mut self.encoder, &mut self.wire);
    }

    fn deliver(&mut self, count: usize) {
        let bytes: Vec<u8> = self.wire.drain(..count.min(self.wire.len())).collect();
        let Drive { connection, open, run, .. } = self;
        let result = connection.receive(&bytes, |incoming| {
            if let Incoming::Pushed { tag, .. } = &incoming {
                assert_eq!(open.get(*tag), Some(&Kind::Follow), "records without end");
            }
            let Incoming::Reply { tag, response } = incoming else { return };
            let kind = open.remove(&tag).expect("a request is answered once");
            let fits = match response {
                Response::Appended { .. } => kind == Kind::Append,
                Response::Records { .. } => kind == Kind::Read,
                Response::TailReply { .. } => kind == Kind::Tail,
                Response::StatusReply { .. } => kind == Kind::Status,
                Response::SessionOpened { .. } => kind == Kind::Session,
                Response::LogCreated { .. } => kind == Kind::Created,
                Response::Trimmed { .. } => kind == Kind::Trimmed,
                Response::LogsReply { .. } => kind == Kind::Logs,
                Response::Done { .. } => matches!(kind, Kind::Done | Kind::Follow),
                Response::LeadershipTransferred { .. } => kind == Kind::Lead,
                Response::Founded { .. }
                | Response::Tokens { .. }
                | Response::StoredTokens { .. }
                | Response::Keys { .. } => false,
                Response::Failed { .. } => true,
            };
            assert!(fits, "a request of kind {kind:?} is answered by {response:?}");
            run.answered += 1;
        });
        self.run.ended |= result.is_err();
    }
}
