//! Quotas per access token or address, and the meter that tracks their usage.
//!
//! Nodes and gateways meter usage in the same way. Over any interval, a client can exceed its rate
//! by at most one second's worth plus one request.

use serde::Serialize;

const NS_PER_S: u64 = 1_000_000_000;
/// The burst allowance: an idle client accumulates at most this much time's worth of quota.
const BURST_NS: u64 = NS_PER_S;

/// A client's limits, which apply separately to each group on each node. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Quota {
    /// The maximum number of concurrent connections.
    pub connections: Option<u64>,
    /// Requests of any kind per second.
    pub requests_per_s: Option<u64>,
    /// Bytes sent by the client per second.
    pub write_bytes_per_s: Option<u64>,
    /// Record bytes per second, for reads and subscriptions together.
    pub read_bytes_per_s: Option<u64>,
}

impl Quota {
    pub(crate) fn limits(&self) -> [Option<u64>; 4] {
        [self.connections, self.requests_per_s, self.write_bytes_per_s, self.read_bytes_per_s]
    }

    /// Fills in any unset limits from `default`.
    pub fn or(self, default: Quota) -> Quota {
        Quota {
            connections: self.connections.or(default.connections),
            requests_per_s: self.requests_per_s.or(default.requests_per_s),
            write_bytes_per_s: self.write_bytes_per_s.or(default.write_bytes_per_s),
            read_bytes_per_s: self.read_bytes_per_s.or(default.read_bytes_per_s),
        }
    }
}

/// A rate limiter that charges after use: a token bucket that may go into debt. Times are
/// nanoseconds on any monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Meter {
    per_s: Option<u64>,
    paid_at_ns: u64,
}

impl Meter {
    /// Creates a meter with an empty bucket, so that a client gains nothing by reconnecting.
    pub fn new(per_s: Option<u64>, now_ns: u64) -> Meter {
        Meter { per_s, paid_at_ns: now_ns }
    }

    /// Charges `amount`. If the client must now wait, returns the time at which it may continue.
    #[inline]
    pub fn charge(&mut self, amount: u64, now_ns: u64) -> Option<u64> {
        let cost_ns = amount.saturating_mul(NS_PER_S).div_ceil(self.per_s?.max(1));
        let from_ns = self.paid_at_ns.max(now_ns.saturating_sub(BURST_NS));
        self.paid_at_ns = from_ns.saturating_add(cost_ns);
        self.debt(now_ns)
    }

    /// If the client must wait, returns the time at which it may continue.
    pub fn debt(&self, now_ns: u64) -> Option<u64> {
        (self.paid_at_ns > now_ns).then_some(self.paid_at_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_saved_for_one_second() {
        let (mut meter, later) = (Meter::new(Some(10), 0), 60 * NS_PER_S);
        assert_eq!(meter.charge(1, 0), Some(NS_PER_S / 10));
        assert_eq!(meter.charge(10, later), None);
        assert_eq!(meter.charge(30, later), Some(later + 3 * NS_PER_S));
        assert_eq!(Meter::new(None, 0).charge(u64::MAX, 0), None);
    }
}
