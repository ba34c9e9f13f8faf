//! Requests and consumers at the limits of a broker's memory and of a topic's settings.

use std::time::UNIX_EPOCH;

use loggos_kafka::Code;
use loggos_kafka::records::KafkaRecord;
use loggos_kafka::wire::Writer;

use super::client::{Kafka, batch, record, start};

#[test]
fn a_backlog_arrives_in_one_request_and_consumers_that_do_not_read_stop_nobody() {
    let (_cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    kafka.create_topic("t", 20);
    let records = batch(None, &vec![record(&[7; 10_000]); 100]);
    let mut response = kafka.call(0, 3, |out| {
        out.nullable_string(None);
        out.i16(-1i16);
        out.i32(30_000);
        out.array(["t"], Writer::string);
        out.structs(0..20, |out, index| {
            out.i32(index);
            out.bytes(&records);
        });
    });
    _ = (response.i32(), response.string());
    let outcomes = response.structs(|of| Ok((of.i32()?, of.i16()?, of.i64()?, of.i64()?)));
    assert_eq!(outcomes.unwrap(), Vec::from_iter((0..20).map(|index| (index, 0, 0, -1))));

    // Two full responses are more than a socket takes.
    let mut consumers = Vec::from_iter((0..24).map(|_| Kafka::connect(&brokers[0])));
    for consumer in &mut consumers {
        (0..2).for_each(|_| consumer.send_fetch("t", &[0; 20], 0, i32::MAX));
        assert_eq!(consumer.0.peek(&mut [0]).unwrap(), 1);
    }
    assert!(!kafka.fetch("t", 99).unwrap().1.is_empty());
    for mut consumer in consumers {
        for response in [consumer.fetched(), consumer.fetched()] {
            assert!(response.into_iter().any(|partition| !partition.unwrap().1.is_empty()));
        }
    }
}

#[test]
fn timestamps_must_be_within_the_bounds_of_their_topic() {
    let (_cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    let bounds = [
        ["message.timestamp.difference.max.ms", "3600000"],
        ["message.timestamp.before.max.ms", "36000000"],
    ];
    assert_eq!(kafka.create_topics(&["t"], 1, &bounds), [0]);
    let at = |timestamp_ms| batch(None, &[KafkaRecord { timestamp_ms, ..record(b"x") }]);
    let in_hours =
        |hours: i64| at(UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + hours * 3_600_000);
    let refused = Err(Code::InvalidTimestamp.into());
    let outcomes = [-11, -9, 0, 2].map(|hours| kafka.produce("t", 0, &in_hours(hours)));
    assert_eq!(outcomes, [refused, Ok(0), Ok(1), refused]);
    assert_eq!(kafka.produce("t", 0, &at(-1)), Ok(2));
    assert_eq!(kafka.configure("t", "message.timestamp.type", "LogAppendTime"), 0);
    assert_eq!(kafka.produce("t", 0, &in_hours(2)), Ok(3));
}
