//! The connections of a server: pending handshakes and clients, with their outgoing replies and any
//! input held back while the node is at capacity.
//!
//! Owned by the [`super::Server`]. Peer connections are passed to the node, and connections for
//! another group migrate to that group's thread.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use loggos_base::records::Codecs;
use loggos_base::{Ballot, GroupId, IdMap, Instant, LogId, Position, Quota};
use loggos_budget::{ALLOWANCE_BYTES, Account, Budget, Charge, EXHAUSTED};
use loggos_io::{CloseReason, ConnId, Io, MIGRATION_BYTES_MAX, Net, SendPart};
use tracing::{debug, warn};

use super::access::REFUSAL_DELAY;
use super::accounts::{Accounts, Principal, Usage};
use super::admission::{Admission, ConnectionLimits, LogRateLimiter};
use super::audit_log::AuditEntry;
use super::client_hello::ClientHello;
use super::client_memory::{ClientMemory, Holding, REPLY_COPIES};
use super::error::{RequestError, refusal};
use super::log_numbers::LogNumbers;
use super::record_read::RecordRead;
use super::reply_buffers::ReplyBuffers;
use super::{HANDSHAKE_TIMEOUT, ServerLimits};
use crate::node::{SPARE_BUFFER_BYTES_MAX, SendQueue};
use crate::wire::client::encode_response;
use crate::wire::hello::encode_hello_reply;
use crate::wire::status::SecurityStatus;
use crate::wire::{
    ErrorCode, FrameDecoder, FrameEncoder, HelloReply, RefuseReason, RequestId, Response,
};

/// How long a client counts as a bulk sender after it last sent a large amount of data.
const BULK_TIME: Duration = Duration::from_millis(200);

/// The largest empty buffer that a connection keeps if the memory budget permits no more.
const IDLE_BUFFER_BYTES_MAX: usize = 4096;

/// A client that has been sent more than the sockets usually absorb is known to read its replies.
const READER_BYTES_MIN: u64 = 256 * 1024;

/// The maximum number of huge requests that are received at a time. The others wait in their
/// sockets.
const HUGE_UPLOADS_MAX: usize = 8;
const HUGE_QUEUE_BYTES_MAX: usize = 32 << 20;
/// A huge request that makes no progress for this long yields its place to a waiting one.
const UPLOAD_STALL_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The handshake is pending.
    Handshake,
    /// The hello has an unknown token, so the reply is delayed.
    Delayed,
    /// A client, which sends requests.
    Client,
    /// The connection migrates to another group at the end of the turn.
    Migrating(GroupId),
    /// To be closed once what is queued has been sent.
    Closing,
}

/// What to do with bytes that have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    /// Decode the bytes now.
    Decode,
    /// Do nothing: the bytes are buffered for later, or the connection is closing.
    Done,
    /// Close the connection: it has sent too much before its handshake was answered.
    TooMuch,
}

/// Work whose delay has passed.
pub(super) enum Due {
    Hello(ConnId, Box<ClientHello>),
    Timer,
}

/// How the next frame of a connection is treated.
#[derive(Clone, Copy, Debug)]
pub(super) enum NextFrame {
    Handshake,
    /// The frame is a request, which is charged to the principal if that has a quota.
    Request {
        principal: Principal,
        is_metered: bool,
    },
    /// The frame waits until the client has read its replies, or is no longer throttled.
    WaitsForClient,
    /// The frame waits until the node has room.
    WaitsForRoom,
    /// The connection is being closed or migrated, and gets no further reply from here.
    Ignored,
}

/// A client's connection, or a connection whose handshake is still pending.
#[derive(Debug)]
struct Client {
    phase: Phase,
    /// `None` while [`Clients::take_decoder`] has lent the decoder out.
    decoder: Option<Box<FrameDecoder>>,
    encoder: FrameEncoder,
    queue: SendQueue,
    from: SocketAddr,
    handshake_deadline: Instant,
    /// Set once the connection is admitted as a client, and kept while it closes.
    principal: Option<Principal>,
    /// Whether a quota limits this client's requests or bytes.
    is_metered: bool,
    /// The codecs that the client can decompress.
    codecs: Codecs,
    /// Whether the client has presented the hash of a secret, as only Kafka's brokers do.
    is_broker: bool,
    /// The client's hello, kept during [`Phase::Delayed`].
    delayed: Option<Box<ClientHello>>,
    last_audited: Option<Box<(Ballot, AuditEntry)>>,
    /// Everything received so far, as long as the connection may be for another group's thread.
    /// Bounded by [`MIGRATION_BYTES_MAX`].
    to_migrate: Vec<u8>,
    /// Input received while the client was backpressured: decoded before anything that arrives
    /// later. Bounded by what was on its way when receiving was paused.
    backlog: Vec<u8>,
    /// The number of bytes in `backlog` that are already decoded.
    backlog_decoded: usize,
    is_paused: bool,
    /// The client has begun a huge request, and waits for its turn in [`Clients::huge_uploads`].
    awaits_upload: bool,
    /// Whether more of the client's huge request has arrived since the last check for stalls.
    has_uploaded: bool,
    /// When the client last sent bulk data. A new client is assumed to be a bulk sender.
    bulk_at: Instant,
    /// Whether the connection is listed in [`Clients::dirty`].
    is_dirty: bool,
    /// `None` until the connection first exceeds its allowance.
    charge: Option<Charge>,
    /// Whether it exceeds its allowance now.
    is_charged: bool,
    /// The account of its waiting requests. They wait for the cluster, so they are no stall.
    waiting: Option<Account>,
    /// Whether this is the pipe of a gateway in this process, which limits its own clients. It is
    /// never closed for want of memory.
    is_gateway: bool,
}

