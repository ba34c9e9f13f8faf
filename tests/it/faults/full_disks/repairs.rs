//! A replica is replaced while another voter has a full disk, and is far behind.

use super::{OnSmallDisks, is_full, unequal};
use crate::harness::segments::{append, check_records};
use crate::harness::{Cluster, free_address, loggos, wait_for};

const RECORDS: u64 = 55;

/// Node 1 is full, and lacks more records than its reserve could hold.
fn beside_a_full_voter(is_placed: bool) -> Option<OnSmallDisks> {
    let small = unequal::start([56, 160, 160], loggos)?;
    if is_placed {
        let turn_on = "cluster set --replicas 3 --groups 1";
        wait_for("placement is on", || small.cluster.command(turn_on).ok());
    }
    append(&small.cluster, 0..RECORDS);
    wait_for("the small disk is full", || is_full(&small.cluster.nodes[0]).then_some(()));
    Some(small)
}

/// The node at `index` must be part of the quorum, and have every record.
fn check_repaired(cluster: &Cluster, index: usize) {
    let client = cluster.client();
    wait_for("appends resume", || client.append(&["more"]).ok());
    wait_for("it has applied them", || {
        cluster.nodes[index].status().filter(|of| of.tail > RECORDS)
    });
    check_records(cluster, index, 0..RECORDS);
    assert!(is_full(&cluster.nodes[0]));
}

#[test]
fn member_is_replaced() {
    let Some(OnSmallDisks { cluster, .. }) = &mut beside_a_full_voter(false) else { return };
    cluster.kill_node(1);
    let index = cluster.format_newcomer(free_address());
    cluster.start_node(index);
    wait_for("the newcomer answers", || cluster.nodes[index].status());
    let replace = format!("member replace 2 --with 4={}", cluster.nodes[index].address);
    cluster.command(&replace).unwrap();
    check_repaired(cluster, index);
}

#[test]
fn lost_folder_is_rebuilt_without_a_spare_host() {
    let Some(OnSmallDisks { cluster, .. }) = &mut beside_a_full_voter(true) else { return };
    // In the second round, the leader knows of no other voter that holds the epoch.
    for stopped in [1..2, 1..3] {
        stopped.clone().for_each(|index| cluster.kill_node(index));
        std::fs::remove_dir_all(cluster.nodes[1].data.join("group-0000")).unwrap();
        stopped.for_each(|index| cluster.start_node(index));
        check_repaired(cluster, 1);
    }
}

#[test]
fn move_does_not_wait_for_the_full_voter() {
    let Some(OnSmallDisks { cluster, .. }) = &mut beside_a_full_voter(true) else { return };
    // Otherwise the full node's replica would move to the new node first.
    cluster.command("cluster set --moves off").unwrap();
    cluster.join();
    wait_for("the replica has moved", || cluster.command("group move 0 --from 2 --to 4").ok());
    wait_for("the old copy is deleted", || (cluster.files_of(1, 0) == 0).then_some(()));
    check_repaired(cluster, 3);
}
