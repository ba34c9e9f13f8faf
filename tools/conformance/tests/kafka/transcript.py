"""Sends the requests of one scenario to one cluster, and records the normalised answers."""

import time

import batches
import kafka.errors
from codec import SCHEMAS, Connection, find, text
from confluent_kafka import KafkaError as Error
from processes import wait_for

FETCH_BY_NAME = 12
# Free text, timing and the cluster's layout, in which two Kafka clusters differ as well.
IGNORED = {"errorMessage", "batchIndexErrorMessage", "documentation", "throttleTimeMs", "brokers", "clusterId",
           "controllerId", "leaderId", "replicaNodes", "isrNodes", "currentLeader", "nodeEndpoints", "clientHost"}
# The broker chooses these values, so only their presence counts.
CHOSEN = {"topicId", "memberId", "leader", "leaderEpoch", "logAppendTimeMs", "producerId"}
ABSENT = (None, -1, "", "A" * 22)
SORT_KEYS = ("name", "topic", "groupId", "partitionIndex", "index")
RETRIED = {Error.COORDINATOR_LOAD_IN_PROGRESS, Error.COORDINATOR_NOT_AVAILABLE, Error.NOT_COORDINATOR,
           Error.NOT_LEADER_FOR_PARTITION, Error.LEADER_NOT_AVAILABLE}
# Kafka's controller answers these before its brokers have applied them.
CHANGES = {"CreateTopics", "DeleteTopics", "CreatePartitions", "AlterConfigs", "IncrementalAlterConfigs"}
PROPAGATION_S = 0.2


def normalise(value, field=None):
    if field == "errorCode":
        return kafka.errors.kafka_errors[value].message if value in kafka.errors.kafka_errors else value
    if field in CHOSEN:
        return value if value in ABSENT else "present"
    if field == "configs" and value:
        return {config["name"]: normalise(config) for config in value}
    if isinstance(value, dict):
        return {name: normalise(item, name) for name, item in value.items() if name not in IGNORED}
    if isinstance(value, list) and all(isinstance(item, dict) for item in value):
        return sorted(map(normalise, value), key=lambda item: [str(item.get(key)) for key in SORT_KEYS])
    return value


def at(topic, partitions):
    """A topic and the fields of its partitions, under every name that a request has for them."""
    items = [{"index": index, "partition": index, "partitionIndex": index, **fields}
             for index, fields in partitions.items()]
    topics = [{"name": topic, "topic": topic, "partitions": items, "partitionData": items,
               "partitionIndexes": list(partitions)}]
    return {"topics": topics, "topicData": topics}


def versions(java, address):
    """The lowest and the highest version of each request that a broker serves."""
    connection, names = Connection(java, address), {schema["apiKey"]: name for name, schema in SCHEMAS.items()}
    with connection.stream:
        connection.send("ApiVersions", 0)
        return {names[api["apiKey"]]: (api["minVersion"], api["maxVersion"])
                for api in connection.receive()["apiKeys"] if api["apiKey"] in names}


class Transcript:
    """The names of all its topics and groups begin with `name`, and it changes no others."""

    def __init__(self, java, address, name, versions_max):
        self.versions_max = versions_max
        self.java, self.name, self.answers, self.connection = java, name, {}, None
        self.connect(address)

    def connect(self, address):
        if self.connection:
            self.connection.stream.close()
        self.address, self.connection = address, Connection(self.java, address)

    def call(self, label, api, version=None, **values):
        """Retries as a client does. Records the answer, unless the label is None."""
        deadline = time.monotonic() + 15
        version = self.versions_max[api] if version is None else min(version, self.versions_max[api])
        while True:
            self.connection.send(api, version, **{"timeoutMs": 30_000, "replicaId": -1} | values)
            answer = self.receive()
            errors = find(answer, "errorCode")
            if RETRIED.isdisjoint(errors) or time.monotonic() > deadline:
                break
            time.sleep(0.1)
        if api in CHANGES and 0 in errors:
            time.sleep(PROPAGATION_S)
        if label is not None:
            assert f"{label}: {api}" not in self.answers, label
            self.answers[f"{label}: {api}"] = normalise(answer)
        return answer

    def receive(self):
        try:
            if self.connection.stream.peek(1):
                return self.connection.receive(batches=True)
        except ConnectionResetError:
            pass
        self.connect(self.address)
        return "disconnected"

    def topic(self, suffix="", partitions=1, settings=None):
        """Creates a topic whose partitions have one leader, and connects to that broker."""
        name, brokers = self.name + suffix, self.call(None, "Metadata")["brokers"]
        replicas = [brokers[0]["nodeId"]]
        # Kafka would otherwise delete the records for their old timestamps.
        settings = {"retention.ms": "-1"} | (settings or {})
        created = self.call(None, "CreateTopics", topics=[{
            "name": name, "numPartitions": -1, "replicationFactor": -1,
            "assignments": [{"partitionIndex": index, "brokerIds": replicas} for index in range(partitions)],
            "configs": [{"name": key, "value": value} for key, value in settings.items()]}])
        assert find(created, "errorCode") == [0], created
        leaders = wait_for(lambda: find(self.metadata(None, name), "leaderId"), 30)
        [leader] = (broker for broker in brokers if broker["nodeId"] == leaders[0])
        self.connect("{host}:{port}".format(**leader))
        return name

    def connect_to_coordinator(self):
        found = self.call(None, "FindCoordinator", 3, key=self.name)
        self.connect("{host}:{port}".format(**found))

    def metadata(self, label, topic):
        return self.call(label, "Metadata", topics=[{"name": topic}], allowAutoTopicCreation=False)

    def batch(self, *args, **fields):
        return batches.build(self.java, *args, **fields)

    def produce(self, label, topic, batch, partition=0, acks=-1, **values):
        self.call(label, "Produce", **at(topic, {partition: {"records": text(batch)}}), acks=acks, **values)

    def fetch(self, label, topic, offset=0, partitions=(0,), limit=1 << 20, version=FETCH_BY_NAME, **values):
        fields = {"fetchOffset": offset, "partitionMaxBytes": limit}
        self.call(label, "Fetch", version, **at(topic, dict.fromkeys(partitions, fields)), **values)

    def search(self, label, topic, timestamp, partition=0, **values):
        self.call(label, "ListOffsets", **at(topic, {partition: {"timestamp": timestamp}}), **values)

    def close(self):
        names = find(self.call(None, "Metadata", topics=None), "name")
        self.call(None, "DeleteTopics", 5, topicNames=[name for name in names if name.startswith(self.name)])
        self.connection.stream.close()
