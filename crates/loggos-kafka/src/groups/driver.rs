//! The task that connects a shard's coordinator to its log, its callers and the time.
//!
//! Requests that arrive during one append share the next. Every reply waits until the log has
//! confirmed this coordinator, so a deposed one never answers from its memory.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use loggos_client::{Client, ReadLevel};
use loggos_gateway_common::kafka::groups::Stored;
use loggos_gateway_common::metrics::METRICS;
use loggos_gateway_common::restore_marker::require_no_restore;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::coordinator::Coordinator;
use super::messages::{Handle, Reply, Request};
use super::settings::Settings;
use super::step::Effects;
use super::store::{Store, StoreError};
use crate::error::Code;

/// The most requests in a shard's queue. Further callers wait.
pub(super) const JOBS_MAX: usize = 1024;
/// The resolution of timeouts.
const TICK: Duration = Duration::from_millis(100);
/// The most time that one tick counts. Members cannot be heard while the log or this process
/// stalls, so a stall must not use up their sessions.
const TICK_MAX: Duration = Duration::from_millis(200);
/// How often a gateway without requests checks whether it should take over.
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);

/// Says whether this gateway should coordinate a shard, or `None` while that is unknown. A wrong
/// answer costs only availability.
pub type Ownership = Arc<dyn Fn() -> Option<bool> + Send + Sync>;

/// Dropping a job tells its caller to look for the coordinator again.
pub(super) struct Job {
    /// The group and its request, or `None` to list the groups.
    pub request: Option<(String, Request)>,
    pub reply: oneshot::Sender<Result<Reply, Code>>,
}

impl Job {
    fn is_read_only(&self) -> bool {
        matches!(self.request, None | Some((_, Request::Describe | Request::Fetch(..))))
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

impl Driver {
    /// Runs until its `Shard` is dropped.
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

    /// Returns `Ok` at once if the shard has no log and no request needs one.
    async fn coordinate_if_used(&mut self, batch: &mut Vec<Job>) -> Result<(), StoreError> {
        if !batch.iter().all(Job::is_read_only)
            || self.client.find_log(&self.log_name, ReadLevel::ReadIndex).await?.is_some()
        {
            require_no_restore(&self.client).await?;
            self.coordinate(batch).await?;
        }
        // Monitoring must not create the log, or the cluster could no longer be restored to.
        let mut empty = Coordinator::new(Stored::default(), self.settings.clone(), self.nonce);
        for job in batch.drain(..) {
            match job.request {
                Some((group, request)) => empty.serve(Handle(0), &group, request),
                None => empty.list(Handle(0)),
            }
            if let Some((_, reply)) = empty.take_effects().replies.pop() {
                _ = job.reply.send(reply);
            }
        }
        Ok(())
    }

    async fn coordinate(&mut self, batch: &mut Vec<Job>) -> Result<Infallible, StoreError> {
        let (mut store, stored) =
            Store::take_over(&self.client, &self.log_name, self.settings.clone()).await?;
        self.nonce = self.nonce.wrapping_add(1 << 48);
        let mut coordinator = Coordinator::new(stored, self.settings.clone(), self.nonce);
        let (mut callers, mut handle, mut ticked_at) = (BTreeMap::new(), Handle(0), Instant::now());
        let state_bytes = METRICS.shard_bytes.get_or_create(&self.labels()).clone();
        while (self.is_owner)() != Some(false) && !self.jobs.is_closed() {
            // A caller that has gone may have sent a newer commit on another connection.
            for Job { request, reply } in batch.drain(..).filter(|job| !job.reply.is_closed()) {
                // A member whose session has ended since the last tick must not prevent a deletion.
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

            let Effects { records, replies } = coordinator.take_effects();
            if !records.is_empty() {
                store.append(&records).await?;
            } else if !replies.is_empty() {
                store.confirm().await?;
            }
            for (handle, reply) in replies {
                if let Some(caller) = callers.remove(&handle) {
                    _ = caller.send(reply);
                }
            }

            if store.wants_snapshot() {
                store.rewrite(&coordinator.snapshot()).await?;
            }
            let _ = timeout_at(ticked_at + TICK, self.jobs.recv_many(batch, JOBS_MAX)).await;
        }
        Err(StoreError::Deposed)
    }
}