impl Client {
    fn new(from: SocketAddr, now: Instant, handshake_deadline: Instant) -> Client {
        let mut decoder = FrameDecoder::new();
        // Handshakes have no payload, so forbid one: strangers must not make the node allocate.
        decoder.limit_payload(0);
        Client {
            phase: Phase::Handshake,
            decoder: Some(Box::new(decoder)),
            encoder: FrameEncoder::new(),
            queue: SendQueue::default(),
            from,
            handshake_deadline,
            principal: None,
            is_metered: false,
            codecs: Codecs::default(),
            is_broker: false,
            delayed: None,
            last_audited: None,
            to_migrate: Vec::new(),
            backlog: Vec::new(),
            backlog_decoded: 0,
            is_paused: false,
            awaits_upload: false,
            has_uploaded: false,
            bulk_at: now,
            is_dirty: false,
            charge: None,
            is_charged: false,
            waiting: None,
            is_gateway: from.port() == 0,
        }
    }

    #[inline]
    fn takes_replies(&self, accounts: &Accounts, budget: &Budget, limits: &ServerLimits) -> bool {
        let (queued, queued_max) = (self.queue.queued_bytes(), limits.client_queue_bytes_max);
        queued < queued_max
            && (!self.is_charged || self.is_gateway || queued < budget.ration(queued_max))
            && !self.awaits_upload
            && !self.principal.is_some_and(|of| accounts.is_throttled(of))
    }

    /// Charges the connection's buffers. Returns false if they have grown beyond the budget.
    #[inline]
    fn settle(&mut self, memory: &ClientMemory, decoded_bytes: usize) -> bool {
        let upload = self.decoder.as_ref().map_or(0, |decoder| decoder.buffered_bytes());
        let bytes = REPLY_COPIES * self.queue.queued_bytes() + self.backlog.len() + upload;
        if !self.is_charged && bytes <= ALLOWANCE_BYTES {
            return true;
        }
        self.is_charged = bytes > ALLOWANCE_BYTES;
        memory.update(&mut self.charge, Holding { bytes, decoded_bytes }) || self.is_gateway
    }

    #[inline]
    fn mark_dirty(&mut self, conn: ConnId, dirty: &mut Vec<ConnId>) {
        if !std::mem::replace(&mut self.is_dirty, true) {
            dirty.push(conn);
        }
    }
}

/// All connections that are not peers'.
#[derive(Debug)]
pub(super) struct Clients {
    group: GroupId,
    numbers: LogNumbers,
    conns: IdMap<ConnId, Client>,
    admission: Admission,
    accounts: Accounts,
    /// The delayed handshakes, ordered by when they are answered. Some connections may have closed
    /// since. An entry without a connection is the timer.
    delayed: VecDeque<(Instant, Option<ConnId>)>,
    authentication_failures: u64,
    tls_failures: u64,
    refusals: LogRateLimiter,
    /// Requests answered with an error since the start, in the order of [`ErrorCode::ALL`].
    failures: [u64; ErrorCode::ALL.len()],
    /// Connections with replies to flush.
    dirty: Vec<ConnId>,
    buffers: ReplyBuffers,
    memory: ClientMemory,
    /// The connections that are partway through sending a huge request, oldest first.
    huge_uploads: Vec<ConnId>,
    uploads_checked_at: Instant,
    /// The largest reply queue, in bytes, that any client had while its input was decoded.
    bytes_at_request_max: usize,
    /// The time until which at least one client counts as a bulk sender.
    bulk_until: Instant,
}

