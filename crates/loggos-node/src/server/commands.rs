//! Converts clients' write requests into state machine commands, and their outcomes into replies.
//!
//! Used by the [`super::Server`]. Each command enters the node's open batch and is answered once it
//! is applied. The state machine checks conditions in log order. This module rejects only requests
//! that can never succeed.

use std::borrow::Cow;

use loggos_base::{LogId, NodeId};
use loggos_protocol::tier::URL_IN_USE;
use loggos_state::{
    AppendRejection, CommandOutcome, MailOutcome, PositionRange, StateMachine, TierOutcome,
    TokenOutcome,
};

use super::error::RequestError;
use super::log_numbers::LogNumbers;
use crate::node::{ChangeStep, CommandFailure, Rejection};
use crate::wire::{ErrorCode, RequestId, Response};

pub(super) fn invalid_argument(fault: &'static str) -> RequestError {
    RequestError::new(ErrorCode::BadRequest, fault)
}

pub(super) const NOT_RESYNCHRONIZED: &str =
    "the group has yet to resynchronize with the others after `recover`";
const LOGS_FULL: &str = "the limit `logs` is reached: a group holds at most 65,536 logs, or \
    1,048,576 after `loggos cluster upgrade --finalize`";

/// The error for a log that was not created because the group has reached a limit.
pub(super) fn no_room_for_log(machine: &StateMachine) -> RequestError {
    let text = if machine.logs().numbers_used() >= LogId::WITHIN_GROUP_MAX {
        "the limit `log_numbers` is reached: this group has created 67,108,863 logs, and deleted \
         logs do not give their numbers back. Back up the cluster and restore it to a new one"
    } else {
        LOGS_FULL
    };
    RequestError::new(ErrorCode::LimitReached, text)
}

pub(super) fn outcome_response(
    request: RequestId,
    outcome: CommandOutcome,
    numbers: LogNumbers,
) -> Result<Response<'static>, RequestError> {
    let limit = |text: &'static str| Err(RequestError::new(ErrorCode::LimitReached, text));
    match outcome {
        CommandOutcome::Appended(PositionRange { first, records }) => {
            Ok(Response::Appended { request, first, records })
        }
        CommandOutcome::SessionOpened(session) => Ok(Response::SessionOpened { request, session }),
        CommandOutcome::LogCreated { log, created } => {
            Ok(Response::LogCreated { request, log: numbers.for_clients(log), created })
        }
        CommandOutcome::Trimmed { first } => Ok(Response::Trimmed { request, first }),
        CommandOutcome::SessionClosed
        | CommandOutcome::LogDeleted(_)
        | CommandOutcome::RetentionSet
        | CommandOutcome::Relocated { .. }
        | CommandOutcome::Configured(_)
        | CommandOutcome::Started(_)
        | CommandOutcome::Ticked(_)
        | CommandOutcome::TimeReset
        | CommandOutcome::Mail(MailOutcome::Done(_))
        | CommandOutcome::Tier(TierOutcome::Done | TierOutcome::Stale)
        | CommandOutcome::Token(TokenOutcome::Done)
        | CommandOutcome::Founded => Ok(Response::Done { request }),
        CommandOutcome::Rejected(refusal) => Err(append_error(refusal, numbers)),
        CommandOutcome::KeysChanged(_) => unreachable!("its reply comes with its bytes"),
        CommandOutcome::Spanning { .. } => unreachable!("its reply comes with its parts"),
        CommandOutcome::Transacted { .. } | CommandOutcome::TransactionRefused(_) => {
            unreachable!("its reply is a report")
        }
        CommandOutcome::Mail(MailOutcome::Paused) => {
            Err(RequestError::new(ErrorCode::Overloaded, "a backup is listing the groups"))
        }
        CommandOutcome::Mail(MailOutcome::OtherEra) => {
            Err(RequestError::new(ErrorCode::Overloaded, NOT_RESYNCHRONIZED))
        }
        CommandOutcome::SessionRefused => {
            limit("the limit `sessions` is reached: the table of sessions is full")
        }
        CommandOutcome::LogRefused => limit(LOGS_FULL),
        CommandOutcome::Token(TokenOutcome::TooMany) => {
            limit("the limit `access_tokens` is reached: revoke a token first")
        }
        CommandOutcome::Token(TokenOutcome::Overtaken) => {
            // The retry is answered with the newest token's number.
            Err(RequestError::new(ErrorCode::Overloaded, "the tokens have changed in the meantime"))
        }
        CommandOutcome::Token(TokenOutcome::TooLarge) => {
            let text = "a token may have at most 32 plain patterns, 255 entries and 6144 bytes";
            Err(RequestError::new(ErrorCode::TooLarge, text))
        }
        CommandOutcome::Token(TokenOutcome::Unknown) => Err(RequestError::no_such_token()),
        CommandOutcome::Token(TokenOutcome::Exists) => {
            let text = "another token has this name or certificate subject";
            Err(RequestError::new(ErrorCode::TokenExists, text))
        }
        CommandOutcome::Tier(TierOutcome::InUse) => Err(invalid_argument(URL_IN_USE)),
        CommandOutcome::Tier(TierOutcome::NoTier) => {
            Err(invalid_argument("the cluster has no tier: run `loggos cluster set --tier URL`"))
        }
        CommandOutcome::Mail(MailOutcome::Full(group)) => {
            let text = format!("too many changes are waiting for group {group}");
            Err(RequestError::new(ErrorCode::Overloaded, text))
        }
        CommandOutcome::Mail(MailOutcome::Reserved(_) | MailOutcome::HasPointer) => {
            Err(RequestError::new(ErrorCode::OutcomeUnknown, "the log is in another group"))
        }
        CommandOutcome::NoLogDeleted(log) => Err(numbers.no_such_log(log)),
    }
}

