//! A read at level `read-index` asks a quorum.
//!
//! Property: while such a read or tail was in progress, some leader's heartbeats were answered by
//! an accept quorum, itself included. So the leader knew after the start of the read that it still
//! led. (Freshness needs this. A read without a round is usually fresh anyway, so this check finds
//! the bug sooner.)

use std::collections::BTreeSet;

use loggos_base::{Ballot, NodeId};
use loggos_node::wire::ReadLevel;
use loggos_paxos::Message;

use super::Violation;
use super::epochs::Epochs;
use crate::parts::coverage::{Check, Coverage};
use crate::parts::history::{History, Kind};
use crate::parts::time::Time;

const NAME: &str = "rounds";

/// Every answer to a heartbeat.
#[derive(Default)]
pub(super) struct Rounds {
    /// In the order of sending: the node that answered, and the ballot of the heartbeat.
    answers: Vec<(Time, NodeId, Ballot)>,
}

impl Rounds {
    /// Records the message if it is a heartbeat reply.
    pub(super) fn sent<V>(&mut self, node: NodeId, message: &Message<V>, at: Time) {
        if let Message::HeartbeatReply { ballot, .. } = message {
            self.answers.push((at, node, *ballot));
        }
    }

    /// Checks a whole history.
    ///
    /// # Errors
    /// The first read without such a round.
    pub(super) fn check(
        &self,
        history: &History,
        epochs: &Epochs,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let index = ReadLevel::ReadIndex;
        let is_checked = |kind: &Kind| match kind {
            Kind::Read { level, .. } | Kind::Tail { level, .. } => *level == index,
            Kind::Append { .. } => false,
        };
        for operation in history.operations.iter().filter(|op| is_checked(&op.kind)) {
            let Some(returned) = operation.acknowledged() else { continue };
            coverage.hit(Check::RoundChecked);
            if !self.is_confirmed(operation.invoked, returned, epochs) {
                let (process, invoked) = (operation.process, operation.invoked);
                let text = format!("process {process} asked at {invoked} and was answered at");
                let text = format!("{text} {returned}, and no leader heard a quorum in between");
                return Err(Violation::new(NAME, text));
            }
        }
        Ok(())
    }

    /// Whether a quorum of an epoch of that time has answered one leader between these times.
    fn is_confirmed(&self, from: Time, to: Time, epochs: &Epochs) -> bool {
        let start = self.answers.partition_point(|(at, ..)| *at < from);
        let (epochs, mut answered) = (epochs.between(from, to), BTreeSet::new());
        let mut answers = self.answers[start..].iter().take_while(|(at, ..)| *at <= to);
        epochs.iter().any(|voters| voters.accept == 1)
            || answers.any(|(_, node, ballot)| {
                answered.insert((*ballot, *node));
                let has_answered = |node| answered.contains(&(*ballot, node));
                epochs.iter().any(|voters| voters.accept_with(ballot.node, has_answered))
            })
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::Slot;
    use loggos_paxos::Fitness;

    use super::*;

    #[test]
    fn round_needs_a_quorum_for_one_leader() {
        let mut rounds = Rounds::default();
        let mut answer = |at, node, round| {
            let ballot = Ballot { round, node: NodeId(1) };
            let reply = Message::<()>::HeartbeatReply {
                ballot,
                sequence: 1,
                chosen: Slot::NONE,
                granted: false,
                priority: 0,
                fitness: Fitness::default(),
            };
            rounds.sent(NodeId(node), &reply, Time(at));
        };
        for (at, node, round) in [(10, 2, 1), (20, 2, 1), (30, 3, 2), (40, 3, 1), (50, 4, 2)] {
            answer(at, node, round);
        }
        let confirmed = |from, to| rounds.is_confirmed(Time(from), Time(to), &Epochs::new(5));
        assert!(confirmed(10, 40) && confirmed(20, 40) && confirmed(30, 50));
        assert!(!confirmed(10, 39), "one node, twice, and one for another ballot");
        assert!(!confirmed(21, 49) && !confirmed(60, 90));
        assert!(
            rounds.is_confirmed(Time(60), Time(90), &Epochs::new(1)),
            "a cluster of one asks nobody"
        );
    }
}
