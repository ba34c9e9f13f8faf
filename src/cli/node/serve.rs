//! `loggos serve`: runs a node from a formatted data directory.
//!
//! Each group has a thread that owns its backend, node and server. The main thread only waits for a
//! signal, or for one of those threads to exit.

use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use loggos_base::limits::MIB;
use loggos_base::{BlockPool, ClusterId, Founding, GroupId};
use loggos_io::Clock;
use loggos_log::{
    DataDir, Identity as DiskIdentity, IdentityError, LogError, RECYCLE_BYTES_MAX,
    SCRUB_BYTES_PER_S,
};
use loggos_node::node::{Node, NodeFailure, NodeOptions, TieringOptions};
use loggos_node::server::{CONNECTIONS_MAX, ConnectionLimits, KeyMemory, Server};
use loggos_node::wire::status::IoBackend;
use loggos_security::{Reloader, Secured, TlsLayer};
use loggos_sys::posix::Posix;
use loggos_sys::shared::{
    DirLock, DirectStorage, DrainStatus, FILES_MAX, MigrationEndpoint, Resolver, Waker,
    lock_data_dir, migration_endpoints, random_u128,
};
use loggos_sys::uring::Uring;
use loggos_sys::uring::host::require_real_disk;
use loggos_tier::TierLimits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sd_notify::NotifyState;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tracing::{error, info, warn};

use super::backend::{self, Backend, BackendOptions};
use super::kafka::KafkaPort;
use super::memory::MemoryBudget;
use super::ownership::OwnerGuard;
use super::security::NodeSecurity;
use super::{bootstrap, format, gateway, listen, resources};
use crate::cli::admin::membership;
use crate::cli::args::NodeSecurityArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::options::{ServeOptions, preallocate_bytes_default};
use crate::cli::output::Output;
use crate::tier::TierThreads;

/// Returned buffers kept for reuse, in bytes, by all groups together.
const POOL_IDLE_BYTES_MAX: usize = 32 * MIB;

/// Files of a process that are not a connection's or a log's: rings, events, standard streams.
const FILES_BESIDES: u64 = 64;

/// Files that a group's log cannot do without: the promise file, a few segments, a checkpoint.
const FILES_OF_LOG_LEAST: usize = 16;

/// How long a node that was asked to stop waits for what it has in flight: far longer than a disk
/// takes for its writes that is slow and does not hang.
const STOP_MAX: Duration = Duration::from_secs(5);

/// Prints the settings, if a node could start with them. It changes nothing, so one may be running.
pub(crate) fn check(
    options: &ServeOptions,
    security: &NodeSecurityArgs,
    settings: &str,
) -> Result<(), CliError> {
    options.init_file.as_deref().map(bootstrap::is_permitted).transpose()?;
    if options.format.is_some() && bootstrap::is_unformatted(&options.data) {
        note!("the directory is not formatted yet, so it and the certificates were not checked");
    } else {
        let (_, identity, _) = check_data(options)?;
        let listen = listen::ListenAddress::of(options, &identity)?;
        NodeSecurity::load(security, &identity, exposed(options, &listen)?)?;
    }
    let mut output = Output::stdout();
    output.write(settings.as_bytes())?;
    output.flush()
}

/// An address of the node that other hosts reach, if it has one.
fn exposed(
    options: &ServeOptions,
    listen: &listen::ListenAddress,
) -> Result<Option<String>, CliError> {
    let http = gateway::exposed(&options.gateways, &options.kafka)?;
    Ok((!listen.is_loopback()).then(|| listen.to_string()).or(http))
}

fn unusable(options: &ServeOptions, error: &IdentityError) -> CliError {
    CliError::new(identity_exit(error), format!("{}: {error}", options.data.display()))
}

