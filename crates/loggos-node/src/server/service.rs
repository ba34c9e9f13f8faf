//! The server of one group: connections in, requests to the node, replies out; and the loop of its
//! thread.
//!
//! One turn waits for events, handles them, and submits everything that follows from them together.
//! Client input is decoded in [`input`], and requests are served in [`requests`].

mod compaction;
mod cuts;
mod input;
mod log_names;
mod mail;
mod placement;
mod ration;
mod requests;
mod spanning_runs;
mod tier;
mod tokens;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::{debug, info};

use super::accounts::Principal;
use super::authorizer::Authorizer;
use super::backups::Listing;
use super::clients::Clients;
use super::cuts::Cuts;
use super::keys::{KeyService, Replica};
use super::log_numbers::LogNumbers;
use super::read_index::ReadIndexWaits;
use super::reads::{Backend, ReadService};
use super::relays::Relays;
use super::shutdown::{Shutdown, StopStage};
use super::{
    AccessOptions, Board, ConnectionLimits, Gauges, KeyMemory, ServerCounters, ServerLimits,
};
use crate::node::{CommitStage, Node, NodeFailure, Reply};
use crate::wire::status::ResourceStatus;
use loggos_base::{BlockPool, FairQueue, Founding, Instant, NodeId};
use loggos_budget::Budget;
use loggos_io::{ConnId, Event, Io, Net, Wait};
use loggos_protocol::placement::NodeReport;

/// The longest sleep of the loop when no deadline is due.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// A node and its clients.
pub struct Server {
    node: Node,
    numbers: LogNumbers,
    clients: Clients,
    relays: Relays,
    board: Option<Board>,
    /// In the control group: the last report of each node, and when it arrived.
    reports: BTreeMap<NodeId, (NodeReport, Instant)>,
    authorizer: Authorizer,
    reads: ReadService,
    keys: KeyService,
    key_memory: Option<KeyMemory>,
    read_cache_bytes: usize,
    read_index: ReadIndexWaits,
    listing: Listing,
    cuts: Cuts,
    mailroom: Box<mail::Mailroom>,
    shutdown: Shutdown,
    limits: ServerLimits,
    /// Times that a client's input was paused because it was not reading its replies.
    clients_held_back: u64,
    pool: BlockPool,
    /// The clients whose input is paused, served round-robin by principal (token or address).
    backpressured: FairQueue<Principal, ConnId>,
    /// Some held-back clients are waiting for room in the node, so new input must not overtake
    /// them. Also set while a backup holds back all input.
    is_contended: bool,
    /// The bytes of small requests that have overtaken the held-back clients since one of those was
    /// last served.
    overtaking_bytes: usize,
    /// Connections that are migrated to other groups' threads at the end of the turn.
    migrating: Vec<ConnId>,
    /// Set if a request gave the node work after [`Node::end_turn`], so the loop must not sleep.
    needs_turn: bool,
    /// Whether a handshake, a relay, a cut or the mail may have a deadline.
    has_deadlines: bool,
    started: Instant,
    resources: Resources,
    when_founded: Option<WhenFounded>,
    /// A scratch buffer, empty between turns.
    replies: Vec<Reply>,
}

/// A callback that runs once, when the result of `loggos init` is known.
type WhenFounded = Box<dyn FnOnce(&Founding)>;

/// Reports the process's CPU and memory usage. Supplied by the code that starts the server.
pub(crate) type Resources = fn() -> ResourceStatus;

/// Runs the server's event loop. The first [`Event::Woken`] starts a graceful shutdown
/// ([`super::shutdown`]), and a second one stops the loop at once.
///
/// # Errors
/// When the log or the ring has failed. Nothing has been sent since: the process must end.
pub fn run<I: Io>(io: &mut I, server: &mut Server) -> Result<(), NodeFailure> {
    let mut events = Vec::new();
    loop {
        let wait = server.wait(io.now());
        if server.turn(io, wait, &mut events)? == Turn::Stop {
            info!("stopping");
            return Ok(());
        }
    }
}

/// How a turn has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The server runs: another turn follows.
    Continue,
    /// The shutdown is done.
    Stop,
}

impl Server {
    /// Creates a server for `node`. The caller is responsible for listening on the node's port.
    pub fn new(node: Node, pool: BlockPool, now: Instant, resources: Resources) -> Server {
        let numbers = LogNumbers::new(node.options().group, node.identity().group_count);
        Server {
            clients: Clients::new(node.options().group, numbers),
            authorizer: Authorizer::new(AccessOptions::default(), &node),
            node,
            numbers,
            relays: Relays::default(),
            board: None,
            reports: BTreeMap::new(),
            reads: ReadService::default(),
            keys: KeyService::default(),
            key_memory: None,
            read_cache_bytes: 0,
            read_index: ReadIndexWaits::default(),
            listing: Listing::default(),
            cuts: Cuts::default(),
            mailroom: Box::default(),
            shutdown: Shutdown::default(),
            limits: ServerLimits::default(),
            clients_held_back: 0,
            pool,
            backpressured: FairQueue::default(),
            is_contended: false,
            overtaking_bytes: 0,
            migrating: Vec::new(),
            needs_turn: false,
            has_deadlines: false,
            started: now,
            resources,
            when_founded: None,
            replies: Vec::new(),
        }
    }

