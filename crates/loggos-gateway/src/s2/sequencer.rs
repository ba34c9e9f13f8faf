//! The one task of a gateway that appends to a stream, for all of its clients.
//!
//! A record's timestamp depends on the record before it, and must be in the bytes that are stored.
//! So the sequencer knows the end of its stream, builds a [`Round`] on it, and appends that on the
//! condition that the log still ends there. The state machine checks the condition. If it fails,
//! the round has no effect and is rebuilt.
//!
//! With conditions alone, a busy gateway would always win. So a sequencer first raises the fence of
//! the log, which stops other sequencers. A fenced sequencer waits before it takes the stream back.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use loggos_client::{AppendError, AppendOptions, Client, FenceToken, Position, ReadLevel};
use loggos_protocol::APPEND_RECORDS_MAX;
use s2_api::v1::error::ErrorCode;
use s2_common::config::{OptionalStreamConfig, TimestampingConfig};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::catalog::{Phase, StreamEnd};
use super::clock::now_ms;
use super::error::{S2Error, S2Result};
use super::record::{Effects, Input, ROUND_BYTES_MAX, timestamp_of};
use super::round::{Outcome, Round};
use super::store::{Store, StreamRef, nonce};
use crate::common::limits::{OPERATION_TIME_MAX, QUEUED_BYTES_MAX};

/// The memory charged for a job in addition to its records.
const JOB_BYTES: u32 = 1024;
/// A sequencer without work ends after this long.
const IDLE_MAX: Duration = Duration::from_mins(1);
/// A fenced sequencer backs off for a multiple, in this range, of the time it took to acquire the
/// stream.
const BACKOFF_FACTORS: std::ops::Range<u64> = 2..8;
/// Caps the acquisition time used for the backoff, because it may have included a failover.
const TAKE_TIME_MAX: Duration = Duration::from_millis(250);

/// How full one append to a log is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoundSize {
    bytes: usize,
    records: usize,
}

impl RoundSize {
    /// Adds the inputs' size, and returns whether the round still fits. The first inputs always do.
    pub(super) fn add(&mut self, inputs: &[Input]) -> bool {
        let is_first = self.records == 0;
        self.bytes += inputs.iter().map(|input| input.bytes).sum::<usize>();
        self.records += inputs.iter().map(|input| input.records.len()).sum::<usize>();
        is_first || (self.bytes <= ROUND_BYTES_MAX && self.records <= APPEND_RECORDS_MAX)
    }
}

/// Inputs of one client, which fit one round.
#[derive(Debug)]
struct Job {
    inputs: Arc<[Input]>,
    deadline: Instant,
    reply: oneshot::Sender<S2Result<Outcome>>,
    /// Counts the job against the queues' memory budget, even after its client disconnects.
    _permit: OwnedSemaphorePermit,
}

type Queues = HashMap<u64, mpsc::UnboundedSender<Job>>;

/// The sequencers of a gateway, by the ids of their streams.
#[derive(Clone, Debug)]
pub(super) struct Sequencers {
    store: Arc<Store>,
    queues: Arc<Mutex<Queues>>,
    /// The memory budget shared by all queues, in bytes.
    room: Arc<Semaphore>,
}

