//! Exactly what was sent: no invention, no duplicate, no change.
//!
//! Property: every record in the chosen log was sent by a client, byte for byte, headers and
//! timestamp included, in an append that it had invoked before, together with the other records of
//! that append and in their order. It appears once, at the position that the reference model
//! computes. Exactly the commands that the model refuses are refused. An append that was reported
//! to have had no effect never appears. In sessions, the appends of a client take effect in the
//! order of their invocation. A command may be a run of several whole appends, which one client has
//! made in a session, with the command's fence and without `if_tail`.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::records::{RecordParts, Records};
use loggos_base::{LogId, Position, SessionId, Slot};
use loggos_node::node::AppliedSlot;
use loggos_protocol::kafka::StoredBatch;

use super::Violation;
use crate::model::batch::{Append, Command};
use crate::model::cleaning::is_removed;
use crate::model::{Decision, Model, Step, check_layout};
use crate::parts::changelog;
use crate::parts::coverage::{Check, Coverage};
use crate::parts::history::{History, Kind, Outcome};
use crate::parts::record::{OPAQUE_LOG, Record, TRANSACTED_PREFIX, ValueId};

const NAME: &str = "exactly what was sent";

/// The chosen logs, as records.
#[derive(Default)]
pub(super) struct Values {
    logs: BTreeMap<LogId, Vec<Record>>,
    /// The last value of each client in each log.
    last: BTreeMap<(LogId, u16), ValueId>,
    /// Maps each append's first value to its index in the history. Filled as the history grows.
    sent: BTreeMap<ValueId, usize>,
    operations_known: usize,
    /// [`OPAQUE_LOG`], the compacted logs and those of transactions, which have their own checks.
    opaque_logs: BTreeSet<LogId>,
    positions: BTreeMap<ValueId, (LogId, Position)>,
    /// For the records of Kafka batches: the batch's size for its first record, and 0 for the rest.
    batch_bytes: BTreeMap<ValueId, u64>,
}

impl Values {
    /// The records of a log, by position.
    pub(super) fn log(&self, log: LogId) -> &[Record] {
        self.logs.get(&log).map_or(&[], Vec::as_slice)
    }