/// The data directory, if it is formatted and on a real disk; whose it is, and its free bytes.
fn check_data(options: &ServeOptions) -> Result<(DirectStorage, DiskIdentity, u64), CliError> {
    let data = options.data.display();
    if !options.data.is_dir() {
        return Err(CliError::usage(format!(
            "{data} is not a directory: make it with `loggos format --data {data} …`"
        )));
    }
    let filesystem = require_real_disk(&options.data).map_err(CliError::usage)?;
    if let Some(warning) = filesystem.warning() {
        warn!(%data, "{warning}");
    }
    let mut storage = DirectStorage::new(&options.data)
        .map_err(|error| CliError::usage(format!("{data} cannot be used: {error}")))?;
    let identity = DataDir::load(&mut storage).map_err(|error| unusable(options, &error))?;
    options.format.iter().for_each(|wanted| bootstrap::warn_of_differences(wanted, &identity));
    Ok((storage, identity, filesystem.free_bytes))
}

/// Runs the node until a signal asks it to stop.
pub(crate) fn run(options: &ServeOptions, security: &NodeSecurityArgs) -> Result<(), CliError> {
    if let Some(new) = options.format.as_ref().filter(|new| bootstrap::is_unformatted(&new.data)) {
        format::make_for_owner(new, None)?;
        info!(data = %new.data.display(), "formatted the data directory");
    }
    // A directory that is not formatted is not even locked.
    let (mut storage, _, free_bytes) = check_data(options)?;
    let owner_guard = OwnerGuard::of_formatted(&options.data);
    if owner_guard.is_some() {
        warn!("running as root in another user's directory: new files are root's until it stops");
    }
    let lock = lock_data_dir(&options.data).map_err(CliError::usage)?;
    let identity = DataDir::open(&mut storage).map_err(|error| unusable(options, &error))?;
    resources::watch_disk(options.data.clone()).map_err(CliError::failed)?;
    let listen = listen::ListenAddress::of(options, &identity)?;
    let security = NodeSecurity::load(security, &identity, exposed(options, &listen)?)?;
    let reloader = security.reloader().cloned();
    reloader.iter().for_each(|reloader| resources::watch_certificates(reloader.certificates()));
    let http = gateway::listen(&options.gateways)?;
    let own = identity.members.iter().find(|member| member.node == identity.node);
    let own = options.address_of(identity.node).cloned().or_else(|| own?.address.parse().ok());
    let kafka = KafkaPort::bind(&options.kafka, Some((identity.node, own)))?;
    let io = backend::choose(options.io, |why| warn!("{why}"));

    let group_count = identity.group_count;
    let preallocate_bytes_default = preallocate_bytes_default(free_bytes, 1);
    let preallocate_bytes = options.preallocate_bytes.unwrap_or(preallocate_bytes_default);
    let options = options.clone();
    let (connections_max, http_connections_max) = permit_connections(
        usize::from(group_count),
        identity.members.len(),
        !http.is_empty(),
        kafka.as_ref().map_or(0, |port| port.connections_max),
    )?;
    let others =
        identity.members.iter().filter(|member| member.node != identity.node).map(|other| {
            options
                .address_of(other.node)
                .map_or_else(|| other.address.clone(), ToString::to_string)
        });
    let gateways = gateway::start_beside_node(
        http,
        kafka,
        &listen,
        others,
        &security,
        http_connections_max,
        &gateway::extra_options(options.gateway_compression, &options.allowed_origins),
    )?;
    if let Some(join) = options.join {
        membership::join_in_background(
            &identity,
            &options.data,
            join,
            security.credentials().client_options(),
        )?;
    }
    if let Some(file) = &options.init_file {
        bootstrap::found_in_background(file, &identity, security.credentials().client_options())?;
    }
    let memory = MemoryBudget::new(options.memory_bytes, group_count);
    let shared = Arc::new(Shared {
        memory,
        key_memory: KeyMemory::new(memory.key_bytes, group_count),
        options,
        preallocate_bytes,
        lock,
        identity,
        listen,
        security,
        resolver: Resolver::default(),
        connections_max,
        fresh_cluster: ClusterId(random_u128().map_err(CliError::failed)?),
        founded: Founded::default(),
    });
    let (progress, reports) = mpsc::channel();
    let migration_endpoints = migration_endpoints(group_count, connections_max);
    for (group, endpoint) in (0..group_count).map(GroupId).zip(migration_endpoints) {
        let (shared, progress) = (shared.clone(), progress.clone());
        let run = match io {
            IoBackend::Posix => run_group::<Posix>,
            _ => run_group::<Uring>,
        };
        std::thread::Builder::new()
            .name(format!("loggos-group-{group}"))
            .spawn(move || run(&shared, group, endpoint, &progress))
            .map_err(|error| CliError::failed(format!("cannot start a thread: {error}")))?;
    }
    let watch = || watch_signals(progress.clone(), gateways.stopper(), reloader);
    supervise(&reports, usize::from(group_count), STOP_MAX, watch)?;
    // They were asked to end together with the groups, and answer what they have taken.
    gateways.wait();
    Ok(())
}

