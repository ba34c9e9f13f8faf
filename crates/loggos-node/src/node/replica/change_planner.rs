//! Works out the next configuration from the members' progress: for an operator's change, for new
//! addresses, after `loggos recover`, for a higher feature level, and for the token requirement.
//!
//! The planner changes nothing. `cluster.rs` decides when to ask it, and proposes the result.

use loggos_base::limits::MIB;
use loggos_base::{Batch, Configuration, Epoch, FEATURE_LEVEL_MAX, Instant, MemberChange, NodeId};
use loggos_log::{Log, RoomLevel};
use loggos_paxos::{Core, Role};
use loggos_protocol::placement::{GroupState, ReplicaProgress};
use loggos_state::StateMachine;

use super::kept_slots::KeptSlots;
use crate::node::membership::changes::{
    ChangeRefusal, ChangeStep, MemberProgress, drops_empty_replica, is_established, next_step,
    prepare_for_move,
};
use crate::node::peers::links::Peers;
use crate::node::{NodeOptions, Rejection};
use crate::wire::TokenPolicy;

/// Thresholds of (number of logs, bytes of segments) from which the index should be loaded on
/// demand. Beyond either pair, keeping all of it in memory noticeably costs memory and start time.
const PAGED_FROM: [(usize, u64); 2] = [(16, 256 * MIB as u64), (0, 8192 * MIB as u64)];

/// The leader's next step in a change that follows from the members' settings.
pub(super) enum AutomaticStep {
    Propose(Configuration),
    /// Propose a no-op, so that every member durably records that the current epoch has begun.
    EstablishEpoch,
}

/// Limits each check for an automatic configuration change to once per election timeout.
#[derive(Default)]
pub(super) struct ChangeTimers {
    compare_addresses_at: Instant,
    check_paging_at: Instant,
    compare_token_policies_at: Instant,
}

impl ChangeTimers {
    /// Whether to call [`ChangePlanner::address_step`] now. If so, the timer restarts.
    pub(super) fn take_address_check(&mut self, now: Instant, options: &NodeOptions) -> bool {
        let is_due = !options.new_addresses.is_empty() && now >= self.compare_addresses_at;
        if is_due {
            self.compare_addresses_at = now + options.paxos.election_timeout;
        }
        is_due
    }

    /// Whether to call [`ChangePlanner::token_step`] now. If so, the timer restarts.
    pub(super) fn take_token_check(&mut self, now: Instant, options: &NodeOptions) -> bool {
        let is_due = now >= self.compare_token_policies_at;
        if is_due {
            self.compare_token_policies_at = now + options.paxos.heartbeat_interval;
        }
        is_due
    }

    pub(super) fn is_paging_check_due(&self, now: Instant) -> bool {
        now >= self.check_paging_at
    }

    pub(super) fn on_paging_checked(&mut self, now: Instant, options: &NodeOptions) {
        self.check_paging_at = now + options.paxos.election_timeout;
    }
}

/// A view of the parts that a change of the configuration depends on.
pub(super) struct ChangePlanner<'a> {
    pub(super) options: &'a NodeOptions,
    pub(super) core: &'a Core<Batch>,
    pub(super) log: &'a Log,
    pub(super) machine: &'a StateMachine,
    pub(super) peers: &'a Peers,
    pub(super) kept_slots: KeptSlots<'a>,
    pub(super) role: Role,
    pub(super) is_placed: bool,
}

