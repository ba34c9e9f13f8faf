//! Keys, their versions, and the transactions that read and change them.
//!
//! Names and semantics follow etcd, so that its clients need only a translation layer.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Bound;

use bytes::Bytes;

use super::codec::{Encoded, Reader, encode_enums, encode_structs};

/// A key space's logical clock. It starts at 1 and increases by one with each transaction that
/// changes a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl Revision {
    /// In a request, this means the latest revision or no bound. For a key, it means that the key
    /// does not exist.
    pub const NONE: Revision = Revision(0);

    /// The revision after this one.
    pub fn next(self) -> Revision {
        Revision(self.0.saturating_add(1))
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a lease within its key space. The attached keys are deleted when the lease ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

impl LeaseId {
    /// The lease id of a key that has no lease.
    pub const NONE: LeaseId = LeaseId(0);
}

/// One version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// The key, which is any non-empty byte string.
    pub key: Bytes,
    /// The value, which is any byte string. It is empty if only keys were requested.
    pub value: Bytes,
    /// The revision at which the key was last created.
    pub create_revision: Revision,
    /// The revision at which this version was written.
    pub mod_revision: Revision,
    /// The number of puts since the key was created, or 0 if this version is a deletion.
    pub version: u64,
    /// The lease that the key is attached to.
    pub lease: LeaseId,
}

impl KeyValue {
    /// The bytes charged for each version in addition to its key and value.
    pub const OVERHEAD_BYTES: usize = 128;

    /// The size that counts towards quotas and reply limits, in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.value.len() + KeyValue::OVERHEAD_BYTES
    }

    /// Whether this version deletes its key.
    pub fn is_tombstone(&self) -> bool {
        self.version == 0
    }
}

/// A change to one key, as reported by a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The new version; a tombstone if the key was deleted.
    pub kv: KeyValue,
    /// The previous version, if it was requested and the key existed.
    pub previous: Option<KeyValue>,
}

/// The keys from `start` up to but excluding `end`, in byte order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key of the range.
    pub start: Bytes,
    /// The exclusive end. If empty, the range is just `start`. A single zero byte means no upper
    /// bound.
    pub end: Bytes,
}

impl KeyRange {
    const NO_END: &[u8] = &[0];

    /// The range of one key.
    pub fn key(key: impl Into<Bytes>) -> KeyRange {
        KeyRange { start: key.into(), end: Bytes::new() }
    }

    /// This key and all keys after it.
    pub fn starting_at(start: impl Into<Bytes>) -> KeyRange {
        KeyRange { start: start.into(), end: KeyRange::NO_END.into() }
    }

    /// The keys that begin with `prefix`. An empty prefix selects all keys.
    pub fn prefix(prefix: impl Into<Bytes>) -> KeyRange {
        let start = prefix.into();
        let Some(last) = start.iter().rposition(|byte| *byte < u8::MAX) else {
            return KeyRange::starting_at(start);
        };
        let end = [&start[..last], &[start[last] + 1]].concat().into();
        KeyRange { start, end }
    }

    /// Where the range ends.
    pub fn end_bound(&self) -> Bound<&[u8]> {
        match &self.end[..] {
            [] => Bound::Included(&self.start),
            KeyRange::NO_END => Bound::Unbounded,
            end => Bound::Excluded(end.max(&self.start)),
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        use std::ops::RangeBounds;
        RangeBounds::<[u8]>::contains(&(Bound::Included(&self.start[..]), self.end_bound()), key)
    }
}

/// The field by which a range is sorted. Ties stay in key order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortBy {
    /// The bytes of the key.
    #[default]
    Key,
    /// The number of puts since the key was created.
    Version,
    /// The revision at which the key was created.
    CreateRevision,
    /// The revision of the key's last put.
    ModRevision,
    /// The bytes of the value.
    Value,
}

/// Reads the keys of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// Which keys are read.
    pub keys: KeyRange,
    /// The revision to read at, or 0 for the latest.
    pub revision: Revision,
    /// The maximum number of keys to return, or 0 for no limit.
    pub limit: u64,
    /// The sort order, which is applied before the limit.
    pub sort_by: SortBy,
    /// Sort in descending order.
    pub is_descending: bool,
    /// Return keys without their values.
    pub keys_only: bool,
    /// Return only the count.
    pub count_only: bool,
    /// Omit keys last modified before this revision.
    pub mod_revision_min: Revision,
    /// Omit keys last modified after this revision. 0 means no bound.
    pub mod_revision_max: Revision,
    /// Omit keys created before this revision.
    pub create_revision_min: Revision,
    /// Omit keys created after this revision. 0 means no bound.
    pub create_revision_max: Revision,
}

impl Range {
    /// All of these keys with their values, at the newest revision.
    pub fn new(keys: KeyRange) -> Range {
        Range { keys, ..Range::default() }
    }

