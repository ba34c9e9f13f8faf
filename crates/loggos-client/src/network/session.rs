//! One connection of the async client: a task that owns the socket and the protocol state, and a
//! handle that concurrent calls share.
//!
//! When the connection fails, a call must know whether its request may have been sent. Either the
//! task moves the [`RequestHandle`] from "queued" to "sent" before encoding the request, or the
//! caller moves it to "withdrawn". Both use one atomic exchange, so they always agree.
//!
//! A connection ends when it breaks, or when it has been silent for the client's `stall_timeout`
//! with requests pending. It ends sooner if the [`Prober`] finds that another node leads.

use std::pin::Pin;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::compaction::{CompactedLogs, CompactionRequest};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use loggos_protocol::kv::{self, Encoded};
use loggos_protocol::mail::MailRequest;
use loggos_protocol::placement::{PlacementEnvelope, PlacementReply, PlacementRequest};
use loggos_protocol::tier::{TierEnvelope, TierMaintenance, TierReply, TierRequest};
use loggos_protocol::transaction::{TransactionEnvelope, TransactionReply, TransactionRequest};
use loggos_protocol::{
    AccessRequest, AppendConditions, ClusterId, Compression, Epoch, ErrorCode, FenceToken,
    LogConfig, LogId, LogStatus, MemberChange, NodeId, NodeStatus, PAYLOAD_SIZE_MAX, Position,
    ReadLevel, RequestId, Response, Retention, Sequence, SessionConfig, SessionId, StoredToken,
    Timestamps, Token, Welcome, spanning,
};

use crate::appending::block_headers::BlockHeaders;
use crate::network::addresses::AddressBook;
use crate::network::connection::{ClientConnection, Delivery, Incoming, ReadRequest, SubmitError};
use crate::network::handshake::{OpenError, connect};
use crate::network::probe::Prober;
use crate::network::reused_buffer::SHARED_BYTES_MIN;
use crate::network::route::Route;
use crate::network::transport::{Destination, Stream, write};
use crate::options::ClientOptions;
use crate::reading::records::RecordBatch;
use crate::reading::stored::StoredRead;

/// The capacity of a connection's command queue. Callers wait while it is full.
const COMMANDS_MAX: usize = 1024;
/// The task stops taking commands while this many encoded bytes are waiting to be written.
const OUTPUT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A request to a node. Cloning it does not copy the records.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Append {
        log: LogId,
        conditions: AppendConditions,
        headers: BlockHeaders,
        records: u32,
        block: Bytes,
    },
    ProbeSpanning,
    Read(ReadRequest),
    Tail {
        log: LogId,
        level: ReadLevel,
    },
    Status,
    OpenSession(SessionConfig),
    CloseSession(SessionId),
    CreateLog(LogConfig),
    DeleteLog(LogId),
    Abandon(u64),
    ConfirmClock,
    Access(AccessRequest),
    Tier(Box<TierRequest>),
    Compaction(CompactionRequest),
    Placing(Box<PlacementRequest>),
    Mail(Box<MailRequest>),
    Transactions(Box<TransactionRequest>),
    Restore(Bytes),
    /// An encoded key space query if a read level is given, and an encoded change otherwise.
    Keys(Option<ReadLevel>, Bytes),
    ChangeMembers(MemberChange, Option<Epoch>),
    SetRetention {
        log: LogId,
        retention: Retention,
    },
    Trim {
        log: LogId,
        before: Position,
        fence: Option<FenceToken>,
    },
    FindLog {
        name: String,
        level: ReadLevel,
    },
    ListLogs {
        after: String,
        logs_max: u32,
        level: ReadLevel,
    },
    Follow {
        log: LogId,
        from: Position,
        credit_bytes: u32,
    },
    /// Grants credit to the subscription that `flow` identifies. There is no reply.
    Credit {
        flow: Flow,
        bytes: u32,
    },
    Unfollow {
        flow: Flow,
    },
    Lead {
        node: NodeId,
    },
    Init {
        wait_ms: u32,
    },
}

