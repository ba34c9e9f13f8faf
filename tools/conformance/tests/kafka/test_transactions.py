"""Transactions with real clients, on clusters with one Paxos group and with four."""

import asyncio
import json
import threading
import time

import aiokafka
import kafka
import pytest
from brokers import HERE, JAVA, Cluster, deliver, properties, unique
from confluent_kafka import (
    OFFSET_INVALID,
    IsolationLevel,
    KafkaError,
    KafkaException,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, OffsetSpec
from processes import run, wait_for

PARTITIONS = range(8)
UNCOMMITTED = {"isolation.level": "read_uncommitted"}


@pytest.fixture(scope="module", params=[1, 4], ids=["one_group", "four_groups"])
def cluster(request):
    with Cluster(groups=request.param) as cluster:
        yield cluster
        cluster.assert_running()


def transactional(cluster, name=None, config=None):
    defaults = {"transactional.id": name or unique("id"), "transaction.timeout.ms": 600_000}
    producer = cluster.producer(defaults | (config or {}))
    producer.init_transactions(60)
    return producer


def begin(producer, topic, value, partitions=(0,)):
    """Begins a transaction with a record in each partition, and returns the offset or error of each."""
    producer.begin_transaction()
    return deliver(producer, topic, [{"value": value, "partition": partition} for partition in partitions])


def values_now(cluster, topic, partition=0, config=None):
    return [message.value().decode() for message in cluster.read(topic, partition, config)]


def values(cluster, topic, partition=0, config=None):
    """Waits until no transaction is open. As in Kafka, a partition may learn an outcome after the producer."""
    wait_for(lambda: len(set(end_offsets(cluster, topic, partition))) == 1, 30)
    return values_now(cluster, topic, partition, config)


def end_offsets(cluster, topic, index=0):
    """A partition's ends for read_committed and for read_uncommitted."""
    admin, partition = AdminClient(cluster.config), TopicPartition(topic, index)
    return [admin.list_offsets({partition: OffsetSpec.latest()}, isolation_level=level)[partition].result(60).offset
            for level in (IsolationLevel.READ_COMMITTED, IsolationLevel.READ_UNCOMMITTED)]


def send_offset(producer, consumer, topic, offset):
    producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], consumer.consumer_group_metadata(), 60)


def committed(consumer, topic, seconds=60):
    [found] = consumer.committed([TopicPartition(topic, 0)], seconds)
    if found.error:
        raise KafkaException(found.error)
    return found.offset


def failure(action, *args):
    with pytest.raises(KafkaException) as raised:
        action(*args)
    return raised.value.args[0]


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_commits_and_aborts_span_partitions(cluster, codec):
    topic, producer = cluster.topic(len(PARTITIONS)), transactional(cluster, config={"compression.type": codec})
    sent = [word * 100 for word in ("aborted", "first", "aborted", "second", "aborted")]
    for offset, value in enumerate(sent):
        assert begin(producer, topic, value, PARTITIONS) == [offset] * len(PARTITIONS)
        (producer.commit_transaction if offset % 2 else producer.abort_transaction)(60)
    for partition in PARTITIONS:
        assert values(cluster, topic, partition) == sent[1::2]
        assert values(cluster, topic, partition, UNCOMMITTED) == sent
        assert cluster.run("read", f"--log=kafka/{topic}/{partition}").split() == sent[1::2]


@pytest.mark.parametrize("commits", [True, False])
def test_an_open_transaction_holds_back_read_committed(cluster, commits):
    topic, ordinary, slow, fast = cluster.topic(), cluster.producer(), transactional(cluster), transactional(cluster)
    deliver(ordinary, topic, [{"value": "before"}])
    begin(slow, topic, "slow")
    begin(fast, topic, "fast")
    fast.commit_transaction(60)
    deliver(ordinary, topic, [{"value": "after"}])
    assert values_now(cluster, topic) == ["before"]
    assert values_now(cluster, topic, config=UNCOMMITTED) == ["before", "slow", "fast", "after"]
    assert end_offsets(cluster, topic) == [1, 4]

    # The decision must end the consumer's long poll, which would outlast the test's patience.
    with cluster.consumer({"fetch.wait.max.ms": 55_000}) as consumer:
        consumer.assign([TopicPartition(topic, 0, 1)])
        assert consumer.poll(3) is None
        (slow.commit_transaction if commits else slow.abort_transaction)(60)
        expected = [b"slow"] * commits + [b"fast", b"after"]
        assert [message.value() for message in consumer.consume(len(expected), 30)] == expected
    assert end_offsets(cluster, topic) == [4, 4]


