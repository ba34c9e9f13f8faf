//! An occasion on which a topic's offsets began to be reused, as the catalog stores it.

use serde::{Deserialize, Serialize};

/// The creation of a topic, or a restore or recovery that it has gone through.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The id of the cluster in which the topic went on. A creation has none.
    pub(super) cluster: Option<u128>,
    /// The base epoch from then on.
    pub(super) epoch: i32,
    /// The end of each partition at the time.
    pub(super) ends: Vec<u64>,
}

impl Divergence {
    /// The creation of a topic with this base epoch. No earlier epoch has any of its records.
    pub fn creation(epoch: i32) -> Divergence {
        Divergence { cluster: None, epoch, ends: Vec::new() }
    }

    /// The first offset of the partition that may since have been given to another record.
    pub fn end(&self, index: i32) -> u64 {
        usize::try_from(index).ok().and_then(|at| self.ends.get(at)).copied().unwrap_or(0)
    }

    pub(super) fn is_creation(&self) -> bool {
        self.cluster.is_none()
    }
}
