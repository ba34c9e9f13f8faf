//! Hash maps keyed by numbers that this program assigns itself.
//!
//! An attacker cannot choose the keys, so the hash needs no collision resistance and is a single
//! multiplication.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A hash map keyed by internally assigned ids, such as [`super::LogId`].
pub type IdMap<K, V> = HashMap<K, V, BuildHasherDefault<IdHasher>>;

/// 2^64 divided by the golden ratio, which spreads consecutive numbers far apart (Knuth, *The Art
/// of Computer Programming*, volume 3, section 6.4).
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// A fast multiplicative hasher for integer ids.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        self.write_u64(u64::from(number));
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        // Mix both halves: `HashMap` takes the bucket from the low bits and a tag from the high
        // bits.
        let spread = (self.0 ^ number).wrapping_mul(SPREAD);
        self.0 = spread ^ spread >> 32;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::LogId;

    #[test]
    fn consecutive_numbers_spread_over_low_and_high_bits() {
        let hash = |number: u32| {
            let mut hasher = IdHasher::default();
            std::hash::Hash::hash(&LogId(number), &mut hasher);
            hasher.finish()
        };
        let low: HashSet<u64> = (0..256).map(|number| hash(number) & 0xff).collect();
        let high: HashSet<u64> = (0..256).map(|number| hash(number) >> 57).collect();
        assert!(low.len() > 128 && high.len() > 96, "{} and {}", low.len(), high.len());
        let mut map = IdMap::default();
        map.extend((0..1000).map(|number| (LogId(number), number)));
        assert!((0..1000).all(|number| map[&LogId(number)] == number));
    }
}