/// Converts the state machine's rejection of a command into an error for the client.
pub(super) fn append_error(refusal: AppendRejection, numbers: LogNumbers) -> RequestError {
    let (code, detail, text): (ErrorCode, u64, Cow<'static, str>) = match refusal {
        AppendRejection::NoSuchLog(log) => return numbers.no_such_log(log),
        AppendRejection::Unauthenticated => return RequestError::unauthenticated(),
        AppendRejection::Denied => {
            (ErrorCode::Denied, 0, "the token does not permit that on this log".into())
        }
        AppendRejection::TailMoved { tail } => {
            (ErrorCode::TailMoved, tail.0, format!("the tail is at {tail}").into())
        }
        AppendRejection::Fenced { token } => {
            (ErrorCode::Fenced, token.0, format!("the log is fenced with token {token}").into())
        }
        AppendRejection::RecordTooLarge { limit } => {
            let text = format!("the log takes records of at most {limit} bytes");
            (ErrorCode::TooLarge, u64::from(limit), text.into())
        }
        AppendRejection::SessionExpired => {
            (ErrorCode::SessionExpired, 0, "the session has ended".into())
        }
        AppendRejection::OutOfOrder { expected } => {
            let text = format!("the session's next append is number {expected}");
            (ErrorCode::OutOfOrder, expected.0, text.into())
        }
        AppendRejection::Forgotten => {
            (ErrorCode::Forgotten, 0, "the client has already acknowledged this result".into())
        }
        AppendRejection::Producer(rejection) => {
            (ErrorCode::BadRequest, rejection as u64, rejection.to_string().into())
        }
        AppendRejection::Busy => {
            (ErrorCode::Overloaded, 0, "the key spaces have no room for it at the moment".into())
        }
        AppendRejection::WindowFull => {
            let text = "the session's window is full of unanswered appends";
            (ErrorCode::LimitReached, 0, text.into())
        }
    };
    RequestError::new(code, text).with_detail(detail)
}

/// The reply to a request to change the members.
pub(super) fn change_response(
    request: RequestId,
    step: Result<ChangeStep, Rejection>,
) -> Result<Response<'static>, RequestError> {
    let (is_proposed, text) = match step? {
        ChangeStep::Done => return Ok(Response::Done { request }),
        ChangeStep::Propose(next) => (true, format!("epoch {} is proposed", next.epoch)),
        ChangeStep::Transfer(to) => {
            (false, format!("the leadership must first be transferred to node {to}"))
        }
        ChangeStep::AwaitLearner(node) => (false, format!("node {node} has to catch up")),
        ChangeStep::AwaitDisk(node) => (
            false,
            format!(
                "node {node} cannot catch up, because its disk is full or hangs: mend that, or use \
                 another node instead, and then run `loggos member remove {node}`"
            ),
        ),
        ChangeStep::AwaitVoter(node) => (
            false,
            format!(
                "node {node} has yet to store all records; if it is down, or its disk is full or \
                 hangs, replace it"
            ),
        ),
    };
    Err(RequestError::new(ErrorCode::ChangePending, text).with_detail(u64::from(is_proposed)))
}

/// The error for a command that was interrupted by a change of leader.
pub(super) fn failure_error(failure: CommandFailure, leader: Option<NodeId>) -> RequestError {
    match failure {
        CommandFailure::NotLeader { hint } => Rejection::NotLeader { hint }.into(),
        CommandFailure::OutcomeUnknown => {
            let text = "this node stopped leading before the command was chosen";
            RequestError::new(ErrorCode::OutcomeUnknown, text).with_leader(leader)
        }
    }
}
