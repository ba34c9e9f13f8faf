//! Creating, changing and deleting topics, also concurrently and across crashes and restores.

use loggos_client::blocking::Client;
use loggos_client::{
    Action, ClientOptions, LogConfig, LogId, LogStatus, Position, ReadLevel, ReadOptions, Secret,
    Token,
};
use loggos_kafka::Code;
use serde_json::{Value, json};

use super::client::{Kafka, batch, record, start};
use crate::harness::{Cluster, free_address, scratch_dir, wait_for};

const CATALOG: &str = "loggos/kafka/topics";
const UNKNOWN: i16 = Code::UnknownTopicOrPartition as i16;
const EXISTS: i16 = Code::TopicAlreadyExists as i16;

fn logs(client: &Client, prefix: &str) -> Vec<LogStatus> {
    let all = client.list_logs(ReadLevel::ReadIndex).unwrap();
    all.into_iter().filter(|log| log.name.starts_with(prefix)).collect()
}

fn ages_s(client: &Client, prefix: &str) -> Vec<Option<u64>> {
    logs(client, prefix).iter().map(|log| log.retention.age_s).collect()
}

fn produce(kafka: &mut Kafka, topic: &str, index: i32) -> Result<i64, i16> {
    kafka.produce(topic, index, &batch(None, &[record(b"x")]))
}

#[test]
fn a_topic_is_created_changed_and_deleted_with_its_logs() {
    let (cluster, brokers) = start(1, &["--kafka-partitions", "2"]);
    let (mut kafka, client) = (Kafka::connect(&brokers[0]), cluster.client());
    let native = client.create_log(&LogConfig::named("kafka/t/0")).unwrap();
    client.of_log(native).append(&["older than the topic"]).unwrap();
    assert_eq!(kafka.partition_count("t", false), Err(UNKNOWN));
    assert_eq!(kafka.partition_count("t", true), Ok(2));
    assert_eq!(kafka.metadata(&["t"; 100], false).topics.len(), 1);
    assert_eq!(
        [0, 1, 2].map(|index| produce(&mut kafka, "t", index)),
        [Ok(1), Ok(0), Err(UNKNOWN)]
    );

    assert_eq!(kafka.configure("t", "retention.ms", "3600000"), 0);
    let grown = [true, false, false].map(|is_dry_run| kafka.grow("t", 3, is_dry_run));
    assert_eq!(grown, [0, 0, Code::InvalidPartitions.into()]);
    assert_eq!(ages_s(&client, "kafka/"), [Some(3600); 3]);
    assert_eq!(kafka.delete_records("t", 3), Err(Code::OffsetOutOfRange.into()));
    assert_eq!([1, -1].map(|before| kafka.delete_records("t", before)), [Ok(1), Ok(2)]);

    client.delete_log(native).unwrap();
    assert_eq!(kafka.configure("t", "cleanup.policy", "compact"), 0);
    assert_eq!(ages_s(&client, "kafka/"), [None; 3]);
    assert_eq!(kafka.setting("t", "retention.ms").unwrap(), "3600000");
    assert_eq!(kafka.delete_records("t", -1), Err(Code::PolicyViolation.into()));

    let (.., id) = kafka.identify(Some("t"), 0);
    assert_eq!(kafka.identify(None, id), (0, Some("t".to_owned()), id));
    assert_eq!(kafka.delete_topics(&["t", "absent"]), [0, UNKNOWN]);
    assert_eq!(logs(&client, "kafka/"), []);
    kafka.create_topic("t", -1);
    let unknown = (Code::UnknownTopicId.into(), None, id);
    wait_for("the old id is unknown", || (kafka.identify(None, id) == unknown).then_some(()));
    assert_eq!(produce(&mut kafka, "t", 1), Ok(0));
    assert_eq!(kafka.setting("t", "retention.ms").unwrap(), "-1");
}

