//! Stored records are found.
//!
//! Property: a node finds the local records of each log that it knows, in memory or by the index of
//! its log's files, unless its disk was damaged and it reports that it lacks some. The healed
//! quorum is asked after it has lost power and started again, and every node at the end of the run.
//! With a tier, the start of each log is also checked after every turn, since a later upload would
//! hide a slot that was dropped too early.

use loggos_base::{LogId, Position, Slot};
use loggos_node::node::Node;

use super::Violation;
use crate::parts::coverage::{Check, Coverage};

const NAME: &str = "stored";

/// The maximum number of records checked per log. Longer logs are sampled evenly.
const RECORDS_MAX: u64 = 500;

/// Checks that a node has dropped no slot that is needed once `chosen`, the newest one, is applied.
///
/// # Errors
/// When its log begins too late.
pub(crate) fn check_log_start(node: &Node, chosen: Slot) -> Result<(), Violation> {
    let (machine, dropped) = (node.machine(), node.log().trimmed());
    // After a restart, the state may be older than the command that has freed the slots.
    if machine.tier().is_none() || machine.applied() < chosen || node.identity().is_witness() {
        return Ok(());
    }
    let needed = machine.first_needed_slot();
    // `trimmed` also counts the slots that a node still fetches or repairs.
    if dropped < needed || node.log().lacks(dropped) {
        return Ok(());
    }
    let text = format!("node {} has dropped slot {dropped}", node.identity().node);
    Err(Violation::new(NAME, format!("{text}, and needs the slots from {needed} on")))
}

/// Checks that a node can find the local records of these logs.
///
/// # Errors
/// When it does not find a record.
pub(crate) fn check(
    node: &Node,
    logs: impl Iterator<Item = LogId>,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    for log in logs {
        let first = node.machine().logs().first_local(log).unwrap_or(Position(0));
        let tail = node.machine().logs().tail(log).unwrap_or(Position(0));
        let step = (tail.0 - first.0).div_ceil(RECORDS_MAX).max(1);
        for position in (first.0..tail.0).step_by(step as usize).map(Position) {
            coverage.hit(Check::StoredChecked);
            if !node.kept_slots().has_record(log, position) {
                let text = format!("a node does not find record {position} of log {log}");
                return Err(Violation::new(NAME, format!("{text}, whose tail is {tail}")));
            }
        }
    }
    Ok(())
}
