//! Disks that are full on every node: a retention is enough to make a cluster of real processes
//! take appends again. Nobody trims a log, deletes a file or restarts a node.
//!
//! Needs root and loop devices, for file systems that are small.

use crate::harness;
use crate::harness::loop_disk::LoopDisk;
use crate::harness::segments::record;
use crate::harness::{Cluster, NodeProcess, run, wait_for};

/// Of each file system, in bytes: about 25 segments of 4 MiB, and what ext4 needs.
const DISK_BYTES: u64 = 128 << 20;
/// So many records of a megabyte fill a disk again.
const APPENDS_AFTER: u64 = 150;

fn is_full(node: &NodeProcess) -> bool {
    node.status().is_some_and(|status| status.disk_full)
}

#[test]
fn retention_heals_full_disks() {
    let made: Result<Vec<LoopDisk>, String> = (0..3).map(|_| LoopDisk::new(DISK_BYTES)).collect();
    // They are dropped after the cluster.
    let disks = match made {
        Ok(disks) => disks,
        Err(why) => {
            harness::skip(&format!("this host permits no small file systems ({why})"));
            return;
        }
    };
    let data = disks.iter().map(|disk| disk.mount().join("node")).collect();
    let mut cluster = Cluster::formatted_on(data, &["--segment-bytes", "4194304"]);
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.wait_for_leader();
    let client = cluster.client();
    let mut appended = 0;
    wait_for("no disk has room", || {
        // A leader with a full disk transfers the leadership while another member has room.
        appended += u64::from(client.append(&[record(appended)]).is_ok());
        cluster.nodes.iter().all(is_full).then_some(())
    });
    assert!(appended > 50, "{appended} records");

    let targets = cluster.targets();
    let set = ["log", "set", "default", "--retention-records", "10", "--target", &targets];
    wait_for("the retention is taken on full disks", || run(&set).status.success().then_some(()));
    wait_for("every node has room", || (!cluster.nodes.iter().any(is_full)).then_some(()));
    // The retention goes on to make room.
    for number in 0..APPENDS_AFTER {
        wait_for("appends go on", || client.append(&[record(number)]).ok());
    }
}
