//! A simulated client: the protocol half of the client library over the simulated network.
//!
//! The cluster steps it ([`SimClient::step`]) and hands it the events of its connection. It keeps
//! several operations in flight, follows hints to the leader, reconnects, and notes everything in
//! the history. Appends go through the library's queue, in a session, and are retried until they
//! are answered. Without sessions, they are retried only after a reply confirms that they had no
//! effect.

pub(crate) mod checklist;
mod follower;
mod habits;
mod logs;
mod replies;
mod requests;
mod session;

pub(crate) use logs::log_name;
pub(crate) use requests::pick_level;
pub(crate) use session::fence_at;

use std::time::Duration;

use checklist::{Checklist, Demand, log_of_checklist};
use follower::Follower;
use habits::Habits;
use logs::KnownLogs;
use session::SessionQueue;

use super::network::{Chunk, Port};
use crate::parts::coverage::{Check, Coverage};
use crate::parts::fault_class::Fault;
use crate::parts::history::{History, Kind, Outcome};
use crate::parts::host::{HostId, address_of};
use crate::parts::time::Time;
use crate::plan::{Plan, Workload};
use loggos_base::rng::Rng;
use loggos_base::{ClusterDigest, GroupId, LogId, NodeId, Position, Sequence, SessionId};
use loggos_client::ClientConnection;
use loggos_io::{ConnId, Event, SendPart};
use loggos_node::wire::ReadLevel;

/// The timeout for dialling and completing the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause before the next node is tried.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
/// The pause before retrying an operation that had no effect.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The longest pause between operations once a client has finished its checklist and slowed down.
pub(crate) const EASE_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Added to a client's id after a power loss, because the client restarts its record numbering.
const NUMBER_STEP: u16 = 100;

/// An operation in flight, or waiting to be repeated.
#[derive(Debug)]
struct Call {
    /// Its index in the history.
    index: usize,
    /// The earliest time for a retry.
    not_before: Time,
    /// When it was last sent.
    sent_at: Time,
    tries: u32,
    /// Whether the call is an append in the session's queue.
    queued: bool,
    /// The checklist entry that the call fulfils.
    demand: Option<Demand>,
}

/// Identifies the purpose of a request when its reply arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tag {
    /// The operation of this process.
    Process(usize),
    /// A session, by its nonce.
    Session(u128),
    /// An append of the session.
    Append(SessionId, Sequence),
    /// The creation of the log with this index.
    Create(usize),
    /// The creation of a log for the checklist of this number.
    CreateForChecklist(usize),
    Follow,
    TransferLeadership,
    /// A log of another group, which this group must not know.
    ForeignLog,
    CloseSession(SessionId),
    /// The repetition of an append that was answered.
    Repeated(SessionId, Sequence),
    DeleteLog(LogId),
    SetRetention(LogId),
    /// The trimming of a log to this position.
    Trim(LogId, Position),
    /// A lookup by name of the log with this index.
    FindLog(usize, LogsQuery),
    /// A listing of at most this many logs.
    ListLogs(u32, LogsQuery),
}

/// The read level and start time of a log lookup or listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogsQuery {
    level: ReadLevel,
    invoked: Time,
}

/// A logical process of the client: one operation at a time.
#[derive(Debug)]
struct Slot {
    /// The earliest start of the next operation.
    next_at: Time,
    call: Option<Call>,
    /// The deadline for the reply, or `None` while the call waits to be sent.
    deadline: Option<Time>,
}

impl Slot {
    fn new(next_at: Time) -> Slot {
        Slot { next_at, call: None, deadline: None }
    }

    /// Whether its append is in the queue of the session.
    fn is_queued(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.queued)
    }
}

struct Link {
    conn: ConnId,
    target: usize,
    protocol: ClientConnection<Tag>,
    since: Time,
    /// When the connection last received data.
    heard: Time,
    sending: bool,
    connected: bool,
}

pub(crate) struct Context<'a> {
    pub now: Time,
    pub history: &'a mut History,
    pub coverage: &'a mut Coverage,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientLocation {
    pub host: HostId,
    pub cluster: ClusterDigest,
    pub group: GroupId,
    pub group_count: u16,
    pub nodes: usize,
}