    /// The same server with other limits.
    pub fn with_limits(mut self, limits: ServerLimits) -> Server {
        self.reads.set_limits(limits);
        Server { limits, ..self }
    }

    /// The same server with these access requirements.
    pub fn with_access(mut self, options: AccessOptions) -> Server {
        self.node.set_token_policy(options.token_policy());
        Server { authorizer: Authorizer::new(options, &self.node), ..self }
    }

    /// The same server, whose clients share `budget` with those of other groups and ports.
    pub fn with_client_memory(mut self, budget: Budget) -> Server {
        self.reads.set_budget(&budget, self.node.identity().group_count);
        self.relays.set_budget(budget.clone());
        self.clients.set_budget(budget);
        self
    }

    /// Sets the limits on clients and pending handshakes.
    pub fn limit_connections(&mut self, limits: ConnectionLimits) {
        self.clients.set_limits(limits);
    }

    /// Sets how much the caches may grow: half for recent slots, and half for those read from disk.
    pub fn set_read_cache_bytes(&mut self, bytes: usize) {
        if bytes < std::mem::replace(&mut self.read_cache_bytes, bytes) {
            self.limit_caches();
        }
    }

    /// Updates the cache limits. Called whenever the caches may grow, because key spaces or clients
    /// may need the memory.
    fn limit_caches(&mut self) {
        let has_spare = self.key_memory.as_ref().is_none_or(KeyMemory::has_spare)
            && !self.clients.memory().budget().is_half_used();
        let bytes = if has_spare { self.read_cache_bytes } else { 0 };
        self.node.cache_mut().set_extra_bytes_max(bytes / 2);
        self.reads.set_cache_bytes(bytes / 2);
    }

    /// Sets the memory that the key spaces of all groups share.
    pub fn limit_keys(&mut self, memory: KeyMemory) {
        self.key_memory = Some(memory);
    }

    /// Calls `then` once the founding of the cluster is known and durable: now, or in a later turn.
    pub fn when_founded(&mut self, then: impl FnOnce(&Founding) + 'static) {
        match self.node.identity().founding.as_ref() {
            Some(founding) => then(founding),
            None => self.when_founded = Some(Box::new(then)),
        }
    }

    // ---- what is reported -------------------------------------------------------------------

    /// The replica that is served.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The replica, for the simulator.
    pub fn node_mut(&mut self) -> &mut Node {
        &mut self.node
    }

    /// The current stage of the shutdown.
    pub fn stop_stage(&self) -> StopStage {
        self.shutdown.stage()
    }

    /// How often a limit was reached.
    pub fn counters(&self) -> ServerCounters {
        ServerCounters { clients_held_back: self.clients_held_back, ..self.reads.counters() }
    }

    /// The server's current resource usage.
    pub fn gauges(&self) -> Gauges {
        let (client_bytes_max, backpressured_bytes_max) = self.clients.bytes_max();
        let mut gauges = Gauges {
            block_bytes: self.node.options().pool.live_bytes(),
            peer_bytes_max: self.node.report().peer_bytes_max(),
            client_bytes_max,
            client_bytes_at_request_max: self.clients.bytes_at_request_max(),
            backpressured_bytes_max,
            backpressured_clients: self.backpressured.iter().count(),
            clients: self.clients.admission().clients(),
            pending_handshakes: self.clients.admission().pending_handshakes(),
            ..Gauges::default()
        };
        self.reads.fill_gauges(&mut gauges);
        gauges
    }

    // ---- the turn ---------------------------------------------------------------------------

    /// How long the loop may sleep.
    pub fn wait(&self, now: Instant) -> Wait {
        if self.needs_turn
            || self.keys.has_work()
            || self.reads.has_work(now)
            || self.node.is_checkpoint_due()
            || self.shutdown.is_stage_done(now, &self.node)
            || (!self.backpressured.is_empty() && self.may_resume())
        {
            return Wait::No;
        }
        let deadlines = [
            self.node.next_deadline(),
            self.reads.next_deadline(),
            self.keys.next_deadline(),
            self.clients.next_deadline(),
            self.cuts.next_deadline(),
            self.shutdown.deadline(),
        ];
        let deadline = Instant::earliest(deadlines);
        Wait::AtMost(deadline.map_or(SLEEP_MAX, |deadline| deadline.since(now).min(SLEEP_MAX)))
    }

