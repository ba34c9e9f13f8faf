//! A few seeds of clusters with placement on.

use loggos_sim::placement::{Count, Summary, run, run_seeds};

fn assert_passed(summary: &Summary) {
    if let Some((seed, (violation, details))) = summary.failures.first_key_value() {
        panic!("{details}\n{violation}\nreplay: loggos sim --placement --seed {seed}");
    }
}

#[test]
fn replicas_move_and_are_deleted_under_faults() {
    let summary = run_seeds(1, 6, 2, 1, None, &|_| {});
    assert_passed(&summary);
    for count in [Count::Moved, Count::Deleted, Count::PowerCut, Count::Read, Count::HintChecked] {
        assert!(summary.counts.get(count) > 0, "never hit: {}", count.name());
    }
}

#[test]
fn seed_replays_identically() {
    let first = run(7, None);
    assert_passed(&first);
    assert_eq!(run(7, None), first);
}
