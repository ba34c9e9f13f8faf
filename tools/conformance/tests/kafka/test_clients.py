"""The same ordinary work with each client, in plain text and with TLS and SASL."""

import json

import kafka
from brokers import HERE, JAVA, flags, java_config, properties, unique
from processes import run


def test_kcat(cluster):
    topic, codecs = unique("created-on-demand"), ["none", "gzip", "snappy", "lz4", "zstd"]
    kcat = ["kcat", *flags(cluster.config)]
    for codec in codecs:
        sent = run(*kcat, "-P", "-t", topic, "-p0", "-K:", "-Z", "-Hh=1", "-z", codec, "-dmsg", "-Xlog_level=7",
                   input=f"{codec}:{'v' * 500}\ntombstone:\n")
        # Old versions silently drop a codec that the broker seems to lack.
        assert codec == "none" or f", {codec})" in sent.stderr
    expected = "".join(f"{codec} 500 h=1\ntombstone -1 h=1\n" for codec in codecs)
    consume = [*kcat, "-e", "-f", "%k %S %h\n", "-Xauto.offset.reset=earliest"]
    assert run(*consume, "-C", "-t", topic).stdout == expected
    assert [run(*consume, "-G", topic, topic).stdout for _ in range(2)] == [expected, ""]
    brokers = json.loads(run(*kcat, "-LJ").stdout)["brokers"]
    assert {broker["name"] for broker in brokers} == set(cluster.kafka.values())


def test_java(cluster, tmp_path):
    done = run(JAVA, HERE / "JavaClient.java", properties(tmp_path / "client", java_config(cluster)), check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_kafkajs(cluster):
    config = {"brokers": list(cluster.kafka.values())}
    if cluster.secure:
        config |= {"ssl": {"ca": cluster.ca.read_text()},
                   "sasl": {"mechanism": "plain", "username": "test", "password": cluster.token.read_text()}}
    done = run("node", HERE / "kafkajs.cjs", json.dumps(config), check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_kafka_python(cluster):
    topic, config = unique("created-on-demand"), {"bootstrap_servers": cluster.bootstrap}
    if cluster.secure:
        config |= {"security_protocol": "SASL_SSL", "ssl_cafile": str(cluster.ca), "sasl_mechanism": "PLAIN",
                   "sasl_plain_username": "test", "sasl_plain_password": cluster.token.read_text()}
    producer = kafka.KafkaProducer(**config)
    assert producer.send(topic, b"v", b"k", [("h", b"1")], partition=0).get(60).offset == 0
    producer.close()
    consumer = kafka.KafkaConsumer(topic, group_id=topic, auto_offset_reset="earliest",
                                   consumer_timeout_ms=60_000, **config)
    record = next(consumer)
    assert (record.key, record.value, record.headers) == (b"k", b"v", [("h", b"1")])
    consumer.commit()
    assert consumer.committed(kafka.TopicPartition(topic, 0)) == 1
    consumer.close()
