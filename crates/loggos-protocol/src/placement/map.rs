//! The map of a cluster. It holds intentions and routing hints: only a group's own log determines
//! the group's members.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{ClusterId, Epoch, GroupId, Incarnation, MEMBERS_MAX, NodeId, split_address};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The number of voters of each group: 3 or 5.
    pub replicas: u8,
    /// How long a node must be silent before its replicas are replaced.
    pub repair_after_ms: u64,
    /// Whether the controller starts no moves by itself.
    pub is_paused: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { replicas: 3, repair_after_ms: 600_000, is_paused: false }
    }
}

/// A first member of the control group. Its replica id is its node's id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub address: String,
}

/// What the members must agree on to turn placement on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    pub cluster: ClusterId,
    pub settings: Settings,
    /// All members of the cluster, sorted by id.
    pub founders: Vec<Founder>,
    pub next_node: NodeId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    #[default]
    Active,
    Draining,
    /// The node holds nothing. It relays clients until it is stopped, and is then forgotten.
    Drained,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedNode {
    pub id: NodeId,
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
    pub address: String,
    pub host: String,
    /// A host without a zone counts as a zone of its own.
    pub zone: Option<String>,
    pub state: NodeState,
    /// Whether neither the controller nor any leader has heard from the node lately.
    pub is_silent: bool,
    /// Whether the node has registered, but has never reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
}

impl PlacedNode {
    /// A node with the default labels. Nodes on loopback count as separate hosts, so that a cluster
    /// can be tried on one machine.
    pub fn new(id: NodeId, incarnation: Incarnation, address: &str) -> PlacedNode {
        let host = split_address(address).map_or(address, |(host, _)| host);
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_local = host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback());
        let host = if is_local { format!("node-{id}") } else { host.to_owned() };
        PlacedNode { id, incarnation, address: address.to_owned(), host, ..PlacedNode::default() }
    }
}

/// Why a replica moves, from the most urgent reason to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    Repair,
    Operator,
    Drain,
    /// The group has more replicas than it should.
    Surplus,
    /// The group's replicas share a host or a zone.
    Spread,
    DiskSpace,
    Balance,
}

impl MoveReason {
    pub fn name(self) -> &'static str {
        match self {
            MoveReason::Repair => "repair",
            MoveReason::Operator => "operator",
            MoveReason::Drain => "drain",
            MoveReason::Surplus => "surplus",
            MoveReason::Spread => "spread",
            MoveReason::DiskSpace => "disk space",
            MoveReason::Balance => "balance",
        }
    }
}

/// A planned change of one group: it adds a replica, removes one, or does both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The id of the new replica. Every move uses up an id, even if it adds no replica: once the
    /// group has retired that id, no controller can continue the move.
    pub id: NodeId,
    /// The node that loses its replica.
    pub from: Option<NodeId>,
    /// The node that gets a replica.
    pub to: Option<NodeId>,
    pub reason: MoveReason,
    /// A cancelled move is undone, unless its votes have changed already.
    pub is_cancelled: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPlacement {
    /// The epoch in which `nodes` were the voters.
    pub epoch: Epoch,
    /// The nodes that hold the voters, sorted.
    pub nodes: Vec<NodeId>,
    /// The node that should lead.
    pub leader: NodeId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<Move>,
    /// Why a move that the group needs cannot start or go on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

impl GroupPlacement {
    /// The nodes that may hold a member: the voters, and then those of a pending move.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> {
        let moving = self.pending.iter().flat_map(|pending| [pending.to, pending.from]).flatten();
        self.nodes.iter().copied().chain(moving.filter(|node| !self.nodes.contains(node)))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMap {
    pub cluster: ClusterId,
    /// The tail of the control group's log, whose last record is this map. The first map has
    /// version 0, and is stored only in the founders' directories.
    pub version: u64,
    pub settings: Settings,
    /// The id for the next node that joins.
    pub next_node: NodeId,
    /// Lower ids that are still unused, because nodes have joined with higher ones first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<NodeId>,
    pub founders: Vec<Founder>,
    /// All nodes, sorted by id.
    pub nodes: Vec<PlacedNode>,
    /// Indexed by group. The control group is the last.
    pub groups: Vec<GroupPlacement>,
}

impl ClusterMap {
    /// The first map of a cluster with `homes` groups, in which every founder holds everything.
    pub fn first(seed: Seed, homes: u16) -> ClusterMap {
        let Seed { cluster, settings, founders, next_node } = seed;
        let ids = Vec::from_iter(founders.iter().map(|founder| founder.node));
        let group = |&leader| GroupPlacement { nodes: ids.clone(), leader, ..Default::default() };
        let groups = ids.iter().cycle().take(usize::from(homes) + 1).map(group).collect();
        let node = |of: &Founder| PlacedNode::new(of.node, of.incarnation, &of.address);
        let nodes = founders.iter().map(node).collect();
        ClusterMap {
            cluster,
            settings,
            next_node,
            founders,
            nodes,
            groups,
            ..ClusterMap::default()
        }
    }

    /// The group that stores the map. Its id follows those of the groups that hold logs.
    pub fn control_group(&self) -> GroupId {
        GroupId(self.groups.len().saturating_sub(1) as u16)
    }

    pub fn group(&self, group: GroupId) -> Option<&GroupPlacement> {
        self.groups.get(usize::from(group.0))
    }

    /// All groups with their ids, the control group included.
    pub fn placements(&self) -> impl Iterator<Item = (GroupId, &GroupPlacement)> {
        (0..).map(GroupId).zip(&self.groups)
    }

    pub fn node(&self, id: NodeId) -> Option<&PlacedNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The groups of which the node holds a replica, or is about to.
    pub fn groups_on(&self, node: NodeId) -> impl Iterator<Item = GroupId> {
        let is_held = move |group: &GroupPlacement| group.holders().any(|holder| holder == node);
        self.placements().filter(move |(_, group)| is_held(group)).map(|(id, _)| id)
    }

    /// Adds other nodes to a group's members, as far as they fit a `Welcome`. A client keeps only
    /// the last list that it got, and needs the addresses of every group's leader.
    pub fn fill_members(&self, members: &mut Vec<(NodeId, String)>) {
        for node in self.nodes.iter().filter(|node| node.state != NodeState::Drained) {
            if members.len() < MEMBERS_MAX && members.iter().all(|(id, _)| *id != node.id) {
                members.push((node.id, node.address.clone()));
            }
        }
        members.sort_unstable();
    }
}
