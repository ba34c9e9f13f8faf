//! `serve --join`: formats the directory of a new node. With placement, it first registers the
//! node. Without, `--join-as` adds the node once it runs.
//!
//! The identity file is written last. After an earlier crash, the next start registers again, and
//! gets the same id because the map has never heard from the node at this address.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{FEATURE_LEVEL_MAX, Founding, Incarnation, NodeId};
use loggos_client::{Client, ClientError, ClientOptions, ErrorCode, blocking};
use loggos_log::{DataDir, FormatRequest, IdentityError, Member};
use loggos_placement::MapStore;
use loggos_protocol::placement::{ClusterMap, NodeState, PlacedNode};
use loggos_protocol::{ADDRESS_BYTES_MAX, RefuseReason};
use loggos_sys::shared::random_u128;
use loggos_tls::{Certificates, Role, Subject, TlsFiles};
use tracing::{info, warn};

use super::kafka::KafkaPort;
use super::listen::ListenAddress;
use super::security::NodeSecurity;
use super::{format, gateway};
use crate::cli::admin::members::HostPort;
use crate::cli::admin::placement;
use crate::cli::args::NodeSecurityArgs;
use crate::cli::client::targets::unreachable_targets;
use crate::cli::error::CliError;
use crate::cli::options::ServeOptions;

/// How long the node keeps trying while the cluster is unavailable.
const JOIN_TIMEOUT: Duration = Duration::from_mins(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The identity lists as many other nodes as a replica may have peers, to reserve connections.
const PEERS_MAX: usize = 5;
/// The files that an interrupted attempt may have left.
const LEFTOVERS: [&str; 9] = [
    "founding.toml",
    "founding.toml.new",
    "founding.copy.toml",
    "founding.copy.toml.new",
    "map.toml",
    "map.toml.new",
    "map.copy.toml",
    "map.copy.toml.new",
    "identity.copy.toml.new",
];

type Registration = (FormatRequest, Founding, ClusterMap);

/// A node that has valid settings, and has yet to join.
pub(super) struct Joiner<'a> {
    options: &'a ServeOptions,
    address: HostPort,
    listen: ListenAddress,
    /// The id from the certificate or from `--node`.
    wanted: Option<NodeId>,
    incarnation: Incarnation,
    client: ClientOptions,
}

impl<'a> Joiner<'a> {
    /// Checks the flags and the files that they name, and changes nothing.
    pub(super) fn new(
        options: &'a ServeOptions,
        security: &NodeSecurityArgs,
    ) -> Result<Joiner<'a>, CliError> {
        if options.format.is_some() {
            return Err(CliError::usage(
                "--join formats the directory by itself: remove the --format-… flags, or --join",
            ));
        }
        let address = advertised(options)?;
        let (cluster, wanted) = identify(security, options.placement.node)?;
        let listen = ListenAddress::of_address(options, &address.to_string())?;
        let exposed = gateway::exposed_of_node(options, &listen)?;
        let security =
            NodeSecurity::load(security, (&cluster, wanted.unwrap_or_default()), exposed)?;
        let random = random_u128().map_err(CliError::failed)?;
        Ok(Joiner {
            options,
            listen,
            address,
            wanted,
            incarnation: Incarnation::generate(random, FEATURE_LEVEL_MAX),
            client: security.client_options(),
        })
    }

    pub(super) fn join(&self) -> Result<(), CliError> {
        let ServeOptions { data, gateways, kafka, .. } = self.options;
        // Try the ports first, so that the map does not list a node that cannot start.
        self.listen.start(&mut |at: SocketAddr| TcpListener::bind(at)?.local_addr())?;
        drop((gateway::listen(gateways)?, KafkaPort::bind(kafka, None)?));
        if self.options.join.is_some() {
            let targets = &self.options.placement.join;
            let addresses = targets.iter().map(ToString::to_string);
            let client = blocking::Client::connect(addresses, self.client.clone())
                .map_err(|error| unreachable_targets(targets, &error))?;
            let (new, founding) = format::ask_cluster(&client, data, self.wanted, &self.address)?;
            return format::make_for_owner(&new, Some(founding));
        }
        format::for_owner(data, || {
            let (mut storage, _lock) = format::lock_new(data)?;
            remove_leftovers(data).map_err(|error| CliError::file(data, error))?;
            let (request, founding, map) = self.register()?;
            DataDir::format_placed(&mut storage, &request, founding, &map)
                .map_err(|error| CliError::file(data, error))?;
            info!(node = %request.node, address = %self.address, "joined the cluster");
            placement::warn_of_layout(&map);
            Ok(())
        })
    }

    fn register(&self) -> Result<Registration, CliError> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        loop {
            let targets = self.options.placement.join.iter().map(ToString::to_string);
            let attempt = blocking::Client::connect(targets, self.client.clone())
                .and_then(|client| client.block_on(async |client| self.attempt(client).await));
            match attempt {
                Ok(registration) => return Ok(registration),
                Err(error) if is_final(&error) || Instant::now() >= deadline => {
                    let CliError { exit, message } = placement::explain(error);
                    return Err(CliError::new(exit, format!("cannot join the cluster: {message}")));
                }
                Err(error) => warn!(%error, "this node has not joined yet"),
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    async fn attempt(&self, client: &Client) -> Result<Registration, ClientError> {
        let (store, status) = (MapStore::open(client).await?, client.status().await?);
        if status.feature_level > FEATURE_LEVEL_MAX {
            return Err(ClientError::Options("its feature level needs a newer version"));
        }
        let founding = format::founding_of(&status)
            .ok_or(ClientError::Options("it did not report its founding configuration"))?;
        let (address, labels) = (self.address.to_string(), &self.options.placement);
        let nodes = store.read().await?.nodes;
        let is_undrained =
            |of: &PlacedNode| of.address == address && !of.is_new && of.state != NodeState::Drained;
        if labels.is_join_implicit && nodes.iter().any(is_undrained) {
            return Err(ClientError::Options(
                "the directory is empty, but a node has this address already: mount its disk or, \
                 if the disk is lost, drain that node or add --join",
            ));
        }
        // A predecessor at this address counts as silent a few seconds after it has stopped.
        let is_running = |of: &PlacedNode| of.address == address && !of.is_new && !of.is_silent;
        if let Some(other) = nodes.into_iter().find(is_running) {
            let why = format!("the map does not list node {} at {address} as silent yet", other.id);
            return Err(ClientError::Unavailable { why });
        }
        let entry = |id| {
            let mut node = PlacedNode::new(id, self.incarnation, &address);
            node.host = labels.host.clone().unwrap_or(node.host);
            PlacedNode { zone: labels.zone.clone(), ..node }
        };
        let (node, map) = store.register(self.wanted, entry).await?;
        let others = map.nodes.iter().filter(|other| other.id != node).take(PEERS_MAX);
        let others = others.map(|other| Member { node: other.id, address: other.address.clone() });
        let request = FormatRequest {
            cluster: status.cluster,
            incarnation: self.incarnation,
            node,
            members: others.chain([Member { node, address }]).collect(),
            group_count: map.control_group().0,
            segment_bytes: status.segment_bytes,
            entry_bytes_max: BUFFER_BYTES_MAX,
            preallocate_bytes: 0,
        };
        Ok((request, founding, map))
    }
}

fn is_final(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { reason, .. } => !matches!(
            reason,
            RefuseReason::NotFounded | RefuseReason::Starting | RefuseReason::TooManyConnections
        ),
        ClientError::Server { code, .. } => {
            matches!(code, ErrorCode::BadRequest | ErrorCode::Denied | ErrorCode::Unsupported)
        }
        other => matches!(other, ClientError::Options(_)),
    }
}

