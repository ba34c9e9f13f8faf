//! Queries the replicas of many groups. With placement on, each group has its own nodes.
//!
//! A node relays the clients of groups that it does not hold. Guarantee: such a relayed answer is
//! never returned as the node's own.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::placement::ClusterMap;
use loggos_protocol::{GroupId, MemberRole, NodeId, NodeStatus, RefuseReason, Welcome};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::admin::cluster_status::{Answers, ClusterStatus};
use crate::admin::member_status::{ask_status, member_status};
use crate::client::Client;
use crate::error::ClientError;
use crate::network::handshake::OpenError;
use crate::network::route::Route;
use crate::network::session::Session;

/// A member that has not replied within this time is reported as silent. A paused process still
/// accepts connections, so only a timeout detects it.
pub(crate) const DIRECT_SILENCE_MAX: Duration = Duration::from_millis(750);
/// The longer timeout behind a NAT, where a relay is tried only after the member's address, and
/// with placement on, where a status may queue behind the copy of a replica.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How many groups one node is asked about at a time.
const ASKED_MAX: usize = 8;

type StatusReply = Result<NodeStatus, String>;

/// A separate connection that stays with one replica, whichever one leads.
#[doc(hidden)]
#[derive(Debug)]
pub struct ReplicaConnection {
    client: Client,
    session: Session,
}

impl ReplicaConnection {
    /// Does not retry. After an error, open another connection.
    pub async fn status(&self) -> Result<NodeStatus, ClientError> {
        ask_status(&self.session, self.client.deadline()).await
    }
}

#[doc(hidden)]
impl Client {
    /// The id of the node at `target`, whichever groups it holds.
    pub async fn node_at(&self, target: &str) -> Result<NodeId, ClientError> {
        Ok(self.link().open(target, self.deadline()).await?.welcome.node)
    }

    /// Connects to the replica of the client's group on `node`, which listens at `target`. Returns
    /// `None` if placement is on and the node serves none.
    pub async fn open_replica(
        &self,
        node: NodeId,
        target: &str,
    ) -> Result<Option<ReplicaConnection>, ClientError> {
        // A node never relays a hello that names the node itself.
        let route = Route::Relayed(target.to_owned(), node);
        let error = match self.link().opening(route, self.deadline()).await {
            Ok(session) => return Ok(Some(ReplicaConnection { client: self.clone(), session })),
            Err(error) => error,
        };
        let is_absent = matches!(
            error,
            OpenError::Refused { reason: RefuseReason::Starting | RefuseReason::NoSuchGroup, .. }
        ) && (self.known_map().is_some()
            || self.of_group(GroupId(0)).recent_map().await.is_some());
        if is_absent { Ok(None) } else { Err(error.at(target)) }
    }

    /// The status of any replica on `node`, for the figures that a node's groups share.
    pub async fn status_of_node(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        let held = || {
            let map = self.known_map()?;
            map.log_groups().find(|id| map.group(*id).is_some_and(|of| of.nodes.contains(&node)))
        };
        let first = held().unwrap_or(self.log().group());
        let status = self.of_group(first).status_of_member(node).await;
        if status.is_err()
            && self.recent_map().await.is_some()
            && let Some(group) = held().filter(|group| *group != first)
        {
            return self.of_group(group).status_of_member(node).await;
        }
        status
    }
}

impl Client {
    /// The status of a cluster in which each of these members holds every group.
    pub(crate) async fn ask_members(
        &self,
        known: &Welcome,
        members: Vec<(NodeId, String)>,
    ) -> Result<ClusterStatus, ClientError> {
        let groups = Vec::from_iter((0..self.group_count().await?).map(GroupId));
        let unasked = members.into_iter().map(|member| (member, groups.clone())).collect();
        let mut all = vec![Answers::new(); groups.len()];
        self.ask_nodes(known, unasked, &mut all).await;
        Ok(ClusterStatus::of_answers(all))
    }

    /// The answers of the members of each of these groups. The map only says where to begin: the
    /// replica with the newest configuration determines the members.
    pub(crate) async fn ask_groups(
        &self,
        known: &Welcome,
        map: &ClusterMap,
        groups: &[GroupId],
    ) -> ClusterStatus {
        let mut all = vec![Answers::new(); map.groups.len()];
        for _ in 0..2 {
            let mut unasked = BTreeMap::<(NodeId, String), Vec<GroupId>>::new();
            for &group in groups {
                let answers = &all[usize::from(group.0)];
                for (node, address, _) in members_of(map, group, answers) {
                    if answers.iter().all(|(asked, ..)| *asked != node) {
                        unasked.entry((node, address)).or_default().push(group);
                    }
                }
            }
            self.ask_nodes(known, unasked, &mut all).await;
        }
        ClusterStatus::of_groups(Vec::from_iter(groups.iter().map(|&group| {
            (group, keep_members(map, group, std::mem::take(&mut all[usize::from(group.0)])))
        })))
    }

