"""Measures the Kafka API against two ceilings: native batches, and librdkafka's own mock broker.

The sides of a comparison run in turn. Each figure is the median of the rounds, followed by their range.
"""

import argparse
import ctypes
import json
import re
import shlex
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from brokers import TOOLS, Brokers, DefaultCluster, flags, unique
from codec import Codec, Connection, batch, find
from processes import PROGRAM, address, run

# The mock broker keeps 5 MiB of each partition, so a consumer needs many of them.
PARTITION_MB = 4
LOCKSTEP = "native in lockstep"


class Mock(Brokers):
    """librdkafka's mock broker, on a thread of this process. It neither replicates nor stores."""

    def call(self, function, *args):
        function = self.library[f"rd_kafka_{function}"]
        function.restype = ctypes.c_void_p
        return ctypes.c_void_p(function(*args))

    def launch(self):
        self.library = ctypes.CDLL(TOOLS / "librdkafka/src/librdkafka.so")
        config, no_message = self.call("conf_new"), (None, ctypes.c_size_t(0))
        self.call("conf_set", config, b"log_level", b"2", *no_message)
        client = self.call("new", 0, config, *no_message)
        self.callback(self.call, "destroy", client)
        self.mock = self.call("mock_cluster_new", client, 1)
        self.callback(self.call, "mock_cluster_destroy", self.mock)
        self.config = {"bootstrap.servers": ctypes.string_at(self.call("mock_cluster_bootstraps", self.mock)).decode()}

    def topic(self, partitions=1):
        name = unique("topic")
        self.call("mock_topic_create", self.mock, name.encode(), partitions, 1)
        return name


class Peer(Brokers):
    """Another broker."""

    def __init__(self, command):
        super().__init__()
        self.config = {"bootstrap.servers": address(), "log_level": 2}
        self.command = shlex.split(command.format(address=self.config["bootstrap.servers"]))

    def launch(self):
        self.spawn("peer", *self.command, cwd=self.folder)


def sides(args):
    return {"kafka": DefaultCluster(), "mock": Mock()} | ({"peer": Peer(args.peer)} if args.peer else {})


def batch_records(size):
    """Nearly librdkafka's default batch of 1 MB."""
    return 950_000 // (size + 10)


def performance(brokers, topic, config, *arguments):
    """Runs rdkafka_performance, and returns the rows of its table."""
    # A producer's exit code counts pending statistics as lost records, so `produce` counts the deliveries.
    output = run(TOOLS / "librdkafka/examples/rdkafka_performance", "-u", "-i50", "-t", topic,
                 *flags(brokers.config | config), *arguments, check="-P" not in arguments).stdout
    header, *rows = (line.replace("|", " ").split() for line in output.splitlines() if line.startswith("|"))
    return [dict(zip(header, map(float, row))) for row in rows]


def produce(brokers, topic, size, count, config, *arguments):
    config = {"acks": "all", "enable.idempotence": "true", "batch.num.messages": batch_records(size)} | config
    rows = performance(brokers, topic, config, "-P", "-s", size, "-c", count, *arguments)
    assert rows[-1]["dr"] == count, rows[-1]
    return rows


def bench(cluster, size, records, inflight, *arguments, protocol="native"):
    targets = cluster.native if protocol == "native" else cluster.kafka
    report = json.loads(run(PROGRAM, "bench", "--json", "--target", ",".join(targets.values()), "--connections=1",
                            f"--protocol={protocol}", f"--record-bytes={size}", f"--records-per-append={records}",
                            f"--inflight={inflight}", *arguments).stdout)
    assert not any(find(report, "failed") + find(report, "unknown")), report
    return report


def producing(args, size):
    """Full batches. Each run has a new cluster.

    With idempotence, librdkafka keeps only one batch of a partition in flight, and spins while it waits.
    The native ceiling has five in flight, so native batches are also measured in lockstep.
    """
    count = args.megabytes * batch_records(size)
    for _ in range(args.rounds):
        rates = {}
        for name, brokers in sides(args).items():
            with brokers:
                rows = produce(brokers, brokers.topic(args.partitions), size, count, {"linger.ms": 20},
                               *["-p0"] * (args.partitions == 1))
            # Connecting and waiting for a producer id take up to a second, which does not count.
            first, last = next(row for row in rows if row["dr"]), rows[-1]
            assert last["dr"] > first["dr"], "the run is too short to measure: raise --megabytes"
            rates[name] = 1000 * (last["dr"] - first["dr"]) / (last["elapsed"] - first["elapsed"])
        for name, depth in {"native": 5, LOCKSTEP: 1}.items():
            with DefaultCluster() as cluster:
                report = bench(cluster, size, batch_records(size), depth * args.partitions, "--warmup=0.1",
                               f"--duration={min(count / rates['kafka'], 3):.1f}")
            rates[name] = report["appends"]["records_per_s"]
        yield rates


