//! Finds the rate at which scans may read without hurting commits.
//!
//! The signal is this replica's part of a commit: the time until an entry is durable. It rises when
//! scans compete for the disk, the cores or the group's thread. Its 99th percentile is learned
//! while nothing scans. During scans each write that is clearly slower than that lowers the rate,
//! and every other write raises it by a 99th as much. So the rate settles where one write in a
//! hundred is slow.

use std::time::Duration;

use loggos_base::limits::MIB;

/// The rate before anything is known about the disk.
const BYTES_PER_S_INITIAL: f64 = (128 * MIB) as f64;
/// Writes can also be slow for other reasons, and a member that catches up must still get there.
const BYTES_PER_S_MIN: f64 = (16 * MIB) as f64;
/// A write is slow if it takes this many times the undisturbed 99th percentile.
const SLOW_FACTOR: f64 = 1.5;
/// The factor by which one write in a hundred moves an estimate, and that of each of the others.
const STEP: f64 = 1.1;
const SMALL_STEP: f64 = 1.0 + (STEP - 1.0) / 99.0;

#[derive(Debug)]
pub(crate) struct ScanRate {
    undisturbed_s_p99: Option<f64>,
    bytes_per_s: f64,
}

impl Default for ScanRate {
    fn default() -> ScanRate {
        ScanRate { undisturbed_s_p99: None, bytes_per_s: BYTES_PER_S_INITIAL }
    }
}

impl ScanRate {
    /// The current rate, within the configured limit.
    pub(crate) fn bytes_per_s(&self, limit: u64) -> u64 {
        limit.min(self.bytes_per_s as u64)
    }

    /// An entry took this long to become durable while nothing scanned.
    pub(crate) fn note_undisturbed(&mut self, took: Duration) {
        let took_s = took.max(Duration::from_micros(1)).as_secs_f64();
        let p99 = self.undisturbed_s_p99.get_or_insert(took_s);
        *p99 = if took_s > *p99 { *p99 * STEP } else { *p99 / SMALL_STEP };
    }

    /// An entry took this long to become durable beside a scan.
    pub(crate) fn note_disturbed(&mut self, took: Duration, limit: u64) {
        let Some(p99) = self.undisturbed_s_p99 else { return };
        let factor = if took.as_secs_f64() > SLOW_FACTOR * p99 { 1.0 / STEP } else { SMALL_STEP };
        self.bytes_per_s = (self.bytes_per_s * factor).max(BYTES_PER_S_MIN).min(limit as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_what_the_disk_can_spare() {
        let (fast, slow) = (Duration::from_micros(200), Duration::from_millis(2));
        let (mut rate, limit) = (ScanRate::default(), 512 << 20);
        // Outliers below one percent do not count, even as the first sample.
        (0..20_000).for_each(|at| rate.note_undisturbed(if at % 500 == 0 { slow } else { fast }));
        for (spare_mib, expected) in [(40, 36..41), (300, 270..301), (0, 16..17), (900, 512..513)] {
            for _ in 0..5000 {
                let is_overloaded = rate.bytes_per_s(limit) > spare_mib << 20;
                rate.note_disturbed(if is_overloaded { slow } else { fast }, limit);
            }
            assert!(expected.contains(&(rate.bytes_per_s(limit) >> 20)), "{spare_mib}: {rate:?}");
        }
        assert_eq!(rate.bytes_per_s(1000), 1000);
    }
}
