//! Backups of running clusters, restored to others and compared record by record.
//!
//! `LOGGOS_TEST_STORE=s3://BUCKET/NEW-PREFIX` puts the first test's set there.

mod compacted;
mod cuts;
mod from_tier;
mod gateways;
mod histories;
mod keys;
mod refusals;
mod targets;
mod transactions;
mod trims;

use std::collections::BTreeMap;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use loggos_base::Checksum;
use loggos_client::blocking::Client;
use loggos_client::{
    FenceToken, LogConfig, LogId, LogStatus, NewRecord, Position, ReadLevel, ReadOptions, Record,
    Retention,
};
use serde_json::{Value, json};

use crate::harness;
use crate::harness::secure::{self, Keys};
use crate::harness::segments::{append, record};
use crate::harness::{Cluster, loggos, run, scratch_dir, wait_for};

/// Every log by its name, without what depends on the cluster.
type Contents = BTreeMap<String, (LogStatus, Vec<Record>)>;

fn started(nodes: usize, groups: &str) -> Cluster {
    let mut cluster = Cluster::formatted_with(nodes, &["--groups", groups]);
    (0..nodes).for_each(|index| cluster.start_node(index));
    cluster
}

fn folder(cluster: &Cluster) -> String {
    cluster.dir.path().join("set").to_str().expect("a plain path").to_owned()
}

