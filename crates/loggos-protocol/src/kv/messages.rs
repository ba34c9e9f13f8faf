//! What clients ask of a key space, and what it replies.
//!
//! A [`Change`] goes through the log. A [`Query`] is answered from what a replica has applied.

use bytes::Bytes;

use super::codec::{DEPTH_MAX, Encoded, Reader, encode_enums, encode_structs};
use super::model::{
    Delete, Event, KeyRange, LeaseId, Op, Range, RangeResult, Revision, Txn, TxnResult,
};
use super::{
    ALL_SPACES, GROUP_BYTES_MAX, KEY_BYTES_MAX, TTL_S_MAX, TXN_OPS_MAX, VALUE_BYTES_MAX,
    check_space_name,
};

/// How much a key space keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Puts and new leases are refused beyond so many bytes, history included.
    pub quota_bytes: u64,
    /// History is compacted by itself, except for so many revisions. 0: only when a client asks.
    pub history_revisions: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { quota_bytes: GROUP_BYTES_MAX, history_revisions: 0 }
    }
}

/// What changes a key space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Ends in an [`Outcome::Txn`].
    Txn(Txn),
    /// Drops the history below this revision.
    Compact(Revision),
    /// Grants a lease for so many seconds, under a new number if it names none.
    Grant(LeaseId, u64),
    /// Lets the time of a lease begin again.
    KeepAlive(LeaseId),
    /// Ends a lease, and deletes its keys.
    Revoke(LeaseId),
    /// Replaces the settings of the key space.
    Configure(Settings),
    /// Takes [`SpaceStatus::has_alarm`] back until the next refusal.
    ClearAlarm,
}

/// Lets a change take effect once, however often it is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Once {
    /// The name that a client has given itself: 128 bytes at most.
    pub client: Bytes,
    /// The client's number for this change. Numbers may have gaps, and come in any order.
    pub sequence: u64,
    /// The client sends no lower number again: those replies are forgotten.
    pub sequence_min: u64,
    /// The replies are kept for so many seconds after the client's last change: an hour at most.
    pub keep_s: u64,
}

impl Once {
    /// The longest that replies are kept, in seconds.
    pub const KEEP_S_MAX: u64 = 3600;

    fn is_valid(&self) -> bool {
        self.client.len() <= 128 && self.keep_s <= Once::KEEP_S_MAX
    }
}

/// A change as it is sent, and stands in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The key space, which its first change creates.
    pub space: String,
    /// Without it, a change that is sent twice is made twice.
    pub once: Option<Once>,
    /// What is to be done.
    pub change: Change,
}

impl ChangeRequest {
    /// The first byte of a block. A version that knows more begins with another one.
    pub const FORMAT: u8 = 1;

    /// The block of its command.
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

    /// Checks it against the limits.
    ///
    /// # Errors
    /// Why no key space would take it.
    pub fn validate(&self) -> Result<(), Rejection> {
        if check_space_name(&self.space).is_err() || !self.once.iter().all(Once::is_valid) {
            return Err(Rejection::Malformed);
        }
        match &self.change {
            Change::Txn(txn) => txn.validate(),
            Change::Grant(_, ttl_s) if !(1..=TTL_S_MAX).contains(ttl_s) => Err(Rejection::BadTtl),
            _ => Ok(()),
        }
    }
}

/// Asks for the changes of some keys, from a point of the history on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventQuery {
    /// Which keys are watched.
    pub keys: KeyRange,
    /// The first revision that is wanted.
    pub from: Revision,
    /// So many changes of that revision, of any keys, were in earlier pages.
    pub skip: u64,
    /// Each event comes with the version before it.
    pub with_previous: bool,
    /// While there is no event, the reply waits for so many milliseconds.
    pub wait_ms: u64,
}

/// All events from the point that was asked for up to another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPage {
    /// In the order of the history.
    pub events: Vec<Event>,
    /// The [`EventQuery::from`] of the next page.
    pub next: Revision,
    /// The [`EventQuery::skip`] of the next page.
    pub skip: u64,
}

/// What reads a key space. Each ends in the [`Outcome`] of its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// A transaction that cannot write.
    Txn(Txn),
    /// The first page of a range.
    Range(Range),
    /// The next page of a watch.
    Events(EventQuery),
    /// One lease, and whether its keys are wanted.
    Lease(LeaseId, bool),
    /// The numbers of all leases.
    Leases,
    /// Sizes, settings and the alarm.
    Status,
}

/// A query as it is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryRequest {
    /// The key space. One that was never changed is empty.
    pub space: String,
    /// What is asked of it.
    pub query: Query,
}

impl QueryRequest {
    /// Asks a group for the names of its key spaces, which it returns as the keys of one
    /// [`Outcome::Range`]. Nodes that predate this request reject it as a bad request.
    pub fn list_spaces() -> QueryRequest {
        let query = Query::Range(Range::new(KeyRange::prefix("")));
        QueryRequest { space: ALL_SPACES.to_owned(), query }
    }

