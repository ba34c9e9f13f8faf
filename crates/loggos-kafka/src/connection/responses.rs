//! Sends the responses of a connection in the order of its requests.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use loggos_gateway_common::pauses::ProcessPauses;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::frames::{Closed, FrameWriter, WriteStall};
use crate::api::StartedProduce;
use crate::budget::{Budget, Reservation};
use crate::wire::Writer;

/// A connection is not read from while this many of its batches are unanswered.
const UNANSWERED_MAX: usize = 256;
/// How long a `NotLeaderOrFollower` response may be held back, to be sent together with the
/// responses to later pipelined requests.
const GATHER_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) enum Response {
    /// A complete response, with the memory reserved for it.
    Ready(Reservation),
    /// A Produce response, whose body is written once all its appends have finished.
    Produce(StartedProduce, Option<Reservation>),
    /// Sends only the first byte of the next response, to detect a closed socket.
    Probe,
}

type Queued = (Response, Writer, OwnedSemaphorePermit, Option<Arc<()>>);

pub(super) struct Responses {
    queue: mpsc::UnboundedSender<Queued>,
    room: Arc<Semaphore>,
    /// Counts the queued responses that refuse a batch: each holds a clone until it reaches the
    /// write buffer.
    queued_refusals: Arc<()>,
    held_until: watch::Receiver<Option<Instant>>,
    stall: WriteStall,
}

/// The receiving end of the [`Responses`] queue.
pub(super) struct Outbox {
    queue: mpsc::UnboundedReceiver<Queued>,
    held_until: watch::Sender<Option<Instant>>,
}

impl Responses {
    pub(super) fn new(stall: WriteStall) -> (Responses, Outbox) {
        let ((queue, receiver), (holder, held_until)) =
            (mpsc::unbounded_channel(), watch::channel(None));
        let room = Arc::new(Semaphore::new(UNANSWERED_MAX));
        let responses =
            Responses { queue, room, queued_refusals: Arc::default(), held_until, stall };
        (responses, Outbox { queue: receiver, held_until: holder })
    }

    /// Whether a response that refuses a batch is still queued or held back, so the client cannot
    /// have seen it.
    pub(super) fn holds_refusals(&self) -> bool {
        Arc::strong_count(&self.queued_refusals) > 1
            || self.held_until.borrow().is_some_and(|until| Instant::now() < until)
    }

    /// Waits for space in the response queue, and reserves it for a request with this many batches.
    pub(super) async fn take_turn(&self, batches: usize) -> OwnedSemaphorePermit {
        let turn = self.room.clone().acquire_many_owned(batches.clamp(1, UNANSWERED_MAX) as u32);
        turn.await.expect("the semaphore is never closed")
    }

    /// Like [`Responses::take_turn`], for a request that holds memory. Fails if others need that
    /// while the client does not read.
    pub(super) async fn take_turn_holding(
        &self,
        batches: usize,
        held: &Reservation,
    ) -> Result<OwnedSemaphorePermit, Closed> {
        tokio::select! {
            biased;
            turn = self.take_turn(batches) => Ok(turn),
            closed = self.stall.blocks(held) => Err(closed),
        }
    }

    /// Waits until all earlier requests are answered.
    pub(super) async fn drained(&self, held: &Reservation) -> Result<(), Closed> {
        self.take_turn_holding(UNANSWERED_MAX, held).await.map(drop)
    }

    /// Sends the first byte of the next response, once all earlier requests are answered.
    pub(super) async fn probe(&self) {
        self.push(Response::Probe, Writer::new(0, false), self.take_turn(UNANSWERED_MAX).await);
    }

    pub(super) fn push(&self, response: Response, out: Writer, turn: OwnedSemaphorePermit) {
        let refusal = matches!(&response, Response::Produce(started, _) if started.has_refusal())
            .then(|| self.queued_refusals.clone());
        // Sending fails only if the connection is already closing, so the error is ignored.
        _ = self.queue.send((response, out, turn, refusal));
    }
}

