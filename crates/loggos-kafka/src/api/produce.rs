//! Produce: appends each batch atomically, and acknowledges it once it is durable on a quorum.

mod appender;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_client::AppendChain;
use loggos_protocol::transaction::GroupSet;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use self::appender::Appender;
use self::throttle::Throttle;
use super::describe_cluster::write_brokers;
use super::first_batches::FirstBatches;
use crate::app::App;
use crate::brokers::Broker;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::records::Batch;
use crate::transactions::TransactionalId;
use crate::wire::{Decoded, Reader, Writer};

/// Limits the decompressed size of a request's batches, and thus its CPU time. [`INFLATION_MAX`]
/// raises the limit for large requests.
const INFLATED_BYTES_MAX: usize = 128 << 20;
/// A request may decompress to this multiple of its size, even beyond [`INFLATED_BYTES_MAX`].
const INFLATION_MAX: usize = 32;
/// Shorter timeouts are raised to this. Some clients send a tiny one, because Kafka ignores the
/// timeout unless it waits for replicas.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// A value for each partition of each topic.
type ByPartition<T> = Vec<(String, Vec<(i32, T)>)>;

/// The partitions with a refused batch that the client must retry. Batches that were already
/// pipelined for these partitions are refused too, so that they cannot overtake the retry.
pub(crate) type RefusedPartitions = BTreeMap<String, BTreeSet<i32>>;

pub(crate) struct Produce {
    /// Why all of the request's batches are rejected.
    refusal: Option<Failure>,
    transactional_id: Option<String>,
    /// Whether a transactional batch adds its partition to the transaction by itself (KIP-890).
    joins: bool,
    pub(crate) wants_response: bool,
    wants_replicas: bool,
    pub(crate) timeout: Duration,
    topics: ByPartition<Bytes>,
}

struct Appended {
    offset: i64,
    /// The records' timestamp, if the topic assigns it.
    append_time_ms: Option<i64>,
}

/// The task that awaits one append. It keeps running if the client disconnects, as a producer with
/// `acks=0` may do.
struct Appending {
    task: JoinHandle<Result<Appended, Failure>>,
    /// Whether the batch relies on its connection's chain to stay in order.
    is_chained: bool,
}

impl Produce {
    pub(crate) fn decode(input: &mut Reader) -> Decoded<Produce> {
        let transactional_id = input.since(3, Reader::nullable_string)?;
        let (acks, timeout_ms) = (input.i16()?, input.i32()?);
        let partition =
            |input: &mut Reader| Ok((input.i32()?, input.nullable_bytes()?.unwrap_or_default()));
        let topics = input.structs(|input| Ok((input.topic_name()?, input.structs(partition)?)))?;
        let refusal = match &transactional_id {
            None => Some(Code::UnsupportedVersion.because("Produce needs version 3 or later")),
            _ if (-1..=1).contains(&acks) => None,
            _ => Some(Code::InvalidRequiredAcks.because("acks must be 0, 1 or all")),
        };
        let timeout = Duration::from_millis(timeout_ms.max(0) as u64).max(TIMEOUT_MIN);
        Ok(Produce {
            refusal,
            transactional_id: transactional_id.flatten().filter(|id| !id.is_empty()),
            joins: input.version >= 12,
            wants_response: acks != 0,
            wants_replicas: acks == -1,
            timeout,
            topics,
        })
    }

    /// A topic without partitions counts as one, because it takes memory too.
    pub(crate) fn batch_count(&self) -> usize {
        self.topics.iter().map(|(_, partitions)| partitions.len().max(1)).sum()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.topics
            .iter()
            .flat_map(|(_, partitions)| partitions)
            .map(|(_, batch)| batch.len())
            .sum()
    }

    /// The Paxos groups of the request's partitions, as far as they are cached.
    fn groups(&self, app: &App) -> GroupSet {
        let logs = self.topics.iter().flat_map(|(name, partitions)| {
            let topic = app.topics.cached(name);
            partitions.iter().filter_map(move |(index, _)| topic.as_ref()?.log(*index))
        });
        logs.map(|log| log.group()).collect()
    }

