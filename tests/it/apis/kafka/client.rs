//! A blocking client for the versions of Kafka's requests that are not flexible.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use loggos_client::ProducerBatch;
use loggos_kafka::Code;
use loggos_kafka::records::{BatchWriter, KafkaRecord};
use loggos_kafka::wire::{Decoded, Reader, Writer};

use crate::harness::{Cluster, free_ports, secure, wait_for};

/// Starts a cluster without TLS, and returns the Kafka address of each node.
pub(super) fn start(nodes: usize, flags: &[&str]) -> (Cluster, Vec<String>) {
    start_formatted(nodes, &[], flags)
}

/// Also passes flags to `format`.
pub(super) fn start_formatted(
    nodes: usize,
    format: &[&str],
    flags: &[&str],
) -> (Cluster, Vec<String>) {
    secure::choose(None);
    let mut cluster = Cluster::formatted_with(nodes, format);
    let brokers = Vec::from_iter(free_ports(nodes).iter().map(|port| format!("127.0.0.1:{port}")));
    for (index, address) in brokers.iter().enumerate() {
        cluster.start_node_with(index, &[&["--kafka", address], flags].concat());
    }
    (cluster, brokers)
}

/// Produces to partition 0 of `t` as a client does, at whichever of these brokers leads.
pub(super) fn produce_at_leader(brokers: &[String], batch: &[u8]) -> Result<i64, i16> {
    wait_for("a broker leads", || {
        let mut outcomes = brokers.iter().map(|at| Kafka::connect(at).produce("t", 0, batch));
        outcomes.find(|outcome| *outcome != Err(Code::NotLeaderOrFollower.into()))
    })
}

pub(crate) fn record(value: &[u8]) -> KafkaRecord<'_> {
    KafkaRecord { timestamp_ms: 1, value: Some(value), ..KafkaRecord::default() }
}