impl Sequencers {
    pub(super) fn new(store: Arc<Store>) -> Sequencers {
        Sequencers {
            store,
            queues: Arc::default(),
            room: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
        }
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends inputs that fit one round, in their order.
    pub(super) async fn append(
        &self,
        stream: StreamRef,
        inputs: Arc<[Input]>,
    ) -> S2Result<Outcome> {
        let bytes = inputs.iter().map(|input| input.bytes + size_of_val(&input.records[..]));
        let room = self.room.clone().acquire_many_owned(bytes.sum::<usize>() as u32 + JOB_BYTES);
        let Ok(Ok(_permit)) = timeout(OPERATION_TIME_MAX, room).await else {
            return Err(S2Error::new(ErrorCode::RateLimited, "too many appends are waiting"));
        };
        let (reply, outcome) = oneshot::channel();
        let job = Job { inputs, deadline: Instant::now() + OPERATION_TIME_MAX, reply, _permit };
        let sent = self.queues().entry(stream.id).or_insert_with(|| self.start(stream)).send(job);
        sent.map_err(|_| S2Error::draining())?;
        outcome.await.map_err(|_| S2Error::draining().after_effect())?
    }

    fn start(&self, stream: StreamRef) -> mpsc::UnboundedSender<Job> {
        let (queue, jobs) = mpsc::unbounded_channel();
        tokio::spawn(self.clone().serve(stream, jobs));
        queue
    }

    async fn serve(self, stream: StreamRef, mut jobs: mpsc::UnboundedReceiver<Job>) {
        let (store, id) = (self.store.clone(), stream.id);
        let mut sequencer = Sequencer { store, stream, tenure: None, take_time: Duration::ZERO };
        let mut waiting = VecDeque::new();
        loop {
            waiting.extend(std::iter::from_fn(|| jobs.try_recv().ok()));
            if !waiting.is_empty() {
                sequencer.serve_round(&mut waiting).await;
            } else if let Ok(job) = timeout(IDLE_MAX, jobs.recv()).await {
                waiting.extend(job);
            } else {
                // Jobs are sent under this lock, so none is lost.
                let mut queues = self.queues();
                if jobs.is_empty() {
                    queues.remove(&id);
                    break;
                }
            }
        }
        sequencer.retire().await;
    }
}

/// A sequencer's state while it holds the stream's fence.
#[derive(Debug)]
struct Tenure {
    log: Client,
    fence: FenceToken,
    end: StreamEnd,
    timestamping: TimestampingConfig,
}

struct Sequencer {
    store: Arc<Store>,
    stream: StreamRef,
    tenure: Option<Tenure>,
    take_time: Duration,
}

impl Sequencer {
    /// Tries to append one round from the front of the queue, and replies to the finished jobs.
    async fn serve_round(&mut self, waiting: &mut VecDeque<Job>) {
        let now = Instant::now();
        let late = waiting.iter().take_while(|job| job.deadline <= now).count();
        // Send errors are ignored here and below: they only mean that the client disconnected.
        for job in waiting.drain(..late) {
            let why = "the append timed out while waiting behind others";
            _ = job.reply.send(Err(S2Error::new(ErrorCode::TransactionConflict, why)));
        }
        waiting.retain(|job| !job.reply.is_closed());
        let mut size = RoundSize::default();
        let count = waiting.iter().take_while(|job| size.add(&job.inputs)).count();
        if count == 0 {
            return assert!(waiting.is_empty(), "every job fits a round");
        }
        match self.append(&waiting.make_contiguous()[..count]).await {
            Ok(Some(outcomes)) => {
                let answers = waiting.drain(..count).zip(outcomes);
                answers.for_each(|(job, outcome)| _ = job.reply.send(Ok(outcome)));
            }
            Ok(None) => {
                let std::ops::Range { start, end } = BACKOFF_FACTORS;
                sleep(self.take_time * (start + nonce() % (end - start)) as u32).await;
            }
            Err(error) => {
                waiting.drain(..count).for_each(|job| _ = job.reply.send(Err(error.clone())));
            }
        }
    }

    /// Appends the jobs. Returns `None`, with nothing appended, if another gateway has the stream.
    async fn append(&mut self, jobs: &[Job]) -> S2Result<Option<Vec<Outcome>>> {
        let is_live = self.store.catalog.cached().live_stream(&self.stream.key).is_ok();
        if self.tenure.is_none() || !is_live {
            let began = Instant::now();
            self.tenure = self.take_stream().await?;
            self.take_time = began.elapsed().min(TAKE_TIME_MAX);
        }
        // The tenure is restored below only if the end of the stream is still known.
        let Some(mut tenure) = self.tenure.take() else { return Ok(None) };
        let mut round = Round::new(tenure.end.clone(), tenure.timestamping, now_ms());
        // While the stream was being taken, a client may have left and retried elsewhere.
        let add = |job: &Job| round.add(if job.reply.is_closed() { &[] } else { &job.inputs });
        let outcomes = jobs.iter().map(add).collect();
        let (records, end, effects) = round.finish();
        if records.is_empty() {
            // There is nothing to append, but rejections must not be based on a stale end either.
            let log = self.store.find_log(&self.stream).await?.ok_or_else(S2Error::no_stream)?;
            if (log.status.fence, log.status.tail) != (tenure.fence.0, end.tail) {
                return Ok(None);
            }
        } else {
            let (if_tail, fence) = (Some(Position(tenure.end.tail)), Some(tenure.fence));
            match tenure.log.append_if(AppendOptions { if_tail, fence }, &records).await {
                Err(AppendError::TailMoved { .. } | AppendError::Fenced { .. }) => return Ok(None),
                appended => appended?,
            };
        }
        // If this fails, the next tenure finishes the work from the last record. That is not enough
        // to acknowledge a fence command, because the record may expire first.
        self.carry_out(&end, effects).await.map_err(S2Error::after_effect)?;
        tenure.end = end;
        self.tenure = Some(tenure);
        Ok(Some(outcomes))
    }

