//! Injects faults. They overlap freely, except that data is destroyed only while every group can
//! afford to lose a replica.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, NodeId};
use loggos_client::Client;
use loggos_paxos::Role;
use loggos_protocol::placement::{GroupStage, MoveReason};
use tokio::time::{Instant, sleep};

use super::checks::{node_of, voting_nodes};
use super::counts::Count;
use super::plan::zone;
use super::workload::Workload;
use super::world::{Shared, World, wait_until_clear};
use crate::checks::Violation;
use crate::plan::{Stream, millis, pick};

pub(super) async fn run(shared: &Shared, workload: &Workload) -> Result<(), Violation> {
    let (plan, began) = (shared.borrow().plan, Instant::now());
    let rng = &mut Stream::Faults.rng(plan.seed);
    let pause_ms_max = pick(rng, &[2_000, 5_000, 10_000]);
    while began.elapsed() < plan.fault_duration() {
        sleep(millis(rng, 100, pause_ms_max)).await;
        match rng.below(12) {
            0 => {
                // Prefer a moment at which the outage leaves the nodes with different maps.
                let spreading = wait_until_clear(shared, Duration::from_secs(2), |world| {
                    let newest = world.map().version;
                    let behind = world.select(|node| node.checked.1 < newest);
                    behind.is_empty().then(|| "all nodes have the newest map".to_owned())
                });
                drop(spreading.await);
                stop_control_group(&mut shared.borrow_mut(), rng);
                workload.require_progress(shared).await?;
                // Leave the agents time to give up on their reports, and to ask others for maps.
                sleep(millis(rng, 0, 4000)).await;
                shared.borrow_mut().stalled_group = None;
            }
            1 | 2 => {
                if wait_until_clear(shared, Duration::from_secs(6), find_weak_group).await.is_ok() {
                    destroy_data(&mut shared.borrow_mut(), rng);
                }
            }
            _ => strike(&mut shared.borrow_mut(), rng),
        }
    }
    Ok(())
}

/// Aims a few crashes at groups that are being founded or are subscribing. Those stages are too
/// short for the other faults to hit often.
pub(super) async fn strike_new_groups(shared: &Shared) {
    let (plan, began) = (shared.borrow().plan, Instant::now());
    let rng = &mut Stream::Targeted.rng(plan.seed);
    let (mut stages, mut strikes) = (BTreeMap::new(), 0);
    while strikes < plan.added_groups && began.elapsed() < plan.fault_duration() {
        sleep(Duration::from_millis(100)).await;
        let mut world = shared.borrow_mut();
        let map = world.map();
        for (group, route) in map.placements() {
            if stages.insert(group, route.stage) == Some(route.stage) {
                continue;
            }
            let targets = match (route.stage, rng.below(4)) {
                // A founder that restarts before it sees the map never creates its replica.
                (GroupStage::Founding, 0) => world
                    .select(|node| route.nodes.contains(&node.id) && node.checked.1 < map.version),
                (GroupStage::Founding, 1) => vec![pick(rng, &route.nodes)],
                (GroupStage::Subscribing, 0 | 1) => {
                    leaders(&world, pick(rng, &[GroupId(0), map.control_group(), group]))
                }
                _ => continue,
            };
            strikes += 1;
            world.note(Count::NewGroupStruck, format!("group {group} is {}", route.stage.name()));
            for id in targets {
                world.crash(id, rng.below(2) == 0, millis(rng, 200, 2000));
            }
        }
    }
}

/// Delivers old mail again, as a courier does after a long pause. A prompt repetition would be
/// harmless even if it were applied.
pub(super) async fn repeat_mail(shared: &Shared, client: &Client) -> Infallible {
    let mut rng = shared.borrow_mut().fork_rng();
    loop {
        sleep(millis(&mut rng, 100, 3000)).await;
        let count = shared.borrow().checker.deliveries.len();
        if count > 0 {
            let index = rng.below(count as u64) as usize;
            let (to, delivery) = shared.borrow_mut().checker.deliveries.swap_remove(index);
            if client.of_group(to).ask_mail(delivery).await.is_ok() {
                shared.borrow_mut().checker.journal.count(Count::MailRepeated);
            }
        }
    }
}

