//! The flags of `loggos kafka`.

use clap::{Args, Subcommand};

use super::client::TargetArgs;

/// What `loggos kafka` does.
#[derive(Debug, Subcommand)]
pub(crate) enum KafkaCommand {
    /// Prints the consumer groups and their lag, or the partitions and members of one group
    Groups(KafkaGroupsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct KafkaGroupsArgs {
    /// The group to show in detail
    pub group: Option<String>,
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print one JSON object per group, with its partitions and members
    #[arg(long)]
    pub json: bool,
}
