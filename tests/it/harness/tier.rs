//! Gives a cluster a tier, and waits for its uploads.

use std::fmt::Display;

use loggos_client::{LogId, ReadLevel};

use super::{Cluster, wait_for};

impl Cluster {
    /// Records move to this tier after a second.
    pub(crate) fn set_quick_tier(&self, url: impl Display) -> Result<String, String> {
        let flags = "--local-retention-age 1s --tier-flush-interval 50ms";
        self.command(&format!("cluster set --tier {url} {flags}"))
    }

    /// Waits until the log has no local records.
    pub(crate) fn wait_until_all_tiered(&self, name: &str) {
        let client = self.client();
        let log = client.find_log(name, ReadLevel::ReadIndex).unwrap().expect("the log exists");
        wait_for("the records are tiered", || {
            let found = client.block_on(async |client| client.tier().logs(&[LogId(log.log)]).await);
            (found.ok()?.first()?.first_local >= log.tail).then_some(())
        });
    }
}
