//! Logs outside their homes, and the access tokens of added groups.

use std::collections::BTreeSet;

use loggos_client::blocking::Client;
use loggos_client::{
    ClientError, ClientOptions, ErrorCode, GroupId, LogConfig, LogId, ReadLevel, Secret,
};

use crate::harness::{Cluster, patient_options, scratch_dir, secure, wait_for};

/// The first group after the only home and the control group.
const ADDED: GroupId = GroupId(2);

fn start() -> Cluster {
    Cluster::start_with(3, &["--segment-bytes", "4194304"], &[])
}

fn add_group(cluster: &Cluster) {
    wait_for("placement is on", || cluster.command("cluster set --replicas 3 --groups 2").ok());
    for address in cluster.addresses() {
        let node = pinned(address);
        wait_for("the node knows that the group is active", || {
            let map = node.block_on(async |node| node.cluster_map().await).ok()??;
            map.group(ADDED)?.stage.is_active().then_some(())
        });
    }
}

fn pinned(address: String) -> Client {
    Client::connect([address], ClientOptions { pin_to_targets: true, ..patient_options() }).unwrap()
}

fn names(client: &Client) -> Vec<String> {
    client.list_logs(ReadLevel::ReadIndex).unwrap().into_iter().map(|log| log.name).collect()
}

#[test]
fn spread_log_is_found_deleted_and_created_again_across_a_leader_change() {
    let mut cluster = start();
    add_group(&cluster);
    let (client, config) = (cluster.client(), LogConfig::named("orders"));
    assert_eq!(client.groups().unwrap(), [GroupId(0), ADDED]);
    cluster.command("log create orders --spread --compact").unwrap();
    let old = client.create_log(&config).unwrap();
    assert_eq!(old.group(), ADDED);

    cluster.kill_node(cluster.wait_for_leader());
    assert!(client.delete_log(old).unwrap());
    assert_eq!(client.find_log("orders", ReadLevel::ReadIndex).unwrap(), None);
    let new = client.create_spread_log(&config).unwrap();
    assert!(new != old && new.group() == ADDED);
    client.of_log(new).append(&["one"]).unwrap();
    let partitions = ["kafka/t/0", "kafka/t/1"].map(LogConfig::named);
    let holders = partitions.map(|config| client.create_log(&config).unwrap().group());
    assert_eq!(BTreeSet::from(holders).len(), 2);

    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        let node = pinned(node.address.clone());
        let found = node.find_log("orders", ReadLevel::ReadIndex).unwrap().unwrap();
        assert_eq!((LogId(found.log), found.tail), (new, 1));
        assert_eq!(names(&node), ["default", "kafka/t/0", "kafka/t/1", "orders"]);
    }
}

#[test]
fn added_group_enforces_tokens_and_their_revocation() {
    let folder = scratch_dir();
    secure::choose(Some(&secure::Keys::make(folder.path().join("keys"), "test", 3)));
    let cluster = start();
    let connect = |arguments: &str| {
        let secret = cluster.command(&format!("token create {arguments}")).unwrap();
        let options = ClientOptions { token: Secret::new(&secret), ..patient_options() };
        Client::connect(cluster.addresses(), options).unwrap()
    };
    let early = connect("early --allow append,manage --log own/*");
    add_group(&cluster);
    let admin = connect("late --allow admin");

    let own = early.create_spread_log(&LogConfig::named("own/a")).unwrap();
    let other = admin.create_spread_log(&LogConfig::named("other")).unwrap();
    assert_eq!([own.group(), other.group()], [ADDED; 2]);
    early.of_log(own).append(&["permitted"]).unwrap();
    assert_eq!(names(&early), ["own/a"]);
    for denied in [
        early.create_spread_log(&LogConfig::named("third")).map(drop),
        early.delete_log(other).map(drop),
        admin.subscribe_group(ADDED),
    ] {
        assert!(matches!(denied, Err(ClientError::Server { code: ErrorCode::Denied, .. })));
    }

    cluster.command("token grant early append:other").unwrap();
    early.of_log(other).append(&["granted"]).unwrap();
    cluster.command("token withdraw early append:other").unwrap();
    early.of_log(other).append(&["withdrawn"]).unwrap_err();

    cluster.command("token revoke early").unwrap();
    early.of_log(own).append(&["too late"]).unwrap_err();
    assert_eq!(admin.of_log(own).tail(ReadLevel::ReadIndex).unwrap().0, 1);
}
