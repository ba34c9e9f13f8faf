//! What a point records about transactions.
//!
//! A point saves the records that were undecided at its listing as gaps, like aborted ones. They
//! may commit later, so the next point replaces each log's runs from its stable position on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::compacted::Restart;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Transactions {
    /// Whether the cluster had used transactions.
    pub are_used: bool,
    /// Whether the point's objects have gaps for aborted or undecided records.
    pub has_gaps: bool,
    /// The first undecided record of each log that had one, by log id.
    pub stable: BTreeMap<u32, u64>,
    /// Where a later attempt has replaced the runs of an overtaken one, each with the log's id.
    pub rewinds: Vec<(u32, Restart)>,
}

impl Transactions {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Transactions::default()
    }

    /// Whether a version without transactions would misread the point, or continue it wrongly.
    pub(crate) fn affect_records(&self) -> bool {
        self.has_gaps || !self.stable.is_empty() || !self.rewinds.is_empty()
    }
}
