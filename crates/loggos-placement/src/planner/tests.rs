//! The planner alone, with moves that finish at once.

use std::collections::BTreeSet;

use loggos_protocol::placement::{Founder, GroupPlacement, GroupStage, PlacedNode, Seed, Settings};
use loggos_protocol::{ClusterId, Incarnation};

use super::copy_limits::SENT_COPIES_MIN;
use super::*;

const GB: u64 = 1 << 30;

struct World {
    map: ClusterMap,
    facts: Facts,
}

impl World {
    /// Three founders that hold everything. Each letter is the zone of a host, and `-` is none.
    fn new(zones: &str, homes: u16) -> World {
        let founder =
            |id| Founder { node: NodeId(id), incarnation: Incarnation(1), address: String::new() };
        let (founders, settings) = ((1..=3).map(founder).collect(), Settings::default());
        let seed = Seed { cluster: ClusterId(1), settings, founders, next_node: NodeId(4) };
        let map = ClusterMap { nodes: Vec::new(), ..ClusterMap::first(seed, homes) };
        let group = GroupFacts { bytes: GB, is_whole: true, ..GroupFacts::default() };
        let facts = Facts { groups: vec![Some(group); map.groups.len()], ..Facts::default() };
        let mut world = World { map, facts };
        zones.chars().for_each(|zone| world.join(zone));
        world
    }

    fn settled(zones: &str, homes: u16) -> World {
        let mut world = World::new(zones, homes);
        world.settle();
        world
    }

    fn join(&mut self, zone: char) {
        let (id, zone) =
            (NodeId(self.map.nodes.len() as u16 + 1), (zone != '-').then(|| zone.into()));
        self.map.nodes.push(PlacedNode { id, host: format!("h{id}"), zone, ..Default::default() });
        self.set_free(id.0, 10_000 * GB);
    }

    fn set_free(&mut self, node: u16, bytes: u64) {
        let facts = NodeFacts { free_bytes: Some(bytes), ..NodeFacts::default() };
        self.facts.nodes.insert(NodeId(node), facts);
    }

    fn silence(&mut self, node: u16, seconds: u64) {
        self.map.nodes[usize::from(node) - 1].is_silent = true;
        let facts = NodeFacts { silence: Duration::from_secs(seconds), ..NodeFacts::default() };
        self.facts.nodes.insert(NodeId(node), facts);
    }

    /// Plans until nothing moves, and returns how many replicas of logs were copied.
    fn settle(&mut self) -> usize {
        let mut copies = 0;
        for _ in 0..200 {
            plan(&mut self.map, &self.facts);
            let control = self.map.groups.len() - 1;
            if self.map.groups.iter().all(|group| group.pending.is_none()) {
                return copies;
            }
            for (index, group) in self.map.groups.iter_mut().enumerate() {
                let Some(Move { from, to, .. }) = group.pending.take() else { continue };
                group.nodes.retain(|node| Some(*node) != from);
                group.nodes.extend(to);
                copies += usize::from(to.is_some() && index != control);
                self.facts.groups[index].iter_mut().for_each(|facts| facts.lost.clear());
                for (id, node) in &mut self.facts.nodes {
                    let bytes = |end| GB * u64::from(end == Some(*id));
                    node.free_bytes = node.free_bytes.map(|free| free + bytes(from) - bytes(to));
                }
            }
        }
        panic!("the moves never end: {:?}", self.map);
    }

    /// Starts to move a replica off node 1, and returns its group and its target.
    fn start_balancing(&mut self) -> (usize, NodeId) {
        let (from, reason) = (Some(NodeId(1)), MoveReason::Balance);
        let index = self.map.groups.iter().position(|of| of.nodes.contains(&NodeId(1))).unwrap();
        let group = &mut self.map.groups[index];
        let to = (2..).map(NodeId).find(|node| !group.nodes.contains(node));
        group.pending = Some(Move { id: NodeId(9), from, to, reason, is_cancelled: false });
        (index, to.unwrap())
    }