    /// Checks it against the limits.
    ///
    /// # Errors
    /// Why no key space would answer it.
    pub fn validate(&self) -> Result<(), Rejection> {
        if self.space == ALL_SPACES && *self == QueryRequest::list_spaces() {
            return Ok(());
        }
        check_space_name(&self.space).map_err(|_| Rejection::Malformed)?;
        match &self.query {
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
            // Pages go on behind the longest key with one more byte.
            (start, end) if start.max(end) > KEY_BYTES_MAX + 1 => Err(Rejection::TooLarge),
            _ => Ok(()),
        }
    }
}

impl Txn {
    /// Checks it against the limits.
    ///
    /// # Errors
    /// Why no key space would take it.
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
                (..=KEY_BYTES_MAX, ..=VALUE_BYTES_MAX) => Ok(()),
                _ => Err(Rejection::TooLarge),
            },
            Op::Txn(nested) => nested.validate_within(depth - 1, count),
        })
    }
}

/// A lease that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    /// Its number in its key space.
    pub id: LeaseId,
    /// For how many seconds it was granted.
    pub ttl_s: u64,
    /// About how many milliseconds are left.
    pub remaining_ms: u64,
    /// Its keys, if those were asked for.
    pub keys: Vec<Bytes>,
}

/// How a key space is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// The oldest revision that can be read and watched; 0 before the first compaction.
    pub compacted: Revision,
    /// How many keys exist.
    pub keys: u64,
    /// How many leases there are.
    pub leases: u64,
    /// What counts against the quota.
    pub bytes: u64,
    /// A change was refused for want of space, and nothing has grown or shrunk since.
    pub has_alarm: bool,
    /// How much it keeps.
    pub settings: Settings,
}

/// Why a key space has refused a request. The request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// It breaks a rule that the client library checks.
    #[error("the request is malformed")]
    Malformed,
    /// It names a key of no bytes.
    #[error("a key has at least one byte")]
    EmptyKey,
    /// A key, a value or the whole request is over its limit.
    #[error("a key has 8 KiB at most, a value 1,000,000 bytes, and a request 1 MiB")]
    TooLarge,
    /// A transaction is too long, or nests too deeply.
    #[error("a transaction has 1,024 compares and operations at most, in 8 levels")]
    TooManyOps,
    /// It would look at too many keys at once, return too much, or overfill a lease.
    #[error("a transaction or a lease takes 65,536 keys at most, and a reply 2 MB")]
    TooManyKeys,
    /// A transaction would change a key twice.
    #[error("the transaction changes a key twice")]
    DuplicateKey,
    /// A put that keeps the value or the lease has found no key.
    #[error("the key does not exist")]
    KeyNotFound,
    /// The lease has ended, or never was.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// A lease of this number is there already.
    #[error("a lease of this number exists")]
    LeaseExists,
    /// The time to live is out of range.
    #[error("a lease lasts from 1 to 9,000,000,000 seconds")]
    BadTtl,
    /// The history begins with this revision.
    #[error("the history was compacted: it begins with revision {0}")]
    Compacted(Revision),
    /// The key space has not come so far.
    #[error("the revision is in the future")]
    FutureRevision,
    /// The quota is used up, or there are as many leases or key spaces as may be.
    #[error(
        "the key space is full: delete keys, and compact the history. It has reached the limit \
         `key_space_quota`, or else `key_bytes` or `key_leases`; `loggos status` says which"
    )]
    NoSpace,
    /// The number is below [`Once::sequence_min`] of an earlier change.
    #[error("the client has gone on from this sequence number, and its reply is forgotten")]
    Forgotten,
    /// Another change has had this [`Once::sequence`].
    #[error("the client has used this sequence number for another change")]
    SequenceReused,
}

/// What a change or a query came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is done, and has no result.
    Done,
    /// It had no effect.
    Rejected(Rejection),
    /// What a transaction has returned.
    Txn(TxnResult),
    /// A page of a range; and the key at which the next one begins, if there is one.
    Range(RangeResult, Option<Bytes>),
    /// A page of a watch.
    Events(EventPage),
    /// The lease that was granted, kept alive or asked for.
    Lease(LeaseStatus),
    /// The numbers of all leases.
    Leases(Vec<LeaseId>),
    /// How the key space is.
    Status(SpaceStatus),
}

/// The reply of a key space. That to a change is the same on every replica, and when it is
/// repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The slot of the change; for a query, the last one that was applied.
    pub slot: u64,
    /// The revision of the key space afterwards.
    pub revision: Revision,
    /// What it came to.
    pub outcome: Outcome,
}

impl Reply {
    /// The bytes that are sent.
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
