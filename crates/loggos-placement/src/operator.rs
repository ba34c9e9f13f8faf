//! The changes that operators ask for. Each is safe to repeat, and one that is refused changes
//! nothing. They return once the map records the wish, and the controller does the rest.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_client::{Client, ClientError, ErrorCode, GroupId, MemberRole, NodeId};
use loggos_protocol::placement::{
    ClusterMap, Founder, GroupState, Move, MoveReason, NODES_MAX, NodeState, PlacedNode,
    PlacementRequest, Seed, Settings,
};
use loggos_protocol::{GROUPS_MAX, NodeStatus};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::planner::{self, Facts, GroupFacts, NodeFacts};
use crate::store::refused;
use crate::{MapStore, describe};

/// How long a member may take to store its first map.
const ADOPTION_TIME_MAX: Duration = Duration::from_secs(20);

/// Turns placement on with these settings, or finishes an interrupted attempt. If placement is on
/// already, its settings stay as they are.
///
/// Each member keeps the first seed that it is sent, and the members are visited in the order of
/// their ids. Concurrent calls therefore agree on the control group's founders.
///
/// # Errors
/// When a member does not answer, or the cluster is too small or has members other than voters.
pub async fn turn_on(client: &Client, settings: Settings) -> Result<ClusterMap, ClientError> {
    let client = &client.of_group(GroupId(0));
    if let Some(map) = client.cluster_map().await? {
        // A founder that does not answer may be gone, or may have given up group 0 since.
        for founder in map.founders.iter().filter(|of| map.groups[0].nodes.contains(&of.node)) {
            drop(adopt(client, founder, &seed_of(&map)).await);
        }
        return Ok(map);
    }
    let status = client.status().await?;
    if !client.may_use_control_group(status.security.requires_token).await {
        let text = "turning placement on needs the root token".to_owned();
        return Err(ClientError::Server { code: ErrorCode::Denied, text });
    }
    check_members(&status, client.group_count().await?, settings)?;
    for member in &status.members {
        if client.status_of_member(NodeId(member.id)).await?.disk_full {
            return Err(refused(format!(
                "the disk of node {} is full, and placement needs space for its map: trim logs or \
                 free space first, or add a member by hand",
                member.id
            )));
        }
    }
    client.allow_placement().await?;
    let mut seed = new_seed(client, &status, settings).await?;
    for Founder { node, address, .. } in seed.founders.clone() {
        let held = client.ask_map_of((node, &address), PlacementRequest::Map { after: None });
        seed = held.await?.as_ref().map_or(seed, seed_of);
    }
    let mut map = adopt(client, &seed.founders[0], &seed).await?;
    seed = seed_of(&map);
    for founder in &seed.founders {
        map = adopt(client, founder, &seed).await.map_err(|error| {
            let why = format!("placement is on for some members only; repeat the command: {error}");
            ClientError::OutcomeUnknown { why }
        })?;
    }
    Ok(map)
}

/// Sends the seed to the founders that an interrupted [`turn_on`] has missed, until each has
/// reported or has lost its replica of group 0.
pub(crate) async fn finish_turning_on(client: Client, store: MapStore) {
    loop {
        sleep(Duration::from_secs(3)).await;
        let (Ok(map), Ok(reports)) = (store.read().await, store.reports().await) else { continue };
        let mut missed = map.founders.clone();
        missed.retain(|Founder { node, .. }| {
            map.groups[0].nodes.contains(node) && reports.iter().all(|(of, _)| of.node != *node)
        });
        if missed.is_empty() {
            return;
        }
        for founder in &missed {
            drop(adopt(&client, founder, &seed_of(&map)).await);
        }
    }
}

fn check_members(status: &NodeStatus, homes: u16, settings: Settings) -> Result<(), ClientError> {
    if usize::from(homes) == GROUPS_MAX {
        return Err(refused("placement needs a cluster with at most 63 groups"));
    }
    if let Some(other) = status.members.iter().find(|member| member.role != MemberRole::Voter) {
        let (node, role) = (other.id, other.role.name());
        return Err(refused(format!("node {node} is a {role}, and placement needs full voters")));
    }
    if status.accept_quorum != status.members.len() / 2 + 1 {
        return Err(refused("placement needs an accept quorum that is a majority"));
    }
    check_size(settings, status.members.len(), "members").map_err(refused)
}

