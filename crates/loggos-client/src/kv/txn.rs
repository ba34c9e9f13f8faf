//! Transactions, including those whose results do not fit one reply.
//!
//! A large transaction is sent without its reads, which are then served in pages from the history.
//! This gives the same results, because a transaction changes each key at most once: an operation
//! sees the keys that earlier operations changed as they are after the transaction, and all other
//! keys as they were before it.

use super::{
    Delete, KeyRange, KeySpace, KeyValue, KvError, Op, OpResult, Put, Range, RangeResult,
    Rejection, Replied, Revision, SortBy, Txn, TxnResult,
};
use crate::ClientError;

/// No further read starts once a transaction's results exceed this size. The limit is needed
/// because each operation could read the whole key space.
const READ_BYTES_MAX: usize = 512 << 20;

impl KeySpace {
    /// Runs a transaction. A read-only transaction uses this handle's read level.
    ///
    /// Results of more than 2 MB are read from the history afterwards, so the call fails if a
    /// history compaction overtakes it. The error then says whether the transaction has written.
    ///
    /// A deletion by an empty prefix fails with [`Rejection::EmptyKey`], because that prefix is
    /// usually a slip. To delete every key, start the range at `"\0"`, as in etcd.
    pub async fn txn(&self, txn: Txn) -> Result<Replied<TxnResult>, KvError> {
        if deletes_by_empty_prefix(&txn) {
            return Err(Rejection::EmptyKey.into());
        }
        match (txn.reads().then(|| txn.clone()), self.txn_in_one_reply(txn).await) {
            (Some(txn), Err(KvError::Rejected(Rejection::TooManyKeys))) => {
                Box::pin(run_large(self, &txn)).await
            }
            (_, replied) => replied,
        }
    }
}

fn deletes_by_empty_prefix(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Delete(Delete { keys, .. }) => keys.start.is_empty() && *keys == KeyRange::prefix(""),
        Op::Txn(nested) => deletes_by_empty_prefix(nested),
        Op::Range(_) | Op::Put(_) => false,
    })
}

async fn run_large(space: &KeySpace, txn: &Txn) -> Result<Replied<TxnResult>, KvError> {
    let mut replied = space.txn_in_one_reply(without_reads(txn)).await?;
    let mut steps = Vec::new();
    collect_steps(txn, &mut replied.value, &mut steps);
    let has_written = steps.iter().any(|(_, of)| of.has_written());
    let after = replied.header.revision;
    let before = Revision(after.0 - u64::from(has_written));
    let mut view = View { space, before, after, changed: Vec::new(), read_bytes: 0 };
    for (op, result) in steps {
        view.fill(op, result).await.map_err(|error| {
            let why = format!("revision {after} was written, but its results are unread: {error}");
            if has_written { ClientError::OutcomeUnknown { why }.into() } else { error }
        })?;
    }
    Ok(replied)
}

fn without_reads(txn: &Txn) -> Txn {
    let strip = |op: &Op| match op {
        // A read at an unavailable revision must still fail the whole transaction.
        Op::Range(range) => {
            Op::Range(Range { keys: KeyRange::key("\0"), count_only: true, ..range.clone() })
        }
        Op::Put(put) => Op::Put(Put { returns_previous: false, ..put.clone() }),
        Op::Delete(delete) => Op::Delete(Delete::new(delete.keys.clone())),
        Op::Txn(nested) => Op::Txn(without_reads(nested)),
    };
    Txn {
        compares: txn.compares.clone(),
        success: txn.success.iter().map(strip).collect(),
        failure: txn.failure.iter().map(strip).collect(),
    }
}

/// Lists the operations that ran, in order, each with its result.
fn collect_steps<'a>(
    txn: &'a Txn,
    result: &'a mut TxnResult,
    steps: &mut Vec<(&'a Op, &'a mut OpResult)>,
) {
    let ops = if result.succeeded { &txn.success } else { &txn.failure };
    for step in ops.iter().zip(&mut result.results) {
        match step {
            (Op::Txn(nested), OpResult::Txn(result)) => collect_steps(nested, result, steps),
            step => steps.push(step),
        }
    }
}

/// Reconstructs the keys that each operation of a completed transaction saw.
struct View<'a> {
    space: &'a KeySpace,
    before: Revision,
    after: Revision,
    /// The keys that earlier operations changed, each with `true` for a put or `false` for a
    /// delete.
    changed: Vec<(KeyRange, bool)>,
    read_bytes: usize,
}

impl View<'_> {
    async fn fill(&mut self, op: &Op, result: &mut OpResult) -> Result<(), KvError> {
        match (op, result) {
            (Op::Range(range), OpResult::Range(found)) => *found = self.range(range).await?,
            (Op::Put(put), OpResult::Put(previous)) => {
                let key = KeyRange::key(put.key.clone());
                if put.returns_previous {
                    *previous = self.keys(Range::new(key.clone())).await?.pop();
                }
                self.changed.push((key, true));
            }
            (Op::Delete(delete), OpResult::Delete(_, previous)) => {
                if delete.returns_previous {
                    *previous = self.keys(Range::new(delete.keys.clone())).await?;
                }
                self.changed.push((delete.keys.clone(), false));
            }
            _ => {}
        }
        Ok(())
    }

    async fn range(&mut self, range: &Range) -> Result<RangeResult, KvError> {
        if range.revision != Revision::NONE {
            return self.read(range.clone(), range.revision).await;
        }
        if self.changed.is_empty() {
            return self.read(range.clone(), self.before).await;
        }
        let keys_only = range.count_only || (range.keys_only && range.sort_by != SortBy::Value);
        let kvs = self.keys(Range { keys_only, ..Range::new(range.keys.clone()) }).await?;
        let mut found = RangeResult { count: kvs.len() as u64, kvs, has_more: false };
        found.kvs.retain(|kv| !range.count_only && range.admits(kv));
        range.finish(&mut found);
        Ok(found)
    }

    /// Reads a range that has no limit, order or filter.
    async fn keys(&mut self, range: Range) -> Result<Vec<KeyValue>, KvError> {
        let mut kvs = self.read(range.clone(), self.before).await?.kvs;
        kvs.retain(|kv| !self.changed.iter().any(|(keys, _)| keys.contains(&kv.key)));
        for (key, is_put) in self.changed.clone() {
            if is_put && range.keys.contains(&key.start) {
                kvs.extend(self.read(Range::new(key), self.after).await?.kvs);
            }
        }
        kvs.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(kvs)
    }

    async fn read(&mut self, range: Range, revision: Revision) -> Result<RangeResult, KvError> {
        if self.read_bytes > READ_BYTES_MAX {
            return Err(Rejection::TooManyKeys.into());
        }
        let found = self.space.range(Range { revision, ..range }).await?.value;
        self.read_bytes += found.kvs.iter().map(KeyValue::size).sum::<usize>();
        Ok(found)
    }
}
