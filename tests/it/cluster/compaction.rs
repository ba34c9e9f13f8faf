//! Segment compaction with real processes: a few old records occupy only their own space, and stay
//! unchanged across crashes and on a member that was down.

use loggos_client::{LogConfig, LogId, NewRecord, Position};

use crate::harness::segments::{append, check_records, read_own, segments};
use crate::harness::{Cluster, run, wait_for};

const FLAGS: [&str; 4] = ["--compaction-slack-bytes", "0", "--held-bytes", "0"];
const LOGS: usize = 20;
/// Records of a megabyte in each round: ten segments.
const ROUND_RECORDS: u64 = 40;
/// Segments that stay: the least slack, the kept records, behind the older checkpoint, spares.
const SEGMENTS_LEFT_MAX: usize = 14;

/// Everything that a reader gets of the logs at one node.
fn contents(cluster: &Cluster, index: usize, logs: &[LogId]) -> Vec<Vec<String>> {
    let of_log = |log: &LogId| {
        let read = read_own(cluster, index, *log, 0).expect("its records are kept");
        read.iter().map(|record| format!("{record:?}")).collect()
    };
    logs.iter().map(of_log).collect()
}

#[test]
fn old_records_pin_no_segments() {
    let mut cluster = Cluster::start_with(3, &["--segment-bytes", "4194304"], &FLAGS);
    let client = cluster.client();
    let create = |number| client.create_log(&LogConfig::named(&format!("kept-{number}")));
    let logs: Vec<LogId> = (0..LOGS).map(|number| create(number).expect("it leads")).collect();
    for round in 0..3 {
        for log in &logs {
            let record = NewRecord::new(format!("{round} of {log}")).with_key(vec![round as u8]);
            client.of_log(*log).append(&[record]).expect("a quorum runs");
        }
        let away = cluster.wait_for_leader();
        let expected = contents(&cluster, away, &logs);
        assert!(expected.iter().all(|records| records.len() as u64 == round + 1), "{expected:?}");
        let pinned = cluster.nodes[away].status().expect("it runs").applied;
        cluster.kill_node(away);
        let tail = (round + 1) * ROUND_RECORDS;
        append(&cluster, round * ROUND_RECORDS..tail);
        client.trim(Position(tail - 1), None).expect("a quorum runs");
        let is_compacted = |cluster: &Cluster, index: usize| {
            let node = &cluster.nodes[index];
            let status = node.status().filter(|status| status.snapshot.is_none());
            status.is_some_and(|status| status.trimmed > pinned && !status.compaction.running)
                && segments(&node.data) <= SEGMENTS_LEFT_MAX
        };
        wait_for("the others have dropped the slots of the old records", || {
            (1..3).all(|next| is_compacted(&cluster, (away + next) % 3)).then_some(())
        });
        cluster.start_node_with(away, &FLAGS);
        cluster.wait_until_equal();
        wait_for("it has its snapshot", || {
            let status = cluster.nodes[away].status()?;
            (status.first_needed > pinned && status.snapshot.is_none()).then_some(())
        });
        for index in 0..3 {
            assert_eq!(contents(&cluster, index, &logs), expected, "round {round}, node {index}");
            check_records(&cluster, index, tail - 1..tail);
        }
    }
    (0..3).for_each(|index| cluster.kill_node(index));
    for node in &cluster.nodes {
        let inspected = run(&["inspect", node.data.to_str().expect("the path is UTF-8")]);
        assert!(inspected.status.success(), "{inspected:?}");
    }
}
