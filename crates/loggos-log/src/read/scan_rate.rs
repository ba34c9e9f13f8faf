//! Finds the rate at which scans may read without hurting commits.
//!
//! Commit latency depends on the load as much as on scans, so a baseline from before the scan says
//! little. Instead, scans alternate between short probes at the lowest rate and longer trials at
//! the current one. If commits were clearly slower in a trial than in the probe just before it, the
//! rate falls. Otherwise it rises.

use std::time::Duration;

use loggos_base::Instant;
use loggos_base::limits::MIB;

use crate::options::SCAN_BYTES_PER_S_DEFAULT;

/// The lowest scan rate. A lagging member must be able to catch up even if that slows commits.
const BYTES_PER_S_MIN: u64 = 16 * MIB as u64;
const BYTES_PER_S_MAX: u64 = 1024 * MIB as u64;
/// A trial may raise the mean latency by this factor. Unlike the median, the mean notices a few
/// very slow commits.
const SLOWDOWN_MAX: f64 = 1.15;
const PROBE_TIME: Duration = Duration::from_millis(50);
const TRIAL_TIME: Duration = Duration::from_millis(150);
/// A probe or trial goes on until it has this many samples.
const SAMPLES_MIN: u32 = 8;

/// The latencies of one probe or trial.
#[derive(Debug, Default)]
struct Samples {
    began: Option<Instant>,
    count: u32,
    sum: Duration,
}

#[derive(Debug)]
pub(crate) struct ScanRate {
    bytes_per_s: u64,
    /// During a trial, the mean latency of its probe. `None` during a probe.
    baseline: Option<Duration>,
    samples: Samples,
}

impl Default for ScanRate {
    fn default() -> ScanRate {
        let samples = Samples::default();
        ScanRate { bytes_per_s: SCAN_BYTES_PER_S_DEFAULT, baseline: None, samples }
    }
}

impl ScanRate {
    pub(crate) fn bytes_per_s(&self) -> u64 {
        if self.baseline.is_some() { self.bytes_per_s } else { BYTES_PER_S_MIN }
    }

    /// Records the latency of a commit during a scan, and adjusts the rate at the end of each
    /// trial.
    pub(crate) fn note_latency(&mut self, now: Instant, took: Duration) {
        let Samples { began, count, sum } = &mut self.samples;
        *count += 1;
        *sum += took;
        let length = if self.baseline.is_some() { TRIAL_TIME } else { PROBE_TIME };
        if now < *began.get_or_insert(now) + length || *count < SAMPLES_MIN {
            return;
        }
        let mean = *sum / *count;
        self.samples = Samples::default();
        let Some(baseline) = self.baseline.take() else {
            self.baseline = Some(mean);
            return;
        };
        let rate = self.bytes_per_s;
        let next = if mean > baseline.mul_f64(SLOWDOWN_MAX) { rate / 2 } else { rate + rate / 4 };
        self.bytes_per_s = next.clamp(BYTES_PER_S_MIN, BYTES_PER_S_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_what_the_disk_can_spare_whatever_the_load() {
        let (mut rate, mut now) = (ScanRate::default(), Instant(0));
        // The base latency varies with the load too, and must not be attributed to the scans.
        for (alone_us, spare_mib, expected_mib) in [
            (20_000, 300, 150..=375),
            (200, 40, 20..=50),
            (20_000, 5000, 1024..=1024),
            (200, 16, 16..=20),
        ] {
            for _ in 0..10_000 {
                now = now + Duration::from_millis(1);
                let factor = if rate.bytes_per_s() > spare_mib << 20 { 2 } else { 1 };
                rate.note_latency(now, Duration::from_micros(alone_us * factor));
            }
            assert!(expected_mib.contains(&(rate.bytes_per_s >> 20)), "{spare_mib}: {rate:?}");
        }
    }
}
