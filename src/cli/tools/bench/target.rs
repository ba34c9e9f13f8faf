//! Starts or locates the cluster that `loggos bench` measures.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use loggos_base::GroupId;
use loggos_bench::placement::wait_until_settled;
use loggos_client::blocking::Client;
use loggos_loadgen::gateway::Protocol;
use loggos_loadgen::local::{LEADER_TIMEOUT, LocalCluster, LocalError, LocalOptions};
use loggos_loadgen::null::NullProcess;
use loggos_loadgen::report::bytes;
use loggos_node::wire::status::IoBackend;
use loggos_placement::operator::turn_on;
use loggos_protocol::placement::Settings;
use loggos_sys::uring::host::filesystem_of;

use super::STATUS_TIMEOUT;
use crate::cli::args::BenchArgs;
use crate::cli::client::targets::look_up;
use crate::cli::error::{CliError, Exit};
use crate::cli::options::preallocate_bytes_default;
use crate::cli::process::own_executable;

/// The pause between attempts to transfer a group's leadership.
const LEADER_RETRY: Duration = Duration::from_millis(10);

/// The cluster that is measured.
pub(super) enum Target {
    /// An embedded cluster that the benchmark started.
    Local(LocalCluster),
    /// A null server, which measures only the load generator.
    Null(NullProcess),
    /// A running cluster, by addresses.
    Elsewhere(Vec<String>),
}

impl Target {
    pub(super) fn addresses(&self) -> Vec<String> {
        match self {
            Target::Local(cluster) => cluster.addresses(),
            Target::Null(server) => vec![server.address().to_owned()],
            Target::Elsewhere(addresses) => addresses.clone(),
        }
    }

    pub(super) fn cluster(&self) -> Option<&LocalCluster> {
        match self {
            Target::Local(cluster) => Some(cluster),
            Target::Null(_) | Target::Elsewhere(_) => None,
        }
    }

    /// Stops any started processes. Returns the data's path if the data is kept.
    pub(super) fn stop(self) -> Result<Option<PathBuf>, CliError> {
        match self {
            Target::Local(cluster) => cluster.stop().map_err(|error| describe_local(&error)),
            Target::Null(_) | Target::Elsewhere(_) => Ok(None),
        }
    }
}

pub(super) fn start_target(
    args: &BenchArgs,
    size: u16,
    folder: Option<&Path>,
    io: IoBackend,
    stop: &AtomicBool,
) -> Result<Target, CliError> {
    if args.null {
        let server = NullProcess::start(&own_executable()?).map_err(CliError::failed)?;
        return Ok(Target::Null(server));
    }
    match folder {
        Some(folder) if args.target.is_empty() => {
            start_cluster(args, size, folder, io, stop).map(Target::Local)
        }
        _ => {
            look_up(&args.target, STATUS_TIMEOUT)?;
            Ok(Target::Elsewhere(args.target.iter().map(ToString::to_string).collect()))
        }
    }
}

fn start_cluster(
    args: &BenchArgs,
    size: u16,
    folder: &Path,
    io: IoBackend,
    stop: &AtomicBool,
) -> Result<LocalCluster, CliError> {
    let executable = own_executable()?;
    let nodes = usize::from(size);
    let noun = if nodes == 1 { "node" } else { "nodes" };
    let parent = folder.to_owned();
    let (groups, keep_data) = (args.groups, args.keep_data);
    let preallocate_bytes = match args.preallocate_bytes {
        Some(bytes) => bytes,
        None => {
            let free_bytes = filesystem_of(folder).map(|filesystem| filesystem.free_bytes);
            preallocate_bytes_default(free_bytes.map_err(CliError::failed)?, nodes as u64)
        }
    };
    note!(
        "starting {nodes} {noun} in {}, each with {} of preallocated log …",
        folder.display(),
        bytes(preallocate_bytes as f64)
    );
    let (io, kafka) = (io.name(), args.protocol == Protocol::Kafka);
    let http = args.http || !(kafka || args.protocol == Protocol::Native);
    let options = LocalOptions {
        executable,
        nodes,
        groups,
        io,
        preallocate_bytes,
        parent,
        keep_data,
        http,
        kafka,
        tls: args.local_tls,
        tokens: args.local_tokens,
    };
    let mut cluster =
        LocalCluster::start(&options, stop).map_err(|error| describe_local(&error))?;
    if let Some(replicas) = args.replicas {
        place(&mut cluster, replicas, stop)?;
    } else if groups > 1 {
        spread_leaders(&cluster, groups)?;
    }
    Ok(cluster)
}

/// Turns placement on, and waits until the groups and their leaders are spread.
fn place(cluster: &mut LocalCluster, replicas: u8, stop: &AtomicBool) -> Result<(), CliError> {
    note!("placing {replicas} replicas of each group …");
    let client = Client::connect(cluster.addresses(), cluster.credentials().client_options());
    let client = client.map_err(CliError::failed)?;
    // The load uses only the homes, so added groups would unbalance it.
    let settings = Settings { replicas, groups: Some(1), ..Settings::default() };
    client.block_on(async |client| turn_on(client, settings).await).map_err(CliError::failed)?;
    let status = || {
        let is_stopped = stop.load(Ordering::Relaxed);
        let runs = if is_stopped { Err(LocalError::Interrupted) } else { cluster.check() };
        runs.map_err(|error| describe_local(&error))?;
        let status = client.cluster_status().map_err(CliError::failed)?;
        let health = client.block_on(async |client| client.health(status).await);
        serde_json::to_value(health).map_err(CliError::failed)
    };
    wait_until_settled(status, CliError::failed)
}

/// Moves each group to its preferred leader now. The groups would otherwise rebalance by themselves
/// in the middle of a run.
fn spread_leaders(cluster: &LocalCluster, groups: u16) -> Result<(), CliError> {
    let client = Client::connect(cluster.addresses(), cluster.credentials().client_options());
    let client = client.map_err(CliError::failed)?;
    let members = client.members().map_err(CliError::failed)?;
    for group in (0..groups).map(GroupId) {
        let (node, _) = members[usize::from(group.0) % members.len()];
        // A node that has just started may not be connected yet.
        let give_up = Instant::now() + LEADER_TIMEOUT;
        while let Err(error) = client.of_group(group).transfer_leadership(node) {
            if Instant::now() >= give_up {
                return Err(CliError::failed(format!("group {group}: {error}")));
            }
            std::thread::sleep(LEADER_RETRY);
        }
    }
    Ok(())
}

pub(super) fn describe_local(error: &LocalError) -> CliError {
    let exit = match error {
        LocalError::System { .. } | LocalError::Format { .. } => Exit::Usage,
        LocalError::Ended { status, .. } if status.code() == Some(Exit::Disk.code().into()) => {
            Exit::Disk
        }
        _ => Exit::Failed,
    };
    CliError::new(exit, format!("the embedded cluster: {error}"))
}
