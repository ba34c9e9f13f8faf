"""Three workers consume, transform and produce in transactions, while nodes and workers are killed and paused.

Each input must be in the output exactly once, followed by its rank in its partition. Quix Streams takes that rank
from a count in its state, so its changelog must be exact too.
"""

import argparse
import random
import shutil
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from atomicity import STALL_MAX_S, Progress, inject_faults, parse_arguments
from brokers import HERE, JAVA, TOOLS, DefaultCluster
from confluent_kafka import OFFSET_BEGINNING, TopicPartition
from confluent_kafka.admin import AdminClient
from faults import RECONNECT
from processes import wait_for

PARTITIONS = range(6)
WORKERS = range(3)
WORKER_FAULT_PERIOD_S = 20


class Workers:
    def __init__(self, cluster, processor, progress, rng):
        self.cluster, self.processor, self.progress, self.rng = cluster, processor, progress, rng
        self.paused, self.processes = None, [self.start(worker) for worker in WORKERS]

    def state(self, worker):
        return self.cluster.folder / f"state-{worker}"

    def start(self, worker):
        name = f"worker-{worker}"
        commands = {"java": [JAVA, HERE / "JavaPipeline.java", self.cluster.bootstrap, name],
                    "quix": [TOOLS / "quix/bin/python", HERE / "rank_records.py", self.cluster.bootstrap, name,
                             self.state(worker)]}
        return self.cluster.spawn(name, *commands[self.processor])

    def restart_exited(self):
        """A worker exits when it is fenced."""
        for worker, process in enumerate(self.processes):
            if process.poll() is not None:
                self.progress.count("restarts of workers")
                self.processes[worker] = self.start(worker)

    def resume(self):
        if self.paused:
            self.paused.send_signal(signal.SIGCONT)
        self.paused = None

    def disturb(self, elapsed):
        """A pause outlasts the worker's session, and sometimes its transaction."""
        if elapsed % WORKER_FAULT_PERIOD_S == 0:
            self.resume()
            worker = self.rng.choice(WORKERS)
            if self.rng.random() < 0.5:
                self.paused = self.processes[worker]
                self.paused.send_signal(signal.SIGSTOP)
                self.progress.count("pauses of workers")
            else:
                self.processes[worker].kill()
                self.processes[worker].wait()
                if self.rng.random() < 0.5:
                    shutil.rmtree(self.state(worker), ignore_errors=True)
                self.progress.count("kills of workers")
        elif elapsed % WORKER_FAULT_PERIOD_S >= 10 and self.rng.random() < 0.5:
            self.resume()
        self.restart_exited()


def feed(cluster, stop):
    """Returns the number of records in each partition."""
    producer, count, errors = cluster.producer(RECONNECT | {"message.timeout.ms": 0}), 0, []
    while not stop.wait(0.05):
        for partition in PARTITIONS:
            producer.produce("input", f"{partition}:{count}", str(partition), partition,
                             on_delivery=lambda error, _: error and errors.append(error))
        count += 1
        producer.poll(0)
    assert (producer.flush(STALL_MAX_S), errors) == (0, [])
    return count


def watch(cluster, progress, seen, stop):
    for partition in PARTITIONS:
        progress.advance(f"input {partition}")
    with cluster.consumer(RECONNECT) as consumer:
        consumer.assign([TopicPartition("output", partition, OFFSET_BEGINNING) for partition in PARTITIONS])
        while not stop.is_set():
            for message in consumer.consume(1000, 0.1):
                assert not message.error(), message.error()
                value, rank = message.value().decode().split()
                partition, number = map(int, value.split(":"))
                assert value not in seen, f"{value} was transformed twice"
                assert int(rank) == number + 1, f"{value} has rank {rank}"
                seen.add(value)
                progress.count("outputs")
                progress.advance(f"input {partition}")


def describe(cluster):
    """Prints what tells a stalled worker from a stalled transaction."""
    admin = AdminClient(cluster.config)
    group = admin.describe_consumer_groups(["pipeline"])["pipeline"].result(60)
    print(group.state, [[(it.topic, it.partition) for it in of.assignment.topic_partitions] for of in group.members])
    for level in ("read_uncommitted", "read_committed"):
        with cluster.consumer({"group.id": "pipeline", "isolation.level": level}) as consumer:
            for topic in admin.list_topics(timeout=60).topics:
                ends = [consumer.get_watermark_offsets(TopicPartition(topic, index), 10)[1] for index in PARTITIONS]
                print(f"{level} ends of {topic}: {ends}")
            found = consumer.committed([TopicPartition("input", index) for index in PARTITIONS], 10)
            print(f"{level} offsets of the group: {[it.offset for it in found]}")


def describe_ranks(cluster):
    """Prints the outputs around each partition's first wrong rank, which tell a lost input from a stale state."""
    values = [message.value().decode() for index in PARTITIONS for message in cluster.read("output", index)]
    outputs = sorted(tuple(map(int, value.replace(":", " ").split())) for value in values)
    for partition in PARTITIONS:
        ranks = [(number, rank) for of, number, rank in outputs if of == partition]
        if wrong := [index for index, (number, rank) in enumerate(ranks) if rank != number + 1]:
            print(f"numbers and ranks of input {partition}: {ranks[max(wrong[0] - 3, 0):wrong[0] + 3]}")


def run_pipeline(cluster, workers, progress, seconds, rng):
    """Returns the number of records in each partition of the input, once the output has them all."""
    def is_complete():
        workers.restart_exited()
        return watching.done() or len(seen) >= count * len(PARTITIONS)

    seen, stop_feeding, stop = set(), threading.Event(), threading.Event()
    with ThreadPoolExecutor(2) as pool:
        feeding, watching = pool.submit(feed, cluster, stop_feeding), pool.submit(watch, cluster, progress, seen, stop)
        try:
            wait_for(lambda: seen or watching.done())
            inject_faults(cluster, progress, seconds, rng, [feeding, watching], workers.disturb)
            workers.resume()
            stop_feeding.set()
            count = feeding.result()
            wait_for(is_complete, STALL_MAX_S)
        except AssertionError:
            describe(cluster)
            describe_ranks(cluster)
            raise
        finally:
            stop_feeding.set()
            stop.set()
            print(progress)
            watching.result()
    return count


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--processor", choices=["java", "quix"], default="java",
                        help="Java's client, or Quix Streams on librdkafka (default: java)")
    args = parse_arguments(parser)
    with DefaultCluster(groups=args.groups) as cluster:
        for topic in ("input", "output"):
            cluster.topic(len(PARTITIONS), topic)
        progress, rng = Progress(), random.Random(args.seed)
        count = run_pipeline(cluster, Workers(cluster, args.processor, progress, rng), progress, args.seconds, rng)
        with cluster.consumer({"group.id": "pipeline"}) as consumer:
            offsets = consumer.committed([TopicPartition("input", partition) for partition in PARTITIONS], STALL_MAX_S)
        assert [found.offset for found in offsets] == [count] * len(PARTITIONS), (count, offsets)
        output = Counter(message.value().decode() for index in PARTITIONS for message in cluster.read("output", index))
        expected = Counter(f"{partition}:{number} {number + 1}" for partition in PARTITIONS for number in range(count))
        assert output == expected, f"missing: {list(expected - output)[:9]}, extra: {list(output - expected)[:9]}"
        cluster.assert_running()
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
