//! The safety checks of replicas and maps:
//!
//! - All replicas that a group has ever had apply the same value in each slot.
//! - A replica's id and incarnation belong together, and a lost or retired one never runs again.
//! - No host has two voters of a group, and a retired id never becomes a member.
//! - A replica gets its tombstone before it loses files, and only once its group has retired it and
//!   a quorum of the voters would restart with every retained record from before that.
//! - Each version of the map has one content, and its routes are true and never go back.
//! - A move leaves the map only once its group has used up the move's id.
//! - A group has one set of founders. It becomes active only with the access tokens, and is
//!   abandoned only before it subscribes. The replicas of an abandoned group need no other proof.

mod names;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_base::{Configuration, GroupId, Incarnation, Member, NodeId, Slot};
use loggos_log::{ReplicaStage, StoredReplica};
use loggos_node::node::{AppliedSlot, Node};
use loggos_protocol::mail::{MailChange, MailCommand, MailRequest};
use loggos_protocol::placement::{ClusterMap, Founder, GroupPlacement, GroupStage, MoveReason};
use loggos_protocol::token_records::TokenRecord;
use loggos_protocol::transaction::TransactionChange;
use loggos_state::{BatchView, CommandKind, StateMachine, configuration_of};

use self::names::Names;
pub(super) use self::tokens::TokenStage;
use self::tokens::Tokens;
use super::counts::{Count, Journal};
use super::plan::{NODES_MAX, Plan, address};
use crate::checks::Violation;
use crate::checks::agreement::Agreement;

/// Returns a violation of the named check unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $check:literal, $($text:tt)+) => {{
        let holds: bool = $holds;
        if !holds {
            return Err($crate::checks::Violation::new($check, format!($($text)+)));
        }
    }};
}
pub(super) use ensure;

pub(super) fn node_of(member: &Member) -> NodeId {
    member.incarnation.node().unwrap_or(member.node)
}

/// The nodes that hold the voters, sorted.
pub(super) fn voting_nodes(configuration: &Configuration) -> Vec<NodeId> {
    BTreeSet::from_iter(configuration.voters().map(node_of)).into_iter().collect()
}

fn has_retired(configuration: &Configuration, id: NodeId) -> bool {
    configuration.member(id).is_none() && Some(id) < configuration.next_node()
}

pub(super) struct GroupHistory {
    /// Keyed by node, which holds one replica at a time.
    agreement: Agreement,
    /// Every chosen configuration with its slot, beginning with the founders.
    configurations: Vec<(Slot, Configuration)>,
    /// No earlier slot has retained records.
    first_needed: Slot,
    /// The incarnation and node of every replica that has run.
    replicas: BTreeMap<NodeId, (Incarnation, NodeId)>,
    /// The replicas whose files the simulator has destroyed.
    pub lost: BTreeSet<NodeId>,
    retired: BTreeSet<NodeId>,
    deleted: BTreeSet<NodeId>,
    is_abandoned: bool,
    is_subscribed: bool,
    /// Whether the newest state has a message in an outbox.
    pub has_mail: bool,
}

fn founded_by(founders: impl Iterator<Item = (NodeId, Incarnation)>) -> Configuration {
    let members = founders.map(|(node, incarnation)| {
        let address = address(node);
        Member { node, incarnation, votes: true, is_witness: false, address }
    });
    Configuration { members: members.collect(), ..Configuration::default() }
}

impl GroupHistory {
    fn new(founders: Configuration) -> GroupHistory {
        GroupHistory {
            agreement: Agreement::new(NODES_MAX.into()),
            configurations: vec![(Slot::NONE, founders)],
            first_needed: Slot::NONE,
            replicas: BTreeMap::new(),
            lost: BTreeSet::new(),
            retired: BTreeSet::new(),
            deleted: BTreeSet::new(),
            is_abandoned: false,
            is_subscribed: false,
            has_mail: false,
        }
    }

