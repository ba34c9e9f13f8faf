//! The distribution of a duration over many runs, and the seed of the worst one.
//!
//! Filled by the seeds' summary and printed by the command. Guarantee: the result does not depend
//! on the order in which seeds finish.

use std::time::Duration;

/// A distribution with one duration per seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    /// Sorted, by time and then by seed.
    times: Vec<(Duration, u64)>,
}

impl Spread {
    pub fn add(&mut self, time: Duration, seed: u64) {
        let place = self.times.partition_point(|other| *other < (time, seed));
        self.times.insert(place, (time, seed));
    }

    /// The time that `percent` of 100 seeds did not exceed; zero if there are none.
    pub fn percentile(&self, percent: usize) -> Duration {
        let place = (self.times.len() * percent).div_ceil(100).saturating_sub(1);
        self.times.get(place).map_or(Duration::ZERO, |(time, _)| *time)
    }

    /// The longest time and its seed.
    pub fn worst(&self) -> Option<(Duration, u64)> {
        self.times.last().copied()
    }

    /// How many seeds there were.
    pub fn count(&self) -> usize {
        self.times.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_of_seeds() {
        let mut spread = Spread::default();
        assert_eq!((spread.percentile(50), spread.worst()), (Duration::ZERO, None));
        for seed in (1..=200).rev() {
            spread.add(Duration::from_secs(seed), seed);
        }
        assert_eq!([50, 90, 99].map(|p| spread.percentile(p).as_secs()), [100, 180, 198]);
        assert_eq!(spread.worst(), Some((Duration::from_secs(200), 200)));
    }
}
