//! A queue that serves its keys round-robin. Used for connections waiting for the disk, clients
//! waiting for capacity, and addresses waiting for a handshake.
//!
//! Guarantee: a key with many items delays another key by one item at most.

use std::collections::{BTreeMap, VecDeque};

/// One FIFO queue per key, served round-robin. The caller must limit the number of items.
#[derive(Debug)]
pub struct FairQueue<K, T> {
    /// The queue of each key. Empty queues are removed.
    queues: BTreeMap<K, VecDeque<T>>,
    /// The keys that have items, in the order in which they are served.
    turns: VecDeque<K>,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> FairQueue<K, T> {
        FairQueue { queues: BTreeMap::new(), turns: VecDeque::new() }
    }
}

impl<K: Copy + Ord, T> FairQueue<K, T> {
    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub fn count_of(&self, key: K) -> usize {
        self.queues.get(&key).map_or(0, VecDeque::len)
    }

    /// All items, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.queues.values().flatten()
    }

    pub fn push(&mut self, key: K, item: T) {
        let queue = self.queues.entry(key).or_default();
        if queue.is_empty() {
            self.turns.push_back(key);
        }
        queue.push_back(item);
    }

    pub fn pop(&mut self) -> Option<T> {
        let key = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&key).expect("a key with a turn has a queue");
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&key);
        } else {
            self.turns.push_back(key);
        }
        item
    }

    pub fn remove(&mut self, key: K) {
        if self.queues.remove(&key).is_some() {
            self.turns.retain(|other| *other != key);
        }
    }

    /// Keeps only the items for which `keeps` returns true, in their order.
    pub fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        self.queues.retain(|_, queue| {
            queue.retain(&keeps);
            !queue.is_empty()
        });
        if self.turns.len() > self.queues.len() {
            self.turns.retain(|key| self.queues.contains_key(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_take_turns() {
        let mut queue = FairQueue::default();
        for (key, item) in [(1, 10), (1, 11), (1, 12), (2, 20), (3, 30), (4, 40), (4, 41)] {
            queue.push(key, item);
        }
        queue.remove(2);
        queue.retain(|item| *item != 30);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), [10, 40, 11, 41, 12]);
    }
}
