//! Keys, their versions, and the transactions that read and change them.
//!
//! The names and the meaning are etcd's, so that its clients need no more than a translation.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Bound;

use bytes::Bytes;

use super::codec::{Encoded, Reader, encode_enums, encode_structs};

/// The clock of a key space: 1 at first, and one more with each transaction that changes a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl Revision {
    /// In a request: the newest revision, or no bound. Of a key: it does not exist.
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

/// Names a lease within its key space. Its keys are deleted when it ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

impl LeaseId {
    /// Of a key that has no lease.
    pub const NONE: LeaseId = LeaseId(0);
}

/// One version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// Any bytes, at least one.
    pub key: Bytes,
    /// Any bytes; empty where only keys were asked for.
    pub value: Bytes,
    /// When the key was last created.
    pub create_revision: Revision,
    /// When this version was written.
    pub mod_revision: Revision,
    /// How often the key was put since it was created. 0: this version deletes it.
    pub version: u64,
    /// The lease with which the key ends.
    pub lease: LeaseId,
}

impl KeyValue {
    /// What a version counts for besides its key and its value.
    pub const OVERHEAD_BYTES: usize = 128;

    /// What it counts for in a quota and in a reply, in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.value.len() + KeyValue::OVERHEAD_BYTES
    }

    /// Whether this version deletes its key.
    pub fn is_tombstone(&self) -> bool {
        self.version == 0
    }
}

/// A change of one key, as a watch tells it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The new version; a tombstone if the key was deleted.
    pub kv: KeyValue,
    /// The version before, if that was asked for and the key existed.
    pub previous: Option<KeyValue>,
}

/// Keys from `start` up to `end`, in the order of their bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key of the range.
    pub start: Bytes,
    /// The first key behind it. Empty: the range is `start` alone. One zero byte: it has no end.
    pub end: Bytes,
}

impl KeyRange {
    const NO_END: &[u8] = &[0];

    /// The range of one key.
    pub fn key(key: impl Into<Bytes>) -> KeyRange {
        KeyRange { start: key.into(), end: Bytes::new() }
    }

    /// This key and all behind it.
    pub fn starting_at(start: impl Into<Bytes>) -> KeyRange {
        KeyRange { start: start.into(), end: KeyRange::NO_END.into() }
    }

    /// The keys that begin with `prefix`; all, if that is empty.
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

/// By what the keys of a range are sorted. Equal ones stay in the order of their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortBy {
    /// The bytes of the key.
    #[default]
    Key,
    /// How often it was put.
    Version,
    /// When it was created.
    CreateRevision,
    /// When it was last put.
    ModRevision,
    /// The bytes of the value.
    Value,
}

/// Reads the keys of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Range {
    /// Which keys are read.
    pub keys: KeyRange,
    /// As of this revision, or the newest one.
    pub revision: Revision,
    /// The most keys to return; 0: all.
    pub limit: u64,
    /// The order in which the limit counts.
    pub sort_by: SortBy,
    /// The highest comes first.
    pub is_descending: bool,
    /// Values are left out.
    pub keys_only: bool,
    /// Nothing is returned but the count.
    pub count_only: bool,
    /// Keys that were last put earlier are left out.
    pub mod_revision_min: Revision,
    /// Keys that were last put later are left out, unless it is 0.
    pub mod_revision_max: Revision,
    /// Keys that were created earlier are left out.
    pub create_revision_min: Revision,
    /// Keys that were created later are left out, unless it is 0.
    pub create_revision_max: Revision,
}

impl Range {
    /// All of these keys with their values, at the newest revision.
    pub fn new(keys: KeyRange) -> Range {
        Range { keys, ..Range::default() }
    }

    /// Whether the bounds on revisions let this key pass.
    pub fn admits(&self, kv: &KeyValue) -> bool {
        let within = |at, min, max| min <= at && (at <= max || max == Revision::NONE);
        within(kv.mod_revision, self.mod_revision_min, self.mod_revision_max)
            && within(kv.create_revision, self.create_revision_min, self.create_revision_max)
    }

    /// Whether the result is in the order in which keys are stored.
    pub fn is_in_key_order(&self) -> bool {
        self.sort_by == SortBy::Key && !self.is_descending
    }

    /// Sorts and limits what was found, and drops values that are not wanted.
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

/// What a [`Range`] has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// In the order that was asked for.
    pub kvs: Vec<KeyValue>,
    /// How many keys the range has, whatever the limit and the bounds on revisions leave out.
    pub count: u64,
    /// The limit has left keys out.
    pub has_more: bool,
}

/// Writes a new version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key, which is created if need be.
    pub key: Bytes,
    /// `None`: the key must exist, and keeps its value.
    pub value: Option<Bytes>,
    /// `None`: the key must exist, and keeps its lease.
    pub lease: Option<LeaseId>,
    /// The version before is returned.
    pub returns_previous: bool,
}

impl Put {
    /// Sets a key to a value, without a lease.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put {
        let (value, lease) = (Some(value.into()), Some(LeaseId::NONE));
        Put { key: key.into(), value, lease, returns_previous: false }
    }

    /// The same, for a key that ends with `lease`.
    pub fn with_lease(self, lease: LeaseId) -> Put {
        Put { lease: Some(lease), ..self }
    }
}

/// Deletes the keys of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delete {
    /// Which keys are deleted.
    pub keys: KeyRange,
    /// Their last versions are returned.
    pub returns_previous: bool,
}

impl Delete {
    /// Deletes these keys, and returns only how many there were.
    pub fn new(keys: KeyRange) -> Delete {
        Delete { keys, returns_previous: false }
    }
}

/// How a field of a key must compare with the given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The two are the same.
    Equal,
    /// That of the key is greater.
    Greater,
    /// That of the key is less.
    Less,
    /// The two are different.
    NotEqual,
}

/// A field of a key, and what it is compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// 0 where the key does not exist.
    Version(u64),
    /// 0 where the key does not exist.
    CreateRevision(Revision),
    /// 0 where the key does not exist.
    ModRevision(Revision),
    /// No relation holds where the key does not exist.
    Value(Bytes),
    /// 0 where the key does not exist.
    Lease(LeaseId),
}

/// A condition of a transaction, which must hold for every key of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// An empty range counts as one key that does not exist.
    pub keys: KeyRange,
    /// How the key's field must be.
    pub relation: Relation,
    /// Which field is compared with what.
    pub field: Field,
}

impl Compare {
    /// The key has exactly this field.
    pub fn equal(key: impl Into<Bytes>, field: Field) -> Compare {
        Compare { keys: KeyRange::key(key), relation: Relation::Equal, field }
    }

    /// Whether it holds for this key, or for one that does not exist.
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
    /// Its compares see the keys as they were before the outermost transaction.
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

/// What an [`Op`] of the same name has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// The keys that were found.
    Range(RangeResult),
    /// The version before, if there was one and it was asked for.
    Put(Option<KeyValue>),
    /// How many keys were deleted; and their last versions, if those were asked for.
    Delete(u64, Vec<KeyValue>),
    /// What the nested transaction has returned.
    Txn(TxnResult),
}

/// If all compares hold, one list of operations, else the other: at one moment, all of it or
/// nothing, with one revision. It changes no key twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// All of them must hold.
    pub compares: Vec<Compare>,
    /// What is done if they do.
    pub success: Vec<Op>,
    /// What is done if they do not.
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

    /// The same, which does `op` if a compare does not hold.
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

    /// Whether it compares keys, or returns any.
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

/// What a [`Txn`] has returned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResult {
    /// All of its compares held.
    pub succeeded: bool,
    /// One for each operation that was done.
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