/// Permits this process the files that `groups` groups of `members` members can use, as far as the
/// host does. Returns how many connections each may hold, so that they leave their logs the files
/// that those need: a log that cannot open its next segment appends nothing more. And how many the
/// HTTP gateway may hold, if there is one.
///
/// # Errors
/// Exit 2 when that is too few to serve at all.
fn permit_connections(
    groups: usize,
    members: usize,
    has_gateway: bool,
    kafka_connections: u64,
) -> Result<(usize, usize), CliError> {
    let limit = getrlimit(Resource::Nofile);
    let of_gateway = if has_gateway { loggos_gateway::CONNECTIONS_MAX } else { 0 };
    let wanted = files_wanted(groups) + of_gateway as u64 + kafka_connections;
    let mut files = limit.current.unwrap_or(u64::MAX);
    if files < wanted {
        let raised = wanted.min(limit.maximum.unwrap_or(u64::MAX));
        match setrlimit(Resource::Nofile, Rlimit { current: Some(raised), ..limit }) {
            Ok(()) => files = raised,
            Err(error) => warn!(%error, "the limit of open files stays as it is"),
        }
    }
    let least = files_least(groups, members);
    if files < least {
        return Err(CliError::usage(format!(
            "{files} files may be open at most (ulimit -n), and this node needs {least} or more: \
             raise the hard limit (ulimit -Hn, or LimitNOFILE= of the service)"
        )));
    }
    let of_gateway = of_gateway.min(gateway::connections_within(files));
    let files_left = files.saturating_sub(FILES_BESIDES + of_gateway as u64 + kafka_connections);
    let connections_max = connections_within(files_left, groups);
    if connections_max < CONNECTIONS_MAX {
        let ConnectionLimits { clients_max, .. } =
            ConnectionLimits::within(connections_max, members);
        warn!(
            files,
            wanted,
            clients_max,
            "few files may be open, so each group takes few clients: raise the hard limit \
             (ulimit -Hn)"
        );
    }
    Ok((connections_max, of_gateway))
}

/// The fewest open files with which a node of `groups` groups and so many members serves a client:
/// each group needs two connections to each peer, one to a client, and its log's files.
fn files_least(groups: usize, members: usize) -> u64 {
    let connections = 2 * members;
    ((connections + FILES_OF_LOG_LEAST.max(connections)) * groups) as u64 + FILES_BESIDES
}

/// The open files that a node with so many groups can use.
pub(crate) fn files_wanted(groups: usize) -> u64 {
    ((CONNECTIONS_MAX + FILES_MAX) * groups) as u64 + FILES_BESIDES
}

/// Of so many files for `groups` groups: the connections of each. Its log gets what it can use, or
/// half of the group's share.
fn connections_within(files: u64, groups: usize) -> usize {
    let share = usize::try_from(files).unwrap_or(usize::MAX) / groups;
    (share - FILES_MAX.min(share / 2)).min(CONNECTIONS_MAX)
}

