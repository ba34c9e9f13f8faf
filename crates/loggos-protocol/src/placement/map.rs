//! The map of a cluster. It holds intentions and routing hints: only a group's own log determines
//! the group's members.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Epoch, GROUPS_MAX, GroupId, Incarnation, MEMBERS_MAX, NodeId, split_address,
};

/// A cluster needs about this many groups for each host to spread its load.
const GROUPS_PER_HOST: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The number of voters of each group: 3 or 5.
    pub replicas: u8,
    /// How long a node must be silent before its replicas are replaced.
    pub repair_after_ms: u64,
    /// Whether the controller starts no moves by itself.
    pub is_paused: bool,
    /// How many groups should hold logs. `None` means two for each active host.
    #[serde(default)]
    pub groups: Option<u16>,
    /// Whether every new native log may be placed outside its home.
    #[serde(default)]
    pub spreads_logs: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            replicas: 3,
            repair_after_ms: 600_000,
            is_paused: false,
            groups: None,
            spreads_logs: false,
        }
    }
}

/// A first member of the control group or of an added group. Its replica id is its node's id.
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

    /// Changes the address. A host label that was derived from the old address follows it.
    pub fn move_to(&mut self, address: &str) {
        let default_host = |address| PlacedNode::new(self.id, self.incarnation, address).host;
        if self.host == default_host(&self.address) {
            self.host = default_host(address);
        }
        address.clone_into(&mut self.address);
    }
}

/// Why a replica moves.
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

/// How far the creation of a group has come. The homes and the control group are always active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupStage {
    #[default]
    Active,
    /// The founders are recorded, and are creating their replicas.
    Founding,
    /// The group is getting the cluster's tokens and settings. It can no longer be abandoned.
    Subscribing,
    /// The group was given up before it held anything. Its id is not used again.
    Abandoned,
}

impl GroupStage {
    pub fn is_active(&self) -> bool {
        *self == GroupStage::Active
    }

    /// Whether the group has members.
    pub fn is_founded(&self) -> bool {
        *self != GroupStage::Abandoned
    }

    pub fn name(self) -> &'static str {
        match self {
            GroupStage::Active => "active",
            GroupStage::Founding => "founding",
            GroupStage::Subscribing => "subscribing",
            GroupStage::Abandoned => "abandoned",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPlacement {
    #[serde(default, skip_serializing_if = "GroupStage::is_active")]
    pub stage: GroupStage,
    /// Set by `recover` if the group may hold logs that their homes or group 0 have forgotten.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovered: bool,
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
    /// The first members of an added group, sorted by id. They never change, but their addresses
    /// are cleared after the founding, to keep the map small.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub founders: Vec<Founder>,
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
    /// The number of groups that `format` has made. Names are hashed to these.
    pub homes: u16,
    /// Indexed by group: the homes, the control group, and then the added groups.
    pub groups: Vec<GroupPlacement>,
}

impl ClusterMap {
    /// The zone of a host, which is that of its first node with a zone.
    pub fn zone_of(&self, host: &str) -> Option<&String> {
        self.nodes.iter().filter(|node| node.host == host).find_map(|node| node.zone.as_ref())
    }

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
            homes,
            groups,
            ..ClusterMap::default()
        }
    }

    /// The group that stores the map. Its id follows those of the homes.
    pub fn control_group(&self) -> GroupId {
        GroupId(self.homes)
    }

    /// The groups that may hold logs: the homes and the active added groups.
    pub fn log_groups(&self) -> impl Iterator<Item = GroupId> {
        let active = self.placements().filter(|(_, group)| group.stage.is_active());
        active.map(|(id, _)| id).filter(|id| *id != self.control_group())
    }

    /// The number of groups with logs that would keep the active hosts busy.
    pub fn groups_for_hosts(&self) -> usize {
        let active = self.nodes.iter().filter(|of| of.state == NodeState::Active && !of.is_new);
        let hosts = BTreeSet::from_iter(active.map(|node| &node.host)).len();
        (GROUPS_PER_HOST * hosts).min(GROUPS_MAX - 1)
    }

    /// How many more groups the settings ask for, as far as ids are left.
    pub fn groups_to_add(&self) -> usize {
        let wanted = self.settings.groups.map_or_else(|| self.groups_for_hosts(), usize::from);
        let with_control = self.groups.iter().filter(|group| group.stage.is_founded()).count();
        (wanted + 1).saturating_sub(with_control).min(GROUPS_MAX.saturating_sub(self.groups.len()))
    }

    /// The group's first members. Empty for a home, whose founders are those of the cluster.
    pub fn founders_of(&self, group: GroupId) -> &[Founder] {
        match self.group(group) {
            _ if group == self.control_group() => &self.founders,
            Some(placement) => &placement.founders,
            None => &[],
        }
    }

    pub fn group(&self, group: GroupId) -> Option<&GroupPlacement> {
        self.groups.get(usize::from(group.0))
    }

    /// All groups with their ids, including the control group and those that are not active.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_default_host_label_follows_the_address() {
        let mut node = PlacedNode::new(NodeId(1), Incarnation(1), "old:7400");
        node.move_to("new:7400");
        assert_eq!(node.host, "new");
        node.host = "chosen".to_owned();
        node.move_to("third:7400");
        assert_eq!((&*node.host, &*node.address), ("chosen", "third:7400"));
    }
}
