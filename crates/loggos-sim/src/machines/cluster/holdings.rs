//! Checks what a node reports about its disk against what a restart would find.
//!
//! Other members act on these reports: they drop slots, and remove members. Whenever a report
//! changes, the check starts a second node on a copy of the bytes that are durable at that moment.
//! That node must start, and:
//!
//! - be in the epoch that the running node claims to hold, or in a later one;
//! - have applied the slots that the running node claims to cover;
//! - lack no slot that the running node keeps, if that node claims to hold all its records.

use loggos_base::GroupId;
use loggos_node::node::{Node, NodeFailure};

use crate::checks::Violation;
use crate::machines::node::SimNode;
use crate::parts::coverage::{Check, Coverage};
use crate::plan::Plan;

const NAME: &str = "holdings";

/// Checks a group of a running node, if its report has changed since the last call.
pub(super) fn check(
    node: &mut SimNode,
    group: usize,
    plan: &Plan,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let process = node.process_mut().expect("only a running node is observed");
    // A node cannot know of damage that it has not read yet.
    if !process.group_mut(group).observe_report() || node.disk_health().is_damaged() {
        return Ok(());
    }
    let running = node.process().expect("it runs").group(group).node();
    let result = match node.open_copy(plan, GroupId(group as u16)) {
        Ok(restarted) => compare(running, &restarted),
        Err(NodeFailure::NewerVersion { .. }) => return Ok(()),
        Err(failure) => Err(format!("a restart would fail: {failure}")),
    };
    coverage.hit(Check::HoldingsChecked);
    let has_fetched = running.report().counters().snapshots.backfilled > 0
        && running.kept_slots().holds_all_records();
    coverage.add(Check::FetchedSlotsChecked, has_fetched.into());
    result.map_err(|why| Violation::new(NAME, format!("node {}, group {group}: {why}", node.id())))
}

fn compare(running: &Node, restarted: &Node) -> Result<(), String> {
    let report = running.kept_slots().holdings();
    let (epoch, applied) = (restarted.machine().epoch(), restarted.watermarks().applied);
    if epoch < report.held {
        return Err(format!("it holds epoch {}, but would restart in epoch {epoch}", report.held));
    }
    if applied < report.covered {
        return Err(format!("it covers slot {}, but would restart at {applied}", report.covered));
    }
    // Ignore missing slots above the applied watermark. They come from a snapshot that is durable
    // but not yet installed, and the node has not claimed to hold them.
    let missing = restarted.kept_slots().first_missing_from(running.kept_slots().fetch_from());
    match missing.filter(|slot| *slot <= running.watermarks().applied) {
        Some(slot) if running.kept_slots().holds_all_records() => {
            Err(format!("it reports to hold all records, but a restart would lack slot {slot}"))
        }
        _ => Ok(()),
    }
}
