//! Takes an added group from its founding to the point where it may hold logs.
//!
//! The map says `Subscribing` before any controller subscribes the group, and only a `Founding`
//! group is abandoned. Group 0 therefore never waits for a subscriber that has been given up.

use std::time::Duration;

use loggos_client::{Client, ClientError, GroupId, NodeId};
use loggos_protocol::placement::{ClusterMap, GroupStage, NodeReport, NodeState, ReplicaCondition};
use tokio::sync::watch;
use tokio::time::sleep;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A group's next stage, or what it waits for.
pub(super) type Progress = Result<GroupStage, String>;

/// Does the work of the group's stage, and publishes the result of each attempt.
pub(super) async fn run(
    client: Client,
    (group, stage): (GroupId, GroupStage),
    results: watch::Sender<Progress>,
) {
    while !results.is_closed() {
        let next = attempt(&client, group, stage).await;
        let next = next.map_err(|why| format!("it lacks the cluster's tokens or settings: {why}"));
        let is_done = next.is_ok();
        drop(results.send_replace(next));
        if is_done {
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// The settings come last: any later change finds the group among the subscribers.
async fn attempt(
    client: &Client,
    group: GroupId,
    stage: GroupStage,
) -> Result<GroupStage, ClientError> {
    if stage == GroupStage::Founding {
        if !client.of_group(group).tier().has_predecessor().await? {
            return Ok(GroupStage::Subscribing);
        }
        tracing::warn!(%group, "the tier has a lost group's logs: see `restore --from-tier`");
        return Ok(GroupStage::Abandoned);
    }
    client.raise_group(group).await?;
    client.subscribe_group(group).await?;
    client.copy_settings_to(group).await.map(|()| GroupStage::Active)
}

/// Whether a new group can no longer get a quorum. `observe` returns a node's report and silence.
///
/// A replica that the running process has failed to open does not count. The next group would fail
/// in the same way, until no ids were left.
pub(super) fn is_hopeless<'a>(
    map: &ClusterMap,
    group: GroupId,
    observe: impl Fn(NodeId) -> (Option<&'a NodeReport>, Duration),
) -> bool {
    let has_lost = |report: &NodeReport| {
        let mut lost = report.replicas.iter().filter(|of| of.condition == ReplicaCondition::Lost);
        lost.any(|of| of.group == group && of.incarnation != report.founder_incarnation)
    };
    let may_vote = |id: NodeId| {
        let (report, silence) = observe(id);
        let is_awaited = silence < Duration::from_millis(map.settings.repair_after_ms);
        !report.is_some_and(has_lost)
            && map
                .node(id)
                .is_some_and(|of| !of.is_silent || (is_awaited && of.state == NodeState::Active))
    };
    let voters = &map.groups[usize::from(group.0)].nodes;
    voters.iter().filter(|id| may_vote(**id)).count() <= voters.len() / 2
}

#[cfg(test)]
mod tests {
    use loggos_protocol::Incarnation;
    use loggos_protocol::placement::{GroupPlacement, LocalReplica, PlacedNode};

    use super::*;

    #[test]
    fn group_is_given_up_only_if_most_founders_have_restarted_without_a_replica() {
        let (group, ids) = (GroupId(0), [1, 2, 3].map(NodeId));
        let nodes = ids.map(|id| PlacedNode { id, ..Default::default() }).to_vec();
        let groups = vec![GroupPlacement { nodes: ids.to_vec(), ..Default::default() }];
        let map = ClusterMap { nodes, groups, ..Default::default() };
        let (incarnation, condition) = (Incarnation(1), ReplicaCondition::Lost);
        for (lost, process, expected) in [(1, 2, false), (2, 2, true), (3, 1, false)] {
            let replicas = vec![LocalReplica { group, id: ids[0], incarnation, condition }];
            let founder_incarnation = Incarnation(process);
            let report = NodeReport { founder_incarnation, replicas, ..Default::default() };
            let observe = |id: NodeId| ((id.0 <= lost).then_some(&report), Duration::ZERO);
            assert_eq!(is_hopeless(&map, group, observe), expected);
        }
    }
}
