//! Bits flip in the full segments of a member while it is down, with real processes: it repairs
//! them from its peers while it runs, and serves every record. Records that no member holds any
//! more are reported and can be abandoned.

use std::path::Path;

use loggos_client::{LOST_HEADER, LogId};

use crate::harness::segments::{append, check_records, flip, flip_record, read_own};
use crate::harness::{Cluster, run, wait_for};

const SEGMENT_BYTES: u64 = 4 << 20;
/// A full segment has four entries of this size, as [`append`] makes them.
const ENTRY_BYTES: u64 = 988 << 10;
const ENTRIES: u64 = 4;
/// The first segments, which are full and covered by checkpoints.
const SEGMENTS_DAMAGED: u64 = 6;

/// Flips a bit in each of the first segments: in the first one its header, in the others the middle
/// of an entry, which is another one in each round.
fn damage(data: &Path, round: u64) {
    for number in 1..=SEGMENTS_DAMAGED {
        let entry = (number + round) % ENTRIES;
        let offset = if number == 1 { 40 } else { entry * ENTRY_BYTES + ENTRY_BYTES / 2 };
        flip(data, number, offset);
    }
}

#[test]
fn flipped_bits_are_repaired_from_peers() {
    let size = SEGMENT_BYTES.to_string();
    let mut cluster = Cluster::start_with(3, &["--segment-bytes", &size], &[]);
    append(&cluster, 0..40);
    cluster.wait_until_equal();
    for (round, index) in [0, 1, 2, 0].into_iter().enumerate() {
        // A clean stop leaves a checkpoint, so that the start applies nothing that is damaged.
        cluster.nodes[index].terminate();
        assert!(cluster.nodes[index].wait().success());
        damage(&cluster.nodes[index].data, round as u64);
        cluster.start_node(index);
        let repaired = wait_for("it has verified and repaired everything", || {
            let damage = cluster.nodes[index].status()?.damage;
            // The entries that were damaged in an earlier round are found again.
            let is_found = damage.found >= SEGMENTS_DAMAGED;
            let is_repaired = damage.repaired_slots >= SEGMENTS_DAMAGED - 1;
            (is_found && is_repaired && damage.unrepaired_slots == 0).then_some(damage)
        });
        println!("round {round}: {repaired:?}");
        let first = 40 + 2 * round as u64;
        append(&cluster, first..first + 2);
        cluster.wait_until_equal();
        check_records(&cluster, index, 0..first + 2);
    }
}

/// After a crash the start applies the damaged entry of a full segment; after a clean stop it reads
/// the one in the last segment, which has no index yet.
#[test]
fn damage_that_a_start_meets_is_repaired() {
    let size = SEGMENT_BYTES.to_string();
    let mut cluster = Cluster::start_with(3, &["--segment-bytes", &size], &[]);
    append(&cluster, 0..15);
    cluster.wait_until_equal();
    for (index, segment, warning) in
        [(0, 2, "a chosen slot is damaged"), (1, 4, "found a damaged entry")]
    {
        if index == 0 {
            cluster.kill_node(index);
        } else {
            cluster.nodes[index].terminate();
            assert!(cluster.nodes[index].wait().success());
        }
        flip(&cluster.nodes[index].data, segment, ENTRY_BYTES / 2);
        cluster.start_node(index);
        wait_for("it votes, and has everything", || {
            let status = cluster.nodes[index].status()?;
            let is_whole = status.tail == 15 && status.damage.unrepaired_slots == 0;
            (is_whole && !status.vote_lost).then_some(())
        });
        assert!(cluster.nodes[index].log().contains(warning), "{}", cluster.nodes[index].log());
        check_records(&cluster, index, 0..15);
    }
}

#[test]
fn damaged_chosen_slot_beside_a_lost_host_needs_no_operator() {
    let size = SEGMENT_BYTES.to_string();
    let mut cluster = Cluster::start_with(3, &["--segment-bytes", &size], &[]);
    append(&cluster, 0..3);
    cluster.store_chosen_watermark();
    (0..3).for_each(|index| cluster.kill_node(index));
    // Neither survivor has every record.
    for (index, record) in [(0, 1), (1, 2)] {
        flip_record(&cluster.nodes[index].data, record);
        cluster.start_node(index);
    }
    append(&cluster, 3..4);
    for index in 0..2 {
        cluster.nodes[index].wait_for_log("the damaged slots have been learnt again");
        wait_for("it has everything", || cluster.nodes[index].status().filter(|of| of.tail == 4));
        check_records(&cluster, index, 0..4);
    }
}

