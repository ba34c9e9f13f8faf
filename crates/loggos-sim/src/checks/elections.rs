//! Elections: no candidate disturbs a working leader, and a quorum decides.
//!
//! Property: a candidate prepares a ballot only after a prepare quorum, itself included, has
//! granted it a pre-vote for that same ballot. (A voter grants none while it is in touch with a
//! leader, so a node that returns after a partition does not depose a working leader.) With a
//! leadership transfer the candidate needs no pre-votes for one campaign, which carries the release
//! of the old leader. And a leader proposes at a ballot only after a prepare quorum, itself
//! included, has promised that ballot; each member counts once.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::{Ballot, NodeId};
use loggos_paxos::{Message, Release};

use super::Violation;
use super::epochs::{Epochs, Voters};
use crate::parts::coverage::{Check, Coverage};

const NAME: &str = "elections";

/// The pre-votes, promises and leadership transfers observed so far.
#[derive(Default)]
pub(super) struct Elections {
    /// Maps the ballot of a leader that ended its epoch to the ballot of its campaign for the next
    /// epoch. That one campaign needs no pre-votes.
    renewals: BTreeMap<Ballot, Option<Ballot>>,
    grants: BTreeMap<Ballot, BTreeSet<NodeId>>,
    promises: BTreeMap<Ballot, BTreeSet<NodeId>>,
    /// For each node, the last ballot that was verified to have a quorum of promises.
    backed: BTreeMap<NodeId, Ballot>,
    /// Maps the target and release of each leadership transfer to the ballot of the resulting
    /// campaign.
    transfers: BTreeMap<(NodeId, Release), Option<Ballot>>,
}

impl Elections {
    /// The leader of this ballot has ended its epoch.
    pub(super) fn note_renewal(&mut self, ballot: Ballot) {
        self.renewals.entry(ballot).or_default();
    }

    fn is_renewal(&mut self, ballot: Ballot) -> bool {
        let last = self.renewals.range_mut(..ballot).rfind(|(led, _)| led.node == ballot.node);
        last.is_some_and(|(_, next)| *next.get_or_insert(ballot) == ballot)
    }

    /// Whether a prepare quorum of these voters has promised the ballot.
    pub(super) fn is_elected(&self, ballot: Ballot, voters: &Voters) -> bool {
        let promises = self.promises.get(&ballot);
        voters.elect(ballot.node, |node| promises.is_some_and(|of| of.contains(&node)))
    }

