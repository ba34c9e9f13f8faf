"""Consumers that outlive a restore, which gives the offsets that they have read to new records."""

import shutil

import kafka
from brokers import NODES, Cluster, deliver
from confluent_kafka import TopicPartition
from processes import wait_for


class Reader:
    """A consumer of confluent-kafka that remembers its values and errors."""

    def __init__(self, cluster, topic, config):
        self.values, self.errors, self.partitions = [], [], [TopicPartition(topic, 0, 0)]
        self.consumer = cluster.consumer(config)
        self.consumer.assign(self.partitions)

    def poll(self):
        for message in self.consumer.consume(1000, 0.1):
            if message.error():
                self.errors.append(message.error().str())
            else:
                self.values.append(message.value())
        return self.values


def test_consumers_go_back_to_the_first_reused_offset(tmp_path):
    # Otherwise kafka-python would create its topic in the new cluster before the restore.
    with Cluster("--kafka-no-auto-create") as cluster:
        topic = cluster.topic()

        def produce(tag, count):
            values = [f"{tag}{number}".encode() for number in range(count)]
            deliver(cluster.producer(), topic, [{"value": value} for value in values])
            return values

        old = produce("saved", 10)
        cluster.run("backup", "--to", tmp_path / "set")
        old += produce("lost", 10)
        readers = [Reader(cluster, topic, {"auto.offset.reset": reset}) for reset in ("latest", "error")]
        for reader in readers:
            wait_for(lambda reader=reader: reader.poll() == old, 60)
            reader.consumer.pause(reader.partitions)
        python = kafka.KafkaConsumer(bootstrap_servers=cluster.bootstrap, auto_offset_reset="latest")
        python.assign([kafka.TopicPartition(topic, 0)])
        python.seek_to_beginning()
        seen = []

        def poll_python():
            seen.extend(record.value for records in python.poll(100).values() for record in records)
            return seen

        wait_for(lambda: poll_python() == old, 60)

        for node in NODES:
            cluster.kill(node)
            shutil.rmtree(cluster.folder / f"node-{node}")
        cluster.launch()
        cluster.run("restore", "--from", tmp_path / "set")
        new = produce("new", 15)
        for reader in readers:
            reader.consumer.resume(reader.partitions)
        resetting, strict = readers
        wait_for(lambda: resetting.poll() == old + new, 60)
        wait_for(lambda: strict.poll() and any("truncation" in error for error in strict.errors), 60)
        assert strict.values == old
        wait_for(lambda: poll_python() == old + new, 60)
        python.close()
        for reader in readers:
            reader.consumer.close()