impl Operation {
    /// Whether the operation changes the cluster's state, so that a lost reply leaves its outcome
    /// unknown. Appends are excluded, because their drivers track outcomes.
    pub(crate) fn has_effect(&self) -> bool {
        if let Operation::Mail(asked) = self {
            return matches!(
                **asked,
                MailRequest::CreateSpread(_)
                    | MailRequest::CreateToken(..)
                    | MailRequest::EditToken(_)
                    | MailRequest::Subscribe(_)
            );
        }
        if let Operation::Transactions(asked) = self {
            return matches!(**asked, TransactionRequest::Change(_));
        }
        if let Operation::Tier(asked) = self {
            return matches!(
                **asked,
                TierRequest::Configure(_)
                    | TierRequest::SetLocalRetention { .. }
                    | TierRequest::DeleteUnknown(_)
                    | TierRequest::Redirect(_)
                    | TierRequest::Claim { takes_over: true, .. }
                    | TierRequest::Maintain {
                        task: TierMaintenance::Takeover
                            | TierMaintenance::Rebuild
                            | TierMaintenance::Purge,
                        ..
                    }
            );
        }
        matches!(
            self,
            Operation::CreateLog(_)
                | Operation::Compaction(CompactionRequest::Set { .. })
                | Operation::DeleteLog(_)
                | Operation::SetRetention { .. }
                | Operation::Trim { .. }
                | Operation::Abandon(_)
                | Operation::ConfirmClock
                | Operation::Restore(_)
                | Operation::Keys(None, _)
                | Operation::ChangeMembers(..)
                | Operation::Lead { .. }
                | Operation::Access(AccessRequest::Create(..) | AccessRequest::Revoke(_))
        )
    }
}

/// A subscription's request id, which is set once the request has been submitted.
pub(crate) type Flow = Arc<OnceLock<RequestId>>;

/// The decoded reply to an operation.
#[derive(Debug)]
pub(crate) enum Reply {
    Appended {
        first: Position,
        records: u32,
    },
    /// The results of a spanning run.
    Parts(Bytes),
    Records(RecordBatch),
    Stored(StoredRead),
    Tail(Position),
    Status(Box<NodeStatus>),
    Tier(TierReply),
    Compacted(CompactedLogs),
    Placing(Box<PlacementReply>),
    Transactions(Box<TransactionReply>),
    SessionOpened(SessionId),
    LogCreated(LogId),
    Trimmed(Position),
    Logs(Vec<LogStatus>),
    Tokens(Vec<Token>),
    StoredTokens(Vec<StoredToken>),
    Keys {
        term: u64,
        leader: Option<NodeId>,
        reply: Box<kv::Reply>,
    },
    Done,
    LeadershipTransferred(NodeId),
    Founded(ClusterId),
    ChangePending {
        is_proposed: bool,
        text: String,
    },
    Failed {
        code: ErrorCode,
        leader: Option<NodeId>,
        detail: u64,
        text: String,
    },
    /// The request could not be submitted, and had no effect.
    Invalid(SubmitError),
    Bad(String),
}

impl Reply {
    pub(crate) fn is_store_error(&self) -> bool {
        let Reply::Failed { code, detail, .. } = *self else { return false };
        matches!(code, ErrorCode::Unavailable | ErrorCode::Corrupted)
            && detail == loggos_protocol::tier::ERROR_DETAIL
    }

    /// Whether `node` reports that its tier has failed, and knows no other leader to ask instead.
    pub(crate) fn is_store_failure(&self, node: NodeId) -> bool {
        let Reply::Failed { leader, .. } = *self else { return false };
        self.is_store_error() && leader.is_none_or(|leader| leader == node)
    }
}

/// Why a call received no reply.
#[derive(Debug)]
pub(crate) struct NoAnswer {
    /// Whether the request may have been sent.
    pub(crate) sent: bool,
    /// True if the deadline passed, and false if the connection ended.
    pub(crate) timed_out: bool,
    pub(crate) why: String,
}

const QUEUED: u8 = 0;
const SENT: u8 = 1;
const WITHDRAWN: u8 = 2;

/// The state of a request, shared by its caller and the task: queued, sent or withdrawn.
#[derive(Debug, Default)]
struct RequestHandle(AtomicU8);

