//! Freshness: what linearizable reads must have seen.
//!
//! Property: a read or tail at level `read-index` or `lease` that was invoked after an append was
//! acknowledged, or after another such read had returned, includes everything that these included:
//! its tail is not below theirs. Level `lease` assumes that clocks stay within their drift bound: a
//! read while some node's clock was unreliable (`clock.rs`) counts as `local`. (Any node: each
//! prepare quorum intersects the quorum of a lease, but perhaps only in that node.) Together with
//! the prefix check this is linearizability of the whole history: appends, reads and tails have one
//! order that respects real time.

use loggos_base::LogId;
use loggos_node::wire::ReadLevel;

use super::Violation;
use crate::parts::coverage::{Check, Coverage};
use crate::parts::history::{History, Kind, Operation, Outcome};
use crate::parts::time::Time;

const NAME: &str = "freshness";

/// Checks a whole history.
///
/// # Errors
/// The first violation.
pub(super) fn check(
    history: &History,
    doubted_clocks: &[(Time, Time)],
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    history.logs().into_iter().try_for_each(|log| check_log(history, log, doubted_clocks, coverage))
}

/// Whether an acknowledged read at this level must be linearizable.
pub(super) fn is_checked(
    operation: &Operation,
    level: ReadLevel,
    doubted_clocks: &[(Time, Time)],
) -> bool {
    is_linearizable(level, operation.invoked, operation.acknowledged(), doubted_clocks)
}

/// Whether a reply at this level must be linearizable.
pub(super) fn is_linearizable(
    level: ReadLevel,
    invoked: Time,
    answered: Option<Time>,
    doubted_clocks: &[(Time, Time)],
) -> bool {
    match level {
        ReadLevel::Local => false,
        ReadLevel::ReadIndex => true,
        ReadLevel::Lease => {
            let meets = |(since, until): &(Time, Time)| {
                *until > invoked && answered.is_some_and(|at| at >= *since)
            };
            !doubted_clocks.iter().any(meets)
        }
    }
}

fn check_log(
    history: &History,
    log: LogId,
    doubted_clocks: &[(Time, Time)],
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    // Sort the observed tails by reply time, then sweep over the reads in invocation order.
    let mut known: Vec<(Time, u64)> = Vec::new();
    let mut reads: Vec<(Time, u64, u32)> = Vec::new();
    for operation in history.of_log(log) {
        if let (Outcome::Failed(returned), Kind::Append { moved_to: Some(tail), .. }) =
            (operation.outcome, &operation.kind)
        {
            // The tail reported by a failed condition was current at some point during the call.
            known.push((returned, tail.0));
            reads.push((operation.invoked, tail.0, operation.process));
        }
        let Outcome::Ok(returned) = operation.outcome else { continue };
        match &operation.kind {
            Kind::Append { records, position, .. } => {
                let first = position.map_or(0, |position| position.0);
                known.push((returned, first + u64::from(*records)));
            }
            Kind::Read { level, tail, .. } | Kind::Tail { level, tail } => {
                if is_checked(operation, *level, doubted_clocks) {
                    known.push((returned, tail.0));
                    reads.push((operation.invoked, tail.0, operation.process));
                }
            }
        }
    }
    known.sort_unstable();
    reads.sort_unstable();
    let mut rest = known.into_iter().peekable();
    let mut due = (Time::default(), 0);
    for (invoked, tail, process) in reads {
        while let Some(next) = rest.next_if(|(returned, _)| *returned < invoked) {
            if next.1 > due.1 {
                due = next;
            }
        }
        coverage.hit(Check::FreshnessChecked);
        if tail < due.1 {
            let text = format!("process {process} asked at {invoked} and was told of {tail}");
            let text = format!("{text} records, though {} were known at {}", due.1, due.0);
            return Err(Violation::new(NAME, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use loggos_base::Position;

    use super::*;
    use crate::parts::record::ValueId;

    fn history(level: ReadLevel, tail: u64) -> History {
        let first = ValueId { client: 1, number: 1 };
        let position = Some(Position(4));
        let (if_tail, fence, moved_to) = (None, None, None);
        let append =
            Kind::Append { first, records: 2, size: 1, if_tail, fence, position, moved_to };
        let tail = Kind::Tail { level, tail: Position(tail) };
        let operation = |process, invoked, returned, kind| Operation {
            process,
            log: LogId(0),
            invoked: Time(invoked),
            outcome: Outcome::Ok(Time(returned)),
            kind,
        };
        let operations = vec![operation(1, 1, 5, append), operation(2, 6, 9, tail)];
        History { operations, ..History::default() }
    }

    #[test]
    fn finds_stale_tail() {
        let passes = |level, tail, broken: Option<(u64, u64)>| {
            let doubts: Vec<_> = broken.iter().map(|(a, b)| (Time(*a), Time(*b))).collect();
            check(&history(level, tail), &doubts, &mut Coverage::default()).is_ok()
        };
        assert!(passes(ReadLevel::ReadIndex, 6, None));
        assert!(!passes(ReadLevel::ReadIndex, 5, Some((1, 20))));
        assert!(passes(ReadLevel::Local, 0, None));
        assert!(!passes(ReadLevel::Lease, 5, None));
        // The read was invoked at time 6 and answered at time 9.
        assert!(!passes(ReadLevel::Lease, 5, Some((10, 20))));
        assert!(passes(ReadLevel::Lease, 5, Some((9, 20))));
        assert!(passes(ReadLevel::Lease, 5, Some((1, 7))));
        assert!(!passes(ReadLevel::Lease, 5, Some((1, 6))));
    }
}