fn check_size(Settings { replicas, .. }: Settings, count: usize, unit: &str) -> Result<(), String> {
    match replicas {
        3 | 5 if count >= replicas.into() => Ok(()),
        3 | 5 => Err(format!("{replicas} replicas need {replicas} {unit}, and there are {count}")),
        _ => Err("a group has 3 or 5 replicas".to_owned()),
    }
}

async fn new_seed(
    client: &Client,
    status: &NodeStatus,
    settings: Settings,
) -> Result<Seed, ClientError> {
    let ids = Vec::from_iter(status.members.iter().map(|member| NodeId(member.id)));
    let mut state = GroupState::default();
    for group in (0..client.group_count().await?).rev().map(GroupId) {
        state = describe(client, group).await?;
        if state.voting_nodes() != ids || state.members.len() != ids.len() {
            return Err(refused(format!("group {group} has an unfinished change of members")));
        }
    }
    let founders = state.members.iter().zip(&status.members).map(|(member, listed)| Founder {
        node: member.node,
        incarnation: member.incarnation,
        address: listed.address.clone(),
    });
    Ok(Seed {
        cluster: state.cluster,
        settings,
        founders: founders.collect(),
        next_node: state.next_id,
    })
}

fn seed_of(map: &ClusterMap) -> Seed {
    let ClusterMap { cluster, settings, next_node, .. } = *map;
    Seed { cluster, settings, founders: map.founders.clone(), next_node }
}

async fn adopt(client: &Client, member: &Founder, seed: &Seed) -> Result<ClusterMap, ClientError> {
    let deadline = Instant::now() + ADOPTION_TIME_MAX;
    loop {
        let asked = PlacementRequest::Adopt(seed.clone());
        let error = match client.ask_map_of((member.node, &member.address), asked).await {
            Ok(Some(map)) => return Ok(map),
            Ok(None) => {
                let why = format!("node {} has not stored the map: see its log", member.node);
                ClientError::OutcomeUnknown { why }
            }
            // A follower may have yet to apply the feature level.
            Err(error @ ClientError::Server { .. }) => error,
            Err(error) => return Err(error),
        };
        if Instant::now() >= deadline {
            return Err(error);
        }
        sleep(Duration::from_millis(50)).await;
    }
}

impl MapStore {
    /// # Errors
    /// When the cluster has too few hosts for more replicas.
    pub async fn set(&self, change: impl Fn(&mut Settings)) -> Result<ClusterMap, ClientError> {
        self.update(|map| {
            let before = map.settings.replicas;
            change(&mut map.settings);
            let active = map.nodes.iter().filter(|node| node.state == NodeState::Active);
            let hosts = BTreeSet::from_iter(active.map(|node| &node.host)).len();
            check_size(map.settings, hosts.max(before.into()), "hosts")
        })
        .await
    }

    /// Adds a node to the map. `make` builds its entry for the id that it gets, which is `wanted`
    /// if that is given. Returns that id and the map.
    ///
    /// # Errors
    /// When the id was used before, the host is in another zone, or the map is full.
    pub async fn register(
        &self,
        wanted: Option<NodeId>,
        make: impl Fn(NodeId) -> PlacedNode,
    ) -> Result<(NodeId, ClusterMap), ClientError> {
        let mut id = NodeId(0);
        let map = self.update(|map| {
            // An earlier attempt may have registered this address, and failed before it formatted.
            let PlacedNode { address, host, zone, .. } = make(wanted.unwrap_or(map.next_node));
            let earlier = map.nodes.iter().find(|node| node.address == address && node.is_new);
            let earlier = earlier.map(|node| node.id);
            id = wanted.or(earlier).unwrap_or(map.next_node);
            if id < map.next_node && Some(id) != earlier && !map.skipped.contains(&id) {
                return Err(format!("the id {id} was used before: the next is {}", map.next_node));
            }
            map.nodes.retain(|node| Some(node.id) != earlier);
            if let Some((known, zone)) = map.zone_of(&host).zip(zone)
                && *known != zone
            {
                return Err(format!("the host {host} is in zone {known}, not in zone {zone}"));
            }
            if map.nodes.len() >= NODES_MAX || id.0 == u16::MAX {
                return Err(format!(
                    "a cluster has at most {NODES_MAX} nodes, with ids below 65535"
                ));
            }
            map.skipped.extend((map.next_node.0..id.0).map(NodeId));
            map.skipped.retain(|other| *other != id);
            map.skipped.truncate(NODES_MAX);
            map.next_node = map.next_node.max(NodeId(id.0 + 1));
            map.nodes.push(PlacedNode { is_new: true, ..make(id) });
            map.nodes.sort_unstable_by_key(|node| node.id);
            Ok(())
        });
        let map = map.await?;
        Ok((id, map))
    }

