//! An in-memory connection to a node in the same process. Large replies are passed without copying.
//!
//! The gateways that run inside a node use it. It is not a stable interface.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tokio::io::AsyncWrite;

use crate::network::reused_buffer::{BufferPool, SHARED_BYTES_MIN};

/// How many bytes may wait in each direction, as in the buffers of a socket.
const REQUEST_BYTES_MAX: usize = 1 << 20;
const REPLY_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
struct State {
    requests: Vec<u8>,
    replies: VecDeque<Bytes>,
    reply_bytes: usize,
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

struct Shared {
    state: Mutex<State>,
    wake_node: Box<dyn Fn() + Send + Sync>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Creates a pipe. It calls `wake_node` when requests arrive, when it has room for replies again,
/// and when the client has left.
pub fn pipe(wake_node: impl Fn() + Send + Sync + 'static) -> (ClientEnd, NodeEnd) {
    let shared = Arc::new(Shared { state: Mutex::default(), wake_node: Box::new(wake_node) });
    (ClientEnd(shared.clone()), NodeEnd { shared, spare: BufferPool::default() })
}

/// The client's end. Dropping it closes the pipe.
pub struct ClientEnd(Arc<Shared>);

impl ClientEnd {
    pub(crate) fn writer(&self) -> Box<dyn AsyncWrite + Send + Unpin> {
        Box::new(RequestWriter(self.0.clone()))
    }

    /// Polls for the next reply bytes. An empty result means that the node has closed the pipe.
    pub(crate) fn poll_receive(&self, context: &Context<'_>) -> Poll<Bytes> {
        let mut state = self.0.state();
        let Some(reply) = state.replies.pop_front() else {
            state.reader = Some(context.waker().clone());
            return if state.is_closed { Poll::Ready(Bytes::new()) } else { Poll::Pending };
        };
        let was_full = state.reply_bytes >= REPLY_BYTES_MAX;
        state.reply_bytes -= reply.len();
        drop(state);
        if was_full {
            (self.0.wake_node)();
        }
        Poll::Ready(reply)
    }
}

impl Drop for ClientEnd {
    fn drop(&mut self) {
        self.0.state().is_closed = true;
        (self.0.wake_node)();
    }
}

struct RequestWriter(Arc<Shared>);

impl AsyncWrite for RequestWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.state();
        let queued = state.requests.len();
        if state.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        } else if queued == REQUEST_BYTES_MAX {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let size = bytes.len().min(REQUEST_BYTES_MAX - queued);
        state.requests.extend_from_slice(&bytes[..size]);
        drop(state);
        if queued == 0 {
            (self.0.wake_node)();
        }
        Poll::Ready(Ok(size))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// The node's end. Dropping it closes the pipe, but the client still gets what was sent.
pub struct NodeEnd {
    shared: Arc<Shared>,
    spare: BufferPool,
}

impl NodeEnd {
    /// Returns the bytes that have arrived, and whether the client has left.
    pub fn receive(&self) -> (Bytes, bool) {
        let mut state = self.shared.state();
        let requests = self.hand_over(&mut state.requests);
        let (writer, is_closed) = (state.writer.take(), state.is_closed);
        drop(state);
        writer.into_iter().for_each(Waker::wake);
        (requests, is_closed)
    }

    /// Sends the contents of these buffers, and leaves them empty.
    pub fn send<'a>(&self, buffers: impl Iterator<Item = &'a mut Vec<u8>>) {
        let mut state = self.shared.state();
        for buffer in buffers.filter(|buffer| !buffer.is_empty()) {
            state.reply_bytes += buffer.len();
            state.replies.push_back(self.hand_over(buffer));
        }
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
    }

    /// Whether the pipe has room for more replies.
    pub fn has_room(&self) -> bool {
        let state = self.shared.state();
        state.reply_bytes < REPLY_BYTES_MAX || state.is_closed
    }

    /// Takes the buffer's bytes. A large buffer is exchanged for one that is no longer in use.
    fn hand_over(&self, buffer: &mut Vec<u8>) -> Bytes {
        let bytes = if buffer.len() > SHARED_BYTES_MIN {
            Bytes::from_owner(self.spare.lend(std::mem::replace(buffer, self.spare.take())))
        } else {
            Bytes::copy_from_slice(buffer)
        };
        buffer.clear();
        bytes
    }
}

impl Drop for NodeEnd {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        state.is_closed = true;
        let wakers = [state.reader.take(), state.writer.take()];
        drop(state);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn both_directions_are_bounded_and_large_replies_are_not_copied() {
        static WAKES: AtomicUsize = AtomicUsize::new(0);
        let (client, node) = pipe(|| _ = WAKES.fetch_add(1, Ordering::Relaxed));
        let (context, mut large) =
            (&mut Context::from_waker(Waker::noop()), vec![7; REPLY_BYTES_MAX]);
        let mut write =
            || Pin::new(&mut client.writer()).poll_write(context, &large).map(Result::unwrap);
        assert_eq!([write(), write()], [Poll::Ready(REQUEST_BYTES_MAX), Poll::Pending]);
        assert_eq!((node.receive().0.len(), WAKES.load(Ordering::Relaxed)), (REQUEST_BYTES_MAX, 1));

        let address = large.as_ptr();
        node.send([&mut large, &mut vec![8]].into_iter());
        assert!(!node.has_room());
        assert_eq!(client.poll_receive(context).map(|bytes| bytes.as_ptr()), Poll::Ready(address));
        assert_eq!((node.has_room(), WAKES.load(Ordering::Relaxed)), (true, 2));
        drop(node);
        assert_eq!(
            [(); 2].map(|()| client.poll_receive(context).map(|bytes| bytes.len())),
            [1, 0].map(Poll::Ready)
        );
    }
}
