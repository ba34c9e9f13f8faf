//! The nodes, groups and moves of a map, as `loggos status --json` and the gateway print them.
//! Unlike the map's own format, this JSON is stable: fields are added, never renamed.

use loggos_protocol::placement::{ClusterMap, GroupStage, MoveReason, NodeState};
use loggos_protocol::{GroupId, NodeId};
use serde::Serialize;

#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PlacementSummary {
    pub version: u64,
    pub replicas: u8,
    pub paused: bool,
    pub control_group: GroupId,
    pub nodes: Vec<NodeSummary>,
    pub groups: Vec<GroupSummary>,
    pub moves: Vec<MoveSummary>,
}

#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeSummary {
    pub node: NodeId,
    pub address: String,
    pub host: String,
    pub zone: Option<String>,
    pub state: NodeState,
    pub silent: bool,
    /// The node's voters in the groups that hold logs.
    pub replicas: usize,
}

#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct GroupSummary {
    pub group: GroupId,
    pub stage: GroupStage,
    pub nodes: Vec<NodeId>,
    pub preferred_leader: NodeId,
    pub obstacle: Option<String>,
}

#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MoveSummary {
    pub group: GroupId,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    pub reason: MoveReason,
    pub cancelled: bool,
}

impl PlacementSummary {
    pub fn of(map: &ClusterMap) -> PlacementSummary {
        let active = Vec::from_iter(map.log_groups().filter_map(|group| map.group(group)));
        let nodes = map.nodes.iter().map(|node| NodeSummary {
            node: node.id,
            address: node.address.clone(),
            host: node.host.clone(),
            zone: map.zone_of(&node.host).cloned(),
            state: node.state,
            silent: node.is_silent,
            replicas: active.iter().filter(|group| group.nodes.contains(&node.id)).count(),
        });
        let groups = map.placements().map(|(group, placement)| GroupSummary {
            group,
            stage: placement.stage,
            nodes: placement.nodes.clone(),
            preferred_leader: placement.leader,
            obstacle: placement.obstacle.clone(),
        });
        let moves = map.placements().filter_map(|(group, placement)| {
            let plan = placement.pending?;
            let (from, to, reason) = (plan.from, plan.to, plan.reason);
            Some(MoveSummary { group, from, to, reason, cancelled: plan.is_cancelled })
        });
        PlacementSummary {
            version: map.version,
            replicas: map.settings.replicas,
            paused: map.settings.is_paused,
            control_group: map.control_group(),
            nodes: nodes.collect(),
            groups: groups.collect(),
            moves: moves.collect(),
        }
    }
}