    /// The logs that hold records.
    pub(super) fn logs(&self) -> impl Iterator<Item = LogId> + '_ {
        self.logs.keys().copied()
    }

    pub(super) fn position(&self, value: ValueId) -> Option<Position> {
        self.positions.get(&value).map(|(_, position)| *position)
    }

    pub(super) fn note_batch(&mut self, batch: StoredBatch<'_>) {
        let (mut plain, mut bytes) = (Vec::new(), batch.bytes().len() as u64);
        batch.expand(&mut plain);
        for parts in Records::new(&plain).flatten().flat_map(|record| record.parts()) {
            self.batch_bytes.insert(Record::identify(&parts).value, std::mem::take(&mut bytes));
        }
    }

    /// The size of a log from `first` on. As in retention, Kafka batches count as they were sent.
    /// Records that a sweep has removed do not count.
    pub(super) fn bytes_from(&self, log: LogId, first: Position, model: &Model) -> u64 {
        let size = |record: &Record| {
            self.batch_bytes.get(&record.value).copied().unwrap_or(record.size.into())
        };
        let records = (first.0..).map(Position).zip(&self.log(log)[first.0 as usize..]);
        records.filter(|(at, _)| !model.was_removed(log, *at)).map(|(_, record)| size(record)).sum()
    }

    fn learn_invocations(&mut self, history: &History) {
        let known = self.operations_known;
        for (index, operation) in history.operations.iter().enumerate().skip(known) {
            if let Kind::Append { first, .. } = operation.kind {
                self.sent.insert(first, index);
            }
        }
        self.operations_known = history.operations.len();
    }

    /// Checks a slot when it is first applied. `steps` holds the model's decisions for it.
    ///
    /// # Errors
    /// When its records are not what clients sent.
    pub(super) fn chosen(
        &mut self,
        applied: &AppliedSlot,
        steps: &[Step<'_>],
        history: &History,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.learn_invocations(history);
        let slot = applied.slot;
        let bad = |text: String| Violation::new(NAME, format!("slot {slot}: {text}"));
        check_layout(steps, &applied.layout).map_err(bad)?;
        for step in steps {
            if let Command::Append(Append { parts: 1.., .. }) = step.command {
                coverage.hit(Check::SpanningRunChecked);
            }
            if let (Command::CreateLog { name, .. }, Decision::LogCreated { log, .. }) =
                (&step.command, step.decided)
                && (*name == OPAQUE_LOG
                    || [changelog::PREFIX, TRANSACTED_PREFIX]
                        .iter()
                        .any(|prefix| name.starts_with(prefix)))
            {
                self.opaque_logs.insert(log);
            }
        }
        for step in steps.iter().filter(|step| step.adds) {
            if let Command::Append(append) = &step.command {
                if self.opaque_logs.contains(&append.log) {
                    let records = append.records.iter().map(Record::identify);
                    self.logs.entry(append.log).or_default().extend(records);
                    continue;
                }
                let (mut rest, mut merged) = (&append.records[..], Vec::new());
                while !rest.is_empty() {
                    merged.push(self.check_append(slot, append.log, &mut rest, history)?);
                }
                if merged.len() > 1 {
                    if !is_valid_run(append, &merged) {
                        return Err(bad(format!("these must not share a command: {merged:?}")));
                    }
                    coverage.hit(Check::RunChecked);
                }
            }
            if let Command::Relocate(copies) = &step.command {
                let originals = self.log(copies.log)[copies.first.0 as usize..].iter();
                // The model checks the gaps.
                let mut pairs = originals.zip(&copies.records).filter(|(_, to)| !is_removed(&to.1));
                coverage.add(Check::SweepChecked, copies.is_swept.into());
                if let Some((sent, _)) = pairs.find(|(sent, to)| Record::identify(&to.1) != **sent)
                {
                    return Err(bad(format!("the copy of {} is not what was sent", sent.value)));
                }
            }
        }
        Ok(())
    }

    /// Checks the append at the front of `records`, removes it from there, and returns it.
    fn check_append<'h>(
        &mut self,
        slot: Slot,
        log: LogId,
        records: &mut &[RecordParts<'_>],
        history: &'h History,
    ) -> Result<&'h Kind, Violation> {
        let bad = |text: String| Violation::new(NAME, format!("slot {slot}: {text}"));
        let named = records.first().and_then(Record::read);
        let Some(Record { value, .. }) = named else {
            return Err(bad("an append starts with a record that nobody sent".to_owned()));
        };
        let sent = self.sent.get(&value).map(|index| &history.operations[*index]);
        let operation = sent.filter(|sent| sent.log == log).map(|sent| &sent.kind);
        let Some(kind @ Kind::Append { first, records: count, size, .. }) = operation else {
            return Err(bad(format!("{value} starts no append that was sent to log {log}")));
        };
        let Some(own) = records.split_off(..*count as usize) else {
            return Err(bad(format!("{value} came with {} of {count} records", records.len())));
        };
        for (index, record) in own.iter().enumerate() {
            let value = ValueId { number: first.number + index as u32, ..*first };
            let sent = value.sized(*size);
            if Record::read(record) != Some(sent) {
                return Err(bad(format!("{value} is not what was sent")));
            }
            let values = self.logs.entry(log).or_default();
            let position = Position(values.len() as u64);
            if let Some((_, older)) = self.positions.insert(value, (log, position)) {
                return Err(bad(format!("{value} stands at {older} and again at {position}")));
            }
            let before = self.last.insert((log, value.client), value);
            if history.in_sessions && before.is_some_and(|before| before.number > value.number) {
                return Err(bad(format!("{value} stands behind {before:?}, out of its order")));
            }
            values.push(sent);
        }
        Ok(kind)
    }

    /// Checks that no append that was reported to have had no effect is in a log.
    ///
    /// # Errors
    /// When such an append is found.
    pub(super) fn check_failed(&self, history: &History) -> Result<(), Violation> {
        for operation in &history.operations {
            if let (Outcome::Failed(at), Kind::Append { first, .. }) =
                (operation.outcome, &operation.kind)
                && let Some(position) = self.position(*first)
            {
                let text = format!("{first} was answered as without effect at {at}");
                return Err(Violation::new(NAME, format!("{text}, but stands at {position}")));
            }
        }
        Ok(())
    }
}

/// Whether these appends may be merged into this command.
fn is_valid_run(command: &Append<'_>, appends: &[&Kind]) -> bool {
    let client = |append: &Kind| match append {
        Kind::Append { first, if_tail: None, fence, .. }
            if fence.unwrap_or_default() == command.fence =>
        {
            Some(first.session_owner())
        }
        _ => None,
    };
    let first = client(appends[0]).filter(|_| command.session != SessionId::NONE);
    first.is_some() && appends.iter().all(|append| client(append) == first)
}
