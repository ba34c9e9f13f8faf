//! The saved records that a point passes on to the history check of the next backup.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::LogStatus;
use serde::{Deserialize, Serialize};

use super::compacted::Compacted;

/// Identifies a record in the set. Records are ordered by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SavedRecord {
    pub timestamp_ms: u64,
    pub log: u32,
    pub position: u64,
}

/// The records that later backups compare, besides each log's last one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// The records that the cluster could not read when they were due for comparison.
    pub unconfirmed: BTreeSet<SavedRecord>,
    /// The last record that each log's fresh copy has kept. This avoids searching the set again.
    pub prefix_ends: BTreeMap<u32, SavedRecord>,
}

impl Evidence {
    /// Drops the records that a finished point with these logs no longer restores.
    pub(crate) fn retained_by(mut self, logs: &[LogStatus], compacted: &Compacted) -> Evidence {
        let firsts = BTreeMap::from_iter(logs.iter().map(|log| (log.log, log.first)));
        let is_retained = |record: &SavedRecord| {
            let restart = compacted.restarts.get(&record.log);
            firsts.get(&record.log).is_some_and(|first| *first <= record.position)
                && restart.is_none_or(|restart| record.position < restart.position)
        };
        self.prefix_ends.retain(|_, record| is_retained(record));
        self.unconfirmed.retain(is_retained);
        self
    }
}
