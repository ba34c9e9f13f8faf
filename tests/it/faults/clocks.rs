//! Real processes whose time of day jumps. Needs `faketime`.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use loggos_client::{Position, ReadOptions};
use serde_json::{Value, json};

use crate::harness::http::{try_request, wait_until_ready};
use crate::harness::{self, Cluster, free_address, loggos, secure, wait_for};

const DAY_MS: u64 = 24 * 3600 * 1000;

/// A running cluster in which a majority of the nodes have a clock that the test sets.
struct WithWrongClocks {
    cluster: Cluster,
    offset_file: PathBuf,
    /// The gateway of the first node.
    http: String,
}

impl WithWrongClocks {
    fn start(nodes: usize, offset: &str) -> Option<WithWrongClocks> {
        // Certificates would expire.
        secure::choose(None);
        let found =
            Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
        let found = found.map_err(|why| harness::skip(&format!("there is no faketime ({why})")));
        let library = String::from_utf8(found.ok()?.stdout).expect("it is a path");
        let cluster = Cluster::formatted(nodes);
        let offset_file = cluster.dir.path().join("offset");
        let http = free_address();
        let mut wrong = WithWrongClocks { cluster, offset_file, http };
        wrong.set(offset);
        for index in 0..nodes {
            let mut command = loggos();
            if index <= nodes / 2 {
                command.env("LD_PRELOAD", library.trim());
                command.env("FAKETIME_TIMESTAMP_FILE", &wrong.offset_file);
                command.envs([("FAKETIME_NO_CACHE", "1"), ("DONT_FAKE_MONOTONIC", "1")]);
            }
            let flags = ["--http", &wrong.http];
            wrong.cluster.spawn(index, command, if index == 0 { &flags } else { &[] });
        }
        Some(wrong)
    }

    fn set(&self, offset: &str) {
        let next = self.offset_file.with_extension("next");
        std::fs::write(&next, offset).expect("the folder is ours");
        std::fs::rename(next, &self.offset_file).expect("the folder is ours");
    }
}

/// Appends a record. Returns by how many days its timestamp is ahead.
fn append_and_compare(cluster: &Cluster) -> u64 {
    let client = cluster.client();
    let position = client.append(&["new"]).expect("a quorum runs").first;
    let read = client.read(position, ReadOptions::default()).expect("it is kept");
    let timestamp_ms = read.iter().next().expect("it is there").timestamp_ms;
    let now_ms = UNIX_EPOCH.elapsed().expect("it is later").as_millis() as u64;
    (timestamp_ms.abs_diff(now_ms) + DAY_MS / 2) / DAY_MS
}

fn is_first_kept(cluster: &Cluster) -> bool {
    cluster.client().read(Position(0), ReadOptions::default()).is_ok()
}

fn wait_for_status(cluster: &Cluster, is_reached: impl Fn(&str) -> bool) {
    wait_for("the status changes", || cluster.command("status").ok().filter(|of| is_reached(of)));
}

#[test]
fn jump_of_a_majority_deletes_nothing_until_it_is_confirmed() {
    let Some(wrong) = WithWrongClocks::start(3, "+0") else { return };
    let cluster = &wrong.cluster;
    cluster.command("log set default --retention-age 30d").expect("a quorum runs");
    assert_eq!(append_and_compare(cluster), 0);

    wrong.set("+365d");
    wait_for_status(cluster, |text| text.contains("jumped forward by 365 days"));
    assert_eq!(append_and_compare(cluster), 0);
    // Retention looks once a second.
    std::thread::sleep(Duration::from_secs(2));
    wrong.set("+0");
    wait_for_status(cluster, |text| !text.contains("the clocks"));
    assert_eq!((append_and_compare(cluster), is_first_kept(cluster)), (0, true));

    wrong.set("+365d");
    wait_for_status(cluster, |text| text.contains("jumped forward by 365 days"));
    cluster.command("cluster confirm-clock").expect("a quorum runs");
    wait_for("retention follows the clocks", || (!is_first_kept(cluster)).then_some(()));
}

#[test]
fn time_that_ran_ahead_is_set_back_and_its_backup_is_restored() {
    let Some(wrong) = WithWrongClocks::start(1, "+365d") else { return };
    let cluster = &wrong.cluster;
    assert_eq!(append_and_compare(cluster), 365);
    wrong.set("+0");
    cluster.command("cluster upgrade --finalize").expect("it leads");
    cluster.command("cluster confirm-clock").expect("it leads");
    assert_eq!(append_and_compare(cluster), 0);

    let (set, target) = (cluster.dir.path().join("set"), Cluster::start(1));
    cluster.command(&format!("backup --to {}", set.display())).expect("it leads");
    let restore = format!("restore --from {}", set.display());
    assert!(target.command(&restore).expect_err("a record is misdated").contains("--redate"));
    target.command(&format!("{restore} --redate")).expect("the set is whole");
    assert_eq!(append_and_compare(&target), 0);
    assert_eq!(harness::read_all(&target.nodes[0].address).len(), 3);
}

#[test]
fn jump_at_an_s2_gateway_misdates_no_record_and_deletes_no_stream() {
    let Some(wrong) = WithWrongClocks::start(1, "+0") else { return };
    wait_until_ready(&wrong.http);
    let ask = |request: &str, body: Value| {
        let headers = [("content-type", "application/json"), ("s2-basin", "of-tests")];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        try_request(&wrong.http, request, &headers, body.as_bytes()).expect("it answers")
    };
    ask("PUT /v1/basins/of-tests", json!({})).ok();
    for (stream, age_s) in [("a-day", 86_400), ("a-second", 1)] {
        let config = json!({"delete_on_empty": {"min_age_secs": age_s}});
        ask(&format!("PUT /v1/streams/{stream}"), config).ok();
    }
    wait_for("the sweeper has found both empty", || {
        (ask("GET /v1/streams/a-second", Value::Null).status == 404).then_some(())
    });

    wrong.set("+365d");
    // The sweeper looks every two seconds.
    std::thread::sleep(Duration::from_secs(3));
    let ack = ask("POST /v1/streams/a-day/records", json!({"records": [{"body": "x"}]})).ok();
    let now_ms = UNIX_EPOCH.elapsed().expect("it is later").as_millis() as u64;
    let timestamp_ms = ack["start"]["timestamp"].as_u64().expect("it is dated");
    assert!(timestamp_ms.abs_diff(now_ms) < DAY_MS, "{ack}");
}
