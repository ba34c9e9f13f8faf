//! Sends the responses of a connection in the order of its requests.

use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use super::frames::{Closed, FrameWriter};
use crate::api::StartedProduce;
use crate::budget::Reservation;
use crate::pauses::ProcessPauses;
use crate::wire::Writer;

/// A connection is not read from while this many of its batches are unanswered.
const UNANSWERED_MAX: usize = 256;

pub(super) enum Response {
    /// The body is written, and occupies this memory.
    Ready(Reservation),
    /// The body is written once these batches have an outcome.
    Produce(StartedProduce),
    /// Only the first byte of the next response.
    Probe,
}

type Queued = (Response, Writer, OwnedSemaphorePermit);

pub(super) struct Responses {
    queue: mpsc::UnboundedSender<Queued>,
    room: Arc<Semaphore>,
}

impl Responses {
    pub(super) fn new() -> (Responses, mpsc::UnboundedReceiver<Queued>) {
        let (queue, receiver) = mpsc::unbounded_channel();
        (Responses { queue, room: Arc::new(Semaphore::new(UNANSWERED_MAX)) }, receiver)
    }

    /// Waits until there is room for a request with this many batches.
    pub(super) async fn take_turn(&self, batches: usize) -> OwnedSemaphorePermit {
        let turn = self.room.clone().acquire_many_owned(batches.clamp(1, UNANSWERED_MAX) as u32);
        turn.await.expect("the semaphore is never closed")
    }

    /// Waits until all earlier requests are answered.
    pub(super) async fn drained(&self) {
        drop(self.take_turn(UNANSWERED_MAX).await);
    }

    /// Sends the first byte of the next response, once all earlier requests are answered.
    pub(super) async fn probe(&self) {
        self.push(Response::Probe, Writer::new(0, false), self.take_turn(UNANSWERED_MAX).await);
    }

    pub(super) fn push(&self, response: Response, out: Writer, turn: OwnedSemaphorePermit) {
        // The receiver is dropped only together with the connection.
        _ = self.queue.send((response, out, turn));
    }
}

/// Runs until the queue is closed and empty. Responses that are ready together share a write.
pub(super) async fn send_all(
    mut queue: mpsc::UnboundedReceiver<Queued>,
    mut writer: FrameWriter,
    pauses: &ProcessPauses,
) -> Result<(), Closed> {
    let mut awaits_retry = false;
    while let Some((response, mut out, _turn)) = flush_before(&mut writer, queue.recv()).await? {
        match response {
            Response::Ready(memory) => writer.send(out, &memory).await?,
            Response::Probe => writer.begin_early(),
            Response::Produce(started) => {
                if flush_before(&mut writer, started.finish(&mut awaits_retry, &mut out)).await?? {
                    // The requests behind this one wait after a pause. An earlier refusal would
                    // send the client's newer batches to the next leader, ahead of their retries.
                    if let Some(at) = pauses.settled_at().filter(|at| Instant::now() < *at) {
                        writer.begin_early();
                        flush_before(&mut writer, sleep_until(at)).await?;
                    }
                    writer.push(out)?;
                }
            }
        }
    }
    writer.flush(&Reservation::default()).await
}

/// Awaits `next`, but sends the buffered responses first if it is not ready.
async fn flush_before<F: Future>(writer: &mut FrameWriter, next: F) -> Result<F::Output, Closed> {
    let mut next = pin!(next);
    if !writer.is_empty() {
        if let Some(ready) = next.as_mut().now_or_never() {
            return Ok(ready);
        }
        writer.flush(&Reservation::default()).await?;
    }
    Ok(next.await)
}
