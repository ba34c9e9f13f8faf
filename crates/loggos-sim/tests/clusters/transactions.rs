//! A few seeds with transactions, which must reach every branch that the simulator counts for them.

use loggos_sim::parts::coverage::{Branch, Check, Counter, Coverage};
use loggos_sim::parts::fault_class::Fault;
use loggos_sim::run::run_plan;
use loggos_sim::{Focus, Limits, Plan};

use crate::seeds::clean;

/// Runs the first plans that have transactions, until each counter has been hit.
fn expect_hits(focus: Option<Focus>, counters: &[Counter]) {
    let (limits, mut coverage) = (Limits { focus, ..Limits::default() }, Coverage::default());
    let plans = (0..40).map(|seed| Plan::draw(seed, &limits));
    let mut plans = plans.filter(|plan| plan.faults.has(Fault::Transactions));
    while let Some(missing) = counters.iter().find(|counter| coverage.get(**counter) == 0) {
        let plan = plans.next().unwrap_or_else(|| panic!("no seed has: {}", missing.name()));
        coverage.merge(&clean(run_plan(plan)).coverage);
    }
}

#[test]
fn transactions_end_in_every_way_and_aborted_records_are_removed() {
    let branches = [
        Branch::TransactionCommitted,
        Branch::TransactionAborted,
        Branch::TransactionTimedOut,
        Branch::TransactionFenced,
        Branch::TransactionalIdEvicted,
        Branch::EvictedProducerRejected,
        Branch::EndingIgnored,
        Branch::LateAppendRejected,
        Branch::RangesExhausted,
        Branch::AbortedSwept,
        Branch::AbortedCompacted,
        Branch::AbortedTiered,
    ];
    let checks = [
        Check::CommittedRead,
        Check::AbortedSkipped,
        Check::ReplacedSkipped,
        Check::TransactedRetryChecked,
        Check::OutcomeChecked,
        Check::RecoveryDrilled,
        Check::RestReached,
    ];
    let counters = [&branches.map(Counter::from)[..], &checks.map(Counter::from)].concat();
    expect_hits(Some(Focus::Transactions), &counters);
}

#[test]
fn offsets_follow_their_transactions() {
    let [committed, aborted] = [Branch::TransactionCommitted, Branch::TransactionAborted];
    let counters = [committed.into(), aborted.into(), Check::TransactedOffsetChecked.into()];
    expect_hits(Some(Focus::ConsumerGroups), &counters);
}

#[test]
fn ordinary_seeds_have_transactions() {
    expect_hits(None, &[Check::OutcomeChecked.into()]);
}
