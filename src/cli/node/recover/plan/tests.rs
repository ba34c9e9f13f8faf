//! The cluster has one group. Replica N is on node N + 10, so that mixed-up ids are noticed.

use loggos_base::Epoch;

use super::super::inventory::Member;
use super::*;

fn ids(numbers: &[u16]) -> Vec<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

fn epoch(epoch: u32, voters: &[u16], learners: &[u16]) -> Membership {
    let all = voters.iter().chain(learners).copied();
    let member =
        |id: u16| Member { id: NodeId(id), node: NodeId(id + 10), votes: voters.contains(&id) };
    Membership {
        epoch: Epoch(epoch),
        members: all.clone().map(member).collect(),
        quorum: voters.len() / 2 + 1,
        next_id: NodeId(all.max().unwrap() + 1),
    }
}

fn survivor(id: u16, memberships: &[&Membership]) -> Inventory {
    let replica = Replica {
        id: NodeId(id),
        has_files: true,
        has_vote: true,
        accepted: memberships.last().map_or(0, |of| of.epoch.0.into()),
        memberships: memberships.iter().copied().cloned().collect(),
        ..Replica::default()
    };
    let groups = vec![GroupPlacement::default(); 2];
    let map = ClusterMap { cluster: ClusterId(7), homes: 1, groups, ..ClusterMap::default() };
    let (node, address) = (NodeId(id + 10), format!("host-{id}:1"));
    Inventory { node, address, map, replicas: vec![replica], ..Inventory::default() }
}

fn group_of(inventories: &[Inventory]) -> GroupPlan {
    decide(inventories, None).unwrap().groups.remove(0)
}

fn forced(abandoned: &[u16], survivors: &[u16]) -> Option<Abandonment> {
    Some(Abandonment { abandoned: ids(abandoned), survivors: ids(survivors) })
}

#[test]
fn only_a_group_without_a_quorum_is_forced() {
    let first = epoch(1, &[1, 2, 3], &[]);
    let mut two = [survivor(1, &[&first]), survivor(2, &[&first])];
    assert_eq!(group_of(&two).forced, None);
    assert_eq!(group_of(&two[..1]).forced, forced(&[2, 3], &[1]));
    two[1].replicas[0].has_vote = false;
    assert_eq!(group_of(&two).forced, forced(&[3], &[1, 2]));
}

#[test]
fn no_earlier_cluster_id_may_return() {
    let mut only = [survivor(1, &[&epoch(1, &[1, 2, 3], &[])])];
    only[0].replicas[0].eras = vec![ClusterId(6)];
    assert_eq!(
        [6, 7, 8].map(|id| decide(&only, Some(ClusterId(id))).is_ok()),
        [false, false, true]
    );
}

#[test]
fn a_swap_that_may_have_been_chosen_needs_a_quorum_too() {
    let (added, swapped) = (epoch(2, &[1, 2, 3], &[4]), epoch(3, &[2, 3, 4], &[1]));
    let plan = group_of(&[survivor(1, &[&added]), survivor(2, &[&added, &swapped])]);
    assert_eq!((plan.forced, plan.nodes), (forced(&[3, 4], &[1, 2]), ids(&[11, 12])));
}

#[test]
fn a_quorum_of_an_old_epoch_does_not_outvote_the_newest_copy() {
    let (old, new) = (epoch(1, &[1, 2, 3], &[]), epoch(7, &[3, 4, 5], &[]));
    let plan = group_of(&[survivor(1, &[&old]), survivor(2, &[&old]), survivor(5, &[&new])]);
    assert_eq!((plan.forced, plan.set_aside), (forced(&[1, 2, 3, 4], &[5]), ids(&[11, 12])));
    assert!(plan.ahead.is_empty());
}

#[test]
fn a_retired_copy_is_the_last_resort_and_a_newer_unusable_one_is_kept() {
    let (old, new) = (epoch(1, &[1, 2, 3], &[]), epoch(7, &[3, 4, 5], &[]));
    let plan = group_of(&[survivor(1, &[&old]), survivor(2, &[&new])]);
    assert_eq!((plan.nodes, plan.set_aside, plan.ahead), (ids(&[11]), ids(&[12]), ids(&[12])));
}

#[test]
fn a_blank_learner_is_skipped_and_its_id_is_retired() {
    let first = epoch(1, &[1, 2, 3], &[]);
    let plan = decide(&[survivor(1, &[&first]), survivor(4, &[&first])], None).unwrap();
    assert_eq!(plan.groups[0].forced, forced(&[2, 3], &[1]));
    assert!(plan.map.groups[0].pending.is_some_and(|of| of.id == NodeId(4) && of.is_cancelled));
    let why = decide(&[survivor(4, &[&first])], None).unwrap_err();
    assert!(why.contains("group 0 has no usable") && why.contains("loggos restore"), "{why}");
}

#[test]
fn an_unfinished_recovery_is_replaced() {
    let first = epoch(1, &[1, 2, 3], &[4]);
    let mut two = [survivor(1, &[&first]), survivor(2, &[&first])];
    two[0].replicas[0].abandoned = ids(&[3]);
    assert_eq!(group_of(&two).forced, forced(&[3, 4], &[1, 2]));
}

#[test]
fn the_map_depends_on_the_inventories_but_not_on_their_order() {
    let newest = epoch(9, &[1, 2, 8], &[]);
    let mut all = Vec::from_iter((1..=6).map(|id| survivor(id, &[&newest])));
    let plan = decide(&all, None).unwrap();
    assert_eq!((&plan.lost_nodes, plan.map.next_node), (&ids(&[18]), NodeId(19)));
    assert_eq!(plan.map.groups[1].nodes, ids(&[11, 12, 13, 14, 15]));
    assert!(plan.map.settings.is_paused && plan.map.nodes.len() == 6);
    all.reverse();
    assert_eq!(decide(&all, None).unwrap(), plan);
    assert_ne!(decide(&all[1..], None).unwrap().map.cluster, plan.map.cluster);
    all[0].map.cluster = ClusterId(8);
    assert!(decide(&all, None).unwrap_err().contains("different clusters"));
    all[0] = all[1].clone();
    assert!(decide(&all, None).unwrap_err().contains("two inventories"));
}

#[test]
fn only_an_unforced_group_0_proves_that_a_group_never_subscribed() {
    for (count, is_recovered, is_abandoned) in
        [(2, false, true), (1, false, false), (2, true, false)]
    {
        let mut all = [1, 2].map(|id| survivor(id, &[&epoch(1, &[1, 2, 3], &[])]));
        let stage = GroupStage::Subscribing;
        for of in &mut all {
            of.map.groups.push(GroupPlacement { stage, is_recovered, ..Default::default() });
        }
        assert_eq!(decide(&all[..count], None).is_ok(), is_abandoned);
    }
}

#[test]
fn an_added_group_is_abandoned_only_without_survivors_and_before_it_subscribes() {
    let mut one = [survivor(1, &[&epoch(1, &[1, 2, 3], &[])])];
    let stage = |of: &[Inventory]| decide(of, None).ok().map(|plan| plan.map.groups[2].stage);
    one[0].map.groups.push(GroupPlacement { stage: GroupStage::Founding, ..Default::default() });
    assert_eq!(stage(&one), Some(GroupStage::Abandoned));
    one[0].replicas[0].subscribers.push(GroupId(2));
    assert_eq!(stage(&one), None);
    let added = Replica { group: GroupId(2), ..one[0].replicas[0].clone() };
    one[0].replicas.push(added);
    assert_eq!(stage(&one), Some(GroupStage::Subscribing));
}
