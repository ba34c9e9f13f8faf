//! Why a request failed, for programs.

/// Why a request failed, and what that means for an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorCode {
    /// A record, or the append, is over the limits. No effect; never retry.
    TooLarge,
    /// The node's windows are full. No effect; retry after a while.
    Overloaded,
    /// The node does not lead and has proposed nothing. No effect; retry at the leader. (A
    /// leader deposed after it has proposed answers `OutcomeUnknown`.)
    NotLeader,
    /// No leader or no quorum is known, and nothing was proposed. No effect; retry after a while.
    Unavailable,
    /// Proposed, but leadership was lost before it was seen chosen. MAY HAVE HAPPENED, or happen
    /// yet.
    OutcomeUnknown,
    /// There is no room in the log; refused before it was proposed. No effect.
    DiskFull,
    /// This version cannot do that (a read level). No effect.
    Unsupported,
    /// There is no such log. No effect.
    NoSuchLog,
    /// The request makes no sense (a block that is no record block). No effect.
    BadRequest,
    /// What was asked for is damaged on this node; another may have it. Answers reads only; for
    /// an append it would mean no effect.
    Corrupted,
    /// The log's tail is not where the append wanted it; the detail says where it is. Applied
    /// without effect.
    TailMoved,
    /// The log has taken a higher fencing token, which the detail is. Applied without effect.
    Fenced,
    /// The session has ended. This request had no effect; if it is a repetition, whether an
    /// earlier one had is not known any more.
    SessionExpired,
    /// Appends of the session before this one are missing; the detail is the next number in turn.
    /// No effect; send what is missing, then this again.
    OutOfOrder,
    /// The session's client has said that it has the result of this append. This request had no
    /// effect.
    Forgotten,
    /// The most sessions, logs or followers that this version serves are there. No effect.
    LimitReached,
    /// The node is blank: its cluster is not founded, or it does not know as what. No effect.
    NotFounded,
    /// The log has no records any more at the position asked for: they were trimmed. The detail is
    /// the first position that it keeps. Answers reads and followers only.
    Trimmed,
    /// A change of the members is not done yet, and the text says what it waits for. The detail is
    /// 1 if it has been proposed, else 0.
    ChangePending,
    /// The token does not permit that. No effect; never retry.
    Denied,
    /// The token was revoked, or has expired, before the request came to its turn. No effect.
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

    /// As reports and metrics name it.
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

    /// Whether a request answered with this has certainly had no effect and never will. (For an
    /// append that was sent before this says nothing of the earlier times.)
    pub fn append_had_no_effect(self) -> bool {
        self != ErrorCode::OutcomeUnknown
    }

    /// Whether the same append may succeed a little later or elsewhere, without risk.
    pub fn is_retryable(self) -> bool {
        matches!(self, ErrorCode::Overloaded | ErrorCode::NotLeader | ErrorCode::Unavailable)
    }

    pub(super) fn number(self) -> u16 {
        1 + self as u16
    }

    pub(super) fn from_number(number: u16) -> Option<ErrorCode> {
        ErrorCode::ALL.into_iter().find(|code| code.number() == number)
    }
}
