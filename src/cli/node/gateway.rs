//! Runs `loggos gateway`, and `serve --http`, `--etcd` or `--kafka`, which embed the same
//! gateways in the node's process.
//!
//! The gateway runs on its own threads and connects to the node as an ordinary client.

use std::net::TcpListener;
use std::time::Duration;

use loggos_client::{ClientOptions, Compression};
use loggos_gateway::{AllowedOrigin, Api, ExtraOptions, Gateway, GatewayOptions, HttpsOptions};
use loggos_kafka::KafkaGateway;
use loggos_reactor::{Pipes, socket_queue_bytes};
use loggos_security::{Credentials, Reloader};
use loggos_sys::shared::limit_queues;
use loggos_tls::Protection;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tracing::info;

use super::kafka::KafkaPort;
use super::listen::{ListenAddress, resolve};
use super::security::{NodeSecurity, check_exposure, check_private, path_of};
use crate::cli::args::{GatewayArgs, InsecureArgs, KafkaPortArgs};
use crate::cli::client::targets::look_up;
use crate::cli::error::CliError;
use crate::cli::exposure::is_loopback;
use crate::cli::options::{GatewayAddresses, ServeOptions};

/// How long startup waits for the targets' names to resolve before continuing anyway.
const LOOK_UP_MAX: Duration = Duration::from_secs(5);
/// An embedded gateway's connections may use at most 1/N of the process's file descriptors.
const FILES_SHARE: u64 = 8;

/// The running gateways of a process.
pub(crate) struct Gateways {
    http: Vec<Gateway>,
    kafka: Option<KafkaGateway>,
}

impl Gateways {
    /// Returns a function that asks all of them to stop.
    pub(crate) fn stopper(&self) -> impl Fn() + Send + use<> {
        let http = Vec::from_iter(self.http.iter().map(Gateway::stop_handle));
        let kafka = self.kafka.as_ref().map(KafkaGateway::stopper);
        move || {
            http.iter().for_each(|handle| handle.stop());
            kafka.iter().for_each(|stop| stop());
        }
    }

    pub(crate) fn wait(self) {
        self.http.into_iter().for_each(Gateway::wait);
        self.kafka.into_iter().for_each(KafkaGateway::wait);
    }
}

/// Runs a gateway by itself until a signal asks it to stop.
pub(crate) fn run(args: &GatewayArgs) -> Result<(), CliError> {
    let cannot = |error| CliError::failed(format!("cannot watch for signals: {error}"));
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(cannot)?;
    super::allocator::fit_into(None);
    let files = args.credentials.tls_files()?;
    let serves_https = files.as_ref().is_some_and(|files| files.own.is_some());
    if args.tls_verify_clients && !serves_https {
        return Err(CliError::usage("--tls-verify-clients needs --tls-cert"));
    }
    let key = files.as_ref().and_then(|files| Some(files.own.as_ref()?.1.clone()));
    for secret in key.into_iter().chain(path_of(&args.credentials.token_file, "LOGGOS_TOKEN_FILE"))
    {
        check_private(&secret, args.insecure)?;
    }
    let reloader =
        files.map(|files| Reloader::start(files, None)).transpose().map_err(CliError::usage)?;
    let certificates = reloader.as_ref().map(|reloader| reloader.certificates().clone());
    let (is_required, verifies_clients) = (!args.allow_plain_http, args.tls_verify_clients);
    let https = certificates.clone().filter(|_| serves_https);
    let https =
        https.map(|certificates| HttpsOptions { certificates, is_required, verifies_clients });
    let credentials = Credentials {
        certificates,
        cluster: args.cluster.clone(),
        token: args.credentials.token()?,
    };
    let has = Protection {
        has_tls: serves_https && is_required,
        has_tokens: credentials.token.is_some(),
    };
    let addresses = GatewayAddresses::new(args.http.clone(), args.etcd.clone());
    let (flags, remedy) = ((args.require_auth, args.insecure), "use --tls-cert and --token-file");
    check_exposure(exposed(&addresses, &args.kafka)?, has, flags, remedy)?;
    args.insecure.check_token_route(&credentials, &args.target)?;
    look_up(&args.target, LOOK_UP_MAX)?;
    let options = GatewayOptions {
        targets: args.target.iter().map(ToString::to_string).collect(),
        client: ClientOptions {
            cluster: credentials.cluster.clone(),
            ..credentials.client_options()
        },
        https,
        ..GatewayOptions::default()
    };
    let extra = extra_options(args.compression, &args.http_allow_origin, args.insecure, None);
    let kafka = KafkaPort::bind(&args.kafka, None)?;
    let gateways = start(listen(&addresses)?, kafka, &options, &extra)?;
    for signal in signals.forever() {
        if signal != SIGHUP {
            info!(signal, "asked to stop");
            break;
        }
        reloader.iter().for_each(Reloader::reload);
    }
    gateways.stopper()();
    gateways.wait();
    Ok(())
}

