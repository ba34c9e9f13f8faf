"""An idempotent producer and a group of three consumers, while a node is killed or paused every 5 seconds.

The records of each partition are numbered from 0, and the producer never gives up. So a record is neither
lost, duplicated nor reordered exactly if its number is its offset, wherever it is seen.
"""

import argparse
import random
import signal
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

from brokers import NODES, DefaultCluster
from confluent_kafka import KafkaException, TopicPartition
from processes import wait_for

TOPIC = GROUP = "faults"
PARTITIONS = range(6)
FAULT_PERIOD_S = 5
# Each partition must be produced to, consumed and committed this often.
STALL_MAX_S = 60
TIMEOUTS = {"session.timeout.ms": 10_000, "heartbeat.interval.ms": 1000}
RECONNECT = {"reconnect.backoff.max.ms": 1000}


class History:
    """The highest offset that each kind of event has reached in each partition."""

    def __init__(self):
        self.lock, self.counts, self.stalls = threading.Lock(), Counter(), defaultdict(float)
        self.ends = {kind: [0] * len(PARTITIONS) for kind in ("sent", "acknowledged", "consumed", "committed")}
        self.times = {(kind, partition): time.monotonic() for kind in self.ends for partition in PARTITIONS}

    def advance(self, kind, partition, end):
        with self.lock:
            if end > self.ends[kind][partition]:
                self.stalls[kind] = max(self.stalls[kind], time.monotonic() - self.times[kind, partition])
                self.ends[kind][partition], self.times[kind, partition] = end, time.monotonic()

    def count(self, event):
        with self.lock:
            self.counts[event] += 1

    def check_progress(self):
        stalled = [key for key, last in self.times.items() if time.monotonic() - last > STALL_MAX_S]
        assert not stalled, f"no progress for {STALL_MAX_S} s: {stalled}"

    def __str__(self):
        with self.lock:
            totals = [f"{sum(ends)} {kind} (longest gap {self.stalls[kind]:.1f} s)" for kind, ends in self.ends.items()]
            return ", ".join(totals + [f"{count} {event}" for event, count in sorted(self.counts.items())])


def value(partition, number):
    return b"%d:%d" % (partition, number)


def check_record(message):
    partition, offset = message.partition(), message.offset()
    assert not message.error(), message.error()
    assert offset is not None and message.value() == value(partition, offset), f"{message.value()} is at {offset}"
    return partition, offset


def produce(cluster, history, stop):
    def acknowledged(_, message):
        if message.offset() is None and not message.error():
            # librdkafka has no offset for a batch whose request failed while a later one succeeded, or for one
            # that is reported as a duplicate. The final read still checks that the record is at its number.
            partition, offset = map(int, message.value().split(b":"))
            history.count("acknowledged without an offset")
        else:
            partition, offset = check_record(message)
        assert offset == history.ends["acknowledged"][partition], f"{message.value()} is acknowledged out of order"
        history.advance("acknowledged", partition, offset + 1)

    # Requests time out during a pause, so the paused node wakes up with batches that were retried elsewhere.
    producer = cluster.producer(RECONNECT | {"message.timeout.ms": 0, "socket.timeout.ms": 2000, "linger.ms": 0,
                                             "request.timeout.ms": 2000, "batch.num.messages": 20})
    while not stop.wait(0.02):
        for partition in PARTITIONS:
            number = history.ends["sent"][partition]
            history.advance("sent", partition, number + 1)
            producer.produce(TOPIC, value(partition, number), partition=partition, on_delivery=acknowledged)
        producer.poll(0)
    assert producer.flush(STALL_MAX_S) == 0, "some records were never acknowledged"


class Member:
    """One life of a consumer."""

    def __init__(self, consumer, history):
        self.consumer, self.history, self.floors, self.positions = consumer, history, {}, {}
        consumer.subscribe([TOPIC], on_assign=self.assigned, on_revoke=self.revoked)

    def assigned(self, _, partitions):
        self.history.count("assignments")
        self.floors |= {new.partition: self.history.ends["committed"][new.partition] for new in partitions}

    def revoked(self, _, partitions):
        for old in partitions:
            self.positions.pop(old.partition, None)

    def poll(self):
        if (message := self.consumer.poll(0.1)) is None:
            return
        partition, offset = check_record(message)
        assert offset == self.positions.get(partition, offset), f"{message.value()} follows {self.positions}"
        assert offset >= self.floors[partition], f"{message.value()} is consumed after the commits {self.floors}"
        assert offset <= self.history.ends["consumed"][partition], f"the group has skipped to {message.value()}"
        self.positions[partition] = offset + 1
        self.history.advance("consumed", partition, offset + 1)

    def commit(self):
        offsets = [TopicPartition(TOPIC, *position) for position in self.positions.items()]
        try:
            for result in self.consumer.commit(offsets=offsets, asynchronous=False) if offsets else []:
                if not result.error:
                    self.history.advance("committed", result.partition, result.offset)
        except KafkaException:
            self.history.count("failed commits")


