//! Batches are stored as they were sent, and every API reads the same records from them.

use loggos_client::{LogId, Position, ReadLevel};
use loggos_kafka::records::{Batch, Encoding, Intake, KafkaRecord, Rules};
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::kafka::fields::{Codec, Header, at};
use loggos_protocol::{Records, Request, RequestId};

use super::client::{Kafka, batch, record, start, start_formatted};
use crate::harness::{Cluster, LARGE_SEGMENTS, old_client};

fn value(offset: u64) -> Vec<u8> {
    format!("order {offset:06} has been paid in full").into_bytes()
}

fn compressed(codec: Codec, offsets: std::ops::Range<u64>) -> Vec<u8> {
    let values = Vec::from_iter(offsets.map(value));
    let plain = batch(None, &Vec::from_iter(values.iter().map(|value| record(value))));
    let intake = &mut Intake {
        encoding: Some(Encoding { codec, level: Some(1) }),
        ..Rules::default().into()
    };
    StoredBatch::parse(&Batch::parse(&plain).unwrap().store(intake).unwrap().bytes)
        .unwrap()
        .bytes()
        .to_vec()
}

fn log_of(cluster: &Cluster) -> LogId {
    LogId(cluster.client().find_log("kafka/t/0", ReadLevel::ReadIndex).unwrap().unwrap().log)
}

/// Reads the partition as a consumer, as a subscriber and as a client without codecs.
fn check_all_apis(cluster: &Cluster, kafka: &mut Kafka, offsets: std::ops::Range<u64>) {
    let check = |block: &[u8], next: &mut u64| {
        for record in Records::new(block) {
            assert_eq!(record.unwrap().parts().unwrap().body, value(*next));
            *next += 1;
        }
    };
    let (log, mut fetched, mut read) = (log_of(cluster), offsets.start, offsets.start);
    while fetched < offsets.end {
        let (_, mut batches) = kafka.fetch("t", fetched as i64).unwrap();
        while let Some((header, _)) = Header::split(&batches) {
            assert_eq!(header.field(at::BASE_OFFSET), fetched.to_be_bytes());
            assert_ne!(header.codec(), Some(Codec::Zstd), "this version of Fetch predates it");
            let (bytes, mut plain) = (batches.split_to(header.batch_bytes()), Vec::new());
            let block = Batch::parse(&bytes).unwrap().store(&mut Rules::default().into()).unwrap();
            StoredBatch::parse(&block.bytes).unwrap().expand(&mut plain);
            check(&plain, &mut fetched);
        }
    }
    while read < offsets.end {
        check(&old_client::read(cluster, log, read).unwrap(), &mut read);
    }
    let mut subscriber = cluster.client().of_log(log).follow(Position(offsets.start));
    offsets.for_each(|offset| assert_eq!(subscriber.next().unwrap().bytes, value(offset)));
}

#[test]
fn all_apis_agree_after_a_trim_an_upload_and_a_restore() {
    let (cluster, brokers) = start(1, &[]);
    let (kafka, large) = (&mut Kafka::connect(&brokers[0]), compressed(Codec::Lz4, 0..50_000));
    kafka.create_topic("t", 1);
    assert_eq!(kafka.produce("t", 0, &large), Ok(0));
    assert!(kafka.fetch("t", 123).unwrap().1 == large);
    assert_eq!(
        cluster.client().find_log("kafka/t/0", ReadLevel::ReadIndex).unwrap().unwrap().bytes,
        large.len() as u64
    );
    for (first, codec) in (50_000..).step_by(10).zip(Codec::ALL) {
        assert_eq!(kafka.produce("t", 0, &compressed(codec, first..first + 9)), Ok(first as i64));
        cluster.client().of_log(log_of(&cluster)).append(&[value(first + 9)]).unwrap();
    }
    check_all_apis(&cluster, kafka, 0..50_050);

    assert_eq!(kafka.delete_records("t", 30_000), Ok(30_000));
    let [early, late, tier] =
        ["early", "late", "tier"].map(|name| cluster.dir.path().join(name).display().to_string());
    cluster.command(&format!("backup --to {early}")).unwrap();
    cluster.set_quick_tier(&tier).unwrap();
    cluster.wait_until_all_tiered("kafka/t/0");
    cluster.command(&format!("backup --to {late}")).unwrap();
    check_all_apis(&cluster, kafka, 30_000..50_050);
    for source in
        [format!("--from {early}"), format!("--from {late}"), format!("--from-tier {tier}")]
    {
        let (target, brokers) = start(1, &[]);
        target.command(&format!("restore {source}")).unwrap();
        let restored =
            target.client().find_log("kafka/t/0", ReadLevel::ReadIndex).unwrap().unwrap();
        assert!(restored.bytes < large.len() as u64 + 5000, "retention counts it compressed");
        check_all_apis(&target, &mut Kafka::connect(&brokers[0]), 30_000..50_050);
    }
}

