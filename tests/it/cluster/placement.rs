//! Placement with real processes: hosts join, are drained and are lost while clients append.

use std::net::TcpListener;
use std::time::Duration;

use loggos_client::blocking::Client;
use loggos_client::{ClientOptions, MemberChange, NodeId, Secret};
use loggos_placement::MapStore;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::tier::copy_folder;
use crate::harness::load::Load;
use crate::harness::{
    Cluster, NodeProcess, free_ports, loggos, patient_options, run, scratch_dir, secure, stderr,
    wait_for,
};

const GROUPS: u16 = 4;
const PAUSE: Duration = Duration::from_millis(20);
const FORMAT: [&str; 4] = ["--groups", "4", "--segment-bytes", "4194304"];

fn turn_on(cluster: &Cluster) {
    wait_for("placement is on", || cluster.command("cluster set --replicas 3 --groups 4").ok());
}

fn placed() -> Cluster {
    let cluster = Cluster::start_with(3, &FORMAT, &[]);
    turn_on(&cluster);
    // The control group dials nodes that do not have the map yet.
    for log in cluster.nodes.iter().map(NodeProcess::log) {
        assert!(!log.contains("another process of this node"), "{log}");
    }
    cluster
}

fn listed(cluster: &Cluster, noun: &str, field: &str) -> Vec<Value> {
    let text = cluster.command(&format!("{noun} list --json")).unwrap();
    serde_json::from_str::<Value>(&text).unwrap()[field].as_array().unwrap().clone()
}

/// Waits until no move is pending, and the listed nodes have these numbers of replicas.
fn wait_for_replicas(cluster: &Cluster, counts: &[u64]) {
    wait_for(&format!("the nodes have {counts:?} replicas"), || {
        let nodes = listed(cluster, "host", "nodes");
        let is_reached = nodes.iter().map(|node| &node["replicas"]).eq(counts);
        (is_reached && listed(cluster, "host", "moves").is_empty()).then_some(())
    });
}

#[test]
fn cluster_grows_and_outlives_its_founders() {
    let mut cluster = placed();
    let mut load = Load::start(&cluster, "log", GROUPS, PAUSE);
    let refusal = cluster.command("host drain node-1").unwrap_err();
    assert!(refusal.contains("add a host"), "{refusal}");
    assert!(cluster.command("member remove 3").unwrap_err().contains("host drain"));

    (0..3).for_each(|_| cluster.join());
    let backup = scratch_dir();
    let backup = backup.path().join("set").display().to_string();
    cluster.command(&format!("backup --to {backup}")).unwrap();
    wait_for_replicas(&cluster, &[2; 6]);
    cluster.command("host drain node-1 node-2 node-3").unwrap();
    assert!((0..3).all(|index| (0..=GROUPS).all(|group| cluster.files_of(index, group) == 0)));

    // A drained node only relays.
    let options = ClientOptions { pin_to_targets: true, ..patient_options() };
    load.check(&Client::connect([cluster.nodes[0].address.clone()], options).unwrap());
    (0..6).for_each(|index| cluster.kill_node(index));
    (3..6).for_each(|index| cluster.start_node(index));
    wait_for_replicas(&cluster, &[4; 3]);
    load.check(&cluster.client());

    let restored = placed();
    restored.command(&format!("restore --from {backup}")).unwrap();
    assert_eq!(restored.command("log list").unwrap().matches("log-").count(), 4);
}

#[test]
fn node_returns_through_join_after_all_that_it_knew_have_left() {
    let mut cluster = placed();
    cluster.join();
    wait_for_replicas(&cluster, &[3; 4]);
    cluster.kill_node(3);
    // A move to a node that has just stopped would wait a minute for it.
    wait_for("the node is silent", || {
        cluster.command("host list").ok().filter(|text| text.contains("silent"))
    });
    (0..3).for_each(|_| cluster.join());
    cluster.command("host drain node-1 node-2 node-3").unwrap();
    (0..3).for_each(|index| cluster.kill_node(index));
    let target = cluster.nodes[4].address.clone();
    cluster.start_node_with(3, &["--join", &target]);
    wait_for("the node reports again", || cluster.command("status --check healthy").ok());
}

