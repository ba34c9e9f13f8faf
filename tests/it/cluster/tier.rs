//! Tiering with real processes and a shared directory.

mod access;
mod copies;
mod losses;
mod moves;
mod space;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use loggos_client::{LogConfig, LogId, NewRecord, Position, ReadLevel, ReadOptions};

use crate::harness::segments::{append, check_records, read_own, segments};
use crate::harness::{Cluster, scratch_dir, wait_for};

const FLAGS: [&str; 2] = ["--held-bytes", "0"];

fn set_tier(cluster: &Cluster, store: &Path, local: &str) -> Result<String, String> {
    let periods = "--tier-flush-interval 50ms --tier-grace-period 400ms";
    cluster.command(format!("cluster set --tier {} {periods} {local}", store.display()).trim_end())
}

fn first_local(cluster: &Cluster, log: LogId) -> u64 {
    let logs = cluster.client().block_on(async |client| client.tier().logs(&[log]).await);
    logs.unwrap()[0].first_local
}

fn wait_until_tiered(cluster: &Cluster, log: LogId, end: u64) {
    wait_for("the records are tiered", || (first_local(cluster, log) >= end).then_some(()));
}

fn objects(store: &Path) -> Vec<PathBuf> {
    fs::read_dir(store.join("group-0000")).unwrap().map(|file| file.unwrap().path()).collect()
}

/// Empties the caches of a single node.
fn restart(cluster: &mut Cluster) {
    cluster.kill_node(0);
    cluster.start_node(0);
    cluster.wait_for_leader();
}