pub(crate) fn batch(producer: Option<ProducerBatch>, records: &[KafkaRecord<'_>]) -> Vec<u8> {
    let mut batch = BatchWriter::new(Vec::new(), 0);
    producer.into_iter().for_each(|producer| batch.set_producer(producer));
    records.iter().for_each(|record| batch.push(record));
    batch.finish()
}

/// Sets the leader epoch of each batch back to the -1 that its producer has sent.
fn without_epochs(batches: &[u8]) -> Bytes {
    let (mut batches, mut at) = (batches.to_vec(), 0);
    while at < batches.len() {
        batches[at + 12..at + 16].fill(0xff);
        at += 12 + u32::from_be_bytes(*batches[at + 8..].first_chunk().unwrap()) as usize;
    }
    batches.into()
}

/// The high watermark and the batches of a partition, or its error code.
pub(crate) type Fetched = Result<(i64, Bytes), i16>;

pub(crate) struct Kafka(pub(super) TcpStream);

impl Kafka {
    pub(crate) fn connect(address: &str) -> Kafka {
        let stream = wait_for("the Kafka port is open", || TcpStream::connect(address).ok());
        stream.set_read_timeout(Some(Duration::from_secs(45))).unwrap();
        stream.set_nodelay(true).unwrap();
        Kafka(stream)
    }

    pub(crate) fn send(&mut self, key: i16, version: i16, body: impl FnOnce(&mut Writer)) {
        let (mut request, mut frame) = (Writer::new(version, false), Writer::new(0, false));
        request.i16(key);
        request.i16(version);
        request.i32(version.into()); // The correlation id tells `receive` the version.
        request.string("test");
        body(&mut request);
        frame.bytes(&request.into_bytes());
        self.0.write_all(&frame.into_bytes()).unwrap();
    }

    /// Returns the body of the next response, or `None` if the gateway has closed the connection.
    pub(crate) fn receive(&mut self) -> Option<Reader> {
        let mut size = [0; 4];
        if let Err(error) = self.0.read_exact(&mut size) {
            assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the gateway is silent");
            return None;
        }
        let mut frame = vec![0; u32::from_be_bytes(size) as usize];
        self.0.read_exact(&mut frame).unwrap();
        let mut response = Reader::new(frame.into(), 0, false);
        response.version = response.i32().unwrap() as i16;
        Some(response)
    }

    pub(crate) fn call(
        &mut self,
        key: i16,
        version: i16,
        body: impl FnOnce(&mut Writer),
    ) -> Reader {
        self.send(key, version, body);
        self.receive().expect("the connection stays open")
    }

    /// Authenticates with SASL PLAIN, and returns the error code.
    pub(super) fn log_in(&mut self, secret: &str) -> i16 {
        assert_eq!(self.call(17, 1, |out| out.string("PLAIN")).i16(), Ok(0));
        self.call(36, 1, |out| out.bytes(format!("\0user\0{secret}").as_bytes())).i16().unwrap()
    }

    pub(crate) fn create_topic(&mut self, name: &str, partitions: i32) {
        assert_eq!(self.create_topics(&[name], partitions, &[]), [0]);
    }

    /// Reads the partitions of a response's only topic. `read` starts behind the error code.
    fn partitions<T>(
        mut response: Reader,
        read: impl Fn(&mut Reader) -> Decoded<T>,
    ) -> Vec<Result<T, i16>> {
        _ = (response.i32(), response.string());
        let partitions = response.structs(|input| {
            let (_index, code, value) = (input.i32()?, input.i16()?, read(input)?);
            Ok(if code == 0 { Ok(value) } else { Err(code) })
        });
        partitions.unwrap()
    }

    pub(super) fn send_produce(&mut self, acks: i16, topic: &str, index: i32, batch: &[u8]) {
        self.send_produce_within(30_000, acks, (topic, index), batch);
    }

    pub(super) fn send_produce_within(
        &mut self,
        timeout_ms: i32,
        acks: i16,
        (topic, index): (&str, i32),
        batch: &[u8],
    ) {
        self.send(0, 8, |out| {
            out.nullable_string(None);
            out.i16(acks);
            out.i32(timeout_ms);
            out.i32(1);
            out.string(topic);
            out.array([index], Writer::i32);
            out.bytes(batch);
        });
    }

    pub(super) fn produced(&mut self) -> Result<i64, i16> {
        Kafka::partitions(self.receive().unwrap(), Reader::i64).remove(0)
    }

    /// Returns the batch's first offset, or the error code.
    pub(crate) fn produce(&mut self, topic: &str, index: i32, batch: &[u8]) -> Result<i64, i16> {
        self.send_produce(-1, topic, index, batch);
        self.produced()
    }

    /// Asks for partition 0 from the first offset, for partition 1 from the second, and so on.
    pub(crate) fn send_fetch(
        &mut self,
        topic: &str,
        offsets: &[i64],
        wait_ms: i32,
        bytes_max: i32,
    ) {
        self.send(1, 4, |out| {
            [-1, wait_ms, 1, bytes_max].into_iter().for_each(|field| out.i32(field));
            out.i8(0);
            out.i32(1);
            out.string(topic);
            out.structs(offsets.iter().enumerate(), |out, (index, offset)| {
                out.i32(index as i32);
                out.i64(*offset);
                out.i32(bytes_max);
            });
        });
    }

    pub(crate) fn fetched(&mut self) -> Vec<Fetched> {
        let mut response = self.receive().unwrap();
        response.i32().unwrap();
        Kafka::partitions(response, |input| {
            let (high_watermark, _stable, _aborted) = (input.i64()?, input.i64()?, input.i32()?);
            Ok((high_watermark, without_epochs(&input.bytes()?)))
        })
    }

    /// Reads partition 0 without waiting.
    pub(crate) fn fetch(&mut self, topic: &str, offset: i64) -> Fetched {
        self.send_fetch(topic, &[offset], 0, i32::MAX);
        self.fetched().remove(0)
    }

    /// Finds a timestamp in partition 0. -1 stands for its end, and -2 for its start.
    pub(crate) fn offset_at(&mut self, topic: &str, timestamp_ms: i64) -> Result<i64, i16> {
        let response = self.call(2, 1, |out| {
            out.i32(-1);
            out.array([topic], Writer::string);
            out.array([0], Writer::i32);
            out.i64(timestamp_ms);
        });
        Kafka::partitions(response, |input| input.i64().and(input.i64())).remove(0)
    }
}
