//! The requests and replies of key spaces.
//!
//! A [`Change`] goes through the log. A [`Query`] is answered from a replica's applied state.

use bytes::Bytes;

use super::codec::{DEPTH_MAX, Encoded, Reader, encode_enums, encode_structs};
use super::model::{
    Delete, Event, KeyRange, LeaseId, Op, Range, RangeResult, Revision, Txn, TxnResult,
};
use super::{
    ALL_SPACES, GROUP_BYTES_MAX, KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX, TTL_S_MAX, TXN_OPS_MAX,
    check_space_name,
};

/// A key space's quota and history retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Puts and new leases are rejected above this many bytes, including history.
    pub quota_bytes: u64,
    /// The number of revisions that automatic history compaction keeps. With 0, history is
    /// compacted only on request.
    pub history_revisions: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { quota_bytes: GROUP_BYTES_MAX, history_revisions: 0 }
    }
}

/// An operation that modifies a key space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Runs a transaction, which returns an [`Outcome::Txn`].
    Txn(Txn),
    /// Drops the history below this revision.
    Compact(Revision),
    /// Grants a lease for this many seconds. If no id is given, a new one is assigned.
    Grant(LeaseId, u64),
    /// Renews a lease, restarting its time to live.
    KeepAlive(LeaseId),
    /// Ends a lease, and deletes its keys.
    Revoke(LeaseId),
    /// Replaces the settings of the key space.
    Configure(Settings),
    /// Clears [`SpaceStatus::has_alarm`] until a change is next rejected for lack of space.
    ClearAlarm,
}

/// Identifies a change so that it takes effect once, even if it is retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Once {
    /// A name chosen by the client, of at most 128 bytes.
    pub client: Bytes,
    /// The client's number for this change. Numbers may have gaps, and come in any order.
    pub sequence: u64,
    /// The client will not resend lower sequence numbers, so their replies are discarded.
    pub sequence_min: u64,
    /// How many seconds to keep replies after the client's last change, up to an hour.
    pub keep_s: u64,
}

impl Once {
    /// The longest that replies are kept, in seconds.
    pub const KEEP_S_MAX: u64 = 3600;

    fn is_valid(&self) -> bool {
        self.client.len() <= 128 && self.keep_s <= Once::KEEP_S_MAX
    }
}

/// A change as it is sent and stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The name of the key space, which is created by its first change.
    pub space: String,
    /// Deduplicates retries. If `None`, a change that is sent twice is applied twice.
    pub once: Option<Once>,
    /// The change to apply.
    pub change: Change,
}

impl ChangeRequest {
    /// The first byte of a block. A later version that extends the format uses a different value.
    pub const FORMAT: u8 = 1;

    /// Encodes the request as the block of a command.
    pub fn to_block(&self) -> Vec<u8> {
        let mut block = Vec::with_capacity(512);
        block.push(ChangeRequest::FORMAT);
        self.put(&mut block);
        block
    }

    /// Decodes the block of a command.
    pub fn from_block(block: &[u8]) -> Option<ChangeRequest> {
        ChangeRequest::decode(block.strip_prefix(&[ChangeRequest::FORMAT])?)
    }

    /// Checks the request against the limits.
    ///
    /// # Errors
    /// The reason that any key space would reject the request.
    pub fn validate(&self) -> Result<(), Rejection> {
        validate_sender(&self.space, self.once.as_ref())?;
        self.change.validate()
    }
}

pub(super) fn validate_sender(space: &str, once: Option<&Once>) -> Result<(), Rejection> {
    let is_valid = check_space_name(space).is_ok() && once.is_none_or(Once::is_valid);
    if is_valid { Ok(()) } else { Err(Rejection::Malformed) }
}

impl Change {
    pub(super) fn validate(&self) -> Result<(), Rejection> {
        match self {
            Change::Txn(txn) => txn.validate(),
            Change::Grant(_, ttl_s) if !(1..=TTL_S_MAX).contains(ttl_s) => Err(Rejection::BadTtl),
            _ => Ok(()),
        }
    }
}

/// Requests the changes to a range of keys, starting at a point in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventQuery {
    /// Which keys are watched.
    pub keys: KeyRange,
    /// The first revision to return.
    pub from: Revision,
    /// The number of changes in that revision, to any keys, that earlier pages already covered.
    pub skip: u64,
    /// Includes the key's previous version in each event.
    pub with_previous: bool,
    /// How long to wait for an event before replying, in milliseconds.
    pub wait_ms: u64,
}

impl EventQuery {
    /// The special `wait_ms` value that marks a resumed query. Older nodes treat such a query as an
    /// ordinary one.
    const RESUMED_WAIT_MS: u64 = 1 << 62;

    /// The same query for a watch that was already running when its next revision was compacted.
    /// The node answers at once if it still has those events.
    pub fn resumed(self) -> EventQuery {
        EventQuery { wait_ms: EventQuery::RESUMED_WAIT_MS, ..self }
    }

