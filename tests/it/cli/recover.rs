//! A quorum is permanently lost, and `loggos recover` lets the survivors continue.

mod older_copies;

use std::time::Duration;

use loggos_client::blocking::Client;
use loggos_client::{ClientOptions, LOST_HEADER, LogId, Position, ReadLevel};
use serde_json::Value;

use crate::harness;
use crate::harness::segments::{append, check_records, flip, flip_record, read_own};
use crate::harness::{Cluster, free_address, run, wait_for};

/// The report, or the message of a refusal.
fn recover(cluster: &Cluster, index: usize, flags: &str) -> Result<Value, String> {
    let data = cluster.nodes[index].data.to_str().expect("a plain path");
    let args = ["recover", "--json", "--data", data].into_iter().chain(flags.split(' '));
    let output = run(&args.collect::<Vec<_>>());
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(said.contains("MAY BE LOST"), output.status.success(), "{said}");
    serde_json::from_slice(&output.stdout).map_err(|_| said)
}

fn member_ids(cluster: &Cluster, index: usize, group: u16) -> Option<Vec<u16>> {
    Some(cluster.nodes[index].status_of_group(group)?.members.iter().map(|of| of.id).collect())
}

#[test]
fn two_survivors_of_five_keep_what_either_has() {
    let mut cluster = Cluster::start_with(5, &["--groups", "2"], &[]);
    append(&cluster, 0..3);
    // Node 2 is needed for these, and node 1 misses them.
    [0, 4].into_iter().for_each(|index| cluster.kill_node(index));
    append(&cluster, 3..8);
    let flags = "--abandon-members 3,4,5 --survivors 1,2";
    assert!(recover(&cluster, 1, flags).is_err(), "it runs");
    (1..4).for_each(|index| cluster.kill_node(index));

    let unnamed = recover(&cluster, 0, "--abandon-members 3,4,5").expect_err("one is left out");
    assert!(unnamed.contains("node 2 is a member too"), "{unnamed}");
    let first = recover(&cluster, 0, flags).expect("it fits");
    assert_eq!(recover(&cluster, 0, flags).as_ref(), Ok(&first), "it can be repeated");
    let id = first["cluster_id"].as_str().expect("an id");
    let second = recover(&cluster, 1, &format!("{flags} --cluster-id {id}")).expect("it fits");
    assert!(first["logs"][0]["tail"].as_u64() < second["logs"][0]["tail"].as_u64());

    (0..2).for_each(|index| cluster.start_node(index));
    append(&cluster, 8..9);
    check_records(&cluster, 0, 0..8);
    for group in 0..2 {
        wait_for("the survivors are the members", || {
            (member_ids(&cluster, 0, group)? == [1, 2]).then_some(())
        });
    }
}

/// Recovers nodes 1 and 2 of three, after a bit has flipped in these of their six records.
fn damaged_survivors(records: [u64; 2]) -> Cluster {
    let mut cluster = Cluster::start(3);
    append(&cluster, 0..6);
    cluster.store_chosen_watermark();
    (0..3).for_each(|index| cluster.kill_node(index));
    (0..2).for_each(|index| flip_record(&cluster.nodes[index].data, records[index]));
    let both = format!("--data {} --abandon-members 3", cluster.nodes[1].data.display());
    recover(&cluster, 0, &both).expect("it fits");
    (0..2).for_each(|index| cluster.start_node(index));
    cluster
}

#[test]
fn survivors_repair_each_other() {
    let cluster = damaged_survivors([1, 3]);
    append(&cluster, 6..7);
    cluster.nodes.iter().take(2).for_each(|node| node.wait_for_log("learnt again"));
    (0..2).for_each(|index| check_records(&cluster, index, 0..6));
}

