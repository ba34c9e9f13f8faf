//! The state that a healed cluster must reach without an operator, and then stay in.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_base::{GroupId, NodeId};
use loggos_protocol::placement::{ClusterMap, NodeState};

use super::checks::voting_nodes;
use super::plan::{ZONES, zone};
use super::world::{Shared, World, wait_until_clear};
use crate::checks::{Violation, stored};
use crate::parts::coverage::Coverage;
use crate::parts::time::Time;

/// Allows for a few stuck moves, each of which is cancelled and keeps its target unused for a time.
const SETTLED_WITHIN: Duration = Duration::from_mins(3);
/// How long the map must stay the same.
const STABLE_FOR: Duration = Duration::from_secs(6);
const DELIVERED_WITHIN: Duration = Duration::from_secs(30);

pub(super) async fn settle(shared: &Shared) -> Result<(), Violation> {
    let (mut version, mut changed_at) = (0, Time(0));
    wait_until_clear(shared, SETTLED_WITHIN, |world| {
        let map = world.map();
        if map.version != version {
            (version, changed_at) = (map.version, world.now());
        }
        if world.now() - changed_at < STABLE_FOR {
            return Some("the map keeps changing".to_owned());
        }
        find_obstacle(world, &map)
    })
    .await?;
    let (world, mut coverage) = (shared.borrow(), Coverage::default());
    for group in (0..world.checker.groups.len() as u16).map(GroupId) {
        for replica in world.nodes.values().filter_map(|node| node.replica(group)) {
            stored::check(replica, replica.machine().logs().ids().into_iter(), &mut coverage)?;
        }
    }
    Ok(())
}

/// Once the clients have stopped, every outbox must empty and every pointer must have its log.
pub(super) async fn await_mail(shared: &Shared) -> Result<(), Violation> {
    wait_until_clear(shared, DELIVERED_WITHIN, |world| {
        match world.checker.groups.iter().position(|history| history.has_mail) {
            Some(group) => Some(format!("group {group} has undelivered mail")),
            None => world.checker.names.find_dangling(),
        }
    })
    .await
}

fn find_obstacle(world: &World, map: &ClusterMap) -> Option<String> {
    let in_state = |id: NodeId, state: NodeState| map.node(id).is_some_and(|of| of.state == state);
    let active = world.select(|node| in_state(node.id, NodeState::Active));
    for (group, route) in map.placements() {
        if !route.stage.is_founded() {
            if let Some(id) = world.select(|node| node.has_files(group)).first() {
                return Some(format!("the abandoned group {group} has files on node {id}"));
            }
            continue;
        }
        let chosen = world.checker.group(group).newest();
        let (voters, wanted) = (voting_nodes(chosen), wanted_voters(world, group, &active));
        let zones = BTreeSet::from_iter(voters.iter().copied().map(zone));
        let are_whole = chosen.voters().all(|voter| {
            world.replica(group, voter).is_some_and(|of| of.kept_slots().holds_all_records())
        });
        let rules = [
            (route.stage.is_active(), "is not active"),
            (route.pending.is_none(), "is still moving"),
            (voters.len() == wanted, "has the wrong number of voters"),
            (chosen.members.len() == wanted, "has a learner"),
            (voters.iter().all(|id| active.contains(id)), "uses a drained or destroyed node"),
            (zones.len() == usize::from(ZONES), "is missing from a zone"),
            (route.nodes == voters, "has an outdated route"),
            (are_whole, "has a voter that is not running or lacks records"),
            (world.select(|node| node.has_files(group)) == voters, "has files on other nodes"),
        ];
        if let Some((_, text)) = rules.into_iter().find(|(holds, _)| !holds) {
            return Some(format!("group {group} {text}"));
        }
    }
    let (count, wanted) = (map.log_groups().count(), world.plan.groups + world.plan.added_groups);
    if count != usize::from(wanted) {
        return Some(format!("{count} groups hold logs instead of {wanted}"));
    }
    if let Some(id) = world.nodes.keys().find(|id| in_state(**id, NodeState::Draining)) {
        return Some(format!("node {id} is still draining"));
    }
    let outdated = world.select(|node| node.checked.1 < map.version);
    outdated.first().map(|id| format!("node {id} has an outdated map"))
}

/// The control group has five voters if five hosts can hold them with at most two in a zone.
fn wanted_voters(world: &World, group: GroupId, active: &[NodeId]) -> usize {
    if group != world.plan.control_group() {
        return world.plan.settings.replicas.into();
    }
    let hosts = BTreeSet::from_iter(active.iter().map(|id| (zone(*id), world.plan.host(*id))));
    let hosts = Vec::from_iter(hosts);
    let usable: usize = hosts.chunk_by(|a, b| a.0 == b.0).map(|zone| zone.len().min(2)).sum();
    if usable >= 5 { 5 } else { 3 }
}