    /// Empty for an added group until a node has seen a map with its founders.
    fn founders(&self) -> Vec<(NodeId, Incarnation)> {
        let members = self.configurations[0].1.members.iter();
        members.map(|member| (member.node, member.incarnation)).collect()
    }

    pub(super) fn newest(&self) -> &Configuration {
        &self.configurations.last().expect("the founders are the first").1
    }

    /// Whether a replica of the group has ever run on the node.
    pub(super) fn has_run_on(&self, node: NodeId) -> bool {
        self.replicas.values().any(|(_, holder)| *holder == node)
    }
}

pub(super) struct Checker {
    plan: Plan,
    /// Indexed by group: the homes, the control group, and then the added groups.
    pub groups: Vec<GroupHistory>,
    /// The versions of the map that nodes have seen.
    maps: BTreeMap<u64, Arc<ClusterMap>>,
    pub names: Names,
    pub tokens: Tokens,
    /// Requests that couriers may have sent, with their receivers. The nemesis repeats them.
    pub deliveries: Vec<(GroupId, MailRequest)>,
    /// The groups that a backup has asked to pause their commits. The backup's client clears it.
    pub paused: BTreeSet<GroupId>,
    pub journal: Journal,
}

impl Checker {
    pub(super) fn new(plan: Plan) -> Checker {
        let founders = founded_by(plan.founder_ids().map(|node| (node, plan.incarnation(node))));
        let groups = (0..=plan.groups).map(|_| GroupHistory::new(founders.clone())).collect();
        let (maps, names, tokens, deliveries, paused, journal) = Default::default();
        Checker { plan, groups, maps, names, tokens, deliveries, paused, journal }
    }

    pub(super) fn group(&self, group: GroupId) -> &GroupHistory {
        &self.groups[usize::from(group.0)]
    }

    /// The newest map that any node has seen.
    pub(super) fn map(&self) -> Option<Arc<ClusterMap>> {
        self.maps.values().next_back().cloned()
    }

    pub(super) fn on_opened(&mut self, replica: &mut Node) -> Result<(), Violation> {
        let (group, identity) = (replica.options().group, replica.identity());
        let (id, incarnation, node) = (identity.node, identity.incarnation, identity.own_node());
        let history = &mut self.groups[usize::from(group.0)];
        let name = format!("replica {id} of group {group} on node {node}");
        let is_gone = history.lost.contains(&id) || history.retired.contains(&id);
        ensure!(!is_gone, "identity", "{name} runs, although that id was lost or retired");
        for (other, (known, holder)) in &history.replicas {
            let is_distinct = (*other == id) == (*known == incarnation);
            ensure!(is_distinct, "identity", "{name} clashes with {other} on node {holder}");
        }
        if let Some(founding) = &identity.founding {
            let found = &founding.members;
            ensure!(*found == history.founders(), "founders", "{name} has the founders {found:?}");
        }
        if !history.replicas.contains_key(&id) && history.has_run_on(node) {
            self.journal.count(Count::MovedBack);
        }
        history.replicas.insert(id, (incarnation, node));
        let mut replayed = Vec::new();
        replica.audit_mut().take_applied(&mut replayed);
        let checkpoint = Slot(replica.watermarks().applied.0 - replayed.len() as u64);
        history.agreement.restarted(node, checkpoint);
        self.check_applied(replica, &replayed)
    }

    pub(super) fn on_turn(&mut self, replica: &mut Node) -> Result<(), Violation> {
        let mut applied = Vec::new();
        replica.audit_mut().take_applied(&mut applied);
        self.check_applied(replica, &applied)
    }