#[test]
fn invalid_topics_fail_alone() {
    let (_cluster, brokers) = start(1, &["--kafka-no-auto-create"]);
    let (mut kafka, long) = (Kafka::connect(&brokers[0]), "x".repeat(249));
    let codes = kafka.create_topics(&["twice", "a/b", &long, "twice"], 300, &[]);
    assert_eq!(codes, [Code::InvalidRequest.into(), Code::InvalidTopic.into(), 0i16]);
    assert_eq!(produce(&mut kafka, &long, 299), Ok(0));
    for partitions in [-2, 0, i32::MAX] {
        assert_eq!(kafka.create_topics(&["t"], partitions, &[]), [Code::InvalidPartitions as i16]);
    }
    assert_eq!(kafka.create_topics(&["t"], 1, &[["color", "red"]]), [Code::InvalidConfig as i16]);
    assert_eq!(kafka.partition_count("t", true), Err(UNKNOWN));
    assert_eq!(kafka.topic_names(), [long]);
}

#[test]
fn concurrent_gateways_lose_no_change() {
    let (cluster, brokers) = start(3, &[]);
    let client = cluster.client();
    let names = Vec::from_iter((0..8).map(|number| format!("t{number}")));
    let settings = ["retention.ms", "retention.bytes", "segment.ms"];
    let work = |index: usize| {
        let mut kafka = Kafka::connect(&brokers[index]);
        let codes = kafka.create_topics(&names, 2, &[]);
        for name in &names {
            assert_eq!(kafka.configure(name, settings[index], "9000000"), 0);
            assert!(matches!(kafka.create_topics(&["busy"], 3, &[])[0], 0 | EXISTS));
            assert!(matches!(kafka.delete_topics(&["busy"])[0], 0 | UNKNOWN));
        }
        codes
    };
    let codes = std::thread::scope(|scope| {
        [0, 1, 2].map(|index| scope.spawn(move || work(index))).map(|of| of.join().unwrap())
    });
    let mut kafka = Kafka::connect(&brokers[0]);
    for (index, name) in names.iter().enumerate() {
        let mut codes = codes.each_ref().map(|codes| codes[index]);
        codes.sort_unstable();
        assert_eq!(codes, [0, EXISTS, EXISTS]);
        assert_eq!(settings.map(|setting| kafka.setting(name, setting).unwrap()), ["9000000"; 3]);
    }
    assert_eq!(kafka.topic_names(), names);
    let limits = logs(&client, "kafka/t").into_iter().map(|log| log.retention);
    let limits = Vec::from_iter(limits.map(|limit| limit.age_s.zip(limit.bytes)));
    assert_eq!(limits, [Some((9000, 9_000_000)); 16]);
}

#[test]
fn the_changes_of_a_crashed_gateway_are_finished() {
    let (cluster, brokers) = start(1, &[]);
    let (mut kafka, client) = (Kafka::connect(&brokers[0]), cluster.client());
    kafka.create_topic("old", 2);
    let catalog = client.of_log(LogId(logs(&client, CATALOG)[0].log));
    let last = catalog.read(Position(0), ReadOptions::default()).unwrap().iter().last().unwrap();
    let last: Value = serde_json::from_slice(&last.bytes).unwrap();
    let begin = |name: &str, phase: &str, expected: &Value| {
        let value = json!({"name": name, "id": 1, "logs": [], "partitions": 2, "phase": phase,
            "settings": {"retention.ms": "5000"}, "assignments": {}});
        json!({"key": name, "expected": expected, "row": {"version": 1, "value": value}})
            .to_string()
    };
    let deletion = begin("old", "deleting", &last["row"]["version"]);
    let outdated = begin("new", "deleting", &json!(2));
    catalog.append(&[deletion, begin("new", "changing", &Value::Null), outdated]).unwrap();
    wait_for("both are finished", || {
        (kafka.topic_names() == ["new"] && logs(&client, "kafka/old/").is_empty()).then_some(())
    });
    assert_eq!(ages_s(&client, "kafka/"), [Some(5); 2]);
}

