//! A node whose disk is full, by hand: a retention, set then, makes it take appends again. Nobody
//! trims or frees anything.

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::{AppendConditions, GroupId, Instant, LogId, Retention};
use loggos_client::{ClientConnection, Incoming, Response};
use loggos_io::{ConnId, Event, Wait};
use loggos_node::server::{Server, Turn};
use loggos_node::wire::ErrorCode;

use crate::machines::network::{Chunk, NetCommand};
use crate::machines::sim_io::SimIo;
use crate::machines::single_node::{address, start};
use crate::parts::time::Time;

/// Twelve segments, and what checkpoints need.
const DISK_BYTES_MORE: u64 = (12 * 64 + 40) * KIB as u64;
/// A segment takes seven of these.
const RECORD: [u8; 6000] = [7; 6000];
/// More than all segments take.
const APPENDS_MAX: usize = 200;
/// Between two turns at least.
const STEP_NS_MIN: u64 = 1000;
/// A request is answered by then.
const ANSWER_WITHIN: Duration = Duration::from_millis(200);

struct Fixture {
    io: SimIo,
    server: Server,
    now: u64,
    events: Vec<Event<Chunk>>,
    conn: ConnId,
    client: ClientConnection<()>,
    reply: Option<Result<(), ErrorCode>>,
}

impl Fixture {
    /// The only node of a cluster leads, and has a client. Its disk is small.
    fn new() -> Fixture {
        let (mut servers, mut io) = start(1);
        let capacity = io.disk.used_bytes() + DISK_BYTES_MORE;
        io.disk.set_capacity(capacity);
        let conn = io.port.next_conn();
        io.inbox.push(Event::Accepted { conn, from: address() });
        let client = ClientConnection::of_group(None, GroupId(0), 8);
        let (server, events) = (servers.remove(0), Vec::new());
        let mut fixture = Fixture { io, server, now: 1, events, conn, client, reply: None };
        fixture.run(Duration::from_secs(3));
        fixture
    }

    /// Lets so much time pass, with a turn whenever there is something to do.
    fn run(&mut self, span: Duration) {
        let end = self.now + span.as_nanos() as u64;
        while self.now < end {
            let chunk = self.client.take_output(Vec::new());
            if !chunk.is_empty() {
                self.io.inbox.push(Event::Received { conn: self.conn, chunk });
            }
            self.turn();
            let disk = self.io.disk.next_completion_at().map_or(end, |at| at.0);
            let own = match self.server.wait(Instant(self.now)) {
                Wait::No => self.now,
                Wait::AtMost(span) => self.now + span.as_nanos() as u64,
            };
            let next = if self.io.inbox.is_empty() { disk.min(own) } else { self.now };
            self.now = next.max(self.now + STEP_NS_MIN).min(end);
        }
    }

    fn turn(&mut self) {
        let time = Time(self.now);
        self.io.begin_turn(time, Instant(self.now));
        let turn = self.server.turn(&mut self.io, Wait::No, &mut self.events);
        assert_eq!(turn.expect("a full disk is no failure"), Turn::Continue);
        self.io.end_turn(time);
        for command in self.io.port.take_commands() {
            let NetCommand::Send(conn, parts) = command else { continue };
            let sent: Vec<u8> = parts.iter().flat_map(|part| part.bytes()).copied().collect();
            self.io.inbox.push(Event::Sent { conn, parts });
            let reply = &mut self.reply;
            let received = self.client.receive(&sent, |incoming| {
                let Incoming::Reply { response, .. } = incoming else { return };
                *reply = Some(match response {
                    Response::Failed { error, .. } => Err(error),
                    _ => Ok(()),
                });
            });
            received.expect("the node keeps the protocol");
        }
    }

    /// What the node answers to the request that was just submitted.
    fn answer(&mut self) -> Result<(), ErrorCode> {
        self.run(ANSWER_WITHIN);
        self.reply.take().expect("every request is answered")
    }

    fn append(&mut self) -> Result<(), ErrorCode> {
        let appended = self.client.append((), LogId(0), AppendConditions::default(), &[RECORD]);
        appended.expect("few requests are in flight");
        self.answer()
    }
}

#[test]
fn retention_heals_a_full_disk() {
    let by_records = Retention { records: Some(10), ..Retention::default() };
    let by_age = Retention { age_s: Some(2), ..Retention::default() };
    for retention in [by_records, by_age] {
        let mut node = Fixture::new();
        let refused = (0..APPENDS_MAX).find_map(|_| node.append().err());
        assert_eq!(refused, Some(ErrorCode::DiskFull));
        node.run(Duration::from_secs(5));
        assert_eq!(node.append(), Err(ErrorCode::DiskFull), "everything is kept");

        node.client.set_retention((), LogId(0), retention).expect("few requests are in flight");
        assert_eq!(node.answer(), Ok(()), "it is taken on a full disk");
        node.run(Duration::from_secs(10));
        for count in 0..20 {
            assert_eq!(node.append(), Ok(()), "{retention:?}, after {count} appends");
        }
    }
}
