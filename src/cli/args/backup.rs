//! The flags of `loggos backup` and `loggos restore`.

use std::time::Duration;

use clap::Args;
use loggos_base::limits::MIB;

use super::units::{bytes_in, seconds};
use super::{TargetArgs, TimeOfDay};
use crate::cli::admin::members::HostPort;

const BACKUP_EXAMPLES: &str = "Example:
  loggos backup --target 10.0.0.1:7400 --to /mnt/backups/orders

Each run adds a point to the set, with all keys and the records that came since the last point.";

/// The flags of `loggos backup`.
#[derive(Debug, Args)]
#[command(after_help = BACKUP_EXAMPLES)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// The set: a folder, or s3://, gs:// or az:// in a build with the feature object-storage
    #[arg(long, value_name = "DIR|URL")]
    pub to: String,
    /// Copy so many bytes a second at most, so that appends keep their latency
    #[arg(long, value_name = "BYTES", default_value_t = 64 * MIB as u64,
          value_parser = bytes_in(1..=u64::MAX))]
    pub bytes_per_s: u64,
    /// Fail after this many attempts in which a trim, a deletion or a history compaction removed
    /// data before it was copied
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..))]
    pub attempts: u32,
    /// Print one JSON object [default: text]
    #[arg(long)]
    pub json: bool,
}

const RESTORE_EXAMPLES: &str = "Examples:
  loggos restore --from /mnt/backups/orders --check
  loggos restore --from /mnt/backups/orders --target 10.0.1.1:7400 --until 2026-01-31T12:00:00Z

The cluster must be founded and unused; it may have any size. Exit 1 when the set is damaged.";

/// The flags of `loggos restore`.
#[derive(Debug, Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// The set that `loggos backup` has written
    #[arg(long, value_name = "DIR|URL")]
    pub from: String,
    /// Nodes of the new cluster, HOST:PORT with commas between
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        required_unless_present = "check"
    )]
    pub target: Vec<HostPort>,
    /// How long one request may take, retries included, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    pub timeout: Duration,
    /// Only verify the set, and show its points and what would be restored
    #[arg(long, conflicts_with_all = ["target", "resume"])]
    pub check: bool,
    /// Restore this point [default: the last one]
    #[arg(long, value_name = "N")]
    pub point: Option<usize>,
    /// Restore the records that had arrived by then: 2h for so long ago, 2026-01-31T12:00:00Z, or
    /// milliseconds since 1970 [default: all]
    #[arg(long, value_name = "TIME")]
    pub until: Option<TimeOfDay>,
    /// Raise the revision of every key space by this much more, to get past the fencing tokens
    /// that locks handed out after the backup
    #[arg(long, value_name = "N", default_value_t = 0,
          value_parser = clap::value_parser!(u64).range(..=u64::from(u32::MAX)))]
    pub bump_revision: u64,
    /// Leave out the access tokens, so that the old cluster's secrets do not open the new one
    #[arg(long)]
    pub without_tokens: bool,
    /// Finish a restore that was cut short; nobody else may have used the cluster since
    #[arg(long)]
    pub resume: bool,
    /// Print one JSON object [default: text]
    #[arg(long)]
    pub json: bool,
    /// What is shown to the cluster.
    #[command(flatten)]
    pub credentials: super::CredentialArgs,
}
