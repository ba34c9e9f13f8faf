//! Puts a group's server together from the node's settings, with its share of each budget.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use loggos_base::limits::{GROUPS_MAX, MIB};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{BlockPool, ClusterId, Founding, GroupId, Instant, NodeId};
use loggos_budget::Budget;
use loggos_io::tier::TierPort;
use loggos_log::Identity;
use loggos_node::node::{Node, NodeOptions, TieringOptions};
use loggos_node::placement::{Board, Keeper, Lane, Service};
use loggos_node::scheduler::ThreadLayout;
use loggos_node::server::{AccessOptions, ConnectionLimits, KeyMemory, Server};
use loggos_node::wire::status::{IoBackend, ResourceStatus};
use loggos_placement::agent::AgentOptions;
use loggos_security::TlsOptions;
use loggos_sys::shared::{
    DirLock, DirectStorage, MigrationEndpoint, Waker, migration_endpoints, random_u128,
};
use loggos_sys::uring::UringOptions;

use crate::agent::AgentThread;
use crate::division::{Division, FORWARDERS_PER_PART};
use crate::memory::MemoryBudget;
use crate::pipes::Pipes;
use crate::{BackendOptions, RunError, files};

/// The total size of the idle buffers that all groups keep for reuse.
const POOL_IDLE_BYTES_MAX: usize = 32 * MIB;
/// The clients that a group admits however little memory it has.
const GROUP_CLIENTS_MIN: usize = 256;
/// With more groups than this, an almost empty log has no spare segments.
const GROUPS_WITH_SPARES_MAX: u16 = 4;

/// Starts to listen at an address, and returns the address that was bound.
pub type Bind<'a> = dyn FnMut(SocketAddr) -> io::Result<SocketAddr> + 'a;

/// The hooks that the program running a node must provide.
pub trait Host: Send + Sync {
    /// Opens the node's port. `members` are the known nodes and their addresses.
    ///
    /// # Errors
    /// When no address can be bound.
    fn listen(
        &self,
        members: &[(NodeId, String)],
        bind: &mut Bind<'_>,
    ) -> Result<SocketAddr, RunError>;

    /// Connects a group to the workers of its tier. It is called on the group's thread.
    fn tier_port(&self, cache_bytes: usize, waker: Waker) -> Box<dyn TierPort>;

    /// Changes the options of a replica before it opens.
    fn configure(&self, _options: &mut NodeOptions) {}

    /// Called first on each thread that opens or serves a group.
    fn on_thread_start(&self) {}
}

/// Everything that a node starts with. Sizes are for all of its groups together.
pub struct NodePlan {
    pub data: PathBuf,
    pub identity: Identity,
    pub lock: DirLock,
    pub io: IoBackend,
    pub backend: BackendOptions,
    /// The cores to pin the serving threads to. If empty, the threads are unpinned, with one for
    /// each available core. There are never more threads than groups.
    pub pin: Vec<usize>,
    /// The memory budget. `None` means all memory available to the process.
    pub memory_bytes: Option<u64>,
    /// The part of it that the node's clients share with those of its gateways.
    pub client_memory: Budget,
    pub preallocate_bytes: u64,
    /// The most bytes that the logs retain for members that are down.
    pub held_bytes: u64,
    pub compaction_slack_bytes: u64,
    /// The connections that each group may hold while placement is off.
    pub group_connections_max: usize,
    /// The open files that are reserved for the gateways.
    pub gateway_files: u64,
    pub access: AccessOptions,
    /// The TLS options of group 0. The other groups get a copy.
    pub tls: Option<TlsOptions>,
    pub resources: fn() -> ResourceStatus,
    pub pipes: Pipes,
    /// Addresses that override the recorded ones.
    pub addresses: Vec<(NodeId, String)>,
    pub agent: AgentOptions,
    pub host: Box<dyn Host>,
}

/// A replica whose log is open, and the files of that log.
pub(crate) type Opened = Result<(Node, DirectStorage), RunError>;

/// The state shared by all threads of a node.
pub(crate) struct Assembly {
    /// This is dropped before `plan`, which holds the directory's lock.
    pub agent: AgentThread,
    pub board: Board,
    pub plan: NodePlan,
    pub layout: ThreadLayout,
    /// One for each serving thread.
    pub wakers: Arc<[OnceLock<Waker>]>,
    /// The threads that have not been started, because they have no group yet.
    pub unstarted: Mutex<Vec<(u16, MigrationEndpoint)>>,
    key_memory: KeyMemory,
    /// A random cluster id, used if this node founds the cluster.
    fresh_cluster: ClusterId,
    founding: OnceLock<Founding>,
    has_failed: AtomicBool,
}

