//! A producer that offers far more than the links between the nodes carry.

use super::client::{Kafka, batch, record};
use crate::harness::proxy::Proxies;
use crate::harness::{Cluster, free_ports, secure, wait_for};

/// With these flags, a busy test machine does not cause elections.
const PATIENT: [&str; 2] = ["--election-timeout", "2500"];
/// A backlog of this many batches takes longer to commit than the timeout of a native append.
const BATCHES: i64 = 130;

/// Sends the backlog to the leader of a slow cluster. Also returns the offset before its first.
fn send_backlog(timeout_ms: i32) -> ((Cluster, Proxies), Kafka, i64) {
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
    (0..BATCHES).for_each(|_| kafka.send_produce_within(timeout_ms, -1, ("t", 0), &batch));
    ((cluster, proxies), kafka, first)
}

#[test]
fn a_backlog_without_sequence_numbers_is_stored_in_order() {
    let (_cluster, mut kafka, first) = send_backlog(30_000);
    for number in 1..=BATCHES {
        assert_eq!(kafka.produced(), Ok(first + number));
    }
}

#[test]
fn no_batch_overtakes_one_that_has_timed_out() {
    let (_cluster, mut kafka, first) = send_backlog(1000);
    let mut stored = 0;
    while let Ok(offset) = kafka.produced() {
        stored += 1;
        assert_eq!(offset, first + stored);
    }
    // The client has sent this before it could learn of the failure.
    kafka.send_produce(-1, "t", 0, &batch(None, &[record(b"late")]));
    let address = kafka.0.peer_addr().unwrap().to_string();
    while let Some(mut response) = kafka.receive() {
        _ = (response.i32(), response.string(), response.i32(), response.i32());
        assert_ne!(response.i16(), Ok(0), "a batch has overtaken number {stored}");
    }
    let retried = Kafka::connect(&address).produce("t", 0, &batch(None, &[record(b"retry")]));
    assert!(retried.is_ok_and(|offset| offset > first + stored), "{retried:?}");
}