/// Replaces the folder `to` with a copy of `from`.
pub(crate) fn copy_folder(from: &Path, to: &Path) {
    _ = fs::remove_dir_all(to);
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Stops a single node during the copy, because `cp` fails if a file is deleted under it.
fn copy_while_stopped(cluster: &mut Cluster, from: &Path, to: &Path) {
    cluster.kill_node(0);
    copy_folder(from, to);
    cluster.start_node(0);
}

/// The error that the leader reports for the tier.
fn problem(cluster: &Cluster) -> Option<String> {
    cluster.client().block_on(async |client| client.tier().status().await).ok()?.progress?.error
}

fn wait_for_problem(cluster: &Cluster, part: &str) {
    wait_for(part, || problem(cluster).filter(|text| text.contains(part)));
}

/// A cluster that tiers its log `default` at once. Each record is its own position.
struct Tiered {
    cluster: Cluster,
    store: tempfile::TempDir,
    records: u64,
}

impl Tiered {
    fn new(cluster: Cluster) -> Tiered {
        let mut tiered = Tiered { cluster, store: scratch_dir(), records: 0 };
        set_tier(&tiered.cluster, tiered.store.path(), "--local-retention-age none").unwrap();
        tiered.cluster.command("log set default --local-retention-bytes 1").unwrap();
        tiered.add(1);
        tiered
    }

    /// Appends records, each with an upload of its own.
    fn add(&mut self, count: u64) {
        for _ in 0..count {
            self.cluster.client().append(&[self.records.to_string()]).unwrap();
            self.records += 1;
            wait_until_tiered(&self.cluster, LogId(0), self.records);
        }
    }

    fn check_after_restart(&mut self) {
        restart(&mut self.cluster);
        let expected = Vec::from_iter((0..self.records).map(|record| record.to_string()));
        assert_eq!(self.cluster.command("read").unwrap().trim(), expected.join("\n"));
        let report = self.cluster.command("tier verify").unwrap();
        assert!(report.contains(&format!("intact records: {},", self.records)), "{report}");
    }
}

#[test]
fn old_records_leave_the_disks_and_read_back_on_every_member() {
    let (mut cluster, store) =
        (Cluster::formatted_with(3, &["--segment-bytes", "4M"]), scratch_dir());
    (0..3).for_each(|index| cluster.start_node_with(index, &FLAGS));
    let client = cluster.client();
    let small = client.create_log(&LogConfig::named("small")).unwrap();
    client.of_log(small).append(&[NewRecord::new("one").with_key("key")]).unwrap();
    let contents = |cluster: &Cluster, index| {
        format!("{:?}", Vec::from_iter(read_own(cluster, index, small, 0).unwrap().iter()))
    };
    set_tier(&cluster, store.path(), "--local-retention-bytes 4M").unwrap();
    let away = cluster.wait_for_leader();
    let expected = contents(&cluster, away);
    append(&cluster, 0..8);
    cluster.kill_node(away);
    append(&cluster, 8..36);
    wait_until_tiered(&cluster, LogId(0), 32);
    wait_for("the others have reclaimed their segments", || {
        (1..3).all(|next| segments(&cluster.nodes[(away + next) % 3].data) <= 9).then_some(())
    });
    cluster.start_node_with(away, &FLAGS);
    cluster.wait_until_equal();
    wait_for("it has its snapshot", || {
        cluster.nodes[away].status().filter(|of| of.snapshot.is_none())
    });
    for index in 0..3 {
        assert_eq!(contents(&cluster, index), expected);
        check_records(&cluster, index, 0..36);
    }
    assert_eq!(cluster.command("read --log small --since 1h").unwrap().trim(), "one");
    // There is an audit log only with tokens, and one more upload may come at any time.
    let audit = client.find_log("loggos/audit/0", ReadLevel::ReadIndex).unwrap();
    let logs = [LogId(0), small].into_iter().chain(audit.map(|audit| LogId(audit.log)));
    let tiered = || logs.clone().map(|log| first_local(&cluster, log)).sum::<u64>();
    let (at_least, report) = (tiered(), cluster.command("tier verify").unwrap());
    let is_reported = |count| report.contains(&format!("intact records: {count},"));
    assert!((at_least..=tiered()).any(is_reported), "{at_least} are tiered: {report}");

    let moved = set_tier(&cluster, scratch_dir().path(), "").unwrap_err();
    assert!(moved.contains("cannot change while the tier holds records"), "{moved}");
    let before = objects(store.path()).len();
    fs::write(store.path().join("group-0000/notes.txt"), "not an object").unwrap();
    client.trim_all(None).unwrap();
    wait_for("objects are deleted", || (objects(store.path()).len() < before).then_some(()));
    assert!(cluster.command("tier verify --log small").unwrap().contains("intact records: 1,"));
    assert!(store.path().join("group-0000/notes.txt").exists());
}

#[test]
fn a_log_that_is_pinned_before_the_tier_is_set_stays_on_disk() {
    let (mut cluster, store) = (Cluster::start(1), scratch_dir());
    let (client, pin) = (cluster.client(), "log set default --local-retention-age none");
    let other = client.create_log(&LogConfig::named("other")).unwrap();
    client.append(&["pinned"]).unwrap();
    client.of_log(other).append(&["tiered"]).unwrap();
    cluster.command(pin).unwrap();
    restart(&mut cluster);
    assert!(cluster.command("tier status").unwrap_err().contains("has no tier"));
    assert!(cluster.command("tier status --log default").unwrap().contains("unlimited"));
    set_tier(&cluster, store.path(), "--local-retention-age 1s").unwrap();
    wait_until_tiered(&cluster, other, 1);
    assert_eq!(first_local(&cluster, LogId(0)), 0);

    let refusal = Cluster::start_at_level_0(1).command(pin).unwrap_err();
    assert!(refusal.contains("needs feature level 8"), "{refusal}");
}

#[test]
fn a_failing_store_is_reported_and_stops_no_append() {
    let (mut cluster, scratch) = (Cluster::start(1), scratch_dir());
    let (store, hidden) = (scratch.path().join("tier"), scratch.path().join("hidden"));
    assert!(cluster.command("tier status").unwrap_err().contains("has no tier"));
    set_tier(&cluster, &store, "--local-retention-bytes none").unwrap();
    let second = set_tier(&Cluster::start(1), &store, "").unwrap_err();
    assert!(second.contains("owner names another cluster"), "{second}");

    let client = cluster.client();
    cluster.command("log set default --local-retention-bytes 1").unwrap();
    client.append(&["first"]).unwrap();
    wait_until_tiered(&cluster, LogId(0), 1);
    let object =
        objects(&store).into_iter().find(|of| of.extension().unwrap() == "records").unwrap();
    let (intact, name) = (fs::read(&object).unwrap(), object.to_str().unwrap());
    fs::write(&object, &intact[1..]).unwrap();
    restart(&mut cluster);
    let error = client.read(Position(0), ReadOptions::default()).unwrap_err().to_string();
    assert!(error.contains(&format!("{name} is damaged")), "{error}");
    assert!(
        cluster.command("tier verify").unwrap_err().contains("cannot be read from the tier: 1")
    );
    fs::write(&object, intact).unwrap();

    fs::rename(&store, &hidden).unwrap();
    client.append(&["second"]).unwrap();
    wait_for("the status has the error", || {
        cluster.command("tier status").ok().filter(|text| text.contains("owner is missing"))
    });
    assert_eq!((first_local(&cluster, LogId(0)), store.exists()), (1, false));
    fs::rename(&hidden, &store).unwrap();
    wait_until_tiered(&cluster, LogId(0), 2);
    restart(&mut cluster);
    assert_eq!(cluster.command("read").unwrap().trim(), "first\nsecond");

    cluster.command("log set default --inherit-local-retention").unwrap();
    assert!(cluster.command("tier status --log default").unwrap().contains("the cluster's"));
    client.trim_all(None).unwrap();
    wait_for("no object is left", || objects(&store).is_empty().then_some(()));
    set_tier(&cluster, &hidden, "").expect("an empty tier can move");
}

#[test]
fn a_recovered_cluster_reads_its_tier_and_writes_after_taking_it_over() {
    let (mut cluster, store) = (Cluster::start(2), scratch_dir());
    set_tier(&cluster, store.path(), "--local-retention-age 1s").unwrap();
    cluster.client().append(&["before"]).unwrap();
    wait_until_tiered(&cluster, LogId(0), 1);
    cluster.store_chosen_watermark();
    (0..2).for_each(|index| cluster.kill_node(index));
    let data = cluster.nodes[0].data.to_str().unwrap();
    let recovered = crate::harness::run(&["recover", "--data", data, "--abandon-members", "2"]);
    assert!(recovered.status.success(), "{recovered:?}");
    cluster.start_node(0);
    cluster.client().append(&["after"]).unwrap();
    wait_for("the status says what to do", || {
        cluster.command("tier status").ok().filter(|text| text.contains("tier take-over"))
    });
    assert_eq!(cluster.command("read").unwrap().trim(), "before\nafter");
    cluster.command("tier take-over").unwrap();
    wait_until_tiered(&cluster, LogId(0), 2);
}

#[test]
fn a_backup_copies_tiered_objects_and_outlives_them() {
    let (mut cluster, scratch) = (Cluster::formatted_with(1, &["--groups", "2"]), scratch_dir());
    cluster.start_node(0);
    let (client, store) = (cluster.client(), scratch.path().join("tier"));
    let names = ["a", "b", "c", "d", "kept"];
    let logs = names.map(|name| client.create_log(&LogConfig::named(name)).unwrap());
    assert!(logs[..4].iter().any(|log| log.group() != logs[0].group()));
    set_tier(&cluster, &store, "--local-retention-age 1s").unwrap();
    cluster.command("log set kept --local-retention-age none").unwrap();
    let backup = |set: &str, flags: &str| {
        let set = scratch.path().join(set);
        let line = cluster.command(&format!("backup{flags} --to {}", set.display())).unwrap();
        let files = fs::read_dir(set).unwrap().map(|file| file.unwrap().file_name());
        (line, files.filter(|name| name.to_str().unwrap().starts_with("tiered-")).count())
    };
    let mut copies = 0;
    for (point, codec) in [(1, "none"), (2, "lz4")] {
        let append_to_all = || {
            for name in names {
                let record = scratch.path().join("record");
                fs::write(&record, format!("{name}{point}").repeat(300)).unwrap();
                let record = record.display();
                let line = format!("append --log {name} --compression {codec} --file {record}");
                cluster.command(&line).unwrap();
            }
        };
        append_to_all();
        logs[..4].iter().for_each(|log| wait_until_tiered(&cluster, *log, point * 2 - 1));
        append_to_all();
        let (line, count) = backup("copied", "");
        assert!(line.contains(" 10 new records") && count > copies, "{count} copies: {line}");
        copies = count;
    }
    let contents =
        |of: &Cluster| names.map(|name| of.command(&format!("read --json --log {name}")).unwrap());
    logs[..4].iter().for_each(|log| wait_until_tiered(&cluster, *log, 4));
    let expected = contents(&cluster);
    assert_eq!(backup("read", " --through-nodes").1, 0);
    // The node has these objects in its cache by now.
    for object in objects(&store).iter().filter(|of| of.extension().unwrap() == "records") {
        fs::write(object, "damaged").unwrap();
    }
    assert_eq!(backup("after-a-bad-copy", "").1, 1);

    cluster.kill_node(0);
    fs::remove_dir_all(store).unwrap();
    for set in ["copied", "read", "after-a-bad-copy"] {
        let restored = Cluster::start(1);
        restored
            .command(&format!("restore --from {}", scratch.path().join(set).display()))
            .unwrap();
        assert_eq!(contents(&restored), expected, "{set}");
    }
}
