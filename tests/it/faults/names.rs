//! Members addressed by host name: nodes start even if names do not resolve, and keep working as
//! they move to new addresses one at a time.

use std::time::Duration;

use loggos::wire::status::RoleStatus;
use loggos_client::ClientOptions;
use loggos_client::blocking::Client;

use crate::harness;
use crate::harness::netns::Network;
use crate::harness::{Cluster, free_address, wait_for};

const PORT: u16 = 7400;

/// Appends a record by whichever node leads. Each is asked by its address, alone: where it names
/// the leader, that name means nothing here.
fn append(addresses: &[String], record: &str) {
    let options = ClientOptions {
        operation_timeout: Duration::from_secs(3),
        pin_to_targets: true,
        ..harness::secure::options()
    };
    wait_for("an append is acknowledged", || {
        addresses.iter().find_map(|address| {
            let target = [format!("{address}:{PORT}")];
            Client::connect(target, options.clone()).ok()?.append(&[record]).ok()
        })
    });
}

fn status_at(address: &str) -> Option<loggos::wire::NodeStatus> {
    let options = ClientOptions {
        operation_timeout: Duration::from_secs(2),
        pin_to_targets: true,
        ..harness::secure::options()
    };
    let target = format!("{address}:{PORT}");
    Client::connect([target.clone()], options).ok()?.status_of(&target).ok()
}

/// Waits until one leads and all are connected to each other, as each of them says.
fn wait_until_whole(addresses: &[String]) {
    wait_for("all are connected and one leads", || {
        let states: Option<Vec<_>> = addresses.iter().map(|address| status_at(address)).collect();
        let states = states?;
        let leads = states.iter().any(|state| state.role == RoleStatus::Leader);
        let whole = states.iter().all(|state| state.members.iter().all(|member| member.connected));
        (leads && whole).then_some(())
    });
}

#[test]
fn cluster_goes_on_when_two_nodes_move() {
    let Some(network) = Network::new(3) else { return };
    let mut cluster: Cluster = network.formatted_by_names();
    let mut addresses: Vec<String> = (0..3).map(|index| network.first_address(index)).collect();
    let mut published: Vec<Option<String>> = addresses.iter().cloned().map(Some).collect();

    // Founding needs all names.
    network.publish(&published);
    (0..3).for_each(|index| cluster.start_node(index));
    wait_for("the cluster is founded", || {
        cluster.init(&cluster.targets()).status.success().then_some(())
    });
    wait_until_whole(&addresses);
    (0..3).for_each(|index| cluster.kill_node(index));

    // The third name is unknown: the others start without it, also in its own namespace.
    published[2] = None;
    network.publish(&published);
    (0..3).for_each(|index| cluster.start_node(index));
    append(&addresses[..2], "first");
    let log = wait_for("it is said", || {
        Some(cluster.nodes[0].log()).filter(|log| log.contains("cannot be resolved"))
    });
    assert!(log.contains("node-3.loggos.test"), "{log}");
    wait_for("the third listens on all its addresses", || status_at(&addresses[2]));

    // It becomes known.
    published[2] = Some(addresses[2].clone());
    network.publish(&published);
    wait_until_whole(&addresses);
    let told = cluster.nodes[0].log().matches("cannot be resolved").count();
    assert!(told <= 4, "it is said {told} times: once each time that it changes");

    // One moves and starts again, then a second one. Then none is left that both of them knew.
    for index in [0, 1] {
        append(&addresses, &format!("before {index}"));
        cluster.kill_node(index);
        addresses[index] = network.move_node(index);
        published[index] = Some(addresses[index].clone());
        network.publish(&published);
        cluster.start_node(index);
        wait_until_whole(&addresses);
    }
    // The third has stayed: without it the two that have moved are the only quorum.
    cluster.kill_node(2);
    append(&addresses[..2], "last");
}

#[test]
fn rescheduled_member_replaces_a_predecessor_that_is_still_connected() {
    let Some(network) = Network::new(3) else { return };
    let mut cluster: Cluster = network.formatted_by_names();
    let mut addresses: Vec<String> = (0..3).map(|index| network.first_address(index)).collect();
    let publish = |all: &[String]| network.publish(&Vec::from_iter(all.iter().cloned().map(Some)));
    publish(&addresses);
    // An election would make the successor's disk an older copy.
    let flags = ["--election-timeout", "2s"];
    (0..3).for_each(|index| cluster.start_node_with(index, &flags));
    wait_for("the cluster is founded", || {
        cluster.init(&cluster.targets()).status.success().then_some(())
    });
    append(&addresses, "before");
    wait_until_whole(&addresses);

    // A node writes once more, a second after the last append.
    std::thread::sleep(Duration::from_secs(3));
    let follows = |at: &String| status_at(at).is_some_and(|of| of.role == RoleStatus::Follower);
    let index = wait_for("a node follows", || addresses.iter().position(follows));
    let successor = cluster.add_copy_of(index);
    addresses[index] = network.add_address(index);
    publish(&addresses);
    cluster.start_node_with(successor, &flags);
    cluster.nodes[successor].wait_for_log("another process of this node");
    wait_until_whole(&addresses);
    cluster.kill_node((index + 1) % 3);
    append(&addresses, "after");
}

#[test]
fn unknown_names_stop_no_start() {
    let mut cluster = Cluster::blank_at(vec![
        ("node-1.loggos.invalid:7400".to_owned(), None),
        ("node-2.loggos.invalid:7400".to_owned(), None),
        ("node-3.loggos.invalid:7400".to_owned(), None),
    ]);
    let listen = free_address();
    cluster.start_node_with(0, &["--listen", &listen]);
    wait_for("it listens", || std::net::TcpStream::connect(&listen).ok());
    // Whatever it says to a client before its cluster is founded: it is there.
    drop(harness::handshake(&listen, 0));
    assert!(cluster.nodes[0].is_running());
}
