//! Consumer groups: failover, backups, deleted topics, and the reports of their lag.

use loggos_client::blocking::Client;
use loggos_client::{Action, ClientOptions, ReadLevel, Secret, Token};
use loggos_kafka::Code;
use loggos_kafka::wire::{Reader, Writer};
use loggos_protocol::internal_logs::KAFKA_GROUPS_PREFIX;

use serde_json::{Value, json};

use super::client::{Kafka, batch, record, start};
use crate::harness::http::try_request;
use crate::harness::{Cluster, free_address, run, scratch_dir, wait_for};

/// Partition 0 of the topic `t`, in the consumers' format.
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0\0\0\0\0";

/// A client of one group, which uses partition 0 of each topic.
pub(super) struct Consumer {
    pub(super) kafka: Kafka,
    group: &'static str,
    generation: i32,
    pub(super) member: String,
}

fn checked(response: &mut Reader) -> Result<(), i16> {
    response.i16().map(|code| if code == 0 { Ok(()) } else { Err(code) }).unwrap()
}

impl Consumer {
    pub(super) fn new(kafka: Kafka, group: &'static str) -> Consumer {
        Consumer { kafka, group, generation: -1, member: String::new() }
    }

    /// Connects to the broker that serves the group, and returns its index too.
    pub(super) fn at_coordinator(brokers: &[String], group: &'static str) -> (Consumer, usize) {
        wait_for("the group has a coordinator", || {
            let address = Consumer::new(Kafka::connect(&brokers[0]), group).find().ok()?;
            let index = brokers.iter().position(|broker| *broker == address)?;
            let mut consumer = Consumer::new(Kafka::connect(&address), group);
            let mut described =
                consumer.kafka.call(15, 0, |out| out.array([group], Writer::string));
            _ = described.i32();
            checked(&mut described).ok().map(|()| (consumer, index))
        })
    }

    fn call(&mut self, key: i16, version: i16, rest: impl FnOnce(&mut Writer)) -> Reader {
        self.kafka.call(key, version, |out| {
            out.string(self.group);
            rest(out);
        })
    }

    fn call_as_member(&mut self, key: i16, version: i16, rest: impl FnOnce(&mut Writer)) -> Reader {
        let (generation, member) = (self.generation, self.member.clone());
        self.call(key, version, |out| {
            out.i32(generation);
            out.string(&member);
            rest(out);
        })
    }

    pub(super) fn find(&mut self) -> Result<String, i16> {
        let mut response = self.call(10, 0, |_| {});
        checked(&mut response)?;
        let (_id, host, port) = (response.i32(), response.string(), response.i32());
        Ok(format!("{}:{}", host.unwrap(), port.unwrap()))
    }

    /// Becomes the only member. The short rebalance timeout ends the wait for others.
    pub(super) fn join(&mut self) -> Result<(), i16> {
        let mut response = self.call(11, 1, |out| {
            [120_000, 300].into_iter().for_each(|timeout_ms| out.i32(timeout_ms));
            ["", "consumer"].into_iter().for_each(|text| out.string(text));
            out.array(["range"], Writer::string);
            out.bytes(ASSIGNMENT);
        });
        checked(&mut response)?;
        self.generation = response.i32().unwrap();
        let [_protocol, leader, member] = [(); 3].map(|()| response.string().unwrap());
        self.member = member;
        checked(&mut self.call_as_member(14, 0, |out| {
            out.array([leader.as_str()], Writer::string);
            out.bytes(ASSIGNMENT);
        }))
    }

    pub(super) fn commit(&mut self, topic: &str, offset: i64, metadata: &str) -> Result<(), i16> {
        let mut response = self.call_as_member(8, 5, |out| {
            out.array([topic], Writer::string);
            out.array([0], Writer::i32);
            out.i64(offset);
            out.string(metadata);
        });
        _ = (response.i32(), response.array(Reader::string), response.array(Reader::i32));
        checked(&mut response)
    }