impl Assembly {
    pub(crate) fn new(mut plan: NodePlan) -> Result<Assembly, RunError> {
        let (group_count, founding) = (plan.identity.group_count, plan.identity.founding.clone());
        let cores = match plan.pin.len() {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            pinned => pinned,
        };
        let layout = ThreadLayout::with_spare_threads(group_count, cores);
        let share_of_thread = UringOptions::CONNECTIONS_LIMIT / layout.groups_of(0).len();
        if share_of_thread < plan.group_connections_max {
            plan.group_connections_max = share_of_thread;
            let clients_max =
                ConnectionLimits::within(share_of_thread, plan.identity.members.len()).clients_max;
            tracing::warn!(clients_max, "many groups share a core, so each accepts fewer clients");
        }
        let memory = MemoryBudget::new(plan.memory_bytes, group_count);
        // Connections may also ask for the control group, and for added groups.
        plan.tls.iter_mut().for_each(|tls| tls.group_count = GROUPS_MAX as u16);
        let endpoints = migration_endpoints(layout.threads(), plan.group_connections_max);
        let mut storage = DirectStorage::new(&plan.data).map_err(RunError::setup)?;
        let keeper =
            Keeper::open(&mut storage, &plan.identity, plan.addresses.clone(), BUFFER_BYTES_MAX);
        let keeper = keeper.map_err(RunError::setup)?;
        let wakers: Arc<[OnceLock<Waker>]> = vec![OnceLock::new(); layout.threads().into()].into();
        let (board, threads) = (keeper.board().clone(), wakers.clone());
        board.on_change(move || threads.iter().filter_map(OnceLock::get).for_each(Waker::nudge));
        Ok(Assembly {
            agent: AgentThread::new(keeper),
            board,
            plan,
            wakers,
            layout,
            unstarted: Mutex::new((0..).zip(endpoints).collect()),
            key_memory: KeyMemory::new(memory.key_bytes, group_count),
            fresh_cluster: ClusterId(random_u128().map_err(RunError::setup)?),
            founding: founding.map(OnceLock::from).unwrap_or_default(),
            has_failed: AtomicBool::new(false),
        })
    }

