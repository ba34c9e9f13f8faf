//! Starts the Kafka gateway of `serve --kafka` and `gateway --kafka`.

use std::net::TcpListener;

use loggos_client::NodeId;
use loggos_gateway::{ExtraOptions, GatewayOptions, HttpsOptions};
use loggos_kafka::{KafkaGateway, KafkaOptions, TlsOptions};
use loggos_reactor::socket_queue_bytes;
use loggos_sys::shared::limit_queues;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::{info, warn};

use crate::cli::admin::members::HostPort;
use crate::cli::args::KafkaPortArgs;
use crate::cli::error::CliError;

/// Each Kafka client keeps a connection or two to every broker.
const CONNECTIONS_MAX: u64 = 8192;
/// Kafka connections may use at most 1/N of the process's file descriptors.
const FILES_SHARE: u64 = 8;

/// A socket with its advertised host and port.
type Listener = (TcpListener, (String, u16));

/// Bound ports that are not served yet.
pub(crate) struct KafkaPort {
    first: Listener,
    more: Vec<Listener>,
    args: KafkaPortArgs,
    own_node: Option<NodeId>,
    zone: Option<String>,

    pub(crate) connections_max: u64,
}

impl KafkaPort {
    /// Binds the ports, if the flags name any. `member` is the surrounding node and its address.
    ///
    /// # Errors
    /// Exit 2 if the address cannot be used.
    pub(crate) fn bind(
        args: &KafkaPortArgs,
        member: Option<(NodeId, Option<HostPort>)>,
    ) -> Result<Option<KafkaPort>, CliError> {
        args.check()?;
        let (own_node, address) = member.map_or((None, None), |(node, at)| (Some(node), at));
        let mut listeners = args
            .kafka
            .iter()
            .enumerate()
            .map(|(index, at)| listen(at, args.kafka_advertise.get(index), address.as_ref()));
        let Some(first) = listeners.next().transpose()? else { return Ok(None) };
        let (more, args) = (listeners.collect::<Result<_, _>>()?, args.clone());
        let connections_max = permit_connections();
        Ok(Some(KafkaPort { first, more, args, own_node, zone: None, connections_max }))
    }

    /// Sets the zone of the surrounding node, which clients see as the broker's rack.
    pub(crate) fn in_zone(self, zone: Option<String>) -> KafkaPort {
        KafkaPort { zone, ..self }
    }

    /// Serves the same cluster as the other gateways of the process, with the same security.
    pub(crate) fn serve(
        self,
        others: &GatewayOptions,
        extra: &ExtraOptions,
    ) -> Result<KafkaGateway, CliError> {
        let connections_max = extra.memory.connections_max().min(self.connections_max as usize);
        let tls = |HttpsOptions { certificates, is_required, verifies_clients }| TlsOptions {
            certificates,
            is_required,
            verifies_clients,
        };
        let cannot = |error| CliError::failed(format!("cannot start the Kafka gateway: {error}"));
        let mut addresses = Vec::new();
        for (listener, at) in [&self.first].into_iter().chain(&self.more) {
            limit_queues(listener, socket_queue_bytes(&extra.memory)).map_err(cannot)?;
            addresses.push(at.clone());
        }
        let (first, advertised) = self.first;
        let options = KafkaOptions {
            targets: others.targets.clone(),
            client: others.client.clone(),
            own_node: self.own_node,
            own_address: others.own_node.clone(),
            zone: self.zone,
            advertised,
            partitions: self.args.kafka_partitions.unwrap_or(1),
            creates_topics: !self.args.kafka_no_auto_create,
            connections_max,
            memory: extra.memory.clone(),
            quota: others.quota,
            compression: extra.compression,
            tls: others.https.clone().map(tls),
        };
        let gateway = KafkaGateway::start_with_listeners(first, self.more, options);
        let gateway = gateway.map_err(cannot)?;
        for (host, port) in addresses {
            info!(%host, port, connections_max, "serving Kafka");
        }
        Ok(gateway)
    }
}

fn listen(
    at: &HostPort,
    advertised: Option<&HostPort>,
    member: Option<&HostPort>,
) -> Result<Listener, CliError> {
    let cannot = |error| {
        CliError::usage(format!("cannot serve Kafka on {at}: {error}; choose another --kafka"))
    };
    let addresses = super::listen::resolve(at)?;
    let listener = TcpListener::bind(&addresses[..]).map_err(cannot)?;
    // After a failover, all clients connect at once. The kernel caps the backlog.
    rustix::net::listen(&listener, i32::MAX).map_err(|error| cannot(error.into()))?;
    let port = listener.local_addr().map_err(cannot)?.port();
    let advertised = match (advertised, member) {
        (Some(given), _) => (given.host().to_owned(), given.port()),
        _ if !at.is_unspecified() => (at.host().to_owned(), port),
        (None, Some(member)) => (member.host().to_owned(), port),
        _ => (rustix::system::uname().nodename().to_string_lossy().into_owned(), port),
    };
    Ok((listener, advertised))
}

/// Raises the limit of open files as far as is useful, and returns the clients' share of it.
fn permit_connections() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let wanted = (CONNECTIONS_MAX * FILES_SHARE).min(limit.maximum.unwrap_or(u64::MAX));
    let mut files = limit.current.unwrap_or(u64::MAX);
    if files < wanted {
        match setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }) {
            Ok(()) => files = wanted,
            Err(error) => warn!(%error, "cannot raise the limit of open files"),
        }
    }
    (files / FILES_SHARE).clamp(1, CONNECTIONS_MAX)
}
