//! The error codes of failed requests.

/// Why a request failed, and what that means for an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorCode {
    /// A record, or the append, is over the limits. No effect; never retry.
    TooLarge,
    /// The node's windows are full. No effect; retry after a while.
    Overloaded,
    /// The node is not the leader and proposed nothing. No effect; retry at the leader. (A leader
    /// that is deposed after proposing returns `OutcomeUnknown`.)
    NotLeader,
    /// No leader or no quorum is known, and nothing was proposed. No effect; retry after a while.
    Unavailable,
    /// The request was proposed, but leadership was lost before it was known to be chosen. It MAY
    /// HAVE TAKEN EFFECT, or may still do so.
    OutcomeUnknown,
    /// The log is out of disk space, so the request was not proposed. No effect.
    DiskFull,
    /// This version does not support the request (for example, its read level). No effect.
    Unsupported,
    /// There is no such log. No effect.
    NoSuchLog,
    /// The request is invalid (for example, its record block is malformed). No effect.
    /// A detail other than 0 is a [`crate::ProducerRejection`].
    BadRequest,
    /// The requested data is corrupted on this node, but another node may have it. Returned only
    /// for reads; for an append it would mean no effect.
    Corrupted,
    /// The log's tail is not at the expected position. The detail is the actual tail. Applied
    /// without effect.
    TailMoved,
    /// The log has accepted a higher fencing token. The detail is that token. Applied without
    /// effect.
    Fenced,
    /// The session has ended. This request had no effect, but if it is a retry, the outcome of
    /// earlier attempts is no longer known.
    SessionExpired,
    /// Earlier appends in the session are missing. The detail is the next expected sequence number.
    /// No effect; send the missing appends, then retry.
    OutOfOrder,
    /// The client has already acknowledged the result of this append. This request had no effect.
    Forgotten,
    /// The limit on sessions, logs or subscribers has been reached. No effect.
    LimitReached,
    /// The node is blank: its cluster is not founded, or it has not yet learnt of the founding. No
    /// effect.
    NotFounded,
    /// The records at the requested position were trimmed. The detail is the first retained
    /// position. Returned only for reads and subscriptions.
    Trimmed,
    /// A membership change is still in progress, and the text says what it is waiting for. The
    /// detail is 1 if the change has been proposed, and 0 otherwise.
    ChangePending,
    /// The access token does not permit the request. No effect; never retry.
    Denied,
    /// The access token was revoked or expired before the request was processed. No effect.
    Unauthenticated,
    /// Another token has that name. No effect.
    TokenExists,
    /// There is no token of that name. No effect.
    NoSuchToken,
}

impl ErrorCode {
    /// Every code, in the order of their numbers.
    pub const ALL: [ErrorCode; 23] = [
        ErrorCode::TooLarge,
        ErrorCode::Overloaded,
        ErrorCode::NotLeader,
        ErrorCode::Unavailable,
        ErrorCode::OutcomeUnknown,
        ErrorCode::DiskFull,
        ErrorCode::Unsupported,
        ErrorCode::NoSuchLog,
        ErrorCode::BadRequest,
        ErrorCode::Corrupted,
        ErrorCode::TailMoved,
        ErrorCode::Fenced,
        ErrorCode::SessionExpired,
        ErrorCode::OutOfOrder,
        ErrorCode::Forgotten,
        ErrorCode::LimitReached,
        ErrorCode::NotFounded,
        ErrorCode::Trimmed,
        ErrorCode::ChangePending,
        ErrorCode::Denied,
        ErrorCode::Unauthenticated,
        ErrorCode::TokenExists,
        ErrorCode::NoSuchToken,
    ];

    /// The name used in reports and metrics.
    pub fn name(self) -> &'static str {
        match self {
            ErrorCode::TooLarge => "too_large",
            ErrorCode::Overloaded => "overloaded",
            ErrorCode::NotLeader => "not_leader",
            ErrorCode::Unavailable => "unavailable",
            ErrorCode::OutcomeUnknown => "outcome_unknown",
            ErrorCode::DiskFull => "disk_full",
            ErrorCode::Unsupported => "unsupported",
            ErrorCode::NoSuchLog => "no_such_log",
            ErrorCode::BadRequest => "bad_request",
            ErrorCode::Corrupted => "corrupted",
            ErrorCode::TailMoved => "tail_moved",
            ErrorCode::Fenced => "fenced",
            ErrorCode::SessionExpired => "session_expired",
            ErrorCode::OutOfOrder => "out_of_order",
            ErrorCode::Forgotten => "forgotten",
            ErrorCode::LimitReached => "limit_reached",
            ErrorCode::NotFounded => "not_founded",
            ErrorCode::Trimmed => "trimmed",
            ErrorCode::ChangePending => "change_pending",
            ErrorCode::Denied => "denied",
            ErrorCode::Unauthenticated => "unauthenticated",
            ErrorCode::TokenExists => "token_exists",
            ErrorCode::NoSuchToken => "no_such_token",
        }
    }

    /// Whether a request that failed with this code definitely had no effect and never will. For a
    /// retried append, this says nothing about earlier attempts.
    pub fn append_had_no_effect(self) -> bool {
        self != ErrorCode::OutcomeUnknown
    }

    /// Whether the append is safe to retry, and may succeed later or on another node.
    pub fn is_retryable(self) -> bool {
        matches!(self, ErrorCode::Overloaded | ErrorCode::NotLeader | ErrorCode::Unavailable)
    }

    pub(crate) fn number(self) -> u16 {
        1 + self as u16
    }

    pub(crate) fn from_number(number: u16) -> Option<ErrorCode> {
        ErrorCode::ALL.into_iter().find(|code| code.number() == number)
    }
}
