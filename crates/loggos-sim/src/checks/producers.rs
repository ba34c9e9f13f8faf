//! Idempotent producers: no batch is skipped, duplicated or reordered.
//!
//! Property: a simulated producer numbers its records from 0 across all epochs, and never gives up
//! a batch. So its records in the log count up from 0 without a gap, whichever sessions carried
//! them. The check looks at the records that a replica has appended, and uses neither sequences
//! nor the model's decisions, which only feed the coverage. Batches of transactions may be given
//! up, and are left to `checks/transactions.rs`.

use std::collections::BTreeMap;

use loggos_node::node::AppliedSlot;
use loggos_protocol::ProducerRejection;

use super::Violation;
use crate::model::batch::Command;
use crate::model::{Decision, Step};
use crate::parts::coverage::{Branch, Check, Coverage};
use crate::parts::record::Record;

#[derive(Default)]
pub(super) struct Producers {
    /// The number of each producer's next record.
    next: BTreeMap<u64, u32>,
}

impl Producers {
    /// Checks the producers' records in a slot when it is first applied.
    ///
    /// # Errors
    /// When it appends a record that is not its producer's next one.
    pub(super) fn chosen(
        &mut self,
        applied: &AppliedSlot,
        steps: &[Step<'_>],
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        for (index, step) in steps.iter().enumerate() {
            let Command::Append(append) = &step.command else { continue };
            let Some(batch) = append.producer.filter(|_| append.transactor.is_none()) else {
                continue;
            };
            if applied.layout.is_refused(index) {
                branch_of(step.decided).into_iter().for_each(|branch| coverage.hit(branch));
                continue;
            }
            let next = self.next.entry(batch.producer).or_default();
            for record in &append.records {
                let found = Record::read(record).map(|record| record.value.number);
                if found != Some(*next) {
                    let text = format!("slot {}: {batch:?} appends record {found:?}", applied.slot);
                    return Err(Violation::new("producers", format!("{text}, but {next} is next")));
                }
                *next += 1;
                coverage.hit(Check::ProducedRecordChecked);
            }
        }
        Ok(())
    }
}

/// The coverage branch for the reason why a batch appended no records.
fn branch_of(decided: Decision) -> Option<Branch> {
    let Decision::Refused { code, detail } = decided else { return Some(Branch::ProducerRepeated) };
    match ProducerRejection::of_failure(code, detail)? {
        ProducerRejection::StaleEpoch => Some(Branch::ProducerStale),
        ProducerRejection::SequenceGap => Some(Branch::ProducerGap),
        ProducerRejection::AlreadyAppended => Some(Branch::ProducerRepeatedLate),
        _ => None,
    }
}
