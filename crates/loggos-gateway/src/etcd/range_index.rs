//! Finds the watches whose range may contain a key, without looking at all of them.
//!
//! A range is filed under the longest prefix that all of its keys share. Nearly every watch is on
//! one key or one prefix, so a lookup yields few candidates that do not match.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use loggos_client::kv::KeyRange;

#[derive(Debug, Default)]
pub(super) struct RangeIndex<T> {
    /// By the length of the prefix, and then by the prefix.
    items: BTreeMap<usize, HashMap<Bytes, BTreeSet<T>>>,
}

fn shared_prefix(keys: &KeyRange) -> Bytes {
    if keys.end.is_empty() || *keys == KeyRange::prefix(keys.start.clone()) {
        return keys.start.clone();
    }
    let has_end = keys.end[..] != [0];
    let length = keys.start.iter().zip(&keys.end).take_while(|(a, b)| has_end && a == b).count();
    keys.start.slice(..length)
}

impl<T: Copy + Ord> RangeIndex<T> {
    pub(super) fn insert(&mut self, keys: &KeyRange, item: T) {
        let prefix = shared_prefix(keys);
        self.items.entry(prefix.len()).or_default().entry(prefix).or_default().insert(item);
    }

    pub(super) fn remove(&mut self, keys: &KeyRange, item: T) {
        let prefix = shared_prefix(keys);
        let Some(by_prefix) = self.items.get_mut(&prefix.len()) else { return };
        if by_prefix.get_mut(&prefix).is_some_and(|items| items.remove(&item) && items.is_empty()) {
            by_prefix.remove(&prefix);
        }
        if by_prefix.is_empty() {
            self.items.remove(&prefix.len());
        }
    }

    /// Every item whose range contains `key`, and perhaps others.
    pub(super) fn candidates(&self, key: &[u8]) -> impl Iterator<Item = T> {
        let lengths = self.items.range(..=key.len());
        lengths.filter_map(|(length, by_prefix)| by_prefix.get(&key[..*length])).flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_range_is_found_by_each_of_its_keys() {
        let bytes = [0, 1, 2, 0xff];
        let pairs = bytes.iter().flat_map(|a| bytes.map(|b| vec![*a, b]));
        let keys: Vec<Bytes> = pairs.chain(bytes.map(|a| vec![a])).map(Bytes::from).collect();
        let mut index = RangeIndex::default();
        for start in &keys {
            for end in keys.iter().cloned().chain([Bytes::new()]) {
                let range = KeyRange { start: start.clone(), end };
                index.insert(&range, 7);
                for key in keys.iter().filter(|key| range.contains(key)) {
                    assert!(index.candidates(key).eq([7]), "{key:?} in {range:?}");
                }
                index.remove(&range, 7);
                assert!(index.items.is_empty());
            }
        }
        index.insert(&KeyRange::prefix("ab"), 7);
        assert_eq!(index.candidates(b"ac").count(), 0);
    }
}
