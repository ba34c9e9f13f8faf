//! `loggos serve`: runs a node from a formatted data directory.
//!
//! `loggos-reactor` runs the groups. The main thread only waits for a signal, or for the groups to
//! stop.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;

use loggos_base::{GroupId, NodeId};
use loggos_io::tier::TierPort;
use loggos_log::{DataDir, Identity as DiskIdentity, IdentityError, LogError};
use loggos_node::node::{NodeFailure, NodeOptions};
use loggos_placement::agent::AgentOptions;
use loggos_protocol::placement::ClusterMap;
use loggos_reactor::{
    BackendOptions, Bind, FileBudget, Host, NodePlan, Pipes, RunError, RunningNode,
};
use loggos_security::Reloader;
use loggos_stores::tier::{Directories, TierThreads};
use loggos_sys::shared::{DirectStorage, Waker, lock_data_dir};
use loggos_sys::uring::host::require_real_disk;
use sd_notify::NotifyState;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tracing::{info, warn};

use super::join::Joiner;
use super::kafka::KafkaPort;
use super::ownership::OwnerGuard;
use super::security::{NodeSecurity, check_node};
use super::{backend, bootstrap, format, gateway, listen, new_addresses, resources};
use crate::cli::admin::members::HostPort;
use crate::cli::admin::membership;
use crate::cli::args::NodeSecurityArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::options::{FormatOptions, ServeOptions, preallocate_bytes_default};
use crate::cli::output::Output;

/// Validates and prints the settings. This changes nothing, so it is safe while a node runs.
pub(crate) fn check(
    options: &ServeOptions,
    security: &NodeSecurityArgs,
    settings: &str,
) -> Result<(), CliError> {
    options.init_file.as_deref().map(bootstrap::is_permitted).transpose()?;
    format::require_volume(&options.data, security.allow_volatile)?;
    if must_join(options) {
        Joiner::new(options, security)?;
        note!("the node has not joined yet, so its directory and the cluster were not checked");
    } else if let Some(new) = to_format(options) {
        check_node(security, exposed_once_formatted(options, new)?)?;
        note!("the directory is not formatted yet, so it and the certificates were not checked");
    } else {
        let (mut storage, identity, _) = check_data(options)?;
        let map = DataDir::read_map(&mut storage, &identity);
        let map = map.map_err(|error| unusable(options, &error))?;
        new_addresses::check(options, map.as_ref())?;
        let listen = listen::ListenAddress::of(options, &identity)?;
        let member = (identity.cluster.as_str(), identity.node);
        NodeSecurity::load(security, member, gateway::exposed_of_node(options, &listen)?)?;
    }
    let mut output = Output::stdout();
    output.write(settings.as_bytes())?;
    output.flush()
}

/// How to format the directory, if it is empty and the settings allow that.
fn to_format(options: &ServeOptions) -> Option<&FormatOptions> {
    options.format.as_ref().filter(|new| bootstrap::is_unformatted(&new.data))
}

fn must_join(options: &ServeOptions) -> bool {
    !options.placement.join.is_empty() && bootstrap::is_unformatted(&options.data)
}

/// The addresses of this node and of others, for the node's own clients.
///
/// Without a map, only the members at the time of formatting are known before the log is open. A
/// node that has moved may be a copy, so it omits them: their addresses would lead to the original.
fn known_nodes(
    options: &ServeOptions,
    identity: &DiskIdentity,
    map: Option<ClusterMap>,
) -> Vec<(NodeId, String)> {
    let own = (identity.node, identity.address().to_owned());
    let formatted = Vec::from_iter(identity.members.iter().map(|of| (of.node, of.address.clone())));
    let mut nodes = match map {
        Some(map) => map.nodes.into_iter().map(|node| (node.id, node.address)).collect(),
        None if options.addresses.is_empty() && formatted.contains(&own) => formatted,
        None => options.addresses.iter().map(|of| (of.node, of.address.to_string())).collect(),
    };
    nodes.retain(|(node, _)| *node != identity.node);
    nodes.push(own);
    for (node, address) in &mut nodes {
        if let Some(moved) = options.address_of(*node) {
            *address = moved.to_string();
        }
    }
    nodes
}