    fn check_applied(&mut self, replica: &mut Node, all: &[AppliedSlot]) -> Result<(), Violation> {
        let (group, node) = (replica.options().group, replica.identity().own_node());
        let index = usize::from(group.0);
        let named = |of: Violation| Violation::new(of.check, format!("group {group}: {}", of.text));
        let mut installed = replica.audit_mut().take_installed().into_iter().peekable();
        let mut has_changed = false;
        for applied in all.iter().map(Some).chain([None]) {
            let (history, next) = (&mut self.groups[index], applied.map(|of| of.slot));
            while let Some((slot, _)) = installed.next_if(|of| of.0 < next.unwrap_or(Slot::MAX)) {
                self.journal.count(Count::SnapshotInstalled);
                history.agreement.installed(node, slot).map_err(named)?;
            }
            if let Some(applied) = applied
                && history.agreement.applied(node, applied).map_err(named)?
            {
                history.first_needed = replica.machine().first_needed_slot();
                if let Some(chosen) = configuration_of(applied.batch.value())
                    && chosen.epoch > history.newest().epoch
                {
                    self.on_configured(group, applied.slot, chosen).map_err(named)?;
                }
                has_changed |= self.on_commands(group, applied.batch.value());
            }
        }
        if has_changed {
            self.on_state(group, replica.machine()).map_err(named)?;
        }
        Ok(())
    }

    /// Notes a value that is applied for the first time. Returns whether it does more than append.
    fn on_commands(&mut self, group: GroupId, value: &[u8]) -> bool {
        let Ok(batch) = BatchView::parse(value) else { return false };
        let creations = batch.commands().filter(|command| command.kind == CommandKind::CreateToken);
        for TokenRecord { stored, .. } in
            creations.filter_map(|command| TokenRecord::decode(command.block))
        {
            if self.tokens.has_revocation_begun(&stored.token.name) {
                self.journal.note(Count::TokenRecreated, stored.token.name);
            }
        }
        for mail in batch.commands().filter_map(|command| MailCommand::from_block(command.block)) {
            if matches!(mail.change, MailChange::Transact(TransactionChange::Pause(_))) {
                self.paused.insert(group);
            }
        }
        batch.commands().any(|command| command.kind != CommandKind::Append)
    }

    /// Checks a state that no other replica of the group has reached yet.
    fn on_state(&mut self, group: GroupId, machine: &StateMachine) -> Result<(), Violation> {
        for added in machine.added_groups() {
            let history = &mut self.groups[usize::from(added.0)];
            history.is_subscribed = true;
            ensure!(!history.is_abandoned, "map", "the abandoned group {added} has subscribed");
        }
        if let Some(mail) = machine.mail() {
            let (era, outboxes) = (mail.postmark().era, mail.outboxes());
            self.groups[usize::from(group.0)].has_mail = outboxes.receivers().next().is_some();
            for to in outboxes.receivers() {
                self.deliveries.push((to, MailRequest::Deliver(era, outboxes.parcel(group, to))));
            }
        }
        self.names.on_state(group, machine, self.plan.groups)?;
        self.tokens.on_state(group, machine, self.plan.groups)
    }

    fn on_configured(
        &mut self,
        group: GroupId,
        slot: Slot,
        chosen: Configuration,
    ) -> Result<(), Violation> {
        let (history, epoch) = (&mut self.groups[usize::from(group.0)], chosen.epoch);
        let name =
            |of: &Member| format!("{} {} on node {}", of.role().name(), of.node, node_of(of));
        let members = Vec::from_iter(chosen.members.iter().map(name)).join(", ");
        self.journal.note(Count::Configured, format!("group {group}, epoch {epoch}: {members}"));
        for Member { node: id, votes, .. } in &chosen.members {
            let was_retired = history.configurations.iter().any(|(_, of)| has_retired(of, *id));
            ensure!(!was_retired, "identity", "the retired id {id} is a member in epoch {epoch}");
            if *votes && history.newest().voters().all(|voter| voter.node != *id) {
                self.journal.count(Count::Moved);
            }
        }
        let hosts = BTreeSet::from_iter(chosen.voters().map(|of| self.plan.host(node_of(of))));
        ensure!(hosts.len() == chosen.voters().count(), "hosts", "voters share a host: {members}");
        history.configurations.push((slot, chosen));
        Ok(())
    }

