//! Runs the world's events in step with the runtime's paused clock, and connects the tasks of
//! clients and agents to the simulated network.

use std::pin::pin;
use std::time::Duration;

use loggos_base::NodeId;
use tokio::time::{Instant, sleep_until};

use super::agent;
use super::checks::ensure;
use super::hints::Hints;
use super::plan::{CLIENT_ENDPOINT, NODES_MAX, endpoints};
use super::process::TurnEnv;
use super::world::{Shared, World, WorldEvent};
use crate::checks::Violation;
use crate::machines::cluster::deliveries;
use crate::machines::network::Delivery;
use crate::parts::coverage::Coverage;
use crate::parts::time::Time;

/// A run with more events than this has a node that never sleeps.
const EVENTS_MAX: u64 = 20_000_000;
const WAKE_DELAY: Duration = Duration::from_micros(50);
const IDLE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Driver {
    hints: Hints,
    /// The network's counters, which these runs do not report.
    coverage: Coverage,
    events: u64,
}

/// Runs until the first violation.
pub(super) async fn run(shared: &Shared) -> Result<(), Violation> {
    let (began, wake) = (Instant::now(), shared.borrow().wake.clone());
    let mut driver = Driver::default();
    let mut timer = pin!(sleep_until(began));
    loop {
        let next = driver.advance(shared, Time(began.elapsed().as_nanos() as u64))?;
        let deadline = began + Duration::from_nanos(next.0);
        if deadline != timer.deadline() {
            timer.as_mut().reset(deadline);
        }
        tokio::select! {
            biased;
            () = wake.notified() => {}
            () = &mut timer => {}
        }
    }
}

impl Driver {
    /// Does everything that is due by `now`, and returns when to go on.
    fn advance(&mut self, shared: &Shared, now: Time) -> Result<Time, Violation> {
        let mut borrowed = shared.borrow_mut();
        let world = &mut *borrowed;
        while world.schedule.next_at().is_some_and(|at| at <= now) {
            self.step(world)?;
            self.deliver(world)?;
        }
        world.schedule.pass_until(now);
        for id in (1..=world.nodes.len() as u16).map(NodeId) {
            review_board(shared, world, id)?;
        }
        let agents = world.nodes.values().map(|node| (endpoints(node.id)[1], &node.agent_net));
        for (endpoint, net) in agents.chain([(CLIENT_ENDPOINT, &world.client_net)]) {
            for command in net.take_commands() {
                self.hints.on_command(&command);
                world.network.command(&mut world.schedule, endpoint, command);
            }
        }
        self.deliver(world)?;
        Ok(world.schedule.next_at().unwrap_or(now + IDLE_MAX))
    }

    fn step(&mut self, world: &mut World) -> Result<(), Violation> {
        self.events += 1;
        ensure!(self.events < EVENTS_MAX, "bounds", "the run exceeds {EVENTS_MAX} events");
        match world.schedule.pop().expect("an event is due") {
            WorldEvent::Network(event) => {
                world.network.on_event(&mut world.schedule, event, &mut self.coverage);
            }
            WorldEvent::Turn(id, number) => take_turn(world, id, number)?,
            WorldEvent::Start(id) => start_node(world, id)?,
            WorldEvent::Resume(id) => {
                world.nodes[&id].paused.send_replace(false);
                world.nodes[&id].agent_net.set_paused(false);
                world.network.set_paused(&mut world.schedule, endpoints(id)[0], false);
                schedule_turn(world, id, Time(0));
            }
            WorldEvent::Heal(links) => {
                for (from, to) in links {
                    world.network.heal(&mut world.schedule, from, to);
                }
            }
        }
        Ok(())
    }

