//! `loggos setup`: writes a folder with the settings and credentials of each node of a secure
//! cluster, and the operator's profile.
//!
//! Guarantee: it never replaces a file, and no node's folder gets the authority's key.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use loggos_base::NodeId;
use loggos_client::ReadLevel;
use loggos_protocol::MemberStatus;
use loggos_security::{Authority, Validity, random_secret, write_file};
use loggos_tls::Role;
use toml::{Table, Value};

use super::cert;
use super::members::{HostPort, MemberList};
use super::placement::cached_map;
use crate::cli::args::{SetProfileArgs, SetupArgs};
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::exposure::is_local;
use crate::cli::node::settings::CONFIG_FOLDER;
use crate::cli::output::Output;
use crate::cli::profiles;

const AUTHORITY_DAYS: u16 = 3650;
const CA: &str = "ca.pem";
const ROOT_TOKEN: &str = "root.token";
const SETTINGS: &str = "loggos.toml";
const HEADER: &str =
    "# Any flag of `loggos serve` may stand here, such as http = \"0.0.0.0:7480\".\n";

/// A node to write a folder for.
struct NewNode {
    id: NodeId,
    address: HostPort,
    /// How it becomes a member at its first start.
    first_start: Vec<(&'static str, Value)>,
}

pub(crate) fn run(args: &SetupArgs) -> Result<(), CliError> {
    cert::check_cluster_name(&args.cluster)?;
    let dir = args.dir.clone().unwrap_or_else(|| args.cluster.clone().into());
    let is_new = args.add.is_empty();
    let mut nodes = if is_new { create_cluster(args, &dir)? } else { plan_joins(args, &dir)? };
    let authority = cert::load_authority(&dir)?;
    let data = match &args.data {
        Some(data) => data.as_str().into(),
        None if is_new => format!("{CONFIG_FOLDER}/data").into(),
        None => setting_of_first_node(&dir, "data").ok_or_else(|| {
            let path = folder_of(&dir, NodeId(1)).join(SETTINGS);
            CliError::file(&path, "cannot read the setting `data`: add --data")
        })?,
    };
    // A node that cannot use the tier gets no vote.
    if let Some(allowed) = setting_of_first_node(&dir, "tier-dir") {
        nodes.iter_mut().for_each(|node| node.first_start.push(("tier-dir", allowed.clone())));
    }
    let mut output = Output::stdout();
    output.set_effect(format!("the folders in {} are written", dir.display()));
    for node in &nodes {
        let folder = write_folder(args, &dir, &data, &authority, node)?;
        output.line(&format!("{}  {}", folder.display(), node.address))?;
    }
    output.flush()?;
    note!("Copy each folder to its host, and run there: loggos serve --config FOLDER/{SETTINGS}");
    if is_new {
        note!(
            "Then found the cluster from here:            loggos init --profile {}",
            args.cluster
        );
    }
    Ok(())
}

/// Creates the authority, the root token and the profile, and returns the founders.
fn create_cluster(args: &SetupArgs, dir: &Path) -> Result<Vec<NewNode>, CliError> {
    let members = numbered(&args.hosts, 1)?;
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CliError::file(
            dir,
            "not empty: use --add for further hosts, or another --dir",
        ));
    }
    profiles::require_unused(&args.cluster)?;
    let written = private_folder().recursive(true).create(dir).and_then(|()| {
        write_file(dir, ROOT_TOKEN, &format!("{}\n", random_secret()?.expose()), 0o600)
    });
    let token_file = Some(written.map_err(|error| CliError::file(dir, error))?);
    let authority = cert::new_authority(&args.cluster, AUTHORITY_DAYS.max(args.days))?;
    let (ca, _) = authority.write(dir, "ca").map_err(|error| CliError::file(dir, error))?;
    profiles::set(&SetProfileArgs {
        name: args.cluster.clone(),
        target: args.hosts.clone(),
        tls_ca: Some(ca),
        tls_cert: None,
        tls_key: None,
        token_file,
    })?;
    let founders = members.0.iter().map(|member| NewNode {
        id: member.node,
        address: member.address.clone(),
        first_start: vec![
            ("format-cluster", args.cluster.clone().into()),
            ("format-node", i64::from(member.node.0).into()),
            ("format-members", members.to_string().into()),
            ("format-groups", i64::from(args.groups).into()),
        ],
    });
    Ok(founders.collect())
}

