//! Backups and restores that run again after the cluster has taken another course.

use super::*;
use crate::apis::compaction::{EAGER, open, positions, wait_until_left, write};
use crate::cluster::tier::copy_folder;

/// A cluster and its set, which has these records of a log that a rollback of the disk has undone.
fn rolled_back(log: &str, undone: &[&str]) -> (Cluster, String) {
    let mut cluster = Cluster::start(1);
    let (set, snapshot) = (folder(&cluster), cluster.dir.path().join("snapshot"));
    cluster.client().append(&["common"]).unwrap();
    cluster.kill_node(0);
    copy_folder(&cluster.nodes[0].data, &snapshot);
    cluster.start_node(0);
    create(&cluster.client(), log).append(undone).unwrap();
    // The second point copies nothing, and must still know the last record.
    (0..2).for_each(|_| _ = backup(&cluster, &set));
    cluster.kill_node(0);
    copy_folder(&snapshot, &cluster.nodes[0].data);
    cluster.start_node(0);
    (cluster, set)
}

#[test]
fn a_log_does_not_inherit_the_records_of_one_that_had_its_number() {
    let (cluster, set) = rolled_back("payroll", &["undone"]);
    backup(&cluster, &set);
    create(&cluster.client(), "public").append(&["a", "b"]).unwrap();
    let refusal = messages(&command(&cluster, &["backup", "--to", &set]), 3);
    assert!(refusal.contains("\"public\" does not continue"), "{refusal}");
}

#[test]
fn a_set_is_not_continued_after_a_rollback_of_the_disks() {
    let (cluster, set) = rolled_back("default", &["undone"]);
    // The log is shorter than the saved one, then as long, and then longer.
    for _ in 0..3 {
        let refusal = messages(&command(&cluster, &["backup", "--to", &set]), 3);
        assert!(refusal.contains("does not continue the one in the set"), "{refusal}");
        cluster.client().append(&["new"]).unwrap();
    }
}

#[test]
fn a_rollback_is_noticed_although_compaction_has_removed_the_last_saved_position() {
    let (cluster, set) = rolled_back("default", &["undone", "too"]);
    cluster.command(&format!("log set default --yes {EAGER}")).unwrap();
    write(&cluster.client(), "abb");
    wait_until_left(&cluster.client(), &[0, 1, 3]);
    let refusal = messages(&command(&cluster, &["backup", "--to", &set]), 3);
    assert!(refusal.contains("does not continue the one in the set"), "{refusal}");
}

#[test]
fn a_log_is_copied_afresh_if_compaction_has_removed_all_signs_of_a_rollback() {
    let (cluster, set) = rolled_back("default", &["undone", "too"]);
    cluster.command(&format!("log set default --yes {EAGER}")).unwrap();
    write(&cluster.client(), "aaa");
    wait_until_left(&cluster.client(), &[0, 3]);
    backup(&cluster, &set);
    let target = Cluster::start(1);
    assert_eq!(restore(&target, &set, &[]), Some(0));
    assert_eq!(positions(&target.client()), [0, 3]);
}

#[test]
fn a_log_is_copied_afresh_if_a_rollback_has_undone_its_deletion_or_its_cleaning() {
    let mut cluster = Cluster::start(1);
    let (set, snapshot) = (folder(&cluster), cluster.dir.path().join("snapshot"));
    cluster.command(&format!("log create deleted {EAGER} --tombstone-retention 0")).unwrap();
    let deleted = open(&cluster, "deleted");
    write(&deleted, "ab");
    backup(&cluster, &set);
    write(&deleted, "Ac");
    wait_until_left(&deleted, &[1, 3]);
    write(&cluster.client(), "aaa");
    cluster.kill_node(0);
    copy_folder(&cluster.nodes[0].data, &snapshot);
    cluster.start_node(0);

    cluster.command("log delete deleted --yes").unwrap();
    cluster.command(&format!("log set default --yes {EAGER}")).unwrap();
    wait_until_left(&cluster.client(), &[2]);
    backup(&cluster, &set);
    cluster.kill_node(0);
    copy_folder(&snapshot, &cluster.nodes[0].data);
    cluster.start_node(0);
    backup(&cluster, &set);

    let target = Cluster::start(1);
    assert_eq!(restore(&target, &set, &[]), Some(0));
    assert_eq!(positions(&open(&target, "deleted")), [1, 3]);
    assert_eq!(positions(&target.client()), [0, 1, 2]);
}

