//! Handles the end of a request's body.
//!
//! A request may have waited in the socket of a paused gateway until its client gave up. The HTTP
//! library notices the disconnection or reset that follows the request only while the handler
//! waits. So the end of a body is reported one poll late, and such a request is dropped before it
//! has any effect. Just after a pause, the body waits longer, because a full socket may have held
//! the reset back.
//!
//! The body of an HTTP/2 request that was answered early is read to its end. Dropping it would
//! reset the stream. That is legal, but curl 7 then reports a framing error instead of the
//! response, which usually explains a refusal.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::{Request, Version};
use loggos_gateway_common::pauses::ProcessPauses;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::common::limits::DISCARDED_BYTES_MAX;

const DISCARD_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) struct RequestBody {
    /// `None` only while this is being dropped.
    body: Option<Incoming>,
    is_http2: bool,
    has_ended: bool,
    pauses: Arc<ProcessPauses>,
    settling: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    pub(crate) fn wrap(
        request: Request<Incoming>,
        pauses: Arc<ProcessPauses>,
    ) -> Request<RequestBody> {
        let is_http2 = request.version() == Version::HTTP_2;
        request.map(|body| RequestBody {
            body: Some(body),
            is_http2,
            has_ended: false,
            pauses,
            settling: None,
        })
    }

    fn poll_settled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self.pauses.settled_at().filter(|at| Instant::now() < *at) {
            Some(at) => self.settling.insert(Box::pin(sleep_until(at))).as_mut().poll(context),
            None => Poll::Ready(()),
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        // With HTTP/1.1, wait only after the body has ended. The socket is read only while the body
        // is polled, so an earlier wait could not reveal a disconnection.
        if self.is_http2 || self.has_ended {
            ready!(self.poll_settled(context));
        }
        let RequestBody { body: Some(body), has_ended: false, .. } = &mut *self else {
            return Poll::Ready(None);
        };
        if let Some(frame) = ready!(Pin::new(body).poll_frame(context)) {
            return Poll::Ready(Some(frame));
        }
        self.has_ended = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        // A streaming body has no known length, so it is reset instead of drained.
        let is_short =
            self.size_hint().exact().is_some_and(|left| left <= DISCARDED_BYTES_MAX as u64);
        if self.is_http2
            && is_short
            && let Some(mut body) = self.body.take_if(|body| !body.is_end_stream())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(tokio::time::timeout(DISCARD_TIME_MAX, async move {
                while let Some(Ok(_)) =
                    poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
                {
                }
            }));
        }
    }
}