#[test]
fn damage_that_no_survivor_can_repair_is_discarded_only_on_request() {
    let mut cluster = damaged_survivors([2, 2]);
    (0..2).for_each(|index| cluster.nodes[index].wait_for_log("--discard-damaged"));
    cluster.command("tail --timeout 3").expect_err("nobody leads");
    (0..2).for_each(|index| cluster.kill_node(index));
    (0..2).for_each(|index| cluster.start_node_with(index, &["--discard-damaged"]));
    append(&cluster, 2..4);
    (0..2).for_each(|index| cluster.kill_node(index));
    (0..2).for_each(|index| cluster.start_node(index));
    append(&cluster, 4..5);
    for index in 0..2 {
        wait_for("it has everything", || cluster.nodes[index].status().filter(|of| of.tail == 5));
        check_records(&cluster, index, 0..5);
    }
}

#[test]
fn discarded_records_stay_discarded_once_the_damaged_slot_can_be_read() {
    let mut cluster = Cluster::start_with(3, &["--segment-bytes", "4194304"], &[]);
    append(&cluster, 0..15);
    cluster.wait_until_durable();
    (0..3).for_each(|index| cluster.kill_node(index));
    recover(&cluster, 0, "--abandon-members 3 --survivors 1,2").expect("it fits");
    // The second flip mends the entry, as a new value for its slot would.
    for flags in [&["--discard-damaged"][..], &[]] {
        flip(&cluster.nodes[0].data, 2, 500_000);
        cluster.start_node_with(0, flags);
        assert_eq!(wait_for("it answers", || cluster.nodes[0].status()).tail, 4);
        cluster.kill_node(0);
    }
}

#[test]
fn recovered_cluster_refuses_its_former_life_and_grows_again() {
    let mut cluster = Cluster::start(3);
    append(&cluster, 0..3);
    cluster.wait_until_durable();
    let options = ClientOptions {
        operation_timeout: Duration::from_secs(2),
        pin_to_targets: true,
        ..harness::secure::options()
    };
    let new = cluster.format_newcomer(free_address());
    (1..3).for_each(|index| cluster.kill_node(index));
    wait_for("nobody leads", || cluster.nodes[0].status()?.leader.is_none().then_some(()));
    let former = Client::connect([cluster.nodes[0].address.clone()], options).expect("it runs");
    former.tail(ReadLevel::Local).expect("it needs no leader");
    cluster.kill_node(0);
    let early = recover(&cluster, new, "--abandon-members 1,2,3").expect_err("it was never added");
    assert!(early.contains("has not finished joining"), "{early}");
    std::fs::remove_dir_all(&cluster.nodes.remove(new).data).expect("it is ours");
    recover(&cluster, 0, "--abandon-members 2,3").expect("it fits");
    cluster.start_node(0);
    wait_for("it is alone", || (member_ids(&cluster, 0, 0)? == [1]).then_some(()));
    append(&cluster, 3..4);

    let refusal = former.tail(ReadLevel::Local).expect_err("its positions may be void");
    assert!(refusal.to_string().contains("positions may have gone back"), "{refusal}");
    cluster.start_node(1);
    wait_for("the abandoned one is refused", || {
        cluster.nodes[1].status()?.members[0].refused.clone()
    });
    cluster.kill_node(1);

    let new = cluster.format_newcomer(free_address());
    cluster.start_node_with(new, &["--join-as", "voter"]);
    cluster.nodes[new].wait_for_log("is a member");
    for index in [0, new] {
        cluster.kill_node(index);
        cluster.start_node(index);
    }
    append(&cluster, 4..5);
    check_records(&cluster, new, 0..4);
}