pub(crate) struct SimClient {
    /// The client's id, which is embedded in its records.
    id: u16,
    location: ClientLocation,
    workload: Workload,
    rng: Rng,
    port: Port,
    link: Option<Link>,
    reconnect_at: Time,
    /// The node to connect to next.
    target: usize,
    /// Whether the client will switch to `target` once no request is in flight.
    moving: bool,
    slots: Vec<Slot>,
    next_value: u32,
    operations_left: u64,
    logs: KnownLogs,
    /// A log is being created on this connection.
    creating: bool,
    create_at: Time,
    /// The appends of its session, if the workload has sessions.
    session: Option<SessionQueue>,
    follower: Option<Follower>,
    follow_at: Time,
    /// The log, position and goal of the checklist's subscriber. The next subscriber resumes there,
    /// as in the library, since a connection may break before the goal is reached.
    followed_to: Option<(LogId, Position, Position)>,
    /// The time of the next request for a log of another group.
    foreign_at: Time,
    /// The time of the next request for a leadership transfer.
    transfer_at: Time,
    transfer_to: Option<NodeId>,
    habits: Habits,
    /// The events queued while the client is paused, or `None` if it is running.
    paused: Option<Vec<Event<Chunk>>>,
    /// The latest end of any pause so far.
    paused_until: Time,
    /// Whether the network has flipped a bit on the connection, so that protocol errors are
    /// expected.
    is_corrupted: bool,
    /// The first incorrect server behaviour that the client has observed.
    complaint: Option<String>,
    acknowledged: u64,
    checklist: Checklist,
}

impl SimClient {
    pub(crate) fn new(
        index: usize,
        location: ClientLocation,
        workload: Workload,
        operations_max: u64,
        seed: u64,
    ) -> SimClient {
        let mut rng = Rng::new(seed);
        // Vary the clients' timeouts, and make some read-only. Read-only clients stay with any
        // node, so they are the likeliest to expose stale replies.
        let mut workload = workload;
        workload.timeout = workload.timeout * [1, 1, 2, 6][rng.below(4) as usize] / 2;
        if workload.append_percent < 100 && index > 0 && rng.below(3) == 0 {
            workload.append_percent = 0;
        }
        SimClient {
            id: index as u16 + 1,
            location,
            target: rng.below(location.nodes as u64) as usize,
            slots: (0..workload.inflight).map(|_| Slot::new(Time::default())).collect(),
            rng,
            port: Port::new(location.host),
            link: None,
            reconnect_at: Time::default(),
            moving: false,
            next_value: 1,
            operations_left: operations_max,
            logs: KnownLogs::new(&workload, location.group, location.group_count),
            creating: false,
            create_at: Time::default(),
            session: SessionQueue::new(&workload, u128::from(seed) << 64 | (index as u128 + 1)),
            follower: None,
            follow_at: Time::default(),
            followed_to: None,
            foreign_at: Time::default(),
            transfer_at: Time::default(),
            transfer_to: None,
            workload,
            habits: Habits::none(),
            paused: None,
            paused_until: Time::default(),
            is_corrupted: false,
            complaint: None,
            acknowledged: 0,
            checklist: Checklist::default(),
        }
    }

    /// Gives the client with this index the habits that the plan has for it.
    pub(crate) fn set_habits(&mut self, plan: &Plan, index: usize) {
        self.habits = Habits::of(plan, index, self.session.is_some());
    }

    pub(crate) fn port_mut(&mut self) -> &mut Port {
        &mut self.port
    }

