//! Membership changes, with real processes and the commands that operators type.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos::base::rng::Rng;
use loggos_client::{ChangeOptions, LogConfig, MemberChange, NodeId, Position};
use serde_json::{Value, json};

use crate::harness;
use crate::harness::history::History;
use crate::harness::http::{send, wait_until_ready};
use crate::harness::segments::{
    append, check_records, entry_offsets, flip, segment_numbers, segment_path, segments,
};
use crate::harness::{
    Cluster, NodeProcess, TEST_TIMEOUT, check_cluster, free_address, linearizable_readers,
    listen_in_place_of, read_log, run, wait_for, writer,
};

const SMALL_SEGMENTS: [&str; 2] = ["--segment-bytes", "4194304"];
const EXIT_DAMAGED: Option<i32> = Some(6);
const EXIT_REMOVED: Option<i32> = Some(8);

/// Starts a node that waits to be added. Returns `N=HOST:PORT`.
fn newcomer(cluster: &mut Cluster) -> String {
    let index = cluster.format_newcomer(free_address());
    cluster.start_node(index);
    let node = &cluster.nodes[index];
    wait_for("the newcomer answers", || node.status());
    format!("{}={}", node.id, node.address)
}

/// The members after the command, or its exit code and message.
fn command(targets: &str, line: &str) -> Result<Value, (i32, String)> {
    let wait = if line == "member list" { "" } else { "--wait 50" };
    let line = format!("{line} {wait} --json --target {targets}");
    let output = run(&line.split_whitespace().collect::<Vec<_>>());
    match output.status.code().expect("no signal ends it") {
        0 => Ok(serde_json::from_slice(&output.stdout).expect("it is JSON")),
        code => Err((code, String::from_utf8_lossy(&output.stderr).into_owned())),
    }
}

/// Runs a command that must succeed. Returns the members as `1v 2l 3w`, by their roles.
fn roles(cluster: &Cluster, line: &str) -> String {
    let listed = command(&cluster.targets(), line).unwrap_or_else(|why| panic!("{line}: {why:?}"));
    let members = listed["members"].as_array().expect("a list").iter();
    let short = |of: &Value| format!("{}{}", of["node"], &of["role"].as_str().expect("text")[..1]);
    members.map(short).collect::<Vec<_>>().join(" ")
}

fn wait_until_newcomers_need_a_snapshot(cluster: &Cluster) {
    wait_for("every member has dropped its first slots", || {
        let mut statuses = cluster.nodes.iter().map(NodeProcess::status);
        statuses.all(|status| status.is_some_and(|of| of.trimmed > 0)).then_some(())
    });
}

#[test]
fn dead_member_is_replaced_in_every_group() {
    let mut cluster = Cluster::start_with(3, &[SMALL_SEGMENTS, ["--groups", "2"]].concat(), &[]);
    append(&cluster, 0..60);
    cluster.client().trim(Position(50), None).expect("it leads");
    wait_until_newcomers_need_a_snapshot(&cluster);
    cluster.kill_node(2);
    let replace = format!("member replace 3 --with {}", newcomer(&mut cluster));
    assert_eq!(roles(&cluster, &replace), "1v 2v 4v");
    check_records(&cluster, 3, 50..60);
    assert!(cluster.nodes[3].log().contains("a snapshot is installed"));

    // Repeating it changes nothing.
    let again = command(&cluster.targets(), &replace).expect("it is done");
    let epoch = harness::secure::first_epoch() + 3;
    assert_eq!(
        (&again["epoch"], &again["groups_differing"]),
        (&epoch.into(), &Value::Array(vec![]))
    );

    // The old disk comes back, and is told.
    cluster.start_node(2);
    assert_eq!(cluster.nodes[2].wait().code(), EXIT_REMOVED);

    // The newcomer's vote counts, also after a crash of all.
    [0, 1, 3].into_iter().for_each(|index| cluster.kill_node(index));
    [1, 3].into_iter().for_each(|index| cluster.start_node(index));
    append(&cluster, 60..62);
    wait_for("the other group has a leader too", || cluster.nodes[3].status_of_group(1)?.leader);
}

