//! Fetch sessions: responses name only the partitions that have changed.

use loggos_kafka::Code;
use loggos_kafka::wire::{Reader, Writer};

use super::client::{Kafka, batch, record, start};
use crate::harness::wait_for;

const PARTITIONS: i32 = 20;

/// A partition's index, error code and end offset, and whether it has records.
type Row = (i32, i16, i64, bool);

struct Consumer {
    kafka: Kafka,
    id: i32,
    epoch: i32,
}

impl Consumer {
    fn connect(broker: &str) -> Consumer {
        Consumer { kafka: Kafka::connect(broker), id: 0, epoch: 0 }
    }

    /// Fetches from `t`, with these new offsets and without the `forgotten` partitions.
    fn fetch(&mut self, offsets: &[(i32, i64)], forgotten: &[i32]) -> Result<Vec<Row>, i16> {
        let mut response = self.kafka.call(1, 7, |out| {
            [-1, 20, 1, i32::MAX].into_iter().for_each(|field| out.i32(field));
            out.i8(0);
            [self.id, self.epoch].into_iter().for_each(|field| out.i32(field));
            out.array(["t"], Writer::string);
            out.structs(offsets, |out, (index, offset)| {
                out.i32(*index);
                [*offset, -1].into_iter().for_each(|field| out.i64(field));
                out.i32(i32::MAX);
            });
            out.array(["t"], Writer::string);
            out.array(forgotten.iter().copied(), Writer::i32);
        });
        let (_throttle, code) = (response.i32(), response.i16().unwrap());
        self.id = response.i32().unwrap();
        self.epoch = if self.id == 0 { 0 } else { self.epoch + 1 };
        let row = |input: &mut Reader| {
            let (index, code, end) = (input.i32()?, input.i16()?, input.i64()?);
            let _stable_start_and_aborted = (input.i64()?, input.i64()?, input.i32()?);
            Ok((index, code, end, !input.bytes()?.is_empty()))
        };
        let topics = response.structs(|input| input.string().and_then(|_| input.structs(row)));
        if code == 0 { Ok(topics.unwrap().concat()) } else { Err(code) }
    }

    fn fetch_all(&mut self, count: i32) -> usize {
        self.fetch(&Vec::from_iter((0..count).map(|index| (index, 0))), &[]).unwrap().len()
    }
}

#[test]
fn a_session_reports_only_changes_and_errors() {
    let (_cluster, brokers) = start(1, &[]);
    let (mut producer, mut consumer) =
        (Kafka::connect(&brokers[0]), Consumer::connect(&brokers[0]));
    producer.create_topic("t", PARTITIONS);
    assert_eq!(consumer.fetch_all(PARTITIONS), PARTITIONS as usize);
    assert_eq!(consumer.fetch(&[], &[3]), Ok(vec![]));

    for index in [3, 7] {
        wait_for("it leads", || producer.produce("t", index, &batch(None, &[record(b"a")])).ok());
    }
    let news = wait_for("news", || consumer.fetch(&[], &[]).ok().filter(|rows| !rows.is_empty()));
    assert_eq!(news, [(7, 0, 1, true)]);
    assert_eq!(consumer.fetch(&[], &[]), Ok(news), "it has not moved on");
    assert_eq!(consumer.fetch(&[(7, 1)], &[]), Ok(vec![]));

    let failure = vec![(3, Code::OffsetOutOfRange.into(), -1, false)];
    assert_eq!(consumer.fetch(&[(3, 9)], &[]), Ok(failure.clone()));
    assert_eq!(consumer.fetch(&[], &[]), Ok(failure));
    assert_eq!(consumer.fetch(&[(3, 1)], &[]), Ok(vec![(3, 0, 1, false)]));
}

#[test]
fn a_session_needs_its_connection_its_epoch_and_memory() {
    let (_cluster, brokers) = start(1, &[]);
    let mut consumer = Consumer::connect(&brokers[0]);
    consumer.kafka.create_topic("t", PARTITIONS);
    assert_eq!((consumer.fetch_all(2), consumer.id), (2, 0), "too small for a session");
    consumer.fetch_all(PARTITIONS);
    let mut other = Consumer { kafka: Kafka::connect(&brokers[0]), ..consumer };
    assert_eq!(other.fetch(&[], &[]), Err(Code::FetchSessionIdNotFound.into()));
    assert_eq!(consumer.fetch(&[], &[]), Ok(vec![]));
    consumer.epoch -= 1;
    assert_eq!(consumer.fetch(&[], &[]), Err(Code::InvalidFetchSessionEpoch.into()));

    // The gateway has memory for four sessions of this size.
    const LARGE: i32 = 170_000;
    let mut large = [(); 5].map(|()| Consumer::connect(&brokers[0]));
    assert_eq!(large.each_mut().map(|it| it.fetch_all(LARGE)), [LARGE as usize; 5]);
    assert_eq!(large.each_ref().map(|it| it.id != 0), [true, true, true, true, false]);
    large[0].epoch = -1;
    assert_eq!((large[0].fetch_all(0), large[0].id), (0, 0));
    large[4].fetch_all(LARGE);
    assert_ne!(large[4].id, 0);
}
