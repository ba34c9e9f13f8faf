//! Tracks the requests of a connection, so that a stalled client cannot hold resources forever.
//!
//! The socket does not reveal a stall: an HTTP/2 client can answer every ping, and never open its
//! window. The server closes such a connection, and those without requests.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use loggos_budget::{ALLOWANCE_BYTES, Account, Charge};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::common::body::Permit;
use crate::common::limits::{CHUNK_BYTES, IDLE_TIME_MAX, WRITE_STALL_MAX};
use crate::common::memory::keep_with;

/// What the HTTP library holds for a request until its response has been sent.
const REQUEST_BYTES: usize = 2048;
/// The part of that which stays allocated, in tables that never shrink.
const TABLE_ROW_BYTES: usize = 1280;
/// The memory of a decoded header, without its name and value.
const HEADER_BYTES: usize = 80;
/// A connection is closed once this many of its requests are being refused at the same time.
const REFUSALS_MAX: usize = 16;

/// A marker for one stall-check interval. Output that waits for the client holds a clone, so a
/// clone that outlives the following interval reveals a stall.
type Period = Arc<()>;

/// A response extension that exempts the response from stall detection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MayStall;

#[derive(Debug)]
struct State {
    requests: usize,
    requests_peak: usize,
    refusals: usize,
    /// The memory of the requests that have no response yet.
    unanswered_bytes: usize,
    /// The unused rows of the HTTP library's tables. Only closing the connection frees them. They
    /// are no sign of a stall, so they have an account of their own.
    tables: Charge,
    /// The responses without a body that the socket has yet to take.
    unflushed: Charge,
    used_at: Instant,
    period: Period,
}

impl State {
    fn set_requests(&mut self, requests: usize) {
        (self.requests, self.requests_peak) = (requests, requests.max(self.requests_peak));
        let unused_bytes = (self.requests_peak - requests) * TABLE_ROW_BYTES;
        self.tables.resize(unused_bytes.saturating_sub(ALLOWANCE_BYTES));
    }
}

/// The requests of one connection.
#[derive(Clone, Debug)]
pub(crate) struct Activity {
    state: Arc<Mutex<State>>,
    overrun: Arc<Notify>,
    pub(crate) account: Account,
}

impl Activity {
    pub(crate) fn new(account: Account) -> Activity {
        let state = State {
            requests: 0,
            requests_peak: 0,
            refusals: 0,
            unanswered_bytes: 0,
            tables: account.budget().account().charge(0),
            unflushed: account.charge(0),
            used_at: Instant::now(),
            period: Period::default(),
        };
        Activity { state: Arc::new(Mutex::new(state)), overrun: Arc::default(), account }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When the connection became idle, or `None` while a request is open.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let state = self.state();
        (state.requests == 0).then_some(state.used_at)
    }

    pub(crate) fn has_requests(&self) -> bool {
        self.state().requests > 0
    }

    pub(crate) fn table_bytes(&self) -> usize {
        self.state().tables.bytes()
    }

    pub(crate) fn on_flushed(&self) {
        self.state().unflushed.resize(0);
    }

    pub(crate) fn begin_request(&self, headers: &HeaderMap) -> OpenRequest {
        let lines = headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let bytes = REQUEST_BYTES + HEADER_BYTES * headers.len() + lines.sum::<usize>();
        let (mut state, budget) = (self.state(), self.account.budget());
        let requests = state.requests + 1;
        state.set_requests(requests);
        state.unanswered_bytes += bytes;
        let is_refused =
            !self.account.is_allowed(state.unanswered_bytes) && !budget.has_room(bytes);
        state.refusals += usize::from(is_refused);
        if state.refusals >= REFUSALS_MAX {
            self.overrun.notify_one();
        }
        let (activity, unanswered) = (self.clone(), budget.account().charge(bytes));
        OpenRequest { activity, is_refused, unanswered, _permit: None, may_stall: false }
    }

    /// Resolves when the idle timeout expires, a response has gone unread for a whole period, or a
    /// burst of requests has found no memory.
    pub(crate) async fn stalled(&self) {
        let mut before = Weak::new();
        loop {
            if timeout(WRITE_STALL_MAX, self.overrun.notified()).await.is_ok() {
                return warn!("closing an HTTP connection whose requests exceed `client_memory`");
            }
            let is_idle = self.idle_since().is_some_and(|since| since.elapsed() >= IDLE_TIME_MAX);
            if is_idle || before.strong_count() > 0 {
                return;
            }
            before = Arc::downgrade(&std::mem::take(&mut self.state().period));
        }
    }
}

/// Keeps a request counted as open until the HTTP library has sent its whole response.
pub(crate) struct OpenRequest {
    activity: Activity,
    /// Whether there is no memory even for an error response, which would also be held.
    pub(crate) is_refused: bool,
    /// Not in the connection's account, because waiting for the cluster is no stall.
    unanswered: Charge,
    _permit: Option<Permit>,
    may_stall: bool,
}

impl OpenRequest {
    pub(crate) fn respond(mut self, mut response: Response) -> Response<WatchedBody> {
        self._permit = response.extensions_mut().remove();
        self.may_stall = response.extensions().get::<MayStall>().is_some();
        let mut state = self.activity.state();
        state.unanswered_bytes -= self.unanswered.bytes();
        if response.is_end_stream() {
            let unflushed_bytes = state.unflushed.bytes() + REQUEST_BYTES;
            state.unflushed.resize(unflushed_bytes);
        }
        drop(state);
        self.unanswered.resize(0);
        let body_bytes = response.size_hint().lower() as usize;
        let unpolled = self.activity.account.charge(REQUEST_BYTES + body_bytes);
        let (waiting, request) = (Some(self.period()), Arc::new(self));
        response.map(|body| WatchedBody { body, rest: Bytes::new(), request, waiting, unpolled })
    }

