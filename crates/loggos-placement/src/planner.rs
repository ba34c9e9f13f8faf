//! Decides which replicas move, and which nodes should lead. It is a pure function of the map and
//! the controller's observations.
//!
//! In the order of urgency, moves repair groups, relieve full disks, drain nodes, spread groups
//! over hosts and zones, and even out the numbers of replicas. Guarantees: no move puts two voters
//! on one host, and only a repair may narrow a group's spread over zones.

mod copy_limits;
mod growth;
mod layout;
mod leaders;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use loggos_client::{GroupId, NodeId};
use loggos_protocol::Incarnation;
use loggos_protocol::placement::{ClusterMap, Move, MoveReason, NodeState};

use self::copy_limits::{COPIES_MAX, Urgency};
pub(crate) use self::growth::add_groups;
use self::layout::Layout;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeFacts {
    /// `None` unless the node has reported lately.
    pub free_bytes: Option<u64>,
    pub silence: Duration,
    /// Whether a move to this node has failed lately.
    pub is_avoided: bool,
    pub founder_incarnation: Incarnation,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupFacts {
    pub next_id: NodeId,
    pub bytes: u64,
    pub segment_bytes: u64,
    /// The running nodes whose replica is lost.
    pub lost: Vec<NodeId>,
    /// The running nodes whose disk has long hung, or is too full for the replica to regain its
    /// vote.
    pub stuck: Vec<NodeId>,
    /// The nodes whose replica has no room for appends.
    pub full: Vec<NodeId>,
    /// Whether every member answers the leader.
    pub is_whole: bool,
    /// The node of a member without a vote, unless the group may still need its copy.
    pub learner: Option<NodeId>,
    /// The nodes of all members without a vote. None of them can take a further replica.
    pub occupied: Vec<NodeId>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    /// `None` for a group without a leader.
    pub groups: Vec<Option<GroupFacts>>,
}

impl Facts {
    /// `None` also for a group that was added after these facts were gathered.
    fn group(&self, index: usize) -> Option<&GroupFacts> {
        self.groups.get(index)?.as_ref()
    }
}

/// A move between nodes, which are given by their index in the map.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    group: usize,
    from: Option<usize>,
    to: Option<usize>,
    reason: MoveReason,
}

/// Adds the moves that should start now to the map, and updates its obstacles and leaders.
/// Returns whether balancing has to wait for other copies.
pub(crate) fn plan(map: &mut ClusterMap, facts: &Facts) -> bool {
    remove_abandoned(map, facts);
    let before = map.clone();
    let mut layout = Layout::new(&before, facts);
    let full_disks = layout.disks_to_relieve();
    // Plan without the limit on copies first. Otherwise replicas would go to the second best node
    // while the best is busy, and would later move again.
    let mut proposals = Vec::new();
    for (group, placement) in
        map.groups.iter_mut().enumerate().filter(|(_, of)| of.stage.is_founded())
    {
        let need = if placement.pending.is_some() { Ok(None) } else { need_of(&layout, group) };
        if placement.pending.is_none() {
            placement.obstacle = need.clone().err();
        }
        proposals.extend(need.unwrap_or_default().inspect(|proposal| layout.apply(proposal)));
    }
    for node in full_disks {
        proposals.extend(relieve_disk(&layout, node).inspect(|proposal| layout.apply(proposal)));
    }
    proposals.sort_by_key(|proposal| (Urgency::of(proposal.reason), proposal.reason));
    while layout.is_calm()
        && proposals.len() < COPIES_MAX * map.nodes.len()
        && let Some(proposal) = balance(&layout)
    {
        layout.apply(&proposal);
        proposals.push(proposal);
    }
    let mut is_balancing_deferred = layout.is_calm() && balance(&layout).is_some();
    for Proposal { group, from, to, reason } in proposals {
        let Some(&GroupFacts { next_id: id, .. }) = facts.group(group) else { continue };
        let [from, to] = [from, to].map(|node| node.map(|node| before.nodes[node].id));
        let plan = Move { id, from, to, reason, is_cancelled: false };
        if copy_limits::may_start(map, facts, group, &plan) {
            map.groups[group].pending = Some(plan);
        } else {
            is_balancing_deferred |= reason == MoveReason::Balance;
        }
    }
    leaders::spread(map);
    is_balancing_deferred
}