    /// Queues the batches in order. After an error, the connection must be closed. `chain` links
    /// the connection's batches that may be retried but have no sequence numbers.
    pub(crate) async fn start(
        self,
        caller: &Caller,
        first_batches: &mut FirstBatches,
        (refused, chain): (&mut RefusedPartitions, &AppendChain),
        received_at: Instant,
    ) -> Result<StartedProduce, Failure> {
        let began_at = Instant::now();
        let queue_deadline = began_at + self.timeout * 3 / 4;
        let mut appender = Appender {
            caller,
            began_at,
            // A client with `acks=0` never retries, so its requests cannot become stale.
            received_at: self.wants_response.then_some(received_at),
            quota_deadline: self.wants_response.then_some(queue_deadline),
            queue_deadline,
            chain: self.wants_response.then_some(chain),
            throttle: Throttle::default(),
            is_stale: false,
            wants_replicas: self.wants_replicas,
            inflated_bytes: 0,
            inflated_bytes_max: INFLATED_BYTES_MAX.max(self.bytes() * INFLATION_MAX),
            has_producers: None,
            transaction: self.transactional_id.as_ref().map(|id| TransactionalId::new(caller, id)),
            joined: (self.joins && self.transactional_id.is_some())
                .then(|| self.groups(&caller.app)),
        };
        let mut topics = Vec::with_capacity(self.topics.len());
        for (name, partitions) in self.topics {
            let mut started = Vec::with_capacity(partitions.len());
            for (index, bytes) in partitions {
                let producer = Batch::producer_of(&bytes);
                let verdict = match producer {
                    Some(producer) => first_batches.admit((&name, index), producer).await?,
                    None => None,
                };
                let appending = match &self.refusal {
                    Some(refusal) => Err(refusal.clone()),
                    None if refused.get(&name).is_some_and(|of| of.contains(&index)) => {
                        Err(Code::NotLeaderOrFollower.because("an earlier batch must come first"))
                    }
                    None => appender.queue(&name, index, &bytes, verdict).await,
                };
                // Block the partition only for non-idempotent producers. Sequence numbers already
                // keep idempotent batches in order.
                let is_retried = self.wants_response && producer.is_none();
                if is_retried && is_refusal(&appending) {
                    refused.entry(name.clone()).or_default().insert(index);
                }
                started.push((index, appending));
            }
            topics.push((name, started));
        }
        let deadline = Instant::now() + self.timeout;
        let (Appender { throttle, is_stale, .. }, app) = (appender, caller.app.clone());
        Ok(StartedProduce {
            app,
            listener: caller.listener,
            throttle,
            is_stale,
            wants_response: self.wants_response,
            deadline,
            topics,
        })
    }
}

/// A request whose batches are queued.
pub(crate) struct StartedProduce {
    app: Arc<App>,
    listener: usize,
    pub(crate) throttle: Throttle,
    /// Whether a batch was refused because the request arrived before this broker's leader epoch
    /// began.
    pub(crate) is_stale: bool,
    wants_response: bool,
    deadline: Instant,
    topics: ByPartition<Result<Appending, Failure>>,
}

impl StartedProduce {
    /// Whether a batch was refused before it was queued, and must be sent again.
    pub(crate) fn has_refusal(&self) -> bool {
        let mut batches = self.topics.iter().flat_map(|(_, partitions)| partitions);
        batches.any(|(_, appending)| is_refusal(appending))
    }

