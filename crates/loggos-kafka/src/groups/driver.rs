//! The task that runs a shard's coordinator: it supplies requests and clock ticks, and appends the
//! resulting records.
//!
//! Requests that arrive during one append are batched into the next. Replies are sent only after
//! the log has confirmed that no other coordinator has taken over, so they never reflect stale
//! state.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use loggos_client::{AppendError, Client, ProduceError, ReadLevel};
use loggos_gateway_common::kafka::groups::Stored;
use loggos_gateway_common::metrics::METRICS;
use loggos_gateway_common::restore_marker::require_no_restore;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::coordinator::Coordinator;
use super::expiry::Starts;
use super::messages::{Handle, Reply, Request};
use super::settings::Settings;
use super::step::{Effects, Proposal};
use super::store::{Store, StoreError};
use crate::error::Code;

/// The most requests in a shard's queue. Further callers wait.
pub(super) const JOBS_MAX: usize = 1024;
/// The resolution of timeouts.
const TICK: Duration = Duration::from_millis(100);
/// The maximum time by which one tick advances the shard's clock. No heartbeats are processed while
/// the log or this process stalls, so a stall must not expire sessions.
const TICK_MAX: Duration = Duration::from_millis(200);
/// How often an idle gateway checks whether it should become the shard's coordinator.
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);

/// Says whether this gateway should coordinate a shard, or `None` while that is unknown. A wrong
/// answer costs only availability.
pub type Ownership = Arc<dyn Fn() -> Option<bool> + Send + Sync>;

/// A queued request with its reply channel. If it is dropped, the caller gets `NotCoordinator`.
pub(super) struct Job {
    /// The consumer group and its request, or `None` to list the groups.
    pub request: Option<(String, Request)>,
    pub reply: oneshot::Sender<Result<Reply, Code>>,
}

impl Job {
    fn is_read_only(&self) -> bool {
        self.reads_offsets()
            || matches!(
                self.request,
                None | Some((_, Request::Describe | Request::DescribeConsumers))
            )
    }

    fn reads_offsets(&self) -> bool {
        matches!(self.request, Some((_, Request::Fetch(_) | Request::FetchStable(_))))
    }
}

pub(super) struct Driver {
    pub client: Client,
    pub log_name: String,
    pub settings: Settings,
    pub is_owner: Ownership,
    pub nonce: u128,
    pub jobs: mpsc::Receiver<Job>,
}

fn tick(coordinator: &mut Coordinator, ticked_at: &mut Instant) {
    let before = std::mem::replace(ticked_at, Instant::now());
    coordinator.tick((*ticked_at - before).min(TICK_MAX));
}

/// Answers read-only jobs from the given state, and writes nothing.
pub(super) fn answer_from(stored: Stored, settings: &Settings, jobs: &mut Vec<Job>) {
    let mut coordinator = Coordinator::new(stored, settings.clone(), 0);
    for job in jobs.drain(..) {
        match job.request {
            Some((group, request)) => coordinator.serve(Handle(0), &group, request),
            None => coordinator.list(Handle(0)),
        }
        if let Some((_, reply)) = coordinator.take_effects().replies.pop() {
            _ = job.reply.send(reply);
        }
    }
}

/// Appends offsets within their transactions, and returns the replies to their requests.
async fn append_proposals(
    store: &mut Store,
    coordinator: &mut Coordinator,
    proposals: Vec<Proposal>,
) -> Result<Vec<(Handle, Result<Reply, Code>)>, StoreError> {
    let results = store.append_proposals(&proposals).await?;
    let replies = proposals.into_iter().zip(results).map(|(proposal, result)| {
        let reply = match result {
            Ok(first) => {
                coordinator.add_pending(first.0, proposal.records);
                Ok(Reply::Done)
            }
            Err(ProduceError::NotInTransaction) => Err(Code::InvalidProducerEpoch),
            Err(ProduceError::Append(AppendError::Invalid(_))) => {
                Err(Code::InvalidCommitOffsetSize)
            }
            Err(_) => Err(Code::CoordinatorLoadInProgress),
        };
        (proposal.handle, reply)
    });
    Ok(replies.collect())
}

