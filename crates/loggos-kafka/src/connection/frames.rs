//! Reads and writes messages, each of which is preceded by its size.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::join;
use loggos_client::ClientError;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep};

use super::stream::SharedStream;
use super::tls::Socket;
use crate::api::Key;
use crate::budget::{Budget, Budgets, PRODUCE_BYTES_MAX, Reservation, SHARE_BYTES};
use crate::error::Failure;
use crate::wire::{Malformed, Writer};

/// The size limit of all requests except Produce. A response can be as large as its request, and
/// must fit into one token's memory budget.
const REQUEST_BYTES_MAX: usize = SHARE_BYTES;
/// A large message is transferred in parts of this size, each with its own time limit.
const PART_BYTES: usize = 4 << 20;
/// Requests up to this size need no budget. Larger ones are accepted only after authentication.
const SMALL_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// How long a client may hold memory that other clients are waiting for.
const CONTENDED_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a client may hold memory while that is scarce. A slow link has time for one part.
const SILENT_TIME_MAX: Duration = Duration::from_secs(30);
/// The time limit for a transfer while no other client is waiting for its memory.
const TRANSFER_TIME_MAX: Duration = Duration::from_mins(5);
const READ_BYTES: usize = 8 * 1024;
const SLICES_MAX: usize = 256;

/// Why a connection ends.
#[derive(Debug)]
pub(super) enum Closed {
    /// The client has disconnected, or has been idle.
    Disconnected,
    Rejected(String),
}

impl Closed {
    pub(super) fn because(why: impl ToString) -> Closed {
        Closed::Rejected(why.to_string())
    }
}

impl From<io::Error> for Closed {
    fn from(error: io::Error) -> Closed {
        let is_tls = error.kind() == io::ErrorKind::InvalidData;
        if is_tls { Closed::because(error) } else { Closed::Disconnected }
    }
}

impl From<Malformed> for Closed {
    fn from(error: Malformed) -> Closed {
        Closed::because(error)
    }
}

impl From<Failure> for Closed {
    fn from(error: Failure) -> Closed {
        Closed::because(error)
    }
}

impl From<ClientError> for Closed {
    fn from(error: ClientError) -> Closed {
        Closed::because(format!("the cluster is unavailable: {error}"))
    }
}

/// Completes with the reason to disconnect after `time_max`, or earlier if other tasks are waiting
/// for the `held` memory.
pub(super) async fn stalled(held: &Reservation, time_max: Duration) -> Closed {
    let is_wanted = |waited| held.is_contended() || (waited >= SILENT_TIME_MAX && held.is_scarce());
    stalled_until(|waited| waited >= time_max || is_wanted(waited)).await
}

async fn stalled_until(is_over: impl Fn(Duration) -> bool) -> Closed {
    let began = Instant::now();
    loop {
        sleep(CONTENDED_TIME_MAX).await;
        if is_over(began.elapsed()) {
            return Closed::because("its request or response has held memory for too long");
        }
    }
}

pub(super) fn split(socket: Box<dyn Socket>, tcp: SharedStream) -> (FrameReader, FrameWriter) {
    let (input, output) = tokio::io::split(socket);
    let reader = FrameReader {
        input,
        tcp,
        buffer: BytesMut::new(),
        returned: None,
        drained_at: Instant::now(),
    };
    let (chunks, held, stall) = Default::default();
    (reader, FrameWriter { output, chunks, held, has_begun: false, stall })
}

pub(super) struct FrameReader {
    input: ReadHalf<Box<dyn Socket>>,
    tcp: SharedStream,
    /// Received bytes that are not consumed yet, starting with the next frame's size prefix.
    buffer: BytesMut,
    /// The frame passed to `put_back`, which the next read returns.
    returned: Option<Bytes>,
    /// When data last arrived on an empty socket. No unread request is older, unless the process
    /// was paused.
    pub(super) drained_at: Instant,
}

impl FrameReader {
    async fn fill(&mut self) -> Result<(), Closed> {
        self.buffer.reserve(READ_BYTES);
        if self.input.read_buf(&mut self.buffer).await? == 0 {
            Err(Closed::Disconnected)
        } else {
            Ok(())
        }
    }

