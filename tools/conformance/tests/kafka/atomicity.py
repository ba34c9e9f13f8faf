"""Transactional producers and read_committed consumers, while a node is killed or paused every 5 seconds.

Half of the producers are Java's, with the newer protocol, and half are librdkafka's, with the older one. They commit,
abort, get fenced and abandon transactions. anomalies.py then checks the history.
"""

import argparse
import itertools
import random
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from anomalies import ABORTED, COMMITTED, UNKNOWN, Transaction, anomalies
from brokers import HERE, JAVA, DefaultCluster, unique
from confluent_kafka import OFFSET_BEGINNING, KafkaException, TopicPartition
from faults import FAULT_PERIOD_S, RECONNECT, inject_fault
from processes import wait_for

TOPIC = "atomicity"
PARTITIONS = range(12)
TIMEOUT_MS = 15_000
# Each writer must commit, and each reader must get a record, this often.
STALL_MAX_S = 120


class Progress:
    """Counts events, and notices a client that has stalled."""

    def __init__(self):
        self.lock, self.counts, self.times, self.gaps = threading.Lock(), Counter(), {}, Counter()

    def count(self, event):
        with self.lock:
            self.counts[event] += 1

    def advance(self, client):
        with self.lock:
            now = time.monotonic()
            self.gaps[client] = max(self.gaps[client], now - self.times.get(client, now))
            self.times[client] = now

    def check(self):
        with self.lock:
            stalled = [client for client, last in self.times.items() if time.monotonic() - last > STALL_MAX_S]
        assert not stalled, f"no progress for {STALL_MAX_S} s: {stalled}"

    def __str__(self):
        with self.lock:
            counts = ", ".join(f"{count} {event}" for event, count in sorted(self.counts.items()))
            gaps = ", ".join(f"{client} {gap:.0f} s" for client, gap in sorted(self.gaps.items()))
            return f"{counts}; longest gaps: {gaps}"


class JavaProducers:
    """Numbered producers. `call` returns an error's text, or None."""

    def __init__(self, cluster):
        command = [JAVA, HERE / "JavaWriter.java", cluster.bootstrap, TOPIC, str(TIMEOUT_MS)]
        with open(cluster.folder / "java.log", "a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        cluster.callback(lambda: (self.process.kill(), self.process.wait()))

    def call(self, *words):
        print(*words, file=self.process.stdin, flush=True)
        answer = self.process.stdout.readline().strip()
        assert answer, "Java has exited"
        return None if answer == "ok" else answer


class LibrdkafkaProducers:
    """Has the same commands as JavaWriter.java."""

    # Requests time out during a pause, so the paused node wakes up with requests that were retried elsewhere.
    CONFIG = RECONNECT | {"transaction.timeout.ms": TIMEOUT_MS, "socket.timeout.ms": 2000, "request.timeout.ms": 2000,
                          "log_level": 0}

    def __init__(self, cluster):
        self.cluster, self.producers = cluster, {}

    def call(self, command, number, *arguments):
        if command == "open":
            self.producers[number] = self.cluster.producer(self.CONFIG | {"transactional.id": arguments[0]})
        producer = self.producers[number]
        actions = {"open": lambda _: producer.init_transactions(30), "begin": producer.begin_transaction,
                   "send": lambda partition, value: producer.produce(TOPIC, value, partition=partition),
                   "flush": lambda: producer.flush(30), "commit": lambda: producer.commit_transaction(30),
                   "abort": lambda: producer.abort_transaction(30), "close": lambda: self.producers.pop(number)}
        try:
            actions[command](*arguments)
        except KafkaException as error:
            return str(error)
        return None


class Writer:
    def __init__(self, index, producers, progress, rng):
        self.index, self.producers, self.progress, self.rng = index, producers, progress, rng
        self.id, self.numbers, self.current, self.transactions = unique("writer"), itertools.count(), None, []

    def succeeds(self, command, *arguments, number=None):
        error = self.producers.call(command, self.current if number is None else number, *arguments)
        if error and number is None:
            print(f"writer {self.index} failed to {command}: {error}\n", end="")
        return not error

    def open(self):
        """Starts another producer, which fences the earlier ones with the same id."""
        deadline = time.monotonic() + STALL_MAX_S
        while True:
            self.current = next(self.numbers)
            if self.succeeds("open", self.id):
                return
            self.succeeds("close")
            assert time.monotonic() < deadline, "no producer can be initialized"

    def reopen(self):
        self.succeeds("close")
        self.open()

    def write(self, records):
        """Returns whether the producer has accepted all records."""
        is_begun = self.succeeds("begin")
        return is_begun and all(self.succeeds("send", *record) and (self.rng.random() < 0.8 or self.succeeds("flush"))
                                for record in records)

    def end(self):
        """Ends the transaction in a random way, and returns its outcome."""
        [way] = self.rng.choices(["commit", "abort", "fence", "abandon"], [750, 220, 28, 2])
        if way == "commit":
            if self.succeeds("commit"):
                return COMMITTED
            return ABORTED if self.abort() else UNKNOWN
        if way == "abort":
            self.abort()
            return ABORTED
        self.progress.count(f"{way}s")
        self.succeeds("flush")
        if way == "fence":
            zombie = self.current
            self.open()
            assert not self.succeeds("commit", number=zombie), "a fenced producer has committed"
            self.succeeds("close", number=zombie)
        else:
            self.id = unique("writer")
            self.reopen()
        return ABORTED

    def abort(self):
        is_aborted = self.succeeds("abort")
        if not is_aborted:
            self.reopen()
        return is_aborted

    def run(self, stop):
        self.progress.advance(f"writer {self.index}")
        self.open()
        while not stop.wait(0.02):
            name = f"{self.index}.{len(self.transactions)}"
            records = [(self.rng.choice(PARTITIONS), f"{name}.{index}") for index in range(self.rng.randint(1, 8))]
            self.transactions.append(transaction := Transaction(self.index, records))
            if self.write(records):
                transaction.outcome = self.end()
            else:
                self.abort()
            self.progress.count(transaction.outcome)
            if transaction.outcome == COMMITTED:
                self.progress.advance(f"writer {self.index}")
        self.succeeds("close")


def read(cluster, progress, name, view, stop):
    progress.advance(name)
    with cluster.consumer(RECONNECT) as consumer:
        consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in PARTITIONS])
        while not stop.is_set():
            for message in consumer.consume(1000, 0.1):
                assert not message.error(), message.error()
                view[message.partition()].append((message.offset(), message.value().decode()))
                progress.advance(name)


