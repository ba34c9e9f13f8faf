//! Serves one client. Requests take effect, and are answered, in the order in which they arrive.
//!
//! Consecutive Produce requests overlap: the next one starts before the previous one is durable.
//! Any other request waits for the earlier responses, and runs alone.
//!
//! A client that times out disconnects, and retries on another connection. Its old request could
//! then undo newer ones, so no change begins once the client is known to have disconnected. A full
//! receive buffer hides the disconnection, so after a *pause* of this process, such as SIGSTOP, the
//! gateway first *probes* the connection by sending one byte.

mod backlog;
mod frames;
mod login;
mod responses;
mod sasl;
mod scram;
mod stream;
mod tls;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use backlog::Backlog;
use frames::{Closed, FrameReader};
use futures_util::FutureExt;
use loggos_budget::EXHAUSTED;
use loggos_client::AppendChain;
use loggos_gateway_common::credentials::Validity;
use loggos_gateway_common::metrics::METRICS;
use loggos_gateway_common::pauses::SETTLING_TIME;
use responses::{Response, Responses};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::accounts::{TOKEN_CHECK_INTERVAL, Usage};
use crate::api::{Fetch, FirstBatches, Key, Produce, Request, Rotation};
use crate::app::App;
use crate::budget::{Reservation, SHARE_BYTES};
use crate::caller::Caller;

/// Idle connections are closed after this time, which is Kafka's default. Java's client closes them
/// a minute earlier.
const IDLE_TIME_MAX: Duration = Duration::from_mins(10);
/// After this time, a client that has not logged in is disconnected if the connection limit is hit.
const LOGIN_GRACE: Duration = Duration::from_secs(2);
const SMALL_RESPONSE_BYTES_MAX: usize = 32 * 1024;
/// How long a response waits for memory. This is long enough for a stalled client that holds the
/// memory to be disconnected.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(6);
/// If starting a Produce takes this long, the request behind it is assumed to have arrived at the
/// same time.
const SLOW_REQUEST_TIME: Duration = Duration::from_millis(100);
/// The minimum time to wait for a TCP reset after a probe. It is well below the clients' retry
/// backoff, so that pipelined batches are all refused before the first is retried.
const PROBE_TIME_MIN: Duration = Duration::from_millis(10);
/// How long a busy gateway may take to poll a connection again after a process pause.
const WAKE_TIME_MAX: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// Serves a connection until it ends, or until `stop` completes.
pub(crate) async fn serve(
    app: Arc<App>,
    stream: TcpStream,
    peer: SocketAddr,
    listener: usize,
    stop: impl Future<Output = ()>,
) {
    METRICS.connections.inc();
    if let Err(Closed::Rejected(why)) = run(app, stream, peer, listener, stop).await {
        report_rejection(peer, &why);
    }
    METRICS.connections.dec();
}

/// Counts a rejected connection and logs the reason, at most once per [`WARNING_INTERVAL`]. Kafka's
/// protocol has no way to send the reason to the client.
pub(crate) fn report_rejection(peer: SocketAddr, why: &str) {
    METRICS.rejected_connections.inc();
    static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned_at = WARNED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
        *warned_at = Some(Instant::now());
        tracing::warn!(%peer, "disconnected a Kafka client: {why}");
    }
}

async fn run(
    app: Arc<App>,
    stream: TcpStream,
    peer: SocketAddr,
    listener: usize,
    stop: impl Future<Output = ()>,
) -> Result<(), Closed> {
    let mut stop = std::pin::pin!(stop);
    let displaced = async {
        sleep(LOGIN_GRACE).await;
        _ = timeout(IDLE_TIME_MAX, app.crowded.notified()).await;
    };
    let login::Session { reader, writer, caller, place: _place } = tokio::select! {
        session = Box::pin(login::log_in(&app, stream, peer, listener)) => session?,
        () = displaced => return Ok(()),
        () = &mut stop => return Ok(()),
    };
    let (first_batches, rotation, checked_at, backlog) = Default::default();
    let probed_for = app.pauses.settled_at().filter(|at| *at < Instant::now());
    let ((responses, queue), partitions) =
        (Responses::new(writer.stall()), caller.account.budgets.partitions.clone());
    let connection = Connection {
        reader,
        responses,
        caller,
        first_batches,
        rotation,
        checked_at,
        backlog,
        chain: AppendChain::default(),
        probed_for,
    };
    let receive = async {
        tokio::select! {
            biased;
            received = connection.serve_requests() => received,
            () = stop => Ok(()),
        }
    };
    // A receive error must not cancel the sender, which still has to answer the accepted batches.
    let send = responses::send_all(queue, writer, &app.pauses, &partitions);
    tokio::try_join!(biased; receive.map(Ok), send)?.0
}

