//! A replica's handling of the cluster's founding and of later membership changes.
//!
//! Two configurations matter. The one *in force* follows from the applied slots, and determines who
//! votes on the next one. The *newest known* one may also come from a peer's handshake, and
//! determines which peers the node talks to. A node that was down can therefore catch up from
//! members that joined in the meantime.

use std::sync::Arc;
use std::time::Duration;

use loggos_base::{
    Batch, Configuration, Epoch, FEATURE_LEVEL_MAX, Founding, GroupId, Instant, MemberChange,
    NodeId,
};
use loggos_io::Io;
use loggos_log::SUMMARY_FEATURE_LEVEL;
use loggos_paxos::Input;
use loggos_protocol::placement::{ClusterMap, GroupState};
use loggos_state::{CommandKind, configuration_of};
use tracing::info;

use super::Node;
use super::change_planner::{AutomaticStep, ChangePlanner};
use crate::node::membership::changes::{ChangeRefusal, ChangeStep};
use crate::node::membership::founding::{FOUNDING_SLOT, value_of};
use crate::node::{NodeFailure, Rejection, RequestHandle};
use crate::wire::status::MemberRole;
use crate::wire::{Hello, HelloRole, TokenPolicy};

impl Node {
    // ---- the founding of the cluster --------------------------------------------------------

    /// Handles `loggos init`, which fixes the cluster's id and initial members. The request is
    /// answered with [`Reply::Founded`](crate::node::Reply) within `wait`.
    pub fn init(&mut self, now: Instant, handle: RequestHandle, wait: Duration) {
        let identity = &self.options.identity;
        self.founding.request(identity, (handle, now + wait), &mut self.replies);
    }

    /// Advances the founding after the turn's events. Call this before the turn's sends.
    ///
    /// # Errors
    /// When the chosen founding cannot be written to the data directory, or does not list it: the
    /// process must end.
    pub(crate) fn settle_founding<I: Io>(&mut self, io: &mut I) -> Result<(), NodeFailure> {
        let now = io.now();
        if self.founding.is_unwritten() {
            // Persist first: once the node acts as a member, it must still be one after a crash.
            let stored = self.founding.store_chosen(io, now, &self.options.identity);
            if let Some(founding) = stored.map_err(NodeFailure::Founding)? {
                self.adopt_founding(io, founding);
            }
        }
        if !self.identity().is_blank() {
            return Ok(());
        }
        if self.founding.take_redial() {
            self.with_peer_events(now, |peers, events| peers.redial_all(io, events));
        }
        let identity = &mut self.options.identity;
        if self.founding.try_begin(identity, &self.peers, &mut self.replies) {
            self.step(now, Input::PermitCampaign { soon: true });
        }
        if self.founding.take_enforce() {
            self.enforce_identity(io);
        }
        // If the next slot is a later one, phase 1 has already proposed an accepted founding again.
        if let Some(founding) = &self.options.identity.pending
            && self.leads()
            && self.core.can_propose()
            && self.core.next_slot() == FOUNDING_SLOT
        {
            let value = value_of(CommandKind::Found, &founding.encode(), &self.options.pool);
            self.step(now, Input::Propose(value));
        }
        self.founding.expire(now, &self.options.identity, &self.peers, &mut self.replies);
        Ok(())
    }

    /// Adopts a durable founding, learned by this group or by another group of the node.
    pub fn adopt_founding<I: Io>(&mut self, io: &mut I, founding: Founding) {
        let cluster = founding.cluster;
        if self.options.group == GroupId(0) {
            info!(%cluster, "the cluster is founded");
        }
        self.options.identity.founding = Some(founding);
        self.options.identity.pending = None;
        self.enforce_identity(io);
        self.step(io.now(), Input::PermitCampaign { soon: false });
        self.founding.on_founded(cluster, &mut self.replies);
    }

