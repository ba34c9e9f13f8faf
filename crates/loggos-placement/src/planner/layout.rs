//! Where the replicas will be once the pending and proposed moves are done, and the rules for where
//! another one may go. Nodes and groups are given by their index in the map.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_client::NodeId;
use loggos_protocol::placement::{ClusterMap, MoveReason, NodeState, PlacedNode};

use super::{Facts, NodeFacts, Proposal, Urgency};

/// The segments that a replica needs besides its full ones.
const SPARE_SEGMENTS: u64 = 4;

/// Why a node cannot take a replica. The later ones are closer to being possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Objection {
    Draining,
    SameHost,
    Zone,
    Silent,
    DiskSpace,
    Avoided,
}

impl Objection {
    pub(super) fn text(self) -> &'static str {
        match self {
            Objection::Draining => "is being drained",
            Objection::SameHost => "is on a host that already has a replica of the group",
            Objection::Zone => "is in a zone that already has its share of the group's replicas",
            Objection::Silent => "does not answer",
            Objection::DiskSpace => "has too little disk space",
            Objection::Avoided => "has just failed to take a replica: see its log",
        }
    }
}

pub(super) struct Layout<'a> {
    pub map: &'a ClusterMap,
    pub facts: &'a Facts,
    pub voters: Vec<Vec<usize>>,
    /// The number of replicas on each node, without the control group's.
    pub counts: Vec<usize>,
    /// Why silent nodes are not replaced, if many are silent at once.
    pub outage: Option<String>,
    nodes: Vec<NodeFacts>,
    /// For each node, the first node with the same host, and with the same zone.
    labels: Vec<(usize, usize)>,
    held_bytes: Vec<u64>,
    /// For each pair of nodes, the number of groups that they share.
    shared: Vec<Vec<usize>>,
    is_moving: Vec<bool>,
}