/// Reserves memory for a large response. The response is already allocated, so this fails after
/// [`RESPONSE_WAIT_MAX`] instead of waiting indefinitely.
async fn reserve_response(caller: &Caller, size: usize) -> Result<Reservation, Closed> {
    if size <= SMALL_RESPONSE_BYTES_MAX {
        return Ok(Reservation::default());
    }
    let (budget, size) = (&caller.account.budgets.fetches, size.min(SHARE_BYTES));
    let _waiting = budget.try_charge(size).ok_or_else(|| Closed::because(EXHAUSTED))?;
    let reserved = timeout(RESPONSE_WAIT_MAX, budget.reserve(size)).await;
    reserved.map_err(|_| Closed::because("too many large responses are waiting to be read"))
}

struct Connection {
    reader: FrameReader,
    responses: Responses,
    caller: Caller,
    first_batches: FirstBatches,
    rotation: Rotation,
    /// When the caller's token was last found valid.
    checked_at: Option<Instant>,
    backlog: Backlog,
    /// Links the batches without sequence numbers. Once one of them has timed out, a later request
    /// cannot be told from its retry, so the client has to resend them all on a new connection.
    chain: AppendChain,
    /// Identifies the last process pause that needs no probe, because the connection was opened or
    /// probed after it.
    probed_for: Option<Instant>,
}

impl Connection {
    async fn serve_requests(mut self) -> Result<(), Closed> {
        loop {
            // A request that is already waiting may have been sent before the client saw the last
            // refusal, so it does not count as the retry.
            let is_early = !self.backlog.refused.is_empty()
                && self.reader.wait_for_frame().now_or_never().transpose()?.is_some();
            self.wait_for_request().await?;
            self.backlog.on_request(|| is_early || self.responses.holds_refusals());
            let received_at = *self.backlog.received_at.get_or_insert_with(Instant::now);
            let frame = self.reader.next(&self.caller.account.budgets);
            let (frame, memory) =
                timeout(IDLE_TIME_MAX, frame).await.or(Err(Closed::Disconnected))??;
            let mut request = Request::parse(frame)?;
            METRICS.requests.get_or_create(&[("api", request.api.name)]).inc();
            self.caller.client_id = std::mem::take(&mut request.client_id);
            self.caller.refresh = Default::default();
            self.caller.account.charge(Usage::Requests, 1).await;
            self.check_token(request.api.key).await?;
            if request.api.key == Key::Produce {
                self.produce(request, memory, received_at).await?;
            } else {
                if request.api.key.may_undo_later_requests() {
                    self.probe_after_pause().await;
                }
                self.responses.drained(&memory).await?;
                Box::pin(self.serve_alone(request, &memory)).await?;
                // Polling `closed` buffers any requests that have arrived meanwhile.
                self.reader.closed().now_or_never();
                self.forget_drained_backlog();
            }
        }
    }

    async fn wait_for_request(&mut self) -> Result<(), Closed> {
        tokio::select! {
            biased;
            arrived = timeout(IDLE_TIME_MAX, self.reader.wait_for_frame()) => {
                arrived.or(Err(Closed::Disconnected))?
            }
            () = self.caller.announced_offsets.overdue(&self.caller.app) => Err(Closed::because(
                "its transaction's offsets are late, so it must look for their coordinator again",
            )),
        }
    }

    async fn check_token(&mut self, key: Key) -> Result<(), Closed> {
        let is_recent = self.checked_at.is_some_and(|at| at.elapsed() < TOKEN_CHECK_INTERVAL);
        if is_recent && matches!(key, Key::Produce | Key::Fetch) {
            return Ok(());
        }
        let (asked_at, Caller { account, app, .. }) = (Instant::now(), &self.caller);
        let is_valid = match Box::pin(account.credential.validity(&app.client, true)).await? {
            Validity::Valid => true,
            Validity::Changed => {
                // A fetch session and the records that were read ahead may no longer be permitted.
                self.rotation = Rotation::default();
                Box::pin(self.caller.renew_account()).await?
            }
            Validity::Invalid => false,
        };
        self.checked_at = Some(asked_at);
        is_valid
            .then_some(())
            .ok_or_else(|| Closed::because("its token was revoked or has expired"))
    }

