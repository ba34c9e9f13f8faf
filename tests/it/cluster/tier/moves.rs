//! A tier moves to a copy of its store.

use std::fs;

use loggos_client::GroupId;

use super::{Tiered, copy_folder, objects, set_tier, wait_for_problem};
use crate::harness::{Cluster, scratch_dir, wait_for};

/// Stops the node meanwhile, because `cp` fails if an old head is deleted under it.
fn copy_store(tiered: &mut Tiered) -> tempfile::TempDir {
    let copy = scratch_dir();
    tiered.cluster.kill_node(0);
    copy_folder(tiered.store.path(), copy.path());
    tiered.cluster.start_node(0);
    copy
}

#[test]
fn all_groups_move_to_an_intact_copy_and_take_their_later_uploads_along() {
    let mut cluster = Cluster::formatted_with(1, &["--groups", "2"]);
    cluster.start_node(0);
    let mut tiered = Tiered::new(cluster);
    let copy = copy_store(&mut tiered);
    tiered.add(2);
    let object = objects(copy.path()).into_iter().max().unwrap();
    let intact = fs::read(&object).unwrap();
    fs::write(&object, [&[!intact[0]], &intact[1..]].concat()).unwrap();
    let refusal = set_tier(&tiered.cluster, copy.path(), "").unwrap_err();
    assert!(refusal.contains(&format!("{} is damaged", object.display())), "{refusal}");
    let other = tiered.cluster.client().of_group(GroupId(1));
    let status = other.block_on(async |client| client.tier().status().await).unwrap();
    assert!(status.settings.unwrap().url.ends_with(tiered.store.path().to_str().unwrap()));

    fs::write(&object, intact).unwrap();
    set_tier(&tiered.cluster, copy.path(), "").unwrap();
    tiered.store = copy;
    tiered.add(1);
    tiered.check_after_restart();
    tiered.cluster.kill_node(0);
    let target = Cluster::start(1);
    target.command(&format!("restore --from-tier {}", tiered.store.path().display())).unwrap();
    assert_eq!(target.command("read").unwrap().trim(), "0\n1\n2\n3");
}

#[test]
fn a_tier_whose_store_is_gone_moves_only_to_a_complete_copy() {
    let mut tiered = Tiered::new(Cluster::start(1));
    let (older, scratch) = (copy_store(&mut tiered), scratch_dir());
    tiered.add(1);
    let renamed = scratch.path().join("renamed");
    fs::rename(tiered.store.path(), &renamed).unwrap();
    wait_for_problem(&tiered.cluster, "owner");
    assert!(set_tier(&tiered.cluster, older.path(), "").unwrap_err().contains("is missing"));
    set_tier(&tiered.cluster, &renamed, "").unwrap();
    tiered.add(1);
    tiered.check_after_restart();
    tiered.cluster.client().trim_all(None).unwrap();
    wait_for("the copied objects are deleted", || objects(&renamed).is_empty().then_some(()));
}

#[test]
fn a_move_is_no_way_around_a_fork() {
    let (mut tiered, scratch) = (Tiered::new(Cluster::start(1)), scratch_dir());
    let (data, snapshot) = (tiered.cluster.nodes[0].data.clone(), scratch.path().join("data"));
    tiered.cluster.kill_node(0);
    copy_folder(&data, &snapshot);
    tiered.cluster.start_node(0);
    tiered.add(2);
    tiered.cluster.kill_node(0);
    copy_folder(&snapshot, &data);
    tiered.cluster.start_node(0);
    let alias = scratch.path().join("alias");
    std::os::unix::fs::symlink(tiered.store.path(), &alias).unwrap();
    let refusal = set_tier(&tiered.cluster, &alias, "").unwrap_err();
    assert!(refusal.contains("a newer head that this cluster does not know"), "{refusal}");
}

#[test]
fn a_copy_must_be_durable_and_outside_the_old_store() {
    let mut tiered = Tiered::new(Cluster::start(1));
    let (copy, memory) = (copy_store(&mut tiered), tempfile::tempdir_in("/dev/shm").unwrap());
    let inside = tiered.store.path().join("v2");
    for (store, cause) in [(memory.path(), "is in memory"), (&inside, "inside the old store")] {
        copy_folder(copy.path(), store);
        let refusal = set_tier(&tiered.cluster, store, "").unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}
