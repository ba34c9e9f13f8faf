//! What a point records about transactions.
//!
//! A point saves the records that were undecided at its listing as gaps, like aborted ones. They
//! may commit later, so the next point replaces each log's runs from its stable position on.
//!
//! A point also lists the records of each transaction that has committed since the previous one,
//! for a restore to a time in between.

use std::collections::BTreeMap;

use loggos_client::copy::Cut;
use loggos_protocol::cut::Written;
use loggos_protocol::kv::Encoded;
use serde::{Deserialize, Serialize};

use super::compacted::Restart;
use super::error::BackupError;
use super::object::Object;
use super::store::Store;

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
    /// `None` unless the point is a cut.
    pub commits: Option<Commits>,
}

/// The transactions that have committed since the previous point.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Commits {
    /// `None` if there are none.
    object: Option<Object>,
    /// If the nodes had forgotten some, the time by which all such had committed.
    pub forgotten_ms: Option<u64>,
}

impl Commits {
    pub(crate) fn save(store: &Store, point: usize, cut: &Cut) -> Result<Commits, BackupError> {
        let (mut content, stem) = (Vec::new(), format!("commits-{point:06}"));
        cut.committed.put(&mut content);
        let write = || Object::write(store, &stem, 0, 0, content);
        let object = (!cut.committed.is_empty()).then(write).transpose()?;
        Ok(Commits { object, forgotten_ms: cut.forgotten_ms })
    }

    pub(crate) fn read(&self, store: &Store) -> Result<Vec<Written>, BackupError> {
        let Some(object) = &self.object else { return Ok(Vec::new()) };
        Vec::decode(&object.read(store)?)
            .ok_or_else(|| BackupError::damaged(&object.name, "contains no commits"))
    }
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
