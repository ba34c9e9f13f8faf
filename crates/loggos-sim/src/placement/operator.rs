//! An operator who turns placement on, and then keeps adding nodes and groups, draining hosts and
//! moving replicas with the production functions.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Founding, GroupId, NodeId};
use loggos_client::{Client, ClientError};
use loggos_log::DataDir;
use loggos_placement::{MapStore, operator};
use loggos_protocol::placement::{ClusterMap, NodeState, PlacedNode, Settings};
use tokio::time::{Instant, sleep, timeout};

use super::counts::Count;
use super::plan::{Plan, address, zone};
use super::workload::connect;
use super::world::{Shared, retry, wait_until_clear};
use crate::checks::Violation;
use crate::plan::{Stream, millis, pick};

/// Turns placement on, and waits until the map has every founder's labels.
pub(super) async fn turn_on(
    shared: &Shared,
    client: &Client,
    rng: &mut Rng,
) -> Result<(), Violation> {
    let settings = shared.borrow().plan.settings;
    let rival = if rng.below(3) == 0 { Some(connect(shared, &[NodeId(2)]).await?) } else { None };
    let delay = millis(rng, 0, 50);
    let second = async {
        let Some(rival) = &rival else { return };
        sleep(delay).await;
        let settings = Settings { repair_after_ms: settings.repair_after_ms + 1, ..settings };
        shared.borrow_mut().note(Count::TwoOperators, format!("{delay:.2?} apart"));
        drop(operator::turn_on(rival, settings).await);
    };
    let limit = if rng.below(2) == 0 { millis(rng, 20, 600) } else { Duration::from_secs(30) };
    let (first, ()) = tokio::join!(timeout(limit, operator::turn_on(client, settings)), second);
    if first.is_err() {
        shared.borrow_mut().note(Count::TurnOnInterrupted, format!("after {limit:.2?}"));
        sleep(millis(rng, 0, 2000)).await;
    }
    retry("turn placement on", || async move {
        operator::turn_on(client, settings).await.map_err(|error| error.to_string())?;
        let off = shared.borrow().select(|node| node.board().and_then(|of| of.map()).is_none());
        if off.is_empty() { Ok(()) } else { Err(format!("it is still off on {off:?}")) }
    })
    .await?;
    shared.borrow_mut().note(Count::TurnedOn, format!("{} replicas", settings.replicas));
    wait_until_clear(shared, Duration::from_mins(1), |world| {
        let map = world.checker.map();
        let has_labels = map.is_some_and(|map| map.nodes.iter().all(|node| node.zone.is_some()));
        (!has_labels).then(|| "the map lacks the founders' zones".to_owned())
    })
    .await
}

/// Raises the number of groups to that of the plan, in one step or several.
pub(super) async fn add_groups(shared: &Shared, client: &Client) -> Result<(), Violation> {
    let (plan, store) = (shared.borrow().plan, MapStore::new(client, &shared.borrow().map()));
    let mut rng = Stream::Groups.rng(plan.seed);
    let (mut count, last) = (plan.settings.groups.unwrap_or(0), plan.groups + plan.added_groups);
    while count < last {
        sleep(rng.between(Duration::ZERO, plan.duration / 3)).await;
        count = last.min(count + pick(&mut rng, &[1_u16, 1, 3]));
        let change = move |settings: &mut Settings| settings.groups = Some(count);
        retry("ask for more groups", || store.set(change)).await?;
        shared.borrow_mut().note(Count::GroupsRequested, format!("{count} in all"));
    }
    Ok(())
}

struct Operator<'a> {
    shared: &'a Shared,
    plan: Plan,
    store: MapStore,
    rng: Rng,
    /// The move that would undo the last one.
    way_back: Option<(GroupId, NodeId, NodeId)>,
}

pub(super) async fn run(shared: &Shared, client: &Client) -> Result<(), Violation> {
    let (plan, store) = (shared.borrow().plan, MapStore::new(client, &shared.borrow().map()));
    let (began, rng) = (Instant::now(), Stream::Members.rng(plan.seed));
    let mut operator = Operator { shared, plan, store, rng, way_back: None };
    operator.add_nodes().await?;
    while began.elapsed() < plan.duration {
        sleep(millis(&mut operator.rng, 100, 3000)).await;
        match operator.rng.below(10) {
            0..=2 => operator.add_nodes().await?,
            3 => operator.drain().await,
            4 => operator.undrain().await,
            5 => operator.cancel().await,
            _ => operator.move_replica().await,
        }
    }
    Ok(())
}