#[test]
fn a_huge_record_is_fetched_whatever_the_limits_are() {
    let (cluster, brokers) = start_formatted(1, &LARGE_SEGMENTS, &[]);
    let (mut kafka, value) = (Kafka::connect(&brokers[0]), vec![7; 16_000_000]);
    assert_eq!(kafka.create_topics(&["t"], 1, &[["max.message.bytes", "16777216"]]), [0]);
    let huge = batch(None, &[record(&value)]);
    assert_eq!([(); 2].map(|()| kafka.produce("t", 0, &huge)), [Ok(0), Ok(1)]);
    kafka.send_fetch("t", &[0], 0, 1000);
    assert!(kafka.fetched() == [Ok((2, huge.into()))]);
    assert!(
        cluster.client().of_log(log_of(&cluster)).follow(Position(1)).next().unwrap().bytes
            == value
    );
}

#[test]
fn a_search_by_time_is_exact_across_brokers_and_trims() {
    let (mut cluster, brokers) = start(1, &[]);
    let (mut kafka, value) = (Kafka::connect(&brokers[0]), vec![7; 60_000]);
    kafka.create_topic("t", 1);
    let mut times = Vec::from_iter((0..200).map(|offset| 1000 + 10 * offset));
    (times[33], times[100], times[141]) = (2200, 5, 9000);
    for (index, times) in times.chunks(2).enumerate() {
        if index == 60 {
            cluster.kill_node(0);
            cluster.start_node_with(0, &["--kafka", &brokers[0]]);
            kafka = Kafka::connect(&brokers[0]);
        }
        let records =
            times.iter().map(|&timestamp_ms| KafkaRecord { timestamp_ms, ..record(&value) });
        super::client::produce_at_leader(&brokers, &batch(None, &Vec::from_iter(records))).unwrap();
    }
    for (first, highest) in [(0, 141), (35, 141), (143, 199)] {
        assert_eq!(kafka.delete_records("t", first), Ok(first));
        for time in (0..3200).step_by(130).chain([9000, 9001]) {
            let expected = (first..200).find(|offset| times[*offset as usize] >= time);
            assert_eq!(
                kafka.offset_at("t", time),
                Ok(expected.unwrap_or(-1)),
                "{time} from {first}"
            );
        }
        assert_eq!(kafka.offset_at("t", -3), Ok(highest));
    }
}

#[test]
fn an_older_client_can_back_up_a_topic_with_a_size_limit() {
    let (cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    assert_eq!(kafka.create_topics(&["t"], 1, &[["retention.bytes", "1000000"]]), [0]);
    assert_eq!(kafka.produce("t", 0, &compressed(Codec::Zstd, 0..10)), Ok(0));
    let (request, level) = (RequestId(1), ReadLevel::ReadIndex);
    let list = Request::ListLogs { request, after: "", logs_max: u32::MAX, level };
    assert_eq!(old_client::ask(&cluster, list).err(), None);
}

#[test]
fn a_huge_batch_is_charged_to_a_read_quota_once() {
    let (_cluster, brokers) =
        start_formatted(1, &LARGE_SEGMENTS, &["--limit-read-bytes-per-s", "100000"]);
    let (mut kafka, huge) =
        (Kafka::connect(&brokers[0]), batch(None, &[record(&vec![7; 8_000_000])]));
    assert_eq!(kafka.create_topics(&["t"], 1, &[["max.message.bytes", "16777216"]]), [0]);
    assert_eq!(kafka.produce("t", 0, &huge), Ok(0));
    kafka.send_fetch("t", &[0], 0, 1000);
    assert!(kafka.fetched() == [Ok((1, huge.into()))]);
}