def consuming(args, size):
    """Native reads fetch batches of the same size, from as many logs with as much data."""
    partitions, records = args.megabytes // PARTITION_MB, batch_records(size)
    count = partitions * PARTITION_MB * records
    fill = {"sticky.partitioning.linger.ms": 0, "queue.buffering.max.messages": count}
    # By default the consumer rests for a second whenever its queue is full. Its clock starts after the
    # first response, which therefore must be a small part of the whole.
    fetch = {"fetch.queue.backoff.ms": 1, "fetch.wait.max.ms": 10, "fetch.max.bytes": 8 << 20}
    with ExitStack() as stack:
        brokers = {name: stack.enter_context(side) for name, side in sides(args).items()}
        topics = {name: side.topic(partitions) for name, side in brokers.items()}
        for name, side in brokers.items():
            produce(side, topics[name], size, count, fill)
        native, logs, stored = stack.enter_context(DefaultCluster()), f"--logs={partitions}", 0
        while stored < count:
            stored += records * bench(native, size, records, 5, logs, "--warmup=0", "--duration=1")["appends"]["ok"]
        for _ in range(args.rounds):
            rates = {name: performance(side, topics[name], fetch, "-C", "-c", count,
                                       *(f"-p{partition}" for partition in range(partitions)))[-1]["m/s"]
                     for name, side in brokers.items()}
            report = bench(native, size, records, 8, logs, "--append-percent=0", "--warmup=0.1", "--duration=1")
            yield rates | {"native": report["reads"]["records_per_s"]}


def lone_produce_us(brokers, size):
    samples = brokers.folder / "latencies"
    produce(brokers, brokers.topic(), size, 1500, {"linger.ms": 0, "queue.buffering.max.messages": 1},
            "-p0", "-l", "-A", samples)
    # A queue of one makes a closed loop. A record is stamped when its predecessor enters the queue, so
    # each sample spans two round trips.
    return median(map(int, samples.read_text().split())) / 2


def latency(args, size):
    with ExitStack() as stack:
        brokers = {name: stack.enter_context(side) for name, side in sides(args).items()}
        for _ in range(args.rounds):
            times = {name: lone_produce_us(side, size) for name, side in brokers.items()}
            for name, protocol in {"native": "native", "bench --protocol kafka": "kafka"}.items():
                report = bench(brokers["kafka"], size, 1, 1, "--warmup=0.2", "--duration=1", protocol=protocol)
                times[name] = report["appends"]["latency_us"]["p50"]
            yield times


def memory_mb(cluster, field):
    statuses = {node: Path(f"/proc/{process.pid}/status").read_text() for node, process in cluster.processes.items()}
    return {node: int(re.search(rf"{field}:\s*(\d+)", status)[1]) * 1024 / 1e6 for node, status in statuses.items()}


def memory():
    """1,000 connections to the leader each produce to ten partitions, fetch them, and wait in a long poll."""
    def exchange(api, version, fields, records, **request):
        """Repeats the request on each connection until it succeeds with so many records."""
        due, deadline = dict(enumerate(connections)), time.monotonic() + 120
        while due:
            assert time.monotonic() < deadline, f"{api} keeps failing on {len(due)} connections"
            for index, connection in due.items():
                name, first = topics[index // 10], index % 10 * 10
                partitions = [{"index": at, "partition": at, **fields} for at in range(first, first + 10)]
                connection.send(api, version, topics=[{"topic": name, "partitions": partitions}],
                                topicData=[{"name": name, "partitionData": partitions}], **request)
            for index in list(due):
                response = due[index].receive()
                if not any(find(response, "errorCode")) and sum(map(bool, find(response, "records"))) >= records:
                    del due[index]

    with DefaultCluster() as cluster, Codec() as codec:
        time.sleep(1)
        idle, leader = memory_mb(cluster, "VmRSS"), cluster.leader()
        topics = [cluster.topic(100) for _ in range(100)]
        connections = [Connection(codec, cluster.kafka[leader]) for _ in range(1000)]
        for offset in range(2):
            exchange("Produce", 9, {"records": batch(b"x" * 100)}, 0, acks=-1, timeoutMs=30_000)
            for start, records in [(offset, 10), (offset + 1, 0)]:
                fields = {"fetchOffset": start, "partitionMaxBytes": 1 << 20}
                exchange("Fetch", 12, fields, records, maxWaitMs=3000, minBytes=1)
        print("memory with 10,000 partitions and 1,000 connections, MB")
        for node, peak in memory_mb(cluster, "VmHWM").items():
            role = "leader" if node == leader else "follower"
            print(f"  {role:24}{peak - idle[node]:.0f} more at the peak than the {idle[node]:.0f} when idle")


def show(name, values, digits=0):
    print(f"  {name:24}{median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})")


def main():
    comparisons = {"produce": (producing, "records/s", ["native", "mock"]),
                   "consume": (consuming, "records/s", ["native", "mock"]),
                   "latency": (latency, "p50 in us", ["native"])}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=[*comparisons, "memory"], default=[*comparisons, "memory"])
    parser.add_argument("--sizes", nargs="+", type=int, default=[100, 1024], help="bytes of a record")
    parser.add_argument("--partitions", type=int, default=1, help="that a producer writes to (default: 1)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--megabytes", type=int, default=400, help="data of each run (default: 400)")
    parser.add_argument("--peer", metavar="COMMAND", help="also measure the broker that this starts at {address}")
    args = parser.parse_args()
    for case, (measure, unit, ceilings) in comparisons.items():
        for size in args.sizes if case in args.cases else []:
            rounds = list(measure(args, size))
            print(f"{case} at {size} B, {unit}")
            for name in rounds[0]:
                show(name, [figures[name] for figures in rounds])
            show("ratio", [figures["kafka"] / min(map(figures.get, ceilings)) for figures in rounds], 2)
            if LOCKSTEP in rounds[0]:
                show("ratio in lockstep", [of["kafka"] / min(of["mock"], of[LOCKSTEP]) for of in rounds], 2)
    if "memory" in args.cases:
        memory()


if __name__ == "__main__":
    main()