    /// Closes the peer connections whose handshakes conflict with this node's updated identity.
    fn enforce_identity<I: Io>(&mut self, io: &mut I) {
        let identity = self.options.identity.clone();
        self.with_peer_events(io.now(), |peers, events| peers.enforce(io, identity, events));
    }

    // ---- the leader changes the members -----------------------------------------------------

    /// Takes the next step of a membership change, and returns it. The caller must first confirm a
    /// read. Otherwise a deposed leader could report a change as done although it has since been
    /// undone.
    ///
    /// # Errors
    /// When this replica does not lead, cannot propose, or refuses the change.
    pub fn change_members(
        &mut self,
        now: Instant,
        change: &MemberChange,
        if_epoch: Option<Epoch>,
    ) -> Result<ChangeStep, Rejection> {
        self.step_move(now, change, if_epoch, None)
    }

    /// Like [`Node::change_members`], for a controller that may know of an `empty` replica.
    pub(crate) fn step_move(
        &mut self,
        now: Instant,
        change: &MemberChange,
        if_epoch: Option<Epoch>,
        empty: Option<NodeId>,
    ) -> Result<ChangeStep, Rejection> {
        let step = self.planner().next_step(now, change, if_epoch, empty)?;
        if let MemberChange::SetVotes { promote: Some(id), .. } = *change
            && matches!(step, ChangeStep::Propose(_) | ChangeStep::Transfer(_))
            && self.map.is_some()
            && self.peers.resources(id).is_some_and(|peer| peer.lacks_store)
            && (!self.room.lacks_store() || self.room.members_with_store().next().is_some())
        {
            return Err(Rejection::Change(ChangeRefusal::NoStore(self.identity().node_of(id))));
        }
        match &step {
            ChangeStep::Done => {}
            ChangeStep::Transfer(to) => self.step(now, Input::TransferTo(*to)),
            _ if !self.log.has_reserve() => {
                return Err(Rejection::DiskFull);
            }
            ChangeStep::Propose(next) => {
                if !self.propose_configuration(now, next) {
                    return Err(Rejection::Overloaded);
                }
            }
            ChangeStep::AwaitVoter(_) | ChangeStep::AwaitLearner(_) | ChangeStep::AwaitDisk(_) => {
                self.establish_epoch(now)
            }
        }
        Ok(step)
    }

    /// Proposes a no-op if the leader is idle. Members of version 0.3 record durably that an epoch
    /// has begun only when they write a later entry.
    fn establish_epoch(&mut self, now: Instant) {
        // Skip this when disks are full: callers retry, and the no-ops would use up the reserve.
        if self.core.next_slot() == self.core.chosen().next() && self.log.has_room_for_copies() {
            self.propose_value(now, Batch::noop());
        }
    }

    /// Proposes the configuration changes that a leader makes without a request.
    pub(super) fn make_automatic_changes(&mut self, now: Instant) {
        // The first leader after `loggos recover` removes all members but the survivors.
        if self.options.paxos.abandonment.concerns(&self.core.config().members)
            && self.may_propose()
            && let Some(next) = self.planner().survivors()
        {
            self.propose_configuration(now, &next);
        }
        if self.change_timers.take_address_check(now, &self.options)
            && !self.tier().awaits_hold()
            && self.may_propose()
            && self.log.has_reserve()
        {
            self.take_step(now, self.planner().address_step(now));
        }
        let policy = self.room.token_policy();
        let opposite =
            if self.requires_tokens() { TokenPolicy::Optional } else { TokenPolicy::Required };
        if policy == opposite
            && self.change_timers.take_token_check(now, &self.options)
            && self.may_propose()
            && self.log.has_reserve()
        {
            self.take_step(now, self.planner().token_step(now, policy));
        }
        if self.change_timers.is_paging_check_due(now) {
            let must_raise =
                self.leads() && self.feature_level() == 0 && self.planner().needs_paged_index();
            if must_raise && !self.may_propose() {
                // The proposal window is full, so retry in the next turn.
                return;
            }
            self.change_timers.on_paging_checked(now, &self.options);
            if must_raise {
                // An upgraded cluster's founders have level 0, so this never prevents a rollback.
                let why = "the log needs a paged index";
                self.raise_to_founders_level(now, SUMMARY_FEATURE_LEVEL, why);
            }
        }
    }

