//! The flags of `loggos backup` and `loggos restore`.

use std::time::Duration;

use clap::Args;
use loggos_base::limits::MIB;

use super::target::TargetParser;
use super::units::{bytes_in, seconds};
use super::{TargetArgs, TimeOfDay};
use crate::cli::admin::members::HostPort;

const BACKUP_EXAMPLES: &str = "Example:
  loggos backup --target 10.0.0.1:7400 --to /mnt/backups/orders

Each run adds a point to the backup set, with all keys and the records since the previous point.";

/// The flags of `loggos backup`.
#[derive(Debug, Args)]
#[command(after_help = BACKUP_EXAMPLES)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// The backup set: a directory, or an s3://, gs:// or az:// URL in a build with the
    /// object-storage feature
    #[arg(long, value_name = "DIR|URL")]
    pub to: String,
    /// Copy at most this many bytes per second, to protect the latency of appends
    #[arg(long, value_name = "BYTES", default_value_t = 64 * MIB as u64,
          value_parser = bytes_in(1..=u64::MAX))]
    pub bytes_per_s: u64,
    /// Fail after this many attempts in which a trim, a deletion or a cleaning removed data before
    /// it was copied
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..))]
    pub attempts: u32,
    /// Read tiered records through the nodes [default: copy the tier's objects if the set is in the
    /// same bucket, or if both are directories]
    #[arg(long)]
    pub through_nodes: bool,
    /// If the groups and key spaces cannot be saved as of one moment, save them one after another
    #[arg(long)]
    pub allow_skew: bool,
    /// Write a point even if it lacks the access tokens, or the logs of Kafka and S2, because the
    /// access token cannot read them
    #[arg(long)]
    pub allow_partial: bool,
    /// Accept a directory that is in memory, or in a container's own layer
    #[arg(long)]
    pub allow_volatile: bool,
    /// Print one JSON object [default: text]
    #[arg(long)]
    pub json: bool,
}

const RESTORE_EXAMPLES: &str = "Examples:
  loggos restore --from /mnt/backups/orders --check
  loggos restore --from /mnt/backups/orders --target 10.0.1.1:7400 --until 2026-01-31T12:00:00Z
  loggos restore --from-tier s3://logs/shop --target 10.0.1.1:7400

The cluster must be founded and hold no user data. It can be any size, and can have a tier.
Exits with 1 if the set is damaged.";

/// The flags of `loggos restore`.
#[derive(Debug, Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// The backup set written by `loggos backup`
    #[arg(long, value_name = "DIR|URL", required_unless_present_any = ["from_tier", "abandon"])]
    pub from: Option<String>,
    /// Restore the logs and the tiered records of a lost cluster from its tier, which is only read
    #[arg(long, value_name = "URL", value_parser = super::tier::url,
          conflicts_with_all = ["from", "point", "until", "bump_revision", "without_tokens"])]
    pub from_tier: Option<String>,
    /// Go on although the set lacks records or keys of the time of --until, or the tier has lost
    /// records [default: list them and restore nothing]
    #[arg(long)]
    pub allow_gaps: bool,
    /// Go on although --until or --from-tier may restore only a part of a transaction
    #[arg(long)]
    pub allow_torn_transactions: bool,
    /// Go on although the result may have a write without an earlier one, such as a consumer's
    /// offset without its output
    #[arg(long)]
    pub allow_skew: bool,
    /// Give the present time to records that are dated more than an hour in the future
    #[arg(long)]
    pub redate: bool,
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
    /// Only verify the set or the tier, and show what would be restored
    #[arg(long, conflicts_with_all = ["target", "resume"])]
    pub check: bool,
    /// Restore this point [default: the last one]
    #[arg(long, value_name = "N")]
    pub point: Option<usize>,
    /// Restore only the records that had committed by this time: an age such as 2h, a date such as
    /// 2026-01-31T12:00:00Z, or milliseconds since 1970 [default: all]
    #[arg(long, value_name = "TIME")]
    pub until: Option<TimeOfDay>,
    /// Add exactly this much to the revision of every key space. Watches and fencing tokens are
    /// safe only if that skips all revisions made after the backup [default: continue from the
    /// current time in microseconds]
    #[arg(long, value_name = "N",
          value_parser = clap::value_parser!(u64).range(..=u64::from(u32::MAX)))]
    pub bump_revision: Option<u64>,
    /// Omit the access tokens, so that the old cluster's secrets do not work on the new one
    #[arg(long)]
    pub without_tokens: bool,
    /// Restore the logs without their retention limits, so that no expired record is deleted
    #[arg(long)]
    pub without_retention: bool,
    /// Apply the retention limits even though they delete restored records at once
    #[arg(long, conflicts_with = "without_retention")]
    pub apply_retention: bool,
    /// Finish an interrupted restore
    #[arg(long)]
    pub resume: bool,
    /// Give up an unfinished restore, so that the cluster serves its partly restored data
    #[arg(long, conflicts_with_all = ["from", "from_tier", "check", "resume", "json"])]
    pub abandon: bool,
    /// Print one JSON object [default: text]
    #[arg(long)]
    pub json: bool,
    /// The credentials for the cluster.
    #[command(flatten)]
    pub credentials: super::CredentialArgs,
}
