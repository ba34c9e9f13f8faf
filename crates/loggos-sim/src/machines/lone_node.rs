//! One group of one node, driven by hand with one client. No peer ever answers it.

use std::time::Duration;

use loggos_base::{Instant, LogId, Position};
use loggos_client::{ClientConnection, Incoming, ReadRequest, Response, SubmitError};
use loggos_io::{ConnId, Event, Wait};
use loggos_node::node::Node;
use loggos_node::server::Server;
use loggos_node::wire::{ErrorCode, ReadLevel, RequestId};
use loggos_protocol::{LOST_HEADER, Records};

use super::network::{Chunk, NetCommand};
use super::sim_io::SimIo;
use super::single_node::address;
use super::tier_worker::{Call, TierWorker};
use crate::parts::bucket::Bucket;
use crate::parts::record::Record;
use crate::parts::time::Time;
use crate::plan::TierPlan;

/// Between two turns at least.
const STEP_NS_MIN: u64 = 1000;
/// A request is answered by then.
const REPLY_WITHIN: Duration = Duration::from_secs(20);

/// A record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadRecord {
    pub timestamp_ms: u64,
    /// It stands for a record that was given up.
    pub is_lost: bool,
    /// `None` if no simulated client makes such a record.
    pub content: Option<Record>,
}

/// The records of a read, and none for any other request.
pub(crate) type Reply = Result<Vec<ReadRecord>, ErrorCode>;

type Submitted = Result<RequestId, ((), SubmitError)>;

pub(crate) struct LoneNode {
    pub io: SimIo,
    pub server: Server,
    /// The content of the tier's store.
    pub bucket: Bucket,
    /// While this is set, the tier's jobs wait.
    pub is_tier_paused: bool,
    now: u64,
    events: Vec<Event<Chunk>>,
    conn: ConnId,
    client: ClientConnection<()>,
    reply: Option<Reply>,
    tier_worker: Option<TierWorker>,
}

impl LoneNode {
    /// The server has been started at time 1.
    pub(crate) fn new(server: Server, mut io: SimIo) -> LoneNode {
        let conn = io.port.next_conn();
        io.inbox.push(Event::Accepted { conn, from: address() });
        let client = ClientConnection::of_group(None, server.node().options().group, 8);
        LoneNode {
            io,
            server,
            now: 1,
            events: Vec::new(),
            conn,
            client,
            reply: None,
            tier_worker: None,
            bucket: Bucket::default(),
            is_tier_paused: false,
        }
    }

    /// Connects the node to a store that answers at once.
    pub(crate) fn connect_tier(&mut self, plan: &TierPlan) {
        self.tier_worker = Some(TierWorker::connect(self.server.node_mut(), plan));
    }

    pub(crate) fn node(&self) -> &Node {
        self.server.node()
    }

    /// The node's monotonic clock.
    pub(crate) fn now(&self) -> Instant {
        Instant(self.now)
    }

    /// Takes turns until `is_reached`, for `span` at most. Returns whether it was reached.
    ///
    /// # Panics
    /// When the node fails.
    pub(crate) fn run_until(
        &mut self,
        span: Duration,
        is_reached: impl Fn(&LoneNode) -> bool,
    ) -> bool {
        let end = self.now + span.as_nanos() as u64;
        while self.now < end && !is_reached(self) {
            let chunk = self.client.take_output(Vec::new());
            if !chunk.is_empty() {
                self.io.inbox.push(Event::Received { conn: self.conn, chunk });
            }
            self.turn();
            let is_idle = !self.run_tier_worker() && self.io.inbox.is_empty();
            let disk = self.io.disk.next_completion_at().map_or(end, |at| at.0);
            let own = match self.server.wait(self.now()) {
                Wait::No => self.now,
                Wait::AtMost(span) => self.now + span.as_nanos() as u64,
            };
            let next = if is_idle { disk.min(own) } else { self.now };
            self.now = next.max(self.now + STEP_NS_MIN).min(end);
        }
        is_reached(self)
    }

    /// Returns whether the worker or the node has more to do.
    fn run_tier_worker(&mut self) -> bool {
        let Some(worker) = self.tier_worker.as_mut().filter(|_| !self.is_tier_paused) else {
            return false;
        };
        let output = worker.run();
        let is_busy = output.has_results || !output.calls.is_empty();
        for (call, responder) in output.calls {
            if let Call::Request(request) = call {
                responder.respond(self.bucket.execute(&request));
            }
        }
        is_busy
    }

    fn turn(&mut self) {
        let time = Time(self.now);
        self.io.begin_turn(time, Instant(self.now));
        self.server.turn(&mut self.io, Wait::No, &mut self.events).expect("the node goes on");
        self.io.end_turn(time);
        for command in self.io.port.take_commands() {
            let NetCommand::Send(conn, parts) = command else { continue };
            if conn != self.conn {
                continue;
            }
            let sent: Vec<u8> = parts.iter().flat_map(|part| part.bytes()).copied().collect();
            self.io.inbox.push(Event::Sent { conn, parts });
            let reply = &mut self.reply;
            let received = self.client.receive(&sent, |incoming| {
                if let Incoming::Reply { response, .. } = incoming {
                    *reply = Some(reply_of(&response));
                }
            });
            received.expect("the node keeps the protocol");
        }
    }

    /// Submits one request without waiting for its reply.
    pub(crate) fn submit(&mut self, submit: impl FnOnce(&mut ClientConnection<()>) -> Submitted) {
        self.run_until(REPLY_WITHIN, |lone| lone.client.is_ready());
        submit(&mut self.client).expect("no other request is in flight");
    }

    /// Submits one request, and waits for its reply.
    ///
    /// # Panics
    /// When none comes.
    pub(crate) fn ask(
        &mut self,
        submit: impl FnOnce(&mut ClientConnection<()>) -> Submitted,
    ) -> Reply {
        self.submit(submit);
        self.run_until(REPLY_WITHIN, |lone| lone.reply.is_some());
        self.reply.take().expect("every request is answered")
    }

    /// Reads some records of a log, from the node's own disk or its tier.
    pub(crate) fn read(&mut self, log: LogId, from: Position) -> Reply {
        let log = LogId::of_group(self.node().options().group, log);
        let (records_max, bytes_max, level) = (64, 1 << 20, ReadLevel::Local);
        let read = ReadRequest { log, from, records_max, bytes_max, level, wait_ms: 0 };
        self.ask(|client| client.read((), &read))
    }
}

fn reply_of(response: &Response<'_>) -> Reply {
    match response {
        Response::Failed { error, .. } => Err(*error),
        Response::Records { block, timestamps, .. } => {
            let times = timestamps.runs().flat_map(|(count, ms)| (0..count).map(move |_| ms));
            let records = Records::new(block).map(|record| record.expect("the block is valid"));
            let read = records.zip(times).map(|(record, timestamp_ms)| {
                let parts = record.parts().expect("the record is valid");
                let is_lost = parts.headers.iter().any(|(name, _)| name == LOST_HEADER);
                ReadRecord { timestamp_ms, is_lost, content: Some(Record::identify(&parts)) }
            });
            Ok(read.collect())
        }
        _ => Ok(Vec::new()),
    }
}
