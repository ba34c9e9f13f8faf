//! Reads of old records that wait for their turn at the disk.
//!
//! Part of [`super`]. Guarantee: connections take turns, so a client that asks for much delays
//! another one by one read at most.

use std::collections::{BTreeMap, VecDeque};

use crate::io::ConnId;

/// A queue for each connection, served in turn.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// None of them is empty.
    queues: BTreeMap<ConnId, VecDeque<T>>,
    /// Each connection that has a queue, once.
    turns: VecDeque<ConnId>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue { queues: BTreeMap::new(), turns: VecDeque::new() }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub(super) fn count_of(&self, conn: ConnId) -> usize {
        self.queues.get(&conn).map_or(0, VecDeque::len)
    }

    pub(super) fn push(&mut self, conn: ConnId, item: T) {
        let queue = self.queues.entry(conn).or_default();
        if queue.is_empty() {
            self.turns.push_back(conn);
        }
        queue.push_back(item);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let conn = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&conn).expect("a connection with a turn has a queue");
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&conn);
        } else {
            self.turns.push_back(conn);
        }
        item
    }

    pub(super) fn drop_conn(&mut self, conn: ConnId) {
        if self.queues.remove(&conn).is_some() {
            self.turns.retain(|other| *other != conn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_take_turns() {
        let mut queue = FairQueue::default();
        for item in [10, 11, 12, 20, 30, 31] {
            queue.push(ConnId(item / 10), item);
        }
        assert_eq!(queue.count_of(ConnId(1)), 3);
        queue.drop_conn(ConnId(2));
        let order: Vec<u64> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [10, 30, 11, 31, 12]);
        assert!(queue.is_empty());
    }
}
