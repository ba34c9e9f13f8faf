//! Compaction by key on a disk that is already full.

use std::fs::File;
use std::time::Instant;

use loggos_client::blocking::Client;
use loggos_client::{LogConfig, NewRecord};
use loggos_protocol::compaction::CompactionSettings;

use super::{DISK_BYTES, LoopDisk, OnSmallDisks, is_full, unequal};
use crate::harness::segments::read_own;
use crate::harness::{Cluster, TEST_TIMEOUT, loggos, run, stdout, wait_for};

/// Twenty of these fill a segment.
fn update(key: u64) -> NewRecord {
    NewRecord::new(vec![7; 200_000]).with_key(key.to_string())
}

/// Fills a disk with updates, and then lets them be cleaned. Another log has a small record in
/// each of the first segments.
fn fill_and_clean(key_of: fn(u64) -> u64) {
    let Some(small) = OnSmallDisks::start(1, DISK_BYTES / 2) else { return };
    let (cluster, client) = (&small.cluster, small.cluster.default_client());
    cluster.command("log set default --yes --compact --compaction-lag-min 1h").unwrap();
    let other = client.create_log(&LogConfig::named("other")).unwrap();
    for number in 0..100 {
        client.of_log(other).append(&[NewRecord::new("kept")]).unwrap();
        client.append(&[update(key_of(number))]).unwrap();
    }
    let appended = 100 + fill(cluster, |number| key_of(100 + number));
    assert!(appended > 100, "{appended}");

    let set = || cluster.command("log set default --yes --compaction-lag-min 0").ok();
    wait_for("the setting is taken on a full disk", set);
    heals(&small);
    assert_eq!(read_own(cluster, 0, other, 0).unwrap().iter().count(), 100);
}

fn heals(small: &OnSmallDisks) {
    let client = small.cluster.default_client();
    for _ in 0..20 {
        wait_for("appends go on", || client.append(&[update(0)]).ok());
    }
}

#[test]
fn disk_that_is_full_of_replaced_records_heals() {
    fill_and_clean(|number| number % 10);
}

#[test]
fn disk_heals_although_its_oldest_segments_are_all_live() {
    fill_and_clean(|number| number.min(60));
}

#[test]
fn writer_that_outruns_later_cleanings_does_not_fill_the_disk_for_good() {
    let Some(small) = OnSmallDisks::start(1, DISK_BYTES) else { return };
    let client = small.cluster.default_client();
    small.cluster.command("log set default --yes --compact --compaction-lag-min 0").unwrap();
    let other = client.create_log(&LogConfig::named("other")).unwrap();
    // The first hundred keys are never replaced, so every cleaning copies five segments.
    for number in 0..600 {
        let updates = [0, 1, 2, 3].map(|part| update((number * 4 + part).min(100)));
        wait_for("appends go on", || client.append(&updates).ok());
        wait_for("the other log too", || client.of_log(other).append(&[NewRecord::new("")]).ok());
    }
}

/// Writes a table with this many keys to the default log, and waits until it is cleaned.
fn write_table(cluster: &Cluster, keys: u64) {
    let client = cluster.client();
    (0..keys).for_each(|key| _ = client.append(&[update(key)]).unwrap());
    cluster.command("log set default --yes --compact --compaction-lag-min 0").unwrap();
    wait_for("the table is cleaned", || {
        cluster.command("log show default").ok().filter(|text| text.contains(" 0%"))
    });
}

#[test]
fn leader_with_a_larger_disk_frees_those_of_its_followers() {
    let Some(small) = unequal::start([128, 128, 256], loggos) else { return };
    let (cluster, client) = (&small.cluster, small.cluster.default_client());
    write_table(cluster, 100);
    cluster.command("log set default --yes --compaction-lag-min 60s").unwrap();
    wait_for("the followers are full", || {
        while !is_full(&cluster.nodes[0]) && client.append(&[update(0), update(1)]).is_ok() {}
        (client.append(&[update(0)]).is_err() && cluster.nodes[..2].iter().all(is_full))
            .then_some(())
    });
    let set = || cluster.command("log set default --yes --compaction-lag-min 0").ok();
    wait_for("the setting is taken on full disks", set);
    heals(&small);
    assert!(!cluster.nodes[2].log().contains("the disks are too full"));
}

/// Cancels the sweep that should free a full disk. A second, small table may become due then.
fn cancel_cleaning(cleans_second_table: bool) {
    let Some(small) = OnSmallDisks::start(1, 2 * DISK_BYTES) else { return };
    let (cluster, client) = (&small.cluster, small.cluster.default_client());
    let copied_bytes = || client.status().unwrap().compaction.written_bytes;
    (0..200).for_each(|key| _ = client.append(&[update(key)]).unwrap());
    cluster.command("log create second --compact --compaction-lag-min 0").unwrap();
    let second = client.of_log(client.create_log(&LogConfig::named("second")).unwrap());
    second.append(&[update(0)]).unwrap();
    // With a lag, some uncleaned records stay in front of the table's copy.
    cluster.command("log set default --yes --compact --compaction-lag-min 2s").unwrap();
    wait_for("the table is copied", || {
        client.append(&[NewRecord::new("small").with_key("small")]).unwrap();
        (copied_bytes() > 201 * 200_000).then_some(())
    });
    cluster.command("log set default --yes --compaction-lag-min 60s").unwrap();
    cluster.command("log set second --compaction-lag-min 1h").unwrap();
    second.append(&[update(0)]).unwrap();
    wait_for("the disk is full", || {
        while !is_full(&cluster.nodes[0]) && client.append(&[update(0), update(1)]).is_ok() {}
        client.append(&[update(0)]).err()
    });

    let set_lag = |client: &Client, lag_ms| {
        let mut settings = CompactionSettings::default();
        settings.lag_ms_min = lag_ms;
        client.block_on(async |client| client.set_compaction(Some(settings)).await).unwrap();
    };
    let before = copied_bytes();
    set_lag(&client, 0);
    let deadline = Instant::now() + TEST_TIMEOUT;
    while copied_bytes() < before + 100 * 200_000 {
        assert!(Instant::now() < deadline, "the cleaning has not begun");
    }
    if cleans_second_table {
        set_lag(&second, 0);
    }
    set_lag(&client, 1);
    heals(&small);
}

