//! Segment compaction has moved records to slots that no survivor holds, but a survivor that was
//! behind still has the originals.

use loggos_client::{LOST_HEADER, LogConfig, LogId, NewRecord, Position};

use super::recover;
use crate::harness::segments::{append, read_own, segment_numbers};
use crate::harness::{Cluster, free_address, wait_for};

const FLAGS: [&str; 4] = ["--compaction-slack-bytes", "0", "--held-bytes", "0"];
const WITNESS: usize = 2;
/// The learner that has the originals.
const HOLDER: usize = 3;
/// The learner that was down before they were written.
const IGNORANT: usize = 4;
const RECORDS: usize = 3;

struct Disaster {
    cluster: Cluster,
    logs: Vec<LogId>,
    /// The holder's records of each log, with their keys and timestamps.
    expected: Vec<Vec<String>>,
}

fn records(cluster: &Cluster, index: usize, log: LogId) -> Option<Vec<String>> {
    let read = |position| {
        let read = read_own(cluster, index, log, position as u64).ok()?;
        read.iter().next().map(|record| format!("{record:?}"))
    };
    (0..RECORDS).map(read).collect()
}

/// Loses both voters. The witness has the newest state, but not the slots with the copies.
/// The first log has one more record, which no survivor ever held.
fn disaster(learners: &[usize]) -> Disaster {
    let mut cluster = Cluster::formatted_with(2, &["--segment-bytes", "4194304"]);
    (0..2).for_each(|index| cluster.start_node_with(index, &FLAGS));
    for role in ["witness"].into_iter().chain(learners.iter().map(|_| "learner")) {
        let address = free_address();
        let index = cluster.format_newcomer(address.clone());
        cluster.start_node_with(index, &FLAGS);
        cluster.command(&format!("member add {}={address} --{role}", index + 1)).unwrap();
    }
    if learners.contains(&IGNORANT) {
        cluster.store_chosen_watermark();
        cluster.kill_node(IGNORANT);
    }
    let client = cluster.client();
    let create = |number| client.create_log(&LogConfig::named(&format!("kept-{number}"))).unwrap();
    let logs = Vec::from_iter((0..5).map(create));
    for round in 0..RECORDS {
        for log in &logs {
            let record = NewRecord::new(format!("{round} of {log}")).with_key(vec![round as u8]);
            client.of_log(*log).append(&[record]).unwrap();
        }
    }
    // These fill the segment of the originals, and show the holder that the originals are chosen.
    append(&cluster, 0..10);
    let written = client.status().unwrap().chosen;
    wait_for("the holder has written them", || {
        cluster.nodes[HOLDER].status().filter(|of| of.durable.min(of.applied) >= written)
    });
    let expected = logs.iter().map(|log| records(&cluster, HOLDER, *log).unwrap()).collect();
    [HOLDER, WITNESS].into_iter().for_each(|index| cluster.kill_node(index));
    client.of_log(logs[0]).append(&["only the voters had this"]).unwrap();
    let last = client.status().unwrap().chosen;

    append(&cluster, 10..50);
    client.trim(Position(50), None).unwrap();
    wait_for("compaction has moved the records", || {
        let has_moved =
            |index: usize| cluster.nodes[index].status().is_some_and(|of| of.trimmed > last);
        (0..2).all(has_moved).then_some(())
    });
    // A leader sends its latest slots to a member that returns, but its successor sends only those
    // that it does not know to be chosen.
    (0..3).for_each(|number| _ = cluster.command(&format!("log create later-{number}")).unwrap());
    // A witness fetches no records until it has heard from every voter.
    let leader = cluster.wait_for_leader();
    cluster.kill_node(leader);
    cluster.start_node_with(WITNESS, &FLAGS);
    cluster.nodes[WITNESS].wait_for_log("a snapshot is installed");
    [1 - leader, WITNESS].into_iter().for_each(|index| cluster.kill_node(index));

    let survivors = [WITNESS].iter().chain(learners).map(|index| (index + 1).to_string());
    let flags =
        format!("--abandon-members 1,2 --survivors {}", Vec::from_iter(survivors).join(","));
    let report = recover(&cluster, WITNESS, &flags).unwrap();
    let flags = format!("{flags} --cluster-id {}", report["cluster_id"].as_str().unwrap());
    learners.iter().for_each(|index| _ = recover(&cluster, *index, &flags).unwrap());
    Disaster { cluster, logs, expected }
}

impl Disaster {
    /// Waits for the status to print the command that abandons records, and checks what it lists.
    fn abandon_command(&self) -> String {
        let status = wait_for("the status names the lost records", || {
            let status = self.cluster.command("status").unwrap_or_else(|why| why);
            status.contains("with: loggos ").then_some(status)
        });
        let of_kept = Vec::from_iter(
            status.lines().filter(|line| line.starts_with("  slot ") && line.contains("kept-")),
        );
        let is_right = matches!(of_kept[..], [line] if line.contains("3 to 3 of the log \"kept-0"));
        assert!(is_right, "{status}");
        status.split_once("with: loggos ").unwrap().1.lines().next().unwrap().to_owned()
    }

    /// Checks the records at a member, once the holder has removed the segment of the originals.
    fn check_restored(&self, index: usize) {
        wait_for("the originals are gone", || {
            let is_whole = self.cluster.nodes[index].status()?.snapshot.is_none();
            let oldest = segment_numbers(&self.cluster.nodes[HOLDER].data).into_iter().min()?;
            (is_whole && oldest > 1).then_some(())
        });
        for (log, expected) in self.logs.iter().zip(&self.expected) {
            assert_eq!(records(&self.cluster, index, *log).as_ref(), Some(expected));
        }
        let read = read_own(&self.cluster, index, self.logs[0], RECORDS as u64).unwrap();
        assert!(read.iter().next().unwrap().headers.get(LOST_HEADER).is_some());
    }
}

#[test]
fn learner_beside_a_witness_keeps_its_records_across_a_restart() {
    let mut disaster = disaster(&[HOLDER]);
    let cluster = &mut disaster.cluster;
    [WITNESS, HOLDER].into_iter().for_each(|index| cluster.start_node_with(index, &FLAGS));
    cluster.nodes[HOLDER].wait_for_log("a snapshot is installed");
    cluster.kill_node(HOLDER);
    cluster.start_node_with(HOLDER, &FLAGS);
    // New checkpoints would free the originals if nothing kept them.
    append(cluster, 50..80);

    disaster.cluster.command(&disaster.abandon_command()).unwrap();
    disaster.check_restored(HOLDER);
}

#[test]
fn survivor_with_older_copies_takes_the_lead_to_restore_them() {
    let mut disaster = disaster(&[HOLDER, IGNORANT]);
    let cluster = &mut disaster.cluster;
    [WITNESS, HOLDER].into_iter().for_each(|index| cluster.start_node_with(index, &FLAGS));
    cluster.start_node_with(IGNORANT, &[&FLAGS[..], &["--priority", "255"]].concat());
    wait_for("the survivors are the members", || {
        (cluster.nodes[cluster.leader()?].status()?.members.len() == 3).then_some(())
    });
    cluster.command(&format!("transfer-leader --to {}", IGNORANT + 1)).unwrap();

    disaster.cluster.command(&disaster.abandon_command()).unwrap();
    [HOLDER, IGNORANT].into_iter().for_each(|index| disaster.check_restored(index));
}
