//! Transactions in both generations of Kafka's protocol, with their offsets and isolation levels.

use std::io::{ErrorKind, Read};
use std::thread;
use std::time::{Duration, Instant};

use loggos_client::{GroupId, LogId, ProducerBatch, ReadLevel};
use loggos_kafka::Code;
use loggos_kafka::records::BatchWriter;
use loggos_kafka::wire::{Reader, Writer};
use loggos_protocol::internal_logs::KAFKA_GROUPS_PREFIX;
use loggos_protocol::kafka::fields::{Header, TRANSACTION_FLAGS, at};

use super::client::{Kafka, batch, record, start_formatted};
use crate::harness::disk::{self, Disk, Mains};
use crate::harness::{Cluster, free_address, secure, wait_for};

const ID: &str = "app";
pub(super) const GROUP: &str = "workers";
/// Enough partitions for the topic `t` to span several groups.
const PARTITIONS: i32 = 8;

fn start() -> (Cluster, String) {
    let (cluster, mut brokers) = start_formatted(1, &["--groups", "4"], &[]);
    Kafka::connect(&brokers[0]).create_topic("t", PARTITIONS);
    (cluster, brokers.remove(0))
}

/// Repeats a request for as long as a client would.
fn retried<T>(mut request: impl FnMut() -> Result<T, i16>) -> Result<T, i16> {
    let transient = [
        Code::CoordinatorLoadInProgress,
        Code::CoordinatorNotAvailable,
        Code::NotCoordinator,
        Code::NotLeaderOrFollower,
        Code::NotEnoughReplicas,
    ];
    let transient = transient.map(i16::from);
    let is_final = |result: &Result<T, i16>| !matches!(result, Err(of) if transient.contains(of));
    wait_for("a final answer", || Some(request()).filter(is_final))
}

fn checked(response: &mut Reader) -> Result<(), i16> {
    response.i16().map(|code| if code == 0 { Ok(()) } else { Err(code) }).unwrap()
}

/// Sends a request in the flexible encoding, and returns the response after its header.
fn call(kafka: &mut Kafka, key: i16, version: i16, body: impl FnOnce(&mut Writer)) -> Reader {
    let mut out = Writer::new(version, true);
    out.tags();
    body(&mut out);
    out.tags();
    let response = kafka.call(key, version, |request| request.share(out.into_bytes()));
    let mut response = Reader::new(response.into_rest(), version, true);
    response.tags().unwrap();
    response
}

/// Like [`call`], for a response that begins with its throttle time.
fn ask(kafka: &mut Kafka, key: i16, version: i16, body: impl FnOnce(&mut Writer)) -> Reader {
    let mut response = call(kafka, key, version, body);
    response.i32().unwrap();
    response
}

/// Writes the topic `t` with one partition.
fn one_partition(out: &mut Writer, index: i32, rest: impl Fn(&mut Writer)) {
    out.structs(["t"], |out, topic| {
        out.string(topic);
        out.structs([index], |out, index| {
            out.i32(index);
            rest(out);
        });
    });
}

/// Skips to the fields of the first topic's first partition. Both counts must be below 127.
fn first_partition(mut response: Reader) -> Reader {
    response.i8().and(response.string()).and(response.i8()).and(response.i32()).unwrap();
    response
}

pub(super) struct Producer {
    kafka: Kafka,
    id: String,
    /// Whether it uses the protocol of KIP-890.
    is_new: bool,
    user: (i64, i16),
    sequences: [u32; PARTITIONS as usize],
}

impl Producer {
    pub(super) fn start(broker: &str, is_new: bool) -> Producer {
        Producer::start_as(ID.to_owned(), broker, is_new)
    }