@pytest.mark.parametrize("has_records", [True, False], ids=["with_records", "only_offsets"])
def test_offsets_take_effect_with_their_transaction(cluster, has_records):
    topic, producer, group = cluster.topic(), transactional(cluster), {"group.id": unique("group")}
    with cluster.consumer(group) as stable, cluster.consumer(group | UNCOMMITTED) as hasty:
        before = OFFSET_INVALID
        for offset, commits in [(3, False), (4, True), (5, False), (6, True)]:
            begin(producer, topic, str(offset), [0] * has_records)
            send_offset(producer, stable, topic, offset)
            assert committed(hasty, topic) == before
            # librdkafka retries UNSTABLE_OFFSET_COMMIT until its time is up.
            assert failure(committed, stable, topic, 1).code() in (KafkaError._TIMED_OUT, KafkaError.UNSTABLE_OFFSET_COMMIT)
            (producer.commit_transaction if commits else producer.abort_transaction)(60)
            before = offset if commits else before
            assert [committed(stable, topic), committed(hasty, topic)] == [before] * 2
    assert values(cluster, topic) == ["4", "6"] * has_records


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_former_member_cannot_send_offsets(cluster, protocol):
    topic, producer = cluster.topic(), transactional(cluster)
    config, offsets = {"group.id": topic, "group.protocol": protocol}, [TopicPartition(topic, 0, 1)]
    deliver(cluster.producer(), topic, [{}])
    with cluster.consumer(config) as former:
        former.subscribe([topic])
        assert former.poll(60).offset() == 0
        stale = former.consumer_group_metadata()
    with cluster.consumer(config) as current:
        current.subscribe([topic])
        assert current.poll(60).offset() == 0
        producer.begin_transaction()
        error = failure(producer.send_offsets_to_transaction, offsets, stale, 60)
        assert error.code() == KafkaError.UNKNOWN_MEMBER_ID and error.txn_requires_abort(), error
        producer.abort_transaction(60)
        producer.begin_transaction()
        send_offset(producer, current, topic, 1)
        producer.commit_transaction(60)
        assert committed(current, topic) == 1


def test_a_new_producer_fences_the_old_one(cluster):
    topic = cluster.topic(len(PARTITIONS))
    old = transactional(cluster, topic)
    with cluster.consumer() as consumer:
        begin(old, topic, "old", PARTITIONS)
        send_offset(old, consumer, topic, 1)
        new = transactional(cluster, topic)
        assert committed(consumer, topic) == OFFSET_INVALID
    begin(new, topic, "new", PARTITIONS)
    error = failure(old.commit_transaction, 60)
    assert error.fatal() and error.code() == KafkaError._FENCED, error
    new.commit_transaction(60)
    assert [values(cluster, topic, partition) for partition in PARTITIONS] == [["new"]] * len(PARTITIONS)


def test_an_overdue_transaction_is_aborted(cluster):
    topic, producer = cluster.topic(len(PARTITIONS)), transactional(cluster, config={"transaction.timeout.ms": 5000})
    producer.list_topics(topic, 60)
    began = time.monotonic()
    assert begin(producer, topic, "overdue", PARTITIONS) == [0] * len(PARTITIONS)
    deliver(cluster.producer(), topic, [{"value": "after"}])
    wait_for(lambda: end_offsets(cluster, topic) == [2, 2], 30)
    assert time.monotonic() - began >= 5
    assert failure(producer.commit_transaction, 60).code() == KafkaError._FENCED
    assert [values(cluster, topic, partition) for partition in PARTITIONS] == [["after"]] + [[]] * 7


def test_the_timeout_has_a_limit(cluster):
    transactional(cluster, config={"transaction.timeout.ms": 7_200_000})
    error = failure(transactional, cluster, None, {"transaction.timeout.ms": 7_200_001})
    assert error.code() == KafkaError.INVALID_TRANSACTION_TIMEOUT


