//! `loggos format`: creates a node's data directory, once.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{ClusterId, FEATURE_LEVEL_MAX, Founding, Incarnation, NodeId};
use loggos_client::blocking::Client;
use loggos_client::{ClientOptions, ReadLevel};
use loggos_log::{DataDir, FormatRequest, Member};
use loggos_node::wire::NodeStatus;
use loggos_stores::directory::Volatility;
use loggos_sys::shared::{DirLock, DirectStorage, lock_data_dir, random_u128};
use loggos_sys::uring::host::{allows_volatile_by_environment, filesystem_of, require_real_disk};

use super::ownership::OwnerGuard;
use crate::cli::admin::members::{self, HostPort, MemberList};
use crate::cli::admin::placement::{HOW_TO_JOIN, cached_map};
use crate::cli::args::{FormatArgs, TargetArgs};
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::options::FormatOptions;
use crate::cli::output::Output;

/// Durably creates the folder and any missing ancestors.
///
/// A new folder is durable only after its parent is flushed. Otherwise a power cut after `format`
/// could lose the whole directory, including flushed files and any vote that the node has cast.
pub(crate) fn make_folder(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|folder| !exists(folder)).count();
    std::fs::create_dir_all(path)?;
    let path = path.canonicalize()?;
    for folder in path.ancestors().skip(1).take(missing) {
        File::open(folder)?.sync_all()?;
    }
    // An existing folder may be recent and unflushed too, unless it is a mount point.
    match path.parent() {
        Some(parent) if missing == 0 && device(parent)? == device(&path)? => {
            match File::open(parent) {
                // A more privileged user created the folder, and we cannot open its parent.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
                parent => parent?.sync_all(),
            }
        }
        _ => Ok(()),
    }
}

fn device(folder: &Path) -> io::Result<u64> {
    Ok(std::fs::metadata(folder)?.dev())
}

/// Whether a folder exists. The empty path means the current directory.
fn exists(folder: &Path) -> bool {
    folder.as_os_str().is_empty() || folder.exists()
}

/// Formats the directory of a founding member or of a joining node.
pub(crate) fn run(args: FormatArgs) -> Result<(), CliError> {
    let Some(address) = &args.address else { return make_for_owner(&args.options()?, None) };
    let timeout = ClientOptions::default().operation_timeout;
    let client =
        connect(&TargetArgs { target: args.join, timeout, credentials: args.credentials })?;
    let (mut options, founding) = ask_cluster(&client, &args.data, args.node.map(NodeId), address)?;
    options.segment_bytes = args.segment_bytes.unwrap_or(options.segment_bytes);
    options.preallocate_bytes = args.preallocate_bytes;
    let options = options.validate().map_err(CliError::failed)?;
    make_for_owner(&options, Some(founding))?;
    let mut output = Output::stdout();
    output.set_effect(format!("node {} was formatted", options.node));
    output.line(&format!("{}={address}", options.node))?;
    output.flush()
}

/// Fetches the settings that a new node must share with the running cluster.
pub(super) fn ask_cluster(
    client: &Client,
    data: &Path,
    node: Option<NodeId>,
    address: &HostPort,
) -> Result<(FormatOptions, Founding), CliError> {
    if cached_map(client).map_err(CliError::failed)?.is_some() {
        return Err(CliError::failed(format!("placement is on, so {HOW_TO_JOIN}")));
    }
    // After a linearizable read the node knows the newest members.
    client.tail(ReadLevel::ReadIndex).map_err(CliError::failed)?;
    let status = client.status().map_err(CliError::failed)?;
    let unused = status.next_node.ok_or_else(|| CliError::failed("all node ids have been used"))?;
    let node = node.map_or(unused, |node| node.0);
    if status.founders.contains_key(&node) || status.members.iter().any(|member| member.id == node)
    {
        return Err(CliError::usage(format!("the id {node} was used before: {unused} is free")));
    }
    let MemberList(mut members) = format!("{node}={address}").parse().map_err(CliError::usage)?;
    for member in &status.members {
        let address = member.address.parse().map_err(CliError::failed)?;
        members.push(members::Member { node: NodeId(member.id), address });
    }
    let options = FormatOptions {
        data: data.to_owned(),
        cluster: status.cluster.clone(),
        node: NodeId(node),
        members: MemberList(members),
        groups: client.group_count().map_err(CliError::failed)?,
        segment_bytes: status.segment_bytes,
        preallocate_bytes: 0,
    };
    let founding = founding_of(&status)
        .ok_or_else(|| CliError::failed("the cluster did not report its founding configuration"))?;
    Ok((options.validate().map_err(CliError::failed)?, founding))
}