    async fn produce(
        &mut self,
        mut request: Request,
        memory: Reservation,
        received_at: Instant,
    ) -> Result<(), Closed> {
        let began_at = Instant::now();
        let (produce, decoded) = request.decode(&self.caller, Produce::decode)?;
        let (out, batches) = (request.response(), produce.batch_count());
        let (wants_response, bytes) = (produce.wants_response, produce.bytes());
        let mut results = None;
        if wants_response {
            if let Err(closed) = self.check_order(began_at, produce.timeout) {
                // Let the responses reach the client first. Closing a socket with unread requests
                // resets it, which can discard them.
                self.responses.drained(&memory).await?;
                sleep(SETTLING_TIME).await;
                return Err(closed);
            }
            // Wait for space in the response queue before probing, because the process may be
            // paused during this wait too.
            drop(self.responses.take_turn_holding(batches, &memory).await?);
            results = self.caller.account.budgets.reserve_partitions(batches).await;
            self.probe_after_pause().await;
        }
        let turn = self.responses.take_turn_holding(batches, &memory).await?;
        let order = (&mut self.backlog.refused, &self.chain);
        let start = produce.start(&self.caller, &mut self.first_batches, order, received_at);
        let mut started = tokio::select! {
            biased;
            () = self.reader.closed(), if wants_response => return Err(Closed::Disconnected),
            started = start => started?,
        };
        let now = Instant::now();
        if !started.is_stale && now < began_at + SLOW_REQUEST_TIME {
            self.backlog.received_at = None;
        }
        self.backlog.on_produce(
            now,
            bytes,
            started.throttle.has_debt() && self.reader.may_be_full(),
        );
        self.forget_drained_backlog();
        started.throttle.has_delayed_others = self.reader.has_more();
        let throttle = started.throttle;
        self.responses.push(Response::Produce(started, results), out, turn);
        drop((request, memory, decoded));
        // Do not read the next request until usage is within the quota again, so that it takes no
        // memory while it waits.
        throttle.wait_until_paid().await;
        Ok(())
    }

    /// Fails if only a new connection can keep the client's batches in order.
    fn check_order(&self, now: Instant, timeout: Duration) -> Result<(), Closed> {
        if self.chain.is_broken() {
            return Err(Closed::because("a batch has timed out, so it must resend its later ones"));
        }
        self.backlog.check(now, timeout)
    }

    fn forget_drained_backlog(&mut self) {
        if !self.reader.has_more() {
            self.backlog.on_drained();
        }
    }

    /// Detects a client that disconnected while this process was paused. It sends one byte, which a
    /// closed socket answers with a reset.
    async fn probe_after_pause(&mut self) {
        let settled_at = self.caller.app.pauses.settled_at();
        let may_be_old = settled_at.is_some_and(|at| self.reader.drained_at < at + WAKE_TIME_MAX);
        if may_be_old && settled_at != self.probed_for {
            self.probed_for = settled_at;
            let settling = sleep(SETTLING_TIME);
            self.responses.probe().await;
            tokio::join!(settling, sleep(PROBE_TIME_MIN));
        }
    }

    async fn serve_alone(
        &mut self,
        mut request: Request,
        held: &Reservation,
    ) -> Result<(), Closed> {
        let (key, mut out) = (request.api.key, request.response());
        if key.may_undo_later_requests() && self.reader.closed().now_or_never().is_some() {
            return Err(Closed::Disconnected);
        }
        if matches!(key, Key::TxnOffsetCommit | Key::EndTxn | Key::InitProducerId) {
            self.caller.announced_offsets.forget();
        }
        let serve = async {
            if key == Key::Fetch {
                let (fetch, _decoded) = request.decode(&self.caller, Fetch::decode)?;
                let mut memory = fetch.serve(&self.caller, &mut self.rotation, &mut out).await;
                // Only the records are reserved, but idle partitions also add to the response.
                if out.size() > SMALL_RESPONSE_BYTES_MAX {
                    self.caller.account.budgets.fetches.cover(&mut memory, out.size());
                }
                return Ok(memory);
            }
            request.serve(&self.caller, &mut out).await?;
            if self.caller.must_reconnect.load(Ordering::Relaxed) {
                return Err(Closed::because("this broker cannot read its group's offsets"));
            }
            reserve_response(&self.caller, out.size()).await
        };
        let may_wait_long = matches!(key, Key::Fetch | Key::JoinGroup | Key::SyncGroup);
        // Cancel these if their client disconnects. It may go on to commit a higher offset, or to
        // get more partitions or begin its next transaction, on another connection.
        let needs_client = may_wait_long
            || matches!(key, Key::OffsetCommit | Key::ConsumerGroupHeartbeat)
            || key.changes_transaction();
        let memory = tokio::select! {
            biased;
            memory = serve => memory?,
            () = self.reader.closed(), if needs_client => return Err(Closed::Disconnected),
            closed = frames::stalled(held, Duration::MAX), if may_wait_long => return Err(closed),
        };
        self.responses.push(Response::Ready(memory), out, self.responses.take_turn(1).await);
        Ok(())
    }
}