def inject_faults(cluster, progress, seconds, rng, clients, each_period=lambda elapsed: None):
    """Ends early if one of the clients has ended."""
    began = time.monotonic()
    for elapsed in range(FAULT_PERIOD_S, seconds + 1, FAULT_PERIOD_S):
        time.sleep(max(0, began + elapsed - time.monotonic()))
        each_period(elapsed)
        inject_fault(cluster, progress, rng)
        for client in clients:
            if client.done():
                client.result()
        progress.check()
        if elapsed % 60 == 0:
            print(f"{elapsed} s: {progress}")


def wait_until_decided(cluster):
    """Every transaction must end by its deadline."""
    partitions = [TopicPartition(TOPIC, partition) for partition in PARTITIONS]
    with cluster.consumer() as stable, cluster.consumer({"isolation.level": "read_uncommitted"}) as hasty:
        wait_for(lambda: all(stable.get_watermark_offsets(partition, 10) == hasty.get_watermark_offsets(partition, 10)
                             for partition in partitions), STALL_MAX_S, KafkaException)


def run_clients(cluster, progress, seconds, rng):
    writers = [Writer(index, kind(cluster), progress, random.Random(rng.random()))
               for index, kind in enumerate([JavaProducers, LibrdkafkaProducers] * 2)]
    views = [{partition: [] for partition in PARTITIONS} for _ in range(2)]
    stop_writing, stop = threading.Event(), threading.Event()
    with ThreadPoolExecutor(len(writers) + len(views)) as pool:
        writing = [pool.submit(writer.run, stop_writing) for writer in writers]
        reading = [pool.submit(read, cluster, progress, f"reader {index}", view, stop) for index, view in enumerate(views)]
        try:
            inject_faults(cluster, progress, seconds, rng, writing + reading)
            stop_writing.set()
            for client in writing:
                client.result()
            wait_until_decided(cluster)
            final = {partition: [(message.offset(), message.value().decode()) for message in cluster.read(TOPIC, partition)]
                     for partition in PARTITIONS}
            transactions = [transaction for writer in writers for transaction in writer.transactions]
            check(transactions, final, views)
            wait_for(lambda: all(view == final for view in views), STALL_MAX_S)
        finally:
            stop_writing.set()
            stop.set()
            print(progress)
            for client in writing + reading:
                client.result()
    for writer in writers:
        assert {COMMITTED, ABORTED} <= {transaction.outcome for transaction in writer.transactions}, "the run is too short"
    return final


def check(transactions, final, views):
    copies = [{partition: list(found) for partition, found in view.items()} for view in views]
    found = list(anomalies(transactions, final, copies))
    assert not found, f"{Counter(kind for kind, _ in found)}, such as {found[:10]}"


def parse_arguments(parser):
    parser.add_argument("--seconds", type=int, default=1200, help="how long faults go on (default: 1200)")
    parser.add_argument("--groups", type=int, default=4, help="Paxos groups of the cluster (default: 4)")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32), help="selects the faults")
    args = parser.parse_args()
    if args.seconds < FAULT_PERIOD_S:
        parser.error(f"the first fault comes after {FAULT_PERIOD_S} seconds")
    print(f"seed {args.seed}")
    return args


def main():
    args = parse_arguments(argparse.ArgumentParser(description=__doc__))
    with DefaultCluster(groups=args.groups) as cluster:
        cluster.topic(len(PARTITIONS), TOPIC)
        final = run_clients(cluster, Progress(), args.seconds, random.Random(args.seed))
        for partition, found in final.items():
            assert cluster.run("read", f"--log=kafka/{TOPIC}/{partition}").split() == [value for _, value in found]
        cluster.assert_running()
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
