//! Tiers and backups in an S3 server that is slow, throttles, or demands more than the usual ones.

mod server;

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use loggos_base::rng::Rng;

use self::server::S3Server;
use crate::harness::loop_disk::LoopDisk;
use crate::harness::{self, Cluster, loggos, secure, wait_for};

const TIER: &str = "s3://bucket/tier";

/// One node, which takes its keys for the server from a profile.
struct WithBucket {
    cluster: Cluster,
    server: S3Server,
}

impl WithBucket {
    fn start() -> WithBucket {
        // An audit log would add objects.
        secure::choose(None);
        let mut node = WithBucket { cluster: Cluster::formatted(1), server: S3Server::start() };
        node.write_key("first");
        node.cluster.spawn(0, node.program(), &[]);
        node
    }

    fn write_key(&self, key: &str) {
        let profile = format!("[tier]\naws_access_key_id={key}\naws_secret_access_key=secret\n");
        std::fs::write(self.cluster.dir.path().join("credentials"), profile).unwrap();
    }

    fn program(&self) -> Command {
        let (mut program, endpoint) = (loggos(), format!("http://{}", self.server.address));
        let home = self.cluster.dir.path();
        program.env_clear().env("HOME", home).env("AWS_PROFILE", "tier");
        program.env("AWS_SHARED_CREDENTIALS_FILE", home.join("credentials"));
        program.env("AWS_ENDPOINT", &endpoint).env("AWS_METADATA_ENDPOINT", &endpoint);
        program
    }

    /// Appends records of 800 kB that cannot be compressed.
    fn append(&self, records: usize) {
        let (client, mut rng) = (self.cluster.client(), Rng::new(1));
        for _ in 0..records {
            let record = Vec::from_iter((0..100_000).flat_map(|_| rng.next_u64().to_le_bytes()));
            client.append(&[record]).unwrap();
        }
    }

    fn tier(&self, records: usize) {
        self.append(records);
        self.cluster.set_quick_tier(TIER).unwrap();
        self.cluster.wait_until_all_tiered("default");
    }

    fn verify(&self, records: usize) {
        let report = self.cluster.command("tier verify --timeout 60").unwrap();
        assert!(report.contains(&format!("intact records: {records},")), "{report}");
    }
}

#[test]
fn rotated_keys_are_used_without_a_restart() {
    let node = WithBucket::start();
    node.tier(1);
    node.write_key("second");
    node.server.intercept(|request| {
        (!request.headers["authorization"].contains("=second/")).then_some((400, "ExpiredToken"))
    });
    node.tier(1);
    node.verify(2);
}

#[test]
fn a_bucket_with_object_lock_gets_checksums() {
    let node = WithBucket::start();
    node.server.intercept(|request| {
        let is_bare =
            request.method == "PUT" && !request.headers.contains_key("x-amz-checksum-sha256");
        is_bare.then_some((400, "Object Lock needs a Content-MD5 or x-amz-checksum- header"))
    });
    node.tier(1);
    let backup = ["backup", "--to", "s3://other/set", "--target", &node.cluster.targets()];
    let backup = node.program().args(backup).output().unwrap();
    assert!(backup.status.success(), "{backup:?}");
}

#[test]
fn garbage_is_removed_without_bulk_delete() {
    let node = WithBucket::start();
    node.cluster.set_quick_tier(format!("{TIER} --tier-grace-period 1s")).unwrap();
    node.tier(1);
    assert!(node.server.record_bytes() > 0);
    node.cluster.client().trim_all(None).unwrap();
    wait_for("the object is deleted", || (node.server.record_bytes() == 0).then_some(()));
}

#[test]
fn a_store_that_is_slower_than_a_request_is_verified_and_backed_up() {
    let node = WithBucket::start();
    node.tier(2);
    node.server.intercept(|request| {
        if request.key.ends_with(".records") {
            std::thread::sleep(Duration::from_millis(3500));
        }
        None
    });
    node.verify(2);
    let set = node.cluster.dir.path().join("set");
    node.cluster.command(&format!("backup --timeout 60 --to {}", set.display())).unwrap();
}

#[test]
fn a_throttled_upload_keeps_the_objects_that_succeeded() {
    let (node, attempts) = (WithBucket::start(), Mutex::new(BTreeMap::<String, u32>::new()));
    // The second object of every upload is refused more often than one request is retried.
    node.server.intercept(move |request| {
        if request.method != "PUT" || !request.key.ends_with("-2.records") {
            return None;
        }
        let mut attempts = attempts.lock().unwrap();
        let count = attempts.entry(request.key.clone()).or_default();
        *count += 1;
        (*count <= 5).then_some((503, "SlowDown"))
    });
    node.append(20);
    node.cluster.command(&format!("cluster set --tier {TIER} --local-retention-age none")).unwrap();
    node.cluster.command("log set default --local-retention-bytes 1").unwrap();
    node.cluster.wait_until_all_tiered("default");
    node.verify(20);
    assert!(node.server.record_bytes() < 21 * 800_000, "no record is stored twice");
}

#[test]
fn heads_go_on_during_a_slow_upload() {
    let (node, heads) = (WithBucket::start(), Arc::new(AtomicU32::new(0)));
    node.cluster.set_quick_tier(format!("{TIER} --tier-grace-period 1s")).unwrap();
    node.server.intercept(move |request| {
        if request.method == "PUT" && request.key.ends_with(".head") {
            heads.fetch_add(1, Ordering::Relaxed);
        } else if request.method == "PUT" && request.key.ends_with(".records") {
            let wanted = heads.load(Ordering::Relaxed) + 3;
            wait_for("more heads arrive", || {
                (heads.load(Ordering::Relaxed) >= wanted).then_some(())
            });
        }
        None
    });
    node.tier(1);
    node.verify(1);
}

#[test]
fn a_writer_that_outruns_the_store_is_slowed_down_before_the_disk_is_full() {
    let disk = match LoopDisk::new(100 << 20) {
        Ok(disk) => disk,
        Err(why) => {
            return harness::skip(&format!("this host permits no small file systems ({why})"));
        }
    };
    secure::choose(None);
    let cluster =
        Cluster::formatted_on(vec![disk.mount().join("node")], &["--segment-bytes", "4194304"]);
    let mut node = WithBucket { cluster, server: S3Server::start() };
    node.write_key("first");
    // With this budget, a round is one object.
    node.cluster.spawn(0, node.program(), &["--memory-bytes", "64MiB"]);
    let in_flight = Arc::new([0, 0].map(AtomicU32::new));
    let counted = in_flight.clone();
    node.server.intercept(move |request| {
        if request.method == "PUT" && request.key.ends_with(".records") {
            let [now, most] = &*counted;
            most.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(600));
            now.fetch_sub(1, Ordering::SeqCst);
        }
        None
    });
    node.cluster.set_quick_tier(TIER).unwrap();
    let client = node.cluster.client();
    for _ in 0..150 {
        client.append(&[vec![7; 800_000]]).unwrap();
        std::thread::sleep(Duration::from_millis(40));
    }
    assert_eq!(client.status().unwrap().failures.get("disk_full"), None);
    assert!(node.cluster.command("tier status").unwrap().contains("uploads are behind"));
    assert_eq!(in_flight[1].load(Ordering::SeqCst), 2, "rounds overlap");
    node.server.intercept(|_| None);
    node.cluster.wait_until_all_tiered("default");
    node.verify(150);
}
