//! Transactions are atomic, and readers get exactly the committed records.
//!
//! Properties:
//! - No read passes the stable position, or returns an undecided or aborted record.
//! - A read skips only aborted records, and those that compaction by key has removed.
//! - Once a commit is acknowledged, each of its records has committed at its reported position.
//! - No record commits if its writer has given it up, or was told that it was aborted.
//! - A batch that is sent again within its transaction gets its first position or is rejected, even
//!   if its producer has been evicted meanwhile.

use loggos_base::{LogId, Position};

use super::Violation;
use super::values::Values;
use crate::model::Model;
use crate::model::transactions::Resolution;
use crate::parts::coverage::{Check, Coverage};
use crate::parts::history::TransactionEvent;
use crate::parts::record::Record;

const NAME: &str = "transactions";

#[derive(Default)]
pub(super) struct Transactions {
    /// The records that must never commit, as long as they are undecided.
    given_up: Vec<(LogId, Position)>,
}

impl Transactions {
    /// Checks what clients have seen since the last call.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn check(
        &mut self,
        events: Vec<TransactionEvent>,
        (model, values): (&Model, &Values),
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let bad = |text| Violation::new(NAME, text);
        for event in events {
            match event {
                TransactionEvent::Read { log, positions, records } => {
                    if model.stable(log).is_none_or(|stable| stable < positions.end) {
                        let stable = model.stable(log);
                        return Err(bad(format!("log {log}: {positions:?} passes {stable:?}")));
                    }
                    for position in (positions.start.0..positions.end.0).map(Position) {
                        let found = records.get(&position).copied();
                        coverage
                            .hit(check_read((model, values), log, position, found).map_err(bad)?);
                    }
                }
                TransactionEvent::Retried { log, first, again } => {
                    if again != first {
                        return Err(bad(format!(
                            "log {log} has a batch at {first} and at {again}"
                        )));
                    }
                    coverage.hit(Check::TransactedRetryChecked);
                }
                TransactionEvent::Ended { commits, records } => {
                    for (log, position, record) in records {
                        let resolution = model.resolution(log, position);
                        if values.log(log).get(position.0 as usize) != Some(&record)
                            || resolution == Resolution::Plain
                            || (commits && !matches!(resolution, Resolution::Committed(_)))
                        {
                            let text = format!("{record:?} was acknowledged at {position}");
                            return Err(bad(format!(
                                "{text} of log {log}, which is {resolution:?}"
                            )));
                        }
                        self.given_up.extend((!commits).then_some((log, position)));
                    }
                    coverage.hit(Check::OutcomeChecked);
                }
            }
        }
        for (log, position) in std::mem::take(&mut self.given_up) {
            match model.resolution(log, position) {
                Resolution::Aborted(_) => {}
                Resolution::Undecided => self.given_up.push((log, position)),
                resolution => {
                    return Err(bad(format!("record {position} of log {log} is {resolution:?}")));
                }
            }
        }
        Ok(())
    }
}

/// Checks what a reader has found at one position.
fn check_read(
    (model, values): (&Model, &Values),
    log: LogId,
    position: Position,
    found: Option<Record>,
) -> Result<Check, String> {
    let (resolution, chosen) =
        (model.resolution(log, position), values.log(log).get(position.0 as usize));
    match (resolution, found) {
        (Resolution::Aborted(_), None) => Ok(Check::AbortedSkipped),
        (Resolution::Plain | Resolution::Committed(_), Some(record)) if chosen == Some(&record) => {
            Ok(Check::CommittedRead)
        }
        (Resolution::Plain | Resolution::Committed(_), None)
            if model.was_removed(log, position) =>
        {
            Ok(Check::ReplacedSkipped)
        }
        _ => Err(format!(
            "record {position} of log {log} is {resolution:?}, and is read as {found:?}"
        )),
    }
}
