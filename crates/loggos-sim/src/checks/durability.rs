//! Durability: acknowledged means present, after anything that a quorum survives.
//!
//! Property: when a client reads the acknowledgement of an append, some replica has applied it at
//! that position; and it stays there: at the end of the run, after every crash, the chosen log
//! holds it at the acknowledged position. (Agreement checks that all replicas have the same log.)

use super::Violation;
use super::values::Values;
use crate::parts::history::{History, Kind, Operation, Outcome};
use crate::parts::record::{Record, ValueId};

const NAME: &str = "durability";

/// Checks acknowledged appends incrementally.
#[derive(Default)]
pub(super) struct Durability {
    /// Operations below this index are settled.
    settled: usize,
}

impl Durability {
    /// Checks the operations that may have been answered since the last call.
    ///
    /// # Errors
    /// When something acknowledged is not where it should be.
    pub(super) fn check_new(
        &mut self,
        history: &History,
        values: &Values,
    ) -> Result<(), Violation> {
        for operation in &history.operations[self.settled..] {
            check(operation, values)?;
        }
        let unsettled = history.operations[self.settled..]
            .iter()
            .position(|operation| operation.outcome == Outcome::Unknown);
        // Some outcomes stay unknown for ever, so limit how many operations are rechecked.
        let open = unsettled.map_or(history.operations.len(), |index| self.settled + index);
        self.settled = open.max(history.operations.len().saturating_sub(OPEN_MAX));
        Ok(())
    }

    /// Checks every operation in the history.
    ///
    /// # Errors
    /// As [`Durability::check_new`].
    pub(super) fn check_all(&self, history: &History, values: &Values) -> Result<(), Violation> {
        history.operations.iter().try_for_each(|operation| check(operation, values))
    }
}

/// The maximum number of operations that the next call rechecks.
const OPEN_MAX: usize = 256;

fn check(operation: &Operation, values: &Values) -> Result<(), Violation> {
    let Outcome::Ok(at) = operation.outcome else { return Ok(()) };
    let Kind::Append { first, records, size, position, .. } = operation.kind else { return Ok(()) };
    let Some(position) = position else {
        return Err(Violation::new(NAME, format!("{first} is acknowledged without a position")));
    };
    for index in 0..records {
        let value = ValueId { number: first.number + index, ..first };
        let place = position.plus(u64::from(index));
        let found = values.log(operation.log).get(place.0 as usize);
        if found != Some(&value.sized(size)) {
            let found = found.map_or("nothing".to_owned(), |found: &Record| format!("{found:?}"));
            let text = format!("{value} was acknowledged at {at} for position {place}");
            return Err(Violation::new(NAME, format!("{text}, where {found} stands")));
        }
    }
    Ok(())
}
