//! Delays batches so that they stay within their quota, first come, first served.
//!
//! Nodes enforce quotas too, but by not reading from the socket. A batch that waits at a node times
//! out with an unknown outcome, and its retry duplicates it. A batch that waits in the gateway can
//! still be refused cleanly.

use std::time::Duration;

use loggos_client::GroupId;
use loggos_gateway_common::metrics::METRICS;
use loggos_protocol::Meter;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until};

#[derive(Debug)]
pub(crate) struct Pacer {
    created_at: Instant,
    /// Either one meter per Paxos group, or a single shared meter. Empty if there is no limit.
    meters: Vec<Mutex<Meter>>,
}

/// Exclusive access to a meter, held until the next batch has been charged to it.
pub(crate) struct Turn<'a> {
    created_at: Instant,
    meter: MutexGuard<'a, Meter>,
}

impl Pacer {
    pub(crate) fn new(per_s: Option<u64>, meters: usize) -> Pacer {
        let meters = (0..per_s.map_or(0, |_| meters)).map(|_| Mutex::new(Meter::new(per_s, 0)));
        Pacer { created_at: Instant::now(), meters: meters.collect() }
    }

    /// Locks the Paxos group's meter, and waits until usage is within the quota. Returns `None` if
    /// there is no limit.
    pub(crate) async fn turn(&self, group: GroupId) -> Option<Turn<'_>> {
        let meter = self.meters[usize::from(group.0).checked_rem(self.meters.len())?].lock().await;
        let mut turn = Turn { created_at: self.created_at, meter };
        if let Some(throttled_until) = turn.charge(0) {
            METRICS.throttles.inc();
            sleep_until(throttled_until).await;
        }
        Some(turn)
    }
}

impl Turn<'_> {
    /// Charges `amount` to the quota. If the quota is exceeded, returns the time to wait until.
    pub(crate) fn charge(&mut self, amount: usize) -> Option<Instant> {
        let now_ns = self.created_at.elapsed().as_nanos() as u64;
        Some(self.created_at + Duration::from_nanos(self.meter.charge(amount as u64, now_ns)?))
    }
}
