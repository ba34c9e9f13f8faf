//! A tier moves to a copy of its store.

use std::fs;
use std::path::Path;

use loggos_client::GroupId;

use super::copies::start_moved;
use super::{
    Tiered, copy_folder, copy_while_stopped, objects, restart, set_tier, wait_for_problem,
};
use crate::harness::{Cluster, run, scratch_dir, wait_for};

fn copy_store(tiered: &mut Tiered) -> tempfile::TempDir {
    let copy = scratch_dir();
    copy_while_stopped(&mut tiered.cluster, tiered.store.path(), copy.path());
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
    copy_while_stopped(&mut tiered.cluster, &data, &snapshot);
    tiered.add(2);
    let copy = copy_store(&mut tiered);
    copy_while_stopped(&mut tiered.cluster, &snapshot, &data);
    let refusal = set_tier(&tiered.cluster, copy.path(), "").unwrap_err();
    assert!(refusal.contains("a newer head that this cluster does not know"), "{refusal}");
}

#[test]
fn a_copy_must_be_durable_and_outside_the_old_store() {
    let mut tiered = Tiered::new(Cluster::start(1));
    let (copy, memory) = (copy_store(&mut tiered), tempfile::tempdir_in("/dev/shm").unwrap());
    let (inside, alias) = (tiered.store.path().join("v2"), copy.path().join("alias"));
    copy_folder(copy.path(), memory.path());
    copy_folder(copy.path(), &inside);
    std::os::unix::fs::symlink(tiered.store.path(), &alias).unwrap();
    for (store, cause) in [
        (memory.path(), "is in memory"),
        (&inside, "inside the old store"),
        (&alias.join("v2"), "inside the old store"),
        (&alias, "lead to the same store"),
    ] {
        let refusal = set_tier(&tiered.cluster, store, "").unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn a_tier_moves_back_only_once_the_old_store_has_lost_its_mark() {
    let mut tiered = Tiered::new(Cluster::start(1));
    let copy = copy_store(&mut tiered);
    set_tier(&tiered.cluster, copy.path(), "").unwrap();
    tiered.add(1);
    let refusal = set_tier(&tiered.cluster, tiered.store.path(), "").unwrap_err();
    assert!(refusal.contains("has left this store"), "{refusal}");

    copy_while_stopped(&mut tiered.cluster, copy.path(), tiered.store.path());
    set_tier(&tiered.cluster, tiered.store.path(), "").unwrap();
    drop(copy);
    tiered.check_after_restart();
}

#[test]
fn a_lagging_replica_is_taken_over_only_if_the_store_is_gone() {
    let mut cluster = Cluster::formatted_with(1, &["--groups", "2"]);
    cluster.start_node(0);
    let mut tiered = Tiered::new(cluster);
    let replica = copy_store(&mut tiered);
    tiered.add(2);
    let take_over = |tiered: &Tiered, store: &Path| {
        tiered.cluster.command(&format!("tier take-over --replica {}", store.display()))
    };
    let refusal = take_over(&tiered, replica.path()).unwrap_err();
    assert!(refusal.contains("can still use"), "{refusal}");

    tiered.cluster.kill_node(0);
    drop(std::mem::replace(&mut tiered.store, replica));
    tiered.cluster.start_node(0);
    let refusal = take_over(&tiered, scratch_dir().path()).unwrap_err();
    assert!(refusal.contains("holds none of its objects"), "{refusal}");
    let loss = take_over(&tiered, tiered.store.path()).unwrap_err();
    assert!(loss.contains("lacked objects") || loss.contains("is missing"), "{loss}");
    tiered.add(1);
    restart(&mut tiered.cluster);
    assert_eq!(tiered.cluster.command("read --count 1").unwrap().trim(), "0");
    assert_eq!(tiered.cluster.command("read --from 3").unwrap().trim(), "3");
    let report = tiered.cluster.command("tier verify").unwrap_err();
    assert!(report.contains("ranges that cannot be read from the tier: 1"), "{report}");
}

#[test]
fn disks_from_before_a_move_follow_it_instead_of_taking_the_old_store_over() {
    let (mut tiered, scratch) = (Tiered::new(Cluster::start(1)), scratch_dir());
    let (data, snapshot) = (tiered.cluster.nodes[0].data.clone(), scratch.path().join("data"));
    let copy = copy_store(&mut tiered);
    copy_while_stopped(&mut tiered.cluster, &data, &snapshot);
    set_tier(&tiered.cluster, copy.path(), "").unwrap();

    let mut drill = Cluster::blank(1);
    copy_folder(&snapshot, &drill.nodes[0].data);
    start_moved(&mut drill);
    wait_for_problem(&drill, "started with --addresses");
    let follow = format!("tier take-over --replica {}", copy.path().display());
    let refusal = drill.command(&follow).unwrap_err();
    assert!(refusal.contains("still writing"), "{refusal}");
    let status = drill.client().block_on(async |client| client.tier().status().await).unwrap();
    assert!(status.settings.unwrap().url.ends_with(tiered.store.path().to_str().unwrap()));
    drill.kill_node(0);

    copy_while_stopped(&mut tiered.cluster, &snapshot, &data);
    let refusal = tiered.cluster.command("tier take-over").unwrap_err();
    assert!(refusal.contains("has left this store"), "{refusal}");
    let mut records = objects(copy.path());
    records.retain(|path| path.extension().is_some_and(|kind| kind == "records"));
    let intact = fs::read(&records[0]).unwrap();
    fs::write(&records[0], &intact[..intact.len() / 2]).unwrap();
    let targets = tiered.cluster.targets();
    let output = run(&Vec::from_iter(follow.split(' ').chain(["--target", targets.as_str()])));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(4) && said.contains("it is truncated"), "{said}");
    fs::write(&records[0], intact).unwrap();
    tiered.store = copy;
    tiered.add(1);
    tiered.check_after_restart();
}
