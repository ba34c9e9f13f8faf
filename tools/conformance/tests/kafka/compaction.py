"""Compaction by key at full size. Needs a release build, and for `latency` a quiet machine."""

import argparse
import json
import random
import re
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

from brokers import DefaultCluster
from processes import run, wait_for

LOG = "kafka/table/0"
KEYS = 100_000
FILLER = random.Random(1).randbytes(4000)


def produce(cluster, records):
    failures = []
    producer = cluster.producer({"linger.ms": 20, "delivery.report.only.error": True, "log_level": 0,
                                 "queue.buffering.max.kbytes": 65536, "on_delivery": lambda why, _: failures.append(why)})
    for key, value in records:
        while True:
            try:
                producer.produce("table", value, key, 0)
                break
            except BufferError:
                producer.poll(0.01)
    assert producer.flush(120) == 0 and not failures, failures[:3]


def changes(size, latest):
    """Updates that add up to `size` bytes. One in fifty deletes its key."""
    rng = random.Random(2)
    for index in range(int(size / len(FILLER) * 50 / 49)):
        key = b"%d" % rng.randrange(KEYS)
        latest[key] = version = b"%12d" % index if index % 50 else None
        yield key, version and version + FILLER


def live(table):
    return {key: value for key, value in table.items() if value}


def updates(args):
    """Every key keeps its last value while the leader is killed every 30 s."""
    latest, stop = {}, Event()
    with DefaultCluster() as cluster, ThreadPoolExecutor() as pool:
        def kill_leaders():
            while not stop.wait(30):
                cluster.kill(leader := cluster.leader())
                time.sleep(1)
                cluster.start(leader)
                print("killed the leader:", cluster.show(LOG)["compaction"])

        def is_at_rest():
            log = cluster.show(LOG)["compaction"]
            return log["uncleaned_bytes"] < log["cleaned_bytes"]

        def disk_bytes():
            return max(sum(file.stat().st_blocks * 512 for file in node.rglob("*"))
                       for node in cluster.folder.glob("node-?"))

        cluster.run("kafka", "topics", "create", "table", "cleanup.policy=compact", "delete.retention.ms=20s")
        killer = pool.submit(kill_leaders)
        try:
            produce(cluster, changes(args.gigabytes * 1e9, latest))
            wait_for(is_at_rest, 900)
        finally:
            stop.set()
        killer.result()
        kept = [(it.key(), it.value() and it.value()[:12]) for it in cluster.read("table")]
        assert live(dict(kept)) == live(latest)
        print(f"{len(kept)} records are kept for {len(live(latest))} live keys")
        assert len(kept) <= 2.5 * len(live(latest))
        wait_for(lambda: disk_bytes() < 2 * len(kept) * len(FILLER) + (1 << 30), 120, OSError)
        print(f"the largest data directory has {disk_bytes() / 1e9:.2f} GB")


def memory(_):
    """Ten times the keys need no more memory."""
    peaks = []
    for keys in (2_000_000, 20_000_000):
        with DefaultCluster() as cluster:
            cluster.run("kafka", "topics", "create", "table", "cleanup.policy=compact", "min.compaction.lag.ms=1d")
            produce(cluster, ((b"%d" % key, FILLER[:10]) for key in range(keys)))
            cluster.run("kafka", "topics", "set", "table", "min.compaction.lag.ms=0")
            cluster.wait_until_compacted("table")
            statuses = (Path(f"/proc/{node.pid}/status").read_text() for node in cluster.processes.values())
            peaks.append(max(int(re.search(r"VmHWM:\s*(\d+)", status)[1]) for status in statuses))
            print(f"{keys} keys: a node's peak memory is {peaks[-1] // 1024} MiB")
    assert peaks[1] <= 1.2 * peaks[0]


def latency(args):
    """Measures appends to another log at half of their highest rate, with and without a cleaning."""
    with DefaultCluster("--busy-poll=0") as cluster:
        def bench(*flags):
            target = "--target=" + ",".join(cluster.native.values())
            report = json.loads(run(cluster.program, "bench", target, "--warmup=1", "--json", *flags).stdout)
            return report["appends"]["per_s"], report["appends"]["latency_us"]["p99"]

        cluster.topic(name="table")
        produce(cluster, changes((1 + args.pairs) * 0.8e9, {}))
        cluster.run("log", "create", "other")
        load, ratios = (f"--rate={bench('--duration=5')[0] / 2:.0f}", "--duration=12"), []
        for _ in range(args.pairs):
            alone = bench(*load)
            cluster.run("kafka", "topics", "set", "table", "cleanup.policy=compact", "min.cleanable.dirty.ratio=0", "--yes")
            beside = bench(*load)
            assert cluster.show(LOG)["compaction"]["uncleaned_bytes"], "the cleaning has ended too early"
            cluster.run("kafka", "topics", "set", "table", "cleanup.policy=delete", "--yes")
            print(f"appends/s and p99 in us: {alone} alone, {beside} while cleaning")
            ratios.append([one / other for one, other in zip(beside, alone)])
        print("median ratios:", [round(statistics.median(column), 2) for column in zip(*ratios)])


if __name__ == "__main__":
    checks = {check.__name__: check for check in (updates, memory, latency)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("check", choices=checks)
    parser.add_argument("--gigabytes", type=float, default=10, help="the size of the updates (default: 10)")
    parser.add_argument("--pairs", type=int, default=3, help="alternating runs of `latency` (default: 3)")
    arguments = parser.parse_args()
    checks[arguments.check](arguments)
