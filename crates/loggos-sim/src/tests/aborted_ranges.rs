//! A log that has used up its share of aborted ranges.

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::{ClusterId, GroupId, LogId};
use loggos_client::{AsRecord, NewRecord};
use loggos_protocol::compaction::CompactionSettings;
use loggos_protocol::mail::{MailChange, MailCommand, Postmark};
use loggos_protocol::push_record_parts;
use loggos_protocol::transaction::{Claim, Ending, GroupSet, ProducerHeader, TransactionChange};
use loggos_state::{CleaningChange, Command, CommandKind};

use crate::driver::tier_operator::NOBODY;
use crate::machines::lone_node::LoneNode;
use crate::machines::single_node::start_adjusted;

const LOG: LogId = LogId(0);
const RANGES_MAX: usize = 16;
const STEP: Duration = Duration::from_millis(50);
/// The minimum lag of the log's compaction, in steps.
const LAG_STEPS: u32 = 400;

/// Proposes a command, and lets one step pass.
fn submit(lone: &mut LoneNode, command: &Command<'_>) {
    let now = lone.now();
    lone.server.node_mut().submit(now, NOBODY, command).unwrap();
    lone.run_until(STEP, |_| false);
}

/// Appends one record behind `header`, which is empty outside of transactions.
fn append(lone: &mut LoneNode, header: &[u8], key: &str, value_bytes: usize) {
    let (mut block, record) = (header.to_vec(), NewRecord::new(vec![7; value_bytes]));
    push_record_parts(&mut block, &record.with_key(key).as_record());
    submit(lone, &Command::append(LOG, 1, &block));
}

fn transact(lone: &mut LoneNode, change: TransactionChange) {
    let postmark = Postmark { era: ClusterId(1), group: GroupId(0), control: GroupId(1) };
    let block = MailCommand { postmark, change: MailChange::Transact(change) }.to_block();
    submit(lone, &Command::new(CommandKind::SetRetention, LOG, &block));
}

/// Aborts a transaction whose records alternate with others, until it has the log's whole share.
fn use_up_share(lone: &mut LoneNode) {
    let (id, claim) = ("id".to_owned(), Claim { nonce: 1, timeout_ms: 60_000, expected: None });
    transact(lone, TransactionChange::Claim(id.clone(), claim));
    let report = lone.node().machine().coordinator().unwrap().describe(&id).unwrap();
    let user = report.standing.transactor;
    transact(lone, TransactionChange::Join(id.clone(), user, GroupSet(1)));
    for _ in 0..RANGES_MAX / 4 {
        append(lone, &ProducerHeader::unsequenced(user).encode(), "aborted", 1);
        append(lone, &[], "small", 1);
    }
    transact(lone, TransactionChange::End(id, user, Ending { commits: false, number: None }));
}

#[test]
fn sweeps_that_erase_nothing_do_not_keep_passes_from_freeing_the_disk() {
    let mut lone = LoneNode::leading(start_adjusted(|options| {
        options.session_limits.transactions.ranges_max = RANGES_MAX;
        (options.compaction_slack_bytes, options.compaction_round_bytes) = (0, 16 * KIB);
    }));
    let mut settings = CompactionSettings::default();
    settings.lag_ms_min = (STEP * LAG_STEPS).as_millis() as u64;
    let block = CleaningChange::Set(Some(settings)).encode();
    submit(&mut lone, &Command::new(CommandKind::SetRetention, LOG, &block));
    (0..200).for_each(|key| append(&mut lone, &[], &key.to_string(), 6000));
    (0..LAG_STEPS).for_each(|_| append(&mut lone, &[], "small", 1));
    use_up_share(&mut lone);

    // Each small record that passes the lag makes a sweep due, but the aborted ones are too young.
    let generation = |lone: &LoneNode| lone.node().machine().logs().cleanings().generation(LOG);
    let (first_generation, mut used_bytes_max) = (generation(&lone), 0);
    for _ in 0..LAG_STEPS / 2 {
        append(&mut lone, &[], "small", 1);
        used_bytes_max = lone.io.disk.used_bytes().max(used_bytes_max);
    }
    let logs = lone.node().machine().logs();
    assert!(logs.awaits_erasing() && generation(&lone) > first_generation + 5);
    // This table is so small that a few sweeps fit into the time until freed segments are removed.
    // Without passes, the disk would hold sixty copies of it.
    assert!(used_bytes_max < 10 * logs.live_bytes(LOG), "{used_bytes_max} bytes on disk");

    lone.run(15);
    assert!(!lone.node().machine().logs().awaits_erasing());
}
