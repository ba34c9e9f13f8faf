//! Gives a settled cluster a fault that does not end, and takes another member from it.
//!
//! Property: while a quorum's records survive and a healthy host can take the replicas, the cluster
//! moves them there and takes appends, although another member stays full, hung or damaged.

use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE};
use loggos_base::rng::Rng;
use loggos_base::{GroupId, Instant, LogConfig, NodeId, Slot};
use loggos_client::Client;
use loggos_log::DataDir;
use loggos_log::inspect::inspect;
use loggos_placement::MapStore;
use loggos_protocol::placement::{ClusterMap, NodeState};
use tokio::time::sleep;

use super::checks::{node_of, voting_nodes};
use super::counts::Count;
use super::plan::{ENTRY_BYTES_MAX, zone};
use super::settling;
use super::workload::Workload;
use super::world::{Shared, World, retry, wait_until_clear};
use crate::checks::Violation;
use crate::machines::client::log_name;
use crate::plan::{millis, pick};

const REPLACED_WITHIN: Duration = Duration::from_mins(3);
/// A rebuild on the same node takes five epochs, which must fit the full voter's reserve of one
/// segment. The smallest simulated segments have 18 blocks, and real ones at least a thousand.
const REBUILD_SEGMENT_BYTES_MIN: u64 = 32 * BLOCK_SIZE as u64;
/// The disk may never fill, for example if the log has been spread to another group.
const BALLAST_RECORDS_MAX: usize = 2000;
const BALLAST_BYTES: usize = ENTRY_BYTES_MAX / 3;

pub(super) async fn run(
    shared: &Shared,
    client: &Client,
    workload: &Workload,
    rng: &mut Rng,
) -> Result<(), Violation> {
    let Some((group, leaver, other)) = choose_victims(&shared.borrow(), rng) else { return Ok(()) };
    let outcomes: &[Count] = if shared.borrow().dispensable().contains(&leaver) {
        &[
            Count::RepairedBesideFull,
            Count::DrainedBesideFull,
            Count::RepairedBesideDamage,
            Count::HungReplaced,
            Count::HungBesideFull,
        ]
    } else if shared.borrow().plan.segment_bytes >= REBUILD_SEGMENT_BYTES_MIN {
        &[Count::RebuiltBesideFull]
    } else {
        return Ok(());
    };
    let outcome = pick(rng, outcomes);
    match outcome {
        Count::HungReplaced | Count::HungBesideFull => {
            if outcome == Count::HungBesideFull {
                fill_disk(shared, client, (group, other), rng).await?;
            }
            shared.borrow_mut().node_mut(leaver).io.disk.stand_still(Instant(u64::MAX / 2));
        }
        Count::RepairedBesideDamage => {
            let mut world = shared.borrow_mut();
            world.crash(other, true, millis(rng, 200, 1000));
            if !flip_chosen_entry(&mut world, group, (leaver, other), rng) {
                return Ok(());
            }
            world.destroy_host_of(leaver);
        }
        Count::RepairedBesideFull => {
            fill_disk(shared, client, (group, other), rng).await?;
            shared.borrow_mut().destroy_host_of(leaver);
        }
        Count::RebuiltBesideFull => {
            fill_disk(shared, client, (group, other), rng).await?;
            shared.borrow_mut().lose_folder(group, leaver, millis(rng, 200, 2000));
        }
        _ => {
            // Without a place for the control group's replica, the drain is rightly refused.
            let map = shared.borrow().map();
            let control = &map.groups[usize::from(map.control_group().0)].nodes;
            if control.contains(&leaver) && !has_spare_host(&map, control, (leaver, Some(other))) {
                return Ok(());
            }
            fill_disk(shared, client, (group, other), rng).await?;
            shared.borrow_mut().node_mut(leaver).may_leave = true;
            let (store, nodes) = (MapStore::new(client, &shared.borrow().map()), [leaver]);
            retry("drain a node beside a full one", || store.drain(&nodes)).await?;
        }
    }
    shared.borrow_mut().note(outcome, format!("node {leaver} must leave, beside node {other}"));
    let is_full = !matches!(outcome, Count::HungReplaced | Count::RepairedBesideDamage);
    let full = is_full.then_some(other);
    wait_until_clear(shared, REPLACED_WITHIN, |world| {
        if outcome == Count::RebuiltBesideFull {
            return find_missing_voter(world, group);
        }
        let (group, _) = world.map().placements().find(|&(group, route)| {
            let mut members = world.checker.group(group).newest().members.iter();
            let may_stay = group == world.map().control_group()
                && !has_spare_host(&world.map(), &route.nodes, (leaver, full));
            route.stage.is_founded() && !may_stay && members.any(|of| node_of(of) == leaver)
        })?;
        Some(format!("group {group} still has a member on node {leaver}"))
    })
    .await?;
    workload.require_progress(shared).await?;

    for id in [leaver, other] {
        let mut world = shared.borrow_mut();
        let now = world.nodes[&id].clock.read(world.now());
        world.node_mut(id).io.disk.set_capacity(u64::MAX);
        world.node_mut(id).io.disk.speed_up(now);
    }
    settling::settle(shared).await
}

