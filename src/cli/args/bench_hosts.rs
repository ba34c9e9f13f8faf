//! The flags of `loggos bench --hosts`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, value_parser};
use loggos_base::limits::MEMBERS_MAX;
use loggos_flags::Trimmed;

const HEADING: &str = "On other hosts";
/// The flags that are passed on to the load generator as they were typed.
pub(super) const LOAD_FLAGS: [&str; 17] = [
    "connections",
    "inflight",
    "records_per_append",
    "record_bytes",
    "payload",
    "compression",
    "duration",
    "warmup",
    "rate",
    "append_percent",
    "level",
    "read_from",
    "sessions",
    "no_sessions",
    "no_runs",
    "follow",
    "io",
];

#[derive(Debug, Args)]
pub(crate) struct HostsArgs {
    /// Run the nodes on these hosts, through `ssh`. With HOST=IP, the other hosts reach it at that
    /// address instead of the one that ssh arrives at
    #[arg(long, help_heading = HEADING, value_name = "HOST,…", value_delimiter = ',',
          conflicts_with_all = ["local", "target", "null", "agents", "history", "histogram", "log",
                                "keep_data", "local_tls", "local_tokens", "http", "floor"])]
    pub hosts: Vec<HostName>,
    /// The cluster sizes to compare [default: 1, 3, 5 and 7, as far as there are hosts]
    #[arg(long, help_heading = HEADING, value_name = "N,…", value_delimiter = ',',
          requires = "hosts",
          value_parser = Trimmed(value_parser!(u16).range(1..=MEMBERS_MAX as i64)))]
    pub sizes: Vec<u16>,
    /// Generate the load on these hosts [default: the last of --hosts]
    #[arg(long, help_heading = HEADING, value_name = "HOST,…", value_delimiter = ',',
          requires = "hosts")]
    pub load_hosts: Vec<HostName>,
    /// The hosts must reach each other on this port and the next
    #[arg(long, help_heading = HEADING, default_value_t = 7410, requires = "hosts",
          value_parser = value_parser!(u16).range(1..65_535))]
    pub port: u16,
    /// Use this configuration for ssh instead of your usual one
    #[arg(long, help_heading = HEADING, value_name = "FILE", requires = "hosts")]
    pub ssh_config: Option<PathBuf>,
    /// Save each finished run here [default: the name of --report, with the ending .jsonl]
    #[arg(long, help_heading = HEADING, value_name = "FILE", requires = "hosts")]
    pub results: Option<PathBuf>,
    /// Keep the runs in --results, and measure only the missing ones
    #[arg(long, help_heading = HEADING, requires = "hosts")]
    pub resume: bool,
    /// Run the nodes without TLS and access tokens, so that anyone on the network can use them
    /// [default: new credentials for each run]
    #[arg(long, help_heading = HEADING, requires = "hosts")]
    pub insecure: bool,
    #[arg(skip)]
    pub load_flags: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct HostName {
    /// The destination for ssh.
    pub name: String,
    pub address: Option<IpAddr>,
}

impl FromStr for HostName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<HostName, Self::Err> {
        let (name, address) = text
            .trim()
            .split_once('=')
            .map_or((text.trim(), None), |(name, address)| (name, Some(address)));
        // The user's ProxyCommand may pass the name to a shell.
        let is_plain = name.chars().all(|c| c.is_alphanumeric() || "-_.@:/+".contains(c));
        if name.is_empty() || name.starts_with('-') || !is_plain {
            return Err("expected HOST, USER@HOST or ssh://USER@HOST:PORT");
        }
        let address =
            address.map(str::parse).transpose().or(Err("expected an IP address after `=`"))?;
        Ok(HostName { name: name.to_owned(), address })
    }
}
