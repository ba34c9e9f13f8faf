//! `loggos dev`: runs a durable cluster on loopback, with a `loggos serve` process for each node.

mod layout;
mod nodes;

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use loggos_client::blocking::Client;
use loggos_client::{ClientError, ClientOptions, ReadLevel};
use loggos_sys::shared::lock_data_dir;
use loggos_sys::uring::host::require_real_disk;
use loggos_tls::Protection;

use super::{bootstrap, format, gateway};
use crate::cli::args::{DevArgs, KafkaPortArgs, TARGET_DEFAULT};
use crate::cli::error::CliError;
use crate::cli::options::GatewayAddresses;
use crate::cli::output::Output;
use crate::cli::process::watch_signals;
use layout::Layout;
use nodes::{Nodes, POLL_INTERVAL};

const KAFKA_DEFAULT: &str = "127.0.0.1:9092";
/// How long the nodes may take to open their logs and elect a leader.
const START_TIMEOUT: Duration = Duration::from_mins(2);
/// Short enough that Ctrl-C, or a node that cannot start, is noticed quickly.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the cluster until a signal stops it.
pub(crate) fn run(args: &DevArgs) -> Result<(), CliError> {
    let (data, stop) = (&args.data, watch_signals()?);
    // Mistakes in the flags are reported before anything is created.
    let planned = Layout::load(args)?;
    let mut wanted = args.kafka.clone();
    if wanted.kafka.is_empty() && !args.no_kafka {
        wanted.kafka.push(KAFKA_DEFAULT.parse().expect("it is valid"));
    }
    let exposed = gateway::exposed(&GatewayAddresses::new(None, None), &wanted)?;
    let open = Protection { has_tls: false, has_tokens: false };
    args.insecure.check(exposed, open, "give --kafka an address on loopback")?;
    let claim =
        (args.kafka == KafkaPortArgs::default() && !args.no_kafka).then(claim_kafka_default);
    let kafka = match kafka_ports(&wanted, &planned) {
        ports if claim.as_ref().is_some_and(|claim| claim.is_err() || ports.is_err()) => {
            let none = kafka_ports(&args.kafka, &planned)?;
            note!("Kafka's usual ports are in use. Choose others with --kafka.");
            none
        }
        ports => ports?,
    };
    let brokers = Vec::from_iter(kafka.iter().filter_map(|of| Some(of.kafka.first()?.to_string())));
    format::make_folder(data).map_err(|error| CliError::file(data, error))?;
    require_real_disk(data).map_err(CliError::usage)?;
    let _lock = lock_data_dir(data).map_err(CliError::usage)?;
    let mut layout = Layout::load(args)?;
    layout.save(data)?;

    let mut nodes = Nodes::start(data, layout, &kafka, args.insecure)?;
    if !wait_until_ready(&layout, &mut nodes, &stop)? {
        return Ok(());
    }
    layout.is_founded = true;
    layout.save(data)?;
    let mut output = Output::stdout();
    output.write(welcome(&layout, &brokers, data).as_bytes())?;
    output.flush()?;

    while !stop.load(Ordering::Relaxed) {
        nodes.supervise()?;
        std::thread::sleep(POLL_INTERVAL);
    }
    drop(nodes);
    note!("The cluster has stopped. Its data is in {}.", data.display());
    Ok(())
}

/// Two clusters that start together would both find Kafka's ports free, and one would then fail.
/// Like a port, this name is unique in a network namespace, and is released when its process ends.
fn claim_kafka_default() -> std::io::Result<UnixListener> {
    UnixListener::bind_addr(&SocketAddr::from_abstract_name("loggos-dev-kafka")?)
}

/// Returns each node's flags for Kafka, if those ports and all others are free.
fn kafka_ports(first: &KafkaPortArgs, layout: &Layout) -> Result<Vec<KafkaPortArgs>, CliError> {
    first.check()?;
    let all = (0..layout.nodes).map(|step| first.shifted(step)).collect::<Option<Vec<_>>>();
    let all = all.ok_or_else(|| CliError::usage("--kafka needs one port for each node"))?;
    layout.check_ports(&Vec::from_iter(
        all.iter().flat_map(|of| &of.kafka).map(ToString::to_string),
    ))?;
    Ok(all)
}

/// Waits until the cluster serves reads. Returns false if a signal arrives first.
fn wait_until_ready(
    layout: &Layout,
    nodes: &mut Nodes,
    stop: &AtomicBool,
) -> Result<bool, CliError> {
    let deadline = Instant::now() + START_TIMEOUT;
    while !stop.load(Ordering::Relaxed) {
        let result = probe(layout);
        nodes.require_running()?;
        match result {
            Ok(()) => return Ok(true),
            Err(error) if Instant::now() >= deadline => {
                return Err(CliError::failed(format!("the cluster did not start: {error}")));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Ok(false)
}

/// Founds a new cluster, and checks that every node serves reads.
fn probe(layout: &Layout) -> Result<(), ClientError> {
    let options = ClientOptions {
        operation_timeout: ATTEMPT_TIMEOUT,
        pin_to_targets: true,
        ..ClientOptions::default()
    };
    let targets = layout.addresses(layout.port);
    if !layout.is_founded {
        bootstrap::found(&targets[0], options.clone())?;
    }
    for target in targets {
        Client::connect([target], options.clone())?.tail(ReadLevel::ReadIndex)?;
    }
    Ok(())
}

fn welcome(layout: &Layout, brokers: &[String], data: &Path) -> String {
    let [native, http, etcd] =
        [layout.port, layout.http_port, layout.etcd_port].map(|port| layout.addresses(port));
    // The suggested commands must not reach another cluster that the environment names.
    let is_default = native[0] == TARGET_DEFAULT && std::env::var_os("LOGGOS_TARGET").is_none();
    let target = if is_default { String::new() } else { format!(" --target {}", native[0]) };
    let kafka = if brokers.is_empty() {
        String::new()
    } else {
        format!("\n  Kafka     {}", brokers.join(","))
    };
    format!(
        "The cluster is ready. Its data and the output of its nodes are in {}.

  native    {}
  HTTP, S2  {}
  etcd      {}{kafka}
  console   http://{}/

Try these in another terminal:

  echo hello | loggos append{target}
  loggos read{target}
  loggos status{target}

Press Ctrl-C to stop it.
",
        data.display(),
        native.join(","),
        http.join(","),
        etcd.join(","),
        http[0],
    )
}