/// Says why the group has not got all its voters back yet.
fn find_missing_voter(world: &World, group: GroupId) -> Option<String> {
    let history = world.checker.group(group);
    let intact = history.newest().voters().filter(|voter| !history.lost.contains(&voter.node));
    let (count, wanted) = (intact.count(), usize::from(world.plan.settings.replicas));
    (count < wanted).then(|| format!("group {group} has only {count} intact voters"))
}

/// Whether a healthy host could take the leaver's place. The control group may be on all of them.
fn has_spare_host(
    map: &ClusterMap,
    voters: &[NodeId],
    (leaver, full): (NodeId, Option<NodeId>),
) -> bool {
    let staying = || map.nodes.iter().filter(|of| of.id != leaver && voters.contains(&of.id));
    map.nodes.iter().any(|node| {
        (node.state, node.is_silent) == (NodeState::Active, false)
            && node.id != leaver
            && Some(node.id) != full
            && staying().all(|voter| voter.host != node.host)
    })
}

/// A group, a voter whose replicas have another place if there is one, and a voter in another zone.
fn choose_victims(world: &World, rng: &mut Rng) -> Option<(GroupId, NodeId, NodeId)> {
    let group = GroupId(rng.below(world.plan.groups.into()) as u16);
    let (voters, dispensable) =
        (voting_nodes(world.checker.group(group).newest()), world.dispensable());
    let leaver = *voters.iter().max_by_key(|id| dispensable.contains(id))?;
    let others = voters.into_iter().filter(|id| zone(*id) != zone(leaver));
    // A full node that has a neighbour in its zone is relieved before the second fault.
    let other = others.min_by_key(|id| dispensable.contains(id))?;
    (!world.plan.is_calm).then_some((group, leaver, other))
}

/// Takes the disk's free space. The node usually falls further behind than its reserve would let it
/// catch up. The records for that are never trimmed, so the disk stays full.
async fn fill_disk(
    shared: &Shared,
    client: &Client,
    (group, id): (GroupId, NodeId),
    rng: &mut Rng,
) -> Result<(), Violation> {
    let plan = shared.borrow().plan;
    let name = log_name(3, group, plan.groups);
    let config = LogConfig::named(&name);
    let ballast = client.of_log(retry("create a log", || client.create_log(&config)).await?);
    let used = shared.borrow().nodes[&id].io.disk.used_bytes();
    shared.borrow_mut().node_mut(id).io.disk.set_capacity(used);
    let has_room =
        || shared.borrow().nodes[&id].replica(group).is_some_and(|of| of.log().has_room());
    let mut behind_bytes = pick(rng, &[0, 3, 3, 3]) * plan.segment_bytes;
    for _ in 0..BALLAST_RECORDS_MAX {
        if !has_room() {
            if behind_bytes == 0 {
                break;
            }
            behind_bytes = behind_bytes.saturating_sub(BALLAST_BYTES as u64);
        }
        let append = || {
            // The checks of backups expect every record to differ.
            let (record, log) = (rng.next_u64().to_le_bytes().repeat(BALLAST_BYTES / 8), &ballast);
            async move { log.append(&[record]).await }
        };
        retry("append beside a full disk", append).await?;
    }
    sleep(millis(rng, 0, 2000)).await;
    Ok(())
}

/// Flips a bit in one of the stopped node's recent entries. Its log must show that the slot is
/// chosen, and a voter other than `leaver` must have applied it. Returns whether there is one.
fn flip_chosen_entry(
    world: &mut World,
    group: GroupId,
    (leaver, id): (NodeId, NodeId),
    rng: &mut Rng,
) -> bool {
    let Ok(restarted) = world.nodes[&id].open_copy(&world.plan, group) else { return false };
    let third = world.select(|node| node.id != id && !world.on_host_of(leaver).contains(&node.id));
    let applied = third.iter().filter_map(|id| world.nodes[id].replica(group));
    let applied = applied.map(|replica| replica.watermarks().applied).max().unwrap_or_default();
    let last = applied.min(restarted.watermarks().applied);
    let (slot, mut value) = (Slot(last.0.saturating_sub(rng.below(4))), Vec::new());
    let disk = &mut world.node_mut(id).io.disk;
    drop(inspect(&mut disk.after_power_cut(), &mut |found| {
        if (found.group, found.slot) == (group, slot) {
            value = found.value.to_vec();
        }
    }));
    let folder = DataDir::group_folder(group);
    for file in disk.file_names().into_iter().filter(|name| name.starts_with(&folder)) {
        let bytes = disk.file_bytes(&file).expect("it has been listed");
        let holds = |at: &usize| {
            bytes[*at..].get(ENTRY_HEADER_SIZE..).is_some_and(|rest| rest.starts_with(&value))
        };
        if let Some(at) =
            (0..bytes.len()).step_by(BLOCK_SIZE).find(holds).filter(|_| !value.is_empty())
        {
            let within = rng.below((ENTRY_HEADER_SIZE + value.len()) as u64);
            disk.flip_at(&file, at as u64 + within, rng.below(8) as u32);
            return true;
        }
    }
    false
}
