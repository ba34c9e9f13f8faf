"""Measures three nodes against three brokers of the Apache Kafka in KAFKA_HOME, or against another build.

Java's client produces with acks=all and idempotence. Loggos flushes every append, and Kafka does not. Both
clusters keep running, and take turns at going first. Rates and costs refer to uncompressed values. Resident
memory leaves out the page cache, from which Kafka reads. Prints a Markdown table.
"""

import argparse
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import NamedTuple

from brokers import HERE, LOGS, TOOLS
from processes import PROGRAM
from sides import KafkaSide, LoggosSide, cpu_seconds, settle


class Bulk(NamedTuple):
    size: int
    partitions: int
    is_consumed: bool
    codec: str = "none"


BULK = {"100B-1": Bulk(100, 1, True), "100B-16": Bulk(100, 16, False), "1KiB-1": Bulk(1024, 1, False),
        "1KiB-16": Bulk(1024, 16, True), "lz4": Bulk(1024, 1, True, "lz4")}
# Failovers come last, because a restarted broker has lost its compiled code.
LOADS = [*BULK, "trickle", "failover"]
TRICKLE_RATE, TRICKLE_RATE_WARMUP = 500, 3000


class Client(subprocess.Popen):
    """Unlike the tests, it runs with the optimising compiler."""

    def __init__(self, overrides):
        super().__init__(["java", "-Xms1g", "-Xmx1g", "-XX:+UseParallelGC", "-XX:+AlwaysPreTouch", "-XX:-UsePerfData",
                          f"-Djava.io.tmpdir={tempfile.gettempdir()}", "-cp", TOOLS / "jars/*", HERE / "JavaLoad.java"],
                         stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.overrides = overrides

    def exchange(self, line=""):
        print(line, file=self.stdin, flush=True)
        answer = self.stdout.readline()
        assert answer.startswith("{"), f"the client has failed: {answer}"
        return json.loads(answer)

    def prepare(self, side, config, **task):
        common = {"acks": "all", "enable.idempotence": "true", "auto.offset.reset": "none"}
        config = {name: str(value) for name, value in (side.config | common | config | self.overrides).items()}
        self.exchange(json.dumps(task | {"config": config}))


class Benchmark:
    """Each load yields its steps, each with a name, the figures for the table and the raw counts."""

    def __init__(self, args, client, sides):
        self.args, self.client, self.sides = args, client, sides

    def measure(self, side, config, **task):
        def counters():
            return {"server_cpu_s": side.cpu_seconds(), "client_cpu_s": cpu_seconds(self.client),
                    "server_jit_s": side.jit_seconds(), "disk_read_bytes": side.proc("io", "read_bytes")}

        self.client.prepare(side, config, **task)
        is_quiet = settle(self.sides)
        before = counters()
        raw = self.client.exchange()
        raw |= {name: value - before[name] for name, value in counters().items()}
        self.client.exchange()
        return raw | {"unsettled_starts": int(not is_quiet)}

    def warm_jit(self, side):
        """A method is optimised after some ten thousand calls, which full batches would take gigabytes to make."""
        deadline = time.monotonic() + self.args.jit_seconds
        for load in cycle(reversed(BULK.values())):
            if time.monotonic() >= deadline:
                return
            config = {"batch.size": 2048, "max.request.size": 4096, "linger.ms": 0, "compression.type": load.codec,
                      "fetch.max.bytes": 2048, "fetch.max.wait.ms": 10}
            with side.temporary_topic(load.partitions) as topic:
                for kind in ("produce", "consume"):
                    self.client.prepare(side, config, kind=kind, topic=topic, partitions=load.partitions,
                                        size=load.size, json=load.codec != "none", records=8_000_000 // load.size)
                    self.client.exchange()
                    self.client.exchange()

    def bulk(self, side, name, is_warmup):
        load = BULK[name]
        with side.temporary_topic(load.partitions) as topic:
            where, stored = {"topic": topic, "partitions": load.partitions}, side.stored_bytes(topic)
            config = {"batch.size": 256 << 10, "linger.ms": 5, "compression.type": load.codec}
            sent = self.measure(side, config, kind="produce", **where, size=load.size, json=load.codec != "none",
                                records=self.args.megabytes * 10**6 // load.size)
            # Loggos acknowledges before its third replica has written everything.
            cpu = side.cpu_seconds()
            settle([side], 1)
            sent |= {"server_cpu_s_afterwards": side.cpu_seconds() - cpu,
                     "stored_bytes": side.stored_bytes(topic) - stored}
            yield f"produce {name}", rates(sent) | {"MB on disk": sent["stored_bytes"] / 1e6}, sent

            def consume():
                # A short poll lets the consumer close at once.
                raw = self.measure(side, {"fetch.max.wait.ms": 10}, kind="consume", **where)
                assert raw["bytes"] == sent["bytes"], (raw, sent)
                return raw | {"passes": 1}

            if load.is_consumed and "memory" in self.args.reads:
                # Loggos reads past the page cache, and keeps records once they are read a second time.
                consume()
                consume()
                total = Counter(consume())
                while total["seconds"] < self.args.read_seconds:
                    total.update(consume())
                yield f"consume {name} from memory", read_rates(total), total
            if load.is_consumed and "cold" in self.args.reads and not is_warmup:
                side.empty_caches(topic)
                raw = consume()
                yield f"consume {name} cold", read_rates(raw), raw

    def trickle(self, side, _name, is_warmup):
        rate, repeats = (TRICKLE_RATE_WARMUP, 3) if is_warmup else (TRICKLE_RATE, 1)
        with side.temporary_topic(1) as topic:
            raw = self.measure(side, {"linger.ms": 0}, kind="trickle", topic=topic, partitions=1, rate=rate,
                               records=round(rate * repeats * self.args.trickle_seconds))
            yield f"{rate} records/s", {
                "end-to-end p50, ms": raw["end_to_end_ms_p50"], "end-to-end p99, ms": raw["end_to_end_ms_p99"],
                "acknowledgement p50, ms": raw["ack_ms_p50"], **cores(raw)}, raw

    def failover(self, side, _name, is_warmup):
        if is_warmup:
            return
        with side.temporary_topic(1) as topic:
            [leader] = side.leaders(topic)
            process = side.processes[leader]
            self.client.prepare(side, {"linger.ms": 0}, kind="failover", topic=topic, partitions=1, pid=process.pid)
            settle(self.sides)
            raw = self.client.exchange()
            self.client.exchange()
            process.wait()
            side.start(leader)
            side.leaders(topic)
            yield "leader killed", {"pause, s": raw["pause_s"]}, raw

    def run(self, side, name, is_warmup):
        load = {"trickle": self.trickle, "failover": self.failover}.get(name, self.bulk)
        for step, figures, raw in load(side, name, is_warmup):
            yield {"load": step, "figures": figures, "raw": raw,
                   "resident_mb": side.proc("status", "VmRSS") * 1024 / 1e6}


def cores(raw):
    return {"servers' cores": raw["server_cpu_s"] / raw["seconds"],
            "servers' CPU in the JIT, %": 100 * raw["server_jit_s"] / raw["server_cpu_s"],
            "client's cores": raw["client_cpu_s"] / raw["seconds"]}


def rates(raw):
    gigabytes = raw["bytes"] / 1e9
    return {"MB/s": 1000 * gigabytes / raw["seconds"], "servers' CPU s/GB": raw["server_cpu_s"] / gigabytes,
            "client's CPU s/GB": raw["client_cpu_s"] / gigabytes, **cores(raw)}


def read_rates(raw):
    return rates(raw) | {"MB fetched": raw["wire_bytes"] / raw["passes"] / 1e6,
                         "MB read from disk": raw["disk_read_bytes"] / raw["passes"] / 1e6}


def spread(values):
    if not values:
        return "-"
    figures = median(values), min(values), max(values)
    return "{} ({} to {})".format(*(f"{value:,.0f}" if value >= 100 else f"{value:.3g}" for value in figures))


def table(runs, names):
    """Each cell has a median and a range. Ratios are taken within each pair."""
    rows, peaks = defaultdict(lambda: defaultdict(dict)), defaultdict(dict)
    for run in runs:
        side, pair = run["side"], run["pair"]
        peaks[side][pair] = max(peaks[side].get(pair, 0), run["resident_mb"])
        for figure, value in run["figures"].items():
            rows[run["load"], figure][side][pair] = value
    rows["all", "highest resident memory, MB"] = peaks
    first, *others = names
    header = ["load", "figure", *names, *(f"{first} / {other}" for other in others)]
    lines = [header, ["---"] * len(header)]
    for title, values in rows.items():
        ratios = [[values[first][pair] / value for pair, value in values[other].items() if value] for other in others]
        lines.append([*title, *(spread(values[name].values()) for name in names), *map(spread, ratios)])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def schedule(args):
    """Yields loads with the numbers of their pairs. Negative ones warm up."""
    for stage in (BULK, ["trickle"], ["failover"]):
        for pair in range(-args.warmups, args.pairs):
            yield from ((load, pair) for load in stage if load in args.loads)


def setting(text):
    name, value = text.split("=", 1)
    return name, value


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--sides", nargs="+", choices=["loggos", "kafka", "other"], default=["loggos", "kafka"],
        help="ratios are the first over each of the rest")
    add("--other", metavar="LOGGOS", help="the binary of the side `other`")
    add("--loads", nargs="+", choices=LOADS, default=LOADS, help="100B-16 is records of 100 B on 16 partitions")
    add("--reads", nargs="*", choices=["memory", "cold"], default=["memory", "cold"],
        help="how to consume 100B-1, 1KiB-16 and lz4; without a value, only produce")
    add("--pairs", type=int, default=5, help="measured runs of each load on each side")
    add("--warmups", type=int, default=1, help="unmeasured runs before them")
    add("--jit-seconds", type=float, default=120, help="first warm Kafka's JIT with small requests for this long")
    add("--megabytes", type=int, default=200, help="data of each run")
    add("--read-seconds", type=float, default=0.7, help="repeat a read from memory for this long")
    add("--trickle-seconds", type=float, default=3, help=f"length of a run at {TRICKLE_RATE} records/s")
    add("--groups", type=int, default=1, help="consensus groups of Loggos")
    add("--serve", default="", metavar="FLAGS", help="for `loggos serve`, as in --serve=--busy-poll=0")
    add("--broker", nargs="+", type=setting, default=[], metavar="NAME=VALUE", help="settings of Kafka's brokers")
    add("--client", nargs="+", type=setting, default=[], metavar="NAME=VALUE", help="settings of Java's client")
    add("--json", default=str(LOGS / "compare.json"), metavar="FILE", help="receives every run, even after a failure")
    args = parser.parse_args()
    if ("other" in args.sides) != bool(args.other):
        parser.error("--other and the side `other` need each other")
    return args


def create_side(name, args):
    if name == "kafka":
        return KafkaSide(settings=dict(args.broker))
    # Nodes restart from a copy, so that a build in the meantime does not change them.
    program = shutil.copy(args.other, f"{PROGRAM}-other") if name == "other" else PROGRAM
    return LoggosSide(*shlex.split(args.serve), groups=args.groups, program=program)


def main():
    args, runs, start = arguments(), [], time.monotonic()
    report = {"arguments": vars(args), "cores": os.cpu_count(), "kernel": os.uname().release, "runs": runs}
    output = Path(args.json)
    output.parent.mkdir(parents=True, exist_ok=True)
    sides = {name: create_side(name, args) for name in args.sides}
    with ExitStack() as stack:
        client = stack.enter_context(Client(dict(args.client)))
        stack.callback(client.kill)
        benchmark = Benchmark(args, client, [stack.enter_context(side) for side in sides.values()])
        if "kafka" in sides:
            benchmark.warm_jit(sides["kafka"])
        for load, pair in schedule(args):
            for name in reversed(sides) if pair % 2 else sides:
                for run in benchmark.run(sides[name], load, pair < 0):
                    runs.append({"side": name, "pair": pair} | run)
                    output.write_text(json.dumps(report, indent=1))
                    figure, value = next(iter(run["figures"].items()))
                    print(f"{time.monotonic() - start:4.0f} s, pair {pair}, {name}, {run['load']}, {figure}: {value:.2f}",
                          "(background work had not ended)" * bool(run["raw"].get("unsettled_starts")), file=sys.stderr)
    print(table([run for run in runs if run["pair"] >= 0], list(sides)))


if __name__ == "__main__":
    main()
