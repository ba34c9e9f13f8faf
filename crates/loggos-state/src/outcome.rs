//! The outcome of a command, which is returned to its sender and is the same on every replica.

use loggos_base::{Checksum, Epoch, FenceToken, GroupId, LogId, Position, Sequence, SessionId};
use loggos_protocol::ProducerRejection;
use loggos_protocol::transaction::TransactionRejection;

use super::tokens::TokenOutcome;

/// The positions of an append's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PositionRange {
    /// The position of the first record; the log's tail when there are none.
    pub first: Position,
    /// How many records were appended.
    pub records: u32,
}

/// Why a command was applied without effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendRejection {
    NoSuchLog(LogId),
    /// The log's tail is not at the position that the append requires.
    TailMoved {
        /// The position of the next record.
        tail: Position,
    },
    /// The log has accepted a higher fencing token.
    Fenced {
        /// The highest token that the log has accepted.
        token: FenceToken,
    },
    /// A record is over the log's limit, in bytes.
    RecordTooLarge {
        /// The largest record that the log accepts.
        limit: u32,
    },
    /// The session has ended, or never existed.
    SessionExpired,
    /// Earlier commands of the session have not been applied yet.
    OutOfOrder {
        /// The sequence number that the session expects next.
        expected: Sequence,
    },
    /// The result was dropped, because the client has already acknowledged it.
    Forgotten,
    /// The client has as many unanswered appends as its window allows.
    WindowFull,
    /// The command's access token lacks the required permission.
    Denied,
    /// The command's access token was revoked, or has expired.
    Unauthenticated,
    /// A key change exceeded the slot's work limit, or its reply cannot be stored. It may be
    /// retried.
    Busy,
    /// The batch failed the checks of its idempotent producer, such as the sequence number.
    Producer(ProducerRejection),
}

