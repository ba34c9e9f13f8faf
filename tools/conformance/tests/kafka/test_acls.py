"""SCRAM with each client, and ACLs as confluent-kafka manages them."""

import json

import kafka
import pytest
from brokers import HERE, JAVA, Cluster, deliver, flags, properties, unique
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AdminClient,
    NewTopic,
    ResourceType,
)
from processes import run, wait_for

MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512"]


def user(cluster, *options, mechanism=MECHANISMS[1]):
    name = unique("user")
    secret = cluster.run("token", "create", name, *options).strip()
    return name, secret, {"sasl.mechanism": mechanism, "sasl.username": name, "sasl.password": secret}


def results(futures):
    return [future.result(60) for future in futures.values()]


@pytest.fixture
def fresh():
    """The programs for Java and kafkajs use fixed names, so they run only once in a cluster."""
    with Cluster(secure=True) as cluster:
        yield cluster


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_every_client_logs_in(fresh, mechanism, tmp_path):
    secure = fresh
    name, secret, login = user(secure, "--allow=admin", mechanism=mechanism)
    topic = secure.topic()
    assert deliver(secure.producer(login), topic, [{}]) == [0]
    run("kcat", *flags(secure.config | login), "-P", "-t", topic, input="kcat\n")

    producer = kafka.KafkaProducer(bootstrap_servers=secure.bootstrap, security_protocol="SASL_SSL",
                                   ssl_cafile=str(secure.ca), sasl_mechanism=mechanism,
                                   sasl_plain_username=name, sasl_plain_password=secret)
    assert producer.send(topic, b"v").get(60).offset == 2
    producer.close()

    run("node", HERE / "kafkajs.cjs", json.dumps({
        "brokers": list(secure.kafka.values()), "ssl": {"ca": secure.ca.read_text()},
        "sasl": {"mechanism": mechanism.lower(), "username": name, "password": secret}}))

    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    run(JAVA, HERE / "JavaClient.java", properties(tmp_path / "client", {
        "bootstrap.servers": secure.bootstrap, "security.protocol": "SASL_SSL", "ssl.truststore.type": "PEM",
        "ssl.truststore.location": secure.ca, "sasl.mechanism": mechanism,
        "sasl.jaas.config": f'{module} required username="{name}" password="{secret}";'}))


def test_a_wrong_password_is_reported(secure):
    errors, (_, _, login) = [], user(secure)
    producer = secure.producer(login | {"sasl.password": "wrong", "error_cb": lambda error: errors.append(error.code())})
    wait_for(lambda: producer.poll(0.1) and KafkaError._AUTHENTICATION in errors, 30)


def test_a_pipeline_runs_with_the_usual_acls(secure):
    """These are the ACLs that Kafka's own tool creates for a consumer and a transactional producer."""
    (name, _, login), source, target, group = user(secure), secure.topic(), unique("out"), unique("my group: ")
    wanted = [(ResourceType.TOPIC, source, "literal", ["read", "describe"]),
              (ResourceType.GROUP, group, "literal", ["read"]),
              (ResourceType.TOPIC, target, "prefixed", ["write", "describe", "create"]),
              (ResourceType.TRANSACTIONAL_ID, name, "prefixed", ["write", "describe"]),
              (ResourceType.BROKER, "kafka-cluster", "literal", ["idempotent_write"])]
    acls = [AclBinding(kind, resource, pattern, f"User:{name}", "*", operation, "allow")
            for kind, resource, pattern, operations in wanted for operation in operations]
    admin, own = AdminClient(secure.config), AclBindingFilter("any", None, "any", f"User:{name}", None, "any", "any")
    results(admin.create_acls(acls))
    assert set(admin.describe_acls(own).result(60)) == set(acls)

    deliver(secure.producer(), source, [{"value": b"x"}])
    limited = AdminClient(secure.config | login)
    results(limited.create_topics([NewTopic(f"{target}-1", 1)]))
    producer = secure.producer(login | {"transactional.id": f"{name}-1"})
    producer.init_transactions(60)
    with secure.consumer(login | {"group.id": group}) as consumer:
        consumer.subscribe([source])
        producer.begin_transaction()
        producer.produce(f"{target}-1", consumer.poll(60).value())
        producer.send_offsets_to_transaction(consumer.position(consumer.assignment()),
                                             consumer.consumer_group_metadata(), 60)
        producer.commit_transaction(60)
    assert [message.value() for message in secure.read(f"{target}-1")] == [b"x"]
    with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
        results(limited.delete_topics([f"{target}-1"]))
    with pytest.raises(KafkaException, match="TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
        secure.producer(login | {"transactional.id": "other"}).init_transactions(60)

    # A monitor sees the group's offsets, but cannot join it.
    watcher, _, watching = user(secure)
    results(admin.create_acls([AclBinding(kind, "*", "literal", f"User:{watcher}", "*", "describe", "allow")
                               for kind in ("topic", "group")]))
    monitor = AdminClient(secure.config | watching)
    [offsets] = results(monitor.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)]))
    assert [partition.offset for partition in offsets.topic_partitions] == [1]
    with secure.consumer(watching | {"group.id": group}) as consumer:
        consumer.subscribe([source])
        assert consumer.poll(60).error().code() == KafkaError.GROUP_AUTHORIZATION_FAILED

    [deleted] = results(admin.delete_acls([own]))
    assert (set(deleted), admin.describe_acls(own).result(60)) == (set(acls), [])
    assert not secure.producer(login).list_topics(timeout=30).topics


@pytest.mark.parametrize(("host", "permission", "cause"), [("*", "deny", "only ALLOW"), ("10.0.0.1", "allow", "host")])
def test_denials_and_hosts_are_refused(secure, host, permission, cause):
    (name, _, _), admin = user(secure), AdminClient(secure.config)
    with pytest.raises(KafkaException, match=cause):
        results(admin.create_acls([AclBinding("topic", "t", "literal", f"User:{name}", host, "read", permission)]))
