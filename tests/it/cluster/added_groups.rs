//! The operator's commands cover the groups that placement adds.

use loggos_client::{GroupId, LogConfig, LogId, ReadLevel};

use crate::harness::{Cluster, scratch_dir, wait_for};

/// The first group after the only home and the control group.
const ADDED: GroupId = GroupId(2);

pub(super) fn start(nodes: usize) -> Cluster {
    Cluster::start_with(nodes, &["--segment-bytes", "4194304"], &[])
}

pub(super) fn add_group(cluster: &Cluster) {
    let set = "cluster set --replicas 3 --groups 2 --spread-logs on";
    wait_for("placement is on", || cluster.command(set).ok());
    let client = cluster.client();
    wait_for("the group is active", || client.cluster_status().ok()?.group(ADDED)?.leader);
}

#[test]
fn settings_backups_and_the_tier_cover_an_added_group() {
    let (cluster, folders) = (start(3), [scratch_dir(), scratch_dir()]);
    let [tier, set] = folders.each_ref().map(|folder| folder.path().display().to_string());
    let flags = "--tier-flush-interval 50ms --local-retention-age none";
    cluster.command(&format!("cluster set --tier {tier} {flags}")).unwrap();
    cluster.command("cluster set --lease-ms 50").unwrap();
    add_group(&cluster);
    let client = cluster.client();
    let lease = |group| client.of_group(group).status().unwrap().lease_ms;
    assert_eq!(lease(ADDED), Some(50));
    cluster.command("cluster set --lease-ms 0").unwrap();
    assert_eq!([0, 1, 2].map(GroupId).map(lease), [Some(0); 3]);

    let names = ["a", "b", "c"];
    let logs = names.map(|name| client.create_log(&LogConfig::named(name)).unwrap());
    assert!(logs.iter().any(|log| log.group() == ADDED));
    for (name, log) in names.into_iter().zip(logs) {
        client.of_log(log).append(&[name]).unwrap();
        cluster.command(&format!("log set {name} --local-retention-bytes 1")).unwrap();
    }
    wait_for("the records are tiered", || {
        cluster.command("tier verify").ok().filter(|text| text.contains("intact records: 3,"))
    });
    cluster.command(&format!("backup --to {set}")).unwrap();
    drop(cluster);

    let (single, placed) = (start(1), start(3));
    add_group(&placed);
    single.command(&format!("restore --from-tier {tier}")).unwrap();
    placed.command(&format!("restore --from {set}")).unwrap();
    for name in names {
        for restored in [&single, &placed] {
            assert_eq!(restored.command(&format!("read {name}")).unwrap().trim(), name);
        }
    }
    let listed = placed.client().list_logs(ReadLevel::ReadIndex).unwrap();
    assert!(listed.iter().any(|log| LogId(log.log).group() == ADDED));
}
