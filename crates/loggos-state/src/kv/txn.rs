//! Transactions and range reads.
//!
//! Called by a [`super::space::Space`]. Guarantee: a transaction that is rejected has changed
//! nothing, one that writes takes exactly one revision, and none does more work than its
//! [`Budget`].

use bytes::Bytes;
use loggos_protocol::kv::{
    Compare, Delete, KeyValue, LeaseId, Op, OpResult, Put, REPLY_BYTES_MAX, Range, RangeResult,
    Rejection, Revision, SortBy, Txn, TxnResult,
};

use super::history::History;
use super::leases::Leases;

/// Limits the keys scanned for one page of a range or watch to about a millisecond of work.
const PAGE_KEYS_MAX: usize = 16 * 1024;

/// The remaining work that one request may cause.
#[derive(Debug)]
pub(super) struct Budget {
    keys_max: usize,
    keys: usize,
    reply_bytes: usize,
}

impl Budget {
    pub(super) fn new(keys_max: usize) -> Budget {
        Budget { keys_max, keys: keys_max, reply_bytes: REPLY_BYTES_MAX }
    }

    pub(super) fn of_page() -> Budget {
        Budget::new(PAGE_KEYS_MAX)
    }

    /// How many keys have been looked at.
    pub(super) fn spent(&self) -> usize {
        self.keys_max - self.keys
    }

    /// How many more keys may be looked at.
    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    /// Deducts scanned keys and reply bytes from the budget, and fails if it is exceeded.
    pub(super) fn spend(&mut self, keys: usize, reply_bytes: usize) -> Result<(), Rejection> {
        let left = self.keys.checked_sub(keys).zip(self.reply_bytes.checked_sub(reply_bytes));
        (self.keys, self.reply_bytes) = left.ok_or(Rejection::TooManyKeys)?;
        Ok(())
    }
}

/// Reads a range until the budget runs out. If it does, also returns the key at which to continue.
pub(super) fn read_range(
    history: &History,
    range: &Range,
    budget: &mut Budget,
) -> Result<(RangeResult, Option<Bytes>), Rejection> {
    let (mut found, mut next) = (RangeResult::default(), None);
    let needs_values = !range.keys_only || range.sort_by == SortBy::Value;
    for (key, kv) in history.range(&range.keys, history.readable(range.revision)?) {
        let admitted = kv.filter(|kv| !range.count_only && range.admits(kv));
        let is_full =
            range.is_in_key_order() && (1..=found.kvs.len() as u64).contains(&range.limit);
        let wanted = admitted.filter(|_| !is_full).map(|kv| KeyValue {
            value: if needs_values { kv.value.clone() } else { Bytes::new() },
            key: kv.key.clone(),
            ..*kv
        });
        if budget.spend(1, wanted.as_ref().map_or(0, KeyValue::size)).is_err() {
            next = Some(key.clone());
            break;
        }
        found.count += u64::from(kv.is_some());
        found.has_more |= is_full && admitted.is_some();
        found.kvs.extend(wanted);
    }
    range.finish(&mut found);
    Ok((found, next))
}

/// The version that deletes a key.
pub(super) fn tombstone(key: Bytes, mod_revision: Revision) -> KeyValue {
    KeyValue { key, mod_revision, ..KeyValue::default() }
}