#[test]
fn placement_commands_need_no_replica_of_group_0() {
    let mut cluster = placed();
    cluster.command("cluster set --moves off").unwrap();
    for from in 1..=3 {
        cluster.join();
        let command = format!("group move 0 --from {from} --to {}", from + 3);
        wait_for("the replica has moved", || cluster.command(&command).ok());
    }
    (3..6).for_each(|index| cluster.kill_node(index));
    assert_eq!(listed(&cluster, "host", "nodes").len(), 6);
    cluster.command("cluster set --repair-after 1h").unwrap();
}

#[test]
fn lost_host_and_lost_folder_are_repaired_without_an_operator() {
    let mut cluster = placed();
    let mut load = Load::start(&cluster, "log", GROUPS, PAUSE);
    cluster.join();
    wait_for_replicas(&cluster, &[3; 4]);
    cluster.command("cluster set --repair-after 10s").unwrap();
    cluster.kill_node(0);
    wait_for_replicas(&cluster, &[0, 4, 4, 4]);

    cluster.kill_node(1);
    std::fs::remove_dir_all(cluster.nodes[1].data.join("group-0000")).unwrap();
    cluster.start_node(1);
    wait_for("the folder is filled again", || (cluster.files_of(1, 0) > 0).then_some(()));
    wait_for_replicas(&cluster, &[0, 4, 4, 4]);
    // The group now needs the rebuilt replica for its quorum.
    cluster.kill_node(2);
    load.check(&cluster.client());
}

#[test]
fn replica_moves_away_and_back_with_tls_and_forgets_no_revocation() {
    let folder = scratch_dir();
    let keys = secure::Keys::make(folder.path().join("keys"), "test", 4);
    secure::choose(Some(&keys));
    let mut cluster = Cluster::start_with(3, &FORMAT, &[]);
    let admin = cluster.command("token create operator --allow admin").unwrap();
    let admin = ClientOptions { token: Secret::new(&admin), ..patient_options() };
    let admin = Client::connect(cluster.addresses(), admin).unwrap();
    let denial = admin.block_on(async |admin| {
        let turned_on = loggos_placement::operator::turn_on(admin, Default::default()).await;
        let step =
            admin.step_move(&MemberChange::Remove(NodeId(3)), Default::default(), None).await;
        [turned_on.unwrap_err(), step.unwrap_err()]
    });
    assert!(denial.iter().all(|why| why.to_string().contains("root token")), "{denial:?}");
    assert!(cluster.command("host list").unwrap_err().contains("placement is off"));
    turn_on(&cluster);
    let mut load = Load::start(&cluster, "log", GROUPS, PAUSE);
    let [kept, revoked] = ["kept", "revoked"].map(|name| {
        let secret = cluster.command(&format!("token create {name} --allow read --log *")).unwrap();
        ClientOptions { token: Secret::new(&secret), ..patient_options() }
    });
    cluster.command("cluster set --moves off").unwrap();
    cluster.join();
    cluster.command("group move 0 --from 1 --to 4 --no-wait").unwrap();
    cluster.command("token revoke revoked").unwrap();
    wait_for_replicas(&cluster, &[3, 4, 4, 1]);
    cluster.command("group move 0 --from 2 --to 1").unwrap();
    wait_for("replica 5 leads as node 1", || {
        drop(cluster.client().transfer_leadership(NodeId(1)));
        cluster.client().status().ok().filter(|status| status.leader == Some(1))
    });
    for address in cluster.addresses() {
        load.check(&Client::connect([address.clone()], kept.clone()).unwrap());
        let error = Client::connect([address], revoked.clone()).unwrap_err();
        assert!(error.to_string().contains("revoked"), "{error}");
    }
}

