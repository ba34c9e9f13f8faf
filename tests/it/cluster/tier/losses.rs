//! The store loses indexes and objects, or a survivor refers to indexes that are long gone.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use loggos_client::{GroupId, LogConfig, LogId};

use super::{
    Tiered, copy_folder, copy_while_stopped, first_local, objects, problem, set_tier,
    wait_for_problem, wait_until_tiered,
};
use crate::harness::{Cluster, loggos, run, scratch_dir, wait_for};

fn objects_of_kind(tiered: &Tiered, extension: &str) -> Vec<PathBuf> {
    let mut found = objects(tiered.store.path());
    found.retain(|path| path.extension().is_some_and(|of| of == extension));
    found.sort();
    found
}

#[test]
fn lost_indexes_are_rebuilt_without_an_operator() {
    let mut tiered = Tiered::new(Cluster::start(1));
    tiered.add(2);
    objects_of_kind(&tiered, "index").iter().for_each(|index| fs::remove_file(index).unwrap());
    tiered.add(1);
    wait_for("every record is readable", || tiered.cluster.command("tier verify").ok());
    tiered.check_after_restart();
}

#[test]
fn a_lost_object_is_reported_until_it_is_put_back() {
    let mut tiered = Tiered::new(Cluster::start(1));
    tiered.add(2);
    let object = objects_of_kind(&tiered, "records").remove(1);
    let hidden = object.with_extension("hidden");
    fs::rename(&object, &hidden).unwrap();
    wait_for_problem(&tiered.cluster, &format!("{} is missing", object.display()));
    assert!(tiered.cluster.command("status --check healthy").is_err());
    objects_of_kind(&tiered, "index").iter().for_each(|index| fs::remove_file(index).unwrap());
    wait_for_problem(&tiered.cluster, "cannot be rebuilt");
    let error = tiered.cluster.command("tier rebuild").unwrap_err();
    assert!(error.contains("lacked objects"), "{error}");
    tiered.add(1);

    fs::rename(&hidden, &object).unwrap();
    tiered.cluster.command("tier rebuild").unwrap();
    assert_eq!(problem(&tiered.cluster), None);
    tiered.check_after_restart();
}

#[test]
fn a_lagging_survivor_reads_its_records_and_keeps_the_newer_objects() {
    let mut tiered = Tiered::new(Cluster::start(3));
    tiered.add(2);
    tiered.cluster.store_chosen_watermark();
    tiered.cluster.kill_node(0);
    let (known, index) = (tiered.records, objects_of_kind(&tiered, "index").remove(0));
    tiered.add(6);
    wait_for("the survivor's index is deleted", || (!index.exists()).then_some(()));
    (1..3).for_each(|node| tiered.cluster.kill_node(node));
    tiered.cluster.nodes.truncate(1);
    let newest = objects_of_kind(&tiered, "records").pop().unwrap();

    let data = tiered.cluster.nodes[0].data.to_str().unwrap();
    assert!(run(&["recover", "--data", data, "--abandon-members", "2,3"]).status.success());
    tiered.cluster.start_node(0);
    tiered.cluster.command("tier take-over").unwrap();
    tiered.records = known;
    tiered.check_after_restart();
    // It reuses positions, so a rebuild must not mix its records with those that were set aside.
    tiered.add(2);
    let expected = tiered.cluster.command("read --json").unwrap();
    objects_of_kind(&tiered, "index").iter().for_each(|index| _ = fs::remove_file(index));
    tiered.cluster.command("tier rebuild").unwrap();
    tiered.check_after_restart();
    assert_eq!(tiered.cluster.command("read --json").unwrap(), expected);
    assert!(tiered.cluster.command("tier clean").unwrap().contains(newest.to_str().unwrap()));
}

#[test]
fn a_leader_that_loses_its_mount_reports_it_and_gives_way() {
    let (mut cluster, share) = (Cluster::formatted_with(3, &["--groups", "2"]), scratch_dir());
    let hosts = [0, 1, 2].map(|index| {
        let (host, mut program) = (scratch_dir(), loggos());
        symlink(share.path(), host.path().join("mount")).unwrap();
        program.current_dir(host.path());
        cluster.spawn(index, program, &[]);
        host
    });
    set_tier(&cluster, Path::new("/proc/self/cwd/mount"), "--local-retention-age 1s").unwrap();
    let wait_for_preferred = || wait_for("node 1 leads", || cluster.leader().filter(|at| *at == 0));
    wait_for_preferred();
    fs::remove_file(hosts[0].path().join("mount")).unwrap();
    cluster.client().append(&["record"]).unwrap();
    wait_until_tiered(&cluster, LogId(0), 1);
    assert!(cluster.command("tier status").unwrap().contains("group 0, node 1: "));

    symlink(share.path(), hosts[0].path().join("mount")).unwrap();
    wait_for_preferred();
}

