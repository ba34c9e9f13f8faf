//! A consumer learns where a restore, a recovery or a new topic has begun to reuse offsets.

use loggos_client::{LogId, ReadLevel};
use loggos_kafka::Code;
use loggos_kafka::wire::{Reader, Writer};

use super::client::{Kafka, batch, produce_at_leader, record, start};
use super::groups::Consumer;
use super::leader_epochs::leader;
use super::transactions::{GROUP, Producer};
use crate::harness::{run, scratch_dir, wait_for};

fn records(count: usize) -> Vec<u8> {
    batch(None, &vec![record(b"x"); count])
}

fn leader_epoch(broker: &str) -> i32 {
    wait_for("it has an epoch", || Some(leader(broker).1).filter(|epoch| *epoch >= 0))
}

/// Fetches from partition 0 of `t` as of a leader epoch. Returns the epoch of the first batch.
fn fetch(broker: &str, offset: i64, leader_epoch: i32) -> Result<i32, i16> {
    let mut response = Kafka::connect(broker).call(1, 9, |out| {
        [-1, 0, 1, i32::MAX].into_iter().for_each(|field| out.i32(field));
        out.i8(0);
        [0, -1].into_iter().for_each(|session| out.i32(session));
        out.array(["t"], Writer::string);
        out.array([0], Writer::i32);
        out.i32(leader_epoch);
        [offset, -1].into_iter().for_each(|field| out.i64(field));
        out.i32(i32::MAX);
        out.empty_array();
    });
    _ = (response.i32(), response.i16(), response.i32());
    _ = (response.array(Reader::string), response.array(Reader::i32));
    let code = response.i16().unwrap();
    _ = (response.i64(), response.i64(), response.i64(), response.i32());
    let mut first = Reader::new(response.bytes().unwrap(), 0, false);
    if code == 0 { Ok(first.i64().and(first.i32()).and(first.i32()).unwrap()) } else { Err(code) }
}

/// Asks OffsetForLeaderEpoch about partition 0 of `t`.
fn end_of(broker: &str, epoch: i32) -> i64 {
    let mut response = Kafka::connect(broker).call(23, 2, |out| {
        out.array(["t"], Writer::string);
        out.array([0], Writer::i32);
        [-1, epoch].into_iter().for_each(|field| out.i32(field));
    });
    _ = (response.i32(), response.array(Reader::string), response.i32());
    assert_eq!((response.i16(), response.i32(), response.i32()), (Ok(0), Ok(0), Ok(epoch)));
    response.i64().unwrap()
}

/// What a consumer remembers after it has read `t`.
struct Seen {
    record_epoch: i32,
    leader_epoch: i32,
}

impl Seen {
    fn at(broker: &str) -> Seen {
        let leader_epoch = leader_epoch(broker);
        let record_epoch = fetch(broker, 0, leader_epoch).unwrap();
        assert!((0..=leader_epoch).contains(&record_epoch), "{record_epoch}");
        Seen { record_epoch, leader_epoch }
    }

    /// Checks what the consumer is told by a broker whose partition differs from `offset` on.
    fn assert_diverged(&self, broker: &str, offset: i64, tail: i64) {
        let now = Seen::at(broker);
        assert!(now.leader_epoch > self.leader_epoch && now.record_epoch > self.record_epoch);
        for from in [offset, tail] {
            assert_eq!(fetch(broker, from, self.leader_epoch), Err(Code::FencedLeaderEpoch.into()));
        }
        assert_eq!([self, &now].map(|of| end_of(broker, of.record_epoch)), [offset, tail]);
    }
}

#[test]
fn a_restore_ends_the_epoch_and_the_memberships_of_its_backup() {
    let (cluster, brokers) = start(1, &[]);
    let (mut member, _) = Consumer::at_coordinator(&brokers, "g");
    member.kafka.create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &records(10)), Ok(0));
    member.join().and_then(|()| member.commit("t", 5, "")).unwrap();
    let folder = scratch_dir();
    cluster.command(&format!("backup --to {}/set", folder.path().display())).unwrap();
    assert_eq!(produce_at_leader(&brokers, &records(10)), Ok(10));
    let seen = Seen::at(&brokers[0]);
    assert_eq!(end_of(&brokers[0], seen.record_epoch), 20);

    let (restored, brokers) = start(1, &[]);
    restored.command(&format!("restore --from {}/set", folder.path().display())).unwrap();
    let client = restored.client();
    let log = client.find_log("kafka/t/0", ReadLevel::ReadIndex).unwrap().unwrap().log;
    client.of_log(LogId(log)).append(&["before any Kafka client"]).unwrap();
    assert_eq!(produce_at_leader(&brokers, &records(14)), Ok(11));
    seen.assert_diverged(&brokers[0], 10, 25);
    member.kafka = Consumer::at_coordinator(&brokers, "g").0.kafka;
    assert_eq!(member.commit("t", 20, ""), Err(Code::UnknownMemberId.into()));
    // Like aiokafka after it has left its group, and like KafkaJS after its FindCoordinator.
    let mut outsider = Consumer::new(Kafka::connect(&brokers[0]), "g");
    outsider.find().unwrap();
    assert_eq!(outsider.commit("t", 20, ""), Err(Code::UnknownMemberId.into()));
    let mut tool = Consumer::new(Kafka::connect(&brokers[0]), "g");
    assert_eq!(tool.fetch("t"), Ok((5, String::new())));
    let refused = Err(Code::UnknownMemberId.into());
    assert_eq!(outsider.commit("t", 20, ""), refused, "the tool may only monitor the group");
    assert_eq!(tool.commit("t", 20, ""), Ok(()));
    assert_eq!(Consumer::new(Kafka::connect(&brokers[0]), "new").commit("t", 20, ""), Ok(()));
    // Like aiokafka, the member now commits without a generation.
    outsider.kafka = member.kafka;
    assert_eq!(outsider.commit("t", 21, ""), Err(Code::UnknownMemberId.into()));
    assert_eq!(outsider.commit("t", 3, ""), Ok(()));
}