#[test]
fn cancelled_cleaning_does_not_leave_the_disk_full() {
    cancel_cleaning(false);
}

#[test]
fn second_table_does_not_keep_a_cancelled_cleaning_from_freeing_the_disk() {
    cancel_cleaning(true);
}

/// Appends updates until a node's disk is full, and returns their number.
fn fill(cluster: &Cluster, key_of: impl Fn(u64) -> u64) -> u64 {
    let (client, mut appended) = (cluster.default_client(), 0);
    wait_for("the full disk refuses an append", || {
        let is_taken = |number: &u64| client.append(&[update(key_of(*number))]).is_ok();
        appended += (appended..).take_while(is_taken).count() as u64;
        cluster.nodes.iter().any(is_full).then_some(appended)
    })
}

/// Adds a second member by snapshot, fills its disk with updates, and lets the cleaning begin. The
/// file `other` takes `other_bytes` of that disk.
fn fill_newcomer(keys: u64, disk_bytes: u64, other_bytes: usize) -> Option<OnSmallDisks> {
    let mut small = OnSmallDisks::start(1, 2 * DISK_BYTES)?;
    let (client, cluster) = (small.cluster.default_client(), &mut small.cluster);
    write_table(cluster, keys);
    wait_for("only a snapshot can start a new member", || {
        (client.status().ok()?.trimmed > 0).then_some(())
    });
    cluster.command("log set default --yes --compaction-lag-min 1h").unwrap();

    // With two members, every append needs the newcomer's smaller disk.
    small.disks.push(LoopDisk::new(disk_bytes).unwrap());
    std::fs::write(small.disks[1].mount().join("other"), vec![1; other_bytes]).unwrap();
    let (new, data) = (cluster.add_node(), small.disks[1].mount().join("node"));
    let [old_address, address] = [0, new].map(|index| cluster.nodes[index].address.clone());
    let path = data.to_str().unwrap();
    stdout(&run(&["format", "--data", path, "--join", &old_address, "--address", &address]));
    cluster.nodes[new].data = data;
    cluster.start_node(new);
    cluster.command(&format!("member add 2={address}")).unwrap();
    fill(cluster, |_| 0);

    let set = || cluster.command("log set default --yes --compaction-lag-min 0").ok();
    wait_for("the setting is taken on a full disk", set);
    Some(small)
}

#[test]
fn member_that_joined_by_snapshot_frees_its_full_disk() {
    let Some(small) = fill_newcomer(140, DISK_BYTES / 4 * 5, 0) else { return };
    heals(&small);
}

#[test]
fn status_asks_for_the_space_that_a_follower_needs_to_clean_its_disk() {
    // The table takes over half of the newcomer's disk, so a copy does not fit.
    let other_bytes = 84 << 20;
    let Some(small) = fill_newcomer(250, DISK_BYTES / 2 * 3, other_bytes) else { return };
    let mebibytes: usize = wait_for("the status asks for space", || {
        let status = small.cluster.command("status").ok()?;
        let advice = status.split_once("waiting for disk space: add ")?.1;
        advice.split_once(' ')?.0.parse().ok()
    });
    let left = other_bytes.checked_sub(mebibytes << 20).expect("it asks for too much");
    let other = File::options().write(true).open(small.disks[1].mount().join("other")).unwrap();
    other.set_len(left as u64).unwrap();
    other.sync_all().unwrap();
    heals(&small);
}

#[test]
fn disk_that_filled_while_compaction_was_off_heals() {
    let Some(small) = OnSmallDisks::start(1, DISK_BYTES) else { return };
    let (cluster, client) = (&small.cluster, small.cluster.default_client());
    (0..120).for_each(|key| _ = client.append(&[update(key)]).unwrap());
    // With a lag, some uncleaned records stay in front of the table's copy.
    cluster.command("log set default --yes --compact --compaction-lag-min 1s").unwrap();
    wait_for("the table is copied", || {
        client.append(&[NewRecord::new("small").with_key("small")]).unwrap();
        (client.status().unwrap().compaction.written_bytes > 120 * 200_000).then_some(())
    });
    cluster.command("log set default --no-compact").unwrap();
    fill(cluster, |number| number % 10);

    let set = || cluster.command("log set default --yes --compact --compaction-lag-min 0").ok();
    wait_for("the setting is taken on a full disk", set);
    heals(&small);
}

#[test]
fn status_reports_a_cleaning_that_has_no_room_and_a_trim_still_frees_the_disk() {
    // This disk is too small for any headroom.
    let Some(small) = OnSmallDisks::start(1, DISK_BYTES / 4) else { return };
    let cluster = &small.cluster;
    cluster.command("log set default --yes --compact --compaction-lag-min 1h").unwrap();
    fill(cluster, std::convert::identity);
    let set = || cluster.command("log set default --yes --compaction-lag-min 0").ok();
    wait_for("the setting is taken on a full disk", set);
    wait_for("the status names the cleaning", || {
        let status = cluster.command("status").ok();
        status.filter(|text| text.contains("compaction by key is waiting for disk space"))
    });

    cluster.default_client().trim_all(None).unwrap();
    heals(&small);
}