pub(super) fn founding_of(status: &NodeStatus) -> Option<Founding> {
    let number = |text: &str| u128::from_str_radix(text, 16).ok();
    let founders = status.founders.iter();
    let members = founders.map(|(node, at)| Some((NodeId(*node), Incarnation(number(at)?))));
    let cluster = ClusterId(number(status.cluster_id.as_ref()?)?);
    Founding::decode(&Founding { cluster, members: members.collect::<Option<_>>()? }.encode())
}

/// As [`make`]. If root formats, the node belongs to the owner of the directory, or of its parent.
pub(super) fn make_for_owner(
    options: &FormatOptions,
    founding: Option<Founding>,
) -> Result<(), CliError> {
    for_owner(&options.data, || make(options, founding))
}

/// Runs `create`, and gives what root has created to the owner of `data`, or of its parent.
pub(super) fn for_owner(
    data: &Path,
    create: impl FnOnce() -> Result<(), CliError>,
) -> Result<(), CliError> {
    let path = std::path::Path::new(".").join(data);
    let model = path.ancestors().find(|folder| folder.exists()).unwrap_or(&path);
    create()?;
    let new_parents = path.ancestors().take_while(|folder| *folder != model).skip(1);
    for folder in [&*path].into_iter().chain(new_parents) {
        drop(OwnerGuard::to_owner_of(model, folder));
    }
    Ok(())
}

/// Refuses a data directory in a container's own layer, unless that `is_allowed`. The directory
/// need not exist yet.
pub(crate) fn require_volume(data: &Path, is_allowed: bool) -> Result<(), CliError> {
    let path = Path::new(".").join(data);
    let filesystem = path.ancestors().find_map(|folder| filesystem_of(folder).ok());
    if filesystem.is_some_and(|of| of.in_container)
        && !is_allowed
        && !allows_volatile_by_environment()
    {
        let (data, risk) = (data.display(), Volatility::Container);
        return Err(CliError::usage(format!("{data} {risk}, or add --allow-volatile")));
    }
    Ok(())
}

/// Creates the directory if needed, checks its disk, and locks it.
pub(super) fn lock_new(data: &Path) -> Result<(DirectStorage, DirLock), CliError> {
    make_folder(data).map_err(|error| CliError::file(data, error))?;
    require_real_disk(data).map_err(CliError::usage)?;
    let lock = lock_data_dir(data).map_err(CliError::usage)?;
    loggos_sys::shared::overwrite_in_place(data).map_err(|error| {
        CliError::file(data, format!("cannot turn off btrfs's copy-on-write (chattr +C): {error}"))
    })?;
    Ok((DirectStorage::new(data).map_err(|error| CliError::file(data, error))?, lock))
}

/// Creates the directory if needed, and formats it.
pub(crate) fn make(options: &FormatOptions, founding: Option<Founding>) -> Result<(), CliError> {
    let cannot = |error: &dyn std::fmt::Display| CliError::file(&options.data, error);
    let (mut storage, _lock) = lock_new(&options.data)?;
    let members = options.members.0.iter();
    let random = random_u128().map_err(|error| cannot(&error))?;
    let request = FormatRequest {
        cluster: options.cluster.clone(),
        incarnation: Incarnation::generate(random, FEATURE_LEVEL_MAX),
        node: options.node,
        members: members
            .map(|member| Member { node: member.node, address: member.address.to_string() })
            .collect(),
        group_count: options.groups,
        segment_bytes: options.segment_bytes,
        entry_bytes_max: BUFFER_BYTES_MAX,
        preallocate_bytes: options.preallocate_bytes,
    };
    DataDir::format_for(&mut storage, &request, founding).map_err(|error| cannot(&error))?;
    Ok(())
}
