//! Fetches from compacted topics.

use loggos_kafka::records::KafkaRecord;
use loggos_protocol::kafka::fields::{Header, TRANSACTION_FLAGS, at};

use super::client::{Kafka, batch, record, start_formatted};
use crate::harness::{LARGE_SEGMENTS, wait_for};

/// Reads the topic `t`, and returns the last offset and the record count of each batch.
fn consume(kafka: &mut Kafka, bytes_max: i32) -> Vec<(i64, u32)> {
    let (mut found, mut next) = (Vec::new(), 0);
    loop {
        kafka.send_fetch("t", &[next], 0, bytes_max);
        let (end, mut batches) = kafka.fetched().remove(0).unwrap();
        while let Some((header, _)) = Header::split(&batches) {
            assert_eq!(header.attributes() & TRANSACTION_FLAGS, 0, "a marker follows {found:?}");
            let last = i64::from_be_bytes(header.field(at::BASE_OFFSET))
                + i64::from(i32::from_be_bytes(header.field(at::LAST_OFFSET_DELTA)));
            found.push((last, header.count()));
            (next, batches) = (last + 1, batches.slice(header.batch_bytes()..));
        }
        if next == end {
            return found;
        }
    }
}

#[test]
fn fetches_cross_gaps_without_markers_or_removed_records() {
    let (_cluster, brokers) = start_formatted(1, &LARGE_SEGMENTS, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    let settings = [
        ["cleanup.policy", "compact"],
        ["max.compaction.lag.ms", "1"],
        ["compression.type", "lz4"],
        ["max.message.bytes", "4000000"],
    ];
    assert_eq!(kafka.create_topics(&["t"], 1, &settings), [0]);
    // The record `L` is so large that it survives inside its compressed batch.
    let value = vec![7; 2_500_000];
    for keys in ["a", "a", "b", "b", "cL", "c"] {
        let records = keys.as_bytes().chunks(1).map(|key| KafkaRecord {
            key: Some(key),
            ..record(if key == b"L" { &value[..] } else { &value[..10] })
        });
        kafka.produce("t", 0, &batch(None, &Vec::from_iter(records))).unwrap();
    }

    let survivors = [(1, 1), (3, 1), (5, 1), (6, 1)];
    wait_for("the topic is cleaned", || (consume(&mut kafka, i32::MAX) == survivors).then_some(()));
    for bytes_max in [1, 150] {
        assert_eq!(consume(&mut kafka, bytes_max), survivors);
    }
}