#[test]
fn an_older_copy_of_the_store_gets_no_records_and_an_empty_tier_can_leave_it() {
    let (mut tiered, scratch) = (Tiered::new(Cluster::start(1)), scratch_dir());
    let (store, older) = (tiered.store.path().to_owned(), scratch.path().join("older"));
    copy_while_stopped(&mut tiered.cluster, &store, &older);
    tiered.add(3);
    copy_while_stopped(&mut tiered.cluster, &older, &store);
    tiered.cluster.client().append(&["local"]).unwrap();
    wait_for_problem(&tiered.cluster, "the store is an older copy");
    assert_eq!(first_local(&tiered.cluster, LogId(0)), 4);

    tiered.cluster.command("trim --before 4").unwrap();
    wait_for("the tier moves", || set_tier(&tiered.cluster, &scratch.path().join("new"), "").ok());
    wait_until_tiered(&tiered.cluster, LogId(0), 5);
}

#[test]
fn a_restore_needs_no_index_and_reports_a_damaged_head() {
    let (mut tiered, target) = (Tiered::new(Cluster::start(1)), Cluster::start(1));
    tiered.add(2);
    tiered.cluster.kill_node(0);
    objects_of_kind(&tiered, "index").iter().for_each(|index| fs::remove_file(index).unwrap());
    let store = tiered.store.path();
    fs::write(store.join("heads-0000/000000999999-0000000000000000-0.head"), "bad").unwrap();
    let restore = format!("restore --from-tier {}", store.display());
    assert!(target.command(&restore).unwrap_err().contains("0.head is damaged"));
    target.command(&format!("{restore} --allow-gaps")).unwrap();
    assert_eq!(target.command("read").unwrap().trim(), "0\n1\n2");
}

#[test]
fn a_group_without_heads_does_not_keep_the_others_from_a_restore() {
    let (mut source, store) = (Cluster::formatted_with(1, &["--groups", "2"]), scratch_dir());
    source.start_node(0);
    set_tier(&source, store.path(), "--local-retention-age 1s").unwrap();
    let mut names = (0..100).map(|number| format!("log-{number}"));
    let name = names.find(|name| GroupId::of_log_name(name, 2) == GroupId(1)).unwrap();
    let log = source.client().create_log(&LogConfig::named(&name)).unwrap();
    source.client().of_log(log).append(&["kept"]).unwrap();
    wait_until_tiered(&source, log, 1);
    source.kill_node(0);
    fs::remove_dir_all(store.path().join("heads-0000")).unwrap();

    let target = Cluster::start(1);
    let restore = format!("restore --from-tier {}", store.path().display());
    assert!(target.command(&restore).unwrap_err().contains("all logs of group 0 are left out"));
    target.command(&format!("{restore} --allow-gaps")).unwrap();
    assert_eq!(target.command(&format!("read --log {name}")).unwrap().trim(), "kept");
}

#[test]
fn a_restore_includes_the_objects_whose_heads_have_not_arrived() {
    let (mut tiered, target) = (Tiered::new(Cluster::start(1)), Cluster::start(1));
    let (heads, older) = (tiered.store.path().join("heads-0000"), target.dir.path().join("heads"));
    copy_while_stopped(&mut tiered.cluster, &heads, &older);
    tiered.add(2);
    tiered.cluster.kill_node(0);
    copy_folder(&older, &heads);
    let restore = format!("restore --from-tier {}", tiered.store.path().display());
    target.command(&restore).unwrap();
    assert_eq!(target.command("read").unwrap().trim(), "0\n1\n2");

    fs::remove_file(&objects_of_kind(&tiered, "records")[1]).unwrap();
    let target = Cluster::start(1);
    assert!(target.command(&restore).unwrap_err().contains("whole uploads follow it"));
    let report = target.command(&format!("{restore} --json --allow-gaps")).unwrap();
    let log = &serde_json::from_str::<serde_json::Value>(&report).unwrap()["logs"][0];
    assert!(log["tail"] == 3 && log["last_known_tail"] == 3, "{report}");
}
