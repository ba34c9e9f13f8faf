//! Chosen means accepted by a quorum, each member counted once, and accepting is promising.
//!
//! Property: before any replica applies a slot, an accept quorum (the proposer included) has
//! reported that it accepted the slot at the same ballot; and the promise of a replica is never
//! below a ballot of a Promise or Accepted that it has sent. This finds a miscount before a crash
//! turns it into a disagreement.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::{Ballot, NodeId, Slot};
use loggos_paxos::Message;

use super::Violation;
use super::epochs::Voters;
use crate::parts::coverage::{Check, Coverage};

const NAME: &str = "quorums";

pub(super) struct Quorums {
    /// The acceptances of slots that no replica has applied.
    votes: BTreeMap<Slot, BTreeMap<Ballot, BTreeSet<NodeId>>>,
    applied: Slot,
    /// For each node, the highest ballot of a Promise or Accepted that it has sent.
    reported: Vec<Ballot>,
}

impl Quorums {
    pub(super) fn new(nodes: usize) -> Quorums {
        Quorums { votes: BTreeMap::new(), applied: Slot::NONE, reported: vec![Ballot::NONE; nodes] }
    }

    pub(super) fn sent<V>(&mut self, node: NodeId, message: &Message<V>) {
        let ballot = match message {
            Message::Promise { ballot, .. } => *ballot,
            Message::Accepted { ballot, slot } => {
                if *slot > self.applied {
                    let ballots = self.votes.entry(*slot).or_default();
                    ballots.entry(*ballot).or_default().insert(node);
                }
                *ballot
            }
            _ => return,
        };
        let reported = &mut self.reported[usize::from(node.0) - 1];
        *reported = (*reported).max(ballot);
    }

    /// Checks a node's promise after a turn.
    ///
    /// # Errors
    /// When it has sent a higher one.
    pub(super) fn promised(&self, node: NodeId, promised: Ballot) -> Result<(), Violation> {
        let reported = self.reported[usize::from(node.0) - 1];
        if reported <= promised {
            return Ok(());
        }
        let text = format!("node {node} has sent a promise or acceptance at {reported}");
        Err(Violation::new(NAME, format!("{text}, its promise is {promised}")))
    }

    /// Checks that a slot had a quorum when it is first applied.
    ///
    /// # Errors
    /// When no quorum of the slot's epoch has accepted it at an elected ballot.
    pub(super) fn chosen(
        &mut self,
        slot: Slot,
        voters: &Voters,
        is_elected: impl Fn(Ballot) -> bool,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let ballots = self.votes.remove(&slot).unwrap_or_default();
        self.applied = slot;
        let is_quorum = |(ballot, nodes): (&Ballot, &BTreeSet<NodeId>)| {
            voters.accept_with(ballot.node, |node| nodes.contains(&node)) && is_elected(*ballot)
        };
        // With an accept quorum of one, no Accepted message is needed.
        if voters.accept > 1 && !ballots.iter().any(is_quorum) {
            let text = format!("slot {slot} is applied with the acceptances {ballots:?}");
            return Err(Violation::new(
                NAME,
                format!("{text}, or too few promises, of {voters:?}"),
            ));
        }
        coverage.hit(Check::QuorumChecked);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_minority_and_forgotten_promise() {
        let ballot = Ballot { round: 2, node: NodeId(1) };
        let accepted = |slot| Message::<()>::Accepted { ballot, slot: Slot(slot) };
        let coverage = &mut Coverage::default();
        let mut quorums = Quorums::new(5);
        quorums.sent(NodeId(2), &accepted(1));
        quorums.sent(NodeId(3), &accepted(1));
        quorums.sent(NodeId(2), &accepted(2));
        quorums.sent(NodeId(2), &accepted(2));
        let five = crate::checks::Epochs::new(5);
        assert_eq!(quorums.chosen(Slot(1), five.newest(), |_| true, coverage), Ok(()));
        assert!(quorums.chosen(Slot(2), five.newest(), |_| true, coverage).is_err());
        assert_eq!(quorums.promised(NodeId(2), ballot), Ok(()));
        assert!(quorums.promised(NodeId(2), Ballot { round: 1, node: NodeId(4) }).is_err());
    }
}
