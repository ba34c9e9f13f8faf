//! The flags that select a key space.

use clap::Args;
use loggos_client::kv::DEFAULT_SPACE;

use super::client::TargetArgs;

/// Which key space of which cluster.
#[derive(Debug, Args)]
pub(crate) struct SpaceArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// The name of the key space
    #[arg(long, value_name = "NAME", default_value = DEFAULT_SPACE)]
    pub space: String,
}