    fn pending(&self) -> impl Iterator<Item = Move> {
        self.map.groups.iter().filter_map(|group| group.pending)
    }

    /// The numbers of replicas and leaders on each node.
    fn loads(&self) -> Vec<(usize, usize)> {
        let homes = || self.map.groups.iter().rev().skip(1);
        let load = |PlacedNode { id, .. }: &PlacedNode| {
            let replicas = homes().filter(|group| group.nodes.contains(id)).count();
            (replicas, homes().filter(|group| group.leader == *id).count())
        };
        self.map.nodes.iter().map(load).collect()
    }

    fn fewest<T: Ord>(&self, label: fn(&PlacedNode) -> T) -> usize {
        let labels = |nodes: &[NodeId]| {
            BTreeSet::from_iter(nodes.iter().map(|id| label(self.map.node(*id).unwrap()))).len()
        };
        self.map.groups.iter().map(|group| labels(&group.nodes)).min().unwrap()
    }
}

#[test]
fn hundred_hosts_with_1024_groups_end_within_a_tenth_of_even() {
    for zones in ["-".repeat(100), "abc".repeat(33) + "a"] {
        let loads = World::settled(&zones, 1024).loads();
        let is_even = |count: usize, mean: f64| (count as f64 / mean - 1.0).abs() <= 0.1;
        assert!(loads.iter().all(|of| is_even(of.0, 30.72) && is_even(of.1, 10.24)), "{loads:?}");
    }
}

#[test]
fn joining_host_gets_its_share_and_nothing_else_moves() {
    let mut world = World::new("---", 36);
    for hosts in 4..=12 {
        world.join('-');
        let copies = world.settle();
        assert_eq!(copies, world.loads()[hosts - 1].0);
        assert!(copies * hosts * 10 >= 108 * 9, "{:?}", world.loads());
        let settled = world.map.clone();
        plan(&mut world.map, &world.facts);
        assert_eq!(world.map, settled);
    }
}

#[test]
fn many_joining_hosts_do_not_crowd_a_founders_link() {
    let mut world = World::new("abcabcabc", 18);
    plan(&mut world.map, &world.facts);
    let copied = || world.map.groups.iter().filter(|group| group.pending.is_some());
    let sent = [1, 2, 3].map(|id| copied().filter(|group| group.leader == NodeId(id)).count());
    assert!(copied().count() > COPIES_MAX, "{sent:?}");
    assert!(sent.iter().all(|count| *count <= SENT_COPIES_MIN), "{sent:?}");
    let started = copied().count();
    world.map.groups.iter_mut().for_each(|group| group.obstacle = Some("stalled".into()));
    assert!(plan(&mut world.map, &world.facts), "balancing is deferred");
    assert_eq!(world.pending().count(), started);
    world.settle();
    assert_eq!(world.loads(), [(6, 2); 9]);
}

#[test]
fn stalled_or_leaderless_copies_hold_up_no_repair() {
    for is_leaderless in [false, true] {
        let mut world = World::new("abcc", 12);
        plan(&mut world.map, &world.facts);
        assert_eq!(world.pending().filter(|plan| plan.to == Some(NodeId(4))).count(), COPIES_MAX);
        for (group, facts) in world.map.groups.iter_mut().zip(&mut world.facts.groups) {
            group.obstacle = group.pending.map(|_| "stalled".into());
            facts.take_if(|_| is_leaderless && group.pending.is_some());
        }
        world.silence(3, 600);
        plan(&mut world.map, &world.facts);
        let repairs = world.pending().filter(|plan| plan.reason == MoveReason::Repair);
        assert_eq!(repairs.count(), COPIES_MAX);
    }
}