#[test]
fn host_that_lost_its_disk_comes_back_by_itself() {
    let mut cluster = Cluster::start(3);
    append(&cluster, 0..3);
    cluster.kill_node(0);
    let lost = cluster.nodes.remove(0);
    let index = cluster.format_newcomer(lost.address);
    cluster.start_node_with(index, &["--join-as", "voter", "--replaces", "1"]);
    wait_for("it has joined", || (roles(&cluster, "member list") == "2v 3v 4v").then_some(()));
    check_records(&cluster, index, 0..3);

    cluster.nodes[index].wait_for_log("is a member");
    cluster.kill_node(index);
    cluster.start_node_with(index, &["--join-as", "voter"]);
    cluster.nodes[index].wait_for_log("already joined");
}

#[test]
fn lone_node_moves_to_another_host_and_address() {
    let mut cluster = Cluster::start(1);
    append(&cluster, 0..3);
    let replace = format!("member replace 1 --with {}", newcomer(&mut cluster));
    assert_eq!(roles(&cluster, &replace), "2v");
    assert_eq!(cluster.nodes.remove(0).wait().code(), EXIT_REMOVED);

    cluster.kill_node(0);
    let address = free_address();
    cluster.nodes[0].address.clone_from(&address);
    cluster.start_node_with(0, &["--listen", &address]);
    assert_eq!(roles(&cluster, &format!("member set-address 2={address}")), "2v");
    // From then on it listens there by itself.
    cluster.kill_node(0);
    cluster.start_node(0);
    append(&cluster, 3..4);
    check_records(&cluster, 0, 0..4);
}

#[test]
fn all_members_move_at_once() {
    let mut cluster = Cluster::start_with(3, &["--groups", "2"], &[]);
    append(&cluster, 0..3);
    (0..3).for_each(|index| cluster.kill_node(index));
    let former = Vec::from_iter(cluster.nodes.iter().map(listen_in_place_of));
    cluster.nodes.iter_mut().for_each(|node| node.address = free_address());
    let list = cluster.nodes.iter().map(|node| format!("{}={}", node.id, node.address));
    let list = Vec::from_iter(list).join(",");
    (0..3).for_each(|index| cluster.start_node_with(index, &["--addresses", &list]));
    append(&cluster, 3..4);
    wait_for("every group of every node has recorded the addresses", || {
        let count = |node: &NodeProcess| node.log().matches("addresses are recorded").count();
        cluster.nodes.iter().all(|node| count(node) == 2).then_some(())
    });

    cluster.nodes.iter().for_each(NodeProcess::terminate);
    cluster.nodes.iter_mut().for_each(|node| assert!(node.wait().success()));
    let http = [(); 3].map(|()| free_address());
    (0..3).for_each(|index| cluster.start_node_with(index, &["--http", &http[index]]));
    append(&cluster, 4..5);
    cluster.wait_until_equal();
    check_records(&cluster, 0, 0..5);
    wait_for("the other group has a leader too", || cluster.nodes[0].status_of_group(1)?.leader);

    // If the nodes were copies, their originals would answer at the former addresses.
    http.iter().for_each(|address| wait_until_ready(address));
    assert!(former.iter().all(|listener| listener.accept().is_err()), "a node has dialled one");
}

