//! Checks that there is a cause for every late reply or push, and for every error that a node
//! returns without a decision in the log.
//!
//! - A node refuses as *not the leader* only if it did not lead during the whole connection; an
//!   outcome is unknown only if the node has lost its leadership since; *disk full*, *corrupted*
//!   and *not founded* need a matching disk, store or startup condition; *trimmed* needs a trim to
//!   that position.
//! - A linearizable read does not miss a log that exists.
//! - Unless something delays it, a subscriber with credit is sent the next record within
//!   [`PUSH_MAX`] of its application.
//! - Unless something delays it, a linearizable read is answered within [`read_max`], possibly with
//!   an error: a node abandons the read if no leader confirms it.

use std::time::Duration;

use loggos_base::{Instant, LogId};
use loggos_node::server::ServerLimits;
use loggos_node::wire::{ErrorCode, ReadLevel};
use loggos_testkit::disk::counts;

use crate::checks::{Violation, is_decided_by_slots};
use crate::machines::node::{SimNode, error_count};
use crate::parts::fault_class::Fault;
use crate::parts::history::{ObservedReply, Request};
use crate::parts::time::Time;
use crate::plan::Plan;
use crate::plan::scenario::READ_TIMEOUTS;

/// Far more than a disk read and a send take.
pub(super) const PUSH_MAX: Duration = Duration::from_secs(3);

/// A generous allowance for a client's longest long poll (300 ms) and the round trip.
const READ_BESIDES: Duration = Duration::from_millis(800);

/// The state outside the node that is needed to explain an error.
pub(super) struct RefusalContext {
    pub group: usize,
    /// Whether the log of the request exists, if it names one.
    pub has_log: bool,
    /// Whether the log has ever begun at the position that the error names.
    pub was_first: bool,
    /// The nodes' limit on subscribers.
    pub followers_max: usize,
    /// For an error that blames the store: when the store last gave the node a bad response.
    pub misread_at: Option<Time>,
    /// Whether [`had_no_room`] holds for any node. A leader also rejects appends when its quorum is
    /// full.
    pub had_no_room: bool,
}

/// Whether the node's disk was ever full or out of file descriptors. The log treats both as lack of
/// space.
pub(crate) fn had_no_room(node: &SimNode) -> bool {
    let (disk, causes) = (node.disk(), [counts::FULL, counts::FULL_RESERVED, counts::NO_FILE]);
    disk.was_limited() || causes.iter().any(|cause| disk.counters().get(cause) > 0)
}

/// Checks the error code of a reply from this node. Returns whether there was something to check.
///
/// # Errors
/// When the error has no cause.
pub(super) fn check(
    reply: &ObservedReply,
    code: ErrorCode,
    node: &SimNode,
    context: &RefusalContext,
) -> Result<bool, Violation> {
    let is_command = !matches!(reply.request, Request::Read(..) | Request::Follow(_));
    if is_command && is_decided_by_slots(code) {
        return Ok(false);
    }
    // A reply from before a restart, or from another disk, cannot be checked any more.
    let Some(process) = node.process().filter(|_| node.wrong_disk().is_none()) else {
        return Ok(false);
    };
    let group = context.group;
    let tenure = process.group(group).tenure();
    if tenure.started > reply.since {
        return Ok(false);
    }
    let disk = node.disk();
    let has_cause = match code {
        ErrorCode::NotLeader => tenure.leads_since.is_none_or(|since| since >= reply.since),
        ErrorCode::OutcomeUnknown => tenure.lost_at.is_some_and(|at| at >= reply.since),
        ErrorCode::DiskFull => context.had_no_room,
        ErrorCode::Corrupted => {
            node.disk_health().is_damaged()
                || error_count(disk) > 0
                || context.misread_at >= Some(tenure.started)
        }
        ErrorCode::NotFounded => tenure.was_blank,
        ErrorCode::NoSuchLog => match reply.request {
            // Only the first group has a log 0.
            Request::Read(log, ReadLevel::ReadIndex) if group == 0 || log != LogId(0) => {
                !context.has_log
            }
            // At weaker levels, the read may see a state from before the log was created.
            _ => true,
        },
        ErrorCode::Unavailable => !is_command,
        ErrorCode::LimitReached => {
            matches!(reply.request, Request::Follow(_))
                && context.followers_max < ServerLimits::default().followers_max
        }
        ErrorCode::Trimmed => context.was_first,
        ErrorCode::Overloaded => true,
        _ => false,
    };
    if has_cause {
        return Ok(true);
    }
    let ObservedReply { request, since, at, .. } = reply;
    let text = format!("node {} replies {code:?} to {request:?} at {at}", node.id());
    let text = format!("{text}, on a connection of {since}, without a cause: {tenure:?}");
    Err(Violation::new("refusals", text))
}

/// How long a linearizable read may take. One more election timeout is for clocks that drift.
pub(super) fn read_max(plan: &Plan) -> Duration {
    plan.core.election_timeout * (READ_TIMEOUTS + 1) + READ_BESIDES
}

/// Whether the plan is free of faults that make hosts or links slow throughout the run.
pub(super) fn has_fast_hosts(plan: &Plan) -> bool {
    let slow = [Fault::NoMercy, Fault::HostSlow, Fault::LinkNarrow];
    plan.net.loss_ppm == 0 && !slow.iter().any(|fault| plan.faults.has(*fault))
}

/// Whether the node has been running and reading requests since `sent_at`, and has no disk reads,
/// tier reads or replies pending. If so, it has answered all earlier requests except waiting reads.
pub(super) fn has_no_pending_replies(
    node: &SimNode,
    group: usize,
    sent_at: Time,
    now: Time,
) -> bool {
    let Some(process) = node.process() else { return false };
    let served = process.group(group);
    let gauges = served.server().gauges();
    let is_doubted = |(since, until): (Time, Time)| since <= now && until > sent_at;
    gauges.disk_reads == 0
        && !served.tier_worker().is_reading()
        && gauges.client_bytes_max == 0
        && served.has_read_clients_since(sent_at)
        && node.turns().was_running_since(sent_at)
        && !node.clock().unreliable_spans().any(is_doubted)
}

/// Whether only the network could delay the group's pushes on a connection opened at `since`.
pub(super) fn is_prompt(node: &SimNode, group: usize, since: Time, now: Time) -> bool {
    let Some(process) = node.process() else { return false };
    let served = process.group(group);
    // Under backpressure a node does not read its clients' credit. A client that connected to an
    // earlier process may not have noticed the restart yet.
    let serves = served.tenure().started < since
        && !process.is_stopping()
        && served.server().gauges().backpressured_clients == 0;
    serves
        && node.wrong_disk().is_none()
        && !node.turns().is_paused()
        && !node.clock().is_unreliable(now)
        && node.disk().is_prompt(Instant(now.0))
}
