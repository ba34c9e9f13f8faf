//! A node whose disk is full, by its own appends or by another program's file.

mod compacted;

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::rng::Rng;
use loggos_base::{AppendConditions, GroupId, LogId, Position, Retention};
use loggos_node::node::TieringOptions;
use loggos_node::wire::ErrorCode;
use loggos_protocol::mail::{MailChange, MailCommand, Postmark};
use loggos_protocol::transaction::TransactionChange;
use loggos_state::{Command, CommandKind};

use crate::driver::tier_operator::NOBODY;
use crate::machines::lone_node::LoneNode;
use crate::machines::single_node::{restart, start, start_blank};
use crate::plan::TierPlan;

/// Twelve segments, and what checkpoints need.
const DISK_BYTES_MORE: u64 = (12 * 64 + 80) * KIB as u64;
/// Seven of these records fill a segment.
const RECORD: [u8; 6000] = [7; 6000];
/// More appends than the disk can hold.
const APPENDS_MAX: usize = 200;

/// Appends until the node refuses.
fn fill(lone: &mut LoneNode) {
    let refused = (0..APPENDS_MAX).find_map(|_| lone.append(&RECORD).err());
    assert_eq!(refused, Some(ErrorCode::DiskFull));
    lone.run(5);
    assert_eq!(lone.append(&RECORD), Err(ErrorCode::DiskFull), "everything is kept");
}

/// Another program takes all free space.
fn take_free_space(lone: &mut LoneNode) {
    let used = lone.io.disk.used_bytes();
    lone.io.disk.set_capacity(used);
}

#[test]
fn retention_heals_a_full_disk() {
    let by_records = Retention { records: Some(10), ..Retention::default() };
    let by_age = Retention { age_s: Some(2), ..Retention::default() };
    for retention in [by_records, by_age] {
        let (servers, mut io) = start(1);
        let capacity = io.disk.used_bytes() + DISK_BYTES_MORE;
        io.disk.set_capacity(capacity);
        let mut lone = LoneNode::leading((servers, io));
        fill(&mut lone);

        let set = lone.ask(|client| client.set_retention((), LogId(0), retention));
        assert_eq!(set, Ok(Vec::new()), "it is taken on a full disk");
        lone.run(10);
        for count in 0..20 {
            assert_eq!(lone.append(&RECORD), Ok(()), "{retention:?}, after {count} appends");
            lone.run_until(Duration::from_millis(200), |_| false);
        }
    }
}

#[test]
fn tiering_heals_a_disk_that_filled_while_uploads_failed() {
    for round_bytes in [32 * KIB, TieringOptions::default().round_bytes] {
        let (servers, mut io) = start(1);
        let capacity = io.disk.used_bytes() + DISK_BYTES_MORE;
        io.disk.set_capacity(capacity);
        let mut lone = LoneNode::leading((servers, io));
        let mut plan = TierPlan::draw(0);
        plan.options.round_bytes = round_bytes;
        lone.connect_tier(&plan);
        lone.set_local_bytes(Some(128 * KIB as u64));
        // Uploads fail until the store has the cluster's mark.
        fill(&mut lone);

        lone.mark_store();
        lone.run(70);
        assert_eq!(lone.node().tier_status(lone.now()).progress.unwrap().error, None);
        for count in 0..20 {
            assert_eq!(
                lone.append(&RECORD),
                Ok(()),
                "rounds of {round_bytes}, after {count} appends"
            );
            lone.run_until(Duration::from_millis(200), |_| false);
        }
        assert!(lone.read(LogId(0), Position(0)).is_ok_and(|records| !records.is_empty()));
    }
}

#[test]
fn trim_heals_a_disk_that_another_program_has_filled() {
    for restarts in [false, true] {
        let mut lone = LoneNode::leading(start(1));
        (0..60).for_each(|_| lone.append(&RECORD).expect("there is room"));
        lone.run(1);
        take_free_space(&mut lone);
        fill(&mut lone);
        if restarts {
            lone.io.disk.kill(&mut Rng::new(1));
            lone = LoneNode::leading(restart(lone.io.disk, 0));
        }

        let tail = lone.node().watermarks().tail;
        lone.ask(|client| client.trim((), LogId(0), tail, None)).expect("it frees space");
        lone.run(10);
        for count in 0..30 {
            assert_eq!(lone.append(&RECORD), Ok(()), "after {count} appends");
        }
    }
}

