//! Segment compaction has moved records to slots that no survivor holds, but a survivor that was
//! behind still has the originals.

use loggos_client::{LOST_HEADER, LogConfig, LogId, NewRecord, Position};

use super::recover;
use crate::harness::loop_disk::LoopDisk;
use crate::harness::segments::{read_own, record, segment_numbers};
use crate::harness::{Cluster, run, skip, stdout, wait_for};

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

/// Starts two voters, the witness and these learners. The holder's directory may be on `disk`.
fn members(learners: &[usize], disk: Option<&LoopDisk>) -> Cluster {
    let mut cluster = Cluster::formatted_with(2, &["--segment-bytes", "4194304"]);
    (0..2).for_each(|index| cluster.start_node_with(index, &FLAGS));
    let targets = cluster.targets();
    for role in ["witness"].into_iter().chain(learners.iter().map(|_| "learner")) {
        let index = cluster.add_node();
        let node = &mut cluster.nodes[index];
        if let Some(disk) = disk.filter(|_| index == HOLDER) {
            node.data = disk.mount().join("node");
        }
        let (path, address) = (node.data.to_str().unwrap(), node.address.clone());
        stdout(&run(&["format", "--data", path, "--join", &targets, "--address", &address]));
        cluster.start_node_with(index, &FLAGS);
        cluster.command(&format!("member add {}={address} --{role}", index + 1)).unwrap();
    }
    if learners.contains(&IGNORANT) {
        cluster.store_chosen_watermark();
        cluster.kill_node(IGNORANT);
    }
    cluster
}

fn create_logs(cluster: &Cluster, count: usize) -> Vec<LogId> {
    let client = cluster.client();
    let create = |number| client.create_log(&LogConfig::named(&format!("kept-{number}"))).unwrap();
    (0..count).map(create).collect()
}

fn append_megabytes(cluster: &Cluster, count: u64) -> Position {
    let client = cluster.client();
    (0..count).map(|number| client.append(&[record(number)]).unwrap().first).max().unwrap()
}

/// Stops the holder once it has the records so far, and the witness with it.
fn stop_survivors(cluster: &mut Cluster) {
    let written = cluster.client().status().unwrap().chosen;
    // These show the holder that the records are chosen, and fill their segment.
    append_megabytes(cluster, 5);
    wait_for("the holder has written them", || {
        cluster.nodes[HOLDER].status().filter(|of| of.durable.min(of.applied) > written)
    });
    [HOLDER, WITNESS].into_iter().for_each(|index| cluster.kill_node(index));
}

/// Five small logs, of which the last was compacted by key while the holder was running. The first
/// has one more record, which no survivor ever held.
fn disaster(learners: &[usize]) -> Disaster {
    let mut cluster = members(learners, None);
    let (client, logs) = (cluster.client(), create_logs(&cluster, 5));
    for round in 0..RECORDS {
        for log in &logs {
            let record =
                NewRecord::new(format!("{round} of {log}")).with_key(vec![round as u8 / 2]);
            client.of_log(*log).append(&[record]).unwrap();
        }
    }
    cluster.command("log set kept-4 --compact --compaction-lag-min 0").unwrap();
    wait_for("the first record has been replaced", || {
        records(&cluster, HOLDER, logs[4]).filter(|records| records[0] == records[1])
    });
    let expected = logs.iter().map(|log| records(&cluster, HOLDER, *log).unwrap()).collect();
    stop_survivors(&mut cluster);
    client.of_log(logs[0]).append(&["only the voters had this"]).unwrap();
    lose_voters(&mut cluster, learners);
    Disaster { cluster, logs, expected }
}