#[test]
fn transactions_go_on_after_a_recovery_and_the_earlier_id_cannot_return() {
    let mut cluster = Cluster::start_with(3, &["--groups", "2"], &[]);
    let commit = |client: Client| {
        client.block_on(async |client| client.transaction().append(LogId(0), &["a"]).commit().await)
    };
    commit(cluster.client()).unwrap();
    let earlier = cluster.client().status().unwrap().cluster_id.unwrap();
    cluster.wait_until_durable();
    (0..3).for_each(|index| cluster.kill_node(index));
    recover(&cluster, 0, "--abandon-members 2,3").expect("it fits");
    cluster.start_node(0);
    commit(cluster.client()).expect("the groups have begun a new era");

    cluster.kill_node(0);
    let refusal = recover(&cluster, 0, &format!("--abandon-members 2,3 --cluster-id {earlier}"));
    assert!(refusal.as_ref().is_err_and(|why| why.contains("an old id")), "{refusal:?}");
}

const KEPT: std::ops::Range<u64> = 30..90;

/// Recovers node 1, which was killed just after it had installed a snapshot.
fn recover_during_backfill() -> (Cluster, Value) {
    let mut cluster = Cluster::formatted_with(3, &["--segment-bytes", "4194304"]);
    (1..3).for_each(|index| cluster.start_node_with(index, &["--held-bytes", "0"]));
    append(&cluster, 0..KEPT.end);
    cluster.client().trim(Position(KEPT.start), None).expect("it leads");
    wait_for("the others have dropped their first slots", || {
        (1..3)
            .all(|index| cluster.nodes[index].status().is_some_and(|of| of.trimmed > 0))
            .then_some(())
    });
    cluster.start_node(0);
    cluster.nodes[0].wait_for_log("a snapshot is installed");
    (0..3).for_each(|index| cluster.kill_node(index));

    let report = recover(&cluster, 0, "--abandon-members 2,3").expect("it fits");
    (cluster, report)
}

#[test]
fn survivor_names_the_records_that_it_had_not_fetched_and_grows_again() {
    // On a busy machine, the node may have fetched everything before it is killed.
    let (mut cluster, report) = (0..4)
        .map(|_| recover_during_backfill())
        .find(|(_, report)| report["lost"][0]["name"] == "default")
        .expect("a survivor lacks records");
    let position = |range: &Value, name| range[name].as_u64().expect("a position");
    // With access tokens, the audit log may lack a record too.
    let lost =
        report["lost"].as_array().expect("a list").iter().filter(|of| of["name"] == "default");
    let lost = Vec::from_iter(lost.flat_map(|of| position(of, "first")..=position(of, "last")));
    assert!(!lost.is_empty() && lost.iter().all(|at| KEPT.contains(at)), "{report}");
    cluster.start_node(0);
    append(&cluster, KEPT.end..KEPT.end + 1);
    let slot = cluster.nodes[0].status().expect("it leads").damage.lost[0].slot;
    let status = cluster.command("status").unwrap_or_else(|why| why);
    assert!(status.contains(&format!("log abandon --group 0 --slots {slot}")), "{status}");
    cluster.command(&format!("log abandon --slots {slot}")).expect("the slot is lost");

    let new = cluster.format_newcomer(free_address());
    cluster.start_node_with(new, &["--join-as", "voter"]);
    cluster.nodes[new].wait_for_log("is a member");
    for position in KEPT {
        if lost.contains(&position) {
            let read = read_own(&cluster, new, LogId(0), position).expect("it has a mark");
            let mark = read.iter().next().expect("at least one record");
            assert!(mark.headers.get(LOST_HEADER).is_some(), "{position}");
        } else {
            check_records(&cluster, new, position..position + 1);
        }
    }
}

