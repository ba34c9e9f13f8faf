//! Runs a node's production agent on its simulated disk, and crashes the node between disk calls.

use std::pin::pin;

use loggos_base::NodeId;
use loggos_io::{Disk, Storage};
use loggos_node::placement::{Board, Keeper};
use loggos_placement::agent::{self, AgentOptions, Machine};
use loggos_protocol::placement::GroupStage;
use loggos_testkit::disk::{DiskOptions, SimDisk};

use super::counts::Count;
use super::plan::zone;
use super::world::{Shared, World};
use crate::machines::node::draw_incarnation;
use crate::plan::{millis, pick};

struct SimMachine {
    shared: Shared,
    id: NodeId,
}

/// Whether the keeper is likely to change its inventory soon. Otherwise it only stores maps.
fn has_work(board: &Board, node: NodeId) -> bool {
    board.map().is_none_or(|map| {
        let held = board.replicas();
        map.placements().any(|(group, route)| {
            let is_wanted = route.pending.is_some_and(|plan| plan.to == Some(node));
            let is_held = held.iter().any(|of| of.group == group);
            if route.nodes.contains(&node) {
                route.stage == GroupStage::Founding
            } else {
                is_wanted || is_held
            }
        })
    })
}

impl Machine for SimMachine {
    fn with_storage<T>(&mut self, work: impl FnOnce(&mut dyn Storage) -> T) -> T {
        let (mut borrowed, id) = (self.shared.borrow_mut(), self.id);
        let world = &mut *borrowed;
        let Some(board) = world.nodes[&id].board() else {
            // The node crashed in an earlier call, and this task has not yielded since.
            let mut unpowered = SimDisk::new(0, DiskOptions::default());
            unpowered.lose_power_in(0);
            return work(&mut unpowered);
        };
        if world.keeper_crashes > 0 && world.rng.below(4) == 0 && has_work(board, id) {
            let calls_max = pick(&mut world.rng, &[15, 30, 100]);
            let calls = world.rng.below(calls_max) as u32;
            world.node_mut(id).io.disk.lose_power_in(calls);
        }
        let result = work(&mut world.node_mut(id).io.disk);
        if world.node_mut(id).io.disk.take_power_failure() {
            world.keeper_crashes -= 1;
            world.note(Count::KeeperInterrupted, format!("node {id}"));
            let (loses_power, span) = (world.rng.below(3) > 0, millis(&mut world.rng, 200, 1000));
            world.crash(id, loses_power, span);
        }
        result
    }

    fn free_bytes(&mut self) -> u64 {
        self.shared.borrow().nodes[&self.id].io.disk.free_bytes().unwrap_or(0).min(1 << 40)
    }

    fn random(&mut self) -> u128 {
        draw_incarnation(&mut self.shared.borrow_mut().rng).0
    }
}

/// Starts the node's agent. It stands still while the node is paused, and ends with its process.
pub(super) fn start(shared: &Shared, world: &mut World, id: NodeId, keeper: Keeper) {
    let (host, zone) = (Some(world.plan.host(id)), Some(zone(id)));
    let client = world.client_options(Some(id));
    let options = AgentOptions { client, targets: Vec::new(), host, zone };
    let (machine, node) = (SimMachine { shared: shared.clone(), id }, world.node_mut(id));
    let mut paused = node.paused.subscribe();
    let task = async move {
        let mut running = pin!(agent::run(keeper, machine, options));
        loop {
            let is_paused = *paused.borrow_and_update();
            let has_ended = tokio::select! {
                biased;
                changed = paused.changed() => changed.is_err(),
                () = &mut running, if !is_paused => true,
            };
            if has_ended {
                return;
            }
        }
    };
    let span = tracing::info_span!("agent", node = id.0);
    node.agent = Some(tokio::task::spawn_local(tracing::Instrument::instrument(task, span)));
}
