//! The machines of a run, their queue of events, and the faults that can be applied to them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, Member, NodeId};
use loggos_client::ClientOptions;
use loggos_log::DataDir;
use loggos_node::node::Node;
use loggos_protocol::placement::ClusterMap;
use loggos_testkit::disk::SimDisk;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::checks::{Checker, ensure, node_of};
use super::counts::Count;
use super::node::SimNode;
use super::plan::{CLIENT_ENDPOINT, NODES_MAX, Plan, ZONES, endpoints, zone};
use crate::checks::Violation;
use crate::machines::library::network::{HostNet, SimTransport};
use crate::machines::network::{NetEvent, Network};
use crate::machines::node::draw_incarnation;
use crate::parts::host::HostId;
use crate::parts::time::{Schedule, Time};
use crate::parts::trace::Trace;
use crate::plan::Stream;

/// How often a waiting task looks at the world, or repeats a request.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The world as the tasks share it. No task holds a borrow while it waits.
pub(super) type Shared = Rc<RefCell<World>>;

pub(super) enum WorldEvent {
    Network(NetEvent),
    Turn(NodeId, u64),
    Start(NodeId),
    Resume(NodeId),
    Heal(Vec<(HostId, HostId)>),
}

impl From<NetEvent> for WorldEvent {
    fn from(event: NetEvent) -> WorldEvent {
        WorldEvent::Network(event)
    }
}

pub(super) struct World {
    pub plan: Plan,
    pub rng: Rng,
    pub schedule: Schedule<WorldEvent>,
    pub network: Network,
    /// The nodes that have been formatted.
    pub nodes: BTreeMap<NodeId, SimNode>,
    pub client_net: Arc<HostNet>,
    /// Wakes the driver at the scheduled time.
    pub wake: Arc<Notify>,
    pub checker: Checker,
    pub trace: Trace,
    /// A group whose logs do not finish opening for now.
    pub stalled_group: Option<GroupId>,
    /// How many more crashes may be aimed at the keepers' disk calls.
    pub keeper_crashes: u64,
    /// When the last crash, pause or partition so far will be over.
    pub faults_end_at: Time,
}

impl World {
    pub(super) fn new(plan: Plan) -> World {
        let (wake, hosts) = (Arc::new(Notify::new()), usize::from(CLIENT_ENDPOINT.0) + 1);
        let seed = Stream::Net.seed(plan.seed, 0);
        let mut world = World {
            plan,
            rng: Stream::Hosts.rng(plan.seed),
            schedule: Schedule::default(),
            network: Network::new(plan.network(), NODES_MAX.into(), hosts, seed, seed),
            nodes: BTreeMap::new(),
            client_net: Arc::new(HostNet::new(CLIENT_ENDPOINT, wake.clone())),
            wake,
            checker: Checker::new(plan),
            trace: Trace::new(0),
            stalled_group: None,
            keeper_crashes: plan.keeper_crashes,
            faults_end_at: Time(0),
        };
        for id in plan.founder_ids() {
            DataDir::format(world.add_node(id), &plan.format_request(id))
                .expect("an empty disk without faults is formatted");
        }
        world
    }

    pub(super) fn now(&self) -> Time {
        self.schedule.now()
    }

    /// The newest map that any node has seen.
    pub(super) fn map(&self) -> Arc<ClusterMap> {
        self.checker.map().expect("placement is on")
    }

    pub(super) fn note(&mut self, count: Count, details: impl std::fmt::Display) {
        self.checker.journal.note(count, details);
    }

    /// A random stream for one task.
    pub(super) fn fork_rng(&mut self) -> Rng {
        Rng::new(self.rng.next_u64())
    }

