//! Limits the memory that requests and responses hold. At a limit, a connection waits.
//!
//! Each kind of use has a budget of its own, and also counts against the budget of the process.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use loggos_budget::{Account, Charge, ORDINARY_BYTES_MAX};
use loggos_gateway_common::metrics::METRICS;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::unconstrained;
use tokio::time::sleep;

/// The size of each gateway-wide budget except `huge_requests`.
const GATEWAY_BYTES: usize = 64 << 20;
/// The part of a budget that one access token may hold, so that a throttled or slow client leaves
/// room for the others.
pub(crate) const SHARE_BYTES: usize = GATEWAY_BYTES / 4;
/// The maximum size of a Produce request, equal to Kafka's default. Some clients send their whole
/// backlog in requests of this size.
pub(crate) const PRODUCE_BYTES_MAX: usize = 100 << 20;
/// The part of a budget for which nobody queues. Without it, a client would wait until every
/// stalled client ahead of it had taken its turn and been disconnected.
const BYPASS_BYTES: usize = 8 << 20;
/// The memory that a request takes for each partition, with the response.
const PARTITION_BYTES: usize = 400;
/// A request with up to this many partitions needs no reservation for them.
const FEW_PARTITIONS: usize = 64;
/// A request with about 10,000 partitions takes this much when it is decoded.
const QUEUED_BYTES_SMALL: usize = 1 << 20;
/// How often a reservation checks whether the other ports have freed memory.
const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The memory budgets. To avoid deadlocks, a task that holds memory from one of them may wait only
/// for a budget that is listed after it.
#[derive(Clone, Debug)]
pub(crate) struct Budgets {
    /// Requests above [`SHARE_BYTES`]. A separate budget keeps them from delaying ordinary ones.
    pub(crate) huge_requests: Budget,
    /// The raw bytes of requests above 16 KiB, up to [`SHARE_BYTES`] each.
    pub(crate) requests: Budget,
    /// What a Produce or a Fetch keeps for each of its partitions, if it has many.
    pub(crate) partitions: Budget,
    /// Batches that are queued for appending but are not yet durable.
    pub(crate) appends: Budget,
    /// Fetched records and other large responses that are not yet sent.
    pub(crate) fetches: Budget,
    /// Fetch responses with a batch above 1 MiB. A separate budget keeps them from delaying smaller
    /// responses.
    pub(crate) huge_fetches: Budget,
    /// The partitions in fetch sessions. Nothing waits for this budget.
    pub(crate) sessions: Budget,
}

impl Budgets {
    pub(crate) fn new(process: &loggos_budget::Budget) -> Budgets {
        let budget = |size, bypass_size, rule| Budget {
            share: None,
            whole: Pool::new(size),
            bypass: Pool::new(bypass_size),
            process: process.account(),
            rule,
        };
        Budgets {
            huge_requests: budget(2 * PRODUCE_BYTES_MAX, 0, Rule::Waits),
            requests: budget(GATEWAY_BYTES, BYPASS_BYTES, Rule::Waits),
            partitions: budget(process.bytes_max() / 4, process.bytes_max() / 32, Rule::Overdraws),
            appends: budget(GATEWAY_BYTES, 0, Rule::Overdraws),
            fetches: budget(GATEWAY_BYTES, BYPASS_BYTES, Rule::Waits),
            huge_fetches: budget(GATEWAY_BYTES, 0, Rule::Waits),
            // Sessions stay while their clients are idle, so they must leave room for the largest
            // request.
            sessions: budget(GATEWAY_BYTES.min(process.bytes_max() / 16), 0, Rule::Waits),
        }
    }

    /// Reserves the memory for a request's partitions, unless they are few.
    pub(crate) async fn reserve_partitions(&self, count: usize) -> Option<Reservation> {
        let size = self.partitions.whole.size.min(u32::MAX as usize);
        let reserve = || Box::pin(self.partitions.reserve((count * PARTITION_BYTES).min(size)));
        OptionFuture::from((count > FEW_PARTITIONS).then(reserve)).await
    }