/// A transaction that is being applied.
pub(super) struct Transaction<'a> {
    history: &'a mut History,
    leases: &'a mut Leases,
    budget: &'a mut Budget,
    /// The size to which puts may grow the history.
    bytes_max: u64,
    /// The revision before the transaction.
    base: Revision,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(
        history: &'a mut History,
        leases: &'a mut Leases,
        budget: &'a mut Budget,
        bytes_max: u64,
    ) -> Transaction<'a> {
        Transaction { base: history.revision(), history, leases, budget, bytes_max }
    }

    /// Applies all of a valid transaction, or nothing.
    pub(super) fn run(mut self, txn: &Txn) -> Result<TxnResult, Rejection> {
        // A single operation checks before it writes, so it needs no rollback copy. That is the
        // common case, and a copy would make each write clone a path of the persistent maps.
        let is_single = |ops: &[Op]| ops.len() <= 1 && !matches!(ops, [Op::Txn(_)]);
        let may_fail_late = !is_single(&txn.success) || !is_single(&txn.failure);
        let before = may_fail_late.then(|| (self.history.clone(), self.leases.clone()));
        let result = self.txn(txn);
        if let (Err(_), Some(before)) = (&result, before) {
            (*self.history, *self.leases) = before;
        }
        result
    }

    fn txn(&mut self, txn: &Txn) -> Result<TxnResult, Rejection> {
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded = succeeded && self.holds(compare)?;
        }
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let results = ops.iter().map(|op| self.op(op)).collect::<Result<_, _>>()?;
        Ok(TxnResult { succeeded, results })
    }

    fn holds(&mut self, compare: &Compare) -> Result<bool, Rejection> {
        let mut is_empty = true;
        for (_, kv) in self.history.range(&compare.keys, self.base) {
            self.budget.spend(1, 0)?;
            is_empty &= kv.is_none();
            if kv.is_some() && !compare.holds(kv) {
                return Ok(false);
            }
        }
        Ok(!is_empty || compare.holds(None))
    }

    fn op(&mut self, op: &Op) -> Result<OpResult, Rejection> {
        match op {
            Op::Range(range) if range.revision > self.base => Err(Rejection::FutureRevision),
            Op::Range(range) => match read_range(self.history, range, self.budget)? {
                (found, None) => Ok(OpResult::Range(found)),
                (_, Some(_)) => Err(Rejection::TooManyKeys),
            },
            Op::Put(put) => self.put(put).map(OpResult::Put),
            Op::Delete(delete) => self.delete(delete),
            Op::Txn(nested) => self.txn(nested).map(OpResult::Txn),
        }
    }

    fn put(&mut self, put: &Put) -> Result<Option<KeyValue>, Rejection> {
        let (revision, bytes, mut previous) = (self.base.next(), self.history.bytes(), None);
        self.history.put(&put.key, |newest| {
            if newest.is_some_and(|kv| kv.mod_revision == revision) {
                return Err(Rejection::DuplicateKey);
            }
            let old = newest.filter(|kv| !kv.is_tombstone());
            let value = put.value.as_ref().or(old.map(|kv| &kv.value));
            let kv = KeyValue {
                key: old.map_or(&put.key, |kv| &kv.key).clone(),
                value: value.ok_or(Rejection::KeyNotFound)?.clone(),
                create_revision: old.map_or(revision, |kv| kv.create_revision),
                mod_revision: revision,
                version: old.map_or(0, |kv| kv.version) + 1,
                lease: put.lease.or(old.map(|kv| kv.lease)).ok_or(Rejection::KeyNotFound)?,
            };
            if bytes + kv.size() as u64 > self.bytes_max {
                return Err(Rejection::NoSpace);
            }
            previous = old.filter(|_| put.returns_previous).cloned();
            self.budget.spend(1, previous.as_ref().map_or(0, KeyValue::size))?;
            let old_lease = old.map_or(LeaseId::NONE, |kv| kv.lease);
            self.leases.move_key(&kv.key, old_lease, kv.lease, self.budget.keys_max)?;
            Ok(kv)
        })?;
        Ok(previous)
    }

    /// Deletions are exempt from the quota, because they are the way to free space.
    fn delete(&mut self, delete: &Delete) -> Result<OpResult, Rejection> {
        let (revision, mut found) = (self.base.next(), Vec::new());
        for (_, kv) in self.history.range(&delete.keys, revision) {
            if kv.is_some_and(|kv| kv.mod_revision == revision) {
                return Err(Rejection::DuplicateKey);
            }
            self.budget
                .spend(1, kv.filter(|_| delete.returns_previous).map_or(0, KeyValue::size))?;
            found.extend(kv.cloned());
        }
        for kv in &found {
            self.leases.move_key(&kv.key, kv.lease, LeaseId::NONE, self.budget.keys_max)?;
            self.history.push(tombstone(kv.key.clone(), revision));
        }
        let count = found.len() as u64;
        Ok(OpResult::Delete(count, if delete.returns_previous { found } else { Vec::new() }))
    }
}
