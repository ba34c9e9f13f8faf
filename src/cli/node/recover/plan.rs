//! Decides how a cluster with placement continues. The plan is a pure function of the survivors'
//! inventories, so every survivor derives the same one.
//!
//! A group is left alone if its survivors are a quorum of the newest configuration that is known to
//! be chosen, and of each later one that any of them holds. A configuration that none of them holds
//! cannot have been chosen then, so the group has every acknowledged record. Any other group is
//! *forced*: it abandons its other members, and may lose records.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use loggos_base::{
    Abandonment, ClusterDigest, ClusterId, FEATURE_LEVEL_MAX, GroupId, Incarnation, NodeId,
};
use loggos_protocol::placement::{
    ClusterMap, Founder, GroupPlacement, GroupStage, Move, MoveReason, PlacedNode, Settings,
};

use super::inventory::{Inventory, Membership, Replica};

const CONTROL_VOTERS_MAX: usize = 5;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The first map of the recovered cluster, with its new id.
    pub map: ClusterMap,
    /// One for each group that holds logs.
    pub groups: Vec<GroupPlan>,
    /// The nodes of the old cluster that have no inventory.
    pub lost_nodes: Vec<NodeId>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct GroupPlan {
    pub group: GroupId,
    /// The surviving nodes that will hold the voters.
    pub nodes: Vec<NodeId>,
    /// In replica ids. `None` if the group still has a quorum.
    pub forced: Option<Abandonment>,
    /// The nodes whose copies are renamed, so that they neither run nor are deleted.
    pub set_aside: Vec<NodeId>,
    /// Those of `set_aside` that hold later slots than any survivor.
    pub ahead: Vec<NodeId>,
    /// The nodes of all members before the recovery.
    former_nodes: Vec<NodeId>,
    /// The highest replica id seen, if the group may still take it for unused.
    stray_id: Option<NodeId>,
}

/// A replica, and the node that holds it.
type Held<'a> = (NodeId, &'a Replica);

/// Makes the plan, whatever the order of `inventories`. `cluster` overrides the derived id.
pub(super) fn decide(
    inventories: &[Inventory],
    cluster: Option<ClusterId>,
) -> Result<Plan, String> {
    let mut all = Vec::from_iter(inventories);
    all.sort_by_key(|of| of.node);
    let newest = all.iter().map(|of| &of.map).max_by_key(|map| map.version);
    let old = newest.ok_or("there are no inventories")?;
    let replicas = || all.iter().flat_map(|of| &of.replicas);
    let was_used = |id| id == old.cluster || replicas().any(|of| of.eras.contains(&id));
    if let Some([twice, _]) = all.array_windows().find(|[a, b]| a.node == b.node) {
        return Err(format!("there are two inventories of node {}", twice.node));
    } else if all.iter().any(|of| of.map.cluster != old.cluster) {
        return Err("the inventories belong to different clusters; if a node is recovered \
                    already, use the files that it was given"
            .to_owned());
    } else if cluster.is_some_and(was_used) {
        return Err("--cluster-id is an old id: leave it out".to_owned());
    }
    let (mut groups, mut failures) = (Vec::<GroupPlan>::new(), Vec::new());
    let subscribers = BTreeSet::from_iter(replicas().flat_map(|of| &of.subscribers).copied());
    let mut known = subscribers.clone();
    known.extend(old.placements().map(|(group, _)| group).chain(replicas().map(|of| of.group)));
    known.remove(&old.control_group());
    for group in known {
        let stage = old.group(group).map(|placement| placement.stage);
        let held = all.iter().filter_map(|of| {
            Some((of.node, of.replicas.iter().find(|replica| replica.group == group)?))
        });
        // An unforced group 0 knows its subscribers, unless an earlier recovery has lost them.
        let is_list_complete = groups.first().is_some_and(|first| first.forced.is_none())
            && old.group(group).is_some_and(|placement| !placement.is_recovered);
        let is_new = stage == Some(GroupStage::Founding)
            || (stage == Some(GroupStage::Subscribing) && is_list_complete);
        match decide_group(group, &Vec::from_iter(held)) {
            _ if stage == Some(GroupStage::Abandoned) => {}
            Ok(_) if stage.is_none() => failures.push(format!("group {group} is in no node's map")),
            Ok(plan) => groups.push(plan),
            // It holds no logs yet, so the new map abandons it.
            Err(_) if is_new && !subscribers.contains(&group) => {}
            Err(why) => failures.push(format!("group {group} {why}")),
        }
    }
    if !failures.is_empty() {
        return Err(format!(
            "{}. Nothing was changed. If no other node survives, create a new cluster and use \
             `loggos restore`",
            failures.join("; ")
        ));
    }
    let mut lost = BTreeSet::from_iter(old.nodes.iter().map(|node| node.id));
    lost.extend(groups.iter().flat_map(|plan| &plan.former_nodes));
    lost.retain(|node| all.iter().all(|of| of.node != *node));
    let text = serde_json::to_string(&all).expect("it has only numbers and strings");
    let map = first_map(cluster.unwrap_or(ClusterId(digest(&text))), old, &all, &groups);
    Ok(Plan { map, groups, lost_nodes: Vec::from_iter(lost) })
}

