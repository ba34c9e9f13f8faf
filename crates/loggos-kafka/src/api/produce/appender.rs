//! Validates the batches of a Produce request, and queues each as an append.

use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::Either;
use loggos_client::{Action, AppendChain, AppendError, ClientError, GroupId, ProduceError};
use loggos_gateway_common::metrics::METRICS;
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::kafka::fields::Codec;
use loggos_protocol::transaction::{GroupSet, ProducerHeader, Transactor};
use loggos_protocol::{LARGE_APPEND_BYTES_MAX, LogId};
use tokio::task::{block_in_place, yield_now};
use tokio::time::{Instant, timeout_at};

use super::throttle::Throttle;
use super::{Appended, Appending};
use crate::accounts::Account;
use crate::api::first_batches::Verdict;
use crate::budget::SHARE_BYTES;
use crate::caller::{Caller, partition_failure};
use crate::error::{Code, Failure};
use crate::leadership::Permit;
use crate::pacer::Turn;
use crate::records::{Batch, Block, Intake, Rules};
use crate::topics::{self, Topic};
use crate::transactions::TransactionalId;

/// How long a request waits for this broker to finish starting or to begin its leader epoch.
const TAKE_OVER_TIME_MAX: Duration = Duration::from_secs(5);
/// An upper bound on the bytes that a node charges to a quota for each append, in addition to its
/// records.
const APPEND_OVERHEAD_BYTES: usize = 128;
/// Batches above this size are compressed in `block_in_place`, so that they do not stall other
/// connections.
const INLINE_COMPRESSION_BYTES_MAX: usize = 16 << 10;

/// Checks and queues the batches of one request.
pub(super) struct Appender<'a> {
    pub caller: &'a Caller,
    pub began_at: Instant,
    pub received_at: Option<Instant>,
    /// Batches that are still waiting for their quota at this time are refused, before the client
    /// times out.
    pub quota_deadline: Option<Instant>,
    /// A queued batch waits this long for a slow cluster.
    pub queue_deadline: Instant,
    /// Keeps batches without sequence numbers from overtaking one that the client must retry.
    pub chain: Option<&'a AppendChain>,
    pub throttle: Throttle,
    pub is_stale: bool,
    /// The request has `acks=all`.
    pub wants_replicas: bool,
    pub inflated_bytes: usize,
    pub inflated_bytes_max: usize,
    /// The cached result of enabling idempotent producers. `None` until the first idempotent batch.
    pub has_producers: Option<Result<(), Failure>>,
    pub transaction: Option<Result<TransactionalId<'a>, Code>>,
    /// The Paxos groups that the request adds to its transaction, if it does so by itself.
    pub joined: Option<GroupSet>,
}

