//! Leader epochs: one broker at a time appends to the partitions of a Paxos group.
//!
//! Each group has an empty log whose fence holds the current epoch and its broker. A broker takes
//! over by raising that fence, and makes every append conditional on it. So when a paused broker
//! wakes up, the requests that its clients have since retried elsewhere have no effect. That broker
//! may immediately begin a new epoch, so it also refuses requests that it received before the new
//! epoch began.
//!
//! None of this depends on the brokers agreeing about who should lead. `brokers/epochs.rs` decides
//! that in a gateway, and the simulator lets brokers compete.

mod newcomers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_client::{
    AppendOptions, Client, ClientError, FenceGuard, FenceToken, LogId, LogStatus, Position,
    ProduceError, ReadLevel,
};
use loggos_protocol::internal_logs::KAFKA_LEADERS_PREFIX;
use loggos_protocol::transaction::ProducerHeader;
use tokio::sync::watch;
use tokio::time::Instant;

use self::newcomers::UnknownProducers;

/// For this long after losing its epoch, a broker refuses batches without waiting for a new epoch.
/// That gives it time to learn which broker has replaced it.
const DEPOSED_BACKOFF: Duration = Duration::from_secs(2);

/// A leader epoch and the broker that owns it. If two brokers claim the same epoch, the higher
/// broker id wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub epoch: i32,
    pub broker: i32,
}

impl Claim {
    pub(crate) fn of_fence(fence: u64) -> Option<Claim> {
        (fence > 0).then_some(Claim { epoch: (fence >> 32) as i32, broker: fence as i32 })
    }

    fn token(self) -> FenceToken {
        FenceToken((self.epoch as u64) << 32 | self.broker as u64)
    }
}

#[derive(Debug, Default)]
struct State {
    latest: Option<Claim>,
    /// While this broker leads: the fence condition for its appends, and the time at which its
    /// epoch began.
    held: Option<(FenceGuard, Instant)>,
    /// Whether another broker has been the leader. If so, requests still buffered here may already
    /// have been retried there.
    has_rival: bool,
    deposed_at: Option<Instant>,
}

impl State {
    fn end_epoch_if(&mut self, is_over: impl FnOnce(FenceGuard) -> bool) {
        if self.held.take_if(|(guard, _)| is_over(*guard)).is_some() {
            (self.has_rival, self.deposed_at) = (true, Some(Instant::now()));
        }
    }
}

/// Tracks a Paxos group's Kafka leader epoch for one broker, and whether that broker owns it.
#[derive(Debug)]
pub struct Leadership {
    client: Client,
    log_name: String,
    broker: i32,
    state: watch::Sender<State>,
    newcomers: UnknownProducers,
}

impl Leadership {
    /// Creates the state of `broker` for the Paxos group of `client`. The broker does not lead yet.
    pub fn new(client: Client, group_count: u16, broker: i32) -> Leadership {
        let log_name = client.log().group().own_log_name(KAFKA_LEADERS_PREFIX, group_count);
        let (state, newcomers) = Default::default();
        Leadership { client, log_name, broker, state, newcomers }
    }

    pub(crate) fn latest(&self) -> Option<Claim> {
        self.state.borrow().latest
    }

    pub(crate) fn is_held(&self) -> bool {
        self.state.borrow().held.is_some()
    }

    /// Waits until this broker owns the epoch. Returns early if it lost one within
    /// [`DEPOSED_BACKOFF`]: its clients are then moving to the new leader, where newer batches
    /// would overtake any waiting here.
    pub(crate) async fn wait_until_held(&self) {
        let is_settled = |state: &State| {
            state.held.is_some()
                || state.deposed_at.is_some_and(|at| at.elapsed() < DEPOSED_BACKOFF)
        };
        _ = self.state.subscribe().wait_for(is_settled).await;
    }

    /// Waits until the latest known epoch belongs to `broker`.
    pub(crate) async fn wait_for_claim_of(&self, broker: i32) {
        let has_claimed = |state: &State| state.latest.is_some_and(|claim| claim.broker == broker);
        _ = self.state.subscribe().wait_for(has_claimed).await;
    }

    /// Looks up the log of the epochs, with a linearizable read in this Paxos group alone.
    pub(crate) async fn find_log(&self) -> Result<Option<LogStatus>, ClientError> {
        self.client.find_own_log(&self.log_name).await
    }