/// Asks the running cluster for unused ids, and for the way in which nodes join it.
fn plan_joins(args: &SetupArgs, dir: &Path) -> Result<Vec<NewNode>, CliError> {
    let mut target = profiles::target(&args.cluster)?;
    // The new nodes get the files of this directory, so those must be the cluster's.
    target.credentials.tls_ca = Some(dir.join(CA));
    target.credentials.token_file = Some(dir.join(ROOT_TOKEN));
    let client = connect(&target)?;
    // After a linearizable read, the node knows the newest members.
    client.tail(ReadLevel::ReadIndex).map_err(CliError::failed)?;
    let status = client.status().map_err(CliError::failed)?;
    let map = cached_map(&client).map_err(CliError::failed)?;
    let (unused, addresses): (u16, Vec<String>) = match &map {
        Some(map) => (map.next_node.0, map.nodes.iter().map(|of| of.address.clone()).collect()),
        None => (
            status.next_node.unwrap_or(u16::MAX),
            status.members.iter().map(|of| of.address.clone()).collect(),
        ),
    };
    check_replacement(args, &status.members, map.is_some())?;
    // A folder from an earlier call may belong to a node that has not started yet.
    let first = (unused..u16::MAX).find(|id| !folder_of(dir, NodeId(*id)).exists());
    let new = numbered(&args.add, first.unwrap_or(u16::MAX))?;
    let joiners = new.0.into_iter().map(|member| {
        let address = member.address.to_string();
        let others = Vec::from_iter(addresses.iter().filter(|other| **other != address).cloned());
        let role = map.is_none().then(|| ("join-as", "voter".into()));
        let first_start = [("join", others.into()), ("advertise", address.into())];
        let replaces = args.replaces.map(|old| ("replaces", i64::from(old).into()));
        let first_start = first_start.into_iter().chain(role).chain(replaces).collect();
        NewNode { id: member.node, address: member.address, first_start }
    });
    Ok(joiners.collect())
}

/// Without placement, a node beside a lost one at the same address would raise the quorum.
fn check_replacement(
    args: &SetupArgs,
    members: &[MemberStatus],
    is_placed: bool,
) -> Result<(), CliError> {
    let is_added = |address: &str| args.add.iter().any(|new| new.to_string() == address);
    let taken = members.iter().find(|of| is_added(&of.address) && Some(of.id) != args.replaces);
    Err(CliError::usage(match (args.replaces, taken) {
        (Some(_), _) if is_placed || args.add.len() > 1 => {
            "--replaces takes one host, in a cluster without placement".to_owned()
        }
        (Some(old), _) if members.iter().all(|member| member.id != old) => {
            format!("node {old} is not a member: see `loggos member list`")
        }
        (_, Some(MemberStatus { id, address, .. })) if !is_placed => {
            format!("{address} is node {id}: if its disk is lost, add --replaces {id}")
        }
        _ => return Ok(()),
    }))
}

fn setting_of_first_node(dir: &Path, name: &str) -> Option<Value> {
    let text = fs::read_to_string(folder_of(dir, NodeId(1)).join(SETTINGS)).ok()?;
    text.parse::<Table>().ok()?.remove(name)
}

/// Numbers the hosts, and rejects those that could not be members.
fn numbered(hosts: &[HostPort], first: u16) -> Result<MemberList, CliError> {
    if let Some(host) = hosts.iter().find(|host| host.host().contains('@')) {
        return Err(CliError::usage(format!("{host}: give the host without a user name")));
    }
    if hosts.iter().any(is_local) && !hosts.iter().all(is_local) {
        return Err(CliError::usage("the other hosts could not reach a node on loopback"));
    }
    let members = (u32::from(first)..).zip(hosts).map(|(id, host)| format!("{id}={host}"));
    Vec::from_iter(members).join(",").parse().map_err(CliError::usage)
}

fn folder_of(dir: &Path, node: NodeId) -> PathBuf {
    dir.join(format!("node-{node}"))
}

fn private_folder() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

fn write_folder(
    args: &SetupArgs,
    dir: &Path,
    data: &Value,
    authority: &Authority,
    node: &NewNode,
) -> Result<PathBuf, CliError> {
    let (folder, name) = (folder_of(dir, node.id), format!("node-{}", node.id));
    // The local names let programs on the host itself, and tunnels to it, use HTTPS.
    let hosts = [node.address.host(), "localhost", "127.0.0.1"].map(str::to_owned);
    let issued = authority.issue(Role::Node(node.id), &hosts, Validity::days(args.days, None));
    let issued = issued.map_err(|error| CliError::usage(format!("{}: {error}", node.address)))?;
    let inside = |file: &str| Value::from(format!("{CONFIG_FOLDER}/{file}"));
    let settings = [
        ("data", data.clone()),
        ("tls-ca", inside(CA)),
        ("tls-cert", inside(&format!("{name}.pem"))),
        ("tls-key", inside(&format!("{name}.key"))),
        ("root-token-file", inside(ROOT_TOKEN)),
    ];
    let settings = settings.into_iter().chain(node.first_start.iter().cloned());
    let settings = Table::from_iter(settings.map(|(name, value)| (name.to_owned(), value)));
    let write = || {
        private_folder().create(&folder)?;
        issued.write(&folder, &name)?;
        for (file, mode) in [(CA, 0o644), (ROOT_TOKEN, 0o600)] {
            write_file(&folder, file, &fs::read_to_string(dir.join(file))?, mode)?;
        }
        write_file(&folder, SETTINGS, &format!("{HEADER}{settings}"), 0o644)
    };
    write().map_err(|error| CliError::file(&folder, error))?;
    Ok(folder)
}