#[test]
fn a_log_does_not_inherit_records_that_no_point_lists() {
    let (cluster, set) = rolled_back("scratch", &["undone"]);
    // Leave the set as if the log had been deleted during the only backup.
    for name in ["point-000002", "latest"] {
        std::fs::remove_file(format!("{set}/{name}")).unwrap();
    }
    let mut point = first_point(&set);
    point["logs"].as_array_mut().unwrap().retain(|log| log["name"] != "scratch");
    replace_first_point(&set, &point);
    create(&cluster.client(), "public").append(&["a", "b"]).unwrap();
    backup(&cluster, &set);
    let target = Cluster::start(1);
    assert_eq!(restore(&target, &set, &[]), Some(0));
    assert!(contents(&target) == contents(&cluster));
}

/// Tiers positions 0 and 1 of the default log, and compacts 2 and 3 away. Returns the tier.
fn tier_and_compact(cluster: &Cluster) -> String {
    let tier = format!("{}/tier", cluster.dir.path().display());
    cluster.client().append(&["tiered"]).unwrap();
    cluster.set_quick_tier(&tier).unwrap();
    cluster.wait_until_all_tiered("default");
    cluster.command(&format!("log set default --yes {EAGER}")).unwrap();
    let log = cluster.client();
    write(&log, "aaa");
    wait_for("the log is cleaned", || {
        let batch = log.read(Position(2), ReadOptions::default()).ok()?;
        let first = batch.iter().next()?.position;
        (first == Position(4)).then_some(())
    });
    tier
}

#[test]
fn a_fresh_copy_does_not_keep_the_records_of_a_clone() {
    let mut cluster = Cluster::start(1);
    let set = folder(&cluster);
    let [clone, original] = ["clone", "original"].map(|name| cluster.dir.path().join(name));
    cluster.client().append(&["common"]).unwrap();
    cluster.kill_node(0);
    copy_folder(&cluster.nodes[0].data, &clone);
    cluster.start_node(0);
    tier_and_compact(&cluster);

    cluster.kill_node(0);
    copy_folder(&cluster.nodes[0].data, &original);
    copy_folder(&clone, &cluster.nodes[0].data);
    cluster.start_node(0);
    cluster.client().append(&["of the", "clone"]).unwrap();
    backup(&cluster, &set);

    cluster.kill_node(0);
    copy_folder(&original, &cluster.nodes[0].data);
    cluster.start_node(0);
    let refusal = messages(&command(&cluster, &["backup", "--to", &set]), 3);
    assert!(refusal.contains("does not continue the one in the set"), "{refusal}");
}

#[test]
fn a_backup_while_the_tier_is_down_does_not_hide_a_rollback() {
    let (mut cluster, set) = rolled_back("default", &["undone", "too"]);
    let tier = tier_and_compact(&cluster);
    let moved = format!("{tier}-moved");
    cluster.kill_node(0);
    std::fs::rename(&tier, &moved).unwrap();
    cluster.start_node(0);
    cluster.client().list_logs(ReadLevel::ReadIndex).unwrap();
    let until = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis().to_string();
    // The node may still be able to read the record from its disk, and the backup is then refused.
    let output = command(&cluster, &["backup", "--to", &set, "--timeout", "2"]);
    let warns = String::from_utf8_lossy(&output.stderr).contains("may mix two histories");
    assert_eq!(warns, output.status.success(), "{output:?}");
    let status = restore(&Cluster::start(1), &set, &[]);
    assert_eq!(status, Some(if warns { 3 } else { 0 }), "it needs --allow-gaps");
    let restore = ["restore", "--from", &set, "--until", &until, "--allow-gaps"];
    let restored = command(&Cluster::start(1), &restore);
    assert_eq!(warns, messages(&restored, 0).contains("may mix two histories"), "{restored:?}");

    cluster.kill_node(0);
    copy_folder(moved.as_ref(), tier.as_ref());
    cluster.start_node(0);
    let refusal = messages(&command(&cluster, &["backup", "--to", &set]), 3);
    assert!(refusal.contains("does not continue the one in the set"), "{refusal}");
}

#[test]
fn resume_changes_nothing_without_an_unfinished_restore() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let set = folder(&source);
    for name in ["kept", "deleted"] {
        create(&source.client(), name).append(&["x"]).unwrap();
    }
    source.command("log set kept --retention-age 7d").unwrap();
    backup(&source, &set);
    assert_eq!(restore(&target, &set, &["--resume"]), Some(0));
    let refusal = messages(&command(&target, &["restore", "--from", &set]), 3);
    assert!(!refusal.contains("--resume"), "{refusal}");
    for (change, code) in
        [("status", 0), ("log set kept --retention-age 30d", 4), ("log delete deleted --yes", 4)]
    {
        target.command(change).unwrap();
        let before = contents(&target);
        assert_eq!(restore(&target, &set, &["--resume"]), Some(code));
        assert!(contents(&target) == before, "{change}");
    }
}