/// What the threads of all groups are started with.
struct Shared {
    options: ServeOptions,
    /// Of all groups together.
    preallocate_bytes: u64,
    memory: MemoryBudget,
    key_memory: KeyMemory,
    lock: DirLock,
    identity: DiskIdentity,
    listen: listen::ListenAddress,
    security: NodeSecurity,
    resolver: Resolver,
    /// Connections that each group takes.
    connections_max: usize,
    /// Drawn for the cluster that this node may found.
    fresh_cluster: ClusterId,
    founded: Founded,
}

/// What group 0 learns of the founding, for the groups that wait for it.
#[derive(Default)]
struct Founded {
    founding: Mutex<Option<Founding>>,
    known: Condvar,
}

impl Founded {
    fn set(&self, founding: &Founding) {
        *self.founding.lock().unwrap_or_else(PoisonError::into_inner) = Some(founding.clone());
        self.known.notify_all();
    }

    fn wait(&self) -> Founding {
        let mut founding = self.founding.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            match &*founding {
                Some(known) => return known.clone(),
                None => {
                    founding = self.known.wait(founding).unwrap_or_else(PoisonError::into_inner);
                }
            }
        }
    }
}

/// What the main thread is told.
enum Progress {
    /// A group's thread serves.
    Running(Running),
    /// A signal asks the process to stop.
    StopAsked,
    /// A group's thread has ended.
    Ended(GroupId, Result<(), CliError>),
}

/// A group that serves.
struct Running {
    group: GroupId,
    waker: Waker,
    /// What its thread waits for once it has left its loop.
    drain_status: DrainStatus,
}

/// Waits for the threads of the groups, and hands them a signal to stop. Whatever ends one of them
/// by itself ends all: the process is one node, and a node is there as a whole or not at all.
///
/// A thread that still opens its log when the signal comes is not waited for: it may read for
/// minutes, or hang on its disk, and ends with the process. That is as good as a kill at that
/// moment, which opening must stand anyway, and which a signal is that comes before any group
/// serves.
///
/// Nor is one waited for, longer than `stop_max`, that does not end: a write may hang in the kernel
/// for as long as its disk does. What had been acknowledged is durable, so that is as good as a
/// kill, too.
fn supervise(
    reports: &mpsc::Receiver<Progress>,
    threads: usize,
    stop_max: Duration,
    watch_signals: impl FnOnce() -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut watch_signals = Some(watch_signals);
    // Those that serve, or have not ended since.
    let mut running: Vec<Running> = Vec::new();
    let (mut ended, mut stop_at) = (0, None);
    loop {
        let Some(report) = next_report(reports, stop_at) else { return Err(hung(&running)) };
        match report {
            Progress::Running(group) => {
                if let Some(watch) = watch_signals.take() {
                    watch()?;
                }
                // It listens now. Waiting for a quorum would keep a first node from ever starting.
                if group.group == GroupId(0) {
                    notify_systemd(NotifyState::Ready);
                }
                if stop_at.is_some() {
                    group.waker.wake();
                }
                running.push(group);
            }
            Progress::StopAsked => {
                notify_systemd(NotifyState::Stopping);
                stop_at.get_or_insert_with(|| Instant::now() + stop_max);
                running.iter().for_each(|group| group.waker.wake());
            }
            // The other threads end with the process, as if it had been killed: at once.
            Progress::Ended(_, Err(error)) => return Err(error),
            Progress::Ended(group, Ok(())) => {
                running.retain(|other| other.group != group);
                ended += 1;
            }
        }
        let opening = threads - ended - running.len();
        if ended == threads || (stop_at.is_some() && running.is_empty()) {
            if opening > 0 {
                info!(opening, "some groups still open their logs: they end with the process");
            }
            return Ok(());
        }
    }
}

/// Does nothing unless systemd has started the process, with `Type=notify`.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "systemd cannot be told how the node is");
    }
}

/// The next report; `None` when there was none until then.
fn next_report(reports: &mpsc::Receiver<Progress>, until: Option<Instant>) -> Option<Progress> {
    let report = match until {
        None => reports.recv().map_err(RecvTimeoutError::from),
        Some(until) => reports.recv_timeout(until.saturating_duration_since(Instant::now())),
    };
    match report {
        Ok(report) => Some(report),
        Err(RecvTimeoutError::Timeout) => None,
        Err(RecvTimeoutError::Disconnected) => panic!("the caller holds a sender"),
    }
}