    /// Stops all threads at once, because a node never runs with only some of its groups.
    pub(crate) fn fail(&self) {
        self.has_failed.store(true, Ordering::Release);
        self.nudge_threads();
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Acquire)
    }

    fn nudge_threads(&self) {
        self.wakers.iter().filter_map(OnceLock::get).for_each(Waker::nudge);
    }

    /// Group 0 founds the cluster, and the other groups wait for that.
    pub(crate) fn may_open(&self, group: GroupId) -> bool {
        group == GroupId(0) || self.founding.get().is_some()
    }

    /// Opens the group's log, which may block for minutes.
    pub(crate) fn open(&self, group: GroupId, replica: &Identity) -> Opened {
        self.plan.host.on_thread_start();
        let mut files = DirectStorage::new(&self.plan.data).map_err(RunError::setup)?;
        let node = Node::open(&mut files, self.options(group, replica)?);
        Ok((node.map_err(|failure| RunError::Group(group, failure))?, files))
    }

    fn options(&self, group: GroupId, replica: &Identity) -> Result<NodeOptions, RunError> {
        let (plan, groups) = (&self.plan, self.plan.identity.group_count);
        let seed = random_u128().map_err(RunError::setup)? as u64;
        let mut options = NodeOptions::of_disk(replica, group, BlockPool::new(0), seed);
        options.identity.founding = replica.founding.as_ref().or(self.founding.get()).cloned();
        // A placed node that moves alone publishes its address in the map. It rejoins the same
        // cluster, so the tier need not become read-only.
        let names_others = plan.addresses.iter().any(|(node, _)| *node != plan.identity.node);
        if names_others || self.board.map().is_none() {
            options.new_addresses.clone_from(&plan.addresses);
        }
        options.fresh_cluster = self.fresh_cluster;
        options.spreads_leaders = groups > 1;
        self.set_budgets(&mut options, self.parts(group));
        plan.host.configure(&mut options);
        Ok(options)
    }

    /// The number by which the node's budgets are divided for this group.
    fn parts(&self, group: GroupId) -> u16 {
        Division::of(&self.board).map_or(self.plan.identity.group_count, |of| of.parts(group))
    }

    fn set_budgets(&self, options: &mut NodeOptions, parts: u16) {
        let (plan, share) = (&self.plan, |bytes: u64| bytes / u64::from(parts));
        let is_control = options.group.0 == plan.identity.group_count;
        options.pool.set_idle_bytes_max(POOL_IDLE_BYTES_MAX / usize::from(parts));
        let memory = MemoryBudget::new(plan.memory_bytes, parts);
        options.cache_bytes_max = memory.slot_cache_bytes;
        options.compaction_slack_bytes = share(plan.compaction_slack_bytes);
        options.log.held_bytes_max = share(plan.held_bytes);
        options.log.preallocate_bytes = if is_control { 0 } else { share(plan.preallocate_bytes) };
        options.log.divide_among(parts);
    }

    fn limit_memory(&self, server: &mut Server, memory: MemoryBudget) {
        server.node_mut().set_index_cache_bytes(memory.index_cache_bytes);
        // Only the homes have key spaces.
        if server.node().options().group.0 < self.plan.identity.group_count {
            server.limit_keys(self.key_memory.with_limit(memory.key_bytes));
        }
        server.set_read_cache_bytes(memory.read_cache_bytes);
    }

    /// The connections that a replica may hold while placement is on.
    pub(crate) fn connections_max(&self, division: Division) -> usize {
        let (plan, parts) = (&self.plan, division.file_parts());
        let on_thread = division.groups.div_ceil(self.layout.threads().into()).min(parts);
        files::divide_again(parts, plan.identity.members.len(), plan.gateway_files)
            .min(UringOptions::CONNECTIONS_LIMIT / on_thread)
    }

    /// Gives a running replica or forwarder its current share of each budget.
    pub(crate) fn apply_division(&self, lane: &mut Lane, division: Division) {
        let (parts, connections) = (division.parts(lane.group), self.connections_max(division));
        match &mut lane.service {
            Service::Replica(server) => {
                let memory = MemoryBudget::new(self.plan.memory_bytes, parts);
                server.node_mut().change_budgets(parts, |options| self.set_budgets(options, parts));
                server.node_mut().set_tier_memory(memory.tier_cache_bytes, memory.tier_round_bytes);
                self.limit_memory(server, memory);
                server.limit_connections(self.limits_within(connections, parts));
            }
            Service::Forwarder(forwarder) => {
                let divisor = if lane.group == GroupId(0) { 1 } else { FORWARDERS_PER_PART };
                forwarder.limit_connections(ConnectionLimits::within(connections / divisor, 1));
                forwarder.set_client_memory(self.plan.client_memory.clone());
            }
            Service::None => {}
        }
    }

    /// Makes the server of an opened replica, on the thread that `waker` belongs to.
    pub(crate) fn server(self: &Arc<Self>, mut node: Node, now: Instant, waker: Waker) -> Server {
        let (plan, group) = (&self.plan, node.options().group);
        let memory = MemoryBudget::new(plan.memory_bytes, self.parts(group));
        // The control group keeps its spares, so that hosts can still join once the disks are full.
        let homes = plan.identity.group_count;
        if group.0 > homes || (group.0 < homes && homes > GROUPS_WITH_SPARES_MAX) {
            node.defer_spare_segments();
        }
        let tiering = TieringOptions { round_bytes: memory.tier_round_bytes, ..Default::default() };
        node.connect_tier(plan.host.tier_port(memory.tier_cache_bytes, waker), tiering);
        let pool = node.options().pool.clone();
        let mut server = Server::new(node, pool, now, plan.resources)
            .with_access(plan.access.clone())
            .with_client_memory(plan.client_memory.clone());
        let assembly = self.clone();
        server.when_founded(move |founding| {
            if assembly.founding.set(founding.clone()).is_ok() {
                assembly.nudge_threads();
            }
        });
        self.limit_memory(&mut server, memory);
        server.limit_connections(self.connection_limits());
        server
    }

    pub(crate) fn connection_limits(&self) -> ConnectionLimits {
        self.limits_within(self.plan.group_connections_max, self.plan.identity.group_count)
    }

    /// The limits of a group that has files for `connections`, and one of `parts` of the memory.
    fn limits_within(&self, connections: usize, parts: u16) -> ConnectionLimits {
        let limits = ConnectionLimits::within(connections, self.plan.identity.members.len());
        let affordable = self.plan.client_memory.connections_max() / usize::from(parts);
        let clients_max = limits.clients_max.min(affordable.max(GROUP_CLIENTS_MIN));
        ConnectionLimits { clients_max, ..limits }
    }
}
