//! An import that has not been committed yet.
//!
//! Its keys and leases are built up beside those of the key space, which swaps them in at the end.
//! So readers never see half of an import, and no lease expires while the import runs.

use loggos_protocol::kv::{Encoded, ImportPart, Reader, Rejection, WIDE_TXN_KEYS_MAX};

use super::clock::LeaseClock;
use super::history::History;
use super::leases::{LEASE_BYTES, Leases};
use super::{Rows, counter, row_of};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StagedImport {
    pub id: u64,
    pub parts: u64,
    pub history: History,
    pub leases: Leases,
}

impl StagedImport {
    pub(super) fn bytes(&self) -> u64 {
        self.history.bytes() + self.leases.count() * LEASE_BYTES
    }

    /// Adds the keys and leases of `part` to the import.
    pub(super) fn with(mut self, part: &ImportPart, clock: LeaseClock) -> Result<Self, Rejection> {
        for lease in &part.leases {
            self.leases.grant(lease.id, lease.ttl_s, clock)?;
        }
        for kv in &part.keys {
            self.history.import(kv.clone())?;
            self.leases.move_key(&kv.key, Default::default(), kv.lease, WIDE_TXN_KEYS_MAX)?;
        }
        Ok(StagedImport { id: part.import, parts: self.parts + 1, ..self })
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Rows> {
        let mut head = Vec::new();
        [self.id, self.parts].iter().for_each(|number| number.put(&mut head));
        [row_of(head)].into_iter().chain(self.leases.rows()).chain(self.history.rows())
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Option<StagedImport> {
        let (id, parts, mut leases) = (u64::take(from)?, counter(from)?, Leases::decode(from)?);
        let history = History::decode(from, |kv| leases.restore_key(kv))?;
        (!history.has_changes()).then_some(StagedImport { id, parts, history, leases })
    }
}
