//! A leader that has several rounds to upload.

use std::time::Duration;

use loggos_base::limits::MIB;
use loggos_base::{LogId, Position};

use crate::machines::lone_node::LoneNode;
use crate::machines::single_node::start;
use crate::plan::TierPlan;

const RECORD: [u8; 6000] = [7; 6000];
const ROUND_RECORDS: u64 = 100;

/// Five rounds are due, and the upload of the first waits for the store.
fn uploading() -> LoneNode {
    let mut lone = LoneNode::leading(start(1));
    (0..5 * ROUND_RECORDS).for_each(|_| lone.append(&RECORD).unwrap());
    let mut plan = TierPlan::draw(0);
    plan.options.round_bytes = ROUND_RECORDS as usize * RECORD.len();
    plan.limits.object_bytes = MIB;
    lone.connect_tier(&plan);
    lone.mark_store();
    // The leader inspects the store before its first round.
    lone.set_local_bytes(None);
    lone.run(1);
    lone.is_tier_paused = true;
    lone.set_local_bytes(Some(1));
    lone.run(3);
    lone
}

/// Lets the uploads go on, and returns how many records reach the tier.
fn resume(lone: &mut LoneNode) -> u64 {
    lone.is_tier_paused = false;
    lone.run(2);
    let Position(tiered) = lone.node().machine().logs().first_local(LogId(0)).unwrap();
    tiered
}

#[test]
fn one_more_round_is_collected_during_an_upload() {
    let mut lone = uploading();
    // After so slow an upload, the next one does not wait for further rounds.
    lone.run(10);
    let never = Duration::from_hours(1);
    lone.io.disk.set_read_time(never, 2 * never);
    assert_eq!(resume(&mut lone), 2 * ROUND_RECORDS);
}

#[test]
fn a_collected_round_stays_local_if_it_is_no_longer_due() {
    let mut lone = uploading();
    lone.set_local_bytes(None);
    lone.run(1);
    assert_eq!(resume(&mut lone), ROUND_RECORDS);
}
