//! Finds the dangers that only a cluster with placement has.

use loggos_protocol::placement::{ClusterMap, GroupStage, NodeState};
use loggos_protocol::{GroupId, MemberRole, NodeId, NodeStatus};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Danger, DangerKind};
use crate::admin::cluster_status::ClusterStatus;
use crate::admin::quorum_status::QuorumState;
use crate::admin::replicas::SILENCE_MAX;
use crate::client::Client;

impl Danger {
    /// Whether this only says that a replica is arriving or leaving, which endangers nothing. A new
    /// replica votes before the map says so, which the newest of the `statuses` shows.
    #[doc(hidden)]
    pub fn is_part_of_move(&self, map: &ClusterMap, statuses: &[&NodeStatus]) -> bool {
        let newest = statuses.iter().filter(|of| of.group == self.group).max_by_key(|of| of.epoch);
        let mut members = newest.into_iter().flat_map(|status| &status.members);
        let votes = members.any(|of| Some(of.id) == self.node && of.role == MemberRole::Voter);
        let place = map.group(GroupId(self.group)).zip(self.node.map(NodeId));
        matches!(self.kind, DangerKind::CopiesMissing | DangerKind::CutOff)
            && !votes
            && place.is_some_and(|(group, node)| {
                !group.nodes.contains(&node) || group.pending.is_some_and(|of| of.to == Some(node))
            })
    }
}

pub(super) async fn dangers(
    client: &Client,
    map: &ClusterMap,
    status: &ClusterStatus,
) -> Vec<Danger> {
    let has_quorum = match ask_control_group(client, map, status).await {
        Some(has_quorum) => has_quorum,
        None => most_control_nodes_answer(client, map, status).await,
    };
    let mut found = in_map(map, status);
    found.extend((!has_quorum).then(|| Danger {
        kind: DangerKind::ControlGroup,
        node: None,
        group: map.control_group().0,
        text: "the control group has no quorum or no leader, so nothing is repaired".to_owned(),
    }));
    found
}

/// Whether the node has answered for any group, or `None` if it was not asked.
fn has_answered(status: &ClusterStatus, node: NodeId) -> Option<bool> {
    let replicas = status.all_groups().iter().flat_map(|group| &group.nodes);
    replicas.filter(|of| of.node == node.0).map(|of| of.status.is_some()).max()
}

fn in_map(map: &ClusterMap, status: &ClusterStatus) -> Vec<Danger> {
    let mut found = Vec::new();
    for (GroupId(group), placement) in map.placements() {
        // The control group has five voters only if the zones allow it.
        let is_control = GroupId(group) == map.control_group();
        let wanted = if is_control { 3 } else { usize::from(map.settings.replicas) };
        let mut add = |kind, text| found.push(Danger { kind, node: None, group, text });
        let seen = status.group(GroupId(group));
        let voters = seen.map_or(placement.nodes.len(), |seen| seen.quorum.members);
        if voters < wanted && (placement.stage.is_active() || placement.is_recovered) {
            add(DangerKind::TooFewVoters, format!("group {group} has {voters} of {wanted} voters"));
        }
        if let Some(why) = &placement.obstacle
            && placement.stage != GroupStage::Abandoned
        {
            add(DangerKind::MoveBlocked, format!("group {group} cannot be moved: {why}"));
        }
    }
    for node in map.nodes.iter().filter(|node| node.state != NodeState::Drained) {
        if node.is_silent || has_answered(status, node.id) == Some(false) {
            found.push(Danger {
                kind: DangerKind::NodeSilent,
                node: Some(node.id.0),
                group: map.control_group().0,
                text: "it is silent: start it, or drain it if it is gone for good".to_owned(),
            });
        }
    }
    found
}

