//! Two groups of one node, driven step by step: connections migrate to the group that they name,
//! and each group has logs of its own.

use loggos_base::{
    AppendConditions, GroupId, Instant, LogId, Retention, Sequence, SessionConfig, SessionId,
};
use loggos_client::{ClientConnection, Incoming, Response};
use loggos_io::{ConnId, Event, Wait};
use loggos_node::server::Server;
use loggos_node::wire::client::encode_request;
use loggos_node::wire::hello::encode_hello;
use loggos_node::wire::{
    ErrorCode, FrameEncoder, Hello, HelloRole, PROTOCOL_VERSION, ReadLevel, RefuseReason, Request,
    RequestId,
};

use crate::machines::network::NetCommand;
use crate::machines::sim_io::SimIo;
use crate::machines::single_node::{address, start};
use crate::parts::time::Time;

const GROUPS: u16 = 2;
/// Enough turns for all I/O to complete.
const TURNS: u64 = 30;

struct Fixture {
    io: SimIo,
    servers: Vec<Server>,
    now: u64,
}

impl Fixture {
    fn new() -> Fixture {
        let (servers, io) = start(GROUPS);
        Fixture { io, servers, now: 1 }
    }

    /// Gives all groups turns. Returns what was sent on `conn`, and whether it was closed.
    fn settle(&mut self, conn: ConnId) -> (Vec<u8>, bool) {
        let (mut sent, mut closed) = (Vec::new(), false);
        for _ in 0..TURNS {
            // Advance quickly enough for the single node to elect itself.
            self.now += 100_000_000;
            self.io.begin_turn(Time(self.now), Instant(self.now));
            for (group, server) in self.servers.iter_mut().enumerate() {
                self.io.group = GroupId(group as u16);
                server.turn(&mut self.io, Wait::No, &mut Vec::new()).unwrap();
            }
            self.io.end_turn(Time(self.now));
            for command in self.io.port.take_commands() {
                match command {
                    NetCommand::Send(of, parts) => {
                        assert_eq!(of, conn);
                        parts.iter().for_each(|part| sent.extend_from_slice(part.bytes()));
                        self.io.inbox.push(Event::Sent { conn, parts });
                    }
                    NetCommand::Close(of) => closed |= of == conn,
                    NetCommand::Connect(..) | NetCommand::LookUp(..) => {
                        panic!("a cluster of one dials nobody")
                    }
                    NetCommand::Pause(_) | NetCommand::Resume(_) => {}
                }
            }
        }
        (sent, closed)
    }

    fn accept(&mut self, chunks: &[&[u8]]) -> ConnId {
        let conn = self.io.port.next_conn();
        self.io.inbox.push(Event::Accepted { conn, from: address() });
        for chunk in chunks {
            self.io.inbox.push(Event::Received { conn, chunk: chunk.to_vec() });
        }
        conn
    }
}

/// Encodes a client's handshake for `group`, followed by a request for a log's tail.
fn asks(group: GroupId, log: LogId) -> Vec<u8> {
    let (mut encoder, mut bytes) = (FrameEncoder::new(), Vec::new());
    let role = HelloRole::Client;
    let hello =
        Hello { protocol_version: PROTOCOL_VERSION, cluster: None, role, group, token: None };
    encode_hello(&hello, &mut encoder, &mut bytes);
    let tail = Request::Tail { request: RequestId(1), log, level: ReadLevel::Local };
    encode_request(&tail, group, &mut encoder, &mut bytes);
    bytes
}

/// Decodes the node's output with a client connection, and describes each message.
fn hears(bytes: &[u8], group: GroupId) -> Vec<String> {
    let mut connection: ClientConnection<()> = ClientConnection::of_group(None, group, 8);
    let mut heard = Vec::new();
    let mut rest = bytes;
    while !rest.is_empty() {
        // Feed one byte at a time, so that the welcome is decoded before the reply.
        let (first, behind) = rest.split_at(1);
        rest = behind;
        let received = connection.receive(first, |incoming| {
            heard.push(match incoming {
                Incoming::Welcome(welcome) => format!("welcome to {}", welcome.group_count),
                Incoming::Refused { reason, .. } => format!("refused: {reason:?}"),
                Incoming::Reply { response: Response::TailReply { tail, .. }, .. } => {
                    format!("tail {tail}")
                }
                Incoming::Reply { response: Response::Failed { error, .. }, .. } => {
                    format!("failed: {error:?}")
                }
                other => format!("{other:?}"),
            });
        });
        // This connection never sent the request, so the reply is an error. Only its arrival
        // matters.
        if received.is_err() {
            heard.push("an answer".to_owned());
            break;
        }
    }
    heard
}