impl AppendRejection {
    /// Whether, in an append to several logs, this rejects only one log's part instead of all.
    pub fn is_of_part(self) -> bool {
        use AppendRejection::{Denied, Fenced, NoSuchLog, RecordTooLarge};
        matches!(self, Denied | Fenced { .. } | NoSuchLog(_) | RecordTooLarge { .. })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierOutcome {
    Done,
    /// The cluster has no tier.
    NoTier,
    /// The tier's URL cannot change while the current store still holds its objects.
    InUse,
    /// The change was based on an outdated version of the tier, and is ignored.
    Stale,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MailOutcome {
    /// Holds a digest of the resulting outboxes and table sizes, for the state hash.
    Done(u32),
    /// The name is reserved, and this group is asked to create the log.
    Reserved(GroupId),
    /// No log was created, because the name is reserved or points to a log already.
    HasPointer,
    /// Nothing was created or joined, because the outbox for this group is full.
    Full(GroupId),
    /// A commit or a pause must wait, because a backup is listing the groups or has just done so.
    Paused,
    /// The command had no effect, because it does not belong to the group's era.
    OtherEra,
}

pub(super) type AppendResult = Result<PositionRange, AppendRejection>;

/// The outcome of a command. There is one for each command, in the batch's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandOutcome {
    /// The append took effect. A duplicate gets the positions of the original.
    Appended(PositionRange),
    /// The command had no effect. A duplicate gets the rejection of the original.
    Rejected(AppendRejection),
    /// The command starts an append to several logs. One outcome for each of its parts follows.
    Spanning {
        /// The number of outcomes that follow.
        parts: usize,
    },
    SessionOpened(SessionId),
    /// No session was opened, because the session table is full or the parameters are invalid.
    SessionRefused,
    /// The session has ended, if it existed.
    SessionClosed,
    /// The log was created, or one of that name already existed.
    LogCreated {
        /// The log's number within the group.
        log: LogId,
        /// Whether this command created the log.
        created: bool,
    },
    /// There are too many logs, or the parameters are invalid.
    LogRefused,
    LogDeleted(LogId),
    /// There is no such log to delete.
    NoLogDeleted(LogId),
    /// The epoch after a configuration change. It is unchanged if the configuration was outdated.
    Configured(Epoch),
    /// Whether a [`crate::CommandKind::StartAt`] command has set the log's first position.
    Started(bool),
    /// The command that fixes the cluster's id and initial members was applied.
    Founded,
    RetentionSet,
    /// The outcome of creating or revoking an access token.
    Token(TokenOutcome),
    /// A key space has handled a change. Holds the checksum of its reply.
    KeysChanged(Checksum),
    /// Whether the tick advanced the key spaces' clock.
    Ticked(bool),
    /// The group's time was set to the timestamp of the command's batch.
    TimeReset,
    Tier(TierOutcome),
    Mail(MailOutcome),
    /// A transactional id has changed. These are its user and the number of its latest transaction.
    Transacted {
        producer: u64,
        epoch: u16,
        number: u64,
    },
    TransactionRefused(TransactionRejection),
    /// The outcome of a command that copies records for segment compaction.
    Relocated {
        /// Whether the copies were accepted, so that the records' old slots are no longer needed.
        is_taken: bool,
    },
    Trimmed {
        /// The position of the first record that is kept; the log's tail if none is.
        first: Position,
    },
}

impl From<AppendResult> for CommandOutcome {
    #[inline(always)]
    fn from(result: AppendResult) -> CommandOutcome {
        result.map_or_else(CommandOutcome::Rejected, CommandOutcome::Appended)
    }
}

impl CommandOutcome {
    pub(super) fn of_creation(made: Option<(LogId, bool)>) -> CommandOutcome {
        made.map_or(CommandOutcome::LogRefused, |(log, created)| CommandOutcome::LogCreated {
            log,
            created,
        })
    }

    /// A unique pair of numbers for each outcome, for the state hash.
    pub(super) fn numbers(&self) -> [u64; 2] {
        let of_append = |result: AppendResult| {
            let (kind, small, large) = numbers_of(&result);
            [u64::from(kind) << 32 | u64::from(small), large]
        };
        let other = |kind: u64, number: u64| [(100 + kind) << 32, number];
        match *self {
            CommandOutcome::Appended(range) => of_append(Ok(range)),
            CommandOutcome::Rejected(rejection) => of_append(Err(rejection)),
            CommandOutcome::SessionOpened(session) => other(0, session.0),
            CommandOutcome::Spanning { parts } => other(18, parts as u64),
            CommandOutcome::SessionRefused => other(1, 0),
            CommandOutcome::SessionClosed => other(2, 0),
            CommandOutcome::LogCreated { log, created } => {
                other(3, u64::from(log.0) << 1 | u64::from(created))
            }
            CommandOutcome::LogRefused => other(4, 0),
            CommandOutcome::LogDeleted(log) => other(5, u64::from(log.0)),
            CommandOutcome::NoLogDeleted(log) => other(6, u64::from(log.0)),
            CommandOutcome::Configured(epoch) => other(11, u64::from(epoch.0)),
            CommandOutcome::Started(is_taken) => other(12, u64::from(is_taken)),
            CommandOutcome::Founded => other(7, 0),
            CommandOutcome::Trimmed { first } => other(8, first.0),
            CommandOutcome::RetentionSet => other(9, 0),
            CommandOutcome::Token(outcome) => other(13, outcome as u64),
            CommandOutcome::KeysChanged(reply) => other(14, u64::from(reply.0)),
            CommandOutcome::Ticked(counts) => other(15, u64::from(counts)),
            CommandOutcome::Tier(outcome) => other(17, outcome as u64),
            CommandOutcome::Mail(MailOutcome::Done(digest)) => other(19, u64::from(digest)),
            CommandOutcome::Mail(MailOutcome::Reserved(group)) => other(20, u64::from(group.0)),
            CommandOutcome::Mail(MailOutcome::HasPointer) => other(21, 0),
            CommandOutcome::Mail(MailOutcome::Full(group)) => other(22, u64::from(group.0)),
            CommandOutcome::Mail(MailOutcome::Paused) => other(23, 0),
            CommandOutcome::Transacted { producer, epoch, number } => {
                other(24, producer ^ number.rotate_left(16) ^ u64::from(epoch))
            }
            CommandOutcome::TransactionRefused(refusal) => other(25, refusal as u64),
            CommandOutcome::Mail(MailOutcome::OtherEra) => other(26, 0),
            CommandOutcome::TimeReset => other(16, 0),
            CommandOutcome::Relocated { is_taken } => other(10, u64::from(is_taken)),
        }
    }
}

/// The result of an append as a kind code, a 32-bit value and a 64-bit value.
pub(super) fn numbers_of(result: &AppendResult) -> (u32, u32, u64) {
    match *result {
        Ok(PositionRange { first, records }) => (0, records, first.0),
        Err(AppendRejection::NoSuchLog(log)) => (1, log.0, 0),
        Err(AppendRejection::TailMoved { tail }) => (2, 0, tail.0),
        Err(AppendRejection::Fenced { token }) => (3, 0, token.0),
        Err(AppendRejection::RecordTooLarge { limit }) => (4, limit, 0),
        Err(AppendRejection::SessionExpired) => (5, 0, 0),
        Err(AppendRejection::OutOfOrder { expected }) => (6, 0, expected.0),
        Err(AppendRejection::Forgotten) => (7, 0, 0),
        Err(AppendRejection::WindowFull) => (8, 0, 0),
        Err(AppendRejection::Denied) => (9, 0, 0),
        Err(AppendRejection::Unauthenticated) => (10, 0, 0),
        Err(AppendRejection::Busy) => (11, 0, 0),
        Err(AppendRejection::Producer(rejection)) => (12, rejection as u32, 0),
    }
}
