//! `loggos migrate` on directories that version 0.1 wrote.
//!
//! `tools/upgrade/make-format2-fixture` makes the fixture and describes its history. The expected
//! logs are what the old version itself served from those directories.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use loggos_client::blocking::Client;
use loggos_client::{FenceToken, LogConfig, LogId, NewRecord, Position, ReadLevel};
use rustix::fs::{FlockOperation, flock};
use serde::Deserialize;
use serde_json::Value;

use crate::harness::{Cluster, assert_refused, loggos, run, scratch_dir, wait_for};

const ALL: [&str; 3] = ["node1", "node2", "node3"];
/// The fixture has one log whose name is no longer valid.
const RENAME: [&str; 2] = ["--rename", "odd//name=odd/name"];
const BLOCK_SIZE: usize = 4096;

#[derive(Debug, Deserialize, PartialEq)]
struct Log {
    fence: u64,
    record_bytes_max: u32,
    acknowledged: usize,
    /// The length and the CRC-32 of each record.
    records: Vec<(usize, u32)>,
}

/// An unpacked copy of the fixture.
struct Fixture(tempfile::TempDir);

impl Fixture {
    fn unpack() -> Fixture {
        let dir = scratch_dir();
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/format2.tar.xz");
        let status = Command::new("tar").args(["-xmf", archive, "-C"]).arg(dir.path()).status();
        assert!(status.expect("tar is installed").success());
        Fixture(dir)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, nodes: &[&str], flags: &[&str]) -> Command {
        let mut command = loggos();
        command.args(["migrate", "--from"]).args(nodes.iter().map(|node| self.path(node)));
        command.args(flags).stdin(Stdio::null());
        command
    }

    fn check(&self, nodes: &[&str]) -> Output {
        self.command(nodes, &["--check"]).args(RENAME).output().unwrap()
    }

    fn migration(&self, nodes: &[&str], target: &Cluster) -> Command {
        let mut command = self.command(nodes, &["--json", "--target", &target.targets()]);
        command.args(RENAME);
        command
    }