    /// Creates the budgets of one access token. Their reservations also count against `self`.
    pub(crate) fn share(&self) -> Budgets {
        Budgets {
            huge_requests: self.huge_requests.share(PRODUCE_BYTES_MAX),
            requests: self.requests.share(SHARE_BYTES),
            partitions: self.partitions.clone(),
            appends: self.appends.share(SHARE_BYTES),
            fetches: self.fetches.share(SHARE_BYTES),
            huge_fetches: self.huge_fetches.share(SHARE_BYTES),
            sessions: self.sessions.share(SHARE_BYTES),
        }
    }
}

#[derive(Clone, Debug)]
struct Pool {
    free: Arc<Semaphore>,
    size: usize,
}

impl Pool {
    fn new(size: usize) -> Pool {
        Pool { free: Arc::new(Semaphore::new(size)), size }
    }

    async fn acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        assert!(bytes <= self.size, "a larger reservation would wait for ever");
        if self.free.available_permits() < bytes {
            METRICS.memory_waits.inc();
        }
        self.free.clone().acquire_many_owned(bytes as u32).await.ok()
    }
}

/// What a reservation does while the process's budget is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    Waits,
    /// For work that frees the memory of its request. If it waited, nothing might ever be freed.
    Overdraws,
}

#[derive(Clone, Debug)]
pub(crate) struct Budget {
    share: Option<Pool>,
    whole: Pool,
    bypass: Pool,
    process: Account,
    rule: Rule,
}

impl Budget {
    fn share(&self, size: usize) -> Budget {
        Budget { share: Some(Pool::new(size)), ..self.clone() }
    }

    fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.share.iter().chain([&self.whole])
    }

    /// Reserves bytes for optional work, provided that half of the budget stays free.
    pub(crate) fn reserve_spare(&self, bytes: usize) -> Option<Reservation> {
        let is_plenty = !self.process.budget().is_half_used()
            && self.pools().all(|pool| pool.free.available_permits() >= bytes + pool.size / 2);
        is_plenty.then(|| self.try_reserve(bytes)).flatten()
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let fits = self.pools().all(|pool| bytes <= pool.size);
        fits.then(|| unconstrained(self.reserve(bytes)).now_or_never()).flatten()
    }

    /// Whether tasks may be waiting for this budget, or for that of the process.
    pub(crate) fn is_contended(&self) -> bool {
        self.whole.free.available_permits() == 0 || self.process.budget().is_tight()
    }

    /// How much of the process's budget one piece of optional work may take.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.process.budget().spare_bytes() / 2
    }

    /// Counts up to [`Budget::spare_bytes`], in the process's budget alone.
    pub(crate) fn charge_spare(&self, bytes: usize) -> Charge {
        self.process.charge(bytes)
    }

    /// Counts memory that is already allocated, and that has yet to wait for its reservation.
    pub(crate) fn try_charge(&self, bytes: usize) -> Option<Charge> {
        self.process.try_charge(bytes)
    }

    /// Like [`Budget::try_charge`], for memory that no stall can free. A large amount never takes
    /// the last quarter of the process's budget, which is for new requests.
    pub(crate) fn try_charge_queued(&self, bytes: usize) -> Option<Charge> {
        let fits = bytes <= QUEUED_BYTES_SMALL || !self.process.budget().is_tight();
        fits.then(|| self.try_charge(bytes)).flatten()
    }

    /// Makes `held` count as at least `bytes` in the process's budget.
    pub(crate) fn cover(&self, held: &mut Reservation, bytes: usize) {
        let charge = held.charge.get_or_insert_with(|| self.process.charge(0));
        charge.resize(charge.bytes().max(bytes));
    }

    /// How much of `bytes` to reserve, for a caller that can manage with less. Once half of the
    /// budget is used, the result shrinks with the cube of the free part, so that even hundreds of
    /// callers leave some room.
    pub(crate) fn ration(&self, bytes: usize) -> usize {
        let plenty = |pool: &Pool| 2.0 * pool.free.available_permits() as f64 / pool.size as f64;
        let own = (bytes as f64 * self.pools().map(plenty).fold(1.0, f64::min).powi(3)) as usize;
        own.min(self.process.budget().ration(bytes))
    }

    /// Reserves `bytes`, waiting until that much is free.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation::default();
        if let Some(share) = &self.share {
            reservation.permits[0] = share.acquire(bytes).await;
        }
        let bypass = || self.bypass.free.clone().try_acquire_many_owned(bytes as u32).ok();
        let bypass = (self.whole.free.available_permits() < bytes).then(bypass).flatten();
        reservation.has_bypassed = bypass.is_some();
        reservation.permits[1] = match bypass {
            Some(permit) => Some(permit),
            None => self.whole.acquire(bytes).await,
        };
        let process = self.process.budget();
        if self.rule == Rule::Waits && !process.has_room(bytes) {
            METRICS.memory_waits.inc();
            // Ordinary ones have queued for their permits, so only a few of them wait here.
            while !process.has_room(bytes) || (bytes > ORDINARY_BYTES_MAX && process.is_tight()) {
                sleep(PROCESS_POLL_INTERVAL).await;
            }
        }
        reservation.charge = Some(self.process.charge(bytes));
        reservation
    }
}