/// Removes the members on nodes that `loggos recover` has left out of the map. Beside a full or
/// stuck voter, a group has no quorum without a further one, so they are replaced instead.
fn remove_abandoned(map: &mut ClusterMap, facts: &Facts) {
    for group in 0..map.groups.len() {
        let is_unknown = |id: &NodeId| map.nodes.iter().all(|node| node.id != *id);
        let placement = &map.groups[group];
        if placement.pending.is_none()
            && let Some(GroupFacts { next_id: id, learner, full, stuck, .. }) = facts.group(group)
            && let Some(from) = placement.nodes.iter().copied().chain(*learner).find(is_unknown)
        {
            let reason = MoveReason::Repair;
            let is_needed = placement.nodes.contains(&from) && full.len() + stuck.len() > 0;
            let mut plan =
                Move { id: *id, from: Some(from), to: None, reason, is_cancelled: false };
            if is_needed {
                // `need_of` names the obstacle.
                let target = Layout::new(map, facts).best_target(group, None, reason);
                let (Ok(to), false) = (target, map.settings.is_paused) else { continue };
                plan.to = Some(map.nodes[to].id);
            }
            if copy_limits::may_start(map, facts, group, &plan) {
                map.groups[group].pending = Some(plan);
            }
        }
    }
}

/// The move that a group needs for its own sake, or else what stands in the way.
fn need_of(layout: &Layout<'_>, group: usize) -> Result<Option<Proposal>, String> {
    let need = required_move(layout, group)?;
    match (need, layout.facts.group(group)) {
        (Some(_), None) => Err("the group has no leader".to_owned()),
        (Some(_), _) if layout.map.settings.is_paused => {
            Err("moves are paused: run `loggos cluster set --moves on`".to_owned())
        }
        (Some(_), _) => Ok(need),
        (None, _) => stuck_without_target(layout, group).map_or(Ok(None), Err),
    }
}

fn stuck_without_target(layout: &Layout<'_>, group: usize) -> Option<String> {
    let node = layout.voters[group].iter().copied().find(|node| layout.is_stuck(group, *node))?;
    let why = layout.best_target(group, Some(node), MoveReason::Repair).err()?;
    Some(format!("node {} has a hung or full disk, and {why}", layout.map.nodes[node].id))
}

fn required_move(layout: &Layout<'_>, group: usize) -> Result<Option<Proposal>, String> {
    let (voters, wanted) = (&layout.voters[group], layout.wanted(group));
    let proposal = |from, to, reason| Ok(Some(Proposal { group, from, to, reason }));
    let replace = |from, reason| {
        let to = (voters.len() <= wanted).then(|| layout.best_target(group, from, reason));
        proposal(from, to.transpose()?, reason)
    };
    let find = |test: &dyn Fn(usize) -> bool| voters.iter().copied().find(|node| test(*node));
    let learner = layout.facts.group(group).and_then(|facts| facts.learner);
    if let Some(stray) = learner.and_then(|node| layout.index_of(node)) {
        return proposal(Some(stray), None, MoveReason::Repair);
    }
    if let lost @ Some(_) = find(&|node| layout.is_lost(group, node)) {
        // Without another node, the replica is rebuilt in place.
        return replace(lost, MoveReason::Repair).or(proposal(lost, None, MoveReason::Repair));
    }
    if let gone @ Some(_) = find(&|node| layout.is_gone(node)) {
        return replace(gone, MoveReason::Repair);
    }
    if let stuck @ Some(_) = find(&|node| layout.is_stuck(group, node))
        && let Ok(replacement) = replace(stuck, MoveReason::Repair)
    {
        return Ok(replacement);
    }
    if voters.len() < wanted {
        return replace(None, MoveReason::Repair);
    }
    // If the voters with room would be no majority without the leaver, a full voter leaves first.
    let full_instead_of = |leaver: Option<usize>| {
        let with_room = voters.iter().filter(|node| !layout.is_full(group, **node)).count();
        let is_needed = leaver.is_some_and(|node| !layout.is_full(group, node))
            && with_room - 1 <= (voters.len() - 1) / 2;
        find(&|node| is_needed && voters.len() > wanted && layout.is_full(group, node))
    };
    if let drained @ Some(_) = find(&|node| layout.map.nodes[node].state != NodeState::Active) {
        return replace(full_instead_of(drained).or(drained), MoveReason::Drain);
    }
    if !layout.is_movable(group) {
        let is_overdue = voters.iter().any(|node| layout.is_overdue(*node));
        return layout.outage.clone().filter(|_| is_overdue).map_or(Ok(None), Err);
    }
    let crowding = |node: usize| layout.crowding(group, Some(node), node);
    let crowded = voters.iter().copied().max_by_key(|node| (crowding(*node), layout.counts[*node]));
    if voters.len() > wanted {
        return replace(full_instead_of(crowded).or(crowded), MoveReason::Surplus);
    }
    match crowded.map(crowding) {
        None | Some((0, 0)) => Ok(None),
        Some((0, _)) => Ok(replace(crowded, MoveReason::Spread).unwrap_or_default()),
        Some(_) => replace(crowded, MoveReason::Spread),
    }
}