#[test]
fn an_old_position_is_refused_while_a_group_without_offsets_rejoins() {
    let (cluster, brokers) = start(1, &[]);
    let (mut member, _) = Consumer::at_coordinator(&brokers, GROUP);
    member.kafka.create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &records(10)), Ok(0));
    member.join().unwrap();
    let folder = scratch_dir();
    cluster.command(&format!("backup --to {}/set", folder.path().display())).unwrap();

    let (restored, brokers) = start(1, &[]);
    restored.command(&format!("restore --from {}/set", folder.path().display())).unwrap();
    assert_eq!(produce_at_leader(&brokers, &records(15)), Ok(10));
    let (mut member, _) = Consumer::at_coordinator(&brokers, GROUP);
    let mut producer = Producer::start(&brokers[0], false);
    assert_eq!(producer.send_offset(20), Err(Code::UnknownMemberId.into()));
    member.join().unwrap();
    assert_eq!(producer.send_offset(20), Err(Code::UnknownMemberId.into()));
    assert_eq!(member.fetch("t"), Ok((-1, String::new())));
    assert_eq!(producer.send_offset(20), Ok(()));
}

#[test]
fn an_old_epoch_or_an_offset_beyond_the_tail_is_not_stored_even_from_a_member() {
    let (cluster, brokers) = start(1, &[]);
    let (mut member, _) = Consumer::at_coordinator(&brokers, "g");
    member.kafka.create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &records(10)), Ok(0));
    let old_epoch = Seen::at(&brokers[0]).record_epoch;
    assert_eq!(member.commit_with_epoch(5, old_epoch), Ok(()));
    assert_eq!(member.fetch_epoch(), old_epoch);
    let folder = scratch_dir();
    cluster.command(&format!("backup --to {}/set", folder.path().display())).unwrap();

    let (restored, brokers) = start(1, &[]);
    restored.command(&format!("restore --from {}/set", folder.path().display())).unwrap();
    assert_eq!(produce_at_leader(&brokers, &records(5)), Ok(10));
    let (mut member, _) = Consumer::at_coordinator(&brokers, "g");
    member.join().unwrap();
    let new_epoch = Seen::at(&brokers[0]).record_epoch;
    assert_eq!(member.fetch_epoch(), new_epoch, "some clients repeat it in their commits");
    let commits = [(16, -1, 5), (11, old_epoch, 5), (10, old_epoch, 10), (15, -1, 15)];
    for (offset, epoch, stored) in commits.into_iter().chain([(12, old_epoch, 15)]) {
        assert_eq!(member.commit_with_epoch(offset, epoch), Ok(()));
        assert_eq!(member.fetch("t"), Ok((stored, String::new())));
    }
}

#[test]
fn a_recovery_ends_the_epoch_and_moves_offsets_back() {
    let (mut cluster, brokers) = start(2, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &records(10)), Ok(0));
    // Like an offset whose records only the lost member has had.
    let mut member = wait_for("a member has committed", || {
        let (mut member, _) = Consumer::at_coordinator(&brokers, "g");
        member.join().and_then(|()| member.commit("t", 20, "")).ok().map(|()| member)
    });
    let seen = Seen::at(&brokers[0]);

    (0..2).for_each(|index| cluster.kill_node(index));
    let data = cluster.nodes[0].data.to_str().unwrap();
    assert!(run(&["recover", "--data", data, "--abandon-members", "2"]).status.success());
    cluster.start_node_with(0, &["--kafka", &brokers[0]]);
    let brokers = &brokers[..1];
    assert_eq!(produce_at_leader(brokers, &records(15)), Ok(10));
    seen.assert_diverged(&brokers[0], 10, 25);
    member.kafka = Consumer::at_coordinator(brokers, "g").0.kafka;
    assert_eq!(member.commit("t", 21, ""), Err(Code::UnknownMemberId.into()));
    assert_eq!(member.fetch("t"), Ok((10, String::new())));

    // Another coordinator must not move the offset back again.
    let (mut tool, _) = Consumer::at_coordinator(brokers, "g");
    assert_eq!(tool.fetch("t").and_then(|_| tool.commit("t", 22, "")), Ok(()));
    cluster.kill_node(0);
    cluster.start_node_with(0, &["--kafka", &brokers[0]]);
    assert_eq!(Consumer::at_coordinator(brokers, "g").0.fetch("t"), Ok((22, String::new())));
}

