//! Two versions in one cluster. `tools/upgrade/run` builds them, and runs this.

mod common;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use common::history::History;
use common::{Cluster, check_cluster, linearizable_readers, run, wait_for, writer};

const OLD: &str = "LOGGOS_OLD";
const NEW: &str = "LOGGOS_NEW";

fn restart(cluster: &mut Cluster, index: usize, version: &str) {
    if cluster.nodes[index].is_running() {
        cluster.nodes[index].terminate();
        assert!(cluster.nodes[index].wait().success());
    }
    let program = std::env::var_os(version).expect("it names a program");
    cluster.spawn(index, Command::new(program), &[]);
}

/// Restarts a node with a version, and lets it lead for some appends.
fn roll(cluster: &mut Cluster, index: usize, version: &str) {
    restart(cluster, index, version);
    let node = &cluster.nodes[index];
    let transfer = ["transfer-leader", "--to", &node.id.to_string(), "--target", &node.address];
    wait_for("it leads", || run(&transfer).status.success().then_some(()));
    let before = wait_for("it answers", || node.status()).tail;
    wait_for("it appends", || (node.status()?.tail > before + 100).then_some(()));
}

#[test]
#[ignore = "needs the two programs that tools/upgrade/run builds"]
fn upgrade_is_taken_back_and_then_finalized_under_load() {
    let mut cluster = Cluster::blank(3);
    (0..3).for_each(|index| restart(&mut cluster, index, OLD));
    cluster.found();
    let (client, targets) = (cluster.client(), cluster.targets());
    let (history, stop) = (Arc::new(History::default()), Arc::new(AtomicBool::new(false)));
    let writers = [0, 1].map(|name| writer(name, client.clone(), history.clone(), stop.clone()));
    let readers = linearizable_readers(&client, &history, &stop);
    let finalize = || run(&["cluster", "upgrade", "--finalize", "--target", &targets]);

    for version in [NEW, OLD] {
        (0..3).for_each(|index| roll(&mut cluster, index, version));
    }
    (0..2).for_each(|index| roll(&mut cluster, index, NEW));
    let early = finalize();
    assert!(String::from_utf8_lossy(&early.stderr).contains("upgrade it first"), "{early:?}");
    roll(&mut cluster, 2, NEW);
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("the next level's command")));
    wait_for("the upgrade is finalized", || finalize().status.success().then_some(()));
    wait_for("the new command is used", || {
        cluster.nodes[0].log().contains("the next level's command").then_some(())
    });

    restart(&mut cluster, 0, OLD);
    assert_eq!(cluster.nodes[0].wait().code(), Some(10), "it needs a newer version");
    roll(&mut cluster, 0, NEW);
    stop.store(true, Ordering::Relaxed);
    readers.into_iter().for_each(|reader| reader.join().expect("it reads"));
    writers.into_iter().for_each(|writer| _ = writer.join().expect("it appends"));
    check_cluster(&cluster, &history);
}