fn backup(cluster: &Cluster, set: &str) -> Value {
    let output = run(&["backup", "--json", "--target", &cluster.targets(), "--to", set]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Returns the exit code.
fn restore(cluster: &Cluster, set: &str, flags: &[&str]) -> Option<i32> {
    let output =
        run(&[&["restore", "--target", &cluster.targets(), "--from", set], flags].concat());
    println!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.code()
}

/// Runs a command against the cluster.
fn command(cluster: &Cluster, args: &[&str]) -> Output {
    run(&[args, &["--target", &cluster.targets()]].concat())
}

/// The standard error of a command that must end with this exit code.
#[track_caller]
fn messages(output: &Output, code: i32) -> String {
    let messages = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{messages}");
    messages
}

fn first_point(set: &str) -> Value {
    read_point(set, 1)
}

fn read_point(set: &str, number: usize) -> Value {
    let stored = std::fs::read_to_string(format!("{set}/point-{number:06}")).expect("it is there");
    serde_json::from_str(stored.split_once('\n').expect("a checksum").1).expect("it is JSON")
}

fn replace_first_point(set: &str, point: &Value) {
    replace_point(set, 1, point);
}

fn replace_point(set: &str, number: usize, point: &Value) {
    let json = point.to_string();
    let stored = format!("{:08x}\n{json}", Checksum::of(json.as_bytes()).0);
    std::fs::write(format!("{set}/point-{number:06}"), stored).expect("it is ours");
}

fn contents(cluster: &Cluster) -> Contents {
    contents_for(&cluster.client())
}

fn contents_for(client: &Client) -> Contents {
    let read = |log: LogStatus| {
        let (client, mut records) = (client.of_log(LogId(log.log)), Vec::new());
        while log.first + (records.len() as u64) < log.tail {
            let from = Position(log.first + records.len() as u64);
            records.extend(client.read(from, ReadOptions::default()).expect("it is kept").iter());
        }
        (log.name.clone(), (LogStatus { log: 0, bytes: 0, ..log }, records))
    };
    client.list_logs(ReadLevel::ReadIndex).expect("it leads").into_iter().map(read).collect()
}

fn create(client: &Client, name: &str) -> Client {
    client.of_log(client.create_log(&LogConfig::named(name)).expect("there is room"))
}

#[test]
fn increments_are_restored_to_another_size_at_any_point() {
    let source = started(1, "2");
    let set = &std::env::var("LOGGOS_TEST_STORE").unwrap_or_else(|_| folder(&source));
    let client = source.client();
    let logs = ["a", "b", "c", "d", "e"].map(|name| create(&client, name));
    let fill = |logs: &[Client]| {
        for (number, log) in logs.iter().cycle().take(200).enumerate() {
            let keyed = NewRecord::new(format!("record {number}")).with_key("key");
            log.append(&[keyed, NewRecord::new("")]).expect("it leads");
        }
    };
    fill(&logs);
    append(&source, 0..6);
    assert_eq!(backup(&source, set)["records"], 406);
    let first = contents(&source);

    client.delete_log(logs[4].log()).expect("it leads");
    fill(&logs[..4]);
    // Within a run, beyond the last point, and all.
    for (log, before) in logs.iter().zip([7, 101]) {
        log.trim(Position(before), None).expect("it leads");
    }
    logs[2].trim_all(None).expect("it leads");
    create(&client, "e").append(&[record(0)]).expect("it leads");
    logs[3].fence(FenceToken(9)).expect("it leads");
    assert!(
        run(&["log", "set", "a", "--retention-age", "7d", "--target", &source.targets()])
            .status
            .success()
    );
    assert_eq!(backup(&source, set)["records"], 100 + 79 + 100 + 1, "only what is new and kept");
    assert_eq!(backup(&source, set)["records"], 0);

    let (mut target, last) = (started(3, "3"), contents(&source));
    assert_eq!(restore(&target, set, &[]), Some(0));
    assert!(contents(&target) == last);
    (0..3).for_each(|index| target.kill_node(index));
    (0..3).for_each(|index| target.start_node(index));
    assert!(contents(&target) == last, "after a crash too");
    assert_eq!(restore(&target, set, &[]), Some(3), "it is not new any more");
    assert_eq!(restore(&source, set, &["--resume"]), Some(3));
    assert_eq!(run(&["backup", "--target", &target.targets(), "--to", set]).status.code(), Some(3));

    let target = started(1, "1");
    assert_eq!(restore(&target, set, &["--point", "1"]), Some(0));
    assert!(contents(&target) == first);

    let (target, until_ms) = (started(1, "1"), last["d"].1[130].timestamp_ms);
    assert_eq!(restore(&target, set, &["--until", &until_ms.to_string(), "--allow-gaps"]), Some(0));
    let then = contents(&target);
    assert!(then["d"].1.iter().eq(last["d"].1.iter().filter(|of| of.timestamp_ms <= until_ms)));
    assert_eq!(then["e"], first["e"], "the deleted log is back");
}

#[test]
fn point_is_of_one_slot_however_many_logs_there_are() {
    let source = Cluster::start(1);
    let (client, stop, set) = (source.client(), AtomicBool::new(false), folder(&source));
    // More than a page of a listing lies between the two.
    let ends = [create(&client, "a"), create(&client, "z")];
    (0..1100).for_each(|number| _ = create(&client, &format!("m-{number}")));
    std::thread::scope(|scope| {
        scope.spawn(harness::inherit(|| {
            let turns = ends.iter().cycle().take_while(|_| !stop.load(Ordering::Relaxed));
            turns.for_each(|log| _ = log.append(&["x"]).expect("it leads"));
        }));
        (0..3).for_each(|_| _ = run(&["backup", "--target", &source.targets(), "--to", &set]));
        stop.store(true, Ordering::Relaxed);
    });
    let target = Cluster::start(1);
    assert_eq!(restore(&target, &set, &["--point", "3"]), Some(0));
    let restored = contents(&target);
    let (a, z) = (restored["a"].0.tail, restored["z"].0.tail);
    assert!(restored.len() == 1103 && z > 0 && (z..=z + 1).contains(&a), "{a} and {z}");
}

#[test]
fn damaged_set_is_refused_before_anything_is_written() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let set = folder(&source);
    for records in [0..7, 7..8] {
        append(&source, records);
        backup(&source, &set);
    }
    let files: Vec<_> = std::fs::read_dir(&set).expect("it is there").flatten().collect();
    assert_eq!(files.len(), 6, "three objects, two points, and the latest");
    for path in files.iter().map(|file| file.path()) {
        let whole = std::fs::read(&path).expect("it is there");
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 4;
        std::fs::write(&path, flipped).expect("it is ours");
        assert_eq!(restore(&target, &set, &[]), Some(1), "{path:?}");
        std::fs::remove_file(&path).expect("it is ours");
        if !path.ends_with("latest") {
            assert_eq!(restore(&target, &set, &[]), Some(1), "{path:?}");
        }
        std::fs::write(&path, whole).expect("it is ours");
    }
    assert_eq!(restore(&target, &set, &[]), Some(0));
}

#[test]
fn restore_is_resumed_after_it_and_the_leader_were_killed() {
    let (source, mut target) = (Cluster::start(1), Cluster::start(3));
    let (set, leader) = (folder(&source), target.wait_for_leader());
    append(&source, 0..80);
    backup(&source, &set);
    let args = ["restore", "--from", &set, "--target", &target.targets()];
    let mut first = loggos().args(args).stdout(Stdio::null()).spawn().expect("it starts");
    wait_for("it has begun", || (target.nodes[leader].status()?.tail > 0).then_some(()));
    target.kill_node(leader);
    first.kill().expect("it is our child");
    first.wait().expect("it is our child");
    assert_eq!(restore(&target, &set, &["--resume"]), Some(0));
    assert!(contents(&target) == contents(&source));
}

#[test]
fn deletion_in_an_idle_cluster_is_undone() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let (set, orders) = (folder(&source), create(&source.client(), "orders"));
    orders.append(&["x"]).expect("it leads");
    backup(&source, &set);
    append(&source, 0..1);
    let before = contents(&source);
    orders.delete_log(orders.log()).expect("it leads");
    backup(&source, &set);
    let until = before["default"].1[0].timestamp_ms.to_string();
    assert_eq!(
        restore(&target, &set, &["--until", &until]),
        Some(3),
        "its last records may be lost"
    );
    assert_eq!(restore(&target, &set, &["--until", &until, "--allow-gaps"]), Some(0));
    assert!(contents(&target) == before);
}