/// Sends the queued responses until the queue is closed and empty. Responses that are ready
/// together share a write.
///
/// A *refusal* is a response that redirects the client to another leader. The refusals of pipelined
/// requests are held back and sent together: a client switches leaders at the first one, and would
/// send newer batches there ahead of those that are still unanswered.
pub(super) async fn send_all(
    Outbox { mut queue, held_until }: Outbox,
    mut writer: FrameWriter,
    pauses: &ProcessPauses,
    partitions: &Budget,
) -> Result<(), Closed> {
    let (mut awaits_retry, mut gathers_until, mut probed_for) = (false, None, None);
    // The last process pause after which refusals were sent. Holding back further ones would only
    // delay their retries.
    let mut released_for = None;
    while let Some((response, mut out, _turn, _refusal)) =
        flush_before(&mut writer, partitions, gathers_until, queue.recv()).await?
    {
        match response {
            Response::Ready(memory) => {
                if gathers_until.take().is_some() {
                    released_for = pauses.settled_at();
                }
                if writer.holds_memory() {
                    writer.flush(partitions).await?;
                }
                writer.send(out, &memory).await?;
            }
            Response::Probe => {
                // Send the probe at once, unless the connection was already probed after this
                // pause.
                gathers_until.take_if(|_| probed_for != pauses.settled_at());
                writer.begin_early();
            }
            Response::Produce(started, memory) => {
                let has_backlog = started.throttle.has_delayed_others;
                let finished = started.finish(&mut awaits_retry, &mut out);
                let finished =
                    flush_before(&mut writer, partitions, gathers_until, finished).await??;
                let Some(is_refusal) = finished else { continue };
                // Just after a process pause, probe the connection, and wait for the TCP reset that
                // a disconnected client would send.
                if let Some(at) = pauses.settled_at().filter(|at| Instant::now() < *at) {
                    probed_for = Some(at);
                    writer.begin_early();
                    flush_before(&mut writer, partitions, None, sleep_until(at)).await?;
                }
                writer.push(out)?;
                writer.hold(memory);
                let now = Instant::now();
                let begins = || is_refusal.then(|| now + GATHER_TIME_MAX);
                // Keep holding refusals back just after a process pause, because more requests may
                // still be in the client's send buffer.
                let follows_pause = || {
                    pauses
                        .settled_at()
                        .is_some_and(|at| now < at + GATHER_TIME_MAX && released_for != Some(at))
                };
                gathers_until = gathers_until
                    .or_else(begins)
                    .filter(|_| has_backlog || !queue.is_empty() || follows_pause());
            }
        }
        held_until.send_if_modified(|held| std::mem::replace(held, gathers_until) != gathers_until);
    }
    writer.flush(partitions).await
}

/// Awaits `next`. Flushes the buffered responses first, unless `next` is ready immediately or by
/// `deadline`.
async fn flush_before<F: Future>(
    writer: &mut FrameWriter,
    partitions: &Budget,
    deadline: Option<Instant>,
    next: F,
) -> Result<F::Output, Closed> {
    let mut next = pin!(next);
    if !writer.is_empty() {
        let ready = match deadline.filter(|at| Instant::now() < *at) {
            Some(at) => timeout_at(at, next.as_mut()).await.ok(),
            None => next.as_mut().now_or_never(),
        };
        if let Some(ready) = ready {
            return Ok(ready);
        }
        writer.flush(partitions).await?;
    }
    Ok(next.await)
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::budget::{Budgets, SHARE_BYTES};

    #[tokio::test(start_paused = true)]
    async fn a_request_loses_its_memory_only_behind_responses_that_are_not_read() {
        let stall = WriteStall::default();
        let (responses, _outbox) = Responses::new(stall.clone());
        let _unanswered = responses.take_turn(1).await;
        let budgets = Budgets::new(&Default::default()).share();
        let contended = budgets.requests.reserve(SHARE_BYTES).await;
        let drained = |held| timeout(Duration::from_mins(1), responses.drained(held));
        assert!(drained(&contended).await.is_err(), "the cluster may be slow");
        stall.set(true);
        assert!(drained(&contended).await.unwrap().is_err());
    }
}