    /// Takes the first incorrect server behaviour that the client has observed.
    pub(crate) fn take_complaint(&mut self) -> Option<String> {
        self.complaint.take()
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Whether an append waits for its answer.
    pub(crate) fn is_appending(&self, history: &History) -> bool {
        let mut calls = self.slots.iter().filter_map(|slot| slot.call.as_ref());
        calls.any(|call| matches!(history.operations[call.index].kind, Kind::Append { .. }))
    }

    /// Whether the client has completed its handshake on this connection.
    pub(crate) fn is_served_by(&self, conn: ConnId) -> bool {
        self.link.as_ref().is_some_and(|link| link.conn == conn && link.protocol.is_ready())
    }

    /// Replaces the workload, and disables the client's habits.
    pub(crate) fn set_workload(&mut self, workload: Workload, operations_max: u64) {
        let inflight = self.workload.inflight.min(workload.inflight);
        self.workload = Workload { inflight, ..workload };
        self.operations_left = operations_max;
        self.habits.stop();
    }

    /// Queues a request to transfer leadership to `node`.
    pub(crate) fn request_transfer(&mut self, node: usize) {
        self.transfer_to = Some(NodeId(node as u16 + 1));
    }

    pub(crate) fn begin_checklist(&mut self, appends: usize) {
        self.checklist.begin(appends);
        // A subscriber without credit would never reach the checklist's goal.
        if let (Some(follower), Some(link)) = (&mut self.follower, &mut self.link) {
            follower.stop(&mut link.protocol);
        }
    }

    /// Whether the client has reduced its load because its checklist is done.
    fn is_throttled(&self) -> bool {
        self.workload.eases_off && self.checklist.missing().is_empty()
    }

    /// The checklist entries that remain to be done.
    pub(crate) fn missing(&self) -> &[Demand] {
        self.checklist.missing()
    }

    /// The name of the log that the client creates for checklist `number`.
    fn log_of_checklist(&self, number: usize) -> String {
        log_of_checklist(self.id, number, self.location.group, self.location.group_count)
    }

    // ---- its host ---------------------------------------------------------------------------

    /// Pauses the client until at least `until`. Returns whether it was running.
    pub(crate) fn pause(&mut self, until: Time) -> bool {
        let was_running = self.paused.is_none();
        self.paused.get_or_insert_default();
        self.paused_until = self.paused_until.max(until);
        was_running
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// When a paused client may go on.
    pub(crate) fn paused_until(&self) -> Option<Time> {
        self.is_paused().then_some(self.paused_until)
    }

    /// Lets a paused client go on, and returns the events that have waited for it.
    pub(crate) fn resume(&mut self) -> Option<Vec<Event<Chunk>>> {
        let waiting = self.paused.take()?;
        self.note_push_due(None);
        Some(waiting)
    }

    /// Keeps the event if the client is paused, and returns it otherwise.
    pub(crate) fn hold(&mut self, event: Event<Chunk>) -> Option<Event<Chunk>> {
        match &mut self.paused {
            Some(waiting) => {
                waiting.push(event);
                None
            }
            None => Some(event),
        }
    }

    pub(crate) fn set_corrupted(&mut self, is_corrupted: bool) {
        self.is_corrupted = is_corrupted;
    }

    /// Simulates a power loss: the client drops its state, and continues under a new id.
    pub(crate) fn lose_power(&mut self, context: &mut Context<'_>) {
        for slot in 0..self.slots.len() {
            if self.slots[slot].call.is_some() {
                self.end_call(slot, context.now, context);
            }
        }
        (self.link, self.follower) = (None, None);
        self.habits.forget_pause();
        (self.moving, self.creating) = (false, false);
        if let Some(waiting) = &mut self.paused {
            waiting.clear();
        }
        self.port.reset();
        self.session = SessionQueue::draw(&self.workload, self.habits.rng());
        self.logs = KnownLogs::new(&self.workload, self.location.group, self.location.group_count);
        (self.id, self.next_value) = (self.id + NUMBER_STEP, 1);
    }

    // ---- steps ------------------------------------------------------------------------------

    /// Performs all due work, and returns the time of the next step.
    pub(crate) fn step(&mut self, context: &mut Context<'_>) -> Time {
        let now = context.now;
        self.give_up_late(context);
        self.give_up_appends(context);
        self.act_by_habit(context);
        self.end_session(context);
        // The appends of the session are repeated on the next connection.
        let is_free = |slot: &Slot| slot.deadline.is_none() || slot.is_queued();
        let must_move = self.moving && self.slots.iter().all(is_free);
        if must_move {
            self.disconnect(context);
        }
        if self.link.is_none() && self.reconnect_at <= now {
            self.connect(now);
        }
        self.create_logs(now);
        self.submit(context);
        self.submit_others(context);
        self.send_appends(context);
        self.flush();
        self.next_step(now)
    }

    fn next_step(&self, now: Time) -> Time {
        let mut next = (now + Duration::from_secs(1)).min(self.habits.next_at());
        if let Some(link) = &self.link
            && !link.protocol.is_ready()
        {
            next = next.min(link.since + HANDSHAKE_TIMEOUT);
        } else if self.link.is_none() {
            next = next.min(self.reconnect_at);
        }
        if self.link.is_some() {
            let rewind_at = self.session.as_ref().and_then(SessionQueue::rewind_at);
            let credit_at = self.follower.as_ref().and_then(Follower::credit_at);
            let others = [rewind_at, Some(self.create_at), Some(self.follow_at), credit_at];
            for due in others.into_iter().flatten().filter(|due| *due > now) {
                next = next.min(due);
            }
        }
        for slot in &self.slots {
            let due = match (&slot.call, slot.deadline) {
                (_, Some(deadline)) => deadline,
                (Some(call), None) => call.not_before,
                (None, None) => slot.next_at,
            };
            // Work that is already due is waiting for the connection, and needs no timer.
            if due > now {
                next = next.min(due);
            }
        }
        next.max(now + Duration::from_micros(100))
    }

    // ---- connections ------------------------------------------------------------------------

    fn connect(&mut self, now: Time) {
        let target = self.target;
        let conn = self.port.connect(address_of(HostId(target as u16)));
        // Half of the clients name their cluster.
        let cluster = self.id.is_multiple_of(2).then_some(self.location.cluster);
        // Leave room for retries while the first attempt is still in flight.
        let inflight = 4 * self.slots.len() + 8;
        let mut protocol = ClientConnection::of_group(cluster, self.location.group, inflight);
        protocol.set_compression(self.habits.compression());
        self.logs.begin_connection();
        self.creating = false;
        self.link = Some(Link {
            conn,
            target,
            protocol,
            since: now,
            heard: now,
            sending: false,
            connected: false,
        });
    }

    /// Drops the connection, if there is one, and turns to the node `to`, if one is given. Returns
    /// whether there was one.
    pub(crate) fn drop_connection(&mut self, to: Option<usize>, context: &mut Context<'_>) -> bool {
        let was_connected = self.link.is_some();
        self.disconnect(context);
        self.target = to.unwrap_or(self.target);
        was_connected
    }

    fn disconnect(&mut self, context: &mut Context<'_>) {
        if let Some(link) = &self.link {
            let conn = link.conn;
            self.port.close(conn);
        }
        self.on_disconnected(context);
    }

    /// The connection has ended. The outcome of what was in flight is unknown.
    fn on_disconnected(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let Some(mut link) = self.link.take() else { return };
        let open: Vec<Tag> = link.protocol.drain().collect();
        for tag in open {
            // Skip processes that are no longer waiting for this reply.
            if let Tag::Process(slot) = tag
                && self.slots[slot].deadline.is_some()
            {
                self.end_call(slot, now, context);
            }
        }
        self.follower = None;
        self.habits.forget_pause();
        self.session_disconnected(context);
        if !self.moving {
            self.target = self.rng.below(self.location.nodes as u64) as usize;
        }
        self.moving = false;
        self.reconnect_at = now + self.rng.between(Duration::ZERO, RECONNECT_PAUSE * 2);
    }

    /// Disconnects when a reply or the handshake is late.
    fn give_up_late(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let Some(link) = &self.link else { return };
        let handshake = !link.protocol.is_ready() && now.since(link.since) >= HANDSHAKE_TIMEOUT;
        let late = |slot: &Slot| slot.deadline.is_some_and(|due| due <= now) && !slot.is_queued();
        // While creating a log, or with a window full of abandoned requests, the client may have no
        // deadline running. Without this timeout it would stay with a dead node for ever.
        let is_full = link.protocol.is_ready() && !link.protocol.can_submit();
        let is_waiting = self.creating || is_full;
        let is_silent = is_waiting && now.since(link.heard) >= self.workload.timeout;
        if handshake || is_silent || self.slots.iter().any(late) {
            if self.habits.repeats_reads() {
                self.take_back_reads(context);
            }
            self.disconnect(context);
        }
    }

    /// Marks reads that have not timed out for a retry on the next connection. They keep their
    /// invocation times.
    fn take_back_reads(&mut self, context: &Context<'_>) {
        for slot in &mut self.slots {
            let Some(call) = &slot.call else { continue };
            if !matches!(context.history.operations[call.index].kind, Kind::Append { .. }) {
                slot.deadline.take_if(|due| *due > context.now);
            }
        }
    }

    /// Ends the call with the outcome in the history, and plans the next operation of the process.
    fn end_call(&mut self, slot: usize, now: Time, context: &mut Context<'_>) {
        let think_max = if self.is_throttled() { EASE_PAUSE_MAX } else { self.workload.think_max };
        let pause = self.rng.between(Duration::ZERO, think_max);
        let call = self.slots[slot].call.take().expect("only a call ends");
        let operation = &context.history.operations[call.index];
        if matches!(operation.kind, Kind::Append { .. }) {
            context.coverage.hit(match operation.outcome {
                Outcome::Ok(_) => Check::AppendAcked,
                Outcome::Failed(_) => Check::AppendFailed,
                Outcome::Unknown => Check::AppendUnknown,
            });
        }
        self.slots[slot] = Slot::new(now + pause);
    }

    fn on_leader_hint(&mut self, leader: Option<NodeId>, target: usize) {
        let follows = self.rng.below(4) > 0;
        if let Some(leader) = leader.map(|id| usize::from(id.0) - 1)
            && leader != target
            && follows
        {
            self.target = leader;
            self.moving = true;
        }
    }

    /// Sometimes switches nodes when the current one knows no leader. The decision is final: if
    /// each of hundreds of replies could reverse it, the client would never leave.
    fn maybe_leave(&mut self, target: usize) {
        if !self.moving && self.rng.below(4) == 0 {
            self.target = self.rng.below(self.location.nodes as u64) as usize;
            self.moving = self.target != target;
        }
    }

    /// Switches to a random other node.
    fn leave(&mut self, target: usize) {
        if !self.moving && self.location.nodes > 1 {
            let others = self.rng.below(self.location.nodes as u64 - 1) as usize;
            self.target = (target + 1 + others) % self.location.nodes;
            self.moving = true;
        }
    }

    // ---- events -----------------------------------------------------------------------------

    /// Takes an event. The caller steps the client afterwards.
    pub(crate) fn on_event(&mut self, event: Event<Chunk>, context: &mut Context<'_>) {
        self.port.delivered(&event);
        match event {
            Event::Connected { conn } => {
                if let Some(link) = self.link.as_mut().filter(|link| link.conn == conn) {
                    link.connected = true;
                }
            }
            Event::Sent { conn, .. } => {
                if let Some(link) = self.link.as_mut().filter(|link| link.conn == conn) {
                    link.sending = false;
                }
            }
            Event::Received { conn, chunk } => {
                if self.link.as_ref().is_some_and(|link| link.conn == conn) {
                    self.receive(&chunk, context);
                    self.pause_reading(context);
                }
            }
            Event::Closed { conn, .. } => {
                if self.link.as_ref().is_some_and(|link| link.conn == conn) {
                    self.on_disconnected(context);
                }
            }
            Event::Disk(_)
            | Event::Accepted { .. }
            | Event::Migrated { .. }
            | Event::LookedUp { .. }
            | Event::Woken => {
                unreachable!("a client neither uses a disk nor listens, and looks up no names")
            }
        }
    }

    /// Pauses receiving if the client is a slow reader.
    pub(crate) fn pause_reading(&mut self, context: &mut Context<'_>) {
        let Some(link) = &self.link else { return };
        if self.habits.pause_reading(context.now) {
            self.port.pause(link.conn);
            context.coverage.hit(Fault::ClientReadsSlowly);
        }
    }

    fn flush(&mut self) {
        let Some(link) = &mut self.link else { return };
        if link.connected && !link.sending && link.protocol.output_size() > 0 {
            link.sending = true;
            let (conn, bytes) = (link.conn, link.protocol.take_output(Vec::new()));
            self.port.send(conn, vec![SendPart::Bytes(bytes)]);
        }
    }

    // ---- what it waits for ------------------------------------------------------------------

    /// The record that the subscriber is waiting for, if it has credit.
    pub(crate) fn awaited_push(&self) -> Option<AwaitedPush> {
        let link = self.link.as_ref()?;
        let (log, next) = self.follower.as_ref()?.awaits()?;
        Some(AwaitedPush {
            node: link.target,
            conn: link.conn,
            connected_at: link.since,
            log,
            next,
        })
    }

    /// Records whether a push is due (`due` is then the current time), and returns since when.
    pub(crate) fn note_push_due(&mut self, due: Option<Time>) -> Option<Time> {
        self.follower.as_mut()?.note_push_due(due)
    }

    /// The linearizable read or tail that has waited longest for its reply, unless requests wait to
    /// be sent.
    pub(crate) fn awaited_read(&self, history: &History) -> Option<AwaitedRead> {
        let link = self.link.as_ref()?;
        if link.sending || link.protocol.output_size() > 0 {
            return None;
        }
        let is_read = |call: &&Call| match history.operations[call.index].kind {
            Kind::Read { level, .. } | Kind::Tail { level, .. } => level != ReadLevel::Local,
            Kind::Append { .. } => false,
        };
        let sent = self.slots.iter().filter(|slot| slot.deadline.is_some());
        let reads = sent.filter_map(|slot| slot.call.as_ref()).filter(is_read);
        let sent_at = reads.map(|call| call.sent_at).min()?;
        let (node, conn, connected_at) = (link.target, link.conn, link.since);
        Some(AwaitedRead { node, conn, connected_at, sent_at })
    }
}

/// A read that was sent and not answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AwaitedRead {
    pub node: usize,
    pub conn: ConnId,
    pub connected_at: Time,
    pub sent_at: Time,
}

/// The next record for a subscriber that has credit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AwaitedPush {
    pub node: usize,
    pub conn: ConnId,
    pub connected_at: Time,
    pub log: LogId,
    pub next: Position,
}