    /// Commits an offset of the topic `t`.
    pub(super) fn commit_with_epoch(&mut self, offset: i64, epoch: i32) -> Result<(), i16> {
        let mut response = self.call_as_member(8, 6, |out| {
            out.array(["t"], Writer::string);
            out.array([0], Writer::i32);
            out.i64(offset);
            out.i32(epoch);
            out.string("");
        });
        _ = (response.i32(), response.array(Reader::string), response.array(Reader::i32));
        checked(&mut response)
    }

    /// The leader epoch of the committed offset of the topic `t`.
    pub(super) fn fetch_epoch(&mut self) -> i32 {
        let mut response = self.call(9, 5, |out| {
            out.array(["t"], Writer::string);
            out.array([0], Writer::i32);
        });
        _ = (response.i32(), response.array(Reader::string), response.array(Reader::i32));
        response.i64().and(response.i32()).unwrap()
    }

    pub(super) fn fetch(&mut self, topic: &str) -> Result<(i64, String), i16> {
        let mut response = self.call(9, 1, |out| {
            out.array([topic], Writer::string);
            out.array([0], Writer::i32);
        });
        _ = (response.array(Reader::string), response.array(Reader::i32));
        let found = (response.i64().unwrap(), response.string().unwrap());
        checked(&mut response).map(|()| found)
    }
}

