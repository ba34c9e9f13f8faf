//! A serving thread. It opens its groups' logs on helper threads, and then runs their servers.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::Sender;

use loggos_base::GroupId;
use loggos_io::{Channel, Net, Wait};
use loggos_node::node::NodeFailure;
use loggos_node::scheduler::Scheduler;
use loggos_node::server::{Server, Turn};
use loggos_security::{Secured, TlsLayer};
use loggos_sys::shared::{DrainStatus, MigrationEndpoint, Offloaded, Waker};
use tracing::{error, info, warn};

use crate::RunError;
use crate::assembly::{Assembly, Opened};
use crate::backend::{Backend, BackendSetup};
use crate::pipes::{Piped, ServedPipes};

/// How many logs of one thread are opened at a time.
const OPENING_MAX: usize = 4;

pub(crate) enum Progress {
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

/// The main function of a serving thread. Send errors on `progress` are ignored, because the
/// supervisor stops listening once the node has failed.
pub(crate) fn run<B: Backend>(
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

/// A group's server and pipes, once its log is open, and the encryption of its connections.
type Group<C> = (Option<Box<Server>>, Option<ServedPipes>, TlsLayer<C>);

struct Worker<'a, B: Backend> {
    assembly: Arc<Assembly>,
    progress: &'a Sender<Progress>,
    thread: u16,
    scheduler: Scheduler<B::Chunk>,
    /// The groups, ordered by their index on this thread.
    groups: Vec<Group<B::Chunk>>,
    unopened: VecDeque<GroupId>,
    opening: Vec<Offloaded<Opened>>,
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
        let unopened = VecDeque::from_iter(layout.groups_of(thread));
        let (io, waker, drain_status) = B::start(BackendSetup {
            data: &plan.data,
            lock: &plan.lock,
            options: plan.backend.clone(),
            groups: unopened.len(),
            connections_max: plan.group_connections_max * unopened.len(),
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
            groups: unopened.iter().map(|group| (None, None, tls.for_group(*group))).collect(),
            unopened,
            opening: Vec::new(),
            waker,
            io,
        })
    }

    /// Serves until every group has shut down, or the node fails.
    fn serve(&mut self) -> Result<(), RunError> {
        let (mut events, mut socket_events) = (Vec::new(), Vec::new());
        while !self.scheduler.has_stopped() && !self.assembly.has_failed() {
            if self.unopened.len() + self.opening.len() > 0 && !self.scheduler.is_stopping() {
                self.open_groups()?;
            }
            let Worker { assembly, scheduler, groups, io, thread, .. } = self;
            scheduler
                .collect(io)
                .map_err(|why| failed(GroupId(*thread), NodeFailure::Ring(why)))?;
            let now = io.now();
            for (group, (_, pipes, _)) in assembly.layout.groups_of(*thread).zip(&*groups) {
                if pipes.as_ref().is_some_and(ServedPipes::need_turn) {
                    scheduler.schedule(group, now, Wait::No, false);
                }
            }
            while let Some(group) = scheduler.next_ready(now) {
                let (server, served, tls) = &mut groups[assembly.layout.index_of(group)];
                let (server, pipes) =
                    server.as_mut().zip(served.as_mut()).expect("the group is serving");
                let mut own = scheduler.io_of(group, io);
                let mut secured = Secured::new(&mut own, tls);
                let mut piped =
                    Piped { io: &mut secured, pipes, socket_events: &mut socket_events };
                let turn = server.turn(&mut piped, Wait::No, &mut events);
                if turn.map_err(|failure| failed(group, failure))? == Turn::Stop {
                    info!(%group, "stopping");
                    scheduler.stop(group);
                    *served = None;
                    scheduler.connections(group).for_each(|conn| Net::close(io, conn));
                } else {
                    let wait = if pipes.need_turn() {
                        Wait::No
                    } else {
                        tls.limit_wait(now, server.wait(now))
                    };
                    scheduler.schedule(group, now, wait, server.awaits_threads());
                }
            }
        }
        match self.unopened.len() + self.opening.len() {
            0 => {}
            opening => {
                info!(opening, "exiting while some groups are still opening their logs")
            }
        }
        Ok(())
    }

    /// Starts the groups whose logs are open, and begins to open the next ones.
    #[cold]
    fn open_groups(&mut self) -> Result<(), RunError> {
        while let Some(at) = self.opening.iter().position(Offloaded::is_done) {
            let opened = self.opening.remove(at).join();
            self.start_group(opened)?;
        }
        while self.opening.len() < OPENING_MAX
            && let Some(&group) = self.unopened.front()
            && self.assembly.may_open(group)
        {
            self.unopened.pop_front();
            let (name, assembly) = (format!("loggos-open-{group}"), self.assembly.clone());
            let open = move || assembly.open(group);
            #[allow(unsafe_code)]
            // SAFETY: a freshly opened replica holds only memory and files, so it is not tied to
            // the thread that built it.
            let opening = unsafe { Offloaded::start(name, self.waker.clone(), open) };
            self.opening.push(opening.map_err(RunError::Thread)?);
        }
        Ok(())
    }

    fn start_group(&mut self, opened: Opened) -> Result<(), RunError> {
        let ((node, files), plan) = (opened?, &self.assembly.plan);
        let group = node.options().group;
        self.io.adopt_files(files);
        // Listen only now. While the log was opening, connections were refused at once, so clients
        // could try another node.
        let listen = || plan.host.listen(&node, &mut |address| self.io.listen(address));
        let address = (group == GroupId(0)).then(listen).transpose()?;
        let server = self.assembly.server(node, self.io.measure(), self.waker.clone());
        let channel =
            plan.tls.as_ref().map_or(Channel::Plain, |_| Channel::Node(plan.identity.node));
        let pipes = ServedPipes::start(&plan.pipes, group, channel, self.waker.clone());
        let own = &mut self.groups[self.assembly.layout.index_of(group)];
        (own.0, own.1) = (Some(Box::new(server)), Some(pipes));
        self.scheduler.start(group);
        let (cluster, node) = (&plan.identity.cluster, plan.identity.node);
        let listening = address.map(tracing::field::display);
        info!(%cluster, %node, %group, listening, io = plan.io.name(), "serving");
        drop(self.progress.send(Progress::Serving(address)));
        Ok(())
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