impl RequestHandle {
    /// Changes the state from `QUEUED` to `state`. Returns false if the other side changed it
    /// first.
    fn move_to(&self, state: u8) -> bool {
        self.0.compare_exchange(QUEUED, state, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// The recipient of a reply.
pub(crate) enum ReplyTo {
    /// A caller that awaits a single reply.
    Call(oneshot::Sender<Reply>),
    /// The append driver, for an append. The driver's window bounds the channel.
    Append { session: SessionId, sequence: Sequence, to: mpsc::UnboundedSender<Back> },
    /// The append driver, for a request to open a session.
    Session(mpsc::UnboundedSender<Back>),
    /// The append driver, for a probe of whether runs may span logs.
    Probe(mpsc::UnboundedSender<Back>),
    /// A subscriber, whose credit bounds the channel.
    Follow { flow: Flow, to: mpsc::UnboundedSender<Reply> },
    /// The reply is discarded.
    Nobody,
}

/// An answer for the driver of the client's appends.
pub(crate) enum Back {
    Session(Reply),
    Probe(Reply),
    Append { session: SessionId, sequence: Sequence, answer: Reply },
}

impl ReplyTo {
    /// Delivers the answer, unless the caller has given up.
    fn send(self, answer: Reply) {
        match self {
            ReplyTo::Call(to) => drop(to.send(answer)),
            ReplyTo::Append { session, sequence, to } => {
                drop(to.send(Back::Append { session, sequence, answer }));
            }
            ReplyTo::Session(to) => drop(to.send(Back::Session(answer))),
            ReplyTo::Follow { to, .. } => drop(to.send(answer)),
            ReplyTo::Probe(to) => drop(to.send(Back::Probe(answer))),
            ReplyTo::Nobody => {}
        }
    }
}

struct Command {
    operation: Operation,
    handle: Arc<RequestHandle>,
    reply: ReplyTo,
}

/// A handle to a connection, which may have failed since it was opened. The connection's task exits
/// once the handle is dropped and all in-flight requests are answered.
#[derive(Debug)]
pub(crate) struct Session {
    commands: mpsc::Sender<Command>,
    pub(crate) welcome: Welcome,
    pub(crate) target: String,
    pub(crate) route: Route,
    ended: Arc<OnceLock<End>>,
    received_bytes: Arc<AtomicU64>,
}

#[derive(Debug)]
struct End {
    why: String,
    /// The new leader, if a probe found one while the connected node was silent.
    deposed_by: Option<NodeId>,
}

impl End {
    fn because(why: impl Into<String>) -> End {
        End { why: why.into(), deposed_by: None }
    }
}

impl Session {
    /// Connects through `route`, performs the handshake, and spawns the connection's task.
    pub(crate) async fn open(
        route: &Route,
        addresses: &AddressBook,
        destination: &Destination,
        options: &ClientOptions,
        deadline: Instant,
    ) -> Result<Session, OpenError> {
        let target = route.to_string();
        let connecting = connect(route, destination, options.inflight_max);
        let (stream, connection, welcome) = match timeout_at(deadline, connecting).await {
            Ok(result) => result?,
            Err(_) => return Err(OpenError::Failed(format!("{target} does not answer"))),
        };
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        let (ended, received_bytes) = (Arc::new(OnceLock::new()), Arc::new(AtomicU64::new(0)));
        let prober = (!options.pin_to_targets).then(|| {
            let (addresses, destination) = (addresses.clone(), destination.clone());
            Prober::new(welcome.node, route.clone(), addresses, destination, options.probe_after)
        });
        let task = Task {
            connection,
            commands: receiver,
            compression: destination.compression.clone(),
            is_open: true,
            outgoing: Vec::new(),
            written: 0,
            huge_output_bytes: 0,
            replicated_by: Instant::now(),
            stall_timeout: options.stall_timeout,
            last_progress: Instant::now(),
            received_bytes: received_bytes.clone(),
            prober,
            unbound: welcome.standing.cluster.map(|cluster| (addresses.clone(), cluster)),
        };
        let (said, name) = (ended.clone(), target.clone());
        tokio::spawn(async move {
            let Some(prober) = task.run(stream, &name, &said).await else { return };
            // The next call drops the `Session`, which holds the other reference.
            Box::pin(prober.refresh_members(|| Arc::strong_count(&said) > 1)).await;
        });
        Ok(Session { commands, welcome, target, route: route.clone(), ended, received_bytes })
    }

    /// The total bytes received on this connection, including incomplete replies.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Whether the connection's task still accepts requests.
    pub(crate) fn is_alive(&self) -> bool {
        !self.commands.is_closed()
    }

    /// Sends `operation` and waits for its answer.
    pub(crate) async fn call(
        &self,
        operation: Operation,
        deadline: Instant,
    ) -> Result<Reply, NoAnswer> {
        let call = self.reserve_by(deadline).await?.call(operation);
        self.answer(call, deadline).await
    }

    /// Like [`Session::reserve`], but fails after `deadline` even if the queue has room. A process
    /// that resumes from a pause must not send expired requests.
    pub(crate) async fn reserve_by(&self, deadline: Instant) -> Result<Submission<'_>, NoAnswer> {
        match timeout_at(deadline, self.reserve()).await {
            Ok(reserved) if Instant::now() < deadline => reserved,
            _ => Err(self.timed_out(false)),
        }
    }

    /// Waits for the answer to a call.
    pub(crate) async fn answer(
        &self,
        PendingCall { handle, answer }: PendingCall,
        deadline: Instant,
    ) -> Result<Reply, NoAnswer> {
        match timeout_at(deadline, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            // Try to withdraw the request. If that succeeds, it was not sent and never will be.
            Ok(Err(_)) => Err(self.lost(!handle.move_to(WITHDRAWN))),
            Err(_) => Err(self.timed_out(!handle.move_to(WITHDRAWN))),
        }
    }

    /// Waits for room in the command queue, and returns a permit to submit one operation.
    ///
    /// # Errors
    /// When the connection has ended.
    pub(crate) async fn reserve(&self) -> Result<Submission<'_>, NoAnswer> {
        self.commands.reserve().await.map(Submission).map_err(|_| self.lost(false))
    }

    /// Queues `operation`, waiting for room if necessary.
    ///
    /// # Errors
    /// When the connection has ended.
    pub(crate) async fn submit(
        &self,
        operation: Operation,
        reply: ReplyTo,
    ) -> Result<(), NoAnswer> {
        self.reserve().await.map(|submission| submission.send(operation, reply))
    }

    /// Like [`Session::reserve`], but returns `None` if the queue is full.
    pub(crate) fn try_reserve(&self) -> Result<Option<Submission<'_>>, NoAnswer> {
        match self.commands.try_reserve() {
            Ok(permit) => Ok(Some(Submission(permit))),
            Err(mpsc::error::TrySendError::Full(())) => Ok(None),
            Err(mpsc::error::TrySendError::Closed(())) => Err(self.lost(false)),
        }
    }

