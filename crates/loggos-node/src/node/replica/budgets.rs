//! Changes a running replica's share of its node's budgets, as other replicas come and go.

use super::Node;
use crate::node::NodeOptions;

impl Node {
    /// Gives the replica one of `parts` equal shares.
    ///
    /// `change` may set the size of the cache, the slack of compaction, and the log's budgets.
    pub fn change_budgets(&mut self, parts: u16, change: impl FnOnce(&mut NodeOptions)) {
        change(&mut self.options);
        self.applier.cache_mut().set_bytes_max(self.options.cache_bytes_max);
        self.proposer.compaction.set_budgets(&self.options, parts);
        self.log.set_budgets(&self.options.log);
        self.upkeep.request();
    }

    pub fn set_tier_memory(&mut self, cache_bytes: usize, round_bytes: usize) {
        self.proposer.tiering.options.round_bytes = round_bytes;
        self.tier.iter_mut().for_each(|link| link.set_cache_bytes(cache_bytes));
    }
}
