//! The flags of `loggos migrate`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::CredentialArgs;
use super::target::TargetParser;
use super::units::seconds;
use crate::cli::admin::members::HostPort;

const EXAMPLES: &str = "Examples:
  loggos migrate --from old/node1 old/node2 old/node3 --check
  loggos migrate --from old/node1 old/node2 old/node3 --target 10.0.1.1:7400

Stop every old node first. The directories are only read. If a migration is interrupted, run the
same command again. Exits with 1 if a directory is damaged.";

/// The flags of `loggos migrate`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MigrateArgs {
    /// The data directories of the stopped old nodes: all of them, or at least a majority
    #[arg(long, value_name = "DIR", num_args = 1.., required = true)]
    pub from: Vec<PathBuf>,
    /// Comma-separated addresses of nodes in the new cluster
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        required_unless_present = "check",
          value_parser = TargetParser)]
    pub target: Vec<HostPort>,
    /// The timeout for each request in seconds, including retries
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    pub timeout: Duration,
    /// Only verify the directories, and list the logs that would be migrated
    #[arg(long, conflicts_with = "target")]
    pub check: bool,
    /// Give a log another name in the new cluster; may be repeated
    #[arg(long, value_name = "OLD=NEW", value_parser = rename)]
    pub rename: Vec<(String, String)>,
    /// Print one JSON object [default: text]
    #[arg(long)]
    pub json: bool,
    /// The credentials for the new cluster.
    #[command(flatten)]
    pub credentials: CredentialArgs,
}

fn rename(text: &str) -> Result<(String, String), &'static str> {
    let (old, new) = text.split_once('=').ok_or("expected OLD=NEW")?;
    Ok((old.to_owned(), new.to_owned()))
}
