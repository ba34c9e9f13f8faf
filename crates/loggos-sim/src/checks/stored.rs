//! Stored records are found.
//!
//! Property: a node finds the kept records of every log that it knows, in memory or by the index of
//! its log's files, unless its disk was damaged and it reports that it lacks some. The healed
//! quorum is asked after it has lost power and started again, and every node at the end of the run.

use loggos_base::{LogId, Position};
use loggos_node::node::Node;

use super::Violation;
use crate::parts::coverage::{Check, Coverage};

const NAME: &str = "stored";

/// The most records of one log that are looked for; of more, some, evenly spread.
const RECORDS_MAX: u64 = 500;

/// Checks one node by these logs.
///
/// # Errors
/// When it does not find a record.
pub(super) fn check(
    node: &Node,
    logs: impl Iterator<Item = LogId>,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    for log in logs {
        let first = node.machine().logs().first(log).unwrap_or(Position(0));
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