#[test]
fn witness_keeps_only_what_a_voter_lacks() {
    let mut cluster = Cluster::start_with(2, &SMALL_SEGMENTS, &[]);
    let add = format!("member add {} --witness", newcomer(&mut cluster));
    assert_eq!(roles(&cluster, &add), "1v 2v 3w");
    // The first slots have no records, so they get checkpoints a few seconds after a segment is
    // full. If those came late enough to cover the trim below, it would cause no new ones.
    append(&cluster, 0..30);
    for voter in &cluster.nodes[..2] {
        wait_for("the first checkpoints", || {
            voter.status().filter(|of| of.activity.checkpoints >= 2)
        });
    }
    append(&cluster, 30..130);
    // With tokens, the audit record of the new member would keep the first slots in use.
    if cluster
        .client()
        .find_log("loggos/audit/0", loggos::client::ReadLevel::ReadIndex)
        .unwrap()
        .is_some()
    {
        cluster.command("trim --all --log loggos/audit/0").expect("an administrator may");
    }
    // So the voters take checkpoints now, and not only after hundreds of MB.
    cluster.client().trim(Position(50), None).expect("it leads");
    wait_for("the witness drops what both voters hold", || {
        (segments(&cluster.nodes[2].data) * 2 < segments(&cluster.nodes[0].data)).then_some(())
    });
    cluster.kill_node(1);
    append(&cluster, 130..160);
    // The witness has the only copy of these that is left.
    [0, 2].into_iter().for_each(|index| cluster.kill_node(index));
    [1, 2].into_iter().for_each(|index| cluster.start_node(index));
    append(&cluster, 160..161);
    assert_eq!(cluster.wait_for_leader(), 1);
    check_records(&cluster, 1, 120..161);

    let replace = format!("member replace 1 --with {}", newcomer(&mut cluster));
    assert_eq!(roles(&cluster, &replace), "2v 3w 4v");
    check_records(&cluster, 3, 50..161);
}

#[test]
fn small_accept_quorum_appends_with_two_of_five() {
    let mut cluster = Cluster::start(5);
    let set = wait_for("enough nodes run", || {
        command(&cluster.targets(), "cluster set --accept-quorum 2 --lease-ms 0").ok()
    });
    assert_eq!(set["lease_ms"], 0);
    assert_eq!((&set["accept_quorum"], &set["prepare_quorum"]), (&2.into(), &4.into()));
    let leader = cluster.wait_for_leader();
    (2..5).for_each(|step| cluster.kill_node((leader + step) % 5));
    append(&cluster, 0..3);
}

#[test]
fn learner_comes_and_goes_over_http() {
    // Its HTTP is plain text.
    harness::secure::choose(None);
    let (mut cluster, http) = (Cluster::formatted(1), free_address());
    cluster.start_node_with(0, &["--http", &http]);
    newcomer(&mut cluster);
    let add = json!({ "node": 2, "address": cluster.nodes[1].address, "role": "learner" });
    let added = send(&http, "POST /api/v1/cluster/add-node", &add).ok();
    assert_eq!((&added["nodes"][1]["node"], &added["quorum"]["members"]), (&json!(2), &json!(1)));
    assert_eq!(roles(&cluster, "member promote 2 --if-epoch 1"), "1v 2v");
    assert_eq!(roles(&cluster, "member demote 1"), "1l 2v");
    assert_eq!(send(&http, "POST /api/v1/cluster/remove-node", &json!({ "node": 2 })).status, 400);
    assert_eq!(roles(&cluster, "member promote 1"), "1v 2v");
    let removed = send(&http, "POST /api/v1/cluster/remove-node", &json!({ "node": 2 })).ok();
    assert_eq!(removed["nodes"].as_array().map(Vec::len), Some(1));
}

#[test]
fn member_add_waits_for_a_node_that_is_starting() {
    let mut cluster = Cluster::start(1);
    let (target, address) = (cluster.targets(), free_address());
    let new = cluster.format_newcomer(address.clone());
    let not_yet = std::net::TcpListener::bind(&address).expect("it is free");
    let adding =
        harness::spawn(move || command(&target, &format!("member add 2={address} --timeout 60")));
    // The first attempt fails.
    drop((not_yet.accept(), not_yet));
    cluster.start_node(new);
    assert_eq!(adding.join().unwrap().unwrap()["members"][1]["role"], "voter");
}