    /// Queues `operation` if there is room, and drops it otherwise. Any reply is discarded.
    pub(crate) fn try_submit(&self, operation: Operation) {
        let command = Command { operation, handle: Arc::default(), reply: ReplyTo::Nobody };
        // This is best effort, so a full or closed queue is not an error.
        let _ = self.commands.try_send(command);
    }

    /// Waits until the connection has ended.
    pub(crate) async fn ended(&self) {
        self.commands.closed().await;
    }

    /// The new leader, if the connection ended because a probe found one.
    pub(crate) fn deposed_by(&self) -> Option<NodeId> {
        self.ended.get().and_then(|end| end.deposed_by)
    }

    pub(crate) fn lost(&self, sent: bool) -> NoAnswer {
        let why = match self.ended.get() {
            Some(end) => end.why.clone(),
            None => format!("the connection to {} has ended", self.target),
        };
        NoAnswer { sent, timed_out: false, why }
    }

    fn timed_out(&self, sent: bool) -> NoAnswer {
        let why = format!("{} has not answered in time", self.target);
        NoAnswer { sent, timed_out: true, why }
    }
}

/// An operation that has been handed to the connection.
pub(crate) struct PendingCall {
    handle: Arc<RequestHandle>,
    answer: oneshot::Receiver<Reply>,
}

/// A permit to add one operation to the connection's command queue.
pub(crate) struct Submission<'a>(mpsc::Permit<'a, Command>);

