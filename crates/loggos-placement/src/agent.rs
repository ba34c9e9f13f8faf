//! The task with which a node follows the map. It reports to the control group, creates the
//! replicas that moves and new groups ask for, and deletes those that their groups have retired.

use std::time::Duration;

use loggos_client::{Client, ClientError, ClientOptions, NodeId};
use loggos_io::Storage;
use loggos_log::IdentityError;
use loggos_node::placement::Keeper;
use loggos_protocol::placement::{
    ClusterMap, GroupStage, LocalReplica, NODES_MAX, NodeReport, NodeState, PlacedNode,
    PlacementReply, PlacementRequest, ReplicaCondition,
};
use loggos_protocol::{FEATURE_LEVEL_MAX, Incarnation};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{debug, warn};

use crate::{MapStore, controller, describe};

/// The pause between two reports.
const INTERVAL: Duration = Duration::from_millis(500);
/// The time limit of a request, which is also how long a group without a leader delays the others.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// What an agent needs from the machine that it runs on.
pub trait Machine {
    /// Runs `work` on the data directory. It may block.
    fn with_storage<T>(&mut self, work: impl FnOnce(&mut dyn Storage) -> T) -> T;
    fn free_bytes(&mut self) -> u64;
    fn random(&mut self) -> u128;
}

#[derive(Clone, Debug, Default)]
pub struct AgentOptions {
    /// How the node connects to others. With access tokens, this must have the root token.
    pub client: ClientOptions,
    /// Further addresses of the cluster, in case every node of the cached map has left it.
    pub targets: Vec<String>,
    pub host: Option<String>,
    pub zone: Option<String>,
}

struct Agent<M> {
    keeper: Keeper,
    machine: M,
    options: AgentOptions,
    node: NodeId,
    founder_incarnation: Incarnation,
    /// The controller, while this node leads the control group.
    controller: JoinSet<()>,
    last_warning: String,
}

/// Runs until it is dropped. It must be started once the keeper's board says that placement is on.
pub async fn run(keeper: Keeper, mut machine: impl Machine, options: AgentOptions) {
    let _courier = crate::courier::start(keeper.board(), &options.client);
    let mut agent = Agent {
        node: keeper.board().identity().node,
        founder_incarnation: Incarnation::generate(machine.random(), FEATURE_LEVEL_MAX),
        keeper,
        machine,
        options,
        controller: JoinSet::new(),
        last_warning: String::new(),
    };
    let mut client = None;
    loop {
        agent.on_disk(Keeper::settle);
        if let Some(map) = agent.keeper.board().map() {
            let client = client.get_or_insert_with(|| agent.connect(&map));
            if let Err(error) = agent.report(client, &map).await {
                agent.controller = JoinSet::new();
                agent.on_report_failed(client, &map, &error).await;
            }
            agent.tend_replicas(client).await;
        }
        sleep(INTERVAL).await;
    }
}

impl<M: Machine> Agent<M> {
    fn connect(&self, map: &ClusterMap) -> Client {
        let options =
            ClientOptions { operation_timeout: REQUEST_TIMEOUT, ..self.options.client.clone() };
        Client::of_map(map, &self.options.targets, options)
    }

    fn on_disk(
        &mut self,
        work: impl FnOnce(&mut Keeper, &mut dyn Storage) -> Result<(), IdentityError>,
    ) {
        if let Err(error) = self.machine.with_storage(|storage| work(&mut self.keeper, storage)) {
            self.warn_once(format!("failed to update the data directory; retrying: {error}"));
        }
    }

    fn warn_once(&mut self, text: String) {
        if self.last_warning != text {
            warn!("{text}");
            self.last_warning = text;
        }
    }

    /// The replicas that are not simply serving as the voters that the map lists.
    fn unsettled(&self, map: &ClusterMap) -> Vec<LocalReplica> {
        let mut replicas = self.keeper.board().replicas();
        replicas.retain(|replica| {
            replica.condition != ReplicaCondition::Serving
                || map.group(replica.group).is_none_or(|group| !group.nodes.contains(&self.node))
        });
        replicas
    }

