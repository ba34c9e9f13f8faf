//! The serving threads of a running node. They mirror `worker.rs` in `loggos-reactor`, without TLS,
//! pipes and clean stops.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Founding, GroupId};
use loggos_io::{Clock, Wait};
use loggos_log::{DataDir, Identity};
use loggos_node::node::{Node, NodeFailure};
use loggos_node::placement::{Board, Lane, LaneStep, Service};
use loggos_node::scheduler::{Scheduler, ThreadLayout};
use loggos_node::server::{ConnectionLimits, Server};
use loggos_node::wire::status::ResourceStatus;

use super::checks::Checker;
use super::plan::Plan;
use crate::checks::Violation;
use crate::machines::clock::NodeClock;
use crate::machines::network::Chunk;
use crate::machines::sim_io::SimIo;
use crate::parts::time::Time;
use crate::plan::{millis, pick};

const CONNECTIONS_MAX: usize = 1024;

/// The parts of the world that a turn uses.
pub(super) struct TurnEnv<'a> {
    pub now: Time,
    pub plan: &'a Plan,
    pub io: &'a mut SimIo,
    pub rng: &'a mut Rng,
    pub checker: &'a mut Checker,
    /// A group whose logs do not finish opening for now.
    pub stalled_group: Option<GroupId>,
}

pub(super) struct Process {
    pub board: Board,
    founding: Option<Founding>,
    layout: ThreadLayout,
    /// One for each thread.
    schedulers: Vec<Scheduler<Chunk>>,
    /// One entry for each group, in order.
    lanes: Vec<Lane>,
    /// The replicas whose logs are being opened, and when each will be ready.
    opening: Vec<(Time, GroupId, Box<Identity>)>,
    /// The board's generation at which every lane was last found settled.
    settled_at: Option<u64>,
}

/// No disk fails in these runs, so a node has no reason to exit.
fn exits(board: &Board, group: GroupId, failure: &NodeFailure) -> Violation {
    Violation::new("exit", format!("node {}, group {group}: {failure}", board.identity().node))
}

impl Process {
    pub(super) fn new(board: Board, io: &mut SimIo, threads: usize) -> Process {
        let Identity { group_count, founding, .. } = board.identity();
        let layout = ThreadLayout::with_spare_threads(group_count, threads);
        io.threads = layout.threads();
        let schedulers = (0..io.threads).map(|at| Scheduler::new(layout.clone(), at)).collect();
        let lanes = (0..group_count).map(|at| Lane::new(GroupId(at), board.clone())).collect();
        let (opening, settled_at) = (Vec::new(), None);
        Process { board, founding, layout, schedulers, lanes, opening, settled_at }
    }

    pub(super) fn replica(&self, group: GroupId) -> Option<&Node> {
        match &self.lanes.get(usize::from(group.0))?.service {
            Service::Replica(server) => Some(server.node()),
            _ => None,
        }
    }

    pub(super) fn is_listening(&self) -> bool {
        !matches!(self.lanes[0].service, Service::None)
    }

    /// Runs each thread's loop once.
    pub(super) fn turn(&mut self, env: &mut TurnEnv<'_>) -> Result<(), Violation> {
        let (now, mut events) = (env.io.now(), Vec::new());
        for (thread, scheduler) in (0..).map(GroupId).zip(&mut self.schedulers) {
            env.io.group = thread;
            scheduler.collect(&mut *env.io).expect("simulated I/O does not fail");
            while let Some(group) = scheduler.next_ready(now) {
                let _span = tracing::info_span!("group", id = group.0).entered();
                let lane = &mut self.lanes[usize::from(group.0)];
                let mut io = scheduler.io_of(group, &mut *env.io);
                let turn = match &mut lane.service {
                    Service::Replica(server) => {
                        let turn = server.turn(&mut io, Wait::No, &mut events);
                        env.checker.on_turn(server.node_mut())?;
                        turn.map(|_| (server.wait(now), server.awaits_threads()))
                    }
                    Service::Forwarder(forwarder) => {
                        forwarder.turn(&mut io).map(|_| (forwarder.wait(now), false))
                    }
                    Service::None => unreachable!("the group is serving"),
                };
                match turn {
                    Ok((wait, awaits)) => scheduler.schedule(group, now, wait, awaits),
                    Err(failure) if lane.survives(&failure) => self.settled_at = None,
                    Err(failure) => return Err(exits(&self.board, group, &failure)),
                }
            }
        }
        if self.founding.is_none() {
            self.founding = self.replica(GroupId(0)).and_then(|of| of.identity().founding.clone());
        }
        if self.settled_at != Some(self.board.generation()) {
            self.review_lanes(env)?;
        }
        Ok(())
    }