    fn start_as(id: String, broker: &str, is_new: bool) -> Producer {
        let mut kafka = Kafka::connect(broker);
        let user = retried(|| {
            let mut response = ask(&mut kafka, 22, 2, |out| {
                out.string(&id);
                out.i32(600_000);
            });
            checked(&mut response).map(|()| (response.i64().unwrap(), response.i16().unwrap()))
        });
        Producer { kafka, id, is_new, user: user.unwrap(), sequences: Default::default() }
    }

    fn ask(&mut self, key: i16, version: i16, rest: impl FnOnce(&mut Writer)) -> Reader {
        ask(&mut self.kafka, key, version, |out| {
            out.string(&self.id);
            out.i64(self.user.0);
            out.i16(self.user.1);
            rest(out);
        })
    }

    pub(super) fn send(&mut self, index: i32) -> Result<i64, i16> {
        if !self.is_new {
            let topics = |out: &mut Writer| {
                out.structs(["t"], |out, topic| {
                    out.string(topic);
                    out.array([index], Writer::i32);
                })
            };
            retried(|| checked(&mut first_partition(self.ask(24, 3, topics))))?;
        }
        let (mut writer, first_sequence) =
            (BatchWriter::new(Vec::new(), 0), self.sequences[index as usize]);
        writer.set_attributes(0x10);
        writer.set_producer(ProducerBatch {
            producer: self.user.0 as u64,
            epoch: self.user.1 as u16,
            first_sequence,
        });
        writer.push(&record(b"value"));
        let batch = writer.finish();
        let offset = retried(|| {
            let mut response =
                first_partition(call(&mut self.kafka, 0, 11 + i16::from(self.is_new), |out| {
                    out.string(&self.id);
                    out.i16(-1_i16);
                    out.i32(30_000);
                    one_partition(out, index, |out| out.bytes(&batch));
                }));
            checked(&mut response).map(|()| response.i64().unwrap())
        })?;
        self.sequences[index as usize] += 1;
        Ok(offset)
    }

    pub(super) fn send_offset(&mut self, offset: i64) -> Result<(), i16> {
        if !self.is_new {
            retried(|| checked(&mut self.ask(25, 3, |out| out.string(GROUP))))?;
        }
        retried(|| {
            let response = ask(&mut self.kafka, 28, 4 + i16::from(self.is_new), |out| {
                [&self.id, GROUP].into_iter().for_each(|name| out.string(name));
                out.i64(self.user.0);
                out.i16(self.user.1);
                out.i32(-1);
                [Some(""), None].into_iter().for_each(|member| out.nullable_string(member));
                one_partition(out, 0, |out| {
                    out.i64(offset);
                    out.i32(-1);
                    out.string("");
                });
            });
            checked(&mut first_partition(response))
        })
    }

    fn try_end(&mut self, commits: bool) -> Result<(), i16> {
        let mut response = self.ask(26, 4 + i16::from(self.is_new), |out| out.bool(commits));
        checked(&mut response)?;
        if self.is_new {
            self.user = (response.i64().unwrap(), response.i16().unwrap());
            self.sequences = Default::default();
        }
        Ok(())
    }

    pub(super) fn end(&mut self, commits: bool) -> Result<(), i16> {
        retried(|| self.try_end(commits))
    }
}

/// Fetches a partition from its start. Returns the last stable offset, and the offset of each batch
/// that is not a marker.
fn fetch(kafka: &mut Kafka, index: i32, is_committed: bool) -> (i64, Vec<i64>) {
    let response = kafka.call(1, 4, |out| {
        [-1, 0, 1, i32::MAX].into_iter().for_each(|field| out.i32(field));
        out.i8(is_committed.into());
        one_partition(out, index, |out| {
            out.i64(0);
            out.i32(i32::MAX);
        });
    });
    let input = &mut Reader::new(response.into_rest(), 4, false);
    input.i32().and(input.i32()).and(input.string()).and(input.i64()).unwrap();
    checked(input).unwrap();
    let (stable, _aborted) = (input.i64().and(input.i64()).unwrap(), input.i32());
    let (mut batches, mut offsets) = (input.bytes().unwrap(), Vec::new());
    while let Some((header, _)) = Header::split(&batches) {
        let is_marker = header.attributes() & TRANSACTION_FLAGS != 0;
        offsets.extend((!is_marker).then(|| i64::from_be_bytes(header.field(at::BASE_OFFSET))));
        batches = batches.slice(header.batch_bytes()..);
    }
    (stable, offsets)
}