    /// Checks an entry of a node's inventory. `restart` opens a node's replica of the same group
    /// from its durable data.
    pub(super) fn on_stored(
        &mut self,
        &StoredReplica { group, id, stage, .. }: &StoredReplica,
        has_files: bool,
        restart: &dyn Fn(NodeId) -> Result<Node, String>,
    ) -> Result<(), Violation> {
        let history = &mut self.groups[usize::from(group.0)];
        let name = format!("replica {id} of group {group}");
        if matches!(stage, ReplicaStage::Creating | ReplicaStage::Live) {
            let may_be_empty = stage == ReplicaStage::Creating || history.lost.contains(&id);
            ensure!(has_files || may_be_empty, "deletion", "{name} is gone without a tombstone");
            return Ok(());
        }
        if history.retired.insert(id) && !history.is_abandoned {
            self.journal.note(Count::Retired, &name);
            let node = history.replicas.get(&id).map(|(_, node)| *node);
            let mut moves = self.maps.values().filter_map(|map| map.group(group)?.pending);
            let is_target =
                moves.any(|of| of.id > id && node.is_none_or(|node| of.to == Some(node)));
            check_proof(history, (id, is_target), restart)
                .map_err(|why| Violation::new("deletion", format!("{name} is deleted, {why}")))?;
        }
        if stage == ReplicaStage::Deleted {
            ensure!(!has_files, "deletion", "{name} counts as deleted, but still has files");
            if history.deleted.insert(id) {
                self.journal.note(Count::Deleted, &name);
            }
        }
        Ok(())
    }

    pub(super) fn on_map(&mut self, map: Arc<ClusterMap>) -> Result<(), Violation> {
        let version = map.version;
        if let Some(known) = self.maps.get(&version) {
            ensure!(*known == map, "map", "version {version} is both {known:?} and {map:?}");
            return Ok(());
        }
        let are_founders = map.founders.iter().map(|of| of.node).eq(self.plan.founder_ids());
        ensure!(are_founders, "founders", "map {version} has the founders {:?}", map.founders);
        for (group, route) in map.placements().filter(|(group, _)| *group > map.control_group()) {
            self.on_added_group(group, route)?;
        }
        let earlier = self.maps.range(..version).next_back().map(|(_, map)| map);
        let later = self.maps.range(version..).next().map(|(_, map)| map);
        for (group, route) in map.placements() {
            let [before, after] = [earlier, later].map(|map| map.and_then(|map| map.group(group)));
            let is_ordered = before.is_none_or(|before| may_follow(before, route))
                && later.is_none_or(|_| after.is_some_and(|after| may_follow(route, after)));
            ensure!(is_ordered, "map", "group {group}'s entry goes back near version {version}");
            let is_new_stage =
                later.is_none() && before.is_some_and(|old| old.stage != route.stage);
            if is_new_stage && route.stage.is_active() {
                self.journal.note(Count::GroupActivated, format!("map {version}, group {group}"));
            }
            if !route.stage.is_founded() {
                continue;
            }
            let mut chosen = self.group(group).configurations.iter().map(|(_, chosen)| chosen);
            let is_true =
                chosen.any(|of| of.epoch == route.epoch && voting_nodes(of) == route.nodes);
            ensure!(is_true, "map", "group {group} never had the route {route:?}");
            let known = before.and_then(|before| before.pending);
            if let Some(ended) =
                known.filter(|old| route.pending.is_none_or(|new| new.id != old.id))
            {
                let is_used = Some(ended.id) < self.group(group).newest().next_node();
                ensure!(is_used, "map", "group {group} could still continue the ended {ended:?}");
            }
            if let Some(plan) = route.pending.filter(|plan| Some(*plan) != known) {
                let count = match plan.reason {
                    _ if plan.is_cancelled => Count::MoveCancelled,
                    MoveReason::Repair => Count::RepairPlanned,
                    _ => Count::MovePlanned,
                };
                self.journal.note(count, format!("map {version}, group {group}: {plan:?}"));
            }
        }
        self.maps.insert(version, map);
        Ok(())
    }