impl<'a> Layout<'a> {
    pub(super) fn new(map: &'a ClusterMap, facts: &'a Facts) -> Layout<'a> {
        let count = map.nodes.len();
        let zones = Vec::from_iter(map.nodes.iter().map(|node| map.zone_of(&node.host)));
        let labels = map.nodes.iter().zip(&zones).map(|(node, zone)| {
            let host = map.nodes.iter().position(|other| other.host == node.host).unwrap_or(0);
            let zone = zones.iter().position(|other| other.is_some() && other == zone);
            (host, zone.unwrap_or(host))
        });
        let facts_of = |node: &PlacedNode| facts.nodes.get(&node.id).copied().unwrap_or_default();
        let mut layout = Layout {
            map,
            facts,
            voters: vec![Vec::new(); map.groups.len()],
            counts: vec![0; count],
            outage: outage(map),
            nodes: map.nodes.iter().map(facts_of).collect(),
            labels: labels.collect(),
            held_bytes: vec![0; count],
            shared: vec![vec![0; count]; count],
            is_moving: map.groups.iter().map(|group| group.pending.is_some()).collect(),
        };
        for (group, placement) in map.groups.iter().enumerate() {
            for id in &placement.nodes {
                layout.index_of(*id).into_iter().for_each(|node| layout.add(group, node));
            }
            if let Some(plan) = placement.pending.filter(|plan| !plan.is_cancelled) {
                let [from, to] = [plan.from, plan.to].map(|node| layout.index_of(node?));
                layout.apply(&Proposal { group, from, to, reason: plan.reason });
            }
        }
        layout
    }

    pub(super) fn index_of(&self, id: NodeId) -> Option<usize> {
        self.map.nodes.binary_search_by_key(&id, |node| node.id).ok()
    }

    fn is_control(&self, group: usize) -> bool {
        group == usize::from(self.map.homes)
    }

    pub(super) fn bytes(&self, group: usize) -> u64 {
        self.facts.group(group).map_or(0, |facts| facts.bytes)
    }

    fn add(&mut self, group: usize, node: usize) {
        for &other in &self.voters[group] {
            self.shared[node][other] += 1;
            self.shared[other][node] += 1;
        }
        self.voters[group].push(node);
        let (count, bytes) = (usize::from(!self.is_control(group)), self.bytes(group));
        self.counts[node] += count;
        self.held_bytes[node] += bytes;
    }

    /// Assumes that the move is done. The target's space is reserved, but the source's is not free
    /// yet.
    pub(super) fn apply(&mut self, &Proposal { group, from, to, .. }: &Proposal) {
        self.is_moving[group] = true;
        let (count, bytes) = (usize::from(!self.is_control(group)), self.bytes(group));
        if let Some(node) = from.filter(|node| self.voters[group].contains(node)) {
            self.voters[group].retain(|other| *other != node);
            for &other in &self.voters[group] {
                self.shared[node][other] -= 1;
                self.shared[other][node] -= 1;
            }
            self.counts[node] -= count;
            self.held_bytes[node] -= bytes;
        }
        if let Some(node) = to.filter(|node| !self.voters[group].contains(node)) {
            self.add(group, node);
            let free = &mut self.nodes[node].free_bytes;
            *free = free.map(|free| free.saturating_sub(bytes));
        }
    }

    /// How many voters the group should have. The control group has five, unless that would give
    /// one of three zones a majority.
    pub(super) fn wanted(&self, group: usize) -> usize {
        if !self.is_control(group) {
            return self.map.settings.replicas.into();
        }
        let mut zones = BTreeMap::<usize, BTreeSet<usize>>::new();
        for (node, (host, zone)) in self.labels.iter().enumerate() {
            let PlacedNode { state, is_silent, .. } = self.map.nodes[node];
            let is_awaited = self.voters[group].contains(&node) && !self.is_gone(node);
            if state == NodeState::Active && (!is_silent || is_awaited) {
                zones.entry(*zone).or_default().insert(*host);
            }
        }
        let share = if zones.len() < 3 { 5 } else { 2 };
        if zones.values().map(|hosts| hosts.len().min(share)).sum::<usize>() >= 5 { 5 } else { 3 }
    }

    pub(super) fn is_overdue(&self, node: usize) -> bool {
        let limit = Duration::from_millis(self.map.settings.repair_after_ms);
        self.map.nodes[node].is_silent && self.nodes[node].silence >= limit
    }

    /// Whether the node's replicas must be replaced. Draining a silent node says that it is gone.
    pub(super) fn is_gone(&self, node: usize) -> bool {
        let PlacedNode { is_silent, state, .. } = self.map.nodes[node];
        (is_silent && state != NodeState::Active)
            || (self.is_overdue(node) && self.outage.is_none())
    }

    pub(super) fn is_lost(&self, group: usize, node: usize) -> bool {
        let facts = self.facts.group(group);
        facts.is_some_and(|facts| facts.lost.contains(&self.map.nodes[node].id))
    }

    pub(super) fn is_stuck(&self, group: usize, node: usize) -> bool {
        let facts = self.facts.group(group);
        facts.is_some_and(|facts| facts.stuck.contains(&self.map.nodes[node].id))
    }

    pub(super) fn is_full(&self, group: usize, node: usize) -> bool {
        let facts = self.facts.group(group);
        facts.is_some_and(|facts| facts.full.contains(&self.map.nodes[node].id))
    }

    pub(super) fn is_usable(&self, node: usize) -> bool {
        self.map.nodes[node].state == NodeState::Active && self.nodes[node].free_bytes.is_some()
    }

    /// Whether optional moves may start: no node that holds replicas is missing.
    pub(super) fn is_calm(&self) -> bool {
        let is_known =
            |node: usize| self.nodes[node].free_bytes.is_some() || self.counts[node] == 0;
        !self.map.settings.is_paused && (0..self.counts.len()).all(is_known)
    }

    /// Whether the group is healthy enough for an optional move.
    pub(super) fn is_movable(&self, group: usize) -> bool {
        !self.is_moving[group]
            && self.map.groups[group].stage.is_active()
            && self.facts.group(group).is_some_and(|facts| facts.is_whole)
            && self.voters[group].iter().all(|node| self.is_usable(*node))
    }

    fn is_too_little(&self, node: usize, free_bytes: Option<u64>) -> bool {
        free_bytes.is_some_and(|free| free < self.held_bytes[node] / 8)
    }

    /// The nodes that are short of space, unless moves are paused. This goes by the reported space,
    /// because the reservation for a stalled copy would count the copied part twice.
    pub(super) fn disks_to_relieve(&self) -> Vec<usize> {
        let is_full = |node: &usize| {
            let reported = self.facts.nodes.get(&self.map.nodes[*node].id);
            reported.is_some_and(|facts| self.is_too_little(*node, facts.free_bytes))
                || (0..self.voters.len()).any(|group| self.is_full(group, *node))
        };
        let full = (0..self.counts.len()).filter(is_full);
        full.filter(|node| !self.map.settings.is_paused && !self.is_busy(*node)).collect()
    }

    /// Whether the node's free space is about to change, because it takes part in a move that has a
    /// leader and is urgent or making progress.
    fn is_busy(&self, node: usize) -> bool {
        let id = Some(self.map.nodes[node].id);
        self.map.groups.iter().zip(&self.facts.groups).any(|(group, facts)| {
            group.pending.filter(|plan| !plan.is_cancelled && facts.is_some()).is_some_and(|plan| {
                [plan.from, plan.to].contains(&id)
                    && (group.obstacle.is_none() || Urgency::of(plan.reason) == Urgency::Urgent)
            })
        })
    }

    /// How many of the group's voters, other than `leaving`, share the node's host, and its zone.
    pub(super) fn crowding(
        &self,
        group: usize,
        leaving: Option<usize>,
        node: usize,
    ) -> (usize, usize) {
        let (host, zone) = self.labels[node];
        let others = self.voters[group].iter().filter(|other| Some(**other) != leaving);
        others.map(|other| self.labels[*other]).fold((0, 0), |(hosts, zones), other| {
            (hosts + usize::from(other.0 == host), zones + usize::from(other.1 == zone))
        })
    }

    pub(super) fn objection(
        &self,
        group: usize,
        from: Option<usize>,
        to: usize,
        reason: MoveReason,
    ) -> Option<Objection> {
        let after = self.crowding(group, from, to);
        let before = from.map_or(after, |node| self.crowding(group, from, node));
        let keeps_spread = match reason {
            MoveReason::Repair => true,
            MoveReason::Drain if self.is_control(group) => true,
            MoveReason::Spread => after < before,
            _ => after <= before,
        };
        let (NodeFacts { free_bytes, is_avoided, .. }, bytes) = (self.nodes[to], self.bytes(group));
        let segment_bytes = self.facts.group(group).map_or(0, |of| of.segment_bytes);
        // An optional move leaves twice the room below which a disk is relieved.
        let is_optional = reason > MoveReason::Drain;
        let margin = if is_optional { (self.held_bytes[to] + bytes) / 4 } else { bytes / 8 };
        let is_occupied =
            self.facts.group(group).is_some_and(|of| of.occupied.contains(&self.map.nodes[to].id));
        Some(match free_bytes {
            _ if self.map.nodes[to].state != NodeState::Active => Objection::Draining,
            _ if after.0 > 0 || Some(to) == from || is_occupied => Objection::SameHost,
            _ if !keeps_spread => Objection::Zone,
            None => Objection::Silent,
            Some(free) if free < bytes + margin + SPARE_SEGMENTS * segment_bytes => {
                Objection::DiskSpace
            }
            _ if is_avoided => Objection::Avoided,
            _ => return None,
        })
    }

    /// Orders the possible targets, the best first. Among equals, nodes that already share groups
    /// with the other voters come first, so that fewer pairs of failures cost a quorum.
    pub(super) fn rank(&self, group: usize, from: Option<usize>, to: usize) -> impl Ord + use<> {
        let others = self.voters[group].iter().filter(|other| Some(**other) != from);
        let partners = others.filter(|other| self.shared[to][**other] > 0).count();
        let crowding = self.crowding(group, from, to);
        let is_short_of_space = self.is_too_little(to, self.nodes[to].free_bytes);
        (crowding, is_short_of_space, self.counts[to], Reverse(partners))
    }

    fn find_target(&self, group: usize, from: Option<usize>, reason: MoveReason) -> Option<usize> {
        let nodes = 0..self.counts.len();
        let possible = nodes.filter(|to| self.objection(group, from, *to, reason).is_none());
        possible.min_by_key(|to| self.rank(group, from, *to))
    }

    /// The node that should take the replica of `from`, or else the obstacle.
    pub(super) fn best_target(
        &self,
        group: usize,
        from: Option<usize>,
        reason: MoveReason,
    ) -> Result<usize, String> {
        self.find_target(group, from, reason).ok_or_else(|| {
            let nodes = 0..self.counts.len();
            match nodes.map(|to| (self.objection(group, from, to, reason), to)).max() {
                Some((Some(why), to)) if why > Objection::SameHost => {
                    let PlacedNode { id, host, address, .. } = &self.map.nodes[to];
                    let zone = from.and_then(|from| self.map.zone_of(&self.map.nodes[from].host));
                    let remedy = match zone {
                        Some(zone) if why == Objection::Zone => {
                            format!(": add a host in zone {zone}")
                        }
                        _ if why == Objection::Avoided => {
                            format!(", and check that the other nodes reach it at {address}")
                        }
                        _ => String::new(),
                    };
                    let why = why.text();
                    format!("no node can take a replica: node {id} on {host} {why}{remedy}")
                }
                _ => format!("its {0} replicas need {0} hosts: add a host", self.wanted(group)),
            }
        })
    }

    /// The best move of each replica on the node that may move.
    pub(super) fn moves_from(
        &self,
        node: usize,
        reason: MoveReason,
    ) -> impl Iterator<Item = Proposal> {
        let held = (0..self.voters.len())
            .filter(move |of| !self.is_control(*of) && self.voters[*of].contains(&node));
        held.filter(|group| self.is_movable(*group)).filter_map(move |group| {
            let to = Some(self.find_target(group, Some(node), reason)?);
            Some(Proposal { group, from: Some(node), to, reason })
        })
    }
}

