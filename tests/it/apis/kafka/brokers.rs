//! Which brokers Metadata names while nodes and gateways come and go.

use std::process::Stdio;

use super::client::{Kafka, batch, produce_at_leader, record, start};
use crate::harness::{Cluster, KillOnDrop, free_ports, loggos, secure, wait_for};

/// The address of the leader of the topic `t`, and the number of brokers.
fn route(kafka: &mut Kafka) -> Option<(String, usize)> {
    let metadata = kafka.metadata(&["t"], true);
    let leader = metadata.topics[0].1.as_ref().ok()?[0];
    Some((metadata.brokers.get(&leader)?.clone(), metadata.brokers.len()))
}

#[test]
fn metadata_follows_the_leader_through_a_pause_and_a_crash() {
    let (mut cluster, brokers) = start(3, &[]);
    let wait_for_route = |cluster: &Cluster, asked: usize, count| {
        let mut kafka = Kafka::connect(&brokers[asked]);
        wait_for("Metadata names the leader and the running brokers", || {
            let leader = usize::from(cluster.nodes[asked].status()?.leader?) - 1;
            (route(&mut kafka)? == (brokers[leader].clone(), count)).then_some(leader)
        })
    };
    let [.., first] = [0, 1, 2].map(|asked| wait_for_route(&cluster, asked, 3));
    cluster.nodes[first].stop();
    assert_ne!(wait_for_route(&cluster, (first + 1) % 3, 2), first);
    cluster.nodes[first].go_on();
    let [.., second] = [0, 1, 2].map(|asked| wait_for_route(&cluster, asked, 3));
    cluster.kill_node(second);
    let survivor = (second + 1) % 3;
    assert_ne!(wait_for_route(&cluster, survivor, 2), second);

    // Without a quorum, the cache answers.
    cluster.kill_node((second + 2) % 3);
    assert_eq!(Kafka::connect(&brokers[survivor]).partition_count("t", false), Ok(1));
}

#[test]
fn standalone_gateways_agree_on_a_leader_and_replace_a_dead_one() {
    secure::choose(None);
    let cluster = Cluster::start(1);
    let mut gateways = Vec::from_iter(free_ports(4).chunks(2).map(|ports| {
        let [kafka, http] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
        let args = ["gateway", "--target", &cluster.targets(), "--kafka", &kafka, "--http", &http];
        let process = KillOnDrop(loggos().args(args).stderr(Stdio::null()).spawn().unwrap());
        (Kafka::connect(&kafka), kafka, process)
    }));
    let (leader, _) = wait_for("both name the same leader", || {
        let [one, other] = [0, 1].map(|index| route(&mut gateways[index].0));
        one.filter(|one| one.1 == 2 && Some(one) == other.as_ref())
    });
    gateways.retain(|(_, address, _)| *address != leader);
    let (kafka, address, _) = &mut gateways[0];
    wait_for("the other takes over", || route(kafka).filter(|now| *now == (address.clone(), 1)));
    assert_eq!(
        produce_at_leader(std::slice::from_ref(address), &batch(None, &[record(b"x")])),
        Ok(0)
    );
}

#[test]
fn each_listener_names_the_same_listener_of_all_brokers() {
    secure::choose(None);
    let (mut cluster, ports) = (Cluster::formatted(2), free_ports(4));
    for (index, own) in ports.chunks(2).enumerate() {
        let listeners = format!("--kafka=127.0.0.1:{},127.0.0.1:{}", own[0], own[1]);
        let advertised = format!("--kafka-advertise=inner-{index}:1,outer-{index}:2");
        cluster.start_node_with(index, &[&listeners, &advertised]);
    }
    let expected = [["inner-0:1", "inner-1:1"], ["outer-0:2", "outer-1:2"]];
    for (port, expected) in ports.iter().zip(expected.iter().cycle()) {
        let mut kafka = Kafka::connect(&format!("127.0.0.1:{port}"));
        let brokers = wait_for("both brokers are known", || {
            Some(kafka.metadata(&[], false).brokers).filter(|brokers| brokers.len() == 2)
        });
        assert_eq!(Vec::from_iter(brokers.into_values()), expected);
        let coordinator = wait_for("the group has a coordinator", || {
            let mut found = kafka.call(10, 0, |out| out.string("group"));
            let (code, _id, host) = (found.i16(), found.i32(), found.string().unwrap());
            (code == Ok(0)).then(|| format!("{host}:{}", found.i32().unwrap()))
        });
        assert!(expected.contains(&&*coordinator), "{coordinator}");
    }
}