fn exposed_once_formatted(
    options: &ServeOptions,
    new: &FormatOptions,
) -> Result<Option<String>, CliError> {
    let own = new.members.0.iter().find(|member| member.node == new.node).expect("it is listed");
    gateway::exposed_of_node(
        options,
        &listen::ListenAddress::of_address(options, &own.address.to_string())?,
    )
}

fn unusable(options: &ServeOptions, error: &IdentityError) -> CliError {
    identity_error(&options.data, error)
}

pub(super) fn identity_error(data: &Path, error: &IdentityError) -> CliError {
    let advice = match error {
        IdentityError::MapDamaged(_) => "; if `loggos recover` was interrupted, repeat it instead",
        _ => "",
    };
    CliError::new(identity_exit(error), format!("{}: {error}{advice}", data.display()))
}

/// Checks that the data directory is formatted and on a real disk. Returns its storage, its
/// identity and the free bytes.
fn check_data(options: &ServeOptions) -> Result<(DirectStorage, DiskIdentity, u64), CliError> {
    let data = options.data.display();
    if !options.data.is_dir() {
        return Err(CliError::usage(format!(
            "{data} is not a directory: create it with `loggos format --data {data} …`"
        )));
    }
    let filesystem = require_real_disk(&options.data).map_err(CliError::usage)?;
    let mut storage = DirectStorage::new(&options.data)
        .map_err(|error| CliError::usage(format!("{data} cannot be used: {error}")))?;
    let identity = DataDir::load(&mut storage).map_err(|error| unusable(options, &error))?;
    options.format.iter().for_each(|wanted| bootstrap::warn_of_differences(wanted, &identity));
    if let Some(node) = options.placement.node.filter(|node| *node != identity.node) {
        warning!("--node {node} has no effect: the directory belongs to node {}", identity.node);
    }
    if options.placement.advertise.as_ref().is_some_and(|at| at.to_string() != identity.address()) {
        warning!(
            "--advertise has no effect: the node's address is {}; use --addresses",
            identity.address()
        );
    }
    Ok((storage, identity, filesystem.free_bytes))
}

