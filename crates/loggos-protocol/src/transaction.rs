//! Transactions across logs: their commands, their messages between groups, and their reports.
//!
//! A *transactional id* has a row in its *home* group, which decides each of its transactions. A
//! transaction first *joins* the groups that it will append to, which are its *participants*. Its
//! appends then carry a [`ProducerHeader`]. Ending it adds nothing to the logs.
//!
//! A [`TransactionRequest`] travels in a [`Request::Access`](crate::Request::Access), after the
//! byte [`TransactionRequest::KIND`]. The reply is the JSON of a [`TransactionEnvelope`].
//!
//! These types are not part of the crate's stable API.
#![allow(missing_docs, reason = "the module is hidden")]

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::cut::{CutReply, CutRequest};
use crate::ids::{GroupId, LogId, Position};
use crate::kv::{Encoded, Reader, encode_enums, encode_structs};
use crate::producer::ProducerBatch;
use crate::sparse::{gap, is_gap};
use crate::status::LogStatus;
use crate::tokens::{Action, Token};

/// The feature level required for transactions.
pub const FEATURE_LEVEL: u16 = 9;

/// The prefix of Kafka's transactional ids. Access tokens match the whole id, like a log's name.
pub const KAFKA_PREFIX: &str = "kafka-transactions/";

/// The maximum length of a transactional id with its prefix, in bytes.
pub const ID_BYTES_MAX: usize = KAFKA_PREFIX.len() + 512;

/// The name of the limit on ids. A group's status has it once the group has used transactions.
pub const IDS_LIMIT: &str = "transactional_ids";

/// The longest time for which a transaction may stay open. Flink asks for one hour by default.
pub const TIMEOUT_MS_MAX: u64 = 2 * 3600 * 1000;

/// A read from this position returns no records, but reports the log's stable position.
pub const BEYOND_EVERY_TAIL: Position = Position(1 << 63);

/// Whether a token may use a transactional id. Ids other than Kafka's are random, and belong to the
/// token that has first used them.
pub fn permits(token: &Token, id: &str) -> bool {
    if id.starts_with(KAFKA_PREFIX) {
        token.permits(Action::Append, id)
    } else {
        token.has(Action::Append)
    }
}

/// The current user of a transactional id. Raising the epoch fences the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Transactor {
    pub producer: u64,
    pub epoch: u16,
}

/// The header of an append by an idempotent producer, or within a transaction.
///
/// A transactional append has the layout of a [`ProducerBatch`], with the marker 0x6003.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerHeader {
    pub batch: ProducerBatch,
    pub is_transactional: bool,
}

impl ProducerHeader {
    const MARKER: [u8; 2] = 0x6003_u16.to_le_bytes();

    /// The sequence of a transactional append that relies on its session to take effect once.
    const UNSEQUENCED: u32 = u32::MAX;

    pub fn unsequenced(Transactor { producer, epoch }: Transactor) -> ProducerHeader {
        let batch = ProducerBatch { producer, epoch, first_sequence: ProducerHeader::UNSEQUENCED };
        ProducerHeader { batch, is_transactional: true }
    }

    pub fn transactor(&self) -> Option<Transactor> {
        let ProducerBatch { producer, epoch, .. } = self.batch;
        self.is_transactional.then_some(Transactor { producer, epoch })
    }

    /// The batch, if its sequence number must be checked.
    pub fn sequenced(&self) -> Option<ProducerBatch> {
        let is_exempt = self.batch.first_sequence == ProducerHeader::UNSEQUENCED;
        (!self.is_transactional || !is_exempt).then_some(self.batch)
    }

    pub fn encode(&self) -> [u8; ProducerBatch::ENCODED_SIZE] {
        let mut header = self.batch.encode();
        if self.is_transactional {
            header[2..4].copy_from_slice(&ProducerHeader::MARKER);
        }
        header
    }

    /// Splits the block of an append, after any guard, into this header and its record block.
    #[inline]
    pub fn split(block: &[u8]) -> (Option<ProducerHeader>, &[u8]) {
        match block.split_first_chunk() {
            Some((header, records)) if header[2..4] == ProducerHeader::MARKER => {
                let batch = ProducerBatch::decode(header);
                (Some(ProducerHeader { batch, is_transactional: true }), records)
            }
            _ => {
                let (batch, records) = ProducerBatch::split(block);
                (batch.map(ProducerHeader::from), records)
            }
        }
    }
}