#[test]
fn refused_change_says_why_and_changes_nothing() {
    let mut cluster = Cluster::start(3);
    let other = Cluster::start(1);
    other.wait_for_leader();
    cluster.wait_until_equal();
    cluster.kill_node(2);
    let epoch = harness::secure::first_epoch();
    for (line, why) in [
        ("member remove 2".to_owned(), "only 1 of the voters"),
        ("member remove 44".to_owned(), "never been a node 44"),
        ("member remove 3 --if-epoch 7".to_owned(), &format!("the epoch is {epoch}")),
        ("member promote 5".to_owned(), "is not a member"),
        ("cluster set --accept-quorum 4".to_owned(), "the number of voters"),
        (format!("member add 4={} --timeout 2", free_address()), "does not answer"),
        (format!("member add 4={}", cluster.nodes[0].address), "is node 1, not node 4"),
        (format!("member add 4={}", other.targets()), "not formatted for this cluster"),
    ] {
        let (code, text) = command(&cluster.targets(), &line).expect_err(&line);
        assert!(code == 3 && text.contains(why), "{line}: {code}, {text}");
    }
    let listed = command(&cluster.targets(), "member list").expect("a quorum runs");
    assert_eq!(
        (&listed["epoch"], &listed["members"][2]["state"]),
        (&epoch.into(), &"unreachable".into())
    );
    let (_, text) = command(&other.targets(), "member remove 1").expect_err("it is the last");
    assert!(text.contains("no voter would be left"), "{text}");
}

#[test]
fn wrong_peer_urls_cannot_cost_the_quorum() {
    // Its HTTP is plain text.
    harness::secure::choose(None);
    for members in [2, 3] {
        let (mut cluster, etcd) = (Cluster::formatted(members), free_address());
        cluster.start_node_with(0, &["--etcd", &etcd]);
        (1..members).for_each(|index| cluster.start_node(index));
        let transfer = ["transfer-leader", "--to", "1", "--target", &cluster.targets()];
        wait_for("node 1 leads", || run(&transfer).status.success().then_some(()));
        let update = |id: usize, address: &str| {
            let request = json!({ "ID": id, "peerURLs": [format!("http://{address}")] });
            send(&etcd, "POST /v3/cluster/member/update", &request).status
        };
        assert_eq!(update(2, &format!("{}/", cluster.nodes[1].address)), 200);
        assert_ne!(update(2, "127.0.0.1"), 200, "it has no port");
        if members == 3 {
            wait_for("the others are a quorum", || {
                (update(3, &free_address()) == 200).then_some(())
            });
        }
        assert_ne!(update(2, &free_address()), 200, "nobody else could vote with node 1");
        let moved = [MemberChange::SetAddress(NodeId(2), free_address())];
        let options = ChangeOptions { if_epoch: None, wait: TEST_TIMEOUT };
        cluster.client().change_members(&moved, options, |_, _| {}).expect_err("nobody is there");
        append(&cluster, 0..1);
    }
}

#[test]
fn only_voter_does_not_cut_the_records_that_its_learner_lacks() {
    let mut cluster = Cluster::start(1);
    let add = format!("member add {} --learner", newcomer(&mut cluster));
    assert_eq!(roles(&cluster, &add), "1v 2l");
    cluster.kill_node(1);
    append(&cluster, 0..6);
    cluster.kill_node(0);

    let data = cluster.nodes[0].data.clone();
    let segment = segment_numbers(&data).into_iter().min().expect("there is a log");
    let bytes = std::fs::read(segment_path(&data, segment)).expect("the node does not run");
    let mut entries = entry_offsets(&bytes).into_iter();
    let header = entries.find(|offset| *offset > 1_500_000).expect("six megabytes are written");
    flip(&data, segment, header + 20);
    cluster.start_node(0);
    assert_eq!(cluster.nodes[0].wait().code(), EXIT_DAMAGED);

    flip(&data, segment, header + 20);
    cluster.start_node(0);
    append(&cluster, 6..7);
    check_records(&cluster, 0, 0..7);
}

/// Repeats a command until it is done. The leader is killed at some moment of it.
fn change_and_kill(cluster: &mut Cluster, rng: &mut Rng, line: String) {
    let (leader, targets) = (cluster.wait_for_leader(), cluster.targets());
    let change = harness::spawn(move || wait_for(&line, || command(&targets, &line).ok()));
    std::thread::sleep(rng.between(Duration::ZERO, Duration::from_millis(400)));
    cluster.kill_node(leader);
    cluster.start_node(leader);
    change.join().expect("the change is done");
}