#[test]
fn record_that_nobody_has_is_abandoned() {
    let size = SEGMENT_BYTES.to_string();
    let mut cluster = Cluster::start_with(3, &["--segment-bytes", &size], &[]);
    append(&cluster, 0..20);
    cluster.wait_until_equal();
    for node in &mut cluster.nodes {
        node.terminate();
        assert!(node.wait().success());
        flip_record(&node.data, 5);
    }
    (0..3).for_each(|index| cluster.start_node(index));
    let targets = cluster.targets();
    let is_reported = || {
        let printed = String::from_utf8(run(&["status", "--target", &targets]).stdout).ok()?;
        printed.contains("positions 5 to 5 of the log \"default\"").then_some(printed)
    };
    let printed = wait_for("the record is reported as lost", is_reported);
    let (_, slot) = printed.split_once("log abandon --group 0 --slots ").expect("it says how");
    let slot = slot.lines().next().expect("a number follows");
    let abandon =
        |flags: &[&str]| run(&[&["log", "abandon", "--target", &targets], flags].concat());

    let intact = (slot.parse::<u64>().expect("one slot is lost") + 1).to_string();
    assert_eq!(abandon(&["--slots", &intact]).status.code(), Some(3));
    let away = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill_node(away);
    assert_eq!(abandon(&["--slots", slot]).status.code(), Some(3), "it may have the record");
    let id = cluster.nodes[away].id.to_string();
    let given_up = abandon(&["--slots", slot, "--without-nodes", &id]);
    assert!(String::from_utf8_lossy(&given_up.stdout).contains("5 to 5"), "{given_up:?}");

    cluster.start_node(away);
    append(&cluster, 20..21);
    cluster.wait_until_equal();
    for index in 0..3 {
        let read = read_own(&cluster, index, LogId(0), 5).expect("readers get past it");
        let record = read.iter().next().expect("it keeps its position");
        assert!(record.bytes.is_empty() && record.headers.get(LOST_HEADER).is_some(), "{record:?}");
        check_records(&cluster, index, 0..5);
        check_records(&cluster, index, 6..21);
    }
    assert_eq!(is_reported(), None);
    assert!(abandon(&["--slots", slot]).status.success(), "repeating it is safe");
}

#[test]
fn an_abandoned_record_is_not_served_from_a_cache() {
    let size = SEGMENT_BYTES.to_string();
    let mut cluster = Cluster::start_with(2, &["--segment-bytes", &size], &[]);
    append(&cluster, 0..20);
    cluster.wait_until_equal();
    (0..2).for_each(|index| cluster.restart_from_a_checkpoint(index));
    let leader = cluster.wait_for_leader();
    check_records(&cluster, 1 - leader, 5..6);
    cluster.nodes.iter().for_each(|node| flip_record(&node.data, 5));
    // The leader finds the damage, and the other member finds it when it is asked for a repair.
    let command = wait_for("the record is reported as lost", || {
        _ = read_own(&cluster, leader, LogId(0), 5);
        let status = cluster.command("status").unwrap_or_else(|why| why);
        Some(status.split_once("with: loggos ")?.1.lines().next()?.to_owned())
    });
    cluster.command(&command).unwrap();
    cluster.wait_until_equal();
    for index in 0..2 {
        let read = read_own(&cluster, index, LogId(0), 5).unwrap();
        assert!(read.iter().next().unwrap().is_lost(), "node {}", index + 1);
    }
}

#[test]
fn a_repaired_member_keeps_running_when_it_is_left_alone() {
    let mut cluster = Cluster::start_with(2, &["--segment-bytes", &SEGMENT_BYTES.to_string()], &[]);
    append(&cluster, 0..15);
    cluster.wait_until_equal();
    for round in 0..3 {
        cluster.nodes[0].terminate();
        assert!(cluster.nodes[0].wait().success());
        if round == 0 {
            // The second segment is sealed, and the fourth is still open.
            [2, 4]
                .into_iter()
                .for_each(|segment| flip(&cluster.nodes[0].data, segment, ENTRY_BYTES / 2));
        }
        cluster.start_node(0);
        wait_for("it has passed over both entries", || {
            let damage = cluster.nodes[0].status()?.damage;
            let is_repaired = round > 0 || damage.repaired_slots == 2;
            (damage.found >= 2 && damage.unrepaired_slots == 0 && is_repaired).then_some(())
        });
        if round == 0 {
            cluster.command("member remove 2").unwrap();
        }
        check_records(&cluster, 0, 0..15);
    }
}