def test_an_operator_aborts_a_transaction(cluster):
    topic = cluster.topic()
    producer = transactional(cluster, topic)
    begin(producer, topic, "stuck")
    listed = cluster.run("transactions")
    assert f"kafka-transactions/{topic}" in listed and f"kafka/{topic}/0" in listed
    cluster.run("transactions", "--abort", f"kafka-transactions/{topic}")
    assert failure(producer.commit_transaction, 60).code() == KafkaError._FENCED
    assert (values(cluster, topic), end_offsets(cluster, topic)) == ([], [1, 1])


def test_a_producer_goes_on_after_a_rejected_record(cluster):
    """The record leaves a gap in the sequence. librdkafka asks for a new epoch once that has failed a transaction."""
    topic, producer = unique("small"), transactional(cluster)
    cluster.run("kafka", "topics", "create", topic, "max.message.bytes=1000")
    begin(producer, topic, "aborted")
    for value, code in [("x" * 2000, KafkaError.MSG_SIZE_TOO_LARGE), ("x", KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER)]:
        producer.produce(topic, value, partition=0)
        error = failure(producer.commit_transaction, 60)
        assert error.code() == code and error.txn_requires_abort(), error
        producer.abort_transaction(60)
        producer.begin_transaction()
    producer.produce(topic, "kept", partition=0)
    producer.commit_transaction(60)
    assert values(cluster, topic) == ["kept"]


def test_open_transactions_survive_a_restart_of_all_nodes(cluster):
    topic = cluster.topic(len(PARTITIONS))
    aborting, committing = transactional(cluster), transactional(cluster)
    group = {"group.id": topic}
    with cluster.consumer(group) as consumer:
        for producer, value, offset in [(committing, "kept", 1), (aborting, "dropped", 2)]:
            begin(producer, topic, value, PARTITIONS)
            send_offset(producer, consumer, topic, offset)
    for node in cluster.kafka:
        cluster.kill(node)
    for node in cluster.kafka:
        cluster.start(node)
    assert values_now(cluster, topic) == []
    committing.commit_transaction(120)
    aborting.abort_transaction(120)
    assert [values(cluster, topic, partition) for partition in PARTITIONS] == [["kept"]] * len(PARTITIONS)
    with cluster.consumer(group) as consumer:
        assert committed(consumer, topic) == 1


def test_scopes_limit_transactions(secure):
    mine, other = secure.topic(), secure.topic()
    scopes = [f"--log=kafka/{mine}/*", f"--log=kafka-transactions/{mine}", f"--log=kafka-groups/{mine}"]
    writer, reader = ({"sasl.password": secure.run("token", "create", unique("token"), allow, *scopes).strip()}
                      for allow in ("--allow=append,read", "--allow=read"))
    for name, token in [(other, writer), (mine, reader)]:
        error = failure(transactional, secure, name, token)
        assert error.code() == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED and error.fatal(), error

    producer = transactional(secure, mine, writer)
    [error] = begin(producer, other, "denied")
    assert error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    producer.abort_transaction(60)
    with secure.consumer({"group.id": other}) as consumer:
        begin(producer, mine, "dropped")
        assert failure(send_offset, producer, consumer, mine, 1).code() == KafkaError.GROUP_AUTHORIZATION_FAILED
        producer.abort_transaction(60)
    with secure.consumer({"group.id": mine}) as consumer:
        begin(producer, mine, "kept")
        send_offset(producer, consumer, mine, 2)
        producer.commit_transaction(60)
        assert committed(consumer, mine) == 2
    assert (values(secure, mine), values(secure, other, config=UNCOMMITTED)) == (["kept"], [])