    /// Starts to move all replicas off these nodes. They end as drained, or leave the map.
    ///
    /// # Errors
    /// When some replica has nowhere to go.
    pub async fn drain(&self, nodes: &[NodeId]) -> Result<ClusterMap, ClientError> {
        let facts = self.facts().await?;
        self.update(|map| {
            for node in map.nodes.iter_mut().filter(|node| nodes.contains(&node.id)) {
                if node.state == NodeState::Active {
                    node.state = NodeState::Draining;
                }
            }
            planner::check_drains(map, &facts)
        })
        .await
    }

    /// Lets draining or drained nodes hold replicas again.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn undrain(&self, nodes: &[NodeId]) -> Result<ClusterMap, ClientError> {
        self.update(|map| {
            let named = map.nodes.iter_mut().filter(|node| nodes.contains(&node.id));
            named.for_each(|node| node.state = NodeState::Active);
            Ok(())
        })
        .await
    }

    /// Starts to move the group's replica on `from` to `to`, unless it has moved already.
    ///
    /// # Errors
    /// When the group is moving otherwise, or the move would break a rule.
    pub async fn start_move(
        &self,
        group: GroupId,
        (from, to): (NodeId, NodeId),
    ) -> Result<ClusterMap, ClientError> {
        let facts = self.facts().await?;
        if usize::from(group.0) >= facts.groups.len() {
            return Err(refused(format!("there is no group {group}")));
        }
        let state = describe(&self.control, group).await?;
        self.update(|map| {
            let placement = &map.groups[usize::from(group.0)];
            let [holds_from, holds_to] = [from, to].map(|node| placement.nodes.contains(&node));
            match placement.pending {
                Some(plan) if (plan.from, plan.to) == (Some(from), Some(to)) => return Ok(()),
                None if !holds_from && holds_to && map.node(from).is_some() => return Ok(()),
                None if !holds_from => {
                    return Err(format!("node {from} holds no replica of group {group}"));
                }
                None if placement.epoch <= state.epoch => {}
                _ => return Err(format!("group {group} is being moved: try again afterwards")),
            }
            planner::check_move(map, &facts, group, (from, to))?;
            let (from, to, reason) = (Some(from), Some(to), MoveReason::Operator);
            let plan = Move { id: state.next_id, from, to, reason, is_cancelled: false };
            map.groups[usize::from(group.0)].pending = Some(plan);
            Ok(())
        })
        .await
    }

    /// Undoes the group's move, unless the new replica votes already.
    ///
    /// # Errors
    /// When there is no such group.
    pub async fn cancel_move(&self, group: GroupId) -> Result<ClusterMap, ClientError> {
        self.update(|map| {
            let placement = map.groups.get_mut(usize::from(group.0));
            let placement = placement.ok_or_else(|| format!("there is no group {group}"))?;
            placement.pending.iter_mut().for_each(|plan| plan.is_cancelled = true);
            Ok(())
        })
        .await
    }

    /// The sizes of the groups and the free space of the nodes. A node that is not silent but has
    /// yet to report to a new leader gets the benefit of the doubt.
    async fn facts(&self) -> Result<Facts, ClientError> {
        let (map, mut asking) = (self.read().await?, JoinSet::new());
        for (group, _) in map.placements().filter(|(_, of)| of.stage.is_founded()) {
            let client = self.control.clone();
            asking.spawn(async move { (group, describe(&client, group).await) });
        }
        let mut facts = Facts { groups: vec![None; map.groups.len()], ..Facts::default() };
        for (group, state) in asking.join_all().await {
            facts.groups[usize::from(group.0)] = state.ok().map(|state| GroupFacts {
                bytes: state.bytes,
                segment_bytes: state.segment_bytes,
                ..GroupFacts::default()
            });
        }
        let reports = self.reports().await?;
        for node in map.nodes.iter().filter(|node| !node.is_silent) {
            let report = reports.iter().find(|(report, _)| report.node == node.id);
            let free_bytes = Some(report.map_or(u64::MAX, |(report, _)| report.free_bytes));
            facts.nodes.insert(node.id, NodeFacts { free_bytes, ..NodeFacts::default() });
        }
        Ok(facts)
    }
}
