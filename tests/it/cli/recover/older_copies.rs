//! Segment compaction has moved records to slots that no survivor holds, but a survivor that was
//! behind still has the originals.

use std::ops::Range;
use std::time::Duration;

use loggos_client::{
    ClientError, ErrorCode, LOST_HEADER, LogConfig, LogId, NewRecord, NodeId, Position,
};
use loggos_protocol::LimitStatus;

use super::recover;
use crate::harness::loop_disk::LoopDisk;
use crate::harness::segments::{
    flip, flip_record, flip_record_in, read_own, record, segment_numbers, segment_path,
};
use crate::harness::{Cluster, run, skip, stdout, wait_for};

const FLAGS: [&str; 4] = ["--compaction-slack-bytes", "0", "--held-bytes", "0"];
const SCRUB: [&str; 2] = ["--scrub-days", "0.00002"];
const WITNESS: usize = 2;
/// The learner that has the originals.
const HOLDER: usize = 3;
/// The learner that was down before they were written.
const IGNORANT: usize = 4;
const RECORDS: usize = 3;
/// The numbers of records that fill five segments, and that no other log has.
const LARGE_RECORDS: Range<u64> = 1000..1018;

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
    cluster.command("log set kept-4 --yes --compact --compaction-lag-min 0").unwrap();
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
    // A second pass may follow. If it were interrupted, finishing it would need more space.
    wait_for("compaction has ended", || {
        let before = client.status().ok()?.chosen;
        std::thread::sleep(Duration::from_secs(1));
        client.status().ok().filter(|of| of.chosen == before && !of.compaction.running)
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

#[test]
fn full_survivor_gives_way_while_its_copies_wait_for_an_operator() {
    let Some(disk) = small_disk() else { return };
    let (cluster, log) = disaster_with_damage(&[HOLDER, IGNORANT], Some(&disk), &SCRUB);
    wait_for("the holder leads", || cluster.leader().filter(|index| *index == HOLDER));
    fill_holder(&cluster);

    wait_for("the other survivor leads", || cluster.leader().filter(|index| *index == IGNORANT));
    cluster.client().append(&[record(0)]).unwrap();
    assert!(cluster.nodes[HOLDER].status().unwrap().disk_full);
    assert_eq!(older_copies(&cluster), LARGE_RECORDS.end - LARGE_RECORDS.start - 1);

    // A request that is meant for the holder must not reach the leader, which has no copies.
    let lost = wait_for("the leader has lost the records", || {
        cluster.nodes[IGNORANT].status()?.damage.lost.pop()
    });
    let sent = cluster.client().abandon_on_member(NodeId(HOLDER as u16 + 1), lost.slot);
    let is_refused = matches!(sent, Err(ClientError::Server { code: ErrorCode::NotLeader, .. }));
    assert!(is_refused, "{sent:?}");

    let refusal = cluster.command(&format!("log abandon --slots {}", lost.slot)).unwrap_err();
    let (_, advice) = refusal.split_once("its disk is full, so run `loggos ").unwrap();
    cluster.command(advice.split('`').next().unwrap()).unwrap();
    // An operator needs longer than a full leader normally takes to give way.
    std::thread::sleep(Duration::from_secs(4));
    abandon_until_restored(&cluster);
    assert_eq!(lost_numbers(&cluster, log), [LARGE_RECORDS.start]);
}

#[test]
fn unreadable_copy_can_be_abandoned_after_restoring_has_filled_the_disk() {
    let Some(disk) = small_disk() else { return };
    let mut cluster = members(&[HOLDER], Some(&disk));
    let (client, logs) = (cluster.client(), create_logs(&cluster, 2));
    let numbers = LARGE_RECORDS.start + 1..LARGE_RECORDS.start + 61;
    client.of_log(logs[0]).append(&[record(LARGE_RECORDS.start)]).unwrap();
    let large = client.of_log(logs[1]);
    numbers.clone().for_each(|number| _ = large.append(&[record(number)]).unwrap());
    lose_voters_after_a_checkpoint(&mut cluster, &[HOLDER]);
    flip_record(&cluster.nodes[HOLDER].data, LARGE_RECORDS.start);
    cluster.start_node_with(WITNESS, &FLAGS);
    start_holder(&mut cluster);
    wait_for("the disk is full", || cluster.nodes[HOLDER].status().filter(|of| of.disk_full));
    wait_for("the status names the lost record", || advised_command(&cluster));
    wait_for("restoring has stopped", || {
        let before = older_copies(&cluster);
        std::thread::sleep(Duration::from_secs(1));
        (older_copies(&cluster) == before).then_some(())
    });

    abandon_until_restored(&cluster);
    for (position, number) in (0..).zip(numbers) {
        let read = read_own(&cluster, HOLDER, logs[1], position).unwrap();
        assert!(read.iter().next().unwrap().bytes == record(number), "record {number}");
    }
}

#[test]
fn damage_costs_only_the_copies_in_the_damaged_entry_or_segment() {
    const SEGMENT: u64 = 3;
    let (mut cluster, log) = disaster_with_damage(&[HOLDER], None, &SCRUB);
    let holder = &cluster.nodes[HOLDER];
    // New checkpoints drop the old segments' indexes from memory.
    append_megabytes(&cluster, 30);
    let mut expected = numbers_in_segment(&cluster, SEGMENT);
    expected.insert(0, LARGE_RECORDS.start);
    let segment = segment_path(&holder.data, SEGMENT);
    flip(&holder.data, SEGMENT, segment.metadata().unwrap().len() - 1);
    holder.wait_for_log("cannot tell which records the log lacks");
    assert_eq!(advised_command(&cluster), None);

    cluster.kill_node(HOLDER);
    cluster.start_node_with(HOLDER, &FLAGS);
    let left = LARGE_RECORDS.count() - expected.len();
    wait_for("the damaged copies no longer count", || {
        cluster.nodes[HOLDER].status()?;
        (older_copies(&cluster) == left as u64).then_some(())
    });

    abandon_until_restored(&cluster);
    assert_eq!(lost_numbers(&cluster, log), expected);
}

#[test]
fn copy_that_is_unreadable_for_a_while_keeps_its_segment_and_is_restored() {
    let (mut cluster, log) = disaster_of_large_records(&[HOLDER], None);
    let last = numbers_in_segment(&cluster, 2).pop().unwrap();
    flip_record(&cluster.nodes[HOLDER].data, last);
    [WITNESS, HOLDER].into_iter().for_each(|index| cluster.start_node_with(index, &FLAGS));
    let holder = &cluster.nodes[HOLDER];
    let is_listed = || {
        let lost = holder.status()?.damage.lost;
        Some(lost.iter().any(|lost| lost.log == "kept-0"))
    };
    wait_for("the record counts as lost", || is_listed().filter(|is_listed| *is_listed));
    // New checkpoints would free the segment if nothing kept it.
    append_megabytes(&cluster, 30);

    flip_record_in(&holder.data, 2, last);
    wait_for("it was read again", || holder.status().filter(|of| of.damage.unrepaired_slots == 0));
    wait_for("it is no longer listed", || is_listed().filter(|is_listed| !is_listed));
    abandon_until_restored(&cluster);
    assert_eq!(lost_numbers(&cluster, log), [0; 0]);
}

#[test]
fn damage_that_is_found_during_an_abandonment_needs_another_one() {
    const UNNOTICED: u64 = 13;
    let (cluster, log) = disaster_with_damage(&[HOLDER], None, &[]);
    let command = wait_for("the status names the lost records", || advised_command(&cluster));
    flip_record(&cluster.nodes[HOLDER].data, LARGE_RECORDS.start + UNNOTICED);

    let refusal = cluster.command(&command).unwrap_err();
    assert!(refusal.contains("check `loggos status` and retry"), "{refusal}");
    wait_for("the second record is listed, and so was not replaced", || {
        cluster.nodes[HOLDER].status()?.damage.lost.into_iter().find(|lost| lost.first == UNNOTICED)
    });
    abandon_until_restored(&cluster);
    assert_eq!(lost_numbers(&cluster, log), [LARGE_RECORDS.start, LARGE_RECORDS.start + UNNOTICED]);
}

#[test]
fn copies_in_a_segment_that_cannot_be_opened_for_a_while_are_restored() {
    let (mut cluster, log) = disaster_of_large_records(&[HOLDER], None);
    // Wait for the first pass of the scrub, which would stop the node if it missed a file.
    let passes = |of: &Cluster| of.nodes[HOLDER].log().matches("verified all segments").count();
    let earlier = passes(&cluster);
    cluster.start_node_with(HOLDER, &FLAGS);
    wait_for("the scrub has ended", || (passes(&cluster) > earlier).then_some(()));
    let segment = segment_path(&cluster.nodes[HOLDER].data, 3);
    let aside = segment.with_extension("aside");
    std::fs::rename(&segment, &aside).unwrap();
    cluster.start_node_with(WITNESS, &FLAGS);
    cluster.nodes[HOLDER].wait_for_log("cannot tell which records the log lacks");
    // New checkpoints would free the segment if nothing kept it.
    append_megabytes(&cluster, 30);
    let status = cluster.command("status").unwrap_or_else(|why| why);
    assert!(status.contains("cannot read the index of a segment"), "{status}");
    assert!(!status.contains("with: loggos "), "{status}");

    std::fs::rename(&aside, &segment).unwrap();
    abandon_until_restored(&cluster);
    assert_eq!(lost_numbers(&cluster, log), [0; 0]);
}

/// Those of the large records that are in this segment of the holder.
fn numbers_in_segment(cluster: &Cluster, segment: u64) -> Vec<u64> {
    let bytes = std::fs::read(segment_path(&cluster.nodes[HOLDER].data, segment)).unwrap();
    let is_in_segment = |number: &u64| {
        let prefix = &record(*number)[..64];
        bytes.windows(prefix.len()).any(|at| at == prefix)
    };
    LARGE_RECORDS.filter(is_in_segment).collect()
}

/// Those of the large records that were replaced with placeholders. The others must be intact.
fn lost_numbers(cluster: &Cluster, log: LogId) -> Vec<u64> {
    let is_lost = |number: &u64| {
        let read = read_own(cluster, HOLDER, log, number - LARGE_RECORDS.start).unwrap();
        let found = read.iter().next().unwrap();
        let is_lost = found.headers.get(LOST_HEADER).is_some();
        assert!(is_lost || found.bytes == record(*number), "record {number}");
        is_lost
    };
    LARGE_RECORDS.filter(is_lost).collect()
}

/// Recovers the survivors of one log, without starting them.
fn disaster_of_large_records(learners: &[usize], disk: Option<&LoopDisk>) -> (Cluster, LogId) {
    let mut cluster = members(learners, disk);
    let log = create_logs(&cluster, 1)[0];
    let client = cluster.client().of_log(log);
    LARGE_RECORDS.for_each(|number| _ = client.append(&[record(number)]).unwrap());
    lose_voters_after_a_checkpoint(&mut cluster, learners);
    (cluster, log)
}

/// The holder gets a checkpoint first, because damage after its last one would end its replay.
fn lose_voters_after_a_checkpoint(cluster: &mut Cluster, learners: &[usize]) {
    let written = cluster.client().status().unwrap().chosen;
    wait_for("the holder has the records", || {
        cluster.nodes[HOLDER].status().filter(|of| of.durable.min(of.applied) >= written)
    });
    cluster.restart_from_a_checkpoint(HOLDER);
    stop_survivors(cluster);
    lose_voters(cluster, learners);
}

/// Starts the survivors of one log, whose first record is damaged at the holder. The other records
/// cannot be restored until that one is abandoned.
fn disaster_with_damage(
    learners: &[usize],
    disk: Option<&LoopDisk>,
    flags: &[&str],
) -> (Cluster, LogId) {
    let (mut cluster, log) = disaster_of_large_records(learners, disk);
    flip_record(&cluster.nodes[HOLDER].data, LARGE_RECORDS.start);
    let flags = [&FLAGS, flags].concat();
    [WITNESS].iter().chain(learners).for_each(|index| cluster.start_node_with(*index, &flags));
    cluster.nodes[HOLDER].wait_for_log("a snapshot is installed");
    cluster.nodes[HOLDER].wait_for_log("asking peers for a damaged slot");
    (cluster, log)
}

/// The number of missing records of which the holder reports an older copy.
fn older_copies(cluster: &Cluster) -> u64 {
    let limits = cluster.nodes[HOLDER].status().unwrap().limits;
    limits.iter().find(|of| of.name == LimitStatus::OLDER_COPIES).map_or(0, |of| of.used)
}

/// The command with which `status` offers to abandon records.
fn advised_command(cluster: &Cluster) -> Option<String> {
    let status = cluster.command("status").unwrap_or_else(|why| why);
    Some(status.split_once("with: loggos ")?.1.lines().next()?.to_owned())
}

/// Follows the advice of `status` until the holder lacks nothing.
fn abandon_until_restored(cluster: &Cluster) {
    wait_for("the records are restored", || {
        if let Some(command) = advised_command(cluster) {
            _ = cluster.command(&command);
        }
        cluster.nodes[HOLDER].status().filter(|of| of.snapshot.is_none())
    });
}

fn small_disk() -> Option<LoopDisk> {
    let refused = |why: &_| skip(&format!("this host permits no small file systems ({why})"));
    LoopDisk::new(150 << 20).inspect_err(refused).ok()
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
    let Some(disk) = small_disk() else { return };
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

    // With tokens, the latest records of the audit log are lost.
    abandon_until_restored(&cluster);
    for (log, round) in logs.iter().flat_map(|log| (0..ROUNDS).map(move |round| (*log, round))) {
        let read = read_own(&cluster, HOLDER, log, round.into()).unwrap();
        assert!(*read.iter().next().unwrap().bytes == body(round), "record {round} of {log}");
    }
}
