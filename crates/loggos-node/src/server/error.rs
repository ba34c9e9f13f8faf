//! Error replies to clients: the code for programs, the text for people.

use std::borrow::Cow;

use loggos_base::{LogId, NodeId, Position};
use loggos_io::tier::{TierError, TierErrorKind};
use loggos_protocol::tier::ERROR_DETAIL;

use crate::node::{InitFailure, Rejection};
use crate::wire::{ErrorCode, HelloReply, PROTOCOL_VERSION, RefuseReason, RequestId, Response};

pub(super) fn refusal(reason: RefuseReason, text: String) -> HelloReply {
    HelloReply::Refused { protocol_version: PROTOCOL_VERSION, reason, text }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequestError {
    code: ErrorCode,
    /// The node to ask instead.
    leader: Option<NodeId>,
    /// A number whose meaning depends on `code`, such as the tail of the log.
    detail: u64,
    text: Cow<'static, str>,
}

impl RequestError {
    pub(super) fn new(code: ErrorCode, text: impl Into<Cow<'static, str>>) -> RequestError {
        RequestError { code, leader: None, detail: 0, text: text.into() }
    }

    pub(super) fn with_leader(self, leader: Option<NodeId>) -> RequestError {
        RequestError { leader, ..self }
    }

    pub(super) fn with_detail(self, detail: u64) -> RequestError {
        RequestError { detail, ..self }
    }

    /// The error for an unknown log. `log` is the cluster-wide number that clients use.
    pub(super) fn no_such_log(log: LogId) -> RequestError {
        RequestError::new(ErrorCode::NoSuchLog, format!("there is no log {log}"))
    }

    pub(super) fn unauthenticated() -> RequestError {
        RequestError::new(ErrorCode::Unauthenticated, "the token was revoked, or has expired")
    }

    pub(super) fn no_such_token() -> RequestError {
        RequestError::new(ErrorCode::NoSuchToken, "there is no such token")
    }

    /// The error for a read of trimmed records. `first` is the log's oldest remaining position.
    pub(super) fn trimmed(first: Position) -> RequestError {
        let text = format!("the log keeps its records from position {first} on");
        RequestError::new(ErrorCode::Trimmed, text).with_detail(first.0)
    }

    pub(super) fn code(&self) -> ErrorCode {
        self.code
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn response(&self, request: RequestId) -> Response<'_> {
        let RequestError { code, leader, detail, ref text } = *self;
        Response::Failed { request, error: code, leader, detail, text }
    }
}

impl From<Rejection> for RequestError {
    fn from(rejection: Rejection) -> RequestError {
        match rejection {
            Rejection::NotLeader { hint: Some(leader) } => {
                RequestError::new(ErrorCode::NotLeader, format!("node {leader} leads"))
                    .with_leader(Some(leader))
            }
            Rejection::NotLeader { hint: None } => {
                RequestError::new(ErrorCode::NotLeader, "no leader is known at the moment")
            }
            Rejection::DiskFull => RequestError::new(
                ErrorCode::DiskFull,
                "the leader, or a member that it needs for a quorum, cannot write: its disk is \
                 full, or it has reached its limit of open files",
            ),
            Rejection::Overloaded => {
                RequestError::new(ErrorCode::Overloaded, "too many requests are in progress")
            }
            Rejection::Change(why) => RequestError::new(ErrorCode::BadRequest, why.to_string()),
            Rejection::NotStored(text) => RequestError::new(ErrorCode::Unavailable, text),
        }
    }
}

impl From<TierError> for RequestError {
    fn from(TierError { kind, text }: TierError) -> RequestError {
        let code = match kind {
            TierErrorKind::Unavailable | TierErrorKind::Full => ErrorCode::Unavailable,
            TierErrorKind::Missing | TierErrorKind::Damaged => ErrorCode::Corrupted,
            TierErrorKind::NotOwned => return RequestError::new(ErrorCode::BadRequest, text),
        };
        RequestError::new(code, text).with_detail(ERROR_DETAIL)
    }
}

impl From<InitFailure> for RequestError {
    fn from(InitFailure { is_under_way, text }: InitFailure) -> RequestError {
        let code = if is_under_way { ErrorCode::OutcomeUnknown } else { ErrorCode::NotFounded };
        RequestError::new(code, text)
    }
}