#[test]
fn full_disk_is_relieved_during_a_drain_an_outage_or_a_stalled_move() {
    let disturbances: [fn(&mut World); 4] = [
        |world| world.map.nodes[1].state = NodeState::Draining,
        |world| world.silence(2, 5),
        |world| {
            let (group, _) = world.start_balancing();
            world.map.groups[group].obstacle = Some("stalled".into());
        },
        |world| {
            let (group, _) = world.start_balancing();
            world.facts.groups[group] = None;
        },
    ];
    for disturb in disturbances {
        let mut world = World::settled("------", 60);
        world.set_free(1, 3 * GB);
        disturb(&mut world);
        plan(&mut world.map, &world.facts);
        let relief = world.pending().find(|plan| plan.reason == MoveReason::DiskSpace);
        assert_eq!(relief.and_then(|plan| plan.from), Some(NodeId(1)));
        assert!(world.pending().all(|plan| plan.to != Some(NodeId(1))));
    }
}

#[test]
fn stalled_copy_does_not_make_its_target_look_full() {
    let mut world = World::settled("------", 60);
    let (group, target) = world.start_balancing();
    world.map.groups[group].obstacle = Some("stalled".into());
    world.set_free(target.0, 9 * GB / 2);
    plan(&mut world.map, &world.facts);
    assert!(world.pending().all(|plan| plan.reason != MoveReason::DiskSpace));
}

#[test]
fn second_node_of_a_host_is_in_its_zone() {
    for zones in ["abcb-", "abcbd"] {
        let mut world = World::new(zones, 8);
        world.map.nodes[4].host = "h4".to_owned();
        world.settle();
        world.map.nodes[4].zone = Some("b".to_owned());
        assert_eq!(world.fewest(|node| node.zone.clone()), 3);
    }
}

#[test]
fn groups_spread_over_zones_and_hosts() {
    let world = World::settled("aaabbbccc", 18);
    assert_eq!((world.loads(), world.fewest(|node| node.zone.clone())), (vec![(6, 2); 9], 3));
    assert_eq!(world.map.groups[18].nodes.len(), 5);
    assert_eq!(World::settled("aaabc", 2).map.groups[2].nodes.len(), 3);

    let mut world = World::new("----", 8);
    world.map.nodes[1].host = "h1".to_owned();
    world.settle();
    assert_eq!(world.fewest(|node| node.host.clone()), 3);
}

#[test]
fn only_host_of_a_zone_is_repaired_but_cannot_be_drained() {
    let mut world = World::settled("abca", 6);
    let mut drained = world.map.clone();
    drained.nodes[2].state = NodeState::Draining;
    assert!(check_drains(&drained, &world.facts).unwrap_err().contains("zone"));
    world.silence(3, 599);
    assert_eq!(world.settle(), 0);
    world.silence(3, 600);
    assert_eq!((world.settle(), world.loads()[2]), (6, (0, 0)));
}

#[test]
fn repair_waits_for_a_silent_zone_until_its_hosts_are_drained() {
    let mut world = World::settled("abcabc", 6);
    [3, 6].into_iter().for_each(|node| world.silence(node, 9000));
    assert_eq!(world.settle(), 0);
    assert!(world.map.groups[0].obstacle.as_ref().unwrap().contains("zone c"));
    [2, 5].into_iter().for_each(|index| world.map.nodes[index].state = NodeState::Draining);
    assert_eq!(world.settle(), 6);
}

#[test]
fn lost_replica_is_rebuilt_in_place_without_a_spare_host() {
    let mut world = World::new("---", 3);
    world.facts.groups[1].as_mut().unwrap().lost.push(NodeId(2));
    assert_eq!((world.settle(), world.loads()), (1, vec![(3, 1); 3]));
}

#[test]
fn full_voter_leaves_a_shrinking_group_first_only_if_the_majority_needs_that() {
    for (full, leaver) in [(vec![1, 2], 1), (vec![5], 4)] {
        let mut world = World::new("aabbc", 1);
        world.map.groups[0].nodes = (1..=5).map(NodeId).collect();
        world.map.settings.replicas = 3;
        world.facts.groups[0].as_mut().unwrap().full = full.into_iter().map(NodeId).collect();
        plan(&mut world.map, &world.facts);
        assert_eq!(world.map.groups[0].pending.unwrap().from, Some(NodeId(leaver)));
    }
}