impl Appender<'_> {
    /// Returns a permit to append under this broker's leader epoch, or `None` if no epoch is needed
    /// (`acks=0`, or a feature level without epochs). Fails if this broker does not lead the Paxos
    /// group's partitions, or if the request is stale.
    async fn admit(
        &mut self,
        group: GroupId,
        is_idempotent: bool,
    ) -> Result<Option<Permit>, Failure> {
        let brokers = &self.caller.app.brokers;
        // Skip the leader check with `acks=0`. The client never retries, so a refused batch would
        // be lost, and a late one cannot conflict with a retry.
        if self.received_at.is_none() {
            if !brokers.stores_batches(group) && !brokers.lacks_epochs(group) {
                brokers.ensure_registered().await;
            }
            return Ok(None);
        }
        _ = timeout_at(self.began_at + TAKE_OVER_TIME_MAX, brokers.settle(group)).await;
        let leadership = brokers.leadership(group);
        let received_at = self.received_at.filter(|_| !is_idempotent);
        let permit = leadership.and_then(|leadership| leadership.admit(received_at));
        if permit.is_some() || brokers.lacks_epochs(group) {
            return Ok(permit);
        }
        self.is_stale |= leadership.is_some_and(|leadership| leadership.is_held());
        Err(Code::NotLeaderOrFollower.because("the request did not reach the partition's leader"))
    }

    /// Checks that the caller may write in a transaction, which joins `group` if that is up to this
    /// request.
    async fn enter_transaction(
        &mut self,
        user: Option<Transactor>,
        group: GroupId,
    ) -> Result<(), Failure> {
        let (Some(id), Some(user)) = (&self.transaction, user) else {
            return Err(Code::InvalidRecord
                .because("a transactional batch needs a producer and a transactional id"));
        };
        let joined = match (id, self.joined) {
            (Ok(id), Some(more)) => id.join_implicitly(user, group, more).await,
            (id, _) => id.as_ref().map(drop).map_err(|code| *code),
        };
        // The request's other batches fail too, instead of each waiting for the same group.
        let Err(code) = joined else { return Ok(()) };
        self.transaction = Some(Err(code));
        Err(match code {
            Code::ProducerFenced => Code::InvalidProducerEpoch,
            Code::CoordinatorNotAvailable | Code::CoordinatorLoadInProgress => {
                Code::NotEnoughReplicas
            }
            code => code,
        }
        .because("the partition cannot be added to the transaction"))
    }

    /// Waits until the request quota and the byte quota both admit the batch. Fails at
    /// `quota_deadline`.
    async fn pace<'a>(
        &mut self,
        account: &'a Account,
        group: GroupId,
    ) -> Result<[Option<Turn<'a>>; 2], Failure> {
        let turns = async {
            [account.written_batches.turn(group).await, account.written_bytes.turn(group).await]
        };
        let Some(deadline) = self.quota_deadline else { return Ok(turns.await) };
        let began_at = Instant::now();
        let turns = timeout_at(deadline, turns).await;
        if !matches!(turns, Ok([None, None])) {
            self.throttle.waited += began_at.elapsed();
        }
        // Return `NotLeaderOrFollower`, because every client retries after that error and knows
        // that the batch was not appended.
        let why = "the quota does not cover this batch within the request's timeout";
        turns.map_err(|_| Code::NotLeaderOrFollower.because(why))
    }

    /// Returns the batch as it is to be stored, and the timestamp that the topic has assigned.
    fn encode(
        &mut self,
        topic: &Topic,
        log: LogId,
        batch: &Batch<'_>,
    ) -> Result<(Block, Option<i64>), Failure> {
        let app = &self.caller.app;
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        let append_time_ms = topic.uses_append_time().then_some(now_ms);
        let mut intake = Intake {
            rules: Rules { append_time_ms, requires_keys: topic.is_compacted() },
            valid_ms: topic.valid_timestamps(now_ms),
            encoding: topics::encoding(topic),
            time_bound: app.time_bounds.of(log),
            inflated_bytes: 0,
        };
        let is_plain = batch.codec() == Codec::None && intake.encoding.is_none();
        let block = if !app.brokers.stores_batches(log.group()) {
            batch.translate_with(&mut intake)
        } else if is_plain && !app.options.compression.is_none() {
            // Prefer native records here. A stored batch reaches consumers unchanged, and they may
            // not support the gateway's codec.
            batch.translate_with(&mut intake).or_else(|_| batch.store(&mut intake))
        } else {
            batch.store(&mut intake)
        };
        self.inflated_bytes += intake.inflated_bytes;
        let block = block?;
        if intake.encoding.is_some()
            && let Some(stored) = StoredBatch::parse(&block.bytes)
        {
            check_size(stored.bytes().len(), topic.batch_bytes_max())?;
        }
        Ok((block, append_time_ms))
    }

    pub(super) async fn queue(
        &mut self,
        name: &str,
        index: i32,
        bytes: &[u8],
        verdict: Option<Verdict>,
    ) -> Result<Appending, Failure> {
        let Caller { app, account, client, .. } = self.caller;
        let (topic, log) = self.caller.partition(Some(Action::Append), name, index).await?;
        let (size, limit) = (bytes.len(), topic.batch_bytes_max());
        check_size(size, limit)?;
        if self.inflated_bytes >= self.inflated_bytes_max {
            let why =
                format!("the request inflates to more than {} bytes", self.inflated_bytes_max);
            return Err(Code::MessageTooLarge.because(why));
        }
        let (batch, producer) = (Batch::parse(bytes)?, Batch::producer_of(bytes));
        if producer.is_some() {
            if self.has_producers.is_none() {
                let enabled = app.enable_producers().await;
                self.has_producers =
                    Some(enabled.map_err(|why| Code::NotLeaderOrFollower.because(why)));
            }
            self.has_producers.clone().transpose()?;
        }
        if app.may_compress.load(Ordering::Relaxed) {
            account.compress(app.options.compression).await;
        }
        let permit = self.admit(log.group(), producer.is_some()).await?;
        let is_transactional = batch.is_transactional();
        let producer = producer.map(|batch| ProducerHeader { batch, is_transactional });
        if is_transactional {
            self.enter_transaction(producer.and_then(|of| of.transactor()), log.group()).await?;
        }
        if self.wants_replicas && app.brokers.lacks_replicas(log.group(), topic.replicas_min()) {
            return Err(
                Code::NotEnoughReplicas.because("fewer replicas than min.insync.replicas are up")
            );
        }
        let chain = self.chain.filter(|_| producer.is_none());
        let turns = self.pace(account, log.group()).await;
        let turns = turns.inspect_err(|_| chain.into_iter().for_each(AppendChain::set_broken))?;
        let may_grow = topics::encoding(&topic).is_some_and(|of| of.codec != batch.codec());
        let expected_bytes = if may_grow { limit } else { size };
        let mut memory = account
            .budgets
            .appends
            .reserve(expected_bytes.clamp(LARGE_APPEND_BYTES_MAX, SHARE_BYTES))
            .await;
        let is_compressed = batch.codec() != Codec::None;
        let is_slow = size > LARGE_APPEND_BYTES_MAX
            || (may_grow && (is_compressed || size > INLINE_COMPRESSION_BYTES_MAX));
        let (block, append_time_ms) = if is_slow {
            let encoded = block_in_place(|| self.encode(&topic, log, &batch));
            // This lets the connection notice that its client has left meanwhile.
            yield_now().await;
            encoded?
        } else {
            self.encode(&topic, log, &batch)?
        };
        if block.conditions.fence.is_some()
            && !account.token().permits_without_acls(Action::Append, &topics::log_name(name, index))
        {
            let why = "an ACL does not permit fencing: that needs a token with `--allow append`";
            return Err(Code::TopicAuthorizationFailed.because(why));
        }
        memory.shrink_to(block.bytes.capacity());
        for (turn, amount) in turns.into_iter().zip([1, block.bytes.len() + APPEND_OVERHEAD_BYTES])
        {
            let throttled_until = turn.and_then(|mut turn| turn.charge(amount));
            self.throttle.throttled_until = self.throttle.throttled_until.max(throttled_until);
        }
        let queue_timeout = self.queue_deadline.saturating_duration_since(Instant::now());
        let client = client.of_log(log).with_queue_timeout(queue_timeout).in_chain(chain.cloned());
        let (bytes, records, options) = (block.bytes.into(), block.records, block.conditions);
        let queued = match permit {
            Some(permit) => {
                Either::Left(permit.queue(client, (bytes, records), options, producer).await)
            }
            None => Either::Right(
                client.queue_producer_block((bytes, records), options, producer, None).await,
            ),
        };
        let (app, highest_ms) = (app.clone(), block.highest_ms);
        let task = tokio::spawn(async move {
            let outcome = queued.await;
            drop(memory);
            // Release the producer's later batches if the outcome shows that the log now tracks its
            // sequence numbers.
            if let Some(verdict) = verdict {
                use ProduceError::{AlreadyAppended, SequenceGap, StaleEpoch};
                if matches!(outcome, Err(SequenceGap))
                    && producer.is_some_and(|of| app.early_gaps.is_new(log, of.batch))
                {
                    let why = "the batch may have overtaken the retry of an earlier one";
                    return Err(Code::NotLeaderOrFollower.because(why));
                }
                verdict.send_replace(matches!(
                    outcome,
                    Ok(_) | Err(AlreadyAppended | SequenceGap | StaleEpoch)
                ));
            }
            let offset = outcome.map_err(failure)?.0 as i64;
            app.time_bounds.note(log, offset as u64, records, highest_ms);
            METRICS.produced_records.inc_by(records.into());
            Ok(Appended { offset, append_time_ms })
        });
        Ok(Appending { task, is_chained: chain.is_some() })
    }
}

