//! A replica's handling of the cluster's founding and of later membership changes.
//!
//! Two configurations matter. The one *in force* follows from the applied slots, and determines who
//! votes on the next one. The *newest known* one may also come from a peer's handshake, and
//! determines which peers the node talks to. A node that was down can therefore catch up from
//! members that joined in the meantime.

use std::time::Duration;

use loggos_base::limits::MIB;
use loggos_base::{
    Batch, Configuration, Epoch, FEATURE_LEVEL_MAX, Founding, GroupId, Instant, MemberChange,
    NodeId,
};
use loggos_io::Io;
use loggos_log::{DataDir, IdentityError, SUMMARY_FEATURE_LEVEL};
use loggos_paxos::{Input, Role};
use loggos_state::{CommandKind, configuration_of};
use tracing::info;

use super::Node;
use crate::node::membership::changes::{
    ChangeRefusal, ChangeStep, MemberProgress, is_established, next_step,
};
use crate::node::membership::founding::{FOUNDING_SLOT, value_of};
use crate::node::{NodeFailure, Rejection, RequestHandle};
use crate::wire::{Hello, HelloRole};

/// Without a paged index, memory and start time grow noticeably from these sizes on. Each is a
/// number of logs, and the bytes of their segments.
const PAGED_FROM: [(usize, u64); 2] = [(16, 256 * MIB as u64), (0, 8192 * MIB as u64)];

impl Node {
    // ---- the founding of the cluster --------------------------------------------------------