#[test]
fn groups_exchange_mail_at_every_step_of_a_root_token_rotation() {
    let folder = scratch_dir();
    let keys = secure::Keys::make(folder.path().join("keys"), "test", 3);
    secure::choose(Some(&keys));
    let mut cluster = Cluster::start_with(3, &FORMAT, &[]);
    wait_for("placement is on", || cluster.command("cluster set --replicas 3 --groups 6").ok());
    wait_for_replicas(&cluster, &[6; 3]);
    let (old, new) = (keys.root().expose().to_owned(), "n".repeat(40));
    let write = |text: &str| std::fs::write(keys.file("root.token"), text).unwrap();
    for (tokens, of_clients) in [(format!("{new}\n{old}"), &old), (new.clone(), &new)] {
        for index in 0..3 {
            cluster.kill_node(index);
            write(&tokens);
            // The port is no sign, because the ring of the killed process may still listen on it.
            let starts = |cluster: &Cluster| cluster.nodes[index].log().matches("serving").count();
            let before = starts(&cluster);
            cluster.start_node(index);
            wait_for("it has read its tokens", || (starts(&cluster) > before).then_some(()));
            write(of_clients);
            let name = format!("token-{}-{index}", tokens.len());
            wait_for("every group has the token", || {
                drop(cluster.command(&format!("token create {name} --allow admin")));
                cluster.command(&format!("token revoke {name}")).ok()
            });
            wait_for("all nodes report", || cluster.command("status --check healthy").ok());
        }
    }
}

#[test]
fn clone_does_not_relabel_its_original() {
    let mut cluster = placed_and_stopped();
    (0..3).for_each(|index| cluster.start_node(index));
    wait_for("all nodes report", || cluster.command("status --check healthy").ok());
    let clone = cluster.add_copy_of(2);
    let address = cluster.nodes[clone].address.clone();
    cluster.start_node_with(clone, &["--listen", &address, "--host", "clone", "--zone", "other"]);
    assert_eq!(cluster.nodes[clone].wait().code(), Some(11));
    let hosts = cluster.command("host list").unwrap();
    assert!(!hosts.contains("clone") && !hosts.contains("other"), "{hosts}");
}

