//! Tracks the pipelined requests that wait behind the one that a connection is serving.
//!
//! Such requests may have been sent long before they are read. If they wait too long, the
//! connection is closed, and the client resends all unanswered batches in order and without
//! duplicates.

use std::time::Duration;

use tokio::time::Instant;

use super::frames::Closed;
use crate::api::RefusedPartitions;

/// An upper bound on the bytes in the client's and the gateway's socket buffers, with Linux's
/// defaults.
const SOCKET_BYTES_MAX: usize = 16 << 20;
/// The connection is closed if a partition stays refused for this long, which happens if traffic
/// for other partitions keeps the backlog from draining.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);

/// The age of the waiting requests, and the partitions that they may not write to. This is reset
/// once no request is waiting and all refusals have been sent.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The arrival time to assume for the next request. It is carried over from a request that was
    /// slow, or that predated the leader epoch.
    pub received_at: Option<Instant>,
    pub refused: RefusedPartitions,
    refused_since: Option<Instant>,
    /// No request was waiting behind the last one.
    was_drained: bool,
    /// When a quota began to hold the requests back, and how many bytes have been served since.
    throttled: Option<(Instant, usize)>,
}

impl Backlog {
    pub(super) fn on_drained(&mut self) {
        (self.received_at, self.throttled, self.was_drained) = (None, None, true);
    }

    /// Called when a request arrives. While refusals are still unsent, the request cannot be the
    /// retry of a refused batch, so those partitions stay refused.
    pub(super) fn on_request(&mut self, holds_refusals: impl FnOnce() -> bool) {
        if std::mem::take(&mut self.was_drained)
            && self.refused_since.is_some()
            && !holds_refusals()
        {
            *self = Backlog::default();
        }
    }

    /// Records that a Produce of `bytes` has started. `is_throttled` means that a quota delays it
    /// while the receive buffer is full, so the age of the requests behind it is unknown.
    pub(super) fn on_produce(&mut self, now: Instant, bytes: usize, is_throttled: bool) {
        if !self.refused.is_empty() {
            self.refused_since.get_or_insert(now);
        }
        let throttled = self.throttled.or(is_throttled.then_some((now, 0)));
        self.throttled = throttled
            .map(|(since, served)| (since, served + bytes))
            .filter(|(_, served)| *served < SOCKET_BYTES_MAX);
    }

    /// Fails if the connection should be closed: a quota has stalled the backlog for `timeout`, or
    /// a partition has been refused for [`REFUSAL_TIME_MAX`].
    pub(super) fn check(&self, now: Instant, timeout: Duration) -> Result<(), Closed> {
        if self.throttled.is_some_and(|(since, _)| now >= since + timeout) {
            Err(Closed::because("it ignores its throttle time, so its requests may time out"))
        } else if self.refused_since.is_some_and(|since| now >= since + REFUSAL_TIME_MAX) {
            Err(Closed::because("it must send a refused batch again before its later ones"))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// The seconds until a client that sends one request per second is disconnected.
    fn lasts(mut backlog: Backlog, bytes: usize, is_throttled: bool) -> Option<u64> {
        let began = Instant::now();
        (0..100).find(|second| {
            let now = began + Duration::from_secs(*second);
            backlog.on_produce(now, bytes, is_throttled);
            backlog.check(now, TIMEOUT).is_err()
        })
    }

    #[test]
    fn a_partition_stays_refused_until_its_client_can_know() {
        let mut backlog =
            Backlog { refused: [("orders".to_owned(), [0].into())].into(), ..Backlog::default() };
        for holds_refusals in [true, false] {
            backlog.on_produce(Instant::now(), 100, false);
            backlog.on_drained();
            backlog.on_request(|| holds_refusals);
            assert_eq!(backlog.refused.is_empty(), !holds_refusals);
        }
    }

    #[test]
    fn only_a_backlog_that_does_not_move_ends_its_connection() {
        assert_eq!(lasts(Backlog::default(), 1000, false), None);
        assert_eq!(lasts(Backlog::default(), 1 << 20, true), None);
        assert_eq!(lasts(Backlog::default(), 1000, true), Some(30));
        let refused = [("orders".to_owned(), [0].into())].into();
        assert_eq!(lasts(Backlog { refused, ..Backlog::default() }, 1 << 20, false), Some(5));
    }
}