    /// Founds the cluster, or finishes its founding: [`Reply::Founded`](crate::node::Reply)
    /// follows, after `wait` at the latest.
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
        if let Some(founding) = self.founding.take_chosen(now) {
            let identity = &self.options.identity;
            if !identity.is_listed(&founding, identity.node, identity.incarnation) {
                let why = "the cluster was founded without this directory".to_owned();
                return Err(NodeFailure::Founding(IdentityError::FoundingDamaged(why)));
            }
            // Persist first: once the node acts as a member, it must still be one after a crash.
            match DataDir::adopt(io, &founding) {
                Ok(()) => self.adopt_founding(io, founding),
                Err(error) if error.is_shortage() => {
                    self.founding.retry_later(now, founding, &error);
                }
                Err(error) => return Err(NodeFailure::Founding(error)),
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
        self.propose_founding(now);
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

    /// Closes the connections that the present identity does not permit.
    fn enforce_identity<I: Io>(&mut self, io: &mut I) {
        let identity = self.options.identity.clone();
        self.with_peer_events(io.now(), |peers, events| peers.enforce(io, identity, events));
    }

    fn propose_founding(&mut self, now: Instant) {
        let Some(founding) = &self.options.identity.pending else { return };
        // If the next slot is a later one, phase 1 has found an accepted founding and proposed it
        // again.
        if self.role == Role::Leader
            && self.core.can_propose()
            && self.core.next_slot() == FOUNDING_SLOT
        {
            let value = value_of(CommandKind::Found, &founding.encode(), &self.options.pool);
            self.step(now, Input::Propose(value));
        }
    }

    /// Whether this is group 0 of a blank node, whose first slot decides the founding.
    pub(super) fn is_founding_group(&self) -> bool {
        self.options.group == GroupId(0) && self.identity().is_blank()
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
        let current = self.options.identity.newest_configuration();
        if self.role != Role::Leader || current.epoch != self.machine().epoch() {
            return Err(Rejection::NotLeader { hint: self.core.leader() });
        }
        if let MemberChange::SetAddress(node, address) = change
            && self.options.new_address_of(*node).is_some_and(|given| given != address)
        {
            return Err(Rejection::Change(ChangeRefusal::AddressGiven(*node)));
        }
        let progress = |node| self.progress_of(now, node);
        let step = next_step(&current, (change, if_epoch), self.core.id(), &progress);
        let step = step.map_err(Rejection::Change)?;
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
            ChangeStep::AwaitQuorum | ChangeStep::AwaitLearner(_) => self.establish_epoch(now),
        }
        Ok(step)
    }

    /// The start of an epoch becomes durable only with a later entry, so an idle leader proposes a
    /// no-op.
    fn establish_epoch(&mut self, now: Instant) {
        // Callers repeat this while they wait, which must not use up the reserves of full disks.
        if self.core.next_slot() == self.core.chosen().next() && self.log.has_room_for_copies() {
            self.propose_value(now, Batch::noop());
        }
    }

    /// The leader writes the addresses that were given at its start to the configuration: each one
    /// as soon as the member answers there.
    pub(super) fn record_new_addresses(&mut self, now: Instant) {
        let identity = &self.options.identity;
        if self.options.new_addresses.is_empty() || now < self.compare_addresses_at {
            return;
        }
        self.compare_addresses_at = now + self.options.paxos.election_timeout;
        let is_in_force = !identity.is_blank() && identity.epoch() == self.machine().epoch();
        if self.awaits_tier_hold() || !self.may_propose() || !is_in_force || !self.log.has_reserve()
        {
            return;
        }
        let (current, progress) =
            (identity.newest_configuration(), |node| self.progress_of(now, node));
        let mut next = current.clone();
        for member in next.members.iter_mut().filter(|member| progress(member.node).answers) {
            self.options.new_address_of(member.node).inspect(|new| member.address.clone_from(new));
        }
        // In an idle group, a restart would forget the last epoch until another slot follows it.
        let would_forget = |of: MemberProgress| of.answers && of.held < current.epoch;
        if next != current && is_established(&current, &progress) {
            next.epoch.0 += 1;
            self.propose_configuration(now, &next);
        } else if current.members.iter().any(|member| would_forget(progress(member.node))) {
            self.establish_epoch(now);
        }
    }

    /// Raises the feature level once the log is large enough to need a paged index. An upgraded
    /// cluster's founders have level 0, so this never prevents a rollback.
    pub(super) fn raise_level_for_paging(&mut self, now: Instant) {
        let (logs, bytes) = (self.machine().logs().count(), self.log.sealed_bytes());
        let is_large = PAGED_FROM.iter().any(|from| logs >= from.0 && bytes >= from.1);
        let is_due = is_large && self.feature_level() == 0 && self.role == Role::Leader;
        if is_due && !self.may_propose() {
            // The proposal window is full, so retry in the next turn.
            return;
        }
        self.check_paging_at = now + self.options.paxos.election_timeout;
        if is_due {
            self.raise_to_founders_level(now, SUMMARY_FEATURE_LEVEL, "the log needs a paged index");
        }
    }

    /// Raises a group from level 0, if every founder was formatted with the `needed` level.
    pub(crate) fn raise_to_founders_level(&mut self, now: Instant, needed: u16, why: &str) {
        // A silent member may be in the middle of a rollback to an older version.
        let timeout = self.options.paxos.election_timeout;
        let answers = |node| node == self.core.id() || self.peers.answers(node, now, timeout);
        if self.feature_level() > 0 || !self.identity().member_ids().into_iter().all(answers) {
            return;
        }
        self.upkeep.request();
        let founders = self.options.identity.founding.iter().flat_map(|of| &of.members);
        let level = founders.map(|(_, incarnation)| incarnation.formatted_level()).min();
        if let Some(level) = level.filter(|level| *level >= needed)
            && let Ok(ChangeStep::Propose(_)) =
                self.change_members(now, &MemberChange::RaiseFeatureLevel(level), None)
        {
            info!(level, "raising the feature level, because {why}");
        }
    }

    /// A member that cannot use the tier's store does not ask for the leadership.
    pub(super) fn update_priority(&mut self) {
        let options = &self.options;
        let priority = if self.room.lacks_store() {
            0
        } else if options.spreads_leaders {
            u8::from(
                options.identity.preferred_leader(options.group) == Some(options.identity.node),
            )
        } else {
            options.paxos.priority
        };
        self.core.set_priority(priority);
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

    /// The first leader after `loggos recover` makes the survivors the members.
    pub(super) fn remove_abandoned(&mut self, now: Instant) {
        let (decision, identity) = (&self.options.paxos.abandonment, &self.options.identity);
        if !decision.concerns(&self.core.config().members)
            || !self.may_propose()
            || identity.epoch() != self.machine().epoch()
        {
            return;
        }
        let mut next = identity.newest_configuration();
        let known = identity.member_ids().into_iter().chain(decision.abandoned.iter().copied());
        known.filter(|node| !decision.survivors.contains(node)).for_each(|node| next.remove(node));
        next.members.iter_mut().for_each(|member| member.votes = true);
        (next.epoch.0, next.accept_quorum_wanted) = (next.epoch.0 + 1, 0);
        self.propose_configuration(now, &next);
    }

    fn progress_of(&self, now: Instant, node: NodeId) -> MemberProgress {
        if node == self.core.id() {
            return MemberProgress {
                answers: true,
                held: self.kept_slots().held_epoch(),
                lag: Some(0),
                feature_level_max: FEATURE_LEVEL_MAX,
                announced_level: Some(FEATURE_LEVEL_MAX),
            };
        }
        let has_vote = self.core.status().peers.iter().any(|peer| peer.id == node && peer.votes);
        MemberProgress {
            answers: has_vote && self.peers.answers(node, now, self.options.paxos.election_timeout),
            held: self.peers.coverage().held_by(node),
            lag: self.core.lag_of(node),
            feature_level_max: self.peers.feature_level_max(node),
            announced_level: self.peers.announced_level(node),
        }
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
    /// because the sender may be a new member.
    pub(crate) fn learn_members(&mut self, now: Instant, hello: &Hello) {
        let HelloRole::Peer { configuration: Some(theirs), standing, .. } = &hello.role else {
            return;
        };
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
        let disconnected = self.peers.set_members(&self.options);
        self.inputs.extend(disconnected.into_iter().map(Input::PeerDisconnected));
        self.applier.set_members(&members);
        self.checkpoints.set_members(identity.node, &members);
        self.log.set_has_peers(identity.has_had_peers());
        self.member_file.on_members_changed(identity);
        self.update_priority();
    }

    /// Updates the member information in the data directory, if startup depends on the change.
    pub(super) fn write_members<I: Io>(&mut self, io: &mut I) -> Result<(), NodeFailure> {
        let identity = &self.options.identity;
        if self.durable_epoch < identity.epoch() || identity.is_blank() {
            return Ok(());
        }
        if self.options.group == GroupId(0) {
            self.member_file.write_if_due(io, identity).map_err(NodeFailure::Members)?;
        }
        self.member_file.report_addresses(&self.options);
        Ok(())
    }
}

/// The members with their roles, for a log line.
fn describe(configuration: &Configuration) -> String {
    let members = configuration.members.iter();
    let members = members.map(|member| format!("{} {}", member.node, member.role().name()));
    members.collect::<Vec<_>>().join(", ")
}
