//! Prevents an access token with trim permission from causing side effects that need another
//! permission.
//!
//! A trim raises the log's fence to the fencing token that it presents, and a history compaction
//! creates its key space. Neither can be undone. The state machine permits both, and has to: old
//! slots must replay to the same state. So such requests are refused before they are proposed.
//!
//! A fence never decreases and a history compaction does not bring a removed key space back, so a
//! request that passes here has no side effect when it is applied. A request that fails may have
//! reached a lagging replica. It is held until a read index is confirmed, and then checked again.

use loggos_base::{Action, FenceToken, LogId, Position, Token};
use loggos_protocol::kv::{Change, ChangeRequest};
use loggos_state::permits;

use super::error::RequestError;
use crate::node::Node;
use crate::wire::{ErrorCode, Request, RequestId};

/// Checks a request against the state that this replica has applied. Whether the token may trim at
/// all is checked elsewhere.
pub(super) fn check_side_effects(
    token: &Token,
    node: &Node,
    request: &Request<'_>,
) -> Result<(), RequestError> {
    let appends_wherever_it_trims = token.has(Action::Append) && token.rules().next().is_none();
    if appends_wherever_it_trims || !token.has(Action::Trim) {
        return Ok(());
    }
    let only_trims =
        |log| token.permits(Action::Trim, log) && !token.permits_without_acls(Action::Append, log);
    let what = match *request {
        Request::Trim { log, fence: Some(fence), .. } => {
            match node.machine().logs().get(log.within_group()) {
                // Fail, so that the check is repeated: an unapplied slot may create the log.
                None => return Err(RequestError::no_such_log(log)),
                Some(log) if fence > log.fence && only_trims(&log.config.name) => {
                    "raise the fence of this log, which needs `append` other than by an ACL"
                }
                Some(_) => return Ok(()),
            }
        }
        Request::ChangeKeys { block, .. } if compacts_new_space(token, node, block) => {
            "create this key space, which has no history to compact yet"
        }
        _ => return Ok(()),
    };
    Err(RequestError::new(ErrorCode::Denied, format!("the token `{}` may not {what}", token.name)))
}

fn compacts_new_space(token: &Token, node: &Node, block: &[u8]) -> bool {
    ChangeRequest::from_block(block).is_some_and(|request| {
        matches!(request.change, Change::Compact(_))
            && request.validate().is_ok()
            && permits(token, Action::Trim, &request.space)
            && !permits(token, Action::Append, &request.space)
            && !permits(token, Action::Manage, &request.space)
            && !node.machine().keys().contains(&request.space)
    })
}

/// A request that has failed [`check_side_effects`], and waits for a read index.
#[derive(Debug)]
pub(super) enum HeldRequest {
    Trim { log: LogId, before: Position, fence: Option<FenceToken> },
    ChangeKeys { block: Vec<u8> },
}

impl HeldRequest {
    pub(super) fn of(request: &Request<'_>) -> Option<HeldRequest> {
        match *request {
            Request::Trim { log, before, fence, .. } => {
                Some(HeldRequest::Trim { log, before, fence })
            }
            Request::ChangeKeys { block, .. } => {
                Some(HeldRequest::ChangeKeys { block: block.to_vec() })
            }
            _ => None,
        }
    }

    pub(super) fn as_request(&self, request: RequestId) -> Request<'_> {
        match *self {
            HeldRequest::Trim { log, before, fence } => {
                Request::Trim { request, log, before, fence }
            }
            HeldRequest::ChangeKeys { ref block } => Request::ChangeKeys { request, block },
        }
    }
}