    /// Asks the nodes in parallel, and adds their answers to `all`, which is indexed by group.
    async fn ask_nodes(
        &self,
        known: &Welcome,
        unasked: BTreeMap<(NodeId, String), Vec<GroupId>>,
        all: &mut [Answers],
    ) {
        let mut asking = JoinSet::new();
        for (member, groups) in unasked {
            let asked = ask_node(self.clone(), known.clone(), member.clone(), groups);
            asking.spawn(async move { (member, asked.await) });
        }
        // A join error occurs only when the runtime shuts down.
        while let Some(Ok(((node, address), answers))) = asking.join_next().await {
            for (group, answer) in answers {
                all[usize::from(group.0)].push((node, address.clone(), answer));
            }
        }
        for answers in all {
            answers.sort_by_key(|(node, ..)| *node);
        }
    }
}

/// Without placement, the first failure also stands for the remaining groups. With placement, they
/// are skipped only if the node has ignored every request so far.
async fn ask_node(
    client: Client,
    known: Welcome,
    member: (NodeId, String),
    groups: Vec<GroupId>,
) -> Vec<(GroupId, StatusReply)> {
    let mut answers = BTreeMap::<GroupId, StatusReply>::new();
    let is_placed = client.known_map().is_some();
    let is_direct = !is_placed && !client.link().addresses.is_translated();
    let silence_max = if is_direct { DIRECT_SILENCE_MAX } else { SILENCE_MAX };
    let mut failure = format!("it has not responded for {} ms", silence_max.as_millis());
    for chunk in groups.chunks(if is_placed { ASKED_MAX } else { 1 }) {
        let mut asking = JoinSet::new();
        for &group in chunk {
            let (client, known, (node, at)) =
                (client.of_group(group), known.clone(), member.clone());
            asking.spawn(async move {
                let asked = member_status(client.link(), &known, (node, &at), client.deadline());
                timeout(silence_max, asked).await.ok().map(|answer| (group, answer))
            });
        }
        while let Some(Ok(answer)) = asking.join_next().await {
            answers.extend(answer);
        }
        match answers.get(&chunk[0]) {
            Some(Err(why)) if !is_placed => {
                failure.clone_from(why);
                break;
            }
            None if !is_placed || answers.is_empty() => break,
            _ => {}
        }
    }
    let silent = || Err(failure.clone());
    groups.into_iter().map(|group| (group, answers.remove(&group).unwrap_or_else(silent))).collect()
}

/// Each member's node and address, and whether it votes.
fn members_of(map: &ClusterMap, group: GroupId, answers: &Answers) -> Vec<(NodeId, String, bool)> {
    let placement = &map.groups[usize::from(group.0)];
    let statuses = answers.iter().filter_map(|(_, _, answer)| answer.as_ref().ok());
    let Some(newest) = statuses.max_by_key(|status| (status.epoch, status.chosen)) else {
        let nodes = placement.holders().filter_map(|node| map.node(node));
        return nodes
            .map(|of| (of.id, of.address.clone(), placement.nodes.contains(&of.id)))
            .collect();
    };
    let members = newest.members.iter();
    members.map(|of| (NodeId(of.id), of.address.clone(), of.role != MemberRole::Learner)).collect()
}

/// Drops former members, and silent learners: a new replica serves no clients until it catches up.
fn keep_members(map: &ClusterMap, group: GroupId, mut answers: Answers) -> Answers {
    let members = members_of(map, group, &answers);
    answers.retain(|(node, _, answer)| {
        members.iter().any(|(id, _, votes)| id == node && (*votes || answer.is_ok()))
    });
    answers
}

#[cfg(test)]
mod tests {
    use loggos_protocol::MemberStatus;
    use loggos_protocol::placement::GroupPlacement;

    use super::*;

    #[test]
    fn the_newest_configuration_decides_whose_silence_counts() {
        let nodes = [1, 2, 3].map(NodeId).to_vec();
        let groups = vec![GroupPlacement { nodes, ..Default::default() }];
        let map = ClusterMap { groups, ..Default::default() };
        let status = |epoch, ids: &[u16]| {
            let role = |id| if id == 5 { MemberRole::Learner } else { MemberRole::Voter };
            let member = |&id: &u16| MemberStatus { id, role: role(id), ..Default::default() };
            NodeStatus { epoch, members: ids.iter().map(member).collect(), ..Default::default() }
        };
        let mut answers: Answers =
            (1..=5).map(|node| (NodeId(node), String::new(), Err(String::new()))).collect();
        (answers[0].2, answers[1].2) = (Ok(status(1, &[1, 2, 3])), Ok(status(5, &[2, 3, 4, 5])));
        let kept = keep_members(&map, GroupId(0), answers);
        assert_eq!(Vec::from_iter(kept.iter().map(|(node, ..)| node.0)), [2, 3, 4]);
    }
}
