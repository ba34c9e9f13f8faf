"""Three nodes that serve Kafka's protocol, and clients for them."""

import json
import os
import shutil
import time
import uuid
from pathlib import Path

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from processes import PROGRAM, Processes, address, run, wait_for

HERE = Path(__file__).parent
TOOLS = Path(os.environ["KAFKA_TOOLS"])
LOGS = Path(os.environ["KAFKA_LOGS"])
JAVA = HERE / "bin/kafka-run-class.sh"
NODES = (1, 2, 3)


def unique(prefix):
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def zone_of(node):
    """librdkafka's suite expects these names."""
    return f"RACK{node}"


def flags(config):
    """librdkafka's settings, as its programs take them."""
    return [f"-X{name}={value}" for name, value in config.items()]


def properties(path, config):
    path.write_text("".join(f"{name}={value}\n" for name, value in config.items()))
    return path


def java_config(cluster):
    """The settings with which Java's client connects."""
    config = {"bootstrap.servers": cluster.bootstrap}
    if cluster.secure:
        login = f'required username="test" password="{cluster.token.read_text()}";'
        config |= {"security.protocol": "SASL_SSL", "ssl.truststore.type": "PEM",
                   "ssl.truststore.location": cluster.ca, "sasl.mechanism": "PLAIN",
                   "sasl.jaas.config": f"org.apache.kafka.common.security.plain.PlainLoginModule {login}"}
    return config


def deliver(producer, topic, records):
    """Produces the records to partition 0 unless they name another. Returns the offset or error of each."""
    outcomes = []
    for record in records:
        producer.produce(topic, **{"partition": 0, **record},
                         on_delivery=lambda error, message: outcomes.append(error or message.offset()))
    assert producer.flush(60) == 0
    return outcomes


class Brokers(Processes):
    """Clients of the brokers in `config`, which a subclass starts."""

    def producer(self, config=None):
        return Producer(self.config | {"enable.idempotence": True} | (config or {}))

    def consumer(self, config=None):
        defaults = {"group.id": unique("group"), "auto.offset.reset": "earliest", "enable.auto.commit": False,
                    "check.crcs": True, "fetch.queue.backoff.ms": 10}
        return Consumer(self.config | defaults | (config or {}))

    def topic(self, partitions=1, name=None):
        name, admin = name or unique("topic"), AdminClient(self.config)
        admin.create_topics([NewTopic(name, partitions)])[name].result()
        return name

    def configure_group(self, group, settings):
        operation = AlterConfigOpType.SET
        entries = [ConfigEntry(name, str(value), incremental_operation=operation) for name, value in settings.items()]
        admin, resource = AdminClient(self.config), ConfigResource("group", group, incremental_configs=entries)
        admin.incremental_alter_configs([resource])[resource].result(60)

    def read(self, topic, partition=0, config=None):
        """All records of a partition."""
        records, deadline = [], time.monotonic() + 120
        with self.consumer({"enable.partition.eof": True, "fetch.wait.max.ms": 10} | (config or {})) as consumer:
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
            while time.monotonic() < deadline:
                if (message := consumer.poll(1)) is None:
                    continue
                if not message.error():
                    records.append(message)
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    return records
                else:
                    raise KafkaException(message.error())
        raise AssertionError(f"{topic} [{partition}] stalls after {len(records)} records")


class Cluster(Brokers):
    """With `secure`, it requires TLS and tokens, and `config` has the root token."""

    # These leave the processor to the clients, and avoid needless elections on a busy host.
    TUNING = ("--busy-poll=0", "--heartbeat-interval=250", "--election-timeout=2500")
    PREALLOCATION = ("--preallocate-bytes=0",)

    def __init__(self, *serve_flags, secure=False, groups=1, has_zones=False, program=PROGRAM):
        super().__init__()
        self.program, self.has_zones = program, has_zones
        self.native, self.kafka, self.http = ({node: address() for node in NODES} for _ in range(3))
        self.serve_flags, self.secure, self.groups, self.processes = serve_flags, secure, groups, {}
        self.bootstrap = ",".join(self.kafka.values())
        self.config = {"bootstrap.servers": self.bootstrap, "log_level": 2}

    def launch(self):
        self.ca, self.token = self.folder / "ca.pem", self.folder / "root.token"
        if self.secure:
            self.make_credentials()
        members = ",".join(f"{node}={at}" for node, at in self.native.items())
        for node in NODES:
            run(self.program, "format", f"--data={self.folder}/node-{node}", "--cluster=test", f"--node={node}",
                f"--members={members}", f"--groups={self.groups}")
            self.start(node)
        self.run("init")
        admin = AdminClient(self.config)
        wait_for(lambda: len(admin.list_topics(timeout=10).brokers) == len(NODES), 60, KafkaException)

    def make_credentials(self):
        for kind in ["ca --cluster test", "client app", *(f"node {node} --host 127.0.0.1" for node in NODES)]:
            run(self.program, "cert", *kind.split(), "--dir", self.folder)
        self.token.touch(0o600)
        self.token.write_text(run(self.program, "token", "generate").stdout.strip())
        self.config |= {"security.protocol": "sasl_ssl", "ssl.ca.location": str(self.ca), "sasl.mechanism": "PLAIN",
                        "sasl.username": "test", "sasl.password": self.token.read_text()}

    def start(self, node):
        stem = self.folder / f"node-{node}"
        tls = [f"--tls-ca={self.ca}", f"--tls-cert={stem}.pem", f"--tls-key={stem}.key",
               f"--root-token-file={self.token}"]
        self.processes[node] = self.spawn(
            node, self.program, "serve", f"--data={stem}", *self.PREALLOCATION, f"--kafka={self.kafka[node]}",
            f"--http={self.http[node]}", *self.TUNING, *self.serve_flags, *tls * self.secure,
            *[f"--zone={zone_of(node)}"] * self.has_zones)

    def assert_running(self):
        ended = {node: process.poll() for node, process in self.processes.items() if process.poll() is not None}
        assert not ended, f"these nodes have exited: {ended}"

    def kill(self, node):
        self.assert_running()
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def show_logs(self, failure, *_):
        super().show_logs(failure)
        LOGS.mkdir(exist_ok=True)
        for log in self.folder.glob("*.log") if failure else []:
            shutil.copy(log, LOGS)

    def run(self, *args, **how):
        tls = [f"--tls-ca={self.ca}", f"--token-file={self.token}"]
        return run(self.program, *args, "--target", ",".join(self.native.values()), "--timeout=60",
                   *tls * self.secure, **how).stdout

    def wait_until_compacted(self, topic):
        """Has all records of a compacted topic cleaned, however few are new."""
        self.run("kafka", "topics", "set", topic, "max.compaction.lag.ms=1")
        logs = map(json.loads, self.run("log", "list", "--json").splitlines())
        for name in [log["name"] for log in logs if log["name"].startswith(f"kafka/{topic}/") and log["tail"]]:
            wait_for(lambda name=name: (log := self.show(name))["compaction"]["cleaned"] == log["tail"], 600)

    def show(self, log):
        return json.loads(self.run("log", "show", log, "--json"))

    def leader(self):
        return wait_for(lambda: json.loads(self.run("status", "--json"))["leader"])


class DefaultCluster(Cluster):
    """Its nodes have the default timing."""

    TUNING = ()