/// Whether the control group has a quorum and a leader. Returns `None` if the client lacks the root
/// token.
async fn ask_control_group(
    client: &Client,
    map: &ClusterMap,
    status: &ClusterStatus,
) -> Option<bool> {
    let any = status.all_groups().iter().find_map(|group| group.newest())?;
    if !client.may_use_control_group(any.security.requires_token).await {
        return None;
    }
    let known = client.link().addresses.welcome()?;
    let group = client.ask_groups(&known, map, &[map.control_group()]).await.first;
    let has_votes = matches!(group.quorum.state, QuorumState::Healthy | QuorumState::Degraded);
    Some(has_votes && group.leader.is_some())
}

/// Infers the control group's quorum from whether its nodes run.
async fn most_control_nodes_answer(
    client: &Client,
    map: &ClusterMap,
    status: &ClusterStatus,
) -> bool {
    let Some(control) = map.group(map.control_group()) else { return false };
    let (mut running, mut asking) = (0, JoinSet::new());
    for &id in &control.nodes {
        let Some(node) = map.node(id) else { continue };
        // Behind a NAT, a node is reached only through the groups that it holds.
        let assumed = client.link().addresses.is_translated().then_some(!node.is_silent);
        if let Some(runs) = has_answered(status, id).or(assumed) {
            running += usize::from(runs);
        } else {
            let (client, address) = (client.clone(), node.address.clone());
            asking.spawn(timeout(SILENCE_MAX, async move {
                client.node_at(&address).await.is_ok_and(|found| found == id)
            }));
        }
    }
    while let Some(Ok(runs)) = asking.join_next().await {
        running += usize::from(runs.unwrap_or(false));
    }
    2 * running > control.nodes.len()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::MemberStatus;
    use loggos_protocol::placement::{GroupPlacement, PlacedNode};

    use super::*;

    /// Four nodes, of which the first three hold one group and the control group.
    fn map() -> ClusterMap {
        let group = GroupPlacement { nodes: [1, 2, 3].map(NodeId).to_vec(), ..Default::default() };
        let nodes = (1..=4).map(|id| PlacedNode { id: NodeId(id), ..Default::default() });
        ClusterMap {
            nodes: nodes.collect(),
            homes: 1,
            groups: vec![group; 2],
            ..Default::default()
        }
    }

    fn kinds(map: &ClusterMap, members: u16, answering: u16) -> Vec<DangerKind> {
        let answer = |node: u16| {
            let status = (node <= answering).then(|| NodeStatus { node, ..Default::default() });
            (NodeId(node), String::new(), status.ok_or_else(String::new))
        };
        let status = ClusterStatus::of_answers(vec![(1..=members).map(answer).collect()]);
        in_map(map, &status).iter().map(|danger| danger.kind).collect()
    }

    #[test]
    fn missing_voters_silent_nodes_and_obstacles_are_dangers() {
        let mut map = map();
        map.groups.push(GroupPlacement { stage: GroupStage::Subscribing, ..Default::default() });
        assert!(kinds(&map, 3, 3).is_empty());
        assert_eq!(kinds(&map, 2, 2), [DangerKind::TooFewVoters]);
        assert_eq!(kinds(&map, 3, 2), [DangerKind::NodeSilent]);
        map.nodes[3].is_silent = true;
        assert_eq!(kinds(&map, 3, 3), [DangerKind::NodeSilent]);
        (map.nodes[3].state, map.groups[0].obstacle) = (NodeState::Drained, Some("full".into()));
        assert_eq!(kinds(&map, 3, 3), [DangerKind::MoveBlocked]);
    }

    #[test]
    fn only_a_learner_may_lack_records() {
        let promoted = MemberStatus { id: 5, role: MemberRole::Voter, ..Default::default() };
        let status = NodeStatus { members: vec![promoted], ..Default::default() };
        let is_expected = |kind, node| {
            let danger = Danger { kind, node: Some(node), group: 0, text: String::new() };
            danger.is_part_of_move(&map(), &[&status])
        };
        assert!(!is_expected(DangerKind::CopiesMissing, 5));
        assert!(is_expected(DangerKind::CopiesMissing, 4));
        assert!(!is_expected(DangerKind::CopiesMissing, 3));
        assert!(!is_expected(DangerKind::StateDiffers, 4));
    }
}
