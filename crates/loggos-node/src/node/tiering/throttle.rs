//! Slows down writers that outrun the tier, before they fill the leader's disk. Pure.
//!
//! While uploads are behind, appends may exceed their rate by as much as would use up the spare
//! space in [`HORIZON_S`]. A large disk therefore absorbs bursts at full speed, and as it fills up,
//! the limit falls smoothly to the rate of the uploads.

use std::time::Duration;

use loggos_base::Instant;
use loggos_base::limits::MIB;

const HORIZON_S: i64 = 30;
/// A store that hangs must not stop appends.
const BYTES_PER_S_MIN: u64 = MIB as u64;
/// Appends may be this far ahead of the limit.
const BURST: Duration = Duration::from_millis(100);
/// Clients give up a connection that stays silent for much longer.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// The rate of the last upload that left a backlog.
    upload_bytes_per_s: u64,
    pub(super) bytes_per_s: Option<u64>,
    appended_bytes: u64,
    /// When the limit will have caught up with the appends.
    paid_at: Instant,
    /// Set while appends must wait.
    pub(super) resume_at: Option<Instant>,
}

impl Throttle {
    pub(super) fn on_uploaded(&mut self, bytes: u64, took: Duration) {
        self.upload_bytes_per_s = bytes * 1000 / (took.as_millis() as u64).max(1);
    }

    /// Uploads are behind. `spare_bytes` is negative once the disk is fuller than it should get.
    pub(super) fn limit(&mut self, spare_bytes: i64) {
        let rate = self.upload_bytes_per_s.saturating_add_signed(spare_bytes / HORIZON_S);
        self.bytes_per_s = Some(rate.max(self.upload_bytes_per_s / 2).max(BYTES_PER_S_MIN));
    }

    /// How many bytes may be between admission and commit, after this many were appended in all.
    pub(crate) fn window(&mut self, now: Instant, appended_bytes: u64) -> usize {
        let bytes = appended_bytes - std::mem::replace(&mut self.appended_bytes, appended_bytes);
        self.resume_at = None;
        let Some(rate) = self.bytes_per_s else { return usize::MAX };
        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        self.paid_at = (self.paid_at.max(now) + cost).min(now + PAUSE_MAX);
        if self.paid_at <= now + BURST {
            return (rate as f64 * BURST.as_secs_f64()) as usize;
        }
        self.resume_at = Some(now + (self.paid_at.since(now) - BURST));
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_writer_ends_at_the_rate_of_the_uploads() {
        const UPLOADED_PER_MS: i64 = 20_000;
        let mut throttle = Throttle::default();
        throttle.on_uploaded(UPLOADED_PER_MS as u64, Duration::from_millis(1));
        let (mut spare, mut appended) = (10_000_000_000, 0);
        for ms in 0..300_000 {
            throttle.limit(spare);
            let bytes = throttle.window(Instant(ms * 1_000_000), appended).min(500_000);
            appended += bytes as u64;
            spare += UPLOADED_PER_MS - bytes as i64;
            assert!(spare > -10_000_000);
        }
        assert!(spare < 10_000_000, "the writer was slowed down too much");
    }
}
