//! The permanent properties of links: distance, bandwidth, and flipped bits.
//!
//! TCP's checksum misses some flipped bits. The receiver must notice them, and end the connection.

use std::time::Duration;

use loggos_base::rng::Rng;

use super::NetOptions;
use crate::parts::time::Time;

/// The links between all hosts, by `from * hosts + to`.
pub(super) struct Links {
    rng: Rng,
    bytes_per_s: u64,
    flips_ppm: u64,
    /// The extra latency of each direction.
    distances: Vec<Duration>,
    /// The time at which each link finishes transmitting its queued bytes.
    busy_until: Vec<Time>,
}

impl Links {
    pub(super) fn new(options: &NetOptions, hosts: usize, seed: u64) -> Links {
        let mut rng = Rng::new(seed);
        let mut distances = vec![Duration::ZERO; hosts * hosts];
        for from in 0..hosts {
            for to in from + 1..hosts {
                let distance = rng.between(Duration::ZERO, options.distance_max);
                (distances[from * hosts + to], distances[to * hosts + from]) = (distance, distance);
            }
        }
        let busy_until = vec![Time::default(); hosts * hosts];
        let NetOptions { bytes_per_s, flips_ppm, .. } = *options;
        Links { rng, bytes_per_s, flips_ppm, distances, busy_until }
    }

    /// The latency that distance adds to this link.
    pub(super) fn distance(&self, link: usize) -> Duration {
        self.distances[link]
    }

    /// The time to transmit `size` bytes, including the wait for earlier bytes.
    pub(super) fn transmission(&mut self, link: usize, now: Time, size: usize) -> Duration {
        if self.bytes_per_s == 0 {
            return Duration::ZERO;
        }
        let takes = Duration::from_nanos(size as u64 * 1_000_000_000 / self.bytes_per_s);
        let busy_until = &mut self.busy_until[link];
        *busy_until = (*busy_until).max(now) + takes;
        busy_until.since(now)
    }

    /// Flips a bit now and then. Returns whether it has.
    pub(super) fn flip(&mut self, bytes: &mut [u8]) -> bool {
        let is_struck = self.flips_ppm > 0 && self.rng.below(1_000_000) < self.flips_ppm;
        if is_struck && !bytes.is_empty() {
            let bit = self.rng.below(bytes.len() as u64 * 8) as usize;
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        is_struck && !bytes.is_empty()
    }

    /// Ends flipped bits and the limit on bandwidth.
    pub(super) fn stop_faults(&mut self) {
        (self.bytes_per_s, self.flips_ppm) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::limits::KIB;

    use super::*;

    fn options(bytes_per_s: u64, distance_ms: u64, flips_ppm: u64) -> NetOptions {
        let latency = Duration::from_micros(10);
        NetOptions {
            latency_min: latency,
            latency_max: latency,
            chunk_max: KIB,
            capacity: KIB,
            send_timeout: Duration::from_secs(1),
            loss_ppm: 0,
            refuse_ppm: 0,
            bytes_per_s,
            distance_max: Duration::from_millis(distance_ms),
            flips_ppm,
        }
    }

    #[test]
    fn narrow_link_queues_bytes() {
        let mut links = Links::new(&options(1000, 0, 0), 2, 1);
        let (now, ms) = (Time(5), Duration::from_millis);
        assert_eq!(links.transmission(1, now, 10), ms(10));
        assert_eq!(links.transmission(1, now, 20), ms(30));
        assert_eq!(links.transmission(2, now, 20), ms(20), "the way back is another link");
        assert_eq!(links.transmission(1, now + ms(100), 1), ms(1));
        links.stop_faults();
        assert_eq!(links.transmission(1, now, 1000), Duration::ZERO);
    }

    #[test]
    fn distances_are_symmetric() {
        let links = Links::new(&options(0, 100, 0), 4, 7);
        let of = |from: usize, to: usize| links.distance(from * 4 + to);
        assert_eq!(of(1, 3), of(3, 1));
        assert_ne!(of(1, 3), of(1, 2));
        assert_eq!(of(2, 2), Duration::ZERO);
    }

    #[test]
    fn flip_changes_one_bit() {
        let mut links = Links::new(&options(0, 0, 1_000_000), 2, 3);
        let mut bytes = [0_u8; 100];
        assert!(links.flip(&mut bytes) && !links.flip(&mut []));
        assert_eq!(bytes.iter().map(|byte| byte.count_ones()).sum::<u32>(), 1);
    }
}
