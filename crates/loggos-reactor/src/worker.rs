//! A serving thread. It opens its groups' logs on helper threads, and then runs their servers.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::Sender;
use std::sync::{Arc, PoisonError};

use loggos_base::{GroupId, NodeId};
use loggos_io::{Channel, Net, Wait};
use loggos_log::{DataDir, Identity};
use loggos_node::node::NodeFailure;
use loggos_node::placement::{Lane, LaneStep, Service};
use loggos_node::scheduler::Scheduler;
use loggos_node::server::Turn;
use loggos_security::{Secured, TlsLayer};
use loggos_sys::shared::{DrainStatus, MigrationEndpoint, Offloaded, Waker};
use tracing::{error, info, warn};

use crate::RunError;
use crate::assembly::{Assembly, Opened};
use crate::backend::{Backend, BackendSetup};
use crate::division::Division;
use crate::pipes::{Piped, ServedPipes};

/// How many logs of one thread are opened at a time.
const OPENING_MAX: usize = 4;

pub(crate) enum Progress {
    /// A thread besides the first is about to start.
    ThreadAdded,
    Running(Running),
    /// A group has begun to serve. Group 0 also listens at this address.
    Serving(Option<SocketAddr>),
    StopAsked,
    /// The thread with this index has ended.
    Ended(u16, Result<(), RunError>),
}

/// A thread whose backend has started.
pub(crate) struct Running {
    pub thread: u16,
    pub waker: Waker,
    /// The I/O that the thread is still waiting for after leaving its loop.
    pub drain_status: DrainStatus,
}

/// Starts the threads of the first `groups` groups, unless they have been started.
pub(crate) fn start_threads<B: Backend>(
    assembly: &Arc<Assembly>,
    groups: usize,
    progress: &Sender<Progress>,
) -> Result<(), RunError> {
    let mut unstarted = assembly.unstarted.lock().unwrap_or_else(PoisonError::into_inner);
    let due = unstarted.partition_point(|(thread, _)| usize::from(*thread) < groups);
    for (thread, endpoint) in unstarted.drain(..due) {
        if thread > 0 {
            drop(progress.send(Progress::ThreadAdded));
        }
        let (shared, progress) = (assembly.clone(), progress.clone());
        let builder = std::thread::Builder::new().name(format!("loggos-group-{thread}"));
        let spawned = builder.spawn(move || run::<B>(shared, thread, endpoint, &progress));
        spawned.inspect_err(|_| assembly.fail()).map_err(RunError::Thread)?;
    }
    Ok(())
}

/// The main function of a serving thread. Send errors on `progress` are ignored, because the
/// supervisor stops listening once the node has failed.
fn run<B: Backend>(
    assembly: Arc<Assembly>,
    thread: u16,
    endpoint: MigrationEndpoint,
    progress: &Sender<Progress>,
) {
    let mut worker = None;
    let serve =
        || worker.insert(Worker::<B>::start(&assembly, thread, endpoint, progress)?).serve();
    let result =
        catch_unwind(AssertUnwindSafe(serve)).unwrap_or(Err(RunError::Panicked(GroupId(thread))));
    // A stop does not wait for logs that are still being opened: that may take minutes.
    let _opening = worker.as_mut().map(|worker| std::mem::take(&mut worker.opening));
    // Dropping the backend waits for the disk. A failure is reported first, in case that hangs.
    if result.is_ok() {
        drop(worker.take());
    } else {
        assembly.fail();
    }
    drop(assembly);
    drop(progress.send(Progress::Ended(thread, result)));
}

struct Group<C> {
    lane: Lane,
    /// Only a replica has pipes.
    pipes: Option<ServedPipes>,
    tls: TlsLayer<C>,
    /// The division of the budgets that the current service has been given.
    division: Option<Division>,
}

struct Worker<'a, B: Backend> {
    assembly: Arc<Assembly>,
    progress: &'a Sender<Progress>,
    thread: u16,
    scheduler: Scheduler<B::Chunk>,
    /// The groups, ordered by their index on this thread.
    groups: Vec<Group<B::Chunk>>,
    /// The layer from which those of this thread's groups are made.
    tls: TlsLayer<B::Chunk>,
    opening: Vec<(GroupId, Offloaded<Opened>)>,
    /// The board's generation at which every lane was last found settled.
    settled_at: Option<u64>,
    /// The address at which the node listens, until the node has been reported as ready.
    unannounced: Option<SocketAddr>,
    waker: Waker,
    io: B,
}

