//! Charges requests and the pieces of streams to the memory budget of the process.
//!
//! Every charge belongs to its connection's account, so that `serving/server.rs` can close the
//! stalled connections that hold the most.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::http::{Extensions, HeaderMap};
use bytes::Bytes;
use loggos_budget::{Account, Budget, Charge, EXHAUSTED, Lasting};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use crate::common::error::ApiError;
use crate::common::limits::READ_BYTES_MAX;
use crate::common::request::{content_length, read_body};

/// A body is held as received, as parsed, and as encoded for the node.
const BODY_COPIES: usize = 3;
/// An upload that is counted in advance is no stall if it takes no more sweeps than this.
const STEADY_UPLOAD_SWEEPS: usize = 16;
/// How often a stream that was refused checks whether there is memory again.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a request waits for memory, so that a burst is delayed instead of refused.
pub(crate) const ROOM_WAIT_MAX: Duration = Duration::from_secs(5);
/// A waiting request keeps its permit, so most permits must stay free for small requests.
static WAITERS: Semaphore = Semaphore::const_new(128);

pub(crate) fn exhausted() -> ApiError {
    ApiError::overloaded(EXHAUSTED)
}

/// The memory of one request. It is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct RequestMemory {
    account: Account,
    held: Arc<Mutex<Charge>>,
    /// Whether an unread body would hold up other requests on its HTTP/2 connection.
    pub(crate) shares_window: bool,
}

impl RequestMemory {
    pub(crate) fn new(account: &Account) -> RequestMemory {
        RequestMemory {
            account: account.clone(),
            held: Arc::new(Mutex::new(account.charge(0))),
            shares_window: false,
        }
    }

    /// The memory that the server has attached to a request.
    pub(crate) fn of(request: &Extensions) -> RequestMemory {
        request.get().cloned().unwrap_or_else(|| RequestMemory::new(&Budget::default().account()))
    }

    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    /// How many bytes of records to read at a time.
    pub(crate) fn read_bytes(&self) -> u32 {
        self.account.budget().ration(READ_BYTES_MAX as usize) as u32
    }

    /// Counts `bytes` until the request ends.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), ApiError> {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.try_grow(bytes).then_some(()).ok_or_else(exhausted)
    }

    /// Counts a part of the request's body, with the copies that will be made of it.
    pub(crate) fn hold_body(&self, bytes: usize) -> Result<(), ApiError> {
        self.account.note_progress(BODY_COPIES * bytes);
        self.hold(BODY_COPIES * bytes)
    }

    /// Records that the whole request has arrived. While it waits for the cluster, its memory is no
    /// sign of a stalled client.
    pub(crate) fn note_arrival(&self) {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        *held = self.account.budget().account().charge(held.bytes());
    }

    /// Reads and counts the body of a request that will be answered soon. A body of a known length
    /// is counted in advance, or many partial ones could leave no room for any to finish.
    pub(crate) async fn read_body(
        &self,
        headers: &HeaderMap,
        body: Body,
        bytes_max: usize,
    ) -> Result<Bytes, ApiError> {
        let declared = content_length(headers).filter(|bytes| *bytes <= bytes_max);
        let Some(declared) = declared.filter(|_| !self.shares_window) else {
            let body = read_body(headers, body, bytes_max, |bytes| self.hold_body(bytes)).await?;
            self.note_arrival();
            return Ok(body);
        };
        let (reserved, deadline) = (BODY_COPIES * declared, Instant::now() + ROOM_WAIT_MAX);
        while self.hold(reserved).is_err() {
            self.wait_until(deadline, reserved).await?;
        }
        let admit = |bytes| {
            self.account.note_progress(STEADY_UPLOAD_SWEEPS * BODY_COPIES * bytes);
            Ok(())
        };
        let body = read_body(headers, body, bytes_max, admit).await?;
        self.note_arrival();
        Ok(body)
    }

    /// Counts memory that an idle client may keep, until the result is dropped.
    pub(crate) fn keep(&self, bytes: usize) -> Result<Lasting, ApiError> {
        self.account.try_keep(bytes).ok_or_else(exhausted)
    }

    /// Counts one message until the result is dropped.
    pub(crate) fn charge(&self, bytes: usize) -> Result<Charge, ApiError> {
        self.account.try_charge(bytes).ok_or_else(exhausted)
    }

    /// Counts a piece of a stream until it has been sent.
    pub(crate) fn charge_piece(&self, bytes: Bytes) -> Result<Bytes, ApiError> {
        Ok(keep_with(self.charge(bytes.len())?, bytes))
    }

    /// Waits until a request that has been refused this many bytes is worth another try.
    pub(crate) async fn wait_until(&self, deadline: Instant, bytes: usize) -> Result<(), ApiError> {
        let _place = WAITERS.try_acquire().map_err(|_| exhausted())?;
        let room = async {
            sleep(RETRY_INTERVAL).await;
            while !self.account.budget().has_room(bytes) {
                sleep(RETRY_INTERVAL).await;
            }
        };
        timeout_at(deadline, room).await.map_err(|_| exhausted())
    }

    /// Waits until a piece of this size, which has been refused, is worth another try.
    pub(crate) async fn wait_for_room(self, bytes: usize) {
        sleep(RETRY_INTERVAL).await;
        while !self.account.budget().has_room_for_retry(bytes) {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns bytes that keep `guard` alive. The HTTP library may hold them long after their body.
pub(crate) fn keep_with(guard: impl Send + 'static, bytes: Bytes) -> Bytes {
    struct Kept<G> {
        bytes: Bytes,
        _guard: G,
    }

    impl<G> AsRef<[u8]> for Kept<G> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Kept { bytes, _guard: guard })
}
