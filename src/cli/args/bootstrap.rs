//! The flags with which `loggos serve` does the work of `format` and `init`.

use std::path::{Path, PathBuf};

use clap::Args;
use loggos_base::NodeId;
use loggos_base::limits::GROUPS_MAX;

use crate::cli::admin::members::MemberList;
use crate::cli::error::CliError;
use crate::cli::options::{FormatOptions, segment_bytes_default};

const HEADING: &str = "First start";

/// How a node sets itself up at its first start.
#[derive(Debug, Default, Args)]
pub(crate) struct BootstrapArgs {
    /// If --data is missing or empty, format it for the cluster with this name
    #[arg(long, help_heading = HEADING, value_name = "NAME",
          requires_all = ["format_node", "format_members"])]
    format_cluster: Option<String>,
    /// This node's number among --format-members
    #[arg(long, help_heading = HEADING, value_name = "N", requires = "format_cluster")]
    format_node: Option<u16>,
    /// The founding members and their addresses, the same on every node
    #[arg(long, help_heading = HEADING, value_name = "1=HOST:PORT,…", requires = "format_cluster")]
    format_members: Option<MemberList>,
    /// The number of groups, the same on every node [default: 1]
    #[arg(long, help_heading = HEADING, value_name = "G", requires = "format_cluster",
          value_parser = clap::value_parser!(u16).range(1..=GROUPS_MAX as i64))]
    format_groups: Option<u16>,
    /// If this empty file exists, delete it and found the cluster once all members run. Create it
    /// once, on one node, outside --data
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    pub init_file: Option<PathBuf>,
}

impl BootstrapArgs {
    /// How to format `data`, if the operator has opted in.
    pub(crate) fn format_options(&self, data: &Path) -> Result<Option<FormatOptions>, CliError> {
        let (Some(cluster), Some(node), Some(members)) =
            (self.format_cluster.clone(), self.format_node, self.format_members.clone())
        else {
            return Ok(None);
        };
        let options = FormatOptions {
            data: data.to_owned(),
            cluster,
            node: NodeId(node),
            members,
            groups: self.format_groups.unwrap_or(1),
            segment_bytes: segment_bytes_default(self.format_groups.unwrap_or(1)),
            preallocate_bytes: 0,
        };
        let options = options.validate().map_err(|error| error.to_string());
        options.map(Some).map_err(|why| CliError::usage(why.replace(" --", " --format-")))
    }
}
