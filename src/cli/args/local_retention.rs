//! The flags for a local retention, which `cluster set` and `log set` share.

use clap::Args;
use loggos_protocol::tier::LocalRetention;

use super::units::{Limit, age, size};

/// Which records stay on disk.
#[derive(Debug, Args)]
pub(crate) struct LocalRetentionArgs {
    /// Move records that are older than this to the tier, such as 12h or 7d; `none` for no limit
    #[arg(long, value_name = "TIME", value_parser = age)]
    pub local_retention_age: Option<Limit>,
    /// Move the oldest records to the tier when a node (for `log set`, the log) has more than this
    /// on disk, such as 100G; `none` for no limit
    #[arg(long, value_name = "BYTES", value_parser = size)]
    pub local_retention_bytes: Option<Limit>,
}

impl LocalRetentionArgs {
    pub(crate) fn is_empty(&self) -> bool {
        self.local_retention_age.or(self.local_retention_bytes).is_none()
    }

    /// Limits that were not given stay as they are.
    pub(crate) fn apply(&self, current: LocalRetention) -> LocalRetention {
        LocalRetention {
            age_s: self.local_retention_age.map_or(current.age_s, |limit| limit.0),
            bytes: self.local_retention_bytes.map_or(current.bytes, |limit| limit.0),
        }
    }
}