    fn deliver(&mut self, world: &mut World) -> Result<(), Violation> {
        let (mut all, now) = (world.network.take_deliveries(), world.now());
        for Delivery { host, event } in all.drain(..) {
            deliveries::record(&mut world.trace, now, host, &event);
            let id = NodeId(host.0 % NODES_MAX + 1);
            if host.0 >= NODES_MAX {
                self.hints.on_event(&event, &mut world.checker)?;
                let is_agent = host != CLIENT_ENDPOINT;
                let net = if is_agent { &world.nodes[&id].agent_net } else { &world.client_net };
                net.on_event(event);
            } else if world.nodes[&id].process.is_some() {
                world.node_mut(id).io.inbox.push(event);
                schedule_turn(world, id, now);
            }
        }
        world.network.recycle(all);
        Ok(())
    }
}

/// Schedules a turn at `at`, or soon if that has passed.
fn schedule_turn(world: &mut World, id: NodeId, at: Time) {
    let at = at.max(world.now() + WAKE_DELAY);
    if let Some((at, number)) = world.node_mut(id).turns.plan(at) {
        world.schedule.at(at, WorldEvent::Turn(id, number));
    }
}

fn start_node(world: &mut World, id: NodeId) -> Result<(), Violation> {
    let _span = tracing::info_span!("node", id = id.0).entered();
    if let Some(node) = world.nodes.get_mut(&id).filter(|node| !node.is_destroyed) {
        node.start(&mut world.rng, world.wake.clone())
            .map_err(|error| Violation::new("exit", format!("node {id} cannot start: {error}")))?;
        for endpoint in endpoints(id) {
            world.network.power_on(&mut world.schedule, endpoint);
        }
    }
    Ok(())
}

fn take_turn(world: &mut World, id: NodeId, number: u64) -> Result<(), Violation> {
    let (now, stalled_group) = (world.now(), world.stalled_group);
    let World { plan, rng, checker, nodes, network, schedule, .. } = &mut *world;
    let node = nodes.get_mut(&id).expect("the node has been added");
    let is_due = node.turns.begin(number) && !*node.paused.borrow();
    let Some(process) = node.process.as_mut().filter(|_| is_due) else { return Ok(()) };
    let _span = tracing::info_span!("node", id = id.0).entered();
    node.io.begin_turn(now, node.clock.read(now));
    process.turn(&mut TurnEnv { now, plan, io: &mut node.io, rng, checker, stalled_group })?;
    node.io.end_turn(now);
    network.set_listening(node.io.port.host, process.is_listening());
    for command in node.io.port.take_commands() {
        network.command(&mut *schedule, node.io.port.host, command);
    }
    let next = process.next_turn_at(now, &node.io, &node.clock);
    schedule_turn(world, id, next);
    Ok(())
}

/// Checks a board that is new or has changed, wakes its node, and starts its agent when it is due.
fn review_board(shared: &Shared, world: &mut World, id: NodeId) -> Result<(), Violation> {
    let World { plan, nodes, checker, .. } = &mut *world;
    let node = &nodes[&id];
    let has_panicked = node.agent.as_ref().is_some_and(|task| task.is_finished());
    ensure!(!has_panicked, "panic", "the agent of node {id} has panicked");
    let (generation, before) = node.checked;
    let Some(board) = node.board().filter(|of| Some(of.generation()) != generation).cloned() else {
        return Ok(());
    };
    let version = board.map().map_or(0, |map| map.version);
    ensure!(version >= before, "map", "node {id} goes back from version {before} to {version}");
    board.map().map_or(Ok(()), |map| checker.on_map(map))?;
    for stored in board.identity().replicas.unwrap_or_default() {
        let restart = |voter: NodeId| nodes[&voter].open_copy(plan, stored.group);
        checker.on_stored(&stored, node.has_files(stored.group), &restart)?;
    }
    world.node_mut(id).checked = (Some(board.generation()), version);
    if let Some(keeper) = world.node_mut(id).keeper.take_if(|_| board.is_placed()) {
        agent::start(shared, world, id, keeper);
    }
    schedule_turn(world, id, Time(0));
    Ok(())
}
