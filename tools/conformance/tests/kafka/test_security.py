"""TLS, SASL PLAIN, and the scopes and limits of tokens, as confluent-kafka sees them."""

import time

import pytest
from brokers import deliver, unique
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
from processes import wait_for


def token(cluster, *flags):
    return {"sasl.password": cluster.run("token", "create", unique("token"), *flags).strip()}


def test_a_wrong_password_is_reported(secure):
    errors = []
    producer = secure.producer({"sasl.password": "wrong", "error_cb": lambda error: errors.append(error.code())})
    wait_for(lambda: producer.poll(0.1) and KafkaError._AUTHENTICATION in errors, 30)


@pytest.mark.parametrize("protocol", ["plaintext", "sasl_plaintext", "ssl"])
def test_both_tls_and_a_token_are_required(secure, protocol):
    with pytest.raises(KafkaException):
        secure.producer({"security.protocol": protocol}).list_topics(timeout=2)


def test_scopes_limit_topics(secure):
    mine, other = secure.topic(), secure.topic()
    writer, reader = (token(secure, f"--allow={action}", f"--log=kafka/{mine}/*") for action in ("append", "read"))
    assert deliver(secure.producer(writer), mine, [{}]) == [0]
    for config, topic in [(writer, other), (reader, mine)]:
        [error] = deliver(secure.producer(config | {"enable.idempotence": False}), topic, [{}])
        assert error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert list(secure.producer(reader).list_topics(timeout=30).topics) == [mine]

    admin = AdminClient(secure.config | writer)
    for results in [admin.delete_topics([mine]), admin.create_topics([NewTopic(unique("topic"))]),
                    admin.create_partitions([NewPartitions(mine, 2)]),
                    admin.delete_records([TopicPartition(mine, 0, 1)])]:
        with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
            next(iter(results.values())).result(60)
    assert (len(secure.read(mine)), len(secure.read(other))) == (1, 0)


def test_scopes_limit_consumers(secure):
    mine, other = secure.topic(), secure.topic()
    deliver(secure.producer(), mine, [{}])
    reader = token(secure, "--allow=read", f"--log=kafka/{mine}/*", f"--log=kafka-groups/{mine}")
    for group, topic, code in [(mine, mine, None), (other, mine, KafkaError.GROUP_AUTHORIZATION_FAILED),
                               (mine, other, KafkaError.TOPIC_AUTHORIZATION_FAILED)]:
        with secure.consumer(reader | {"group.id": group}) as consumer:
            consumer.subscribe([topic])
            error = consumer.poll(60).error()
            assert (error and error.code()) == code


def test_limits_delay_a_client(secure):
    """Each direction takes eight seconds at this rate, less a burst of one and the last request."""
    topic = secure.topic()
    limited = token(secure, "--allow=append,read", "--log=kafka*", "--limit-write-bytes-per-s=50000",
                    "--limit-read-bytes-per-s=50000")
    began = time.monotonic()
    producer = secure.producer(limited | {"batch.num.messages": 1})
    assert deliver(producer, topic, [{"value": b"x" * 10_000}] * 40) == list(range(40))
    produced = time.monotonic()
    assert len(secure.read(topic, config=limited | {"max.partition.fetch.bytes": 20_000})) == 40
    assert produced - began > 5 and time.monotonic() - produced > 5
