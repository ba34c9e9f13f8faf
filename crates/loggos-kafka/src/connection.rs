//! Serves one client. Requests take effect, and are answered, in the order in which they arrive.
//!
//! Consecutive Produce requests overlap: the next one starts before the previous one is durable.
//! Any other request waits for the earlier responses, and runs alone.
//!
//! A client that times out disconnects, and retries on another connection. Its old request could
//! then undo newer ones, so no change begins once the end of its connection has arrived. The end
//! cannot arrive behind a full socket, so a backlog that built up during a pause is dropped too.

mod frames;
mod login;
mod responses;
mod stream;
mod tls;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::accounts::Usage;
use crate::api::{Fetch, FirstBatches, Key, Produce, RefusedPartitions, Request, Rotation};
use crate::app::App;
use crate::budget::{Reservation, SHARE_BYTES};
use crate::caller::Caller;
use crate::metrics::METRICS;
use frames::{Closed, FrameReader};
use responses::{Response, Responses};

/// The same as Kafka's default. Java's client closes idle connections a minute earlier.
const IDLE_TIME_MAX: Duration = Duration::from_secs(600);
/// After this time, a client that has not logged in gives way to new connections.
const LOGIN_GRACE: Duration = Duration::from_secs(2);
/// Nodes check the token of each append and read, so the gateway checks it only this often.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SMALL_RESPONSE_BYTES_MAX: usize = 32 * 1024;
/// Long enough for a client that has stopped reading to be disconnected first.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(6);
/// Time for the end of a connection to arrive once its socket has room again.
const END_DELAY_MAX: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// Serves a connection until it ends, or until `stop` completes.
pub(crate) async fn serve(
    app: Arc<App>,
    stream: TcpStream,
    peer: SocketAddr,
    stop: impl Future<Output = ()>,
) {
    METRICS.connections.inc();
    if let Err(Closed::Rejected(why)) = run(app, stream, peer, stop).await {
        report_rejection(peer, &why);
    }
    METRICS.connections.dec();
}

/// The protocol cannot tell a client why it was disconnected, so the log has to.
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
    stop: impl Future<Output = ()>,
) -> Result<(), Closed> {
    let mut stop = std::pin::pin!(stop);
    let displaced = async {
        sleep(LOGIN_GRACE).await;
        _ = timeout(IDLE_TIME_MAX, app.crowded.notified()).await;
    };
    let login::Session { reader, writer, caller, place: _place } = tokio::select! {
        session = Box::pin(login::log_in(&app, stream, peer)) => session?,
        () = displaced => return Ok(()),
        () = &mut stop => return Ok(()),
    };
    let (first_batches, rotation, checked_at, stale_since, refused) = Default::default();
    let (responses, queue) = Responses::new();
    let connection = Connection {
        reader,
        responses,
        caller,
        first_batches,
        rotation,
        checked_at,
        stale_since,
        refused,
        pauses_seen: app.pauses.count(),
    };
    let receive = async {
        tokio::select! {
            biased;
            received = connection.serve_requests() => received,
            () = stop => Ok(()),
        }
    };
    // Batches that were accepted are still answered after the last request.
    tokio::try_join!(biased; receive.map(Ok), responses::send_all(queue, writer))?.0
}

/// Counts a large response against the budget. The response already exists, so it cannot wait long.
async fn reserve_response(caller: &Caller, size: usize) -> Result<Reservation, Closed> {
    if size <= SMALL_RESPONSE_BYTES_MAX {
        return Ok(Reservation::default());
    }
    let reserved = caller.account.budgets.fetches.reserve(size.min(SHARE_BYTES));
    let reserved = timeout(RESPONSE_WAIT_MAX, reserved).await;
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
    /// The arrival of a request that was too old for its epoch. So are those queued behind it.
    stale_since: Option<Instant>,
    refused: RefusedPartitions,
    /// The count of the process's pauses at the previous Produce.
    pauses_seen: u64,
}