impl From<ProducerBatch> for ProducerHeader {
    fn from(batch: ProducerBatch) -> ProducerHeader {
        ProducerHeader { batch, is_transactional: false }
    }
}

/// The block with which backups and restores stand in for records that have not committed: a
/// [`gap`] with a transactional header. Without the header, a gap means that the log was compacted.
pub fn aborted_gap(positions: u32) -> Vec<u8> {
    [&ProducerHeader::unsequenced(Transactor::default()).encode()[..], &gap(positions)].concat()
}

/// Whether `block` is exactly the result of [`aborted_gap`].
pub fn is_aborted_gap(block: &[u8], positions: u32) -> bool {
    let (header, rest) = ProducerHeader::split(block);
    header == Some(ProducerHeader::unsequenced(Transactor::default())) && is_gap(rest, positions)
}

/// A set of groups, with a bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSet(pub u64);

impl GroupSet {
    pub fn contains(self, group: GroupId) -> bool {
        self.0 >> group.0 & 1 == 1
    }

    pub fn iter(self) -> impl Iterator<Item = GroupId> {
        (0..u64::BITS as u16).map(GroupId).filter(move |group| self.contains(*group))
    }
}

impl FromIterator<GroupId> for GroupSet {
    fn from_iter<I: IntoIterator<Item = GroupId>>(groups: I) -> GroupSet {
        GroupSet(groups.into_iter().fold(0, |bits, group| bits | 1 << group.0))
    }
}

/// Takes over a transactional id, which aborts its open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// A random number that identifies retries. It also gives a new id its producer id.
    pub nonce: u64,
    pub timeout_ms: u64,
    /// If set, the claim fails unless the id still belongs to this user.
    pub expected: Option<Transactor>,
}

/// The request to commit or abort a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ending {
    pub commits: bool,
    /// The number of the transaction to end. Without it, the ending raises the epoch instead.
    /// Either way, a delayed ending cannot decide a later transaction.
    pub number: Option<u64>,
}

/// A replicated change at a home. The strings are transactional ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionChange {
    Claim(String, Claim),
    /// Adds participants, and begins a transaction if none is open.
    Join(String, Transactor, GroupSet),
    End(String, Transactor, Ending),
    /// An operator aborts the open transaction, as its timeout would.
    Abort(String),
    /// Aborts overdue transactions, and forgets idle ids. Only the leader proposes this.
    Expire,
    /// Postpones the commits of transactions with several participants, while the backup with this
    /// random number lists the groups.
    Pause(u64),
    /// Ends that pause. It is refused if such a transaction has committed in the meantime. Both
    /// replies have the pause's start as their number, which reveals a repeated `Pause`.
    Resume(u64),
    /// Aborts the transactions with the nearest deadlines, even if they are not overdue. The leader
    /// proposes this when a full disk has no room to end them one by one.
    AbortMany,
}

impl TransactionChange {
    pub fn id(&self) -> Option<&str> {
        use TransactionChange::{Abort, Claim, End, Join};
        match self {
            Claim(id, _) | Join(id, ..) | End(id, ..) | Abort(id) => Some(id),
            _ => None,
        }
    }

    pub fn is_permitted(&self, token: &Token) -> bool {
        match self {
            TransactionChange::Pause(_) | TransactionChange::Resume(_) => {
                token.permits(Action::Read, "*")
            }
            TransactionChange::Abort(_)
            | TransactionChange::Expire
            | TransactionChange::AbortMany => token.has(Action::Admin),
            change => change.id().is_some_and(|id| permits(token, id)),
        }
    }
}

/// Identifies a transaction at a participant. A home never uses a number twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enlistment {
    pub id: String,
    pub transactor: Transactor,
    pub number: u64,
    /// When the transaction began, in milliseconds since 1970. It is only reported.
    pub began_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionMessage {
    /// From a home: accept this transaction's appends.
    Begin(Enlistment),
    /// From a home: the transaction with this producer id and number commits, or else aborts.
    End(u64, u64, bool),
    /// From a participant after `recover`, which may have lost the `End`.
    Ask(Enlistment),
}