/// The groups that did not end when they were asked to, and why.
fn hung(running: &[Running]) -> CliError {
    let tell = |Running { group, drain_status, .. }: &Running| match drain_status.in_flight() {
        Some(in_flight) => format!("group {group}: {in_flight}"),
        None => format!("group {group}: its thread does not answer"),
    };
    let left: Vec<String> = running.iter().map(tell).collect();
    let text = format!(
        "asked to stop, ended without what hangs in the kernel ({}): what was acknowledged is \
         durable; check the disk",
        left.join("; ")
    );
    CliError::new(Exit::Hung, text)
}

fn watch_signals(
    progress: mpsc::Sender<Progress>,
    stop_gateways: impl Fn() + Send + 'static,
    reloader: Option<Reloader>,
) -> Result<(), CliError> {
    let cannot = |error| CliError::failed(format!("cannot watch for signals: {error}"));
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(cannot)?;
    std::thread::Builder::new()
        .name("loggos-signals".to_owned())
        .spawn(move || {
            let mut is_hangup_told = false;
            for signal in signals.forever() {
                if signal == SIGHUP {
                    if let Some(reloader) = &reloader {
                        reloader.reload();
                    } else if !std::mem::replace(&mut is_hangup_told, true) {
                        info!("SIGHUP is ignored: SIGTERM stops the node");
                    }
                    continue;
                }
                info!(signal, "asked to stop");
                stop_gateways();
                if progress.send(Progress::StopAsked).is_err() {
                    return; // the process is ending
                }
            }
        })
        .map_err(cannot)?;
    Ok(())
}

/// The thread of a group, which tells how it goes.
fn run_group<B: Backend>(
    shared: &Arc<Shared>,
    group: GroupId,
    endpoint: MigrationEndpoint,
    progress: &mpsc::Sender<Progress>,
) {
    #[cfg(feature = "mutants")]
    loggos_mutants::plant(shared.options.mutant);
    let serve = AssertUnwindSafe(|| serve_group::<B>(shared, group, endpoint, progress));
    let result = catch_unwind(serve).unwrap_or_else(|_| {
        let text = format!("the thread of group {group} panicked: see above");
        Err(CliError::new(Exit::Failed, text))
    });
    // Nobody listens any more only when the process is ending anyway.
    drop(progress.send(Progress::Ended(group, result)));
}

/// Starts the backend and opens the log of a group, then serves.
fn serve_group<B: Backend>(
    shared: &Arc<Shared>,
    group: GroupId,
    endpoint: MigrationEndpoint,
    progress: &mpsc::Sender<Progress>,
) -> Result<(), CliError> {
    let Shared { options, lock, connections_max, resolver, .. } = &**shared;
    pin(&options.pin, group);
    let backend = BackendOptions {
        busy_poll_max: options.busy_poll,
        network_card: options.network_card,
        connections_max: *connections_max,
        resolver: resolver.clone(),
    };
    let mut io = B::start(&options.data, backend)?;
    io.hold_lock(lock)?;
    io.set_migration_endpoint(endpoint);
    let mut tls = TlsLayer::new(shared.security.tls(group, shared.identity.group_count));
    let result =
        serve_on(&mut Secured::new(&mut io, &mut tls), shared, group, progress).map_err(|error| {
            let data = options.data.display();
            CliError::new(error.exit, format!("{data}, group {group}: {error}"))
        });
    if let Err(error) = &result {
        // Told before the backend is dropped, which waits for what is in flight: a disk that hangs
        // would keep the node half alive meanwhile, the other groups serving and this one's peers
        // and clients held by connections that nobody answers.
        drop(progress.send(Progress::Ended(group, Err(error.clone()))));
    }
    result
}