    /// Checks an added group's entry in any version of the map.
    fn on_added_group(&mut self, group: GroupId, route: &GroupPlacement) -> Result<(), Violation> {
        if usize::from(group.0) == self.groups.len() {
            self.groups.push(GroupHistory::new(Configuration::default()));
        }
        let history = &mut self.groups[usize::from(group.0)];
        if route.stage == GroupStage::Abandoned {
            ensure!(!history.is_subscribed, "map", "the subscriber {group} is abandoned");
            if !std::mem::replace(&mut history.is_abandoned, true) {
                self.journal.note(Count::GroupAbandoned, format!("group {group}"));
            }
            return Ok(());
        }
        let identify = |founder: &Founder| (founder.node, founder.incarnation);
        let found = Vec::from_iter(route.founders.iter().map(identify));
        if history.founders().is_empty() {
            history.configurations[0].1 = founded_by(found.iter().copied());
            self.journal.note(Count::GroupFounded, format!("group {group} on {:?}", route.nodes));
            let hosts = BTreeSet::from_iter(found.iter().map(|(node, _)| self.plan.host(*node)));
            ensure!(hosts.len() == found.len(), "hosts", "group {group}'s founders share a host");
        }
        let known = history.founders();
        ensure!(found == known, "founders", "group {group} has both {known:?} and {found:?}");
        let is_early = route.stage.is_active() && !self.tokens.have_reached(group);
        ensure!(!is_early, "tokens", "group {group} is active before it has the tokens");
        Ok(())
    }
}

/// Whether a group's entry may be `later` in some version of the map after one with `earlier`.
fn may_follow(earlier: &GroupPlacement, later: &GroupPlacement) -> bool {
    use GroupStage::{Abandoned, Active, Founding, Subscribing};
    match (earlier.stage, later.stage) {
        (Founding | Abandoned, Abandoned) => true,
        (Founding, _) | (Subscribing, Subscribing | Active) | (Active, Active) => {
            earlier.epoch <= later.epoch
        }
        _ => false,
    }
}

/// Checks that the group no longer needs a replica. The proof may come from any epoch since its
/// retirement, and from voters that were destroyed afterwards. If its node `is_target` of a later
/// move, any epoch since it has lost its vote will do, and one that is lost or has never voted
/// needs no proof.
fn check_proof(
    history: &GroupHistory,
    (id, is_target): (NodeId, bool),
    restart: &dyn Fn(NodeId) -> Result<Node, String>,
) -> Result<(), String> {
    let first = history.configurations.iter().position(|(_, of)| has_retired(of, id));
    let mut first = first.ok_or("but its group has not retired it")?;
    if is_target {
        if history.lost.contains(&id) {
            return Ok(());
        }
        let votes = |(_, of): &(Slot, Configuration)| of.voters().any(|voter| voter.node == id);
        let Some(last) = history.configurations.iter().rposition(votes) else { return Ok(()) };
        first = last + 1;
    }
    let since = &history.configurations[first..];
    let (slot, epoch) = (since[0].0, since[0].1.epoch);
    let check_voter = |voter: &Member| -> Result<(), String> {
        let replica = restart(node_of(voter))?;
        let (found, held) = (replica.identity().node, replica.machine().epoch());
        if found != voter.node || held < epoch {
            return Err(format!("it would restart as replica {found} in epoch {held}"));
        }
        let missing = replica.kept_slots().first_missing_from(history.first_needed);
        missing.filter(|at| *at <= slot).map_or(Ok(()), |at| Err(format!("it lacks slot {at}")))
    };
    let mut lacking = Vec::new();
    for (_, chosen) in since.iter().rev() {
        let intact = chosen.voters().filter(|voter| !history.lost.contains(&voter.node));
        let failed =
            Vec::from_iter(intact.filter_map(|of| Some((of.node, check_voter(of).err()?))));
        if chosen.voters().count() - failed.len() >= chosen.accept_quorum() {
            return Ok(());
        }
        lacking.extend(failed);
    }
    Err(format!("but no quorum durably holds the records before epoch {epoch}: {lacking:?}"))
}
