//! A quota slows a producer down, but leaves no batch with an unknown outcome.

use std::process::Stdio;

use loggos_client::ReadLevel;
use loggos_kafka::Code;
use loggos_kafka::wire::Writer;

use super::client::{Kafka, batch, record, start};
use crate::harness::{Cluster, KillOnDrop, free_ports, loggos, secure};

const PARTITIONS: i32 = 12;
const LIMIT: [&str; 2] = ["--limit-write-bytes-per-s", "50000"];

/// Sends a second of the quota to each partition. Returns their codes, and the throttle time.
fn produce(kafka: &mut Kafka, timeout_ms: i32) -> (Vec<i16>, i32) {
    let batch = batch(None, &[record(&vec![7; 50_000])]);
    for partitions in [PARTITIONS, 0] {
        kafka.send(0, 3, |out| {
            out.nullable_string(None);
            out.i16(-1_i16);
            out.i32(timeout_ms);
            out.array(["t"], Writer::string);
            out.structs(0..partitions, |out, index| {
                out.i32(index);
                out.bytes(&batch);
            });
        });
    }
    kafka.send_produce(-1, "t", PARTITIONS - 1, &batch);
    let mut response = kafka.receive().unwrap();
    _ = (response.i32(), response.string());
    let codes = response.structs(|of| Ok((of.i32()?, of.i16()?, of.i64()?, of.i64()?).1));
    (codes.unwrap(), response.i32().unwrap())
}

fn check_throttling(cluster: &Cluster, broker: &str) {
    let mut kafka = Kafka::connect(broker);
    kafka.create_topic("t", PARTITIONS);
    let (codes, throttle_ms) = produce(&mut kafka, 6000);
    assert!(throttle_ms >= 1000, "the request behind it has waited longer than {throttle_ms} ms");
    let (client, refused) = (cluster.client(), Code::NotLeaderOrFollower.into());
    assert!(codes.contains(&0) && codes.contains(&refused), "{codes:?}");
    assert!(kafka.receive().is_none(), "a later batch must not overtake a refused one");
    for (index, code) in codes.into_iter().enumerate() {
        let log = client.find_log(&format!("kafka/t/{index}"), ReadLevel::ReadIndex).unwrap();
        assert!([(0, 1), (refused, 0)].contains(&(code, log.unwrap().tail)), "{index}: {code}");
    }
}

#[test]
fn request_over_the_quota_is_answered_with_a_throttle_time() {
    let (cluster, brokers) = start(1, &LIMIT);
    check_throttling(&cluster, &brokers[0]);
}

#[test]
fn standalone_gateway_learns_the_quota_from_the_nodes() {
    secure::choose(None);
    let (mut cluster, ports) = (Cluster::formatted(1), free_ports(2));
    cluster.start_node_with(0, &LIMIT);
    let [kafka, http] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
    let args = ["gateway", "--target", &cluster.targets(), "--kafka", &kafka, "--http", &http];
    let _gateway = KillOnDrop(loggos().args(args).stderr(Stdio::null()).spawn().unwrap());
    check_throttling(&cluster, &kafka);
}
