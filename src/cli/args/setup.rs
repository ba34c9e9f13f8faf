//! The flags of `loggos setup`.

use std::path::PathBuf;

use clap::{Args, value_parser};
use loggos_base::limits::GROUPS_MAX;
use loggos_flags::{DAY, time_in};

use super::target::TargetParser;
use crate::cli::admin::members::HostPort;

const SETUP_EXAMPLES: &str = "Examples:
  loggos setup orders --hosts 10.0.0.1,10.0.0.2,10.0.0.3
  loggos setup orders --add 10.0.0.4

Copy each node's folder to its host, and run `loggos serve --config FOLDER/loggos.toml` there.
Keep the rest private: ca.key issues certificates, and root.token has every permission.";

#[derive(Debug, Args)]
#[command(after_help = SETUP_EXAMPLES)]
pub(crate) struct SetupArgs {
    /// The name of the cluster, and of the profile that commands use to reach it
    #[arg(value_name = "NAME")]
    pub cluster: String,
    /// The founding members of a new cluster; the port defaults to 7400
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = TargetParser,
          required_unless_present = "add")]
    pub hosts: Vec<HostPort>,
    /// Write folders with which these hosts join the running cluster when they start
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = TargetParser,
          conflicts_with_all = ["hosts", "groups"])]
    pub add: Vec<HostPort>,
    /// With --add and without placement: the new node takes the place of this member
    #[arg(long, value_name = "N", requires = "add")]
    pub replaces: Option<u16>,
    /// The directory for the certificate authority and the nodes' folders [default: NAME]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// The data directory on each host, as an absolute path [default: `data` in the node's folder;
    /// with --add, that of the first node]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    pub data: Option<String>,
    /// The number of groups, as for `loggos format`
    #[arg(long, value_name = "G", default_value_t = 1,
          value_parser = value_parser!(u16).range(1..=GROUPS_MAX as i64))]
    pub groups: u16,
    /// The validity period of the nodes' certificates, in days
    #[arg(long, value_name = "N", default_value_t = 365,
          value_parser = time_in::<u16>(DAY, 1..=u16::MAX.into()))]
    pub days: u16,
}

fn absolute(path: &str) -> Result<String, &'static str> {
    path.starts_with('/').then(|| path.to_owned()).ok_or("expected a path that begins with `/`")
}
