//! The configurations that were chosen, and their requirements on every quorum.
//!
//! The other checks use this module to decide whose votes count. It also checks that:
//! - each epoch has one configuration, and its voters are members in the epochs next to it;
//! - an id is never reused after its removal, or with another incarnation;
//! - an epoch is called established only after an accept quorum has reported holding it;
//! - a node that has reported that, and has never lost its vote, starts in no earlier epoch.

use std::collections::BTreeMap;

use loggos_base::{Configuration, Epoch, Member, NodeId, Slot};
use loggos_node::node::RecoveredState;

use super::Violation;
use crate::parts::time::Time;

const NAME: &str = "epochs";

/// The voters of one epoch. Quorum sizes are computed here, independently of the nodes.
#[derive(Clone, Debug)]
pub(crate) struct Voters {
    pub configuration: Configuration,
    pub accept: usize,
    pub prepare: usize,
    /// The slot that holds the configuration, and when it was first applied.
    since: (Slot, Time),
}

impl Voters {
    fn new(configuration: Configuration, since: (Slot, Time)) -> Voters {
        let count = configuration.voters().count();
        let wanted = usize::from(configuration.accept_quorum_wanted);
        let accept = if wanted == 0 { count / 2 + 1 } else { wanted.min(count) };
        let prepare = (1..=count).find(|size| size + accept > count && size * 2 > count);
        Voters { configuration, accept, prepare: prepare.unwrap_or(count), since }
    }

    /// How many voters agree with this proposer, itself included; none if it may not lead.
    fn count(&self, proposer: NodeId, agrees: impl Fn(NodeId) -> bool) -> Option<usize> {
        self.configuration.member(proposer).filter(|member| member.may_lead())?;
        Some(
            self.configuration.voters().filter(|of| of.node == proposer || agrees(of.node)).count(),
        )
    }

    pub(super) fn accept_with(&self, proposer: NodeId, agrees: impl Fn(NodeId) -> bool) -> bool {
        self.count(proposer, agrees) >= Some(self.accept)
    }

    pub(super) fn elect(&self, proposer: NodeId, agrees: impl Fn(NodeId) -> bool) -> bool {
        self.count(proposer, agrees) >= Some(self.prepare)
    }
}

/// Every epoch of a group so far.
#[derive(Debug)]
pub(crate) struct Epochs {
    chosen: Vec<Voters>,
    /// The configurations proposed for the next epoch.
    proposed: Vec<Voters>,
    established: Epoch,
    /// The highest epoch that each node has reported to hold.
    held: BTreeMap<NodeId, Epoch>,
}

impl Epochs {
    /// Starts in epoch 0, whose members are the first `founders` nodes.
    pub(super) fn new(founders: usize) -> Epochs {
        let founder = |node| Member {
            node: NodeId(node),
            incarnation: Default::default(),
            votes: true,
            is_witness: false,
            address: String::new(),
        };
        let members = (1..=founders as u16).map(founder).collect();
        let first =
            Voters::new(Configuration { members, ..Default::default() }, Default::default());
        Epochs {
            chosen: vec![first],
            proposed: Vec::new(),
            established: Epoch(0),
            held: BTreeMap::new(),
        }
    }

    pub(super) fn all(&self) -> &[Voters] {
        &self.chosen
    }

    /// The voters of the next slot to be applied.
    pub(crate) fn newest(&self) -> &Voters {
        self.chosen.last().expect("there is an epoch 0")
    }

    /// The epochs that were the newest at some time of this span.
    pub(super) fn between(&self, from: Time, to: Time) -> &[Voters] {
        let first = self.chosen.partition_point(|of| of.since.1 < from).saturating_sub(1);
        &self.chosen[first..self.chosen.partition_point(|of| of.since.1 <= to)]
    }

    /// The configuration in a state after this slot; none in epoch 0.
    pub(super) fn after(&self, slot: Slot) -> Option<&Configuration> {
        self.chosen[1..].iter().rfind(|of| of.since.0 <= slot).map(|of| &of.configuration)
    }

    /// The epochs whose quorums may be needed for progress: the established one and all later ones.
    pub(crate) fn needed(&self) -> impl Iterator<Item = &Voters> {
        self.chosen[self.established.0 as usize..].iter().chain(&self.proposed)
    }

    pub(crate) fn note_proposed(&mut self, next: Configuration) {
        if next.epoch.0 as usize == self.chosen.len() {
            self.proposed.push(Voters::new(next, Default::default()));
        }
    }

    /// A slot with this configuration is applied for the first time. Returns whether it begins an
    /// epoch.
    pub(super) fn chosen(
        &mut self,
        next: Configuration,
        since: (Slot, Time),
    ) -> Result<bool, Violation> {
        if next.epoch.0 as usize != self.chosen.len() {
            return Ok(false);
        }
        let last = &self.newest().configuration;
        let are_members = |of: &Configuration, within: &Configuration| {
            of.voters().all(|voter| within.member(voter.node).is_some())
        };
        let is_same = |member: &Member| match last.member(member.node) {
            Some(known) => last.epoch.0 == 0 || known.incarnation == member.incarnation,
            None => self.chosen.iter().all(|of| of.configuration.member(member.node).is_none()),
        };
        if !are_members(last, &next)
            || !are_members(&next, last)
            || !next.members.iter().all(is_same)
        {
            return Err(Violation::new(NAME, format!("{next:?} follows {last:?}")));
        }
        self.proposed.clear();
        self.chosen.push(Voters::new(next, since));
        Ok(true)
    }

    pub(super) fn note_held(&mut self, node: NodeId, epoch: Epoch) {
        let held = self.held.entry(node).or_default();
        *held = epoch.max(*held);
    }

    /// Checks that the `next` configuration drops no copy that a quorum may need. Unless `epoch` is
    /// established, it may only add a member, or give a vote to one that holds the epoch.
    pub(crate) fn check_proposal(
        &mut self,
        leader: NodeId,
        epoch: Epoch,
        next: &Configuration,
    ) -> Result<(), Violation> {
        let established = self.check_established(leader, epoch);
        let holds = |node| self.held.get(&node).copied().unwrap_or_default() >= epoch;
        let last = &self.chosen[epoch.0 as usize].configuration;
        let is_new = |new: &&Member| last.voters().all(|old| old.node != new.node);
        let promotes = next.voters().find(is_new).is_some_and(|new| holds(new.node));
        if promotes || next.members.len() > last.members.len() { Ok(()) } else { established }
    }

    /// Checks that an accept quorum holds `epoch`. Called when a leader reports a change as done.
    pub(crate) fn check_established(
        &mut self,
        leader: NodeId,
        epoch: Epoch,
    ) -> Result<(), Violation> {
        let holds = |node| self.held.get(&node).copied().unwrap_or_default() >= epoch;
        if !self.chosen[epoch.0 as usize].accept_with(leader, holds) {
            let text =
                format!("node {leader} calls epoch {epoch} established, with {:?}", self.held);
            return Err(Violation::new(NAME, text));
        }
        self.established = self.established.max(epoch);
        Ok(())
    }

    pub(super) fn recovered(&self, node: NodeId, found: &RecoveredState) -> Result<(), Violation> {
        let held = self.held.get(&node).copied().unwrap_or_default();
        if found.chosen >= self.chosen[held.0 as usize].since.0 {
            return Ok(());
        }
        let text = format!("node {node} held epoch {held}, and starts after slot {}", found.chosen);
        Err(Violation::new(NAME, text))
    }
}