/// Runs the node until a signal asks it to stop.
pub(crate) fn run(
    options: &ServeOptions,
    security: &NodeSecurityArgs,
    on_ready: fn(),
) -> Result<(), CliError> {
    format::require_volume(&options.data, security.allow_volatile)?;
    if must_join(options) {
        options.init_file.as_deref().map(bootstrap::is_permitted).transpose()?;
        Joiner::new(options, security)?.join()?;
    }
    if let Some(new) = to_format(options) {
        // Refuse before the directory is created. `NodeSecurity::load` logs an insecure start.
        if !security.insecure.is_set() {
            check_node(security, exposed_once_formatted(options, new)?)?;
        }
        format::make_for_owner(new, None)?;
        info!(data = %new.data.display(), "formatted the data directory");
    }
    // Check first, so that an unformatted directory is never locked.
    let (mut storage, _, free_bytes) = check_data(options)?;
    let owner_guard = OwnerGuard::of_formatted(&options.data);
    if owner_guard.is_some() {
        warn!("running as root in another user's directory: new files are root's until it stops");
    }
    super::allocator::fit_into(options.memory_bytes);
    let lock = lock_data_dir(&options.data).map_err(CliError::usage)?;
    let identity = DataDir::open(&mut storage).map_err(|error| unusable(options, &error))?;
    let map = DataDir::open_map(&mut storage, &identity);
    let map = map.map_err(|error| unusable(options, &error))?;
    new_addresses::check(options, map.as_ref())?;
    let nodes = known_nodes(options, &identity, map);
    resources::watch_disk(options.data.clone()).map_err(CliError::failed)?;
    let listen = listen::ListenAddress::of(options, &identity)?;
    let member = (identity.cluster.as_str(), identity.node);
    let extra = gateway::extra_options(
        options.gateway_compression,
        &options.allowed_origins,
        security.insecure,
        options.memory_bytes,
    );
    let security =
        NodeSecurity::load(security, member, gateway::exposed_of_node(options, &listen)?)?;
    let reloader = security.reloader().cloned();
    reloader.iter().for_each(|reloader| resources::watch_certificates(reloader.certificates()));
    let http = gateway::listen(&options.gateways)?;
    let own = nodes.iter().find(|(node, _)| *node == identity.node);
    let own = own.and_then(|(_, address)| address.parse::<HostPort>().ok());
    let own_address = own.as_ref().map(ToString::to_string);
    let kafka = KafkaPort::bind(&options.kafka, Some((identity.node, own)))?;
    let kafka = kafka.map(|port| port.in_zone(options.placement.zone.clone()));
    let io = backend::choose(options.io, |why| warn!("{why}"));

    let of_kafka = kafka.as_ref().map_or(0, |port| port.connections_max);
    let of_http = if http.is_empty() { 0 } else { loggos_gateway::CONNECTIONS_MAX };
    let files = FileBudget::claim(&identity, of_http as u64 + of_kafka).map_err(CliError::usage)?;
    let http_connections_max = of_http.min(gateway::connections_within(files.files));
    let others = nodes.iter().filter(|(node, _)| *node != identity.node).map(|(_, at)| at.clone());
    let (pipes, cluster) = (Pipes::default(), identity.founding.as_ref().map(|of| of.cluster));
    let gateways = gateway::start_beside_node(
        http,
        kafka,
        gateway::OwnNode { cluster, listen: &listen, address: own_address, pipes: &pipes },
        others,
        &security,
        http_connections_max,
        &extra,
    )?;
    if let Some(join) = options.join {
        membership::join_in_background(
            &identity,
            nodes,
            &options.data,
            join,
            security.client_options(),
        )?;
    }
    if let Some(file) = &options.init_file {
        bootstrap::found_in_background(file, &identity, security.client_options())?;
    }
    let scheme = if security.https().is_some() { "https" } else { "http" };
    let plan = NodePlan {
        pipes,
        addresses: options.addresses.iter().map(|of| (of.node, of.address.to_string())).collect(),
        agent: AgentOptions {
            client: security.client_options(),
            targets: options.placement.join.iter().map(ToString::to_string).collect(),
            host: options.placement.host.clone(),
            zone: options.placement.zone.clone(),
        },
        data: options.data.clone(),
        tls: security.tls(GroupId(0), identity.group_count),
        identity,
        lock,
        io,
        backend: BackendOptions {
            busy_poll_max: options.busy_poll,
            zero_copy_send: options.network_card.zero_copy_send,
            napi_poll_us: options.network_card.napi_poll,
            ..BackendOptions::default()
        },
        pin: options.pin.clone(),
        memory_bytes: options.memory_bytes,
        client_memory: extra.memory,
        preallocate_bytes: options
            .preallocate_bytes
            .unwrap_or(preallocate_bytes_default(free_bytes, 1)),
        held_bytes: options.held_bytes,
        compaction_slack_bytes: options.compaction_slack_bytes,
        group_connections_max: files.connections_per_group(http_connections_max as u64 + of_kafka),
        gateway_files: http_connections_max as u64 + of_kafka,
        access: security.access(),
        resources: resources::reporter(io),
        host: Box::new(Process {
            options: options.clone(),
            listen,
            scheme,
            tier_directories: security.tier_directories(),
        }),
    };
    supervise(on_ready, plan, gateways.stopper(), reloader)?;
    // The gateways were stopped along with the groups. Wait for their in-flight requests.
    gateways.wait();
    Ok(())
}

/// Starts the node and waits for it to stop. Until a group is serving, a signal kills the process
/// outright. That is safe, because opening a log must tolerate crashes anyway.
fn supervise(
    on_ready: fn(),
    plan: NodePlan,
    stop_gateways: impl Fn() + Send + 'static,
    reloader: Option<Reloader>,
) -> Result<(), CliError> {
    let data = plan.data.display().to_string();
    let explain = |error| match &error {
        RunError::Setup(_) => CliError::usage(error),
        RunError::Group(_, why) => CliError::new(describe(why).exit, format!("{data}, {error}")),
        RunError::Thread(_) | RunError::Panicked(_) => CliError::failed(error),
        RunError::Hung(_) => CliError::new(Exit::Hung, error),
    };
    let mut node = RunningNode::start(plan).map_err(explain)?;
    let stopper = node.stopper();
    let stop = move || {
        notify_systemd(NotifyState::Stopping);
        stop_gateways();
        stopper.stop();
    };
    let mut watch = Some(|| watch_signals(stop, reloader));
    while let Some(address) = node.supervise().map_err(explain)? {
        watch.take().map_or(Ok(()), |watch| watch())?;
        // Report readiness once listening. Waiting for a quorum would block the first node's start.
        if address.is_some() {
            notify_systemd(NotifyState::Ready);
            on_ready();
        }
    }
    Ok(())
}

