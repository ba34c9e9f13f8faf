//! Backups and restores that run again after the cluster has taken another course.

use super::*;
use crate::cluster::tier::copy_folder;

#[test]
fn a_set_is_not_continued_after_a_rollback_of_the_disks() {
    let mut cluster = Cluster::start(1);
    let (set, snapshot) = (folder(&cluster), cluster.dir.path().join("snapshot"));
    cluster.client().append(&["common"]).unwrap();
    cluster.kill_node(0);
    copy_folder(&cluster.nodes[0].data, &snapshot);
    cluster.start_node(0);
    cluster.client().append(&["undone"]).unwrap();
    // The second point copies nothing, and must still know the last record.
    (0..2).for_each(|_| _ = backup(&cluster, &set));
    cluster.kill_node(0);
    copy_folder(&snapshot, &cluster.nodes[0].data);
    cluster.start_node(0);
    // The log is shorter than the saved one, then as long, and then longer.
    for _ in 0..3 {
        let refusal = messages(&command(&cluster, &["backup", "--to", &set]), 3);
        assert!(refusal.contains("does not continue the set's last point"), "{refusal}");
        cluster.client().append(&["new"]).unwrap();
    }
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
    for (change, code) in [("log set kept --retention-age 30d", 0), ("log delete deleted", 4)] {
        target.command(change).unwrap();
        let before = contents(&target);
        assert_eq!(restore(&target, &set, &["--resume"]), Some(code));
        assert!(contents(&target) == before, "{change}");
    }
}
