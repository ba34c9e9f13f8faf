//! Slows scans down while the log is written, so that commits keep their latency.
//!
//! Owned by `read_ahead.rs`, so it covers readers of old records, peers that catch up or backfill
//! after a snapshot, and segment compaction.
//!
//! Guarantee: every scan may go faster than the log grows, so it reaches the tail. Scans are not
//! throttled while there are no appends, as when a quorum waits for a peer to catch up. No-ops do
//! not count: an idle leader keeps proposing them while it waits for a new member.

use std::time::Duration;

use loggos_base::Instant;
use loggos_base::limits::MIB;

/// Scans are throttled for this long after an append.
const YIELD_AFTER_APPEND: Duration = Duration::from_millis(20);
/// A scan that falls behind its pace may burst to make up at most this much time.
const BURST: Duration = Duration::from_millis(2);
/// Each appended byte lets a scan read this many bytes, regardless of the rate limit.
const BYTES_PER_APPENDED: u64 = 3;
/// The most read credit that can accumulate.
const CREDIT_BYTES_MAX: i64 = 4 * MIB as i64;

/// Paces the scans of one log.
#[derive(Debug, Default)]
pub(crate) struct ScanThrottle {
    appended_bytes: u64,
    yields_until: Instant,
    /// The read credit earned by appends, minus the bytes that scans have read.
    credit_bytes: i64,
    /// When the rate permits the next entry.
    paced_at: Instant,
}

impl ScanThrottle {
    /// Credits each of the `scans` for the log's growth. `appended_bytes` is the total since the
    /// log was opened.
    pub(crate) fn note_appended(&mut self, now: Instant, appended_bytes: u64, scans: usize) {
        let grown = appended_bytes - std::mem::replace(&mut self.appended_bytes, appended_bytes);
        if grown > 0 {
            self.yields_until = now + YIELD_AFTER_APPEND;
            let earned = grown * BYTES_PER_APPENDED * scans as u64;
            self.credit_bytes = (self.credit_bytes + earned as i64).min(CREDIT_BYTES_MAX);
        }
    }

    pub(crate) fn is_yielding(&self, now: Instant) -> bool {
        now < self.yields_until
    }

    /// When the next entry may be served.
    pub(crate) fn next_at(&self) -> Instant {
        if self.credit_bytes > 0 { Instant(0) } else { self.paced_at.min(self.yields_until) }
    }

    /// Charges a served entry against the credit and the rate limit.
    pub(crate) fn note_served(&mut self, now: Instant, bytes: u64, bytes_per_s: u64) {
        self.credit_bytes = (self.credit_bytes - bytes as i64).max(-CREDIT_BYTES_MAX);
        let earliest = Instant(now.0.saturating_sub(BURST.as_nanos() as u64));
        let takes = Duration::from_nanos(bytes * 1_000_000_000 / bytes_per_s);
        self.paced_at = self.paced_at.clamp(earliest, now) + takes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The throughput in MB/s of scans that demand 1,000 MB/s under a rate limit of 50 MB/s.
    fn served(appended_mb_per_s: u64, scans: usize) -> u64 {
        let (mut throttle, mut bytes) = (ScanThrottle::default(), 0);
        for step in 1..=100_000 {
            let now = Instant(step * 10_000);
            throttle.note_appended(now, step * appended_mb_per_s * 10, scans);
            if throttle.next_at() <= now {
                throttle.note_served(now, 10_000, 50_000_000);
                bytes += 10_000;
            }
        }
        bytes / 1_000_000
    }

    #[test]
    fn scans_yield_to_appends_and_still_gain_on_them() {
        assert_eq!(served(0, 1), 1000);
        assert_eq!(served(1, 4), 50);
        assert_eq!(served(100, 1), 300);
        assert_eq!(served(100, 2), 600);
    }
}
