"""Real clients on compacted topics."""

import json
import random

import pytest
from brokers import HERE, TOOLS, deliver, unique
from kafka import KafkaConsumer, TopicPartition
from processes import run


@pytest.mark.parametrize("codec", ["none", "gzip", "zstd"])
def test_latest_records_keep_their_offsets_and_fields(plain, codec):
    topic, rng = unique("table"), random.Random(1)
    plain.run("kafka", "topics", "create", topic, "cleanup.policy=compact")
    records = [{"key": b"%d" % rng.randrange(300), "value": rng.choice([None, b"", b"value" * (index % 90)]),
                "headers": [("key", b"other"), ("null", None)], "timestamp": index + 1} for index in range(5000)]
    offsets = deliver(plain.producer({"compression.type": codec}), topic, records)
    plain.wait_until_compacted(topic)
    expected = sorted({record["key"]: (offset, *record.values()) for offset, record in zip(offsets, records)}.values())
    found = plain.read(topic, config={"max.partition.fetch.bytes": 2000})
    assert [(it.offset(), it.key(), it.value(), it.headers(), it.timestamp()[1]) for it in found] == expected


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
def test_consumers_pass_a_gap_at_the_end(plain, isolation):
    topic = plain.topic()
    plain.run("append", f"kafka/{topic}/0", input="kept\n")
    plain.run("append", f"kafka/{topic}/0", "--header=loggos-lost=", input="\n" * 9)
    assert [it.offset() for it in plain.read(topic, config={"isolation.level": isolation})] == [0]
    consumer = KafkaConsumer(bootstrap_servers=plain.bootstrap, isolation_level=isolation, consumer_timeout_ms=3000)
    consumer.assign([partition := TopicPartition(topic, 0)])
    consumer.seek(partition, 0)
    assert ([it.offset for it in consumer], consumer.position(partition)) == ([0], 10)
    consumer.close()


def test_stream_processor_recovers_its_state(plain):
    topic, words = plain.topic(), "abcde"
    changelog = f"changelog__{topic}--{topic}--default"
    for total in (200, 400):
        deliver(plain.producer(), topic, [{"key": word, "value": word} for word in words * 200])
        counts = run(TOOLS / "quix/bin/python", HERE / "count_keys.py", plain.bootstrap, topic, "1000").stdout
        assert json.loads(counts) == dict.fromkeys(words, total)
        plain.wait_until_compacted(changelog)
        left = plain.read(changelog)
        assert len(left) == len(words) < left[-1].offset()