/// Recovers the stopped nodes with these indexes. The last one repeats the command.
fn recover(cluster: &Cluster, survivors: &[usize], abandoned: &str) {
    let recover = |index: usize, flags: &[&str]| {
        let data = cluster.nodes[index].data.to_str().unwrap();
        let output = run(&[&["recover", "--data", data], flags].concat());
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    let inventories = Vec::from_iter(survivors.iter().map(|&index| {
        let file = cluster.dir.path().join(format!("{index}.json"));
        std::fs::write(&file, recover(index, &["--inventory"])).unwrap();
        file.display().to_string()
    }));
    for &index in survivors.iter().chain(survivors.last()) {
        recover(index, &["--plan", &inventories.join(","), "--abandon-members", abandoned]);
    }
}

#[test]
fn recover_forces_the_groups_that_lost_their_quorum_during_a_move() {
    let mut cluster = placed();
    let mut load = Load::start(&cluster, "log", GROUPS, PAUSE);
    cluster.command("cluster set --moves off").unwrap();
    cluster.join();
    cluster.command("group move 1 --from 1 --to 4").unwrap();
    load.stop();
    cluster.command("group move 2 --from 3 --to 4").unwrap();
    cluster.command("group move 3 --from 2 --to 4 --no-wait").unwrap();
    (0..4).for_each(|index| cluster.kill_node(index));

    recover(&cluster, &[2, 3], "1,2");
    (2..4).for_each(|index| cluster.start_node(index));
    load.check(&cluster.client());
    cluster.join();
    cluster.command("cluster set --moves on").unwrap();
    wait_for_replicas(&cluster, &[4; 3]);
    cluster.kill_node(3);
    load.check(&cluster.client());
}

#[test]
fn appends_and_restarts_need_no_control_group() {
    let mut cluster = placed();
    let mut load = Load::start(&cluster, "log", GROUPS, PAUSE);
    for index in 0..2 {
        wait_for("the control group has a log", || {
            (cluster.files_of(index, GROUPS) > 0).then_some(())
        });
    }
    (0..3).for_each(|index| cluster.kill_node(index));
    for node in &cluster.nodes[..2] {
        std::fs::remove_dir_all(node.data.join("group-0004")).unwrap();
    }
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.client().append(&["without the map"]).unwrap();
    cluster.command("cluster set --moves off --timeout 2").unwrap_err();
    load.check(&cluster.client());
    cluster.kill_node(2);
    let inspected = run(&["inspect", cluster.nodes[2].data.to_str().unwrap()]);
    assert!(inspected.status.success(), "{inspected:?}");
}

fn address_list(cluster: &Cluster) -> String {
    let numbered = cluster.nodes.iter().map(|node| format!("{}={}", node.id, node.address));
    Vec::from_iter(numbered).join(",")
}

fn refusal_of_addresses(node: &NodeProcess, list: &str) -> String {
    let check = ["serve", "--check", "--data", node.data.to_str().unwrap(), "--addresses", list];
    // The harness's variables are a client's TLS settings, which are incomplete for a node.
    stderr(&loggos().env_clear().args(check).output().unwrap())
}

/// Waits until the control group and node 2 have every node's address. A node's own map is not
/// enough, because it shows the addresses of `--addresses` before anything has recorded them.
fn wait_for_addresses(cluster: &Cluster) {
    let options = ClientOptions { pin_to_targets: true, ..patient_options() };
    let client = Client::connect([cluster.nodes[1].address.clone()], options).unwrap();
    let any = cluster.client();
    wait_for("the map has the nodes' addresses", || {
        let cached = client.block_on(async |client| client.cluster_map().await).ok()??;
        let recorded = any.block_on(async |any| MapStore::new(any, &cached).read().await).ok()?;
        let is_listed = |node: &NodeProcess| {
            [&cached, &recorded]
                .iter()
                .all(|map| map.nodes.iter().any(|of| of.address == node.address))
        };
        cluster.nodes.iter().all(is_listed).then_some(())
    });
}

fn placed_and_stopped() -> Cluster {
    let mut cluster = placed();
    cluster.client().append(&["first"]).unwrap();
    for index in 0..3 {
        wait_for("the node has the map", || (cluster.files_of(index, GROUPS) > 0).then_some(()));
    }
    (0..3).for_each(|index| cluster.kill_node(index));
    cluster
}

#[test]
fn nodes_move_together_or_alone_and_an_outdated_list_changes_nothing() {
    let mut cluster = placed_and_stopped();
    for (node, port) in cluster.nodes.iter_mut().zip(free_ports(3)) {
        node.address = format!("127.0.0.1:{port}");
    }
    let list = address_list(&cluster);
    let flags = ["--addresses", &list, "--not-a-copy"];
    (0..3).for_each(|index| cluster.start_node_with(index, &flags));
    wait_for_addresses(&cluster);

    // Node 2 keeps running, and must follow node 3 to its next address.
    cluster.kill_node(1);
    cluster.start_node(1);
    cluster.kill_node(2);
    cluster.nodes[2].address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let own = format!("3={}", cluster.nodes[2].address);
    cluster.start_node_with(2, &["--addresses", &own, "--not-a-copy"]);
    wait_for_addresses(&cluster);
    cluster.kill_node(0);
    cluster.client().append(&["needs the moved node"]).unwrap();

    cluster.kill_node(2);
    cluster.start_node(2);
    cluster.nodes[0].address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let outdated = format!("1={},{}", cluster.nodes[0].address, list.split_once(',').unwrap().1);
    cluster.start_node_with(0, &["--addresses", &outdated, "--not-a-copy"]);
    wait_for_addresses(&cluster);
    cluster.kill_node(0);
    cluster.client().append(&["needs it again"]).unwrap();
}

#[test]
fn copy_starts_only_with_its_own_cluster_id() {
    let mut original = placed_and_stopped();
    let mut copy = Cluster::blank(2);
    for (from, to) in original.nodes.iter().zip(&copy.nodes) {
        copy_folder(&from.data, &to.data);
    }
    (0..3).for_each(|index| original.start_node(index));
    let list = address_list(&copy);
    let refusal = refusal_of_addresses(&copy.nodes[0], &list);
    assert!(refusal.contains("give the copy its own id"), "{refusal}");

    recover(&copy, &[0, 1], "3");
    let refusal = refusal_of_addresses(&copy.nodes[0], list.split_once(',').unwrap().0);
    assert!(refusal.contains("lacks node 2"), "{refusal}");
    // Until the copy has a quorum, its groups still have a member at an address of the original.
    copy.start_node_with(0, &["--addresses", &list]);
    let early = ClientOptions { operation_timeout: Duration::from_secs(2), ..patient_options() };
    let client = wait_for("it answers", || Client::connect(copy.addresses(), early.clone()).ok());
    assert!(client.members().unwrap().iter().all(|(_, at)| copy.addresses().contains(at)));
    client.append(&["too early"]).unwrap_err();
    client.status_of_member(NodeId(3)).unwrap_err();
    copy.command("status --check").unwrap_err();
    copy.start_node_with(1, &["--addresses", &list]);
    copy.client().append(&["only in the copy"]).unwrap();
    wait_for_addresses(&copy);
    assert_eq!(copy.command("read").unwrap().lines().count(), 2);
    assert_eq!(original.command("read").unwrap().trim(), "first");
    wait_for_addresses(&original);
}

#[test]
fn host_with_two_disks_runs_two_nodes_that_restart_and_end_with_it() {
    let folder = scratch_dir();
    let keys = secure::Keys::make(folder.path().join("keys"), "test", 5);
    for (disk, kind) in [(1, "pem"), (1, "key"), (2, "pem"), (2, "key")] {
        let issued = keys.file(&format!("node-{}.{kind}", 3 + disk));
        std::fs::rename(issued, keys.file(&format!("disk-{disk}.{kind}"))).unwrap();
    }
    secure::choose(Some(&keys));
    let mut cluster = placed();
    let (targets, index) = (cluster.targets(), cluster.add_node());
    let ports = wait_for("two consecutive ports are free", || {
        Some(free_ports(2)).filter(|ports| ports[0] + 1 == ports[1])
    });
    let addresses = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}")));
    cluster.nodes[index].address.clone_from(&addresses[0]);
    let second = cluster.dir.path().join("second-disk").display().to_string();
    let flags = ["--data", &second, "--join", &targets, "--listen", &addresses[0], "--node", "4"];
    let for_each_disk = |flag: String| flag.replace("node-4.", "disk-{disk}.");
    let tls = Vec::from_iter(secure::node_flags(4).into_iter().map(for_each_disk));
    // The harness would add a single node's certificate.
    secure::choose(None);
    cluster.start_node_with(index, &Vec::from_iter(tls.iter().map(String::as_str).chain(flags)));
    secure::choose(Some(&keys));
    wait_for("both disks hold replicas", || {
        let nodes = listed(&cluster, "host", "nodes");
        let own = nodes.iter().filter(|of| of["host"] == "127.0.0.1" && of["replicas"] != 0);
        own.map(|node| &node["address"]).eq(&addresses).then_some(())
    });

    let log = cluster.nodes[index].log();
    let child = log.split_once(" process=").unwrap().1.lines().next().unwrap();
    kill_process(Pid::from_raw(child.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    wait_for("only the killed node starts again", || {
        (cluster.nodes[index].log().matches("started a node").count() == 3).then_some(())
    });
    cluster.kill_node(index);
    wait_for("the nodes have ended", || {
        addresses.iter().all(|address| TcpListener::bind(address).is_ok()).then_some(())
    });
}
