//! Logs that are trimmed, on real nodes: every replica reports the same first position, at once and
//! after restarts, and what was trimmed is reported.

use loggos_client::{ClientError, FenceToken, Position, ReadLevel, ReadOptions};
use serde_json::Value;

use crate::harness::{Cluster, run, stdout, wait_for};

/// `loggos trim` at the log `default`.
fn trim(cluster: &Cluster, before: u64) -> u64 {
    let (targets, before) = (cluster.targets(), before.to_string());
    let output = run(&["trim", "--target", &targets, "--before", &before]);
    stdout(&output).trim().parse().expect("a position")
}

/// What every node says of the records around the first position.
fn check_nodes(cluster: &Cluster, first: u64, tail: u64) {
    for node in &cluster.nodes {
        let shown = run(&["log", "show", "default", "--target", &node.address, "--json"]);
        let shown: Value = serde_json::from_str(&stdout(&shown)).expect("one JSON object");
        assert_eq!((&shown["first"], &shown["tail"]), (&first.into(), &tail.into()), "{shown}");
        for level in ["local", "lease", "read-index"] {
            let read = |from: u64| {
                let from = from.to_string();
                run(&["read", "--target", &node.address, "--level", level, "--from", &from])
            };
            let gone = read(first - 1);
            let message = String::from_utf8_lossy(&gone.stderr).into_owned();
            assert_eq!(gone.status.code(), Some(3), "{message}");
            assert!(message.contains(&format!("from position {first} on")), "{message}");
            let kept: Vec<String> =
                (first..tail).map(|number| format!("record {number}")).collect();
            assert_eq!(stdout(&read(first)).lines().collect::<Vec<_>>(), kept, "{level}");
            // Without --from, a read begins where the log does.
            let all = run(&["read", "--target", &node.address, "--level", level]);
            assert_eq!(stdout(&all).lines().collect::<Vec<_>>(), kept, "{level}");
        }
    }
}

#[test]
fn trimmed_records_are_reported_everywhere() {
    let mut cluster = Cluster::start_with_leader(3);
    let client = cluster.client();
    for number in 0..100 {
        client.append(&[format!("record {number}")]).expect("the cluster commits");
    }
    assert_eq!(trim(&cluster, 60), 60);
    assert_eq!(trim(&cluster, 30), 60, "a log is never trimmed backwards");
    cluster.wait_until_equal();
    check_nodes(&cluster, 60, 100);

    // A crash: the log is replayed.
    cluster.kill_and_restart_all();
    cluster.wait_for_leader();
    cluster.wait_until_equal();
    check_nodes(&cluster, 60, 100);

    // At the tail, all records go, and no position is left out.
    assert_eq!(trim(&cluster, 100), 100);
    client.append(&["record 100"]).expect("the cluster commits");
    cluster.wait_until_equal();
    check_nodes(&cluster, 100, 101);
}

#[test]
fn followers_stop_or_skip_where_records_were_trimmed() {
    let cluster = Cluster::start_with_leader(1);
    let client = cluster.client();
    client.append(&["0", "1", "2", "3"]).expect("the cluster commits");
    assert_eq!(client.trim(Position(2), None), Ok(Position(2)));

    let trimmed = ClientError::Trimmed { first: Position(2) };
    let mut follower = client.follow(Position(0));
    assert_eq!(follower.next().unwrap_err(), trimmed);
    assert_eq!(follower.next().unwrap_err(), trimmed, "it stays where it is");
    let mut follower = client.follow(Position(0)).skip_trimmed();
    assert_eq!(follower.next().unwrap().position, Position(2));
    assert_eq!(follower.next().unwrap().position, Position(3));

    for level in [ReadLevel::Local, ReadLevel::Lease, ReadLevel::ReadIndex] {
        let options = ReadOptions { level, ..ReadOptions::default() };
        assert_eq!(client.read(Position(1), options).unwrap_err(), trimmed);
        assert_eq!(client.read(Position(2), options).unwrap().first(), Position(2));
    }
    // A follower that is trimmed past while it has records ahead of it.
    client.trim(Position(4), None).expect("the cluster commits");
    client.append(&["4"]).expect("the cluster commits");
    assert_eq!(follower.next().unwrap().position, Position(4));
}

#[test]
fn fenced_log_is_trimmed_by_its_owner_only() {
    let cluster = Cluster::start_with_leader(1);
    let client = cluster.client();
    client.append(&["0", "1"]).expect("the cluster commits");
    client.fence(FenceToken(7)).expect("no token was taken before");
    for token in [None, Some(FenceToken(6))] {
        let error = client.trim(Position(1), token).unwrap_err();
        assert!(error.to_string().contains("token 7"), "{error}");
    }
    assert_eq!(client.trim(Position(1), Some(FenceToken(8))), Ok(Position(1)));
    assert!(client.fence(FenceToken(7)).is_err(), "the trim has raised the fence");
    let tail = wait_for("the tail", || client.tail(ReadLevel::ReadIndex).ok());
    assert_eq!(tail, Position(2));
}

#[test]
fn retention_trims_by_itself() {
    let cluster = Cluster::start_with_leader(3);
    let client = cluster.client();
    let targets = cluster.targets();
    let set = |flag: &str, value: &str| {
        let output =
            run(&["log", "set", "default", "--target", &targets, flag, value, "--json", "--yes"]);
        serde_json::from_str::<Value>(&stdout(&output)).expect("one JSON object")
    };
    let first = || {
        let found = client.find_log("default", ReadLevel::ReadIndex).expect("a leader answers");
        found.expect("it always exists").first
    };
    assert_eq!(set("--retention-records", "10")["retention"]["records"], 10);
    for number in 0..50 {
        client.append(&[format!("record {number}")]).expect("the cluster commits");
    }
    // Or eleven: a trim must be worth it.
    wait_for("all but the last ten records go", || (39..=40).contains(&first()).then_some(()));

    let shown = set("--retention-records", "none");
    assert_eq!(shown["retention"]["records"], Value::Null);
    set("--retention-age", "1s");
    wait_for("every record is older than a second", || (first() == 50).then_some(()));
    set("--retention-age", "1h");
    client.append(&["young"]).expect("the cluster commits");
    let batch = client.read(Position(50), ReadOptions::default()).expect("it is kept");
    let record = batch.iter().next().expect("it was just appended");
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let age_ms = now.as_millis().abs_diff(u128::from(record.timestamp_ms));
    assert!(age_ms < 60_000, "the record is dated {}", record.timestamp_ms);
}