/// Does nothing unless systemd has started the process, with `Type=notify`.
pub(super) fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "failed to notify systemd");
    }
}

fn watch_signals(
    stop: impl Fn() + Send + 'static,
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
                stop();
            }
        })
        .map_err(cannot)?;
    Ok(())
}

/// Applies the flags of `serve` to the node.
struct Process {
    options: ServeOptions,
    listen: listen::ListenAddress,
    /// The scheme of the gateways' URLs.
    scheme: &'static str,
    tier_directories: Directories,
}

impl Host for Process {
    fn listen(
        &self,
        members: &[(NodeId, String)],
        bind: &mut Bind<'_>,
    ) -> Result<SocketAddr, RunError> {
        for moved in &self.options.addresses {
            if members.iter().all(|(member, _)| *member != moved.node) {
                warning!("--addresses names node {}, which is not a known member", moved.node);
            }
        }
        self.listen.start(bind).map_err(RunError::setup)
    }

    fn tier_port(&self, cache_bytes: usize, waker: Waker) -> Box<dyn TierPort> {
        Box::new(TierThreads::new(cache_bytes, self.tier_directories.clone(), waker))
    }

    fn configure(&self, node: &mut NodeOptions) {
        let Process { options, scheme, .. } = self;
        node.paxos.election_timeout = options.election_timeout;
        node.paxos.heartbeat_interval = options.heartbeat_interval;
        node.paxos.clock_drift_ppm_max = options.clock_drift_ppm;
        node.paxos.priority = options.priority.unwrap_or(0);
        node.spreads_leaders &= options.priority.is_none();
        node.clock_jump_hold = options.clock_jump_hold;
        node.etcd_url = options.etcd_advertised.as_ref().map(|at| format!("{scheme}://{at}"));
        node.discards_damaged = options.discards_damaged;
        node.log.verify_at_start = options.verify_at_start;
        node.log.scrub_interval = options.scrub_interval;
        node.log.reads.scan_bytes_per_s = options.scan_bytes_per_s;
        node.log.log_sync = options.log_sync;
    }

    #[cfg(feature = "mutants")]
    fn on_thread_start(&self) {
        loggos_mutants::plant(self.options.mutant);
    }
}

pub(crate) fn describe(failure: &NodeFailure) -> CliError {
    let exit = match failure {
        NodeFailure::Founding(IdentityError::FoundingDamaged(_)) => Exit::Corrupt,
        NodeFailure::Founding(_) | NodeFailure::Members(_) => Exit::Disk,
        NodeFailure::Removed { .. } => Exit::Removed,
        NodeFailure::Duplicate => Exit::Duplicate,
        NodeFailure::NewerVersion { .. } => Exit::NewerVersion,
        NodeFailure::Open(error) => open_exit(error),
        NodeFailure::Diverged { .. } => Exit::Diverged,
        NodeFailure::Disk(_) | NodeFailure::Ring(_) => Exit::Disk,
        NodeFailure::Config(_) | NodeFailure::NoRootToken => Exit::Usage,
    };
    CliError::new(exit, failure)
}

/// The exit code of a data directory whose identity cannot be used.
pub(crate) fn identity_exit(error: &IdentityError) -> Exit {
    match error {
        IdentityError::Damaged(_)
        | IdentityError::FoundingDamaged(_)
        | IdentityError::MapDamaged(_) => Exit::Corrupt,
        IdentityError::Io { source, .. } => io_exit(source),
        IdentityError::Log(error) => open_exit(error),
        IdentityError::OtherVersion { .. } => Exit::NewerVersion,
        _ => Exit::Usage,
    }
}

/// The exit code of a log that cannot be opened. The identity is written last, so if it exists,
/// missing log files mean corruption.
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
        // Missing permissions and descriptor limits are setup problems, not disk failures.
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
        assert_eq!(identity_exit(&IdentityError::OtherVersion { found: 99 }), Exit::NewerVersion);
    }
}
