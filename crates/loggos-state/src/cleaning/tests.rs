//! Sweeps, applied command by command.

use std::ops::Range;

use loggos_base::records::{Timestamps, push_timestamp};
use loggos_base::{BlockPool, Retention};
use loggos_protocol::sparse::gap;

use super::*;
use crate::{
    BatchBuilder, CleaningChange, Command, CommandKind, CommandOutcome, Relocation, StateMachine,
    Swept,
};

const LOG: LogId = LogId(0);

/// A compacted log with ten appends of 100 bytes.
struct Fixture {
    machine: StateMachine,
    time_ms: u64,
}

impl Fixture {
    fn new() -> Fixture {
        let mut log = Fixture { machine: StateMachine::new(), time_ms: 0 };
        for _ in 0..10 {
            log.apply(Command::append(LOG, 1, &[0; 100]));
        }
        log.change(CleaningChange::Set(Some(CompactionSettings::default())));
        log
    }

    fn apply(&mut self, command: Command<'_>) -> CommandOutcome {
        let (mut builder, mut outcomes) = (BatchBuilder::new(BlockPool::new(0)), Vec::new());
        builder.push(&command);
        let slot = self.machine.applied().next();
        self.machine.apply(slot, builder.seal(self.time_ms).value(), &mut outcomes).unwrap();
        let decoded = StateMachine::decode(&self.machine.encode()).unwrap();
        assert_eq!(decoded.logs(), self.machine.logs());
        outcomes[0]
    }

    fn change(&mut self, change: CleaningChange) {
        self.apply(Command::new(CommandKind::SetRetention, LOG, &change.encode()));
    }

    fn state(&self) -> Cleaning {
        *self.machine.logs().cleanings().get(LOG).unwrap()
    }

    fn begin(&mut self, end: u64) {
        let bytes = 100 * (end - self.state().cleaned().0);
        let plan = SweepPlan { end: Position(end), bytes, ..SweepPlan::default() };
        self.change(CleaningChange::Begin(self.state().generation, plan));
    }

    /// Copies these positions, and returns whether that counts.
    fn copy(&mut self, generation: u64, positions: Range<u32>, swept: Option<Swept>) -> bool {
        let (mut runs, records) = (Vec::new(), positions.len() as u32);
        push_timestamp(&mut runs, records, 0);
        let relocation = Relocation {
            first: Position(positions.start.into()),
            rest_from: Slot::NONE,
            timestamps: Timestamps::new(&runs),
            records: &gap(records),
            generation,
            swept,
            takes_any_run: true,
            begins_run: false,
        };
        let block = relocation.encode();
        let outcome =
            self.apply(Command { records, ..Command::new(CommandKind::Relocate, LOG, &block) });
        outcome == CommandOutcome::Relocated { is_taken: true }
    }

    fn sweep(&mut self, end: u32, swept: Swept) {
        self.begin(end.into());
        assert!(self.copy(self.state().generation, 0..end, Some(swept)));
    }
}

fn accepts_copies_from_before_a_sweep() -> bool {
    let mut log = Fixture::new();
    let before = log.state().generation;
    log.sweep(10, Swept::default());
    log.copy(before, 0..10, None)
}

#[test]
fn copies_from_before_a_sweep_are_ignored() {
    assert!(!accepts_copies_from_before_a_sweep());
}

#[cfg(feature = "mutants")]
#[test]
fn stale_generation_is_caught() {
    loggos_mutants::plant(Some(loggos_mutants::Mutant::StaleGenerationCopied));
    assert!(accepts_copies_from_before_a_sweep());
}

#[test]
fn removed_bytes_no_longer_count_for_retention() {
    let mut log = Fixture::new();
    let retention = Retention { bytes: Some(750), ..Retention::default() };
    log.apply(Command::new(CommandKind::SetRetention, LOG, &retention.encode()));
    assert!(log.machine.logs().expired(LOG, None).is_some());
    log.sweep(8, Swept { tombstones_end: 0, freed: vec![(2, 100), (5, 100), (7, 100)] });
    let (logs, backlog) = (log.machine.logs(), log.machine.logs().backlog(LOG).unwrap());
    assert_eq!(
        (logs.get(LOG).unwrap().bytes, backlog.cleaned_bytes, backlog.bytes),
        (700, 500, 200)
    );
    assert_eq!(logs.expired(LOG, None), None);
}

#[test]
fn tombstones_expire_a_day_after_their_sweep_except_for_the_last_record() {
    let mut log = Fixture { time_ms: 5, ..Fixture::new() };
    log.sweep(10, Swept { tombstones_end: 10, freed: Vec::new() });
    for (time_ms, purged) in [(86_400_004, 0), (86_400_005, 9)] {
        log.time_ms = time_ms;
        log.sweep(10, Swept::default());
        assert_eq!(log.state().purged, Position(purged));
    }
}

#[test]
fn cancelled_sweeps_keep_their_slots() {
    let mut log = Fixture::new();
    let mut slots = Vec::new();
    for end in [9, 7, 5, 3, 1] {
        log.begin(10);
        assert!(log.copy(log.state().generation, 0..end, Some(Swept::default())));
        slots.insert(0, log.machine.applied());
        log.change(CleaningChange::Cancel(log.state().generation));
    }
    let lowest: [Slot; 5] = [0, 2, 4, 6, 8].map(|at| log.machine.logs().floor(LOG, Position(at)));
    assert_eq!(lowest[..], slots);
}

#[test]
fn sweep_takes_its_runs_in_any_order_and_counts_each_once() {
    let mut log = Fixture::new();
    log.sweep(4, Swept::default());
    log.begin(8);
    let (generation, swept) =
        (log.state().generation, Swept { tombstones_end: 0, freed: vec![(0, 50)] });
    assert!(!log.copy(generation, 4..8, None), "only the sweep copies its range");
    assert!(!log.copy(generation, 4..9, Some(swept.clone())), "and nothing else");
    for _ in 0..2 {
        assert!(log.copy(generation, 4..8, Some(swept.clone())));
    }
    assert!(log.copy(generation, 8..10, None));
    assert_eq!(log.machine.logs().get(LOG).unwrap().bytes, 950);
    assert_eq!(log.state().cleaned(), Position(4));

    assert!(log.copy(generation, 0..4, Some(Swept::default())));
    assert_eq!(log.state().cleaned(), Position(8));
}
