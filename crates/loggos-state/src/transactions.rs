//! Transactions across logs.
//!
//! A group has two roles. As a *home*, its [`Coordinator`] has a row for each transactional id,
//! and makes the one decision about each transaction. As a [`Participant`], it remembers the
//! positions that each open transaction has written, and those of aborted records. The two roles
//! exchange `Begin` and `End` through the ordered outboxes of [`crate::mail`], or directly within
//! a group.
//!
//! Guarantee: a participant accepts an append only between the transaction's `Begin` and `End`. So
//! every record gets the outcome that the home has decided, and no late append can open a
//! transaction that nobody ends.
//!
//! Clients choose the ids, so the tables are trees. Checkpoints encode clones of them.

mod coordinator;
mod journal;
mod participant;
mod ranges;
mod row;
#[cfg(test)]
mod tests;

use imbl::OrdMap;
use loggos_protocol::kv::{Encoded, Reader};

use super::kv::pop_first;
pub use coordinator::Coordinator;
pub(crate) use coordinator::{Context, Rejection};
pub use journal::Journal;
pub use participant::Participant;
pub use ranges::Ranges;

/// The limits of the transactions' tables. Tests and the simulator lower them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionLimits {
    /// The maximum number of transactional ids of a home.
    pub ids_max: usize,
    /// A token's new id replaces one of its own only if that has been idle for this long. Ids other
    /// than Kafka's are then forgotten in any case.
    pub protected_ms: u64,
    /// One of Kafka's ids is forgotten once it has been idle for this long.
    pub retention_ms: u64,
    /// The number of ranges of undecided and aborted records at which a group's table is full. Each
    /// log may still have a few then.
    pub ranges_max: usize,
}

impl TransactionLimits {
    pub const DEFAULT: TransactionLimits = TransactionLimits {
        ids_max: 256 * 1024,
        protected_ms: 15 * 60 * 1000,
        retention_ms: 7 * 24 * 3600 * 1000,
        ranges_max: 4 * 1024 * 1024,
    };
}

impl Default for TransactionLimits {
    fn default() -> TransactionLimits {
        TransactionLimits::DEFAULT
    }
}

/// A field that is derived from the state, or configured, and so does not count in comparisons.
#[derive(Clone, Debug, Default)]
struct Derived<T>(T);

impl<T> PartialEq for Derived<T> {
    fn eq(&self, _: &Derived<T>) -> bool {
        true
    }
}

impl<T> Eq for Derived<T> {}

/// The rows of a table that are still to be encoded, after their number.
#[derive(Debug)]
struct TableEncoding<K: Ord, V> {
    count: Option<u64>,
    rows: OrdMap<K, V>,
}

impl<K: Encoded + Ord + Clone, V: Encoded + Clone> TableEncoding<K, V> {
    fn new(rows: &OrdMap<K, V>) -> TableEncoding<K, V> {
        TableEncoding { count: Some(rows.len() as u64), rows: rows.clone() }
    }

    /// Encodes rows until `out` is `until` bytes long. Returns whether all rows are done.
    fn advance(&mut self, out: &mut Vec<u8>, until: usize) -> bool {
        self.count.take().inspect(|count| count.put(out));
        while out.len() < until
            && let Some((key, row)) = pop_first(&mut self.rows)
        {
            key.put(out);
            row.put(out);
        }
        self.rows.is_empty()
    }
}

/// Decodes a table, whose keys must be in order.
fn take_table<K: Encoded + Ord + Clone, V: Encoded + Clone>(
    from: &mut Reader<'_>,
) -> Option<OrdMap<K, V>> {
    let mut rows = OrdMap::new();
    for _ in 0..u64::take(from)? {
        let key = K::take(from).filter(|key| rows.get_max().is_none_or(|(last, _)| last < key))?;
        rows.insert(key, V::take(from)?);
    }
    Some(rows)
}

/// The incremental encoding of both roles' state, as it was when the encoding began.
#[derive(Debug)]
pub(crate) struct TransactionsEncoding {
    head: Vec<u8>,
    rows: TableEncoding<String, row::Row>,
    open: TableEncoding<u64, participant::Enlisted>,
    aborted: TableEncoding<loggos_base::LogId, participant::Aborted>,
}

impl TransactionsEncoding {
    pub(crate) fn begin(home: &Coordinator, participant: &Participant) -> TransactionsEncoding {
        let mut head = Vec::new();
        let (rows, (open, aborted)) =
            (home.begin_encoding(&mut head), participant.begin_encoding());
        TransactionsEncoding { head, rows, open, aborted }
    }

    /// Encodes rows until `out` is `until` bytes long. Returns whether all rows are done.
    pub(crate) fn advance(&mut self, out: &mut Vec<u8>, until: usize) -> bool {
        out.append(&mut self.head);
        self.rows.advance(out, until)
            && self.open.advance(out, until)
            && self.aborted.advance(out, until)
    }
}