/// A witness drops the slots that the voters hold, even if a learner still needs them.
#[test]
fn learner_goes_on_beside_a_witness_that_has_dropped_the_slots_it_missed() {
    let mut cluster = Cluster::formatted_with(2, &["--segment-bytes", "4194304"]);
    (0..2).for_each(|index| cluster.start_node(index));
    let [witness, learner] = ["witness", "learner"].map(|role| {
        let address = free_address();
        let index = cluster.format_newcomer(address.clone());
        cluster.start_node_with(index, &["--held-bytes", "0"]);
        cluster.command(&format!("member add {}={address} --{role}", index + 1)).unwrap();
        index
    });
    for position in 0..4 {
        append(&cluster, position..position + 1);
        cluster.wait_until_durable();
    }
    // The learner's disk does not yet show that its last slots are chosen.
    cluster.kill_node(learner);
    append(&cluster, 4..5);
    let missed = cluster.client().status().unwrap().chosen;
    append(&cluster, 5..30);
    wait_for("the witness has dropped the slots", || {
        (cluster.nodes[witness].status()?.trimmed >= missed).then_some(())
    });
    [0, 1, witness].into_iter().for_each(|index| cluster.kill_node(index));

    let flags = "--abandon-members 1,2 --survivors 3,4";
    for (nodes, expected) in [(&[witness][..], "A witness keeps"), (&[witness, learner], "MISSING")]
    {
        let data =
            nodes.iter().flat_map(|at| ["--data", cluster.nodes[*at].data.to_str().unwrap()]);
        let args = ["recover", "--dry-run"].into_iter().chain(data).chain(flags.split(' '));
        let said = String::from_utf8(run(&Vec::from_iter(args)).stderr).unwrap();
        assert!(said.contains(expected) && said.contains("COPY THE SURVIVORS'"), "{said}");
    }
    let report = recover(&cluster, witness, flags).unwrap();
    let id = report["cluster_id"].as_str().unwrap();
    let report = recover(&cluster, learner, &format!("{flags} --cluster-id {id}")).unwrap();
    let log = report["logs"].as_array().unwrap().iter().find(|log| log["name"] == "default");
    let tail = log.unwrap()["tail"].as_u64().unwrap();
    assert!(tail > 0, "{report}");
    [witness, learner].into_iter().for_each(|index| cluster.start_node(index));
    let command = wait_for("the status names the lost records", || {
        let status = cluster.command("status").unwrap_or_else(|why| why);
        Some(status.split_once("with: loggos ")?.1.lines().next()?.to_owned())
    });
    cluster.command(&command).unwrap();

    check_records(&cluster, learner, 0..tail);
    let read = read_own(&cluster, learner, LogId(0), 4).unwrap();
    assert!(read.iter().next().unwrap().headers.get(LOST_HEADER).is_some());
    cluster.client().append(&["after"]).unwrap();
}

#[test]
fn removed_member_is_refused_as_a_survivor() {
    let mut cluster = Cluster::start(4);
    append(&cluster, 0..1);
    cluster.kill_node(3);
    cluster.command("member remove 4").expect("three voters are left");
    // Node 1 is needed for this append, so its log holds the removal afterwards.
    cluster.kill_node(2);
    append(&cluster, 1..2);
    (0..2).for_each(|index| cluster.kill_node(index));
    let refusal = recover(&cluster, 0, "--abandon-members 2,3 --survivors 1,4").unwrap_err();
    assert!(refusal.contains("the removal of node 4"), "{refusal}");

    recover(&cluster, 0, "--abandon-members 2,3,4").expect("nothing was changed");
    cluster.start_node(0);
    append(&cluster, 2..3);
    check_records(&cluster, 0, 0..3);
}

#[test]
fn revisions_that_a_recovery_has_lost_are_not_used_again() {
    let mut cluster = Cluster::start(3);
    let put = |cluster: &Cluster| cluster.command("kv put a 1 --timeout 60").expect("it leads");
    assert_eq!(put(&cluster), "2\n");
    append(&cluster, 0..1);
    cluster.wait_until_durable();
    cluster.kill_node(0);
    assert_eq!(put(&cluster), "3\n");
    (1..3).for_each(|index| cluster.kill_node(index));
    recover(&cluster, 0, "--abandon-members 2,3").expect("it fits");
    cluster.start_node(0);
    assert_eq!(put(&cluster), "1000000003\n");
    assert!(cluster.command("kv watch a --from 4").unwrap_err().contains("compacted"));
}
