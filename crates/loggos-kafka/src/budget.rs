//! Limits the memory that requests and responses hold. At a limit, a connection waits.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::unconstrained;

use crate::metrics::METRICS;

/// The size of each of a gateway's three budgets.
const GATEWAY_BYTES: usize = 64 << 20;
/// The part of a budget that one access token may hold, so that a throttled or slow client leaves
/// room for the others.
pub(crate) const SHARE_BYTES: usize = GATEWAY_BYTES / 4;

/// A holder of one budget may wait for a later one, but never for the same or an earlier one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budgets {
    /// Large requests, as they were received.
    pub(crate) requests: Budget,
    /// Translated batches that are not yet durable.
    pub(crate) appends: Budget,
    /// Fetched records and other large responses that are not yet sent.
    pub(crate) fetches: Budget,
}

impl Budgets {
    /// Creates the budgets of one access token, which also count towards these.
    pub(crate) fn share(&self) -> Budgets {
        let share = |of: &Budget| Budget {
            share: Some(Arc::new(Semaphore::new(SHARE_BYTES))),
            whole: of.whole.clone(),
        };
        let [requests, appends, fetches] =
            [&self.requests, &self.appends, &self.fetches].map(share);
        Budgets { requests, appends, fetches }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Budget {
    share: Option<Arc<Semaphore>>,
    whole: Arc<Semaphore>,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { share: None, whole: Arc::new(Semaphore::new(GATEWAY_BYTES)) }
    }
}

impl Budget {
    fn pools(&self) -> impl Iterator<Item = &Arc<Semaphore>> {
        self.share.iter().chain([&self.whole])
    }

    /// Reserves bytes for optional work, provided that half of a share stays free.
    pub(crate) fn reserve_spare(&self, bytes: usize) -> Option<Reservation> {
        let is_plenty =
            self.pools().all(|pool| pool.available_permits() >= bytes + SHARE_BYTES / 2);
        is_plenty.then(|| unconstrained(self.reserve(bytes)).now_or_never()).flatten()
    }

    /// Waits until this many bytes are free.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation {
        assert!(bytes <= SHARE_BYTES, "a larger reservation would wait for ever");
        let mut reservation = Reservation::default();
        for (permit, pool) in reservation.0.iter_mut().zip(self.pools()) {
            if pool.available_permits() < bytes {
                METRICS.memory_waits.inc();
            }
            *permit = pool.clone().acquire_many_owned(bytes as u32).await.ok();
        }
        reservation
    }
}

/// Bytes that return to their budget when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation([Option<OwnedSemaphorePermit>; 2]);

impl Reservation {
    /// Returns all but this many bytes.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        for permit in self.0.iter_mut().flatten() {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }

    /// Whether others need these bytes. A waiter takes whatever is free, so that nothing is left.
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
