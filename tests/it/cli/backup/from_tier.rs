//! Restores from the tier of a cluster whose disks are gone.

use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::apis::compaction::open;
use crate::apis::kafka::client::{self as kafka, Kafka};
use crate::harness::free_ports;
use crate::harness::segments::flip_file;

pub(super) const ALLOW_TORN: &str = "--allow-torn-transactions";

/// Gives the cluster a tier that it describes often, and returns its directory.
pub(super) fn set_tier(cluster: &Cluster) -> String {
    let tier = format!("{}/tier", cluster.dir.path().display());
    cluster.set_quick_tier(format!("{tier} --tier-grace-period 2s")).unwrap();
    tier
}

/// Waits until the tier reports this first position, tail and last known tail.
pub(super) fn wait_until_stored(tier: &str, name: &str, [first, tail, last_known_tail]: [u64; 3]) {
    let expected =
        json!({"name": name, "first": first, "tail": tail, "last_known_tail": last_known_tail});
    wait_for(&format!("the tier has {expected}"), || {
        let output = run(&["restore", "--from-tier", tier, "--check", "--json"]);
        // An upload's records are visible before its head.
        if String::from_utf8_lossy(&output.stderr).contains("was last described before") {
            return None;
        }
        serde_json::from_slice::<Value>(&output.stdout).ok()?["logs"]
            .as_array()?
            .contains(&expected)
            .then_some(())
    });
}

pub(super) fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => BTreeMap::from([(path.to_owned(), fs::read(path).unwrap())]),
    }
}

#[test]
fn names_settings_and_tiered_records_come_back_and_the_tier_is_unchanged() {
    let mut source = started(1, "2");
    let (client, names) = (source.client(), ["a", "b", "c", "d"]);
    let logs = names.map(|name| create(&client, name));
    assert!(logs.iter().any(|log| log.log().group() != logs[0].log().group()));
    client.create_log(&LogConfig { record_bytes_max: 100, ..LogConfig::named("empty") }).unwrap();
    source.command("log set empty --compact --uncleaned-percent 7").unwrap();
    source.command("log set b --retention-age 7d").unwrap();
    let tier = set_tier(&source);
    for codec in [loggos_client::Compression::Lz4, loggos_client::Compression::None] {
        client.set_compression(codec).unwrap();
        for log in &logs {
            log.append(&[NewRecord::new("text ".repeat(200)).with_key("key"), NewRecord::new("")])
                .unwrap();
        }
        names.iter().for_each(|name| source.wait_until_all_tiered(name));
    }
    logs[0].fence(FenceToken(9)).unwrap();
    logs[0].trim(Position(1), Some(FenceToken(9))).unwrap();
    let expected = contents(&source);
    source.command("log set d --local-retention-age none").unwrap();
    logs[3].append(&["only on the disk"]).unwrap();
    for (name, positions) in names.into_iter().zip([[1, 4, 4], [0, 4, 4], [0, 4, 4], [0, 4, 5]]) {
        wait_until_stored(&tier, name, positions);
    }
    let line = format!("restore --from-tier {tier}");
    assert!(source.command(&format!("{line}/ --resume")).unwrap_err().contains("own tier"));
    source.kill_node(0);

    let (target, before) = (started(1, "3"), files(tier.as_ref()));
    set_tier(&target);
    assert!(target.command(&line).unwrap_err().contains("add --allow-skew"));
    for flags in [" --allow-skew", " --resume"] {
        let report = target.command(&format!("{line}{flags}")).unwrap();
        assert!(
            report.lines().any(|row| row.split_whitespace().eq(["d", "0", "4", "5"])),
            "{report}"
        );
        assert_eq!(contents(&target), expected);
    }
    let compacted = target
        .client()
        .block_on(async |client| client.compacted_logs(ReadLevel::ReadIndex).await)
        .unwrap();
    let settings = compacted.iter().map(|log| (log.name.as_str(), log.settings.uncleaned_percent));
    assert_eq!(Vec::from_iter(settings), [("empty", 7)]);
    assert!(files(tier.as_ref()) == before);
}

#[test]
fn lost_objects_are_reported_and_skipped_only_on_request() {
    // An audit log would add objects.
    secure::choose(None);
    let (mut source, target) = (Cluster::start(1), Cluster::start(1));
    let tier = set_tier(&source);
    for record in ["missing", "intact", "damaged"] {
        source.client().append(&[record; 2]).unwrap();
        source.wait_until_all_tiered("default");
    }
    wait_until_stored(&tier, "default", [0, 6, 6]);
    source.kill_node(0);
    let mut objects = Vec::from_iter(files(tier.as_ref()).into_keys());
    objects.retain(|path| path.extension().is_some_and(|kind| kind == "records"));
    fs::remove_file(&objects[0]).unwrap();
    flip_file(&objects[2], 3);

    let said = messages(&command(&target, &["restore", "--from-tier", &tier]), 1);
    assert!(said.contains("positions 0 to 1") && said.contains("positions 4 to 5"), "{said}");
    assert!(said.contains("may have been trimmed"), "{said}");
    target.command(&format!("restore --from-tier {tier} --allow-gaps")).unwrap();
    let records = target.command("read --json").unwrap();
    let marks = records.lines().map(|line| (line.contains("loggos-lost"), line.contains("intact")));
    assert!(
        marks.eq([true, true, false, false, true, true].map(|lost| (lost, !lost))),
        "{records}"
    );
}

