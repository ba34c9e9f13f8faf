//! The flags of `loggos tier`, and those of `cluster set` that concern the tier.

use std::time::Duration;

use clap::{Args, Subcommand};
use loggos_protocol::tier::check_url;

use super::TargetArgs;
use super::local_retention::LocalRetentionArgs;
use super::units::timeout;

pub(super) const TIER_EXAMPLES: &str = "Examples:
  loggos cluster set --tier s3://logs/shop --local-retention-bytes 100G
  loggos tier status
  loggos tier verify --log orders";

/// What `loggos tier` does.
#[derive(Debug, Subcommand)]
pub(crate) enum TierCommand {
    /// Prints the tier's settings, the local and tiered sizes, the upload lag and any error
    Status(TierArgs),
    /// Has the nodes read and check every tiered record; exits with 3 if an object is missing or
    /// damaged
    Verify(TierArgs),
    /// Lets a cluster write to its tier again after `loggos recover`, `serve --addresses` or a
    /// fork. Every other copy of the cluster must be gone for good; refused while one is writing
    #[command(name = "take-over")]
    Claim {
        /// First switch to this replica of a store that is gone for good. Records that the replica
        /// lacks are lost
        #[arg(long, value_name = "URL", value_parser = url)]
        replica: Option<String>,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Builds a damaged index again from the objects that hold records; exits with 3 if some are
    /// missing. Leaders also do this by themselves when they find an index lost
    Rebuild {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Deletes the objects of trimmed records at once, if the store is too full for any write
    Purge {
        /// Confirm that no other copy of this cluster uses the tier
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Lists the unused objects that are kept because this cluster has no record of creating them
    Clean {
        /// Delete the listed objects after the grace period. They may hold the last copy of records
        /// that were lost in a recovery, or that belong to another copy of the cluster
        #[arg(long)]
        delete: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct TierArgs {
    /// Only this log [default: all]
    #[arg(long, value_name = "NAME")]
    pub log: Option<String>,
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// The tier's part of `cluster set`.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct TierSettingsArgs {
    /// Move old records to s3://BUCKET/PREFIX, gs://…, az://…, or file:///DIRECTORY that all nodes
    /// share. Nodes take credentials from their environment. Unless a local retention is given,
    /// records stay on disk for a day. A tier that holds records can move only to a copy of itself
    #[arg(long, value_name = "URL", value_parser = url)]
    pub tier: Option<String>,
    #[command(flatten)]
    pub local: LocalRetentionArgs,
    /// How long records may wait for others to share their upload [initially: 30s]
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    pub tier_flush_interval: Option<Duration>,
    /// How long an unused object is kept for reads and backups that are under way [initially: 1h]
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    pub tier_grace_period: Option<Duration>,
    /// The time within which trimmed and deleted records leave the store; at least four grace
    /// periods [initially: 7d]
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    pub tier_erasure_period: Option<Duration>,
}

impl TierSettingsArgs {
    /// The clap ids of these flags.
    pub(super) const IDS: [&str; 6] = [
        "tier",
        "local_retention_age",
        "local_retention_bytes",
        "tier_flush_interval",
        "tier_grace_period",
        "tier_erasure_period",
    ];

    pub(crate) fn is_empty(&self) -> bool {
        let period =
            self.tier_flush_interval.or(self.tier_grace_period).or(self.tier_erasure_period);
        self.tier.is_none() && self.local.is_empty() && period.is_none()
    }
}

/// Also takes an absolute path, and ignores a trailing slash and the case of the scheme.
pub(super) fn url(text: &str) -> Result<String, &'static str> {
    let text = text.trim().trim_end_matches('/');
    let url = match text.split_once("://") {
        _ if text.starts_with('/') => format!("file://{text}"),
        Some((scheme, rest)) => format!("{}://{rest}", scheme.to_ascii_lowercase()),
        None => text.to_owned(),
    };
    check_url(&url).map(|()| url)
}
