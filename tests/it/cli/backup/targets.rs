//! Restores to clusters that hold no user data, but are not untouched.

use std::io::Write;
use std::net::TcpStream;

use super::*;
use crate::apis::kafka::client::Kafka;
use crate::harness::free_ports;
use crate::harness::http::wait_until_ready;
use crate::harness::loop_disk::LoopDisk;

/// Kafka's Metadata request in version 1, for no topics.
const METADATA_REQUEST: [u8; 18] = [0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];

/// A cluster with two logs, and its backup.
fn backed_up() -> (Cluster, String) {
    let source = started(1, "2");
    let (set, orders) = (folder(&source), create(&source.client(), "orders"));
    for number in 0..3 {
        append(&source, number..number + 1);
        orders.append(&["a record of some length"]).unwrap();
    }
    backup(&source, &set);
    (source, set)
}

fn assert_restored(source: &Cluster, target: &Cluster) {
    let restored = contents(target);
    for (name, log) in contents(source) {
        assert!(restored[&name] == log, "{name} differs");
    }
}

#[test]
fn a_configured_cluster_without_user_data_keeps_every_timestamp() {
    let (source, set) = backed_up();
    let mut target = started(3, "2");
    target.set_quick_tier(target.dir.path().join("tier").display()).unwrap();
    let narrow = LogConfig { record_bytes_max: 8, ..LogConfig::named("orders") };
    target.client().create_log(&narrow).unwrap();
    for line in [
        "log create unrelated",
        "log set default --retention-records 1",
        "token create reader",
        "kv put probe 1",
        "kv del probe",
    ] {
        target.command(line).unwrap();
    }
    assert_eq!(restore(&target, &set, &[]), Some(0));
    assert_restored(&source, &target);
    target.wait_until_all_tiered("default");
    (0..3).for_each(|index| target.kill_node(index));
    (0..3).for_each(|index| target.start_node(index));
    assert_restored(&source, &target);
}

#[test]
fn gateways_that_were_only_probed_do_not_make_a_cluster_used() {
    secure::choose(None);
    let [(source, broker), (target, new_broker)] = [(); 2].map(|()| {
        let (mut cluster, ports) = (Cluster::formatted(1), free_ports(2));
        let [http, broker] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
        cluster.start_node_with(0, &["--http", &http, "--kafka", &broker]);
        wait_until_ready(&http);
        let mut probe = wait_for("the Kafka port is open", || TcpStream::connect(&broker).ok());
        probe.write_all(&METADATA_REQUEST).unwrap();
        wait_for("the broker registers", || {
            contents(&cluster).into_keys().find(|name| name.starts_with("loggos/kafka/brokers/"))
        });
        (cluster, broker)
    });
    Kafka::connect(&broker).create_topic("clicks", 1);
    backup(&source, &folder(&source));
    let mut kafka = Kafka::connect(&new_broker);
    kafka.fetch("clicks", 0).unwrap_err();
    assert_eq!(restore(&target, &folder(&source), &[]), Some(0));
    wait_for("the topic is served", || kafka.fetch("clicks", 0).ok());
}

#[test]
fn a_touched_cluster_that_has_used_no_feature_yet_needs_no_upgrade() {
    let ((source, set), target) = (backed_up(), Cluster::start(1));
    create(&target.client(), "orders");
    assert_eq!(target.client().status().unwrap().feature_level, 0);
    assert_eq!(restore(&target, &set, &[]), Some(0));
    assert_restored(&source, &target);
}

#[test]
fn an_internal_log_loses_the_retention_and_fence_that_an_earlier_version_allowed() {
    let ((_source, set), target) = (backed_up(), Cluster::start(1));
    let mut point = first_point(&set);
    let catalog = json!({"log": 9, "name": "s2/catalog", "fence": 5, "retention": {"age_s": 7}});
    point["logs"].as_array_mut().unwrap().push(catalog);
    replace_first_point(&set, &point);
    assert_eq!(restore(&target, &set, &[]), Some(0));
    let (catalog, _) = &contents(&target)["s2/catalog"];
    assert_eq!((catalog.fence, catalog.retention.age_s), (1, None));
}

#[test]
fn user_data_is_named_and_left_alone() {
    let ((_source, set), target) = (backed_up(), Cluster::start(1));
    let refusal = || messages(&command(&target, &["restore", "--from", &set]), 3);
    target.command("kv put colour blue --space settings").unwrap();
    assert!(refusal().contains("the key space \"settings\""));
    create(&target.client(), "theirs").append(&["x"]).unwrap();
    assert!(refusal().contains("the log \"theirs\""));
    assert!(!contents(&target).contains_key("orders"));
}

#[test]
fn a_cluster_that_would_replace_timestamps_is_refused_until_it_is_upgraded() {
    let ((source, set), target) = (backed_up(), Cluster::start_at_level_0(1));
    target.set_quick_tier(target.dir.path().join("tier").display()).unwrap();
    for flags in ["", " --resume"] {
        let refusal = target.command(&format!("restore --from {set}{flags}")).unwrap_err();
        assert!(refusal.contains("upgrade --finalize"), "{refusal}");
    }
    target.command("cluster upgrade --finalize").unwrap();
    assert_eq!(restore(&target, &set, &[]), Some(0));
    assert_restored(&source, &target);
}

/// `LOGGOS_RESTORE_DISK_MB` sets the size of each disk.
#[test]
fn a_backup_of_four_times_the_disks_is_tiered_as_it_is_restored() {
    let disk_mb = harness::number::<u64>("LOGGOS_RESTORE_DISK_MB").unwrap_or(80);
    let disks: Result<Vec<_>, _> = (0..3).map(|_| LoopDisk::new(disk_mb * 1_000_000)).collect();
    let disks = match disks {
        Ok(disks) => disks,
        Err(why) => {
            return harness::skip(&format!("this host permits no small file systems ({why})"));
        }
    };
    let (source, records) = (Cluster::start(1), 4 * disk_mb);
    // It stays local, as a catalog does, and must not keep the first segment in place.
    create(&source.client(), "pinned").append(&["x"]).unwrap();
    append(&source, 0..records);
    backup(&source, &folder(&source));

    let data = disks.iter().map(|disk| disk.mount().join("node")).collect();
    let mut target = Cluster::formatted_on(data, &["--segment-bytes", "4M"]);
    (0..3).for_each(|index| target.start_node(index));
    let tier = target.dir.path().join("tier");
    target
        .command(&format!("cluster set --tier {} --local-retention-bytes 8M", tier.display()))
        .unwrap();
    create(&target.client(), "pinned");
    target.command("log set pinned --local-retention-age none").unwrap();
    assert_eq!(restore(&target, &folder(&source), &[]), Some(0));
    let clients = [source.client(), target.client()];
    for position in (0..records).map(Position) {
        let read =
            |client: &Client| client.read(position, ReadOptions::default()).unwrap().iter().next();
        assert!(read(&clients[0]) == read(&clients[1]), "record {position} differs");
    }
}
