"""Consumers with `client.rack` read from the follower in their zone, and survive its crash."""

import json

import pytest
from brokers import (
    HERE,
    JAVA,
    NODES,
    Cluster,
    deliver,
    java_config,
    properties,
    zone_of,
)
from confluent_kafka import OFFSET_BEGINNING, TopicPartition
from confluent_kafka.admin import AdminClient
from processes import run, wait_for

COUNT, VALUE = 20, b"v" * 50_000


@pytest.fixture(scope="module", params=[False, True], ids=["plain", "secure"])
def cluster(request):
    with Cluster(secure=request.param, has_zones=True) as cluster:
        yield cluster
        cluster.assert_running()


def leader_and_follower(cluster, topic):
    admin = AdminClient(cluster.config)
    wait_for(lambda: len(admin.list_topics(timeout=10).brokers) == len(NODES))
    leader = admin.list_topics(topic, timeout=60).topics[topic].partitions[0].leader
    return leader, next(node for node in NODES if node != leader)


def test_racks_are_zones(cluster):
    admin = AdminClient(cluster.config)
    nodes = admin.describe_cluster().result(60).nodes
    assert {node.id: node.rack for node in nodes} == {node: zone_of(node) for node in NODES}


def test_java(cluster, tmp_path):
    topic = cluster.topic()
    _, follower = leader_and_follower(cluster, topic)
    deliver(cluster.producer(), topic, [{"value": VALUE}] * COUNT)
    config = properties(tmp_path / "client", java_config(cluster) | {"client.rack": zone_of(follower)})
    lines = run(JAVA, HERE / "JavaRack.java", config, topic, COUNT).stdout.splitlines()
    received = {node: int(count) for node, count in map(str.split, lines)}
    assert [node for node, count in received.items() if count >= len(VALUE)] == [f"node-{follower}"], received


@pytest.mark.parametrize("isolation", ["read_uncommitted", "read_committed"])
def test_librdkafka_returns_to_a_restarted_follower(cluster, isolation):
    topic, producer, reports, offsets = cluster.topic(), cluster.producer(), [], []
    leader, follower = leader_and_follower(cluster, topic)

    def poll():
        for message in consumer.consume(COUNT, 0.1):
            assert not message.error(), message.error()
            offsets.append(message.offset())
        return True

    def received_bytes():
        """The second report was certainly made after this call began."""
        count = len(reports)
        wait_for(lambda: poll() and len(reports) >= count + 2)
        return {broker["nodeid"]: broker["rxbytes"] for broker in reports[-1]["brokers"].values()}

    def sources_of_new_records():
        before, end = received_bytes(), deliver(producer, topic, [{"value": VALUE}] * COUNT)[-1] + 1
        wait_for(lambda: poll() and len(offsets) >= end, 20)
        return [node for node, count in received_bytes().items() if count - before.get(node, 0) >= len(VALUE)]

    config = {"client.rack": zone_of(follower), "isolation.level": isolation, "auto.offset.reset": "error",
              "statistics.interval.ms": 100, "stats_cb": lambda text: reports.append(json.loads(text))}
    with cluster.consumer(config) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        assert sources_of_new_records() == [follower]
        cluster.kill(follower)
        try:
            assert sources_of_new_records() == [leader]
        finally:
            cluster.start(follower)
        wait_for(lambda: sources_of_new_records() == [follower])
    assert offsets == list(range(len(offsets)))
