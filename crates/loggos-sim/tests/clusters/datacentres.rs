//! An append across datacentres takes two round trips and one durable write.

use std::time::Duration;

use loggos_sim::campaigns::datacentres::{DISK_STEP, Distances, measure, plan, run};

fn distances() -> Distances {
    Distances([10, 50, 70].map(Duration::from_millis))
}

#[test]
fn commit_waits_for_the_nearest_peer_only() {
    let commits = run(1, &distances()).unwrap();
    let millis: Vec<u128> = commits.iter().map(|case| case.measured.as_millis()).collect();
    assert_eq!(millis, [11, 21, 61, 21, 11, 81, 101, 121, 51]);
}

#[test]
fn time_of_a_second_flush_is_a_violation() {
    let mut plan = plan(1);
    plan.disk_timing.flush = (DISK_STEP * 2, DISK_STEP * 2);
    let violation = measure(plan, &distances(), 0, 1).unwrap_err();
    assert!(violation.to_string().contains("from B to A"), "{violation}");
}
