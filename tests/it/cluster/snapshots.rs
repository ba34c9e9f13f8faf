//! Snapshots with real processes: a member stays down until its peers have dropped the slots that
//! it missed, then receives a snapshot and becomes a full member again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_client::{LogId, Position, ReadLevel};

use crate::harness::segments::{append, check_records, read_own, segments};
use crate::harness::{Cluster, format_node_with, free_address, run, wait_for};

const SEGMENT_BYTES: &str = "4194304";
const HELD_SEGMENTS: usize = 2;
const HELD_BYTES: [&str; 2] = ["--held-bytes", "8388608"];
/// Segments that stay: those that are held, the kept records, behind the older checkpoint, spares.
const SEGMENTS_LEFT_MAX: usize = 14 + HELD_SEGMENTS;

#[test]
fn member_that_was_away_for_long_gets_a_snapshot() {
    let mut cluster = Cluster::start_with(3, &["--segment-bytes", SEGMENT_BYTES], &HELD_BYTES);
    append(&cluster, 0..10);
    cluster.wait_until_equal();
    let away = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill_node(away);
    append(&cluster, 10..110);
    assert_eq!(cluster.client().trim(Position(90), None).expect("it leads"), Position(90));
    let others = [(away + 1) % 3, (away + 2) % 3];
    wait_for("the others remove more than they hold for the one that is away", || {
        let counts = others.map(|index| segments(&cluster.nodes[index].data));
        counts.iter().all(|count| *count <= SEGMENTS_LEFT_MAX).then_some(())
    });

    cluster.start_node_with(away, &HELD_BYTES);
    append(&cluster, 110..115);
    cluster.wait_until_equal();
    wait_for("it has every kept record", || {
        cluster.nodes[away].status()?.snapshot.is_none().then_some(())
    });
    assert!(cluster.nodes[away].log().contains("a snapshot is installed"));
    check_records(&cluster, away, 90..115);

    // It goes on from there after a crash, and can lead.
    cluster.kill_node(away);
    cluster.start_node_with(away, &HELD_BYTES);
    cluster.wait_until_equal();
    check_records(&cluster, away, 90..115);
    let id = cluster.nodes[away].id.to_string();
    wait_for("it leads", || {
        run(&["transfer-leader", "--to", &id, "--target", &cluster.targets()]);
        (cluster.leader() == Some(away)).then_some(())
    });
    append(&cluster, 115..120);
    cluster.wait_until_equal();
    (0..3).for_each(|index| check_records(&cluster, index, 90..120));

    // Another directory under the same id is refused: it gets no snapshot.
    cluster.kill_node(away);
    let data = cluster.nodes[away].data.clone();
    std::fs::remove_dir_all(&data).expect("the node does not run");
    let members: Vec<String> =
        cluster.nodes.iter().map(|node| format!("{}={}", node.id, node.address)).collect();
    let flags = ["--segment-bytes", SEGMENT_BYTES];
    format_node_with(&data, "test", cluster.nodes[away].id, &members.join(","), &flags);
    cluster.start_node_with(away, &HELD_BYTES);
    wait_for("the others refuse it", || {
        let status = cluster.nodes[others[0]].status()?;
        let member = status.members.iter().find(|member| member.id == cluster.nodes[away].id)?;
        member.refused.as_ref().map(drop)
    });
    let wiped = wait_for("it answers", || cluster.nodes[away].status());
    assert_eq!((wiped.applied, wiped.snapshot), (0, None));
}

/// A slot with records of thousands of logs has a large layout: about 12 bytes for each record.
#[test]
fn checkpoints_of_a_newcomer_do_not_grow_with_the_slots_that_it_fetches() {
    const RECORDS_MIN: u64 = 2_400_000;
    /// The table of layouts, the state, and the index of the open segments.
    const CHECKPOINT_BYTES_MAX: u64 = 21 << 20;
    let mut cluster = Cluster::start_with(1, &["--segment-bytes", SEGMENT_BYTES], &[]);
    append(&cluster, 0..20);
    let client = cluster.client();
    client.trim(Position(20), None).expect("it leads");
    wait_for("the first slots are gone", || (cluster.nodes[0].status()?.trimmed > 0).then_some(()));
    let logs = || client.list_logs(ReadLevel::ReadIndex).expect("it leads");
    while logs().iter().map(|log| log.tail).sum::<u64>() < RECORDS_MIN {
        // Each run would leave its sessions in the state, and a slower host needs more runs.
        let load = "bench --no-sessions --logs 4000 --record-bytes 32 --inflight 4096 \
                    --duration 2 --warmup 0";
        cluster.command(load).expect("it leads");
    }

    let new = cluster.format_newcomer(free_address());
    cluster.start_node(new);
    wait_for("the newcomer answers", || cluster.nodes[new].status());
    let (folder, is_added) = (cluster.nodes[new].data.join("group-0000"), AtomicBool::new(false));
    let (added, largest) = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            let mut largest = 0;
            while !is_added.load(Ordering::Relaxed) {
                let size = folder.join("checkpoint-0").metadata().map_or(0, |file| file.len());
                largest = largest.max(size);
                std::thread::sleep(Duration::from_millis(10));
            }
            largest
        });
        let added =
            cluster.command(&format!("member add 2={} --wait 100", cluster.nodes[new].address));
        is_added.store(true, Ordering::Relaxed);
        (added, watcher.join().expect("it only looks"))
    });
    added.expect("it catches up");
    assert!((1..=CHECKPOINT_BYTES_MAX).contains(&largest), "{largest}");
    let [old_segments, new_segments] = [0, new].map(|index| segments(&cluster.nodes[index].data));
    assert!(new_segments <= 2 * old_segments, "{new_segments} segments for {old_segments}");

    cluster.kill_node(new);
    cluster.start_node(new);
    cluster.wait_until_equal();
    for log in logs().iter().filter(|log| log.first < log.tail).step_by(500) {
        assert!(!read_own(&cluster, new, LogId(log.log), 0).expect("it has all").is_empty());
    }
}