/// Opens the log of a group on the thread's backend, then serves.
fn serve_on<B: Backend>(
    io: &mut Secured<'_, B>,
    shared: &Arc<Shared>,
    group: GroupId,
    progress: &mpsc::Sender<Progress>,
) -> Result<(), CliError> {
    let Shared { options, identity, listen, connections_max, memory, .. } = &**shared;
    let pool = BlockPool::new(POOL_IDLE_BYTES_MAX / usize::from(identity.group_count));
    let mut node_options = node_options(options, group, identity, pool.clone());
    node_options.log.preallocate_bytes = shared.preallocate_bytes / u64::from(identity.group_count);
    node_options.log.preallocate_pause *= identity.group_count.into();
    let scheme = if shared.security.https().is_some() { "https" } else { "http" };
    node_options.etcd_url = options.etcd_advertised.as_ref().map(|at| format!("{scheme}://{at}"));
    node_options.cache_bytes_max = memory.slot_cache_bytes;
    node_options.fresh_cluster = shared.fresh_cluster;
    if group != GroupId(0) && identity.founding.is_none() {
        // Until then nobody is let in to this group, and its log is blank. A stop does not wait for
        // a thread that has not opened its log.
        node_options.identity.founding = Some(shared.founded.wait());
    }
    let (cluster, id) = (node_options.identity.cluster_name.clone(), node_options.identity.node);
    let mut node = Node::open(io, node_options).map_err(|failure| describe(&failure))?;
    node.set_index_cache_bytes(memory.index_cache_bytes);
    let limits = TierLimits { cache_bytes: memory.tier_cache_bytes, ..TierLimits::default() };
    let tiering =
        TieringOptions { round_bytes: memory.tier_round_bytes, ..TieringOptions::default() };
    node.connect_tier(Box::new(TierThreads::new(limits, io.backend().waker())), tiering);
    for moved in options.addresses.iter().filter(|_| group == GroupId(0)) {
        if node.identity().members.iter().all(|(member, _)| *member != moved.node) {
            warning!("--addresses names node {}, which is not a known member", moved.node);
        }
    }
    // One port: the first group's thread accepts, and migrates what is for the others. It listens
    // once its log is open: until then whoever connects is refused at once, and asks another node,
    // where a connection that the kernel took would lie unanswered.
    let listening = match group {
        GroupId(0) => listen.start(io)?.to_string(),
        _ => listen.to_string(),
    };
    let now = io.now();
    let mut server =
        Server::new(node, pool, now, resources::status::<B>).with_access(shared.security.access());
    if group == GroupId(0) {
        let shared = shared.clone();
        server.when_founded(move |founding| shared.founded.set(founding));
    }
    server.limit_keys(shared.key_memory.clone());
    server.limit_connections(ConnectionLimits::within(*connections_max, identity.members.len()));
    io.backend().start_serving();
    info!(%cluster, node = %id, %group, %listening, io = B::NAME.name(), "serving");
    // The receiver lives until the process ends.
    let running =
        Running { group, waker: io.backend().waker(), drain_status: io.backend().drain_status() };
    drop(progress.send(Progress::Running(running)));
    B::serve(io, &mut server).map_err(|failure| {
        error!(
            %group, %failure,
            "the node stops; what it had not answered is unknown to its clients"
        );
        describe(&failure)
    })
}