impl<'a, B: Backend> Worker<'a, B> {
    fn start(
        assembly: &Arc<Assembly>,
        thread: u16,
        endpoint: MigrationEndpoint,
        progress: &'a Sender<Progress>,
    ) -> Result<Self, RunError> {
        let Assembly { plan, layout, wakers, .. } = &**assembly;
        plan.host.on_thread_start();
        if let Some(&core) = plan.pin.get(usize::from(thread))
            && !core_affinity::set_for_current(core_affinity::CoreId { id: core })
        {
            warn!(core, thread, "failed to pin a thread to its core; it will run on any core");
        }
        let groups = layout.groups_of(thread);
        let (io, waker, drain_status) = B::start(BackendSetup {
            data: &plan.data,
            lock: &plan.lock,
            options: plan.backend.clone(),
            groups: groups.len().max(1),
            connections_max: plan.group_connections_max * groups.len().max(1),
            queue_bytes: crate::socket_queue_bytes(&plan.client_memory),
            endpoint,
        })?;
        wakers[usize::from(thread)].get_or_init(|| waker.clone());
        drop(progress.send(Progress::Running(Running {
            thread,
            waker: waker.clone(),
            drain_status,
        })));
        let tls = TlsLayer::new(plan.tls.clone());
        Ok(Worker {
            assembly: assembly.clone(),
            progress,
            thread,
            scheduler: Scheduler::new(layout.clone(), thread),
            groups: groups
                .map(|group| Group {
                    lane: Lane::new(group, assembly.board.clone()),
                    pipes: None,
                    tls: tls.for_group(group),
                    division: None,
                })
                .collect(),
            tls,
            settled_at: None,
            unannounced: None,
            opening: Vec::new(),
            waker,
            io,
        })
    }

    /// Serves until every group has shut down, or the node fails.
    fn serve(&mut self) -> Result<(), RunError> {
        let (mut events, mut socket_events) = (Vec::new(), Vec::new());
        while !self.scheduler.has_stopped() && !self.assembly.has_failed() {
            if self.settled_at != Some(self.assembly.board.generation())
                && !self.scheduler.is_stopping()
            {
                self.review_lanes()?;
            }
            let Worker { assembly, scheduler, groups, io, thread, settled_at, .. } = self;
            scheduler
                .collect(io)
                .map_err(|why| failed(GroupId(*thread), NodeFailure::Ring(why)))?;
            let now = io.now();
            for Group { lane, pipes, .. } in &*groups {
                if pipes.as_ref().is_some_and(ServedPipes::need_turn) {
                    scheduler.schedule(lane.group, now, Wait::No, false);
                }
            }
            while let Some(group) = scheduler.next_ready(now) {
                let Group { lane, pipes, tls, .. } = &mut groups[assembly.layout.index_of(group)];
                let mut own = scheduler.io_of(group, io);
                let mut secured = Secured::new(&mut own, tls);
                let (turn, wait, awaits_threads) = match (&mut lane.service, &mut *pipes) {
                    (Service::Replica(server), Some(pipes)) => {
                        let mut piped =
                            Piped { io: &mut secured, pipes, socket_events: &mut socket_events };
                        let turn = server.turn(&mut piped, Wait::No, &mut events);
                        let is_due = turn.is_err() || pipes.need_turn();
                        let wait = if is_due { Wait::No } else { server.wait(now) };
                        (turn, wait, server.awaits_threads())
                    }
                    (Service::Forwarder(forwarder), _) => {
                        (forwarder.turn(&mut secured), forwarder.wait(now), false)
                    }
                    _ => unreachable!("the group is serving"),
                };
                match turn {
                    Ok(Turn::Continue) => {
                        scheduler.schedule(group, now, tls.limit_wait(now, wait), awaits_threads);
                    }
                    Err(failure) if !lane.survives(&failure) => return Err(failed(group, failure)),
                    Err(_) if !scheduler.is_stopping() => *settled_at = None,
                    Ok(Turn::Stop) | Err(_) => {
                        if pipes.take().is_some() {
                            info!(%group, "stopping");
                        }
                        scheduler.stop(group);
                        scheduler.connections(group).for_each(|conn| Net::close(io, conn));
                    }
                }
            }
        }
        match self.groups.iter().filter(|group| !group.lane.is_settled()).count() {
            0 => {}
            opening => {
                info!(opening, "exiting while some groups are still opening their logs")
            }
        }
        Ok(())
    }

    /// Starts the replicas whose logs are open, and does what each lane asks for.
    #[cold]
    fn review_lanes(&mut self) -> Result<(), RunError> {
        let Assembly { board, agent, plan, .. } = &*self.assembly;
        let generation = board.generation();
        if board.is_placed() {
            agent.start(&plan.data, &plan.agent)?;
        } else if board.wants_courier() {
            agent.start_courier(board, &plan.agent)?;
        }
        let division = Division::of(board);
        let group_count = division.map_or(0, |division| division.groups);
        start_threads::<B>(&self.assembly, group_count, self.progress)?;
        while let Some(group) = self.scheduler.add_group(group_count) {
            let (lane, tls) = (Lane::new(group, board.clone()), self.tls.for_group(group));
            self.groups.push(Group { lane, pipes: None, tls, division: None });
        }
        while let Some(at) = self.opening.iter().position(|(_, opening)| opening.is_done()) {
            let (group, opening) = self.opening.remove(at);
            self.start_replica(group, opening.join())?;
        }
        (0..self.groups.len()).try_for_each(|index| self.review_lane(index))?;
        division.into_iter().for_each(|division| self.divide_budgets(division));
        if let Some(address) = self.unannounced.take_if(|_| !self.assembly.board.is_opening()) {
            drop(self.progress.send(Progress::Serving(Some(address))));
        }
        self.settled_at = self.groups.iter().all(|of| of.lane.is_settled()).then_some(generation);
        Ok(())
    }