/// Loses both voters, and recovers the others. The witness has the newest state, but not the slots
/// to which compaction has moved the records.
fn lose_voters(cluster: &mut Cluster, learners: &[usize]) {
    let client = cluster.client();
    let last = client.status().unwrap().chosen;
    wait_for("compaction has moved the records", || {
        client.trim(append_megabytes(cluster, 10).plus(1), None).unwrap();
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
    let report = recover(cluster, WITNESS, &flags).unwrap();
    let flags = format!("{flags} --cluster-id {}", report["cluster_id"].as_str().unwrap());
    learners.iter().for_each(|index| _ = recover(cluster, *index, &flags).unwrap());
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
    append_megabytes(cluster, 30);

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

#[test]
fn records_are_restored_on_a_disk_that_cannot_hold_them_twice() {
    restore_on_a_small_disk(&[HOLDER], |_| {}, start_holder);
}

#[test]
fn records_are_restored_on_a_small_disk_at_the_highest_feature_level() {
    let finalize = |cluster: &Cluster| _ = cluster.command("cluster upgrade --finalize").unwrap();
    restore_on_a_small_disk(&[HOLDER], finalize, start_holder);
}

#[test]
fn records_are_restored_after_clients_have_filled_the_disk() {
    let start = |cluster: &mut Cluster| {
        start_holder(cluster);
        fill_holder(cluster);
        cluster.kill_node(HOLDER);
        cluster.start_node_with(HOLDER, &FLAGS);
    };
    restore_on_a_small_disk(&[HOLDER], |_| {}, start);
}

#[test]
fn full_survivor_takes_the_lead_from_one_with_room_to_restore_its_records() {
    let start = |cluster: &mut Cluster| {
        // The other survivor wins the first election, and leads for ten of its timeouts.
        for (index, timeout) in [(IGNORANT, "700"), (HOLDER, "3000")] {
            cluster
                .start_node_with(index, &[&FLAGS[..], &["--election-timeout", timeout]].concat());
        }
        cluster.nodes[HOLDER].wait_for_log("a snapshot is installed");
        fill_holder(cluster);
    };
    restore_on_a_small_disk(&[HOLDER, IGNORANT], |_| {}, start);
}

fn start_holder(cluster: &mut Cluster) {
    cluster.start_node_with(HOLDER, &FLAGS);
    cluster.nodes[HOLDER].wait_for_log("a snapshot is installed");
}

fn fill_holder(cluster: &Cluster) {
    let client = cluster.client();
    while !cluster.nodes[HOLDER].status().unwrap().disk_full {
        // The append that finds the disk full may fail.
        _ = client.append(&[record(0)]);
    }
}

/// The logs share every segment, so restoring them one after another would free nothing.
fn restore_on_a_small_disk(learners: &[usize], prepare: fn(&Cluster), start: fn(&mut Cluster)) {
    const ROUNDS: u8 = 30;
    let disk = match LoopDisk::new(150 << 20) {
        Ok(disk) => disk,
        Err(why) => return skip(&format!("this host permits no small file systems ({why})")),
    };
    let mut cluster = members(learners, Some(&disk));
    prepare(&cluster);
    let (client, logs) = (cluster.client(), create_logs(&cluster, 20));
    let body = |round: u8| vec![round; 100_000];
    for round in 0..ROUNDS {
        logs.iter().for_each(|log| _ = client.of_log(*log).append(&[body(round)]).unwrap());
    }
    stop_survivors(&mut cluster);
    lose_voters(&mut cluster, learners);
    cluster.start_node_with(WITNESS, &FLAGS);
    start(&mut cluster);

    wait_for("the records are restored", || {
        // With tokens, the latest records of the audit log are lost.
        let status = cluster.command("status").unwrap_or_else(|why| why);
        if let Some((_, command)) = status.split_once("with: loggos ") {
            _ = cluster.command(command.lines().next()?);
        }
        cluster.nodes[HOLDER].status().filter(|of| of.snapshot.is_none())
    });
    for (log, round) in logs.iter().flat_map(|log| (0..ROUNDS).map(move |round| (*log, round))) {
        let read = read_own(&cluster, HOLDER, log, round.into()).unwrap();
        assert!(*read.iter().next().unwrap().bytes == body(round), "record {round} of {log}");
    }
}
