//! Two versions in one cluster. `tools/upgrade/run` builds the old one, and runs this.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use loggos_client::{Compression, NewRecord, NodeId};
use loggos_protocol::{OVERSIZE_HEADER, RECORD_BYTES_MAX};

use crate::harness;
use crate::harness::history::History;
use crate::harness::secure::{self, Keys};
use crate::harness::{
    Cluster, check_cluster, linearizable_readers, run, scratch_dir, wait_for, writer,
};

#[derive(Clone, Copy)]
enum Version {
    Old,
    New,
}
use Version::{New, Old};

fn old_program() -> Command {
    Command::new(std::env::var_os("LOGGOS_OLD").expect("it names a program"))
}

fn restart(cluster: &mut Cluster, index: usize, version: Version) {
    if cluster.nodes[index].is_running() {
        cluster.nodes[index].terminate();
        assert!(cluster.nodes[index].wait().success());
    }
    let program = match version {
        Old => old_program(),
        New => harness::loggos(),
    };
    cluster.spawn(index, program, &[]);
}

/// Restarts a node with a version, and lets it lead for some appends.
fn roll(cluster: &mut Cluster, index: usize, version: Version) {
    restart(cluster, index, version);
    let node = &cluster.nodes[index];
    let transfer = ["transfer-leader", "--to", &node.id.to_string(), "--target", &node.address];
    wait_for("it leads", || run(&transfer).status.success().then_some(()));
    let before = wait_for("it answers", || node.status()).tail;
    wait_for("it appends", || (node.status()?.tail > before + 100).then_some(()));
}

#[test]
#[ignore = "needs the old program that tools/upgrade/run builds"]
fn upgrade_is_taken_back_and_then_finalized_under_load() {
    let mut cluster = Cluster::blank(3);
    (0..3).for_each(|index| restart(&mut cluster, index, Old));
    wait_for("the cluster is founded", || cluster.command("init --feature-level-max 0").ok());
    cluster.wait_until_equal();
    let (client, targets) = (cluster.client(), cluster.targets());
    let (history, stop) = (Arc::new(History::default()), Arc::new(AtomicBool::new(false)));
    let writers = [0, 1].map(|name| writer(name, client.clone(), history.clone(), stop.clone()));
    let readers = linearizable_readers(&client, &history, &stop);
    let finalize = || run(&["cluster", "upgrade", "--finalize", "--target", &targets]);
    let create_token = || run(&["token", "create", "first", "--target", &targets]);

    for version in [New, Old] {
        (0..3).for_each(|index| roll(&mut cluster, index, version));
    }
    (0..2).for_each(|index| roll(&mut cluster, index, New));
    let level_of = |index: usize| cluster.nodes[index].status().map(|of| of.feature_level_max);
    let [new_level, old_level] = [0, 2].map(|index| wait_for("it answers", || level_of(index)));
    if old_level < new_level {
        let early = finalize();
        assert!(String::from_utf8_lossy(&early.stderr).contains("upgrade it first"), "{early:?}");
    }
    if old_level < Compression::FEATURE_LEVEL {
        assert!(client.set_compression(Compression::Lz4).is_err(), "one member is too old");
    }
    if old_level == 0 {
        assert!(!create_token().status.success(), "the old version would not know the command");
    }
    roll(&mut cluster, 2, New);
    wait_for("the upgrade is finalized", || finalize().status.success().then_some(()));
    let created = create_token();
    assert!(created.status.success(), "{created:?}");
    wait_for("the new command is applied", || {
        (cluster.nodes[0].status()?.security.tokens == 1).then_some(())
    });

    if old_level < new_level {
        restart(&mut cluster, 0, Old);
        assert_eq!(cluster.nodes[0].wait().code(), Some(10), "it needs a newer version");
    } else {
        roll(&mut cluster, 0, Old);
    }
    roll(&mut cluster, 0, New);
    stop.store(true, Ordering::Relaxed);
    readers.into_iter().for_each(|reader| reader.join().expect("it reads"));
    writers.into_iter().for_each(|writer| _ = writer.join().expect("it appends"));
    check_cluster(&cluster, &history);

    // The old version's client reads compressed records.
    let record = "compressed ".repeat(100);
    client.set_compression(Compression::Zstd).expect("the upgrade is finalized");
    let from = client.append(&[&record]).expect("a quorum runs").first.to_string();
    let read = old_program().args(["read", "--from", &from, "--target", &targets]).output();
    assert!(String::from_utf8_lossy(&read.expect("it runs").stdout).contains(&record));
}

#[test]
#[ignore = "needs the old program that tools/upgrade/run builds"]
fn a_secured_cluster_records_its_token_requirement_and_can_still_go_back() {
    let help = old_program().args(["serve", "--help"]).output().expect("it runs");
    if !String::from_utf8_lossy(&help.stdout).contains("--root-token-file") {
        // That release had no secured clusters.
        return;
    }
    let folder = scratch_dir();
    secure::choose(Some(&Keys::make(folder.path().join("keys"), "test", 3)));
    let mut cluster = Cluster::blank(3);
    (0..3).for_each(|index| restart(&mut cluster, index, Old));
    cluster.found();
    cluster.wait_until_equal();
    let (history, stop) = (Arc::new(History::default()), Arc::new(AtomicBool::new(false)));
    let writing = writer(0, cluster.client(), history.clone(), stop.clone());

    (0..3).for_each(|index| roll(&mut cluster, index, New));
    wait_for("the requirement is recorded", || {
        cluster.nodes.iter().try_for_each(|node| (node.status()?.epoch == 1).then_some(()))
    });
    for version in [Old, New] {
        (0..3).for_each(|index| roll(&mut cluster, index, version));
    }
    stop.store(true, Ordering::Relaxed);
    writing.join().expect("it appends");
    check_cluster(&cluster, &history);

    cluster.kill_node(0);
    secure::choose(None);
    cluster.start_node(0);
    assert_eq!(cluster.nodes[0].wait().code(), Some(2), "{}", cluster.nodes[0].log());
}

#[test]
#[ignore = "needs the old program that tools/upgrade/run builds"]
fn old_replicas_and_readers_accept_large_appends() {
    let mut cluster = Cluster::blank(2);
    (0..2).for_each(|index| restart(&mut cluster, index, Old));
    cluster.found();
    restart(&mut cluster, 0, New);
    let (client, targets) = (cluster.client(), cluster.targets());
    let records = [RECORD_BYTES_MAX, 1_000_000]
        .map(|bytes| NewRecord::new(vec![b'x'; bytes]).with_header(OVERSIZE_HEADER, ""));
    wait_for("the new version appends", || {
        client.transfer_leadership(NodeId(1)).ok()?;
        cluster.client().append(&records).ok()
    });
    restart(&mut cluster, 0, Old);
    let read = old_program().args(["read", "--target", &targets]).output().expect("it runs");
    assert_eq!(read.stdout.len(), RECORD_BYTES_MAX + 1_000_000 + 2);
    // The first release that takes such appends itself is the one with the tier.
    let old_level = wait_for("it answers", || cluster.nodes[0].status()).feature_level_max;
    let appended = client.append(&records);
    if old_level >= loggos_protocol::tier::FEATURE_LEVEL {
        appended.expect("an old leader accepts it");
    } else {
        assert!(appended.expect_err("an old leader rejects it").had_no_effect());
    }
}