impl ChangePlanner<'_> {
    /// The next step of a requested change.
    pub(super) fn next_step(
        &self,
        now: Instant,
        change: &MemberChange,
        if_epoch: Option<Epoch>,
        empty: Option<NodeId>,
    ) -> Result<ChangeStep, Rejection> {
        let mut current = self.led_configuration()?;
        let cancels_move =
            self.is_placed && prepare_for_move(&mut current, change).map_err(Rejection::Change)?;
        if let MemberChange::SetAddress(node, address) = change
            && self.options.new_address_of(*node).is_some_and(|given| given != address)
        {
            return Err(Rejection::Change(ChangeRefusal::AddressGiven(*node)));
        }
        let progress = |node| self.progress_of(now, node);
        let drops_no_copy = cancels_move || drops_empty_replica(change, empty);
        let step =
            next_step(&current, (change, if_epoch), (self.core.id(), drops_no_copy), &progress);
        let node_of = |replica| self.options.identity.node_of(replica);
        step.map_err(|refusal| match refusal {
            ChangeRefusal::NeedsHung(replica) => ChangeRefusal::NeedsHung(node_of(replica)),
            ChangeRefusal::NeedsFull(replica) => ChangeRefusal::NeedsFull(node_of(replica)),
            other => other,
        })
        .map_err(Rejection::Change)
    }

    /// The configuration in force, if this replica leads it.
    fn led_configuration(&self) -> Result<Configuration, Rejection> {
        let identity = &self.options.identity;
        if self.role != Role::Leader || identity.epoch() != self.machine.epoch() {
            return Err(super::append_gate::not_leader(self.options, self.core));
        }
        Ok(identity.newest_configuration())
    }

    pub(super) fn describe(&self, now: Instant) -> Result<GroupState, Rejection> {
        let (current, identity) = (self.led_configuration()?, &self.options.identity);
        let progress = |replica| self.progress_of(now, replica);
        let status = self.core.status();
        let lag_slots = |replica| {
            let peer = status.peers.iter().find(|peer| peer.id == replica);
            peer.map_or(0, |peer| self.core.chosen().0.saturating_sub(peer.chosen.0))
        };
        let resources = |replica| self.peers.resources(replica).unwrap_or_default();
        let members = current.members.iter().map(|member| ReplicaProgress {
            id: member.node,
            node: identity.node_of(member.node),
            incarnation: member.incarnation,
            votes: member.votes,
            answers: progress(member.node).answers,
            is_refused: self.peers.refusal(member.node).is_some(),
            is_full: progress(member.node).is_full,
            is_hung: resources(member.node).is_hung,
            lag_slots: lag_slots(member.node),
            holds_all: progress(member.node).held >= current.epoch,
        });
        Ok(GroupState {
            cluster: identity.cluster_id().ok_or(Rejection::Overloaded)?,
            epoch: current.epoch,
            is_established: is_established(&current, &progress),
            leader: self.core.id(),
            members: members.collect(),
            next_id: current.next_node().unwrap_or(NodeId(u16::MAX)),
            bytes: self.log.sealed_bytes(),
            segment_bytes: self.options.log.segment_bytes,
        })
    }

    /// The next step in writing [`NodeOptions::new_addresses`] to the configuration. An address is
    /// written only once its member responds there.
    pub(super) fn address_step(&self, now: Instant) -> Option<AutomaticStep> {
        let identity = &self.options.identity;
        if identity.is_blank() || identity.epoch() != self.machine.epoch() {
            return None;
        }
        let (current, progress) =
            (identity.newest_configuration(), |node| self.progress_of(now, node));
        let mut next = current.clone();
        for member in next.members.iter_mut().filter(|member| progress(member.node).answers) {
            self.options.new_address_of(member.node).inspect(|new| member.address.clone_from(new));
        }
        // A member records durably that an epoch has begun only when it writes a later slot.
        let would_forget = |of: MemberProgress| of.answers && of.held < current.epoch;
        if next != current && is_established(&current, &progress) {
            next.epoch.0 += 1;
            Some(AutomaticStep::Propose(next))
        } else if current.members.iter().any(|member| would_forget(progress(member.node))) {
            Some(AutomaticStep::EstablishEpoch)
        } else {
            None
        }
    }

    /// The next step in turning the token requirement on or off, as the leader's `own` policy asks.
    /// Every member must have the same policy, so that a single node with the wrong flags can
    /// neither open the cluster nor lock its clients out.
    pub(super) fn token_step(&self, now: Instant, own: TokenPolicy) -> Option<AutomaticStep> {
        let mut next =
            self.led_configuration().ok().filter(|_| !self.options.identity.is_blank())?;
        let agrees = |node| {
            node == self.core.id()
                || self.peers.resources(node).is_some_and(|peer| peer.token_policy == own)
        };
        if !next.members.iter().all(|member| agrees(member.node)) {
            return None;
        }
        if !is_established(&next, &|node| self.progress_of(now, node)) {
            return Some(AutomaticStep::EstablishEpoch);
        }
        next.set_requires_tokens(own == TokenPolicy::Required);
        next.epoch.0 += 1;
        Some(AutomaticStep::Propose(next))
    }

    /// The configuration in which the survivors of `loggos recover` are the only members. `None`
    /// until the newest known configuration is in force.
    pub(super) fn survivors(&self) -> Option<Configuration> {
        let (decision, identity) = (&self.options.paxos.abandonment, &self.options.identity);
        if identity.epoch() != self.machine.epoch() {
            return None;
        }
        let mut next = identity.newest_configuration();
        let known = identity.member_ids().into_iter().chain(decision.abandoned.iter().copied());
        known.filter(|node| !decision.survivors.contains(node)).for_each(|node| next.remove(node));
        next.members.iter_mut().for_each(|member| member.votes = true);
        (next.epoch.0, next.accept_quorum_wanted) = (next.epoch.0 + 1, 0);
        Some(next)
    }

    pub(super) fn needs_paged_index(&self) -> bool {
        let (logs, bytes) = (self.machine.logs().count(), self.log.sealed_bytes());
        PAGED_FROM.iter().any(|from| logs >= from.0 && bytes >= from.1)
    }

    pub(super) fn all_members_answer(&self, now: Instant) -> bool {
        let timeout = self.options.paxos.election_timeout;
        let answers = |node| node == self.core.id() || self.peers.answers(node, now, timeout);
        self.options.identity.member_ids().into_iter().all(answers)
    }

    /// The lowest feature level among the versions that formatted the cluster's initial members.
    pub(super) fn founders_level(&self) -> Option<u16> {
        let founders = self.options.identity.founding.iter().flat_map(|of| &of.members);
        founders.map(|(_, incarnation)| incarnation.formatted_level()).min()
    }

    fn progress_of(&self, now: Instant, node: NodeId) -> MemberProgress {
        if node == self.core.id() {
            return MemberProgress {
                answers: true,
                is_hung: false,
                is_full: !self.log.has_room(),
                held: self.kept_slots.held_epoch(),
                lag: Some(0),
                feature_level_max: FEATURE_LEVEL_MAX,
                announced_level: Some(FEATURE_LEVEL_MAX),
            };
        }
        let has_vote = self.core.status().peers.iter().any(|peer| peer.id == node && peer.votes);
        let resources = self.peers.resources(node).unwrap_or_default();
        MemberProgress {
            answers: has_vote && self.peers.answers(node, now, self.options.paxos.election_timeout),
            is_hung: resources.is_hung,
            is_full: resources.level < RoomLevel::Appends,
            held: self.peers.coverage().held_by(node),
            lag: self.core.lag_of(node),
            feature_level_max: self.peers.feature_level_max(node),
            announced_level: self.peers.announced_level(node),
        }
    }
}