    /// Adds a node that starts at once, and returns its disk for the caller to format.
    pub(super) fn add_node(&mut self, id: NodeId) -> &mut SimDisk {
        self.after(Duration::ZERO, WorldEvent::Start(id));
        let node = SimNode::new(id, &mut self.rng, self.wake.clone());
        &mut self.nodes.entry(id).or_insert(node).io.disk
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> &mut SimNode {
        self.nodes.get_mut(&id).expect("the node has been added")
    }

    /// The nodes that are not destroyed and pass the test.
    pub(super) fn select(&self, mut test: impl FnMut(&SimNode) -> bool) -> Vec<NodeId> {
        self.nodes.values().filter(|of| !of.is_destroyed && test(of)).map(|of| of.id).collect()
    }

    /// A member's replica, if that is running.
    pub(super) fn replica(&self, group: GroupId, member: &Member) -> Option<&Node> {
        let replica = self.nodes.get(&node_of(member))?.replica(group);
        replica.filter(|replica| replica.identity().node == member.node)
    }

    pub(super) fn on_host_of(&self, id: NodeId) -> Vec<NodeId> {
        self.select(|node| self.plan.host(node.id) == self.plan.host(id))
    }

    /// The nodes whose zone has enough other hosts for its share of each group. Draining or
    /// destroying such a node's host leaves a place for every replica.
    pub(super) fn dispensable(&self) -> Vec<NodeId> {
        self.select(|node| {
            let staying = self.select(|other| !other.may_leave && zone(other.id) == zone(node.id));
            let mut hosts = BTreeSet::from_iter(staying.into_iter().map(|id| self.plan.host(id)));
            hosts.remove(&self.plan.host(node.id));
            hosts.len() * usize::from(ZONES) >= usize::from(self.plan.settings.replicas)
        })
    }

    /// The options for one new client: a node's agent, or else a client on the clients' host.
    pub(super) fn client_options(&mut self, agent: Option<NodeId>) -> ClientOptions {
        let net = agent.map_or(&self.client_net, |id| &self.nodes[&id].agent_net).clone();
        let client_nonce = draw_incarnation(&mut self.rng).0;
        ClientOptions {
            operation_timeout: Duration::from_secs(5),
            token: self.plan.root_token(),
            transport: Arc::new(SimTransport { net, client_nonce }),
            ..ClientOptions::default()
        }
    }

    fn after(&mut self, span: Duration, event: WorldEvent) {
        self.faults_end_at = self.faults_end_at.max(self.now() + span);
        self.schedule.after(span, event);
        self.wake.notify_one();
    }

    /// Ends the node's process if it runs, and starts it again after `span`.
    pub(super) fn crash(&mut self, id: NodeId, loses_power: bool, span: Duration) {
        let Some(node) = self.nodes.get_mut(&id).filter(|of| of.process.is_some()) else { return };
        node.end(loses_power, &mut self.rng);
        for endpoint in endpoints(id) {
            if loses_power {
                self.network.power_lost(&mut self.schedule, endpoint);
            } else {
                self.network.process_ended(&mut self.schedule, endpoint);
            }
        }
        let count = if loses_power { Count::PowerCut } else { Count::Killed };
        self.note(count, format!("node {id} for {span:.2?}"));
        self.after(span, WorldEvent::Start(id));
    }

    pub(super) fn destroy_host_of(&mut self, id: NodeId) {
        for id in self.on_host_of(id) {
            for replica in self.nodes[&id].board().map(|of| of.replicas()).unwrap_or_default() {
                self.checker.groups[usize::from(replica.group.0)].lost.insert(replica.id);
            }
            self.note(Count::Destroyed, format!("node {id}"));
            self.crash(id, true, Duration::ZERO);
            let node = self.node_mut(id);
            (node.is_destroyed, node.may_leave) = (true, true);
        }
    }

    /// Deletes the folder of the node's replica, while the node is down for `span`.
    pub(super) fn lose_folder(&mut self, group: GroupId, id: NodeId, span: Duration) {
        let history = &mut self.checker.groups[usize::from(group.0)];
        let member = history.newest().members.iter().find(|member| node_of(member) == id);
        let replica = member.expect("the node has a member").node;
        history.lost.insert(replica);
        self.note(Count::FolderLost, format!("replica {replica} of group {group} on node {id}"));
        self.crash(id, true, span);
        DataDir::delete_replica(&mut self.node_mut(id).io, group).expect("the disk has no faults");
    }

    /// Pauses the node if it runs. A controller that is spared goes on, as its successor's rival.
    pub(super) fn pause(&mut self, id: NodeId, spares_controller: bool, span: Duration) {
        let Some(node) = self.nodes.get(&id).filter(|of| of.process.is_some()) else { return };
        node.paused.send_replace(true);
        node.agent_net.set_paused(!spares_controller);
        self.network.set_paused(&mut self.schedule, endpoints(id)[0], true);
        let count = if spares_controller { Count::RivalController } else { Count::Paused };
        self.note(count, format!("node {id} for {span:.2?}"));
        self.after(span, WorldEvent::Resume(id));
    }

    /// Drops the traffic from some nodes to others, and with `is_mutual` also in reverse.
    pub(super) fn cut(&mut self, from: &[NodeId], to: &[NodeId], is_mutual: bool, span: Duration) {
        let mut links = Vec::new();
        for source in from.iter().copied().flat_map(endpoints) {
            for target in to.iter().copied().flat_map(endpoints) {
                links.push((source, target));
                links.extend(is_mutual.then_some((target, source)));
            }
        }
        links.iter().for_each(|(source, target)| self.network.cut(*source, *target));
        let arrow = if is_mutual { "<->" } else { "->" };
        self.note(Count::Partitioned, format!("{from:?} {arrow} {to:?} for {span:.2?}"));
        self.after(span, WorldEvent::Heal(links));
    }

    /// The plan, the events, the last map and each node's replicas.
    pub(super) fn describe(&self) -> String {
        let mut lines = vec![format!("{:?}", self.plan), "events:".to_owned()];
        lines.extend_from_slice(&self.checker.journal.lines);
        if let Some(map) = self.checker.map() {
            lines.push(format!("map {}: {:?}", map.version, map.settings));
            lines.extend(map.nodes.iter().map(|node| format!("  {node:?}")));
            lines.extend(map.placements().map(|(group, of)| format!("  group {group}: {of:?}")));
        }
        lines.extend(self.nodes.values().flat_map(SimNode::describe));
        lines.push(format!("ended at {}, trace hash {:016x}", self.now(), self.trace.hash()));
        lines.join("\n")
    }
}

/// Waits until the crashes, pauses and partitions so far have ended.
pub(super) async fn outlast_faults(shared: &Shared) {
    let remaining = shared.borrow().faults_end_at - shared.borrow().now();
    sleep(remaining).await;
}

/// Waits until `find_obstacle` finds none.
pub(super) async fn wait_until_clear(
    shared: &Shared,
    limit: Duration,
    mut find_obstacle: impl FnMut(&World) -> Option<String>,
) -> Result<(), Violation> {
    let began = Instant::now();
    loop {
        let Some(obstacle) = find_obstacle(&shared.borrow()) else { return Ok(()) };
        ensure!(began.elapsed() < limit, "liveness", "after {limit:?}, {obstacle}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Repeats a request until it succeeds. The limit is longer than the faults last.
pub(super) async fn retry<T, E: std::fmt::Display, F: Future<Output = Result<T, E>>>(
    action: &str,
    mut request: impl FnMut() -> F,
) -> Result<T, Violation> {
    let deadline = Instant::now() + Duration::from_secs(150);
    loop {
        match request().await {
            Ok(value) => return Ok(value),
            Err(why) => ensure!(Instant::now() < deadline, "liveness", "cannot {action}: {why}"),
        }
        sleep(POLL_INTERVAL).await;
    }
}
