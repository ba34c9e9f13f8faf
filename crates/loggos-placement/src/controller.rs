//! Keeps the map up to date, records the planner's moves in it, and runs a mover for each group.
//!
//! It keeps nothing that a successor would need. Two controllers may run at once: the map changes
//! only by compare-and-swap, and each step of a move names the epoch that it was derived from.

mod activation;
mod catch_up;
mod mover;
mod timers;

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_client::{Client, ClientError, GroupId, NodeId, ReadLevel};
use loggos_protocol::placement::{
    ClusterMap, GroupPlacement, GroupStage, GroupState, LocalReplica, Move, MoveReason, NodeReport,
    NodeState, ReplicaCondition, ReplicaProgress,
};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use self::mover::{Order, Sighting};
use self::timers::Timers;
use crate::MapStore;
use crate::planner::{self, Facts, GroupFacts, NodeFacts};

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_millis(250);
/// Reports and the groups' states count only for this long.
const FRESH_FOR: Duration = Duration::from_secs(5);

struct Controller {
    client: Client,
    tasks: JoinSet<()>,
    store: MapStore,
    map: ClusterMap,
    /// The channels to and from each group's mover.
    movers: Vec<(watch::Sender<Option<Order>>, watch::Receiver<Sighting>)>,
    /// The result of the last attempt to activate each subscribing group.
    activations: BTreeMap<GroupId, (GroupStage, watch::Receiver<activation::Progress>)>,
    reports: BTreeMap<NodeId, NodeReport>,
    timers: Timers,
}