    /// Waits until the next frame begins to arrive.
    pub(super) async fn wait_for_frame(&mut self) -> Result<(), Closed> {
        if self.returned.is_some() || self.has_more() {
            return Ok(());
        }
        if let Some(filled) = tokio::task::unconstrained(self.fill()).now_or_never() {
            return filled;
        }
        self.fill().await?;
        self.drained_at = Instant::now();
        Ok(())
    }

    pub(super) fn may_be_full(&self) -> bool {
        self.tcp.may_be_full()
    }

    async fn peek(&mut self, bytes: usize) -> Result<&[u8], Closed> {
        while self.buffer.len() < bytes {
            self.fill().await?;
        }
        Ok(&self.buffer[..bytes])
    }

    async fn next_size(&mut self) -> Result<usize, Closed> {
        let (size, key) = (
            self.peek(size_of::<u32>()).await?.get_u32() as usize,
            (Key::Produce as i16).to_be_bytes(),
        );
        let depends_on_key = (REQUEST_BYTES_MAX..=PRODUCE_BYTES_MAX).contains(&size);
        let is_other =
            depends_on_key && !self.peek(size_of::<u32>() + key.len()).await?.ends_with(&key);
        let limit = if is_other { REQUEST_BYTES_MAX } else { PRODUCE_BYTES_MAX };
        if size > limit {
            return Err(Closed::because(format!(
                "a request of {size} bytes is over the limit of {limit}; does the \
                 client speak another protocol, or TLS?"
            )));
        }
        Ok(size)
    }

    /// Reads the next frame. Returns `None` and leaves it unread if it exceeds
    /// [`SMALL_REQUEST_BYTES_MAX`].
    pub(super) async fn next_small(&mut self) -> Result<Option<Bytes>, Closed> {
        if self.returned.is_some() || self.next_size().await? > SMALL_REQUEST_BYTES_MAX {
            return Ok(self.returned.take());
        }
        self.read_body(&Reservation::default()).await.map(Some)
    }

    pub(super) async fn next(&mut self, budgets: &Budgets) -> Result<(Bytes, Reservation), Closed> {
        if let Some(frame) = self.next_small().await? {
            return Ok((frame, Reservation::default()));
        }
        let size = self.next_size().await?;
        let budget = if size > SHARE_BYTES { &budgets.huge_requests } else { &budgets.requests };
        let memory = budget.reserve(size).await;
        Ok((self.read_body(&memory).await?, memory))
    }

    async fn read_body(&mut self, held: &Reservation) -> Result<Bytes, Closed> {
        let size = self.buffer.get_u32() as usize;
        let mut frame = Vec::with_capacity(size).limit(size);
        frame.put((&mut self.buffer).take(size));
        while frame.has_remaining_mut() {
            let mut part = (&mut frame).limit(PART_BYTES);
            let read = async {
                while part.has_remaining_mut() {
                    if self.input.read_buf(&mut part).await? == 0 {
                        return Err(Closed::Disconnected);
                    }
                }
                Ok(())
            };
            tokio::select! {
                biased;
                read = read => read?,
                closed = stalled(held, TRANSFER_TIME_MAX) => return Err(closed),
            }
        }
        Ok(frame.into_inner().into())
    }

    /// Puts `frame` back, so that the next read returns it again.
    pub(super) fn put_back(&mut self, frame: Bytes) {
        self.returned = Some(frame);
    }