    /// Reports to the control group, fetches its map, and starts or stops the controller.
    async fn report(&mut self, client: &Client, map: &ClusterMap) -> Result<(), ClientError> {
        let (store, board) = (MapStore::new(client, map), self.keeper.board());
        let missed = self.keeper.missed_founders(self.founder_incarnation);
        // A host that was cloned from this node's image must not relabel it.
        let is_original = !board.may_be_copy();
        let report = NodeReport {
            node: self.node,
            incarnation: board.identity().incarnation,
            founder_incarnation: self.founder_incarnation,
            address: map.node(self.node).map(|own| own.address.clone()),
            host: self.options.host.clone().filter(|_| is_original),
            zone: self.options.zone.clone().filter(|_| is_original),
            free_bytes: self.machine.free_bytes(),
            replica_count: board.replicas().len(),
            replicas: [self.unsettled(map), missed].concat(),
            emptied: self.machine.with_storage(|storage| self.keeper.emptied(storage)),
        };
        let unpack = |reply| match reply {
            PlacementReply::Reported { leader, version } => Some((leader, version)),
            _ => None,
        };
        let (leader, version) =
            store.control.ask_placement(PlacementRequest::Report(report), unpack).await?;
        if version > map.version {
            self.keeper.learn(store.read().await?);
        }
        if map.node(self.node).is_none() {
            self.return_drained(&store).await?;
        }
        if leader != self.node {
            self.controller = JoinSet::new();
        } else if self.controller.try_join_next().is_some() || self.controller.is_empty() {
            self.controller.spawn(controller::run(client.clone(), store.clone()));
        }
        Ok(())
    }

    /// A drained node leaves the map once it is stopped. If it runs again, it comes back as
    /// drained, so that an operator can put it to use.
    async fn return_drained(&mut self, store: &MapStore) -> Result<(), ClientError> {
        self.warn_once(format!(
            "this node was drained: to use it again, run `loggos host drain --cancel --node {}`",
            self.node
        ));
        let own = self.keeper.board().identity();
        let node = PlacedNode::new(own.node, own.incarnation, own.address());
        let add = |map: &mut ClusterMap| {
            if let Err(at) = map.nodes.binary_search_by_key(&node.id, |other| other.id)
                && map.nodes.len() < NODES_MAX
            {
                map.nodes.insert(at, PlacedNode { state: NodeState::Draining, ..node.clone() });
            }
            Ok(())
        };
        self.keeper.learn(store.update(add).await?);
        Ok(())
    }

    /// Without the control group, another node may still have cached a newer map than this one.
    async fn on_report_failed(&mut self, client: &Client, map: &ClusterMap, error: &ClientError) {
        match error {
            ClientError::Refused { .. } => {
                self.warn_once(format!("cannot report to the control group: {error}"));
            }
            _ => debug!(%error, "cannot report to the control group"),
        }
        let groups = Vec::from_iter(map.log_groups().chain([map.control_group()]));
        let group = groups[(self.machine.random() % groups.len() as u128) as usize];
        if let Ok(Some(newer)) = client.of_group(group).cluster_map_after(Some(map.version)).await {
            self.keeper.learn(newer);
        }
    }

    /// Asks the groups in which a replica may have to come or go, and acts on their answers.
    async fn tend_replicas(&mut self, client: &Client) {
        let Some(map) = self.keeper.board().map() else { return };
        let incarnation = self.founder_incarnation;
        self.on_disk(|keeper, storage| keeper.found(storage, incarnation));
        let (unsettled, mut asking) = (self.unsettled(&map), JoinSet::new());
        for (group, placement) in map.placements().filter(|(_, of)| of.stage.is_founded()) {
            let incoming = placement.pending.filter(|of| of.to == Some(self.node));
            let wanted = incoming.filter(|of| !of.is_cancelled).map(|of| of.id);
            // Waiting for the leader of a new group would delay the creation of its founders.
            let is_founder =
                placement.stage == GroupStage::Founding && placement.nodes.contains(&self.node);
            let may_be_retired =
                |of: &LocalReplica| of.group == group && Some(of.id) != wanted && !is_founder;
            if wanted.is_some_and(|id| self.keeper.may_create(group, id))
                || unsettled.iter().any(may_be_retired)
            {
                let client = client.clone();
                asking.spawn(async move { (group, wanted, describe(&client, group).await) });
            }
        }
        while let Some(Ok((group, wanted, state))) = asking.join_next().await {
            let Ok(state) = state else { continue };
            let random = self.machine.random();
            self.on_disk(|keeper, storage| {
                let is_target = wanted == Some(state.next_id);
                keeper.retire(storage, (group, &state), is_target)?;
                if is_target {
                    keeper.create(storage, (group, &state), random)?;
                }
                keeper.settle(storage)
            });
        }
    }
}