#[test]
fn migrates_connection_with_received_bytes() {
    let bytes = asks(GroupId(1), LogId::of_group(GroupId(1), LogId(3)));
    // Deliver the bytes whole, one by one, and split at several points in the hello and the
    // request.
    let hello = bytes.len() / 2;
    let cuts: Vec<Vec<&[u8]>> = vec![
        vec![&bytes],
        bytes.chunks(1).collect(),
        vec![&bytes[..5], &bytes[5..]],
        vec![&bytes[..hello], &bytes[hello..]],
        vec![&bytes[..bytes.len() - 3], &bytes[bytes.len() - 3..]],
    ];
    for chunks in cuts {
        let mut fixture = Fixture::new();
        let conn = fixture.accept(&chunks);
        let (said, closed) = fixture.settle(conn);
        assert!(!closed);
        assert_eq!(hears(&said, GroupId(1)), ["welcome to 2", "an answer"], "{chunks:?}");
        assert_eq!((fixture.io.owner(conn), fixture.io.migrated), (GroupId(1), 1));
        // Later bytes reach that group, too.
        let (mut encoder, mut more) = (FrameEncoder::new(), asks(GroupId(1), LogId(0)));
        more.clear();
        encode_hello_again(&mut encoder, &mut more);
        fixture.io.inbox.push(Event::Received { conn, chunk: more });
        let (said, closed) = fixture.settle(conn);
        assert!(closed && !said.is_empty(), "a second hello ends it");
    }
}

fn encode_hello_again(encoder: &mut FrameEncoder, out: &mut Vec<u8>) {
    let (role, group) = (HelloRole::Client, GroupId(1));
    let hello =
        Hello { protocol_version: PROTOCOL_VERSION, cluster: None, role, group, token: None };
    encode_hello(&hello, encoder, out);
}

#[test]
fn unknown_group_is_refused() {
    let mut fixture = Fixture::new();
    let conn = fixture.accept(&[&asks(GroupId(2), LogId(0))]);
    let (said, closed) = fixture.settle(conn);
    assert!(closed);
    assert_eq!(hears(&said, GroupId(2)), [format!("refused: {:?}", RefuseReason::NoSuchGroup)]);
    assert_eq!(fixture.io.migrated, 0);
}

#[test]
fn closed_connection_does_not_migrate() {
    let mut fixture = Fixture::new();
    let conn = fixture.accept(&[&asks(GroupId(1), LogId(0))]);
    let reason = loggos_io::CloseReason::Ended;
    fixture.io.inbox.push(Event::Closed { conn, reason });
    let (said, _) = fixture.settle(conn);
    assert!(said.is_empty());
    assert_eq!(fixture.io.migrated, 0);
    assert!(fixture.servers.iter().all(|server| server.gauges().backpressured_clients == 0));
}

/// Asks a group over a connection of its own.
fn ask(fixture: &mut Fixture, group: GroupId, request: &Request<'_>) -> Result<String, ErrorCode> {
    let mut connection: ClientConnection<()> = ClientConnection::of_group(None, group, 8);
    let hello = connection.take_output(Vec::new());
    let conn = fixture.accept(&[&hello]);
    let (welcome, _) = fixture.settle(conn);
    connection.receive(&welcome, |_| {}).unwrap();
    let sent = match *request {
        Request::CreateLog { name, .. } => {
            connection.create_log((), &loggos_base::LogConfig::named(name))
        }
        Request::Tail { log, level, .. } => connection.tail((), log, level),
        Request::FindLog { name, level, .. } => connection.find_log((), name, level),
        Request::ListLogs { after, level, .. } => connection.list_logs((), after, 0, level),
        _ => panic!("not asked here"),
    };
    sent.unwrap();
    let chunk = connection.take_output(Vec::new());
    fixture.io.inbox.push(Event::Received { conn, chunk });
    let (said, _) = fixture.settle(conn);
    let mut result = None;
    connection
        .receive(&said, |incoming| {
            let Incoming::Reply { response, .. } = incoming else { return };
            result = Some(match response {
                Response::Failed { error, .. } => Err(error),
                Response::LogCreated { log, .. } => Ok(log.to_string()),
                Response::TailReply { tail, .. } => Ok(tail.to_string()),
                Response::LogsReply { json, .. } => Ok(String::from_utf8(json.to_vec()).unwrap()),
                other => panic!("{other:?}"),
            });
        })
        .unwrap();
    result.expect("every request is answered")
}