def consume(cluster, history, stop, rng, protocol):
    """Leaves and rejoins now and then, so that rebalances meet faults too."""
    config = RECONNECT | {"group.id": GROUP, "group.protocol": protocol} | (TIMEOUTS if protocol == "classic" else {})
    while not stop.is_set():
        with cluster.consumer(config) as consumer:
            member, end = Member(consumer, history), time.monotonic() + rng.uniform(20, 180)
            while not stop.is_set() and time.monotonic() < end:
                due = time.monotonic() + 0.2
                while time.monotonic() < due:
                    member.poll()
                member.commit()


def check_commits(consumer, history):
    """The group's offsets are at least those that were acknowledged or read before the request."""
    floors = list(history.ends["committed"])
    for found in consumer.committed([TopicPartition(TOPIC, partition) for partition in PARTITIONS], 5):
        if found.error:
            raise KafkaException(found.error)
        assert max(found.offset, 0) >= floors[found.partition], f"{found} went back from {floors}"
        assert found.offset <= history.ends["consumed"][found.partition], f"{found} was never consumed"
        history.advance("committed", found.partition, found.offset)
    history.count("reads of the offsets")
    return True


def watch_commits(cluster, history, stop):
    with cluster.consumer(RECONNECT | {"group.id": GROUP}) as consumer:
        is_last = False
        while not is_last:
            is_last = stop.wait(0.1)
            wait_for(lambda: check_commits(consumer, history), STALL_MAX_S, KafkaException)


def inject_fault(cluster, history, rng):
    node, seconds = rng.choice(NODES), rng.uniform(0.2, FAULT_PERIOD_S - 1)
    if rng.random() < 0.5:
        node = cluster.leader()
    if rng.random() < 0.5:
        cluster.kill(node)
        time.sleep(seconds)
        cluster.start(node)
        history.count("kills")
    else:
        cluster.processes[node].send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        cluster.processes[node].send_signal(signal.SIGCONT)
        history.count("pauses")


def run_clients(cluster, history, seconds, rng, protocol):
    stop_producing, stop = threading.Event(), threading.Event()
    with ThreadPoolExecutor(5) as pool:
        clients = [pool.submit(produce, cluster, history, stop_producing),
                   pool.submit(watch_commits, cluster, history, stop),
                   *(pool.submit(consume, cluster, history, stop, random.Random(rng.random()), protocol)
                     for _ in range(3))]
        try:
            began = time.monotonic()
            for elapsed in range(FAULT_PERIOD_S, seconds + 1, FAULT_PERIOD_S):
                time.sleep(max(0, began + elapsed - time.monotonic()))
                inject_fault(cluster, history, rng)
                if any(client.done() for client in clients):
                    return
                history.check_progress()
                if elapsed % 60 == 0:
                    print(f"{elapsed} s: {history}")
            stop_producing.set()
            clients[0].result()
            wait_for(lambda: history.ends["committed"] == history.ends["sent"], STALL_MAX_S)
        finally:
            stop_producing.set()
            stop.set()
            print(history)
            for client in clients:
                client.result()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=1200, help="how long faults go on (default: 1200)")
    parser.add_argument("--groups", type=int, default=3, help="Paxos groups of the cluster (default: 3)")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32), help="selects the faults")
    parser.add_argument("--protocol", choices=["classic", "consumer"], default="classic",
                        help="the protocol of the consumer group (default: classic)")
    args = parser.parse_args()
    if args.seconds < FAULT_PERIOD_S:
        parser.error(f"the first fault comes after {FAULT_PERIOD_S} seconds")
    print(f"seed {args.seed}")
    with DefaultCluster(groups=args.groups) as cluster:
        cluster.topic(len(PARTITIONS), TOPIC)
        if args.protocol == "consumer":
            cluster.configure_group(GROUP, {f"consumer.{name}": value for name, value in TIMEOUTS.items()})
        history = History()
        run_clients(cluster, history, args.seconds, random.Random(args.seed), args.protocol)
        for partition, end in enumerate(history.ends["acknowledged"]):
            expected = [value(partition, number) for number in range(end)]
            assert [message.value() for message in cluster.read(TOPIC, partition)] == expected
            assert cluster.run("read", f"--log=kafka/{TOPIC}/{partition}").encode().split() == expected
        cluster.assert_running()
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