/// `LOGGOS_MEMBER_ROUNDS=20` is the long run.
#[test]
fn every_member_is_exchanged_under_load_while_leaders_are_killed() {
    let rounds = harness::scaled("LOGGOS_MEMBER_ROUNDS", 1);
    let (mut cluster, rng) = (Cluster::start(3), &mut Rng::new(std::process::id().into()));
    let client = cluster.client();
    let (history, stop) = (Arc::new(History::default()), Arc::new(AtomicBool::new(false)));
    let start_writer = |name| writer(name, client.clone(), history.clone(), stop.clone());
    let writers: Vec<_> = (0..256).map(start_writer).collect();
    let readers = linearizable_readers(&client, &history, &stop);
    for step in (0..rounds).flat_map(|_| ["add", "add", "remove", "remove", "replace"]) {
        let oldest = cluster.nodes[0].id;
        let line = match step {
            "add" => format!("member add {}", newcomer(&mut cluster)),
            "remove" => format!("member remove {oldest}"),
            _ => format!("member replace {oldest} --with {}", newcomer(&mut cluster)),
        };
        change_and_kill(&mut cluster, rng, line);
        if step != "add" {
            assert_eq!(cluster.nodes[0].wait().code(), EXIT_REMOVED);
            std::fs::remove_dir_all(cluster.nodes.remove(0).data).expect("it has stopped");
        }
    }
    stop.store(true, Ordering::Relaxed);
    readers.into_iter().for_each(|reader| reader.join().expect("it reads"));
    let slowest = writers.into_iter().map(|writer| writer.join().expect("it appends")).max();
    println!("the slowest append took {slowest:?}");
    check_cluster(&cluster, &history);
}

/// The new members get the kept records after their snapshots, so no checkpoint lists those at
/// first. Each round replaces every member under load, and then kills them all.
fn replace_all_and_crash(members: usize, rounds: u32) {
    let mut cluster = Cluster::start_with(members, &SMALL_SEGMENTS, &[]);
    append(&cluster, 0..20);
    cluster.client().trim(Position(20), None).expect("it leads");
    wait_until_newcomers_need_a_snapshot(&cluster);
    let client = cluster.client();
    let log = client.create_log(&LogConfig::named("kept")).expect("it leads");
    let history = Arc::new(History::default());
    for round in 0..rounds {
        let (client, stop) = (client.of_log(log), Arc::new(AtomicBool::new(false)));
        let record = format!("before round {round}").into_bytes();
        assert!(history.append(record, |record| client.append(&[record])));
        // Every newcomer copies all earlier appends, so at full speed the rounds would grow
        // exponentially. The last one has no successor to slow down.
        let pause = Duration::from_millis(if round + 1 < rounds { 30 } else { 0 });
        let load =
            harness::paced_writer(round as usize, client, history.clone(), stop.clone(), pause);
        for _ in 0..members {
            let (oldest, new) = (cluster.nodes[0].id, newcomer(&mut cluster));
            roles(&cluster, &format!("member replace {oldest} --with {new}"));
            assert_eq!(cluster.nodes[0].wait().code(), EXIT_REMOVED);
            std::fs::remove_dir_all(cluster.nodes.remove(0).data).expect("it has stopped");
        }
        assert!(cluster.nodes.iter().all(|node| node.log().contains("a snapshot is installed")));
        (0..members).for_each(|index| cluster.kill_node(index));
        (0..members).for_each(|index| cluster.start_node(index));
        stop.store(true, Ordering::Relaxed);
        load.join().expect("no append fails");
        cluster.client().append(&["everything before this is chosen"]).expect("a quorum runs");
        cluster.wait_until_equal();
        for node in &cluster.nodes {
            let found = history.check(&read_log(&node.address, log));
            found.unwrap_or_else(|why| panic!("round {round}, node {}: {why}", node.id));
        }
    }
    println!("{} appends acknowledged in {rounds} rounds", history.appends().0);
}

/// `LOGGOS_REPLACE_ROUNDS=50` is the long run.
#[test]
fn records_survive_a_crash_after_every_member_was_replaced() {
    let rounds = harness::scaled("LOGGOS_REPLACE_ROUNDS", 1);
    replace_all_and_crash(3, rounds);
}

#[test]
fn records_survive_a_crash_after_a_lone_member_was_replaced() {
    replace_all_and_crash(1, 1);
}