/// The address at which the other nodes reach this one.
fn advertised(options: &ServeOptions) -> Result<HostPort, CliError> {
    match options.placement.advertise.as_ref().or(options.listen.as_ref()) {
        None => Err(CliError::usage("--join needs this node's address: add --listen HOST:PORT")),
        Some(address) if address.is_unspecified() => Err(CliError::usage(format!(
            "other nodes cannot connect to {address}: give this host's address with --advertise"
        ))),
        Some(address) if address.to_string().len() > ADDRESS_BYTES_MAX => {
            Err(CliError::usage(format!("an address has at most {ADDRESS_BYTES_MAX} bytes")))
        }
        Some(address) => Ok(address.clone()),
    }
}

/// The cluster's name and the node's id from the certificate. Without TLS, the name is not needed.
fn identify(
    args: &NodeSecurityArgs,
    given: Option<NodeId>,
) -> Result<(String, Option<NodeId>), CliError> {
    let Some(ca) = args.tls_ca.clone() else { return Ok((String::new(), given)) };
    let files = TlsFiles { ca, own: args.tls_cert.clone().zip(args.tls_key.clone()) };
    let subject = Certificates::load(&files).map_err(CliError::usage)?.subject();
    let Some(Subject { cluster, role: Role::Node(node) }) = subject else {
        return Err(CliError::usage("--tls-cert names no node: see `loggos cert node --help`"));
    };
    match given.filter(|given| *given != node) {
        Some(given) => Err(CliError::usage(format!("--tls-cert is for node {node}, not {given}"))),
        None => Ok((cluster, Some(node))),
    }
}

/// Empties the directory after an interrupted attempt. If it holds anything else, nothing changes.
fn remove_leftovers(data: &Path) -> io::Result<()> {
    let mut leftovers = Vec::new();
    for entry in fs::read_dir(data)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if LEFTOVERS.contains(&name.as_str()) {
            leftovers.push(data.join(name));
        } else if name != "LOCK" && name != "lost+found" {
            return Err(io::Error::other(IdentityError::NotEmpty(name).to_string()));
        }
    }
    leftovers.iter().try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_are_removed_only_if_nothing_else_is_there() {
        let data = tempfile::tempdir().unwrap();
        let (map, group) = (data.path().join("map.toml"), data.path().join("group-0000"));
        fs::write(&map, "").unwrap();
        fs::create_dir(&group).unwrap();
        assert!(remove_leftovers(data.path()).is_err() && map.exists());
        fs::remove_dir(&group).unwrap();
        assert!(remove_leftovers(data.path()).is_ok() && !map.exists());
    }
}