#[test]
fn any_broker_returns_the_offsets_unless_it_is_cut_off() {
    let (mut cluster, brokers) = start(3, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    let mut readers =
        Vec::from_iter(brokers.iter().map(|at| Consumer::new(Kafka::connect(at), "g")));
    let mut coordinator = 0;
    for offset in [5, 6] {
        coordinator = wait_for("the offset is committed", || {
            let (mut consumer, node) = Consumer::at_coordinator(&brokers, "g");
            consumer.commit("t", offset, "").ok().map(|()| node)
        });
        for reader in &mut readers {
            assert_eq!(reader.fetch("t"), Ok((offset, String::new())));
        }
    }

    // The other follower dies first, so that the survivor cannot win an election.
    let survivor = (coordinator + 1) % 3;
    [(survivor + 1) % 3, coordinator].into_iter().for_each(|node| cluster.kill_node(node));
    let reader = &mut readers[survivor];
    assert_eq!(reader.fetch("t"), Err(Code::NotCoordinator.into()));
    let mut request = Writer::new(7, true);
    request.tags();
    request.string("g");
    request.empty_array();
    request.bool(true);
    request.tags();
    reader.kafka.send(9, 7, |out| out.share(request.into_bytes()));
    assert!(reader.kafka.receive().is_none());
}

#[test]
fn a_generation_and_its_offsets_survive_the_coordinator() {
    let (mut cluster, mut brokers) = start(3, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    let (before, node) = wait_for("a member has committed", || {
        let (mut consumer, node) = Consumer::at_coordinator(&brokers, "g");
        consumer.join().and_then(|()| consumer.commit("t", 5, "note")).ok()?;
        Some((consumer, node))
    });
    cluster.kill_node(node);
    brokers.remove(node);

    let mut after = Consumer { kafka: Consumer::at_coordinator(&brokers, "g").0.kafka, ..before };
    assert_eq!(after.fetch("t"), Ok((5, "note".into())));
    let mut assigned = after.call_as_member(14, 0, Writer::empty_array);
    assert_eq!((assigned.i16(), assigned.bytes()), (Ok(0), Ok(ASSIGNMENT.into())));
    assert_eq!(after.commit("t", 6, ""), Ok(()));
    after.generation -= 1;
    assert_eq!(after.commit("t", 1, ""), Err(Code::IllegalGeneration.into()));

    let report = cluster.command("kafka groups g --json").unwrap();
    let partition = &serde_json::from_str::<Value>(&report).unwrap()["partitions"][0];
    assert_eq!((&partition["offset"], &partition["member"]), (&json!(6), &json!(after.member)));
}

#[test]
fn many_small_commits_leave_few_records_for_the_next_coordinator() {
    let (cluster, brokers) = start(1, &[]);
    let (mut consumer, _) = Consumer::at_coordinator(&brokers, "g");
    consumer.kafka.create_topic("t", 1);
    (0..300).for_each(|offset| consumer.commit("t", offset, "").unwrap());
    let logs = cluster.client().list_logs(ReadLevel::ReadIndex).unwrap();
    let shard = logs.iter().find(|log| log.name.starts_with(KAFKA_GROUPS_PREFIX)).unwrap();
    assert!(shard.tail - shard.first < 100, "{shard:?}");
    assert_eq!(consumer.fetch("t"), Ok((299, String::new())));
}

#[test]
fn offsets_survive_trims_and_a_restore_but_not_their_topic() {
    let (cluster, brokers) = start(1, &[]);
    let (mut consumer, _) = Consumer::at_coordinator(&brokers, "g");
    assert_eq!(consumer.commit("t", 5, ""), Err(Code::UnknownTopicOrPartition.into()));
    ["t", "busy"].into_iter().for_each(|topic| consumer.kafka.create_topic(topic, 1));
    for (topic, records) in [("t", 3), ("busy", 200)] {
        consumer.kafka.produce(topic, 0, &batch(None, &vec![record(b"x"); records])).unwrap();
    }
    assert_eq!(consumer.commit("t", 5, "old"), Ok(()));
    let long = "x".repeat(4097);
    assert_eq!(consumer.commit("t", 6, &long), Err(Code::OffsetMetadataTooLarge.into()));
    (0..=130).for_each(|offset| consumer.commit("busy", offset, &long[1..]).unwrap());
    let logs = cluster.client().list_logs(ReadLevel::ReadIndex).unwrap();
    assert!(logs.iter().any(|log| log.name.starts_with(KAFKA_GROUPS_PREFIX) && log.first > 100));

    let folder = scratch_dir();
    cluster.command(&format!("backup --to {}/set", folder.path().display())).unwrap();
    let (restored, brokers) = start(1, &[]);
    let (mut monitor, _) = Consumer::at_coordinator(&brokers, "g");
    assert_eq!(monitor.fetch("t").map(|(offset, _)| offset), Ok(-1), "this leaves it unused");
    restored.command(&format!("restore --from {}/set", folder.path().display())).unwrap();
    let resumed = Cluster::start(1);
    for flags in ["", " --resume"] {
        resumed.command(&format!("restore --from {}/set{flags}", folder.path().display())).unwrap();
    }
    assert!(restored.command("kafka groups g").unwrap().contains("130"));
    let (mut consumer, _) = Consumer::at_coordinator(&brokers, "g");
    assert_eq!(consumer.fetch("t"), Ok((3, "old".into())), "the restored partition ends at 3");
    assert_eq!(consumer.fetch("busy"), Ok((130, long[1..].into())));

    consumer.kafka.call(20, 1, |out| {
        out.array(["busy"], Writer::string);
        out.i32(30_000);
    });
    consumer.kafka.create_topic("busy", 1);
    assert_eq!(consumer.fetch("busy"), Ok((-1, String::new())));
    assert!(!restored.command("kafka groups g").unwrap().contains("busy"));
    consumer.kafka.call(42, 0, |out| out.array(["g"], Writer::string));
    assert_eq!(consumer.fetch("t"), Ok((-1, String::new())));
    assert!(restored.command("kafka groups g").unwrap_err().contains("no consumer group"));
}

#[test]
fn a_token_uses_and_sees_only_its_groups_and_topics() {
    let (folder, root) = (scratch_dir(), Secret::of_random([7; 32]));
    let file = folder.path().join("token").display().to_string();
    std::fs::write(&file, root.expose()).unwrap();
    let http = free_address();
    let (cluster, brokers) = start(1, &["--root-token-file", &file, "--http", &http]);
    let log_in = |secret: &Secret, group| {
        let mut kafka = Kafka::connect(&brokers[0]);
        assert_eq!(kafka.log_in(secret.expose()), 0);
        Consumer::new(kafka, group)
    };
    let mut admin = log_in(&root, "own");
    wait_for("the group has a coordinator", || admin.find().ok());
    for topic in ["t", "hidden"] {
        admin.kafka.create_topic(topic, 1);
        admin
            .kafka
            .produce(topic, 0, &batch(None, &[b"a", b"b", b"c"].map(|it| record(it))))
            .unwrap();
        admin.commit(topic, 0, "").unwrap();
    }
    log_in(&root, "hidden\x1b").commit("t", 0, "").unwrap();

    let options = ClientOptions { token: Some(root.clone()), ..ClientOptions::default() };
    let logs = vec!["kafka/t/*".into(), "kafka-groups/own".into()];
    let token =
        Token { name: "reader".into(), actions: vec![Action::Read], logs, ..Token::default() };
    let secret =
        Client::connect(cluster.addresses(), options).unwrap().create_token(&token).unwrap();
    let mut user = log_in(&secret, "own");
    assert_eq!(user.commit("t", 1, ""), Ok(()));
    assert_eq!(user.commit("hidden", 1, ""), Err(Code::TopicAuthorizationFailed.into()));
    assert_eq!(user.fetch("hidden"), Err(Code::TopicAuthorizationFailed.into()));
    let mut deleted = user.kafka.call(42, 0, |out| out.array(["own"], Writer::string));
    _ = (deleted.i32(), deleted.array(Reader::string));
    assert_eq!(checked(&mut deleted), Err(Code::GroupAuthorizationFailed.into()));
    let mut listed = user.kafka.call(16, 0, |_| {});
    assert_eq!((listed.i16(), listed.array(Reader::string)), (Ok(0), Ok(vec!["own".into()])));
    user.group = "hidden\x1b";
    for error in
        [user.find().err(), user.join().err(), user.fetch("t").err(), user.commit("t", 1, "").err()]
    {
        assert_eq!(error, Some(Code::GroupAuthorizationFailed.into()));
    }

    let get = |secret: &Secret, path: &str| {
        let bearer = format!("Bearer {}", secret.expose());
        try_request(&http, &format!("GET {path}"), &[("authorization", &bearer)], &[]).unwrap()
    };
    assert_eq!(get(&root, "/api/v1/kafka/groups?limit=1").ok()["next_after"], "hidden\x1b");
    assert_eq!(get(&root, "/api/v1/kafka/groups?after=hidden%1B").ok()["groups"][0]["lag"], 5);
    let page = get(&secret, "/api/v1/kafka/groups").ok();
    assert!(page["groups"][0]["lag"] == 2 && !page.to_string().contains("hidden"), "{page}");
    let page = get(&secret, "/api/v1/kafka/topics").ok();
    assert!(
        page["topics"][0]["lag_by_group"]["own"] == 2 && !page.to_string().contains("hidden"),
        "{page}"
    );
    assert_eq!(get(&root, "/api/v1/kafka/topics?limit=1").ok()["next_after"], "hidden");
    let metrics = String::from_utf8(get(&secret, "/metrics").body).unwrap();
    assert!(metrics.contains("loggos_kafka_group_lag{consumer_group=\"own\",topic=\"t\"} 2\n"));
    assert!(
        metrics.contains("loggos_kafka_produced_records_total 6") && !metrics.contains("hidden")
    );

    let list = || run(&["kafka", "groups", "--target", &cluster.targets(), "--token-file", &file]);
    assert!(String::from_utf8(list().stdout).unwrap().contains(r"hidden\u{1b}"));
    std::fs::write(&file, secret.expose()).unwrap();
    assert!(!list().status.success(), "an empty list would mislead");
}