    /// Waits for all appends and writes the response. Returns whether any batch failed with
    /// `NotLeaderOrFollower`, or `None` with `acks=0`. After an error the connection must be
    /// closed, which is the only way to report a failure with `acks=0`.
    ///
    /// `awaits_retry` is set once a batch on this connection fails with a retriable error. A later
    /// sequence gap then closes the connection too, so that the producer resends its batches in
    /// order. Reporting the gap would make it resend batches of unknown outcome under a new
    /// producer epoch.
    pub(crate) async fn finish(
        self,
        awaits_retry: &mut bool,
        out: &mut Writer,
    ) -> Result<Option<bool>, Failure> {
        let mut topics = Vec::with_capacity(self.topics.len());
        for (name, partitions) in self.topics {
            let mut outcomes = Vec::with_capacity(partitions.len());
            for (index, appending) in partitions {
                let outcome = outcome(appending, self.deadline).await;
                match Code::of(&outcome).counted() {
                    Code::NotLeaderOrFollower
                    | Code::RequestTimedOut
                    | Code::KafkaStorageError
                    | Code::NotEnoughReplicas
                    | Code::CorruptMessage => *awaits_retry = true,
                    code @ Code::OutOfOrderSequenceNumber if *awaits_retry => {
                        return Err(code.because("a producer must first retry an earlier batch"));
                    }
                    _ => {}
                }
                match outcome {
                    Err(failure) if !self.wants_response => return Err(failure),
                    outcome => outcomes.push((index, outcome)),
                }
            }
            topics.push((name, outcomes));
        }
        let mut outcomes = topics.iter().flat_map(|(_, outcomes)| outcomes);
        let is_refusal = outcomes.any(|(_, of)| Code::of(of) == Code::NotLeaderOrFollower);
        let mut leaders = BTreeMap::new();
        out.structs(topics, |out, (name, outcomes)| {
            out.string(&name);
            out.structs(outcomes, |out, (index, outcome)| {
                let is_redirect =
                    out.version >= 10 && Code::of(&outcome) == Code::NotLeaderOrFollower;
                write_outcome(out, (index, outcome));
                if is_redirect
                    && let Some((leader, epoch)) = current_leader(&self.app, &name, index)
                {
                    out.tagged_field(|out| {
                        out.i32(leader.id);
                        out.i32(epoch);
                        out.tags();
                    });
                    leaders.insert(leader.id, leader);
                }
            });
        });
        out.since(1, |out| out.i32(self.throttle.time_ms()));
        if !leaders.is_empty() {
            let leaders = Vec::from_iter(leaders.into_values());
            out.tagged_field(|out| write_brokers(out, &leaders, self.listener, 0));
        }
        Ok(self.wants_response.then_some(is_refusal))
    }
}

/// Returns a partition's leader and leader epoch, or `None` until that broker has begun its epoch.
fn current_leader(app: &App, topic: &str, index: i32) -> Option<(Broker, i32)> {
    let topic = app.topics.cached(topic)?;
    let group = topic.log(index)?.group();
    let (named, claim) = (app.brokers.leader_of(group)?, app.brokers.claim_of(group)?);
    (named.id == claim.broker).then_some((named, topic.leader_epoch(claim.epoch)))
}

/// Whether a batch was turned away for a reason that may have passed when the next one arrives.
fn is_refusal(appending: &Result<Appending, Failure>) -> bool {
    matches!(Code::of(appending), Code::NotLeaderOrFollower | Code::NotEnoughReplicas)
}

/// A chained batch is awaited beyond the `deadline`, until the cluster's client gives up on it.
/// Otherwise it and its successors could still succeed, and its retry would land behind them.
async fn outcome(
    appending: Result<Appending, Failure>,
    deadline: Instant,
) -> Result<Appended, Failure> {
    let Appending { task, is_chained } = appending?;
    match if is_chained { Ok(task.await) } else { timeout_at(deadline, task).await } {
        Ok(Ok(outcome)) => outcome,
        _ => Err(Code::RequestTimedOut.because("the batch is not yet known to be durable")),
    }
}

fn write_outcome(out: &mut Writer, (index, outcome): (i32, Result<Appended, Failure>)) {
    let appended = outcome.as_ref().ok();
    out.i32(index);
    out.i16(Code::of(&outcome));
    out.i64(appended.map_or(-1, |appended| appended.offset));
    out.since(2, |out| out.i64(appended.and_then(|of| of.append_time_ms).unwrap_or(-1)));
    out.since(5, |out| out.i64(-1)); // The log's first offset is not known here.
    out.since(8, |out| {
        let invalid = outcome.as_ref().err().map_or(&[][..], |failure| &failure.records);
        out.structs(invalid, |out, record| {
            out.i32(*record as i32);
            out.nullable_string(None); // There is no per-record error message.
        });
        out.nullable_string(Failure::message_of(&outcome));
    });
}