def java(cluster, folder, *arguments):
    config = properties(folder / "client", {"bootstrap.servers": cluster.bootstrap})
    done = run(JAVA, HERE / "JavaTransactions.java", config, *arguments, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("case", ["isolation", "offsets", "fencing", "timeout", "administration"])
def test_java(cluster, tmp_path, case):
    java(cluster, tmp_path, case, cluster.topic(len(PARTITIONS)))


def test_java_commits_from_a_new_process(cluster, tmp_path):
    """Flink saves the producer's id and epoch in a checkpoint, and commits after each recovery from it."""
    topic = cluster.topic(len(PARTITIONS))
    checkpoint = java(cluster, tmp_path, "prepare", topic).split()[-2:]
    assert end_offsets(cluster, topic) == [0, 1]
    for _ in range(2):
        java(cluster, tmp_path, "resume", topic, *checkpoint)
    assert [values(cluster, topic, partition) for partition in PARTITIONS] == [["prepared"]] * len(PARTITIONS)


def check_short_run(cluster, topic):
    """The remaining clients commit "kept" with offset 1, and abort "dropped" with offset 2 before and after."""
    assert values(cluster, topic, config=UNCOMMITTED) == ["dropped", "kept", "dropped"]
    assert values(cluster, topic) == ["kept"]
    with cluster.consumer({"group.id": topic}) as consumer:
        assert committed(consumer, topic) == 1


SHORT_RUN = [(b"dropped", 2), (b"kept", 1), (b"dropped", 2)]


def test_librdkafka_sends_offsets_after_their_coordinator_has_left_the_metadata():
    """librdkafka then waits for the discarded broker, without any timeout, until one of its connections changes."""
    with Cluster() as cluster:
        topic, producer = cluster.topic(), transactional(cluster)
        with cluster.consumer({"group.id": topic}) as consumer:
            group = consumer.consumer_group_metadata()

        def commit_with(offset):
            begin(producer, topic, "value")
            if offset:
                producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], group, 60)
            producer.commit_transaction(60)

        commit_with(1)
        cluster.kill(cluster.leader())
        wait_for(lambda: len(producer.list_topics(timeout=10).brokers) == 2, 60, KafkaException)
        # This opens every connection that the next transaction needs.
        commit_with(None)
        thread = threading.Thread(target=commit_with, args=[2], daemon=True)
        thread.start()
        thread.join(30)
        assert not thread.is_alive(), "send_offsets_to_transaction hangs"
        with cluster.consumer({"group.id": topic}) as consumer:
            assert committed(consumer, topic) == 2


def test_kafka_python(cluster):
    topic, config = cluster.topic(), {"bootstrap_servers": cluster.bootstrap}
    producer, partition = kafka.KafkaProducer(transactional_id=topic, **config), kafka.TopicPartition(topic, 0)
    producer.init_transactions()
    for value, offset in SHORT_RUN:
        producer.begin_transaction()
        producer.send(topic, value).get(60)
        producer.send_offsets_to_transaction({partition: kafka.OffsetAndMetadata(offset, "", -1)}, topic)
        (producer.commit_transaction if value == b"kept" else producer.abort_transaction)()
    producer.close()
    check_short_run(cluster, topic)

    consumer, seen = kafka.KafkaConsumer(isolation_level="read_committed", **config), []
    consumer.assign([partition])
    consumer.seek(partition, 0)
    wait_for(lambda: seen.extend(consumer.poll(100).get(partition, [])) or consumer.position(partition) == 3, 60)
    consumer.close()
    assert [record.value for record in seen] == [b"kept"]


def test_aiokafka(cluster):
    topic, config = cluster.topic(), {"bootstrap_servers": cluster.bootstrap}
    partition, seen = aiokafka.TopicPartition(topic, 0), []

    async def work():
        async with aiokafka.AIOKafkaProducer(transactional_id=topic, **config) as producer:
            for value, offset in SHORT_RUN:
                await producer.begin_transaction()
                await producer.send_and_wait(topic, value)
                await producer.send_offsets_to_transaction({partition: offset}, topic)
                await (producer.commit_transaction if value == b"kept" else producer.abort_transaction)()
        async with aiokafka.AIOKafkaConsumer(isolation_level="read_committed", **config) as consumer:
            consumer.assign([partition])
            consumer.seek(partition, 0)
            while await consumer.position(partition) < 3:
                seen.extend((await consumer.getmany(timeout_ms=100)).get(partition, []))

    asyncio.run(asyncio.wait_for(work(), 120))
    check_short_run(cluster, topic)
    assert [record.value for record in seen] == [b"kept"]


def test_kafkajs(cluster):
    topic = cluster.topic()
    done = run("node", HERE / "kafkajs_transactions.cjs", json.dumps(list(cluster.kafka.values())), topic, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    check_short_run(cluster, topic)