    /// Whether this key is within the revision bounds.
    pub fn admits(&self, kv: &KeyValue) -> bool {
        let within = |at, min, max| min <= at && (at <= max || max == Revision::NONE);
        within(kv.mod_revision, self.mod_revision_min, self.mod_revision_max)
            && within(kv.create_revision, self.create_revision_min, self.create_revision_max)
    }

    /// Whether the result is in the order in which keys are stored.
    pub fn is_in_key_order(&self) -> bool {
        self.sort_by == SortBy::Key && !self.is_descending
    }

    /// Sorts the result, applies the limit, and drops values that were not requested.
    pub fn finish(&self, found: &mut RangeResult) {
        found.kvs.sort_by(|a, b| {
            let order = match self.sort_by {
                SortBy::Key => a.key.cmp(&b.key),
                SortBy::Version => a.version.cmp(&b.version),
                SortBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
                SortBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
                SortBy::Value => a.value.cmp(&b.value),
            };
            if self.is_descending { order.reverse() } else { order }
        });
        if (1..found.kvs.len() as u64).contains(&self.limit) {
            found.kvs.truncate(self.limit as usize);
            found.has_more = true;
        }
        if self.keys_only {
            found.kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
    }
}

/// The result of a [`Range`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// The matching keys, in the requested order.
    pub kvs: Vec<KeyValue>,
    /// The number of keys in the range, ignoring the limit and the revision bounds.
    pub count: u64,
    /// Whether keys were omitted because of the limit.
    pub has_more: bool,
}

/// Writes a new version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key, which is created if need be.
    pub key: Bytes,
    /// The new value. If `None`, the key must exist and keeps its value.
    pub value: Option<Bytes>,
    /// The new lease. If `None`, the key must exist and keeps its lease.
    pub lease: Option<LeaseId>,
    /// Whether to return the previous version.
    pub returns_previous: bool,
}

impl Put {
    /// Sets a key to a value, without a lease.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put {
        let (value, lease) = (Some(value.into()), Some(LeaseId::NONE));
        Put { key: key.into(), value, lease, returns_previous: false }
    }

    /// Attaches the key to `lease`, so that it is deleted when the lease ends.
    pub fn with_lease(self, lease: LeaseId) -> Put {
        Put { lease: Some(lease), ..self }
    }
}

/// Deletes the keys of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delete {
    /// Which keys are deleted.
    pub keys: KeyRange,
    /// Whether to return the last versions of the deleted keys.
    pub returns_previous: bool,
}

impl Delete {
    /// Deletes these keys, and returns only how many there were.
    pub fn new(keys: KeyRange) -> Delete {
        Delete { keys, returns_previous: false }
    }
}

/// The required relation between a key's field and the given value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The two are the same.
    Equal,
    /// The key's field is greater than the given value.
    Greater,
    /// The key's field is less than the given value.
    Less,
    /// The two are different.
    NotEqual,
}

/// The field to compare, and the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// Treated as 0 if the key does not exist.
    Version(u64),
    /// Treated as 0 if the key does not exist.
    CreateRevision(Revision),
    /// Treated as 0 if the key does not exist.
    ModRevision(Revision),
    /// Every comparison fails if the key does not exist.
    Value(Bytes),
    /// Treated as 0 if the key does not exist.
    Lease(LeaseId),
}

/// A condition of a transaction, which must hold for every key of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// An empty range counts as one key that does not exist.
    pub keys: KeyRange,
    /// The required relation between a key's field and the given value.
    pub relation: Relation,
    /// The field to compare, and the value to compare it with.
    pub field: Field,
}

impl Compare {
    /// Requires the key's field to equal the given value.
    pub fn equal(key: impl Into<Bytes>, field: Field) -> Compare {
        Compare { keys: KeyRange::key(key), relation: Relation::Equal, field }
    }

    /// Whether the condition holds for `kv`, where `None` is a key that does not exist.
    pub fn holds(&self, kv: Option<&KeyValue>) -> bool {
        let absent = KeyValue::default();
        let found = kv.unwrap_or(&absent);
        let order = match &self.field {
            Field::Version(version) => found.version.cmp(version),
            Field::CreateRevision(revision) => found.create_revision.cmp(revision),
            Field::ModRevision(revision) => found.mod_revision.cmp(revision),
            Field::Value(_) if kv.is_none() => return false,
            Field::Value(value) => found.value.cmp(value),
            Field::Lease(lease) => found.lease.cmp(lease),
        };
        match self.relation {
            Relation::Equal => order == Ordering::Equal,
            Relation::Greater => order == Ordering::Greater,
            Relation::Less => order == Ordering::Less,
            Relation::NotEqual => order != Ordering::Equal,
        }
    }
}