#[test]
fn restore_to_a_time_keeps_the_higher_limits_of_both_points_or_none() {
    let source = Cluster::start(1);
    let (set, client) = (folder(&source), source.client());
    let limits = |age_s, bytes, records| Retention { age_s, bytes, records };
    client.force_retention(limits(Some(3600), Some(9 << 20), Some(1))).expect("it leads");
    backup(&source, &set);
    client.force_retention(limits(Some(7200), Some(8 << 20), None)).expect("it leads");
    append(&source, 0..3);
    backup(&source, &set);
    let until = contents(&source)["default"].1[1].timestamp_ms.to_string();
    for (flags, expected) in [
        (&["--until", &until][..], limits(Some(7200), Some(9 << 20), None)),
        (&["--without-retention"], Retention::default()),
    ] {
        let target = Cluster::start(1);
        assert_eq!(restore(&target, &set, flags), Some(0));
        assert_eq!(contents(&target)["default"].0.retention, expected);
    }
}

#[test]
fn restore_is_not_resumed_behind_other_records() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    append(&source, 0..3);
    backup(&source, &folder(&source));
    target.client().append(&["a try"]).expect("it leads");
    assert_ne!(restore(&target, &folder(&source), &["--resume"]), Some(0));
    assert_eq!(contents(&target)["default"].0.tail, 1);
}

#[test]
fn restore_says_what_it_writes_and_refuses_a_time_before_all_data() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let set = folder(&source);
    create(&source.client(), "orders").append(&["a", "b", "c"]).expect("it leads");
    backup(&source, &set);
    let refused = messages(&command(&target, &["restore", "--from", &set, "--until", "1h"]), 3);
    assert!(refused.contains("would restore nothing"), "{refused}");
    let said = messages(&command(&target, &["restore", "--from", &set]), 0);
    assert!(said.contains("as of point 1") && said.contains("3 records in 2 logs"), "{said}");
}

