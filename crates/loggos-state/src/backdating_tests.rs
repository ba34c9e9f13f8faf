//! Tests of backdated batches, with which a restore keeps its records' original timestamps.

use loggos_base::{AppendConditions, BlockPool, LogId, Position, Slot};

use crate::{BatchBuilder, Command, Eviction, StateMachine, visit_all_records};

const LOG: LogId = LogId(0);

/// Appends a record at `position`, and returns its timestamp unless it is rejected.
fn append(
    machine: &mut StateMachine,
    position: u64,
    sealed_ms: u64,
    backdates: bool,
) -> Option<u64> {
    let mut builder = BatchBuilder::new(BlockPool::new(0));
    if backdates {
        builder.push(&Command::backdate());
    }
    let conditions = AppendConditions { if_tail: Some(Position(position)), ..Default::default() };
    builder.push(&Command { conditions, ..Command::append(LOG, 1, &[1, 0, 0, 0, 7]) });
    let (batch, mut timestamp_ms) = (builder.seal_at(0, sealed_ms), None);
    let layout = machine.apply(machine.applied().next(), batch.value(), &mut Vec::new()).unwrap();
    assert_eq!(StateMachine::decode(&machine.encode()).as_ref(), Ok(&*machine));
    visit_all_records(batch.value(), &layout, |stored| timestamp_ms = Some(stored.timestamp_ms));
    timestamp_ms
}

#[test]
fn only_backdated_records_fall_behind_the_time_of_their_group() {
    let machine = &mut StateMachine::new();
    assert_eq!(append(machine, 0, 900, true), Some(900));
    assert_eq!(append(machine, 1, 100, true), Some(100));
    assert_eq!(append(machine, 2, 200, false), Some(900));
}

#[test]
fn a_repeated_batch_does_not_age_later_records() {
    let machine = &mut StateMachine::new();
    append(machine, 0, 100, true);
    append(machine, 1, 900, true);
    assert_eq!(append(machine, 0, 100, true), None);
    assert_eq!(machine.logs().timestamp_ms_min(LOG, Position(1)), 900);
}

#[test]
fn newer_slots_of_other_logs_do_not_keep_backdated_records_from_the_tier() {
    let machine = &mut StateMachine::new();
    append(machine, 0, 100, true);
    append(machine, 1, 200, true);
    let eviction =
        Eviction { log: LOG, end: Position(1), bytes: 5, rest_from: Slot(2), rest_ms: 900 };
    let mut logs = machine.logs().clone();
    logs.evict(Slot(3), &eviction);
    assert_eq!(logs.tier_split(LOG).unwrap().first_local_ms, 200);
}
