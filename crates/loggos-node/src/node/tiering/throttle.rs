//! Slows down writers that are faster than the uploads, before they fill the leader's disk.
//!
//! While uploads are behind, appends may exceed their rate by as much as would use up the spare
//! space in [`HORIZON_S`]. A large disk therefore absorbs bursts at full speed, and as it fills up,
//! the limit falls smoothly to the rate of the uploads.
//!
//! The limit is relaxed where it would make clients time out. A full disk refuses an append
//! cleanly, whereas a timeout leaves its outcome unknown.

use std::time::Duration;

use loggos_base::Instant;
use loggos_base::limits::MIB;

const HORIZON_S: i64 = 30;
/// The lowest rate limit, so that a hung store cannot stop appends completely.
const BYTES_PER_S_MIN: u64 = MIB as u64;
/// Appends may exceed the rate limit by a burst that is worth this much time.
const BURST: Duration = Duration::from_millis(100);
/// Pauses are shortened so that every waiting connection is served within this time.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// Writers are throttled only once they have outrun the tier for this long.
const LAG_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// Since when the backlog has continuously been at least one full upload round.
    pub(super) outrun_since: Option<Instant>,
    /// The measured speed of the last upload that was large enough to measure.
    pub(super) upload_bytes_per_s: u64,
    pub(super) bytes_per_s: Option<u64>,
    /// How many connections waited during the last pause.
    pub(crate) waiting: usize,
    /// The time by which the rate limit would have allowed all bytes admitted so far.
    paid_at: Instant,
    /// When the current pause of appends ends, if there is one.
    pub(super) resume_at: Option<Instant>,
}

fn bytes_per_s(bytes: u64, time: Duration) -> u64 {
    bytes * 1000 / (time.as_millis() as u64).max(1)
}

impl Throttle {
    pub(super) fn on_uploaded(&mut self, bytes: u64, took: Duration) {
        self.upload_bytes_per_s = bytes_per_s(bytes, took);
    }

    /// Sets the rate limit if uploads lag. `spare_bytes` is negative if the disk is too full.
    pub(super) fn limit(&mut self, now: Instant, round_bytes: u64, spare_bytes: i64) {
        let lag = self.outrun_since.map(|since| now.since(since)).filter(|lag| *lag >= LAG_MIN);
        self.bytes_per_s = lag.map(|lag| {
            // Until the first round is stored, assume that it is just about to finish. This also
            // lowers the limit gradually, which lets clients shrink their windows.
            let uploads = self.upload_bytes_per_s.max(bytes_per_s(round_bytes, lag));
            let rate = uploads.saturating_add_signed(spare_bytes / HORIZON_S);
            rate.max(uploads / 2).max(BYTES_PER_S_MIN)
        });
    }

    /// Removes the limit until it is set again, and ends the pause if that is over.
    pub(crate) fn begin_turn(&mut self, now: Instant, is_in_force: bool) {
        self.bytes_per_s = None;
        self.resume_at.take_if(|at| *at <= now || !is_in_force);
    }

    #[inline]
    pub(crate) fn has_limit(&self) -> bool {
        self.bytes_per_s.is_some()
    }

    #[inline]
    pub(crate) fn is_pausing(&self) -> bool {
        self.resume_at.is_some()
    }

    /// Counts bytes admitted from one connection, and starts a pause if they exceed the limit.
    pub(crate) fn charge(&mut self, now: Instant, bytes: usize) {
        let Some(rate) = self.bytes_per_s else { return };
        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        self.paid_at = self.paid_at.max(now) + cost.min(WAIT_MAX / self.waiting.max(1) as u32);
        if self.paid_at > now + BURST && !self.is_pausing() {
            self.resume_at = Some(now + (self.paid_at.since(now) - BURST));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_BYTES: u64 = 64 << 20;

    fn outrun() -> Throttle {
        Throttle { outrun_since: Some(Instant(0)), ..Throttle::default() }
    }

    /// Offers a request at this millisecond, and returns the bytes that are admitted.
    fn offer(throttle: &mut Throttle, ms: u64, spare_bytes: i64, bytes: usize) -> usize {
        let now = Instant(ms * 1_000_000);
        throttle.begin_turn(now, true);
        throttle.limit(now, ROUND_BYTES, spare_bytes);
        let admitted = if throttle.is_pausing() { 0 } else { bytes };
        throttle.charge(now, admitted);
        admitted
    }

    #[test]
    fn a_greedy_writer_ends_at_the_rate_of_the_uploads() {
        const UPLOADED_PER_MS: i64 = 20_000;
        let (mut throttle, mut spare) = (outrun(), 10_000_000_000);
        throttle.on_uploaded(UPLOADED_PER_MS as u64, Duration::from_millis(1));
        for ms in 0..300_000 {
            spare += UPLOADED_PER_MS - offer(&mut throttle, ms, spare, 500_000) as i64;
            assert!(spare > -10_000_000);
        }
        assert!(spare < 10_000_000, "the writer was slowed down too much");
    }

    #[test]
    fn every_waiting_connection_gets_a_turn_in_time() {
        let mut throttle = Throttle { waiting: 24, ..outrun() };
        let turns = (100_000..100_500).filter(|ms| offer(&mut throttle, *ms, 0, MIB) > 0).count();
        assert!((24..48).contains(&turns), "{turns}");
    }

    #[test]
    fn an_unknown_rate_does_not_count_as_zero() {
        let mut throttle = outrun();
        offer(&mut throttle, 2000, 0, 0);
        assert_eq!(throttle.bytes_per_s, Some(ROUND_BYTES / 2));
    }
}