    fn period(&self) -> Period {
        if self.may_stall { Period::default() } else { self.activity.state().period.clone() }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut state = self.activity.state();
        let requests = state.requests - 1;
        state.set_requests(requests);
        state.unanswered_bytes -= self.unanswered.bytes();
        state.refusals -= usize::from(self.is_refused);
        state.used_at = Instant::now();
    }
}

/// Yields a body in small chunks, so that a slow client's progress is visible.
pub(crate) struct WatchedBody {
    body: Body,
    rest: Bytes,
    request: Arc<OpenRequest>,
    /// Set while waiting for the client, and `None` while waiting for the body to produce data.
    waiting: Option<Period>,
    /// The memory of a complete body, until its data is taken and counted as `rest`.
    unpolled: Charge,
}

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.waiting = None;
        if self.rest.is_empty() {
            self.unpolled.resize(0);
            match ready!(Pin::new(&mut self.body).poll_frame(context)?).map(Frame::into_data) {
                Some(Ok(data)) => {
                    let unsent = self.unpolled.account().charge(REQUEST_BYTES + data.len());
                    self.rest = keep_with(unsent, data);
                }
                other => return Poll::Ready(other.and_then(Result::err).map(Ok)),
            }
        }
        let (length, period) = (self.rest.len().min(CHUNK_BYTES), self.request.period());
        self.waiting = Some(period.clone());
        // The data is freed only with its last chunk.
        self.unpolled.account().note_progress(length);
        let piece = keep_with((self.request.clone(), period), self.rest.split_to(length));
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.body.size_hint().exact().map(|bytes| bytes + self.rest.len() as u64);
        exact.map(SizeHint::with_exact).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;
    use loggos_budget::Budget;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::common::body::session_response;

    #[tokio::test(start_paused = true)]
    async fn only_what_waits_for_the_client_is_a_stall() {
        let (activity, permits) =
            (Activity::new(Budget::default().account()), Arc::new(Semaphore::new(1)));
        let stalls = async || timeout(10 * IDLE_TIME_MAX, activity.stalled()).await.is_ok();
        assert!(stalls().await, "no request");
        let (pieces, response) = session_response(
            "a/b",
            crate::common::accounts::Admission::take(&permits, None).unwrap(),
        );
        let mut body = activity.begin_request(&HeaderMap::new()).respond(response).into_body();
        assert!(stalls().await, "the body is not asked for");
        let mut next = || poll_fn(|context| Pin::new(&mut body).poll_frame(context)).now_or_never();
        assert!(next().is_none() && !stalls().await, "there is nothing to send");
        pieces.send("x".into()).await.unwrap();
        let piece = next().unwrap();
        drop(body);
        assert!(stalls().await && permits.available_permits() == 0, "its last piece is not taken");
        drop(piece);
        assert!(activity.idle_since().is_some() && permits.available_permits() == 1);
    }

    #[tokio::test]
    async fn a_burst_of_requests_is_counted_until_its_connection_is_closed() {
        let budget = Budget::of_process(0);
        let (greedy, modest) = (Activity::new(budget.account()), Activity::new(budget.account()));
        let admitted =
            || Some(greedy.begin_request(&HeaderMap::new())).filter(|request| !request.is_refused);
        let respond = |request: OpenRequest| request.respond(Response::new("x".into()));
        let unread = Vec::from_iter(std::iter::from_fn(admitted).map(respond).take(100_000));
        assert!(unread.len() <= budget.bytes_max() / REQUEST_BYTES, "{}", unread.len());
        assert!(
            !modest.begin_request(&HeaderMap::new()).is_refused
                && greedy.stalled().now_or_never().is_none()
        );
        let refused = [(); REFUSALS_MAX].map(|()| greedy.begin_request(&HeaderMap::new()));
        assert!(greedy.stalled().now_or_never().is_some());
        drop((unread, refused));
        assert!(greedy.table_bytes() > budget.bytes_max() / 2 && budget.is_half_used());
        drop(greedy);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn responses_without_a_body_count_until_the_socket_takes_them() {
        let budget = Budget::of_process(0);
        let activity = Activity::new(budget.account());
        for _ in 0..100 {
            activity.begin_request(&HeaderMap::new()).respond(Response::new(Body::empty()));
        }
        assert_eq!(budget.used_bytes(), 100 * REQUEST_BYTES);
        activity.on_flushed();
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn a_steady_download_is_not_silent() {
        let budget = Budget::of_process(0);
        let (account, data) = (budget.account(), vec![0; budget.bytes_max() / 8 * 5]);
        let activity = Activity::new(account.clone());
        let mut body = activity
            .begin_request(&HeaderMap::new())
            .respond(Response::new(data.into()))
            .into_body();
        for _ in 0..20 {
            poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await.unwrap().unwrap();
            assert!(budget.stalled([((), &account)].into_iter()).is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_watch_stream_leaves_its_connection_open() {
        let (activity, mut response) =
            (Activity::new(Budget::default().account()), Response::new(Body::from("events")));
        response.extensions_mut().insert(MayStall);
        let _unread = activity.begin_request(&HeaderMap::new()).respond(response);
        assert!(timeout(10 * IDLE_TIME_MAX, activity.stalled()).await.is_err());
    }
}