fn node_options(
    options: &ServeOptions,
    group: GroupId,
    disk: &DiskIdentity,
    pool: BlockPool,
) -> NodeOptions {
    let seed = seed() ^ u64::from(group.0).rotate_left(56);
    let mut node = NodeOptions::of_disk(disk, group, pool, seed);
    node.paxos.election_timeout = options.election_timeout;
    node.paxos.heartbeat_interval = options.heartbeat_interval;
    node.paxos.clock_drift_ppm_max = options.clock_drift_ppm;
    node.clock_jump_hold = options.clock_jump_hold;
    let moved = options.addresses.iter().map(|member| (member.node, member.address.to_string()));
    node.new_addresses = moved.collect();
    node.paxos.priority = options.priority.unwrap_or(0);
    node.spreads_leaders = options.priority.is_none() && disk.group_count > 1;
    node.log.verify_at_start = options.verify_at_start;
    node.log.scrub_interval = options.scrub_interval;
    node.log.held_bytes_max = options.held_bytes / u64::from(disk.group_count);
    node.compaction_slack_bytes = options.compaction_slack_bytes / u64::from(disk.group_count);
    node.log.recycle_bytes_max = RECYCLE_BYTES_MAX / u64::from(disk.group_count);
    node.log.reads.scan_bytes_per_s = options.scan_bytes_per_s;
    node.log.scrub_bytes_per_s = SCRUB_BYTES_PER_S / u64::from(disk.group_count);
    node.log.log_sync = options.log_sync;
    node
}

/// Election jitter only needs to differ between nodes and runs.
fn seed() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_nanos() as u64 ^ u64::from(std::process::id()).rotate_left(40)
}

fn pin(cores: &[usize], group: GroupId) {
    let Some(core) = cores.iter().cycle().nth(usize::from(group.0) % cores.len().max(1)) else {
        return;
    };
    if !core_affinity::set_for_current(core_affinity::CoreId { id: *core }) {
        warn!(core, %group, "cannot pin the group's thread: it runs on any core");
    }
}

pub(crate) fn describe(failure: &NodeFailure) -> CliError {
    let exit = match failure {
        NodeFailure::Founding(IdentityError::FoundingDamaged(_)) => Exit::Corrupt,
        NodeFailure::Founding(_) | NodeFailure::Members(_) => Exit::Disk,
        NodeFailure::Removed { .. } => Exit::Removed,
        NodeFailure::NewerVersion { .. } => Exit::NewerVersion,
        NodeFailure::Open(error) => open_exit(error),
        NodeFailure::Diverged { .. } => Exit::Diverged,
        NodeFailure::Disk(_) | NodeFailure::Ring(_) => Exit::Disk,
        NodeFailure::Config(_) => Exit::Usage,
    };
    CliError::new(exit, failure)
}

/// The exit code of a data directory whose identity cannot be used.
pub(crate) fn identity_exit(error: &IdentityError) -> Exit {
    match error {
        IdentityError::Damaged(_) | IdentityError::FoundingDamaged(_) => Exit::Corrupt,
        IdentityError::Io { source, .. } => io_exit(source),
        IdentityError::Log(error) => open_exit(error),
        _ => Exit::Usage,
    }
}

/// The exit code of a log that cannot be opened. The identity is written last, so whatever is
/// missing beside one had been there.
fn open_exit(error: &LogError) -> Exit {
    match error {
        LogError::Corrupt(_) | LogError::Unformatted(_) => Exit::Corrupt,
        LogError::NewerVersion { .. } => Exit::NewerVersion,
        LogError::Io { source, .. } => io_exit(source),
        _ => Exit::Usage,
    }
}