/// One step of a transaction. It sees what the steps before it have written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads the keys of a range.
    Range(Range),
    /// Writes a version of one key.
    Put(Put),
    /// Deletes the keys of a range.
    Delete(Delete),
    /// A nested transaction. Its compares see the keys as they were before the outermost
    /// transaction.
    Txn(Txn),
}

impl From<Range> for Op {
    fn from(range: Range) -> Op {
        Op::Range(range)
    }
}

impl From<Put> for Op {
    fn from(put: Put) -> Op {
        Op::Put(put)
    }
}

impl From<Delete> for Op {
    fn from(delete: Delete) -> Op {
        Op::Delete(delete)
    }
}

/// The result of the [`Op`] variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// The keys that were found.
    Range(RangeResult),
    /// The previous version, if it was requested and the key existed.
    Put(Option<KeyValue>),
    /// The number of deleted keys, and their last versions if requested.
    Delete(u64, Vec<KeyValue>),
    /// The result of the nested transaction.
    Txn(TxnResult),
}

impl OpResult {
    /// Whether the operation, or one nested in it, has changed a key.
    pub fn has_written(&self) -> bool {
        match self {
            OpResult::Txn(nested) => nested.results.iter().any(OpResult::has_written),
            result => matches!(result, OpResult::Put(_) | OpResult::Delete(1.., _)),
        }
    }
}

/// A transaction. It runs one list of operations if all compares hold, and the other list
/// otherwise. It applies atomically at a single revision, and may not change a key twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// The conditions, all of which must hold for success.
    pub compares: Vec<Compare>,
    /// The operations to run if all compares hold.
    pub success: Vec<Op>,
    /// The operations to run otherwise.
    pub failure: Vec<Op>,
}

impl Txn {
    /// One operation without a condition.
    pub fn of(op: impl Into<Op>) -> Txn {
        Txn { success: vec![op.into()], ..Txn::default() }
    }

    /// One operation, if `compare` holds.
    pub fn when(compare: Compare, op: impl Into<Op>) -> Txn {
        Txn { compares: vec![compare], ..Txn::of(op) }
    }

    /// Adds `op` to the operations that run if a compare fails.
    pub fn or_else(mut self, op: impl Into<Op>) -> Txn {
        self.failure.push(op.into());
        self
    }

    pub(super) fn ops(&self) -> impl Iterator<Item = &Op> {
        self.success.iter().chain(&self.failure)
    }

    /// Whether either of its branches may change a key.
    pub fn writes(&self) -> bool {
        self.ops().any(|op| match op {
            Op::Range(_) => false,
            Op::Put(_) | Op::Delete(_) => true,
            Op::Txn(nested) => nested.writes(),
        })
    }

    /// Whether the transaction compares or returns any keys.
    pub fn reads(&self) -> bool {
        let reads = |op: &Op| match op {
            Op::Range(_) => true,
            Op::Put(put) => put.returns_previous,
            Op::Delete(delete) => delete.returns_previous,
            Op::Txn(nested) => nested.reads(),
        };
        !self.compares.is_empty() || self.ops().any(reads)
    }
}

/// The result of a [`Txn`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResult {
    /// All of its compares held.
    pub succeeded: bool,
    /// One result for each operation that ran.
    pub results: Vec<OpResult>,
}

impl TxnResult {
    /// The first key that any of its ranges has found.
    pub fn first_key(&self) -> Option<&KeyValue> {
        self.results.iter().find_map(|result| match result {
            OpResult::Range(found) => found.kvs.first(),
            _ => None,
        })
    }
}

encode_structs! {
    Revision { 0 }
    LeaseId { 0 }
    KeyValue { key, value, create_revision, mod_revision, version, lease }
    Event { kv, previous }
    KeyRange { start, end }
    Range {
        keys, revision, limit, sort_by, is_descending, keys_only, count_only, mod_revision_min,
        mod_revision_max, create_revision_min, create_revision_max
    }
    RangeResult { kvs, count, has_more }
    Put { key, value, lease, returns_previous }
    Delete { keys, returns_previous }
    Compare { keys, relation, field }
    Txn { compares, success, failure }
    TxnResult { succeeded, results }
}

encode_enums! {
    SortBy { 0 Key, 1 Version, 2 CreateRevision, 3 ModRevision, 4 Value }
    Relation { 0 Equal, 1 Greater, 2 Less, 3 NotEqual }
    Field { 0 Version(a), 1 CreateRevision(a), 2 ModRevision(a), 3 Value(a), 4 Lease(a) }
    Op { 0 Range(a), 1 Put(a), 2 Delete(a), 3 Txn(a) }
    OpResult { 0 Range(a), 1 Put(a), 2 Delete(a, b), 3 Txn(a) }
}