#[test]
fn backup_and_restore_name_the_state_that_is_left_out() {
    let dir = scratch_dir();
    secure::choose(Some(&Keys::make(dir.path().join("keys"), "test", 1)));
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let set = folder(&source);
    let create = ["token", "create", "reader", "--allow", "read", "--log", "*"];
    let secret = String::from_utf8(command(&source, &create).stdout).expect("it is text");
    messages(&command(&source, &["kv", "put", "a", "1", "--space", "config"]), 0);
    let mut backup = loggos();
    backup.env_remove("LOGGOS_TOKEN_FILE").env("LOGGOS_TOKEN", secret.trim());
    backup.args(["backup", "--to", &set, "--target", &source.targets()]);
    let refusal = messages(&backup.output().expect("it starts"), 3);
    assert!(refusal.contains("access tokens (1)") && refusal.contains("--allow-partial"));
    let backup = backup.arg("--allow-partial").output().expect("it starts");
    for output in [backup, command(&target, &["restore", "--from", &set])] {
        let said = messages(&output, 0);
        let names = ["access tokens (1)", "audit log", "sessions"];
        assert!(names.iter().all(|name| said.contains(name)), "{said}");
    }
    assert_eq!(command(&target, &["kv", "get", "a", "--space", "config"]).stdout, b"1\n");
}

#[test]
fn access_tokens_open_the_restored_cluster_unless_they_are_left_out() {
    let dir = scratch_dir();
    secure::choose(Some(&Keys::make(dir.path().join("keys"), "test", 1)));
    let source = Cluster::start(1);
    let set = folder(&source);
    let secret =
        source.command("token create reader --allow read --log default").expect("root may");
    append(&source, 0..1);
    let said = messages(&command(&source, &["backup", "--to", &set]), 0);
    assert!(!said.contains("access tokens ("), "{said}");
    let stored = std::fs::read_to_string(format!("{set}/point-000001")).expect("it is there");
    assert!(!stored.contains(secret.trim()), "the set has only a hash of the secret");

    for (flags, is_open) in [(&[][..], true), (&["--without-tokens"], false)] {
        let target = Cluster::start(1);
        assert_eq!(restore(&target, &set, flags), Some(0));
        assert!(contents(&target)["default"] == contents(&source)["default"]);
        let is_permitted = |args: &[&str]| {
            let mut command = loggos();
            command.env_remove("LOGGOS_TOKEN_FILE").env("LOGGOS_TOKEN", secret.trim());
            command.args(args).args(["--target", &target.targets()]);
            command.output().expect("it starts").status.success()
        };
        assert_eq!(is_permitted(&["tail"]), is_open);
        assert!(!is_permitted(&["trim", "--before", "1"]));
    }
}

/// The cluster requires tokens, so an audit record could spoil the restored timestamps.
#[test]
fn old_set_of_100_000_logs_is_restored_with_its_timestamps() {
    let dir = scratch_dir();
    secure::choose(Some(&Keys::make(dir.path().join("keys"), "test", 1)));
    let (source, target) = (Cluster::start(1), Cluster::start_at_level_0(1));
    let set = folder(&source);
    append(&source, 0..1);
    backup(&source, &set);
    let mut point = first_point(&set);
    assert_eq!(point["format"], 1, "earlier versions can restore a point without keys");
    let fields = point.as_object_mut().expect("an object");
    fields.retain(|name, _| !["key_spaces", "left_out"].contains(&name.as_str()));
    let log = |log: u32| json!({"log": log, "name": format!("l{log}"), "record_bytes_max": 100});
    point["logs"].as_array_mut().expect("a list").extend((1..100_000).map(log));
    replace_first_point(&set, &point);

    let said = messages(&command(&target, &["restore", "--from", &set]), 0);
    assert!(said.contains("earlier version, and has no keys"), "{said}");
    assert!(target.client().find_log("l99999", ReadLevel::ReadIndex).expect("it leads").is_some());
    let first = |of: &Cluster| {
        of.client().read(Position(0), ReadOptions::default()).expect("it is kept").iter().next()
    };
    assert!(first(&target) == first(&source));
}
