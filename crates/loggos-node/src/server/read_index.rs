//! Read requests that wait until the node has confirmed their read index.
//!
//! Used by the [`super::Server`]. At the level `Local` they are served at once.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_base::{AccessRequest, Epoch, LogId, MemberChange, NodeId};
use loggos_io::ConnId;
use loggos_protocol::compaction::CompactionRequest;
use loggos_protocol::tier::TierRequest;
use loggos_protocol::transaction::TransactionRequest;
use loggos_state::TokensVersion;

use super::error::RequestError;
use super::keys::AdmittedQuery;
use super::record_read::RecordRead;
use super::side_effects::HeldRequest;
use crate::wire::RequestId;

/// A request above this size is refused while this many wait. Queries of keys are charged instead.
const SMALL_BYTES_MAX: usize = 512;
const LARGE_WAITS_MAX: usize = 2048;

/// A request, and what it needs once its read index is confirmed.
#[derive(Debug)]
pub(super) enum AwaitingReadIndex {
    /// A read, and how long it may then wait for new records.
    Read(RecordRead, Duration),
    /// The tail of a log.
    Tail { conn: ConnId, request: RequestId, log: LogId },
    /// The log of this name.
    FindLog { conn: ConnId, request: RequestId, name: String, is_linearizable: bool },
    /// The logs with names above `after`.
    ListLogs {
        conn: ConnId,
        request: RequestId,
        after: String,
        logs_max: u32,
        is_linearizable: bool,
    },
    /// The status of these logs, for their home.
    Guests { conn: ConnId, request: RequestId, logs: Vec<LogId> },
    /// The added groups that have subscribed.
    Groups { conn: ConnId, request: RequestId },
    /// A list of tokens, or the check of a secret.
    Tokens { conn: ConnId, request: RequestId, asked: AccessRequest },
    /// The record of the token with this name.
    Token { conn: ConnId, request: RequestId, name: String },
    /// A request about the tier.
    Tier { conn: ConnId, request: RequestId, asked: Box<TierRequest> },
    /// A request about compaction by key.
    Compaction { conn: ConnId, request: RequestId, asked: CompactionRequest },
    /// A report about transactions.
    Transactions { conn: ConnId, request: RequestId, asked: Box<TransactionRequest> },
    /// The members of the group and their progress.
    Describe { conn: ConnId, request: RequestId },
    /// A query of a key space.
    Keys { conn: ConnId, request: RequestId, query: Box<AdmittedQuery> },
    /// A membership change, which must be based on the newest configuration.
    Change {
        conn: ConnId,
        request: RequestId,
        change: MemberChange,
        if_epoch: Option<Epoch>,
        empty: Option<NodeId>,
    },
    /// A trim or history compaction whose permission check must be repeated on the newest state.
    Held { conn: ConnId, request: RequestId, held: HeldRequest },
    /// A refusal that was based on this version of the tokens, and stands if that is the newest.
    Denial { conn: ConnId, request: RequestId, error: RequestError, tokens: TokensVersion },
}

impl AwaitingReadIndex {
    pub(super) fn client(&self) -> (ConnId, RequestId) {
        match self {
            AwaitingReadIndex::Read(read, _) => (read.conn, read.request),
            AwaitingReadIndex::Tail { conn, request, .. }
            | AwaitingReadIndex::Change { conn, request, .. }
            | AwaitingReadIndex::Denial { conn, request, .. }
            | AwaitingReadIndex::Describe { conn, request }
            | AwaitingReadIndex::Guests { conn, request, .. }
            | AwaitingReadIndex::Groups { conn, request }
            | AwaitingReadIndex::Held { conn, request, .. }
            | AwaitingReadIndex::FindLog { conn, request, .. }
            | AwaitingReadIndex::Token { conn, request, .. }
            | AwaitingReadIndex::Tokens { conn, request, .. }
            | AwaitingReadIndex::Tier { conn, request, .. }
            | AwaitingReadIndex::Compaction { conn, request, .. }
            | AwaitingReadIndex::Transactions { conn, request, .. }
            | AwaitingReadIndex::Keys { conn, request, .. }
            | AwaitingReadIndex::ListLogs { conn, request, .. } => (*conn, *request),
        }
    }
}

/// The waiting requests, keyed by the request number that was passed to the node.
#[derive(Debug, Default)]
pub(super) struct ReadIndexWaits {
    waiting: BTreeMap<u64, AwaitingReadIndex>,
    last: u64,
}

impl ReadIndexWaits {
    pub(super) fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Whether to refuse a request of this size. The node's own limit allows for small ones only.
    pub(super) fn is_too_long_for(&self, bytes: usize) -> bool {
        bytes > SMALL_BYTES_MAX && self.waiting.len() >= LARGE_WAITS_MAX
    }

    pub(super) fn insert(&mut self, number: u64, request: AwaitingReadIndex) {
        self.waiting.insert(number, request);
    }

    /// Removes the request whose read index has been confirmed or has failed.
    pub(super) fn take(&mut self, number: u64) -> AwaitingReadIndex {
        self.waiting.remove(&number).expect("a read index is settled once")
    }
}
