//! The settings of topics and brokers take effect.

use loggos_client::{LogId, ReadLevel};
use loggos_kafka::Code;
use loggos_protocol::kafka::fields::{Codec, Header};

use super::client::{Kafka, batch, produce_at_leader, record, start};
use crate::harness::{Cluster, wait_for};

#[test]
fn topics_inherit_the_defaults_of_all_brokers() {
    let (cluster, brokers) = start(1, &[]);
    let mut kafka = Kafka::connect(&brokers[0]);
    kafka.create_topic("old", 1);
    assert_eq!(kafka.create_topics(&["own"], 1, &[["retention.ms", "-1"]]), [0]);
    assert_eq!(
        kafka.configure_broker("1", "log.retention.ms", "1"),
        i16::from(Code::InvalidConfig)
    );
    assert_eq!(kafka.configure_broker("", "log.retention.ms", "600000"), 0);
    assert_eq!(kafka.configure_broker("", "compression.type", "gzip"), 0);
    kafka.create_topic("new", 1);
    let age_s = |topic| {
        cluster
            .client()
            .find_log(&format!("kafka/{topic}/0"), ReadLevel::ReadIndex)
            .unwrap()
            .unwrap()
            .retention
            .age_s
    };
    assert_eq!(["old", "own", "new"].map(age_s), [Some(600), None, Some(600)]);
    let restored =
        cluster.client().create_log(&loggos_client::LogConfig::named("kafka/adopted/0")).unwrap();
    cluster.client().of_log(restored).append(&["older than the topic"]).unwrap();
    kafka.create_topic("adopted", 1);
    assert_eq!(age_s("adopted"), None);
    assert_eq!(kafka.setting("old", "retention.ms").unwrap(), "600000");
    cluster.command("log set kafka/new/0 --retention-age none").unwrap();
    assert_eq!(kafka.configure_broker("", "message.max.bytes", "4000000"), 0);
    assert_eq!(age_s("new"), None);
    assert_eq!(kafka.produce("old", 0, &batch(None, &[record(b"a")])), Ok(0));
    assert_eq!(
        Header::split(&kafka.fetch("old", 0).unwrap().1).unwrap().0.codec(),
        Some(Codec::Gzip)
    );
}

#[test]
fn a_topic_decides_whether_it_is_tiered() {
    let (cluster, brokers) = start(1, &[]);
    let (mut kafka, client) = (Kafka::connect(&brokers[0]), cluster.client());
    assert_eq!(
        kafka.create_topics(&["on"], 1, &[["remote.storage.enable", "true"]]),
        [i16::from(Code::InvalidConfig)]
    );
    for (topic, settings) in [
        ("off", &[["remote.storage.enable", "false"]][..]),
        ("late", &[["local.retention.ms", "86400000"]]),
        ("unset", &[]),
    ] {
        assert_eq!(kafka.create_topics(&[topic], 1, settings), [0]);
        assert_eq!(kafka.produce(topic, 0, &batch(None, &[record(b"a")])), Ok(0));
    }
    cluster.set_quick_tier(cluster.dir.path().join("tier").display()).unwrap();
    cluster.wait_until_all_tiered("kafka/unset/0");
    assert_eq!(kafka.setting("unset", "remote.storage.enable").unwrap(), "true");
    let (set, target) = (cluster.dir.path().join("set"), Cluster::start(1));
    cluster.command(&format!("backup --to {}", set.display())).unwrap();
    target.set_quick_tier(target.dir.path().join("tier").display()).unwrap();
    target.command(&format!("restore --from {}", set.display())).unwrap();
    target.wait_until_all_tiered("kafka/unset/0");
    for (topic, name, value) in
        [("off", "remote.storage.enable", "true"), ("late", "local.retention.ms", "1")]
    {
        let log = format!("kafka/{topic}/0");
        for client in [&client, &target.client()] {
            let id = LogId(client.find_log(&log, ReadLevel::ReadIndex).unwrap().unwrap().log);
            assert_eq!(
                client.block_on(async |client| client.tier().logs(&[id]).await).unwrap()[0]
                    .first_local,
                0
            );
        }
        assert_eq!(kafka.configure(topic, name, value), 0);
        cluster.wait_until_all_tiered(&log);
    }
}

#[test]
fn too_few_replicas_refuse_a_batch() {
    let (mut cluster, mut brokers) = start(3, &[]);
    let one = batch(None, &[record(b"a")]);
    assert_eq!(
        Kafka::connect(&brokers[0]).create_topics(&["t"], 1, &[["min.insync.replicas", "3"]]),
        [0]
    );
    wait_for("all replicas are up", || produce_at_leader(&brokers, &one).ok());
    let follower = (cluster.wait_for_leader() + 1) % 3;
    cluster.kill_node(follower);
    brokers.remove(follower);
    wait_for("batches are refused", || {
        (produce_at_leader(&brokers, &one) == Err(Code::NotEnoughReplicas.into())).then_some(())
    });
    assert_eq!(Kafka::connect(&brokers[0]).configure("t", "min.insync.replicas", "2"), 0);
    wait_for("two replicas are enough", || produce_at_leader(&brokers, &one).ok());
}

#[test]
fn only_a_lower_retention_needs_a_confirmation() {
    let (cluster, brokers) = start(1, &[]);
    Kafka::connect(&brokers[0]).create_topic("t", 1);
    let log = crate::apis::compaction::open(&cluster, "kafka/t/0");
    log.append(&["record"]).unwrap();
    let set = |words| cluster.command(&format!("kafka topics set t {words}"));
    assert!(set("retention.ms=1d").unwrap_err().contains("--yes"));
    for words in ["retention.ms=1d --yes", "retention.ms=30d", "--unset retention.ms"] {
        set(words).unwrap();
    }
}