impl Submission<'_> {
    /// Queues `operation`. [`Session::answer`] returns its outcome.
    pub(crate) fn call(self, operation: Operation) -> PendingCall {
        let (handle, (reply, answer)) = (Arc::<RequestHandle>::default(), oneshot::channel());
        self.0.send(Command { operation, handle: handle.clone(), reply: ReplyTo::Call(reply) });
        PendingCall { handle, answer }
    }

    /// Queues `operation`, in the order of these calls; its answer goes to `reply`, unless the
    /// connection ends first ([`Session::ended`]).
    pub(crate) fn send(self, operation: Operation, reply: ReplyTo) {
        self.0.send(Command { operation, handle: Arc::default(), reply });
    }
}

struct Task {
    connection: ClientConnection<ReplyTo>,
    commands: mpsc::Receiver<Command>,
    compression: watch::Receiver<Compression>,
    /// Whether the `Session` handle may still send commands.
    is_open: bool,
    outgoing: Vec<u8>,
    written: usize,
    /// The size of the largest huge request encoded since the output was last empty.
    huge_output_bytes: usize,
    /// Silence before this time is not a stall, because the node may be replicating a huge request.
    replicated_by: Instant,
    stall_timeout: Duration,
    /// When the current silence began: the last time bytes arrived, an idle connection got a
    /// request, or part of a huge request was written.
    last_progress: Instant,
    received_bytes: Arc<AtomicU64>,
    /// Looks for a new leader while this node is silent. It is `None` with `pin_to_targets`.
    prober: Option<Prober>,
    /// The node's cluster. The first reply that contains a position binds the client to it.
    unbound: Option<(AddressBook, ClusterId)>,
}

/// The leader probe in progress, if any.
type Probe = Option<Pin<Box<dyn Future<Output = Option<NodeId>> + Send>>>;

impl Task {
    /// Returns the prober if the connection was lost while its handle was still in use.
    async fn run(mut self, stream: Stream, target: &str, ended: &OnceLock<End>) -> Option<Prober> {
        let end = self.serve(stream).await;
        // Store the reason before `self` drops the reply senders, because the woken callers read
        // it.
        let _ = ended.set(End { why: format!("{target}: {}", end.why), ..end });
        // Commands that are still queued were not sent, and never will be.
        self.commands.close();
        self.prober.take().filter(|_| self.is_open)
    }

    /// Sends requests and receives replies until the connection ends, and returns the reason.
    async fn serve(&mut self, stream: Stream) -> End {
        let mut probe: Probe = None;
        let Stream { mut reader, mut writer } = stream;
        let mut is_flushed = true;
        loop {
            self.refill();
            let has_output = self.written < self.outgoing.len() || !is_flushed;
            if !has_output {
                self.huge_output_bytes = 0;
            }
            let inflight = self.connection.inflight_count();
            // Subscriptions do not count towards a stall, because they are silent while a log is
            // idle.
            let waiting = inflight - self.connection.followers_count();
            if !self.is_open && inflight == 0 && !has_output {
                return End::because("no longer used");
            }
            let probe_at = self.probe_at();
            let stalled_at = self.replicated_by.max(self.last_progress + self.stall_timeout);
            let may_probe = waiting > 0 && probe.is_none() && self.prober.is_some();
            let takes_commands = self.is_open
                && self.connection.can_submit()
                && self.connection.output_size() < OUTPUT_BYTES_MAX;
            // Every branch is cancel safe: dropping it loses no bytes or commands.
            tokio::select! {
                biased;
                result = reader.receive() => match result {
                    Ok(bytes) if bytes.is_empty() => return End::because("closed by the server"),
                    Ok(bytes) => {
                        self.last_progress = Instant::now();
                        self.received_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                        probe = None;
                        if let Some(prober) = &mut self.prober {
                            prober.note_reply(self.last_progress);
                        }
                        if let Err(end) = self.receive(&bytes) {
                            return end;
                        }
                    }
                    Err(error) => return End::because(error.to_string()),
                },
                result = write(&mut writer, &self.outgoing[self.written..]), if has_output => {
                    match result {
                        Ok((size, flushed)) => {
                            (self.written, is_flushed) = (self.written + size, flushed);
                            // The node cannot answer a huge append before all of it has arrived.
                            if self.huge_output_bytes > 0 {
                                let parts = self.huge_output_bytes.div_ceil(PAYLOAD_SIZE_MAX);
                                let time = self.stall_timeout * parts as u32;
                                self.replicated_by = self.replicated_by.max(Instant::now() + time);
                                self.last_progress = Instant::now();
                            }
                        }
                        Err(error) => return End::because(error.to_string()),
                    }
                }
                command = self.commands.recv(), if takes_commands => match command {
                    Some(command) => self.take(command),
                    None => self.is_open = false,
                },
                found = awaiting(&mut probe), if probe.is_some() => {
                    probe = None;
                    self.prober.iter_mut().for_each(Prober::ended);
                    if let Some(leader) = found {
                        let silence = self.last_progress.elapsed().as_millis();
                        let why = format!("silent for {silence} ms, and node {leader} leads");
                        return End { why, deposed_by: Some(leader) };
                    }
                }
                () = sleep_until(stalled_at), if waiting > 0 => {
                    let silence = self.stall_timeout.as_millis();
                    return End::because(format!("silent for {silence} ms"));
                }
                () = sleep_until(probe_at), if may_probe => {
                    probe = self.prober.as_mut().map(|prober| Box::pin(prober.probe()) as _);
                }
            }
        }
    }

