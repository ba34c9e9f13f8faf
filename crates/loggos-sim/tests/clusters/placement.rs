//! A few seeds of clusters with placement on.

use loggos_sim::placement::{Count, Summary, run, run_seeds};

fn assert_passed(summary: &Summary) {
    if let Some((seed, (violation, details))) = summary.failures.first_key_value() {
        panic!("{details}\n{violation}\nreplay: loggos sim --placement --seed {seed}");
    }
}

#[test]
fn replicas_move_and_groups_are_added_under_faults() {
    let summary = run_seeds(1, 6, 2, 1, None, &|_| {});
    assert_passed(&summary);
    let moves = [Count::Moved, Count::Deleted, Count::PowerCut, Count::Read, Count::HintChecked];
    let additions = [Count::LogSpread, Count::MailRepeated, Count::TokenUsed, Count::BackedUp];
    for count in moves.into_iter().chain(additions).chain([Count::CutAmidWrites]) {
        assert!(summary.counts.get(count) > 0, "never hit: {}", count.name());
    }
}

#[test]
fn transactions_span_groups_under_faults() {
    let mut missing = vec![
        Count::CommittedAcrossGroups,
        Count::TransactionAborted,
        Count::RecordAbandoned,
        Count::BackupSuspended,
        Count::TransactionBackedUp,
    ];
    for seed in 11..20 {
        let summary = run(seed, None);
        assert_passed(&summary);
        missing.retain(|count| summary.counts.get(*count) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("never hit: {missing:?}");
}

#[test]
fn moves_without_faults_never_wait_for_an_election_timeout() {
    // This seed moves a leader that holds a lease, and catches the mutant `released-grant-kept`.
    let summary = run(50, None);
    assert_passed(&summary);
    for count in [Count::Moved, Count::AppendTimed] {
        assert!(summary.counts.get(count) > 0, "never hit: {}", count.name());
    }
}

#[test]
fn seed_replays_identically() {
    let first = run(9, None);
    assert_passed(&first);
    assert!(first.counts.get(Count::TokenRevoked) > 0, "choose a seed with mail and tokens");
    assert_eq!(run(9, None), first);
}