#[test]
fn abandoned_voter_is_replaced_beside_a_full_one() {
    for (full, to) in [(vec![], None), (vec![NodeId(2)], Some(NodeId(4)))] {
        let mut world = World::new("----", 1);
        world.map.nodes.remove(2);
        world.facts.groups[0].as_mut().unwrap().full = full;
        plan(&mut world.map, &world.facts);
        let plan = world.map.groups[0].pending.unwrap();
        assert_eq!((plan.from, plan.to), (Some(NodeId(3)), to));
    }
}

#[test]
fn disk_without_room_for_a_segment_is_relieved() {
    let mut world = World::settled("----", 1);
    let full = world.map.groups[0].nodes[1];
    world.set_free(full.0, GB / 2);
    world.facts.groups[0].as_mut().unwrap().full = vec![full];
    plan(&mut world.map, &world.facts);
    let plan = world.map.groups[0].pending.unwrap();
    assert_eq!((plan.from, plan.reason), (Some(full), MoveReason::DiskSpace));
}

#[test]
fn abandoned_voter_beside_a_full_one_waits_for_a_host_and_for_the_operator() {
    for (hosts, is_paused, obstacle) in [("---", false, "add a host"), ("----", true, "paused")] {
        let mut world = World::new(hosts, 1);
        world.map.nodes.remove(2);
        world.map.settings.is_paused = is_paused;
        world.facts.groups[0].as_mut().unwrap().full = vec![NodeId(2)];
        plan(&mut world.map, &world.facts);
        assert_eq!(world.map.groups[0].pending, None);
        assert!(world.map.groups[0].obstacle.as_ref().unwrap().contains(obstacle));
    }
}

#[test]
fn stuck_voter_without_a_spare_host_is_an_obstacle() {
    let mut world = World::new("---", 1);
    world.facts.groups[0].as_mut().unwrap().stuck = vec![NodeId(2)];
    plan(&mut world.map, &world.facts);
    let obstacle = world.map.groups[0].obstacle.as_ref().unwrap();
    assert!(obstacle.contains("node 2") && obstacle.contains("add a host"), "{obstacle}");
}

#[test]
fn full_disk_is_relieved_and_not_filled_again() {
    let mut world = World::settled("----", 32);
    world.set_free(1, 0);
    let before = world.loads()[0].0;
    world.settle();
    assert_eq!(world.loads()[0].0, before - 3);
}

#[test]
fn groups_are_added_after_balancing_in_all_zones_and_never_reuse_an_id() {
    let step = |world: &mut World| {
        plan(&mut world.map, &world.facts);
        add_groups(&mut world.map, world.facts.clone());
        world.facts.groups.resize(world.map.groups.len(), None);
        world.map.groups.len()
    };
    let mut world = World::new("abcabc", 4);
    world.map.settings.groups = Some(6);
    assert_eq!(step(&mut world), 5);
    world.settle();
    assert_eq!([step(&mut world), step(&mut world)], [7, 7]);
    for group in &world.map.groups[5..] {
        assert_eq!(BTreeSet::from_iter(group.founders.iter().map(|of| of.node.0 % 3)).len(), 3);
    }
    world.map.groups[5] = GroupPlacement { stage: GroupStage::Abandoned, ..Default::default() };
    assert_eq!(step(&mut world), 8);
    assert_eq!(world.map.groups[5].obstacle, None);
}

#[test]
fn repair_avoids_the_node_of_a_learner_that_must_stay() {
    for (learner, target) in [(4, 5), (5, 4)] {
        let mut world = World::new("-----", 1);
        let facts = world.facts.groups[0].as_mut().unwrap();
        (facts.lost, facts.occupied) = (vec![NodeId(2)], vec![NodeId(learner)]);
        plan(&mut world.map, &world.facts);
        assert_eq!(world.map.groups[0].pending.unwrap().to, Some(NodeId(target)));
    }
}
