//! A producer that offers far more than the links between the nodes carry.

use super::client::{Kafka, batch, record};
use crate::harness::proxy::Proxies;
use crate::harness::{free_ports, secure, wait_for};

/// With these flags, a busy test machine does not cause elections.
const PATIENT: [&str; 2] = ["--election-timeout", "2500"];

/// The backlog takes longer to commit than the timeout of a native append.
#[test]
fn a_backlog_without_sequence_numbers_is_stored_in_order() {
    const BATCHES: i64 = 130;
    secure::choose(None);
    let (mut cluster, proxies) = Proxies::start_cluster(3, &PATIENT);
    let brokers = Vec::from_iter(free_ports(3).iter().map(|port| format!("127.0.0.1:{port}")));
    for (index, broker) in brokers.iter().enumerate() {
        cluster.kill_node(index);
        proxies.start_node(&mut cluster, index, &[&PATIENT[..], &["--kafka", broker]].concat());
    }
    cluster.wait_for_leader();
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    let (mut kafka, first) = wait_for("a broker leads", || {
        brokers.iter().map(|broker| Kafka::connect(broker)).find_map(|mut kafka| {
            let offset = kafka.produce("t", 0, &batch(None, &[record(b"first")])).ok()?;
            Some((kafka, offset))
        })
    });

    proxies.limit_peers(1_000_000);
    let batch = batch(None, &[record(&vec![7; 100_000])]);
    (0..BATCHES).for_each(|_| kafka.send_produce(-1, "t", 0, &batch));
    for number in 1..=BATCHES {
        assert_eq!(kafka.produced(), Ok(first + number));
    }
}
