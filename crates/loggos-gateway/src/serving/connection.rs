//! A client's socket, with timeouts. A client that sends no request or stops reading is
//! disconnected.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::common::limits::{HEADER_TIME_MAX, WRITE_STALL_MAX};
use crate::common::options::Api;
use crate::serving::activity::Activity;
use crate::serving::https::Socket;
use crate::serving::url_authority::FirstRequest;

/// The length of the HTTP/2 preface. No HTTP/1.1 request with a `Host` header is shorter.
const FIRST_BYTES: usize = 24;

/// A connection that ends by itself when its client stalls.
pub(crate) struct Watched {
    stream: Box<dyn Socket>,
    activity: Activity,
    /// How many more bytes must arrive before `deadline`. The HTTP library's own timeouts start
    /// only after it has detected the protocol.
    first_bytes_left: usize,
    /// Set while waiting for the client to send its first bytes or to accept a write.
    deadline: Option<Pin<Box<Sleep>>>,
    /// Repairs the first request's `:authority` on the etcd port. `None` after that request.
    first_request: Option<FirstRequest>,
}

impl Watched {
    pub(crate) fn new(stream: Box<dyn Socket>, activity: Activity, api: Api) -> Watched {
        let first_request = (api == Api::Etcd).then(FirstRequest::default);
        let deadline = sleep_until(Instant::now() + HEADER_TIME_MAX);
        Watched {
            stream,
            activity,
            first_bytes_left: FIRST_BYTES,
            deadline: Some(Box::pin(deadline)),
            first_request,
        }
    }

    fn check_deadline(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        match &mut self.deadline {
            None => Poll::Pending,
            Some(deadline) => {
                ready!(deadline.as_mut().poll(context));
                Poll::Ready(io::Error::new(ErrorKind::TimedOut, "the client has stalled"))
            }
        }
    }

    /// Clears the stall deadline after a completed write, and enforces it for a pending one.
    fn after_write<T>(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            if self.first_bytes_left == 0 {
                self.deadline = None;
            }
            return result;
        }
        if self.deadline.is_none() {
            self.deadline = Some(Box::pin(sleep_until(Instant::now() + WRITE_STALL_MAX)));
        }
        self.check_deadline(context).map(Err)
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let Watched { stream, first_request, .. } = &mut *self;
        first_request.take_if(|first| first.is_over());
        let result = match first_request {
            Some(first) => first.poll_read(stream, context, buffer),
            None => Pin::new(stream).poll_read(context, buffer),
        };
        if self.first_bytes_left > 0 {
            let count = buffer.filled().len() - before;
            self.first_bytes_left = self.first_bytes_left.saturating_sub(count);
            if self.first_bytes_left == 0 {
                self.deadline = None;
            } else if result.is_pending() {
                return self.check_deadline(context).map(Err);
            }
        }
        result
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.after_write(context, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.after_write(context, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // TLS buffers output, so a flush can stall too.
        let result = Pin::new(&mut self.stream).poll_flush(context);
        if result.is_pending() {
            return self.after_write(context, result);
        }
        self.activity.on_flushed();
        result
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
