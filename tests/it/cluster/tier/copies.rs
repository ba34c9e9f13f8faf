//! A copy of a cluster's disks runs beside the original, with the same tier.

use std::path::Path;

use super::{Tiered, copy_folder, objects, restart, wait_for_problem};
use crate::harness::{Cluster, run, wait_for};

/// A cluster of one stopped node at a new address, with a copy of this node's directory.
fn copy_of(cluster: &mut Cluster, index: usize) -> Cluster {
    let copy = Cluster::blank(1);
    cluster.kill_node(index);
    copy_folder(&cluster.nodes[index].data, &copy.nodes[0].data);
    copy
}

pub(super) fn start_moved(copy: &mut Cluster) {
    let addresses = format!("1={}", copy.nodes[0].address);
    copy.start_node_with(0, &["--addresses", &addresses]);
}

/// Waits for more heads than a grace period has, so that any deletion would have taken place.
fn outlast_grace_period(store: &Path) {
    let highest = || {
        let files = std::fs::read_dir(store.join("heads-0000")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names.filter_map(|name| name.get(..12)?.parse::<u64>().ok()).max().unwrap()
    };
    let wanted = highest() + 8;
    wait_for("more heads are written", || (highest() >= wanted).then_some(()));
}

#[test]
fn a_copy_at_new_addresses_only_reads_until_the_original_is_gone() {
    let mut original = Tiered::new(Cluster::start(1));
    let mut copy = copy_of(&mut original.cluster, 0);
    start_moved(&mut copy);
    wait_for("it has moved", || copy.nodes[0].log().contains("are recorded").then_some(()));
    restart(&mut copy);
    wait_for_problem(&copy, "started with --addresses");
    assert_eq!(copy.command("read").unwrap().trim(), "0");
    copy.client().trim_all(None).unwrap();

    original.cluster.start_node(0);
    original.add(3);
    assert!(copy.command("tier take-over").unwrap_err().contains("still writing"));
    assert!(copy.command("tier clean --delete").unwrap_err().contains("read-only"));
    outlast_grace_period(original.store.path());
    original.check_after_restart();

    original.cluster.kill_node(0);
    copy.command("tier take-over").unwrap();
    outlast_grace_period(original.store.path());
    let unknown = copy.command("tier clean --delete").unwrap();
    let unknown = Vec::from_iter(unknown.lines().map(|url| Path::new(&url["file://".len()..])));
    assert!(unknown.len() >= 2 * 3, "{unknown:?}");
    wait_for("they are deleted", || unknown.iter().all(|path| !path.exists()).then_some(()));
}

#[test]
fn a_copy_at_the_same_address_that_comes_first_deletes_nothing() {
    let mut original = Tiered::new(Cluster::start(1));
    let mut copy = copy_of(&mut original.cluster, 0);
    // As on another network, the recorded address stays the same.
    let listen = copy.nodes[0].address.clone();
    copy.start_node_with(0, &["--listen", &listen]);
    outlast_grace_period(original.store.path());
    original.cluster.start_node(0);
    wait_for_problem(&original.cluster, "read-only, because another copy");
    wait_for_problem(&copy, "nothing is deleted");
    copy.client().trim_all(None).unwrap();
    outlast_grace_period(original.store.path());
    original.check_after_restart();

    copy.kill_node(0);
    original.cluster.command("tier take-over").unwrap();
    original.add(1);
    original.check_after_restart();
}

#[test]
fn a_recovery_drill_cannot_take_over_a_live_tier() {
    let mut original = Tiered::new(Cluster::start(2));
    let mut copy = copy_of(&mut original.cluster, 0);
    original.cluster.start_node(0);
    original.add(2);
    let data = copy.nodes[0].data.to_str().unwrap();
    assert!(run(&["recover", "--data", data, "--abandon-members", "2"]).status.success());
    start_moved(&mut copy);
    wait_for_problem(&copy, "read-only after `loggos recover`");
    assert!(copy.command("tier take-over").unwrap_err().contains("still writing"));
    original.add(1);
    original.check_after_restart();
}

#[test]
fn an_upgraded_tier_gets_heads_only_when_the_level_rises() {
    let mut original = Tiered::new(Cluster::start_at_level_0(1));
    let mut copy = copy_of(&mut original.cluster, 0);
    original.cluster.start_node(0);
    original.add(3);
    start_moved(&mut copy);
    wait_for_problem(&copy, "another copy of this cluster has written");
    assert!(copy.command("tier take-over").unwrap_err().contains("needs feature level 7"));
    copy.command("cluster upgrade --finalize").unwrap();
    wait_for_problem(&copy, "started with --addresses");
    original.check_after_restart();
    wait_for_problem(&original.cluster, "nothing is deleted");
    copy.kill_node(0);
    original.cluster.command("tier take-over").unwrap();
    let store = original.store.path().to_owned();
    let has_heads = || std::fs::read_dir(store.join("heads-0000")).unwrap().count() > 0;
    assert!(!has_heads());

    let adopted = objects(&store);
    original.cluster.command("cluster upgrade --finalize").unwrap();
    original.add(1);
    assert!(has_heads());
    original.cluster.client().trim_all(None).unwrap();
    wait_for("an adopted object is deleted", || adopted.iter().find(|path| !path.exists()));
}

#[test]
fn an_original_without_heads_stops_the_deletions_of_a_finalized_copy() {
    let mut original = Tiered::new(Cluster::start_at_level_0(1));
    let mut copy = copy_of(&mut original.cluster, 0);
    let listen = copy.nodes[0].address.clone();
    copy.start_node_with(0, &["--listen", &listen]);
    copy.command(&format!("member set-address 1={listen}")).unwrap();
    copy.command("cluster upgrade --finalize").unwrap();
    original.cluster.start_node(0);
    wait_for_problem(&copy, "nothing is deleted");
    copy.client().trim_all(None).unwrap();
    outlast_grace_period(original.store.path());
    original.check_after_restart();
}

#[test]
fn a_move_without_heads_is_recorded_only_after_its_mark() {
    let mut original = Tiered::new(Cluster::start_at_level_0(1));
    let mut copy = copy_of(&mut original.cluster, 0);
    let (store, away) = (original.store.path(), copy.dir.path().join("away"));
    std::fs::rename(store, &away).unwrap();
    start_moved(&mut copy);
    wait_for_problem(&copy, "owner");
    let is_recorded = || copy.nodes[0].log().contains("are recorded");
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(!is_recorded());
    std::fs::rename(&away, store).unwrap();
    wait_for("it has moved", || is_recorded().then_some(()));
    assert!(store.join("heads-0000/fork").exists());
}
