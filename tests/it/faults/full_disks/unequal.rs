//! Members whose disks or memory differ in size.

use std::io::Write;
use std::process::{Command, Stdio};

use loggos_client::kv::{Change, KeySpace, Put, Txn};
use loggos_client::{LogConfig, Position, ReadLevel};

use super::{OnSmallDisks, is_full};
use crate::harness::segments::{check_records, record};
use crate::harness::{Cluster, loggos, read_log, wait_for};

pub(super) fn start(sizes_mib: [u64; 3], program: impl Fn() -> Command) -> Option<OnSmallDisks> {
    let mut small = OnSmallDisks::formatted(&sizes_mib.map(|mib| mib << 20))?;
    (0..3).for_each(|index| small.cluster.spawn(index, program(), &[]));
    wait_for("the largest leads", || small.cluster.command("transfer-leader --to 3").ok());
    Some(small)
}

/// Appends with a full pipeline, until the cluster takes no more.
fn flood(cluster: &Cluster) {
    let line = [&[b'x'; 50_000][..], b"\n"].concat();
    wait_for("the small disks are full", || {
        let mut append = loggos();
        append.args(["append", "--timeout", "3", "--target", &cluster.targets()]);
        append.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = append.spawn().expect("it starts");
        let mut input = child.stdin.take().expect("a pipe");
        while input.write_all(&line).is_ok() {}
        child.wait().expect("it ends");
        cluster.nodes[..2].iter().all(is_full).then_some(())
    });
}

/// Restarts every node, and checks that reads work and that a trim makes room on all of them.
fn restart_and_trim(cluster: &mut Cluster) {
    (0..3).for_each(|index| cluster.kill_node(index));
    (0..3).for_each(|index| cluster.start_node(index));
    let client = cluster.client();
    assert!(client.tail(ReadLevel::ReadIndex).expect("reads work") > Position(100));
    wait_for("the trim is chosen", || client.trim_all(None).ok());
    wait_for("all have room", || cluster.command("status --check healthy").ok());
    client.append(&[record(0)]).expect("appends work");
    cluster.wait_until_equal();
}

#[test]
fn a_full_majority_still_chooses_a_trim() {
    let Some(mut small) = start([48, 48, 96], loggos) else { return };
    flood(&small.cluster);
    restart_and_trim(&mut small.cluster);
}

#[test]
#[ignore = "needs the old program that tools/upgrade/run builds"]
fn a_cluster_that_an_old_release_has_filled_recovers() {
    let old = || Command::new(std::env::var_os("LOGGOS_OLD").expect("it names a program"));
    for sizes_mib in [[48, 48, 56], [48, 57, 96]] {
        let Some(mut small) = start(sizes_mib, old) else { return };
        flood(&small.cluster);
        restart_and_trim(&mut small.cluster);
    }
}

#[test]
fn one_full_member_is_reported_and_gets_its_room_back() {
    let Some(mut small) = start([48, 128, 128], loggos) else { return };
    let (cluster, client) = (&small.cluster, small.cluster.client());
    // This record holds the first segment until the leader, which has room, compacts its log.
    let kept = client.create_log(&LogConfig::named("kept")).expect("it leads");
    client.of_log(kept).append(&[b"old"]).expect("there is room");
    for number in 0..50 {
        client.append(&[record(number)]).expect("a quorum has room");
    }
    wait_for("the small disk is full", || is_full(&cluster.nodes[0]).then_some(()));
    let status = cluster.command("status --check").expect("it is available");
    assert!(status.contains("degraded: 3 of 3 votes, no other member may fail"), "{status}");
    assert!(status.contains("danger: node 1: it has no disk space"), "{status}");
    cluster.command("status --check healthy").expect_err("one member is full");
    let members = cluster.command("member list").expect("it is available");
    assert_eq!(members.matches("disk-full").count(), 1, "{members}");

    client.trim(Position(48), None).expect("a quorum has room");
    wait_for("all have room", || cluster.command("status --check healthy").ok());
    cluster.wait_until_equal();
    check_records(cluster, 0, 48..50);
    small.cluster.kill_node(2);
    client.append(&[record(50)]).expect("the small member counts again");
}

#[test]
fn a_full_member_can_store_what_was_in_flight_when_another_one_failed() {
    let Some(mut small) = start([48, 128, 128], loggos) else { return };
    let (client, writers) =
        (small.cluster.client(), [(); 8].map(|()| small.cluster.default_client()));
    for number in 0..50 {
        client.append(&[record(number)]).expect("a quorum has room");
    }
    for writer in &writers {
        wait_for("a writer has found the leader", || writer.append(&["small"]).ok());
    }
    wait_for("the small disk is full", || is_full(&small.cluster.nodes[0]).then_some(()));
    (0..2).for_each(|index| small.cluster.kill_node(index));
    std::thread::scope(|threads| {
        for writer in &writers {
            threads.spawn(|| writer.append(&[record(50)]).expect_err("there is no quorum"));
        }
    });

    small.cluster.start_node(0);
    wait_for("a trim is chosen", || client.trim(Position(1), None).ok());
}

#[test]
fn keys_stay_within_the_memory_of_a_quorum() {
    let mut cluster = Cluster::formatted(3);
    for (index, budget) in ["64M", "64M", "1G"].into_iter().enumerate() {
        cluster.start_node_with(index, &["--memory-bytes", budget]);
    }
    wait_for("the largest leads", || cluster.command("transfer-leader --to 3").ok());
    let refusal = cluster.client().block_on(async |client| {
        for number in 0..45 {
            let space = KeySpace::open(client, &format!("s{number}")).await.expect("it leads");
            let put = Change::Txn(Txn::of(Put::new("large", vec![7; 1_000_000])));
            if let Err(error) = space.change(put).await {
                return error.to_string();
            }
        }
        panic!("only the leader's memory counts");
    });
    assert!(refusal.contains("`key_memory`"), "{refusal}");
    assert!(cluster.command("status").expect("it leads").contains("danger: node 1: its keys"));
}

#[test]
fn deleting_a_runaway_log_frees_the_segments_behind_older_records() {
    let Some(small) = start([80, 88, 128], loggos) else { return };
    let (cluster, client) = (&small.cluster, small.cluster.client());
    let kept = client.of_log(client.create_log(&LogConfig::named("kept")).expect("it leads"));
    // These fill several segments completely.
    (0..120).for_each(|number| _ = kept.append(&[vec![number; 100_000]]).expect("there is room"));
    flood(cluster);
    wait_for("the trim is chosen", || client.trim_all(None).ok());
    wait_for("all have room", || cluster.command("status --check healthy").ok());
    client.append(&[record(0)]).expect("appends work");
    let records = read_log(&cluster.nodes[0].address, kept.log());
    assert!(records.into_iter().eq((0..120).map(|number| vec![number; 100_000])));
}
