//! The messages that groups send to each other, and the requests that carry them.
//!
//! A [`MailRequest`] travels in a [`Request::Access`](crate::Request::Access), after the byte
//! [`MailRequest::KIND`]. Logs are identified by their numbers within the group that holds them.
//!
//! These types are not part of the crate's stable API.

#![allow(missing_docs, reason = "the module is hidden")]

use bytes::Bytes;

use crate::ids::{ClusterId, DEFAULT_LOG_NAME, GroupId, LogId};
use crate::internal_logs::is_per_group;
use crate::kv::{Encoded, Reader, encode_enums, encode_structs};
use crate::token_records::{EditCommand, TokenEdit};
use crate::transaction::{TransactionChange, TransactionMessage};
use crate::{
    AccessRequest, GROUPS_MAX, LOG_NAME_BYTES_MAX, LogConfig, META_SIZE_MAX, Retention, StoredToken,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// From a home: create this log. The reply is `Held` or `Declined`.
    Create(LogConfig),
    /// From a holder: the log with this name has this number.
    Held(String, LogId),
    /// From a holder that has no room. The home creates the log itself.
    Declined(LogConfig),
    /// From a holder: drop the name's pointer if it has this number, or none yet.
    Gone(String, Option<LogId>),
    /// From a home in a new era: confirm this pointer. The reply is `Held` or `Gone`.
    Check(String, Option<LogId>),
    /// From a home: another log has this name, so rename yours.
    NameTaken(String, LogId),
    CreateToken(Box<StoredToken>),
    RevokeToken(String),
    /// From group 0: the earlier messages have brought all access tokens.
    TokensSent,
    /// From an added group in a new era, because group 0 may have lost its subscription.
    Subscribe,
    /// To a home in a new era: the earlier messages have announced all its logs in this group.
    LogsAnnounced,
    /// Needs feature level 9 in both groups.
    Transaction(TransactionMessage),
    /// Needs feature level 9 in both groups.
    EditToken(TokenEdit),
}

impl Message {
    pub fn is_about_tokens(&self) -> bool {
        use Message::{CreateToken, EditToken, RevokeToken, TokensSent};
        matches!(self, CreateToken(_) | EditToken(_) | RevokeToken(_) | TokensSent)
    }

    /// Whether the receiver needs [`Rule::FEATURE_LEVEL`](crate::Rule::FEATURE_LEVEL).
    pub fn has_rules(&self) -> bool {
        match self {
            Message::CreateToken(stored) => stored.token.rules().next().is_some(),
            other => matches!(other, Message::EditToken(_)),
        }
    }
}

/// Consecutive messages from one outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageBatch {
    pub from: GroupId,
    /// The number of the first message. Each outbox counts from 0 in each era.
    pub first: u64,
    pub messages: Vec<Message>,
}

impl MessageBatch {
    /// The most bytes of messages that fit a request.
    pub const BYTES_MAX: usize = META_SIZE_MAX - 1024;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MailRequest {
    /// Applies a parcel of this era. Returns how many of its sender's messages have been applied.
    Deliver(ClusterId, MessageBatch),
    /// Reports the result of `Deliver` at this receiver to the sender.
    Acknowledge(ClusterId, GroupId, u64),
    /// Returns the status of those of these logs that exist. The flag asks for linearizability.
    DescribeLogs(Vec<LogId>, bool),
    /// Wakes a replica for which its node's courier has left the result of `DescribeLogs`.
    Wake,
    /// Makes group 0 forward the access tokens to an added group, and waits until they are there.
    Subscribe(GroupId),
    /// Returns the subscribers of group 0, linearizably. Any client may ask.
    ListGroups,
    /// Creates a log in any group. It needs the same permission as any other creation.
    CreateSpread(LogConfig),
    /// Performs an [`AccessRequest::Create`], unless a token with a higher number than this one has
    /// been revoked. In that case it returns the newest token's number, for the next attempt.
    CreateToken(u64, Box<AccessRequest>),
    /// Changes a token. Like `CreateToken`, it may return a number for the next attempt instead.
    EditToken(EditCommand),
    /// Returns the record of the token with this name, linearizably.
    FindToken(String),
}

impl MailRequest {
    /// The first byte of its encoding. No other request in that frame begins with it.
    pub const KIND: u8 = 10;
}

/// A group's place in its cluster, which its state machine learns from each [`MailCommand`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Postmark {
    /// The cluster's id, which `recover` replaces.
    pub era: ClusterId,
    pub group: GroupId,
    /// The control group, whose id is also the number of homes.
    pub control: GroupId,
}

impl Postmark {
    pub fn is_added(&self) -> bool {
        self.group > self.control
    }

