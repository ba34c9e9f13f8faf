//! Data directories and backups that a release has written, which every later version must open.
//! `tools/upgrade/make-stored-data` shows what the archives under `tests/data` contain.

mod frames;
mod placed;

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::apis::kafka::client::{Kafka, batch, record};
use crate::harness::{Cluster, free_address, loggos, run, scratch_dir, secure, wait_for};

const RELEASES: [&str; 3] = ["023e4e8", "7e09f597", "0f74df4b"];
const RELEASES_WITH_TIERS: [&str; 2] = ["7e09f597", "0f74df4b"];
/// These also have a cluster at level 0, and the frames of their client.
const RELEASES_WITH_PLACEMENT: [&str; 1] = ["0f74df4b"];

fn unpack(release: &str) -> TempDir {
    let archive = format!("{}/tests/data/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let dir = scratch_dir();
    let status = Command::new("tar").args(["-xzf", &archive]).current_dir(dir.path()).status();
    assert!(status.expect("tar is installed").success());
    dir
}

/// Serves the directory of a cluster of one, on a free port.
fn serve(data: &Path, flags: &[&str]) -> Cluster {
    let inspected = run(&["inspect", data.to_str().unwrap()]);
    assert!(inspected.status.success(), "{inspected:?}");
    let mut cluster = Cluster::blank(1);
    cluster.nodes[0].data = data.to_owned();
    let address = cluster.targets();
    // The path of the stored tier is relative to the working directory.
    let mut program = loggos();
    program.current_dir(data.parent().unwrap());
    cluster.spawn(0, program, &[&["--listen", &address], flags].concat());
    cluster.wait_for_leader();
    cluster
}

/// What a command prints, once it succeeds.
fn ask(cluster: &Cluster, line: &str) -> String {
    let line = format!("{line} --target {}", cluster.targets());
    let words: Vec<&str> = line.split(' ').collect();
    let output = wait_for(&line, || Some(run(&words)).filter(|output| output.status.success()));
    String::from_utf8(output.stdout).unwrap()
}

fn lines(numbers: std::ops::RangeInclusive<u32>) -> String {
    numbers.map(|number| format!("{number}\n")).collect()
}

fn json(cluster: &Cluster, line: &str) -> serde_json::Value {
    serde_json::from_str(&ask(cluster, &format!("{line} --json"))).unwrap()
}

fn check_logs(cluster: &Cluster) {
    assert_eq!(ask(cluster, "read --from 12"), lines(1..=100));
    assert_eq!(ask(cluster, "read --log orders"), lines(4..=10));
    assert_eq!(ask(cluster, "read --log events"), lines(1..=10) + "two\nlines\n");
    let orders = json(cluster, "log show orders");
    assert_eq!([&orders["first"], &orders["tail"], &orders["fence"]], [3, 10, 7], "{orders}");
    let first = ask(cluster, "read --log orders --json");
    let first = first.lines().next().unwrap();
    assert!(["orders-key", "kind", "test"].iter().all(|part| first.contains(part)), "{first}");
}

#[test]
fn directory_of_a_killed_node_opens_whole() {
    for release in RELEASES {
        let dir = unpack(release);
        let cluster = serve(&dir.path().join("crashed"), &[]);
        check_logs(&cluster);
        assert!(ask(&cluster, "kv get colour").contains("blue"));
        assert!(ask(&cluster, "token list").contains("reader"));
        assert_eq!(cluster.client().append(&["new"]).unwrap().first.0, 112);
    }
}

#[test]
fn cluster_at_the_lowest_level_opens_restores_and_is_finalized() {
    for release in RELEASES_WITH_PLACEMENT {
        let (dir, restored) = (unpack(release), Cluster::start(1));
        let cluster = serve(&dir.path().join("lowest"), &[]);
        assert_eq!(ask(&cluster, "read"), lines(11..=100));
        assert_eq!(cluster.client().status().unwrap().feature_level, 0, "it can still roll back");
        ask(&cluster, "cluster upgrade --finalize");
        cluster.client().append(&["101"]).unwrap();
        assert_eq!(ask(&cluster, "read"), lines(11..=101));

        restored
            .command(&format!(
                "restore --from {}/lowest-backup --apply-retention",
                dir.path().display()
            ))
            .unwrap();
        assert_eq!(ask(&restored, "read --from 10"), lines(11..=100));
    }
}

/// The release that wrote this directory cannot read its records any more.
#[test]
fn slots_that_were_fetched_after_a_snapshot_are_found() {
    let dir = unpack("023e4e8");
    let cluster = serve(&dir.path().join("replaced"), &[]);
    assert_eq!(ask(&cluster, "read --from 12"), lines(1..=100));
    assert!(cluster.nodes[0].log().contains("fetched after the last checkpoint"));
}

#[test]
fn backup_restores_whole() {
    for release in RELEASES {
        let (dir, cluster) = (unpack(release), Cluster::start(1));
        cluster.wait_for_leader();
        let set = dir.path().join("backup");
        let restored =
            run(&["restore", "--from", set.to_str().unwrap(), "--target", &cluster.targets()]);
        assert!(restored.status.success(), "{restored:?}");
        check_logs(&cluster);
    }
}

fn check_tiered_logs(cluster: &Cluster, broker: &str) {
    for log in ["default", "kafka/clicks/0"] {
        assert_eq!(ask(cluster, &format!("read --log {log}")), lines(1..=110));
    }
    assert_eq!(json(cluster, "kafka groups readers")["partitions"][0]["offset"], 100);
    let mut kafka = Kafka::connect(broker);
    let (end, batches) = wait_for("the topic is served", || {
        kafka.fetch("clicks", 0).ok().filter(|(_, batches)| !batches.is_empty())
    });
    assert_eq!(end, 110);
    assert!(["user", "kind"].iter().all(|part| String::from_utf8_lossy(&batches).contains(part)));
    assert_eq!(kafka.produce("clicks", 0, &batch(None, &[record(b"111")])), Ok(110));
}

#[test]
fn tier_and_topics_work_before_and_after_the_upgrade_is_finalized() {
    secure::choose(None);
    for release in RELEASES_WITH_TIERS {
        let (dir, broker) = (unpack(release), free_address());
        let cluster = serve(&dir.path().join("tiered"), &["--kafka", &broker]);
        let level = || cluster.client().status().unwrap().feature_level;
        let wait_until_intact = |records: u64| {
            wait_for("the records are tiered", || {
                (json(&cluster, "tier verify")["records"] == records).then_some(())
            });
        };
        let stored_level = level();
        wait_until_intact(200);
        check_tiered_logs(&cluster, &broker);
        ask(&cluster, "cluster set --local-retention-age 1s");
        wait_until_intact(221);
        assert_eq!(level(), stored_level, "the cluster can still roll back");

        ask(&cluster, "cluster upgrade --finalize");
        cluster.client().append(&["111"]).unwrap();
        wait_until_intact(222);
        assert_eq!(ask(&cluster, "read"), lines(1..=111));
    }
}

#[test]
fn backup_with_tiered_objects_and_topics_restores_whole() {
    secure::choose(None);
    for release in RELEASES_WITH_TIERS {
        let (dir, broker) = (unpack(release), free_address());
        let cluster = Cluster::start_with(1, &[], &["--kafka", &broker]);
        cluster
            .command(&format!(
                "restore --from {}/tiered-backup --apply-retention --allow-skew",
                dir.path().display()
            ))
            .unwrap();
        check_tiered_logs(&cluster, &broker);
    }
}
