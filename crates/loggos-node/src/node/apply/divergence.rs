//! Detects a replica whose state differs from its peers': compares hashes of what was applied.
//!
//! Owned by [`super::applier`]; does no I/O. Each replica sends its peers the hash that it has just
//! taken, and the latest one when a connection is established. They are compared here as soon as
//! both sides' hashes of a slot are known.
//!
//! A replica that differs from a majority stops, because its responses would contradict
//! acknowledged writes. If no majority agrees, the faulty replica cannot be identified. All
//! replicas then report the divergence and keep running, since stopping would take down the
//! cluster.

use std::collections::VecDeque;

use loggos_base::{NodeId, Slot};
use loggos_state::{STATE_HASHES_MAX, SlotStateHash};

/// The result of comparing the states after one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// Every known hash is the same.
    Equal,
    /// Some peers differ from this replica, but no majority agrees on another state.
    PeersDiffer { slot: Slot, peers: Vec<NodeId> },
    /// A majority of the members agrees on another state than this replica's.
    Minority {
        slot: Slot,
        /// The members of that majority.
        peers: Vec<NodeId>,
    },
}

/// The hashes that the peers have reported.
#[derive(Debug)]
pub(crate) struct DivergenceDetector {
    /// The number of members, this replica included.
    members: usize,
    peers: Vec<(NodeId, VecDeque<SlotStateHash>)>,
    /// The peers whose state hash differed at the last comparison, each with the slot compared.
    differing: Vec<(NodeId, Slot)>,
}

impl DivergenceDetector {
    pub(crate) fn new(peers: impl Iterator<Item = NodeId>) -> DivergenceDetector {
        let peers: Vec<_> = peers.map(|peer| (peer, VecDeque::new())).collect();
        DivergenceDetector { members: peers.len() + 1, peers, differing: Vec::new() }
    }

    /// Records a hash that a peer reports. After a restart a peer reports earlier slots again: the
    /// new hashes replace the old ones from there on.
    pub(crate) fn record(&mut self, peer: NodeId, hash: SlotStateHash) {
        let Some((_, hashes)) = self.peers.iter_mut().find(|(id, _)| *id == peer) else { return };
        while hashes.back().is_some_and(|last| last.slot >= hash.slot) {
            hashes.pop_back();
        }
        if hashes.len() == STATE_HASHES_MAX {
            hashes.pop_front();
        }
        hashes.push_back(hash);
    }

    /// Compares this replica's hash with what the peers have reported for the same slot.
    pub(crate) fn compare(&mut self, own: SlotStateHash) -> Comparison {
        let slot = own.slot;
        let reported: Vec<(NodeId, u64)> = self
            .peers
            .iter()
            .filter_map(|(id, hashes)| {
                let at = hashes.binary_search_by_key(&slot, |hash| hash.slot).ok()?;
                Some((*id, hashes[at].hash))
            })
            .collect();
        let differing = reported.iter().filter(|(_, hash)| *hash != own.hash);
        let peers: Vec<NodeId> = differing.map(|(id, _)| *id).collect();
        self.differing.retain(|(id, _)| !reported.iter().any(|(of, _)| of == id));
        self.differing.extend(peers.iter().map(|id| (*id, slot)));
        if peers.is_empty() {
            return Comparison::Equal;
        }
        for (_, hash) in reported.iter().filter(|(_, hash)| *hash != own.hash) {
            let agreeing = reported.iter().filter(|(_, other)| other == hash).map(|(id, _)| *id);
            let agreeing: Vec<NodeId> = agreeing.collect();
            if agreeing.len() > self.members / 2 {
                return Comparison::Minority { slot, peers: agreeing };
            }
        }
        Comparison::PeersDiffer { slot, peers }
    }

    pub(crate) fn differing(&self) -> &[(NodeId, Slot)] {
        &self.differing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state_hash(slot: u64, hash: u64) -> SlotStateHash {
        SlotStateHash { slot: Slot(slot), hash }
    }

    fn ids(ids: &[u16]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn of(peers: &[u16]) -> DivergenceDetector {
        DivergenceDetector::new(ids(peers).into_iter())
    }

    #[test]
    fn stops_when_a_majority_differs() {
        let mut three = of(&[2, 3]);
        assert_eq!(
            three.compare(state_hash(1024, 7)),
            Comparison::Equal,
            "no peer has reported anything"
        );
        three.record(NodeId(2), state_hash(1024, 8));
        let (slot, peers) = (Slot(1024), ids(&[2]));
        assert_eq!(three.compare(state_hash(1024, 7)), Comparison::PeersDiffer { slot, peers });
        three.record(NodeId(3), state_hash(1024, 8));
        let peers = ids(&[2, 3]);
        assert_eq!(three.compare(state_hash(1024, 7)), Comparison::Minority { slot, peers });
        assert_eq!(three.compare(state_hash(1024, 8)), Comparison::Equal);
        assert!(three.differing().is_empty());
    }

    #[test]
    fn reports_without_a_majority() {
        let (mut two, mut three, mut four) = (of(&[2]), of(&[2, 3]), of(&[2, 3, 4]));
        two.record(NodeId(2), state_hash(16, 8));
        three.record(NodeId(2), state_hash(16, 8));
        three.record(NodeId(3), state_hash(16, 9));
        four.record(NodeId(2), state_hash(16, 8));
        four.record(NodeId(3), state_hash(16, 8));
        for divergence in [&mut two, &mut three, &mut four] {
            let result = divergence.compare(state_hash(16, 7));
            assert!(matches!(result, Comparison::PeersDiffer { .. }), "{result:?}");
        }
        assert_eq!(three.differing(), [(NodeId(2), Slot(16)), (NodeId(3), Slot(16))]);
    }

    #[test]
    fn majority_reports_the_one_that_differs() {
        let mut divergence = of(&[2, 3]);
        divergence.record(NodeId(2), state_hash(16, 7));
        divergence.record(NodeId(3), state_hash(16, 1));
        let (slot, peers) = (Slot(16), ids(&[3]));
        assert_eq!(divergence.compare(state_hash(16, 7)), Comparison::PeersDiffer { slot, peers });
    }

    #[test]
    fn recorded_hashes_are_bounded_and_replaced() {
        let mut divergence = of(&[2, 3]);
        for peer in [2, 3] {
            (1..=100).for_each(|slot| divergence.record(NodeId(peer), state_hash(slot, slot)));
        }
        assert_eq!(divergence.compare(state_hash(36, 0)), Comparison::Equal, "too long ago");
        assert!(matches!(divergence.compare(state_hash(37, 0)), Comparison::Minority { .. }));
        divergence.record(NodeId(2), state_hash(90, 5));
        divergence.record(NodeId(9), state_hash(90, 5));
        let differing = divergence.compare(state_hash(90, 90));
        assert_eq!(differing, Comparison::PeersDiffer { slot: Slot(90), peers: ids(&[2]) });
        assert_eq!(divergence.peers[0].1.back(), Some(&state_hash(90, 5)));
    }
}