impl Clients {
    pub(super) fn new(group: GroupId, numbers: LogNumbers) -> Clients {
        Clients {
            group,
            numbers,
            conns: IdMap::default(),
            admission: Admission::default(),
            accounts: Accounts::default(),
            buffers: ReplyBuffers::default(),
            memory: ClientMemory::default(),
            huge_uploads: Vec::new(),
            uploads_checked_at: Instant::default(),
            delayed: VecDeque::new(),
            authentication_failures: 0,
            tls_failures: 0,
            refusals: LogRateLimiter::default(),
            failures: Default::default(),
            dirty: Vec::new(),
            bytes_at_request_max: 0,
            bulk_until: Instant::default(),
        }
    }

    pub(super) fn set_limits(&mut self, limits: ConnectionLimits) {
        self.admission.set_limits(limits);
    }

    pub(super) fn memory(&self) -> &ClientMemory {
        &self.memory
    }

    pub(super) fn set_budget(&mut self, budget: Budget) {
        self.memory = ClientMemory::new(budget);
    }

    /// The stalled clients to close, if it is time to look for them.
    pub(super) fn find_stalled(&mut self, now: Instant) -> Option<Vec<ConnId>> {
        let clients = self.conns.iter().filter(|(_, client)| !client.is_gateway);
        let accounts =
            clients.filter_map(|(conn, of)| Some((*conn, of.charge.as_ref()?.account())));
        self.memory.sweep(now, accounts)
    }

    /// Counts a waiting request with `charge`, and fails if that finds no room. A gateway has
    /// already counted its own requests.
    pub(super) fn charge_waiting<T>(
        &mut self,
        conn: ConnId,
        charge: impl FnOnce(&Account) -> Option<T>,
    ) -> Result<Option<T>, RequestError> {
        let Some(client) = self.conns.get_mut(&conn).filter(|client| !client.is_gateway) else {
            return Ok(None);
        };
        let account = client.waiting.get_or_insert_with(|| self.memory.budget().account());
        let exhausted = || RequestError::new(ErrorCode::Overloaded, EXHAUSTED);
        charge(account).map(Some).ok_or_else(exhausted)
    }

    pub(super) fn admission(&self) -> &Admission {
        &self.admission
    }

    pub(super) fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Begins a turn, and returns the connections whose throttling has ended.
    pub(super) fn begin_turn(&mut self, now: Instant) -> Vec<ConnId> {
        if self.huge_uploads.len() > HUGE_UPLOADS_MAX {
            self.pass_stalled_uploads(now);
        }
        self.accounts.begin_turn(now)
    }

