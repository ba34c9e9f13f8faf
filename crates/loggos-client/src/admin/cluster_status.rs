//! The status of a whole cluster, combined from the replies of all members.
//!
//! Called by `loggos status` and by the gateway, which print it as JSON. Fields are added, never
//! renamed.

use loggos_protocol::{GroupId, NodeId, NodeStatus};
use serde::Serialize;

use crate::admin::quorum_status::QuorumStatus;

/// Every group of a cluster, as its members describe it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ClusterStatus {
    /// The cluster name that was given to `loggos format`.
    pub cluster: String,
    /// The first group, which every cluster has.
    #[serde(flatten)]
    pub first: GroupStatus,
    /// All groups, including the first. Empty if the cluster has only one group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupStatus>,
}

/// One group, as its members describe it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct GroupStatus {
    /// The group's number, if the cluster has several groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<u16>,
    /// The leader reported by the most members, if any member reports one.
    pub leader: Option<u16>,
    /// The highest slot that any member knows to be chosen.
    pub chosen_max: u64,
    /// Whether the group can make progress, and how many more failures it can tolerate.
    pub quorum: QuorumStatus,
    /// Every member with its own status.
    pub nodes: Vec<MemberReport>,
}

/// A member and the status that it reported.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct MemberReport {
    /// The member's number, from 1.
    pub node: u16,
    /// The address at which peers reach the member, as `host:port`.
    pub address: String,
    /// The number of slots that the member has yet to learn and apply.
    pub lag: Option<u64>,
    /// The member's status, or `None` if it did not reply.
    pub status: Option<NodeStatus>,
    /// Why the member did not reply.
    pub error: Option<String>,
}

impl GroupStatus {
    /// The status of the member that has the newest configuration.
    pub fn newest(&self) -> Option<&NodeStatus> {
        let answers = self.nodes.iter().filter_map(|node| node.status.as_ref());
        answers.max_by_key(|status| (status.epoch, status.chosen))
    }
}

impl ClusterStatus {
    /// Combines the replies of all members, given as one list per group.
    pub fn of_answers(groups: Vec<Answers>) -> ClusterStatus {
        ClusterStatus::of_groups((0..).map(GroupId).zip(groups).collect())
    }

    pub(crate) fn of_groups(groups: Vec<(GroupId, Answers)>) -> ClusterStatus {
        let answers = groups.iter().flat_map(|(_, answers)| answers);
        let known = answers.filter_map(|(_, _, answer)| answer.as_ref().ok());
        let cluster = known.map(|status| &status.cluster).find(|name| !name.is_empty()).cloned();
        let groups: Vec<GroupStatus> =
            groups.into_iter().map(|(group, answers)| merge_group(group.0, answers)).collect();
        let first = groups.first().cloned().unwrap_or_default();
        ClusterStatus {
            cluster: cluster.unwrap_or_default(),
            first: GroupStatus { group: None, ..first },
            groups: if groups.len() > 1 { groups } else { Vec::new() },
        }
    }

    /// The group with this number. Once groups were added, numbers differ from indexes into
    /// [`ClusterStatus::all_groups`], which omits the control group.
    pub fn group(&self, group: GroupId) -> Option<&GroupStatus> {
        self.all_groups().iter().find(|status| status.group.unwrap_or(0) == group.0)
    }

    /// All groups, even if the cluster has only one.
    pub fn all_groups(&self) -> &[GroupStatus] {
        if self.groups.is_empty() { std::slice::from_ref(&self.first) } else { &self.groups }
    }
}

/// Each member's id and address, with its status for one group or the reason it did not reply.
pub type Answers = Vec<(NodeId, String, Result<NodeStatus, String>)>;