    /// Returns the report.
    fn migrate(&self, nodes: &[&str], target: &Cluster) -> Value {
        let output = self.migration(nodes, target).output().unwrap();
        assert!(output.status.success(), "{nodes:?}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn expected(&self) -> BTreeMap<String, Log> {
        let text = fs::read_to_string(self.path("expected.json")).unwrap();
        serde_json::from_str(&text.replace("odd//name", "odd/name")).unwrap()
    }

    /// Checks that the cluster holds every acknowledged record, and nothing that is not expected.
    /// Returns whether it also holds all records that were in flight when the nodes were killed.
    fn verify(&self, cluster: &Cluster) -> bool {
        let (client, expected) = (cluster.client(), self.expected());
        let listed = client.list_logs(ReadLevel::ReadIndex).unwrap();
        assert!(listed.iter().map(|log| &log.name).eq(expected.keys()), "{listed:?}");
        for (status, (name, old)) in listed.iter().zip(&expected) {
            let (log, mut records) = (client.of_log(LogId(status.log)), Vec::new());
            while (records.len() as u64) < status.tail {
                let batch = log.read(Position(records.len() as u64), Default::default()).unwrap();
                let bodies = batch.iter().map(|record| record.bytes);
                records.extend(bodies.map(|bytes| (bytes.len(), crc32fast::hash(&bytes))));
            }
            assert!(old.records.starts_with(&records), "{name} has other records");
            assert!(records.len() >= old.acknowledged, "{name} has lost records");
            assert_eq!((status.fence, status.record_bytes_max), (old.fence, old.record_bytes_max));
        }
        listed.iter().all(|log| log.tail as usize == expected[&log.name].records.len())
    }

    /// The file and offset of the last occurrence of `bytes` in a node's group 0.
    fn find(&self, node: &str, bytes: &[u8]) -> (PathBuf, u64) {
        let in_file = |path: PathBuf| {
            let data = fs::read(&path).unwrap();
            let mut entries = data.chunks(BLOCK_SIZE).enumerate().rev();
            let offset = entries.find_map(|(index, block)| {
                let mut windows = block.starts_with(b"LgE1").then(|| block.windows(bytes.len()))?;
                Some(index * BLOCK_SIZE + windows.position(|window| window == bytes)?)
            })?;
            Some((path, offset as u64))
        };
        let paths = files(&self.path(node).join("group-0000"));
        paths.into_iter().rev().find_map(in_file).expect("the fixture has this record")
    }
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    File::options().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

#[test]
fn every_log_arrives_and_the_directories_are_unchanged() {
    let old = Fixture::unpack();
    let state = || {
        let describe = |path: PathBuf| {
            let modified = path.metadata().unwrap().modified().unwrap();
            (crc32fast::hash(&fs::read(&path).unwrap()), modified, path)
        };
        files(old.0.path()).into_iter().map(describe).collect::<Vec<_>>()
    };
    let before = state();
    let cluster = Cluster::start_with(3, &["--groups", "3"], &[]);
    let report = old.migrate(&ALL, &cluster);
    assert!(old.verify(&cluster));
    assert!(report["recovered_slots"].as_u64() > Some(0), "{report}");
    assert_eq!(report["records_written"], report["records"]);
    assert_eq!(old.migrate(&ALL, &cluster)["records_written"], 0);
    assert!(old.verify(&cluster));
    assert!(before == state());
}

#[test]
fn any_majority_has_every_acknowledged_record() {
    let old = Fixture::unpack();
    // Node 1 is behind, and holds a value that lost. It must not matter whether it comes first.
    for nodes in [["node1", "node2"], ["node3", "node1"], ["node2", "node3"]] {
        let cluster = Cluster::start(1);
        old.migrate(&nodes, &cluster);
        old.verify(&cluster);
    }
}

#[test]
fn a_torn_write_is_ignored_and_its_slot_taken_from_another_node() {
    let old = Fixture::unpack();
    let (path, offset) = old.find("node2", b"acknowledged last");
    overwrite(&path, offset, &[0xff; 2 * BLOCK_SIZE]);
    let cluster = Cluster::start(1);
    old.migrate(&ALL, &cluster);
    assert!(old.verify(&cluster));
}

#[test]
fn an_interrupted_migration_is_finished_by_running_it_again() {
    let (old, cluster) = (Fixture::unpack(), Cluster::start(1));
    let client = cluster.client();
    client.append(&["one", ""]).unwrap();
    let mut child = old.migration(&ALL, &cluster).stdout(Stdio::null()).spawn().unwrap();
    wait_for("a part is migrated", || {
        client.find_log("big", ReadLevel::ReadIndex).unwrap().filter(|log| log.tail > 0)
    });
    child.kill().unwrap();
    child.wait().unwrap();
    old.migrate(&ALL, &cluster);
    assert!(old.verify(&cluster));
}

#[test]
fn a_target_with_conflicting_data_is_left_alone() {
    let (old, cluster) = (Fixture::unpack(), Cluster::start(1));
    let client = cluster.client();
    let refuses = |name: &str, why: &str, prepare: fn(&Client)| {
        let log = client.create_log(&LogConfig::named(name)).unwrap();
        prepare(&client.of_log(log));
        let output = old.migration(&["node2", "node3"], &cluster).output().unwrap();
        assert_refused(&output, 3, &[&format!("{name:?} {why}")]);
        assert_eq!(client.list_logs(ReadLevel::ReadIndex).unwrap().len(), 2);
        assert_eq!(client.tail(ReadLevel::ReadIndex).unwrap(), Position(0));
        client.delete_log(log).unwrap();
    };
    refuses("foreign", "is not a log of the old cluster", |_| {});
    refuses("small", "has other settings", |_| {});
    refuses("empty", "has 1 records", |log| _ = log.append(&["extra"]).unwrap());
    refuses("orders", "has been fenced", |log| _ = log.fence(FenceToken(8)).unwrap());
    refuses("orders", "has a different record at position 1", |log| {
        log.append(&["first", "other", "last"]).unwrap();
    });
    refuses("orders", "has a different record at position 0", |log| {
        log.append(&[NewRecord::new("first").with_key("key")]).unwrap();
    });
    refuses("orders", "has been trimmed", |log| {
        log.append(&["first"]).unwrap();
        log.trim(Position(1), None).unwrap();
    });
}

#[test]
fn directories_that_are_no_stopped_quorum_are_refused() {
    let old = Fixture::unpack();
    assert_refused(&old.check(&["node2"]), 2, &["at least 2 are needed, not 1"]);
    assert_refused(&old.check(&["node2", "node2"]), 2, &["both directories of node 2"]);
    assert_refused(
        &old.check(&["twin", "node2"]),
        2,
        &["different clusters: they disagree on slot"],
    );
    assert_refused(&old.check(&["node2", "absent"]), 2, &["absent/identity.toml"]);

    let path = old.path("twin/identity.toml");
    let text = fs::read_to_string(&path).unwrap();
    let body = text.split_once('\n').unwrap().1.trim_end().replace("legacy", "other") + "\n";
    fs::write(path, format!("# checksum {:08x}\n{body}", crc32fast::hash(body.as_bytes())))
        .unwrap();
    assert_refused(&old.check(&["twin", "node2"]), 2, &["different clusters: their names"]);

    let current = Cluster::blank(1);
    let output = run(&["migrate", "--check", "--from", current.nodes[0].data.to_str().unwrap()]);
    assert_refused(&output, 2, &["reads only format 2"]);

    // A running node holds this lock.
    let lock = File::open(old.path("node3/LOCK")).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    assert_refused(&old.check(&ALL), 2, &["node3 is in use"]);
}

#[test]
fn damage_is_not_mistaken_for_a_torn_tail() {
    let refuses = |file: &str, damage: fn(&Fixture, &Path)| {
        let old = Fixture::unpack();
        damage(&old, &old.path(file));
        assert_refused(&old.check(&["node2", "node3"]), 1, &[&format!("{file} is damaged")]);
        old
    };
    let first = "node2/group-0000/segment-0000000000000001.log";
    let old = refuses(first, |old, path| overwrite(path, old.find("node2", b"two\nlines").1, b"T"));
    assert!(old.check(&["node1", "node3"]).status.success(), "the others are a majority");
    refuses(first, |_, path| overwrite(path, 0, &[0; BLOCK_SIZE]));
    refuses(first, |_, path| overwrite(path, 3 * BLOCK_SIZE as u64, &[0; BLOCK_SIZE]));
    refuses(first, |_, path| fs::remove_file(path).unwrap());
    refuses(first, |_, path| fs::write(path, "short").unwrap());
    refuses(first, |old, path| {
        fs::copy(old.path("node2/group-0001/segment-0000000000000001.log"), path).unwrap();
    });
    refuses("node2/identity.toml", |_, path| overwrite(path, 30, b"#"));
    refuses("node2/group-0001/vote", |_, path| fs::remove_file(path).unwrap());
}

#[test]
fn a_log_that_lost_its_last_segments_is_damaged() {
    let old = Fixture::unpack();
    let is_late = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name > "segment-0000000000000002.log" && name.ends_with(".log")
    };
    let late = files(&old.path("node2")).into_iter().filter(is_late);
    late.for_each(|path| fs::remove_file(path).unwrap());
    assert_refused(&old.check(&["node2", "node3"]), 1, &["was durable"]);
}

#[test]
fn names_that_are_invalid_now_must_be_renamed() {
    let old = Fixture::unpack();
    let check = |rename: &[&str]| {
        let flags = rename.iter().flat_map(|pair| ["--rename", pair]);
        old.command(&["node2", "node3"], &["--check"]).args(flags).output().unwrap()
    };
    assert_refused(&check(&[]), 2, &["\"odd//name\" cannot be used"]);
    assert_refused(&check(&["odd//name=orders"]), 2, &["two logs would have it"]);
    assert_refused(&check(&["odd//name=loggos/audit/0"]), 2, &["reserved"]);
    assert_refused(&check(&["odd//name=s2/catalog"]), 2, &["reserved"]);
    assert_refused(&check(&["gone=back"]), 2, &["no such log"]);
    assert_refused(&check(&["default=other"]), 2, &["cannot rename"]);
    let output = check(&["odd//name=fine"]);
    assert!(output.stdout.starts_with(b"would migrate 9 logs"), "{output:?}");
}

#[test]
fn a_node_refuses_an_old_directory_and_names_the_command() {
    // A client's certificate authority alone is no valid setting for `serve`.
    crate::harness::secure::choose(None);
    let old = Fixture::unpack();
    let output = run(&["serve", "--data", old.path("node1").to_str().unwrap()]);
    assert_refused(&output, 2, &["loggos migrate --from"]);
}