#[test]
fn a_topic_that_is_created_again_has_none_of_the_earlier_records() {
    let (cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    let seen = [(); 2].map(|()| {
        _ = kafka.delete_topics(&["t"]);
        kafka.create_topic("t", 1);
        assert_eq!(produce_at_leader(&brokers, &records(5)), Ok(0));
        Seen::at(&brokers[0])
    });
    seen[0].assert_diverged(&brokers[0], 0, 5);
    let [first, second] = seen.map(|it| it.record_epoch);
    assert_eq!(fetch(&brokers[0], 0, second), Ok(second), "some clients send the record's epoch");
    cluster.command("kafka seek moved --topic t --to 2").unwrap();
    assert_eq!(Consumer::at_coordinator(&brokers, "moved").0.fetch_epoch(), second);
    let of_apache_kafka = 3;
    assert_eq!([first, second, of_apache_kafka].map(|it| end_of(&brokers[0], it)), [0, 5, 5]);
    let (mut consumer, _) = Consumer::at_coordinator(&brokers, "g");
    let results = [first, second, of_apache_kafka].map(|it| consumer.commit_with_epoch(5, it));
    assert_eq!(results, [Err(Code::UnknownMemberId.into()), Ok(()), Ok(())]);

    let (mut member, _) = Consumer::at_coordinator(&brokers, "without offsets");
    member.join().unwrap();
    assert_eq!(member.commit_with_epoch(3, first), Ok(()));
    assert_eq!(member.fetch("t"), Ok((0, String::new())), "else `latest` would skip five records");
}

#[test]
fn a_group_that_is_newer_than_the_backup_resumes_at_the_first_reused_offset() {
    let (cluster, brokers) = start(1, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &records(10)), Ok(0));
    let (folder, old_epoch) = (scratch_dir(), Seen::at(&brokers[0]).record_epoch);
    cluster.command(&format!("backup --to {}/set", folder.path().display())).unwrap();
    let commits =
        [("ahead", 20, old_epoch, 10), ("behind", 6, old_epoch, 6), ("plain", 20, -1, 10)];
    let members = commits.map(|(group, ..)| {
        let (mut member, _) = Consumer::at_coordinator(&brokers, group);
        member.join().map(|()| member).unwrap()
    });

    let (restored, brokers) = start(1, &[]);
    restored.command(&format!("restore --from {}/set", folder.path().display())).unwrap();
    assert_eq!(produce_at_leader(&brokers, &records(15)), Ok(10));
    Consumer::at_coordinator(&brokers, "ahead").0.join().unwrap();
    for (mut member, (group, offset, epoch, stored)) in members.into_iter().zip(commits) {
        member.kafka = Consumer::at_coordinator(&brokers, group).0.kafka;
        assert_eq!(member.commit_with_epoch(offset, epoch), Err(Code::UnknownMemberId.into()));
        assert_eq!(member.fetch("t"), Ok((stored, String::new())), "{group}");
    }
    // This member has only ever read the restored topic.
    let (mut member, _) = Consumer::at_coordinator(&brokers, "later");
    member.join().unwrap();
    assert_eq!(member.fetch("t"), Ok((-1, String::new())));
    member.member = "removed".to_owned();
    assert_eq!(member.commit("t", 24, ""), Err(Code::UnknownMemberId.into()));
    assert_eq!(member.fetch("t"), Ok((-1, String::new())));

    let (mut tool, _) = Consumer::at_coordinator(&brokers, "mistyped");
    assert_eq!(tool.commit("t", 9999, ""), Err(Code::UnknownMemberId.into()));
    assert_eq!(tool.fetch("t"), Ok((-1, String::new())));
}

#[test]
fn an_outdated_commit_leaves_the_offset_of_an_open_transaction() {
    let (_cluster, brokers) = start(1, &[]);
    let (mut stale, _) = Consumer::at_coordinator(&brokers, GROUP);
    stale.kafka.create_topic("t", 1);
    assert_eq!(produce_at_leader(&brokers, &records(5)), Ok(0));
    let of_earlier_topic = Seen::at(&brokers[0]).record_epoch - 1;
    let mut producer = Producer::start(&brokers[0], false);
    assert_eq!(producer.send_offset(5), Ok(()));
    assert_eq!(stale.commit_with_epoch(3, of_earlier_topic), Err(Code::UnknownMemberId.into()));
    assert_eq!(producer.end(true), Ok(()));
    wait_for("the offset is committed", || stale.fetch("t").ok().filter(|it| it.0 == 5));
}
