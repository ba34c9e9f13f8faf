//! The flags of `loggos dev`.

use std::path::PathBuf;

use clap::{Args, value_parser};
use loggos_base::limits::MEMBERS_MAX;

use crate::cli::addresses::local_listener;

/// Leaves room for the ports of the other nodes.
const FIRST_PORT_MAX: i64 = u16::MAX as i64 - MEMBERS_MAX as i64;

const DEV_EXAMPLES: &str = "Examples:
  loggos dev
  loggos dev --kafka localhost:19092
  loggos dev --nodes 1 --data other --port 7600 --http-port 7680 --etcd-port 7700

Each further node takes the next port. There is no TLS, and no access token is needed.";

/// The flags of `loggos dev`.
#[derive(Debug, Args)]
#[command(after_help = DEV_EXAMPLES)]
#[command(mut_args(adapt_kafka_flag))]
pub(crate) struct DevArgs {
    /// The directory for the cluster's data. It is kept, and used again at the next start
    #[arg(long, value_name = "DIR", default_value = "loggos-data")]
    pub data: PathBuf,
    /// The number of nodes in a new cluster [default: 3]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=MEMBERS_MAX as i64))]
    pub nodes: Option<u16>,
    /// The first node's port for the native protocol, in a new cluster [default: 7400]
    #[arg(long, value_parser = value_parser!(u16).range(1..=FIRST_PORT_MAX))]
    pub port: Option<u16>,
    /// The first node's port for HTTP, S2 and the console [default: the previous one, or 7480]
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..=FIRST_PORT_MAX))]
    pub http_port: Option<u16>,
    /// The first node's port for the etcd API [default: the previous one, or 2379]
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..=FIRST_PORT_MAX))]
    pub etcd_port: Option<u16>,
    /// The port for Kafka's clients.
    #[command(flatten)]
    pub kafka: super::KafkaPortArgs,
    /// Do not serve Kafka's protocol [default: serve it from 127.0.0.1:9092, if the ports are free]
    #[arg(long, conflicts_with = "kafka")]
    pub no_kafka: bool,
    #[command(flatten)]
    pub insecure: super::InsecureArgs,
}

/// Kafka's port is open by default here, so its other flags do not need `--kafka`.
fn adapt_kafka_flag(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "kafka" => arg.value_parser(local_listener),
        id if id.starts_with("kafka_") => {
            arg.requires(clap::builder::Resettable::Reset).conflicts_with("no_kafka")
        }
        _ => arg,
    }
}