/// Bytes that return to their budget when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    permits: [Option<OwnedSemaphorePermit>; 2],
    charge: Option<Charge>,
    has_bypassed: bool,
}

impl Reservation {
    /// Keeps this many bytes, and releases the rest.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        for permit in self.permits.iter_mut().flatten() {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
        self.charge.iter_mut().for_each(|charge| charge.resize(charge.bytes().min(bytes)));
    }

    /// Whether this holds memory while more than half of the process's budget is used.
    pub(crate) fn is_scarce(&self) -> bool {
        self.charge
            .as_ref()
            .is_some_and(|of| of.bytes() > 0 && of.account().budget().is_half_used())
    }

    /// Whether other tasks may be waiting for this memory. A waiting task takes all free bytes, so
    /// this checks for an exhausted budget.
    pub(crate) fn is_contended(&self) -> bool {
        let Some(charge) = self.charge.as_ref().filter(|of| of.bytes() > 0) else { return false };
        self.has_bypassed
            || charge.account().budget().is_tight()
            || self.permits.iter().flatten().any(|of| of.semaphore().available_permits() == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_waits_for_its_own_share_and_leaves_room_for_others() {
        let gateway = Budgets::new(&Default::default());
        let (greedy, other) = (gateway.share().fetches, gateway.share().fetches);
        let mut held = greedy.reserve(SHARE_BYTES - 1).now_or_never().unwrap();
        assert!(!held.is_contended());
        let mut waiting = Box::pin(greedy.reserve(2));
        assert!((&mut waiting).now_or_never().is_none() && held.is_contended());
        assert!(other.reserve(SHARE_BYTES).now_or_never().is_some());
        held.shrink_to(5);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn hundreds_of_partitions_pass_the_thousands_that_wait() {
        let budgets = Budgets::new(&loggos_budget::Budget::of_process(512 << 20));
        let _held = budgets.reserve_partitions(200_000).now_or_never().unwrap();
        let mut waiting = Box::pin(budgets.reserve_partitions(200_000));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(budgets.reserve_partitions(500).now_or_never().flatten().unwrap().is_contended());
    }

    #[test]
    fn a_small_request_passes_the_large_ones_that_wait() {
        let requests = Budgets::new(&Default::default()).requests;
        let _held = [(); 4].map(|()| requests.try_reserve(SHARE_BYTES).unwrap());
        let mut waiting = Box::pin(requests.reserve(SHARE_BYTES));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(requests.try_reserve(1 << 20).unwrap().is_contended());
    }
}
