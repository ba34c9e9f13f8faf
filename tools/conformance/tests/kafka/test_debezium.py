"""Kafka Connect in distributed mode streams a PostgreSQL table with Debezium."""

import json
import shutil
import tempfile
import urllib.request
from pathlib import Path

from brokers import JAVA, Cluster, properties
from processes import Processes, address, run, wait_for

TOPIC = "shop.public.orders"


class Postgres(Processes):
    def launch(self):
        self.programs = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent
        self.host, self.port = address().split(":")
        # It refuses to run as root, and its user may have no access to this checkout.
        data = self.enter_context(tempfile.TemporaryDirectory(dir="/tmp"))
        shutil.chown(data, "postgres")
        how = {"user": "postgres", "cwd": data}
        run(self.programs / "initdb", "--no-sync", "--encoding=UTF8", data, **how)
        self.spawn("postgres", self.programs / "postgres", "-D", data, "-F", "-h", self.host, "-p", self.port,
                   "-k", data, "--wal_level=logical", "--dynamic_shared_memory_type=mmap", **how)
        self.callback(run, self.programs / "pg_ctl", "stop", "-D", data, "-m", "immediate", **how)
        wait_for(lambda: self.sql("select 1"), errors=AssertionError)

    def sql(self, statements):
        return run(self.programs / "psql", "-h", self.host, "-p", self.port, "-U", "postgres", "-c", statements)


class Worker:
    def __init__(self, cluster):
        self.url = f"http://{address()}"
        config = {"bootstrap.servers": cluster.bootstrap, "group.id": "connect", "listeners": self.url,
                  "plugin.discovery": "service_load", "offset.flush.interval.ms": 1000}
        # Connect turns this off by default, and then repeats a batch whose acknowledgement was lost.
        config["producer.enable.idempotence"] = "true"
        config |= {f"{kind}.storage.topic": f"connect-{kind}" for kind in ("config", "offset", "status")}
        for part in ("key", "value"):
            config |= {f"{part}.converter": "org.apache.kafka.connect.json.JsonConverter",
                       f"{part}.converter.schemas.enable": "false"}
        self.process = cluster.spawn("connect", JAVA, "-Dlog4j2.level=INFO",
                                     "org.apache.kafka.connect.cli.ConnectDistributed",
                                     properties(cluster.folder / "worker", config))
        wait_for(lambda: self.call("GET", "health"), 240)

    def call(self, method, path, body=None):
        assert self.process.poll() is None, "Connect has exited"
        request = urllib.request.Request(f"{self.url}/{path}", body and json.dumps(body).encode(),
                                         {"content-type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=120) as response:
            return json.load(response)


def changes(cluster):
    """The operation and the row of each record. The operation of a tombstone is None."""
    return [(message.value() and json.loads(message.value())["op"], json.loads(message.key())["id"])
            for message in cluster.read(TOPIC)]


def test_no_change_is_lost():
    with Postgres() as postgres, Cluster() as cluster:
        postgres.sql("create table orders (id int primary key, paid bool); insert into orders values (0)")
        expected = [("r", 0)]

        def change_rows():
            for row in range(len(expected), len(expected) + 50):
                postgres.sql(f"insert into orders values ({row}); update orders set paid = true where id = {row};"
                             f"delete from orders where id = {row}")
                expected.extend((operation, row) for operation in ("c", "u", "d", None))

        def streamed():
            return wait_for(lambda: expected[-1] in (found := changes(cluster)) and found, 180)

        cluster.topic(name=TOPIC)
        worker = Worker(cluster)
        worker.call("PUT", "connectors/shop/config", {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector", "plugin.name": "pgoutput",
            "database.hostname": postgres.host, "database.port": postgres.port, "database.user": "postgres",
            "database.dbname": "postgres", "topic.prefix": "shop", "poll.interval.ms": "10"})
        assert streamed() == expected

        for _ in range(2):
            leader = cluster.leader()
            change_rows()
            cluster.kill(leader)
            change_rows()
            assert streamed() == expected
            cluster.start(leader)

        # A new worker finds the connector and its position in Loggos, and takes no second snapshot.
        worker.process.terminate()
        worker.process.wait(120)
        for kind in ("config", "offset", "status"):
            cluster.wait_until_compacted(f"connect-{kind}")
        change_rows()
        Worker(cluster)
        found = streamed()
        # Debezium delivers at least once, so it may repeat its last changes.
        assert list(dict.fromkeys(found)) == expected and found.count(("r", 0)) == 1
