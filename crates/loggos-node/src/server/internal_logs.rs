//! Refuses requests that would destroy a gateway's internal log, whichever client sends them.
//!
//! Gateways are ordinary clients, and may be of an older version. So the rules describe what a
//! gateway never does, rather than who is asking. The leader checks them before it proposes,
//! because old slots must replay to the same state.

use loggos_base::{FenceToken, LogConfig, LogId, Position, Retention};
use loggos_protocol::internal_logs::{
    KAFKA_BROKERS_PREFIX, SNAPSHOT_HEADER, covered_by_snapshot, fence_max, is_internal,
    needs_snapshot, refusal,
};
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::{CompressedBlock, Records};
use loggos_state::{LogState, visit_blocks};

use super::error::RequestError;
use crate::node::Node;
use crate::wire::{ErrorCode, Request};

/// How many of a log's newest records are searched for the gateway's snapshot of its state. A
/// gateway trims its log right after writing such a snapshot.
const RECENT_RECORDS: u64 = 1024;

/// Rejects a request that would damage an internal log. Appends are checked separately.
pub(super) fn protect_internal_logs(
    node: &Node,
    request: &Request<'_>,
) -> Result<(), RequestError> {
    // Only the leader rejects. A follower may have stale state, and redirects the client anyway.
    let refused = refused_action(node, request).filter(|_| node.gate().takes_appends());
    refused.map_or(Ok(()), |(name, action)| {
        Err(RequestError::new(ErrorCode::BadRequest, refusal(name, action)))
    })
}

/// Whether this fencing token would lock a gateway out of its log.
pub(super) fn locks_gateway_out(node: &Node, log: LogId, fence: Option<FenceToken>) -> bool {
    let name = || node.machine().logs().name(log);
    fence.is_some_and(|fence| name().is_some_and(|name| fence.0 > fence_max(name)))
}

fn refused_action<'a>(node: &'a Node, request: &Request<'a>) -> Option<(&'a str, &'static str)> {
    let internal = |log: LogId| {
        node.machine().logs().get(log.within_group()).filter(|log| is_internal(&log.config.name))
    };
    match *request {
        Request::CreateLog { name, record_bytes_max, retention, .. } if is_internal(name) => {
            let has_limits = retention != Retention::default()
                || record_bytes_max != LogConfig::named(name).record_bytes_max;
            has_limits.then_some((name, "created with limits"))
        }
        Request::SetRetention { log, retention, .. } if retention != Retention::default() => {
            Some((&internal(log)?.config.name, "given a retention"))
        }
        Request::DeleteLog { log, .. } => {
            let state = internal(log).filter(|state| !is_useless(node, state))?;
            Some((&state.config.name, "deleted"))
        }
        Request::Trim { log, before, fence, .. } => {
            let (state, log) = (internal(log)?, log.within_group());
            let name = state.config.name.as_str();
            let keeps_state = before <= state.first
                || (before < state.tail
                    && (!needs_snapshot(name) || has_snapshot(node, log, before, state.tail)));
            (!keeps_state || locks_gateway_out(node, log, fence)).then_some((name, "trimmed"))
        }
        _ => None,
    }
}

/// Whether an internal log needs no protection: it lists another cluster's Kafka brokers, or was
/// already made unusable under an older version.
fn is_useless(node: &Node, log: &LogState<'_>) -> bool {
    let name = &log.config.name;
    let own = node.identity().cluster_id().map(|id| id.to_string());
    let is_foreign =
        name.strip_prefix(KAFKA_BROKERS_PREFIX).is_some_and(|id| Some(id) != own.as_deref());
    let has_retention = log.config.retention != Retention::default();
    let is_cut = log.first > Position(0) && (log.first == log.tail || has_retention);
    is_foreign || is_cut || log.fence.0 > fence_max(name)
}

/// Whether the gateway has recently appended a snapshot of all records below `before`. Only cached
/// records are searched. After a miss, the gateway writes a new snapshot with its next change.
fn has_snapshot(node: &Node, log: LogId, before: Position, tail: Position) -> bool {
    let covers = |(name, value): (&str, &[u8])| {
        name == SNAPSHOT_HEADER && covered_by_snapshot(value) >= Some(before.0)
    };
    let mut recent = (before.0.max(tail.0.saturating_sub(RECENT_RECORDS))..tail.0).map(Position);
    let cached = recent.find(|position| node.cache().starting_at(log, *position).next().is_some());
    let mut is_found = false;
    for (_, slot) in cached.into_iter().flat_map(|first| node.cache().starting_at(log, first)) {
        visit_blocks(slot.batch.value(), &slot.layout, &mut |span, _, block| {
            let mut plain = Vec::new();
            let block = match CompressedBlock::parse(block) {
                _ if span.log != log || StoredBatch::parse(block).is_some() => return,
                Ok(compressed) if compressed.decompress(&mut plain).is_ok() => &plain,
                _ => block,
            };
            let mut records = Records::new(block).map_while(|record| record.ok()?.parts().ok());
            is_found |= records.any(|record| record.headers.iter().any(covers));
        });
    }
    is_found
}