    /// Records and checks a message from `node` to `to`.
    ///
    /// # Errors
    /// When it is a prepare without the grants for it, or a proposal without the promises.
    pub(super) fn sent<V>(
        &mut self,
        (node, to): (NodeId, NodeId),
        message: &Message<V>,
        epochs: &Epochs,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        match message {
            Message::PreVoteReply { ballot, granted: true, .. } => {
                self.grants.entry(*ballot).or_default().insert(node);
            }
            Message::TimeoutNow { release, .. } => {
                self.transfers.entry((to, *release)).or_default();
            }
            // The successor of a transfer campaigns at once.
            Message::Prepare { ballot, release, .. } if *release != Release::NONE => {
                let campaign = self.transfers.get_mut(&(node, *release));
                if campaign.is_none_or(|first| *first.get_or_insert(*ballot) != *ballot) {
                    let Release { ballot: released, sequence } = release;
                    let text = format!("node {node} prepares {ballot} without pre-votes, for a");
                    let text = format!("{text} transfer {released} #{sequence} that it has used");
                    return Err(Violation::new(NAME, format!("{text} or was never told of")));
                }
                coverage.hit(Check::TransferCampaignChecked);
            }
            Message::Prepare { ballot, .. } => {
                let grants = self.grants.get(ballot);
                let has_granted = |node| grants.is_some_and(|grants| grants.contains(&node));
                let is_granted = epochs.all().iter().any(|of| of.elect(node, has_granted));
                if !is_granted && !self.is_renewal(*ballot) {
                    let grants = self.grants.get(ballot);
                    let text =
                        format!("node {node} prepares {ballot} with pre-votes of {grants:?}");
                    return Err(Violation::new(NAME, text));
                }
                coverage.hit(Check::CampaignChecked);
            }
            Message::Promise { ballot, .. } => {
                self.promises.entry(*ballot).or_default().insert(node);
            }
            Message::Accept { ballot, .. } if self.backed.get(&node) != Some(ballot) => {
                if !epochs.all().iter().any(|voters| self.is_elected(*ballot, voters)) {
                    let promises = self.promises.get(ballot);
                    let text =
                        format!("node {node} proposes at {ballot} with promises of {promises:?}");
                    return Err(Violation::new(NAME, text));
                }
                self.backed.insert(node, *ballot);
                coverage.hit(Check::LeadershipChecked);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::Slot;

    use super::*;

    const OTHER: NodeId = NodeId(4);

    #[test]
    fn transfer_spares_one_campaign_its_pre_votes() {
        let release = Release { ballot: Ballot { round: 1, node: NodeId(3) }, sequence: 7 };
        let prepare = |round| {
            let ballot = Ballot { round, node: NodeId(1) };
            Message::<()>::Prepare { ballot, chosen: Slot::NONE, release }
        };
        let take_over = Message::<()>::TimeoutNow { release, chosen: Slot::NONE, slow: false };
        let coverage = &mut Coverage::default();
        let (mut elections, five) = (Elections::default(), &Epochs::new(5));
        assert!(elections.sent((NodeId(1), OTHER), &prepare(2), five, coverage).is_err());
        assert_eq!(elections.sent((NodeId(3), OTHER), &take_over, five, coverage), Ok(()));
        assert!(
            elections.sent((NodeId(1), OTHER), &prepare(2), five, coverage).is_err(),
            "told another"
        );
        assert_eq!(elections.sent((NodeId(3), NodeId(1)), &take_over, five, coverage), Ok(()));
        assert_eq!(elections.sent((NodeId(1), OTHER), &prepare(2), five, coverage), Ok(()));
        assert_eq!(elections.sent((NodeId(1), NodeId(2)), &prepare(2), five, coverage), Ok(()));
        assert!(
            elections.sent((NodeId(1), OTHER), &prepare(3), five, coverage).is_err(),
            "once is enough"
        );
    }

    #[test]
    fn finds_campaign_without_pre_votes() {
        let ballot = Ballot { round: 2, node: NodeId(1) };
        let prepare: Message<()> =
            Message::Prepare { ballot, chosen: Slot::NONE, release: Release::NONE };
        let reply = |granted| {
            let (promised, chosen) = (Ballot::NONE, Slot::NONE);
            Message::<()>::PreVoteReply { ballot, granted, promised, chosen }
        };
        let coverage = &mut Coverage::default();
        let (mut elections, five) = (Elections::default(), &Epochs::new(5));
        assert_eq!(elections.sent((NodeId(2), OTHER), &reply(true), five, coverage), Ok(()));
        assert_eq!(elections.sent((NodeId(2), OTHER), &reply(true), five, coverage), Ok(()));
        assert_eq!(elections.sent((NodeId(3), OTHER), &reply(false), five, coverage), Ok(()));
        assert!(elections.sent((NodeId(1), OTHER), &prepare, five, coverage).is_err());
        assert_eq!(elections.sent((NodeId(3), OTHER), &reply(true), five, coverage), Ok(()));
        assert_eq!(elections.sent((NodeId(1), OTHER), &prepare, five, coverage), Ok(()));
    }

    #[test]
    fn finds_proposal_without_promises() {
        let ballot = Ballot { round: 2, node: NodeId(1) };
        let accept = Message::Accept { ballot, slot: Slot(1), chosen: Slot::NONE, value: () };
        let promise = Message::<()>::Promise {
            ballot,
            chosen: Slot::NONE,
            accepted: vec![],
            truncated: false,
        };
        let coverage = &mut Coverage::default();
        let (mut elections, five) = (Elections::default(), &Epochs::new(5));
        assert_eq!(elections.sent((NodeId(2), OTHER), &promise, five, coverage), Ok(()));
        assert_eq!(elections.sent((NodeId(2), OTHER), &promise, five, coverage), Ok(()));
        assert!(elections.sent((NodeId(1), OTHER), &accept, five, coverage).is_err());
        assert_eq!(elections.sent((NodeId(3), OTHER), &promise, five, coverage), Ok(()));
        assert_eq!(elections.sent((NodeId(1), OTHER), &accept, five, coverage), Ok(()));
    }
}
