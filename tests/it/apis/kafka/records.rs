//! Producing and fetching records.

use loggos_client::{
    LOST_HEADER, LogId, NewRecord, Position, ProducerBatch, ReadLevel, ReadOptions,
};
use loggos_kafka::Code;
use loggos_kafka::records::KafkaRecord;

use super::client::{Kafka, batch, produce_at_leader, record, start};
use crate::harness::wait_for;

#[test]
fn records_cross_between_kafka_and_the_native_api() {
    let (cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    kafka.create_topic("t", 1);
    let keyed = KafkaRecord { key: Some(b"k"), headers: vec![("key", None)], ..record(b"one") };
    let sent = batch(None, &[keyed, KafkaRecord::default()]);
    assert_eq!(kafka.produce("t", 0, &sent), Ok(0));
    assert_eq!(kafka.fetch("t", 0), Ok((2, sent.into())));

    let log = cluster.client().find_log("kafka/t/0", ReadLevel::ReadIndex).unwrap().unwrap();
    let log = cluster.client().of_log(LogId(log.log));
    let first = log.read(Position(0), ReadOptions::default()).unwrap().iter().next().unwrap();
    assert!(first.bytes == "one" && first.headers.key().is_some_and(|key| key == &b"k"[..]));
    log.append(&["native"]).unwrap();
    let arrived = log.read(Position(2), ReadOptions::default()).unwrap().iter().next().unwrap();
    let native = KafkaRecord { timestamp_ms: arrived.timestamp_ms as i64, ..record(b"native") };
    assert_eq!(kafka.fetch("t", 2).unwrap().1[8..], batch(None, &[native])[8..]);

    log.append(&[NewRecord::new("").with_header(LOST_HEADER, "")]).unwrap();
    let (end, gap) = kafka.fetch("t", 3).unwrap();
    assert_eq!((end, gap.len(), gap[7]), (4, 78, 3), "a marker steps over a lost record");
    assert_ne!(gap[22] & 0x20, 0, "clients hide only control batches from applications");
    log.trim(Position(1), None).unwrap();
    for offset in [-1, 0, 5] {
        assert_eq!(kafka.fetch("t", offset), Err(Code::OffsetOutOfRange.into()));
    }
    assert_eq!([-2, -1].map(|end| kafka.offset_at("t", end)), [Ok(1), Ok(4)]);
}

#[test]
fn retries_and_waiting_fetches_survive_a_failover() {
    let (mut cluster, mut brokers) = start(3, &[]);
    let leader = cluster.wait_for_leader();
    let [mut first, mut consumer] =
        [0, 2].map(|step| Kafka::connect(&brokers[(leader + step) % 3]));
    first.create_topic("t", 1);
    let numbered = |epoch, first_sequence| {
        batch(Some(ProducerBatch { producer: 9, epoch, first_sequence }), &[record(b"x")])
    };
    (0..5).for_each(|sequence| first.send_produce(-1, "t", 0, &numbered(1, sequence)));
    (0..5).for_each(|offset| assert_eq!(first.produced(), Ok(offset)));
    assert_eq!(consumer.fetch("t", 5).unwrap().0, 5);
    // The client's own timeout is shorter, so the fetch has to be woken.
    consumer.send_fetch("t", &[5], 60_000, 1000);
    cluster.kill_node(leader);
    brokers.remove(leader);
    for sequence in 0..6 {
        assert_eq!(produce_at_leader(&brokers, &numbered(1, sequence)), Ok(sequence.into()));
    }
    assert_eq!(
        produce_at_leader(&brokers, &numbered(1, 7)),
        Err(Code::OutOfOrderSequenceNumber.into())
    );
    assert_eq!(
        produce_at_leader(&brokers, &numbered(0, 6)),
        Err(Code::InvalidProducerEpoch.into())
    );
    let reused = batch(
        Some(ProducerBatch { producer: 9, epoch: 1, first_sequence: 3 }),
        &[record(b"y"), record(b"z")],
    );
    assert_eq!(produce_at_leader(&brokers, &reused), Err(Code::OutOfOrderSequenceNumber.into()));
    let (end, records) = consumer.fetched().remove(0).unwrap();
    assert_eq!((end, &records[8..]), (6, &numbered(1, 5)[8..]));
}

#[test]
fn a_gap_behind_a_temporary_failure_is_not_reported() {
    let (_cluster, brokers) = start(1, &[]);
    let [mut kafka, mut again] = [(); 2].map(|()| Kafka::connect(&brokers[0]));
    kafka.create_topic("t", 1);
    let batches = [0, 1, 2].map(|first_sequence| {
        batch(Some(ProducerBatch { producer: 9, epoch: 0, first_sequence }), &[record(b"x")])
    });
    let mut damaged = batches[1].clone();
    *damaged.last_mut().unwrap() ^= 1;
    assert_eq!(kafka.produce("t", 0, &batches[0]), Ok(0));
    assert_eq!(kafka.produce("t", 0, &damaged), Err(Code::CorruptMessage.into()));
    kafka.send_produce(-1, "t", 0, &batches[2]);
    assert!(kafka.receive().is_none(), "a producer that sees a gap changes its epoch");
    assert_eq!(batches.map(|batch| again.produce("t", 0, &batch)), [Ok(0), Ok(1), Ok(2)]);
}

#[test]
fn a_batch_that_overtakes_a_retry_on_a_new_connection_is_retried() {
    let (_cluster, brokers) = start(1, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    let send = |first_sequence| {
        let producer = ProducerBatch { producer: 9, epoch: 0, first_sequence };
        Kafka::connect(&brokers[0]).produce("t", 0, &batch(Some(producer), &[record(b"x")]))
    };
    let [retry, gap] =
        [Code::NotLeaderOrFollower, Code::OutOfOrderSequenceNumber].map(|code| Err(code.into()));
    assert_eq!([0, 2, 1, 2].map(send), [Ok(0), retry, Ok(1), Ok(2)]);
    assert_eq!([4, 4].map(send), [retry, gap], "a gap that persists is real");
}

#[test]
fn a_full_response_hides_no_partition() {
    let (_cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    kafka.create_topic("t", 3);
    let records = [record(&[7; 500]), record(b"next")];
    (0..3).for_each(|index| assert_eq!(kafka.produce("t", index, &batch(None, &records)), Ok(0)));
    let mut served = [0; 3];
    for _ in 0..3 {
        kafka.send_fetch("t", &[0; 3], 0, 100);
        for (fetched, served) in kafka.fetched().into_iter().zip(&mut served) {
            let (end, bytes) = fetched.unwrap();
            assert_eq!(end, 2);
            *served += bytes.len();
        }
    }
    assert_eq!(served, [batch(None, &records).len(); 3]);
}

#[test]
fn reading_ahead_serves_the_asked_offset_and_a_current_end() {
    let (_cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    kafka.create_topic("t", 1);
    let batches = [0, 1, 2, 3].map(|byte| batch(None, &[record(&vec![byte; 600_000])]));
    batches[..3].iter().for_each(|batch| _ = kafka.produce("t", 0, batch).unwrap());
    let check = |kafka: &mut Kafka, offset: usize, end| {
        let fetched = kafka.fetch("t", offset as i64).unwrap();
        assert!(fetched.0 == end && fetched.1[8..] == batches[offset][8..], "{offset}");
    };
    [0, 0, 2, 0, 1].into_iter().for_each(|offset| check(&mut kafka, offset, 3));
    kafka.produce("t", 0, &batches[3]).unwrap();
    [2, 3].into_iter().for_each(|offset| check(&mut kafka, offset, 4));
}

#[test]
fn headers_make_a_batch_conditional() {
    let (_cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    kafka.create_topic("t", 1);
    let rejected = Err(Code::InvalidRecord.into());
    for (name, value, outcome) in [
        ("loggos-if-offset", b"0", Ok(0)),
        ("loggos-if-offset", b"0", rejected),
        ("loggos-fence", b"5", Ok(2)),
        ("loggos-fence", b"4", rejected),
        ("other", b"6", rejected),
        ("loggos-fence", b"6", Ok(4)),
    ] {
        let first = KafkaRecord { headers: vec![(name, Some(value))], ..record(b"a") };
        assert_eq!(kafka.produce("t", 0, &batch(None, &[first, record(b"b")])), outcome);
    }
}

#[test]
fn offsets_are_found_by_the_producers_timestamps() {
    let (_cluster, brokers) = start(1, &[]);
    let [mut kafka, mut producer] = [(); 2].map(|()| Kafka::connect(&brokers[0]));
    kafka.create_topic("t", 1);
    // More than one window of the search, and out of order within each five records.
    let times = Vec::from_iter((0..25).map(|offset| offset / 5 * 100 + offset * 3 % 5 * 10));
    let value = vec![0; 1_000_000];
    for &timestamp_ms in &times {
        let records = [KafkaRecord { timestamp_ms, ..record(&value) }];
        producer.send_produce(0, "t", 0, &batch(None, &records));
    }
    drop(producer);
    wait_for("acks=0 has lost nothing", || kafka.offset_at("t", -1).ok().filter(|end| *end == 25));
    for time in [0, 15, 235, 341, 410, 440, 441] {
        let first = times.iter().position(|at| *at >= time).map_or(-1, |offset| offset as i64);
        assert_eq!(kafka.offset_at("t", time), Ok(first), "{time}");
    }
    assert_eq!(kafka.offset_at("t", -3), Ok(23));
}

#[test]
fn a_large_assignment_starts_at_once_and_then_waits() {
    let (_cluster, brokers) = start(1, &[]);
    let [mut producer, mut consumer] = [(); 2].map(|()| Kafka::connect(&brokers[0]));
    producer.create_topic("t", 100);
    let one = batch(None, &[record(b"x")]);
    assert_eq!(producer.produce("t", 70, &one), Ok(0));
    let mut offsets = [0; 100];
    offsets[70] = 1;
    consumer.send_fetch("t", &offsets, 60_000, i32::MAX);
    assert!(consumer.fetched().into_iter().map(|it| it.unwrap().0).eq(offsets));
    consumer.send_fetch("t", &offsets, 60_000, i32::MAX);
    assert_eq!(producer.produce("t", 9, &one), Ok(0));
    assert_eq!(consumer.fetched()[9], Ok((1, one.into())));
}