    fn take_step(&mut self, now: Instant, step: Option<AutomaticStep>) {
        match step {
            Some(AutomaticStep::Propose(next)) => _ = self.propose_configuration(now, &next),
            Some(AutomaticStep::EstablishEpoch) => self.establish_epoch(now),
            None => {}
        }
    }

    /// Raises the feature level from 0 to the level that all initial members were formatted with,
    /// provided that this is at least `needed`.
    pub(crate) fn raise_to_founders_level(&mut self, now: Instant, needed: u16, why: &str) {
        // Wait for unresponsive members, which may be rolling back to an older version.
        if self.feature_level() > 0 || !self.planner().all_members_answer(now) {
            return;
        }
        self.upkeep.request();
        if let Some(level) = self.planner().founders_level().filter(|level| *level >= needed)
            && let Ok(ChangeStep::Propose(_)) =
                self.change_members(now, &MemberChange::RaiseFeatureLevel(level), None)
        {
            info!(level, "raising the feature level, because {why}");
        }
    }

    fn propose_configuration(&mut self, now: Instant, next: &Configuration) -> bool {
        self.propose_value(
            now,
            value_of(CommandKind::Configure, &next.encode(), &self.options.pool),
        )
    }

    /// The configuration in force, and later ones that are accepted but not known to be chosen. The
    /// first leader after `loggos recover` chooses those too.
    pub fn held_configurations(&self) -> Vec<Configuration> {
        let values =
            self.core.accepted().into_iter().filter_map(|of| self.core.accepted_value(of.slot));
        let accepted = values.filter_map(|value| configuration_of(value.value()));
        let later = accepted.filter(|next| next.epoch > self.machine().epoch());
        self.machine().configuration().cloned().into_iter().chain(later).collect()
    }