#[test]
fn start_after_a_torn_write_needs_no_free_space() {
    let (mut lone, mut torn_starts) = (LoneNode::leading(start(1)), 0);
    for seed in 0..40 {
        lone.io.disk.set_capacity(u64::MAX);
        lone.run(1);
        let none = AppendConditions::default();
        lone.submit(|client| client.append((), LogId(0), none, &[RECORD]));
        let entries = lone.node().log().stats().entries;
        lone.run_until(Duration::from_secs(1), |of| of.node().log().stats().entries > entries);
        lone.io.disk.power_loss(&mut Rng::new(seed));
        take_free_space(&mut lone);
        let (servers, io) = restart(lone.io.disk, 0);
        torn_starts += u32::from(io.disk.file_names().iter().any(|name| name.ends_with("/cut")));
        lone = LoneNode::leading((servers, io));
    }
    assert!(torn_starts > 3, "{torn_starts} starts have found a torn write");
}

#[test]
fn a_few_free_blocks_replace_a_spent_reserve_across_power_cuts() {
    let is_sparse =
        |lone: &LoneNode| lone.io.disk.file_names().iter().any(|name| name.contains("/sparse-"));
    for seed in 0..30 {
        let mut lone = LoneNode::leading(start(1));
        (0..60).for_each(|_| lone.append(&RECORD).expect("there is room"));
        lone.run(1);
        take_free_space(&mut lone);
        fill(&mut lone);
        let tail = lone.node().watermarks().tail;
        let trim = |lone: &mut LoneNode, before| {
            lone.ask(|client| client.trim((), LogId(0), before, None))
        };
        let refused = (0..APPENDS_MAX).find_map(|_| trim(&mut lone, Position(0)).err());
        assert_eq!(refused, Some(ErrorCode::DiskFull), "useless trims have spent the reserve");

        // Free less than one segment. Each seed cuts the power at a different step of using that
        // space.
        let capacity = lone.io.disk.used_bytes() + 48 * KIB as u64;
        lone.io.disk.set_capacity(capacity);
        lone.run_until(Duration::from_secs(2), is_sparse);
        lone.run_until(Duration::from_micros(100 * seed), |_| false);
        for _ in 0..2 {
            lone.io.disk.power_loss(&mut Rng::new(seed));
            lone = LoneNode::leading(restart(lone.io.disk, 0));
            lone.run(2);
            trim(&mut lone, Position(0)).expect("there are blocks for it");
        }
        assert!(is_sparse(&lone), "seed {seed}");
        // With segments this small, the sparse segment has space for only one trim at a time.
        lone.run(2);
        trim(&mut lone, Position(tail.0 - 1)).expect("it frees space");
        lone.run(10);
        assert!(!is_sparse(&lone), "seed {seed}");
        (0..20).for_each(|_| lone.append(&RECORD).expect("there is room again"));
        assert_eq!(lone.node().watermarks().tail, tail.plus(20));
    }
}

#[test]
fn a_leader_that_cannot_store_the_cluster_id_stays_in_the_era_of_the_mail() {
    let (mut servers, io) = start_blank();
    let mut lone = LoneNode::new(servers.remove(0), io);
    lone.run(1);
    take_free_space(&mut lone);
    let now = lone.now();
    lone.server.node_mut().init(now, NOBODY, Duration::from_secs(10));
    lone.run(3);
    assert!(lone.node().leads() && lone.node().identity().is_blank());

    // An earlier leader, which knew the id, would have proposed this command.
    let era = lone.node().options().fresh_cluster;
    let postmark = Postmark { era, group: GroupId(0), control: GroupId(1) };
    let change = MailChange::Transact(TransactionChange::Expire);
    let (now, block) = (lone.now(), MailCommand { postmark, change }.to_block());
    let command = Command::new(CommandKind::SetRetention, LogId(0), &block);
    lone.server.node_mut().submit(now, NOBODY, &command).unwrap();
    lone.run(5);
    assert_eq!(lone.node().machine().mail().unwrap().postmark(), postmark);
}
