//! The transactional ids that a client keeps between its transactions.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use loggos_protocol::GroupId;
use loggos_protocol::transaction::Transactor;

/// A transactional id that a client has claimed.
#[derive(Debug)]
pub(crate) struct ClaimedId {
    pub(crate) name: String,
    pub(crate) user: Transactor,
}

/// A client's ids without an open transaction, by home. Reusing one saves a commit.
#[derive(Debug, Default)]
pub(crate) struct IdleIds(Mutex<BTreeMap<GroupId, Vec<ClaimedId>>>);

impl IdleIds {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Vec<ClaimedId>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
