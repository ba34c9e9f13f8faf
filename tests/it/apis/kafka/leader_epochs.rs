//! An old request never takes effect after newer ones of its client.

use std::net::Shutdown;
use std::time::Duration;

use loggos_client::{LogId, ProducerBatch, ReadLevel};
use loggos_kafka::Code;
use loggos_kafka::wire::{Reader, Writer};

use super::client::{Kafka, batch, produce_at_leader, record, start};
use crate::harness::{Cluster, read_log, wait_for};

const NOT_LEADER: Result<i64, i16> = Err(Code::NotLeaderOrFollower as i16);

fn plain(value: &str) -> Vec<u8> {
    batch(None, &[record(value.as_bytes())])
}

fn numbered(producer: u64, first_sequence: u32) -> Vec<u8> {
    batch(Some(ProducerBatch { producer, epoch: 0, first_sequence }), &[record(b"x")])
}

fn stored(cluster: &Cluster) -> Vec<Vec<u8>> {
    let log = cluster.client().find_log("kafka/t/0", ReadLevel::ReadIndex).unwrap().unwrap();
    read_log(&cluster.nodes[cluster.wait_for_leader()].address, LogId(log.log))
}

/// The index of the node that Metadata names for `t`, and its epoch.
pub(super) fn leader(broker: &str) -> (usize, i32) {
    let mut response = Kafka::connect(broker).call(3, 7, |out| {
        out.array(["t"], Writer::string);
        out.bool(false);
    });
    let broker = |of: &mut Reader| Ok((of.i32()?, of.string()?, of.i32()?, of.nullable_string()?));
    let _cluster = (response.i32(), response.structs(broker), response.string(), response.i32());
    let _topic = (response.i32(), response.i16(), response.string(), response.bool());
    let _partition = (response.i32(), response.i16(), response.i32());
    ((response.i32().unwrap().max(1) - 1) as usize, response.i32().unwrap())
}

#[test]
fn a_topic_that_is_created_again_has_a_higher_epoch() {
    let (_cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    let epochs = [(); 3].map(|()| {
        kafka.create_topic("t", 1);
        let epoch =
            wait_for("it has an epoch", || Some(leader(&brokers[0]).1).filter(|of| *of >= 0));
        assert_eq!(kafka.delete_topics(&["t"]), [0]);
        epoch
    });
    assert!(epochs.is_sorted_by(|earlier, later| earlier < later), "{epochs:?}");
}

#[test]
fn paused_leader_appends_nothing_behind_its_successor() {
    let (cluster, mut brokers) = start(3, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &plain("first")), Ok(0));
    let (paused, _) = leader(&brokers[0]);
    let (_, epoch) = leader(&brokers[paused]);
    let mut stale = Kafka::connect(&brokers.remove(paused));
    assert_eq!(stale.offset_at("t", -1), Ok(1));

    // The connection stays open, so only the epoch can stop this request.
    cluster.nodes[paused].stop_and_wait();
    stale.send_produce(-1, "t", 0, &plain("old"));
    assert_eq!(produce_at_leader(&brokers, &plain("new")), Ok(1));
    cluster.nodes[paused].go_on();
    assert_eq!(stale.produced(), NOT_LEADER);
    assert_eq!(stored(&cluster), [&b"first"[..], b"new"]);
    for broker in &brokers {
        wait_for("the epoch has risen", || (leader(broker).1 > epoch.max(0)).then_some(()));
    }
}

#[test]
fn changes_of_a_client_that_has_left_are_dropped() {
    let (cluster, brokers) = start(1, &[]);
    let mut left = [(); 2].map(|()| Kafka::connect(&brokers[0]));
    left[0].create_topic("t", 1);
    assert_eq!(left.each_mut().map(|kafka| kafka.produce("t", 0, &plain("kept"))), [Ok(0), Ok(1)]);
    cluster.nodes[0].stop_and_wait();
    // More than the gateway reads ahead.
    (0..6).for_each(|_| left[0].send_produce(-1, "t", 0, &plain(&"old".repeat(1500))));
    left[1].send(20, 1, |delete_topics| {
        delete_topics.array(["t"], Writer::string);
        delete_topics.i32(30_000);
    });
    left.iter().for_each(|kafka| kafka.0.shutdown(Shutdown::Write).unwrap());
    cluster.nodes[0].go_on();
    assert_eq!(left.map(|mut kafka| kafka.receive().is_some()), [false; 2]);
    assert_eq!(stored(&cluster), [b"kept"; 2]);
}

#[test]
fn disconnection_is_seen_behind_a_socket_that_filled_up_during_a_pause() {
    let (cluster, brokers) = start(1, &[]);
    let [mut gone, mut patient] = [(); 2].map(|()| Kafka::connect(&brokers[0]));
    gone.create_topic("t", 1);
    assert_eq!(patient.produce("t", 0, &plain("kept")), Ok(0));
    cluster.nodes[0].stop_and_wait();
    for (kafka, value) in [(&mut gone, "gone"), (&mut patient, "kept")] {
        (0..40).for_each(|_| kafka.send_produce(-1, "t", 0, &plain(&value.repeat(2500))));
    }
    drop(gone);
    std::thread::sleep(Duration::from_secs(1));
    cluster.nodes[0].go_on();
    (1..=40).for_each(|offset| assert_eq!(patient.produced(), Ok(offset)));
    assert!(stored(&cluster).iter().all(|value| value.starts_with(b"kept")));
}

#[test]
fn second_batch_waits_for_the_first_unless_that_was_forgotten() {
    let (_cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    kafka.create_topic("t", 1);
    let mut send = |producer, sequence| kafka.produce("t", 0, &numbered(producer, sequence));
    assert_eq!([1, 1, 0, 1].map(|at| send(1, at)), [NOT_LEADER, NOT_LEADER, Ok(0), Ok(1)]);
    assert_eq!([1, 0, 1].map(|at| send(2, at)), [NOT_LEADER, Ok(2), Ok(3)]);
    assert_eq!([7, 7, 8].map(|at| send(3, at)), [NOT_LEADER, Ok(4), Ok(5)]);

    assert_eq!(kafka.delete_topics(&["t"]), [0]);
    kafka.create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &numbered(1, 2)), Ok(0));
}

#[test]
fn every_broker_appends_a_batch_that_would_not_be_retried() {
    let (cluster, brokers) = start(3, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &plain("first")), Ok(0));
    for broker in &brokers {
        let mut kafka = Kafka::connect(broker);
        kafka.send_produce(0, "t", 0, &plain("unanswered"));
        kafka.offset_at("t", -1).unwrap();
    }
    assert_eq!(stored(&cluster).len(), 4);
}

#[test]
fn refusals_wait_for_the_rest_of_a_backlog_after_a_pause() {
    let (cluster, mut brokers) = start(3, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &plain("first")), Ok(0));
    let (paused, _) = leader(&brokers[0]);
    let mut stale = Kafka::connect(&brokers.remove(paused));
    assert_eq!(stale.offset_at("t", -1), Ok(1));

    cluster.nodes[paused].stop_and_wait();
    (0..100).for_each(|_| stale.send_produce(-1, "t", 0, &plain("old")));
    assert_eq!(produce_at_leader(&brokers, &plain("new")), Ok(1));
    std::thread::sleep(Duration::from_secs(1));
    let woken = std::time::Instant::now();
    cluster.nodes[paused].go_on();
    assert_eq!(stale.produced(), NOT_LEADER);
    assert!(woken.elapsed() > Duration::from_secs(1), "more requests could have been on their way");
    (1..100).for_each(|_| assert_eq!(stale.produced(), NOT_LEADER));
}