    /// Whether a part of the next frame has been read.
    pub(super) fn has_more(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Completes if the client disconnects. Reads a little ahead to notice that.
    pub(super) async fn closed(&mut self) {
        while self.buffer.len() < SMALL_REQUEST_BYTES_MAX {
            // Bypass tokio's cooperative scheduling, which could report a closed socket as not
            // ready.
            if tokio::task::unconstrained(self.fill()).await.is_err() {
                return;
            }
        }
        // The buffer is full, so reading cannot reach the end of the stream. Check the socket's
        // state instead. This registers no waker: callers poll it before each step of their work.
        poll_fn(|_| if self.tcp.has_client_left() { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

/// Shows whether a client has stopped reading its responses.
#[derive(Clone, Default)]
pub(super) struct WriteStall(Arc<AtomicBool>);

impl WriteStall {
    pub(super) fn set(&self, is_stalled: bool) {
        self.0.store(is_stalled, Ordering::Relaxed);
    }

    /// Completes with the reason to disconnect, once the stall keeps others from the `held` memory.
    pub(super) async fn blocks(&self, held: &Reservation) -> Closed {
        stalled_until(|_| self.0.load(Ordering::Relaxed) && held.is_contended()).await
    }
}

pub(super) struct FrameWriter {
    output: WriteHalf<Box<dyn Socket>>,
    chunks: VecDeque<Bytes>,
    /// The memory of buffered Produce responses.
    held: Vec<Reservation>,
    /// The first byte of the next message has already been buffered.
    has_begun: bool,
    stall: WriteStall,
}

impl FrameWriter {
    pub(super) fn stall(&self) -> WriteStall {
        self.stall.clone()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Buffers the first byte of the next message early, to probe the connection. That byte belongs
    /// to the size prefix, and is 0 for any message below 16 MiB.
    pub(super) fn begin_early(&mut self) {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.chunks.push_back(Bytes::from_static(&[0]));
        }
    }

    /// Writes a message's final tagged fields, and buffers it behind its size prefix.
    pub(super) fn push(&mut self, mut message: Writer) -> Result<(), Closed> {
        message.tags();
        let (size, chunks) = ((message.size() as u32).to_be_bytes(), message.into_chunks());
        let sent: &[u8] = if std::mem::take(&mut self.has_begun) { &[0] } else { &[] };
        let size =
            size.strip_prefix(sent).ok_or_else(|| Closed::because("a response is too large"))?;
        self.chunks.push_back(Bytes::copy_from_slice(size));
        self.chunks.extend(chunks.into_iter().filter(|chunk| !chunk.is_empty()));
        Ok(())
    }

    pub(super) async fn send(&mut self, message: Writer, held: &Reservation) -> Result<(), Closed> {
        self.push(message)?;
        self.flush_until(|| stalled(held, TRANSFER_TIME_MAX)).await
    }

    /// Keeps `memory` until the buffered messages are sent.
    pub(super) fn hold(&mut self, memory: Option<Reservation>) {
        self.held.extend(memory);
    }

    pub(super) fn holds_memory(&self) -> bool {
        !self.held.is_empty()
    }

    /// Sends the buffered Produce responses. They, and those in the queue, hold `partitions`.
    pub(super) async fn flush(&mut self, partitions: &Budget) -> Result<(), Closed> {
        let is_over = |waited| waited >= TRANSFER_TIME_MAX || partitions.is_contended();
        self.flush_until(|| stalled_until(is_over)).await
    }

    async fn flush_until<F: Future<Output = Closed>>(
        &mut self,
        stall: impl Fn() -> F,
    ) -> Result<(), Closed> {
        let shown = self.stall();
        loop {
            let show = async {
                sleep(CONTENDED_TIME_MAX).await;
                shown.set(true);
            };
            tokio::select! {
                biased;
                written = self.write_part() => written?,
                (closed, ()) = join(stall(), show) => return Err(closed),
            }
            shown.set(false);
            if self.chunks.is_empty() {
                self.held.clear();
                return Ok(());
            }
        }
    }

    /// Writes at least [`PART_BYTES`], or all that is buffered.
    async fn write_part(&mut self) -> io::Result<()> {
        let mut part_bytes = 0;
        while !self.chunks.is_empty() && part_bytes < PART_BYTES {
            let slices = self.chunks.iter().take(SLICES_MAX).map(|chunk| IoSlice::new(chunk));
            let slices = Vec::from_iter(slices);
            let mut written = self.output.write_vectored(&slices).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            part_bytes += written;
            while let Some(chunk) = self.chunks.front_mut() {
                if written < chunk.len() {
                    chunk.advance(written);
                    break;
                }
                written -= chunk.len();
                self.chunks.pop_front();
            }
        }
        self.output.flush().await
    }
}