#[test]
fn a_trimmed_catalog_is_restored_into_more_groups() {
    let (source, brokers) = start(1, &[]);
    let (mut kafka, client) = (Kafka::connect(&brokers[0]), source.client());
    assert_eq!(kafka.create_topics(&["kept"], 4, &[["retention.ms", "3600000"]]), [0]);
    for index in [1, 2, 2, 3, 3, 3] {
        produce(&mut kafka, "kept", index).unwrap();
    }
    let churn = Vec::from_iter((0..80).map(|number| format!("churn{number}")));
    assert_eq!(kafka.create_topics(&churn, 1, &[]), [0; 80]);
    assert_eq!(kafka.delete_topics(&churn), [0; 80]);
    wait_for("the catalog is trimmed", || (logs(&client, CATALOG)[0].first > 0).then_some(()));
    let set = source.dir.path().join("set");
    source.command(&format!("backup --to {}", set.display())).unwrap();

    let mut target = Cluster::formatted_with(1, &["--groups", "3"]);
    let address = free_address();
    target.start_node_with(0, &["--kafka", &address]);
    let (mut kafka, client) = (Kafka::connect(&address), target.client());
    target.command(&format!("restore --from {}", set.display())).unwrap();
    assert_eq!([0, 1, 2, 3].map(|index| produce(&mut kafka, "kept", index)), [0, 1, 2, 3].map(Ok));
    assert_eq!(kafka.topic_names(), ["kept"]);
    assert_eq!(kafka.setting("kept", "retention.ms").unwrap(), "3600000");
    assert_eq!(kafka.metadata(&[], false).brokers, [(1, address)].into());
    wait_for("the old brokers are gone", || {
        (logs(&client, "loggos/kafka/brokers/").len() == 1).then_some(())
    });
}

#[test]
fn changes_need_permission_and_are_audited() {
    let (folder, root) = (scratch_dir(), Secret::of_random([8; 32]));
    let file = folder.path().join("root").display().to_string();
    std::fs::write(&file, root.expose()).unwrap();
    let (cluster, brokers) = start(1, &["--root-token-file", &file]);
    let options = ClientOptions { token: Some(root), ..ClientOptions::default() };
    let client = Client::connect(cluster.addresses(), options).unwrap();
    let log_in = |name: &str, action, pattern: &str| {
        let (name, actions, logs) = (name.into(), vec![action], vec![pattern.into()]);
        let secret = client.create_token(&Token { name, actions, logs, ..Token::default() });
        let mut kafka = Kafka::connect(&brokers[0]);
        assert_eq!(kafka.log_in(secret.unwrap().expose()), 0);
        kafka
    };
    assert_eq!(log_in("owner", Action::Manage, "*").create_topics(&["a", "b"], 2, &[]), [0; 2]);
    let denied = i16::from(Code::TopicAuthorizationFailed);
    for mut kafka in
        [log_in("reader", Action::Read, "kafka/a*"), log_in("partial", Action::Manage, "kafka/a/0")]
    {
        assert_eq!(kafka.topic_names(), ["a"]);
        assert_eq!(
            ["a2", "b", "c"].map(|name| kafka.partition_count(name, true)),
            [Err(denied); 3]
        );
        assert_eq!(kafka.delete_topics(&["a", "b", "c"]), [denied; 3]);
        assert_eq!([kafka.grow("a", 3, false), kafka.configure("a", "flush.ms", "1")], [denied; 2]);
        assert_eq!(kafka.delete_records("a", -1), Err(denied));
        assert_eq!(kafka.setting("b", "flush.ms"), Err(denied));
    }
    let audit = cluster.command(&format!("audit --token-file {file}")).unwrap();
    let is_creation = |line: &&str| line.contains("owner") && line.contains("create-topic");
    assert_eq!(audit.lines().filter(is_creation).count(), 2, "{audit}");
}
