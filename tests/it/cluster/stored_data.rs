//! Data directories and backups that a release has written, which every later version must open.
//! `tools/upgrade/make-stored-data` shows what the archives under `tests/data` contain.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{Cluster, run, scratch_dir, wait_for};

const RELEASES: [&str; 1] = ["023e4e8"];

fn unpack(release: &str) -> TempDir {
    let archive = format!("{}/tests/data/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let dir = scratch_dir();
    let status = Command::new("tar").args(["-xzf", &archive]).current_dir(dir.path()).status();
    assert!(status.expect("tar is installed").success());
    dir
}

/// Serves the directory of a cluster of one, on a free port.
fn serve(data: &Path) -> Cluster {
    let inspected = run(&["inspect", data.to_str().unwrap()]);
    assert!(inspected.status.success(), "{inspected:?}");
    let mut cluster = Cluster::blank(1);
    cluster.nodes[0].data = data.to_owned();
    let address = cluster.targets();
    cluster.start_node_with(0, &["--listen", &address]);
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
        let cluster = serve(&dir.path().join("crashed"));
        check_logs(&cluster);
        assert!(ask(&cluster, "kv get colour").contains("blue"));
        assert!(ask(&cluster, "token list").contains("reader"));
        assert_eq!(cluster.client().append(&["new"]).unwrap().first.0, 112);
    }
}

/// The release that wrote this directory cannot read its records any more.
#[test]
fn slots_that_were_fetched_after_a_snapshot_are_found() {
    let dir = unpack("023e4e8");
    let cluster = serve(&dir.path().join("replaced"));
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