fn check_size(size: usize, limit: usize) -> Result<(), Failure> {
    if size > limit {
        let why = format!("a batch of {size} bytes is over max.message.bytes, which is {limit}");
        return Err(Code::MessageTooLarge.because(why));
    }
    Ok(())
}

fn failure(error: ProduceError) -> Failure {
    let code = match error {
        ProduceError::GuardFailed | ProduceError::UnknownProducer => Code::NotLeaderOrFollower,
        ProduceError::StaleEpoch | ProduceError::NotInTransaction => Code::InvalidProducerEpoch,
        // Do not report DUPLICATE_SEQUENCE_NUMBER: clients treat it as success, but the batch may
        // hold new records under an old sequence number.
        ProduceError::SequenceGap | ProduceError::AlreadyAppended => Code::OutOfOrderSequenceNumber,
        ProduceError::Append(AppendError::Invalid(_)) => Code::MessageTooLarge,
        ProduceError::Append(AppendError::TailMoved { .. } | AppendError::Fenced { .. }) => {
            Code::InvalidRecord
        }
        ProduceError::Append(AppendError::Rejected { code, text }) => {
            return partition_failure(ClientError::Server { code, text });
        }
        ProduceError::Append(AppendError::Unavailable(error)) => return partition_failure(error),
        // Only this code tells a client that the batch may have been appended.
        _ => Code::RequestTimedOut,
    };
    code.because(error)
}