    /// Whether a worker thread has a job in progress. Its result wakes the loop without an event.
    pub fn awaits_threads(&self) -> bool {
        self.node.has_tier_jobs()
    }

    /// Runs one turn: waits according to `wait`, handles the events, and submits the resulting I/O.
    /// `events` is a scratch buffer, empty before and after.
    ///
    /// # Errors
    /// When the log or the ring has failed, or the node must stop: nothing may be done with the
    /// server any more.
    pub fn turn<I: Io>(
        &mut self,
        io: &mut I,
        wait: Wait,
        events: &mut Vec<Event<I::Chunk>>,
    ) -> Result<Turn, NodeFailure> {
        io.turn(wait, events).map_err(NodeFailure::Ring)?;
        let woken_at = io.now();
        if self.shutdown.stage() == StopStage::Leaving {
            // The last replies have now been submitted, so the loop can stop.
            events.clear();
            return Ok(Turn::Stop);
        }
        self.shutdown.advance(woken_at, &mut self.node);
        let time_of_day_ms = io.time_of_day_ms();
        let has_work = self.node.begin_turn(time_of_day_ms) || !events.is_empty();
        self.authorizer.begin_turn(time_of_day_ms);
        for conn in self.clients.begin_turn(woken_at) {
            self.resume_followers(io, conn);
        }
        for event in events.drain(..) {
            if matches!(event, Event::Woken) && self.shutdown.request(woken_at, &mut self.node) {
                return Ok(Turn::Stop);
            }
            self.on_event(io, event)?;
        }
        self.settle_founding(io)?;
        self.node.remove_truncation_record(io)?;
        self.end_turn(io)?;
        let now = io.measure();
        self.node.latencies_mut().on_replied(now);
        if has_work {
            self.node.latencies_mut().record(CommitStage::Turn, now.since(woken_at));
        }
        Ok(Turn::Continue)
    }

    /// Handles one event. Replies are sent at the end of the turn.
    fn on_event<I: Io>(&mut self, io: &mut I, event: Event<I::Chunk>) -> Result<(), NodeFailure> {
        if !matches!(event, Event::Disk(_) | Event::Received { .. } | Event::Sent { .. }) {
            self.node.request_upkeep();
        }
        match event {
            Event::Disk(event) => self.node.on_disk_event(io, event)?,
            Event::Accepted { conn, from } => {
                self.has_deadlines = true;
                self.clients.accept(io, conn, from);
            }
            Event::Migrated { conn, from, received } => {
                self.has_deadlines = true;
                self.clients.accept(io, conn, from);
                self.on_received(io, conn, &received);
            }
            Event::Connected { conn } if self.node.peers().owns(conn) => {
                self.node.peers_mut().on_connected(io, conn)
            }
            Event::Connected { conn } => self.relays.on_connected(io, conn),
            Event::Received { conn, chunk } => {
                if self.node.peers().owns(conn) {
                    self.node.on_received(io, conn, &chunk);
                } else {
                    self.on_received(io, conn, &chunk);
                }
            }
            Event::Sent { conn, parts } => match self.clients.on_sent(conn, parts) {
                Ok(()) => self.resume_followers(io, conn),
                Err(parts) => {
                    if let Err(parts) = self.node.on_sent(conn, parts) {
                        self.relays.on_sent(io, conn, parts);
                    }
                }
            },
            Event::Closed { conn, reason } => {
                if self.clients.on_closed(io.now(), conn, &reason) {
                    debug!(?conn, %reason, "a client has disconnected");
                    self.drop_reads(conn);
                } else {
                    self.node.on_closed(io.now(), conn, &reason);
                    self.relays.on_closed(io, conn);
                }
            }
            Event::LookedUp { lookup, addresses } => {
                self.relays.on_looked_up(io, lookup, addresses.as_deref().unwrap_or_default());
                self.node.peers_mut().on_looked_up(io, lookup, addresses)
            }
            Event::Woken => {}
        }
        Ok(())
    }

    fn resume_followers<I: Io>(&mut self, io: &mut I, conn: ConnId) {
        self.close_invalid(io);
        let (reads, mut at) = self.reads(io);
        reads.resume_followers(&mut at, conn);
    }

    /// Closes the connections with revoked or expired tokens. Call this before serving anything, if
    /// slots may have been applied since the last call.
    #[inline(always)]
    fn close_invalid<I: Io>(&mut self, io: &mut I) {
        if !self.authorizer.must_check(&self.node) {
            return;
        }
        for conn in self.authorizer.close_invalid(io, &self.node, &mut self.clients) {
            self.drop_reads(conn);
        }
    }

