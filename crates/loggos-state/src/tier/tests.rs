//! Tests of the tier's commands, through the state machine.

use loggos_base::records::push_record;
use loggos_base::{BlockPool, Position};

use super::*;
use crate::{BatchBuilder, Command, CommandKind, Eviction, StateEncoding, StateMachine};

const LOG: LogId = LogId(0);

/// Applies `command` as one slot during a checkpoint, and checks the old and new state's encoding.
fn apply(machine: &mut StateMachine, command: Command<'_>) -> CommandOutcome {
    let (slot, mut builder) = (machine.applied().next(), BatchBuilder::new(BlockPool::new(0)));
    builder.push(&command);
    let (batch, mut outcomes) = (builder.seal_at(0, slot.0 * 1000), Vec::new());
    let (before, mut encoding) = (machine.encode(), StateEncoding::begin(machine));
    encoding.preserve(machine, batch.value());
    machine.apply(slot, batch.value(), &mut outcomes).unwrap();
    assert_eq!(encoding.advance(machine, usize::MAX), Some(before));
    assert_eq!(StateMachine::decode(&machine.encode()).as_ref(), Ok(&*machine));
    outcomes[0]
}

fn change(machine: &mut StateMachine, change: TierChange) -> TierOutcome {
    // Address the command to a different log, to test that a checkpoint in progress still saves the
    // log that changes.
    match apply(machine, Command::new(TierChange::KIND, LogId(1), &change.encode())) {
        CommandOutcome::Tier(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

fn configure(machine: &mut StateMachine, url: &str) -> TierOutcome {
    change(machine, TierChange::Configure(TierSettings::new(url)))
}

fn append(machine: &mut StateMachine) {
    let mut block = Vec::new();
    push_record(&mut block, b"10 B  ");
    apply(machine, Command::append(LOG, 1, &block));
}

fn trim(machine: &mut StateMachine, before: u64) {
    apply(machine, Command::new(CommandKind::Trim, LOG, &before.to_le_bytes()));
}

fn evict(machine: &mut StateMachine, base_version: u64, from: u64, end: u64) -> TierOutcome {
    let (bytes, rest_from, rest_ms) = ((end - from) * 10, Slot(end + 1), (end + 1) * 1000);
    let evictions = vec![Eviction { log: LOG, end: Position(end), bytes, rest_from, rest_ms }];
    change(machine, TierChange::Commit(TierCommit { base_version, root: "r".into(), evictions }))
}

/// A state with 100 records, in which the record at position `p` is in slot `p + 1`.
fn hundred_records() -> StateMachine {
    let mut machine = StateMachine::new();
    (0..100).for_each(|_| append(&mut machine));
    assert_eq!(evict(&mut machine, 0, 0, 10), TierOutcome::NoTier);
    configure(&mut machine, "s3://a");
    machine
}

fn placed(machine: &StateMachine) -> [u64; 4] {
    let of = machine.logs().tier_split(LOG).unwrap();
    [of.first.0, of.first_local.0, of.tiered_bytes, of.local_bytes]
}

#[test]
fn evictions_free_slots_and_keep_records() {
    let machine = &mut hundred_records();
    evict(machine, 0, 0, 37);
    assert_eq!((placed(machine), machine.first_needed_slot()), ([0, 37, 370, 630], Slot(38)));
    trim(machine, 7);
    assert_eq!((placed(machine), machine.first_needed_slot()), ([7, 37, 300, 630], Slot(38)));
    evict(machine, 1, 37, 100);
    assert_eq!(machine.first_needed_slot(), machine.applied().next());
    assert_eq!((placed(machine), machine.logs().live_bytes(LOG)), ([7, 100, 930, 0], 0));
    append(machine);
    assert_eq!(machine.first_needed_slot(), machine.applied());
    assert_eq!(machine.logs().tier_split(LOG).unwrap().first_local_ms, machine.timestamp_ms());
    trim(machine, 101);
    assert_eq!(placed(machine), [101, 101, 0, 0]);
}

#[test]
fn a_trim_may_overtake_an_upload() {
    let machine = &mut hundred_records();
    evict(machine, 0, 0, 10);
    trim(machine, 50);
    assert_eq!(evict(machine, 1, 10, 40), TierOutcome::Done);
    assert_eq!(placed(machine), [50, 50, 0, 500]);
    trim(machine, 100);
    evict(machine, 2, 50, 100);
    assert_eq!(placed(machine), [100, 100, 0, 0]);
}

#[test]
fn only_an_upload_on_the_current_version_and_store_counts() {
    let machine = &mut hundred_records();
    assert_eq!(configure(machine, "s3://b"), TierOutcome::Done);
    assert_eq!(evict(machine, 0, 0, 10), TierOutcome::Stale);
    assert_eq!(evict(machine, 1, 0, 20), TierOutcome::Done);
    assert_eq!(evict(machine, 1, 0, 30), TierOutcome::Stale);
    assert_eq!(placed(machine), [0, 20, 200, 800]);
    assert_eq!(configure(machine, "s3://a"), TierOutcome::InUse);
    assert_eq!(configure(machine, "s3://b"), TierOutcome::Done);
}

#[test]
fn a_local_retention_can_precede_the_tier() {
    let (machine, pinned) = (&mut StateMachine::new(), Some(LocalRetention::default()));
    let preset = TierChange::PresetLocalRetention(pinned).encode();
    let outcome = apply(machine, Command::new(TierChange::KIND, LogId(9), &preset));
    assert_eq!(outcome, CommandOutcome::Rejected(AppendRejection::NoSuchLog(LogId(9))));
    apply(machine, Command::new(TierChange::KIND, LOG, &preset));
    assert_eq!((evict(machine, 0, 0, 0), machine.tier()), (TierOutcome::NoTier, None));
    configure(machine, "s3://a");
    assert_eq!(machine.tier().unwrap().own_retention(LOG), pinned);
}

#[test]
fn of_a_move_and_an_upload_on_the_same_version_only_the_first_counts() {
    let machine = &mut hundred_records();
    let move_at =
        |base_version| TierChange::Move { base_version, url: "s3://b".into(), lineage: "l".into() };
    evict(machine, 0, 0, 10);
    let before = machine.tier().cloned();
    assert_eq!(change(machine, move_at(0)), TierOutcome::Stale);
    assert_eq!(machine.tier(), before.as_ref());
    assert_eq!(change(machine, move_at(1)), TierOutcome::Done);
    assert_eq!(evict(machine, 1, 10, 20), TierOutcome::Stale);
    assert_eq!(configure(machine, "s3://a"), TierOutcome::InUse);
}

#[test]
fn an_older_client_does_not_reset_the_erasure_period() {
    let (machine, mut settings) = (&mut StateMachine::new(), TierSettings::new("s3://a"));
    settings.erasure_ms = Some(1 << 30);
    change(machine, TierChange::Configure(settings.clone()));
    configure(machine, "s3://a");
    assert_eq!(*machine.tier().unwrap().settings(), settings);
}