pub(crate) fn extra_options(
    compression: Compression,
    origins: &[AllowedOrigin],
    insecure: InsecureArgs,
    memory_bytes: Option<u64>,
) -> ExtraOptions {
    let mut extra = ExtraOptions::default();
    extra.memory = loggos_reactor::client_memory(memory_bytes);
    extra.is_insecure = insecure.is_set();
    extra.compression = compression;
    extra.allowed_origins = origins.to_vec();
    extra
}

/// Returns an address of the node or its gateways that is not on loopback, if there is one.
pub(super) fn exposed_of_node(
    options: &ServeOptions,
    listen: &ListenAddress,
) -> Result<Option<String>, CliError> {
    let gateway = exposed(&options.gateways, &options.kafka)?;
    Ok(listen.exposed().or(gateway))
}

/// Returns a gateway address that is not on loopback, if there is one.
///
/// # Errors
/// Exit 2 when it cannot be resolved.
pub(super) fn exposed(
    gateways: &GatewayAddresses,
    kafka: &KafkaPortArgs,
) -> Result<Option<String>, CliError> {
    for at in gateways.0.iter().map(|(_, at)| at).chain(&kafka.kafka) {
        let addresses = at.resolve_all().map_err(CliError::usage)?;
        if !addresses.iter().all(is_loopback) {
            return Ok(Some(at.to_string()));
        }
    }
    Ok(None)
}

/// Binds the gateways' addresses early, so that a failure occurs before anything else has started.
///
/// # Errors
/// Exit 2 when the address cannot be used.
pub(crate) fn listen(gateways: &GatewayAddresses) -> Result<Vec<(Api, TcpListener)>, CliError> {
    let mut listeners = Vec::new();
    for (api, at) in &gateways.0 {
        let flag = if *api == Api::Etcd { "--etcd" } else { "--http" };
        let bound = TcpListener::bind(&resolve(at)?[..]);
        let cannot = |error| format!("cannot serve HTTP on {at}: {error}; choose another {flag}");
        listeners.push((*api, bound.map_err(cannot).map_err(CliError::usage)?));
    }
    Ok(listeners)
}

/// The node in whose process the gateways run.
pub(crate) struct OwnNode<'a> {
    /// `None` if the node is blank.
    pub cluster: Option<loggos_base::ClusterId>,
    pub listen: &'a ListenAddress,
    /// Its address in the list of members.
    pub address: Option<String>,
    pub pipes: &'a Pipes,
}

/// Starts the gateways of a node. `others` are the addresses of the other members.
pub(crate) fn start_beside_node(
    listeners: Vec<(Api, TcpListener)>,
    kafka: Option<KafkaPort>,
    node: OwnNode<'_>,
    others: impl Iterator<Item = String>,
    security: &NodeSecurity,
    connections_max: usize,
    extra: &ExtraOptions,
) -> Result<Gateways, CliError> {
    let own = node.listen.reached_at();
    let mut client =
        ClientOptions { cluster: Some(security.cluster().to_owned()), ..security.client_options() };
    let addresses = node.address.into_iter().chain([own.clone()]).collect();
    client.transport = node.pipes.transport(addresses, node.cluster, client.transport);
    let targets = std::iter::once(own.clone()).chain(others);
    let options = GatewayOptions {
        targets: targets.collect(),
        client,
        https: security.https(),
        quota: security.access().quota,
        own_node: Some(own),
        connections_max: (connections_max / listeners.len().max(1)).max(1),
        ..GatewayOptions::default()
    };
    start(listeners, kafka, &options, extra)
}

/// The embedded gateway's connection limit, given the process's limit on open files.
pub(crate) fn connections_within(files: u64) -> usize {
    let share = usize::try_from(files / FILES_SHARE).unwrap_or(usize::MAX);
    share.clamp(1, loggos_gateway::CONNECTIONS_MAX)
}

fn start(
    listeners: Vec<(Api, TcpListener)>,
    kafka: Option<KafkaPort>,
    options: &GatewayOptions,
    extra: &ExtraOptions,
) -> Result<Gateways, CliError> {
    let start = |(api, listener)| {
        let options = GatewayOptions { api, ..options.clone() };
        let gateway = limit_queues(&listener, socket_queue_bytes(&extra.memory))
            .and_then(|()| Gateway::start_with(listener, options, extra.clone()))
            .map_err(|error| CliError::failed(format!("cannot start the HTTP gateway: {error}")))?;
        match api {
            Api::Http => info!(http = %gateway.address(), "serving HTTP"),
            Api::Etcd => info!(etcd = %gateway.address(), "serving the API of etcd"),
        }
        Ok(gateway)
    };
    let http = listeners.into_iter().map(start).collect::<Result<_, CliError>>()?;
    let kafka = kafka.map(|port| port.serve(options, extra)).transpose()?;
    Ok(Gateways { http, kafka })
}
