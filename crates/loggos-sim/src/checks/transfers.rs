//! A leadership transfer leaves no slot behind.
//!
//! Property: a leader sends TimeoutNow to a replica only after that replica has reported every slot
//! of the leader as accepted or chosen. So the new leader has nothing to fetch, and no append is
//! left without an outcome.
//!
//! The slots of the leader are those that it has sent to this replica before the TimeoutNow, and
//! those that the TimeoutNow itself counts as chosen. Later proposals do not count: a slow
//! connection may delay the message until the leader has abandoned the transfer and resumed.

use std::collections::BTreeMap;

use loggos_base::{Ballot, NodeId, Slot};
use loggos_paxos::Message;

use super::Violation;
use crate::parts::coverage::{Check, Coverage};

const NAME: &str = "transfers";

pub(super) struct Transfers {
    /// By ballot and node: the last slot that the leader has proposed to the node.
    proposed: BTreeMap<(Ballot, NodeId), Slot>,
    /// The highest chosen watermark that each node has sent.
    chosen: Vec<Slot>,
}

impl Transfers {
    pub(super) fn new(nodes: usize) -> Transfers {
        Transfers { proposed: BTreeMap::new(), chosen: vec![Slot::NONE; nodes] }
    }

    pub(super) fn sent<V>(&mut self, node: NodeId, to: NodeId, message: &Message<V>) {
        if let Message::Accept { ballot, slot, .. } = message {
            let last = self.proposed.entry((*ballot, to)).or_default();
            *last = (*last).max(*slot);
        }
        // Include messages sent as leader, since the successor may transfer leadership straight
        // back.
        let chosen = match message {
            Message::PreVote { chosen, .. }
            | Message::PreVoteReply { chosen, .. }
            | Message::Prepare { chosen, .. }
            | Message::Promise { chosen, .. }
            | Message::Accept { chosen, .. }
            | Message::Heartbeat { chosen, .. }
            | Message::HeartbeatReply { chosen, .. }
            | Message::TimeoutNow { chosen, .. }
            | Message::Learn { slot: chosen, .. } => *chosen,
            _ => return,
        };
        let known = &mut self.chosen[usize::from(node.0) - 1];
        *known = (*known).max(chosen);
    }

    /// The leader of `ballot`, which knows every slot up to `known` as chosen, sends TimeoutNow to
    /// `to`, which has reported these slots as `accepted`.
    ///
    /// # Errors
    /// When the successor lacks a slot.
    pub(super) fn timeout_now_sent(
        &self,
        (ballot, known): (Ballot, Slot),
        to: NodeId,
        accepted: &BTreeMap<Slot, Ballot>,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        coverage.hit(Check::TransferTargetChecked);
        let last = self.proposed.get(&(ballot, to)).copied().unwrap_or_default().max(known);
        let chosen = self.chosen[usize::from(to.0) - 1];
        let is_held = |slot: &u64| accepted.get(&Slot(*slot)) >= Some(&ballot);
        match (chosen.next().0..=last.0).find(|slot| !is_held(slot)) {
            None => Ok(()),
            Some(slot) => {
                let text = format!("node {to} is to take over from {ballot} without slot {slot}");
                Err(Violation::new(NAME, format!("{text} of {last}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_successor_without_a_slot() {
        let ballot = Ballot { round: 1, node: NodeId(1) };
        let mut transfers = Transfers::new(3);
        let propose = |transfers: &mut Transfers, slot, to| {
            let (slot, chosen) = (Slot(slot), Slot::NONE);
            transfers.sent(NodeId(1), to, &Message::Accept { ballot, slot, chosen, value: () });
        };
        for slot in [1, 2, 3] {
            propose(&mut transfers, slot, NodeId(2));
        }
        let tell = |transfers: &mut Transfers, chosen| {
            let (promised, ballot) = (Ballot::NONE, Ballot::NONE);
            let chosen = Slot(chosen);
            let reply = Message::<()>::PreVoteReply { ballot, granted: false, promised, chosen };
            transfers.sent(NodeId(2), NodeId(1), &reply);
        };
        let mut accepted = BTreeMap::new();
        let check_at = |transfers: &Transfers, accepted: &BTreeMap<Slot, Ballot>, known| {
            let by = (ballot, Slot(known));
            transfers.timeout_now_sent(by, NodeId(2), accepted, &mut Coverage::default())
        };
        let check = |transfers: &Transfers, accepted: &_| check_at(transfers, accepted, 0);
        accepted.insert(Slot(2), ballot);
        tell(&mut transfers, 1);
        assert!(check(&transfers, &accepted).is_err());
        accepted.insert(Slot(3), ballot);
        assert_eq!(check(&transfers, &accepted), Ok(()));
        accepted.insert(Slot(3), Ballot::NONE);
        assert!(check(&transfers, &accepted).is_err(), "accepted at a lower ballot");
        tell(&mut transfers, 3);
        assert_eq!(check(&transfers, &accepted), Ok(()));
        // The TimeoutNow was delayed while the leader continued with the third node.
        propose(&mut transfers, 4, NodeId(3));
        assert_eq!(check_at(&transfers, &accepted, 3), Ok(()));
        assert!(check_at(&transfers, &accepted, 4).is_err(), "chosen, and never sent to it");
        propose(&mut transfers, 4, NodeId(2));
        assert!(check_at(&transfers, &accepted, 3).is_err(), "sent to it before the message");
        // A watermark that the successor sent as leader also counts.
        let (ballot, chosen) = (Ballot::NONE, Slot(4));
        let beat = Message::<()>::Heartbeat { ballot, chosen, sequence: 1, lease_ms: 0 };
        transfers.sent(NodeId(2), NodeId(3), &beat);
        assert_eq!(check_at(&transfers, &accepted, 4), Ok(()));
    }
}
