//! Spreads the preferred leaders evenly, and changes as few of them as it can. A leader sends every
//! record twice, so leaders determine the load on the links.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use loggos_client::NodeId;
use loggos_protocol::placement::{ClusterMap, GroupPlacement, NodeState};

/// The groups that each node leads.
type Led = BTreeMap<NodeId, Vec<usize>>;

pub(super) fn spread(map: &mut ClusterMap) {
    let candidates = Vec::from_iter(map.groups.iter().map(|group| candidates(map, group)));
    let mut led = Led::from_iter(candidates.iter().flatten().map(|node| (*node, Vec::new())));
    let control = usize::from(map.control_group().0);
    let is_kept = |group: &usize| candidates[*group].contains(&map.groups[*group].leader);
    let founded = (0..map.groups.len()).filter(|group| map.groups[*group].stage.is_founded());
    let (kept, open): (Vec<_>, Vec<_>) = founded.partition(is_kept);
    for group in kept.into_iter().chain(open) {
        let leader = &mut map.groups[group].leader;
        let best = candidates[group].iter().min_by_key(|node| (*node != leader, led[*node].len()));
        *leader = best.copied().unwrap_or(*leader);
        led.entry(*leader).or_default().extend((group != control).then_some(group));
    }
    while let Some(chain) = find_chain(&led, &candidates) {
        for (group, to) in chain {
            let from = std::mem::replace(&mut map.groups[group].leader, to);
            led.entry(from).or_default().retain(|other| *other != group);
            led.entry(to).or_default().push(group);
        }
    }
}

/// The voters that may lead, or all voters if none is fit.
fn candidates(map: &ClusterMap, group: &GroupPlacement) -> Vec<NodeId> {
    let is_fit = |id: &NodeId| {
        group.pending.is_none_or(|plan| plan.from != Some(*id))
            && map.node(*id).is_some_and(|node| node.state == NodeState::Active && !node.is_silent)
    };
    let fit = Vec::from_iter(group.nodes.iter().copied().filter(is_fit));
    if fit.is_empty() { group.nodes.clone() } else { fit }
}

/// The shortest chain of transfers that takes a leadership from a node, and gives one to a node
/// that leads at least two groups fewer.
fn find_chain(led: &Led, candidates: &[Vec<NodeId>]) -> Option<Vec<(usize, NodeId)>> {
    let mut sources = Vec::from_iter(led.keys().copied());
    sources.sort_by_key(|node| Reverse(led[node].len()));
    // A node that a busier source has reached in vain is no use to a later source.
    let mut seen = BTreeSet::new();
    for source in sources {
        let mut queue = VecDeque::from_iter(seen.insert(source).then(|| (source, Vec::new())));
        while let Some((node, chain)) = queue.pop_front() {
            if led[&node].len() + 2 <= led[&source].len() {
                return Some(chain);
            }
            for &group in &led[&node] {
                for &next in candidates[group].iter().filter(|next| seen.insert(**next)) {
                    queue.push_back((next, [&chain[..], &[(group, next)]].concat()));
                }
            }
        }
    }
    None
}