    /// The next time that a delayed handshake is answered, a handshake times out, or throttling
    /// ends.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let delayed = self.delayed.front().map(|(until, _)| *until);
        let deadlines = [self.admission.next_deadline(), self.accounts.next_deadline(), delayed];
        Instant::earliest(deadlines)
    }

    /// The principal of a connection; `None` unless it is an open client connection.
    pub(super) fn principal(&self, conn: ConnId) -> Option<Principal> {
        self.conns.get(&conn)?.principal
    }

    /// The codecs that a client has named in its hello.
    pub(super) fn codecs(&self, conn: ConnId) -> Codecs {
        self.conns.get(&conn).map(|client| client.codecs).unwrap_or_default()
    }

    /// Whether a Kafka broker has vouched for the token of an admitted client.
    pub(super) fn is_broker(&self, conn: ConnId) -> bool {
        self.conns.get(&conn).is_some_and(|client| client.is_broker)
    }

    /// Takes note of a client's codecs and address. A relayed client keeps its own address.
    pub(super) fn on_hello(&mut self, conn: ConnId, hello: &ClientHello) {
        let client = self.client_mut(conn);
        (client.codecs, client.from) = (hello.codecs, hello.origin.address);
        client.is_broker = hello.hello.token.as_ref().is_some_and(|it| it.known_hash().is_some());
    }

    pub(super) fn address(&mut self, conn: ConnId) -> SocketAddr {
        self.client_mut(conn).from
    }

    /// What was last written to the audit log for this connection, and under which ballot.
    pub(super) fn last_audited(&mut self, conn: ConnId) -> &mut Option<Box<(Ballot, AuditEntry)>> {
        &mut self.client_mut(conn).last_audited
    }

    /// The counts of failed handshakes and of throttling.
    pub(super) fn security_status(&self) -> SecurityStatus {
        SecurityStatus {
            authentication_failures: self.authentication_failures,
            tls_failures: self.tls_failures,
            throttles: self.accounts.throttles(),
            ..SecurityStatus::default()
        }
    }

    /// The state of a connection; `None` once it has ended.
    pub(super) fn phase(&self, conn: ConnId) -> Option<Phase> {
        self.conns.get(&conn).map(|client| client.phase)
    }

    fn client_mut(&mut self, conn: ConnId) -> &mut Client {
        self.conns.get_mut(&conn).expect("the caller has checked the connection")
    }

    // ---- handshakes -------------------------------------------------------------------------

    /// Registers a newly accepted connection, whose handshake is pending.
    pub(super) fn accept<I: Io>(&mut self, io: &mut I, conn: ConnId, from: SocketAddr) {
        debug!(?conn, %from, "accepted");
        if let Some(oldest) = self.admission.to_evict() {
            self.reject(io, oldest, "too many handshakes are pending, and it is the oldest");
        }
        let deadline = io.now() + HANDSHAKE_TIMEOUT;
        self.conns.insert(conn, Client::new(from, io.now(), deadline));
        self.admission.add(deadline, conn);
    }

    /// Closes the connections whose handshake has timed out. Call this after the turn's events, so
    /// that a hello that arrived in time counts even if this thread was stalled.
    pub(super) fn expire_handshakes<I: Io>(&mut self, io: &mut I) {
        while let Some(conn) = self.admission.expired(io.now()) {
            self.reject(io, conn, "its handshake has timed out");
        }
    }

    /// Closes a connection that cannot be sent a reply, because its handshake is pending or its
    /// client has stalled.
    pub(super) fn reject<I: Io>(&mut self, io: &mut I, conn: ConnId, why: &str) {
        Net::close(io, conn);
        let Some(from) = self.remove(conn) else { return };
        if let Some(suppressed) = self.refusals.permit(io.now()) {
            warn!(%from, suppressed, "closing a connection: {why}");
        }
    }

    /// Returns a refusal if a connection limit is reached. `relayed` connections count as clients.
    pub(super) fn check_room(
        &self,
        principal: Principal,
        quota: &Quota,
        relayed: usize,
        is_control: bool,
    ) -> Option<HelloReply> {
        let clients_max = self.admission.clients_max(is_control);
        let text = if self.admission.clients() + relayed >= clients_max {
            format!("{clients_max} clients are connected, which is this node's limit")
        } else if !self.accounts.has_room(principal, quota) {
            "this client has as many connections as its quota permits".to_owned()
        } else {
            return None;
        };
        Some(refusal(RefuseReason::TooManyConnections, text))
    }

    /// Delays the reply to a hello. The connection still counts towards the limit of pending
    /// handshakes.
    pub(super) fn delay(&mut self, now: Instant, conn: ConnId, hello: ClientHello) {
        let client = self.client_mut(conn);
        (client.phase, client.delayed) = (Phase::Delayed, Some(Box::new(hello)));
        self.delayed.push_back((now + REFUSAL_DELAY, Some(conn)));
    }

    /// Schedules a [`Due::Timer`]. It shares the queue and the delay of the hellos, so that a turn
    /// has no further deadline to check.
    pub(super) fn set_timer(&mut self, now: Instant) {
        self.delayed.push_back((now + REFUSAL_DELAY, None));
    }

    /// Takes the next hello whose delayed reply is now due, or the timer.
    pub(super) fn take_delayed(&mut self, now: Instant) -> Option<Due> {
        while self.delayed.front().is_some_and(|(until, _)| *until <= now) {
            let (_, Some(conn)) = self.delayed.pop_front()? else { return Some(Due::Timer) };
            if let Some(hello) = self.conns.get_mut(&conn).and_then(|of| of.delayed.take()) {
                return Some(Due::Hello(conn, hello));
            }
        }
        None
    }

    /// Replies to the handshake. After a refusal the connection is closed.
    pub(super) fn reply_to_handshake<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        reply: &HelloReply,
    ) {
        if let HelloReply::Refused { reason, text, .. } = reply {
            use RefuseReason::{TlsRequired, Unauthenticated, WrongCertificate};
            let has_failed = matches!(reason, TlsRequired | Unauthenticated | WrongCertificate);
            self.authentication_failures += u64::from(has_failed);
            self.log_refusal(io.now(), conn, &format!("{text} ({reason:?})"));
        }
        self.reply_quietly(io, conn, reply);
    }

    /// Answers a handshake without logging a refusal.
    pub(super) fn reply_quietly<I: Io>(&mut self, io: &mut I, conn: ConnId, reply: &HelloReply) {
        let client = self.client_mut(conn);
        client.to_migrate = Vec::new();
        let Client { encoder, queue, phase, .. } = client;
        queue.encode(|out| encode_hello_reply(reply, encoder, out));
        if let HelloReply::Refused { .. } = reply {
            *phase = Phase::Closing;
        }
        queue.flush(io, conn);
        self.mark_dirty(conn);
    }

    /// Admits the connection as a client of `principal`, after a successful handshake.
    pub(super) fn promote(&mut self, conn: ConnId, principal: Principal, quota: &Quota) {
        self.accounts.connect(principal, quota, conn);
        let client = self.client_mut(conn);
        assert!(client.principal.replace(principal).is_none(), "a client is admitted once");
        client.is_metered = Quota { connections: None, ..*quota } != Quota::default();
        client.phase = Phase::Client;
        let deadline = client.handshake_deadline;
        self.admission.promote(deadline, conn);
    }

    /// Marks the connection for migration to another group, along with all bytes received so far.
    pub(super) fn migrate(&mut self, conn: ConnId, group: GroupId) {
        self.client_mut(conn).phase = Phase::Migrating(group);
    }

    /// Removes a connection that is for another group; returns that group and what was received.
    /// `None` if the connection has ended meanwhile.
    pub(super) fn take_migrating(&mut self, conn: ConnId) -> Option<(GroupId, Vec<u8>)> {
        let Phase::Migrating(group) = self.phase(conn)? else { return None };
        let received = std::mem::take(&mut self.client_mut(conn).to_migrate);
        self.remove(conn);
        Some((group, received))
    }

    fn log_refusal(&mut self, now: Instant, conn: ConnId, why: &str) {
        if let Some(suppressed) = self.refusals.permit(now) {
            let from = self.client_mut(conn).from;
            warn!(%from, suppressed, "refusing a connection: {why}");
        }
    }

    /// Replies with an error that belongs to no request, and closes the connection.
    pub(super) fn refuse_input(&mut self, now: Instant, conn: ConnId, error: RequestError) {
        let text = error.text().to_owned();
        self.log_refusal(now, conn, &text);
        let group = self.group;
        let Client { phase, encoder, queue, .. } = self.client_mut(conn);
        if *phase == Phase::Handshake {
            let refused = refusal(RefuseReason::Malformed, text);
            queue.encode(|out| encode_hello_reply(&refused, encoder, out));
        } else {
            let response = error.response(RequestId(0));
            queue.encode(|out| encode_response(&response, group, encoder, out));
        }
        *phase = Phase::Closing;
        self.mark_dirty(conn);
    }

    /// Drops the input of a client for which there is no memory. Holding it back would not help,
    /// because each waiting connection keeps what has already arrived.
    #[cold]
    fn shed_input(&mut self, now: Instant, conn: ConnId) {
        let Some(client) = self.conns.get_mut(&conn) else { return };
        let upload = client.decoder.as_ref().map_or(0, |decoder| decoder.buffered_bytes());
        if client.phase != Phase::Client || client.backlog.len() + upload <= ALLOWANCE_BYTES {
            return;
        }
        (client.decoder, client.backlog) = (Some(Box::default()), Vec::new());
        client.backlog_decoded = 0;
        client.settle(&self.memory, 0);
        self.note_upload(conn, false);
        self.refuse_input(now, conn, RequestError::new(ErrorCode::Overloaded, EXHAUSTED));
    }

    // ---- input ------------------------------------------------------------------------------

    /// Decides what to do with received bytes. If `may_migrate`, handshake bytes are also saved, in
    /// case the connection must be migrated to another group.
    #[inline]
    pub(super) fn on_received(
        &mut self,
        now: Instant,
        conn: ConnId,
        bytes: &[u8],
        may_migrate: impl FnOnce() -> bool,
    ) -> Input {
        // Ignore input from a connection that has already been removed.
        let Some(client) = self.conns.get_mut(&conn) else { return Input::Done };
        if !client.backlog.is_empty() {
            client.backlog.extend_from_slice(bytes);
            if !client.settle(&self.memory, 0) {
                self.shed_input(now, conn);
            }
            return Input::Done;
        }
        if client.phase == Phase::Delayed {
            return Input::TooMuch;
        }
        let is_migrating = matches!(client.phase, Phase::Migrating(_));
        if is_migrating || (client.phase == Phase::Handshake && may_migrate()) {
            client.to_migrate.extend_from_slice(bytes);
            if client.to_migrate.len() > MIGRATION_BYTES_MAX {
                return Input::TooMuch;
            }
        }
        if is_migrating { Input::Done } else { Input::Decode }
    }

    /// Marks the client as a bulk sender for the next [`BULK_TIME`].
    pub(super) fn note_bulk(&mut self, now: Instant, conn: ConnId) {
        if let Some(client) = self.conns.get_mut(&conn) {
            (client.bulk_at, self.bulk_until) = (now, now + BULK_TIME);
        }
    }

    /// Whether others have lately sent bulk data, and this connection has not.
    #[inline]
    pub(super) fn is_light_beside_bulk(&self, now: Instant, conn: ConnId) -> bool {
        now < self.bulk_until
            && self.conns.get(&conn).is_some_and(|of| of.bulk_at + BULK_TIME < now)
    }

    /// Takes the decoder out, because the frames borrow it. `None` if the connection has ended.
    #[inline]
    pub(super) fn take_decoder(&mut self, conn: ConnId) -> Option<Box<FrameDecoder>> {
        self.conns.get_mut(&conn)?.decoder.take()
    }

    /// Decides how to treat the next frame. `has_room` says whether the node accepts appends.
    #[inline]
    pub(super) fn next_frame(
        &mut self,
        conn: ConnId,
        has_room: bool,
        limits: &ServerLimits,
    ) -> NextFrame {
        let Some(client) = self.conns.get(&conn) else { return NextFrame::Ignored };
        match client.phase {
            Phase::Client
                if !client.takes_replies(&self.accounts, self.memory.budget(), limits) =>
            {
                NextFrame::WaitsForClient
            }
            Phase::Client if !has_room => NextFrame::WaitsForRoom,
            Phase::Client => {
                let queued = client.queue.queued_bytes();
                self.bytes_at_request_max = self.bytes_at_request_max.max(queued);
                let principal = client.principal.expect("requests follow the handshake");
                NextFrame::Request { principal, is_metered: client.is_metered }
            }
            Phase::Handshake => NextFrame::Handshake,
            Phase::Delayed | Phase::Migrating(_) | Phase::Closing => NextFrame::Ignored,
        }
    }

    pub(super) fn bytes_at_request_max(&self) -> usize {
        self.bytes_at_request_max
    }

    /// Gives the decoder back after it has consumed `bytes`, if the connection still exists.
    #[inline]
    pub(super) fn return_decoder(
        &mut self,
        now: Instant,
        conn: ConnId,
        (decoder, bytes): (Box<FrameDecoder>, usize),
    ) {
        let Some(client) = self.conns.get_mut(&conn) else { return };
        let is_inside_frame = client.decoder.insert(decoder).is_inside_frame();
        if is_inside_frame || client.is_charged || !self.huge_uploads.is_empty() {
            self.track_upload(now, conn, bytes);
        }
    }

    #[inline(never)]
    fn track_upload(&mut self, now: Instant, conn: ConnId, bytes: usize) {
        let client = self.conns.get_mut(&conn).expect("the caller has checked the connection");
        let is_uploading = client.decoder.as_ref().is_some_and(|of| of.is_inside_huge_frame());
        let fits = client.settle(&self.memory, bytes);
        if is_uploading || !self.huge_uploads.is_empty() {
            client.has_uploaded = true;
            self.note_upload(conn, is_uploading);
        }
        if !fits {
            self.shed_input(now, conn);
        }
    }

    #[cold]
    fn pass_stalled_uploads(&mut self, now: Instant) {
        if now < self.uploads_checked_at + UPLOAD_STALL_MAX {
            return;
        }
        self.uploads_checked_at = now;
        let receiving: [ConnId; HUGE_UPLOADS_MAX] = std::array::from_fn(|at| self.huge_uploads[at]);
        for conn in receiving {
            if !std::mem::take(&mut self.client_mut(conn).has_uploaded) {
                self.note_upload(conn, false);
            }
        }
    }

    /// Records whether the connection is partway through sending a huge request.
    #[cold]
    pub(super) fn note_upload(&mut self, conn: ConnId, is_uploading: bool) {
        if is_uploading == self.huge_uploads.contains(&conn) {
            return;
        }
        self.huge_uploads.retain(|other| *other != conn);
        self.huge_uploads.extend(is_uploading.then_some(conn));
        for (place, conn) in self.huge_uploads.iter().enumerate() {
            self.conns.get_mut(conn).expect("`remove` ends its upload").awaits_upload =
                place >= HUGE_UPLOADS_MAX;
        }
    }

    /// Counts a request of this many bytes against the principal's quota.
    pub(super) fn charge_request(&mut self, principal: Principal, bytes: usize) {
        self.accounts.charge(principal, Usage::Request(bytes));
    }

    /// Keeps `rest` of the input for later, and stops receiving.
    pub(super) fn pause<I: Io>(&mut self, io: &mut I, conn: ConnId, rest: &[u8]) {
        let client = self.conns.get_mut(&conn).expect("the caller has checked the connection");
        client.backlog.extend_from_slice(rest);
        if !std::mem::replace(&mut client.is_paused, true) {
            Net::pause(io, conn);
        }
        if !client.settle(&self.memory, 0) {
            self.shed_input(io.now(), conn);
        }
    }

    /// Takes the input that was kept, and how much of it is decoded already.
    pub(super) fn take_backlog(&mut self, conn: ConnId) -> (Vec<u8>, usize) {
        let client = self.client_mut(conn);
        (std::mem::take(&mut client.backlog), std::mem::take(&mut client.backlog_decoded))
    }

    /// Puts the backlog back, with the number of bytes now `decoded`. Resumes receiving if all of
    /// it is decoded. Returns whether any input remains.
    pub(super) fn return_backlog<N: Net>(
        &mut self,
        net: &mut N,
        conn: ConnId,
        (mut backlog, decoded): (Vec<u8>, usize),
    ) -> bool {
        let permits_spares = self.memory.permits_spares(self.conns.len());
        let Some(client) = self.conns.get_mut(&conn) else { return false };
        client.is_paused = decoded < backlog.len();
        if client.is_paused {
            client.backlog_decoded = decoded;
        } else {
            net.resume(conn);
            backlog.clear();
            if !permits_spares {
                backlog.shrink_to_fit();
            }
        }
        client.backlog = backlog;
        client.settle(&self.memory, 0);
        client.is_paused
    }

    // ---- replies ----------------------------------------------------------------------------

    /// Whether more may be sent to the client: its reply queue is below the limit, and it is not
    /// throttled.
    pub(super) fn takes_replies(&self, conn: ConnId, limits: &ServerLimits) -> bool {
        let (accounts, budget) = (&self.accounts, self.memory.budget());
        self.conns.get(&conn).is_some_and(|client| client.takes_replies(accounts, budget, limits))
    }

    /// Whether there is memory to queue a reply of this size.
    #[inline]
    pub(super) fn has_memory(&self, conn: ConnId, bytes: usize, limits: &ServerLimits) -> bool {
        self.memory.budget().has_room(REPLY_COPIES * bytes)
            || self.may_overdraw(conn, bytes, limits)
    }

    #[cold]
    fn may_overdraw(&self, conn: ConnId, bytes: usize, limits: &ServerLimits) -> bool {
        let budget = self.memory.budget();
        // A gateway may have reserved the whole budget for the very replies that it waits for.
        let is_allowed = |client: &Client| match client.queue.queued_bytes() {
            queued if client.is_gateway => queued < limits.client_queue_bytes_max,
            0 if client.queue.sent_bytes() > READER_BYTES_MIN
                && budget.has_room_for_reader(REPLY_COPIES * bytes) =>
            {
                true
            }
            queued => REPLY_COPIES * (queued + bytes) <= ALLOWANCE_BYTES,
        };
        self.conns.get(&conn).is_none_or(is_allowed)
    }

    /// Whether the client's queue has room for a huge reply. Without this check, many waiting reads
    /// could each queue one at the same time.
    pub(super) fn takes_huge_reply(&self, conn: ConnId) -> bool {
        self.conns
            .get(&conn)
            .is_some_and(|client| client.queue.queued_bytes() < HUGE_QUEUE_BYTES_MAX)
    }

    /// The number of failed requests for each error code that has occurred.
    pub(super) fn failures(&self) -> BTreeMap<String, u64> {
        let counted = ErrorCode::ALL.into_iter().zip(self.failures).filter(|(_, count)| *count > 0);
        counted.map(|(code, count)| (code.name().to_owned(), count)).collect()
    }

    /// Queues a reply. A client that has disconnected meanwhile gets none.
    pub(super) fn respond(&mut self, conn: ConnId, response: &Response<'_>) {
        let group = self.group;
        if let Response::Failed { error, .. } = response {
            self.failures[*error as usize] += 1;
        }
        if let Some(client) = self.conns.get_mut(&conn) {
            let Client { encoder, queue, .. } = client;
            queue.encode(|out| encode_response(response, group, encoder, out));
            if queue.queued_bytes() > ALLOWANCE_BYTES / REPLY_COPIES {
                client.settle(&self.memory, 0);
            }
            client.mark_dirty(conn, &mut self.dirty);
        }
    }

    /// Queues the reply to a read. A large one is sent from the buffer in which it was collected.
    pub(super) fn respond_records(&mut self, mut read: RecordRead, tail: Position) {
        let (conn, bytes) = (read.conn, read.block().len());
        self.charge_read(conn, bytes);
        if bytes > SPARE_BUFFER_BYTES_MAX
            && let Some(client) = self.conns.get_mut(&conn)
        {
            client.queue.push_bytes(read.into_frame(tail, self.group, &mut client.encoder));
            client.settle(&self.memory, 0);
            client.mark_dirty(conn, &mut self.dirty);
        } else {
            self.respond(conn, &read.response(tail));
            read.release_memory(&mut self.buffers);
        }
    }

    /// The pool of large reply buffers, which reads also collect their records into.
    pub(super) fn buffers(&mut self) -> &mut ReplyBuffers {
        &mut self.buffers
    }

    /// Counts bytes of records or keys that a client is sent.
    pub(super) fn charge_read(&mut self, conn: ConnId, bytes: usize) {
        let metered = self.conns.get(&conn).filter(|client| client.is_metered);
        if let Some(principal) = metered.and_then(|client| client.principal) {
            self.accounts.charge(principal, Usage::Records(bytes));
        }
    }

    /// Counts an error that is reported inside another reply. Returns its code and detail.
    pub(super) fn count_failure(&mut self, error: &RequestError) -> (ErrorCode, u64) {
        let Response::Failed { error, detail, .. } = error.response(RequestId(0)) else {
            unreachable!("an error is a failure")
        };
        self.failures[error as usize] += 1;
        (error, detail)
    }

    /// Queues an error reply.
    pub(super) fn fail(
        &mut self,
        conn: ConnId,
        request: RequestId,
        error: impl Into<RequestError>,
    ) {
        self.respond(conn, &error.into().response(request));
    }

    /// Replies that `log`, a number within this group, does not exist.
    pub(super) fn fail_no_log(&mut self, conn: ConnId, request: RequestId, log: LogId) {
        self.fail(conn, request, self.numbers.no_such_log(log));
    }

    /// Handles a completed send. Returns the parts as an error if the connection is not managed
    /// here.
    #[inline]
    pub(super) fn on_sent(
        &mut self,
        conn: ConnId,
        mut parts: Vec<SendPart>,
    ) -> Result<(), Vec<SendPart>> {
        let connections = self.conns.len();
        let Some(client) = self.conns.get_mut(&conn) else { return Err(parts) };
        for part in &mut parts {
            if let SendPart::Bytes(bytes) = part {
                self.buffers.reclaim(bytes);
                if bytes.capacity() > IDLE_BUFFER_BYTES_MAX
                    && !self.memory.permits_spares(connections)
                {
                    *bytes = Vec::new();
                }
            }
        }
        client.queue.on_sent(parts);
        if client.is_charged {
            client.settle(&self.memory, 0);
        }
        client.mark_dirty(conn, &mut self.dirty);
        Ok(())
    }

    fn mark_dirty(&mut self, conn: ConnId) {
        if let Some(client) = self.conns.get_mut(&conn) {
            client.mark_dirty(conn, &mut self.dirty);
        }
    }

    /// Whether [`Clients::flush`] has anything to do.
    #[inline]
    pub(super) fn has_replies(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Starts the sends of every connection with replies. Returns the connections that were closed
    /// because their last reply has been sent.
    pub(super) fn flush<I: Io>(&mut self, io: &mut I) -> Vec<ConnId> {
        let mut closed = Vec::new();
        let mut dirty = std::mem::take(&mut self.dirty);
        for conn in dirty.drain(..) {
            let Some(client) = self.conns.get_mut(&conn) else { continue };
            client.is_dirty = false;
            client.queue.flush(io, conn);
            if client.phase == Phase::Closing && client.queue.queued_bytes() == 0 {
                Net::close(io, conn);
                self.remove(conn);
                closed.push(conn);
            }
        }
        self.dirty = dirty;
        closed
    }

    // ---- the end of a connection ------------------------------------------------------------

    /// Handles a closed connection. Returns whether it was managed here.
    pub(super) fn on_closed(&mut self, now: Instant, conn: ConnId, reason: &CloseReason) -> bool {
        if self.phase(conn) == Some(Phase::Handshake) && reason.is_of_tls() {
            self.tls_failures += 1;
            self.log_refusal(now, conn, &reason.to_string());
        }
        self.remove(conn).is_some()
    }

    /// Removes a connection that has closed or been migrated. Returns its remote address.
    pub(super) fn remove(&mut self, conn: ConnId) -> Option<SocketAddr> {
        let client = self.conns.remove(&conn)?;
        self.note_upload(conn, false);
        self.admission.remove(client.handshake_deadline, conn, client.principal.is_some());
        client.principal.into_iter().for_each(|of| self.accounts.disconnect(of, conn));
        Some(client.from)
    }

    /// The largest reply queue and the largest input backlog among all clients, in bytes.
    pub(super) fn bytes_max(&self) -> (usize, usize) {
        let clients = self.conns.values();
        let replies = clients.clone().map(|client| client.queue.queued_bytes()).max();
        let input = clients.map(|client| client.backlog.len() - client.backlog_decoded).max();
        (replies.unwrap_or(0), input.unwrap_or(0))
    }
}