fn merge_group(group: u16, answers: Answers) -> GroupStatus {
    let known: Vec<_> = answers.iter().filter_map(|(_, _, answer)| answer.as_ref().ok()).collect();
    let chosen_max = known.iter().map(|status| status.chosen).max().unwrap_or(0);
    let named = |leader: u16| known.iter().filter(|s| s.leader == Some(leader)).count();
    let leader =
        known.iter().filter_map(|s| s.leader).max_by_key(|leader| (named(*leader), *leader));
    let votes: Vec<_> =
        answers.iter().map(|(node, _, answer)| (node.0, answer.as_ref().ok())).collect();
    let quorum = QuorumStatus::of(&votes);
    let nodes = answers.into_iter().map(|(node, address, answer)| {
        let (status, error) = match answer {
            Ok(status) => (Some(status), None),
            Err(error) => (None, Some(error)),
        };
        // A node may have heard that slots are chosen which it does not hold yet.
        let held = status.as_ref().map(|status| status.chosen.min(status.applied));
        let lag = held.map(|held| chosen_max.saturating_sub(held));
        MemberReport { node: node.0, address, lag, status, error }
    });
    GroupStatus { group: Some(group), leader, chosen_max, quorum, nodes: nodes.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(
        node: u16,
        leader: u16,
        applied: u64,
    ) -> (NodeId, String, Result<NodeStatus, String>) {
        let (cluster, leader) = ("orders".to_owned(), Some(leader));
        let status =
            NodeStatus { cluster, node, leader, chosen: 100, applied, ..Default::default() };
        (NodeId(node), format!("host-{node}:1"), Ok(status))
    }

    #[test]
    fn the_majority_names_the_leader_and_silent_members_have_no_lag() {
        let silent = (NodeId(4), "host-4:1".to_owned(), Err("silent".to_owned()));
        let group = vec![answer(1, 1, 100), answer(2, 2, 90), answer(3, 1, 100), silent];
        let status = ClusterStatus::of_answers(vec![group.clone()]);
        assert_eq!((status.cluster.as_str(), status.first.leader), ("orders", Some(1)));
        let lags: Vec<_> = status.first.nodes.iter().map(|node| node.lag).collect();
        assert_eq!(lags, [Some(0), Some(10), Some(0), None]);
        assert_eq!(status.first.nodes[3].error.as_deref(), Some("silent"));
        assert_eq!(status.all_groups().len(), 1);

        let status = ClusterStatus::of_answers(vec![group.clone(), group]);
        assert_eq!(status.first.group, None);
        let numbers: Vec<_> = status.all_groups().iter().map(|group| group.group).collect();
        assert_eq!(numbers, [Some(0), Some(1)]);
    }

    #[test]
    fn an_added_group_keeps_its_number() {
        let groups = [0, 2].map(|group| (GroupId(group), vec![answer(1, group + 1, 5)]));
        let status = ClusterStatus::of_groups(groups.to_vec());
        let leaders = [0, 1, 2].map(|group| status.group(GroupId(group))?.leader);
        assert_eq!(leaders, [Some(1), None, Some(3)]);
    }

    #[test]
    fn json_has_every_nodes_own_answer() {
        let answers = || vec![answer(1, 1, 5)];
        let json = serde_json::to_value(ClusterStatus::of_answers(vec![answers()])).unwrap();
        assert_eq!((json.get("groups"), json.get("group")), (None, None));
        assert_eq!(json["cluster"], "orders");
        assert_eq!(json["leader"], 1);
        assert_eq!(
            (&json["quorum"]["state"], &json["quorum"]["voting"]),
            (&"healthy".into(), &1.into())
        );
        assert_eq!(json["nodes"][0]["status"]["applied"], 5);
        assert_eq!(json["nodes"][0]["error"], serde_json::Value::Null);

        let json =
            serde_json::to_value(ClusterStatus::of_answers(vec![answers(), answers()])).unwrap();
        assert_eq!(json["nodes"][0]["status"]["applied"], 5);
        assert_eq!(json["groups"][1]["group"], 1);
        assert_eq!(json["groups"][1]["nodes"][0]["node"], 1);
    }
}
