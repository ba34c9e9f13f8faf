//! etcd rejects a transaction that could change a key twice, even in a branch that is not taken.

use std::collections::HashSet;

use loggos_client::kv::{KeyRange, Op, Rejection, Txn};

/// The keys that some operations may change.
#[derive(Default)]
struct Writes<'a> {
    puts: HashSet<&'a [u8]>,
    deletes: Vec<&'a KeyRange>,
}

pub(super) fn check(txn: &Txn) -> Result<(), Rejection> {
    of_txn(txn).map(drop)
}

/// Only one branch runs, so both may change the same key.
fn of_txn(txn: &Txn) -> Result<Writes<'_>, Rejection> {
    let (mut writes, other) = (of_branch(&txn.success)?, of_branch(&txn.failure)?);
    writes.puts.extend(other.puts);
    writes.deletes.extend(other.deletes);
    Ok(writes)
}

/// Like etcd, this overlooks deletions without an upper bound, and a nested deletion of a key that
/// an earlier nested transaction puts. The key space rejects those if they do change a key twice.
fn of_branch(ops: &[Op]) -> Result<Writes<'_>, Rejection> {
    let (mut writes, mut nested, mut own_puts) = (Writes::default(), Vec::new(), Vec::new());
    for op in ops {
        match op {
            Op::Delete(delete) if delete.keys.end[..] != [0] => writes.deletes.push(&delete.keys),
            Op::Txn(txn) => nested.push(of_txn(txn)?),
            Op::Put(put) => own_puts.push(&put.key[..]),
            Op::Delete(_) | Op::Range(_) => {}
        }
    }
    for Writes { puts, deletes } in nested {
        puts.into_iter().try_for_each(|key| writes.put(key))?;
        writes.deletes.extend(deletes);
    }
    own_puts.into_iter().try_for_each(|key| writes.put(key))?;
    Ok(writes)
}

impl<'a> Writes<'a> {
    fn put(&mut self, key: &'a [u8]) -> Result<(), Rejection> {
        let is_new = self.puts.insert(key) && !self.deletes.iter().any(|keys| keys.contains(key));
        if is_new { Ok(()) } else { Err(Rejection::DuplicateKey) }
    }
}
