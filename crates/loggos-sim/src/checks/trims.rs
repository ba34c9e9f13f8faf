//! Trims: trimmed records are not read any more.
//!
//! Property: a linearizable read that was invoked after a trim was acknowledged gets no record from
//! below the first position of the reply. [`freshness`](super::freshness) says which reads must be
//! linearizable, and the reference model whether the position is right.

use loggos_base::{LogId, Position};

use super::Violation;
use super::freshness::is_checked;
use crate::parts::coverage::{Check, Coverage};
use crate::parts::history::{History, Kind};
use crate::parts::time::Time;

const NAME: &str = "trims";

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

fn check_log(
    history: &History,
    log: LogId,
    doubted_clocks: &[(Time, Time)],
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    // Sort the trims by time, and keep a running maximum of their positions.
    let of_log = history.trims.iter().filter(|(_, of, _)| *of == log);
    let mut trims: Vec<(Time, Position)> = of_log.map(|(at, _, first)| (*at, *first)).collect();
    trims.sort_unstable();
    for index in 1..trims.len() {
        trims[index].1 = trims[index].1.max(trims[index - 1].1);
    }
    for operation in history.of_log(log) {
        let Kind::Read { from, level, values, .. } = &operation.kind else { continue };
        let known = trims.partition_point(|(at, _)| *at < operation.invoked);
        let Some((at, first)) = known.checked_sub(1).map(|last| trims[last]) else { continue };
        if values.is_empty() || !is_checked(operation, *level, doubted_clocks) {
            continue;
        }
        coverage.hit(Check::TrimChecked);
        if *from < first {
            let text = format!("process {} asked at {}", operation.process, operation.invoked);
            let text = format!("{text} for record {from} of log {log} and got it, though a trim");
            return Err(Violation::new(NAME, format!("{text} to {first} was answered at {at}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use loggos_node::wire::ReadLevel;

    use super::*;
    use crate::parts::history::{Operation, Outcome};
    use crate::parts::record::ValueId;

    #[test]
    fn finds_trimmed_record_that_is_served() {
        let passes = |level, invoked, from| {
            let value = ValueId { client: 1, number: 1 }.sized(1);
            let (from, tail, values) = (Position(from), Position(9), vec![value]);
            let kind = Kind::Read { from, records_max: 1, level, values, tail };
            let (process, log, outcome) = (1, LogId(0), Outcome::Ok(Time(50)));
            let operation = Operation { process, log, invoked: Time(invoked), outcome, kind };
            let trims = vec![(Time(10), log, Position(7)), (Time(20), log, Position(5))];
            let history = History { operations: vec![operation], trims, ..History::default() };
            check(&history, &[], &mut Coverage::default()).is_ok()
        };
        assert!(passes(ReadLevel::ReadIndex, 30, 7));
        assert!(!passes(ReadLevel::ReadIndex, 30, 6));
        assert!(!passes(ReadLevel::Lease, 11, 6));
        assert!(passes(ReadLevel::Local, 30, 6));
        assert!(passes(ReadLevel::ReadIndex, 10, 6), "the trim was not acknowledged yet");
    }
}