    fn receive(&mut self, bytes: &Bytes) -> Result<(), End> {
        let received = self.connection.receive_shared(bytes, |incoming, delivery| {
            if let Some((addresses, cluster)) = self.unbound.take_if(|_| has_position(&incoming)) {
                addresses.bind(cluster);
            }
            finish(incoming, Delivery { buffer: delivery.buffer.or(Some(bytes)), ..delivery });
        });
        received.map_err(|error| End::because(error.to_string()))
    }

    /// The time of the next leader probe, if the node stays silent.
    fn probe_at(&self) -> Instant {
        let since = self.last_progress;
        self.prober.as_ref().map_or(since + self.stall_timeout, |prober| prober.next_at(since))
    }

    fn refill(&mut self) {
        if self.written == self.outgoing.len() && self.connection.output_size() > 0 {
            self.outgoing = self.connection.take_output(std::mem::take(&mut self.outgoing));
            self.written = 0;
        }
    }

    /// Encodes a command and those queued behind it.
    fn take(&mut self, command: Command) {
        if self.connection.inflight_count() == self.connection.followers_count() {
            self.last_progress = Instant::now();
            self.replicated_by = self.last_progress;
        }
        self.submit(command);
        while self.connection.can_submit() && self.connection.output_size() < OUTPUT_BYTES_MAX {
            match self.commands.try_recv() {
                Ok(command) => self.submit(command),
                Err(_) => return,
            }
        }
    }

