use loggos_base::records::{Timestamps, push_timestamp};
use loggos_base::rng::Rng;

use super::*;

/// A log's runs, next to the slot of each record's newest copy.
struct Fixture {
    runs: Runs,
    newest: Vec<u64>,
    slot: u64,
    sweep_slot: Slot,
    takes_any_run: bool,
}

impl Fixture {
    /// A log with `records` records in slot 1.
    fn new(records: usize, takes_any_run: bool) -> Fixture {
        let (runs, newest) = (Runs::new(Position(0), Slot(1)), vec![1; records]);
        Fixture { runs, newest, slot: 6, sweep_slot: Slot::NONE, takes_any_run }
    }

    fn tail(&self) -> Position {
        Position(self.newest.len() as u64)
    }

    fn append(&mut self) {
        self.slot += 1;
        self.newest.push(self.slot);
        self.runs.note_append(Slot(self.slot));
    }

    fn begin_sweep(&mut self) {
        self.slot += 1;
        self.sweep_slot = Slot(self.slot);
    }

    /// Applies a relocation of the positions `from..end` in the next slot.
    fn apply(&mut self, [from, end, rest]: [u64; 3]) -> bool {
        let mut times = Vec::new();
        push_timestamp(&mut times, (end - from) as u32, 1);
        let relocation = Relocation {
            first: Position(from),
            rest_from: Slot(rest),
            timestamps: Timestamps::new(&times),
            takes_any_run: self.takes_any_run,
            ..Relocation::default()
        };
        self.slot += 1;
        let is_taken = self.runs.apply(Slot(self.slot), &relocation, self.tail(), self.sweep_slot);
        if is_taken {
            self.newest[from as usize..end as usize].fill(self.slot);
        }
        is_taken
    }

    /// The relocation that a leader would propose, with up to `records_max` records.
    fn plan(&self, order: CopyOrder, records_max: u64) -> [u64; 3] {
        let index = self.runs.next_to_copy(order, self.sweep_slot);
        let run = self.runs.get(index, self.tail()).unwrap();
        let end = run.end.0.min(run.first.0 + records_max);
        [run.first.0, end, self.newest.get(end as usize).copied().unwrap_or(0)]
    }

    fn first_slot(&self) -> u64 {
        self.runs.first_slot().unwrap().0
    }
}

#[test]
fn copies_behind_a_gap_have_no_effect() {
    for takes_any_run in [false, true] {
        let mut log = Fixture::new(20, takes_any_run);
        assert!(!log.apply([10, 20, 0]));
        assert_eq!(log.first_slot(), 1);
        assert!(log.apply([0, 10, 4]));
        assert_eq!(log.first_slot(), 4);
        assert!(log.apply([10, 20, 0]));
        assert_eq!(log.first_slot(), 8);
        assert_eq!(log.runs.get(1, log.tail()), None);
    }
}

#[cfg(feature = "mutants")]
#[test]
fn mutant_is_caught() {
    use loggos_mutants::{Mutant, is_caught};
    assert!(is_caught(Mutant::RelocatedBehindGap, copies_behind_a_gap_have_no_effect));
}

#[test]
fn only_feature_level_8_leaves_a_lap_for_an_older_run() {
    for takes_any_run in [false, true] {
        let mut log = Fixture::new(20, takes_any_run);
        assert!(log.apply([0, 10, 1]) && log.apply([0, 5, 7]));
        assert_eq!(log.plan(CopyOrder::Positions, 99), [5, 10, 1]);
        assert_eq!(log.plan(CopyOrder::Slots, 99), [10, 20, 0]);
        assert_eq!(log.apply([10, 20, 0]), takes_any_run);
    }
}

#[test]
fn copies_do_not_extend_a_run_from_before_the_latest_sweep() {
    let mut log = Fixture::new(20, true);
    assert!(log.apply([0, 10, 1]));
    log.begin_sweep();
    assert!(log.apply([10, 15, 1]) && log.apply([15, 20, 0]));
    assert_eq!(log.runs.copies, [(Position(10), Slot(7)), (Position(20), Slot(9))]);
}

#[test]
fn records_that_another_leader_has_just_copied_do_not_extend_an_older_run() {
    let mut log = Fixture::new(20, true);
    log.runs.copies = vec![(Position(10), Slot(3)), (Position(15), Slot(6))];
    assert!(log.apply([10, 15, 0]));
    assert_eq!(log.runs.copies, [(Position(10), Slot(3)), (Position(15), Slot(7))]);
}

#[test]
fn log_at_the_limit_on_runs_still_frees_its_oldest_slot() {
    let mut log = Fixture::new(1000, true);
    let is_taken = |end: &u64| {
        log.begin_sweep();
        log.runs.may_begin_lap() && log.apply([0, *end, 0])
    };
    assert_eq!((1..1000).rev().take(COPIES_MAX + 1).take_while(is_taken).count(), COPIES_MAX + 1);
    assert!(!log.runs.may_begin_lap());
    assert_eq!(log.runs.fragment(7, log.sweep_slot), Some(1));

    let newest_slot = log.slot;
    for _ in 0..2000 {
        assert!(log.apply(log.plan(CopyOrder::Slots, 3)));
    }
    assert!(log.first_slot() > newest_slot);
}

/// The runs must stay correct when relocations are lost, repeated or delayed.
#[test]
fn no_kept_record_is_below_its_run() {
    let mut runs_max = 0;
    for seed in 0..600 {
        let (mut rng, mut log) = (Rng::new(seed), Fixture::new(1, seed % 2 == 1));
        let (mut proposed, mut lowest) = (Vec::new(), 1);
        while log.slot < 200 {
            let is_full = log.takes_any_run && rng.below(4) > 0;
            let order = if is_full { CopyOrder::Slots } else { CopyOrder::Positions };
            let command = log.plan(order, rng.below(20));
            proposed.push(command);
            let (late, first) = (rng.below(proposed.len().min(4) as u64), log.runs.first);
            match rng.below(40) {
                0..10 => log.append(),
                10..13 => log.runs.skip_to(first.plus(rng.below(log.tail().0 - first.0))),
                13 if log.takes_any_run => log.begin_sweep(),
                _ if late == 0 => assert!(log.apply(command), "seed {seed}: it is in turn"),
                _ => _ = log.apply(proposed[proposed.len() - 1 - late as usize]),
            }
            for run in (0..).map_while(|index| log.runs.get(index, log.tail())) {
                let slots = &log.newest[run.first.0 as usize..run.end.0 as usize];
                assert!(slots.is_sorted() && run.slot.0 <= slots[0], "seed {seed}: {run:?}");
            }
            assert!(log.takes_any_run || log.runs.extra().count() == 0, "seed {seed}");
            assert!(lowest <= log.first_slot(), "seed {seed}: it never goes back");
            (lowest, runs_max) = (log.first_slot(), log.runs.copies.len().max(runs_max));
        }
        assert!(lowest > 100, "seed {seed}: old slots are freed, up to {lowest}");
    }
    assert!(runs_max > 3, "{runs_max}");
}
