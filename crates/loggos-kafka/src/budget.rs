//! Limits the memory that requests and responses hold. At a limit, a connection waits.

use std::sync::Arc;

use futures_util::FutureExt;
use loggos_gateway_common::metrics::METRICS;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::unconstrained;

/// The size of each gateway-wide budget except `huge_requests`.
const GATEWAY_BYTES: usize = 64 << 20;
/// The part of a budget that one access token may hold, so that a throttled or slow client leaves
/// room for the others.
pub(crate) const SHARE_BYTES: usize = GATEWAY_BYTES / 4;
/// The maximum size of a Produce request, equal to Kafka's default. Some clients send their whole
/// backlog in requests of this size.
pub(crate) const PRODUCE_BYTES_MAX: usize = 100 << 20;

/// The memory budgets. To avoid deadlocks, a task that holds memory from one of them may wait only
/// for a budget that is listed after it.
#[derive(Clone, Debug)]
pub(crate) struct Budgets {
    /// Requests above [`SHARE_BYTES`]. A separate budget keeps them from delaying ordinary ones.
    pub(crate) huge_requests: Budget,
    /// The raw bytes of requests above 16 KiB, up to [`SHARE_BYTES`] each.
    pub(crate) requests: Budget,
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

impl Default for Budgets {
    fn default() -> Budgets {
        let [requests, appends, fetches, huge_fetches, sessions] =
            [GATEWAY_BYTES; 5].map(Budget::new);
        Budgets {
            huge_requests: Budget::new(2 * PRODUCE_BYTES_MAX),
            requests,
            appends,
            fetches,
            huge_fetches,
            sessions,
        }
    }
}

impl Budgets {
    /// Creates the budgets of one access token. Their reservations also count against `self`.
    pub(crate) fn share(&self) -> Budgets {
        Budgets {
            huge_requests: self.huge_requests.share(PRODUCE_BYTES_MAX),
            requests: self.requests.share(SHARE_BYTES),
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
}

#[derive(Clone, Debug)]
pub(crate) struct Budget {
    share: Option<Pool>,
    whole: Pool,
}

impl Budget {
    fn new(size: usize) -> Budget {
        Budget { share: None, whole: Pool::new(size) }
    }

    fn share(&self, size: usize) -> Budget {
        Budget { share: Some(Pool::new(size)), whole: self.whole.clone() }
    }

    fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.share.iter().chain([&self.whole])
    }

    /// Reserves bytes for optional work, provided that half of the budget stays free.
    pub(crate) fn reserve_spare(&self, bytes: usize) -> Option<Reservation> {
        let is_plenty =
            self.pools().all(|pool| pool.free.available_permits() >= bytes + pool.size / 2);
        is_plenty.then(|| self.try_reserve(bytes)).flatten()
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        unconstrained(self.reserve(bytes)).now_or_never()
    }

    /// How much of `bytes` to reserve, for a caller that can manage with less. Once half of the
    /// budget is used, the result shrinks with the cube of the free part, so that even hundreds of
    /// callers leave some room.
    pub(crate) fn ration(&self, bytes: usize) -> usize {
        let plenty = |pool: &Pool| 2.0 * pool.free.available_permits() as f64 / pool.size as f64;
        (bytes as f64 * self.pools().map(plenty).fold(1.0, f64::min).powi(3)) as usize
    }

    /// Reserves `bytes`, waiting until that much is free.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation::default();
        for (permit, pool) in reservation.0.iter_mut().zip(self.pools()) {
            assert!(bytes <= pool.size, "a larger reservation would wait for ever");
            if pool.free.available_permits() < bytes {
                METRICS.memory_waits.inc();
            }
            *permit = pool.free.clone().acquire_many_owned(bytes as u32).await.ok();
        }
        reservation
    }
}

/// Bytes that return to their budget when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation([Option<OwnedSemaphorePermit>; 2]);

impl Reservation {
    /// Keeps this many bytes, and releases the rest.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        for permit in self.0.iter_mut().flatten() {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }

    /// Whether other tasks may be waiting for this memory. A waiting task takes all free bytes, so
    /// this checks for an exhausted budget.
    pub(crate) fn is_contended(&self) -> bool {
        let mut held = self.0.iter().flatten().filter(|permit| permit.num_permits() > 0);
        held.any(|permit| permit.semaphore().available_permits() == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_waits_for_its_own_share_and_leaves_room_for_others() {
        let gateway = Budgets::default();
        let (greedy, other) = (gateway.share().fetches, gateway.share().fetches);
        let mut held = greedy.reserve(SHARE_BYTES - 1).now_or_never().unwrap();
        assert!(!held.is_contended());
        let mut waiting = Box::pin(greedy.reserve(2));
        assert!((&mut waiting).now_or_never().is_none() && held.is_contended());
        assert!(other.reserve(SHARE_BYTES).now_or_never().is_some());
        held.shrink_to(5);
        assert!(waiting.now_or_never().is_some());
    }
}