pub(crate) async fn run(client: Client, store: MapStore) {
    let map = loop {
        match store.read().await {
            Ok(map) => break map,
            Err(_) => sleep(INTERVAL).await,
        }
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(crate::operator::finish_turning_on(client.clone(), store.clone()));
    let (movers, activations, reports) = Default::default();
    let timers = Timers::new();
    let mut controller =
        Controller { client, tasks, store, map, movers, activations, reports, timers };
    loop {
        if let Err(error) = controller.round().await {
            debug!(%error, "the controller cannot use the control group");
        }
        sleep(INTERVAL).await;
    }
}

impl Controller {
    async fn round(&mut self) -> Result<(), ClientError> {
        let control = &self.store.control;
        if control.tail(ReadLevel::Lease).await?.0 != self.map.version {
            self.map = self.store.read().await?;
        }
        self.update_tasks();
        let mut reports = self.store.reports().await?;
        reports.retain(|(_, age_ms)| Duration::from_millis(*age_ms) < FRESH_FOR);
        self.reports = reports.into_iter().map(|(report, _)| (report.node, report)).collect();

        let mut map = self.next_map();
        if map != self.map && self.store.write(&mut map).await? {
            log_changes(&self.map, &map);
            self.map = map;
        }
        for ((group, placement), (orders, _)) in self.map.placements().zip(&self.movers) {
            let order = placement.pending.map(|plan| self.order(group, plan));
            orders.send_if_modified(|known| std::mem::replace(known, order.clone()) != order);
        }
        Ok(())
    }

    /// Starts the tasks that the stored map calls for. A task ends when its channel is dropped.
    fn update_tasks(&mut self) {
        for (group, placement) in self.map.placements() {
            let index = usize::from(group.0);
            if index == self.movers.len() {
                let (orders, sightings) = (watch::Sender::default(), watch::Sender::default());
                let (seen, client) = (sightings.subscribe(), self.client.of_group(group));
                self.tasks.spawn(mover::run(client, orders.subscribe(), sightings));
                self.movers.push((orders, seen));
            }
            let stage = placement.stage;
            self.activations.retain(|id, (begun_in, _)| *id != group || *begun_in == stage);
            match stage {
                GroupStage::Founding | GroupStage::Subscribing => {
                    self.activations.entry(group).or_insert_with(|| {
                        let waiting = "it waits for the cluster's tokens and settings";
                        let (results, seen) = watch::channel(Err(waiting.to_owned()));
                        self.tasks.spawn(activation::run(
                            self.client.clone(),
                            (group, stage),
                            results,
                        ));
                        (stage, seen)
                    });
                }
                GroupStage::Active => {}
                GroupStage::Abandoned => self.movers[index].0 = watch::Sender::default(),
            }
        }
    }

    fn next_map(&mut self) -> ClusterMap {
        let mut map = self.map.clone();
        let states = Vec::from_iter(map.placements().map(|(group, _)| self.state_of(group)));
        self.update_nodes(&mut map, &states);
        let groups = (0..).map(GroupId).zip(&states);
        let groups = groups.map(|(group, state)| Some(self.group_facts(group, state.as_ref()?)));
        let nodes = map.nodes.iter().map(|node| (node.id, self.node_facts(node.id)));
        let facts = Facts { nodes: nodes.collect(), groups: groups.collect() };
        for (group, state) in (0..).map(GroupId).zip(&states) {
            if let Some(state) = state {
                self.update_group(&mut map, (group, state), &facts);
            }
        }
        let is_balancing_deferred = planner::plan(&mut map, &facts);
        for (group, facts) in (0..).map(GroupId).zip(&facts.groups) {
            self.advance_stage(&mut map, group, facts.as_ref());
        }
        if !is_balancing_deferred {
            planner::add_groups(&mut map, facts);
        }
        map
    }

    /// Moves a new group to its next stage, or else says what it has long been waiting for.
    fn advance_stage(&mut self, map: &mut ClusterMap, group: GroupId, facts: Option<&GroupFacts>) {
        let observe = |node| (self.reports.get(&node), self.timers.silence_of(node));
        let is_hopeless = facts.is_none() && activation::is_hopeless(map, group, observe);
        let placement = &mut map.groups[usize::from(group.0)];
        let is_whole = facts.is_some_and(|facts| facts.is_whole)
            && placement.nodes.len() >= usize::from(map.settings.replicas);
        let next = match placement.stage {
            GroupStage::Active | GroupStage::Abandoned => return,
            GroupStage::Founding if is_hopeless => Ok(GroupStage::Abandoned),
            GroupStage::Founding if !is_whole => {
                Err("some of its replicas do not run: see their nodes' logs".into())
            }
            GroupStage::Founding | GroupStage::Subscribing => {
                self.activations[&group].1.borrow().clone()
            }
        };
        match next {
            Ok(stage @ GroupStage::Abandoned) => {
                *placement = GroupPlacement { stage, ..GroupPlacement::default() }
            }
            Ok(stage) => {
                placement.stage = stage;
                placement.founders.iter_mut().for_each(|founder| founder.address.clear());
            }
            Err(_) if self.timers.await_activation(group) => {}
            Err(why) if self.map.settings.is_paused => placement.obstacle = Some(why),
            Err(why) => _ = placement.obstacle.get_or_insert(why),
        }
    }

    /// The group's state if it is recent, and not older than the route in the map.
    fn state_of(&self, group: GroupId) -> Option<GroupState> {
        let (state, at) = self.movers[usize::from(group.0)].1.borrow().state.clone()?;
        let placement = self.map.group(group).filter(|of| of.stage.is_founded())?;
        let is_current = at.elapsed() < FRESH_FOR && state.epoch >= placement.epoch;
        is_current.then_some(state)
    }

    fn reported(&self, node: NodeId, group: GroupId, id: NodeId) -> Option<&LocalReplica> {
        self.reports.get(&node)?.replicas.iter().find(|of| (of.group, of.id) == (group, id))
    }

    fn order(&self, group: GroupId, plan: Move) -> Order {
        let newcomer = plan.to.and_then(|node| {
            let replica = self.reported(node, group, plan.id)?;
            let address = self.map.node(node)?.address.clone();
            (replica.condition == ReplicaCondition::Serving)
                .then_some((replica.incarnation, address))
        });
        let empty =
            plan.from.and_then(|node| self.empty_replica(node, group, &self.state_of(group)?));
        Order { plan, newcomer, empty }
    }

    /// The id of the node's member, if its files are gone and the group can refill it. Otherwise
    /// the member stays, in case its folder is only unmounted.
    fn empty_replica(&self, node: NodeId, group: GroupId, state: &GroupState) -> Option<NodeId> {
        let member = state.member_on(node).filter(|member| !member.answers)?;
        self.reported(node, group, member.id)?;
        let is_source = |voter: &ReplicaProgress| {
            voter.votes && voter.answers && voter.holds_all && !voter.is_hung
        };
        let is_empty = self.reports.get(&node)?.emptied.contains(&group);
        (is_empty && state.members.iter().any(is_source)).then_some(member.id)
    }

    fn update_nodes(&mut self, map: &mut ClusterMap, states: &[Option<GroupState>]) {
        let members = states.iter().flatten().flat_map(|state| &state.members);
        let mut heard = Vec::from_iter(members.filter(|of| of.answers).map(|of| of.node));
        heard.extend(self.reports.keys());
        self.timers.begin_round(Instant::now());
        for node in &mut map.nodes {
            let (report, is_heard) = (self.reports.get(&node.id), heard.contains(&node.id));
            let silence = self.timers.node_silence(node.id, is_heard);
            node.is_silent = !is_heard && (node.is_silent || silence >= FRESH_FOR);
            if let Some(NodeReport { address, host, zone, .. }) = report {
                node.is_new = false;
                address.iter().for_each(|address| node.move_to(address));
                host.iter().for_each(|host| node.host.clone_from(host));
                node.zone = zone.clone().or(node.zone.take());
            }
            let is_empty = self.map.groups_on(node.id).next().is_none()
                && report.map_or(node.is_silent, |report| report.replica_count == 0);
            if node.state == NodeState::Draining && is_empty {
                node.state = NodeState::Drained;
            }
        }
        map.nodes.retain(|node| !(node.state == NodeState::Drained && node.is_silent));
    }

    fn node_facts(&self, node: NodeId) -> NodeFacts {
        let report = self.reports.get(&node);
        NodeFacts {
            free_bytes: report.map(|report| report.free_bytes),
            silence: self.timers.silence_of(node),
            founder_incarnation: report.map(|of| of.founder_incarnation).unwrap_or_default(),
            is_avoided: self.timers.avoids(node),
        }
    }

    /// A replica is lost if its node says so, or runs and keeps refusing the leader's handshake.
    /// The latter happens when a disk is rolled back to a snapshot.
    fn group_facts(&self, group: GroupId, state: &GroupState) -> GroupFacts {
        let repair_after = Duration::from_millis(self.map.settings.repair_after_ms).max(FRESH_FOR);
        let silent = || state.members.iter().filter(|member| !member.answers);
        let lost = silent().filter(|of| match self.reported(of.node, group, of.id) {
            Some(replica) if replica.condition == ReplicaCondition::Lost => true,
            Some(replica) if replica.condition == ReplicaCondition::Opening => false,
            _ => self.timers.replica_silence(group, of.id) >= repair_after,
        });
        let is_stuck =
            |of: &&ReplicaProgress| self.timers.disk_silence(group, of.id) >= repair_after;
        let learners = || state.members.iter().filter(|of| !of.votes).map(|of| of.node);
        let is_dispensable = |node: &NodeId| {
            !mover::lacks_whole_quorum(state) || self.empty_replica(*node, group, state).is_some()
        };
        GroupFacts {
            stuck: state.members.iter().filter(is_stuck).map(|member| member.node).collect(),
            full: state.members.iter().filter(|of| of.is_full).map(|member| member.node).collect(),
            next_id: state.next_id,
            bytes: state.bytes,
            segment_bytes: state.segment_bytes,
            lost: lost.map(|member| member.node).collect(),
            is_whole: silent().next().is_none(),
            learner: learners().find(is_dispensable),
            occupied: learners().collect(),
        }
    }

    /// Records the group's voters, and ends or cancels its move.
    fn update_group(
        &mut self,
        map: &mut ClusterMap,
        (group, state): (GroupId, &GroupState),
        facts: &Facts,
    ) {
        let index = usize::from(group.0);
        for member in &state.members {
            if member.is_refused && self.reports.contains_key(&member.node) {
                self.timers.await_replica(group, member.id);
            }
            // A full replica that has lost its vote cannot fetch what it needs to get it back.
            let is_stuck = member.is_hung || (member.is_full && !member.answers);
            if is_stuck && (member.answers || self.reports.contains_key(&member.node)) {
                self.timers.await_disk(group, member.id);
                self.timers.avoid(member.node);
            }
        }
        let placement = &mut map.groups[index];
        if placement.nodes != state.voting_nodes() {
            (placement.nodes, placement.epoch) = (state.voting_nodes(), state.epoch);
        }
        let Some(plan) = placement.pending else { return };
        if mover::is_over(&plan, state) {
            (placement.pending, placement.epoch) = (None, state.epoch);
            return;
        }
        placement.obstacle.clone_from(&self.movers[index].1.borrow().obstacle);
        let has_failed = self.has_failed(group, &plan, state);
        let must_yield = (plan.reason != MoveReason::Repair || plan.from.is_none())
            && planner::needs_repair_besides(map, facts, group, plan.from);
        let is_unwanted = plan
            .to
            .is_some_and(|to| map.node(to).is_none_or(|node| node.state != NodeState::Active));
        if has_failed || must_yield || is_unwanted {
            map.groups[index].pending = Some(Move { is_cancelled: true, ..plan });
        }
    }

    /// Whether a move has been stuck for too long. Copying, however slow, does not count.
    fn has_failed(&mut self, group: GroupId, plan: &Move, state: &GroupState) -> bool {
        let newcomer = state.member(plan.id);
        let report = plan.to.and_then(|node| self.reports.get(&node));
        let has_space = report.is_none_or(|report| report.free_bytes > 2 * state.segment_bytes);
        let is_refused = self.movers[usize::from(group.0)].1.borrow().refusal.is_some();
        let is_copying =
            has_space && !is_refused && newcomer.is_some_and(|of| of.handicap().is_none());
        // Wait longer for a node that may only be restarting.
        let limit =
            Duration::from_millis(if is_refused { 0 } else { self.map.settings.repair_after_ms });
        let has_failed = !is_copying && !self.timers.await_move(group, plan.id, limit);
        if has_failed && newcomer.is_none_or(|member| !member.votes) {
            plan.to.into_iter().for_each(|node| self.timers.avoid(node));
        }
        has_failed
    }
}

fn log_changes(before: &ClusterMap, after: &ClusterMap) {
    for ((group, now), earlier) in after.placements().zip(&before.groups) {
        if now.stage != earlier.stage {
            info!(%group, "a new group is {}", now.stage.name());
        }
        if let Some(plan) = now.pending.filter(|_| now.pending != earlier.pending) {
            let (from, to) = (plan.from.map(|node| node.0), plan.to.map(|node| node.0));
            let verb = if plan.is_cancelled { "cancelling" } else { "starting" };
            let obstacle = now.obstacle.as_deref();
            info!(%group, from, to, reason = plan.reason.name(), obstacle, "{verb} a move");
        }
    }
}
