"""Brokers of Apache Kafka, from the distribution in KAFKA_HOME."""

import os
from pathlib import Path

from brokers import NODES, Brokers, properties
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from processes import address, run, wait_for

CLUSTER_ID = "bG9nZ29zLWNvbXBhcmlzbw"


class Apache(Brokers):
    """Each process is a broker and a KRaft controller on loopback. As by default, no append is flushed."""

    def __init__(self, nodes=NODES, settings=None):
        super().__init__()
        self.scripts = Path(os.environ.get("KAFKA_HOME", "")) / "bin"
        if not (self.scripts / "kafka-server-start.sh").exists():
            raise SystemExit("set KAFKA_HOME to the folder of an Apache Kafka distribution")
        self.kafka, self.controllers = ({node: address() for node in nodes} for _ in range(2))
        self.settings, self.processes = settings or {}, {}
        self.config = {"bootstrap.servers": ",".join(self.kafka.values()), "log_level": 2}

    def launch(self):
        count = len(self.kafka)
        for node, listener in self.kafka.items():
            file = properties(self.folder / f"{node}.properties", {
                "process.roles": "broker,controller",
                "node.id": node,
                "controller.quorum.voters": ",".join(f"{voter}@{at}" for voter, at in self.controllers.items()),
                "controller.listener.names": "CONTROLLER",
                "listeners": f"PLAINTEXT://{listener},CONTROLLER://{self.controllers[node]}",
                "log.dirs": self.folder / f"node-{node}",
                "default.replication.factor": count,
                "offsets.topic.replication.factor": count,
            } | self.settings)
            run(self.scripts / "kafka-storage.sh", "format", "-t", CLUSTER_ID, "-c", file, env=self.environment(node))
        for node in self.kafka:
            self.start(node)
        admin = AdminClient(self.config)
        wait_for(lambda: len(admin.list_topics(timeout=10).brokers) == count, 180, KafkaException)

    def environment(self, node):
        # The scripts' default options for JMX open a port on every interface. A compiler thread that
        # ended would take its CPU time with it.
        return os.environ | {"LOG_DIR": str(self.folder / f"logs-{node}"), "KAFKA_JMX_OPTS": "-XX:-UsePerfData",
                             "KAFKA_OPTS": f"-XX:-UseDynamicNumberOfCompilerThreads -Djava.io.tmpdir={self.folder}"}

    def start(self, node):
        self.processes[node] = self.spawn(node, self.scripts / "kafka-server-start.sh",
                                          self.folder / f"{node}.properties", env=self.environment(node))