#[test]
fn groups_have_separate_logs() {
    let mut fixture = Fixture::new();
    let request = RequestId(1);
    let level = ReadLevel::ReadIndex;
    let named = |group: u16| {
        let name = |number: u32| format!("log-{number}");
        let in_group = |name: &String| GroupId::of_log_name(name, GROUPS) == GroupId(group);
        (0..).map(name).find(in_group).unwrap()
    };
    let (here, there) = (named(0), named(1));
    let create = |name| {
        let retention = Retention::default();
        Request::CreateLog { request, name, record_bytes_max: 100, retention }
    };
    let (zero, one) = (GroupId(0), GroupId(1));
    assert_eq!(ask(&mut fixture, zero, &create(&here)), Ok("1".to_owned()));
    let first = LogId::of_group(one, LogId(1));
    assert_eq!(ask(&mut fixture, one, &create(&there)), Ok(first.to_string()));
    assert_eq!(ask(&mut fixture, one, &create(&here)), Err(ErrorCode::BadRequest));
    assert_eq!(ask(&mut fixture, zero, &create(&there)), Err(ErrorCode::BadRequest));

    let tail = |log| Request::Tail { request, log, level };
    assert_eq!(ask(&mut fixture, one, &tail(first)), Ok("0".to_owned()));
    assert_eq!(ask(&mut fixture, zero, &tail(LogId(0))), Ok("0".to_owned()));
    // A log of the other group, and a number without a log.
    assert_eq!(ask(&mut fixture, zero, &tail(first)), Err(ErrorCode::NoSuchLog));
    assert_eq!(ask(&mut fixture, one, &tail(LogId(1))), Err(ErrorCode::NoSuchLog));
    let nobodys = LogId::of_group(one, LogId(0));
    assert_eq!(ask(&mut fixture, one, &tail(nobodys)), Err(ErrorCode::NoSuchLog));

    let find = |name| Request::FindLog { request, name, level };
    assert!(ask(&mut fixture, one, &find(&there)).unwrap().contains(&first.to_string()));
    assert_eq!(ask(&mut fixture, one, &find("default")), Err(ErrorCode::BadRequest));
    let list = Request::ListLogs { request, after: "", logs_max: 0, level };
    let listed = ask(&mut fixture, one, &list).unwrap();
    assert!(listed.contains(&there) && !listed.contains("default"), "{listed}");
    assert!(ask(&mut fixture, zero, &list).unwrap().contains("default"));
}

#[test]
fn rejected_append_keeps_its_place_in_the_session() {
    let mut fixture = Fixture::new();
    let group = GroupId(1);
    let (request, record_bytes_max) = (RequestId(1), 100);
    let names = (0..).map(|number| format!("log-{number}"));
    let mut names = names.filter(|name| GroupId::of_log_name(name, GROUPS) == group);
    let name = names.next().unwrap();
    let retention = Retention::default();
    let create = Request::CreateLog { request, name: &name, record_bytes_max, retention };
    ask(&mut fixture, group, &create).unwrap();

    let mut connection: ClientConnection<u32> = ClientConnection::of_group(None, group, 8);
    let hello = connection.take_output(Vec::new());
    let conn = fixture.accept(&[&hello]);
    let talk = |connection: &mut ClientConnection<u32>, fixture: &mut Fixture| {
        let chunk = connection.take_output(Vec::new());
        if !chunk.is_empty() {
            fixture.io.inbox.push(Event::Received { conn, chunk });
        }
        let (said, _) = fixture.settle(conn);
        let mut heard = Vec::new();
        let received = connection.receive(&said, |incoming| {
            let Incoming::Reply { tag, response } = incoming else { return };
            heard.push((
                tag,
                match response {
                    Response::SessionOpened { session, .. } => Ok(session.0),
                    Response::Appended { first, .. } => Ok(first.0),
                    Response::Failed { error, .. } => Err(error),
                    other => panic!("{other:?}"),
                },
            ));
        });
        received.unwrap();
        heard
    };
    assert_eq!(talk(&mut connection, &mut fixture), []);
    let config = SessionConfig { timeout_ms: 60_000, window: 8, nonce: 0 };
    connection.open_session(0, config).unwrap();
    let session = SessionId(talk(&mut connection, &mut fixture)[0].1.unwrap());
    let nobodys = LogId::of_group(group, LogId(0));
    let own = LogId::of_group(group, LogId(1));
    let logs =
        [(LogId(1), 1), (nobodys, 2), (own, 3), (LogId::of_group(group, LogId(9)), 4), (own, 5)];
    for (log, sequence) in logs {
        let conditions = AppendConditions {
            session,
            sequence: Sequence(sequence),
            unanswered: 4,
            ..AppendConditions::default()
        };
        connection.append(sequence as u32, log, conditions, &[b"one"]).unwrap();
    }
    let missing = Err(ErrorCode::NoSuchLog);
    let expected = [(1, missing), (2, missing), (3, Ok(0)), (4, missing), (5, Ok(1))];
    assert_eq!(talk(&mut connection, &mut fixture), expected);
}
