"""What confluent-kafka produces arrives unchanged, through every API."""

import json
import urllib.request

import pytest
from brokers import deliver
from confluent_kafka import KafkaError, TopicPartition
from processes import wait_for

RECORDS = [
    # It compresses well, or librdkafka would send the batch uncompressed.
    {"key": b"k", "value": bytes(range(256)) * 400, "headers": None, "timestamp": 1_700_000_000_000},
    {"key": None, "value": None, "headers": None, "timestamp": 1},
    {"key": b"", "value": b"", "headers": [("", b"")], "timestamp": 4_000_000_000_000},
    {"key": b"\xff\0", "value": None, "headers": [("b", b"1"), ("a", None), ("b", b"")], "timestamp": 5},
    {"key": None, "value": b"v", "headers": [("key", b"a header")], "timestamp": 4},
    {"key": b"k", "value": b"v", "headers": [("é", b"\xff"), ("key", None)], "timestamp": 3},
]


def fields(message):
    return {"key": message.key(), "value": message.value(), "headers": message.headers(),
            "timestamp": message.timestamp()[1]}


@pytest.mark.parametrize("acks", ["0", "1", "all"])
@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_records_are_unchanged(plain, codec, acks):
    topic = plain.topic()
    producer = plain.producer({"compression.type": codec, "acks": acks, "enable.idempotence": acks == "all"})
    offsets = deliver(producer, topic, RECORDS)
    if acks == "0":
        wait_for(lambda: len(plain.read(topic)) >= len(RECORDS), 30)
    else:
        assert offsets == list(range(len(RECORDS)))
    assert [(message.offset(), fields(message)) for message in plain.read(topic)] == list(enumerate(RECORDS))


@pytest.mark.parametrize("size, count", [(1, 30_000), (100, 30_000), (999_000, 3)])
def test_the_largest_default_batches_fit(cluster, size, count):
    topic, keys = cluster.topic(), [b"%08d" % number for number in range(count)]
    records = [{"key": key, "value": b"x" * size} for key in keys]
    assert deliver(cluster.producer({"linger.ms": 1000}), topic, records) == list(range(count))
    assert [message.key() for message in cluster.read(topic)] == keys


def test_offsets_are_found_by_the_producers_timestamps(plain):
    topic = plain.topic()
    deliver(plain.producer(), topic, [{"timestamp": time} for time in (1000, 3000, 2000, 4000)])
    with plain.consumer() as consumer:
        for time, offset in {0: 0, 1000: 0, 2000: 1, 3001: 3, 4001: -1}.items():
            assert consumer.offsets_for_times([TopicPartition(topic, 0, time)], 30)[0].offset == offset, time


def test_other_apis_share_the_records(plain):
    topic = plain.topic()
    log, url = f"--log=kafka/{topic}/0", f"http://{plain.http[2]}/api/v1/logs/kafka%2F{topic}%2F0/records"
    record = {"key": b"k", "value": b"v", "headers": [("h", b"1")], "timestamp": 77}
    stored = {"value": "v", "client_timestamp_ms": 77,
              "headers": [{"name": "key", "value": "k"}, {"name": "h", "value": "1"}]}
    assert deliver(plain.producer(), topic, [record]) == [0]
    plain.run("append", log, "--key=k", "--header=h=1", "--timestamp=77", input="v\n")
    body = json.dumps({"records": [stored]}).encode()
    urllib.request.urlopen(urllib.request.Request(url, body, {"content-type": "application/json"})).close()

    assert [fields(message) for message in plain.read(topic)] == [record] * 3
    with urllib.request.urlopen(f"{url}?from=0") as response:
        read = [*json.load(response)["records"], *map(json.loads, plain.run("read", log, "--json").splitlines())]
    assert [{name: found[name] for name in stored} for found in read] == [stored] * 6


@pytest.mark.parametrize("idempotence", [False, True])
@pytest.mark.parametrize("header, values", [("loggos-if-offset", "00512"), ("loggos-fence", "54358")])
def test_a_header_makes_a_batch_conditional(plain, header, values, idempotence):
    topic, producer = plain.topic(), plain.producer({"enable.idempotence": idempotence})
    first, *refused, second, third = (
        deliver(producer, topic, [{"value": str(attempt), "headers": {header: value}}])[0]
        for attempt, value in enumerate(values))
    assert [first, second, third] == [0, 1, 2]
    assert [error.code() for error in refused] == [KafkaError.INVALID_RECORD] * 2
    assert [message.value() for message in plain.read(topic)] == [b"0", b"3", b"4"]
