//! Adds groups to the map, and chooses their founders.

use loggos_protocol::placement::{ClusterMap, Founder, GroupPlacement, GroupStage, MoveReason};

use super::layout::Layout;
use super::{Facts, GroupFacts, Proposal, leaders};

/// The most groups that are created at a time. One outage can waste the ids of all of them.
const UNFINISHED_MAX: usize = 6;

/// Adds the groups that can be founded now. Call this after [`super::plan`], unless that has
/// deferred balancing.
///
/// Balancing goes first. Otherwise empty groups would fill the new hosts, and the existing load
/// would stay where it is.
pub(crate) fn add_groups(map: &mut ClusterMap, mut facts: Facts) {
    let is_at_rest = map.groups.iter().zip(&facts.groups).all(|(group, facts)| {
        (facts.is_some() || !group.stage.is_active())
            && group.pending.is_none_or(|plan| plan.reason != MoveReason::Balance)
    });
    let Some(GroupFacts { segment_bytes, .. }) = facts.groups[0].clone().filter(|_| is_at_rest)
    else {
        return;
    };
    let unfinished =
        map.groups.iter().filter(|of| of.stage.is_founded() && !of.stage.is_active()).count();
    for earlier in (unfinished..UNFINISHED_MAX).take(map.groups_to_add()) {
        // The nodes' free space may not reflect the other new groups yet.
        let bytes = earlier as u64 * segment_bytes;
        facts.groups.push(Some(GroupFacts { bytes, segment_bytes, ..GroupFacts::default() }));
        map.groups.push(GroupPlacement::default());
        let founders = choose_founders(map, &facts);
        map.groups.pop();
        let Some(founders) = founders else { return };
        let nodes = founders.iter().map(|founder| founder.node).collect();
        let stage = GroupStage::Founding;
        map.groups.push(GroupPlacement { stage, nodes, founders, ..GroupPlacement::default() });
        leaders::spread(map);
    }
}

/// The founders for the map's last group, if enough nodes can take a replica.
fn choose_founders(map: &ClusterMap, facts: &Facts) -> Option<Vec<Founder>> {
    let mut layout = Some(Layout::new(map, facts)).filter(Layout::is_calm)?;
    let (group, reason, mut founders) = (map.groups.len() - 1, MoveReason::Balance, Vec::new());
    for _ in 0..layout.wanted(group) {
        let to = layout.best_target(group, None, reason).ok()?;
        layout.apply(&Proposal { group, from: None, to: Some(to), reason });
        let (node, address) = (map.nodes[to].id, map.nodes[to].address.clone());
        let incarnation = facts.nodes.get(&node)?.founder_incarnation;
        founders.push(Founder { node, incarnation, address });
    }
    founders.sort_unstable_by_key(|founder| founder.node);
    Some(founders)
}