    fn submit(&mut self, command: Command) {
        if !command.handle.move_to(SENT) {
            return;
        }
        if let Operation::Append { block, .. } | Operation::Restore(block) = &command.operation
            && block.len() > PAYLOAD_SIZE_MAX
        {
            self.huge_output_bytes = self.huge_output_bytes.max(block.len());
        }
        let (connection, reply) = (&mut self.connection, command.reply);
        let submitted = match command.operation {
            Operation::ProbeSpanning => connection.probe_spanning(reply),
            Operation::Append { conditions, records, block, .. }
                if spanning::split_header(&block).is_some() =>
            {
                connection.append_spanning(reply, conditions, records, &block)
            }
            Operation::Append { log, conditions, headers, records, block } => {
                connection.set_compression(*self.compression.borrow());
                connection.append_with_headers(reply, log, (conditions, &headers), records, &block)
            }
            Operation::Read(ask) => connection.submit_read(reply, &ask),
            Operation::Tail { log, level } => connection.tail(reply, log, level),
            Operation::Status => connection.status(reply),
            Operation::OpenSession(config) => connection.open_session(reply, config),
            Operation::CloseSession(session) => connection.close_session(reply, session),
            Operation::CreateLog(config) => connection.create_log(reply, &config),
            Operation::DeleteLog(log) => connection.delete_log(reply, log),
            Operation::SetRetention { log, retention } => {
                connection.set_retention(reply, log, retention)
            }
            Operation::Trim { log, before, fence } => connection.trim(reply, log, before, fence),
            Operation::FindLog { name, level } => connection.find_log(reply, &name, level),
            Operation::ListLogs { after, logs_max, level } => {
                connection.list_logs(reply, &after, logs_max, level)
            }
            Operation::Follow { log, from, credit_bytes } => {
                let flow = match &reply {
                    ReplyTo::Follow { flow, .. } => Some(flow.clone()),
                    _ => None,
                };
                let followed = connection.follow(reply, log, from, credit_bytes);
                if let (Ok(request), Some(flow)) = (&followed, flow) {
                    let first = flow.set(*request);
                    assert!(first.is_ok(), "a flow is started once");
                }
                followed
            }
            Operation::Credit { flow, bytes } => {
                flow.get().into_iter().for_each(|request| connection.credit(*request, bytes));
                return;
            }
            Operation::Unfollow { flow } => {
                flow.get().into_iter().for_each(|request| connection.unfollow(*request));
                return;
            }
            Operation::Lead { node } => connection.transfer_leadership(reply, node),
            Operation::ChangeMembers(change, if_epoch) => {
                connection.change_members(reply, &change, if_epoch)
            }
            Operation::Restore(values) => connection.restore(reply, &values),
            Operation::Keys(level, block) => connection.keys(reply, level, &block),
            Operation::Tier(asked) => connection.json_request(reply, TierRequest::KIND, &asked),
            Operation::Compaction(asked) => {
                connection.json_request(reply, CompactionRequest::KIND, &asked)
            }
            Operation::Placing(asked) => {
                connection.json_request(reply, PlacementRequest::KIND, &asked)
            }
            Operation::Mail(asked) => {
                let mut encoded = vec![MailRequest::KIND];
                asked.put(&mut encoded);
                connection.encoded_request(reply, &encoded)
            }
            Operation::Transactions(asked) => {
                let mut encoded = vec![TransactionRequest::KIND];
                asked.put(&mut encoded);
                connection.encoded_request(reply, &encoded)
            }
            Operation::Access(asked) => connection.access(reply, &asked),
            Operation::Abandon(slot) => connection.abandon(reply, slot),
            Operation::ConfirmClock => connection.confirm_clock(reply),
            Operation::Init { wait_ms } => connection.init(reply, wait_ms),
        };
        if let Err((reply, error)) = submitted {
            reply.send(Reply::Invalid(error));
        }
    }
}

/// Waits for the probe's result. Never completes if no probe is running.
async fn awaiting(probe: &mut Probe) -> Option<NodeId> {
    match probe {
        Some(probe) => probe.await,
        None => std::future::pending().await,
    }
}

/// Delivers a reply to its recipient, if the recipient still exists.
fn finish(incoming: Incoming<'_, ReplyTo>, delivery: Delivery<'_>) {
    match incoming {
        Incoming::Reply {
            tag: tag @ (ReplyTo::Append { .. } | ReplyTo::Probe(_)),
            response: Response::Keys { reply, .. },
        } => tag.send(Reply::Parts(Bytes::copy_from_slice(reply))),
        Incoming::Reply { tag, response } => tag.send(answer_of(&response, delivery)),
        Incoming::Pushed { tag: ReplyTo::Follow { to, .. }, response } => {
            // The subscriber may have been dropped. Pushes then stop when its `Unfollow` arrives or
            // its credit runs out.
            let _ = to.send(answer_of(&response, delivery));
        }
        _ => {}
    }
}

fn has_position(incoming: &Incoming<'_, ReplyTo>) -> bool {
    let (Incoming::Reply { response, .. } | Incoming::Pushed { response, .. }) = incoming else {
        return false;
    };
    matches!(
        response,
        Response::Appended { .. }
            | Response::Records { .. }
            | Response::TailReply { .. }
            | Response::LogsReply { .. }
            | Response::Keys { .. }
    )
}

/// Shares a large block with the buffer that it was received in, and copies any other.
fn keep(block: &[u8], buffer: Option<&Bytes>) -> Bytes {
    let is_shared = |buffer: &&Bytes| {
        block.len() > SHARED_BYTES_MIN && buffer.as_ptr_range().contains(&block.as_ptr())
    };
    buffer
        .filter(is_shared)
        .map_or_else(|| Bytes::copy_from_slice(block), |buffer| buffer.slice_ref(block))
}

