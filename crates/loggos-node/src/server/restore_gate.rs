//! Closes a partly restored group to all clients but the restore.
//!
//! A restore first gives each group a log named with [`RESTORE_GATE_PREFIX`], and deletes these
//! logs last. The gate is thus replicated, and holds for every interface, because gateways are
//! ordinary clients. A replica that has applied a restored record has also applied the gate.

use loggos_base::Token;
use loggos_protocol::internal_logs::{RESTORE_GATE_PREFIX, RESTORE_MARKER, describes_brokers};
use loggos_protocol::spanning;
use loggos_state::Logs;

use super::error::RequestError;
use crate::wire::{ErrorCode, Request};

/// The error is that of a cluster which is not ready yet. Clients of every version know its code.
pub(super) fn unfinished_restore() -> RequestError {
    let text = "a restore is unfinished: wait for it, or run it again with --resume";
    RequestError::new(ErrorCode::NotFounded, text)
}

/// Whether a request neither reads nor changes what a restore writes.
pub(super) fn passes_gate(logs: &Logs, request: &Request<'_>) -> bool {
    let is_left_alone =
        |name: &str| describes_brokers(name) || name.starts_with(Token::AUDIT_PREFIX);
    match *request {
        // A client that gives up on an append sends an empty one, to use up its sequence number.
        Request::Append { records: 0, conditions, .. } if conditions.fence.is_none() => true,
        Request::Append { block, .. } if spanning::split_header(block).is_some() => false,
        Request::ChangeKeys { .. } | Request::QueryKeys { .. } => false,
        // A log may be in the restore's way. If the restore needs the log, it notices the loss.
        Request::DeleteLog { log, .. } => logs
            .name(log.within_group())
            .is_none_or(|name| name != RESTORE_MARKER && !name.starts_with(RESTORE_GATE_PREFIX)),
        Request::CreateLog { name, .. } => is_left_alone(name),
        _ => {
            request.log().is_none_or(|log| logs.name(log.within_group()).is_some_and(is_left_alone))
        }
    }
}