/// Waits until committed consumers can read a partition up to `end`, and returns their offsets.
pub(super) fn committed_up_to(kafka: &mut Kafka, index: i32, end: i64) -> Vec<i64> {
    wait_for("the outcome arrives", || Some(fetch(kafka, index, true)).filter(|of| of.0 == end)).1
}

fn stable_offset(broker: &str) -> Result<i64, i16> {
    retried(|| {
        let mut response = first_partition(ask(&mut Kafka::connect(broker), 9, 7, |out| {
            out.string(GROUP);
            out.structs(["t"], |out, topic| {
                out.string(topic);
                out.array([0], Writer::i32);
            });
            out.bool(true);
        }));
        let offset = response.i64().unwrap();
        response.i32().and(response.string()).unwrap();
        checked(&mut response).map(|()| offset)
    })
}

fn settled_offset(broker: &str) -> i64 {
    wait_for("the offset is stable", || stable_offset(broker).ok())
}

#[test]
fn committed_consumers_get_only_committed_records() {
    for is_new in [false, true] {
        let (_cluster, broker) = start();
        let (mut producer, kafka) =
            (Producer::start(&broker, is_new), &mut Kafka::connect(&broker));
        for (offset, commits) in [(0, true), (1, false), (2, true)] {
            (0..PARTITIONS).for_each(|index| assert_eq!(producer.send(index), Ok(offset)));
            producer.end(commits).unwrap();
        }
        (0..PARTITIONS).for_each(|index| assert_eq!(committed_up_to(kafka, index, 3), [0, 2]));

        producer.send(0).unwrap();
        assert_eq!(retried(|| kafka.produce("t", 0, &batch(None, &[record(b"plain")]))), Ok(4));
        assert_eq!(fetch(kafka, 0, true), (3, vec![0, 2]));
        assert_eq!(fetch(kafka, 0, false).1, [0, 1, 2, 3, 4]);

        Producer::start(&broker, is_new);
        assert_eq!(producer.end(true), Err(Code::ProducerFenced.into()));
        assert_eq!(committed_up_to(kafka, 0, 5), [0, 2, 4]);
    }
}