fn leaders(world: &World, group: GroupId) -> Vec<NodeId> {
    world.select(|node| node.replica(group).is_some_and(|of| of.role() == Role::Leader))
}

/// Injects a fault that ends by itself. It prefers the controller and the nodes of pending moves.
fn strike(world: &mut World, rng: &mut Rng) {
    let (all, map) = (world.select(|_| true), world.map());
    let controllers = leaders(world, map.control_group());
    let mut targets = [&controllers[..], &[pick(rng, &all), pick(rng, &all)][..]].concat();
    for (group, route) in map.placements() {
        if let Some(plan) = route.pending {
            targets.extend(leaders(world, group).into_iter().chain(plan.from).chain(plan.to));
        }
    }
    let (target, longest_ms) = (pick(rng, &targets), pick(rng, &[1_000, 4_000, 15_000]));
    let span = millis(rng, 200, longest_ms);
    match rng.below(12) {
        0..=2 => world.crash(target, rng.below(2) == 0, span),
        3 => all.iter().for_each(|id| world.crash(*id, true, millis(rng, 200, 2000))),
        4 | 5 => world.pause(target, false, span),
        6 | 7 => controllers.iter().for_each(|id| world.pause(*id, true, millis(rng, 3000, 9000))),
        8..=10 => {
            // Some nodes may be on neither side, and reach both.
            let inside = world.select(|node| node.id == target || rng.below(5) == 0);
            let outside = world.select(|node| !inside.contains(&node.id) && rng.below(8) > 0);
            world.cut(&inside, &outside, rng.below(4) > 0, span);
        }
        _ => {
            world.note(Count::ZoneOutage, zone(target));
            let (inside, outside): (Vec<NodeId>, Vec<NodeId>) =
                all.into_iter().partition(|id| zone(*id) == zone(target));
            if rng.below(2) == 0 {
                world.cut(&inside, &outside, true, span);
            } else {
                inside.iter().for_each(|id| world.crash(*id, true, span));
            }
        }
    }
}

/// Restarts a majority of the control group's voters, and keeps that group's logs from opening.
/// The other groups regain their quorums, even where they share all their nodes with it.
fn stop_control_group(world: &mut World, rng: &mut Rng) {
    let control = world.plan.control_group();
    let mut voters = voting_nodes(world.checker.group(control).newest());
    for _ in 0..(voters.len() - 1) / 2 {
        voters.remove(rng.below(voters.len() as u64) as usize);
    }
    world.stalled_group = Some(control);
    world.note(Count::ControlOutage, format!("its logs do not open on {voters:?}"));
    for id in voters {
        world.crash(id, rng.below(2) == 0, millis(rng, 200, 1000));
    }
}

/// Names a group that might not survive the loss of a replica. A repair may leave it two voters.
fn find_weak_group(world: &World) -> Option<String> {
    let map = world.map();
    let (weak, _) = map.placements().find(|&(group, route)| {
        let chosen = world.checker.group(group).newest();
        let is_whole = chosen.members.iter().all(|member| {
            let held = world.replica(group, member).map(|of| of.kept_slots().holdings().held);
            held.is_some_and(|held| held >= chosen.epoch || !member.votes)
        });
        let is_repairing = route.pending.is_some_and(|plan| plan.reason == MoveReason::Repair);
        route.stage.is_founded() && (!is_whole || is_repairing || chosen.voters().count() < 3)
    })?;
    Some(format!("group {weak} has no replica to spare"))
}

/// Destroys a host, or the folder of one member.
fn destroy_data(world: &mut World, rng: &mut Rng) {
    let dispensable = world.dispensable();
    if dispensable.is_empty() || rng.below(2) == 0 {
        let map = world.map();
        let founded = map.placements().filter(|(_, route)| route.stage.is_founded());
        let (group, _) = pick(rng, &Vec::from_iter(founded));
        let members = &world.checker.group(group).newest().members;
        let id = node_of(pick(rng, &Vec::from_iter(members)));
        world.lose_folder(group, id, millis(rng, 200, 2000));
        return;
    }
    world.destroy_host_of(pick(rng, &dispensable));
}