/// Many silent hosts at once suggest a network failure, and copying all their data would make it
/// worse. A single host never counts as such an outage, and neither do nodes that hold nothing.
fn outage(map: &ClusterMap) -> Option<String> {
    let counts = |node: &&PlacedNode| {
        node.state == NodeState::Active
            && !(node.is_silent && map.groups_on(node.id).next().is_none())
    };
    let hosts = |test: &dyn Fn(&PlacedNode) -> bool| {
        let nodes = map.nodes.iter().filter(counts).filter(|node| test(node));
        BTreeSet::from_iter(nodes.map(|node| &node.host)).len()
    };
    let is_dark = |zone: &&String| {
        let is_inside = |node: &PlacedNode| map.zone_of(&node.host) == Some(*zone);
        hosts(&is_inside) > 1 && hosts(&|node| is_inside(node) && !node.is_silent) == 0
    };
    let silent = hosts(&|node| node.is_silent);
    let mut zones = map.nodes.iter().filter(|node| node.is_silent).flat_map(|node| &node.zone);
    let cause = match zones.find(is_dark) {
        Some(zone) => format!("all of zone {zone} is silent"),
        None if silent > 1 && 3 * silent > hosts(&|_| true) => format!("{silent} hosts are silent"),
        None => return None,
    };
    Some(format!("repair waits while {cause}: drain the hosts that are gone for good"))
}
