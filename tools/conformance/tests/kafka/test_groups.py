"""Consumer groups of confluent-kafka."""

import pytest
from brokers import NODES, deliver, unique
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient
from processes import wait_for


class Member:
    """A consumer of the topic, in the group of the same name, that remembers what happens to it."""

    def __init__(self, cluster, topic, config=None):
        self.revoked, self.messages = [], []
        config = {"group.id": topic} | (config or {})
        if "group.protocol" not in config:
            config["heartbeat.interval.ms"] = 200
        self.consumer = cluster.consumer(config)
        self.consumer.subscribe([topic], on_revoke=lambda _, partitions: self.revoked.extend(partitions))

    def poll(self):
        """Returns its partitions."""
        self.messages += self.consumer.consume(100, 0.05)
        return {assigned.partition for assigned in self.consumer.assignment()}


def share_four_partitions(*members):
    def is_balanced():
        shares = [member.poll() for member in members]
        return all(len(share) == 4 // len(members) for share in shares) and len(set().union(*shares)) == 4

    wait_for(is_balanced, 40)


@pytest.mark.parametrize("config, revoked", [
    ({"partition.assignment.strategy": "range"}, 4),
    ({"partition.assignment.strategy": "cooperative-sticky"}, 2),
    ({"group.protocol": "consumer"}, 2),
    ({"group.protocol": "consumer", "group.remote.assignor": "range"}, 2),
])
def test_members_join_and_leave(plain, config, revoked):
    topic = plain.topic(4)
    plain.configure_group(topic, {"consumer.heartbeat.interval.ms": 1000})
    first = Member(plain, topic, config)
    share_four_partitions(first)
    second = Member(plain, topic, config)
    share_four_partitions(first, second)
    assert len(first.revoked) == revoked
    first.consumer.close()
    share_four_partitions(second)
    second.consumer.close()


def test_a_static_member_returns_without_a_rebalance_and_fences_its_predecessor(plain):
    topic, static = plain.topic(4), {"group.instance.id": unique("instance")}
    other, first = Member(plain, topic), Member(plain, topic, static)
    share_four_partitions(other, first)
    other.revoked.clear()
    first.consumer.close()
    second = Member(plain, topic, static)
    share_four_partitions(other, second)
    third = Member(plain, topic, static)
    share_four_partitions(other, third)
    assert other.revoked == []
    error = second.consumer.poll(30).error()
    assert error.code() == KafkaError._FATAL and "fenced" in error.str()
    for member in (other, second, third):
        member.consumer.close()


def test_a_group_resumes_at_its_committed_offset(cluster):
    topic = cluster.topic()
    deliver(cluster.producer(), topic, [{}] * 4)
    for offset, protocol in enumerate(["classic", "classic", "consumer", "classic"]):
        with cluster.consumer({"group.id": topic, "group.protocol": protocol}) as consumer:
            consumer.subscribe([topic])
            message = consumer.poll(60)
            assert message.offset() == offset, message.error()
            consumer.commit(message, asynchronous=False)


def move_coordinator(cluster, client, topic):
    """The cluster has one Paxos group, so the topic's leader is also the coordinator."""
    successor = cluster.leader() % len(NODES) + 1
    cluster.run("transfer-leader", f"--to={successor}")
    wait_for(lambda: client.list_topics(topic, 10).topics[topic].partitions[0].leader == successor)


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
def test_a_consumer_gets_its_offsets_after_the_coordinator_has_moved(secure, isolation):
    topic = secure.topic(2)
    deliver(secure.producer(), topic, [{"partition": 0}, {"partition": 1}] * 3)
    with secure.consumer({"isolation.level": isolation}) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, partition, 2) for partition in (0, 1)], asynchronous=False)
        move_coordinator(secure, consumer, topic)
        # Without a subscription there are no heartbeats, so the consumer has not noticed the move.
        for partition in (0, 1):
            consumer.incremental_assign([TopicPartition(topic, partition)])
        assert {(message.partition(), message.offset()) for message in consumer.consume(2, 30)} == {(0, 2), (1, 2)}


def test_a_monitor_follows_the_offsets_after_the_coordinator_has_moved(secure):
    topic, admin = secure.topic(), AdminClient(secure.config)
    with secure.consumer({"group.id": topic}) as consumer:
        for offset in (1, 2, 3):
            consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
            found = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(topic)])[topic].result(30)
            assert [partition.offset for partition in found.topic_partitions] == [offset]
            move_coordinator(secure, admin, topic)


def test_a_pattern_matches_only_the_topics_of_the_token(secure):
    prefix = unique("pattern")
    for name in ("own", "other"):
        secure.topic(name=f"{prefix}-{name}")
    secret = secure.run("token", "create", prefix, "--allow=read", f"--log=kafka/{prefix}-own/*",
                        f"--log=kafka-groups/{prefix}").strip()
    with secure.consumer({"group.id": prefix, "group.protocol": "consumer", "sasl.password": secret}) as consumer:
        consumer.subscribe([f"^{prefix}-.*"])
        assigned = wait_for(lambda: consumer.poll(0.1) is None and consumer.assignment(), 40)
        assert [partition.topic for partition in assigned] == [f"{prefix}-own"]
