//! Linearizable reads that wait until the core has confirmed their read index.
//!
//! Owned by the node. Every handle pushed here comes back in exactly one [`Reply::ReadIndex`].

use std::collections::VecDeque;

use loggos_paxos::ReadId;

use crate::node::{Reply, RequestHandle};

#[derive(Debug, Default)]
pub(crate) struct ReadIndexQueue {
    last: ReadId,
    waiting: VecDeque<(ReadId, RequestHandle)>,
}

impl ReadIndexQueue {
    /// Adds a read; returns the id to hand to the core.
    pub(crate) fn push(&mut self, handle: RequestHandle) -> ReadId {
        self.last = ReadId(self.last.0 + 1);
        self.waiting.push_back((self.last, handle));
        self.last
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Replies to the reads from `first` to `last`, which the core has confirmed or failed.
    pub(crate) fn settle(
        &mut self,
        first: ReadId,
        last: ReadId,
        confirmed: bool,
        replies: &mut Vec<Reply>,
    ) {
        let from = self.waiting.partition_point(|(id, _)| *id < first);
        let to = self.waiting.partition_point(|(id, _)| *id <= last);
        let settled = self.waiting.drain(from..to);
        replies.extend(settled.map(|(_, handle)| Reply::ReadIndex { handle, confirmed }));
    }
}

#[cfg(test)]
mod tests {
    use loggos_io::ConnId;

    use super::*;

    #[test]
    fn each_read_settles_once() {
        let mut queue = ReadIndexQueue::default();
        let ids: Vec<ReadId> =
            (0..5).map(|request| queue.push(RequestHandle { conn: ConnId(1), request })).collect();
        let mut replies = Vec::new();
        queue.settle(ids[2], ids[3], true, &mut replies);
        queue.settle(ids[0], ids[1], false, &mut replies);
        queue.settle(ids[2], ids[4], true, &mut replies);
        let seen: Vec<(u64, bool)> = replies
            .iter()
            .map(|reply| match reply {
                Reply::ReadIndex { handle, confirmed } => (handle.request, *confirmed),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(seen, [(2, true), (3, true), (0, false), (1, false), (4, true)]);
        assert_eq!(queue.len(), 0);
    }
}