#[test]
fn tier_of_a_cluster_with_keys_is_restored_only_with_a_flag() {
    let source = Cluster::start(1);
    source.command("kv put key value").unwrap();
    let tier = set_tier(&source);
    source.client().append(&["record"]).unwrap();
    wait_until_stored(&tier, "default", [0, 1, 1]);
    source.wait_until_all_tiered("default");
    let (target, line) = (Cluster::start(1), format!("restore --from-tier {tier}"));
    assert!(target.command(&line).unwrap_err().contains("the cluster had keys"));
    target.command(&format!("{line} --allow-gaps")).unwrap();
}

#[test]
fn kafka_topics_come_back() {
    secure::choose(None);
    let [(mut source, old_broker), (target, broker)] = [(); 2].map(|()| {
        let (mut cluster, broker) =
            (Cluster::formatted(1), format!("127.0.0.1:{}", free_ports(1)[0]));
        cluster.start_node_with(0, &["--kafka", &broker]);
        (cluster, broker)
    });
    let (mut client, batch) =
        (Kafka::connect(&old_broker), kafka::batch(None, &[kafka::record(b"click")]));
    client.create_topic("clicks", 2);
    assert_eq!(client.produce("clicks", 0, &batch), Ok(0));
    let (tier, catalog) = (set_tier(&source), contents(&source)["loggos/kafka/topics"].0.clone());
    wait_until_stored(&tier, "kafka/clicks/0", [0, 1, 1]);
    wait_until_stored(&tier, &catalog.name, [catalog.first, catalog.tail, catalog.tail]);
    source.kill_node(0);

    target.command(&format!("restore --from-tier {tier}")).unwrap();
    let mut client = Kafka::connect(&broker);
    assert_eq!(client.fetch("clicks", 0), Ok((1, batch.clone().into())));
    assert_eq!([0, 1].map(|index| client.produce("clicks", index, &batch)), [Ok(1), Ok(0)]);
}

/// The log of a shard of Kafka's consumer groups, which is one of the gateways' catalogs.
pub(super) const SHARD: &str = "loggos/kafka/groups/0";

/// Starts a node whose tier has the first record of [`SHARD`], and whose copy of it is whole.
pub(super) fn with_tiered_shard() -> (Cluster, String) {
    secure::choose(None);
    let source = Cluster::start(1);
    create(&source.client(), SHARD).append(&["first"]).unwrap();
    // With the default grace period, a copy of the catalogs counts as recent for half a minute.
    let tier = format!("{}/tier", source.dir.path().display());
    source.set_quick_tier(&tier).unwrap();
    write_head(&source);
    source.command(&format!("log set {SHARD} --local-retention-age 1s")).unwrap();
    source.wait_until_all_tiered(SHARD);
    (source, tier)
}

pub(super) fn write_head(cluster: &Cluster) {
    cluster.client().append(&["of another log"]).unwrap();
    cluster.wait_until_all_tiered("default");
}

/// Replaces the records of [`SHARD`] with a snapshot that stays on the disk, as a gateway does.
/// Returns the records that a restore then finds.
fn restore_after_snapshot(mut source: Cluster, tier: &str) -> String {
    source.command(&format!("log set {SHARD} --local-retention-age none")).unwrap();
    let shard = open(&source, SHARD);
    shard.trim(shard.append(&["snapshot"]).unwrap().first, None).unwrap();
    write_head(&source);
    source.kill_node(0);
    restored_shard(tier)
}

pub(super) fn restored_shard(tier: &str) -> String {
    let target = Cluster::start(1);
    target.command(&format!("restore --from-tier {tier} {ALLOW_TORN}")).unwrap();
    target.command(&format!("read --log {SHARD}")).unwrap()
}

#[test]
fn partial_copy_of_a_catalog_is_refreshed_after_a_trim() {
    let (mut source, tier) = with_tiered_shard();
    // The next copy lacks the tiered record.
    source.kill_and_restart_all();
    write_head(&source);
    assert_eq!(restore_after_snapshot(source, &tier), "snapshot\n");
}

#[test]
fn whole_copy_of_a_catalog_is_restored_although_an_object_has_later_records() {
    let (source, tier) = with_tiered_shard();
    // Both logs are uploaded in one object, which therefore outlives the trim.
    open(&source, SHARD).append(&["second"]).unwrap();
    write_head(&source);
    source.wait_until_all_tiered(SHARD);
    let records = restore_after_snapshot(source, &tier);
    // On a slow machine, the copy may have been refreshed.
    assert!(["first\n", "first\nsecond\n", "snapshot\n"].contains(&records.as_str()), "{records}");
}

#[test]
fn tiered_snapshot_is_restored_although_a_later_record_is_still_on_the_disk() {
    let (mut source, tier) = with_tiered_shard();
    let shard = open(&source, SHARD);
    shard.trim(shard.append(&["snapshot"]).unwrap().first, None).unwrap();
    source.wait_until_all_tiered(SHARD);
    source.command(&format!("log set {SHARD} --local-retention-age none")).unwrap();
    shard.append(&["late"]).unwrap();
    write_head(&source);
    source.kill_node(0);
    let records = restored_shard(&tier);
    assert!(records.starts_with("snapshot\n"), "{records}");
}
