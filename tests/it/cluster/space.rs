//! Trimming frees disk space, with real processes: on every node, across restarts, but not while a
//! member that is down may still ask for what it has missed.

use loggos_client::{Position, ReadOptions};

use crate::harness;
use crate::harness::segments::{append, record, segments};
use crate::harness::{Cluster, wait_for};

const SEGMENT_BYTES: u64 = 4 << 20;
/// Segments that stay: with the records that are kept, behind the older checkpoint, and spare ones.
const SEGMENTS_LEFT_MAX: usize = 14;

#[test]
fn trimming_frees_disk_space() {
    // The records of an audit log would keep their segments until a compaction moves them.
    harness::secure::choose(None);
    let segment_bytes = SEGMENT_BYTES.to_string();
    let flags = ["--segment-bytes", &segment_bytes];
    let mut cluster = Cluster::formatted_with(3, &flags);
    // Batches of this size are also what zero-copy sends are for.
    (0..3).for_each(|index| cluster.start_node_with(index, &["--zero-copy-send"]));
    append(&cluster, 0..100);
    // Only a quorum has stored the appends so far.
    wait_for("every node has filled its segments", || {
        cluster.nodes.iter().all(|node| segments(&node.data) >= 25).then_some(())
    });

    assert_eq!(cluster.client().trim(Position(95), None).expect("it leads"), Position(95));
    wait_for("every node has removed segments", || {
        let mut counts = cluster.nodes.iter().map(|node| segments(&node.data));
        counts.all(|count| count <= SEGMENTS_LEFT_MAX).then_some(())
    });
    cluster.kill_and_restart_all();
    let client = cluster.client();
    for number in 95..100 {
        let read = client.read(Position(number), ReadOptions::default()).expect("it is kept");
        let found = read.iter().next().expect("at least one record");
        assert!(found.position == Position(number) && found.bytes == record(number));
    }
    client.read(Position(94), ReadOptions::default()).expect_err("it was trimmed");

    // A member that is down may ask for what it has missed.
    let away = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill_node(away);
    append(&cluster, 100..200);
    cluster.client().trim(Position(200), None).expect("a quorum runs");
    let leader = cluster.wait_for_leader();
    wait_for("the leader says who keeps the space in use", || {
        let held = cluster.nodes[leader].status()?.space_held?;
        (held.by == cluster.nodes[away].id).then_some(())
    });
    assert!(segments(&cluster.nodes[leader].data) >= 25);
    cluster.start_node(away);
    wait_for("every node has removed segments again", || {
        let mut counts = cluster.nodes.iter().map(|node| segments(&node.data));
        counts.all(|count| count <= SEGMENTS_LEFT_MAX).then_some(())
    });
    cluster.wait_until_equal();
}