    /// When the next turn is due if no network event arrives first.
    pub(super) fn next_turn_at(&self, now: Time, io: &SimIo, clock: &NodeClock) -> Time {
        let timers = self.schedulers.iter().map(|thread| match thread.wait(clock.read(now)) {
            Wait::AtMost(span) if io.inbox.is_empty() => now + clock.true_time(span),
            _ => now,
        });
        let disk = io.disk.next_completion_at().map(|at| Time(at.0));
        timers.chain(disk).chain(self.opening.iter().map(|(at, ..)| *at)).min().unwrap_or(now)
    }

    fn review_lanes(&mut self, env: &mut TurnEnv<'_>) -> Result<(), Violation> {
        for index in self.lanes.len()..self.board.map().map_or(0, |map| map.groups.len()) {
            let added = self.schedulers.iter_mut().find_map(|thread| thread.add_group(index + 1));
            let group = added.expect("every group has a thread");
            self.lanes.push(Lane::new(group, self.board.clone()));
        }
        while let Some(index) = self.opening.iter().position(|(at, ..)| *at <= env.now) {
            let (_, group, replica) = self.opening.remove(index);
            if env.stalled_group == Some(group) {
                self.opening.push((env.now + Duration::from_millis(500), group, replica));
            } else {
                self.start_replica(env, group, &replica)?;
            }
        }
        for index in 0..self.lanes.len() {
            self.review_lane(env, index);
        }
        self.settled_at = self.lanes.iter().all(Lane::is_settled).then(|| self.board.generation());
        Ok(())
    }

    fn review_lane(&mut self, env: &mut TurnEnv<'_>, index: usize) {
        let group = self.lanes[index].group;
        while let Some(step) = self.lanes[index].review(index == 0 || self.founding.is_some()) {
            match step {
                LaneStep::Open(replica) => {
                    let longest_ms = pick(env.rng, &[5, 50, 50, 1000]);
                    self.opening.push((env.now + millis(env.rng, 1, longest_ms), group, replica));
                }
                LaneStep::Forward => {
                    let limits =
                        ConnectionLimits::within(CONNECTIONS_MAX, env.plan.founders.into());
                    self.change_service(env.io, group).forward(env.plan.access(), limits);
                }
                LaneStep::CloseFiles => {
                    env.io.disk.close_folder(&DataDir::group_folder(group));
                    self.lanes[index].on_files_closed();
                }
            }
        }
    }

    fn start_replica(
        &mut self,
        env: &mut TurnEnv<'_>,
        group: GroupId,
        replica: &Identity,
    ) -> Result<(), Violation> {
        let mut options = env.plan.options(replica, group, env.rng.next_u64());
        options.identity.founding = replica.founding.as_ref().or(self.founding.as_ref()).cloned();
        options.audit = true;
        let (pool, lane) = (options.pool.clone(), &mut self.lanes[usize::from(group.0)]);
        match Node::open(&mut *env.io, options) {
            Ok(mut node) => {
                env.checker.on_opened(&mut node)?;
                let server = Server::new(node, pool, env.io.now(), ResourceStatus::default);
                self.change_service(env.io, group).serve(server.with_access(env.plan.access()));
            }
            Err(failure @ NodeFailure::Removed { .. }) if lane.survives_opening(&failure) => {
                env.io.disk.close_folder(&DataDir::group_folder(group));
            }
            Err(failure) => return Err(exits(&self.board, group, &failure)),
        }
        Ok(())
    }

    /// Readies a group for its first or next service, which the caller must then install.
    fn change_service(&mut self, io: &mut SimIo, group: GroupId) -> &mut Lane {
        let scheduler = &mut self.schedulers[usize::from(self.layout.thread_of(group))];
        let lane = &mut self.lanes[usize::from(group.0)];
        scheduler.start(group);
        if !matches!(lane.service, Service::None) {
            scheduler.disconnect(io, group);
        }
        lane
    }
}