    /// Whether the query was made by [`EventQuery::resumed`].
    pub fn is_resumed(&self) -> bool {
        self.wait_ms == EventQuery::RESUMED_WAIT_MS
    }
}

/// All events from the requested point up to the start of the next page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPage {
    /// The events, in history order.
    pub events: Vec<Event>,
    /// The [`EventQuery::from`] of the next page.
    pub next: Revision,
    /// The [`EventQuery::skip`] of the next page.
    pub skip: u64,
}

/// An operation that reads a key space. Each returns the [`Outcome`] variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// A transaction that cannot write.
    Txn(Txn),
    /// The first page of a range.
    Range(Range),
    /// The next page of a watch.
    Events(EventQuery),
    /// One lease, and whether to include its keys.
    Lease(LeaseId, bool),
    /// The ids of all leases.
    Leases,
    /// Sizes, settings and the alarm.
    Status,
}

impl Query {
    /// Asks for the raised alarms, which are returned encoded as the keys of one
    /// [`Outcome::Range`]. Nodes that predate this query reject it as a bad request.
    pub fn list_alarms() -> Query {
        Query::Range(Range { revision: Revision(u64::MAX), ..Range::default() })
    }
}

/// A query as it is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryRequest {
    /// The key space. One that was never changed is empty.
    pub space: String,
    /// The query to run.
    pub query: Query,
}

impl QueryRequest {
    /// Asks a group for the names of its key spaces, which it returns as the keys of one
    /// [`Outcome::Range`]. Nodes that predate this request reject it as a bad request.
    pub fn list_spaces() -> QueryRequest {
        let query = Query::Range(Range::new(KeyRange::prefix("")));
        QueryRequest { space: ALL_SPACES.to_owned(), query }
    }

    /// Checks the request against the limits.
    ///
    /// # Errors
    /// The reason that any key space would reject the request.
    pub fn validate(&self) -> Result<(), Rejection> {
        if self.space == ALL_SPACES && *self == QueryRequest::list_spaces() {
            return Ok(());
        }
        check_space_name(&self.space).map_err(|_| Rejection::Malformed)?;
        match &self.query {
            query if *query == Query::list_alarms() => Ok(()),
            Query::Txn(txn) if txn.writes() => Err(Rejection::Malformed),
            Query::Txn(txn) => txn.validate(),
            Query::Range(Range { keys, .. }) | Query::Events(EventQuery { keys, .. }) => {
                keys.validate()
            }
            Query::Lease(..) | Query::Leases | Query::Status => Ok(()),
        }
    }
}

impl KeyRange {
    fn validate(&self) -> Result<(), Rejection> {
        match (self.start.len(), self.end.len()) {
            (0, 0) => Err(Rejection::EmptyKey),
            // Allow one extra byte, so that a client can resume a range just after the longest
            // possible key.
            (start, end) if start.max(end) > KEY_BYTES_MAX + 1 => Err(Rejection::TooLarge),
            _ => Ok(()),
        }
    }
}

impl Txn {
    /// Checks the request against the limits.
    ///
    /// # Errors
    /// The reason that any key space would reject the request.
    pub fn validate(&self) -> Result<(), Rejection> {
        self.validate_within(DEPTH_MAX / 2, &mut 0)
    }

    fn validate_within(&self, depth: usize, count: &mut usize) -> Result<(), Rejection> {
        *count += self.compares.len() + self.success.len() + self.failure.len();
        if depth == 0 || *count > TXN_OPS_MAX {
            return Err(Rejection::TooManyOps);
        }
        self.compares.iter().try_for_each(|compare| compare.keys.validate())?;
        self.ops().try_for_each(|op| match op {
            Op::Range(Range { keys, .. }) | Op::Delete(Delete { keys, .. }) => keys.validate(),
            Op::Put(put) => match (put.key.len(), put.value.as_ref().map_or(0, Bytes::len)) {
                (0, _) => Err(Rejection::EmptyKey),
                (..=KEY_BYTES_MAX, ..=LARGE_VALUE_BYTES_MAX) => Ok(()),
                _ => Err(Rejection::TooLarge),
            },
            Op::Txn(nested) => nested.validate_within(depth - 1, count),
        })
    }
}

/// A lease that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The lease's id within its key space.
    pub id: LeaseId,
    /// The granted time to live, in seconds.
    pub ttl_s: u64,
    /// About how many milliseconds are left.
    pub remaining_ms: u64,
    /// The attached keys, if requested.
    pub keys: Vec<Bytes>,
}

/// The status of a key space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// The oldest revision that can be read and watched; 0 before the first compaction.
    pub compacted: Revision,
    /// How many keys exist.
    pub keys: u64,
    /// How many leases there are.
    pub leases: u64,
    /// The number of bytes that count against the quota.
    pub bytes: u64,
    /// A change was rejected for lack of space, and the key space's size has not changed since;
    /// or an operator has raised an alarm.
    pub has_alarm: bool,
    /// The key space's quota and history retention.
    pub settings: Settings,
}

