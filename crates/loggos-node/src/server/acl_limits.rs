//! Refuses the appends and trims that an ACL would permit here, but does not in Kafka.
//!
//! With them, one user could lock all others out of a partition: a fence stops its producers for
//! good, and a malformed batch its consumers. The leader checks before it proposes, because old
//! slots must replay to the same state.
//!
//! An append is refused as a bad request. Its client would take a denial to have consumed a
//! sequence number.

use loggos_base::{Action, LogId, Token};
use loggos_protocol::FenceGuard;
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::spanning::{self, Part};
use loggos_protocol::transaction::ProducerHeader;

use super::access::denied;
use super::error::RequestError;
use crate::node::Node;
use crate::wire::{ErrorCode, Request};

/// From this feature level on, every Kafka broker vouches for its clients.
const VOUCHING_FEATURE_LEVEL: u16 = 10;

/// Checks a request of a token with ACLs. `is_vouched` means that a Kafka broker has sent it.
pub(super) fn check_acl_limits(
    token: &Token,
    is_vouched: bool,
    node: &Node,
    request: &Request<'_>,
) -> Result<(), RequestError> {
    // A follower may have stale state, and redirects the client anyway.
    if !node.gate().takes_appends() {
        return Ok(());
    }
    let logs = node.machine().logs();
    let is_direct = !is_vouched && node.feature_level() >= VOUCHING_FEATURE_LEVEL;
    // A missing log may be created by a slot that is not applied yet.
    let relies_on_acl = |action, log: LogId| match logs.name(log.within_group()) {
        Some(name) => !token.permits_without_acls(action, name) && token.permits(action, name),
        None => true,
    };
    let is_out_of_reach = |log: LogId| {
        logs.name(log.within_group()).is_some_and(|name| {
            !token.permits_on_log(Action::Append, name) && token.permits(Action::Append, name)
        })
    };
    let what = match *request {
        Request::Append { log, conditions, block, .. } => match spanning::split_header(block) {
            Some((_, parts)) if Part::all(parts).any(|part| is_out_of_reach(part.log)) => {
                "append to a log that is not a partition"
            }
            Some(_) => return Ok(()),
            None if conditions.fence.is_some() && relies_on_acl(Action::Append, log) => {
                "fence a partition"
            }
            None if is_vouched => return Ok(()),
            None if is_out_of_reach(log) => "append to a log that is not a partition",
            None if is_direct && needs_broker(block) && relies_on_acl(Action::Append, log) => {
                "append batches or transactions except through a Kafka broker"
            }
            None => return Ok(()),
        },
        // A broker refuses this unless the topic's cleanup policy includes `delete`.
        Request::Trim { log, .. }
            if is_direct
                && logs
                    .cleanings()
                    .get(log.within_group())
                    .is_some_and(|of| of.settings.is_some())
                && relies_on_acl(Action::Trim, log) =>
        {
            return Err(denied(token, "trim a compacted partition except through a Kafka broker"));
        }
        _ => return Ok(()),
    };
    let text = format!("an ACL does not permit the token `{}` to {what}", token.name);
    Err(RequestError::new(ErrorCode::BadRequest, text))
}

/// Whether the append is a Kafka batch, which nodes do not look into, or is part of a transaction.
fn needs_broker(block: &[u8]) -> bool {
    let (producer, records) = ProducerHeader::split(FenceGuard::split(block).1);
    producer.is_some_and(|header| header.is_transactional) || StoredBatch::parse(records).is_some()
}