    fn planner(&self) -> ChangePlanner<'_> {
        let Node { options, core, log, peers, .. } = self;
        let (machine, kept_slots) = (self.machine(), self.kept_slots());
        let (role, is_placed) = (self.role, self.map.is_some());
        ChangePlanner { options, core, log, machine, peers, kept_slots, role, is_placed }
    }

    // ---- every member follows ---------------------------------------------------------------

    /// Called when a new configuration has come into force.
    pub(super) fn on_configured(&mut self) {
        self.upkeep.request();
        let Some(configuration) = self.applier.machine().configuration().cloned() else { return };
        self.log.set_feature_level(configuration.feature_level);
        if configuration.has_removed(self.core.id()) {
            self.applier.halt_removed();
        } else if self.options.identity.adopt(&configuration) {
            self.on_members_changed();
        }
    }

    /// Learns a newer configuration from a handshake. This runs before the handshake is checked,
    /// because the sender may be a new member. An older copy of a disk may have a configuration
    /// from another history, so nothing is learned from it.
    pub(crate) fn learn_members(&mut self, now: Instant, hello: &Hello) {
        let HelloRole::Peer { node, configuration: Some(theirs), standing, .. } = &hello.role
        else {
            return;
        };
        if self.peers.durability().is_outdated(*node, standing) {
            return;
        }
        let identity = &mut self.options.identity;
        let is_foreign = identity.cluster_id().is_some_and(|own| standing.cluster != Some(own));
        if !is_foreign && hello.group == self.options.group && identity.adopt(theirs) {
            let members = identity.member_ids();
            self.on_members_changed();
            self.step(now, Input::NewerMembers { epoch: theirs.epoch, members });
        }
    }

    /// Passes the newest known members to every component except the core.
    pub(super) fn on_members_changed(&mut self) {
        let (identity, group) = (&self.options.identity, self.options.group);
        let members = identity.member_ids();
        if let Some(known) = &identity.configuration {
            info!(%group, epoch = %known.epoch, members = describe(known), "configuration");
            if !known.permits(FEATURE_LEVEL_MAX) {
                self.applier.halt_at_level(known.feature_level);
            }
        }
        self.applier.set_members(&members);
        self.checkpoints.set_members(identity.node, &members);
        self.log.set_has_peers(identity.has_had_peers());
        self.member_file.on_members_changed(identity);
        self.update_peers();
        self.tune_core();
        self.check_token_policy();
    }

    /// Whether the newest known configuration requires access tokens.
    #[inline]
    pub(crate) fn requires_tokens(&self) -> bool {
        self.options.identity.configuration.as_ref().is_some_and(|known| known.requires_tokens())
    }

    pub(crate) fn set_token_policy(&mut self, policy: TokenPolicy) {
        self.room.set_token_policy(policy);
        self.check_token_policy();
    }

    /// Without a root token, a node that became the leader would lock the operator out. Accepted
    /// configurations count too, because a crash can erase the knowledge that they were chosen.
    fn check_token_policy(&mut self) {
        if self.room.token_policy() != TokenPolicy::Off {
            return;
        }
        let held = self.held_configurations();
        let newest = held.iter().chain(&self.identity().configuration).max_by_key(|of| of.epoch);
        if newest.is_some_and(|known| known.requires_tokens()) {
            self.applier.halt_without_root_token();
        }
    }

    fn update_peers(&mut self) {
        let disconnected = self.peers.set_members(&self.options);
        self.inputs.extend(disconnected.into_iter().map(Input::PeerDisconnected));
    }

    pub(super) fn tune_core(&mut self) {
        let (map, restorable) = (self.map.as_deref(), self.snapshots.backfill().restorable());
        self.core.set_priority(self.options.priority(self.room.lacks_store(), restorable, map));
        let identity = &self.options.identity;
        let is_learner = identity.role_of(identity.node) == Some(MemberRole::Learner);
        self.core.set_catch_up_paced(self.map.is_some() && is_learner);
    }

    // ---- placement --------------------------------------------------------------------------

    pub(crate) fn set_map(&mut self, map: Arc<ClusterMap>) {
        let addresses = Vec::from_iter(map.nodes.iter().map(|of| (of.id, of.address.clone())));
        if addresses != self.options.map_addresses {
            self.options.map_addresses = addresses;
            self.update_peers();
        }
        (self.map, self.member_file.is_placed) = (Some(map), true);
        self.tune_core();
    }

    pub(crate) fn map(&self) -> Option<&ClusterMap> {
        self.map.as_deref()
    }

    /// The node that holds the leader, if that is known.
    pub(crate) fn leading_node(&self) -> Option<NodeId> {
        self.identity().hint(self.core.leader())
    }

    /// Whether this replica was created by a move and has yet to apply its own addition. Its access
    /// tokens are missing or long outdated until then.
    pub(crate) fn is_newcomer(&self) -> bool {
        let own = self.machine().configuration().and_then(|known| known.member(self.core.id()));
        self.identity().incarnation.node().is_some() && own.is_none()
    }

    /// The group's members and their progress. The caller must first confirm a read.
    pub(crate) fn describe(&mut self, now: Instant) -> Result<GroupState, Rejection> {
        let state = self.planner().describe(now)?;
        // A full voter does not catch up, and each no-op would leave it further behind.
        let mut lacking = state.members.iter().filter(|of| of.votes && of.answers && !of.holds_all);
        if lacking.any(|of| !state.is_established || of.handicap().is_none()) {
            self.establish_epoch(now);
        }
        Ok(state)
    }
}

/// The members with their roles, for a log line.
fn describe(configuration: &Configuration) -> String {
    let members = configuration.members.iter();
    let members = members.map(|member| format!("{} {}", member.node, member.role().name()));
    members.collect::<Vec<_>>().join(", ")
}