/// Why a key space rejected a request. The request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The request violates a rule that the client library checks before sending.
    #[error("the request is malformed")]
    Malformed,
    /// The request contains an empty key.
    #[error("a key must have at least one byte")]
    EmptyKey,
    /// A key, a value or the whole request is over its limit.
    #[error("a key is limited to 8 KiB, a value to 1.5 MiB, and a request to 2 MB")]
    TooLarge,
    /// A transaction is too long, or nests too deeply.
    #[error("a transaction is limited to 1,024 compares and operations, and 8 nesting levels")]
    TooManyOps,
    /// The request would examine too many keys, return too much data, or attach too many keys to a
    /// lease.
    #[error(
        "a transaction or a lease is limited to 1,048,576 keys (65,536 below feature level 4), \
         a reply to 2 MB, and all reads of a transaction to 512 MiB"
    )]
    TooManyKeys,
    /// A transaction would change a key twice.
    #[error("the transaction changes a key twice")]
    DuplicateKey,
    /// A put was to keep the existing value or lease, but the key does not exist.
    #[error("the key does not exist")]
    KeyNotFound,
    /// The lease has ended or never existed.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// A lease with this id already exists.
    #[error("a lease with this id already exists")]
    LeaseExists,
    /// The time to live is out of range.
    #[error("a lease must last from 1 to 9,000,000,000 seconds")]
    BadTtl,
    /// The requested revision was compacted. The history now starts at this revision.
    #[error("the history was compacted: it begins with revision {0}")]
    Compacted(Revision),
    /// The key space has not reached the requested revision.
    #[error("the revision is in the future")]
    FutureRevision,
    /// The quota is exhausted, or the limit on leases or key spaces has been reached.
    #[error(
        "the key space is full: delete keys, and compact the history. It has reached the limit \
         `key_space_quota`, or else `key_bytes` or `key_leases`; `loggos status` says which. \
         Or an operator has raised an alarm, which `etcdctl alarm disarm` clears"
    )]
    NoSpace,
    /// The number is below [`Once::sequence_min`] of an earlier change.
    #[error("the client has moved past this sequence number, and its reply was discarded")]
    Forgotten,
    /// A different change already used this [`Once::sequence`].
    #[error("the client has used this sequence number for another change")]
    SequenceReused,
}

/// The result of a change or a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded and has no result.
    Done,
    /// The request was rejected and had no effect.
    Rejected(Rejection),
    /// The result of a transaction.
    Txn(TxnResult),
    /// A page of a range; and the key at which the next one begins, if there is one.
    Range(RangeResult, Option<Bytes>),
    /// A page of a watch.
    Events(EventPage),
    /// The lease that was granted, kept alive or asked for.
    Lease(LeaseStatus),
    /// The ids of all leases.
    Leases(Vec<LeaseId>),
    /// The status of a key space.
    Status(SpaceStatus),
}

/// A key space's reply. The reply to a change is the same on every replica and for every retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The slot of the change; for a query, the last one that was applied.
    pub slot: u64,
    /// The revision of the key space afterwards.
    pub revision: Revision,
    /// The result of a change or a query.
    pub outcome: Outcome,
}

impl Reply {
    /// Encodes the reply for sending.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(32);
        self.put(&mut out);
        out
    }
}

encode_structs! {
    Settings { quota_bytes, history_revisions }
    Once { client, sequence, sequence_min, keep_s }
    ChangeRequest { space, once, change }
    EventQuery { keys, from, skip, with_previous, wait_ms }
    EventPage { events, next, skip }
    QueryRequest { space, query }
    LeaseStatus { id, ttl_s, remaining_ms, keys }
    SpaceStatus { compacted, keys, leases, bytes, has_alarm, settings }
    Reply { slot, revision, outcome }
}

encode_enums! {
    Change {
        0 Txn(a), 1 Compact(a), 2 Grant(a, b), 3 KeepAlive(a), 4 Revoke(a), 5 Configure(a),
        6 ClearAlarm
    }
    Query { 0 Txn(a), 1 Range(a), 2 Events(a), 3 Lease(a, b), 4 Leases, 5 Status }
    Rejection {
        0 Malformed, 1 EmptyKey, 2 TooLarge, 3 TooManyOps, 4 TooManyKeys, 5 DuplicateKey,
        6 KeyNotFound, 7 LeaseNotFound, 8 LeaseExists, 9 BadTtl, 10 Compacted(a),
        11 FutureRevision, 12 NoSpace, 13 Forgotten, 14 SequenceReused
    }
    Outcome {
        0 Done, 1 Rejected(a), 2 Txn(a), 3 Range(a, b), 4 Events(a), 5 Lease(a), 6 Leases(a),
        7 Status(a)
    }
}