impl Driver {
    /// Coordinates the shard whenever this gateway owns it, until the `Shard` is dropped.
    pub(super) async fn run(mut self) {
        let (mut batch, mut is_unused) = (Vec::new(), false);
        let mut last_error = String::new();
        while timeout(STANDBY_INTERVAL, self.jobs.recv_many(&mut batch, JOBS_MAX)).await != Ok(0) {
            if (self.is_owner)() != Some(true) {
                is_unused = false;
                batch.clear();
            } else if !is_unused || !batch.is_empty() {
                let result = self.coordinate_if_used(&mut batch).await;
                is_unused = result.is_ok();
                if let Err(error) = result.map_err(|error| error.to_string()) {
                    if error != last_error {
                        tracing::info!(log = self.log_name, error, "not coordinating Kafka groups");
                        last_error = error;
                    }
                    METRICS.shard_bytes.remove(&self.labels());
                    batch.clear();
                    sleep(TICK).await;
                }
            }
        }
    }

    fn labels(&self) -> [(&'static str, String); 1] {
        [("log", self.log_name.clone())]
    }

    /// Takes over the shard and coordinates it until an error occurs. If the shard has no log and
    /// `batch` is read-only, answers from an empty state and returns `Ok` instead.
    async fn coordinate_if_used(&mut self, batch: &mut Vec<Job>) -> Result<(), StoreError> {
        if !batch.iter().all(Job::is_read_only)
            || self.client.find_log(&self.log_name, ReadLevel::ReadIndex).await?.is_some()
        {
            require_no_restore(&self.client).await?;
            self.coordinate(batch).await?;
        }
        // Answer without creating the log. Otherwise mere monitoring would make the cluster
        // non-empty, which prevents a restore.
        answer_from(Stored::default(), &self.settings, batch);
        Ok(())
    }

    async fn coordinate(&mut self, batch: &mut Vec<Job>) -> Result<Infallible, StoreError> {
        let (mut store, stored) =
            Store::take_over(&self.client, &self.log_name, self.settings.clone()).await?;
        self.nonce = self.nonce.wrapping_add(1 << 48);
        let mut coordinator = Coordinator::new(stored, self.settings.clone(), self.nonce);
        let (mut callers, mut handle, mut ticked_at) = (BTreeMap::new(), Handle(0), Instant::now());
        let state_bytes = METRICS.shard_bytes.get_or_create(&self.labels()).clone();
        // The lookup runs beside the loop, because it may wait for other Paxos groups.
        let mut lookup = JoinSet::new();
        while (self.is_owner)() != Some(false) && !self.jobs.is_closed() {
            // The next sweep repeats a lookup that has failed.
            if let Some(Ok(Ok(starts))) = lookup.try_join_next() {
                coordinator.expire(&starts);
            }
            // A fetch must see every transaction that had ended when it arrived.
            if let Some(undecided) = coordinator.undecided()
                && (ticked_at.elapsed() >= TICK || batch.iter().any(Job::reads_offsets))
            {
                coordinator.settle(&store.outcomes(undecided).await?);
            }
            // Skip requests of disconnected clients, which may have committed newer offsets on
            // another connection.
            for Job { request, reply } in batch.drain(..).filter(|job| !job.reply.is_closed()) {
                // Expire sessions first, so that a member that has just timed out does not block
                // the deletion.
                if matches!(request, Some((_, Request::Delete | Request::DeleteOffsets(_)))) {
                    tick(&mut coordinator, &mut ticked_at);
                }
                handle.0 += 1;
                callers.insert(handle, reply);
                match request {
                    Some((group, request)) => coordinator.serve(handle, &group, request),
                    None => coordinator.list(handle),
                }
            }
            if ticked_at.elapsed() >= TICK {
                tick(&mut coordinator, &mut ticked_at);
            }
            state_bytes.set(coordinator.bytes() as i64);

            let Effects { records, mut replies, proposals, idle_topics } =
                coordinator.take_effects();
            if !idle_topics.is_empty() && lookup.is_empty() {
                lookup.spawn(Starts::read(self.client.clone(), idle_topics));
            }
            if !records.is_empty() {
                store.append(&records).await?;
            } else if !replies.is_empty() {
                store.confirm().await?;
            }
            replies.extend(append_proposals(&mut store, &mut coordinator, proposals).await?);
            for (handle, reply) in replies {
                if let Some(caller) = callers.remove(&handle) {
                    _ = caller.send(reply);
                }
            }

            if store.wants_snapshot(|| coordinator.undecided().is_some()) {
                let first_pending = coordinator.undecided().map(|positions| positions.start);
                store.rewrite(&coordinator.snapshot(), first_pending).await?;
            }
            let _ = timeout_at(ticked_at + TICK, self.jobs.recv_many(batch, JOBS_MAX)).await;
        }
        Err(StoreError::Deposed)
    }
}