    /// Raises the fence, then reads the stream's end. Returns `None` if another gateway intervened.
    async fn take_stream(&self) -> S2Result<Option<Tenure>> {
        let Sequencer { store, stream, .. } = self;
        let log = store.open_log(stream).await?;
        let Some((fence, tail)) = log.raise_fence().await? else { return Ok(None) };
        // The last record of an idle stream may be in the tier, which appends must not wait for.
        let is_saved = store.peek(stream, |entry| entry.knows_end(tail)) == Some(true);
        // Read the record before reading the catalog. It is trimmed only after its effects are
        // saved there, so one of the two reads sees them.
        let last = if is_saved { None } else { log.record_before(tail).await? };
        let entry = store.live_entry(stream).await?;
        if let Phase::Expiring { .. } = entry.phase {
            store.advance(stream, entry.phase, Phase::Active).await?;
            return Ok(None);
        }
        if entry.saved.tail > tail {
            if entry.saved.tail > log.client.tail(ReadLevel::ReadIndex).await?.0 {
                // After a restore, the catalog may be newer than the log. Reset the saved tail.
                let reset = store.edit(stream, |now| {
                    now.saved.tail = if now.saved == entry.saved { 0 } else { now.saved.tail };
                });
                reset.await?;
            }
            return Ok(None);
        }
        if is_saved && !entry.knows_end(tail) {
            return Ok(None);
        }
        store.sync_retention(stream, &log, &entry).await?;
        let effects = match entry.saved_trim {
            Some(trim_before @ 1..) if is_saved => {
                Some(Effects { token: entry.saved.token.clone(), trim_before })
            }
            _ => last.as_ref().and_then(|last| Effects::of(&last.headers)),
        };
        let end = StreamEnd {
            tail,
            timestamp: last.as_ref().map_or(entry.saved.timestamp, timestamp_of),
            token: effects.as_ref().map_or(entry.saved.token, |effects| effects.token.clone()),
        };
        let timestamping = OptionalStreamConfig::try_from(entry.config)?.timestamping.into();
        self.carry_out(&end, effects).await?;
        Ok(Some(Tenure { log: log.client, fence, end, timestamping }))
    }

    /// Saves the fencing token, then trims. Nothing is appended after `end` until both are done.
    async fn carry_out(&self, end: &StreamEnd, effects: Option<Effects>) -> S2Result<()> {
        let Some(Effects { trim_before, .. }) = effects else { return Ok(()) };
        self.save(end, trim_before).await?;
        self.store.trim(&self.stream, trim_before).await
    }

    async fn save(&self, end: &StreamEnd, trim_before: u64) -> S2Result<()> {
        let saved = self.store.edit(&self.stream, |entry| {
            if entry.saved.tail < end.tail {
                (entry.saved, entry.saved_trim) = (end.clone(), Some(trim_before));
            }
        });
        saved.await.map(drop)
    }

    /// Saves the stream's end, so that it is known after its records expire or move to the tier.
    async fn retire(self) {
        // Without a tenure, the last round may be unfinished. Taking the stream completes it.
        let finished = match self.tenure {
            Some(ref tenure) => self.save(&tenure.end, 0).await,
            None => match self.take_stream().await {
                Ok(Some(tenure)) => self.save(&tenure.end, 0).await,
                other => other.map(drop),
            },
        };
        if let Some(error) = finished.err().filter(|error| !error.is_gone()) {
            tracing::warn!(?error, "failed to save the end of an idle S2 stream");
        }
    }
}