/// Why a change had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum TransactionRejection {
    #[error("the transactional id is unknown, or has another producer id")]
    UnknownProducer,
    #[error("the transaction has timed out, or another producer has taken over its id")]
    Fenced,
    #[error("no transaction is open, and the last one did not end in this way")]
    NotOpen,
    #[error("the request is for an earlier transaction")]
    Stale,
    #[error("the limit `transactional_ids` is reached: the table is full of recently used ids")]
    TooManyIds,
    #[error("the transactional id belongs to another access token")]
    NotOwner,
    #[error("a transaction has committed during the pause")]
    PauseLapsed,
    #[error("this access token has too many open transactions that span groups")]
    TooManyOpen,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionRequest {
    Change(TransactionChange),
    /// At a home: describes this id.
    Describe(String),
    /// At a home: the next page of the ids that sort after this one.
    List(String),
    /// At a participant: its oldest open transactions, or only that of this producer id.
    ListOpen(Option<u64>),
    /// The producers that a log knows.
    Producers(LogId),
    /// Which of a log's records are undecided or aborted, from this position on.
    Outcomes(LogId, u64),
    /// This page of a backup's listing. Page 0 begins a new listing, which ends any other.
    Listing(u64),
    Cut(CutRequest),
}

impl TransactionRequest {
    /// The first byte of its encoding. No other request in that frame begins with it.
    pub const KIND: u8 = 11;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionEnvelope {
    pub transactions: TransactionReply,
}

impl TransactionEnvelope {
    /// The bytes with which its JSON begins.
    pub const PREFIX: &[u8] = b"{\"transactions\":";
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransactionReply {
    Changed(Result<Standing, TransactionRejection>),
    Ids(Vec<IdReport>),
    Open(Vec<OpenTransaction>),
    Producers(Vec<ProducerReport>),
    Outcomes(Outcomes),
    Listing(ListingPage),
    Cut(CutReply),
}

/// The user of an id after a change, and the number of its latest transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub transactor: Transactor,
    pub number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The id has had no transaction since it was claimed.
    Unused,
    Open,
    Committed,
    Aborted,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdReport {
    pub id: String,
    pub standing: Standing,
    pub stage: Stage,
    pub timeout_ms: u64,
    /// When the latest transaction began, in milliseconds since 1970, or 0.
    pub began_ms: u64,
    pub participants: GroupSet,
}

/// A transaction whose outcome one of its groups does not know yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// The transactional id. Those of Kafka's producers begin with `kafka-transactions/`. Any
    /// other id is shown only to administrators, and is otherwise replaced by `hidden/HOME/NUMBER`.
    pub id: String,
    /// The group that decides the transaction.
    pub home: u16,
    /// Tells it from the other transactions of its id.
    #[serde(default)]
    pub number: u64,
    /// For how long it has been open, in milliseconds.
    pub age_ms: u64,
    /// The logs whose readers wait for it, each with the position of its first record there.
    pub logs: Vec<(String, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerReport {
    pub transactor: Transactor,
    pub last_sequence: Option<u32>,
    /// The position of the first record of its open transaction.
    pub open_from: Option<u64>,
}

/// The records of a log that have not committed. Both lists are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    /// The positions that the lists describe. All other records in this range have committed.
    pub known: Range<u64>,
    pub open: Vec<Range<u64>>,
    pub aborted: Vec<Range<u64>>,
}

/// A part of a group's logs and undecided records, as they were at one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListingPage {
    pub slot: u64,
    pub logs: Vec<LogStatus>,
    /// Each range with the id of its log, which may be on another page. A log's ranges are sorted.
    pub undecided: Vec<(u32, Range<u64>)>,
    pub is_last: bool,
}

encode_structs! {
    Transactor { producer, epoch }
    GroupSet { 0 }
    Claim { nonce, timeout_ms, expected }
    Ending { commits, number }
    Enlistment { id, transactor, number, began_ms }
}

encode_enums! {
    TransactionChange {
        0 Claim(id, claim), 1 Join(id, user, groups), 2 End(id, user, ending), 3 Abort(id),
        4 Expire, 5 Pause(backup), 6 Resume(backup), 7 AbortMany
    }
    TransactionMessage { 0 Begin(of), 1 End(producer, number, commits), 2 Ask(of) }
    TransactionRequest {
        0 Change(change), 1 Describe(id), 2 List(after), 3 ListOpen(producer), 4 Producers(log),
        5 Outcomes(log, from), 6 Listing(page), 7 Cut(asked)
    }
    Stage { 0 Unused, 1 Open, 2 Committed, 3 Aborted }
}

impl Encoded for u16 {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(*self).put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<u16> {
        u64::take(from)?.try_into().ok()
    }
}