fn io_exit(error: &std::io::Error) -> Exit {
    match error.kind() {
        ErrorKind::NotFound => Exit::Corrupt,
        // The caller may not use the directory, or the process not open a file.
        ErrorKind::PermissionDenied | ErrorKind::Unsupported => Exit::Usage,
        _ if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => Exit::Usage,
        _ => Exit::Disk,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_at_start_has_its_exit_code() {
        let io = |kind: ErrorKind| LogError::Io { what: "opening".to_owned(), source: kind.into() };
        assert_eq!(open_exit(&LogError::Unformatted("group-0000".to_owned())), Exit::Corrupt);
        assert_eq!(open_exit(&io(ErrorKind::NotFound)), Exit::Corrupt);
        assert_eq!(open_exit(&io(ErrorKind::PermissionDenied)), Exit::Usage);
        assert_eq!(open_exit(&io(ErrorKind::StorageFull)), Exit::Disk);
        assert_eq!(identity_exit(&IdentityError::Damaged("a bit".to_owned())), Exit::Corrupt);
        assert_eq!(identity_exit(&IdentityError::Unformatted), Exit::Usage);
        assert_eq!(identity_exit(&IdentityError::OtherVersion { found: 1 }), Exit::Usage);
    }

    #[test]
    fn connections_leave_the_logs_their_files() {
        assert_eq!(connections_within(u64::MAX, 1), CONNECTIONS_MAX);
        let enough = (CONNECTIONS_MAX + FILES_MAX) as u64;
        for groups in [1, 3, 64] {
            let files = enough * groups as u64;
            assert_eq!(connections_within(files, groups), CONNECTIONS_MAX);
            assert_eq!(connections_within(files - 1, groups), CONNECTIONS_MAX - 1);
            assert_eq!(connections_within(200 * groups as u64, groups), 100);
        }
    }

    /// What [`supervise`] makes of these reports of two threads. It must come to an end with them:
    /// the sender is gone behind the last one.
    fn supervised(reports: Vec<Progress>) -> (Result<(), CliError>, u32) {
        let (progress, receiver) = mpsc::channel();
        reports.into_iter().for_each(|report| progress.send(report).expect("there is a receiver"));
        drop(progress);
        let mut watched = 0;
        let result = supervise(&receiver, 2, STOP_MAX, || {
            watched += 1;
            Ok(())
        });
        (result, watched)
    }

    fn backend() -> Posix {
        let options = loggos_sys::posix::PosixOptions::default();
        Posix::new(None, options).expect("it works everywhere")
    }

    fn running(io: &Posix, group: u16) -> Progress {
        let (waker, drain_status) = (io.waker(), io.drain_status());
        Progress::Running(Running { group: GroupId(group), waker, drain_status })
    }

    fn ended(group: u16) -> Progress {
        Progress::Ended(GroupId(group), Ok(()))
    }

    #[test]
    fn a_signal_waits_for_the_groups_that_serve_and_not_for_those_that_open() {
        let io = backend();
        let running = |group| running(&io, group);
        // One opens for good.
        let (result, watched) = supervised(vec![running(0), Progress::StopAsked, ended(0)]);
        assert_eq!((result, watched), (Ok(()), 1));
        // It serves while the other one stops: it is stopped, too, and waited for.
        let late = vec![running(1), Progress::StopAsked, running(0), ended(1), ended(0)];
        assert_eq!(supervised(late), (Ok(()), 1));
        // A failure ends all at once, and says why; the second word on it is not heard.
        let error = || CliError::new(Exit::Disk, "no space");
        let failed = || Progress::Ended(GroupId(1), Err(error()));
        let (result, _) = supervised(vec![running(0), running(1), failed(), failed()]);
        assert_eq!(result, Err(error()));
    }

    #[test]
    #[should_panic(expected = "the caller holds a sender")]
    fn a_group_that_serves_is_waited_for() {
        let io = backend();
        let (first, second) = (running(&io, 0), running(&io, 1));
        drop(supervised(vec![first, second, Progress::StopAsked, ended(0)]));
    }

    #[test]
    fn a_group_that_does_not_end_is_not_waited_for_longer_than_is_said() {
        let (io, leaving) = (backend(), backend());
        let (progress, receiver) = mpsc::channel();
        let reports = [running(&io, 0), running(&io, 1), running(&leaving, 2)];
        leaving.drain_status().set(Some("2 x write".to_owned()));
        for report in reports.into_iter().chain([Progress::StopAsked, ended(1)]) {
            progress.send(report).expect("there is a receiver");
        }
        // The sender stays: without a bound this would wait for ever.
        let result = supervise(&receiver, 3, Duration::from_millis(20), || Ok(()));
        let error = result.expect_err("two groups have not ended");
        assert_eq!(error.exit, Exit::Hung);
        assert!(error.message.contains("group 0: its thread does not answer"), "{error}");
        assert!(error.message.contains("group 2: 2 x write"), "{error}");
        assert!(!error.message.contains("group 1"), "{error}");
        drop(progress);
    }
}
