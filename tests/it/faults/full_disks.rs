//! Disks that are full on every node of a cluster of real processes, because of its own appends or
//! another program's file. Retention or a trim lets it accept appends again, without deleting files
//! manually.
//!
//! Needs root and loop devices, for small file systems.

mod compacted;
mod repairs;
mod transactions;
mod unequal;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;

use loggos_client::{Position, ReadLevel};

use crate::harness;
use crate::harness::loop_disk::LoopDisk;
use crate::harness::segments::{append, check_records, record, segment_numbers, segment_path};
use crate::harness::{Cluster, NodeProcess, run, wait_for};

/// Of each file system, in bytes: about 25 segments of 4 MiB, and what ext4 needs.
const DISK_BYTES: u64 = 128 << 20;
/// So many records of a megabyte fill a disk again.
const APPENDS_AFTER: u64 = 150;

fn is_full(node: &NodeProcess) -> bool {
    node.status().is_some_and(|status| status.disk_full)
}

/// A running cluster with a file system for each node.
struct OnSmallDisks {
    cluster: Cluster,
    /// They are dropped after the cluster.
    disks: Vec<LoopDisk>,
}

impl OnSmallDisks {
    fn start(nodes: usize, bytes: u64) -> Option<OnSmallDisks> {
        let mut small = OnSmallDisks::formatted(&vec![bytes; nodes])?;
        (0..nodes).for_each(|index| small.cluster.start_node(index));
        small.cluster.wait_for_leader();
        Some(small)
    }

    fn formatted(sizes: &[u64]) -> Option<OnSmallDisks> {
        let made: Result<Vec<LoopDisk>, _> = sizes.iter().copied().map(LoopDisk::new).collect();
        let skip = |why| harness::skip(&format!("this host permits no small file systems ({why})"));
        let disks = made.map_err(skip).ok()?;
        let data = disks.iter().map(|disk| disk.mount().join("node")).collect();
        let cluster = Cluster::formatted_on(data, &["--segment-bytes", "4194304"]);
        Some(OnSmallDisks { cluster, disks })
    }

    /// Another program takes every free block.
    fn take_free_space(&self) {
        for disk in &self.disks {
            let other = File::options().create(true).append(true).open(disk.mount().join("other"));
            let mut other = other.expect("it needs no block yet");
            for size in [1 << 20, 1024, 1024] {
                while other.write_all(&vec![1; size]).is_ok() {}
                // The file system gives back what it had set aside for delayed writes.
                other.sync_all().expect("it can be flushed");
            }
        }
    }

    /// Appends until a majority is full. Returns how many appends were taken.
    fn fill(&self) -> u64 {
        let (client, mut appended) = (self.cluster.client(), 0);
        wait_for("no quorum has room", || {
            // A leader with a full disk transfers the leadership while another member has room.
            appended += u64::from(client.append(&[record(appended)]).is_ok());
            let nodes = &self.cluster.nodes;
            (nodes.iter().filter(|node| is_full(node)).count() > nodes.len() / 2).then_some(())
        });
        appended
    }
}

#[test]
fn node_starts_after_a_torn_write_on_a_disk_that_another_file_has_filled() {
    let Some(mut small) = OnSmallDisks::start(1, DISK_BYTES / 2) else { return };
    append(&small.cluster, 0..1);
    small.cluster.kill_node(0);
    small.take_free_space();
    let data = &small.cluster.nodes[0].data;
    let first = segment_numbers(data).into_iter().min().expect("it has a log");
    let segment = segment_path(data, first);
    let used = std::fs::read(&segment).expect("it is there").iter().rposition(|byte| *byte != 0);
    // One sector behind the end of the log is what a power cut may leave.
    let torn_at = used.expect("it has entries").next_multiple_of(4096) as u64 + 512;
    let segment = File::options().write(true).open(segment).expect("it is there");
    segment.write_all_at(&[7; 512], torn_at).expect("the block exists");

    small.cluster.start_node(0);
    small.cluster.wait_for_leader();
    assert!(small.cluster.nodes[0].log().contains("a torn write"));
    // The new leader has to choose the record again before a local read can see it.
    assert_eq!(small.cluster.client().tail(ReadLevel::ReadIndex), Ok(Position(1)));
    check_records(&small.cluster, 0, 0..1);
}

#[test]
fn recover_changes_no_survivor_while_one_has_no_space() {
    let Some(mut small) = OnSmallDisks::start(3, DISK_BYTES / 2) else { return };
    (0..3).for_each(|index| small.cluster.kill_node(index));
    small.take_free_space();
    std::fs::remove_file(small.disks[0].mount().join("other")).expect("it is there");
    let [first, second] = [0, 1].map(|index| small.cluster.nodes[index].data.to_str().unwrap());
    let founding = || std::fs::read(format!("{first}/founding.toml")).expect("it is there");
    let before = founding();
    let output = run(&["recover", "--data", first, "--data", second, "--abandon-members", "3"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("free 1 MiB"), "{said}");
    assert_eq!(founding(), before);
}

#[test]
fn placement_is_not_turned_on_without_space_for_its_map() {
    let Some(small) = OnSmallDisks::start(3, DISK_BYTES / 2) else { return };
    small.fill();
    let refusal = small.cluster.command("cluster set --replicas 3").unwrap_err();
    assert!(refusal.contains("placement needs space for its map"), "{refusal}");
    assert!(small.cluster.command("host list").unwrap_err().contains("placement is off"));
}

#[test]
fn trim_heals_disks_that_another_file_has_filled_also_after_a_restart() {
    let Some(mut small) = OnSmallDisks::start(3, DISK_BYTES) else { return };
    append(&small.cluster, 0..45);
    small.take_free_space();
    small.fill();
    let follower = (small.cluster.wait_for_leader() + 1) % 3;
    small.cluster.kill_node(follower);
    small.cluster.start_node(follower);
    let cluster = &small.cluster;
    wait_for("the status says why appends wait", || {
        cluster.command("status").ok().filter(|text| text.contains("because disks are full"))
    });

    let client = cluster.client();
    wait_for("the trim is taken", || client.trim(Position(44), None).ok());
    wait_for("every node has room", || (!cluster.nodes.iter().any(is_full)).then_some(()));
    for number in 0..10 {
        wait_for("appends go on", || client.append(&[record(number)]).ok());
    }
    cluster.wait_until_equal();
    check_records(cluster, follower, 44..45);
}

#[test]
fn retention_heals_full_disks() {
    let Some(small) = OnSmallDisks::start(3, DISK_BYTES) else { return };
    let (cluster, appended) = (&small.cluster, small.fill());
    assert!(appended > 50, "{appended} records");

    let client = cluster.client();
    let targets = cluster.targets();
    let set = ["log", "set", "default", "--retention-records", "10", "--yes", "--target", &targets];
    wait_for("the retention is taken on full disks", || run(&set).status.success().then_some(()));
    wait_for("every node has room", || (!cluster.nodes.iter().any(is_full)).then_some(()));
    // The retention goes on to make room.
    for number in 0..APPENDS_AFTER {
        wait_for("appends go on", || client.append(&[record(number)]).ok());
    }
}