impl Connection {
    async fn serve_requests(mut self) -> Result<(), Closed> {
        loop {
            let frame = self.reader.next(&self.caller.account.budgets.requests);
            let (frame, memory) =
                timeout(IDLE_TIME_MAX, frame).await.or(Err(Closed::Disconnected))??;
            let received_at = self.stale_since.take().unwrap_or_else(Instant::now);
            let mut request = Request::parse(frame)?;
            METRICS.requests.get_or_create(&[("api", request.api.name)]).inc();
            self.caller.client_id = std::mem::take(&mut request.client_id);
            self.caller.refresh = Default::default();
            self.caller.account.charge(Usage::Requests, 1).await;
            self.check_token(request.api.key).await?;
            if request.api.key == Key::Produce {
                self.produce(request, memory, received_at).await?;
            } else {
                if !self.reader.has_more() {
                    self.refused.clear();
                }
                self.responses.drained().await;
                Box::pin(self.serve_alone(request, &memory)).await?;
            }
        }
    }

    async fn check_token(&mut self, key: Key) -> Result<(), Closed> {
        let is_recent = self.checked_at.is_some_and(|at| at.elapsed() < TOKEN_CHECK_INTERVAL);
        if is_recent && matches!(key, Key::Produce | Key::Fetch) {
            return Ok(());
        }
        if !Box::pin(self.caller.account.is_valid(&self.caller.app.client)).await? {
            return Err(Closed::because("its token was revoked or has expired"));
        }
        self.checked_at = Some(Instant::now());
        Ok(())
    }

    async fn produce(
        &mut self,
        mut request: Request,
        memory: Reservation,
        received_at: Instant,
    ) -> Result<(), Closed> {
        let (produce, out) = (Produce::decode(&mut request.body)?, request.response());
        let turn = self.responses.take_turn(produce.batch_count()).await;
        let wants_response = produce.wants_response;
        if wants_response {
            self.check_backlog_after_pause().await?;
        }
        let start =
            produce.start(&self.caller, &mut self.first_batches, &mut self.refused, received_at);
        let mut started = tokio::select! {
            biased;
            () = self.reader.closed(), if wants_response => return Err(Closed::Disconnected),
            started = start => started?,
        };
        self.stale_since = (started.is_stale && self.reader.has_more()).then_some(received_at);
        if !self.reader.has_more() {
            self.refused.clear();
        }
        started.throttle.has_delayed_others = self.reader.has_more();
        let throttle = started.throttle;
        self.responses.push(Response::Produce(started), out, turn);
        drop((request, memory));
        // The next request is not read, and so takes no memory, until this one is paid for.
        throttle.wait_until_paid().await;
        Ok(())
    }

    /// Fails if a pause may have hidden the end of the connection. A client that is still there
    /// sends the dropped requests again, in order.
    async fn check_backlog_after_pause(&mut self) -> Result<(), Closed> {
        let pauses = self.caller.app.pauses.count();
        if std::mem::replace(&mut self.pauses_seen, pauses) == pauses {
            return Ok(());
        }
        match timeout(END_DELAY_MAX, self.reader.closed()).await {
            Ok(()) => Err(Closed::Disconnected),
            Err(_) if self.reader.has_backlog() => {
                Err(Closed::because("its requests may have expired while this process was paused"))
            }
            Err(_) => Ok(()),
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
        let serve = async {
            if key == Key::Fetch {
                let fetch = Fetch::decode(&mut request.body)?;
                return Ok(fetch.serve(&self.caller, &mut self.rotation, &mut out).await);
            }
            request.serve(&self.caller, &mut out).await?;
            reserve_response(&self.caller, out.size()).await
        };
        let may_wait_long = matches!(key, Key::Fetch | Key::JoinGroup | Key::SyncGroup);
        // A client that has left may have committed a higher offset on another connection.
        let needs_client = may_wait_long || key == Key::OffsetCommit;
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