/// Moves the largest group that fits elsewhere off a disk that is nearly full.
fn relieve_disk(layout: &Layout<'_>, node: usize) -> Option<Proposal> {
    let moves = layout.moves_from(node, MoveReason::DiskSpace);
    moves.filter(|of| layout.bytes(of.group) > 0).max_by_key(|of| layout.bytes(of.group))
}

/// Moves a replica from a node with many to one with at least two and a tenth fewer.
fn balance(layout: &Layout<'_>) -> Option<Proposal> {
    let counts = &layout.counts;
    let mut nodes = Vec::from_iter((0..counts.len()).filter(|node| layout.is_usable(*node)));
    nodes.sort_by_key(|node| Reverse(counts[*node]));
    let gains = |from: usize, to: usize| {
        counts[from] >= counts[to] + 2 && counts[from] * 10 > counts[to] * 11
    };
    let emptiest = *nodes.last()?;
    nodes.into_iter().take_while(|from| gains(*from, emptiest)).find_map(|from| {
        let moves = layout.moves_from(from, MoveReason::Balance);
        let useful = moves.filter(|of| of.to.is_some_and(|to| gains(from, to)));
        useful.min_by_key(|of| of.to.map(|to| layout.rank(of.group, of.from, to)))
    })
}

/// Whether the group needs a repair that a move away from `leaving` would not make.
pub(crate) fn needs_repair_besides(
    map: &ClusterMap,
    facts: &Facts,
    group: GroupId,
    leaving: Option<NodeId>,
) -> bool {
    let (layout, group) = (Layout::new(map, facts), usize::from(group.0));
    let staying = map.groups[group].nodes.iter().filter(|node| Some(**node) != leaving);
    let mut staying = staying.filter_map(|node| layout.index_of(*node));
    let is_replaceable = |node| layout.best_target(group, Some(node), MoveReason::Repair).is_ok();
    staying.any(|node| {
        layout.is_gone(node)
            || layout.is_lost(group, node)
            || (layout.is_stuck(group, node) && is_replaceable(node))
    })
}

/// Checks that all draining nodes can be emptied.
pub(crate) fn check_drains(map: &ClusterMap, facts: &Facts) -> Result<(), String> {
    let mut layout = Layout::new(map, facts);
    let is_leaving = |node: &usize| map.nodes[*node].state != NodeState::Active;
    for group in 0..map.groups.len() {
        while let Some(node) = layout.voters[group].iter().copied().find(is_leaving) {
            let reason = if layout.is_gone(node) { MoveReason::Repair } else { MoveReason::Drain };
            let is_needed = layout.voters[group].len() <= layout.wanted(group);
            let to = is_needed.then(|| layout.best_target(group, Some(node), reason)).transpose();
            let to = to.map_err(|why| format!("group {group} cannot be moved: {why}"))?;
            layout.apply(&Proposal { group, from: Some(node), to, reason });
        }
    }
    Ok(())
}

/// Checks an operator's move against the rules.
pub(crate) fn check_move(
    map: &ClusterMap,
    facts: &Facts,
    group: GroupId,
    (from, to): (NodeId, NodeId),
) -> Result<(), String> {
    let layout = Layout::new(map, facts);
    let target = layout.index_of(to).ok_or_else(|| format!("there is no node {to}"))?;
    let objection =
        layout.objection(group.0.into(), layout.index_of(from), target, MoveReason::Operator);
    objection.map_or(Ok(()), |why| Err(format!("node {to} {}", why.text())))
}