impl Operator<'_> {
    fn choose<T: Copy>(&mut self, choices: impl IntoIterator<Item = T>) -> Option<T> {
        let choices = Vec::from_iter(choices);
        (!choices.is_empty()).then(|| pick(&mut self.rng, &choices))
    }

    fn note(&self, count: Count, details: String, result: Result<ClusterMap, ClientError>) {
        let mut world = self.shared.borrow_mut();
        match result {
            Ok(map) => world.note(count, format!("{details}, in map {}", map.version)),
            Err(why) => world.note(Count::RequestFailed, format!("{count:?}, {details}: {why}")),
        }
    }

    /// Registers, formats and starts a few more nodes.
    async fn add_nodes(&mut self) -> Result<(), Violation> {
        let (plan, count) = (self.plan, self.shared.borrow().nodes.len() as u16);
        let (store, batch) = (&self.store, pick(&mut self.rng, &[1, 2, 3, 6]));
        for id in (count + 1..=plan.nodes).take(batch).map(NodeId) {
            let entry = move |id: NodeId| PlacedNode {
                host: plan.host(id),
                zone: Some(zone(id)),
                ..PlacedNode::new(id, plan.incarnation(id), &address(id))
            };
            let (_, map) = retry("register a node", || store.register(Some(id), entry)).await?;
            let members = map.founders.iter().map(|of| (of.node, of.incarnation)).collect();
            let founding = Founding { cluster: map.cluster, members };
            let mut world = self.shared.borrow_mut();
            DataDir::format_placed(world.add_node(id), &plan.format_request(id), founding, &map)
                .expect("an empty disk without faults is formatted");
            world.note(Count::Joined, format!("node {id} on {} in {}", plan.host(id), zone(id)));
        }
        Ok(())
    }

    /// Drains a host that the cluster can do without, and gives up the destroyed nodes.
    async fn drain(&mut self) {
        let dispensable = self.shared.borrow().dispensable();
        let chosen = self.choose(dispensable).map(|id| self.plan.host(id));
        let mut nodes = Vec::new();
        for node in self.shared.borrow_mut().nodes.values_mut() {
            if node.is_destroyed || Some(self.plan.host(node.id)) == chosen {
                node.may_leave = true;
                nodes.push(node.id);
            }
        }
        if !nodes.is_empty() {
            let result = self.store.drain(&nodes).await;
            self.note(Count::Drained, format!("{nodes:?}"), result);
        }
    }

    async fn undrain(&mut self) {
        let map = self.shared.borrow().map();
        let drained = map.nodes.iter().filter(|node| node.state != NodeState::Active);
        let Some(id) = self.choose(drained.map(|node| node.id)) else { return };
        let result = self.store.undrain(&[id]).await;
        self.note(Count::Undrained, format!("node {id}"), result);
    }

    /// Cancels any pending move, including the controller's own.
    async fn cancel(&mut self) {
        let map = self.shared.borrow().map();
        let moving = map.placements().filter(|(_, route)| route.pending.is_some());
        let Some((group, _)) = self.choose(moving) else { return };
        let result = self.store.cancel_move(group).await;
        self.note(Count::CancelRequested, format!("group {group}"), result);
    }

    async fn move_replica(&mut self) {
        let Some((group, from, to)) = self.draw_move() else { return };
        let result = self.store.start_move(group, (from, to)).await;
        self.way_back = result.is_ok().then_some((group, to, from));
        self.note(Count::MoveRequested, format!("group {group} from node {from} to {to}"), result);
        sleep(millis(&mut self.rng, 100, 2000)).await;
        if self.rng.below(3) == 0 {
            self.cancel().await;
        }
    }

    /// Most moves stay within a zone. The others may break a rule, and must then be refused.
    fn draw_move(&mut self) -> Option<(GroupId, NodeId, NodeId)> {
        if self.way_back.is_some() && self.rng.below(2) == 0 {
            return self.way_back;
        }
        let (map, is_careless) = (self.shared.borrow().map(), self.rng.below(5) == 0);
        let (group, route) = self.choose(map.placements())?;
        let to = self.choose(map.nodes.iter().filter(|node| !route.nodes.contains(&node.id)))?.id;
        let sources = route.nodes.iter().filter(|from| is_careless || zone(**from) == zone(to));
        let from = *self.choose(sources)?;
        Some((group, from, to))
    }
}