fn answer_of(response: &Response<'_>, delivery: Delivery<'_>) -> Reply {
    match *response {
        Response::Appended { first, records, .. } => Reply::Appended { first, records },
        Response::Records { first, records, tail, block, timestamps, .. } => {
            let block = keep(block, delivery.buffer);
            let timestamps = Bytes::copy_from_slice(timestamps.bytes());
            if delivery.is_as_stored {
                let read =
                    StoredRead::new(first, tail, records, block, Timestamps::new(&timestamps));
                return read.map_or_else(
                    || Reply::Bad("its records are malformed".to_owned()),
                    Reply::Stored,
                );
            }
            match RecordBatch::new(first, tail, records, block, timestamps) {
                Ok(batch) => Reply::Records(batch),
                Err(error) => Reply::Bad(error.to_string()),
            }
        }
        Response::TailReply { tail, .. } => Reply::Tail(tail),
        Response::StatusReply { json, .. } if json.starts_with(TierEnvelope::PREFIX) => {
            match serde_json::from_slice(json) {
                Ok(TierEnvelope { tier }) => Reply::Tier(tier),
                Err(error) => Reply::Bad(format!("the reply about the tier: {error}")),
            }
        }
        Response::StatusReply { json, .. } if json.starts_with(CompactedLogs::PREFIX) => {
            match serde_json::from_slice(json) {
                Ok(logs) => Reply::Compacted(logs),
                Err(error) => Reply::Bad(format!("the list of compacted logs: {error}")),
            }
        }
        Response::StatusReply { json, .. } if json.starts_with(PlacementEnvelope::PREFIX) => {
            match serde_json::from_slice(json) {
                Ok(PlacementEnvelope { placement }) => Reply::Placing(Box::new(placement)),
                Err(error) => Reply::Bad(format!("the reply about placement: {error}")),
            }
        }
        Response::StatusReply { json, .. } if json.starts_with(TransactionEnvelope::PREFIX) => {
            match serde_json::from_slice(json) {
                Ok(TransactionEnvelope { transactions }) => {
                    Reply::Transactions(Box::new(transactions))
                }
                Err(error) => Reply::Bad(format!("the reply about transactions: {error}")),
            }
        }
        Response::StatusReply { json, .. } => match serde_json::from_slice(json) {
            Ok(status) => Reply::Status(Box::new(status)),
            Err(error) => Reply::Bad(format!("the status: {error}")),
        },
        Response::LeadershipTransferred { node, .. } => Reply::LeadershipTransferred(node),
        Response::Founded { cluster, .. } => Reply::Founded(cluster),
        Response::SessionOpened { session, .. } => Reply::SessionOpened(session),
        Response::LogCreated { log, .. } => Reply::LogCreated(log),
        Response::Trimmed { first, .. } => Reply::Trimmed(first),
        Response::LogsReply { json, .. } => match serde_json::from_slice(json) {
            Ok(logs) => Reply::Logs(logs),
            Err(error) => Reply::Bad(format!("the list of logs: {error}")),
        },
        Response::Tokens { tokens, .. } => match Token::decode_all(tokens) {
            Ok(tokens) => Reply::Tokens(tokens),
            Err(error) => Reply::Bad(format!("the list of tokens: {error}")),
        },
        Response::StoredTokens { tokens, .. } => match StoredToken::decode_all(tokens) {
            Ok(tokens) => Reply::StoredTokens(tokens),
            Err(error) => Reply::Bad(format!("the list of tokens: {error}")),
        },
        Response::Keys { term, leader, reply, .. } => match kv::Reply::decode(reply) {
            Some(reply) => Reply::Keys { term, leader, reply: Box::new(reply) },
            None => Reply::Bad("the reply of a key space cannot be decoded".to_owned()),
        },
        Response::Done { .. } => Reply::Done,
        Response::Failed { error: ErrorCode::ChangePending, detail, text, .. } => {
            Reply::ChangePending { is_proposed: detail > 0, text: text.to_owned() }
        }
        Response::Failed { error, leader, detail, text, .. } => {
            Reply::Failed { code: error, leader, detail, text: text.to_owned() }
        }
    }
}