    /// Drops the waiting reads and queries of a closed connection.
    fn drop_reads(&mut self, conn: ConnId) {
        self.reads.drop_conn(conn);
        self.keys.drop_conn(conn);
        self.cuts.drop_conn(conn);
    }

    /// Borrows the read service together with the parts that it needs.
    fn reads<'a, I>(&'a mut self, io: &'a mut I) -> (&'a mut ReadService, Backend<'a, I>) {
        let Server { node, clients, reads, .. } = self;
        (reads, Backend { io, node, clients })
    }

    /// Borrows the key service together with the parts that it needs.
    fn keys(&mut self) -> (&mut KeyService, Replica<'_>) {
        let Server { node, clients, keys, limits, .. } = self;
        (keys, Replica { node, clients, limits })
    }

    /// Advances the founding of the cluster, before anything is sent.
    fn settle_founding<I: Io>(&mut self, io: &mut I) -> Result<(), NodeFailure> {
        let was_blank = self.node.identity().is_blank();
        self.node.settle_founding(io)?;
        if was_blank
            && let Some(founding) = self.node.identity().founding.as_ref()
            && let Some(when_founded) = self.when_founded.take()
        {
            when_founded(founding);
        }
        Ok(())
    }

    #[cold]
    fn tend_handshakes<I: Io>(&mut self, io: &mut I) {
        self.answer_delayed(io);
        self.clients.expire_handshakes(io);
        // Keepalives wake a replica often enough for these timeouts.
        self.relays.expire_attempts(io);
        if self.cuts.expire(io.now()) {
            self.end_hold(io.now());
        }
        let deadlines =
            [self.clients.next_deadline(), self.relays.next_deadline(), self.cuts.next_deadline()];
        self.has_deadlines = deadlines.iter().any(Option::is_some);
    }

    /// Closes stalled clients if memory is short, and resumes the subscribers that wait for it.
    /// Other threads free memory without waking this one, so that may take [`SLEEP_MAX`].
    #[cold]
    fn tend_memory<I: Io>(&mut self, io: &mut I) {
        if let Some(stalled) = self.clients.find_stalled(io.now()) {
            self.limit_caches();
            self.relays.close_stalled(io);
            for conn in stalled {
                let why = "it has stalled, and holds the most of the limit `client_memory`";
                self.clients.reject(io, conn, why);
                self.drop_reads(conn);
            }
        }
        self.close_invalid(io);
        let (reads, mut at) = self.reads(io);
        reads.resume_starved(&mut at);
    }

    /// Ends the turn: migrates connections, decodes input that was held back, and starts every
    /// write and send.
    fn end_turn<I: Io>(&mut self, io: &mut I) -> Result<(), NodeFailure> {
        while let Some(conn) = self.migrating.pop() {
            if let Some((group, received)) = self.clients.take_migrating(conn) {
                Net::migrate(io, conn, group, received);
            }
        }
        if !self.mailroom.has_timer && self.node.machine().coordinator().is_some() {
            self.start_mail_timer();
        }
        if self.has_deadlines {
            self.tend_handshakes(io);
        }
        if self.clients.memory().budget().is_half_used() || self.reads.has_starved() {
            self.tend_memory(io);
        }
        self.node.load().set_client_count(self.clients.admission().clients());
        self.node.update_room(io.now());
        if !self.backpressured.is_empty() {
            self.resume_backpressured(io);
        }
        // Reply to clients first: they are waiting, while the messages to peers are not urgent.
        self.node.check()?;
        self.send_replies(io);
        self.node.end_turn(io)?;
        if let Some(memory) = &self.key_memory {
            memory.publish(&mut self.node);
        }
        self.needs_turn = false;
        if self.reads.has_work(io.now()) {
            self.close_invalid(io);
            let (reads, mut at) = self.reads(io);
            reads.work(&mut at);
        }
        self.send_replies(io);
        Ok(())
    }

    /// Queues the replies to everything that is decided, and starts the sends.
    #[inline]
    fn send_replies<I: Io>(&mut self, io: &mut I) {
        self.close_invalid(io);
        if self.node.has_results() || self.reads.next_deadline().is_some_and(|at| at <= io.now()) {
            self.serve_results(io);
        }
        if self.keys.has_queries() {
            let (keys, mut at) = self.keys();
            keys.serve_changes(&mut at, io.now());
        }
        if self.clients.has_replies() {
            self.clients.flush(io).into_iter().for_each(|conn| self.drop_reads(conn));
        }
    }

    #[inline(never)]
    fn serve_results<I: Io>(&mut self, io: &mut I) {
        let mut replies = std::mem::take(&mut self.replies);
        self.node.take_replies(&mut replies);
        for reply in replies.drain(..) {
            self.on_reply(io, reply);
        }
        self.replies = replies;
        let (reads, mut at) = self.reads(io);
        reads.serve_changed_logs(&mut at);
    }
}