    /// Reads the current epoch from the cluster, and steps down if it is no longer this broker's.
    /// Returns the log whose fence stores the epoch, if that log exists.
    pub(crate) async fn refresh(&self) -> Result<Option<LogId>, ClientError> {
        let found = self.find_log().await?;
        let current = found.map(|log| FenceGuard::new(LogId(log.log), FenceToken(log.fence)));
        self.state.send_modify(|state| {
            state.latest = current.and_then(|guard| Claim::of_fence(guard.token.0));
            state.end_epoch_if(|guard| Some(guard) != current);
            state.has_rival |= state.latest.is_some_and(|claim| claim.broker != self.broker);
        });
        Ok(current.map(|guard| guard.log))
    }

    /// Begins a new epoch of at least `epoch_min`, unless this broker still leads. Calls must not
    /// overlap.
    ///
    /// # Errors
    /// If the cluster is unavailable, or another broker was faster.
    pub async fn take_over(&self, epoch_min: i32) -> Result<(), ClientError> {
        let log = match self.refresh().await? {
            Some(_) if self.is_held() => return Ok(()),
            Some(log) => log,
            None => self.client.create_own_log(&self.log_name).await?,
        };
        let failed = |why| ClientError::Unavailable { why: format!("{}: {why}", self.log_name) };
        let next = self.latest().map_or(Some(1), |claim| claim.epoch.checked_add(1));
        let next = next.ok_or_else(|| failed("no leader epoch is left".to_owned()))?;
        let claim = Claim { epoch: next.max(epoch_min), broker: self.broker };
        let fenced = self.client.of_log(log).fence(claim.token()).await;
        fenced.map_err(|error| failed(error.to_string()))?;
        let held = (FenceGuard::new(log, claim.token()), Instant::now());
        self.state.send_modify(|state| (state.latest, state.held) = (Some(claim), Some(held)));
        Ok(())
    }

    /// Returns a permit to append if this broker believes that it leads.
    ///
    /// Pass `received_at` for a non-idempotent batch. If the batch arrived before this epoch began
    /// and another broker has led, it is refused, because its retry may already have been appended
    /// there.
    pub fn admit(self: &Arc<Self>, received_at: Option<Instant>) -> Option<Permit> {
        let State { held, has_rival, .. } = *self.state.borrow();
        let (guard, began_at) = held?;
        let is_stale = has_rival && received_at.is_some_and(|at| at <= began_at);
        (!is_stale).then(|| Permit { leadership: self.clone(), guard })
    }

    fn on_deposed(&self, failed: FenceGuard) {
        self.state.send_modify(|state| state.end_epoch_if(|guard| guard == failed));
    }
}

/// Permission to append one batch. The append fails if the leader epoch has ended by then.
#[derive(Debug)]
pub struct Permit {
    leadership: Arc<Leadership>,
    guard: FenceGuard,
}

impl Permit {
    /// Queues an append to `log` like [`Client::queue_block`], but conditional on the leader epoch.
    /// The returned future yields the outcome.
    pub async fn queue(
        self,
        log: Client,
        (block, records): (Bytes, u32),
        options: AppendOptions,
        header: Option<ProducerHeader>,
    ) -> impl Future<Output = Result<Position, ProduceError>> {
        let producer = header.and_then(|header| header.sequenced());
        let (newcomers, mut guard) = (&self.leadership.newcomers, self.guard);
        let is_forgotten = producer.is_some_and(|batch| newcomers.is_forgotten(log.log(), batch));
        guard.checks_first_sequence = !is_forgotten;
        let queued = log.queue_producer_block((block, records), options, header, Some(guard)).await;
        async move {
            let outcome = queued.await;
            match (&outcome, producer) {
                (Err(ProduceError::GuardFailed), _) => self.leadership.on_deposed(self.guard),
                (Err(ProduceError::UnknownProducer), Some(batch)) => {
                    if let Ok(tail) = Box::pin(log.tail(ReadLevel::ReadIndex)).await {
                        self.leadership.newcomers.on_refused(log.log(), batch, tail);
                    }
                }
                _ => {}
            }
            outcome
        }
    }
}