    fn divide_budgets(&mut self, division: Division) {
        if self.groups.iter().all(|group| group.division == Some(division)) {
            return;
        }
        let connections = self.assembly.connections_max(division) * self.groups.len();
        let logs = self.groups.iter().filter(|group| group.pipes.is_some()).count();
        if let Err(error) = self.io.grow(logs.max(1), connections) {
            warn!(%error, "failed to add disk workers, so commits may be slower");
        }
        for group in &mut self.groups {
            if group.division.replace(division) != Some(division) {
                self.assembly.apply_division(&mut group.lane, division);
            }
        }
    }

    fn review_lane(&mut self, index: usize) -> Result<(), RunError> {
        let (assembly, group) = (self.assembly.clone(), self.groups[index].lane.group);
        let may_open = self.opening.len() < OPENING_MAX && assembly.may_open(group);
        while let Some(step) = self.groups[index].lane.review(may_open) {
            match step {
                LaneStep::Open(replica) => self.open(group, replica)?,
                LaneStep::Forward => {
                    let map = assembly.board.map();
                    let nodes = map.iter().flat_map(|map| &map.nodes);
                    let nodes = Vec::from_iter(nodes.map(|node| (node.id, node.address.clone())));
                    let (access, limits) = (&assembly.plan.access, assembly.connection_limits());
                    self.change_service(group, &nodes)?.lane.forward(access.clone(), limits);
                }
                LaneStep::CloseFiles => {
                    self.io.close_folder(&DataDir::group_folder(group));
                    self.groups[index].lane.on_files_closed();
                }
            }
        }
        Ok(())
    }

    fn open(&mut self, group: GroupId, replica: Box<Identity>) -> Result<(), RunError> {
        let (name, assembly) = (format!("loggos-open-{group}"), self.assembly.clone());
        let open = move || assembly.open(group, &replica);
        #[allow(unsafe_code)]
        // SAFETY: a freshly opened replica holds only memory and files, so it is not tied to the
        // thread that built it.
        let opening = unsafe { Offloaded::start(name, self.waker.clone(), open) };
        self.opening.push((group, opening.map_err(RunError::Thread)?));
        Ok(())
    }

    fn start_replica(&mut self, group: GroupId, opened: Opened) -> Result<(), RunError> {
        let lane = &mut self.groups[self.assembly.layout.index_of(group)].lane;
        let (node, files) = match opened {
            Err(error) if lane.survives_opening(&error) => return Ok(()),
            opened => opened?,
        };
        self.io.adopt_files(files);
        let (plan, members) = (&self.assembly.plan, node.identity().members.clone());
        let server = self.assembly.server(node, self.io.measure(), self.waker.clone());
        let channel =
            plan.tls.as_ref().map_or(Channel::Plain, |_| Channel::Node(plan.identity.node));
        let pipes = ServedPipes::start(&plan.pipes, group, channel, self.waker.clone());
        let own = self.change_service(group, &members)?;
        own.pipes = Some(pipes);
        own.lane.serve(server);
        Ok(())
    }

    /// Readies a group for its first or next service, which the caller must then install.
    fn change_service(
        &mut self,
        group: GroupId,
        members: &[(NodeId, String)],
    ) -> Result<&mut Group<B::Chunk>, RunError> {
        let (own, plan) =
            (&mut self.groups[self.assembly.layout.index_of(group)], &self.assembly.plan);
        self.scheduler.start(group);
        own.division = None;
        if !matches!(own.lane.service, Service::None) {
            self.scheduler.disconnect(&mut self.io, group);
            (own.pipes, own.tls) = (None, own.tls.for_group(group));
            return Ok(own);
        }
        // Listen only now. While the log was opening, connections were refused at once, so clients
        // could try another node.
        let listen = || plan.host.listen(members, &mut |address| self.io.listen(address));
        let address = (group == GroupId(0)).then(listen).transpose()?;
        let (cluster, node) = (&plan.identity.cluster, plan.identity.node);
        let listening = address.map(tracing::field::display);
        info!(%cluster, %node, %group, listening, io = plan.io.name(), "serving");
        // A rolling restart must not go on while this node's replicas are still opening.
        let is_ready = !self.assembly.board.is_opening();
        self.unannounced = self.unannounced.or(address.filter(|_| !is_ready));
        drop(self.progress.send(Progress::Serving(address.filter(|_| is_ready))));
        Ok(own)
    }
}

#[cold]
fn failed(group: GroupId, failure: NodeFailure) -> RunError {
    error!(
        %group, %failure,
        "the node is stopping; the outcome of unanswered requests is unknown to their clients"
    );
    RunError::Group(group, failure)
}