    /// The home of a log's name, unless that is this group. Every group has its own log 0.
    pub fn other_home(&self, name: &str) -> Option<GroupId> {
        let is_own = name == DEFAULT_LOG_NAME || is_per_group(name);
        let home = GroupId::of_log_name(name, self.control.0.max(1));
        (!is_own && home != self.group).then_some(home)
    }
}

/// A free name for a log whose name also belongs to another log after a recovery. `log` is its
/// cluster-wide id.
pub fn recovered_name(name: &str, log: LogId, is_free: impl Fn(&str) -> bool) -> String {
    const STEM_BYTES_MAX: usize = LOG_NAME_BYTES_MAX - 32;
    let mut names =
        (u64::from(log.0)..).map(|number| format!("{name:.STEM_BYTES_MAX$}.recovered-{number}"));
    names.find(|new| is_free(new)).expect("only finitely many names are taken")
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MailChange {
    /// Enters the postmark's era if the group is in the given one, and sends `LogsAnnounced` once.
    BeginEra(ClusterId),
    Subscribe(GroupId),
    /// Creates a log in whichever of these groups has the fewest of this home's logs.
    Create(LogConfig, Vec<GroupId>),
    /// Applies a parcel. The flag says whether the disks have room for new logs.
    Receive(MessageBatch, bool),
    /// Drops the messages to this group whose numbers are below the given one.
    Acknowledge(GroupId, u64),
    /// Needs feature level 9.
    Transact(TransactionChange),
}

/// The block of a replicated command. It has the kind `SetRetention`, and needs feature level 8.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MailCommand {
    pub postmark: Postmark,
    pub change: MailChange,
}

impl MailCommand {
    const MARKER: [u8; Retention::ENCODED_SIZE] = [0xfd; Retention::ENCODED_SIZE];

    pub fn to_block(&self) -> Vec<u8> {
        let mut block = MailCommand::MARKER.to_vec();
        self.put(&mut block);
        block
    }

    pub fn from_block(block: &[u8]) -> Option<MailCommand> {
        MailCommand::decode(block.strip_prefix(&MailCommand::MARKER)?)
    }
}

encode_structs! {
    MessageBatch { from, first, messages }
    Postmark { era, group, control }
    MailCommand { postmark, change }
}

encode_enums! {
    Message {
        0 Create(config), 1 Held(name, log), 2 Declined(config), 3 Gone(name, log),
        4 Check(name, log), 5 NameTaken(name, log), 6 CreateToken(token), 7 RevokeToken(name),
        8 TokensSent, 9 Subscribe, 10 LogsAnnounced, 11 Transaction(message), 12 EditToken(edit)
    }
    MailRequest {
        0 Deliver(era, parcel), 1 Acknowledge(era, group, count),
        2 DescribeLogs(logs, is_linearizable), 3 Wake, 4 Subscribe(group), 5 ListGroups,
        6 CreateSpread(config), 7 CreateToken(seen, creation), 8 EditToken(command),
        9 FindToken(name)
    }
    MailChange {
        0 BeginEra(replaced), 1 Subscribe(group), 2 Create(config, groups),
        3 Receive(parcel, has_room), 4 Acknowledge(group, count), 5 Transact(change)
    }
}

impl Encoded for GroupId {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(self.0).put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<GroupId> {
        u64::take(from).filter(|id| *id < GROUPS_MAX as u64).map(|id| GroupId(id as u16))
    }
}

impl Encoded for LogId {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(self.0).put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<LogId> {
        u64::take(from)?.try_into().ok().map(LogId)
    }
}

impl Encoded for ClusterId {
    fn put(&self, out: &mut Vec<u8>) {
        (self.0 as u64).put(out);
        ((self.0 >> 64) as u64).put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<ClusterId> {
        let (low, high) = (u64::take(from)?, u64::take(from)?);
        Some(ClusterId(u128::from(high) << 64 | u128::from(low)))
    }
}

impl Encoded for LogConfig {
    fn put(&self, out: &mut Vec<u8>) {
        Bytes::from(self.encode()).put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<LogConfig> {
        LogConfig::decode(&Bytes::take(from)?)
    }
}

impl Encoded for Box<AccessRequest> {
    fn put(&self, out: &mut Vec<u8>) {
        Bytes::from(AccessRequest::encode(self)).put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<Box<AccessRequest>> {
        let asked = AccessRequest::decode(&Bytes::take(from)?).ok()?;
        matches!(asked, AccessRequest::Create(..)).then(|| Box::new(asked))
    }
}

impl Encoded for Box<StoredToken> {
    fn put(&self, out: &mut Vec<u8>) {
        Bytes::from(self.encode()).put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<Box<StoredToken>> {
        StoredToken::decode(&Bytes::take(from)?).map(Box::new)
    }
}
