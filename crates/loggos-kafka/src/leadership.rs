//! Leader epochs: one broker at a time appends to the partitions of a group.
//!
//! Each group has an empty log whose fence holds the current epoch and its broker. A broker takes
//! over by raising that fence, and makes every append conditional on it. So when a paused broker
//! wakes up, the requests that its clients have since retried elsewhere have no effect. It may take
//! over again at once, and therefore also refuses the requests that it received before doing so.
//!
//! None of this depends on the brokers agreeing about who should lead. `brokers/epochs.rs` decides
//! that in a gateway, and the simulator lets brokers compete.

mod newcomers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_client::{
    AppendOptions, Client, ClientError, FenceGuard, FenceToken, GroupId, LogConfig, LogId,
    Position, ProduceError, ProducerBatch, ReadLevel,
};
use loggos_protocol::internal_logs::KAFKA_LEADERS_PREFIX;
use tokio::sync::watch;
use tokio::time::Instant;

use self::newcomers::Newcomers;

/// Long enough for a deposed broker to learn which one is named in its place.
const MOVE_TIME: Duration = Duration::from_secs(2);

/// A broker's term as the leader of a group. Of two claims to one epoch, the higher id wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub epoch: i32,
    pub broker: i32,
}

impl Claim {
    fn of_fence(fence: u64) -> Option<Claim> {
        (fence > 0).then_some(Claim { epoch: (fence >> 32) as i32, broker: fence as i32 })
    }

    fn token(self) -> FenceToken {
        FenceToken((self.epoch as u64) << 32 | self.broker as u64)
    }
}

#[derive(Debug, Default)]
struct State {
    latest: Option<Claim>,
    /// The guard of this broker's epoch, and when that began.
    held: Option<(FenceGuard, Instant)>,
    /// Another broker has led, and may have answered the retries of requests that are still here.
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

/// Tracks a group's leader epoch for one broker, and whether that broker holds it.
#[derive(Debug)]
pub struct Leadership {
    client: Client,
    log_name: String,
    broker: i32,
    state: watch::Sender<State>,
    newcomers: Newcomers,
}

impl Leadership {
    /// Creates the state of a `broker` that does not lead the group of `client` yet.
    pub fn new(client: Client, group_count: u16, broker: i32) -> Leadership {
        let log_name = (0..u32::MAX)
            .map(|number| format!("{KAFKA_LEADERS_PREFIX}{number}"))
            .find(|name| GroupId::of_log_name(name, group_count) == client.log().group())
            .expect("names are spread over all groups");
        let (state, newcomers) = Default::default();
        Leadership { client, log_name, broker, state, newcomers }
    }

    pub(crate) fn latest(&self) -> Option<Claim> {
        self.state.borrow().latest
    }

    pub(crate) fn is_held(&self) -> bool {
        self.state.borrow().held.is_some()
    }

    /// Waits for this broker's next epoch, unless it has only just lost one. Its clients are then
    /// moving to the successor, where new batches would overtake any that waited here.
    pub(crate) async fn wait_until_held(&self) {
        let is_settled = |state: &State| {
            state.held.is_some() || state.deposed_at.is_some_and(|at| at.elapsed() < MOVE_TIME)
        };
        _ = self.state.subscribe().wait_for(is_settled).await;
    }

    /// Waits until `broker` is known to have begun an epoch.
    pub(crate) async fn wait_for_claim_of(&self, broker: i32) {
        let has_claimed = |state: &State| state.latest.is_some_and(|claim| claim.broker == broker);
        _ = self.state.subscribe().wait_for(has_claimed).await;
    }

    /// Reads the latest claim, and returns the log that holds it.
    pub(crate) async fn refresh(&self) -> Result<Option<LogId>, ClientError> {
        let found = self.client.find_log(&self.log_name, ReadLevel::ReadIndex).await?;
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
            None => self.client.create_log(&LogConfig::named(&self.log_name)).await?,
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

    /// Permits an append, if this broker believes that it leads. `received_at` is the time of a
    /// request whose retry at another broker would not be recognised as a repetition.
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

/// The right to append a batch for as long as one epoch lasts.
#[derive(Debug)]
pub struct Permit {
    leadership: Arc<Leadership>,
    guard: FenceGuard,
}

impl Permit {
    /// Like [`Client::queue_block`] on the partition's `log`.
    pub async fn queue(
        self,
        log: Client,
        (block, records): (Bytes, u32),
        options: AppendOptions,
        producer: Option<ProducerBatch>,
    ) -> impl Future<Output = Result<Position, ProduceError>> {
        let (newcomers, mut guard) = (&self.leadership.newcomers, self.guard);
        let is_forgotten = producer.is_some_and(|batch| newcomers.is_forgotten(log.log(), batch));
        guard.checks_first_sequence = !is_forgotten;
        let queued = log.queue_guarded_block(block, records, options, producer, guard).await;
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