#[test]
fn a_seek_to_a_time_stops_at_an_open_transaction() {
    let (cluster, broker) = start();
    let mut producer = Producer::start(&broker, true);
    producer.send(0).unwrap();
    producer.end(true).unwrap();
    committed_up_to(&mut Kafka::connect(&broker), 0, 1);
    producer.send(0).unwrap();
    let seek = "kafka seek g --topic t --to-time 2200-01-01 --dry-run --json";
    let planned = cluster.command(seek).unwrap();
    assert_eq!(planned.matches(r#""to":1"#).count(), 1, "{planned}");
}

/// The end of a partition for `read_committed`, according to ListOffsets.
fn committed_end(kafka: &mut Kafka, index: i32) -> i64 {
    try_committed_end(kafka, index).unwrap()
}

fn try_committed_end(kafka: &mut Kafka, index: i32) -> Result<i64, i16> {
    let mut response = first_partition(ask(kafka, 2, 6, |out| {
        out.i32(-1);
        out.i8(1);
        one_partition(out, index, |out| {
            out.i32(-1);
            out.i64(-1);
        });
    }));
    checked(&mut response).map(|()| response.i64().and(response.i64()).unwrap())
}

#[test]
fn the_committed_end_includes_a_transaction_as_soon_as_it_has_ended() {
    let (_cluster, broker) = start();
    let (mut producer, kafka) = (Producer::start(&broker, false), &mut Kafka::connect(&broker));
    for index in 0..PARTITIONS {
        for offset in 0..5 {
            assert_eq!(producer.send(index), Ok(offset));
            assert_eq!(committed_end(kafka, index), offset);
            producer.end(true).unwrap();
            assert_eq!(committed_end(kafka, index), offset + 1);
        }
    }
}

#[test]
fn the_committed_end_includes_every_ended_transaction_whose_first_record_was_trimmed() {
    const PRODUCERS: i64 = 12;
    if !disk::available() {
        return;
    }
    secure::choose(None);
    let disk = Disk::new(&Mains::new(), 0);
    let flags = ["--groups", "4", "--segment-bytes", "4194304"];
    let mut cluster = Cluster::formatted_on(vec![disk.path().join("data")], &flags);
    let broker = free_address();
    cluster.start_node_with(0, &["--kafka", &broker]);
    let kafka = &mut Kafka::connect(&broker);
    kafka.create_topic("t", 1);
    let start_producer = |number| Producer::start_as(format!("{ID}-{number}"), &broker, false);
    let mut producers = Vec::from_iter((0..PRODUCERS).map(start_producer));
    for round in 0..10 {
        let send_all = |producers: &mut [Producer]| {
            producers.iter_mut().map(|producer| producer.send(0).unwrap()).last().unwrap() + 1
        };
        let first = send_all(&mut producers);
        let end = send_all(&mut producers);
        assert_eq!(retried(|| kafka.delete_records("t", first)), Ok(first));
        let began_at = Instant::now();
        assert_eq!(committed_end(kafka, 0), first, "round {round}: all are open");
        assert!(began_at.elapsed() < Duration::from_secs(5), "it waited for an open transaction");

        // The outcomes must still be on their way when the request comes, the oldest in front.
        disk.slow_down(100);
        thread::scope(|scope| {
            for producer in &mut producers {
                scope.spawn(|| producer.end(true).unwrap());
                thread::sleep(Duration::from_millis(5));
            }
        });
        assert_eq!(committed_end(kafka, 0), end, "round {round}: all have ended");
        disk.slow_down(1);
    }
}

#[test]
fn a_partition_stays_readable_without_the_homes_of_its_name_and_its_transaction() {
    const HOMES: u16 = 5;
    const INDEX: i32 = 1;
    let home = GroupId::of_log_name(&format!("kafka-transactions/{ID}"), HOMES);
    let name = format!("kafka/t/{INDEX}");
    assert_eq!(GroupId::of_log_name(&name, HOMES), home);

    secure::choose(None);
    let mut cluster = Cluster::formatted_with(3, &["--groups", "5", "--segment-bytes", "4194304"]);
    let broker = free_address();
    cluster.start_node_with(0, &["--kafka", &broker]);
    (1..3).for_each(|index| cluster.start_node(index));
    wait_for("placement is on", || cluster.command("cluster set --replicas 3 --groups 6").ok());
    let client = cluster.client();
    wait_for("a group is added", || {
        client.block_on(async |it| it.cluster_map().await).ok()??.log_groups().nth(HOMES.into())
    });
    cluster.command("cluster set --moves off").unwrap();
    for from in [2, 3] {
        cluster.join();
        let command = format!("group move {home} --from {from} --to {}", from + 2);
        wait_for("the replica has moved", || cluster.command(&command).ok());
    }
    let kafka = &mut Kafka::connect(&broker);
    kafka.create_topic("t", PARTITIONS);
    let log = client.find_log(&name, ReadLevel::ReadIndex).unwrap().unwrap().log;
    assert_ne!(LogId(log).group(), home);
    let mut producer = Producer::start(&broker, false);
    assert_eq!(producer.send(INDEX), Ok(0));

    (3..5).for_each(|index| cluster.kill_node(index));
    assert_eq!(fetch(kafka, INDEX, false).1, [0]);
    // The transaction may have committed, so the end is unknown. Only the first request waits for
    // its home. If all did, they would take 100 s.
    let began_at = Instant::now();
    (0..20).for_each(|_| {
        assert_eq!(try_committed_end(kafka, INDEX), Err(Code::NotLeaderOrFollower.into()))
    });
    assert!(began_at.elapsed() < Duration::from_secs(50));

    (3..5).for_each(|index| cluster.start_node(index));
    producer.end(true).unwrap();
    wait_for("the commit arrives", || (try_committed_end(kafka, INDEX) == Ok(1)).then_some(()));
}

#[test]
fn a_commit_that_overtakes_its_first_batch_may_be_retried_once() {
    let (_cluster, broker) = start();
    let mut producer = Producer::start(&broker, true);
    assert_eq!(producer.try_end(true), Err(Code::CoordinatorLoadInProgress.into()));
    assert_eq!((producer.send(0), producer.end(true)), (Ok(0), Ok(())));
    assert_eq!(committed_up_to(&mut Kafka::connect(&broker), 0, 1), [0]);
    assert_eq!(producer.end(true), Err(Code::InvalidTxnState.into()));
}

#[test]
fn offsets_take_effect_with_their_transaction_even_across_a_restart() {
    for is_new in [false, true] {
        let (mut cluster, broker) = start();
        let mut producer = Producer::start(&broker, is_new);
        for (offset, commits) in [(10, true), (20, false)] {
            producer.send_offset(offset).unwrap();
            assert_eq!(stable_offset(&broker), Err(Code::UnstableOffsetCommit.into()));
            producer.end(commits).unwrap();
            assert_eq!(settled_offset(&broker), 10);
        }
        producer.send_offset(30).unwrap();
        cluster.kill_node(0);
        cluster.start_node_with(0, &["--kafka", &broker]);
        assert_eq!(stable_offset(&broker), Err(Code::UnstableOffsetCommit.into()));
        producer.kafka = Kafka::connect(&broker);
        producer.end(true).unwrap();
        assert_eq!(settled_offset(&broker), 30);
    }
}

#[test]
fn a_producer_is_disconnected_only_if_its_announced_offsets_do_not_arrive() {
    let (_cluster, broker) = start();
    let mut producer = Producer::start(&broker, false);
    let announce = |producer: &mut Producer| {
        retried(|| checked(&mut producer.ask(25, 3, |out| out.string(GROUP)))).unwrap();
    };
    // As in librdkafka, the offsets take another connection. This also starts their coordinator.
    let mut other = Producer { kafka: Kafka::connect(&broker), id: ID.to_owned(), ..producer };
    other.send_offset(10).unwrap();
    announce(&mut producer);
    producer.kafka.0.set_read_timeout(Some(Duration::from_secs(4))).unwrap();
    assert_eq!(producer.kafka.0.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    producer.kafka = Kafka::connect(&broker);
    producer.end(true).unwrap();

    producer.send(0).unwrap();
    announce(&mut producer);
    assert!(producer.kafka.receive().is_none());
    other.send_offset(20).unwrap();
    other.end(true).unwrap();
    assert_eq!(settled_offset(&broker), 20);
    assert_eq!(committed_up_to(&mut other.kafka, 0, 1), [0]);
}

#[test]
fn a_producer_is_disconnected_if_later_offsets_do_not_reach_a_new_coordinator() {
    let (mut cluster, broker) = start();
    let mut producer = Producer::start(&broker, false);
    producer.send_offset(10).unwrap();
    cluster.kill_node(0);
    cluster.start_node_with(0, &["--kafka", &broker]);
    assert_eq!(stable_offset(&broker), Err(Code::UnstableOffsetCommit.into()));
    producer.kafka = Kafka::connect(&broker);
    retried(|| checked(&mut producer.ask(25, 3, |out| out.string(GROUP)))).unwrap();
    assert!(producer.kafka.receive().is_none());
}

#[test]
fn a_deleted_offset_does_not_return_when_its_transaction_commits() {
    let (_cluster, broker) = start();
    let mut producer = Producer::start(&broker, true);
    producer.send_offset(10).unwrap();
    let mut response = Kafka::connect(&broker).call(47, 0, |out| {
        out.string(GROUP);
        out.array(["t"], Writer::string);
        out.array([0], Writer::i32);
    });
    assert_eq!(response.i16(), Ok(0));
    producer.end(true).unwrap();
    assert_eq!(settled_offset(&broker), -1);
}

#[test]
fn a_backup_has_pending_offsets_only_once_they_have_committed() {
    let (cluster, broker) = start();
    let set = cluster.dir.path().join("set").display().to_string();
    let mut producer = Producer::start(&broker, true);
    // A restore lowers offsets that lie beyond their partition's end.
    assert_eq!([producer.send(0), producer.send(0)], [Ok(0), Ok(1)]);
    for offset in [1, 2] {
        producer.send_offset(offset).unwrap();
        if offset == 2 {
            cluster.command(&format!("backup --to {set}")).unwrap();
        }
        producer.end(true).unwrap();
    }
    cluster.command(&format!("backup --to {set}")).unwrap();
    for (point, offset) in [(1, 1), (2, 2)] {
        let mut target = Cluster::start(1);
        target.command(&format!("restore --from {set} --point {point}")).unwrap();
        let broker = free_address();
        target.kill_node(0);
        target.start_node_with(0, &["--kafka", &broker]);
        // A broker registers only on demand, such as for ListGroups.
        Kafka::connect(&broker).call(16, 0, |_| {});
        assert_eq!(stable_offset(&broker), Ok(offset));
    }
}

#[test]
fn a_trim_that_a_pending_offset_has_held_back_follows_its_transaction() {
    let (cluster, broker) = start();
    let (client, mut producer) = (cluster.client(), Producer::start(&broker, true));
    producer.send_offset(10).unwrap();
    let shard = || {
        let logs = client.list_logs(ReadLevel::ReadIndex).unwrap();
        logs.into_iter().find(|log| log.name.starts_with(KAFKA_GROUPS_PREFIX)).unwrap()
    };
    let (pending, metadata) = (shard().tail - 1, "m".repeat(4096));
    // These commits are enough for one snapshot, but not for two.
    for offset in 0..150 {
        let response = ask(&mut producer.kafka, 8, 8, |out| {
            out.string(GROUP);
            out.i32(-1);
            [Some(""), None].into_iter().for_each(|member| out.nullable_string(member));
            one_partition(out, 1, |out| {
                out.i64(offset);
                out.i32(-1);
                out.string(&metadata);
            });
        });
        checked(&mut first_partition(response)).unwrap();
    }
    assert_eq!(shard().first, pending);
    producer.end(true).unwrap();
    wait_for("the idle shard is trimmed", || (shard().first > pending + 150).then_some(()));
    assert_eq!(settled_offset(&broker), 10);
}

#[test]
fn a_delayed_ending_of_the_older_protocol_spares_the_next_transaction() {
    let (_cluster, broker) = start();
    let mut producer = Producer::start(&broker, false);
    producer.send(0).unwrap();
    // The client gives up on this connection, commits through another, and goes on.
    let abandoned = std::mem::replace(&mut producer.kafka, Kafka::connect(&broker));
    producer.end(true).unwrap();
    producer.send(0).unwrap();

    let mut delayed = Producer { kafka: abandoned, ..producer };
    assert_eq!(delayed.try_end(true), Err(Code::CoordinatorLoadInProgress.into()));
    assert_eq!(committed_up_to(&mut producer.kafka, 0, 1), [0]);
}