fn decide_group(group: GroupId, held: &[Held<'_>]) -> Result<GroupPlan, &'static str> {
    const NO_SURVIVOR: &str = "has no usable replica on these nodes";
    // A blank learner cannot run the group, nor can a replica whose log holds its own removal. They
    // must not retire the others either: an outdated copy is better than none.
    let mut survivors = held.to_vec();
    survivors.retain(|(_, of)| {
        has_joined(of) && !of.memberships.iter().any(|later| later.has_retired(of.id))
    });
    let in_force = survivors.iter().map(|&(_, of)| &of.memberships[0]);
    let newest = in_force.max_by_key(|of| of.epoch).ok_or(NO_SURVIVOR)?;
    let (binding, possible) = (since(newest, &survivors), since(newest, held));
    survivors.retain(|(_, of)| !binding.iter().any(|later| later.has_retired(of.id)));

    let has_quorum = |membership: &&Membership| {
        let able = held.iter().filter(|(_, of)| of.has_vote && has_joined(of));
        able.filter(|(_, of)| membership.has_voter(of.id)).count() >= membership.quorum
    };
    // An unfinished recovery would keep waiting for all of its own survivors.
    let is_unfinished =
        held.iter().flat_map(|(_, of)| &of.abandoned).any(|id| newest.contains(*id));
    let is_forced = is_unfinished || !possible.iter().all(has_quorum);
    let members = held.iter().flat_map(|(_, of)| &of.memberships).flat_map(|of| &of.members);
    let ids = BTreeSet::from_iter(members.map(|member| member.id));
    let kept = BTreeSet::from_iter(survivors.iter().map(|(_, of)| of.id));
    let abandoned = Vec::from_iter(ids.difference(&kept).copied());
    if is_forced && !possible.iter().any(|of| abandoned.iter().any(|id| of.contains(*id))) {
        return Err("has all its members, but too many are damaged: move one's folder away");
    }

    let mut set_aside = held.to_vec();
    set_aside.retain(|(_, of)| of.is_corrupt || (is_forced && of.has_files));
    set_aside.retain(|(_, of)| !kept.contains(&of.id));
    survivors.retain(|(_, of)| is_forced || newest.has_voter(of.id));
    let reach = survivors.iter().map(|(_, of)| of.accepted).max().ok_or(NO_SURVIVOR)?;
    let highest = held.iter().map(|(_, of)| of.id).chain(ids).max();
    Ok(GroupPlan {
        group,
        nodes: survivors.iter().map(|(node, _)| *node).collect(),
        forced: is_forced.then_some(Abandonment { abandoned, survivors: Vec::from_iter(kept) }),
        ahead: set_aside.iter().filter(|(_, of)| of.accepted > reach).map(|of| of.0).collect(),
        set_aside: set_aside.iter().map(|(node, _)| *node).collect(),
        former_nodes: possible.iter().flat_map(|of| &of.members).map(|of| of.node).collect(),
        stray_id: highest.filter(|id| *id >= newest.next_id),
    })
}

fn has_joined(replica: &Replica) -> bool {
    replica.memberships.first().is_some_and(|in_force| in_force.contains(replica.id))
}

/// Returns `chosen` and the later memberships that these replicas hold.
fn since<'a>(chosen: &'a Membership, held: &[Held<'a>]) -> Vec<&'a Membership> {
    let all = held.iter().flat_map(|&(_, of)| &of.memberships);
    all.filter(|of| of.epoch > chosen.epoch).chain([chosen]).collect()
}

fn first_map(
    cluster: ClusterId,
    old: &ClusterMap,
    all: &[&Inventory],
    plans: &[GroupPlan],
) -> ClusterMap {
    let nodes = Vec::from_iter(all.iter().map(|of| {
        let mut node = PlacedNode::new(of.node, of.incarnation, &of.address);
        if let Some(known) = old.node(of.node).or(of.map.node(of.node)) {
            (node.host, node.zone) = (known.host.clone(), known.zone.clone());
        }
        node
    }));
    let mut hosts = BTreeSet::new();
    let spread = nodes.iter().filter(|node| hosts.insert(node.host.clone()));
    let founders = Vec::from_iter(spread.take(CONTROL_VOTERS_MAX).map(|node| {
        let random = digest(&format!("{} of {cluster}", node.id));
        let incarnation = Incarnation::generate(random, FEATURE_LEVEL_MAX);
        Founder { node: node.id, incarnation, address: node.address.clone() }
    }));
    // A cancelled move retires its id, so that no new replica gets an id that is on some disk.
    let reason = MoveReason::Repair;
    let retire = |id| Move { id, from: None, to: None, reason, is_cancelled: true };
    // A forced group 0 may have lost subscriptions, so the controller repeats them.
    let has_subscriptions = plans.first().is_some_and(|plan| plan.forced.is_none());
    let has_added_groups = plans.iter().any(|plan| plan.group > old.control_group());
    let groups = old.placements().map(|(group, before)| {
        let (nodes, stray_id) = match plans.iter().find(|plan| plan.group == group) {
            Some(plan) => (plan.nodes.clone(), plan.stray_id),
            None if group == old.control_group() => {
                (Vec::from_iter(founders.iter().map(|founder| founder.node)), None)
            }
            None => return GroupPlacement { stage: GroupStage::Abandoned, ..Default::default() },
        };
        // The cached maps may be outdated, so even a founding group may have subscribed.
        let is_active =
            group <= old.control_group() || (before.stage.is_active() && has_subscriptions);
        GroupPlacement {
            stage: if is_active { GroupStage::Active } else { GroupStage::Subscribing },
            is_recovered: has_added_groups && group != old.control_group(),
            leader: nodes[usize::from(group.0) % nodes.len()],
            nodes,
            pending: stray_id.map(retire),
            founders: before.founders.clone(),
            ..GroupPlacement::default()
        }
    });
    let memberships = all.iter().flat_map(|of| &of.replicas).flat_map(|of| &of.memberships);
    let seen = memberships.flat_map(|of| &of.members).map(|member| member.node);
    let highest = seen.chain(nodes.iter().map(|node| node.id)).max().unwrap_or_default();
    ClusterMap {
        cluster,
        settings: Settings { is_paused: true, ..old.settings },
        next_node: old.next_node.max(NodeId(highest.0.saturating_add(1))),
        homes: old.homes,
        groups: groups.collect(),
        founders,
        nodes,
        ..ClusterMap::default()
    }
}

/// A hash that is the same on every host and in every version.
fn digest(text: &str) -> u128 {
    let high = ClusterDigest::of_name(text).0;
    let low = ClusterDigest::of_name(&format!("{high} {text}")).0;
    (u128::from(high) << 64) | u128::from(low)
}
