//! One group of one node, driven by hand with one client. No peer ever answers it.

use std::time::Duration;

use bytes::Bytes;
use loggos_base::rng::Rng;
use loggos_base::{GroupId, Instant, LogId, Position};
use loggos_client::{ClientConnection, Incoming, ReadRequest, Response, SubmitError};
use loggos_io::{ConnId, Event, Wait};
use loggos_log::ReadLimits;
use loggos_node::node::{Node, NodeOptions};
use loggos_node::server::Server;
use loggos_node::wire::status::ResourceStatus;
use loggos_node::wire::{ErrorCode, ReadLevel, RequestId};
use loggos_protocol::tier::TierMaintenance;
use loggos_protocol::{LOST_HEADER, Records};
use loggos_testkit::disk::SimDisk;

use super::network::{Chunk, NetCommand, Port};
use super::node::{new_pool, open_adjusted};
use super::sim_io::SimIo;
use super::single_node::address;
use super::tier_worker::{Call, Responder, TierWorker};
use crate::parts::bucket::Bucket;
use crate::parts::record::Record;
use crate::parts::time::Time;
use crate::plan::{Plan, TierPlan};

/// The minimum time between two turns.
const STEP_NS_MIN: u64 = 1000;
/// The time within which a request must be answered.
const REPLY_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLLS_MAX: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadRecord {
    pub timestamp_ms: u64,
    /// Whether this is a placeholder for an abandoned record.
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
    /// The tier worker's pending sleeps. Each ends in the first turn after its deadline.
    timers: Vec<(u64, Responder)>,
}

impl LoneNode {
    /// Wraps a server that was started at time 1.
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
            timers: Vec::new(),
            bucket: Bucket::default(),
            is_tier_paused: false,
        }
    }

    /// Starts the first group on this disk.
    pub(crate) fn start(
        disk: SimDisk,
        port: Port,
        plan: &Plan,
        adjust: impl FnOnce(&mut NodeOptions),
    ) -> Result<LoneNode, String> {
        let mut io = SimIo::new(disk, port, Instant(1));
        // Restore the default read limit, so that reads succeed even while compaction and tiering
        // also read.
        let mut plan = plan.clone();
        plan.environment.limits.reads.reads_max = ReadLimits::default().reads_max;
        let node = open_adjusted(&mut io, &plan, GroupId(0), new_pool(), adjust);
        let node = node.map_err(|failure| format!("it does not start: {failure}"))?;
        let pool = node.options().pool.clone();
        Ok(LoneNode::new(Server::new(node, pool, Instant(1), ResourceStatus::default), io))
    }

    /// Starts a node on a snapshot of this one's disk and store, and waits until it leads. It has
    /// not used its store by then.
    pub(crate) fn start_copy(
        &self,
        plan: &Plan,
        rng: &mut Rng,
        new_address: Option<&str>,
    ) -> Result<LoneNode, String> {
        let (disk, port) = (self.io.disk.after_power_cut(), Port::new(self.io.port.host));
        let mut copy = LoneNode::start(disk, port, plan, |options| {
            options.seed = rng.next_u64();
            options.new_addresses.extend(new_address.map(|at| (options.identity.node, at.into())));
        })?;
        copy.connect_tier(&plan.tier);
        (copy.bucket, copy.is_tier_paused) = (self.bucket.clone(), true);
        let applied = self.node().machine().applied();
        let leads = copy.run_until(REPLY_WITHIN, |copy| {
            copy.node().leads() && copy.node().machine().applied() >= applied
        });
        copy.is_tier_paused = false;
        leads.then_some(copy).ok_or_else(|| "a copy of its disk does not lead".to_owned())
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
        let mut is_busy = output.has_results || !output.calls.is_empty();
        for (call, responder) in output.calls {
            match call {
                Call::Request(request) => _ = responder.respond(self.bucket.execute(&request)),
                Call::Sleep(span) => {
                    self.timers.push((self.now + span.as_nanos() as u64, responder))
                }
            }
        }
        for (_, responder) in self.timers.extract_if(.., |(ends_at, _)| *ends_at <= self.now) {
            is_busy |= responder.respond(Ok(Bytes::new()));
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
    /// When no reply arrives in time.
    pub(crate) fn ask(
        &mut self,
        submit: impl FnOnce(&mut ClientConnection<()>) -> Submitted,
    ) -> Reply {
        self.submit(submit);
        self.run_until(REPLY_WITHIN, |lone| lone.reply.is_some());
        self.reply.take().expect("every request is answered")
    }

    /// Asks for a take-over of the tier, and returns its result once there is one.
    pub(crate) fn poll_take_over(&mut self) -> Option<Result<(), String>> {
        let now = self.now();
        match self.server.node_mut().maintain_tier(now, None, TierMaintenance::Takeover).ok()? {
            Ok(report) => report.is_done.then_some(Ok(())),
            Err(error) => Some(Err(format!("the take-over fails: {error}"))),
        }
    }

    /// Polls a take-over to its end, as `loggos tier take-over` does.
    pub(crate) fn take_over(&mut self) -> Result<(), String> {
        let result = (0..POLLS_MAX).find_map(|_| {
            self.run_until(POLL_INTERVAL, |_| false);
            self.poll_take_over()
        });
        result.unwrap_or_else(|| Err("the take-over does not end".to_owned()))
    }

    /// Reads some records of a log, from the node's own disk or its tier.
    pub(crate) fn read(&mut self, log: LogId, from: Position) -> Reply {
        self.read_up_to(log, from, 64)
    }

    pub(crate) fn read_up_to(&mut self, log: LogId, from: Position, records_max: u32) -> Reply {
        let log = LogId::of_group(self.node().options().group, log);
        let (bytes_max, level) = (1 << 20, ReadLevel::Local);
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
